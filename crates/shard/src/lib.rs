//! One core's key-value store: the index, slab memory, eviction, the TTL wheel, and the operations
//! on items.
//!
//! A [`Shard`] is a state machine without I/O: it takes requests and the time, and returns
//! responses. Its memory is one block divided into pages (`slab`). Items are found through the
//! `index`, which is stored in the same pages, so one limit covers both. The shards of a node share
//! that limit (`pool`). Nothing in this crate waits or locks. Each call does little work, and [`Shard::maintain`] does long work (expiring
//! items, emptying pages, reclaiming flushed items) in steps.
//!
//! A shard consists of parts with private fields. Each part takes the other parts that it needs as
//! arguments, and imports only the parts above it in this table:
//!
//! | Part | Owns |
//! | --- | --- |
//! | `items` | Slab memory, the index, the TTL wheel, flush epochs, pins and their accounting |
//! | `versions` | The CAS counter, tombstones and client-chosen CAS tokens |
//! | `observers` | The journal, the change feed, snapshots and other readers of old contents |
//! | `allocator` | The eviction policy, page drains, compaction and the limits |
//! | `collection`, `undo` | The state of collection commands and of open transactions |
//!
//! `keyspace` borrows the parts that a deletion affects. The commands are methods of the shard,
//! because they use all parts: `get`, `store`, `delete`, `arithmetic`, and `function` for key
//! commands, which are dispatched by name. `facade` forwards the calls that one part handles.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

mod commands;
pub mod counters;

mod allocator;
mod backing;
mod backlogs;
mod collection;
mod continuation;
mod facade;
mod items;
mod key_copy;
mod keyspace;
mod loading;
mod maintenance;
mod observers;
mod record;
mod removal;
mod replaying;
mod replica_reads;
pub mod stats;
mod undo;
mod versions;
mod warm_restart;

pub use allocator::compaction::Overdraft;
pub use allocator::pages::ReassignOutcome;
pub use allocator::staging::{StageRefusal, Staging};
pub use backing::ConditionNotice;
pub use collection::{AmendError, CollectionEffect};
pub use commands::all_or_nothing::WriteBound;
pub use continuation::Continuation;
pub use items::accounting::{Usage, UsageByType};
pub use items::sizes::SizedItem;
pub use key_copy::{KeyCopy, StrayReader};
pub use loading::LoadOutcome;
pub use observers::changes::{Cause, ShardChange};
pub use observers::evicted::EvictedItem;
pub use observers::snapshot::{SaveBacklog, SnapshotLost};
pub use record::PutRecordError;
pub use replaying::NotApplied;
pub use ringlane_collections::Thresholds;
pub use ringlane_memory::config::{Eviction, LfuConfig, ShardConfig};
pub use ringlane_memory::pool::PagePool;
pub use ringlane_memory::region::{PinToken, Region, RegionOwner, StagedValue};
pub use stats::{ClassStats, Gauges, ScanCursor};
pub use undo::UndoLog;
pub use versions::records::{LiveRecord, StoredRecord};
pub use versions::tombstone::TombstonePolicy;
pub use warm_restart::{
    DatabaseNotes, MEMORY_FORMAT, MemoryLoss, PersistentMemory, RecoveredItems, memory_layout,
};

use std::borrow::Borrow;
use std::time::Duration;

use allocator::Allocator;
use collection::Collections;
use collection::checkpoint::Checkpoints;
use collection::field_expiry::FieldExpiry;
use counters::Counters;
use items::Items;
use items::linking::RemovalReason;
use keyspace::keyspace;
use loading::loading_filter::LoadingFilter;
use observers::Observers;
use replaying::Overdue;
use ringlane_collections::Collection;
use ringlane_functions::Scratch;
use ringlane_memory::classes::page_bytes_for;
use ringlane_memory::index::Entry;
use ringlane_memory::item::{HAS_TTL, Head, PIECE_HEADER_BYTES, STALE, WON, item_at};
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::{KeyBuf, MEMCACHED_KEY_BYTES_MAX};
use ringlane_types::request::placeholder::Encounter;
use ringlane_types::request::{Body, ItemRef, Operation, Request, Response, Span};
use ringlane_types::time::Instant;
use undo::Undo;
use versions::Versions;
use warm_restart::verifying::Verifying;

