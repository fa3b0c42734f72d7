//! Changes a shard's memory limit, item limit and eviction policy at run time.
//!
//! Each change applies at once to new writes; [`Shard::maintain`] applies it to existing items. A
//! lower memory limit is reached in two steps, so that the eviction policy, not an item's address,
//! decides which items stay. First, pages are drained as usual until few enough are in use. Then
//! the pages beyond the limit move into the free pages below it. The shard's owner returns the
//! freed pages to the kernel ([`Shard::take_surplus`]).

use std::time::Duration;

use super::allocate::RESERVE_FROM_PAGES;
use super::eviction::Policy;
use super::index::Index;
use super::item::{self, Head, Kind};
use super::slab::{CLASS_INDEX, Slab};
use super::{Eviction, LfuConfig, MEMORY_BYTES_MAX, MEMORY_BYTES_MIN, Shard};
use ringlane_types::hash::KeyHash;
use ringlane_types::time::Instant;

/// Steps along memory, over buckets or items, that take as long as one eviction.
const STEPS_PER_ITEM: u32 = 4;
/// Pause after a pass over the pages beyond the limit: what was held there may be free by then.
const PASS_PAUSE: Duration = Duration::from_secs(1);
/// Chunks that one store examines for flushed items before it has a live one evicted.
const FLUSHED_PER_STORE: u32 = 32;

/// What is left to do.
#[derive(Default)]
pub(super) struct Reconfiguration {
    /// Pages beyond the memory limit may be in use.
    vacating: Option<Pass>,
    /// The page and chunk from which on items still have the marks of a former policy.
    adopting: Option<(u32, u32)>,
}

/// A pass over the pages beyond the limit, from the last one down.
#[derive(Clone, Copy)]
struct Pass {
    /// Pages from this one on have been tried.
    tried: u32,
    begins: Instant,
}

impl Shard {
    /// Reserves addresses, so that the memory limit of this new shard can rise to `bytes`. They cost no memory
    /// until they are used.
    ///
    /// # Panics
    /// If the shard has been used.
    pub fn make_space_for(&mut self, bytes: u64) {
        assert!(self.slab.pages_in_use() == 1, "only the index has a page");
        self.slab =
            Slab::with_capacity(self.slab.limit_bytes() as u64, bytes.min(MEMORY_BYTES_MAX));
        let first = self.slab.assign_to_index().expect("there are at least 16 pages");
        self.index = Index::new(first, self.slab.page_bytes());
        self.size_reserve();
    }

    /// Changes the memory limit. A lower limit applies at once to new pages and gradually to pages
    /// in use. Returns false if the limit is below 1 MiB or above the shard's capacity.
    pub fn set_memory_limit(&mut self, bytes: u64) -> bool {
        let pages = bytes.min(MEMORY_BYTES_MAX) / self.slab.page_bytes() as u64;
        if bytes < MEMORY_BYTES_MIN || pages > self.slab.capacity_pages().into() {
            return false;
        }
        let before = self.slab.pages_max();
        if pages != before.into() {
            self.slab.set_pages_max(pages as u32);
            self.size_reserve();
        }
        if pages < before.into() {
            self.begin_vacating();
        }
        true
    }

    /// Has the background empty the pages beyond the limit.
    pub(super) fn begin_vacating(&mut self) {
        let pass = Pass { tried: u32::MAX, begins: Instant::default() };
        self.reconfiguration.get_or_insert_default().vacating = Some(pass);
    }

    /// Whether pages beyond a lowered memory limit may still be in use.
    #[inline]
    pub fn is_lowering(&self) -> bool {
        self.reconfiguration.as_ref().is_some_and(|left| left.vacating.is_some())
    }

    /// Length of the prefix of [`Shard::memory_mut`] that is within the limit.
    #[inline]
    pub fn allowed_bytes(&self) -> usize {
        self.slab.page_start(self.slab.pages_max())
    }

    /// Whether [`Shard::take_surplus`] has something.
    #[inline]
    pub fn has_surplus(&self) -> bool {
        self.slab.has_surplus()
    }

    /// About a page of memory beyond the limit that holds nothing any more, and may be returned to the operating
    /// system while this borrow lasts. [`Shard::touched_bytes`] may be less afterwards.
    pub fn take_surplus(&mut self) -> Option<&mut [u8]> {
        self.slab.take_surplus()
    }

