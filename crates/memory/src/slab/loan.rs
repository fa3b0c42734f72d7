//! Keeps the limit of a slab a little above its pages in use, with permission from the node's
//! [pool](crate::pool).
//!
//! The rest of the shard thus sees an ordinary limit, which rises just before it is reached.

use std::sync::Arc;

use super::Slab;
use crate::pool::{Credit, LastUse, PagePool, PoolLevel, RESTORE_DIVISOR};

/// Free pages that a slab keeps beyond its reserve while the pool is short.
const STOCK_PAGES_MIN: u32 = 2;
/// While the pool is ample, a slab keeps its share divided by this, up to the maximum.
const STOCK_DIVISOR: u32 = 16;
const STOCK_PAGES_MAX: u32 = 64;
/// Pages that are borrowed at once from an ample pool.
const BATCH_PAGES: u32 = 4;

/// A slab's account with the pool. It has borrowed its `pages_max`.
pub struct Loan {
    pub pool: Arc<PagePool>,
    pub core: usize,
    /// The slab may borrow on credit from shards that were last used before this.
    pub(crate) credit_before: LastUse,
    /// The pages that the slab always keeps.
    least_pages: u32,
}

impl Slab {
    /// Gives up the slab's share, and borrows from `pool` from now on. It keeps `least_pages`.
    pub fn join_pool(&mut self, pool: Arc<PagePool>, core: usize, least_pages: u32) {
        assert!(self.loan.is_none(), "a slab joins one pool");
        self.pages_max = least_pages.max(self.pages_in_use);
        pool.charge(self.pages_max);
        self.loan =
            Some(Box::new(Loan { pool, core, credit_before: LastUse::FREEING, least_pages }));
    }

    /// The shard's place in its node's pool, if there is one.
    #[inline]
    pub fn loan(&self) -> Option<&Loan> {
        self.loan.as_deref()
    }

    /// Lets the slab borrow on credit from shards that were last used `before` this.
    pub fn allow_credit(&mut self, before: LastUse) {
        self.loan.iter_mut().for_each(|loan| loan.credit_before = before);
    }

    /// Whether the slab may borrow on credit, as far as any is left.
    pub fn is_entitled(&self) -> bool {
        self.loan().is_some_and(|loan| {
            loan.pool.coldest(Some(loan.core)).is_some_and(|(_, it)| it < loan.credit_before)
                && self.pages_max < self.capacity_pages()
        })
    }

    /// Whether the slab has more pages than it always keeps.
    pub fn can_repay(&self) -> bool {
        self.loan().is_some_and(|loan| self.pages_max > loan.least_pages)
    }

    /// The most pages that the slab can get.
    pub fn pages_reachable(&self) -> u32 {
        let total = self.loan().map_or(self.pages_max, |loan| loan.pool.total() as u32);
        total.min(self.capacity_pages())
    }

    /// The free pages of the slab, with its part of those of the pool.
    pub fn pages_unused(&self) -> u32 {
        let part =
            |loan: &Loan| (loan.pool.free().max(0) as usize + loan.core) / loan.pool.core_count();
        self.pages_free() + self.loan().map_or(0, part) as u32
    }

    /// The memory limit of the node, or of a slab without a pool.
    pub fn node_pages(&self) -> i64 {
        self.loan().map_or(self.pages_max.into(), |loan| loan.pool.total())
    }

    /// The free pages of the slab, with all those of the pool. Negative during an overdraft.
    pub fn pages_free_on_node(&self) -> i64 {
        let pooled = self.loan().map_or(0, |loan| loan.pool.free());
        i64::from(self.pages_max) - i64::from(self.pages_in_use) + pooled
    }

    /// The pages by which a replica can exceed the limit, as far as it has addresses for them.
    pub fn overdraft_pages(&self) -> i64 {
        let total = self.node_pages();
        (i64::from(self.capacity_pages()) - total).clamp(0, total / RESTORE_DIVISOR)
    }

    /// The pages by which the node exceeds its limit.
    pub fn pages_owed(&self) -> u32 {
        self.loan().map_or(0, |loan| (-loan.pool.free()).max(0) as u32)
    }

    /// Whether less than one part in `divisor` of the node's memory is free.
    pub fn has_less_free_than(&self, divisor: u32) -> bool {
        match self.loan() {
            Some(loan) => loan.pool.free() * i64::from(divisor) <= loan.pool.total(),
            None => self.pages_free() <= self.pages_max / divisor,
        }
    }

    /// The free pages that the slab aims to have, and the most that it keeps.
    fn stock(&self, level: PoolLevel) -> (u32, u32) {
        let least = self.reserve_pages + STOCK_PAGES_MIN;
        if level == PoolLevel::Ample {
            let stock = least + (self.share_pages / STOCK_DIVISOR).min(STOCK_PAGES_MAX);
            (stock, stock + BATCH_PAGES + self.share_pages / 4)
        } else {
            // The eviction of a long value frees many pages, which the next one needs again.
            (least, least + STOCK_PAGES_MIN + self.share_pages / 64)
        }
    }

