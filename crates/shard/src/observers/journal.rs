//! Records a shard's changes for the journal (the write-ahead log).
//!
//! The journal uses the same hooks as the change feed (`changes`), and so costs nothing while it is
//! disabled. A request that may change its key is registered before it runs. The key's resulting
//! state is recorded when the next request arrives or the turn (event-loop iteration) ends, while
//! the item is still in the CPU cache. A short string is recorded whole. For a collection only the
//! command is recorded, with the versions before and after it, and for a [long string](long_strings)
//! only the bytes that have changed.
//!
//! Evictions are recorded too: deleting an evicted key changes nothing, so replay would otherwise
//! bring the deleted key back.
//!
//! Rejected alternative: reading the change feed itself. The feed reports a key's state at the end
//! of the turn, which does not reveal what a command did to a collection.

use std::collections::BTreeSet;
use std::ops::Range;

use super::Observers;
use crate::items::Items;
use crate::items::linking::RemovalReason;
use crate::versions::Versions;
use crate::versions::records::{LiveRecord, StoredRecord};
use long_strings::{LONG_BYTES, LongString, LongStrings, PartialChange};
use ringlane_collections::{BlockReader, Collection};
use ringlane_journal::{Delta, JournalItem, JournalRecord, JournalRecords, KeyState, RenameGuard};
use ringlane_memory::item::Head;
use ringlane_snapshot::put_element;
use ringlane_types::ValueType;
use ringlane_types::backing::CONDITION;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Databases, Key};
use ringlane_types::request::{Operation, Request, StoreMode};
use ringlane_types::time::{Deadline, Instant};

pub(crate) mod long_strings;
mod renames;

/// Record bytes that cost as much as moving an item, so that a turn ends before it writes too many.
const BYTES_PER_WORK: usize = 512;
/// Capacity that stays after a turn.
const KEPT_BYTES: usize = 1 << 20;

/// The records of the present turn.
#[derive(Default)]
pub(crate) struct Journal {
    pub(crate) records: Vec<u8>,
    /// The last request, if its outcome is still to be recorded, and its key.
    pending: Option<Pending>,
    key: Vec<u8>,
    /// The only bytes of a string that the last request has written, if it has named them.
    written: Vec<Range<usize>>,
    long_strings: LongStrings,
    /// Writes are refused.
    refuses: bool,
    /// A write that leaves no item is recorded even if the key was missing.
    records_misses: bool,
    /// A key that loses its deadline is recorded whole.
    repeats_persisted: bool,
    /// Every expiry is recorded.
    records_expiries: bool,
    /// The records are for the logs of several groups.
    is_of_leader: bool,
    /// A mark has followed the last flush.
    is_marked: bool,
    /// Counts at the gate while `records` has a rename, and for one more hand-over. By then they have been passed on.
    renamed: Option<RenameGuard>,
    handed_rename: Option<RenameGuard>,
}

#[derive(Clone, Copy)]
struct Pending {
    hash: KeyHash,
    now: Instant,
    /// The key's previous state; `None` to record it unconditionally.
    before: Option<Facts>,
    /// The request changes no elements.
    keeps_elements: bool,
    is_write: bool,
}

/// The fields compared to detect a change: version, deadline and marks.
type Facts = Option<(u64, Option<(Deadline, u8)>)>;

fn facts(record: Option<&StoredRecord<'_>>) -> Facts {
    record.map(|record| (record.version, record.item.map(|item| (item.deadline, item.marks))))
}

fn expires(facts: Facts) -> bool {
    matches!(facts, Some((_, Some((deadline, _)))) if !deadline.is_never())
}

/// Whether an operation is meant to change something. A meta get is not, though it may take a lease.
fn is_write(operation: &Operation<'_>) -> bool {
    match operation {
        Operation::Get(get) => get.touch.is_some() || get.vivify.is_some(),
        other => other.may_change(),
    }
}

impl Observers {
    pub(crate) fn enable_journal(&mut self, records_misses: bool) {
        self.journal = Some(Box::new(Journal { records_misses, ..Journal::default() }));
        self.is_watched = true;
    }

    /// Takes the journal away, so that it misses the changes until [`Observers::resume_journal`].
    pub(crate) fn suspend_journal(
        &mut self,
        items: &mut Items,
        versions: &Versions,
    ) -> Option<Box<Journal>> {
        self.journal_last_change(items, versions);
        self.journal.take()
    }

    pub(crate) fn resume_journal(&mut self, journal: Option<Box<Journal>>) {
        self.journal = journal;
    }

