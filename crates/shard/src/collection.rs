//! Stores lists, sets, hashes, sorted sets and streams in the shard.
//!
//! The commands themselves are in `ringlane_collections`. A small (*packed*) collection is the
//! value of its item. A large collection is stored in blocks, each in its own chunk. These chunks
//! count as pieces of the item's value, so they are evicted, expire and move with the item. Items
//! of any type other than string carry a mark that keeps them off the fast path of string lookups;
//! see [`Head::is_typed`].

use std::cell::Cell;
use std::collections::HashSet;

use super::item::{self, HAS_TTL, Head, NO_CHAIN, Shape};
use super::removal::RemovalReason;
use super::{Chain, Entry, PIECE_HEADER_BYTES, Shard};
use ringlane_collections::fault_of_count;
use ringlane_collections::{Collection, CollectionContext, Pace, Thresholds, run, timed_call};
use ringlane_types::ValueType;
use ringlane_types::call::{Call, KeyCommand};
use ringlane_types::command::Access;
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::KeyBuf;
use ringlane_types::program::EventOverride;
use ringlane_types::request::{ItemRef, NEEDS_SLICES, Request, Response};
use ringlane_types::time::{Deadline, Instant};

mod backlog;
mod block_undo;
mod checkpoint;
mod chunks;
mod continuation;
mod copying;
mod field_expiry;
mod hits;
mod moving;
mod ready_keys;
mod replicas;
mod reply_cursor;

use chunks::Chunks;
pub use continuation::Continuation;
use field_expiry::FieldExpiry;
use replicas::Replication;
pub use replicas::{AmendError, CollectionEffect};
use reply_cursor::Readings;

/// Blocks of a collection that are freed at once with it; more are freed in slices.
const FREED_AT_ONCE: usize = 32;
/// An item with more blocks than this stays in place while other items move, because every block
/// would have to be updated.
const MOVED_BLOCKS_MAX: usize = 256;
/// Reply bytes that count as the same work as moving one item.
const REPLY_BYTES_PER_WORK: usize = 128;
/// The same of blocks that are read.
const READ_BYTES_PER_WORK: usize = 2 << 10;
/// Bytes by which a reply may exceed the largest item, so that any block of short elements fits.
const REPLY_EXCESS_BYTES: usize = 64 << 10;

/// Reply space that a long command requests at first. If the reply needs more, the command is
/// executed again.
const FIRST_REPLY_BYTES: u32 = 32 << 10;

/// What the shard keeps for collections.
pub(super) struct Collections {
    /// The packed one that a command works on.
    packed: Option<Box<Collection>>,
    /// Those that were removed, with the chunk of their item: not all of their blocks are free yet.
    removed: Vec<(ItemRef, Box<Collection>)>,
    /// By which elements are hashed.
    seed: u64,
    /// Reads are steps of a command on several keys, and count as neither hits nor misses.
    hides_reads: bool,
    /// Commands so far.
    commands: u64,
    /// Bytes of the blocks that a command has read.
    read_bytes: Cell<usize>,
    /// Keys for whose next element clients wait.
    awaited: HashSet<KeyHash>,
    /// Those of them that have got some.
    filled: Vec<KeyBuf>,
    /// A command is at work: blocks cannot be taken from it.
    pub(super) is_working: bool,
    /// The continuation of which the next request executes a slice.
    lent: Option<Continuation>,
    /// Whether other long ones come back undone.
    puts_off_long: bool,
    pub(super) replication: Replication,
    thresholds: Thresholds,
    pub(super) expiry: FieldExpiry,
    readings: Readings,
    pub(super) backlogs: backlog::Backlogs,
    pub(super) block_undo: block_undo::BlockUndo,
    /// See [`Shard::raise_reply_limit`].
    reply_bytes_max: usize,
}

/// A collection on its way into an item.
enum Stored<'v> {
    Packed(&'v [u8]),
    /// The number of its chain, and its bytes.
    Large(u32, usize),
}

/// How well a chunk must suit a packed collection.
#[derive(PartialEq)]
enum Fit {
    /// At least half of it is used.
    Snug,
    /// It is large enough: removing elements must not fail for lack of a smaller one.
    Any,
}