    /// The pages that the limit lacks for `free` free ones, as far as there are addresses.
    fn lacking(&self, free: u32) -> u32 {
        (self.pages_in_use + free).min(self.capacity_pages()).saturating_sub(self.pages_max)
    }

    /// The pages that the slab would like to borrow.
    fn wanted(&self, loan: &Loan) -> u32 {
        let level = loan.pool.level();
        let (stock, _) = self.stock(level);
        match self.lacking(stock) {
            1.. if level == PoolLevel::Ample => self.lacking(stock + BATCH_PAGES),
            lacking => lacking,
        }
    }

    /// Borrows free pages of the pool, if the slab has few.
    pub fn borrow(&mut self) {
        if let Some(loan) = self.loan() {
            self.pages_max += loan.pool.borrow(self.wanted(loan));
        }
    }

    /// Like `borrow`, for a write: also on credit, on the given `terms` or else from much colder
    /// shards. Returns whether it has got a page.
    pub fn borrow_for_write(&mut self, terms: Option<Credit>) -> bool {
        let Some(loan) = self.loan() else { return false };
        let terms = terms.unwrap_or(Credit { before: loan.credit_before, extra_pages: 0 });
        let taken = match self.wanted(loan) {
            0 => 0,
            wanted => loan.pool.borrow_on_credit(wanted, loan.core, terms),
        };
        self.pages_max += taken;
        taken > 0
    }

    /// Borrows a page for loading, beyond the node's limit. False if the debt is too high.
    pub fn borrow_to_restore(&mut self) -> bool {
        let wanted = self.lacking(self.pages_free() + 1);
        let taken = self.loan().map_or(0, |loan| loan.pool.borrow_to_restore(wanted));
        self.pages_max += taken;
        taken > 0
    }

    /// Prepares for the next piece of a value of `bytes`, which may exceed the usual credit by its
    /// length. It borrows from much colder shards, or from any if it is too long for the shard's
    /// own items to make space.
    pub fn borrow_for_piece(&mut self, bytes: usize) {
        let pages = (bytes >> self.page_shift) as u32;
        let Some(loan) = self.loan().filter(|_| pages > 0 && !self.has_free_pages()) else {
            return;
        };
        let is_too_long = 4 * pages > self.pages_max.min(self.share_pages);
        let before = if is_too_long { LastUse::NOTHING } else { loan.credit_before };
        self.borrow_for_write(Some(Credit { before, extra_pages: 2 * pages }));
    }

    /// Whether `pages` are free, if necessary after borrowing them from an ample pool.
    pub fn secure_pages(&mut self, pages: u32) -> bool {
        if let Some(loan) = self.loan().filter(|_| self.pages_free() < pages)
            && loan.pool.level() == PoolLevel::Ample
            && pages <= self.stock(PoolLevel::Ample).1
        {
            self.pages_max += loan.pool.borrow(self.lacking(pages));
        }
        self.pages_free() >= pages
    }

    /// Borrows all pages that are in use, even beyond the node's limit.
    pub fn charge_pages_in_use(&mut self) {
        if let Some(loan) = self.loan() {
            loan.pool.charge(self.lacking(0));
            self.pages_max += self.lacking(0);
        }
    }

    /// Returns free pages if there are many more than the stock.
    pub(super) fn return_excess(&mut self) {
        let Some(loan) = self.loan() else { return };
        let (stock, most) = self.stock(loan.pool.level());
        if self.pages_free() > most {
            self.return_pages(stock);
        }
    }

    /// Borrows or returns pages, so that the stock is that of the pool's present level.
    pub fn renew_stock(&mut self) {
        let Some(loan) = self.loan() else { return };
        self.return_pages(self.stock(loan.pool.level()).0);
        self.borrow();
    }

    /// Repays the pool's debt with the free pages beyond the reserve. False if there are none.
    pub fn repay(&mut self) -> bool {
        let kept = self.reserve_pages.max(self.pages_free().saturating_sub(self.pages_owed()));
        self.return_pages(kept)
    }

    /// Returns all free pages but `kept`. False if there are no others.
    fn return_pages(&mut self, kept: u32) -> bool {
        self.lower_loan(self.pages_in_use + kept)
    }

    /// Returns the pages beyond `pages_max`, whether they are free or not.
    pub(super) fn lower_loan(&mut self, pages_max: u32) -> bool {
        let Some(loan) = self.loan() else { return false };
        let pages = self.pages_max.saturating_sub(pages_max.max(loan.least_pages));
        if pages > 0 {
            loan.pool.give_back(pages);
            self.pages_max -= pages;
        }
        pages > 0
    }
}
