//! Saves a shard's items as snapshot records, in slices between which the shard continues to serve
//! requests.
//!
//! The scan visits hashes in bit-reversed order. A bucket is one range of that order, and a split
//! divides the range. Each key is therefore visited exactly once however the index grows, and one
//! comparison determines whether the scan has passed a key. An item is saved in its state at the
//! time of the visit. If the item is removed later, for any reason, a deletion record follows. A
//! flush invalidates the records written before it.
//!
//! A long string is pinned and written in parts. A large collection is also written in parts, in
//! its state at the first part: see `frozen`.
//!
//! Rejected alternatives: copying items before they change needs memory in proportion to the
//! writes. Following all changes might never finish in a rate-limited snapshot.

use std::mem;

use super::Shard;
use super::item::{self, EXTENSIONS, Head};
use super::removal::RemovalReason;
use crate::prefetch::prefetch;
use frozen::Frozen;
use ringlane_collections::Collection;
use ringlane_snapshot::{CoreSummary, SavedItem, SavedRecord, SavedRecords, put_element};
use ringlane_types::ValueType;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Databases, Key, KeyBuf};
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

pub(crate) mod frozen;
#[cfg(test)]
mod tests;

/// A slice ends after this many bytes, or this many buckets: a request that arrives meanwhile waits for it.
const SLICE_BYTES: usize = 16 << 10;
const SLICE_BUCKETS: usize = 12;
/// The length of a part of a value.
const PART_BYTES: usize = 64 << 10;
/// Longest value that is written with its bucket.
const SHORT_BYTES: usize = 16 << 10;
/// Bytes of deletions that may wait for [`Shard::save_removals`]. With more the snapshot is lost.
const REMOVED_BYTES_MAX: usize = 8 << 20;
/// The position behind the last hash.
const END: u64 = 1 << 32;

/// A snapshot that is being taken.
#[derive(Default)]
pub(super) struct Saving {
    /// Keys whose reversed hash is below this have been passed.
    position: u64,
    /// Those of the last bucket that are written apart, the last one first.
    apart: Vec<KeyBuf>,
    /// How far that one has come.
    part: Option<Part>,
    /// Deletions of passed keys whose item has gone, perhaps to be replaced.
    removed: Vec<u8>,
    has_overflowed: bool,
    /// Tombstones that arrived before this are left out.
    horizon: Instant,
    /// The last slice stopped at a key with uncommitted changes.
    awaits_commit: bool,
    summary: CoreSummary,
}

/// Where the next part of a value begins.
enum Part {
    /// At this byte of a pinned item.
    String { item: ItemRef, at: usize },
    /// At the next block of a collection, which `is_repeated` if it has replaced one that was being written.
    Collection { frozen: Frozen, is_repeated: bool },
}

/// What is to be done about a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectionState {
    /// It can be saved.
    Whole,
    /// A command has done a part of its work on it, and will do the rest.
    Changing,
    /// The same, but the rest will never be done.
    Torn,
}

/// More keys have gone at once than could be noted, so the snapshot would bring some back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemovalsLost;

impl Saving {
    /// Records that all items were removed and the index was reset.
    pub(super) fn record_clear(&mut self) {
        self.position = END;
        self.frozen().into_iter().for_each(|frozen| frozen.chain = None);
    }

    fn frozen(&mut self) -> Option<&mut Frozen> {
        match &mut self.part {
            Some(Part::Collection { frozen, .. }) => Some(frozen),
            _ => None,
        }
    }

    pub(super) fn record_flush(&mut self, databases: Databases) {
        for database in databases.iter() {
            self.summary.flushed[database.index()] = self.summary.records;
        }
    }

    /// Whether the large collection of `key` is being written.
    pub(super) fn is_frozen(&mut self, key: Key<'_>) -> bool {
        self.apart.last().is_some_and(|last| last.get() == key)
            && self.frozen().is_some_and(|frozen| frozen.chain.is_some())
    }

