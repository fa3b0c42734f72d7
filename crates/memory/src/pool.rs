//! The memory limit of a node, as a count of pages from which its shards borrow.
//!
//! Each shard has addresses for the whole limit, and takes *permission* for pages from the pool. Items
//! stay with one owner, so the shards share only a few counters, which change once per several pages.
//!
//! When the pool is empty, a shard evicts its own items, unless another shard's are much colder. Then
//! it borrows *on credit*: the pool goes into debt, and the coldest shards evict and repay it in the
//! background. If they fall behind, clients pause until they have caught up.
//!
//! Rejected alternatives: a reserve of free pages in place of the credit would be missing from every
//! full cache, and a write cannot wait for another shard to free a page.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use crate::classes::page_bytes_for;
use ringlane_types::time::Instant;

/// The pool is [ample](PoolLevel::Ample) while more than one part in this many is free.
const AMPLE_DIVISOR: i64 = 8;
/// The debt is at most one part in this many, or the minimum.
const CREDIT_DIVISOR: i64 = 32;
const CREDIT_PAGES_MIN: i64 = 8;
/// The same for loading, which must not evict or fail: see `Overdraft::Restore`.
pub(crate) const RESTORE_DIVISOR: i64 = 4;
/// Clients pause for a debt only while some of it has been repaid within this time.
const PATIENCE_MILLIS: u64 = 200;

/// How many pages the pool has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PoolLevel {
    /// More pages are borrowed than the limit has.
    InDebt,
    /// All pages are borrowed.
    Empty,
    /// Shards keep few free pages, and publish how cold their items are.
    Short,
    /// Shards borrow freely.
    Ample,
}

/// When a shard's items were last used, on average, in milliseconds. The lowest value gives up pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LastUse(pub u64);

impl LastUse {
    /// The shard is about to free the pages of deleted or flushed items.
    pub const FREEING: Self = Self(0);
    /// The shard has no page to give.
    pub const NOTHING: Self = Self(u64::MAX);
}

/// On which terms a shard may borrow pages that are not free.
#[derive(Clone, Copy, Debug)]
pub struct Credit {
    /// Another shard must have been last used before this.
    pub(crate) before: LastUse,
    /// By how much the debt may exceed its usual limit.
    pub(crate) extra_pages: u32,
}

impl Credit {
    /// From any shard that has a page to give.
    pub const FROM_ANY: Self = Self { before: LastUse::NOTHING, extra_pages: 0 };
}

/// The pages of a node. No other data depends on the counters, so all accesses are relaxed.
#[repr(align(128))]
pub struct PagePool {
    /// Pages that no shard has borrowed; negative for a debt.
    free: AtomicI64,
    total: AtomicI64,
    /// When the debt began or last shrank.
    progress_at: AtomicU64,
    last_uses: Box<[AtomicU64]>,
    wake: Box<dyn Fn(usize) + Send + Sync>,
}

impl PagePool {
    /// A pool of `share_bytes` for each of `core_count` shards. `wake` requests a turn of a core, in
    /// which it calls `Shard::maintain`.
    pub fn new(
        core_count: usize,
        share_bytes: u64,
        wake: impl Fn(usize) + Send + Sync + 'static,
    ) -> Self {
        let pages = core_count as u64 * (share_bytes / u64::from(page_bytes_for(share_bytes)));
        Self {
            free: AtomicI64::new(pages as i64),
            total: AtomicI64::new(pages as i64),
            progress_at: AtomicU64::new(0),
            last_uses: (0..core_count).map(|_| AtomicU64::new(LastUse::NOTHING.0)).collect(),
            wake: Box::new(wake),
        }
    }

    /// Whether clients should wait, because half of the credit is used and is being repaid.
    #[inline]
    pub fn pauses_clients(&self, now: Instant) -> bool {
        self.free() < 0
            && 2 * self.free() < -self.credit()
            && now.as_millis().abs_diff(self.progress_at.load(Relaxed)) < PATIENCE_MILLIS
    }

    /// The pages that no shard has borrowed; negative for a debt.
    #[inline]
    pub fn free(&self) -> i64 {
        self.free.load(Relaxed)
    }

    /// The pages of the node's limit.
    #[inline]
    pub fn total(&self) -> i64 {
        self.total.load(Relaxed)
    }