    pub(crate) fn repeat_persisted(&mut self, repeats: bool) {
        self.journal.iter_mut().for_each(|journal| journal.repeats_persisted = repeats);
    }

    pub(crate) fn record_expiries(&mut self, records: bool) {
        self.journal.iter_mut().for_each(|journal| journal.records_expiries = records);
    }

    pub(crate) fn begin_leading(&mut self) {
        if let Some(journal) = &mut self.journal {
            journal.is_of_leader = true;
            journal.long_strings.forget_all();
        }
    }

    pub(crate) fn refuse_writes(&mut self, refuses: bool) {
        self.journal.iter_mut().for_each(|journal| journal.refuses = refuses);
    }

    pub(crate) fn journal_records(&mut self, items: &mut Items, versions: &Versions) -> &[u8] {
        self.journal_last_change(items, versions);
        self.journal.as_ref().map_or(&[], |journal| &journal.records)
    }

    /// Passes the records to `take` and clears them. Passes none while they `are_held`.
    pub(crate) fn hand_over_records(
        &mut self,
        are_held: bool,
        items: &mut Items,
        versions: &Versions,
        take: impl FnOnce(&mut Vec<u8>, u64),
    ) {
        self.journal_last_change(items, versions);
        self.prepare_handover(items, versions);
        let Some(journal) = &mut self.journal else { return };
        if are_held {
            return take(&mut Vec::new(), versions.next_version());
        }
        take(&mut journal.records, versions.next_version());
        journal.handed_rename = journal.renamed.take();
        journal.records.clear();
        journal.records.shrink_to(KEPT_BYTES);
    }

    pub(crate) fn mark_journal(&mut self, mark: &[u8], items: &mut Items, versions: &Versions) {
        self.journal_last_change(items, versions);
        self.add_to_journal(&JournalRecord::Mark(mark));
        self.journal.iter_mut().for_each(|journal| journal.is_marked = true);
    }

