//! The free pages of a slab, and their return to the kernel.
//!
//! The lowest free page is handed out first, so the end of the block empties. A free page stays
//! resident for a second or two, in case it is needed again, unless the node's limit has no space for
//! it. The kernel may refill a hole inside a huge page by itself, so the allocator closes large holes by
//! moving the last pages into them.

use super::{CLASS_FREE, Slab};
use crate::pool::PoolLevel;

/// The kernel reclaims whole pages of up to this size, and slab pages are not aligned to them.
const KERNEL_PAGE_BYTES: usize = if cfg!(target_arch = "x86_64") { 4 << 10 } else { 64 << 10 };
/// While the pool is ample, the share divided by this may stay resident without being borrowed.
const RETAINED_DIVISOR: u32 = 8;
/// Holes are closed once they exceed the pages in use divided by this, and the minimum.
const HOLES_DIVISOR: u32 = 32;
const HOLE_BYTES_MIN: usize = 2 << 20;

/// A set of page numbers.
#[derive(Default)]
pub(super) struct PageSet {
    words: Vec<u64>,
    len: u32,
}

impl PageSet {
    /// Makes space for the pages below `count`.
    fn reserve(&mut self, count: u32) {
        self.words.resize(self.words.len().max(count.div_ceil(64) as usize), 0);
    }

    fn contains(&self, page: u32) -> bool {
        self.words[page as usize / 64] >> (page % 64) & 1 == 1
    }

    fn set(&mut self, page: u32, is_member: bool) {
        if self.contains(page) != is_member {
            self.words[page as usize / 64] ^= 1 << (page % 64);
            self.len = if is_member { self.len + 1 } else { self.len - 1 };
        }
    }

    fn first(&self) -> Option<u32> {
        let at = self.words.iter().take_while(|_| self.len > 0).position(|word| *word != 0)?;
        Some(at as u32 * 64 + self.words[at].trailing_zeros())
    }

    fn last(&self) -> Option<u32> {
        let at = self.words.iter().rposition(|word| *word != 0)?;
        Some(at as u32 * 64 + self.words[at].ilog2())
    }
}

/// The free pages below the first untouched one.
#[derive(Default)]
pub(super) struct FreePages {
    all: PageSet,
    /// Those that the kernel has not got back.
    resident: PageSet,
    /// The fewest resident pages since the last review.
    resident_least: u32,
    /// Resident pages that are to be returned, because nothing has needed them.
    idle: u32,
}

impl FreePages {
    pub(super) fn reserve(&mut self, count: u32) {
        self.all.reserve(count);
        self.resident.reserve(count);
    }

    pub(super) fn len(&self) -> u32 {
        self.all.len
    }

    pub(super) fn has_resident(&self) -> bool {
        self.resident.len > 0
    }

    pub(super) fn insert(&mut self, page: u32) {
        self.all.set(page, true);
        self.resident.set(page, true);
    }

    pub(super) fn take_first(&mut self) -> Option<u32> {
        let page = self.all.first()?;
        self.all.set(page, false);
        self.leave_resident(page);
        Some(page)
    }

    fn leave_resident(&mut self, page: u32) {
        self.resident.set(page, false);
        self.resident_least = self.resident_least.min(self.resident.len);
        self.idle = self.idle.min(self.resident.len);
    }
}

impl Slab {
    /// Bytes of the pages that the kernel has provided.
    pub fn resident_bytes(&self) -> usize {
        ((self.pages_in_use + self.free.resident.len) as usize) << self.page_shift
    }

    /// Marks the free pages that have not been needed since the last call for their return.
    pub fn review_free_pages(&mut self) {
        // A full cache keeps its reserve, which would only split a huge page.
        let kept = (self.reserve_pages + 2).min(self.pages_in_use / 64);
        self.free.idle = self.free.resident_least.saturating_sub(kept);
        self.free.resident_least = self.free.resident.len;
    }

    /// Whether many free pages lie below pages in use.
    pub fn has_holes(&self) -> bool {
        let holes = self.free.len() - self.free.resident.len;
        holes > self.pages_in_use / HOLES_DIVISOR
            && (holes as usize) << self.page_shift >= HOLE_BYTES_MIN
    }

    /// The first page that would be free if there were few holes.
    pub fn packed_end(&self) -> u32 {
        self.pages_max.min(self.pages_in_use + 1 + self.pages_in_use / (2 * HOLES_DIVISOR))
    }

    /// Whether [`Slab::take_surplus`] has a page.
    #[inline]
    pub fn has_surplus(&self) -> bool {
        self.free.has_resident() && (self.free.idle > 0 || self.has_excess())
    }

    /// Whether more free pages are resident than the limit has space for, or one beyond the limit.
    fn has_excess(&self) -> bool {
        let resident = &self.free.resident;
        match self.loan() {
            _ if self.is_over_limit() => resident.len > self.spare_max,
            Some(loan) if loan.pool.level() == PoolLevel::Ample => {
                resident.len > self.pages_free() + self.share_pages / RETAINED_DIVISOR
            }
            Some(_) => resident.len > self.pages_free(),
            None => self.untouched > self.pages_max && resident.last() >= Some(self.pages_max),
        }
    }

    /// The memory of a free page that is not needed, with the margins of free neighbours.
    pub fn take_surplus(&mut self) -> Option<&mut [u8]> {
        let number = self.free.resident.last().filter(|_| self.has_surplus())?;
        self.free.idle = self.free.idle.saturating_sub(1);
        self.free.leave_resident(number);
        while let Some(last) = self.untouched.checked_sub(1)
            && self.free.all.contains(last)
            && !self.free.resident.contains(last)
        {
            self.free.all.set(last, false);
            self.untouched = last;
        }
        let is_free =
            |page: u32| self.page_class.get(page as usize).is_none_or(|&it| it == CLASS_FREE);
        let margin = |is_free: bool| if is_free { KERNEL_PAGE_BYTES } else { 0 };
        let start = self.page_start(number) - margin(number.checked_sub(1).is_some_and(is_free));
        let end = self.page_start(number + 1) + margin(is_free(number + 1));
        let end = end.min(self.memory.len());
        Some(&mut self.memory[start..end])
    }
}