    /// The number of shards.
    pub fn core_count(&self) -> usize {
        self.last_uses.len()
    }

    fn credit(&self) -> i64 {
        (self.total() / CREDIT_DIVISOR).max(CREDIT_PAGES_MIN)
    }

    /// How many pages are left.
    #[inline]
    pub fn level(&self) -> PoolLevel {
        self.level_with(self.free())
    }

    #[inline]
    fn level_with(&self, free: i64) -> PoolLevel {
        match free {
            _ if free * AMPLE_DIVISOR > self.total() => PoolLevel::Ample,
            1.. => PoolLevel::Short,
            0 => PoolLevel::Empty,
            ..0 => PoolLevel::InDebt,
        }
    }

    /// Takes up to `pages` that are free. Returns their number.
    pub fn borrow(&self, pages: u32) -> u32 {
        self.take(pages, 0)
    }

    /// Takes up to `pages`, on credit if `core` finds a lender on these `terms`.
    pub(crate) fn borrow_on_credit(&self, pages: u32, core: usize, terms: Credit) -> u32 {
        let taken = self.borrow(pages);
        match self.coldest(Some(core)).filter(|(_, it)| *it < terms.before) {
            Some((lender, _)) if taken == 0 => {
                let taken = self.take(pages, -self.credit() - i64::from(terms.extra_pages));
                (self.wake)(lender);
                taken
            }
            _ => taken,
        }
    }

    /// Takes up to `pages` for loading, although no shard may be able to repay them soon. The others are woken,
    /// because their snapshots may hold old values.
    pub fn borrow_to_restore(&self, pages: u32) -> u32 {
        let taken = self.take(pages, -self.total() / RESTORE_DIVISOR);
        if taken > 0 && self.level() == PoolLevel::InDebt {
            (0..self.core_count()).for_each(&self.wake);
        }
        taken
    }

    /// Whether half of the credit for loading is used.
    pub fn is_overdrawn(&self) -> bool {
        2 * self.free() < -self.total() / RESTORE_DIVISOR
    }

    /// Whether the debt is so high that it cannot wait for free pages of other shards.
    pub fn is_debt_urgent(&self) -> bool {
        4 * self.free() < -self.credit()
    }

    /// Takes `pages`, whatever the debt then is.
    pub(crate) fn charge(&self, pages: u32) {
        self.take(pages, i64::MIN / 2);
    }

    /// Takes up to `pages`, as long as `least` are left.
    fn take(&self, pages: u32, least: i64) -> u32 {
        let taken = |free: i64| (free - least).min(pages.into());
        let update = |free| (taken(free) > 0).then(|| free - taken(free));
        let Ok(free) = self.free.try_update(Relaxed, Relaxed, update) else { return 0 };
        let [before, after] = [free, free - taken(free)].map(|it| self.level_with(it));
        if before == PoolLevel::Ample && after != PoolLevel::Ample {
            (0..self.core_count()).for_each(&self.wake);
        }
        taken(free) as u32
    }

    pub(crate) fn give_back(&self, pages: u32) {
        self.free.fetch_add(pages.into(), Relaxed);
    }

    /// Changes the limit by `pages`.
    pub fn resize(&self, pages: i64) {
        self.total.fetch_add(pages, Relaxed);
        self.free.fetch_add(pages, Relaxed);
    }

    /// Records how cold the items of a `core` are.
    pub fn publish(&self, core: usize, last_use: LastUse) {
        self.last_uses[core].store(last_use.0, Relaxed);
    }

    /// The shard with the coldest items among those that have a page to give, `except` one.
    pub fn coldest(&self, except: Option<usize>) -> Option<(usize, LastUse)> {
        let all = self.last_uses.iter().map(|it| LastUse(it.load(Relaxed))).enumerate();
        all.filter(|(core, it)| Some(*core) != except && *it != LastUse::NOTHING)
            .min_by_key(|(_, last_use)| *last_use)
    }

    /// Records that a debt has begun or shrunk, and has the coldest shard go on with it.
    pub fn record_progress(&self, now: Instant) {
        if let Some((lender, _)) = self.coldest(None) {
            self.progress_at.store(now.as_millis(), Relaxed);
            (self.wake)(lender);
        }
    }
}