    pub(crate) fn is_journal_marked(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.is_marked)
    }

    #[inline]
    pub(crate) fn has_journal(&self) -> bool {
        self.journal.is_some()
    }

    /// Whether a request must be rejected because it could not be logged.
    #[inline]
    pub(crate) fn is_unlogged(&self, request: &Request<'_>) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.refuses) && is_write(&request.operation)
    }

    /// Registers a request that is about to be executed.
    #[inline]
    pub(super) fn journal_request(
        &mut self,
        request: &Request<'_>,
        now: Instant,
        items: &mut Items,
        versions: &Versions,
    ) {
        if self.journal.is_none() || !request.operation.may_change() {
            return;
        }
        self.journal_last_change(items, versions);
        // A client that chooses the version may choose the one that the item has.
        let (is_certain, keeps_elements) = match &request.operation {
            Operation::Store(store) => {
                let is_plain = store.mode == StoreMode::Set && store.compare.is_none();
                (is_plain || store.cas.is_some(), false)
            }
            Operation::Delete(delete) => (delete.cas.is_some() || delete.empty.is_some(), false),
            Operation::Arithmetic(arithmetic) => (arithmetic.cas.is_some(), false),
            Operation::Get(_) => (false, true),
            Operation::Call(call) => {
                (false, matches!(call.function, KeyCommand::Expire | KeyCommand::Persist))
            }
        };
        let key = request.key;
        let hash = request.hash;
        let is_write = is_write(&request.operation);
        let record = (!is_certain).then(|| versions.record(key, hash, now, items));
        // All steps of a cluster transaction share one version, which hides a later step's change.
        let is_hidden = |record: &StoredRecord<'_>| {
            let is_amended = record.value_type != ValueType::String
                && !matches!(request.operation, Operation::Call(call) if call.function == KeyCommand::CopyIn);
            record.version == versions.next_version() && versions.has_tombstones() && !is_amended
        };
        let before = record.filter(|it| !it.as_ref().is_some_and(is_hidden));
        let before = before.map(|record| facts(record.as_ref()));
        self.await_outcome(key, Pending { hash, now, before, keeps_elements, is_write });
    }

    /// Registers a key that is about to get another replica's record.
    pub(crate) fn journal_replica(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        now: Instant,
        items: &mut Items,
        versions: &Versions,
    ) {
        self.journal_last_change(items, versions);
        let pending = Pending { hash, now, before: None, keeps_elements: false, is_write: true };
        self.await_outcome(key, pending);
    }

    /// Records that a record is dropped.
    pub(crate) fn journal_drop(
        &mut self,
        bytes: &[u8],
        hash: KeyHash,
        items: &mut Items,
        versions: &Versions,
    ) {
        self.journal_last_change(items, versions);
        let key = Key { database: hash.database(), bytes };
        self.add_to_journal(&JournalRecord::Key(key, KeyState::Gone(None)));
    }

    /// Records a flush that is about to be made.
    pub(crate) fn journal_flush(
        &mut self,
        databases: Databases,
        version: Option<u64>,
        items: &mut Items,
        versions: &Versions,
    ) {
        self.journal_last_change(items, versions);
        self.add_to_journal(&match version {
            None if versions.has_tombstones() => JournalRecord::Clear,
            version => JournalRecord::Flush(databases, version),
        });
        self.journal.iter_mut().for_each(|journal| journal.is_marked = false);
    }

    /// Records that the current request writes only these bytes of an existing string.
    #[inline]
    pub(crate) fn journal_range(&mut self, written: Range<usize>) {
        if let Some(journal) = &mut self.journal {
            journal.written.clear();
            journal.written.push(written);
        }
    }

    /// Records that the current request overwrites the string of `head` with `new`, from offset `at` on.
    #[inline]
    pub(crate) fn journal_overwrite(&mut self, head: &Head, at: usize, new: &[u8], items: &Items) {
        if let Some(journal) = &mut self.journal {
            journal.written.clear();
            let gap_bytes = long_strings::DELTA_BYTES + journal.key.len();
            if new.len() <= gap_bytes {
                return journal.written.push(at..at + new.len());
            }
            let old = items.value_of(head);
            long_strings::push_changed_ranges(old, at, new, gap_bytes, &mut journal.written);
        }
    }

    /// Records that a snapshot begins, from which replay may start.
    pub(super) fn journal_snapshot(&mut self) {
        self.journal.iter_mut().for_each(|journal| journal.long_strings.forget_all());
    }

    /// Records a removal that no request asked for. Replay drops an expired short string by itself.
    pub(super) fn journal_removal(&mut self, head: &Head, reason: RemovalReason, items: &Items) {
        let Some(journal) = &mut self.journal else { return };
        let is_short = items.type_of(head) == ValueType::String
            && head.value_bytes(items.memory()) < LONG_BYTES;
        let records_expiry = journal.records_expiries || !is_short;
        if reason == RemovalReason::Evicted || reason == RemovalReason::Expired && records_expiry {
            journal.long_strings.forget(items.hash_of(head));
            let key = head.full_key(items.memory());
            JournalRecord::Key(key, KeyState::Gone(None)).put(&mut journal.records);
        }
    }

    /// Makes the current request record its whole key, unless [`Observers::journal_delta`] follows:
    /// earlier slices have changed its collection.
    pub(crate) fn journal_whole(&mut self) {
        let pending = self.journal.iter_mut().flat_map(|journal| &mut journal.pending);
        pending.for_each(|pending| pending.before = None);
    }

    /// Records a delta to the collection of version `before`: `call`, or only new metadata.
    pub(crate) fn journal_delta(
        &mut self,
        request: &Request<'_>,
        call: Option<Call<'_>>,
        before: Option<u64>,
        items: &Items,
    ) {
        let Some((_, head)) = items.find_any(request.key, request.hash) else { return };
        let after = head.version;
        let deadline = items.deadline_of(&head);
        let marks = head.marks;
        let state = KeyState::Amended(Delta { before, after, deadline, marks, call });
        if let Some(journal) = &mut self.journal {
            journal.pending = None;
            JournalRecord::Key(request.full_key(), state).put(&mut journal.records);
        }
    }

    /// Records that the collection of the header `old` has gained blocks after its first `known` ones.
    pub(crate) fn journal_blocks(
        &mut self,
        request: &Request<'_>,
        old: &Head,
        known: usize,
        items: &Items,
    ) {
        // The index has no records, but changes the version too.
        self.journal_delta(request, None, Some(old.version), items);
        let Some(journal) = &mut self.journal else { return };
        let head = Head::read(items.memory(), old.item);
        let value_type = items.type_of(&head);
        let deadline = items.deadline_of(&head);
        let marks = head.marks;
        let version = head.version;
        let flags = 0;
        let token = None;
        let item =
            JournalItem { is_first: false, value_type, marks, flags, version, deadline, token };
        put_collection(request.full_key(), item, &head, known, &mut journal.records, items);
    }

    /// Bytes of the records that have not been taken.
    pub(crate) fn journal_bytes(&self) -> usize {
        self.journal.as_ref().map_or(0, |journal| journal.records.len())
    }

    /// Removes the records after the first `bytes` that concern the keys which are `undone`, or their renamed values.
    pub(crate) fn unjournal(
        &mut self,
        undone: &BTreeSet<Key<'_>>,
        bytes: usize,
        items: &mut Items,
        versions: &Versions,
    ) {
        self.journal_last_change(items, versions);
        let Some(journal) = &mut self.journal else { return };
        let later = journal.records.split_off(bytes);
        let mut undone = undone.clone();
        for record in JournalRecords::new(&later).map(|it| it.expect("it was written here")) {
            if let JournalRecord::Key(target, KeyState::Renamed(rename)) = record
                && undone.contains(&rename.source)
            {
                undone.insert(target);
            }
            if !matches!(record, JournalRecord::Key(key, _) if undone.contains(&key)) {
                record.put(&mut journal.records);
            }
        }
    }

    /// Records nothing of the present request: it has changed nothing, or a later slice of it will.
    pub(crate) fn journal_later(&mut self) {
        self.journal.iter_mut().for_each(|journal| journal.pending = None);
    }

    #[inline]
    fn await_outcome(&mut self, key: &[u8], pending: Pending) {
        if let Some(journal) = &mut self.journal {
            journal.key.clear();
            journal.key.extend_from_slice(key);
            journal.pending = Some(pending);
            journal.written.clear();
        }
    }

    pub(crate) fn add_to_journal(&mut self, record: &JournalRecord<'_>) {
        self.journal.iter_mut().for_each(|journal| record.put(&mut journal.records));
    }

    /// Records the last request's effect on its key.
    pub(crate) fn journal_last_change(&mut self, items: &mut Items, versions: &Versions) {
        let Some(mut pending) = self.journal.as_mut().and_then(|it| it.pending.take()) else {
            return;
        };
        let mut journal = self.journal.take().expect("it has a request");
        let Journal {
            records,
            key,
            written,
            long_strings,
            records_misses,
            repeats_persisted,
            is_of_leader,
            ..
        } = &mut *journal;
        let start = records.len();
        let record = versions.record(key, pending.hash, pending.now, items);
        if *repeats_persisted {
            pending.before.take_if(|before| expires(*before) && !expires(facts(record.as_ref())));
        }
        let is_miss = *records_misses && pending.is_write && record.is_none();
        if is_miss || pending.before != Some(facts(record.as_ref())) {
            let key = Key { database: pending.hash.database(), bytes: key };
            match record.as_ref().and_then(|it| long_string(key, pending.hash, it)) {
                Some(string) if self.has_deltas(&string, *is_of_leader, versions) => {
                    let change = pending.partial_change(written);
                    long_strings.put(string, change, self.is_saving(), records);
                }
                _ => {
                    long_strings.forget(pending.hash);
                    put_outcome(key, record, &pending, records, items);
                }
            }
        }
        items.add_work(((records.len() - start) / BYTES_PER_WORK) as u32);
        self.journal = Some(journal);
    }

    /// Whether a long string may have deltas. Coordinators and backed keys give those other meanings, and none
    /// has the CAS token that a client has chosen in a cluster.
    fn has_deltas(&self, string: &LongString<'_>, is_of_leader: bool, versions: &Versions) -> bool {
        (!versions.has_tombstones() || is_of_leader && string.item.token.is_none())
            && self.dirty.is_none()
    }

    /// Appends the records that give a key its current state, whatever state they meet.
    pub(crate) fn put_state(
        &self,
        key: Key<'_>,
        now: Instant,
        items: &Items,
        versions: &Versions,
        out: &mut Vec<u8>,
    ) {
        let hash = items.hash_key(key);
        let pending = Pending { hash, now, before: None, keeps_elements: false, is_write: false };
        let record = versions.record(key.bytes, hash, now, items);
        match record.as_ref().and_then(|it| long_string(key, hash, it)) {
            // A later delta may postpone its deadline.
            Some(string) if self.has_deltas(&string, true, versions) => {
                LongStrings::default().put(string, None, false, out)
            }
            _ => put_outcome(key, record, &pending, out, items),
        }
    }
}

