//! Stores lists, sets, hashes, sorted sets and streams in the shard.
//!
//! The commands themselves are in `ringlane_collections`. A small (*packed*) collection is the
//! value of its item. A large collection is stored in blocks, each in its own chunk. These chunks
//! count as pieces of the item's value, so they are evicted, expire and move with the item. Items
//! of any type other than string carry a mark that keeps them off the fast path of string lookups;
//! see [`Head::is_typed`].

use std::cell::Cell;
use std::collections::{HashMap, HashSet};

use crate::continuation::Continuation;
use crate::items::Items;
use crate::keyspace::keyspace;
use crate::observers::journal::repeatable;
use crate::observers::reply_cursor::REPLY_BYTES_PER_WORK;
use crate::versions::Versions;
use crate::{Chain, Overdraft, Shard};
use chunks::chunks;
use replicas::Replication;
use ringlane_collections::{
    Collection, CollectionContext, Pace, Thresholds, fault_of_count, run, timed_call,
};
use ringlane_memory::index::Entry;
use ringlane_memory::item::{self, HAS_TTL, Head, NO_CHAIN, Shape};
use ringlane_types::ValueType;
use ringlane_types::call::{Call, KeyCommand};
use ringlane_types::command::Access;
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::KeyBuf;
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::EventOverride;
use ringlane_types::request::{ItemRef, NEEDS_SLICES, Request, Response};
use ringlane_types::time::{Deadline, Instant};

mod backlog;
pub(crate) mod checkpoint;
mod chunks;
mod copying;
pub(crate) mod field_expiry;
mod gathered;
mod group_changes;
mod hits;
mod moving;
pub(crate) mod ready_keys;
mod replicas;
mod settings;
mod shrinking;

pub use replicas::{AmendError, CollectionEffect};

/// Bytes of blocks read per unit of work.
const READ_BYTES_PER_WORK: usize = 2 << 10;
/// Bytes by which a reply may exceed the largest item, so that any block of short elements fits.
const REPLY_EXCESS_BYTES: usize = 64 << 10;

/// Reply space that a long command requests at first. If the reply needs more, the command is
/// executed again.
const FIRST_REPLY_BYTES: u32 = 32 << 10;

/// The shard's state for collections.
#[derive(Default)]
pub(super) struct Collections {
    /// Reusable buffer for a packed collection.
    packed: Option<Box<Collection>>,
    /// Seed for hashing elements.
    seed: u64,
    /// See [`Shard::scan_tag`].
    pub(super) scan_tag: u16,
    /// Reads are steps of a command on several keys, and count as neither hits nor misses.
    hides_reads: bool,
    /// Commands so far.
    commands: u64,
    /// Bytes of the blocks that a command has read.
    read_bytes: Cell<usize>,
    /// The buffer for the element that is being written.
    element: Cell<Vec<u8>>,
    /// Keys on which clients are blocked.
    awaited: HashSet<KeyHash>,
    /// The keys whose elements a blocked client is about to take.
    promised: HashMap<KeyHash, ready_keys::Promise>,
    fill_count: u64,
    /// The keys for which a command has yielded to a blocked client.
    contested: HashMap<KeyHash, ready_keys::Contest>,
    /// Awaited keys that received elements.
    filled: Vec<KeyBuf>,

    /// The continuation that the next request resumes.
    lent: Option<Continuation>,
    group_changes: group_changes::GroupChanges,
    /// Whether other long commands are deferred.
    puts_off_long: bool,
    replication: Replication,
    thresholds: Thresholds,

    /// See [`Shard::raise_reply_limit`].
    reply_bytes_max: usize,
}

/// A collection to be stored in an item.
enum Stored<'v> {
    Packed(&'v [u8]),
    /// The chain number and the size in bytes.
    Large(u32, usize),
}

/// How well a chunk must suit a packed collection.
#[derive(PartialEq)]
enum Fit {
    /// At least half of the chunk is used.
    Snug,
    /// The chunk is large enough: removing elements must not fail for lack of a smaller one.
    Any,
}

