//! Keeps transactions atomic across a warm restart, and persists database swaps and delayed
//! flushes.
//!
//! On each core, a transaction counts as a single change from locking to unlocking. After a crash,
//! a shard that had not finished its part is therefore discarded, and no old value survives next to
//! a new one.

use super::Participant;
use super::{Pause, Transaction};
use ringlane_shard::DatabaseNotes;
use ringlane_types::Budget;
use ringlane_types::key::Database;
use ringlane_types::time::Instant;

impl Participant<'_> {
    /// Saves the current database mapping and delayed flushes in the shard.
    pub(super) fn keep_notes(&mut self) {
        let recorded = &self.transactions.recorded_flushes;
        let due = |number: usize| recorded.get(&Database::from_bits(number as u8)).copied();
        let places = *self.router.databases();
        self.storage
            .shard
            .keep_notes(&DatabaseNotes { places, flush_due: std::array::from_fn(due) });
    }

    /// Runs a transaction's work on this core as part of a single change.
    pub(super) fn advance_as_change(
        &mut self,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut Budget,
    ) -> Result<u32, Pause> {
        self.storage.shard.hold_change(true);
        let outcome = self.advance_in_journal(transaction, now, budget);
        if self.storage.shard.is_persistent() {
            let here = &self.transactions;
            // A dispatched flush stays in the saved state until all cores have executed it.
            let is_flushing = here.locks.are_all_taken() || here.iter().any(|it| it.is_unasked());
            if !is_flushing && (transaction.has_all_keys() || transaction.plan.is_some()) {
                self.keep_notes();
            }
            self.storage.shard.hold_change(self.transactions.locks.have_owners());
        }
        outcome
    }
}
