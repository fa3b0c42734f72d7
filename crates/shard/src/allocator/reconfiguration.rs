//! Changes a shard's memory limit, item limit and eviction policy at run time.
//!
//! Each change applies at once to new writes; `Shard::maintain` applies it to existing items. A
//! lower memory limit is reached in two steps, so that the eviction policy, not an item's address,
//! decides which items stay. First, pages are drained as usual until few enough are in use. Then
//! the pages beyond the limit move into the free pages below it. The shard's owner returns the
//! freed pages to the kernel (`Shard::take_surplus`).

use std::time::Duration;

use super::{Allocator, RESERVE_FROM_PAGES};
use crate::items::Items;
use crate::keyspace::Keyspace;
use crate::observers::Observers;
use crate::versions::Versions;
use crate::{MEMORY_BYTES_MAX, MEMORY_BYTES_MIN};
use ringlane_memory::config::{Eviction, LfuConfig};
use ringlane_memory::eviction::Policy;
use ringlane_memory::item::{self, Head, Kind};
use ringlane_memory::restart_metadata::Word;
use ringlane_memory::slab::CLASS_INDEX;
use ringlane_types::Budget;
use ringlane_types::hash::KeyHash;
use ringlane_types::time::Instant;

/// Scan steps, over buckets or items, that cost as much as one eviction.
const STEPS_PER_ITEM: u32 = 4;
/// Pause between passes over the pages beyond the limit, so that held chunks can be released.
const PASS_PAUSE: Duration = Duration::from_secs(1);
/// Chunks that a store examines for flushed items before it evicts a live item.
const FLUSHED_PER_STORE: u32 = 32;

/// Pending reconfiguration work.
#[derive(Default)]
pub(crate) struct Reconfiguration {
    /// Pages beyond the memory limit may be in use.
    vacating: Option<Pass>,
    /// The first page and chunk whose items still have the previous policy's marks.
    adopting: Option<(u32, u32)>,
}

/// A pass over the pages that lie behind free ones, from the last one down.
#[derive(Clone, Copy)]
struct Pass {
    /// Pages from this one on have been tried.
    tried: u32,
    begins: Instant,
    /// The pass only closes holes: it evicts nothing, and is not repeated.
    is_optional: bool,
}

impl Allocator {
    pub(crate) fn set_memory_limit(&mut self, bytes: u64, items: &mut Items) -> bool {
        let pages = bytes.min(MEMORY_BYTES_MAX) / items.slab().page_bytes() as u64;
        if bytes < MEMORY_BYTES_MIN || pages > items.slab().capacity_pages().into() {
            return false;
        }
        let before = items.slab().share_pages();
        if pages != u64::from(before) {
            items.slab_mut().set_share(pages as u32);
            self.size_reserve(items);
        }
        if pages < u64::from(before) {
            self.begin_vacating();
        }
        true
    }

    /// Schedules emptying of the pages beyond the limit.
    pub(crate) fn begin_vacating(&mut self) {
        let pass = Pass { tried: u32::MAX, begins: Instant::default(), is_optional: false };
        self.reconfiguration.get_or_insert_default().vacating = Some(pass);
    }

    /// Schedules shrinking the index, and moving the last pages into holes.
    pub(super) fn begin_packing(&mut self) {
        let pass = Pass { tried: u32::MAX, begins: Instant::default(), is_optional: true };
        self.reconfiguration.get_or_insert_default().vacating.get_or_insert(pass);
    }

    #[inline]
    pub(crate) fn is_lowering(&self) -> bool {
        let pass = self.reconfiguration.as_ref().and_then(|left| left.vacating);
        pass.is_some_and(|pass| !pass.is_optional)
    }

    pub(crate) fn set_items_max(&mut self, items: Option<u64>) {
        self.items_max = items.unwrap_or(u64::MAX);
        // `adapt` checks for excess items, also if this policy evicts and the previous one did not.
        self.reconfiguration.get_or_insert_default();
    }

    pub(crate) fn set_eviction(
        &mut self,
        eviction: Eviction,
        lfu: LfuConfig,
        items: &mut Items,
        versions: &Versions,
    ) {
        if std::mem::replace(&mut self.eviction, eviction) != eviction {
            self.evicts_any_key = eviction.evicts_any_key();
            let seed = items.hash_secret().seed(versions.next_version());
            self.policy = Policy::new(eviction, items.slab().classes.len(), seed);
            items.set_frequency_mask(self.policy.frequency_mask());
            self.reads_until_learned = self.policy.reads_until_learned();
            self.size_reserve(items);
            self.adopt_items(items);
            items.changing(|items| self.persist_policy(items));
        }
        if let Policy::Lfu(policy) = &mut self.policy {
            policy.configure(lfu);
        }
    }

