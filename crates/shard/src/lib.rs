//! One core's key-value store: the index, slab memory, eviction, the TTL wheel, and the operations
//! on items.
//!
//! A [`Shard`] is a state machine without I/O: it takes requests and the time, and returns
//! responses. Its memory is one block divided into pages (`slab`). Items are found through the
//! `index`, which is stored in the same pages, so one limit covers both. Nothing in this crate
//! waits or locks. Each call does little work, and [`Shard::maintain`] does long work (expiring
//! items, emptying pages, reclaiming flushed items) in steps.
//!
//! Each operation has its own file: `get`, `store`, `delete`, `arithmetic`, `flush`, and `function`
//! for key commands, which are dispatched by name. The operations share `allocate` (chunk
//! allocation) and `staging` (chunks that must not move).
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

pub mod counters;

mod allocate;
mod arithmetic;
mod change_count;
mod changes;
mod classes;
mod clear;
mod collection;
mod compaction;
mod concat;
mod concat_chained;
mod config;
mod deadline;
mod delete;
mod evicted;
mod eviction;
mod flush;
mod function;
mod get;
mod index;
mod invariants;
mod item;
mod journal;
mod loading;
mod loading_filter;
mod missing_keys;
mod pages;
mod prefetch;
mod reconfiguration;
mod record;
mod region;
mod relocation;
mod removal;
mod replaying;
mod restart_metadata;
mod rewind;
mod saved_records;
mod shaping;
mod sizes;
mod slab;
mod snapshot;
mod staged_allocation;
mod staging;
mod stats;
mod store;
mod tokens;
mod tombstone;
mod ttl_wheel;
mod undo;
mod value;
mod warm_restart;

pub use changes::{Cause, ShardChange};
pub use collection::{AmendError, CollectionEffect, Continuation};
pub use compaction::Overdraft;
pub use config::{Eviction, LfuConfig, ShardConfig};
pub use evicted::EvictedItem;
pub use loading::LoadOutcome;
pub use pages::ReassignOutcome;
pub use record::{LiveRecord, PutRecordError, StoredRecord};
pub use region::{PinToken, Region, RegionOwner};
pub use ringlane_collections::Thresholds;
pub use sizes::{SizedItem, Usage, UsageByType};
pub use snapshot::{CollectionState, RemovalsLost};
pub use staged_allocation::Staging;
pub use staging::StageRefusal;
pub use stats::{ClassStats, Gauges, ScanCursor};
pub use tombstone::TombstonePolicy;
pub use undo::UndoLog;
pub use warm_restart::{
    DatabaseNotes, MEMORY_FORMAT, MemoryLoss, PersistentMemory, RecoveredItems, memory_layout,
};

use std::rc::Rc;
use std::time::Duration;

use collection::Collections;
use counters::Counters;
use eviction::Policy;
use flush::Flush;
use index::{Entry, Index};
use item::{HAS_TTL, Head, Shape};
use pages::Drain;
use reconfiguration::Reconfiguration;
use removal::RemovalReason;
use ringlane_collections::Collection;
use ringlane_functions::Scratch;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::MEMCACHED_KEY_BYTES_MAX;
use ringlane_types::request::{
    Chained, Hit, ItemRef, Marks, Operation, Request, Response, Span, Value,
};
use ringlane_types::time::{Deadline, Instant};
use slab::Slab;
use staging::Pins;
use stats::ClassCounters;
use tokens::Tokens;
use tombstone::Tombstones;
use ttl_wheel::TtlWheel;

/// Maximum memory of one shard: item positions are 32 bits in units of 8 bytes.
pub const MEMORY_BYTES_MAX: u64 = (32 << 30) - (1 << 20);
/// Minimum memory of one shard: 16 pages of 64 KiB.
pub const MEMORY_BYTES_MIN: u64 = 1 << 20;

/// The lowest limit of a shard that began with `memory_bytes`, which have decided the size of its pages.
pub fn memory_limit_min(memory_bytes: u64) -> u64 {
    MEMORY_BYTES_MIN.max(4 * u64::from(slab::page_bytes_for(memory_bytes)))
}

