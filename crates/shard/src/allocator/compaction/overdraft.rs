//! The *overdraft*: pages beyond the memory limit for writes that must not fail.
//!
//! Compaction returns these pages later. A shard without spare address space withholds some
//! *headroom* within its limit instead.

use crate::allocator::Allocator;
use crate::items::Items;
use crate::keyspace::Keyspace;
use ringlane_types::time::Instant;
use ringlane_types::{GrowthLimit, MemoryPressure};

/// The overdraft is at least the limit divided by this, if necessary as headroom.
const HEADROOM_DIVISOR: u32 = 32;
/// Minimum headroom, if the shard can afford it: partly used pages vary by more than that share.
const HEADROOM_PAGES_MIN: u32 = 8;
/// A transaction's part of that. A collection that grows begins a page in each slab class that it passes.
const TRANSACTION_PAGES_MIN: u32 = 6;
/// The pool lends its memory divided by this for a value that moves between shards.
const MOVE_DIVISOR: i64 = 16;
/// Every limit on growth allows this much, so that a short write can begin a page.
const GROWTH_PAGES_MIN: u64 = 2;

/// How far a write may exceed the memory limit. Policies that evict any key have no overdraft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Overdraft {
    /// Not at all.
    #[default]
    None,
    /// By 1/64, for a transaction whose first write frees memory: a full queue must stay drainable.
    Transaction,
    /// Like `Transaction`, for the copy of a long value whose source is freed at the commit. The node's pool also lends
    /// 1/16 of its memory, which the source then repays.
    Move,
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

    /// The pages that a replica can still fill, or `None` if it can evict any key. The last 1/32 of the memory is
    /// left out, because the same keys can need more pages than on their leader. Rounded, so that it seldom changes.
    pub(crate) fn replica_space(&self, evictable_share: f64, items: &Items) -> Option<i64> {
        if self.evicts_any_key {
            return None;
        }
        let slab = items.slab();
        // The other cores may have no key that can be evicted.
        let evictable = evictable_share * f64::from(slab.pages_in_use());
        let free = slab.pages_free_on_node() + evictable as i64;
        let pages = free + slab.overdraft_pages() - slab.node_pages() / 32;
        let step = (slab.node_pages() / 64).max(1);
        Some(pages.max(0) / step * step)
    }

    /// Estimates the part of the memory in use that a `volatile-*` policy can evict.
    pub(crate) fn evictable_share(&self, items: &Items) -> f64 {
        if self.eviction.is_volatile() { items.volatile_share() } else { 0.0 }
    }

    #[inline]
    pub(crate) fn limit_growth(&mut self, limit: GrowthLimit, items: &Items) {
        self.compaction.growth_limit = Some(limit);
        self.compaction.bytes_before_write = gross_bytes(items);
    }

    #[inline]
    pub(crate) fn end_growth_limit(&mut self, items: &Items) -> i64 {
        self.compaction.growth_limit = None;
        self.compaction.is_write_put_off = false;
        gross_bytes(items) - self.compaction.bytes_before_write
    }

    /// Runs a `step` that frees memory for a chunk, within the limit on growth. What it takes from other keys
    /// counts as growth, because the write's followers may not have those keys.
    #[inline]
    pub(super) fn within_growth_limit(
        &mut self,
        keys: &mut Keyspace<'_>,
        step: impl FnOnce(&mut Self, &mut Keyspace<'_>) -> bool,
    ) -> bool {
        if !self.may_grow_by(1, keys.items) {
            self.put_write_off();
            return false;
        }
        let before = self.compaction.growth_limit.map(|_| gross_bytes(keys.items));
        let has_advanced = step(self, keys);
        if let Some(before) = before {
            self.compaction.bytes_before_write -= (before - gross_bytes(keys.items)).max(0);
        }
        has_advanced
    }

    /// Whether the current write is repeated if it meets its limit. It must then have changed nothing.
    #[inline]
    pub(crate) fn may_put_write_off(&self) -> bool {
        self.compaction.growth_limit.is_some_and(|limit| !limit.is_final)
    }

    pub(crate) fn put_write_off(&mut self) {
        self.compaction.is_write_put_off = self.may_put_write_off();
    }

    #[inline]
    pub(crate) fn is_write_put_off(&self) -> bool {
        self.compaction.is_write_put_off
    }

    /// Whether the limit on growth allows these further `pages`.
    #[inline]
    pub(crate) fn may_grow_by(&self, pages: u32, items: &Items) -> bool {
        let Some(limit) = self.compaction.growth_limit else { return true };
        // A transaction that drains a full queue needs a few pages.
        let pages_min = if limit.is_final { items.slab().node_pages() as u64 / 64 } else { 0 };
        let bytes_min = pages_min.max(GROWTH_PAGES_MIN) * items.slab().page_bytes() as u64;
        let grown = gross_bytes(items) - self.compaction.bytes_before_write;
        let needed = limit.used_bytes + u64::from(pages) * items.slab().page_bytes() as u64;
        needed.saturating_add_signed(grown) <= limit.bytes_max.max(bytes_min) || self.is_restoring()
    }

    /// The maximum of pages in use under `overdraft`.
    #[inline]
    fn pages_with(&self, overdraft: Overdraft, items: &Items) -> u32 {
        let limit = items.slab().nominal_pages();
        let extra = match overdraft {
            Overdraft::None => 0,
            Overdraft::Transaction | Overdraft::Move => {
                (limit / 64).max(TRANSACTION_PAGES_MIN).min(limit / 16)
            }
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
            _ if self.has_victims(items) => false,
            _ => self.has_overdraft_left(items) || self.may_borrow_to_move(items),
        }
    }

    fn may_borrow_to_move(&self, items: &Items) -> bool {
        let slab = items.slab();
        self.compaction.overdraft == Overdraft::Move
            && slab.loan().is_some()
            && i64::from(slab.pages_owed()) < slab.node_pages() / MOVE_DIVISOR
    }

    fn has_overdraft_left(&self, items: &Items) -> bool {
        // A restart turns the overdraft into a debt. Another one after each restart would exceed what can be loaded.
        items.slab().pages_in_use() < self.pages_with(self.compaction.overdraft, items)
            && !cannot_repay_debt(items)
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
            // As a debt of the pool, which the pages of the source then repay.
            Some(_) if self.may_borrow_to_move(items) => items.slab_mut().borrow_to_restore(),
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

/// Whether the node owes half of what a restart may borrow, and no shard can evict to repay that.
pub(super) fn cannot_repay_debt(items: &Items) -> bool {
    items.slab().loan().is_some_and(|it| it.pool.is_overdrawn() && it.pool.coldest(None).is_none())
}

/// The measure of growth. A write that fills the holes of other groups needs new pages on its followers.
#[inline]
fn gross_bytes(items: &Items) -> i64 {
    items.slab().gross_bytes() as i64
}