    /// Limits the number of items. A further one has another evicted, or is refused if nothing is evicted.
    pub fn set_items_max(&mut self, items: Option<u64>) {
        self.items_max = items.unwrap_or(u64::MAX);
        // It finds out whether there are too many, also if this policy evicts and the former did not.
        self.reconfiguration.get_or_insert_default();
    }

    /// Changes the eviction policy. A new one knows when items were last used, but not how often.
    pub fn set_eviction(&mut self, eviction: Eviction, lfu: LfuConfig) {
        if std::mem::replace(&mut self.eviction, eviction) != eviction {
            self.evicts_any_key = eviction.evicts_any_key();
            let seed = self.hash_secret.seed(self.next_cas);
            self.policy = Policy::new(eviction, self.slab.classes.len(), seed);
            self.frequency_mask = self.policy.frequency_mask();
            self.reads_until_learned = self.policy.reads_until_learned();
            self.size_reserve();
            self.adopt_items();
            self.changing(Self::begin_rearrangement);
        }
        if let Policy::Lfu(policy) = &mut self.policy {
            policy.configure(lfu);
        }
    }

    /// Has all items get the marks of the present policy.
    pub(super) fn adopt_items(&mut self) {
        let adopting = (self.frequency_mask != 0).then_some((0, 0));
        self.reconfiguration.get_or_insert_default().adopting = adopting;
    }

    pub(super) fn size_reserve(&mut self) {
        let keeps_reserve = self.slab.pages_most() >= RESERVE_FROM_PAGES;
        let reserve = if keeps_reserve { 1 + self.slab.pages_max() / 512 } else { 0 };
        self.reserve_pages = reserve + self.size_headroom();
        self.slab.set_spare(if self.evicts_any_key { reserve + 1 } else { 0 });
    }

    /// Makes way for the key of `hash` in a shard that has as many items as it may. False if none is evictable.
    pub(super) fn make_item_space(&mut self, hash: KeyHash, now: Instant) -> bool {
        let memory = self.slab.memory();
        let is_it = |item| self.hash_of(&Head::read(memory, item)) == hash;
        if self.index.find(memory, hash, is_it).is_some() {
            return true;
        }
        let before = self.index.len();
        self.reclaim_flushed(&mut { FLUSHED_PER_STORE });
        self.index.len() < before || self.evict_any(hash.bucket_bits(), now)
    }

    /// The class of a random item: each class loses items as it has them, and the policy chooses which.
    fn any_class(&self, random: u32) -> Option<u8> {
        let mut place = (u64::from(random.wrapping_mul(0x9e37_79b1)) * self.index.len()) >> 32;
        let class = self.class_counters.iter().position(|class| {
            let is_here = place < class.items;
            place = place.wrapping_sub(class.items);
            is_here
        });
        class.map(|class| class as u8)
    }

    fn evict_any(&mut self, random: u32, now: Instant) -> bool {
        if !self.evicts_any_key {
            return self.evict_sampled(now);
        }
        // All items of one class may be in use.
        let mut classes =
            self.any_class(random).into_iter().chain(0..self.slab.classes.len() as u8);
        classes.any(|class| self.evict_from(class, now))
    }

    /// Does some of what is left to do. Returns whether more could be done now.
    #[cold]
    pub(super) fn adapt(&mut self, now: Instant, budget: &mut u32) -> bool {
        let Some(mut left) = self.reconfiguration.take() else { return false };
        let steps = budget.saturating_mul(STEPS_PER_ITEM);
        left.adopting = left.adopting.and_then(|from| self.adopt(from, steps));
        let mut more = left.adopting.is_some();
        if left.vacating.is_some() && !self.may_overdraw() {
            more |= self.changing(|shard| shard.shrink_index(steps))
                || self.vacate(&mut left.vacating, now);
        }
        let evicts = self.evicts_any_key || self.has_volatile_victims();
        let has_excess = evicts && self.index.len() > self.items_max;
        more |= has_excess && self.changing(|shard| shard.evict_excess(now, budget));
        if more || has_excess || left.vacating.is_some() {
            self.reconfiguration = Some(left);
        }
        more
    }

