//! Removes items and frees their slab memory, and reports both events to `observers` (such as the
//! write-ahead log and snapshots).
//!
//! The methods are outside `items` because that module must not depend on `observers`.

use crate::items::Items;
use crate::items::linking::{Content, RemovalReason};
use crate::observers::Observers;
use ringlane_memory::index::Entry;
use ringlane_memory::item::{Head, NO_CHAIN};
use ringlane_memory::region::PinToken;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{ItemRef, Staged};

impl Items {
    /// Frees the item that the last response may have referred to.
    pub(super) fn run_deferred_free(&mut self, observers: &mut Observers) {
        if let Some((item, chain)) = self.take_deferred_free() {
            self.free_item(item, chain, observers);
        }
    }

    /// Removes an item that is in the index.
    pub(crate) fn remove(&mut self, head: &Head, reason: RemovalReason, observers: &mut Observers) {
        self.unindex(head);
        self.release(head, reason, observers);
    }

    /// Completes an item's removal from the index: wheel, accounting, memory.
    pub(crate) fn release(
        &mut self,
        head: &Head,
        reason: RemovalReason,
        observers: &mut Observers,
    ) {
        self.withdraw(head, reason, observers);
        let chain = head.chain(self.memory()).unwrap_or(NO_CHAIN);
        if !self.leave_to_pin(head.item) {
            self.free_item(head.item, chain, observers);
        }
    }

    /// Like [`Items::release`], but the item's memory stays.
    #[inline]
    pub(super) fn withdraw(
        &mut self,
        head: &Head,
        reason: RemovalReason,
        observers: &mut Observers,
    ) {
        match observers.watches_removals() {
            true => self.withdraw_watched(head, reason, observers),
            false => self.detach(head),
        }
    }

    #[inline(never)]
    fn withdraw_watched(&mut self, head: &Head, reason: RemovalReason, observers: &mut Observers) {
        if matches!(reason, RemovalReason::Removed | RemovalReason::Flushed) {
            observers.save_before_removal(head, reason, self);
        }
        self.detach(head);
        observers.record_removal(head, reason, self);
    }

    pub(crate) fn discard(&mut self, staged: Staged, observers: &mut Observers) {
        let (_, chain) = self.unstage(&staged);
        self.free_item(staged.item, chain, observers);
    }

    pub(super) fn release_pin(&mut self, token: PinToken, observers: &mut Observers) {
        let item = self.redeem(token);
        self.unpin(item, observers);
    }

    pub(crate) fn unpin(&mut self, item: ItemRef, observers: &mut Observers) {
        if let Some(chain) = self.end_pin(item) {
            self.free_item(item, chain, observers);
        }
    }

    /// Frees the chunks of an item that is in neither the index nor the wheel.
    #[inline(always)]
    pub(super) fn free_item(&mut self, item: ItemRef, chain: u32, observers: &mut Observers) {
        if chain == NO_CHAIN {
            self.slab_mut().free(item);
            return;
        }
        self.backlogs_mut().forget(chain);
        if !observers.keep_for_readings(item, chain, self) {
            observers.end_exports_of(chain);
            self.free_chained(item, chain);
        }
    }

    #[inline(always)]
    pub(super) fn drop_content(&mut self, content: Content<'_>, observers: &mut Observers) {
        if let Content::Staged(staged) = content {
            self.discard(staged, observers);
        }
    }

    /// Removes an item that was just found.
    pub(super) fn remove_found(
        &mut self,
        hash: KeyHash,
        entry: Entry,
        head: &Head,
        observers: &mut Observers,
    ) {
        self.remove_entry(hash, entry);
        self.release(head, RemovalReason::Removed, observers);
    }
}