/// Bytes before the value part in a piece of a chained value.
const PIECE_HEADER_BYTES: usize = 16;

/// What the seed of collections is drawn for.
const COLLECTION_SEED: u64 = 0xc011;

/// The pieces of one chained value.
#[derive(Default)]
struct Chain {
    spans: Vec<Span>,
    /// In their place: a large collection with its blocks.
    collection: Option<Box<Collection>>,
}

/// The chunk a piece of a chained value lies in.
fn piece_at(span: &Span) -> ItemRef {
    item::item_at(span.offset as usize - PIECE_HEADER_BYTES)
}

/// Why a lookup found nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Absent {
    Missing,
    Expired,
    Flushed,
    /// The item is of a past epoch, has a long key or perhaps another type: [`Shard::resolve`] looks closer.
    Unresolved,
}

/// One core's items.
pub struct Shard {
    /// Something has to precede the next request: an item to free, or a change to note.
    has_work: bool,
    slab: Slab,
    index: Index,
    wheel: TtlWheel,
    flush: Flush,
    /// Deletions that replicas may have missed; `None` without replication.
    tombstones: Option<Box<Tombstones>>,
    tokens: Tokens,
    counters: Counters,
    class_counters: Vec<ClassCounters>,
    /// The items of each type but strings.
    collection_usage: UsageByType,
    hash_secret: Box<HashSecret>,
    next_cas: u64,
    cas_step: u64,
    /// The part of [`Shard::change_count`] that follows from nothing else.
    other_changes: u64,
    item_bytes_max: u32,
    policy: Policy,
    /// The policy's bits of an item's access time.
    frequency_mask: u32,
    /// See [`Policy::reads_until_learned`].
    reads_until_learned: u32,
    /// The item that an operation in progress still needs; `ItemRef(0)` for none.
    guard: ItemRef,
    chains: ::slab::Slab<Chain>,
    pins: Pins,
    collections: Collections,
    undo: Box<undo::Undo>,
    staged_bytes: u64,
    /// An item removed by the last request, whose response may still refer to it.
    deferred_free: Option<ItemRef>,
    /// The change feed, while it is enabled.
    feed: Option<Box<changes::Feed>>,
    /// Evicted items, while evictions are tracked.
    evicted: Option<Box<evicted::Evicted>>,
    /// The snapshot that is being taken.
    saving: Option<Box<snapshot::Saving>>,
    /// What clients have written, while the shard both loads and serves.
    loading_filter: Option<Box<loading_filter::LoadingFilter>>,
    /// The records of this turn, on a node that logs its writes.
    journal: Option<Box<journal::Journal>>,
    /// Collections that wait for their deadline, until the log is replayed.
    overdue: Option<Box<replaying::Overdue>>,
    /// Keys that WATCH has found missing lately.
    missing_keys: Option<Box<missing_keys::WatchedMissingKeys>>,
    /// Whether a snapshot, the journal, the feed or those have to hear of removals.
    is_watched: bool,
    /// What functions write.
    scratch: Scratch,
    /// TTL of items that functions create.
    default_ttl: Option<Duration>,
    /// The page being emptied in the background.
    drain: Option<Drain>,
    /// How much of the memory is ready for a value that can wait.
    ready_bytes: usize,
    awaits_memory: bool,
    /// Items evicted and chunks emptied so far, and what long values count as; wraps.
    work: u32,
    /// Pages kept free for classes that have none, for the index and as headroom.
    reserve_pages: u32,
    page_cursor: u32,
    /// Most items; `u64::MAX` for as many as fit.
    items_max: u64,
    eviction: Eviction,
    /// See [`Eviction::evicts_any_key`].
    evicts_any_key: bool,
    compaction: Box<compaction::Compaction>,
    /// What is left to do since settings have changed.
    reconfiguration: Option<Box<Reconfiguration>>,
    /// The walk that checks a memory which another process has left.
    verifying: Option<warm_restart::Verifying>,
}

