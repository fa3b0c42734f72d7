//! Gives snapshots the transaction state that they need: half-changed collections, swapped
//! databases and pending delayed flushes.

use super::decoded;
use crate::Engine;
use ringlane_shard::CollectionState;
use ringlane_snapshot::CoreSummary;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Database;
use ringlane_types::time::{Deadline, Instant};

impl Engine {
    /// Appends the records of the next slice of a snapshot that the shard has begun. False after the last one.
    /// If the core `has_stopped`, open transactions are rolled back, and a collection that a single
    /// command has left half changed is left out.
    pub fn save_slice(&mut self, out: &mut Vec<u8>, now: Instant, has_stopped: bool) -> bool {
        if self.transactions.saved_until.is_none() {
            self.transactions.saved_until = Some(self.current_until(now));
        }
        if has_stopped {
            // Every program has an undo log, so no partial result remains.
            self.transactions.locks.record_all_whole();
            self.shard.roll_back_all(now);
        }
        let changing: Vec<_> = self.unfinished_keys().collect();
        let is_changing =
            |hash| changing.contains(&hash) || self.transactions.locks.is_partial(hash);
        self.shard.save_slice(out, now, |hash| match is_changing(hash) {
            false => CollectionState::Whole,
            true if has_stopped => CollectionState::Torn,
            true => CollectionState::Changing,
        })
    }

    /// The collections that a long command has done a part of its work on. Those of programs are known to the locks.
    pub fn unfinished_keys(&self) -> impl Iterator<Item = KeyHash> {
        let transactions = &self.transactions;
        let here = transactions.executing.iter().chain(&transactions.locking);
        here.filter(|it| it.unfinished.is_some() && !it.is_in_program()).map(|it| {
            let (message, _) = it.parts[it.due].requests.at(it.position).expect("it has begun");
            decoded(message, &transactions.databases).hash
        })
    }

    /// Ends the snapshot, if there is one, and returns this core's summary for the manifest.
    pub fn end_save(&mut self) -> Option<CoreSummary> {
        let (until, horizon) = (self.transactions.saved_until.take(), self.shard.saved_horizon());
        let mut summary = self.shard.end_save()?;
        summary.recovery_metadata =
            self.recovery_metadata_as_of(until.unwrap_or_default(), horizon);
        for stored in Database::all() {
            summary.shown[stored.index()] = self.databases().shown(stored);
        }
        for (database, at) in &self.transactions.recorded_flushes {
            summary.flush_due[database.index()] = Deadline::at(*at);
        }
        Some(summary)
    }

    /// Drops all that was loaded of a snapshot.
    pub fn forget_loaded(&mut self) {
        self.shard.forget_loaded();
        self.transactions.recorded_flushes.clear();
        self.keep_notes();
    }

    /// Notes the delayed flushes of a snapshot that were not due at `chosen`, when its records were chosen.
    pub fn load_flushes(&mut self, first_core: &CoreSummary, chosen: Instant) {
        for (database, due) in Database::all().zip(first_core.flush_due) {
            if self.config.core == 0 && !due.is_never() && !due.is_past(chosen) {
                // One that a client has asked for meanwhile is the later word.
                let due = Instant::from_millis(due.as_millis());
                self.transactions.recorded_flushes.entry(database).or_insert(due);
            }
        }
        self.keep_notes();
    }
}
