//! The eviction policies that evict only keys with a TTL: `ttl` and `volatile-*`.
//!
//! As in Redis, the victim is the lowest-ranked key of a small sample. The victim may have any
//! size, since the class that needs a chunk may hold no key with a TTL; compaction turns the freed
//! chunks into pages. Samples come from random index buckets, and from the TTL wheel if keys with a
//! TTL are rare.

use arrayvec::ArrayVec;

use super::lru::LastUse;
use super::sweep::Order;
use super::{ChunkState, Policy};
use crate::item::{self, Head};
use crate::prefetch::prefetch;
use crate::{Eviction, Shard};
use ringlane_types::hash::mix;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

/// Keys in a sample.
const SAMPLE_KEYS: usize = 16;
/// Maximum buckets read for a sample.
const SAMPLE_BUCKETS: u64 = 32;

/// Keys with their ranks.
type Sample = ArrayVec<(u64, Head), SAMPLE_KEYS>;

impl Shard {
    /// Whether the policy evicts only keys with a TTL, and there are some.
    pub(crate) fn has_volatile_victims(&self) -> bool {
        self.eviction.is_volatile() && self.wheel.len() > 0
    }

    /// Whether the policy allows evicting this live item.
    pub(crate) fn may_evict(&self, head: &Head) -> bool {
        self.evicts_any_key || self.eviction.is_volatile() && !self.deadline_of(head).is_never()
    }

    /// Evicts one key with a TTL. Returns false if none can be evicted.
    pub(crate) fn evict_volatile(&mut self, now: Instant) -> bool {
        // Nothing is evicted while the blocks of an earlier victim are still to be freed.
        if self.free_removed(&mut 32) {
            return true;
        }
        self.evict_sampled(now)
    }

    /// Like [`Shard::evict_volatile`], for callers that need fewer items rather than memory.
    pub(crate) fn evict_sampled(&mut self, now: Instant) -> bool {
        let victim = self.sample_volatile(now).into_iter().min_by_key(|(rank, _)| *rank);
        victim.map(|(_, head)| self.evict(&head, now)).is_some()
    }

    /// Evicts up to `count` keys, and stops when a page is free. Returns false if it evicted none.
    pub(crate) fn evict_volatile_up_to(&mut self, count: u32, now: Instant) -> bool {
        let pages = self.slab.pages_in_use();
        let evicts = |_: &u32| self.slab.pages_in_use() >= pages && self.evict_volatile(now);
        (0..count).take_while(evicts).count() > 0
    }

    /// Evicts a key, and up to `count` on its page from the lowest quarter. That frees a page
    /// much sooner than evictions that are spread over all classes.
    pub(crate) fn evict_volatile_batch(&mut self, count: u32, now: Instant) -> bool {
        let mut sample = self.sample_volatile(now);
        sample.sort_unstable_by_key(|(rank, _)| *rank);
        let Some(&(_, first)) = sample.first() else { return false };
        let (quartile, _) = sample[(sample.len() - 1) / 4];
        // The items of long values share a page, but their memory is elsewhere.
        let is_whole = |shard: &Self, head: &Head| head.chain(shard.slab.memory()).is_none();
        let count = if is_whole(self, &first) { count } else { 0 };
        self.evict(&first, now);
        self.evict_on_page(self.slab.page_of(first.item), count, now, |shard, head| {
            shard.may_evict(head) && is_whole(shard, head) && shard.rank(head, now) <= quartile
        });
        true
    }

    /// Empty only if no key can be evicted.
    fn sample_volatile(&self, now: Instant) -> Sample {
        let mut sample = Sample::new();
        if !self.has_volatile_victims() {
            return sample;
        }
        let memory = self.slab.memory();
        let mut soonest = self.wheel.soonest_first(memory);
        if self.eviction == Eviction::Ttl {
            sample.extend(soonest.next().and_then(|item| self.candidate(item, now)));
        }
        let buckets = if self.wheel.len() > SAMPLE_KEYS as u64 { SAMPLE_BUCKETS } else { 0 };
        for number in 0..buckets {
            // A random hash, not a random bucket: split buckets receive half as many keys.
            let bits = mix(u64::from(self.work) * SAMPLE_BUCKETS + number) as u32;
            let (bucket, _) = self.index.bucket_with(bits);
            self.index.visit_bucket(memory, bucket, |item| prefetch(memory, item::offset(item)));
            self.index.visit_bucket(memory, bucket, |item| {
                if !sample.is_full() {
                    sample.extend(self.candidate(item, now));
                }
            });
            if sample.is_full() {
                return sample;
            }
        }
        let missing = sample.remaining_capacity();
        sample.extend(soonest.filter_map(|item| self.candidate(item, now)).take(missing));
        sample
    }

    fn candidate(&self, item: ItemRef, now: Instant) -> Option<(u64, Head)> {
        match self.view(now).classify(Head::read(self.slab.memory(), item)) {
            ChunkState::Dead(head) => Some((0, head)),
            ChunkState::Live(head) if self.may_evict(&head) => Some((self.rank(&head, now), head)),
            ChunkState::Live(_) | ChunkState::Unevictable => None,
        }
    }

    /// The lowest rank is evicted first.
    fn rank(&self, head: &Head, now: Instant) -> u64 {
        match &self.policy {
            Policy::Lru(_) => LastUse.place(&self.view(now), head),
            Policy::Lfu(lfu) => lfu.rank(&self.view(now), head),
            Policy::Random(_) => mix(u64::from(self.work) << 32 | u64::from(head.item.0)),
            _ => self.deadline_of(head).as_millis(),
        }
    }
}
