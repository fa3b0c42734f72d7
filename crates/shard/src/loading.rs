//! Loads snapshot records into a shard, before clients can see the items.
//!
//! The parts of an item are added with the same operations that clients use, so the same limits
//! apply. If a part does not fit, the whole item is removed, and its later parts find no item to be
//! added to.

use std::time::Duration;

use crate::Shard;
use crate::allocator::compaction::Overdraft;
use crate::counters::Counters;
use crate::items::linking::{Content, Put};
use crate::keyspace::{keyspace, naming};
use loading_filter::LoadingFilter;
use ringlane_memory::item::{self, BINARY_KEY, EXTENSIONS, Head};
use ringlane_snapshot::{SavedItem, SavedRecord, SavedRecords, saved_elements};
use ringlane_types::ValueType;
use ringlane_types::backing::{is_condition, is_dirty};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::command::Access;
use ringlane_types::data::DataWriter;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Databases;
use ringlane_types::request::{Operation, Request, Response, Store, StoreMode};
use ringlane_types::time::{Deadline, Instant};

pub(crate) mod loading_filter;

/// Records whose index buckets are prefetched together.
const PREFETCHED: usize = 16;

/// The outcome of loading a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadOutcome {
    /// The record was applied, or had no effect.
    Done,
    /// The deadline of its item has passed.
    Expired,
    /// Its item is too large, or there is no memory for it.
    NoSpace,
}

impl Shard {
    /// Hides what [`Shard::load_records`] loads from now on. The shard must be empty.
    pub fn hide_loaded(&mut self, now: Instant) {
        self.loading_filter =
            Some(Box::new(LoadingFilter::new(self.items.hash_secret().table_hasher())));
        self.has_work = true;
        self.versions.raise_versions(0, now, &self.counters);
    }

    /// Whether clients have written so many keys that they should be held off until the loading has ended.
    pub fn hides_too_many(&self) -> bool {
        self.loading_filter.as_ref().is_some_and(|filter| filter.is_full())
    }

    /// Makes the loaded items visible.
    pub fn reveal_loaded(&mut self) {
        if self.loading_filter.take().is_some() {
            // Clients may have cached that a key is missing.
            self.observers.record_unknown_changes();
        }
    }

    /// Prepares for a request. True if it only reads, and must not find the item that is there.
    pub(super) fn conceals(&mut self, request: &Request<'_>) -> bool {
        let Some(loading_filter) = &mut self.loading_filter else { return false };
        if request.operation.access() == Access::Read {
            return !loading_filter.is_written(request.hash)
                && self.items.find_any(request.key, request.hash).is_some();
        }
        if loading_filter.record_write(request.hash) {
            self.changing(|shard| keyspace!(shard).drop_record(request.key, request.hash));
        }
        false
    }