/// Maximum memory of one shard: item positions are 32 bits in units of 8 bytes.
pub const MEMORY_BYTES_MAX: u64 = (32 << 30) - (1 << 20);
/// Minimum memory of one shard: 16 pages of 64 KiB.
pub const MEMORY_BYTES_MIN: u64 = 1 << 20;

/// The lowest limit of a shard created with `memory_bytes`, which determines its page size.
pub fn memory_limit_min(memory_bytes: u64) -> u64 {
    MEMORY_BYTES_MIN.max(4 * u64::from(page_bytes_for(memory_bytes)))
}

/// The pieces of one chained value.
#[derive(Default)]
struct Chain {
    spans: Vec<Span>,
    /// A large collection, used instead of `spans`.
    collection: Option<Box<Collection>>,
}

/// The chunk a piece of a chained value lies in.
fn piece_at(span: &Span) -> ItemRef {
    item_at(span.offset as usize - PIECE_HEADER_BYTES)
}

/// Why a lookup found nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Absent {
    Missing,
    Expired,
    Flushed,
    /// The item has a past epoch, a long key, a lease or maybe another type: [`Shard::resolve`]
    /// decides.
    Unresolved,
}

/// One core's items.
pub struct Shard {
    /// Work must precede the next request: an item to free, or a change to record.
    has_work: bool,
    items: Items,
    versions: Versions,
    observers: Observers,
    allocator: Allocator,
    counters: Counters,
    collections: Collections,
    expiry: FieldExpiry,
    undo: Box<Undo>,
    checkpoints: Checkpoints,
    /// Output buffers of key commands.
    scratch: Scratch,
    /// TTL of items that key commands create.
    default_ttl: Option<Duration>,
    /// The keys follow a leader's log, which may yet extend the TTL of one that has expired.
    is_replica: bool,
    /// Keys written by clients while the shard loads and serves at once.
    loading_filter: Option<Box<LoadingFilter>>,
    /// Collections whose deadlines are deferred until replay ends.
    overdue: Option<Box<Overdue>>,
    /// The overdue keys that were removed before the journal began.
    unlogged_removals: Vec<KeyBuf>,
    /// The background check of memory inherited from a previous process.
    verifying: Option<Verifying>,
    /// Exists from its first use.
    scratch_shard: Option<Box<Shard>>,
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
        hash_secret: impl Borrow<HashSecret>,
        core: u32,
        core_count: u32,
    ) -> Shard {
        let memory_bytes = config.memory_bytes;
        assert!(
            (MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX).contains(&memory_bytes),
            "a shard takes 1 MiB to 32 GiB of memory, not {memory_bytes} bytes"
        );
        assert!(core < core_count);
        let hash_secret: &HashSecret = hash_secret.borrow();
        let policy_seed = hash_secret.seed(core.into());
        let seed = hash_secret.member_seed();
        let mut items = Items::new(config, hash_secret.clone());
        let mut shard = Shard {
            has_work: false,
            allocator: Allocator::new(config.eviction, policy_seed, &mut items),
            items,
            versions: Versions::new(core, core_count),
            observers: Observers::default(),
            counters: Counters::default(),
            collections: Collections::new(seed),
            expiry: FieldExpiry::default(),
            undo: Box::default(),
            checkpoints: Checkpoints::default(),
            scratch: Scratch::default(),
            default_ttl: None,
            is_replica: false,
            loading_filter: None,
            overdue: None,
            unlogged_removals: Vec::new(),
            verifying: None,
            scratch_shard: None,
        };
        shard.allocator.size_reserve(&mut shard.items);
        shard.versions.set_change_count(0, &shard.counters);
        shard
    }

    /// Sets the TTL of items that key commands create without one. Other operations specify their
    /// own expiry.
    pub fn set_default_ttl(&mut self, ttl: Option<Duration>) {
        self.default_ttl = ttl;
    }

    /// Executes one operation at `now`, which never goes back unless [`Shard::hold_expiry`] allows it.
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

    /// The counters since startup or the last reset.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Sets all counters to zero. Gauges stay.
    pub fn reset_counters(&mut self) {
        if self.versions.buries_missing(&self.counters) {
            self.versions.bury_missing_keys();
        }
        let changes = self.versions.change_count(&self.counters);
        self.counters = Counters::default();
        self.versions.set_change_count(changes, &self.counters);
        self.items.reset_class_counters();
    }

    /// Does the work that must precede `request`. True if it is left to [`Shard::execute_apart`].
    #[cold]
    #[inline(never)]
    fn prepare(&mut self, request: &Request<'_>, now: Instant) -> bool {
        self.items.end_change();
        self.items.run_deferred_free(&mut self.observers);
        if self.observers.is_saving() {
            self.observers.save_before_request(request, now, &mut self.items, &self.versions);
        }
        let is_backed = self.observers.dirty.is_some() && self.diverts(request);
        if is_backed
            || self.conceals(request)
            || self.is_replica && request.operation.is_read()
            || self.observers.is_unlogged(request)
        {
            return true;
        }
        self.observers.record_request(request, now, &mut self.items, &self.versions);
        // While changes are tracked, every request needs this step.
        self.has_work = self.observers.is_followed()
            || self.loading_filter.is_some()
            || self.observers.has_journal()
            || self.observers.dirty.is_some()
            || self.observers.is_saving()
            || self.items.is_persistent();
        self.items.is_persistent()
            && matches!(request.operation, Operation::Store(_) | Operation::Delete(_))
    }

    /// The live item under the request's key. An expired one is removed; one of a past epoch or with a
    /// long key is left to [`Shard::resolve`], so that rare cases stay out of the common path.
    #[inline(always)]
    pub(crate) fn find(
        &mut self,
        request: &Request<'_>,
        now: Instant,
    ) -> Result<(Entry, Head), Absent> {
        let memory = self.items.memory();
        let key = request.key;
        let mut head = Head::NONE;
        let found = self.items.index().find(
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
        if !self.items.flush().is_present(&head) || head.needs_second_look() {
            return Err(Absent::Unresolved);
        }
        if head.has(HAS_TTL) && self.items.coded_deadline_of(&head).is_past(now) {
            // A distant deadline may be later than its code.
            return Err(match self.items.near_deadline_of(&head) {
                Some(_) => self.retire(request.hash, entry, &{ head }, RemovalReason::Expired),
                None => Absent::Unresolved,
            });
        }
        Ok((entry, head))
    }

    /// Like [`Shard::find`], but also resolves the rare cases.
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
    /// on it is in the current epoch. Every command's lookup of a placeholder ends here.
    #[cold]
    #[inline(never)]
    fn resolve(&mut self, request: &Request<'_>, now: Instant) -> Result<(Entry, Head), Absent> {
        let found = self.items.find_any(request.key, request.hash);
        let (entry, head) = found.ok_or(Absent::Missing)?;
        if self.items.is_flushed(&head) {
            return Err(self.retire(request.hash, entry, &head, RemovalReason::Flushed));
        }
        self.items.migrate_epoch(&head);
        let head = Head::read(self.items.memory(), head.item);
        if head.has(HAS_TTL) && self.items.deadline_of(&head).is_past(now) {
            return Err(self.retire(request.hash, entry, &head, RemovalReason::Expired));
        }
        if head.has(STALE | WON) {
            match self.encounter(request, &head) {
                Encounter::Finds => return Ok((entry, head)),
                Encounter::Misses => {}
                Encounter::Revokes => self.changing(|shard| {
                    keyspace!(shard).remove_or_bury(request, Some((entry, head)), now);
                    shard.versions.count_changes(1);
                }),
            }
            return Err(Absent::Missing);
        }
        Ok((entry, head))
    }

    /// What a request makes of an item that may be a placeholder or a followed row.
    #[inline(never)]
    fn encounter(&self, request: &Request<'_>, head: &Head) -> Encounter {
        let memory = self.items.memory();
        if head.is_placeholder(memory) {
            request.operation.encounter(head.version)
        } else if !head.is_followed_row(memory)
            || self.backing_mode(request.key, request.hash).is_some()
        {
            Encounter::Finds
        } else if request.operation.may_change() {
            Encounter::Revokes
        } else {
            Encounter::Misses
        }
    }

    #[cold]
    fn retire(
        &mut self,
        hash: KeyHash,
        entry: Entry,
        head: &Head,
        reason: RemovalReason,
    ) -> Absent {
        if reason == RemovalReason::Expired && self.versions.has_tombstones() {
            // The item hides older records until the wheel turns it into a tombstone.
            return Absent::Expired;
        }
        if reason == RemovalReason::Expired {
            self.items.count_expired(head, &mut self.counters);
        }
        self.changing(|shard| {
            shard.items.remove_entry(hash, entry);
            shard.items.release(head, reason, &mut shard.observers);
        });
        if reason == RemovalReason::Flushed { Absent::Flushed } else { Absent::Expired }
    }

    /// Removes an item that the response still refers to: the item leaves the index and the wheel,
    /// and the next request frees its memory. With replication a tombstone of the given version
    /// remains.
    #[cold]
    fn send_to_limbo(&mut self, hash: KeyHash, head: &Head, now: Instant) {
        self.versions.bury(
            head,
            self.versions.next_version(),
            now,
            now,
            &mut self.items,
            &mut self.counters,
        );
        let entry = self.items.find_again(hash, head.item);
        self.items.remove_entry(hash, entry);
        self.items.withdraw(head, RemovalReason::Removed, &mut self.observers);
        self.has_work |= self.items.defer_free(head.item);
    }

    /// Returns the response to a request that [`Shard::prepare`] has stopped.
    #[cold]
    #[inline(never)]
    fn turn_away(&mut self, request: &Request<'_>, now: Instant) -> Response<'_> {
        if self.is_replica && request.operation.is_read() {
            return self.read_replica(request, now);
        } else if !self.observers.is_unlogged(request) {
            return self.miss_concealed(request, now);
        }
        if let Operation::Store(store) = request.operation
            && let Body::Staged(staged) = store.value
        {
            self.items.discard(staged, &mut self.observers);
        }
        Response::Unlogged
    }

    /// Runs `change` as a change, or as part of the current one.
    #[inline]
    pub(crate) fn changing<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let begins = self.items.enter_change();
        let outcome = change(self);
        self.items.leave_change(begins);
        outcome
    }

    /// Executes a store or a deletion as one change. Other operations begin and end their own
    /// changes, and reach this function only for a backed key or to be turned away.
    #[cold]
    #[inline(never)]
    fn execute_apart(&mut self, request: &Request<'_>, now: Instant) -> Response<'_> {
        if let Some(mode) = self.observers.dirty.as_mut().and_then(|queue| queue.diverted.take())
            && !self.observers.is_unlogged(request)
        {
            return self.execute_backed(request, mode, now);
        }
        match &request.operation {
            _ if self.observers.is_unlogged(request) => self.turn_away(request, now),
            Operation::Store(store) => self.changing(|shard| shard.store(request, store, now)),
            Operation::Delete(delete) => self.changing(|shard| shard.delete(request, delete, now)),
            _ => self.turn_away(request, now),
        }
    }
}

#[cfg(test)]
mod budget;
#[cfg(test)]
mod tests;