    /// Gives the next items the marks of the present policy. Returns where to go on.
    fn adopt(&mut self, (mut page, mut chunk): (u32, u32), steps: u32) -> Option<(u32, u32)> {
        for _ in 0..steps {
            if page >= self.slab.page_count() {
                return None;
            }
            if self.slab.page_class(page) >= CLASS_INDEX || chunk >= self.slab.page(page).fresh {
                (page, chunk) = (page + 1, 0);
                continue;
            }
            let at = self.slab.chunk(page, chunk);
            if item::kind(self.slab.memory(), at) == Kind::Item {
                let accessed = self.policy.adopted(Head::read(self.slab.memory(), at).accessed);
                item::set_accessed(self.slab.memory_mut(), at, accessed);
            }
            chunk += 1;
        }
        Some((page, chunk))
    }

    /// Evicts some of the items that are too many. False if none is evictable.
    fn evict_excess(&mut self, now: Instant, budget: &mut u32) -> bool {
        // Pages are emptied in between: a search for a victim among mostly free chunks would be long.
        if self.drain.is_some() {
            return true;
        }
        if let Some(class) = self.any_class(self.work).filter(|_| self.evicts_any_key) {
            let owner = &self.slab.classes[class as usize];
            let others =
                owner.pages.len().saturating_sub(1) as u64 * u64::from(owner.chunks_per_page);
            // The drain may come to nothing, so this turn evicts all the same.
            if owner.used < others / 2 {
                self.start_drain_of(class, None, u64::MAX);
            }
        }
        let count = (self.index.len() - self.items_max).min((*budget).div_ceil(2).into()) as u32;
        *budget -= count;
        (0..count).all(|_| self.evict_any(self.work, now))
    }

    /// Lets the index follow the items that are left, and the limit. Returns whether it has done anything.
    pub(super) fn shrink_index(&mut self, steps: u32) -> bool {
        if self.merge_buckets(steps) {
            return true;
        }
        if self.index.is_retiring() {
            return self.index.clear_retired(self.slab.memory_mut(), steps) || self.add_overflow();
        }
        let (limit, has_page) = (self.allowed_bytes(), self.slab.pages_free() > 0);
        if self.index.has_overflow_from(limit) && (has_page || self.index.overflow_used() == 0) {
            self.index.retire_overflow();
            // Without a line to spare every store would look for one.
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

    /// Frees an idle page of the index, or merges up to `steps` buckets. False if it does neither.
    pub(super) fn merge_buckets(&mut self, steps: u32) -> bool {
        if let Some(page) = self.index.next_idle_page() {
            self.slab.give_back_index_page(page);
            return true;
        }
        // A snapshot counts on buckets that are only ever divided.
        let may_merge = self.saving.is_none();
        let merges =
            |_: &u32| !self.tombstones_need_buckets() && self.index.merge(self.slab.memory_mut());
        may_merge && (0..steps).take_while(merges).count() > 0
    }

    pub(super) fn add_overflow(&mut self) -> bool {
        let Some(page) = self.slab.assign_to_index() else { return false };
        self.index.add_overflow_page(self.slab.memory_mut(), page);
        true
    }

    /// Begins to move the items of the next page beyond the limit; ends `vacating` once there is none. Returns
    /// whether it has begun.
    fn vacate(&mut self, vacating: &mut Option<Pass>, now: Instant) -> bool {
        let Some(pass) = vacating.as_mut().filter(|pass| now >= pass.begins) else { return false };
        if self.drain.is_some() || self.slab.is_over_limit() {
            return false;
        }
        let (first, end) = (self.slab.pages_max(), self.slab.page_count());
        let has_items = |page: &u32| self.slab.page_class(*page) < CLASS_INDEX;
        let mut untried = (first..end.min(pass.tried)).rev().filter(has_items);
        let Some(page) = untried.find(|&page| self.slab.page(page).held == 0) else {
            let is_used = (first..end).any(|page| self.slab.page_class(page) <= CLASS_INDEX);
            let has_more = is_used || self.saving.is_some();
            *vacating = has_more.then(|| Pass { tried: u32::MAX, begins: now.after(PASS_PAUSE) });
            return false;
        };
        let class = self.slab.page_class(page);
        let owner = &self.slab.classes[class as usize];
        let others = (owner.pages.len() - 1) as u64 * u64::from(owner.chunks_per_page);
        // Without a free page the reserve is refilled first; a shard that has none evicts for the items instead.
        if owner.used > others && self.slab.assign(class).is_none() && self.reserve_pages > 0 {
            return false;
        }
        pass.tried = page;
        self.start_drain(page, None, u64::MAX);
        true
    }
}

#[cfg(test)]
mod tests;
