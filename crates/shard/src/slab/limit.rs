//! Enforces the slab's memory limit and manages the pages beyond the limit.
//!
//! Only the first pages of the block are handed out, as many as the limit allows. After the limit
//! is lowered, the end of the block therefore empties and is returned to the kernel in one piece.
//!
//! Rejected alternative: returning arbitrary free pages. That splits the surrounding huge pages,
//! and the kernel refills such holes by itself.

use super::{CLASS_FREE, LINE_BYTES, Slab, UNUSED_PAGE};

/// The kernel reclaims whole pages of up to this size, and slab pages are not aligned to them.
const KERNEL_PAGE_BYTES: usize = if cfg!(target_arch = "x86_64") { 4 << 10 } else { 64 << 10 };

impl Slab {
    /// The highest limit, in pages.
    pub(crate) fn capacity_pages(&self) -> u32 {
        ((self.memory.len() - LINE_BYTES) >> self.page_shift) as u32
    }

    /// The limit in bytes.
    #[inline]
    pub(crate) fn limit_bytes(&self) -> usize {
        (self.pages_max as usize) << self.page_shift
    }

    /// The highest limit so far, in pages.
    pub(crate) fn pages_most(&self) -> u32 {
        self.pages.len() as u32
    }

    /// Whether more pages are in use than the limit allows, since it was lowered.
    #[inline]
    pub(crate) fn is_over_limit(&self) -> bool {
        self.pages_in_use > self.pages_max
    }

    /// Changes the maximum pages in use; pages beyond it have to be drained.
    pub(crate) fn set_pages_max(&mut self, pages_max: u32) {
        self.pages_max = pages_max.min(self.capacity_pages());
        self.track_pages(self.pages_max);
        let free = (0..self.untouched).rev().filter(|&page| self.is_free(page));
        (self.free_pages, self.surplus) = free.partition(|&page| page < self.pages_max);
    }

    /// Lets this many freed pages be reused while over the limit. Otherwise a class that needs a
    /// page would force the slab down to the limit at once.
    pub(crate) fn set_spare(&mut self, pages: u32) {
        (self.spare, self.spare_max) = (pages, pages);
    }

    /// A freed page for a slab that has none within its limit.
    #[cold]
    pub(super) fn take_spare(&mut self) -> Option<u32> {
        if std::mem::take(&mut self.has_grant) {
            return Some(self.take_granted());
        }
        if !self.is_over_limit() || self.spare == 0 {
            return None;
        }
        let number = self.free_pages.pop().or_else(|| self.surplus.pop())?;
        self.spare -= 1;
        Some(number)
    }

    /// Lets the next assignment exceed the limit. Returns false if no addresses are left.
    pub(crate) fn grant_page(&mut self) -> bool {
        debug_assert_eq!(self.pages_free(), 0);
        self.has_grant = self.pages_in_use < self.capacity_pages();
        self.has_grant
    }

    pub(crate) fn has_grant(&self) -> bool {
        self.has_grant
    }

    fn take_granted(&mut self) -> u32 {
        if let Some(number) = self.free_pages.pop().or_else(|| self.surplus.pop()) {
            return number;
        }
        let number = (self.pages_max..self.capacity_pages()).find(|&page| self.is_free(page));
        let number = number.expect("fewer pages are in use than exist");
        self.untouched = self.untouched.max(number + 1);
        self.track_pages(self.untouched);
        number
    }

    /// Ensures that the first `count` pages have a state.
    fn track_pages(&mut self, count: u32) {
        let count = self.pages.len().max(count as usize);
        self.pages.resize(count, UNUSED_PAGE);
        self.page_class.resize(count, CLASS_FREE);
    }

    /// Whether [`Slab::take_surplus`] has a page.
    #[inline]
    pub(crate) fn has_surplus(&self) -> bool {
        !self.surplus.is_empty()
            && (!self.is_over_limit() || self.surplus.len() > self.spare_max as usize)
    }

    /// The memory of a free page beyond the limit, with the margins of free neighbours.
    pub(crate) fn take_surplus(&mut self) -> Option<&mut [u8]> {
        if !self.has_surplus() {
            return None;
        }
        let number = self.surplus.pop()?;
        while self.surplus.is_empty()
            && self.untouched > self.pages_max
            && self.is_free(self.untouched - 1)
        {
            self.untouched -= 1;
        }
        let margin = |page| if self.is_free(page) { KERNEL_PAGE_BYTES } else { 0 };
        let start = self.page_start(number) - margin(number - 1);
        let end = (self.page_start(number + 1) + margin(number + 1)).min(self.memory.len());
        Some(&mut self.memory[start..end])
    }

    fn is_free(&self, page: u32) -> bool {
        self.page_class.get(page as usize).is_none_or(|&class| class == CLASS_FREE)
    }
}
