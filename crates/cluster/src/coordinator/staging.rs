//! Staged copies: large collections that a replica copies before it can apply a transaction.
//!
//! The result of a RENAME or SUNIONSTORE can be too large for the write message. The replica
//! imports it beside its present record, and stores it together with the transaction's other keys.

use super::leads::{CatchUp, Lead, StagedCopy};
use super::{Coordinator, Effects, Turn};
use crate::link::Peer;
use crate::store::{Merged, ReplicaStore};
use crate::version::Version;
use ringlane_ring::Point;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

impl Coordinator {
    /// Starts to stage `version` of `key`, unless that is under way. True if the copy is complete.
    pub(super) fn stage<S: ReplicaStore, O: Effects>(
        &mut self,
        source: Peer,
        key: Key<'_>,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if self.catch_ups.staged.iter().any(|copy| copy.is_of(key, version)) {
            return true;
        }
        // An ordinary catch-up of the key would wait for the decision, which waits for this copy.
        let is_other = |it: &mut CatchUp| it.key.get() == key && it.stages != Some(version);
        let replaced = self.catch_ups.running.extract_if(.., is_other);
        replaced.filter_map(|it| it.import).for_each(|import| turn.store.abandon(import));
        self.duties().shared.catch_up(key, Lead::urgent(source, version), turn.now);
        if let Some(catch_up) = self.catch_ups.running.iter_mut().find(|it| it.key.get() == key) {
            catch_up.stages = Some(version);
        }
        false
    }

    /// Stores the staged copy of `version` of `key`, if there is one.
    pub(super) fn merge_staged<S: ReplicaStore, O>(
        &mut self,
        key: Key<'_>,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Merged> {
        let at = self.catch_ups.staged.iter().position(|copy| copy.is_of(key, version))?;
        let StagedCopy { import, record, .. } = self.catch_ups.staged.swap_remove(at);
        Some(turn.store.merge_imported(key, import, &record.get(), turn.now))
    }

    /// The transaction has committed without this replica, so its copies become ordinary ones.
    pub(super) fn commit_staged<S: ReplicaStore, O>(
        &mut self,
        point: Point,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) {
        let running = self.catch_ups.running.iter().map(|it| &it.key);
        let keys = running.chain(self.catch_ups.staged.iter().map(|it| &it.key));
        for key in Vec::from_iter(keys.filter(|key| self.point_of(key.get()) == point).cloned()) {
            self.merge_staged(key.get(), version, turn);
            for catch_up in self.catch_ups.running.iter_mut().filter(|it| it.key == key) {
                catch_up.stages.take_if(|staged| *staged == version);
            }
        }
    }

    /// Drops the copies of transactions that have timed out. Returns when the next one will have.
    pub(super) fn expire_staged<S: ReplicaStore, O>(
        &mut self,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Instant> {
        let (staged, now) = (&mut self.catch_ups.staged, turn.now);
        staged.extract_if(.., |it| it.until <= now).for_each(|it| turn.store.abandon(it.import));
        staged.iter().map(|copy| copy.until).min()
    }
}