    /// Continues with the collection of `key`, which a rollback has brought back.
    pub(super) fn refreeze(&mut self, key: Key<'_>, chain: Option<u32>) {
        if self.apart.last().is_some_and(|last| last.get() == key) {
            self.frozen().into_iter().for_each(|frozen| frozen.chain = chain);
        }
    }

    /// Queues a deletion, which is written if the key is still missing by then.
    pub(super) fn record_removed(&mut self, key: Key<'_>) {
        self.has_overflowed |= self.removed.len() > REMOVED_BYTES_MAX;
        if !self.has_overflowed {
            SavedRecord::deletion(key).put(&mut self.removed);
        }
    }

    fn put_deletion(&mut self, key: Key<'_>, out: &mut Vec<u8>) {
        SavedRecord::deletion(key).put(out);
        self.summary.records += 1;
    }
}

impl Shard {
    /// Begins a snapshot, in the place of one that is under way.
    pub fn begin_save(&mut self) {
        self.end_save();
        let saving = Saving { horizon: self.horizon_to_save(), ..Saving::default() };
        (self.saving, self.is_watched) = (Some(Box::new(saving)), true);
    }

    /// The snapshot under way has all deletions that arrived after this, and before it was begun.
    pub fn saved_horizon(&self) -> Instant {
        let left_out = self.saving.as_ref().map(|saving| saving.horizon);
        left_out.unwrap_or_default().max(self.tombstone_horizon())
    }

    /// Ends the snapshot, if one is running, and returns a summary of what was written.
    pub fn end_save(&mut self) -> Option<CoreSummary> {
        let Saving { part, mut summary, .. } = *self.saving.take()?;
        self.record_watchers();
        if let Some(Part::String { item, .. }) = part {
            self.unpin(item);
        }
        summary.next_version = self.next_cas;
        // An overdraft must not make the next start with the same limit leave keys out.
        let pages = self.slab.pages_in_use().min(self.slab.pages_max());
        summary.memory_bytes = u64::from(pages) * self.slab.page_bytes() as u64;
        Some(summary)
    }

    /// Notes an item that leaves the index.
    pub(super) fn record_unsaved(&mut self, head: &Head, reason: RemovalReason) {
        let Some(saving) = &mut self.saving else { return };
        let memory = self.slab.memory();
        if let Some(frozen) = saving.frozen().filter(|it| it.chain == head.chain(memory)) {
            frozen.chain = None;
        }
        let place = head.hash(memory, &self.hash_secret).bucket_bits().reverse_bits();
        if reason != RemovalReason::Flushed && u64::from(place) < saving.position {
            saving.record_removed(head.full_key(memory));
        }
    }

    /// Whether a snapshot waits for a transaction to end. No other should begin meanwhile, or a
    /// busy key might never be saved.
    pub fn snapshot_awaits_commit(&self) -> bool {
        self.saving.as_ref().is_some_and(|saving| saving.awaits_commit)
    }

    /// Appends deletions of the keys that were passed and have gone since the last call. Due after every turn.
    pub fn save_removals(&mut self, out: &mut Vec<u8>, now: Instant) -> Result<(), RemovalsLost> {
        let mut saving = self.saving.take().expect("it was begun");
        saving.awaits_commit = false;
        let mut removed = mem::take(&mut saving.removed);
        for record in SavedRecords::new(&removed) {
            let key = record.expect("it was written here").key;
            if self.find_alive(key, now).is_none()
                && !self.undo.defer_deletion(self.hash_key(key))
                && !self.save_tombstone(key, &mut saving.summary, out, now)
            {
                saving.put_deletion(key, out);
            }
        }
        removed.clear();
        saving.removed = removed;
        if self.saving.insert(saving).has_overflowed { Err(RemovalsLost) } else { Ok(()) }
    }

