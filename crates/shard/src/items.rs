//! A shard's item storage: the slab memory, the hash index, and the timing wheel for expiry.
//!
//! Only this module and its children change the index, the wheel and the accounting, so they keep
//! the three consistent. Other modules read them, and allocate and write chunks through the slab.
//! No method here evicts an item: `allocator` does that.

use std::time::Duration;

use crate::backlogs::Backlogs;
use crate::{Chain, MEMORY_BYTES_MAX};
use accounting::{ClassCounters, UsageByType, class_number};
use occupancy::Occupancy;
use ringlane_collections::Collection;
use ringlane_memory::config::ShardConfig;
use ringlane_memory::eviction::EvictionView;
use ringlane_memory::flush::Flush;
use ringlane_memory::index::{Entry, Index};
use ringlane_memory::item::{self, FETCHED, HAS_TTL, Head};
use ringlane_memory::keys_in_use::KeysInUse;
use ringlane_memory::pins::Pins;
use ringlane_memory::slab::Slab;
use ringlane_memory::ttl_wheel::TtlWheel;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::{Key, KeyBuf, MEMCACHED_KEY_BYTES_MAX};
use ringlane_types::request::{Chained, Hit, ItemRef, Marks, Value};
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::{Memory, ValueType};
use row_pages::RowPages;
use saved_marks::SavedMarks;

pub(crate) mod accounting;
mod clear;
pub(crate) mod conditions;
mod expiry;
mod index_size;
mod invariants;
pub(crate) mod inventory;
pub(crate) mod linking;
mod loans;
mod occupancy;
mod persistence;
mod pinning;
mod recovery;
mod relocation;
pub(crate) mod row_pages;
pub(crate) mod saved_marks;
mod scan;
pub(crate) mod sizes;
mod summary;
pub(crate) mod sweep;
pub(crate) mod value;

/// The items of one shard.
pub(crate) struct Items {
    /// The chunks of a memory that is only read, for which the slab has no pages.
    pub(crate) recovered_chunks: Option<Box<inventory::ChunkSet>>,
    slab: Slab,
    index: Index,
    occupancy: Occupancy,
    wheel: TtlWheel,
    flush: Flush,
    hash_secret: Box<HashSecret>,
    item_bytes_max: u32,
    /// The limit for stores in memcached's protocols, if it is lower.
    pub(crate) memcached_bytes_max: u32,
    /// The eviction policy's bits of an item's access time.
    frequency_mask: u32,
    class_counters: Vec<ClassCounters>,
    /// Usage by type, except strings.
    collection_usage: UsageByType,
    chains: ::slab::Slab<Chain>,
    /// Removed collections, each with the chunk of its item, whose blocks are not all free yet.
    removed: Vec<(ItemRef, Box<Collection>)>,
    /// The keys of the streams that have lost their item, while clients are blocked on any key.
    pub(crate) removed_streams: Option<Vec<KeyBuf>>,
    /// Commands that are still to be applied to the elements of some chains.
    backlogs: Backlogs,
    pins: Pins,
    pub(crate) keys_in_use: KeysInUse,
    pub(crate) row_pages: RowPages,
    /// The items that a snapshot of one moment no longer needs, while one is being taken.
    saved_marks: Option<Box<SavedMarks>>,
    /// The latest time of the core. A transaction executes at an earlier one.
    pub(crate) present: Instant,
    /// The item that an operation in progress still needs; `ItemRef(0)` for none.
    guard: ItemRef,
    /// A command is working on a collection, whose blocks must not be taken from it.
    is_working: bool,
    staged_bytes: u64,
    loans: loans::Loans,
    /// An item removed by the last request, whose response may still refer to it.
    deferred_free: Option<ItemRef>,
    /// Work done: items evicted, chunks emptied, and a charge for long values; wraps.
    work: u32,
}

/// An empty index in the first page of an unused slab.
fn new_index(slab: &mut Slab) -> Index {
    let first = slab.assign_to_index().expect("there are at least 16 pages");
    Index::new(first, slab.page_bytes())
}

