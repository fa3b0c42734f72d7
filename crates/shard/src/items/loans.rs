//! Lends item memory to connections, which may be on other threads: staged values to receive into, and pins
//! to send from. A loan that ends away from its shard is collected later.

#![allow(unsafe_code)]

use std::collections::BTreeSet;

use super::Items;
use crate::Shard;
use ringlane_memory::region::{PinToken, Returned, StagedValue};
use ringlane_types::request::{ItemRef, Staged};

/// What a shard has lent.
#[derive(Default)]
pub(super) struct Loans {
    /// The staged items whose values are lent.
    pub(super) staged: BTreeSet<ItemRef>,
    /// The bytes of all tokens so far, and of those that other cores' connections hold.
    pub(super) issued_bytes: u64,
    pub(super) foreign_bytes: u64,
}

impl Items {
    fn end_staged_loan(&mut self, staged: Staged) -> Staged {
        assert!(self.loans.staged.remove(&staged.item), "a loan ends once");
        staged
    }
}

impl Shard {
    /// Lends the value of a staged item until [`Shard::redeem_staged`], or until the loan is dropped.
    ///
    /// # Panics
    /// If the item is not staged, or is lent already.
    pub fn lend_staged(&mut self, staged: Staged) -> StagedValue {
        let items = &mut self.items;
        let spans = Vec::from_iter(items.staged_spans(&staged));
        spans.iter().for_each(|span| _ = items.staged_mut(span.range()));
        assert!(items.loans.staged.insert(staged.item), "a staged item is lent once");
        // SAFETY: the spans belong to a staged item, whose bytes the shard neither reads nor moves. While it is
        // in `loans.staged`, every attempt to write, store or free it panics.
        unsafe { items.slab.region().lend_staged(staged, spans) }
    }

    /// Ends the loan of a staged value, so that it can be stored.
    ///
    /// # Errors
    /// The loan, if it comes from another shard.
    pub fn redeem_staged(&mut self, value: StagedValue) -> Result<Staged, StagedValue> {
        let staged = self.items.slab.region().redeem(value)?;
        Ok(self.items.end_staged_loan(staged))
    }

    /// Whether [`Shard::release_pin`] takes `token`.
    pub fn has_issued(&self, token: &PinToken) -> bool {
        self.items.slab.region().has_issued(token)
    }

    /// The longest value that another core's connection may pin now. Such pins get only half of the share.
    pub fn foreign_pin_bytes_max(&self) -> u64 {
        let pinned = self.items.pins.value_bytes().max(self.items.loans.foreign_bytes);
        (self.items.held_bytes_max() / 2).saturating_sub(pinned)
    }

    /// Lets `pin` take tokens for another core's connection, which will [send them back](PinToken::send_back).
    #[inline]
    pub fn pin_for_other_core(&mut self, pin: impl FnOnce(&mut Self)) {
        let before = self.items.loans.issued_bytes;
        pin(self);
        self.items.loans.foreign_bytes += self.items.loans.issued_bytes - before;
    }

    /// Whether another core's connection may stage so many `bytes`. It too gets only half of the share.
    pub fn may_stage_for_other_core(&mut self, bytes: usize) -> bool {
        self.collect_loans();
        self.items.staged_bytes + bytes as u64 <= self.items.held_bytes_max() / 2
    }

    /// Releases the memory of the loans that have ended elsewhere.
    #[inline]
    pub fn collect_loans(&mut self) {
        if self.items.slab.region().has_returned() {
            self.collect_returned();
        }
    }

    #[cold]
    fn collect_returned(&mut self) {
        while let Some(loan) = self.items.slab.region().take_returned() {
            match loan {
                Returned::Pin(item, bytes) => {
                    self.items.loans.foreign_bytes -= bytes as u64;
                    *self.items.pins.tokens_mut(item) -= 1;
                    self.unpin(item);
                }
                Returned::Staged(staged) => {
                    self.items.end_staged_loan(staged);
                    self.discard(staged);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
