//! Stages the large collections that a replica must copy before it can apply a transaction.
//!
//! The result of a RENAME or SUNIONSTORE can be too large for the write message. The replica
//! imports the result alongside the key's current record, and stores it together with the
//! transaction's other keys. A rollback stages the records that it restores in the same way.

use super::{CatchUp, CatchUpTarget, CatchUps, PATIENCE, StagedCopy, Staging};
use crate::records::{Merged, Records};
use crate::state::settings::Settings;
use crate::state::topology::Topology;
use crate::{Effects, Timers, Turn};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_cluster_types::version::Version;
use ringlane_ring::Point;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

impl StagedCopy {
    /// Stores the copy if it is newer than the stored record.
    fn merge<S: Records, O>(self, turn: &mut Turn<'_, S, O>) -> Merged {
        let key = self.key.get();
        let record = &self.record.get();
        match self.import {
            Some(import) => turn.store.merge_imported(key, import, record, turn.now),
            None => turn.store.merge_beyond_limit(key, record, turn.now),
        }
    }
}

impl CatchUps {
    /// Starts to stage `version` of `key`, unless that is under way. True if the copy is complete.
    pub(crate) fn stage<S: Records, O: Effects>(
        &mut self,
        source: Peer,
        key: Key<'_>,
        version: Version,
        timers: &mut Timers,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if self.staged.iter().any(|copy| copy.is_of(key, version)) {
            return true;
        }
        let lead = CatchUpTarget::urgent(source, version);
        self.begin_staging(key, lead, Staging::Result(version), timers, turn);
        false
    }

    /// Starts a catch-up whose result is staged, unless it is under way.
    fn begin_staging<S: Records, O>(
        &mut self,
        key: Key<'_>,
        lead: CatchUpTarget,
        staging: Staging,
        timers: &mut Timers,
        turn: &mut Turn<'_, S, O>,
    ) {
        // An ordinary catch-up of the key would wait for the decision, which waits for this copy.
        let is_other =
            |catch_up: &mut CatchUp| catch_up.key.get() == key && catch_up.stages != Some(staging);
        let replaced = self.running.extract_if(.., is_other);
        replaced.filter_map(|it| it.import).for_each(|import| turn.store.abandon(import));
        self.request(key, lead, timers, turn.now);
        if let Some(catch_up) = self.running.iter_mut().find(|it| it.key.get() == key) {
            catch_up.stages = Some(staging);
        }
    }

    /// Keeps the complete copy of a staging catch-up.
    pub(super) fn keep_staged<S: Records, O>(
        &mut self,
        catch_up: &mut CatchUp,
        record: &Record<'_>,
        settings: &Settings,
        turn: &mut Turn<'_, S, O>,
    ) {
        let copy = StagedCopy {
            key: catch_up.key.clone(),
            import: catch_up.import.take_if(|_| record.is_large()),
            record: RecordBuf::copied(record),
            until: turn.now.after(settings.retention.operation),
        };
        if catch_up.stages != Some(Staging::Base) {
            self.staged.push(copy);
        } else if let Some(older) = self.bases.insert(copy.key.clone(), copy) {
            older.import.into_iter().for_each(|import| turn.store.abandon(import));
        }
    }

    /// Stores the staged copy of `version` of `key`, if there is one.
    pub(crate) fn merge_staged<S: Records, O>(
        &mut self,
        key: Key<'_>,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Merged> {
        let at = self.staged.iter().position(|copy| copy.is_of(key, version))?;
        Some(self.staged.swap_remove(at).merge(turn))
    }

    /// Unstages the copies of a transaction that has committed without this replica.
    pub(crate) fn commit_staged<S: Records, O: Effects>(
        &mut self,
        point: Point,
        version: Version,
        topology: &Topology,
        turn: &mut Turn<'_, S, O>,
    ) {
        let running = self.running.iter().map(|it| &it.key);
        let keys = running.chain(self.staged.iter().map(|it| &it.key));
        for key in Vec::from_iter(keys.filter(|key| topology.point_of(key.get()) == point).cloned())
        {
            if let Some(merged) = self.merge_staged(key.get(), version, turn) {
                turn.report_if_refused(merged);
            }
            for catch_up in self.running.iter_mut().filter(|it| it.key == key) {
                catch_up.stages.take_if(|staged| *staged == Staging::Result(version));
            }
        }
    }

    /// Requests `version` of a key from `node`. True if it is staged, or does not fit in memory.
    pub(crate) fn fetch_base<S: Records, O>(
        &mut self,
        key: &KeyBuf,
        node: NodeKey,
        version: Version,
        topology: &Topology,
        timers: &mut Timers,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        // Any record newer than the intent will do: a busy key changes faster than it is copied.
        if let Some(copy) = self.bases.get_mut(key)
            && copy.record.version() >= version.min(turn.held_version(key.get()))
        {
            copy.until = turn.now.after(PATIENCE);
            return true;
        }
        if let Some(source) = topology.peer(node, key.get()) {
            let lead = CatchUpTarget::urgent(source, version);
            self.begin_staging(key.get(), lead, Staging::Base, timers, turn);
        }
        self.is_resting(key.get(), turn.now)
    }

    /// Stores the staged replacement of an aborted record of `key`, if there is one.
    pub(crate) fn merge_base<S: Records, O: Effects>(
        &mut self,
        key: &KeyBuf,
        turn: &mut Turn<'_, S, O>,
    ) {
        if let Some(copy) = self.bases.remove(key) {
            let merged = copy.merge(turn);
            turn.report_if_refused(merged);
        }
    }

    /// Drops the copies of transactions that have timed out. Returns the next expiry time.
    pub(super) fn expire_staged<S: Records, O>(
        &mut self,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Instant> {
        let Self { staged, bases, .. } = self;
        let mut stays = |copy: &StagedCopy| {
            let has_expired = copy.until <= turn.now;
            copy.import
                .filter(|_| has_expired)
                .into_iter()
                .for_each(|import| turn.store.abandon(import));
            !has_expired
        };
        staged.retain(&mut stays);
        bases.retain(|_, copy| stays(copy));
        staged.iter().chain(bases.values()).map(|copy| copy.until).min()
    }
}
