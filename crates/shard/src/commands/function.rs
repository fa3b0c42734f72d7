//! Executes key commands: commands on one key, such as INCRBY or EXPIRE, that the shard dispatches
//! by name (see [`ringlane_types::call`]).
//!
//! The computation is in `ringlane_functions`; this module applies the results to the items. Only
//! commands that cannot be computed from a copy of the value have their own match arm here.

use crate::continuation::SCRATCH_BYTES_KEPT;
use crate::items::linking::{Content, Put};
use crate::keyspace::keyspace;
use crate::{Absent, Shard};
use ringlane_functions::{CallContext, Change, Item, Scratch, new_value, range_reply_bytes, run};
use ringlane_memory::index::Entry;
use ringlane_memory::item::{self, BINARY_KEY, FETCHED, HAS_TTL, Head, STALE, WON};
use ringlane_types::ValueType;
use ringlane_types::call::{Call, KeyCommand};
use ringlane_types::command::Access;
use ringlane_types::data::EncodedResp;
use ringlane_types::dump::Usage;
use ringlane_types::key_event::KeyEvent;
use ringlane_types::request::{Request, Response};
use ringlane_types::time::Instant;

/// Bytes read, and bytes of a new value, that cost as much as moving an item. A new value touches
/// fresh memory twice.
const READ_BYTES_PER_WORK: usize = 1 << 10;
const NEW_BYTES_PER_WORK: usize = 512;