impl Collections {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            packed: None,
            removed: Vec::new(),
            seed,
            hides_reads: false,
            commands: 0,
            read_bytes: Cell::new(0),
            awaited: HashSet::new(),
            filled: Vec::new(),
            is_working: false,
            lent: None,
            puts_off_long: false,
            replication: Replication::default(),
            thresholds: Thresholds::default(),
            expiry: FieldExpiry::default(),
            readings: Readings::default(),
            backlogs: Default::default(),
            block_undo: Default::default(),
            reply_bytes_max: 0,
        }
    }

    /// All chunks of removed ones.
    pub(super) fn removed_chunks(&self) -> impl Iterator<Item = ItemRef> {
        self.removed.iter().flat_map(|(item, collection)| {
            collection.blocks().map(|block| ItemRef(block.0)).chain([*item])
        })
    }
}

impl Shard {
    /// The kind of an item's value.
    #[inline]
    pub(super) fn type_of(&self, head: &Head) -> ValueType {
        head.value_type(self.slab.memory())
    }

    /// Runs a function on a collection.
    #[inline(never)]
    pub(super) fn call_collection(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        now: Instant,
    ) -> Response<'_> {
        // It may be refused before it runs.
        self.collections.replication.record_call(false, false);
        let is_lent = self.collections.lent.is_some();
        let mut long = self.collections.lent.take().unwrap_or_default();
        if long.has_changed {
            self.journal_whole();
        }
        let reads = call.function.access() == Access::Read;
        // Allocate first, since that may evict the item.
        if !reads && !self.make_index_space(request.hash, now) && !self.reuses_entry(request) {
            return Response::OutOfMemory;
        }
        let (call, time) = &timed_call(call, now);
        let (found, value_type) = match self.find_for(request, (call, &long), (*time, now)) {
            Ok(found) => found,
            Err(refusal) => return refusal,
        };
        let mut collection = self.take_collection(found.map(|(_, head)| head), value_type);
        if !is_lent && call.reply_limit.is_limited() {
            self.choose_pace(call, &collection, &mut long);
        }
        long.begin_slice(found.is_some(), *time, &mut self.scratch.reply);
        let head = found.map(|(_, head)| head);
        if !long.has_changed {
            long.before = head.map(|head| head.version);
        }
        let has_changed = self.run_slice(call, head, &mut collection, &mut long, now);
        let mut has_elements = collection.count() > 0;
        let is_kept = self.return_collection(request, found, collection, has_changed, now);
        self.collections.expiry.timed_call.clear();
        if long.is_timed && (has_changed || long.has_changed) && !long.progress.is_paused() {
            has_elements = self.end_timed_call(request, (call, &long), now);
        }
        if let (Some(rest), Some(head)) = (long.progress.rest.take(), &head) {
            self.count_read(call, true);
            return self.begin_reading(head, rest, now);
        }
        // Clients have heard of an earlier slice.
        let reported = if long.has_changed && has_elements {
            EventOverride::Not
        } else {
            long.progress.reported
        };
        if reported != EventOverride::AsUsual {
            self.notify_request(reported);
        }
        self.drain_inline(now);
        self.end_change();
        if !is_kept {
            return Response::OutOfMemory;
        }
        long.end_slice(has_elements, has_changed, &mut self.scratch.reply);
        self.collections.replication.record_call(long.has_changed, long.before.is_none());
        // What the journal waits for during a read is the outcome of an earlier write.
        if self.journal.is_some() && !reads {
            self.journal_slice(request, call, &long);
        }
        let reply = &self.scratch.reply;
        let value_bytes = if long.progress.is_paused() {
            self.collections.lent = is_lent.then_some(long);
            FIRST_REPLY_BYTES | NEEDS_SLICES
        } else if !long.has_changed && reply.len() > call.reply_limit.0 as usize {
            reply.len() as u32
        } else {
            self.count_read(call, head.is_some());
            return Response::Data(EncodedResp(&self.scratch.reply));
        };
        Response::ReplyTooLarge { value_bytes, request: &[] }
    }

    /// The item that a command works on at `time`, if there is one, and its type.
    #[inline]
    fn find_for(
        &mut self,
        request: &Request<'_>,
        (call, long): (&Call<'_>, &Continuation),
        (time, now): (Instant, Instant),
    ) -> Result<(Option<(Entry, Head)>, ValueType), Response<'static>> {
        let (found, wanted) = (self.find_collection(request, now), call.function.value_type());
        match found.map(|(_, head)| (self.type_of(&head), head)) {
            Some((any, _)) if call.function == KeyCommand::Dump => Ok((found, any)),
            Some((other, _)) if other != wanted => Err(match fault_of_count(call) {
                Some(fault) => Response::Data(EncodedResp(fault)),
                None => Response::WrongType,
            }),
            Some((ValueType::Hash, head))
                if call.function.access() != Access::Read && !long.progress.is_paused() =>
            {
                self.check_time(&head, call, time)?;
                Ok((self.unless_expired(request, found, (time, now)), wanted))
            }
            _ => Ok((found, wanted)),
        }
    }

    /// Runs a command, or a slice of it, on the collection of the item `head`. Returns whether that has changed.
    fn run_slice(
        &mut self,
        call: &Call<'_>,
        head: Option<Head>,
        collection: &mut Collection,
        long: &mut Continuation,
        now: Instant,
    ) -> bool {
        if let Some(head) = &head {
            if call.function != KeyCommand::HSweep {
                self.use_item(head, now);
            }
            self.guard(head);
        }
        long.is_timed |= collection.is_timed() || call.function.sets_deadlines_of_fields();
        self.collections.commands += 1;
        self.collections.is_working = true;
        let context = self.collection_context(long.pace, long.time);
        let context = CollectionContext { sends_parts: long.sends_parts, ..context };
        let mut reply = std::mem::take(&mut self.scratch.reply);
        let mut chunks =
            Chunks { shard: self, owner: head.map_or(ItemRef(0), |head| head.item), now };
        let has_changed =
            run(call, collection, &mut chunks, &context, &mut reply, &mut long.progress);
        self.collections.is_working = false;
        if let Some(head) = &head {
            self.unguard(head);
        }
        let read = self.collections.read_bytes.take() / READ_BYTES_PER_WORK;
        self.work = self.work.wrapping_add((read + reply.len() / REPLY_BYTES_PER_WORK) as u32);
        self.scratch.reply = reply;
        has_changed
    }

    /// What the present command may use besides its collection.
    #[inline]
    fn collection_context(&self, pace: Pace, now: Instant) -> CollectionContext {
        CollectionContext {
            seed: self.collections.seed,
            random: self.collections.seed
                ^ self.collections.commands.rotate_left(32)
                ^ self.next_cas,
            element_bytes_max: (self.slab.chunk_bytes_max() - PIECE_HEADER_BYTES)
                .min(self.item_bytes_max as usize)
                .saturating_sub(16),
            reply_bytes_max: (self.item_bytes_max as usize + REPLY_EXCESS_BYTES)
                .max(self.collections.reply_bytes_max),
            pace,
            is_bounded: self.has_tombstones()
                && pace == Pace::Whole
                && self.collections.replication.replayed.is_empty(),
            sends_parts: false,
            now,
            thresholds: self.collections.thresholds,
        }
    }

    /// Records whether any client is blocked waiting for elements of a key.
    pub fn await_elements(&mut self, hash: KeyHash, is_awaited: bool) {
        let awaited = &mut self.collections.awaited;
        if is_awaited {
            awaited.insert(hash);
        } else {
            awaited.remove(&hash);
        }
    }

    /// Records that no client is blocked on any key.
    pub fn await_no_elements(&mut self) {
        self.collections.awaited.clear();
    }

    /// Takes a key that has blocked clients and has since received elements. The caller must
    /// register the key again to keep waiting.
    #[inline]
    pub fn take_filled(&mut self) -> Option<KeyBuf> {
        self.collections.filled.pop()
    }

    /// The live item under the request's key. Most are found at once, whatever their type.
    fn find_collection(&mut self, request: &Request<'_>, now: Instant) -> Option<(Entry, Head)> {
        let (entry, head) = self.find_any(request.key, request.hash)?;
        let expires = head.has(HAS_TTL) && self.deadline_of(&head).is_past(now);
        if self.flush.is_present(&head) && !expires {
            return Some((entry, head));
        }
        self.find_settled(request, now).ok()
    }

    /// Whether the request's key has a live collection.
    pub(super) fn has_collection(&mut self, request: &Request<'_>, now: Instant) -> bool {
        let found = self.find_collection(request, now);
        found.is_some_and(|(_, head)| self.type_of(&head) != ValueType::String)
    }

    /// The collection of an item, or an empty one.
    fn take_collection(&mut self, head: Option<Head>, value_type: ValueType) -> Box<Collection> {
        let chain = head.and_then(|head| head.chain(self.slab.memory()));
        if let Some(chain) = chain {
            return self.chains[chain as usize].collection.take().expect("one of this type");
        }
        let mut collection =
            self.collections.packed.take().unwrap_or_else(|| Box::new(Collection::new(value_type)));
        let memory = self.slab.memory();
        let packed = head.map_or(&[][..], |head| {
            &memory[head.value_offset(memory)..][..head.value_bytes(memory)]
        });
        collection.load(value_type, packed);
        collection
    }

    /// Stores a collection again after a command. False if there is no memory for it: then what was there before
    /// is still there.
    fn return_collection(
        &mut self,
        request: &Request<'_>,
        found: Option<(Entry, Head)>,
        mut collection: Box<Collection>,
        has_changed: bool,
        now: Instant,
    ) -> bool {
        if has_changed && collection.count() > 0 {
            self.record_filled(request);
        }
        if has_changed && collection.is_timed() {
            self.record_deadlines(request.hash, &collection, now);
        }
        self.count_changes((has_changed && collection.count() == 0).into());
        let head = found.map(|(_, head)| head);
        let chain = head.and_then(|head| head.chain(self.slab.memory()));
        if let Some(chain) = chain {
            let (count, bytes) = (collection.count(), collection.bytes());
            self.chains[chain as usize].collection = Some(collection);
            let head = head.expect("it has a chain");
            if count == 0 {
                let entry = self.find_again(request.hash, head.item);
                self.remove_or_bury(request, Some((entry, head)), now);
            } else if has_changed {
                self.record_length(&head, bytes);
            }
            return true;
        }
        if !has_changed {
            self.give_up(collection);
            return true;
        }
        if collection.count() == 0 {
            if let Some(head) = head {
                let entry = self.find_again(request.hash, head.item);
                self.remove_or_bury(request, Some((entry, head)), now);
            }
            self.give_up(collection);
            return true;
        }
        let value_type = collection.value_type();
        if let Some(packed) = collection.packed() {
            let stored = (value_type, Stored::Packed(packed));
            let is_kept = head.is_some_and(|head| self.overwrite_packed(&head, packed, Fit::Snug))
                || self.place_collection(request, head, stored, now).is_some()
                || head.is_some_and(|head| self.overwrite_packed(&head, packed, Fit::Any));
            self.give_up(collection);
            return is_kept;
        }
        let bytes = collection.bytes();
        let chain = Chain { spans: Vec::new(), collection: Some(collection) };
        let chain = self.chains.insert(chain) as u32;
        match self.place_collection(request, head, (value_type, Stored::Large(chain, bytes)), now) {
            Some(item) => {
                self.adopt_pieces(chain, item);
                true
            }
            None => {
                let chain = self.chains.remove(chain as usize);
                self.give_up(chain.collection.expect("it was just put there"));
                false
            }
        }
    }

    /// Ends a collection that belongs to no item. A packed one serves the next command; a command that has
    /// failed may have left it with blocks.
    fn give_up(&mut self, mut collection: Box<Collection>) {
        if collection.is_packed() {
            self.collections.packed = Some(collection);
            return;
        }
        while let Some(block) = collection.take_block() {
            self.slab.free(ItemRef(block.0));
        }
    }

    /// Notes how long a large collection has become.
    fn record_length(&mut self, head: &Head, bytes: usize) {
        let (before, bytes) = (head.value_bytes(self.slab.memory()), bytes.min(u32::MAX as usize));
        let version = self.take_cas();
        let class = &mut self.class_counters[self.slab.class_of(head.item) as usize];
        class.item_bytes = class.item_bytes + bytes as u64 - before as u64;
        self.count_collection(head.item, 0, bytes as i64 - before as i64);
        let memory = self.slab.memory_mut();
        item::set_large_bytes(memory, head, bytes as u32);
        item::set_version(memory, head.item, version);
    }

    /// Writes a packed collection over the one that was there, if its chunk suits it.
    fn overwrite_packed(&mut self, head: &Head, packed: &[u8], fit: Fit) -> bool {
        let memory = self.slab.memory();
        let shape = Shape { value_bytes: packed.len(), ..head.shape(memory) };
        let capacity = self.slab.chunk_bytes_of(head.item);
        if shape.chunk_bytes() > capacity
            || (fit == Fit::Snug && 2 * shape.chunk_bytes() < capacity)
        {
            return false;
        }
        let (at, before) = (head.value_offset(memory), head.value_bytes(memory));
        let version = self.take_cas();
        let class = &mut self.class_counters[self.slab.class_of(head.item) as usize];
        class.item_bytes = class.item_bytes + packed.len() as u64 - before as u64;
        self.count_collection(head.item, 0, packed.len() as i64 - before as i64);
        let memory = self.slab.memory_mut();
        memory[at..at + packed.len()].copy_from_slice(packed);
        item::set_value_bytes(memory, head.item, packed.len());
        item::set_version(memory, head.item, version);
        true
    }

    /// Stores a collection as a new item in the place of `old`. `None` without memory: then nothing has changed.
    fn place_collection(
        &mut self,
        request: &Request<'_>,
        old: Option<Head>,
        (value_type, stored): (ValueType, Stored<'_>),
        now: Instant,
    ) -> Option<ItemRef> {
        let expires = match &old {
            Some(old) => !self.deadline_of(old).is_never(),
            None => self.default_ttl.is_some(),
        };
        let (value_bytes, chain) = match stored {
            Stored::Packed(packed) => (packed.len(), NO_CHAIN),
            Stored::Large(chain, bytes) => (bytes.min(u32::MAX as usize), chain),
        };
        let chained = chain != NO_CHAIN;
        let needs_ttl = chained || expires || !self.evicts_any_key;
        let extensions = item::EXTENDED | if needs_ttl { HAS_TTL } else { 0 };
        let shape = Shape { key_bytes: request.key.len(), value_bytes, extensions, chained };
        if let Some(old) = &old {
            self.guard(old);
        }
        let capacity = self.allocate_chunk(self.slab.class_for(shape.chunk_bytes()), now);
        if let Some(old) = &old {
            self.unguard(old);
        }
        let item = capacity?;
        let deadline =
            self.write_collection(request, item, (value_type, &shape, chain), old.as_ref(), now);
        if let Stored::Packed(packed) = stored {
            let at = item::offset(item) + shape.key_offset() + request.key.len();
            self.slab.memory_mut()[at..at + packed.len()].copy_from_slice(packed);
        }
        if let Some(old) = old {
            self.inherit_frequency(item, &old, now);
            let entry = self.find_again(request.hash, old.item);
            self.index.remove(self.slab.memory_mut(), request.hash, entry);
            self.release(&old, RemovalReason::Removed);
        } else if self.has_tombstones() {
            // A tombstone, or an item that has expired.
            self.drop_record(request.key, request.hash);
        }
        self.link(request, item, &shape, deadline);
        Some(item)
    }

    /// Writes the head and the key of a collection's item. Returns its deadline: that of `old`, or of a new one.
    fn write_collection(
        &mut self,
        request: &Request<'_>,
        item: ItemRef,
        (value_type, shape, chain): (ValueType, &Shape, u32),
        old: Option<&Head>,
        now: Instant,
    ) -> Deadline {
        let deadline = match (old, self.default_ttl) {
            (Some(old), _) => self.deadline_of(old),
            (None, Some(ttl)) => self.rounded_deadline(Deadline::at(now.after(ttl)), self.next_cas),
            (None, None) => Deadline::NEVER,
        };
        let accessed = self.access_time_new(item, request.hash, now);
        let code = if shape.has(HAS_TTL) { self.wheel.code(deadline, now) } else { 0 };
        let (version, epoch) = (self.take_cas(), self.flush.epoch);
        let memory = self.slab.memory_mut();
        let (key_len, marks) = (shape.key_len(), item::BINARY_KEY | item::FETCHED);
        shape.write(memory, item, version, accessed, key_len, marks, epoch, 0, code, chain);
        let at = item::offset(item) + shape.key_offset();
        memory[at..at + request.key.len()].copy_from_slice(request.key);
        item::write_typed(memory, at, request.full_key(), value_type);
        deadline
    }

    /// Frees an item with a large collection, in slices if it has many blocks.
    #[cold]
    pub(super) fn free_collection(&mut self, item: ItemRef, collection: Box<Collection>) {
        let is_large = collection.block_count() > FREED_AT_ONCE;
        if is_large {
            // Its blocks must not belong to an item that could be evicted.
            item::write_piece(self.slab.memory_mut(), item, ItemRef(0));
        }
        self.collections.removed.push((item, collection));
        self.free_removed(&mut (FREED_AT_ONCE as u32 + 1));
    }

    /// Frees blocks of removed collections, at most `budget`. False if there are none.
    pub(super) fn free_removed(&mut self, budget: &mut u32) -> bool {
        let mut any = false;
        while *budget > 0
            && let Some((item, collection)) = self.collections.removed.last_mut()
        {
            (*budget, any) = (*budget - 1, true);
            self.work = self.work.wrapping_add(1);
            match collection.take_block() {
                Some(block) => drop(self.slab.free(ItemRef(block.0))),
                None => {
                    let item = *item;
                    self.collections.removed.pop();
                    self.slab.free(item);
                }
            }
        }
        any
    }

    /// Whether an item has so many blocks that it stays where it is.
    pub(super) fn has_many_blocks(&self, head: &Head) -> bool {
        self.large_collection(head)
            .is_some_and(|collection| collection.block_count() > MOVED_BLOCKS_MAX)
    }

    /// Whether removed collections have blocks left.
    pub(super) fn has_removed(&self) -> bool {
        !self.collections.removed.is_empty()
    }
}

#[cfg(test)]
mod tests;
