//! Grows and shrinks the hash index, a few buckets at a time, within the pages of the slab.

use std::ops::Range;

use ringlane_memory::slab::CLASS_INDEX;

use super::Items;
use ringlane_memory::item::{self, Head};
use ringlane_memory::prefetch::prefetch;
use ringlane_types::request::Request;

impl Items {
    /// Whether a write can reuse its key's index entry. That lets clients remove elements while the
    /// index cannot grow.
    #[cold]
    pub(crate) fn reuses_entry(&self, request: &Request<'_>) -> bool {
        !self.index.is_retiring() && self.find_any(request.key, request.hash).is_some()
    }

    /// Grows the index towards its target load, at most two buckets at a time, so that every
    /// insertion does bounded work.
    #[inline]
    pub(super) fn grow_index(&mut self) {
        if self.index.wants_split() {
            self.split_buckets(2);
        }
    }

    #[inline(never)]
    pub(crate) fn split_buckets(&mut self, count: u32) {
        for _ in 0..count {
            // Without a page, chains grow until background work frees one.
            if !self.index.wants_split() || !self.add_bucket() {
                return;
            }
        }
    }

    /// Adds a bucket; false without a page.
    #[inline]
    pub(crate) fn add_bucket(&mut self) -> bool {
        if self.index.needs_segment() {
            let Some(page) = self.slab.assign_to_index() else { return false };
            self.index.add_segment(page);
        }
        self.split_bucket();
        true
    }

    /// Adds a bucket to the index, which has a page for it.
    pub(crate) fn split_bucket(&mut self) {
        debug_assert!(self.may_change());
        let secret = &*self.hash_secret;
        self.index.split(
            self.slab.memory_mut(),
            |memory, item| Head::read(memory, item).hash(memory, secret),
            |memory, item| prefetch(memory, item::offset(item)),
        );
    }

    /// Takes a step to empty the index's retired pages and those behind holes. Returns false if
    /// no step is left.
    pub(crate) fn repack_index(&mut self, steps: u32) -> bool {
        if self.index.is_retiring() {
            return self.index.clear_retired(self.slab.memory_mut(), steps) || self.add_overflow();
        }
        let (limit, has_page) =
            (self.slab.page_start(self.slab.packed_end()), self.slab.pages_free() > 0);
        if self.index.has_overflow_from(limit) && (has_page || self.index.overflow_used() == 0) {
            self.index.retire_overflow();
            // Without a spare overflow line, every store would take the slow path.
            if has_page {
                self.add_overflow();
            }
            return true;
        }
        if has_page
            && let Some(number) = self.index.segment_from(limit)
            && let Some(to) = self.slab.assign_to_index()
        {
            let from = self.index.move_segment(self.slab.memory_mut(), number, to);
            self.slab.give_back_index_page(from);
            return true;
        }
        false
    }

    pub(crate) fn add_overflow(&mut self) -> bool {
        let Some(page) = self.slab.assign_to_index() else { return false };
        self.index.add_overflow_page(self.slab.memory_mut(), page);
        true
    }

    /// Whether all pages that overlap this range of the memory have been used to their end.
    pub(crate) fn is_filled(&self, range: Range<usize>) -> bool {
        let is_filled = |page: u32| match self.slab.page_class(page) {
            CLASS_INDEX => !self.index.is_filling(self.slab.page_start(page)),
            class => (self.slab.classes.get(usize::from(class)))
                .is_some_and(|class| self.slab.page(page).fresh == class.chunks_per_page),
        };
        let page_at =
            |at: usize| at.saturating_sub(self.slab.page_start(0)) / self.slab.page_bytes();
        range.end <= self.slab.touched_bytes()
            && (page_at(range.start)..=page_at(range.end - 1)).all(|page| is_filled(page as u32))
    }

    pub(crate) fn index_needs_page(&self) -> bool {
        self.index.wants_split() && self.index.needs_segment()
            || self.index.is_short() && !self.index.is_empty() && self.index.overflow_used() > 0
    }

    /// Returns an idle page of the index to the slab. Returns false if there is none.
    pub(crate) fn free_idle_index_page(&mut self) -> bool {
        self.index.next_idle_page().map(|page| self.slab.give_back_index_page(page)).is_some()
    }

    /// Merges the last bucket into its sibling. Returns false if the index is small enough.
    pub(crate) fn merge_bucket(&mut self) -> bool {
        self.index.merge(self.slab.memory_mut())
    }

    /// Begins to move the overflow buckets to a new page.
    pub(crate) fn renew_overflow(&mut self) {
        self.index.retire_overflow();
        self.add_overflow();
    }
}