impl Shard {
    /// Runs a key command.
    #[inline]
    pub(crate) fn call(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        now: Instant,
    ) -> Response<'_> {
        match call.function {
            KeyCommand::IncrBy => {
                self.call_known::<{ KeyCommand::IncrBy as u16 }>(request, call, now)
            }
            KeyCommand::Expire => {
                self.call_known::<{ KeyCommand::Expire as u16 }>(request, call, now)
            }
            _ => self.call_any(request, call, now),
        }
    }

    /// Runs the key command `CODE`, which changes a string or a deadline. The hottest commands
    /// (counters, sessions) are specialized to skip the checks that only others need.
    #[inline(never)]
    fn call_known<const CODE: u16>(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        now: Instant,
    ) -> Response<'_> {
        if self.items.is_persistent() {
            self.items.begin_change();
        }
        let function = const { KeyCommand::from_code(CODE).expect("the code of a function") };
        self.call_string(request, &Call { function, ..*call }, now)
    }

    #[inline(never)]
    fn call_any(&mut self, request: &Request<'_>, call: &Call<'_>, now: Instant) -> Response<'_> {
        if self.items.is_persistent() && call.function.access() != Access::Read {
            self.items.begin_change();
        }
        if call.function.value_type() != ValueType::String {
            if self.versions.has_tombstones() {
                return self.call_on_record(request, call, now);
            }
            return self.call_collection(request, call, now);
        }
        if call.function == KeyCommand::Dump && self.items.is_busy(request.key, request.hash) {
            return self.call_on_record(request, call, now);
        }
        if call.function == KeyCommand::CopyOut {
            self.finish_backlog(request.key, request.hash, now);
        }
        match call.function {
            KeyCommand::CopyOut => return self.copy_out(request, call, now),
            KeyCommand::CopyIn => return self.copy_in(request, call, now),
            KeyCommand::PrepareRename | KeyCommand::RenameFrom | KeyCommand::RenameTo => {
                return self.call_rename(request, call, now);
            }
            KeyCommand::Dump if self.has_collection(request, now) => {
                return self.call_collection(request, call, now);
            }
            KeyCommand::Object => self.restore_usage(request, call, now),
            KeyCommand::ContinueReply => return self.read_on(request.hash, call, now),
            KeyCommand::ElementBytesMax => return self.reply_element_bytes_max(now),
            // A string needs no slices.
            KeyCommand::Dump => drop(self.collections.take_unfinished_call()),
            _ => {}
        }
        self.call_string(request, call, now)
    }

    /// Sets an item's idle time or frequency, if the arguments are such an option of RESTORE.
    fn restore_usage(&mut self, request: &Request<'_>, call: &Call<'_>, now: Instant) {
        if let Some(usage) = Usage::read(call.arguments)
            && let Ok((_, head)) = self.find_settled(request, now)
        {
            self.allocator.restore_usage(&head, usage, now, &mut self.items);
        }
    }

    /// Runs a command on a string, or on a key of any type.
    #[inline(always)]
    fn call_string(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        now: Instant,
    ) -> Response<'_> {
        let reads = call.function.access() == Access::Read;
        // Allocate first, since that may evict the item.
        if !reads
            && may_create(call.function)
            && !self.allocator.make_index_space(request.hash, now, &mut keyspace!(self))
        {
            return Response::OutOfMemory;
        }
        let found = match self.find(request, now) {
            Err(Absent::Unresolved) => self.resolve(request, now).ok(),
            found => found.ok(),
        };
        if let Some((_, head)) = &found
            && self.items.type_of(head) != ValueType::String
            && !takes_any_type(call)
        {
            return self.refuse_type(&{ *call });
        }
        let value_bytes = found.map_or(0, |(_, head)| head.value_bytes(self.items.memory()));
        if call.function.returns_value() && value_bytes > call.reply_limit.0 as usize {
            let (_, head) = found.expect("it has a value");
            return self.reply_too_large(&head);
        }
        if call.function == KeyCommand::GetDel {
            return self.get_del(request, found, now);
        }
        if call.function == KeyCommand::GetRange {
            // Check before copying.
            let bytes = range_reply_bytes(call.arguments, value_bytes);
            if bytes > call.reply_limit.0 as usize {
                return Response::ReplyTooLarge { value_bytes: bytes as u32, request: &[] };
            }
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        let item = found.map(
            #[inline(always)]
            |(_, head)| self.shown_to_function(&head, now),
        );
        let value_bytes_max = self.items.item_bytes_max() as usize;
        let context = CallContext { now, value_bytes_max, default_ttl: self.default_ttl };
        let change = run(call, item.as_ref(), &context, &mut scratch);
        if let (Change::Extend { at }, Some((_, head))) = (change, found) {
            return self.extend(request, head, at, scratch, now);
        }
        let read_bytes = scratch.read_bytes + scratch.reply.len();
        let new = new_value(call, &scratch);
        let work = read_bytes / READ_BYTES_PER_WORK + new.len() / NEW_BYTES_PER_WORK;
        self.items.add_work(work as u32);
        // Querying a value's type or frequency does not count as a use.
        if let Some((_, head)) = &found
            && call.function != KeyCommand::Object
            && !matches!(change, Change::Replace { .. } | Change::Remove)
        {
            self.allocator.use_item(head, now, &mut self.items);
        }
        if let (Change::Overwrite { at }, Some((_, head))) = (change, &found) {
            self.observers.journal_overwrite(head, at, new, &self.items);
        }
        let fits = self.apply(request, found, change, new, now);
        self.end_call(scratch, now);
        if !fits {
            return Response::OutOfMemory;
        }
        let reply = &self.scratch.reply;
        if reads && reply.len() > call.reply_limit.0 as usize {
            return Response::ReplyTooLarge { value_bytes: reply.len() as u32, request: &[] };
        }
        Response::Data(EncodedResp(reply))
    }

    /// Replaces the bytes of a string from `at` on with the longer `scratch.value`. As with APPEND, the
    /// earlier bytes are copied only if the item cannot grow where it is.
    #[inline(never)]
    fn extend(
        &mut self,
        request: &Request<'_>,
        head: Head,
        at: usize,
        mut scratch: Scratch,
        now: Instant,
    ) -> Response<'_> {
        self.observers.journal_range(at..at + scratch.value.len());
        let (overlap, added) = scratch.value.split_at(head.value_bytes(self.items.memory()) - at);
        let version = self.versions.next_version();
        let fits = if self.join_in_place(&head, Content::Bytes(added), false, version, 0, now) {
            self.items.write_value(head.item, at, overlap);
            item::set_version(self.items.memory_mut(), head.item, self.versions.take_cas());
            true
        } else {
            let item = self.shown_to_function(&head, now);
            let change = Change::Extend { at }.without_extension(Some(&item), &mut scratch);
            // The attempt may have evicted other keys, which moves entries of the index.
            let found = Some((self.items.find_again(request.hash, head.item), head));
            self.apply(request, found, change, &scratch.value, now)
        };
        self.items.add_work((scratch.value.len() / NEW_BYTES_PER_WORK) as u32);
        self.end_call(scratch, now);
        if fits { Response::Data(EncodedResp(&self.scratch.reply)) } else { Response::OutOfMemory }
    }

    /// Takes back the buffers of a command that has made its change.
    #[inline(always)]
    fn end_call(&mut self, scratch: Scratch, now: Instant) {
        self.scratch = scratch;
        self.scratch.value.shrink_to(SCRATCH_BYTES_KEPT);
        self.scratch.reply.shrink_to(SCRATCH_BYTES_KEPT);
        self.allocator.drain_inline(now, &mut keyspace!(self));
        self.items.end_change();
    }

    #[inline(always)]
    fn shown_to_function(&self, head: &Head, now: Instant) -> Item<'_> {
        Item {
            value_type: self.items.type_of(head),
            value: self.items.value_of(head),
            flags: head.flags(self.items.memory()),
            deadline: self.items.deadline_of(head),
            frequency: self.allocator.frequency_of(head, now),
        }
    }

    /// Applies a change. Returns false if out of memory; the item is then unchanged.
    #[inline(always)]
    fn apply(
        &mut self,
        request: &Request<'_>,
        found: Option<(Entry, Head)>,
        change: Change,
        new: &[u8],
        now: Instant,
    ) -> bool {
        match (change, found) {
            (Change::Nothing, _) | (Change::Remove | Change::Expire(_), None) => {}
            (Change::Remove, found) => {
                let has_expired = KeyEvent::of(&request.operation) == KeyEvent::Expire;
                self.counters.reclaimed += u64::from(has_expired);
                self.versions.count_changes(1);
                keyspace!(self).remove_or_bury(request, found, now);
            }
            (Change::Expire(deadline), Some((_, head))) => {
                let version = self.versions.take_cas();
                let head = self.allocator.set_deadline(
                    request.hash,
                    &head,
                    deadline,
                    now,
                    &mut keyspace!(self),
                );
                item::set_version(self.items.memory_mut(), head.item, version);
                return head.has(HAS_TTL) || deadline.is_never();
            }
            (Change::Overwrite { at }, Some((_, head)))
                if !self.items.is_pinned(head.item)
                    || self.undo.save_range(
                        request.hash,
                        head.item,
                        at..at + new.len(),
                        &self.items,
                    ) =>
            {
                let version = self.versions.take_cas();
                self.items.write_value(head.item, at, new);
                item::set_version(self.items.memory_mut(), head.item, version);
            }
            (Change::Extend { .. }, _) => unreachable!("`extend` applies it"),
            (Change::Overwrite { at }, found) => {
                // The item is being sent, so the new value needs its own memory.
                let (_, head) = found.expect("a part of it is overwritten");
                let mut value = self.items.value_of(&head).to_vec();
                value[at..at + new.len()].copy_from_slice(new);
                // Copied twice, and touched for the first time.
                let work = 2 * value.len() / NEW_BYTES_PER_WORK;
                self.items.add_work(work as u32);
                let put = Put {
                    database: request.database(),
                    flags: head.flags(self.items.memory()),
                    deadline: self.items.deadline_of(&head),
                    marks: head.marks & (BINARY_KEY | STALE | WON) | FETCHED,
                    version: self.versions.take_cas(),
                    content: Content::Bytes(&value),
                };
                return self.put_over(request, found, &put, false, now).is_some();
            }
            (Change::Replace { deadline, .. }, found) if deadline.is_past(now) => {
                // Stored and expired at once.
                self.versions.count_changes(found.is_some().into());
                keyspace!(self).remove_or_bury(request, found, now);
            }
            (Change::Replace { flags, deadline }, found) => {
                let version = self.versions.take_cas();
                let content = Content::Bytes(new);
                let database = request.database();
                let put = Put { database, flags, deadline, marks: 0, version, content };
                return self.put_over(request, found, &put, false, now).is_some();
            }
        }
        true
    }

    /// Returns an item and removes it. The next request frees its memory, so that the reply can be
    /// sent directly from the item.
    fn get_del(
        &mut self,
        request: &Request<'_>,
        found: Option<(Entry, Head)>,
        now: Instant,
    ) -> Response<'_> {
        let Some((_, head)) = found else {
            self.counters.delete_misses += 1;
            keyspace!(self).bury_missing(request, now);
            return Response::Miss;
        };
        self.counters.delete_hits += 1;
        self.items.class_mut(self.items.slab().class_of(head.item)).delete_hits += 1;
        self.send_to_limbo(request.hash, &head, now);
        Response::Hit(self.items.hit(&head, now))
    }

    /// Returns the response to a string command whose key holds another type.
    #[cold]
    fn refuse_type(&mut self, call: &Call<'_>) -> Response<'_> {
        let Some(fault) = ringlane_functions::fault_of_bounds(call) else {
            return Response::WrongType;
        };
        self.scratch.reply.clear();
        ringlane_types::data::DataWriter(&mut self.scratch.reply).error(fault);
        Response::Data(EncodedResp(&self.scratch.reply))
    }
}

/// Whether a function that writes may store an item under a key that has none.
#[inline(always)]
fn may_create(function: KeyCommand) -> bool {
    !matches!(
        function,
        KeyCommand::Expire
            | KeyCommand::Persist
            | KeyCommand::GetDel
            | KeyCommand::DelIfEq
            | KeyCommand::DelEx
    )
}

/// Whether a command accepts keys of any type. SET does, unless it reads the old value.
#[inline(always)]
fn takes_any_type(call: &Call<'_>) -> bool {
    match call.function {
        KeyCommand::Expire | KeyCommand::Persist | KeyCommand::Object => true,
        KeyCommand::DelEx => call.arguments.0.is_empty(),
        KeyCommand::Set => !{ call.arguments }.skip(1).any(|option| {
            option.eq_ignore_ascii_case(b"GET")
                || ringlane_functions::Comparison::named(option).is_some()
        }),
        _ => false,
    }
}