impl Items {
    pub(crate) fn new(config: &ShardConfig, hash_secret: HashSecret) -> Self {
        let mut slab = Slab::new(config.memory_bytes);
        Self {
            index: new_index(&mut slab),
            occupancy: Occupancy::default(),
            wheel: TtlWheel::default(),
            flush: Flush::default(),
            item_bytes_max: (config.item_bytes_max as u64).min(config.memory_bytes / 2) as u32,
            memcached_bytes_max: u32::MAX,
            frequency_mask: 0,
            class_counters: vec![ClassCounters::default(); slab.classes.len()],
            collection_usage: UsageByType::default(),
            chains: ::slab::Slab::new(),
            removed: Vec::new(),
            removed_streams: None,
            recovered_chunks: None,
            backlogs: Backlogs::default(),
            pins: Pins::new(hash_secret.table_hasher()),
            keys_in_use: KeysInUse::new(hash_secret.table_hasher()),
            row_pages: RowPages::default(),
            present: Instant::default(),
            saved_marks: None,
            guard: ItemRef(0),
            is_working: false,
            staged_bytes: 0,
            loans: loans::Loans::default(),
            deferred_free: None,
            work: 0,
            hash_secret: Box::new(hash_secret),
            slab,
        }
    }

    pub(crate) fn frequency_mask(&self) -> u32 {
        self.frequency_mask
    }

    /// Finds a live item again after an allocation, which may have moved its entry.
    pub(super) fn find_again(&self, hash: KeyHash, item: ItemRef) -> Entry {
        self.index.entry_of(self.slab.memory(), hash, item).expect("a guarded item stays indexed")
    }

    #[inline(always)]
    pub(crate) fn deadline_of(&self, head: &Head) -> Deadline {
        if head.has(HAS_TTL) { self.wheel.deadline_of(head, &self.slab) } else { Deadline::NEVER }
    }

    /// Whether a value is within the size limit, and its key within a chunk. Decoders may be stricter.
    pub(super) fn fits(&self, key_bytes: usize, value_bytes: u64) -> bool {
        value_bytes <= self.item_bytes_max.into()
            && (key_bytes <= MEMCACHED_KEY_BYTES_MAX || self.has_chunk_for(key_bytes))
    }

    /// Whether the longest header and a key of this length fit into a chunk. In a shard of less than
    /// 64 MiB the longest keys do not.
    pub(super) fn has_chunk_for(&self, key_bytes: usize) -> bool {
        key_bytes + item::HEAD_BYTES_MAX <= self.slab.chunk_bytes_max()
    }

