//! Loads snapshot records into a shard, before clients can see the items.
//!
//! The parts of an item are added with the same operations that clients use, so the same limits
//! apply. If a part does not fit, the whole item is removed, and its later parts find no item to be
//! added to.

use super::Shard;
use super::counters::Counters;
use super::item::{self, BINARY_KEY, EXTENSIONS, Head};
use super::store::{Content, Put};
use ringlane_snapshot::{SavedItem, SavedRecord, SavedRecords, saved_elements};
use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::data::DataWriter;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Databases;
use ringlane_types::request::{Get, Operation, Request, Response, Store, StoreMode};
use ringlane_types::time::{Deadline, Instant};

/// Longest idle time that an item is given: half of what its access time can hold.
const IDLE_SECONDS_MAX: u32 = 180 * 86_400;
/// CAS tokens reserved per millisecond of wall-clock time: after loading, new tokens start at or
/// above the time multiplied by this number.
const VERSIONS_PER_MILLISECOND: u64 = 1 << 20;

/// Records whose places in the index are fetched together.
const PREFETCHED: usize = 16;

/// What has become of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadOutcome {
    /// It has had its effect, if it has any.
    Done,
    /// The deadline of its item has passed.
    Expired,
    /// Its item is too large, or there is no memory for it.
    NoSpace,
}

impl Shard {
    /// Loads a batch of valid records, except records that clients have made obsolete, and passes
    /// each outcome to `visit`. The change feed reports none of the records, and only evictions are
    /// counted.
    pub fn load_records(&mut self, batch: &[u8], now: Instant, mut visit: impl FnMut(LoadOutcome)) {
        self.run_deferred_free();
        self.resolve_changes();
        let (changes, counters) = (self.change_count(), self.counters.clone());
        let (feed, loading_filter) = (self.feed.take(), self.loading_filter.take());
        let overdraft = self.allow_overdraft(crate::Overdraft::Restore);
        let mut records = SavedRecords::new(batch).map(|it| it.expect("its reader has written it"));
        let mut group = Vec::with_capacity(PREFETCHED);
        loop {
            group.extend(records.by_ref().take(PREFETCHED).map(|it| (self.hash_key(it.key), it)));
            if group.is_empty() {
                break;
            }
            group.iter().for_each(|(hash, _)| self.prefetch_bucket(*hash));
            for (hash, record) in group.drain(..) {
                if loading_filter.as_ref().is_none_or(|loading_filter| !loading_filter.bars(hash)) {
                    visit(self.load_hashed(&record, hash, now));
                }
            }
        }
        self.maintain(now, 1024);
        self.allow_overdraft(overdraft);
        (self.feed, self.loading_filter, self.has_work) = (feed, loading_filter, true);
        self.counters = Counters { evictions: self.counters.evictions, ..counters };
        self.set_change_count(changes);
    }

    /// Loads a record. Those of one key come in the order of their file.
    pub fn load_record(&mut self, record: &SavedRecord<'_>, now: Instant) -> LoadOutcome {
        self.load_hashed(record, self.hash_key(record.key), now)
    }

    fn load_hashed(
        &mut self,
        record: &SavedRecord<'_>,
        hash: KeyHash,
        now: Instant,
    ) -> LoadOutcome {
        let key = record.key.bytes;
        self.begin_change();
        let request = Request { key, hash, operation: Operation::Get(Get::default()) };
        let Some(saved) = &record.item else {
            self.remove_record(key, hash);
            return LoadOutcome::Done;
        };
        if self.has_tombstones() && self.load_beside_values((key, hash), saved, now) {
            let has_expired = saved.deadline.is_past(now) && saved.deadline != Deadline::PAST;
            return if has_expired { LoadOutcome::Expired } else { LoadOutcome::Done };
        }
        if !self.index.has_capacity() {
            self.widen_index(hash);
        }
        let saved = &SavedItem { deadline: self.reprieve(record.key, saved, now), ..*saved };
        if saved.is_first {
            self.remove_record(key, hash);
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
        self.remove_record(key, hash);
        outcome
    }

    /// Drops all that was loaded. What clients have written meanwhile goes with it, as if it were evicted.
    pub fn forget_loaded(&mut self) {
        self.run_deferred_free();
        self.clear();
        self.journal_flush(Databases::ALL, None);
        self.record_unknown_changes();
        self.forget_records();
        self.reset_counters();
        self.set_change_count(0);
    }

    /// Ends the loading of a snapshot whose CAS tokens are below `next_version`. Returns how many items were evicted
    /// meanwhile.
    pub fn end_loading(&mut self, next_version: u64, now: Instant) -> u64 {
        self.raise_versions(next_version, now);
        let evicted = self.counters.evictions;
        if self.loading_filter.is_none() {
            self.reset_counters();
            self.set_change_count(0);
        }
        evicted
    }

    /// Clients may hold tokens that were given after the snapshot, so new ones follow from the time.
    pub(super) fn raise_versions(&mut self, next_version: u64, now: Instant) {
        let changes = self.change_count();
        let least = next_version.max(now.as_millis() * VERSIONS_PER_MILLISECOND);
        self.next_cas += least.saturating_sub(self.next_cas).next_multiple_of(self.cas_step.max(1));
        self.set_change_count(changes);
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
                let append = Store { mode: StoreMode::Append, ..Store::set(content) };
                self.add_part(request, Operation::Store(append), now)?
            }
            value_type => {
                let (function, arguments) = adding_call(value_type, content);
                let call = Operation::Call(Call::new(function, Arguments(&arguments)));
                let head = self.add_part(request, call, now)?;
                let head = self.set_deadline(request.hash, &head, saved.deadline, now);
                // It takes memory to give an item a deadline.
                (self.deadline_of(&head) <= saved.deadline).then_some(head)?
            }
        };
        let typed = if saved.value_type == ValueType::String { 0 } else { BINARY_KEY };
        let marks = head.marks & EXTENSIONS | saved.marks & !EXTENSIONS | typed;
        let used = item::stamp(now).wrapping_sub(saved.idle_seconds.min(IDLE_SECONDS_MAX) * 125);
        let accessed = used & !self.frequency_mask | head.accessed & self.frequency_mask;
        item::set_used(self.slab.memory_mut(), head.item, accessed, marks);
        item::set_version(self.slab.memory_mut(), head.item, saved.version);
        self.drain_inline(now);
        Some(())
    }

    fn load_string(
        &mut self,
        request: &Request<'_>,
        &SavedItem { flags, deadline, version, .. }: &SavedItem,
        value: &[u8],
        now: Instant,
    ) -> Option<Head> {
        if !self.fits(request.key.len(), value.len() as u64)
            || !self.make_index_space(request.hash, now)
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
        let is_added = match self.execute(&Request { operation, ..*request }, now) {
            Response::Stored { .. } => true,
            // The number of elements, and no error.
            Response::Data(data) => data.0.starts_with(b":"),
            _ => false,
        };
        self.begin_change();
        self.find_any(request.key, request.hash).filter(|_| is_added).map(|(_, head)| head)
    }
}

/// The function that adds these elements to a collection, and its arguments.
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