/// Returns a call that repeats the effect of `call`, given its `reply`, on any replica; `None` if
/// it failed. `timed` holds the call with its time, if the effect depends on that.
pub(crate) fn repeatable<'c>(
    call: &Call<'c>,
    reply: &'c [u8],
    timed: &'c [u8],
) -> Option<Call<'c>> {
    if reply.starts_with(b"-") {
        return None;
    }
    Some(match call.function {
        // The reply contains the members that SPOP picked at random.
        KeyCommand::SPop => Call::new(KeyCommand::SRem, strings_in(reply)),
        _ if !timed.is_empty() => Call::new(KeyCommand::HAt, Arguments(timed)),
        function => Call::new(function, call.arguments),
    })
}

impl Pending {
    /// The request's change, if it has left the rest of an existing string as it was.
    fn partial_change<'w>(&self, written: &'w [Range<usize>]) -> Option<PartialChange<'w>> {
        let Some(Some((version, Some((deadline, _))))) = self.before else { return None };
        let is_partial = !written.is_empty() || self.keeps_elements;
        is_partial.then_some(PartialChange { version, deadline, written })
    }
}

#[inline]
pub(crate) fn journal_item(record: &StoredRecord<'_>, live: &LiveRecord<'_>) -> JournalItem {
    let &StoredRecord { version, value_type, .. } = record;
    let &LiveRecord { marks, flags, .. } = live;
    let deadline = live.deadline;
    let token = live.token;
    JournalItem { is_first: true, value_type, marks, flags, version, deadline, token }
}

