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
use std::ops::Range;

use super::Observers;
use crate::item::{self, EXTENSIONS, Head};
use crate::items::Items;
use crate::items::linking::RemovalReason;
use crate::prefetch::prefetch;
use crate::versions::Versions;
use frozen::{Frozen, freeze, put_frozen};
use ringlane_collections::Collection;
use ringlane_snapshot::{CoreSummary, SavedItem, SavedRecord, SavedRecords, put_element};
use ringlane_types::ValueType;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Databases, Key, KeyBuf};
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;
use saved_records::{save_token, save_tombstone, save_tombstones};

pub(crate) mod frozen;
mod saved_records;

#[cfg(test)]
mod tests;

/// A slice ends after this many bytes, or this many buckets: a request that arrives meanwhile waits for it.
const SLICE_BYTES: usize = 16 << 10;
const SLICE_BUCKETS: usize = 12;
/// The length of a part of a value.
const PART_BYTES: usize = 64 << 10;
/// Longest value that is written with its bucket.
const SHORT_BYTES: usize = 16 << 10;
/// Bytes of deletions that may wait for `Shard::save_removals`. With more the snapshot is lost.
const REMOVED_BYTES_MAX: usize = 8 << 20;
/// The position after the last hash.
const END: u64 = 1 << 32;

/// A snapshot that is being taken.
#[derive(Default)]
pub(crate) struct Saving {
    /// Keys whose reversed hash is below this have been scanned.
    position: u64,
    /// Keys of the last bucket that are written separately, last first.
    apart: Vec<KeyBuf>,
    /// Progress of the last key in `apart`.
    part: Option<Part>,
    /// Deletions of scanned keys whose item was removed or replaced.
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
    /// At a collection's next block; `is_repeated` if it replaced one that was being written.
    Collection { frozen: Frozen, is_repeated: bool },
}

/// Whether a snapshot can save a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectionState {
    /// The collection can be saved.
    Whole,
    /// A command is partly applied, and will finish.
    Changing,
    /// A command is partly applied, and will never finish.
    Torn,
}

/// Too many keys were removed at once to record, so the snapshot would bring some back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemovalsLost;

impl Saving {
    pub(crate) fn frozen(&mut self) -> Option<&mut Frozen> {
        match &mut self.part {
            Some(Part::Collection { frozen, .. }) => Some(frozen),
            _ => None,
        }
    }

    pub(crate) fn record_flush(&mut self, databases: Databases) {
        for database in databases.iter() {
            self.summary.flushed[database.index()] = self.summary.records;
        }
    }

    /// The collection that is being written, if it is that of `key`.
    fn frozen_of(&mut self, key: Key<'_>) -> Option<&mut Frozen> {
        self.apart.last().filter(|last| last.get() == key)?;
        self.frozen()
    }

