//! Holds back the reply to a push until the blocked clients that it has woken are served.
//!
//! In Redis a push and its hand-over are one step, so the pusher's next command finds a job that
//! BLMOVE has taken in its target list. Here the woken client runs a transaction of its own. So a
//! transaction that has filled an awaited key first unlocks everything, and then waits on that key's
//! core until the shard's promise has ended. A woken client's own transaction does not wait, because
//! two of them could wait for each other.

use super::{Participant, Phase, Transaction};
use crate::Engine;

impl Transaction {
    /// Whether all changes have been made and all keys unlocked.
    pub(super) fn has_unlocked(&self) -> bool {
        matches!(self.phase, Phase::HandingOver | Phase::Done)
    }

    /// Records that the transaction has raised the fill count of `core` to `fill_count`.
    pub(super) fn record_fill(&mut self, core: u32, fill_count: u64) {
        if !self.is_woken {
            self.part(core).fill_count = Some(fill_count);
        }
    }

    /// Goes to the next part that has filled an awaited key, or else home. Returns the core.
    pub(super) fn await_handover(&mut self) -> u32 {
        match self.parts.iter().position(|part| part.fill_count.is_some()) {
            Some(part) => self.go_to(part, Phase::HandingOver),
            None => {
                self.enter(Phase::Done);
                self.client.core
            }
        }
    }

    /// Whether the current part no longer waits, given its shard's `oldest_promise`.
    fn is_handed_over(&self, oldest_promise: Option<u64>) -> bool {
        oldest_promise.is_none_or(|since| Some(since) > self.parts[self.due].fill_count)
    }
}

impl Participant<'_> {
    /// Passes on the transactions whose blocked clients on this core have been served.
    #[cold]
    pub(super) fn end_handovers(&mut self, mut pass_on: impl FnMut(u32, Box<Transaction>)) {
        let oldest = self.storage.shard.oldest_promise();
        let waiting = &mut self.transactions.handing_over;
        for mut transaction in waiting.extract_if(.., |it| it.is_handed_over(oldest)) {
            transaction.parts[transaction.due].fill_count = None;
            pass_on(transaction.await_handover(), transaction);
        }
    }
}

impl Engine {
    /// Whether [`Engine::advance_transactions`] would find that a hand-over has ended.
    #[inline]
    pub fn has_handed_over(&self) -> bool {
        let waiting = &self.transactions.handing_over;
        !waiting.is_empty() && {
            let oldest = self.storage.shard.oldest_promise();
            waiting.iter().any(|it| it.is_handed_over(oldest))
        }
    }
}
