//! The `adaptive` eviction policy: evicts the items with the fewest expected reads per byte, so
//! that users need not choose an eviction order.
//!
//! No fixed order suits every trace. LRU follows shifts in popularity but is flushed by scans.
//! Frequency-based policies resist scans but keep items that are no longer popular. Both let one
//! large item displace hundreds of small items. This policy therefore measures an order instead of
//! assuming one: `hit_density` learns how often items are read, given their age and use count, and
//! the items with the lowest worth per byte are evicted.
//!
//! - *Within a slab class* all items are equally large. A clock hand visits them in address order
//!   and evicts items whose worth is at most a cutoff. The cutoff rises a little with each item
//!   passed and falls with each item evicted, so that one item in twelve is evicted. A new item is
//!   safe until the hand comes round, which gives it time to be read.
//! - *Between classes* pages move. A class's cutoff is the worth per byte of its next victims, and
//!   a class takes a page from a class whose cutoff is much lower (`pages`).
//! - *Abandoned items* have been idle for much longer than any item that was read lately. Their classes
//!   give up pages first, because the estimates follow a change of the traffic only after thousands of
//!   evictions.
//! - *Evicted keys* are remembered for a while (`ghost`). A key that returns counts as used before.
//!
//! The policy needs only three bits of each item's access time, and a read changes nothing else.
//! The policy learns from one read in sixteen, and from a random item at one eviction in four; this
//! sampling changes no hit ratio by more than a few tenths of a point. `docs/reference/memory.md`
//! compares hit ratios and instruction counts with other policies, and hit ratios with GDSF where
//! sizes differ.
//!
//! Rejected alternatives: switching between LRU and a frequency-based policy by their simulated
//! hits (needs the memory of both, and the best order is often neither); an adaptively sized window
//! (W-TinyLFU: the same drawbacks, plus a sketch); one order across all classes (a freed chunk is
//! useful only to its own class).

use super::ghost::Ghost;
use super::hit_density::{USES_MASK, Worth, logarithm, power};
use super::sweep::{Chunks, Hand, Owners, Random, Round, SCAN_MAX};
use super::{ChunkState, EvictionView, Head, frequency};
use crate::item;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::ItemRef;

/// Evictions between two updates of the worth of items.
const PERIOD: u32 = 4096;
/// One in this many evictions also examines a random item, at the cost of a cache miss.
const SAMPLE_EVERY: u32 = 4;
/// Items passed for each one evicted.
const PASSED: i64 = 11;
/// Weight of a sampled item on another class's cutoff, relative to an item that the hand passes. A
/// class that rarely evicts depends on these samples.
const SAMPLE_WEIGHT: i64 = 64;
/// A class's first evicted large collections are worth at most an average item over this.
const FIRST_WORTH_PART: u64 = 16;
/// The policy learns from about one in this many reads.
const LEARNED_READS: u32 = 16;
/// Bytes of shard memory per key in the ghost cache, at least.
const GHOST_KEY_BYTES: u64 = 128;
/// Learned reads after which the longest idle time among them begins to be forgotten.
const HORIZON_READS: u32 = 1024;
/// An item is abandoned after this many times that idle time, plus a second, in units of 8 ms.
const ABANDONED_RATIO: u64 = 4;
const ABANDONED_AGE_MIN: u64 = 128;
/// Turns the idle time of an abandoned item into more bytes per unit of worth than any other item has.
const ABANDONED_SHIFT: u32 = 42;

/// The worth of items, and a hand for each slab class.
pub struct Adaptive {
    worth: Worth,
    classes: Vec<Class>,
    ghost: Ghost,
    random: Random,
    evictions: u32,
    /// The longest idle time that a read has ended, in the previous and the present span of reads.
    horizons: [u32; 2],
    learned_reads: u32,
}

#[derive(Clone, Default)]
struct Class {
    hand: Hand,
    /// Items worth at most this much per byte are evicted; a logarithm.
    cutoff: i64,
    has_met_blocks: bool,
}

impl Adaptive {
    pub(super) fn new(class_count: usize, seed: u64) -> Self {
        Self {
            worth: Worth::new(),
            classes: vec![Class::default(); class_count],
            ghost: Ghost::default(),
            random: Random::new(seed),
            evictions: 0,
            horizons: [0; 2],
            learned_reads: 0,
        }
    }

