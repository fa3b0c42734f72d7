//! Frees memory by compaction under the eviction policies that must keep keys: `none`, `ttl` and
//! `volatile-*`.
//!
//! These policies cannot evict every item on a page, so a page is freed by *compaction* instead:
//! `plan` picks a sparse page, and the drain in `pages` moves its chunks to other pages. Compaction
//! normally runs in the background and maintains a reserve of free pages. A write that finds the
//! reserve empty compacts one page itself.

use std::time::Duration;

use super::Allocator;
use super::pages::Drain;
use super::reconfiguration::{merge_buckets, shrink_index};
use crate::items::Items;
use crate::keyspace::Keyspace;
use arrayvec::ArrayVec;
use plan::Urgency;
use ringlane_memory::classes::CLASSES_MAX;
use ringlane_memory::eviction::ChunkState;
use ringlane_memory::item::{self, Head, Kind};
use ringlane_memory::pool::Credit;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;
use ringlane_types::{Budget, GrowthLimit};

mod overdraft;
mod plan;
mod refit;

#[cfg(test)]
mod tests;

pub use overdraft::Overdraft;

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
/// How long background compaction avoids pages that it could not empty.
const BLOCKED_PAUSE: Duration = Duration::from_secs(1);

/// The state of compaction.
pub(crate) struct Compaction {
    /// Pages within the limit that only the index and an overdraft may use.
    headroom_pages: u32,
    overdraft: Overdraft,
    /// No background work is planned before this time.
    idle_until: Instant,
    /// Pages that could not be emptied. While the list is full, no background drain starts.
    blocked: ArrayVec<u32, 64>,
    blocked_until: Instant,
    /// The [limit](crate::Shard::limit_growth) of the current write, and the bytes from which its growth counts.
    growth_limit: Option<GrowthLimit>,
    bytes_before_write: i64,
    is_write_put_off: bool,
    /// The index is shrinking to its target load.
    shrinks_index: bool,
    /// By class, the bytes that its recent moves into larger chunks have wasted.
    recent_waste: [u32; CLASSES_MAX],
    refit: refit::Refit,
}

