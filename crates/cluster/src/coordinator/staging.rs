//! Stages the large collections that a replica must copy before it can apply a transaction.
//!
//! The result of a RENAME or SUNIONSTORE can be too large for the write message. The replica
//! imports the result alongside the key's current record, and stores it together with the
//! transaction's other keys. A rollback stages the records that it restores in the same way.

use super::catch_up_queue::{CatchUp, CatchUpTarget, CatchUps, StagedCopy, Staging};
use super::{Coordinator, Effects, Turn};
use crate::link::Peer;
use crate::record::{Record, RecordBuf};
use crate::store::{Merged, ReplicaStore};
use crate::version::Version;
use ringlane_ring::Point;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

impl StagedCopy {
    /// Stores the copy if it is newer than the stored record.
    pub(super) fn merge<S: ReplicaStore, O>(self, turn: &mut Turn<'_, S, O>) -> Merged {
        let (key, record) = (self.key.get(), &self.record.get());
        match self.import {
            Some(import) => turn.store.merge_imported(key, import, record, turn.now),
            None => turn.store.merge_beyond_limit(key, record, turn.now),
        }
    }
}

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
        self.begin_staging(
            key,
            CatchUpTarget::urgent(source, version),
            Staging::Result(version),
            turn,
        );
        false
    }

    /// Starts a catch-up whose result is staged, unless it is under way.
    pub(super) fn begin_staging<S: ReplicaStore, O>(
        &mut self,
        key: Key<'_>,
        lead: CatchUpTarget,
        staging: Staging,
        turn: &mut Turn<'_, S, O>,
    ) {
        // An ordinary catch-up of the key would wait for the decision, which waits for this copy.
        let is_other = |it: &mut CatchUp| it.key.get() == key && it.stages != Some(staging);
        let replaced = self.catch_ups.running.extract_if(.., is_other);
        replaced.filter_map(|it| it.import).for_each(|import| turn.store.abandon(import));
        self.shared().catch_up(key, lead, turn.now);
        if let Some(catch_up) = self.catch_ups.running.iter_mut().find(|it| it.key.get() == key) {
            catch_up.stages = Some(staging);
        }
    }

    /// Keeps the complete copy of a staging catch-up.
    pub(super) fn keep_staged<S: ReplicaStore, O>(
        &mut self,
        catch_up: &mut CatchUp,
        record: &Record<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let copy = StagedCopy {
            key: catch_up.key.clone(),
            import: catch_up.import.take_if(|_| record.is_large()),
            record: RecordBuf::copied(record),
            until: turn.now.after(self.settings.retention.operation),
        };
        if catch_up.stages != Some(Staging::Base) {
            self.catch_ups.staged.push(copy);
        } else if let Some(older) = self.catch_ups.bases.insert(copy.key.clone(), copy) {
            older.import.into_iter().for_each(|import| turn.store.abandon(import));
        }
    }

    /// Stores the staged copy of `version` of `key`, if there is one.
    pub(super) fn merge_staged<S: ReplicaStore, O>(
        &mut self,
        key: Key<'_>,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Merged> {
        let at = self.catch_ups.staged.iter().position(|copy| copy.is_of(key, version))?;
        Some(self.catch_ups.staged.swap_remove(at).merge(turn))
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
                catch_up.stages.take_if(|staged| *staged == Staging::Result(version));
            }
        }
    }

    /// Drops the copies of transactions that have timed out. Returns when the next one will have.
    pub(super) fn expire_staged<S: ReplicaStore, O>(
        &mut self,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Instant> {
        let CatchUps { staged, bases, .. } = &mut self.catch_ups;
        let mut stays = |copy: &StagedCopy| {
            let has_expired = copy.until <= turn.now;
            copy.import.filter(|_| has_expired).into_iter().for_each(|it| turn.store.abandon(it));
            !has_expired
        };
        staged.retain(&mut stays);
        bases.retain(|_, copy| stays(copy));
        staged.iter().chain(bases.values()).map(|copy| copy.until).min()
    }
}
