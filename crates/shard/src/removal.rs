//! Removes an item from the index, the TTL wheel and the accounting, and finally frees its memory.

use super::Shard;
use super::item::{self, HAS_TTL, Head, NO_CHAIN};

/// Why an item is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemovalReason {
    /// Deleted, replaced or moved: counted by the caller.
    Removed,
    /// Evicted to free space.
    Evicted,
    /// Its deadline passed.
    Expired,
    /// Stored before a flush.
    Flushed,
}

impl Shard {
    /// Removes an item that is in the index, and counts the reason.
    pub(super) fn remove(&mut self, head: &Head, reason: RemovalReason) {
        let hash = self.hash_of(head);
        let memory = self.slab.memory();
        let entry = self.index.entry_of(memory, hash, head.item).expect("a live item is indexed");
        self.index.remove(self.slab.memory_mut(), hash, entry);
        if reason == RemovalReason::Evicted {
            self.policy.evicted(hash, self.index.len(), self.slab.limit_bytes());
        }
        self.release(head, reason);
    }

    /// Completes an item's removal from the index: wheel, accounting, memory.
    pub(super) fn release(&mut self, head: &Head, reason: RemovalReason) {
        self.detach(head, reason);
        let chain = head.chain(self.slab.memory()).unwrap_or(NO_CHAIN);
        if self.is_pinned(head.item) {
            self.pins.mark_dead(head.item);
        } else {
            self.free_item(head.item, chain);
        }
    }

    /// Removes an item that has left the index from the wheel and the accounting; its memory stays.
    pub(super) fn detach(&mut self, head: &Head, reason: RemovalReason) {
        debug_assert!(self.may_change());
        if head.has(HAS_TTL) && item::previous(self.slab.memory(), head.item) != 0 {
            self.wheel.unlink(self.slab.memory_mut(), head.item);
        }
        self.account_out(head);
        if self.is_watched {
            self.record_removal(head, reason);
        }
        let unfetched = u64::from(!head.has(item::FETCHED));
        match reason {
            RemovalReason::Removed | RemovalReason::Flushed => {}
            RemovalReason::Evicted => {
                if self.evicted.is_some() {
                    self.record_evicted(head);
                }
                self.counters.evictions += 1;
                self.counters.evicted_unfetched += unfetched;
            }
            RemovalReason::Expired => {
                self.counters.reclaimed += 1;
                self.counters.expired_unfetched += unfetched;
                let class = &mut self.class_counters[self.slab.class_of(head.item) as usize];
                class.reclaimed += 1;
                class.expired_unfetched += unfetched;
            }
        }
    }
}