    /// Appends the records of the next slice. False if all keys have been passed.
    pub fn save_slice(
        &mut self,
        out: &mut Vec<u8>,
        now: Instant,
        state_of: impl Fn(KeyHash) -> CollectionState,
    ) -> bool {
        // A core that has stopped does nothing else.
        self.advance_backlogs(now);
        let mut saving = self.saving.take().expect("it was begun");
        let (full, mut buckets) = (out.len() + SLICE_BYTES, 0);
        saving.awaits_commit = false;
        while out.len() < full {
            if let Some(key) = saving.apart.pop() {
                let state = state_of(self.hash_key(key.get()));
                let is_frozen = saving.frozen().is_some_and(|frozen| frozen.chain.is_some());
                let is_busy = self.is_busy(&key.bytes, self.hash_key(key.get()));
                saving.awaits_commit = self.undo.contains(self.hash_key(key.get()))
                    && !(is_frozen && self.find_alive(key.get(), now).is_some());
                let waits = saving.awaits_commit
                    || (state == CollectionState::Changing || is_busy) && !is_frozen;
                if !waits {
                    saving.part = self.save_part(&mut saving, key.get(), state, out, now);
                }
                if waits || saving.part.is_some() {
                    saving.apart.push(key);
                    break;
                }
            } else if saving.position < END && buckets < SLICE_BUCKETS {
                let (_, bits) = self.index.bucket_with((saving.position as u32).reverse_bits());
                if self.undo.overlaps(saving.position..saving.position + (END >> bits)) {
                    saving.awaits_commit = true;
                    break;
                }
                self.save_bucket(&mut saving, out, now, &state_of);
                buckets += 1;
            } else {
                break;
            }
        }
        let has_more = saving.position < END || !saving.apart.is_empty();
        self.saving = Some(saving);
        has_more
    }

    fn save_bucket(
        &self,
        saving: &mut Saving,
        out: &mut Vec<u8>,
        now: Instant,
        state_of: &impl Fn(KeyHash) -> CollectionState,
    ) {
        let memory = self.slab.memory();
        let (bucket, bits) = self.index.bucket_with((saving.position as u32).reverse_bits());
        saving.position += END >> bits;
        self.save_tombstones((bucket, saving.horizon), &mut saving.summary, out, now);
        self.index.visit_bucket(memory, bucket, |item| prefetch(memory, item::offset(item)));
        self.index.visit_bucket(memory, bucket, |item| {
            let head = Head::read(memory, item);
            if !self.is_alive(&head, now) {
                self.save_tombstone(head.full_key(memory), &mut saving.summary, out, now);
                return;
            }
            let is_short = head.chain(memory).is_none() && head.value_bytes(memory) <= SHORT_BYTES;
            if is_short
                && (!head.is_typed() || state_of(self.hash_of(&head)) == CollectionState::Whole)
            {
                self.put_part(&mut saving.summary, &head, 0, out, now);
            } else {
                saving.apart.push(head.full_key(memory).into());
            }
        });
    }

    /// Appends the next part of a key that is written apart. Returns where another one begins.
    fn save_part(
        &mut self,
        saving: &mut Saving,
        key: Key<'_>,
        state: CollectionState,
        out: &mut Vec<u8>,
        now: Instant,
    ) -> Option<Part> {
        if let Some(Part::String { item, at }) = saving.part {
            let head = Head::read(self.slab.memory(), item);
            let next = self.put_part(&mut saving.summary, &head, at, out, now);
            if next.is_none() {
                self.unpin(item);
            }
            return next.map(|at| Part::String { item, at });
        }
        let is_replaced = match saving.part.take() {
            Some(Part::Collection { mut frozen, is_repeated }) if frozen.chain.is_some() => {
                // A flush or its deadline has ended it, if it is not alive.
                if self.find_alive(key, now).is_some() {
                    let has_more = self.put_frozen((&mut frozen, key), &mut saving.summary, out);
                    return has_more.then_some(Part::Collection { frozen, is_repeated });
                }
                Some(is_repeated)
            }
            Some(Part::Collection { is_repeated, .. }) => Some(is_repeated),
            _ => None,
        };
        // A key that is replaced again and again counts as stored meanwhile, or the snapshot might never end.
        let is_wanted = state != CollectionState::Torn && is_replaced != Some(true);
        let Some(head) = self.find_alive(key, now).filter(|_| is_wanted) else {
            if !self.save_tombstone(key, &mut saving.summary, out, now) {
                saving.put_deletion(key, out);
            }
            return None;
        };
        if self.type_of(&head) != ValueType::String
            && let Some(chain) = head.chain(self.slab.memory())
        {
            let mut frozen = self.freeze(&head, chain, now);
            let has_more = self.put_frozen((&mut frozen, key), &mut saving.summary, out);
            return has_more
                .then_some(Part::Collection { frozen, is_repeated: is_replaced.is_some() });
        }
        let at = self.put_part(&mut saving.summary, &head, 0, out, now)?;
        self.pin(head.item);
        Some(Part::String { item: head.item, at })
    }

