//! Frees memory by compaction under the eviction policies that must keep keys: `none`, `ttl` and
//! `volatile-*`.
//!
//! These policies cannot evict every item on a page, so a page is freed by *compaction* instead:
//! `plan` picks a sparse page, and the drain in `pages` moves its chunks to other pages. Compaction
//! normally runs in slices and maintains a reserve of free pages. A write that finds the reserve
//! empty compacts one page itself.

use std::time::Duration;

use arrayvec::ArrayVec;

use super::Shard;
use super::classes::CLASSES_MAX;
use super::eviction::ChunkState;
use super::item::{self, Head, Kind};
use super::pages::Drain;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

mod overdraft;
mod plan;
mod refit;
#[cfg(test)]
mod tests;

pub use overdraft::Overdraft;
pub(super) use plan::Urgency;

/// Keys that a write evicts one by one before it takes a page of the reserve.
const EVICTIONS_PER_WRITE: u32 = 16;
/// Blocks of removed collections that one step frees.
const REMOVED_BLOCKS: u32 = 32;
/// Pages that one step samples for flushed and expired items.
const SAMPLED_PAGES: u32 = 1024;
/// Moving a collection's item updates all its blocks. With more, only a waiting write does that.
const BACKGROUND_BLOCKS_MAX: usize = 4096;
/// Updated blocks that cost as much as moving a small item.
const BLOCKS_PER_WORK: usize = 8;
/// Pause after a search that found no background work.
const IDLE_PAUSE: Duration = Duration::from_millis(10);
/// How long the background avoids pages that it could not empty.
const BLOCKED_PAUSE: Duration = Duration::from_secs(1);

/// The state of compaction.
pub(super) struct Compaction {
    /// Pages within the limit that only the index and an overdraft may use.
    headroom_pages: u32,
    overdraft: Overdraft,
    /// No background work is planned before this time.
    idle_until: Instant,
    /// Pages that could not be emptied. While the list is full, no background drain starts.
    blocked: ArrayVec<u32, 64>,
    blocked_until: Instant,
    /// The index is on its way down to its target load.
    shrinks_index: bool,
    /// By class, the bytes that its recent moves into larger chunks have wasted.
    recent_waste: [u32; CLASSES_MAX],
    refit: refit::Refit,
}

impl Default for Compaction {
    fn default() -> Self {
        Self {
            headroom_pages: 0,
            overdraft: Overdraft::None,
            idle_until: Instant::default(),
            blocked: ArrayVec::new(),
            blocked_until: Instant::default(),
            shrinks_index: false,
            recent_waste: [0; CLASSES_MAX],
            refit: refit::Refit::default(),
        }
    }
}

impl Shard {
    /// Allocates a chunk for `class`, which has no free one.
    #[inline(never)]
    pub(super) fn allocate_compacting(&mut self, class: u8, now: Instant) -> Option<ItemRef> {
        let mut attempt = 0;
        while self.make_chunk_space(class, attempt, u32::MAX, now) {
            if let Some(chunk) = self.slab.allocate(class) {
                return Some(chunk);
            }
            attempt += 1;
        }
        self.allocate_oversized(class)
    }

    /// Takes one step towards a free chunk of `class`, and moves about `budget` chunks at most.
    /// Returns false if no step is left.
    pub(super) fn make_chunk_space(
        &mut self,
        class: u8,
        attempt: u32,
        budget: u32,
        now: Instant,
    ) -> bool {
        let (may_overdraw, headroom_pages) = (self.may_overdraw(), self.compaction.headroom_pages);
        let evicts = !may_overdraw && self.has_volatile_victims();
        if self.slab.pages_free() <= self.reserve_pages
            && evicts
            && attempt < EVICTIONS_PER_WRITE
            && !self.start_compaction(Urgency::Reserve, now)
            && self.evict_volatile(now)
        {
            return true;
        }
        if self.slab.pages_free() > if may_overdraw { 0 } else { headroom_pages } {
            self.compaction.idle_until = Instant::default();
            return self.slab.assign(class).is_some();
        }
        if self.slab.is_over_limit() && !evicts && !may_overdraw {
            return false;
        }
        let pages = self.slab.pages_in_use();
        let has_progressed = self.reclaim(budget, now);
        // A write may take the page that it has freed, even while the shard is overdrawn.
        if self.slab.pages_in_use() < pages && self.slab.open_pages(class).next().is_none() {
            self.grant_page();
            self.slab.assign(class);
        } else if self.slab.has_grant() {
            self.slab.assign(class);
        }
        has_progressed
    }