impl Default for Compaction {
    fn default() -> Self {
        Self {
            headroom_pages: 0,
            growth_limit: None,
            bytes_before_write: 0,
            is_write_put_off: false,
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

impl Allocator {
    /// Allocates a chunk for `class`, which has no free one.
    #[inline(never)]
    pub(super) fn allocate_compacting(
        &mut self,
        class: u8,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Option<ItemRef> {
        let mut attempt = 0;
        while self.make_chunk_space(class, attempt, u32::MAX, now, keys) {
            if let Some(chunk) = keys.items.slab_mut().allocate(class) {
                return Some(chunk);
            }
            attempt += 1;
        }
        self.allocate_oversized(class, keys.items)
    }

    /// Takes one step towards a free chunk of `class`, and moves about `budget` chunks at most.
    /// Returns false if no step is left.
    pub(super) fn make_chunk_space(
        &mut self,
        class: u8,
        attempt: u32,
        budget: u32,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        self.within_growth_limit(keys, |this, keys| {
            this.free_for_chunk(class, attempt, budget, now, keys)
        })
    }

    fn free_for_chunk(
        &mut self,
        class: u8,
        attempt: u32,
        budget: u32,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        keys.items.slab_mut().borrow_for_write(None);
        let may_overdraw = self.may_overdraw(keys.items);
        let headroom_pages = self.compaction.headroom_pages;
        let evicts = !may_overdraw && self.has_victims(keys.items);
        if !keys.items.slab().has_free_pages()
            && evicts
            && attempt < EVICTIONS_PER_WRITE
            && !self.start_compaction(Urgency::Reserve, now, keys.items)
            && self.evict_volatile(now, keys)
        {
            return true;
        }
        // Each restart leaves a spare page, so taking it would let a node in debt grow without a limit.
        if !may_overdraw && !evicts && overdraft::cannot_repay_debt(keys.items) {
            return self.free_dead(budget, now, keys);
        }
        if keys.items.slab().pages_free() > if may_overdraw { 0 } else { headroom_pages } {
            self.compaction.idle_until = Instant::default();
            return keys.items.slab_mut().assign(class).is_some();
        }
        if keys.items.slab().is_over_limit() && !evicts && !may_overdraw {
            return self.free_dead(budget, now, keys);
        }
        let pages = keys.items.slab().pages_in_use();
        let has_progressed = self.reclaim(budget, now, keys);
        // A write may take the page that it has freed, even while the shard is overdrawn.
        if keys.items.slab().pages_in_use() < pages
            && keys.items.slab().open_pages(class).next().is_none()
        {
            self.grant_page(keys.items);
            keys.items.slab_mut().assign(class);
        } else if keys.items.slab().has_grant() {
            keys.items.slab_mut().assign(class);
        }
        has_progressed
    }

    /// Takes one step towards a page for the index. Returns false if no step is left.
    pub(super) fn make_page_space(&mut self, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        let pages = keys.items.slab().pages_in_use();
        let has_progressed = self.reclaim(u32::MAX, now, keys);
        if keys.items.slab().pages_in_use() < pages {
            self.grant_page(keys.items);
        }
        has_progressed
    }

    /// If free memory cannot be compacted, allocates a larger chunk.
    pub(super) fn allocate_oversized(&mut self, class: u8, items: &mut Items) -> Option<ItemRef> {
        let bytes = items.slab().classes[class as usize].chunk_bytes as usize;
        let most = if self.is_last_resort(items) { usize::MAX } else { 2 * bytes };
        let widest = items.slab().class_for(most.min(items.slab().chunk_bytes_max()));
        let widest = if self.is_fragmented(items) { widest } else { class };
        let chunk = (class..=widest).find_map(|class| items.slab_mut().allocate(class));
        items.class_mut(class).outofmemory += u64::from(chunk.is_none());
        self.compaction.refit.wasted_bytes += items.slab().chunk_bytes_of(chunk?) - bytes;
        chunk
    }

    /// Takes the least harmful step that makes memory available to a waiting write.
    fn reclaim(&mut self, budget: u32, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        if self.free_dead(budget, now, keys) {
            return true;
        }
        if self.start_compaction(Urgency::Write, now, keys.items) {
            self.drain_some(now, &mut Budget::new(budget), keys);
            return true;
        }
        // The write has been guaranteed an index entry, so merging buckets must not use up that
        // capacity.
        keys.items.index().has_overflow_for_chain() && self.trim_index(budget.min(256), keys)
            || self.overdraw(keys.items)
            || self.is_last_resort(keys.items)
                && self.refit_some(budget, now, keys.items, keys.observers)
            || self.evict_volatile_batch(budget, now, keys)
            || keys.items.slab_mut().borrow_for_write(Some(Credit::FROM_ANY))
    }

    /// Frees some memory of removed, flushed or expired items. False if there is none.
    fn free_dead(&mut self, budget: u32, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        keys.items.free_removed(&mut Budget::new(REMOVED_BLOCKS))
            || self.remove_dead_items(budget, now, keys)
    }

    /// Lets the next assignment of a page exceed the limit.
    fn grant_page(&mut self, items: &mut Items) -> bool {
        let is_granted = items.slab().pages_free() == 0 && items.slab_mut().grant_page();
        if is_granted && !self.is_lowering() {
            self.begin_vacating();
        }
        is_granted
    }

    /// Removes one page's flushed and expired items, if background removal is lagging.
    fn remove_dead_items(&mut self, budget: u32, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        if !keys.items.flush().is_sweeping() && !keys.items.wheel().is_behind(now) {
            return false;
        }
        for _ in 0..keys.items.slab().page_count().min(SAMPLED_PAGES) {
            let page = self.page_cursor % keys.items.slab().page_count();
            let fresh = keys.items.slab().page(page).fresh;
            let mut samples = (0..fresh).rev().step_by(1 + fresh as usize / 4);
            let state =
                |number| keys.items.view(now).chunk_state(keys.items.slab().chunk(page, number));
            if samples.any(|number| matches!(state(number), ChunkState::Dead(_))) {
                self.evict_on_page(page, budget, now, keys, |_, _, _| false);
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
        keys: &mut Keyspace<'_>,
        is_victim: impl Fn(&Self, &Items, &Head) -> bool,
    ) {
        let mut number = 0;
        // A page that has become free has no chunks.
        while count > 0 && number < keys.items.slab().page(page).fresh {
            let victim =
                match keys.items.view(now).chunk_state(keys.items.slab().chunk(page, number)) {
                    ChunkState::Dead(head) => Some(head),
                    ChunkState::Live(head) => {
                        Some(head).filter(|head| is_victim(self, keys.items, head))
                    }
                    ChunkState::Unevictable => None,
                };
            if let Some(head) = victim {
                self.evict(&head, now, keys);
                count -= 1;
            }
            number += 1;
        }
    }

    /// Starts a drain, or does a slice of other work that frees pages. Returns false if there is
    /// nothing to do. While a quarter of the memory is free, only `tidying` moves items.
    #[inline(never)]
    pub(super) fn compact_in_background(
        &mut self,
        budget: u32,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        if now < self.compaction.idle_until && !self.lending.owes
            || !keys.items.slab().has_less_free_than(4)
        {
            return false;
        }
        let is_short = self.lacks_pages(now, keys.items);
        let urgency = match keys.items.slab().loan() {
            _ if is_short => Urgency::Reserve,
            Some(_) if keys.items.slab().has_less_free_than(64) => Urgency::Pool,
            _ => Urgency::Idle,
        };
        let has_work = self.start_compaction(urgency, now, keys.items)
            || self.trim_index(budget, keys)
            || trim_overflow(budget, keys)
            || self.refit_some(budget, now, keys.items, keys.observers)
            || is_short && self.evict_for_reserve(budget, now, keys);
        if !has_work {
            self.compaction.idle_until = now.after(IDLE_PAUSE);
        }
        has_work
    }

    /// Starts to drain a page of a sparse class. Returns false if there is none.
    pub(super) fn compact_sparse_class(&mut self, now: Instant, items: &mut Items) -> bool {
        self.start_compaction(Urgency::Idle, now, items)
    }

    /// Frees up to `pages` sparse pages at once and returns them to the pool, if the node has little free memory.
    pub(crate) fn compact_for_pool(&mut self, pages: usize, now: Instant, keys: &mut Keyspace<'_>) {
        for _ in 0..pages {
            if !keys.items.slab().has_less_free_than(4)
                || !self.start_compaction(Urgency::Pool, now, keys.items)
            {
                break;
            }
            self.drain_some(now, &mut { Budget::UNLIMITED }, keys);
        }
        keys.items.slab_mut().renew_stock();
    }

    fn evict_for_reserve(&mut self, budget: u32, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        let frees_soon = keys.items.has_removed() || keys.items.flush().is_sweeping();
        // Evicting frees no page while pinned items hold up compaction.
        let is_futile = self.compaction.blocked.is_full()
            || keys.items.free_chunk_bytes()
                > keys.items.slab().pages_in_use() as u64 * keys.items.slab().page_bytes() as u64
                    / 2;
        if self.may_overdraw(keys.items) || frees_soon || is_futile || !self.has_victims(keys.items)
        {
            return false;
        }
        keys.changing(|keys| self.evict_volatile_up_to(budget.div_ceil(4), now, keys))
    }

    /// Merges up to `steps` buckets of a sparse index. Returns false if none was merged.
    fn trim_index(&mut self, steps: u32, keys: &mut Keyspace<'_>) -> bool {
        // Loading widens the index on purpose.
        let is_wanted = self.compaction.shrinks_index || keys.items.index().is_sparse();
        self.compaction.shrinks_index = is_wanted
            && self.compaction.overdraft != Overdraft::Restore
            && keys.changing(|keys| merge_buckets(steps, keys));
        self.compaction.shrinks_index
    }

    /// Empties a chunk of the draining page without evicting a live item. False if it must stay.
    pub(super) fn compact_chunk(
        &mut self,
        chunk: ItemRef,
        drain: &Drain,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        match keys.items.view_for_moves(now).chunk_state(chunk) {
            ChunkState::Unevictable if item::kind(keys.items.memory(), chunk) == Kind::Free => {
                return true;
            }
            ChunkState::Unevictable => {}
            ChunkState::Dead(head) => {
                keys.changing(|keys| self.evict(&head, now, keys));
                return true;
            }
            ChunkState::Live(head) => {
                let collection = keys.items.large_collection(&head).filter(|_| chunk == head.item);
                let blocks = collection.map_or(0, |collection| collection.block_count());
                // A long reply copies each block that moves, and ends if it has too many copies.
                if drain.is_urgent
                    || blocks <= BACKGROUND_BLOCKS_MAX
                        && !keys.observers.has_readings_of(&head, keys.items)
                {
                    keys.items.add_work((blocks / BLOCKS_PER_WORK) as u32);
                    // This fails if writes have taken the free chunks meanwhile.
                    return keys.changing(|keys| {
                        self.move_to_best_fit(
                            chunk,
                            &head,
                            drain.widest,
                            keys.items,
                            keys.observers,
                        )
                    });
                }
            }
        }
        self.record_blocked(drain.page, now);
        false
    }

    /// Excludes a page that could not be emptied from background compaction.
    fn record_blocked(&mut self, page: u32, now: Instant) {
        if self.compaction.blocked.try_push(page).is_ok() {
            self.compaction.blocked_until = now.after(BLOCKED_PAUSE);
        }
    }
}

/// Takes a step to repack the index's overflow buckets, if most of their pages are unused.
fn trim_overflow(steps: u32, keys: &mut Keyspace<'_>) -> bool {
    if keys.items.index().is_retiring() {
        return keys.changing(|keys| shrink_index(steps, keys));
    }
    let is_due = keys.items.index().can_repack_overflow(keys.items.slab().pages_free());
    if is_due {
        keys.changing(|keys| keys.items.renew_overflow());
    }
    is_due
}