    /// Shows all records of an item at once, each in `buffer`.
    pub(super) fn visit_records(
        &self,
        head: &Head,
        now: Instant,
        buffer: &mut Vec<u8>,
        mut visit: impl FnMut(SavedRecord<'_>),
    ) {
        let (memory, summary) = (self.slab.memory(), &mut CoreSummary::default());
        let chain = head.chain(memory).filter(|_| self.type_of(head) != ValueType::String);
        let (mut frozen, mut next) = (chain.map(|chain| self.freeze(head, chain, now)), Some(0));
        while let Some(from) = next {
            buffer.clear();
            next = match &mut frozen {
                Some(frozen) => {
                    self.put_frozen((frozen, head.full_key(memory)), summary, buffer).then_some(0)
                }
                None => self.put_part(summary, head, from, buffer, now),
            };
            SavedRecords::new(buffer).flatten().for_each(&mut visit);
        }
    }

    /// What the first record of an item says.
    fn saved_item(&self, head: &Head, now: Instant) -> SavedItem {
        SavedItem {
            is_first: true,
            is_last: false,
            value_type: self.type_of(head),
            marks: head.marks & !EXTENSIONS,
            flags: head.flags(self.slab.memory()),
            version: head.version,
            deadline: self.deadline_of(head),
            idle_seconds: item::seconds_between(self.used_at(head), item::stamp(now)),
        }
    }

    /// Appends a packed collection, or a part of a string from byte `from` on. Returns where the rest begins.
    fn put_part(
        &self,
        summary: &mut CoreSummary,
        head: &Head,
        from: usize,
        out: &mut Vec<u8>,
        now: Instant,
    ) -> Option<usize> {
        let memory = self.slab.memory();
        let mut saved = SavedItem { is_first: from == 0, ..self.saved_item(head, now) };
        let (start, mut next) = (out.len(), None);
        saved.put(head.full_key(memory), out, |out| {
            if saved.value_type == ValueType::String {
                next = self.put_bytes(head, from, out);
            } else {
                let packed = &memory[head.value_offset(memory)..][..head.value_bytes(memory)];
                Collection::visit_packed(saved.value_type, packed, |it| put_element(it, out));
            }
            next.is_none()
        });
        saved.is_last = next.is_none();
        summary.count(&saved, out.len() - start);
        if saved.is_last {
            self.save_token((head, saved), summary, out);
        }
        next
    }

    fn put_bytes(&self, head: &Head, from: usize, out: &mut Vec<u8>) -> Option<usize> {
        let (value, end, mut at) = (self.value_of(head), from + PART_BYTES, 0);
        for piece in value.parts() {
            let within = |position: usize| position.saturating_sub(at).min(piece.len());
            out.extend_from_slice(&piece[within(from)..within(end)]);
            at += piece.len();
        }
        (end < at).then_some(end)
    }

    fn find_alive(&self, key: Key<'_>, now: Instant) -> Option<Head> {
        let (_, head) = self.find_any(key.bytes, self.hash_key(key))?;
        self.is_alive(&head, now).then_some(head)
    }

    pub(super) fn is_alive(&self, head: &Head, now: Instant) -> bool {
        !self.flush.is_flushed(head, self.slab.memory()) && !self.deadline_of(head).is_past(now)
    }
}