#[inline]
fn long_string<'s>(
    key: Key<'s>,
    hash: KeyHash,
    record: &StoredRecord<'s>,
) -> Option<LongString<'s>> {
    let live = record.item.as_ref().filter(|_| record.value_type == ValueType::String)?;
    let is_long = live.value.len() >= LONG_BYTES;
    is_long.then(|| LongString { key, hash, item: journal_item(record, live), value: live.value })
}

#[inline]
fn put_outcome(
    key: Key<'_>,
    record: Option<StoredRecord<'_>>,
    pending: &Pending,
    out: &mut Vec<u8>,
    items: &Items,
) {
    let Some(stored @ StoredRecord { item: Some(live), .. }) = &record else {
        return JournalRecord::Key(key, KeyState::Gone(record.map(|it| it.version))).put(out);
    };
    let item @ JournalItem { value_type, version, deadline, marks, .. } =
        journal_item(stored, live);
    if value_type == ValueType::String {
        if marks & CONDITION != 0 {
            put_condition(key, pending.hash, item, out, items);
        }
        item.put(key, out, |out| live.value.parts().for_each(|it| out.extend_from_slice(it)));
    } else if let Some(Some((before, _))) = pending.before.filter(|_| pending.keeps_elements) {
        let delta = Delta { before: Some(before), after: version, deadline, marks, call: None };
        JournalRecord::Key(key, KeyState::Amended(delta)).put(out);
    } else {
        let (_, head) = items.find_any(key.bytes, pending.hash).expect("it has a record");
        put_collection(key, item, &head, 0, out, items);
    }
}

/// Appends the condition of a dirty item, which must follow.
#[cold]
#[inline(never)]
fn put_condition(key: Key<'_>, hash: KeyHash, item: JournalItem, out: &mut Vec<u8>, items: &Items) {
    let (_, head) = items.find_any(key.bytes, hash).expect("it has a record");
    let condition = items.encoded_condition(&head).expect("the record has the mark");
    let item = JournalItem { marks: CONDITION, flags: 0, deadline: Deadline::NEVER, ..item };
    item.put(key, out, |out| out.extend_from_slice(condition));
}

/// Appends a collection after its first `known` blocks, a block in each part.
#[cold]
fn put_collection(
    key: Key<'_>,
    item: JournalItem,
    head: &Head,
    known: usize,
    out: &mut Vec<u8>,
    items: &Items,
) {
    let memory = items.memory();
    let value_type = item.value_type;
    let Some(chain) = head.chain(memory) else {
        let packed = head.unchained_value(memory);
        return item.put(key, out, |out| {
            Collection::visit_packed(value_type, packed, |it| put_element(it, out));
        });
    };
    let collection = items.chain(chain).collection.as_ref().expect("one of this type");
    let blocks = collection.element_blocks().filter(|(_, bytes)| *bytes > 0);
    let mut reader = BlockReader::new(value_type);
    // The first block of a stream has its field names.
    for (number, (block, bytes)) in blocks.enumerate().filter(|it| it.0 == 0 || it.0 >= known) {
        let elements = items.slab().block_bytes(block);
        if number < known {
            reader.visit(&elements[..bytes as usize], |_| ());
            continue;
        }
        JournalItem { is_first: number == 0, ..item }.put(key, out, |out| {
            reader.visit(&elements[..bytes as usize], |it| put_element(it, out));
        });
    }
}

/// Returns the strings of a reply that is a single string or a set of strings.
fn strings_in(reply: &[u8]) -> Arguments<'_> {
    if reply.starts_with(b"$") {
        return Arguments(reply);
    }
    let line = reply.iter().position(|byte| *byte == b'\n').expect("it tells their number");
    Arguments(&reply[line + 1..])
}