    /// Takes one step towards a page for the index. Returns false if no step is left.
    pub(super) fn make_page_space(&mut self, now: Instant) -> bool {
        let pages = self.slab.pages_in_use();
        let has_progressed = self.reclaim(u32::MAX, now);
        if self.slab.pages_in_use() < pages {
            self.grant_page();
        }
        has_progressed
    }

    /// If free memory cannot be compacted, allocates a larger chunk.
    pub(super) fn allocate_oversized(&mut self, class: u8) -> Option<ItemRef> {
        let bytes = self.slab.classes[class as usize].chunk_bytes as usize;
        let most = if self.is_last_resort() { usize::MAX } else { 2 * bytes };
        let widest = self.slab.class_for(most.min(self.slab.chunk_bytes_max()));
        let widest = if self.is_fragmented() { widest } else { class };
        let chunk = (class..=widest).find_map(|class| self.slab.allocate(class));
        self.class_counters[class as usize].outofmemory += u64::from(chunk.is_none());
        self.compaction.refit.wasted_bytes += self.slab.chunk_bytes_of(chunk?) - bytes;
        chunk
    }

    /// Takes the least harmful step that makes memory available to a waiting write.
    fn reclaim(&mut self, mut budget: u32, now: Instant) -> bool {
        if self.free_removed(&mut { REMOVED_BLOCKS }) || self.remove_dead_items(budget, now) {
            return true;
        }
        if self.start_compaction(Urgency::Write, now) {
            self.drain_some(now, &mut budget);
            return true;
        }
        // The write has been guaranteed an index entry, so merging buckets must not use up that
        // capacity.
        self.index.has_overflow_for_chain() && self.trim_index(budget.min(256))
            || self.overdraw()
            || self.is_last_resort() && self.refit_some(budget, now)
            || self.evict_volatile_batch(budget, now)
    }

    /// Lets the next assignment of a page exceed the limit.
    fn grant_page(&mut self) -> bool {
        let is_granted = self.slab.pages_free() == 0 && self.slab.grant_page();
        if is_granted && !self.is_lowering() {
            self.begin_vacating();
        }
        is_granted
    }

    /// Removes flushed and expired items of one page, if the background work is behind with them.
    fn remove_dead_items(&mut self, budget: u32, now: Instant) -> bool {
        if !self.flush.is_sweeping() && !self.wheel.is_behind(now) {
            return false;
        }
        for _ in 0..self.slab.page_count().min(SAMPLED_PAGES) {
            let page = self.page_cursor % self.slab.page_count();
            let fresh = self.slab.page(page).fresh;
            let mut samples = (0..fresh).rev().step_by(1 + fresh as usize / 4);
            let state = |number| self.view(now).chunk_state(self.slab.chunk(page, number));
            if samples.any(|number| matches!(state(number), ChunkState::Dead(_))) {
                self.evict_on_page(page, budget, now, |_, _| false);
                return true;
            }
            self.page_cursor = page + 1;
        }
        false
    }

    /// Removes up to `count` items with a chunk on `page`: dead ones, and those that `is_victim`.
    pub(super) fn evict_on_page(
        &mut self,
        page: u32,
        mut count: u32,
        now: Instant,
        is_victim: impl Fn(&Self, &Head) -> bool,
    ) {
        let mut number = 0;
        // A page that has become free has no chunks.
        while count > 0 && number < self.slab.page(page).fresh {
            let victim = match self.view(now).chunk_state(self.slab.chunk(page, number)) {
                ChunkState::Dead(head) => Some(head),
                ChunkState::Live(head) => Some(head).filter(|head| is_victim(self, head)),
                ChunkState::Unevictable => None,
            };
            if let Some(head) = victim {
                self.evict(&head, now);
                count -= 1;
            }
            number += 1;
        }
    }

