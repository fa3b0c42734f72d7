//! The eviction policies that evict only keys with a TTL: `ttl` and `volatile-*`.
//!
//! As in Redis, the victim is the lowest-ranked key of a small sample. The victim may have any
//! size, since the class that needs a chunk may hold no key with a TTL; compaction turns the freed
//! chunks into pages. Samples come from random index buckets, and from the TTL wheel if keys with a
//! TTL are rare. If there is none, and under the policy `none`, the victims are `rows`.

use super::Allocator;
use crate::items::Items;
use crate::keyspace::Keyspace;
use arrayvec::ArrayVec;
use ringlane_memory::config::Eviction;
use ringlane_memory::eviction::ChunkState;
use ringlane_memory::item::{self, Head};
use ringlane_memory::prefetch::prefetch;
use ringlane_types::Budget;
use ringlane_types::hash::mix;
use ringlane_types::request::ItemRef;
use ringlane_types::time::{Deadline, Instant};

/// Keys in a sample.
const SAMPLE_KEYS: usize = 16;
/// Maximum buckets read for a sample.
const SAMPLE_BUCKETS: u64 = 32;

/// Keys with their ranks.
type Sample = ArrayVec<(u64, Head), SAMPLE_KEYS>;

/// Whether an item stays while there are rows to evict. The lease of a load has the shortest TTL, and often the
/// only one, but the load fails without it.
fn outlasts_rows(head: &Head, items: &Items) -> bool {
    items.row_pages.count() > 0 && head.is_lease(items.memory())
}

impl Allocator {
    /// Whether a policy that must keep some keys may have others to evict.
    pub(super) fn has_victims(&self, items: &Items) -> bool {
        self.has_volatile_victims(items) || !self.evicts_any_key && items.row_pages.count() > 0
    }

    /// Whether the policy evicts only keys with a TTL, and there are some.
    fn has_volatile_victims(&self, items: &Items) -> bool {
        self.eviction.is_volatile() && !items.wheel().is_empty()
    }

    /// Whether the policy allows evicting this live item.
    pub(crate) fn may_evict(&self, head: &Head, items: &Items) -> bool {
        self.evicts_any_key || self.may_evict_with(items.deadline_of(head)) || items.is_row(head)
    }

    /// Whether the policy allows evicting an item with this deadline.
    pub(crate) fn may_evict_with(&self, deadline: Deadline) -> bool {
        self.evicts_any_key || self.eviction.is_volatile() && !deadline.is_never()
    }

    /// Evicts one key with a TTL, or else a row. Returns false if none can be evicted.
    pub(super) fn evict_volatile(&mut self, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        // Nothing is evicted while the blocks of an earlier victim are still to be freed.
        if keys.items.free_removed(&mut Budget::new(32)) {
            return true;
        }
        self.evict_sampled(now, keys) || self.evict_rows(1, now, keys)
    }

    /// Evicts one key with a TTL, even while the blocks of an earlier one are still to be freed.
    pub(super) fn evict_sampled(&mut self, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        let victim =
            self.sample_volatile(now, keys.items).into_iter().min_by_key(|(rank, _)| *rank);
        victim.map(|(_, head)| self.evict(&head, now, keys)).is_some()
    }

    /// Evicts up to `count` keys, and stops when a page is free. Returns false if it evicted none.
    pub(super) fn evict_volatile_up_to(
        &mut self,
        count: u32,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        let pages = keys.items.slab().pages_in_use();
        let evicts =
            |_: &u32| keys.items.slab().pages_in_use() >= pages && self.evict_volatile(now, keys);
        (0..count).take_while(evicts).count() > 0
    }

    /// Evicts a key, and up to `count` keys on its page that rank in the lowest quartile. That
    /// frees a page much sooner than evictions spread over all classes.
    pub(super) fn evict_volatile_batch(
        &mut self,
        count: u32,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        let mut sample = self.sample_volatile(now, keys.items);
        sample.sort_unstable_by_key(|(rank, _)| *rank);
        let Some(&(_, first)) = sample.first() else { return self.evict_rows(count, now, keys) };
        let (quartile, _) = sample[(sample.len() - 1) / 4];
        // The heads of chained values share a page, but their pieces are elsewhere.
        let is_whole = |items: &Items, head: &Head| head.chain(items.memory()).is_none();
        let count = if is_whole(keys.items, &first) { count } else { 0 };
        self.evict(&first, now, keys);
        self.evict_on_page(
            keys.items.slab().page_of(first.item),
            count,
            now,
            keys,
            |allocator, items, head| {
                allocator.may_evict(head, items)
                    && !outlasts_rows(head, items)
                    && is_whole(items, head)
                    && allocator.rank(head, now, items) <= quartile
            },
        );
        true
    }

    /// Empty only if no key can be evicted, or rows should be.
    fn sample_volatile(&self, now: Instant, items: &Items) -> Sample {
        let mut sample = self.sample_candidates(now, items);
        sample.retain(|(_, head)| !outlasts_rows(head, items));
        sample
    }

    fn sample_candidates(&self, now: Instant, items: &Items) -> Sample {
        let mut sample = Sample::new();
        if !self.has_volatile_victims(items) {
            return sample;
        }
        let memory = items.memory();
        let mut soonest = items.wheel().soonest_first(memory);
        if self.eviction == Eviction::Ttl {
            sample.extend(soonest.next().and_then(|item| self.candidate(item, now, items)));
        }
        let buckets = if items.wheel().len() > SAMPLE_KEYS as u64 { SAMPLE_BUCKETS } else { 0 };
        for number in 0..buckets {
            // A random hash, not a random bucket: split buckets receive half as many keys.
            let bits = mix(u64::from(items.work()) * SAMPLE_BUCKETS + number) as u32;
            let (bucket, _) = items.index().bucket_with(bits);
            items.index().visit_bucket(memory, bucket, |item| prefetch(memory, item::offset(item)));
            items.index().visit_bucket(memory, bucket, |item| {
                if !sample.is_full() {
                    sample.extend(self.candidate(item, now, items));
                }
            });
            if sample.is_full() {
                return sample;
            }
        }
        let missing = sample.remaining_capacity();
        sample.extend(soonest.filter_map(|item| self.candidate(item, now, items)).take(missing));
        sample
    }

    fn candidate(&self, item: ItemRef, now: Instant, items: &Items) -> Option<(u64, Head)> {
        match items.view(now).classify(Head::read(items.memory(), item)) {
            ChunkState::Dead(head) => Some((0, head)),
            ChunkState::Live(head) if self.may_evict(&head, items) => {
                Some((self.rank(&head, now, items), head))
            }
            ChunkState::Live(_) | ChunkState::Unevictable => None,
        }
    }

    /// The lowest rank is evicted first.
    fn rank(&self, head: &Head, now: Instant, items: &Items) -> u64 {
        self.policy
            .rank(&items.view(now), head, items.work())
            .unwrap_or_else(|| items.deadline_of(head).as_millis())
    }
}