    #[inline(always)]
    pub(crate) fn value_of(&self, head: &Head) -> Value<'_> {
        self.value_at(head.value_offset(self.slab.memory()), head)
    }

    /// Returns an item's value, which starts at `at` unless chained.
    #[inline(always)]
    fn value_at(&self, at: usize, head: &Head) -> Value<'_> {
        let memory = self.slab.memory();
        match head.chain(memory) {
            None => Value::Whole(&memory[at..at + head.value_bytes(memory)]),
            Some(chain) => {
                Value::Chained(Chained { memory, spans: &self.chains[chain as usize].spans })
            }
        }
    }

    /// Builds the hit for an item that the request has not changed.
    pub(super) fn hit(&self, head: &Head, now: Instant) -> Hit<'_> {
        let key_bytes = head.key_bytes(self.slab.memory());
        self.hit_in(self.slab.class_of(head.item), key_bytes, head, now)
    }

    /// Like `hit`, with a known `class` and key length.
    #[inline(always)]
    pub(super) fn hit_in(&self, class: u8, key_bytes: usize, head: &Head, now: Instant) -> Hit<'_> {
        self.hit_until(self.deadline_of(head), class, key_bytes, head, now)
    }

    /// The deadline for which the code in the item's TTL block stands.
    #[inline(always)]
    pub(super) fn coded_deadline_of(&self, head: &Head) -> Deadline {
        self.wheel.deadline(head.deadline_code(self.slab.memory()))
    }

    /// The item's deadline, unless that is distant. This makes no call, so a plain read keeps its
    /// values in registers.
    #[inline(always)]
    pub(super) fn near_deadline_of(&self, head: &Head) -> Option<Deadline> {
        match head.has(HAS_TTL) {
            true => self.wheel.near_deadline_of(head, self.slab.memory()),
            false => Some(Deadline::NEVER),
        }
    }

    /// Like `hit_in`, with a known `deadline`.
    #[inline(always)]
    pub(super) fn hit_until(
        &self,
        deadline: Deadline,
        class: u8,
        key_bytes: usize,
        head: &Head,
        now: Instant,
    ) -> Hit<'_> {
        let memory = self.slab.memory();
        let key_at = head.key_offset();
        let value_at = key_at + key_bytes;
        let value_bytes = head.value_bytes(memory) as u32;
        Hit {
            item: Some(head.item),
            key: &memory[key_at..value_at],
            flags: head.flags(memory),
            cas: head.version,
            deadline,
            deadline_before: deadline,
            idle_seconds: item::seconds_between(self.used_at(head), item::stamp(now)),
            marks: Marks::stored(head.marks),
            class: class_number(class),
            item_bytes: (value_at - item::offset(head.item)) as u32 + value_bytes,
            value: self.value_at(value_at, head),
            value_bytes,
        }
    }

    pub(crate) fn memory(&self) -> &Memory {
        self.slab.memory()
    }

    pub(crate) fn memory_mut(&mut self) -> &mut Memory {
        self.slab.memory_mut()
    }

    #[inline]
    pub(crate) fn touched_bytes(&self) -> usize {
        self.slab.touched_bytes()
    }

    pub(super) fn untouched_mut(&mut self) -> &mut [u8] {
        self.slab.untouched_mut()
    }

    /// The view for eviction policies.
    #[inline]
    pub(crate) fn view(&self, now: Instant) -> EvictionView<'_> {
        EvictionView {
            slab: &self.slab,
            wheel: &self.wheel,
            pins: &self.pins,
            keys_in_use: &self.keys_in_use,
            only_moves: false,
            guard: self.guard,
            flush: &self.flush,
            hash_secret: &self.hash_secret,
            frequency_mask: self.frequency_mask,
            items: self.index.len(),
            now: now.max(self.present),
        }
    }

    /// The view for compaction, which may move the items of keys in use.
    pub(crate) fn view_for_moves(&self, now: Instant) -> EvictionView<'_> {
        EvictionView { only_moves: true, ..self.view(now) }
    }

    /// When an item was last used, without the policy's bits.
    #[inline(always)]
    pub(super) fn used_at(&self, head: &Head) -> u32 {
        head.accessed & !self.frequency_mask
    }

    #[inline(always)]
    pub(crate) fn hash_of(&self, head: &Head) -> KeyHash {
        head.hash(self.slab.memory(), &self.hash_secret)
    }

    /// The item under a key, dead or alive.
    pub(crate) fn find_any(&self, key: &[u8], hash: KeyHash) -> Option<(Entry, Head)> {
        let memory = self.slab.memory();
        let mut head = None;
        let (entry, _) = self.index.find(memory, hash, |item| {
            let candidate = Head::read(memory, item);
            let same = candidate.has_key(memory, key);
            if same {
                head = Some(candidate);
            }
            same
        })?;
        Some((entry, head?))
    }

    /// When an item was last used, at the earliest when it arrived.
    pub(super) fn last_used(&self, head: &Head, now: Instant) -> Instant {
        // Rounded up if the policy owns the lowest bits, so that retention is long enough.
        let units = item::stamp(now).wrapping_sub(self.used_at(head)) & !self.frequency_mask;
        now.before(Duration::from_millis(u64::from(units) << 3))
    }

    #[inline]
    pub(crate) fn hash_key<'k>(&self, key: impl Into<Key<'k>>) -> KeyHash {
        KeyHash::of_key(key.into(), &self.hash_secret)
    }

    pub(super) fn find_alive(&self, key: Key<'_>, now: Instant) -> Option<Head> {
        let (_, head) = self.find_any(key.bytes, self.hash_key(key))?;
        self.is_alive(&head, now).then_some(head)
    }

    #[inline(always)]
    pub(crate) fn is_alive(&self, head: &Head, now: Instant) -> bool {
        !self.flush.is_flushed(head, self.slab.memory()) && !self.deadline_of(head).is_past(now)
    }

    /// The kind of an item's value.
    #[inline]
    pub(crate) fn type_of(&self, head: &Head) -> ValueType {
        head.value_type(self.slab.memory())
    }

    /// Replaces the unused slab with one that can grow to `bytes`.
    pub(super) fn reserve_addresses(&mut self, bytes: u64) {
        assert!(self.slab.pages_in_use() == 1, "only the index has a page");
        self.slab =
            Slab::with_capacity(self.slab.limit_bytes() as u64, bytes.min(MEMORY_BYTES_MAX));
        self.index = new_index(&mut self.slab);
    }

    /// Lets values be as long as half of the memory that the slab can get, up to `bytes_max`.
    pub(crate) fn fit_item_limit(&mut self, bytes_max: u32) {
        let half = self.slab.pages_reachable() as usize * self.slab.page_bytes() / 2;
        self.item_bytes_max = self.item_bytes_max.max(half.min(bytes_max as usize) as u32);
    }

    #[inline]
    pub(crate) fn allowed_bytes(&self) -> usize {
        self.slab.allowed_bytes()
    }

    #[inline]
    pub(super) fn has_surplus(&self) -> bool {
        self.slab.has_surplus()
    }

    pub(crate) fn take_surplus(&mut self) -> Option<&mut [u8]> {
        self.slab.take_surplus()
    }

    /// Records that an item was read, with its new access time.
    #[inline(always)]
    pub(super) fn record_use(&mut self, head: &Head, accessed: u32) {
        if head.accessed != accessed || !head.has(FETCHED) {
            let marks = head.marks | FETCHED;
            item::set_used(self.slab.memory_mut(), head.item, accessed, marks);
        }
    }

    #[inline]
    pub(crate) fn work(&self) -> u32 {
        self.work
    }

    #[inline]
    pub(super) fn has_backlogs(&self) -> bool {
        !self.backlogs.are_none()
    }

    #[inline]
    pub(super) fn is_busy(&self, key: &[u8], hash: KeyHash) -> bool {
        self.has_backlogs() && self.place_of_backlog(key, hash).is_some()
    }

    pub(super) fn place_of_backlog(&self, key: &[u8], hash: KeyHash) -> Option<usize> {
        let chain = self.find_any(key, hash)?.1.chain(self.slab.memory())?;
        self.backlogs.place_of_chain(chain)
    }

    /// Counts work that a turn has done, in items moved.
    #[inline(always)]
    pub(super) fn add_work(&mut self, work: u32) {
        self.work = self.work.wrapping_add(work);
    }

    /// Whether the item was stored before a flush that covers it.
    #[inline]
    pub(crate) fn is_flushed(&self, head: &Head) -> bool {
        self.flush.is_flushed(head, self.slab.memory())
    }

    /// Sets the bits of an access time that belong to the eviction policy.
    pub(crate) fn set_frequency_mask(&mut self, mask: u32) {
        self.frequency_mask = mask;
    }

    #[inline(always)]
    pub(crate) fn slab(&self) -> &Slab {
        &self.slab
    }

    #[inline(always)]
    pub(crate) fn slab_mut(&mut self) -> &mut Slab {
        &mut self.slab
    }

    #[inline(always)]
    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    #[inline(always)]
    pub(crate) fn wheel(&self) -> &TtlWheel {
        &self.wheel
    }

    #[inline(always)]
    pub(crate) fn flush(&self) -> &Flush {
        &self.flush
    }

    #[inline(always)]
    pub(crate) fn pins(&self) -> &Pins {
        &self.pins
    }

    #[inline(always)]
    pub(crate) fn backlogs(&self) -> &Backlogs {
        &self.backlogs
    }

    #[inline(always)]
    pub(crate) fn backlogs_mut(&mut self) -> &mut Backlogs {
        &mut self.backlogs
    }

    #[inline(always)]
    pub(crate) fn hash_secret(&self) -> &HashSecret {
        &self.hash_secret
    }

    #[inline(always)]
    pub(crate) fn item_bytes_max(&self) -> u32 {
        self.item_bytes_max
    }

    #[cfg(test)]
    pub(crate) fn set_item_bytes_max(&mut self, bytes: u32) {
        self.item_bytes_max = bytes;
    }

    #[inline(always)]
    pub(crate) fn staged_bytes(&self) -> u64 {
        self.staged_bytes
    }
}
