//! Returns memory to the kernel after items have been deleted, flushed or expired.
//!
//! Once a second, the shard gives up the free pages that it has not needed, compacts sparse slab
//! classes, shrinks a sparse index, and moves its last pages into holes. None of this evicts an item.

use std::time::Duration;

use super::Allocator;
use crate::items::Items;
use ringlane_types::time::Instant;

const REVIEW_EVERY: Duration = Duration::from_secs(1);

/// The state of tidying.
#[derive(Default)]
pub(super) struct Tidying {
    /// The time of the next review.
    due: Instant,
    /// Sparse classes are being compacted.
    pub(super) compacts: bool,
    keeps_free_pages: bool,
}

impl Allocator {
    /// Plans the work that frees memory, if it is time.
    #[inline]
    pub(super) fn tidy(&mut self, now: Instant, items: &mut Items) {
        if now >= self.tidying.due {
            self.review(now, items);
        }
    }

    #[cold]
    fn review(&mut self, now: Instant, items: &mut Items) {
        self.tidying.due = now.after(REVIEW_EVERY);
        // Loading widens the index on purpose.
        if self.is_restoring() {
            return;
        }
        self.tidying.compacts = true;
        if !self.tidying.keeps_free_pages {
            items.slab_mut().review_free_pages();
            if items.slab().has_holes() || items.index().is_sparse() {
                self.begin_packing();
            }
        }
    }

    pub(crate) fn keep_free_pages(&mut self) {
        self.tidying.keeps_free_pages = true;
    }

    /// Makes a review due, after the clock was set back.
    pub(crate) fn rewind(&mut self) {
        self.tidying.due = Instant::default();
    }
}