    /// Returns the number of reads until the policy next learns. It is random, so that no periodic
    /// access pattern hides a key.
    pub(super) fn reads_until_learned(&mut self) -> u32 {
        1 + self.random.next() % (2 * LEARNED_READS - 1)
    }

    /// The access time after a read of an item, from which the policy learns.
    pub(super) fn read(&mut self, accessed: u32, stamp: u32) -> u32 {
        self.worth.count_read(accessed, stamp);
        self.learned_reads = self.learned_reads.wrapping_add(1);
        if self.learned_reads.is_multiple_of(HORIZON_READS) {
            self.horizons = [self.horizons[1], 0];
        }
        self.horizons[1] = self.horizons[1].max(stamp.wrapping_sub(accessed & !USES_MASK));
        frequency::count(accessed, USES_MASK, stamp)
    }

    /// The access time of a new item.
    pub(super) fn entered(&mut self, hash: KeyHash, stamp: u32) -> u32 {
        stamp & !USES_MASK | u32::from(self.ghost.take(hash))
    }

    /// Remembers the key of an evicted item.
    #[inline]
    pub(super) fn evicted(&mut self, hash: KeyHash, items: u64, memory_bytes: usize) {
        self.ghost.insert(hash, items.min(memory_bytes as u64 / GHOST_KEY_BYTES));
    }

    pub(super) fn victim(&mut self, view: &EvictionView<'_>, class: u8) -> Option<Head> {
        if view.slab.classes[class as usize].pages.is_empty() {
            return None;
        }
        self.learn(view, class);
        let bytes = logarithm(view.slab.classes[class as usize].chunk_bytes.into());
        let Class { hand, cutoff, has_met_blocks } = &mut self.classes[class as usize];
        let mut search = Search {
            worth: &self.worth,
            stamp: item::stamp(view.now),
            cutoff: *cutoff + bytes,
            left: SCAN_MAX,
            least: None,
            has_met_blocks,
        };
        let victim = search.next(view, hand.round(view, class));
        *cutoff = search.cutoff - bytes;
        victim.or_else(|| hand.next_item(view, class))
    }

    /// Periodically samples a random item and updates the worth estimates.
    fn learn(&mut self, view: &EvictionView<'_>, evicting: u8) {
        self.evictions = self.evictions.wrapping_add(1);
        if self.evictions.is_multiple_of(SAMPLE_EVERY)
            && let Some((chunk, head, weight)) = self.random.any_chunk(view)
        {
            if chunk == head.item {
                self.worth.count_item(head.accessed, weight, item::stamp(view.now));
            }
            // Judge long values in their pieces' class, which other items may never use.
            let class = view.slab.class_of(chunk);
            if class != evicting {
                let worth = self.worth_per_byte(view, chunk, &head);
                let cutoff = &mut self.classes[class as usize].cutoff;
                *cutoff += SAMPLE_WEIGHT * if worth <= *cutoff { -PASSED } else { 1 };
            }
        }
        if self.evictions.is_multiple_of(PERIOD) {
            self.worth.renew();
        }
    }

    /// Returns the bytes per unit of worth of the next victims of `class`.
    pub(super) fn eviction_age(&mut self, view: &EvictionView<'_>, class: u8) -> u64 {
        let abandoned = match self.random.item(view, class) {
            Some(ChunkState::Live(head)) => self.abandoned_age(view, &head),
            _ => None,
        };
        abandoned.unwrap_or_else(|| power(-self.classes[class as usize].cutoff))
    }

    /// Returns an item's bytes per unit of worth, based on one chunk.
    pub(super) fn age(&self, view: &EvictionView<'_>, chunk: ItemRef, head: &Head) -> u64 {
        // The count of uses does not show how much more often than others a huge value is read.
        if head.accessed & USES_MASK == USES_MASK
            && u64::from(view.age(head)) < ABANDONED_AGE_MIN
            && view.is_huge(head)
        {
            return 0;
        }
        let usual = || power(-self.worth_per_byte(view, chunk, head));
        self.abandoned_age(view, head).unwrap_or_else(usual)
    }

