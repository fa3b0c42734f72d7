//! Enforces the slab's memory limit, which is its share of the node's limit or a [loan](super::loan).

use super::{CLASS_FREE, LINE_BYTES, Slab, UNUSED_PAGE};

impl Slab {
    /// The highest limit, in pages.
    pub fn capacity_pages(&self) -> u32 {
        ((self.memory.len() - LINE_BYTES) >> self.page_shift) as u32
    }

    /// The shard's equal part of the node's pages.
    pub fn share_pages(&self) -> u32 {
        self.share_pages
    }

    /// The size from which the shard's other limits follow: its share, or more if it has borrowed more.
    #[inline]
    pub fn nominal_pages(&self) -> u32 {
        self.pages_max.max(self.share_pages)
    }

    /// [`Slab::nominal_pages`] in bytes.
    #[inline]
    pub fn limit_bytes(&self) -> usize {
        (self.nominal_pages() as usize) << self.page_shift
    }

    /// The length of the memory that the slab is about to use. It changes in large steps.
    #[inline]
    pub fn allowed_bytes(&self) -> usize {
        let pages = match self.pages_max > self.share_pages {
            true => self.pages_max.next_multiple_of(self.share_pages.div_ceil(8)),
            false => self.share_pages,
        };
        self.page_start(pages.min(self.capacity_pages()))
    }

    /// The highest limit so far, in pages.
    pub fn pages_most(&self) -> u32 {
        self.pages.len() as u32
    }

    /// Whether more pages are in use than the limit allows, since it was lowered.
    #[inline]
    pub fn is_over_limit(&self) -> bool {
        self.pages_in_use > self.pages_max
    }

    /// Changes the slab's share of the node's limit. Pages beyond its own limit have to be drained.
    pub fn set_share(&mut self, pages: u32) {
        let pages = pages.min(self.capacity_pages());
        let before = std::mem::replace(&mut self.share_pages, pages);
        self.track_pages(pages);
        match self.loan() {
            Some(loan) => loan.pool.resize(i64::from(pages) - i64::from(before)),
            None => self.pages_max = pages,
        }
        if pages < before {
            self.lower_loan(pages);
        }
        self.borrow();
    }

    /// The pages that are kept free as a reserve.
    #[inline]
    pub fn reserve_pages(&self) -> u32 {
        self.reserve_pages
    }

    /// Sets the pages that are kept free, and lets `spare` freed pages be reused while over the
    /// limit. Otherwise a class that needs a page would force the slab down to the limit at once.
    pub fn set_reserve(&mut self, pages: u32, spare: u32) {
        self.reserve_pages = pages;
        self.spare = spare;
        self.spare_max = spare;
    }

    /// Whether pages beyond the reserve are free.
    #[inline]
    pub fn has_free_pages(&self) -> bool {
        self.pages_free() > self.reserve_pages
    }

    /// Whether a slab that has no page within its limit may reuse a freed one.
    #[cold]
    pub(super) fn take_spare(&mut self) -> bool {
        let has_spare = self.is_over_limit() && self.spare > 0 && self.free.has_resident();
        self.spare -= u32::from(has_spare);
        has_spare
    }

    /// Lets the next assignment exceed the limit. Returns false if no addresses are left.
    pub fn grant_page(&mut self) -> bool {
        debug_assert_eq!(self.pages_free(), 0);
        self.has_grant = self.pages_in_use < self.capacity_pages();
        self.has_grant
    }

    /// Whether a page beyond the limit has been granted.
    pub fn has_grant(&self) -> bool {
        self.has_grant
    }

    /// Ensures that the first `count` pages have a state.
    pub(super) fn track_pages(&mut self, count: u32) {
        let count = self.pages.len().max(count as usize);
        self.pages.resize(count, UNUSED_PAGE);
        self.page_class.resize(count, CLASS_FREE);
        self.free.reserve(count as u32);
    }
}
