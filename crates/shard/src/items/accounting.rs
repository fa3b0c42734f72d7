//! Counts a shard's items and their bytes, by slab class and by value type.
//!
//! Only collections are counted by type as they are added and removed. The total for strings is the
//! remainder, so storing a string costs only a check of its type mark.

use super::Items;
use crate::counters::Counters;
use ringlane_memory::item::{self, HAS_TTL, Head, Kind};
use ringlane_types::hash::mix;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;
use ringlane_types::{ValueType, counters};

counters! {
    /// Some items together.
    pub struct Usage {
        /// How many they are.
        items,
        /// Their headers, keys and values.
        bytes,
    }
}

/// A [`Usage`] for each of [`ValueType::ALL`].
pub type UsageByType = [Usage; ValueType::ALL.len()];

/// The number by which clients know a class: memcached's start at 1.
#[inline]
pub(crate) const fn class_number(class: u8) -> u8 {
    class + 1
}

/// The pages that an estimate looks at, and the chunks of each among which it looks for an item.
const SAMPLED_PAGES: usize = 256;
const SAMPLED_CHUNKS: u64 = 8;

/// Counters per class.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClassCounters {
    pub(crate) get_hits: u64,
    pub(crate) items: u64,
    pub(crate) item_bytes: u64,
    pub(crate) touch_hits: u64,
    pub(crate) cmd_set: u64,
    pub(crate) delete_hits: u64,
    pub(crate) incr_hits: u64,
    pub(crate) decr_hits: u64,
    pub(crate) cas_hits: u64,
    pub(crate) cas_badval: u64,
    pub(crate) evicted: u64,
    pub(crate) evicted_nonzero: u64,
    pub(crate) evicted_seconds: u64,
    pub(crate) evicted_unfetched: u64,
    pub(crate) outofmemory: u64,
    pub(crate) reclaimed: u64,
    pub(crate) expired_unfetched: u64,
    /// Evictions since the class was last compared with others.
    pub(crate) evictions_to_balance: u32,
}

impl ClassCounters {
    /// Resets event counters; gauges stay.
    pub(crate) fn reset(&mut self) {
        let Self { items, item_bytes, .. } = *self;
        *self = Self { items, item_bytes, ..Self::default() };
    }
}

impl Items {
    #[inline(always)]
    pub(crate) fn account_in(&mut self, item: ItemRef, item_bytes: usize) {
        let head = Head::read(self.slab.memory(), item);
        self.flush.count_in(head.database(self.slab.memory()));
        if head.is_typed() {
            self.count_collection(item, 1, item_bytes as i64);
        }
        let class = &mut self.class_counters[self.slab.class_of(item) as usize];
        class.items += 1;
        class.item_bytes += item_bytes as u64;
    }

    #[inline]
    pub(crate) fn account_out(&mut self, head: &Head) {
        self.flush.count_out(head.database(self.slab.memory()), head.epoch());
        let item_bytes = head.shape(self.slab.memory()).item_bytes();
        if head.is_typed() {
            self.count_collection(head.item, -1, -(item_bytes as i64));
        }
        let class = &mut self.class_counters[self.slab.class_of(head.item) as usize];
        class.items -= 1;
        class.item_bytes -= item_bytes as u64;
    }

    pub(crate) fn usage_by_type(&self) -> UsageByType {
        let mut all = self.collection_usage.clone();
        let (strings, collections) = all.split_first_mut().expect("strings come first");
        for class in &self.class_counters {
            strings.add(&Usage { items: class.items, bytes: class.item_bytes });
        }
        for usage in collections {
            strings.items -= usage.items;
            strings.bytes -= usage.bytes;
        }
        all
    }

    /// Accounts for an added or removed item, if it is a collection.
    #[cold]
    pub(super) fn count_collection(&mut self, item: ItemRef, items: i64, bytes: i64) {
        let head = Head::read(self.slab.memory(), item);
        let value_type = self.type_of(&head);
        if value_type == ValueType::Stream
            && items < 0
            && let Some(removed) = &mut self.removed_streams
        {
            removed.push(head.full_key(self.slab.memory()).into());
        }
        if value_type != ValueType::String {
            let usage = &mut self.collection_usage[value_type as usize];
            usage.items = usage.items.wrapping_add_signed(items);
            usage.bytes = usage.bytes.wrapping_add_signed(bytes);
        }
    }