    /// Queues a deletion, which is written if the key is still missing by then.
    pub(crate) fn record_removed(&mut self, key: Key<'_>) {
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

/// The keys with uncommitted changes, at which a snapshot waits.
pub(crate) trait Uncommitted {
    /// Whether the key has uncommitted changes.
    fn contains(&self, hash: KeyHash) -> bool;

    /// Whether any key in this range of a snapshot's walk has uncommitted changes.
    fn overlaps(&self, range: Range<u64>) -> bool;

    /// Postpones a snapshot's deletion record until the key's transaction ends, if it has one.
    fn defer_deletion(&mut self, hash: KeyHash) -> bool;
}

impl Observers {
    pub(crate) fn begin_save(&mut self, items: &mut Items, versions: &Versions) {
        self.end_save(items, versions);
        let saving = Saving { horizon: versions.horizon_to_save(), ..Saving::default() };
        (self.saving, self.is_watched) = (Some(Box::new(saving)), true);
    }

    pub(crate) fn saved_horizon(&self, versions: &Versions) -> Instant {
        let left_out = self.saving.as_ref().map(|saving| saving.horizon);
        left_out.unwrap_or_default().max(versions.tombstone_horizon())
    }

    pub(crate) fn end_save(
        &mut self,
        items: &mut Items,
        versions: &Versions,
    ) -> Option<CoreSummary> {
        let Saving { part, mut summary, .. } = *self.saving.take()?;
        self.record_watchers();
        if let Some(Part::String { item, .. }) = part {
            items.unpin(item, self);
        }
        summary.next_version = versions.next_version();
        // An overdraft must not make the next start with the same limit leave keys out.
        let pages = items.slab().pages_in_use().min(items.slab().pages_max());
        summary.memory_bytes = u64::from(pages) * items.slab().page_bytes() as u64;
        Some(summary)
    }

    /// Records an item that leaves the index.
    pub(super) fn record_unsaved(&mut self, head: &Head, reason: RemovalReason, items: &Items) {
        let Some(saving) = &mut self.saving else { return };
        let memory = items.memory();
        if let Some(frozen) = saving.frozen().filter(|it| it.chain == head.chain(memory)) {
            frozen.chain = None;
        }
        let place = head.hash(memory, items.hash_secret()).bucket_bits().reverse_bits();
        if reason != RemovalReason::Flushed && u64::from(place) < saving.position {
            saving.record_removed(head.full_key(memory));
        }
    }

    pub(crate) fn snapshot_awaits_commit(&self) -> bool {
        self.saving.as_ref().is_some_and(|saving| saving.awaits_commit)
    }

    pub(crate) fn put_removals(
        &mut self,
        out: &mut Vec<u8>,
        now: Instant,
        undo: &mut impl Uncommitted,
        items: &Items,
        versions: &Versions,
    ) -> Result<(), RemovalsLost> {
        let mut saving = self.saving.take().expect("it was begun");
        saving.awaits_commit = false;
        let mut removed = mem::take(&mut saving.removed);
        for record in SavedRecords::new(&removed) {
            let key = record.expect("it was written here").key;
            if items.find_alive(key, now).is_none()
                && !undo.defer_deletion(items.hash_key(key))
                && !save_tombstone(key, &mut saving.summary, out, now, items, versions)
            {
                saving.put_deletion(key, out);
            }
        }
        removed.clear();
        saving.removed = removed;
        if self.saving.insert(saving).has_overflowed { Err(RemovalsLost) } else { Ok(()) }
    }

    pub(crate) fn put_slice(
        &mut self,
        out: &mut Vec<u8>,
        now: Instant,
        undo: &impl Uncommitted,
        items: &mut Items,
        versions: &Versions,
        state_of: impl Fn(KeyHash) -> CollectionState,
    ) -> bool {
        let mut saving = self.saving.take().expect("it was begun");
        let (full, mut buckets) = (out.len() + SLICE_BYTES, 0);
        saving.awaits_commit = false;
        while out.len() < full {
            if let Some(key) = saving.apart.pop() {
                let state = state_of(items.hash_key(key.get()));
                let is_frozen = saving.frozen().is_some_and(|frozen| frozen.chain.is_some());
                let is_busy = items.is_busy(&key.bytes, items.hash_key(key.get()));
                saving.awaits_commit = undo.contains(items.hash_key(key.get()))
                    && !(is_frozen && items.find_alive(key.get(), now).is_some());
                let waits = saving.awaits_commit
                    || (state == CollectionState::Changing || is_busy) && !is_frozen;
                if !waits {
                    let next = save_part(&mut saving, key.get(), state, out, now, items, versions);
                    if let (Some(Part::String { item, .. }), None) = (&saving.part, &next) {
                        items.unpin(*item, self);
                    }
                    saving.part = next;
                }
                if waits || saving.part.is_some() {
                    saving.apart.push(key);
                    break;
                }
            } else if saving.position < END && buckets < SLICE_BUCKETS {
                let (_, bits) = items.index().bucket_with((saving.position as u32).reverse_bits());
                if undo.overlaps(saving.position..saving.position + (END >> bits)) {
                    saving.awaits_commit = true;
                    break;
                }
                save_bucket(&mut saving, out, now, items, versions, &state_of);
                buckets += 1;
            } else {
                break;
            }
        }
        let has_more = saving.position < END || !saving.apart.is_empty();
        self.saving = Some(saving);
        has_more
    }

    #[inline]
    pub(crate) fn is_saving(&self) -> bool {
        self.saving.is_some()
    }

    /// Records that all items were removed and the index was reset.
    pub(crate) fn record_clear(&mut self) {
        if let Some(saving) = &mut self.saving {
            saving.position = END;
            saving.frozen().into_iter().for_each(|frozen| frozen.chain = None);
        }
    }

    /// Whether a snapshot is writing the large collection of `key`.
    pub(crate) fn is_frozen(&mut self, key: Key<'_>) -> bool {
        let frozen = self.saving.as_mut().and_then(|saving| saving.frozen_of(key));
        frozen.is_some_and(|frozen| frozen.chain.is_some())
    }

    /// Continues the snapshot with the collection of `key`, which a rollback has brought back.
    pub(crate) fn refreeze(&mut self, key: Key<'_>, chain: Option<u32>) {
        let frozen = self.saving.as_mut().and_then(|saving| saving.frozen_of(key));
        frozen.into_iter().for_each(|frozen| frozen.chain = chain);
    }

    /// Queues a deletion that a snapshot has postponed until the end of a transaction.
    pub(crate) fn resume_deletion(&mut self, key: Key<'_>) {
        self.saving.iter_mut().for_each(|saving| saving.record_removed(key));
    }
}

fn save_bucket(
    saving: &mut Saving,
    out: &mut Vec<u8>,
    now: Instant,
    items: &Items,
    versions: &Versions,
    state_of: &impl Fn(KeyHash) -> CollectionState,
) {
    let memory = items.memory();
    let (bucket, bits) = items.index().bucket_with((saving.position as u32).reverse_bits());
    saving.position += END >> bits;
    save_tombstones((bucket, saving.horizon), &mut saving.summary, out, now, items, versions);
    items.index().visit_bucket(memory, bucket, |item| prefetch(memory, item::offset(item)));
    items.index().visit_bucket(memory, bucket, |item| {
        let head = Head::read(memory, item);
        if !items.is_alive(&head, now) {
            save_tombstone(head.full_key(memory), &mut saving.summary, out, now, items, versions);
            return;
        }
        let is_short = head.chain(memory).is_none() && head.value_bytes(memory) <= SHORT_BYTES;
        if is_short
            && (!head.is_typed() || state_of(items.hash_of(&head)) == CollectionState::Whole)
        {
            put_part(&mut saving.summary, &head, 0, out, now, items, versions);
        } else {
            saving.apart.push(head.full_key(memory).into());
        }
    });
}

/// Appends the next part of a separately written key. Returns where the following part begins.
fn save_part(
    saving: &mut Saving,
    key: Key<'_>,
    state: CollectionState,
    out: &mut Vec<u8>,
    now: Instant,
    items: &mut Items,
    versions: &Versions,
) -> Option<Part> {
    if let Some(Part::String { item, at }) = saving.part {
        let head = Head::read(items.memory(), item);
        let next = put_part(&mut saving.summary, &head, at, out, now, items, versions);

        return next.map(|at| Part::String { item, at });
    }
    let is_replaced = match saving.part.take() {
        Some(Part::Collection { mut frozen, is_repeated }) if frozen.chain.is_some() => {
            // If the key is not alive, it was flushed or has expired.
            if items.find_alive(key, now).is_some() {
                let has_more = put_frozen((&mut frozen, key), &mut saving.summary, out, items);
                return has_more.then_some(Part::Collection { frozen, is_repeated });
            }
            Some(is_repeated)
        }
        Some(Part::Collection { is_repeated, .. }) => Some(is_repeated),
        _ => None,
    };
    // Treat a repeatedly replaced key as newer than the snapshot, which might otherwise never end.
    let is_wanted = state != CollectionState::Torn && is_replaced != Some(true);
    let Some(head) = items.find_alive(key, now).filter(|_| is_wanted) else {
        if !save_tombstone(key, &mut saving.summary, out, now, items, versions) {
            saving.put_deletion(key, out);
        }
        return None;
    };
    if items.type_of(&head) != ValueType::String
        && let Some(chain) = head.chain(items.memory())
    {
        let mut frozen = freeze(&head, chain, now, items);
        let has_more = put_frozen((&mut frozen, key), &mut saving.summary, out, items);
        return has_more.then_some(Part::Collection { frozen, is_repeated: is_replaced.is_some() });
    }
    let at = put_part(&mut saving.summary, &head, 0, out, now, items, versions)?;
    items.pin(head.item);
    Some(Part::String { item: head.item, at })
}

/// Visits all records of an item at once, each built in `buffer`.
pub(crate) fn visit_records(
    head: &Head,
    now: Instant,
    buffer: &mut Vec<u8>,
    items: &Items,
    versions: &Versions,
    mut visit: impl FnMut(SavedRecord<'_>),
) {
    let (memory, summary) = (items.memory(), &mut CoreSummary::default());
    let chain = head.chain(memory).filter(|_| items.type_of(head) != ValueType::String);
    let (mut frozen, mut next) = (chain.map(|chain| freeze(head, chain, now, items)), Some(0));
    while let Some(from) = next {
        buffer.clear();
        next = match &mut frozen {
            Some(frozen) => {
                put_frozen((frozen, head.full_key(memory)), summary, buffer, items).then_some(0)
            }
            None => put_part(summary, head, from, buffer, now, items, versions),
        };
        SavedRecords::new(buffer).flatten().for_each(&mut visit);
    }
}

/// The metadata of an item's first record.
fn saved_item(head: &Head, now: Instant, items: &Items) -> SavedItem {
    SavedItem {
        is_first: true,
        is_last: false,
        value_type: items.type_of(head),
        marks: head.marks & !EXTENSIONS,
        flags: head.flags(items.memory()),
        version: head.version,
        deadline: items.deadline_of(head),
        idle_seconds: item::seconds_between(items.used_at(head), item::stamp(now)),
    }
}

/// Appends a packed collection, or a part of a string from byte `from` on. Returns where the rest begins.
fn put_part(
    summary: &mut CoreSummary,
    head: &Head,
    from: usize,
    out: &mut Vec<u8>,
    now: Instant,
    items: &Items,
    versions: &Versions,
) -> Option<usize> {
    let memory = items.memory();
    let mut saved = SavedItem { is_first: from == 0, ..saved_item(head, now, items) };
    let (start, mut next) = (out.len(), None);
    saved.put(head.full_key(memory), out, |out| {
        if saved.value_type == ValueType::String {
            next = put_bytes(head, from, out, items);
        } else {
            let packed = head.unchained_value(memory);
            Collection::visit_packed(saved.value_type, packed, |it| put_element(it, out));
        }
        next.is_none()
    });
    saved.is_last = next.is_none();
    summary.count(&saved, out.len() - start);
    if saved.is_last {
        save_token((head, saved), summary, out, items, versions);
    }
    next
}

fn put_bytes(head: &Head, from: usize, out: &mut Vec<u8>, items: &Items) -> Option<usize> {
    let (value, end, mut at) = (items.value_of(head), from + PART_BYTES, 0);
    for piece in value.parts() {
        let within = |position: usize| position.saturating_sub(at).min(piece.len());
        out.extend_from_slice(&piece[within(from)..within(end)]);
        at += piece.len();
    }
    (end < at).then_some(end)
}