    /// Schedules converting all items' marks to the current policy.
    fn adopt_items(&mut self, items: &Items) {
        let adopting = (items.frequency_mask() != 0).then_some((0, 0));
        self.reconfiguration.get_or_insert_default().adopting = adopting;
    }

    pub(crate) fn size_reserve(&mut self, items: &mut Items) {
        let keeps_reserve = items.slab().pages_most() >= RESERVE_FROM_PAGES;
        let reserve = if keeps_reserve { 1 + items.slab().share_pages() / 512 } else { 0 };
        let headroom = self.size_headroom(items);
        let spare = if self.evicts_any_key { reserve + 1 } else { 0 };
        items.slab_mut().set_reserve(reserve + headroom, spare);
    }

    /// Makes space for the key of `hash` at the item limit. False if no item is evictable.
    pub(super) fn make_item_space(
        &mut self,
        hash: KeyHash,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        let memory = keys.items.memory();
        let is_it = |item| keys.items.hash_of(&Head::read(memory, item)) == hash;
        if keys.items.index().find(memory, hash, is_it).is_some() {
            return true;
        }
        let before = keys.items.index().len();
        keys.reclaim_flushed(&mut Budget::new(FLUSHED_PER_STORE));
        keys.items.index().len() < before || self.evict_any(hash.bucket_bits(), now, keys)
    }

    fn evict_any(&mut self, random: u32, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        if !self.evicts_any_key {
            return self.evict_sampled(now, keys) || self.evict_one_row(now, keys);
        }
        // All items of one class may be in use.
        let mut classes = keys
            .items
            .any_class(random)
            .into_iter()
            .chain(0..keys.items.slab().classes.len() as u8);
        classes.any(|class| self.evict_from(class, now, keys))
    }

    /// Does a slice of the pending work. Returns whether more could be done now.
    #[cold]
    pub(super) fn adapt(
        &mut self,
        now: Instant,
        budget: &mut Budget,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        let Some(mut left) = self.reconfiguration.take() else { return false };
        let steps = budget.left().saturating_mul(STEPS_PER_ITEM);
        left.adopting = left.adopting.and_then(|from| self.adopt(from, steps, keys.items));
        let mut more = left.adopting.is_some();
        if left.vacating.is_some() && !self.may_overdraw(keys.items) {
            more |= keys.changing(|keys| shrink_index(steps, keys))
                || self.vacate(&mut left.vacating, now, keys.items, keys.observers);
        }
        let evicts = self.evicts_any_key || self.has_victims(keys.items);
        let has_excess = evicts && keys.items.index().len() > self.items_max;
        more |= has_excess && keys.changing(|keys| self.evict_excess(now, budget, keys));
        if more || has_excess || left.vacating.is_some() {
            self.reconfiguration = Some(left);
        }
        more
    }

    /// Converts the next items' marks to the current policy. Returns where to resume.
    fn adopt(
        &self,
        (mut page, mut chunk): (u32, u32),
        steps: u32,
        items: &mut Items,
    ) -> Option<(u32, u32)> {
        for _ in 0..steps {
            if page >= items.slab().page_count() {
                return None;
            }
            if items.slab().page_class(page) >= CLASS_INDEX
                || chunk >= items.slab().page(page).fresh
            {
                (page, chunk) = (page + 1, 0);
                continue;
            }
            let at = items.slab().chunk(page, chunk);
            if item::kind(items.memory(), at) == Kind::Item {
                let accessed = self.policy.adopted(Head::read(items.memory(), at).accessed);
                item::set_accessed(items.memory_mut(), at, accessed);
            }
            chunk += 1;
        }
        Some((page, chunk))
    }