    /// Returns a random item's class, so that classes lose items in proportion to their counts.
    pub(crate) fn any_class(&self, random: u32) -> Option<u8> {
        let mut place = (u64::from(random.wrapping_mul(0x9e37_79b1)) * self.index.len()) >> 32;
        let class = self.class_counters.iter().position(|class| {
            let is_here = place < class.items;
            place = place.wrapping_sub(class.items);
            is_here
        });
        class.map(|class| class as u8)
    }

    pub(crate) fn count_set(&mut self, item: ItemRef) {
        self.class_counters[self.slab.class_of(item) as usize].cmd_set += 1;
    }

    pub(crate) fn free_chunk_bytes(&self) -> u64 {
        self.slab.classes.iter().map(|it| it.free_chunks() * u64::from(it.chunk_bytes)).sum()
    }

    pub(crate) fn class(&self, class: u8) -> &ClassCounters {
        &self.class_counters[class as usize]
    }

    /// The counters of a class, for counting its events.
    #[inline(always)]
    pub(crate) fn class_mut(&mut self, class: u8) -> &mut ClassCounters {
        &mut self.class_counters[class as usize]
    }

    pub(crate) fn reset_class_counters(&mut self) {
        self.class_counters.iter_mut().for_each(ClassCounters::reset);
    }

    /// Bytes of all items: headers, keys and values.
    pub(crate) fn item_bytes(&self) -> u64 {
        self.class_counters.iter().map(|class| class.item_bytes).sum()
    }

    /// The part of the memory in use that keys with a TTL take, estimated from one chunk on each of some pages.
    pub(crate) fn volatile_share(&self) -> f64 {
        let memory = self.slab.memory();
        let step = (self.slab.page_count() as usize).div_ceil(SAMPLED_PAGES).max(1);
        let heads = (0..self.slab.page_count()).step_by(step).filter_map(|number| {
            let page = self.slab.page(number);
            // A regular pattern of writes can put the same kind of key at the start of each page.
            let place =
                |attempt| (mix(u64::from(number) << 8 | attempt) % u64::from(page.fresh)) as u32;
            let chunks = (0..SAMPLED_CHUNKS).filter(|_| page.used > 0 && page.fresh > 0).map(place);
            chunks.map(|chunk| self.slab.chunk(number, chunk)).find_map(|chunk| {
                let first = match item::kind(memory, chunk) {
                    Kind::Piece => item::piece_head(memory, chunk),
                    _ => chunk,
                };
                (item::kind(memory, first) == Kind::Item).then(|| Head::read(memory, first))
            })
        });
        let volatile = heads.clone().filter(|head| !self.deadline_of(head).is_never()).count();
        let count = heads.count().max(1) as f64;
        let share = volatile as f64 / count;
        // Too high an estimate would cost a replica its keys, so two standard errors are taken off.
        (share - 2.0 * (share * (1.0 - share) / count).sqrt()).max(0.0)
    }

    /// Accounts for a collection whose length changes in place.
    #[inline]
    pub(crate) fn account_resize(&mut self, head: &Head, before: usize, after: usize) {
        let class = &mut self.class_counters[self.slab.class_of(head.item) as usize];
        class.item_bytes = class.item_bytes + after as u64 - before as u64;
        let usage = &mut self.collection_usage[self.type_of(head) as usize];
        usage.bytes = usage.bytes.wrapping_add_signed(after as i64 - before as i64);
    }

    /// Counts an item that is about to be evicted.
    #[inline]
    pub(crate) fn count_evicted(&mut self, head: &Head, now: Instant, counters: &mut Counters) {
        let used = self.used_at(head);
        let unfetched = u64::from(!head.has(item::FETCHED));
        let class = &mut self.class_counters[self.slab.class_of(head.item) as usize];
        class.evicted += 1;
        class.evicted_nonzero += u64::from(head.has(HAS_TTL));
        class.evicted_seconds = item::seconds_between(used, item::stamp(now)) as u64;
        class.evicted_unfetched += unfetched;
        counters.evictions += 1;
        counters.evicted_unfetched += unfetched;
    }

    /// Counts an expired item that is about to be removed.
    #[inline]
    pub(crate) fn count_expired(&mut self, head: &Head, counters: &mut Counters) {
        let unfetched = u64::from(!head.has(item::FETCHED));
        let class = &mut self.class_counters[self.slab.class_of(head.item) as usize];
        class.reclaimed += 1;
        class.expired_unfetched += unfetched;
        counters.reclaimed += 1;
        counters.expired_unfetched += unfetched;
    }
}
