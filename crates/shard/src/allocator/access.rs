//! Records reads and writes of items for the eviction policy, in each item's access time.

use super::Allocator;
use crate::items::Items;
use ringlane_memory::eviction::frequency;
use ringlane_memory::item::{self, Head};
use ringlane_types::dump::Usage;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

impl Allocator {
    /// The access time of an item after a use at `now`.
    #[inline(always)]
    pub(crate) fn access_time_used(&mut self, head: &Head, now: Instant, items: &Items) -> u32 {
        match self.count_use() {
            true => self.learn_from_read(head, now),
            false => frequency::count(head.accessed, items.frequency_mask(), item::stamp(now)),
        }
    }

    /// The access time of an item after a read from which the policy learns.
    pub(crate) fn learn_from_read(&mut self, head: &Head, now: Instant) -> u32 {
        self.reads_until_learned = self.policy.reads_until_learned();
        self.policy.read(head.accessed, now)
    }

    /// The access time of a new item about to be written at `item`.
    #[inline(always)]
    pub(crate) fn access_time_new(
        &mut self,
        item: ItemRef,
        hash: KeyHash,
        now: Instant,
        items: &mut Items,
    ) -> u32 {
        match items.frequency_mask() {
            0 => item::stamp(now),
            _ => self.enter_policy(item, hash, now, items),
        }
    }

    #[inline(never)]
    fn enter_policy(
        &mut self,
        item: ItemRef,
        hash: KeyHash,
        now: Instant,
        items: &mut Items,
    ) -> u32 {
        let accessed = self.policy.entered(&items.view(now), item, hash);
        self.write_frequencies(items);
        accessed
    }

    /// Writes the access times that a policy has changed.
    #[inline]
    pub(super) fn write_frequencies(&mut self, items: &mut Items) {
        let memory = items.memory_mut();
        self.policy.write_changes(|(item, accessed)| item::set_accessed(memory, item, accessed));
    }

    /// Makes `item` inherit the access frequency of `old`, which it replaces.
    #[inline(always)]
    pub(crate) fn inherit_frequency(
        &mut self,
        item: ItemRef,
        old: &Head,
        now: Instant,
        items: &mut Items,
    ) {
        if items.frequency_mask() != 0 {
            self.replace_frequency(item, old, now, items);
        }
    }

    #[inline(never)]
    fn replace_frequency(&mut self, item: ItemRef, old: &Head, now: Instant, items: &mut Items) {
        let new = Head::read(items.memory(), item);
        let accessed = self.policy.replaced(new.accessed, old.accessed, now);
        item::set_accessed(items.memory_mut(), item, accessed);
    }

    /// Records that an item was read.
    #[inline(never)]
    pub(crate) fn use_item(&mut self, head: &Head, now: Instant, items: &mut Items) {
        let accessed = self.access_time_used(head, now, items);
        items.record_use(head, accessed);
    }

    /// Gives an item the usage that it had on another server.
    pub(crate) fn restore_usage(&self, head: &Head, usage: Usage, now: Instant, items: &mut Items) {
        let accessed = self.policy.restored(head.accessed, usage, now);
        item::set_accessed(items.memory_mut(), head.item, accessed);
    }

    /// Counts a use of an item. Returns true if the policy must learn from this use.
    #[inline(always)]
    pub(crate) fn count_use(&mut self) -> bool {
        self.reads_until_learned = self.reads_until_learned.wrapping_sub(1);
        self.reads_until_learned == 0
    }

    /// See [`Policy::frequency`](ringlane_memory::eviction::Policy::frequency).
    #[inline(always)]
    pub(crate) fn frequency_of(&self, head: &Head, now: Instant) -> Option<u32> {
        self.policy.frequency(head.accessed, now)
    }
}