    /// Evicts some items beyond the item limit. False if none is evictable.
    fn evict_excess(&mut self, now: Instant, budget: &mut Budget, keys: &mut Keyspace<'_>) -> bool {
        // Let the drain finish first: searching mostly free chunks for a victim is slow.
        if self.drain.is_some() {
            return true;
        }
        if let Some(class) = keys.items.any_class(keys.items.work()).filter(|_| self.evicts_any_key)
        {
            let owner = &keys.items.slab().classes[class as usize];
            let others =
                owner.pages.len().saturating_sub(1) as u64 * u64::from(owner.chunks_per_page);
            // The drain may fail, so this turn still evicts.
            if owner.used < others / 2 {
                self.start_drain_of(class, None, u64::MAX, keys.items);
            }
        }
        let count = (keys.items.index().len() - self.items_max)
            .min(budget.left().div_ceil(2).into()) as u32;
        budget.spend(count);
        (0..count).all(|_| self.evict_any(keys.items.work(), now, keys))
    }

    /// Starts draining the next page beyond the limit, and ends `vacating` once there is none.
    /// Returns whether a drain started.
    fn vacate(
        &mut self,
        vacating: &mut Option<Pass>,
        now: Instant,
        items: &mut Items,
        observers: &Observers,
    ) -> bool {
        let Some(pass) = vacating.as_mut().filter(|pass| now >= pass.begins) else { return false };
        if self.drain.is_some() || items.slab().is_over_limit() {
            return false;
        }
        let (slab, is_optional) = (items.slab(), pass.is_optional);
        let first = if is_optional { slab.packed_end() } else { slab.pages_max() };
        let end = slab.page_count();
        let has_items = |page: &u32| items.slab().page_class(*page) < CLASS_INDEX;
        let mut untried = (first..end.min(pass.tried)).rev().filter(has_items);
        let Some(page) = untried.find(|&page| items.slab().page(page).held == 0) else {
            let is_used = (first..end).any(|page| items.slab().page_class(page) <= CLASS_INDEX);
            // A borrowed limit only counts pages, wherever they lie.
            let has_more =
                (is_used || observers.is_saving()) && !is_optional && slab.loan().is_none();
            let begins = now.after(PASS_PAUSE);
            *vacating = has_more.then_some(Pass { tried: u32::MAX, begins, is_optional });
            return false;
        };
        let class = items.slab().page_class(page);
        let owner = &items.slab().classes[class as usize];
        let others = (owner.pages.len() - 1) as u64 * u64::from(owner.chunks_per_page);
        // Without a free page, refill the reserve first; a shard without one evicts instead.
        if owner.used > others
            && items.slab_mut().assign(class).is_none()
            && items.slab().reserve_pages() > 0
        {
            return false;
        }
        pass.tried = page;
        self.start_drain(page, None, u64::MAX, items).keeps_items |= is_optional;
        true
    }

    pub(crate) fn make_space_for(&mut self, bytes: u64, items: &mut Items) {
        items.reserve_addresses(bytes);
        self.size_reserve(items);
    }

    /// Writes the policy to the restart metadata, within a change.
    pub(crate) fn persist_policy(&self, items: &mut Items) {
        let (eviction, mask) = (self.eviction as u64, items.frequency_mask());
        if let Some(restart_metadata) = &mut items.slab_mut().restart_metadata {
            restart_metadata.set(Word::Eviction, eviction);
            restart_metadata.set(Word::FrequencyMask, mask.into());
        }
    }

    /// Adopts the items that a previous process left under policy number `eviction`.
    pub(crate) fn inherit_items(&mut self, eviction: u64, items: &Items) {
        // The queues of S3-FIFO were on the heap.
        if eviction != self.eviction as u64 || self.eviction == Eviction::S3Fifo {
            self.adopt_items(items);
        }
    }
}

/// Shrinks the index to fit the remaining items and the limit. Returns whether it did any work.
pub(super) fn shrink_index(steps: u32, keys: &mut Keyspace<'_>) -> bool {
    merge_buckets(steps, keys) || keys.items.repack_index(steps)
}

/// Frees an idle page of the index, or merges up to `steps` buckets. False if it does neither.
pub(super) fn merge_buckets(steps: u32, keys: &mut Keyspace<'_>) -> bool {
    if keys.items.free_idle_index_page() {
        return true;
    }
    // A snapshot relies on buckets never being merged.
    let may_merge = !keys.observers.is_saving();
    let merges =
        |_: &u32| !keys.versions.tombstones_need_buckets(keys.items) && keys.items.merge_bucket();
    may_merge && (0..steps).take_while(merges).count() > 0
}

#[cfg(test)]
mod tests;