// A shard shares nothing with its core, so its ownership can move to another thread.
const _: () = {
    const fn is_send<T: Send>() {}
    is_send::<Shard>();
};

impl Shard {
    /// An empty shard for core `core` of `core_count`, which makes its CAS tokens differ from those
    /// of other cores. `hash_secret` is the one used for the hashes of requests.
    ///
    /// # Panics
    /// If the memory is outside [`MEMORY_BYTES_MIN`] to [`MEMORY_BYTES_MAX`]. An item size limit
    /// above half of the memory is treated as half of the memory.
    pub fn new(
        config: &ShardConfig,
        hash_secret: Rc<HashSecret>,
        core: u32,
        core_count: u32,
    ) -> Shard {
        let memory_bytes = config.memory_bytes;
        assert!(
            (MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX).contains(&memory_bytes),
            "a shard takes 1 MiB to 32 GiB of memory, not {memory_bytes} bytes"
        );
        assert!(core < core_count);
        let mut slab = Slab::new(memory_bytes);
        let first = slab.assign_to_index().expect("there are at least 16 pages");
        let class_count = slab.classes.len();
        let mut policy = Policy::new(config.eviction, class_count, hash_secret.seed(core.into()));
        let mut shard = Shard {
            has_work: false,
            index: Index::new(first, slab.page_bytes()),
            wheel: TtlWheel::new(),
            flush: Flush::new(),
            tombstones: None,
            tokens: Tokens::default(),
            counters: Counters::default(),
            class_counters: vec![ClassCounters::default(); class_count],
            collection_usage: UsageByType::default(),
            next_cas: core as u64 + 1,
            cas_step: core_count as u64,
            other_changes: 0,
            item_bytes_max: (config.item_bytes_max as u64).min(memory_bytes / 2) as u32,
            frequency_mask: policy.frequency_mask(),
            reads_until_learned: policy.reads_until_learned(),
            policy,
            guard: ItemRef(0),
            chains: ::slab::Slab::new(),
            pins: Pins::new(hash_secret.table_hasher()),
            collections: Collections::new(hash_secret.seed(COLLECTION_SEED)),
            hash_secret: Box::new(Rc::unwrap_or_clone(hash_secret)),
            undo: Box::default(),
            staged_bytes: 0,
            deferred_free: None,
            feed: None,
            evicted: None,
            saving: None,
            loading_filter: None,
            journal: None,
            overdue: None,
            missing_keys: None,
            is_watched: false,
            scratch: Scratch::default(),
            default_ttl: None,
            drain: None,
            ready_bytes: usize::MAX,
            awaits_memory: false,
            work: 0,
            reserve_pages: 0,
            page_cursor: 0,
            items_max: u64::MAX,
            eviction: config.eviction,
            evicts_any_key: config.eviction.evicts_any_key(),
            compaction: Box::default(),
            reconfiguration: None,
            verifying: None,
            slab,
        };
        shard.size_reserve();
        shard.set_change_count(0);
        shard
    }

    /// Gives items that functions create without a TTL this one. Other operations say themselves when
    /// their items expire.
    pub fn set_default_ttl(&mut self, ttl: Option<Duration>) {
        self.default_ttl = ttl;
    }