impl Collections {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }
}

impl Collections {
    /// The collection of an item, or an empty one.
    #[inline(always)]
    fn take_collection(
        &mut self,
        head: Option<Head>,
        value_type: ValueType,
        items: &mut Items,
    ) -> Box<Collection> {
        let chain = head.and_then(|head| head.chain(items.memory()));
        if let Some(chain) = chain {
            return items.chain_mut(chain).collection.take().expect("one of this type");
        }
        let mut collection =
            self.packed.take().unwrap_or_else(|| Box::new(Collection::new(value_type)));
        let memory = items.memory();
        let packed = head.map_or(&[][..], |head| head.unchained_value(memory));
        collection.load(value_type, packed);
        collection
    }

    /// Disposes of a collection that has no item. A packed one is reused by the next command; a
    /// failed command may have left blocks to free.
    fn give_up(&mut self, mut collection: Box<Collection>, items: &mut Items) {
        if collection.is_packed() {
            self.packed = Some(collection);
            return;
        }
        while let Some(block) = collection.take_block() {
            items.slab_mut().free_block(block);
        }
    }
}

/// Whether a command's reply says that memory has run out.
#[inline]
pub(crate) fn is_out_of_memory(reply: &[u8]) -> bool {
    reply.starts_with(b"-OOM")
}