    /// Starts a drain, or does a slice of other work that frees pages. Returns false if there is
    /// nothing to do. Nothing moves while a quarter of the memory is free.
    #[inline(never)]
    pub(super) fn compact_in_background(&mut self, budget: u32, now: Instant) -> bool {
        if self.slab.pages_free() > self.slab.pages_max() / 4 || now < self.compaction.idle_until {
            return false;
        }
        if now >= self.compaction.blocked_until {
            self.compaction.blocked.clear();
        }
        let is_short = self.slab.pages_free() < self.reserve_pages
            || self.slab.is_over_limit()
            || self.slab.pages_free() == 0 && self.index_needs_page();
        let urgency = if is_short { Urgency::Reserve } else { Urgency::Idle };
        let has_work = self.start_compaction(urgency, now)
            || self.trim_index(budget)
            || self.trim_overflow(budget)
            || self.refit_some(budget, now)
            || is_short && self.evict_for_reserve(budget, now);
        if !has_work {
            self.compaction.idle_until = now.after(IDLE_PAUSE);
        }
        has_work
    }

    fn evict_for_reserve(&mut self, budget: u32, now: Instant) -> bool {
        let frees_soon = self.has_removed() || self.flush.is_sweeping();
        // Evicting frees no page while pinned items hold up compaction.
        let is_futile = self.compaction.blocked.is_full()
            || self.free_chunk_bytes()
                > self.slab.pages_in_use() as u64 * self.slab.page_bytes() as u64 / 2;
        if self.may_overdraw() || frees_soon || is_futile || !self.has_volatile_victims() {
            return false;
        }
        self.changing(|shard| shard.evict_volatile_up_to(budget.div_ceil(4), now))
    }

    /// Merges up to `steps` buckets of an index that has lost many items. False if it has not.
    fn trim_index(&mut self, steps: u32) -> bool {
        // Loading widens the index on purpose.
        let is_wanted = self.compaction.shrinks_index || self.index.is_sparse();
        self.compaction.shrinks_index = is_wanted
            && self.compaction.overdraft != Overdraft::Restore
            && self.changing(|shard| shard.merge_buckets(steps));
        self.compaction.shrinks_index
    }

    /// Takes a step to repack the index's overflow buckets, if most of their pages are unused.
    fn trim_overflow(&mut self, steps: u32) -> bool {
        if self.index.is_retiring() {
            return self.changing(|shard| shard.shrink_index(steps));
        }
        let is_due = self.index.can_repack_overflow(self.slab.pages_free());
        if is_due {
            self.changing(|shard| {
                shard.index.retire_overflow();
                shard.add_overflow();
            });
        }
        is_due
    }

    /// Empties a chunk of the draining page without evicting a live item. False if it must stay.
    pub(super) fn compact_chunk(&mut self, chunk: ItemRef, drain: &Drain, now: Instant) -> bool {
        match self.view(now).chunk_state(chunk) {
            ChunkState::Unevictable if item::kind(self.slab.memory(), chunk) == Kind::Free => {
                return true;
            }
            ChunkState::Unevictable => {}
            ChunkState::Dead(head) => {
                self.changing(|shard| shard.evict(&head, now));
                return true;
            }
            ChunkState::Live(head) => {
                let collection = self.large_collection(&head).filter(|_| chunk == head.item);
                let blocks = collection.map_or(0, |collection| collection.block_count());
                // A long reply copies each block that moves, and ends if it has too many copies.
                if drain.is_urgent
                    || blocks <= BACKGROUND_BLOCKS_MAX && !self.has_readings_of(&head)
                {
                    self.work = self.work.wrapping_add((blocks / BLOCKS_PER_WORK) as u32);
                    // This fails if writes have taken the free chunks meanwhile.
                    return self
                        .changing(|shard| shard.move_to_best_fit(chunk, &head, drain.widest));
                }
            }
        }
        self.record_blocked(drain.page, now);
        false
    }

    /// Keeps the background away from a page that it could not empty.
    fn record_blocked(&mut self, page: u32, now: Instant) {
        if self.compaction.blocked.try_push(page).is_ok() {
            self.compaction.blocked_until = now.after(BLOCKED_PAUSE);
        }
    }
}