    /// Returns the read's response for a missing key.
    #[cold]
    #[inline(never)]
    pub(super) fn miss_concealed(&mut self, request: &Request<'_>, now: Instant) -> Response<'_> {
        self.execute(&as_miss(request), now)
    }

    /// Loads a record if it is a tombstone or a token, or has expired. False if it is a value or a part of one.
    fn load_beside_values(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        saved: &SavedItem,
        now: Instant,
    ) -> bool {
        let held = self.items.find_any(key, hash).map(|(_, head)| head.version);

        if saved.is_first && saved.deadline.is_past(now) && saved.version != 0 {
            let idle = Duration::from_secs(saved.idle_seconds.into());
            let is_buried =
                saved.deadline == Deadline::PAST || self.versions.buries_expired(key.len(), idle);
            if is_buried {
                keyspace!(self).put_tombstone(key, hash, saved.version, now);
            }
            return is_buried;
        }
        if let Some(version) = held.filter(|held| !saved.is_first && *held != saved.version) {
            if !self.set_token((key, hash), version, Some(saved.version), now) {
                keyspace!(self).remove_record(key, hash);
            }
            return true;
        }
        self.versions.set_next_version(saved.version);
        false
    }

    /// Loads a batch of valid records, except records that clients have made obsolete, and passes
    /// each outcome to `visit`. The change feed reports none of the records, and only evictions are
    /// counted.
    pub fn load_records(&mut self, batch: &[u8], now: Instant, mut visit: impl FnMut(LoadOutcome)) {
        self.items.run_deferred_free(&mut self.observers);
        self.observers.resolve_changes(&self.items, &self.versions);
        let (changes, counters) =
            (self.versions.change_count(&self.counters), self.counters.clone());
        let (feed, loading_filter) = (self.observers.suspend_feed(), self.loading_filter.take());
        let overdraft = self.allocator.allow_overdraft(Overdraft::Restore);
        let mut records = SavedRecords::new(batch).map(|it| it.expect("its reader has written it"));
        let mut group = Vec::with_capacity(PREFETCHED);
        loop {
            group.extend(
                records.by_ref().take(PREFETCHED).map(|it| (self.items.hash_key(it.key), it)),
            );
            if group.is_empty() {
                break;
            }
            group.iter().for_each(|(hash, _)| self.items.prefetch_bucket(*hash));
            for (hash, record) in group.drain(..) {
                if loading_filter.as_ref().is_none_or(|loading_filter| !loading_filter.bars(hash)) {
                    visit(self.load_hashed(&record, hash, now));
                }
            }
        }
        self.maintain(now, 1024);
        self.allocator.allow_overdraft(overdraft);
        self.observers.resume_feed(feed);
        (self.loading_filter, self.has_work) = (loading_filter, true);
        self.counters = Counters { evictions: self.counters.evictions, ..counters };
        self.versions.set_change_count(changes, &self.counters);
        self.drop_backed(now);
    }

    /// Loads a record. A key's records must come in file order.
    pub fn load_record(&mut self, record: &SavedRecord<'_>, now: Instant) -> LoadOutcome {
        self.load_hashed(record, self.items.hash_key(record.key), now)
    }

    fn load_hashed(
        &mut self,
        record: &SavedRecord<'_>,
        hash: KeyHash,
        now: Instant,
    ) -> LoadOutcome {
        let condition = record.item.filter(|item| is_condition(item.value_type, item.marks));
        match (condition, &self.observers.dirty) {
            (None, None) => self.load_part(record, hash, now),
            (None, Some(_)) => self.load_backed(record, hash, now),
            (Some(item), _) => self.load_condition(record, hash, item.version),
        }
    }

    /// Keeps a condition for the next record, even if its key is not backed: it may be after the next start.
    #[inline(never)]
    fn load_condition(
        &mut self,
        record: &SavedRecord<'_>,
        hash: KeyHash,
        version: u64,
    ) -> LoadOutcome {
        if self.observers.dirty.is_none() {
            self.back_keys(Vec::new());
        }
        let queue = self.queue();
        queue.has_unbacked_conditions |= queue.mode_of(record.key.bytes).is_none();
        queue.expect_condition(hash, version, record.content);
        LoadOutcome::Done
    }

    /// Whether the loaded data has writes that were computed from rows, of keys that are no longer backed.
    pub fn has_unbacked_conditions(&self) -> bool {
        self.observers.dirty.as_ref().is_some_and(|queue| queue.has_unbacked_conditions)
    }

    #[inline(never)]
    fn load_backed(
        &mut self,
        record: &SavedRecord<'_>,
        hash: KeyHash,
        now: Instant,
    ) -> LoadOutcome {
        let key = record.key.bytes;
        keyspace!(self).release_dirty(hash);
        let mut outcome = self.load_part(record, hash, now);
        if let Some(item) = record.item.filter(|item| item.is_last && is_dirty(item.marks)) {
            let condition = self.queue().take_expected(hash, item.version);
            if !self.set_condition((key, hash), condition.as_ref(), now) {
                keyspace!(self).remove_record(key, hash);
                outcome = LoadOutcome::NoSpace;
            }
        }
        let is_own = !self.versions.has_tombstones();
        keyspace!(self).track_backed(key, hash, is_own, now);
        outcome
    }

    fn load_part(&mut self, record: &SavedRecord<'_>, hash: KeyHash, now: Instant) -> LoadOutcome {
        let key = record.key.bytes;
        self.items.begin_change();
        let request = naming((key, hash));
        let Some(saved) = &record.item else {
            keyspace!(self).remove_record(key, hash);
            return LoadOutcome::Done;
        };
        // The log may postpone the deadline of an item that has expired, so that gets no tombstone yet.
        let is_item = saved.is_first && saved.deadline != Deadline::PAST;
        let deadline = is_item.then(|| self.reprieve(record, saved, now));
        let saved = &SavedItem { deadline: deadline.unwrap_or(saved.deadline), ..*saved };
        let continued = self.continued_string(&request, saved, record.content);
        let (saved, deadline) =
            continued.as_ref().map_or((saved, deadline), |it| (it, Some(it.deadline)));
        if self.versions.has_tombstones() && self.load_beside_values((key, hash), saved, now) {
            let has_expired = saved.deadline.is_past(now) && saved.deadline != Deadline::PAST;
            return if has_expired { LoadOutcome::Expired } else { LoadOutcome::Done };
        }
        if !self.items.index().has_capacity() {
            self.allocator.widen_index(hash, &mut self.items);
        }
        let saved = &SavedItem {
            deadline: deadline.unwrap_or_else(|| self.reprieve(record, saved, now)),
            ..*saved
        };
        if saved.is_first {
            keyspace!(self).remove_record(key, hash);
        } else if self.find_settled(&request, now).is_err() {
            return LoadOutcome::Done;
        }
        let outcome = if saved.deadline.is_past(now) {
            LoadOutcome::Expired
        } else if self.load_content(&request, saved, record.content, now).is_none() {
            LoadOutcome::NoSpace
        } else {
            return LoadOutcome::Done;
        };
        keyspace!(self).remove_record(key, hash);
        outcome
    }

    /// Drops all loaded data. Clients' writes since then are dropped too, as if evicted.
    pub fn forget_loaded(&mut self) {
        self.items.run_deferred_free(&mut self.observers);
        self.clear();
        self.observers.journal_flush(Databases::ALL, None, &mut self.items, &self.versions);
        self.observers.record_unknown_changes();
        self.versions.forget_records(&mut self.items);
        self.reset_counters();
        self.versions.set_change_count(0, &self.counters);
    }

    /// Ends the loading of a snapshot whose CAS tokens are below `next_version`. Returns how many items were evicted
    /// meanwhile.
    pub fn end_loading(&mut self, next_version: u64, now: Instant) -> u64 {
        self.versions.raise_versions(next_version, now, &self.counters);
        let evicted = self.counters.evictions;
        if self.loading_filter.is_none() {
            self.reset_counters();
            self.versions.set_change_count(0, &self.counters);
        }
        evicted
    }

    /// What a further part of a replicated string stands for. EXPIRE can change the version and the deadline between two parts
    /// of a rolling snapshot, and only those of the first part count.
    fn continued_string(
        &self,
        request: &Request<'_>,
        saved: &SavedItem,
        content: &[u8],
    ) -> Option<SavedItem> {
        if saved.is_first
            || saved.value_type != ValueType::String
            || content.is_empty()
            || !self.versions.has_tombstones()
        {
            return None;
        }
        let (_, head) = self.items.find_any(request.key, request.hash)?;
        Some(SavedItem { version: head.version, deadline: self.items.deadline_of(&head), ..*saved })
    }

    /// Stores or appends the content of a record, and restores the item's metadata. Returns `None`
    /// if the content does not fit.
    fn load_content(
        &mut self,
        request: &Request<'_>,
        saved: &SavedItem,
        content: &[u8],
        now: Instant,
    ) -> Option<()> {
        let head = match saved.value_type {
            ValueType::String if saved.is_first => {
                self.load_string(request, saved, content, now)?
            }
            ValueType::String => {
                // As Redis' APPEND, to which memcached's lower item size limit does not apply.
                let (mode, vivify) = (StoreMode::Append, Some(saved.deadline));
                let append = Store { mode, vivify, refusal_removes: false, ..Store::set(content) };
                self.add_part(request, Operation::Store(append), now)?
            }
            value_type => {
                let (function, arguments) = adding_call(value_type, content);
                let call = Operation::Call(Call::new(function, Arguments(&arguments)));
                let head = self.add_part(request, call, now)?;
                let head = self.allocator.set_deadline(
                    request.hash,
                    &head,
                    saved.deadline,
                    now,
                    &mut keyspace!(self),
                );
                // Adding a deadline can run out of memory.
                (self.items.deadline_of(&head) <= saved.deadline).then_some(head)?
            }
        };
        let typed = if saved.value_type == ValueType::String { 0 } else { BINARY_KEY };
        let marks = head.marks & EXTENSIONS | saved.marks & !EXTENSIONS | typed;
        let used = item::stamp_idle(now, saved.idle_seconds.into());
        let accessed =
            used & !self.items.frequency_mask() | head.accessed & self.items.frequency_mask();
        item::set_used(self.items.memory_mut(), head.item, accessed, marks);
        item::set_version(self.items.memory_mut(), head.item, saved.version);
        self.allocator.drain_inline(now, &mut keyspace!(self));
        Some(())
    }

    fn load_string(
        &mut self,
        request: &Request<'_>,
        &SavedItem { flags, deadline, version, .. }: &SavedItem,
        value: &[u8],
        now: Instant,
    ) -> Option<Head> {
        if !self.items.fits(request.key.len(), value.len() as u64)
            || !self.allocator.make_index_space(request.hash, now, &mut keyspace!(self))
        {
            return None;
        }
        let (database, content) = (request.database(), Content::Bytes(value));
        self.put(request, None, &Put { database, flags, deadline, marks: 0, version, content }, now)
    }

    /// Executes an operation that adds to a value. Returns `None` if the operation is rejected.
    fn add_part(
        &mut self,
        request: &Request<'_>,
        operation: Operation<'_>,
        now: Instant,
    ) -> Option<Head> {
        self.bypass_backing();
        let is_added = match self.execute(&Request { operation, ..*request }, now) {
            Response::Stored { .. } => true,
            // The number of elements, and no error.
            Response::Data(data) => data.0.starts_with(b":"),
            _ => false,
        };
        self.items.begin_change();
        self.items.find_any(request.key, request.hash).filter(|_| is_added).map(|(_, head)| head)
    }
}

/// The command that adds these elements to a collection, and its arguments.
pub(super) fn adding_call(value_type: ValueType, content: &[u8]) -> (KeyCommand, Vec<u8>) {
    let mut arguments = Vec::with_capacity(2 * content.len());
    let mut writer = DataWriter(&mut arguments);
    for (number, string) in saved_elements(content).enumerate() {
        match string.try_into() {
            // The shortest text that is read as the same number.
            Ok(score) if value_type == ValueType::SortedSet && number % 2 == 0 => {
                writer.bytes(format!("{:e}", f64::from_le_bytes(score)).as_bytes());
            }
            _ => writer.bytes(string),
        }
    }
    (ringlane_collections::adding_function(value_type), arguments)
}

/// The same request for another key with the same hash, which has no item.
pub(super) fn as_miss<'r>(request: &Request<'r>) -> Request<'r> {
    Request { key: if request.key == b"\0" { b"\x01" } else { b"\0" }, ..*request }
}