    /// Executes one operation at `now`, which never goes back.
    #[inline]
    pub fn execute(&mut self, request: &Request<'_>, now: Instant) -> Response<'_> {
        if self.has_work && self.prepare(request, now) {
            return self.execute_apart(request, now);
        }
        match &request.operation {
            Operation::Get(get) => self.get(request, get, now),
            Operation::Store(store) => self.store(request, store, now),
            Operation::Delete(delete) => self.delete(request, delete, now),
            Operation::Arithmetic(arithmetic) => self.arithmetic(request, arithmetic, now),
            Operation::Call(call) => self.call(request, call, now),
        }
    }

    /// Bits of an access time, in units of 8 ms, used by the eviction policy: idle times are
    /// coarser by that much.
    pub fn frequency_mask(&self) -> u32 {
        self.frequency_mask
    }

    /// The counters since startup or the last reset.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Sets all counters to zero. Gauges stay.
    pub fn reset_counters(&mut self) {
        let changes = self.change_count();
        self.counters = Counters::default();
        self.set_change_count(changes);
        self.class_counters.iter_mut().for_each(ClassCounters::reset);
    }

    /// Does the work that must precede `request`. True if it is left to [`Shard::execute_apart`].
    #[cold]
    #[inline(never)]
    fn prepare(&mut self, request: &Request<'_>, now: Instant) -> bool {
        self.end_change();
        self.run_deferred_free();
        if self.conceals(request) || self.is_unlogged(request) {
            return true;
        }
        self.record_request(request, now);
        // While changes are followed, each request may have some.
        self.has_work = self.feed.is_some()
            || self.loading_filter.is_some()
            || self.journal.is_some()
            || self.is_persistent();
        self.is_persistent()
            && matches!(request.operation, Operation::Store(_) | Operation::Delete(_))
    }

    /// Frees the item that the last response may have referred to.
    fn run_deferred_free(&mut self) {
        if let Some(item) = self.deferred_free.take() {
            let head = Head::read(self.slab.memory(), item);
            let chain = head.chain(self.slab.memory()).unwrap_or(item::NO_CHAIN);
            self.free_item(item, chain);
        }
    }

    /// The live item under the request's key. An expired one is removed; one of a past epoch or with a
    /// long key is left to [`Shard::resolve`], so that rare cases stay out of the common path.
    #[inline(always)]
    fn find(&mut self, request: &Request<'_>, now: Instant) -> Result<(Entry, Head), Absent> {
        let memory = self.slab.memory();
        let key = request.key;
        let mut head = Head::NONE;
        let found = self.index.find(
            memory,
            request.hash,
            #[inline(always)]
            |item| {
                head = Head::read(memory, item);
                head.has_short_key(memory, key)
            },
        );
        let Some((entry, _)) = found else {
            let is_long = key.len() > MEMCACHED_KEY_BYTES_MAX;
            return Err(if is_long { Absent::Unresolved } else { Absent::Missing });
        };
        if !self.flush.is_present(&head) || head.is_typed() {
            return Err(Absent::Unresolved);
        }
        if head.has(HAS_TTL) && self.deadline_of(&head).is_past(now) {
            return Err(self.retire(request.hash, entry, &{ head }, RemovalReason::Expired));
        }
        Ok((entry, head))
    }

    /// Finds a live item again after an allocation, which may have moved its entry.
    fn find_again(&self, hash: KeyHash, item: ItemRef) -> Entry {
        self.index.entry_of(self.slab.memory(), hash, item).expect("a guarded item stays indexed")
    }

    /// Like [`Shard::find`], but finds everything.
    #[inline(never)]
    fn find_settled(
        &mut self,
        request: &Request<'_>,
        now: Instant,
    ) -> Result<(Entry, Head), Absent> {
        match self.find(request, now) {
            Err(Absent::Unresolved) => self.resolve(request, now),
            found => found,
        }
    }

    /// The live item under the request's key, whatever its epoch and the length of its key. From now
    /// on it is in the current epoch.
    #[cold]
    #[inline(never)]
    fn resolve(&mut self, request: &Request<'_>, now: Instant) -> Result<(Entry, Head), Absent> {
        let found = self.find_any(request.key, request.hash);
        let (entry, head) = found.ok_or(Absent::Missing)?;
        if self.flush.is_flushed(&head, self.slab.memory()) {
            return Err(self.retire(request.hash, entry, &head, RemovalReason::Flushed));
        }
        self.migrate_epoch(&head);
        let head = Head::read(self.slab.memory(), head.item);
        if head.has(HAS_TTL) && self.deadline_of(&head).is_past(now) {
            return Err(self.retire(request.hash, entry, &head, RemovalReason::Expired));
        }
        Ok((entry, head))
    }

    #[cold]
    fn retire(
        &mut self,
        hash: KeyHash,
        entry: Entry,
        head: &Head,
        reason: RemovalReason,
    ) -> Absent {
        if reason == RemovalReason::Expired && self.has_tombstones() {
            // It hides older records until the wheel turns it into a tombstone.
            return Absent::Expired;
        }
        self.changing(|shard| {
            shard.index.remove(shard.slab.memory_mut(), hash, entry);
            shard.release(head, reason);
        });
        if reason == RemovalReason::Flushed { Absent::Flushed } else { Absent::Expired }
    }

    /// Removes an item that the response still refers to: the item leaves the index and the wheel,
    /// and the next request frees its memory. With replication a tombstone of the given version
    /// remains.
    #[cold]
    fn send_to_limbo(&mut self, hash: KeyHash, head: &Head, now: Instant) {
        self.bury(head, self.next_cas, now, now);
        let entry = self.find_again(hash, head.item);
        self.index.remove(self.slab.memory_mut(), hash, entry);
        self.detach(head, RemovalReason::Removed);
        if !(self.is_pinned(head.item) && self.pins.mark_dead(head.item)) {
            debug_assert!(self.deferred_free.is_none());
            self.deferred_free = Some(head.item);
            self.has_work = true;
        }
    }

    #[inline(always)]
    fn deadline_of(&self, head: &Head) -> Deadline {
        if head.has(HAS_TTL) {
            self.wheel.deadline(head.deadline_code(self.slab.memory()))
        } else {
            Deadline::NEVER
        }
    }

    fn take_cas(&mut self) -> u64 {
        let cas = self.next_cas;
        self.next_cas += self.cas_step;
        cas
    }

    /// The token requested by a client, or the next one. Clients cannot choose what orders
    /// replicas.
    fn cas_or_next(&mut self, asked: Option<u64>) -> u64 {
        match asked {
            Some(cas) if cas != 0 && !self.has_tombstones() => {
                self.count_changes(1);
                cas
            }
            _ => self.take_cas(),
        }
    }

    /// Like [`Shard::cas_or_next`] for an item created by a read or arithmetic: it may request 0.
    fn first_cas(&mut self, asked: Option<u64>) -> u64 {
        match asked {
            Some(0) if !self.has_tombstones() => 0,
            asked => self.cas_or_next(asked),
        }
    }

    /// Whether a value is within the size limit, and its key within a chunk. Decoders may be stricter.
    fn fits(&self, key_bytes: usize, value_bytes: u64) -> bool {
        value_bytes <= self.item_bytes_max.into()
            && (key_bytes <= MEMCACHED_KEY_BYTES_MAX || self.has_chunk_for(key_bytes))
    }

    /// Whether the longest header and a key of this length fit into a chunk. In a shard of less than
    /// 64 MiB the longest keys do not.
    fn has_chunk_for(&self, key_bytes: usize) -> bool {
        key_bytes + item::HEAD_BYTES_MAX <= self.slab.chunk_bytes_max()
    }

    #[inline(always)]
    fn value_of(&self, head: &Head) -> Value<'_> {
        self.value_at(head.value_offset(self.slab.memory()), head)
    }

    /// The value of an item that starts at `at`, unless it is chained.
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
    fn hit(&self, head: &Head, now: Instant) -> Hit<'_> {
        let key_bytes = head.key_bytes(self.slab.memory());
        self.hit_in(self.slab.class_of(head.item), key_bytes, head, now)
    }

    /// The same for an item of `class` with a key of `key_bytes`.
    #[inline(always)]
    fn hit_in(&self, class: u8, key_bytes: usize, head: &Head, now: Instant) -> Hit<'_> {
        let memory = self.slab.memory();
        let deadline = self.deadline_of(head);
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
            class: stats::class_number(class),
            item_bytes: (value_at - item::offset(head.item)) as u32 + value_bytes,
            value: self.value_at(value_at, head),
            value_bytes,
        }
    }
}

#[cfg(test)]
mod budget;
#[cfg(test)]
mod tests;