impl Shard {
    /// Runs a function on a collection.
    #[inline(never)]
    pub(super) fn call_collection(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        now: Instant,
    ) -> Response<'_> {
        // The command may be refused before it runs.
        self.collections.replication.record_call(false, false);
        let is_lent = self.collections.lent.is_some();
        let mut long = self.collections.lent.take().unwrap_or_default();
        if long.has_changed {
            self.observers.journal_whole();
        }
        let reads = call.function.access() == Access::Read;
        // Allocate first, since that may evict the item.
        if !reads
            && !self.allocator.make_index_space(request.hash, now, &mut keyspace!(self))
            && !self.items.reuses_entry(request)
        {
            return Response::OutOfMemory;
        }
        let (call, time) = &timed_call(call, now);
        let (found, value_type) = match self.find_for(request, call, &long, *time, now) {
            Ok(found) => found,
            Err(refusal) => return refusal,
        };
        let head = found.map(|(_, head)| head);
        let changes_blocks = head.filter(|it| !reads && it.chain(self.items.memory()).is_some());
        if changes_blocks.is_some_and(|head| !is_lent && self.needs_undo(request, call, &head)) {
            return self.call_with_undo(request, now);
        }
        let mut collection = self.collections.take_collection(head, value_type, &mut self.items);
        if !is_lent && call.reply_limit.is_limited() {
            self.collections.choose_pace(call, &collection, &mut long, &self.versions);
        }
        long.begin_slice(found.is_some(), *time, &mut self.scratch.reply);
        if !long.has_changed {
            long.before = head.map(|head| head.version);
        }
        let overdraft = self.overdraw_for_deadlines(call.function);
        let has_changed = self.run_slice(call, head, &mut collection, &mut long, now);
        let has_failed = has_changed && is_out_of_memory(&self.scratch.reply);
        let has_changed = has_changed && (changes_blocks.is_some() || !has_failed);
        let mut has_elements = collection.count() > 0;
        let bytes = collection.bytes();
        let is_kept = self.return_collection(request, found, collection, has_changed, now);
        overdraft.into_iter().for_each(|before| _ = self.allow_overdraft(before));
        if has_failed && has_changed && !is_lent {
            self.evict_if_torn(request, call, now);
        }
        if has_changed && changes_blocks.is_some() && !has_failed && !long.progress.is_paused() {
            self.pack_if_small(request, bytes, now);
        }
        self.end_group_call(request, call, head.filter(|_| has_changed));
        self.expiry.timed_call.clear();
        if long.is_timed && (has_changed || long.has_changed) && !long.progress.is_paused() {
            has_elements = self.end_timed_call(request, (call, &long), now);
        }
        if let (Some(rest), Some(head)) = (long.progress.rest.take(), &head) {
            self.collections.count_read(call, true, &mut self.counters);
            let Self { observers, scratch, items, .. } = self;
            let refusal = observers.begin_reading(head, rest, now, scratch, items).err();
            return Response::Data(EncodedResp(refusal.unwrap_or(&scratch.reply)));
        }
        self.name_event(&long, head.is_some(), has_elements);
        self.allocator.drain_inline(now, &mut keyspace!(self));
        self.items.end_change();
        if !is_kept {
            return Response::OutOfMemory;
        }
        long.end_slice(has_elements, has_changed, &mut self.scratch.reply);
        self.collections.replication.record_call(long.has_changed, long.before.is_none());
        // During a read, anything pending in the journal belongs to an earlier write.
        if self.observers.has_journal() && !reads {
            self.journal_slice(request, call, &long);
        }
        self.respond(call, long, is_lent, head.is_some())
    }

    /// Lets a command give fields a deadline on a full node. Returns the overdraft to restore after it.
    #[inline(always)]
    fn overdraw_for_deadlines(&mut self, function: KeyCommand) -> Option<Overdraft> {
        (function.sets_deadlines_of_fields() && !function.may_grow()).then(|| {
            let before = self.allow_overdraft(Overdraft::Transaction);
            self.allow_overdraft(before.max(Overdraft::Transaction));
            before
        })
    }

    /// Passes on a slice's choice of its keyspace event.
    #[inline(always)]
    fn name_event(&mut self, long: &Continuation, had_elements: bool, has_elements: bool) {
        // If an earlier slice has made changes, it has reported the command's own event.
        let reported = match long.has_changed {
            true if has_elements => EventOverride::Not,
            true if had_elements => EventOverride::Only(KeyEvent::Deleted),
            _ => long.progress.reported,
        };
        if reported != EventOverride::AsUsual {
            self.observers.notify_request(reported);
        }
    }

    /// The response after a slice. A lent command that has paused is kept for its lender.
    #[inline(always)]
    fn respond(
        &mut self,
        call: &Call<'_>,
        long: Continuation,
        is_lent: bool,
        is_hit: bool,
    ) -> Response<'_> {
        let reply = &self.scratch.reply;
        let value_bytes = if long.progress.is_paused() {
            self.collections.lent = is_lent.then_some(long);
            FIRST_REPLY_BYTES | NEEDS_SLICES
        } else if !long.has_changed && reply.len() > call.reply_limit.0 as usize {
            reply.len() as u32
        } else {
            self.collections.count_read(call, is_hit, &mut self.counters);
            return Response::Data(EncodedResp(&self.scratch.reply));
        };
        Response::ReplyTooLarge { value_bytes, request: &[] }
    }

    /// Completes a command if it is about consumer groups. `changed` is the stream's former head.
    #[inline]
    fn end_group_call(&mut self, request: &Request<'_>, call: &Call<'_>, changed: Option<Head>) {
        if !call.function.is_about_groups() {
            return;
        }
        ringlane_collections::name_missing_group(call, request.key, &mut self.scratch.reply);
        if let Some(old) = changed
            && let Some((_, new)) = self.items.find_any(request.key, request.hash)
        {
            self.collections.group_changes.record(request.hash, old.version, new.version);
        }
    }

    /// The item that a command works on at `time`, if there is one, and its type.
    #[inline]
    fn find_for(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        long: &Continuation,
        time: Instant,
        now: Instant,
    ) -> Result<(Option<(Entry, Head)>, ValueType), Response<'static>> {
        let found = self.find_collection(request, now);
        let wanted = call.function.value_type();
        match found.map(|(_, head)| (self.items.type_of(&head), head)) {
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

    /// Runs a command, or a slice of it, on the collection of `head`. True if that changed.
    #[inline(always)]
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
                self.allocator.use_item(head, now, &mut self.items);
            }
            self.items.guard(head);
        }
        long.is_timed |= collection.is_timed() || call.function.sets_deadlines_of_fields();
        self.collections.commands += 1;
        self.items.set_working(true);
        let context =
            self.collections.collection_context(long.pace, long.time, &self.items, &self.versions);
        let context = CollectionContext { sends_parts: long.sends_parts, ..context };
        let mut reply = std::mem::take(&mut self.scratch.reply);
        let mut chunks = chunks!(self, head.map_or(ItemRef(0), |head| head.item), now);
        let has_changed =
            run(call, collection, &mut chunks, &context, &mut reply, &mut long.progress);
        chunks.finish();
        self.items.set_working(false);
        if let Some(head) = &head {
            self.items.unguard(head);
        }
        let read = self.collections.read_bytes.take() / READ_BYTES_PER_WORK;
        self.items.add_work((read + reply.len() / REPLY_BYTES_PER_WORK) as u32);
        self.scratch.reply = reply;
        has_changed
    }

    /// Returns the live item under the request's key, with a fast path for every type.
    #[inline(always)]
    fn find_collection(&mut self, request: &Request<'_>, now: Instant) -> Option<(Entry, Head)> {
        let (entry, head) = self.items.find_any(request.key, request.hash)?;
        let expires = head.has(HAS_TTL) && self.items.deadline_of(&head).is_past(now);
        if self.items.flush().is_present(&head) && !expires && head.is_typed() {
            return Some((entry, head));
        }
        self.find_settled(request, now).ok()
    }

    /// Writes the first or last element of the request's list as LINDEX would, but does not count as a
    /// use of the key. `None` if there is no list, or the element is long.
    pub fn peek_list(
        &mut self,
        request: &Request<'_>,
        is_first: bool,
        now: Instant,
        reply: &mut Vec<u8>,
    ) -> Option<()> {
        let (_, head) = self.items.find_any(request.key, request.hash)?;
        let is_plain = self.loading_filter.is_none() && self.items.is_alive(&head, now);
        (is_plain && self.items.type_of(&head) == ValueType::List).then_some(())?;
        if head.chain(self.items.memory()).is_none() {
            let packed = head.unchained_value(self.items.memory());
            return Collection::packed_list_end(packed, is_first)
                .map(|it| DataWriter(reply).bytes(it));
        }
        let list = self.collections.take_collection(Some(head), ValueType::List, &mut self.items);
        let chunks = chunks!(self, head.item, now);
        let outcome = list.list_end(is_first, &chunks).map(|it| DataWriter(reply).bytes(it));
        self.put_back(&head, list);
        outcome
    }

    /// Returns a collection that has not changed to its item.
    fn put_back(&mut self, head: &Head, collection: Box<Collection>) {
        match head.chain(self.items.memory()) {
            Some(chain) => self.items.chain_mut(chain).collection = Some(collection),
            None => self.collections.give_up(collection, &mut self.items),
        }
    }

    /// Whether the request's key has a live collection.
    pub(super) fn has_collection(&mut self, request: &Request<'_>, now: Instant) -> bool {
        let found = self.find_collection(request, now);
        found.is_some_and(|(_, head)| self.items.type_of(&head) != ValueType::String)
    }

    /// Stores a collection back after a command. Returns false if out of memory, leaving the
    /// previous value in place.
    #[inline(always)]
    fn return_collection(
        &mut self,
        request: &Request<'_>,
        found: Option<(Entry, Head)>,
        mut collection: Box<Collection>,
        has_changed: bool,
        now: Instant,
    ) -> bool {
        if has_changed && collection.count() > 0 {
            self.collections.record_filled(request);
        }
        if has_changed && collection.is_timed() {
            self.record_deadlines(request.hash, &collection, now);
        }
        self.versions.count_changes((has_changed && collection.count() == 0).into());
        let head = found.map(|(_, head)| head);
        let chain = head.and_then(|head| head.chain(self.items.memory()));
        if let Some(chain) = chain {
            let count = collection.count();
            let bytes = collection.bytes();
            self.items.chain_mut(chain).collection = Some(collection);
            let head = head.expect("it has a chain");
            if count == 0 {
                let entry = self.items.find_again(request.hash, head.item);
                keyspace!(self).remove_or_bury(request, Some((entry, head)), now);
            } else if has_changed {
                record_length(&head, bytes, &mut self.items, &mut self.versions);
            }
            return true;
        }
        if !has_changed {
            self.collections.give_up(collection, &mut self.items);
            return true;
        }
        if collection.count() == 0 {
            if let Some(head) = head {
                let entry = self.items.find_again(request.hash, head.item);
                keyspace!(self).remove_or_bury(request, Some((entry, head)), now);
            }
            self.collections.give_up(collection, &mut self.items);
            return true;
        }
        let value_type = collection.value_type();
        if let Some(packed) = collection.packed(self.versions.has_tombstones()) {
            let stored = Stored::Packed(packed);
            let is_kept = head.is_some_and(|head| {
                overwrite_packed(&head, packed, Fit::Snug, &mut self.items, &mut self.versions)
            }) || self
                .place_collection(request, head, value_type, stored, now)
                .is_some()
                || head.is_some_and(|head| {
                    overwrite_packed(&head, packed, Fit::Any, &mut self.items, &mut self.versions)
                });
            self.collections.give_up(collection, &mut self.items);
            return is_kept;
        }
        let bytes = collection.bytes();
        collection.drop_unused_index();
        let chain = Chain { spans: Vec::new(), collection: Some(collection) };
        let chain = self.items.add_chain(chain);
        match self.place_collection(request, head, value_type, Stored::Large(chain, bytes), now) {
            Some(item) => {
                self.items.adopt_pieces(chain, item);
                true
            }
            None => {
                let chain = self.items.remove_chain(chain);
                self.collections
                    .give_up(chain.collection.expect("it was just put there"), &mut self.items);
                false
            }
        }
    }

    /// Stores a collection as a new item replacing `old`. Without memory, returns `None` and
    /// changes nothing.
    fn place_collection(
        &mut self,
        request: &Request<'_>,
        old: Option<Head>,
        value_type: ValueType,
        stored: Stored<'_>,
        now: Instant,
    ) -> Option<ItemRef> {
        let expires = match &old {
            Some(old) => !self.items.deadline_of(old).is_never(),
            None => self.default_ttl.is_some(),
        };
        let (value_bytes, chain) = match stored {
            Stored::Packed(packed) => (packed.len(), NO_CHAIN),
            Stored::Large(chain, bytes) => (bytes.min(u32::MAX as usize), chain),
        };
        let chained = chain != NO_CHAIN;
        let needs_ttl = chained || expires || !self.allocator.evicts_any_key();
        let extensions = item::EXTENDED | if needs_ttl { HAS_TTL } else { 0 };
        let shape = Shape { key_bytes: request.key.len(), value_bytes, extensions, chained };
        if let Some(old) = &old {
            self.items.guard(old);
        }
        let capacity = self.allocator.allocate_chunk(
            self.items.slab().class_for(shape.chunk_bytes()),
            now,
            &mut keyspace!(self),
        );
        if let Some(old) = &old {
            self.items.unguard(old);
        }
        let item = capacity?;
        let deadline =
            self.write_collection(request, item, (value_type, &shape, chain), old.as_ref(), now);
        if let Stored::Packed(packed) = stored {
            let at = item::offset(item) + shape.key_offset() + request.key.len();
            self.items.memory_mut()[at..at + packed.len()].copy_from_slice(packed);
        }
        if let Some(old) = old {
            self.allocator.inherit_frequency(item, &old, now, &mut self.items);
            let entry = self.items.find_again(request.hash, old.item);
            self.items.remove_found(request.hash, entry, &old, &mut self.observers);
        } else if self.versions.has_tombstones() {
            // A tombstone, or an item that has expired.
            keyspace!(self).drop_record(request.key, request.hash);
        }
        self.items.link(request, item, &shape, deadline, &mut self.counters);
        Some(item)
    }

    /// Writes a collection item's head and key. Returns the deadline of `old`, or the default.
    fn write_collection(
        &mut self,
        request: &Request<'_>,
        item: ItemRef,
        (value_type, shape, chain): (ValueType, &Shape, u32),
        old: Option<&Head>,
        now: Instant,
    ) -> Deadline {
        let deadline = match (old, self.default_ttl) {
            (Some(old), _) => self.items.deadline_of(old),
            (None, Some(ttl)) => Deadline::at(now.after(ttl)),
            (None, None) => Deadline::NEVER,
        };
        let accessed = self.allocator.access_time_new(item, request.hash, now, &mut self.items);
        let code =
            if shape.has(HAS_TTL) { self.items.deadline_code(item, deadline, now) } else { 0 };
        let version = self.versions.take_cas();
        let epoch = self.items.flush().epoch;
        let memory = self.items.memory_mut();
        let key_len = shape.key_len();
        let marks = item::BINARY_KEY | item::FETCHED;
        shape.write(memory, item, version, accessed, key_len, marks, epoch, 0, code, chain);
        let at = item::offset(item) + shape.key_offset();
        memory[at..at + request.key.len()].copy_from_slice(request.key);
        item::write_typed(memory, at, request.full_key(), value_type);
        deadline
    }

    /// Records a command in the journal after its last slice. A command that failed midway cannot
    /// be replayed, so the whole collection is recorded instead.
    fn journal_slice(&mut self, request: &Request<'_>, call: &Call<'_>, long: &Continuation) {
        if long.progress.is_paused() {
            self.observers.journal_later();
        } else if long.has_changed
            && let Some(call) = repeatable(call, &self.scratch.reply, &self.expiry.timed_call)
        {
            self.observers.journal_delta(request, Some(call), long.before, &self.items);
        }
    }

    /// Replies with the maximum length of an element.
    #[cold]
    pub(super) fn reply_element_bytes_max(&mut self, now: Instant) -> Response<'_> {
        let bytes = self
            .collections
            .collection_context(Pace::Whole, now, &self.items, &self.versions)
            .element_bytes_max;
        self.scratch.reply.clear();
        DataWriter(&mut self.scratch.reply).integer(bytes as i64);
        Response::Data(EncodedResp(&self.scratch.reply))
    }
}

