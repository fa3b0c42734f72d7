//! The *overdraft*: pages beyond the memory limit for writes that must not fail.
//!
//! Compaction returns these pages later. A shard without spare address space withholds some
//! *headroom* within its limit instead.

use crate::allocator::Allocator;
use crate::items::Items;
use ringlane_types::time::Instant;
use ringlane_types::{GrowthLimit, MemoryPressure};

/// The overdraft is at least the limit divided by this, if necessary as headroom.
const HEADROOM_DIVISOR: u32 = 32;
/// Minimum headroom, if the shard can afford it: partly used pages vary by more than that share.
const HEADROOM_PAGES_MIN: u32 = 8;
/// Every share allows this much growth, so that a short write can begin a page.
const SHARE_PAGES_MIN: i64 = 2;

/// How far a write may exceed the memory limit. Policies that evict any key have no overdraft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Overdraft {
    /// Not at all.
    #[default]
    None,
    /// By 1/64, for a transaction whose first write frees memory: a full queue must stay drainable.
    Transaction,
    /// By 1/8, for a write that its coordinator has already executed.
    Replica,
    /// By 1/4, and instead of evicting, for loading and rollbacks. The same data can need more
    /// memory when it is written in another order.
    Restore,
}

impl Allocator {
    #[inline]
    pub(crate) fn allow_overdraft(&mut self, overdraft: Overdraft) -> Overdraft {
        std::mem::replace(&mut self.compaction.overdraft, overdraft)
    }

    /// Whether the following writes load or restore data.
    pub(crate) fn is_restoring(&self) -> bool {
        self.compaction.overdraft == Overdraft::Restore
    }

    #[inline]
    pub(crate) fn memory_pressure(&self, items: &Items) -> MemoryPressure {
        let exceeds = |overdraft| items.slab().pages_in_use() > self.pages_with(overdraft, items);
        let is_full = || exceeds(Overdraft::None) || items.slab().pages_owed() > 0;
        if self.evicts_any_key || !is_full() || self.has_victims(items) {
            MemoryPressure::Normal
        } else if exceeds(Overdraft::Transaction) {
            MemoryPressure::Critical
        } else {
            MemoryPressure::Full
        }
    }

    /// Whether half of the overdraft for restoring is used, and eviction cannot return it.
    pub(crate) fn is_overdrawn(&self, items: &Items) -> bool {
        let exceeds = match items.slab().loan() {
            Some(loan) => loan.pool.is_overdrawn(),
            None => items.slab().pages_in_use() > self.pages_with(Overdraft::Replica, items),
        };
        exceeds && !self.evicts_any_key && !self.has_victims(items)
    }

    /// The pages that a replica can still fill, or `None` if it can evict. The last 1/32 of the memory is left out,
    /// because the same keys can need more pages than on their leader. Rounded, so that it seldom changes.
    pub(crate) fn replica_space(&self, items: &Items) -> Option<i64> {
        let slab = items.slab();
        let pages = slab.pages_free_on_node() + slab.overdraft_pages() - slab.node_pages() / 32;
        let step = (slab.node_pages() / 64).max(1);
        (!self.evicts_any_key && !self.has_victims(items)).then_some(pages.max(0) / step * step)
    }

    pub(crate) fn set_growth_base(&mut self, free_bytes: i64) {
        self.compaction.growth_base = free_bytes;
    }

    #[inline]
    pub(crate) fn limit_growth(&mut self, limit: GrowthLimit) {
        self.compaction.growth_limit = limit;
        self.compaction.has_exceeded_share = false;
    }

    #[inline]
    pub(crate) fn has_exceeded_share(&self) -> bool {
        self.compaction.has_exceeded_share
    }

    /// Whether the limit on growth allows these further `pages`.
    #[inline]
    pub(crate) fn may_grow_by(&self, pages: u32, items: &Items) -> bool {
        let slab = items.slab();
        let (bytes_max, pages_min) = match self.compaction.growth_limit {
            GrowthLimit::None => return true,
            GrowthLimit::Share(bytes) => (bytes, SHARE_PAGES_MIN),
            // A transaction that drains a full queue needs a few pages.
            GrowthLimit::Space(bytes) => (bytes, (slab.node_pages() / 64).max(SHARE_PAGES_MIN)),
        };
        let page_bytes = slab.page_bytes() as i64;
        let left = (slab.pages_free_on_node() - i64::from(pages)) * page_bytes;
        let allowed = (pages_min * page_bytes).max(bytes_max.try_into().unwrap_or(i64::MAX));
        self.compaction.growth_base - left <= allowed || self.is_restoring()
    }

    /// The maximum of pages in use under `overdraft`.
    #[inline]
    fn pages_with(&self, overdraft: Overdraft, items: &Items) -> u32 {
        let limit = items.slab().nominal_pages();
        let extra = match overdraft {
            Overdraft::None => 0,
            Overdraft::Transaction => (limit / 64).max(HEADROOM_PAGES_MIN / 2).min(limit / 16),
            Overdraft::Replica => limit / 8,
            Overdraft::Restore => limit / 4,
        };
        items.slab().pages_max().saturating_sub(self.compaction.headroom_pages) + extra
    }

    pub(crate) fn may_overdraw(&self, items: &Items) -> bool {
        match self.compaction.overdraft {
            Overdraft::None => false,
            _ if self.evicts_any_key => false,
            Overdraft::Restore => true,
            _ => !self.has_victims(items) && self.has_overdraft_left(items),
        }
    }

    fn has_overdraft_left(&self, items: &Items) -> bool {
        items.slab().pages_in_use() < self.pages_with(self.compaction.overdraft, items)
    }

    /// Whether a write that should not fail has run out of address space.
    pub(super) fn is_last_resort(&self, items: &Items) -> bool {
        self.may_overdraw(items) && items.slab().pages_in_use() == items.slab().capacity_pages()
    }

    /// Makes a page of the overdraft available, if that is allowed and one is left.
    pub(crate) fn overdraw(&mut self, items: &mut Items) -> bool {
        match items.slab().loan() {
            _ if !self.may_overdraw(items) => false,
            // Shards load at different speeds, so the last one may need the overdraft of all.
            Some(_) if self.is_restoring() => items.slab_mut().borrow_to_restore(),
            _ => self.has_overdraft_left(items) && self.grant_page(items),
        }
    }

    /// Adapts the headroom to the limit and the policy, and returns it.
    pub(crate) fn size_headroom(&mut self, items: &Items) -> u32 {
        let limit = items.slab().share_pages();
        let least = if limit >= 16 * HEADROOM_PAGES_MIN { HEADROOM_PAGES_MIN } else { 0 };
        let wanted = (limit / HEADROOM_DIVISOR).max(least);
        let missing = wanted.saturating_sub(items.slab().capacity_pages() - limit);
        self.compaction.headroom_pages = if self.evicts_any_key { 0 } else { missing };
        self.compaction.idle_until = Instant::default();
        self.compaction.headroom_pages
    }
}