    fn abandoned_age(&self, view: &EvictionView<'_>, head: &Head) -> Option<u64> {
        let idle = u64::from(view.age(head));
        let horizon = self.horizons[0].max(self.horizons[1]);
        (idle > ABANDONED_RATIO * u64::from(horizon) + ABANDONED_AGE_MIN)
            .then(|| idle.min(1 << 20) << ABANDONED_SHIFT)
    }

    fn worth_per_byte(&self, view: &EvictionView<'_>, chunk: ItemRef, head: &Head) -> i64 {
        let bytes = view.slab.chunk_bytes_of(chunk) as u64;
        self.worth.of(head.accessed, item::stamp(view.now)) - logarithm(bytes)
    }
}

/// The search for a victim in one slab class.
struct Search<'a> {
    worth: &'a Worth,
    stamp: u32,
    /// Items worth at most this much are evicted.
    cutoff: i64,
    /// Items left to examine.
    left: u32,
    /// The lowest-worth item passed.
    least: Option<(i64, ItemRef)>,
    /// Whether a search in this class has ever met a large collection.
    has_met_blocks: &'a mut bool,
}

impl Search<'_> {
    /// Returns the next item within the cutoff, or else the lowest-worth item seen.
    fn next(&mut self, view: &EvictionView<'_>, mut round: Round<'_>) -> Option<Head> {
        let mut owners = Owners::default();
        while self.left > 0 {
            let Some(chunks) = round.rest_of_page() else { break };
            let passed = self.pass(&chunks, view.flush.epoch);
            round.advance(passed);
            if self.left == 0 || passed == chunks.count {
                continue;
            }
            let Some(chunk) = round.next() else { break };
            match view.chunk_state(chunk) {
                ChunkState::Unevictable => {}
                ChunkState::Dead(head) => return Some(head),
                ChunkState::Live(head) if owners.skips(chunk, &head, &mut round) => {}
                ChunkState::Live(head) => {
                    if chunk != head.item
                        && head.is_typed()
                        && !std::mem::replace(self.has_met_blocks, true)
                    {
                        // Only evictions lower the cutoff, and there are only a few hundred such
                        // items.
                        self.cutoff = self.cutoff.min(-logarithm(FIRST_WORTH_PART));
                    }
                    let worth = self.worth.of(head.accessed, self.stamp);
                    if worth <= self.cutoff {
                        self.cutoff -= PASSED;
                        return Some(head);
                    }
                    self.record_passed(1, worth, head.item);
                }
            }
        }
        match view.chunk_state(self.least?.1) {
            ChunkState::Unevictable => None,
            ChunkState::Dead(head) | ChunkState::Live(head) => Some(head),
        }
    }

    /// Skips the leading items in `chunks` that are worth more than the cutoff, evictable or not,
    /// and returns their number.
    #[inline(always)]
    fn pass(&mut self, chunks: &Chunks<'_>, epoch: u8) -> u32 {
        let mut passed = 0;
        // High bits: worth. Low bits: position.
        let mut least = i64::MAX;
        let start = item::offset(chunks.first);
        let count = (chunks.count as usize).min(self.left as usize);
        let headers = chunks.memory.chunk_headers(start, chunks.chunk_bytes, count);
        for (header, cutoff) in headers.zip(self.cutoff..) {
            let Some(accessed) = item::accessed_in(header, epoch) else { break };
            let worth = self.worth.of(accessed, self.stamp);
            if worth <= cutoff {
                break;
            }
            least = least.min(worth << 32 | passed);
            passed += 1;
        }
        if passed > 0 {
            let number = least as u32 as usize;
            let item = item::item_at(item::offset(chunks.first) + number * chunks.chunk_bytes);
            self.record_passed(passed as u32, least >> 32, item);
        }
        passed as u32
    }

    /// Records `count` passed items, of which `item` is worth least.
    #[inline(always)]
    fn record_passed(&mut self, count: u32, worth: i64, item: ItemRef) {
        self.left -= count;
        self.cutoff += i64::from(count);
        if self.least.is_none_or(|(least, _)| worth < least) {
            self.least = Some((worth, item));
        }
    }
}