impl crate::Shard {
    /// Whether the key is a stream of which only the consumer groups have changed from the CAS
    /// token `old` to its `current` one.
    pub fn has_only_group_changes(&self, hash: KeyHash, old: u64, current: u64) -> bool {
        self.collections.group_changes.are_all_since(hash, old, current)
    }
}

/// Records a large collection's new size.
fn record_length(head: &Head, bytes: usize, items: &mut Items, versions: &mut Versions) {
    let before = head.value_bytes(items.memory());
    let bytes = bytes.min(u32::MAX as usize);
    let version = versions.take_cas();
    items.account_resize(head, before, bytes);
    let memory = items.memory_mut();
    item::set_large_bytes(memory, head, bytes as u32);
    item::set_version(memory, head.item, version);
}

/// Overwrites a packed collection in place, if its chunk satisfies `fit`.
fn overwrite_packed(
    head: &Head,
    packed: &[u8],
    fit: Fit,
    items: &mut Items,
    versions: &mut Versions,
) -> bool {
    let memory = items.memory();
    let shape = Shape { value_bytes: packed.len(), ..head.shape(memory) };
    let capacity = items.slab().chunk_bytes_of(head.item);
    if shape.chunk_bytes() > capacity || (fit == Fit::Snug && 2 * shape.chunk_bytes() < capacity) {
        return false;
    }
    let at = head.value_offset(memory);
    let before = head.value_bytes(memory);
    let version = versions.take_cas();
    items.account_resize(head, before, packed.len());
    let memory = items.memory_mut();
    memory[at..at + packed.len()].copy_from_slice(packed);
    item::set_value_bytes(memory, head.item, packed.len());
    item::set_version(memory, head.item, version);
    true
}

#[cfg(test)]
mod tests;
