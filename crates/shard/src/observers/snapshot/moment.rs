//! Saves the items of a shard as they were at one *moment*, while clients change them.
//!
//! An item that the scan has not reached is saved just before its first change or removal, and then
//! [marked](crate::items::saved_marks). A short item is copied into a *backlog* of records. A long
//! string is pinned, and a large collection is pinned and [frozen](super::frozen). An item that is
//! evicted first is left out, as if it had been evicted before the moment.
//!
//! The backlog is written before the scan continues. As it grows, the node first lifts the rate limit
//! and then pauses its clients: see [`SaveBacklog`]. A pinned value keeps its slab memory after its key
//! has gone, so clients also pause before such values take the memory of live keys.
//!
//! The tombstones of a replicated shard come before all items. So if a key is deleted after the moment, its item
//! replaces the tombstone when the snapshot is loaded.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;

use super::frozen::{Frozen, freeze, preserve_frozen, put_frozen};
use super::saved_records::{put_token, put_tombstone};
use super::{END, PART_BYTES, SHORT_BYTES, SLICE_BUCKETS, SLICE_BYTES, put_with_token, saved_item};
use crate::items::Items;
use crate::items::linking::RemovalReason;
use crate::versions::Versions;
use ringlane_collections::BlockId;
use ringlane_memory::item::{self, HAS_TTL, Head};
use ringlane_memory::prefetch::prefetch;
use ringlane_snapshot::{CoreSummary, SavedItem};
use ringlane_types::ValueType;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

/// The backlog may take this share of the memory that the shard uses, and at least this much.
const LIMIT_DIVISOR: usize = 16;
const LIMIT_BYTES_MIN: usize = 4 << 20;
/// A backlog that grows to this multiple of that share of the shard's memory limit, although clients
/// pause, loses the snapshot.
const LOST_TIMES: usize = 4;
/// Bytes of the backlog that one slice takes. They only have to be copied.
const BACKLOG_SLICE_BYTES: usize = 256 << 10;
/// The tombstones that one slice looks at.
const SLICE_TOMBSTONES: u64 = 256;
/// The bookkeeping for a pinned item.
const PINNED_BYTES: usize = 2 << 10;

/// How much a snapshot has saved ahead of its scan and not yet handed over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SaveBacklog {
    /// Little or nothing.
    #[default]
    Short,
    /// It should be written without regard to a rate limit.
    Long,
    /// Clients should pause until some has been written.
    Full,
}

/// The state of a snapshot of one moment.
pub(super) struct Moment {
    /// Keys whose reversed hash is below this have been scanned.
    position: u64,
    /// The numbers of the tombstones that are still to be written; `None` if the shard retains none.
    tombstones: Option<Range<u64>>,
    /// Tombstones that arrived before this are left out.
    pub(super) horizon: Instant,
    /// The latest time that the shard has seen.
    now: Instant,
    /// Whole records, in buffers of about [`PART_BYTES`].
    records: VecDeque<Vec<u8>>,
    /// The items that are written in parts, one after another.
    queue: VecDeque<ItemRef>,
    pinned: HashMap<u32, Pinned, ahash::RandomState>,
    /// Heap memory of `records`, `pinned` and the copied blocks.
    heap_bytes: usize,
    /// The size of the pinned values that have been deleted or replaced.
    pub(super) removed_bytes: usize,
    limit_bytes: usize,
    lost_bytes: usize,
    pub(super) is_lost: bool,
    pub(super) summary: CoreSummary,
}

struct Pinned {
    /// Its key at the moment. It may have been renamed since.
    key: KeyBuf,
    value: PinnedValue,
    /// Its share of [`Moment::removed_bytes`].
    removed_bytes: usize,
}

enum PinnedValue {
    String(PinnedString),
    Collection(Box<Frozen>),
}

/// A long string. Its bytes stay, but its metadata can change and bytes can be appended.
struct PinnedString {
    saved: SavedItem,
    token: Option<u64>,
    written: usize,
    length: usize,
}

impl Moment {
    pub(super) fn begin(now: Instant, items: &mut Items, versions: &Versions) -> Self {
        items.begin_moment();
        let mut summary = CoreSummary::default();
        summary.memory_bytes = super::memory_bytes(items);
        let share_of = |bytes: usize| LIMIT_BYTES_MIN.max(bytes / LIMIT_DIVISOR);
        Self {
            position: 0,
            tombstones: versions.deletion_numbers(),
            horizon: versions.horizon_to_save(),
            now,
            records: VecDeque::new(),
            queue: VecDeque::new(),
            pinned: HashMap::with_hasher(items.hash_secret().table_hasher()),
            heap_bytes: 0,
            removed_bytes: 0,
            limit_bytes: share_of(summary.memory_bytes as usize),
            lost_bytes: LOST_TIMES * share_of(items.slab().limit_bytes()),
            is_lost: false,
            summary,
        }
    }

    /// The state of the backlog, on a shard whose policy `evicts` any key or not.
    pub(super) fn backlog(&self, evicts: bool, items: &Items) -> SaveBacklog {
        // A full cache has no free page, and gives up a few of its oldest keys instead.
        let spare = free_bytes(items) + if evicts { self.limit_bytes / 8 } else { 0 };
        match self.heap_bytes + self.removed_bytes {
            _ if self.heap_bytes > self.limit_bytes || self.removed_bytes > spare => {
                SaveBacklog::Full
            }
            bytes if bytes > self.limit_bytes / 4 => SaveBacklog::Long,
            _ => SaveBacklog::Short,
        }
    }

    /// Whether a change of this string would leave its value to the snapshot.
    pub(super) fn keeps(&self, head: &Head, items: &Items) -> bool {
        self.pinned.contains_key(&head.item.0) || self.would_pin(head, items)
    }

    /// Whether background work may add to the backlog without making it long.
    pub(super) fn has_spare_capacity(&self) -> bool {
        self.heap_bytes + self.removed_bytes < self.limit_bytes / 8
    }

    /// Gives up what has not been written. Returns the items that the caller must unpin.
    pub(super) fn abandon(&mut self) -> impl Iterator<Item = ItemRef> + use<> {
        self.is_lost |= self.has_more();
        (self.position, self.heap_bytes, self.removed_bytes) = (END, 0, 0);
        self.records.clear();
        self.pinned.clear();
        std::mem::take(&mut self.queue).into_iter()
    }

    pub(super) fn record_time(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    /// Whether the scan has yet to reach the key with this hash.
    pub(super) fn is_ahead(&self, hash: KeyHash) -> bool {
        !self.is_lost && u64::from(hash.bucket_bits().reverse_bits()) >= self.position
    }

    /// Saves an item that [is ahead](Self::is_ahead) of the scan, and its CAS `token` if a client has chosen one,
    /// before it changes.
    pub(super) fn preserve(&mut self, head: &Head, token: Option<u64>, items: &mut Items) {
        let is_needed = self.needs(head, items);
        if !is_needed && !self.buries(head, items) {
            return;
        }
        items.mark_saved(head.item);
        if !is_needed {
            self.add_tombstone(head, items);
        } else if is_short(head, items) {
            let now = self.now;
            self.add_to_backlog(|summary, out| {
                put_with_token(summary, head, 0, out, now, items, token);
            });
        } else {
            self.pin(head, token, items);
        }
        self.is_lost |= self.heap_bytes > self.lost_bytes;
    }

    /// Saves the tombstone of a key that is about to change, unless that has been written.
    pub(super) fn preserve_tombstone(&mut self, hash: KeyHash, items: &Items, versions: &Versions) {
        let Some(unwritten) = self.tombstones.as_ref().filter(|it| !it.is_empty()) else { return };
        let Some(number) = versions.deletion_number(hash).filter(|it| unwritten.contains(it))
        else {
            return;
        };
        let mut record = Vec::new();
        self.put_numbered(number, &mut record, items, versions);
        if !record.is_empty() && !self.is_lost {
            self.heap_bytes += record.capacity();
            self.is_lost = self.heap_bytes > self.lost_bytes;
            // No item has been written yet, so this precedes all of them.
            self.records.push_front(record);
        }
    }

    /// Appends the tombstone with this `number`, unless it is gone or left out.
    fn put_numbered(&mut self, number: u64, out: &mut Vec<u8>, items: &Items, versions: &Versions) {
        if let Some((key, record)) = versions.numbered_deletion(number, self.now, items)
            && record.used > self.horizon
        {
            put_tombstone(key, record.version, &mut self.summary, out);
        }
    }

    fn add_to_backlog(&mut self, put: impl FnOnce(&mut CoreSummary, &mut Vec<u8>)) {
        if self.records.back().is_none_or(|records| records.len() >= PART_BYTES) {
            self.records.push_back(Vec::new());
        }
        let records = self.records.back_mut().expect("one has just been added");
        let before = records.capacity();
        put(&mut self.summary, records);
        self.heap_bytes += records.capacity() - before;
    }

    /// Saves the tombstone of an expired item that is being removed.
    pub(super) fn record_expired(&mut self, head: &Head, items: &Items) {
        if self.buries(head, items) && self.is_ahead(items.hash_of(head)) {
            self.add_tombstone(head, items);
            self.is_lost |= self.heap_bytes > self.lost_bytes;
        }
    }

    fn add_tombstone(&mut self, head: &Head, items: &Items) {
        let key = head.full_key(items.memory());
        self.add_to_backlog(|summary, out| put_tombstone(key, head.version, summary, out));
    }

    /// Whether an item is saved as a tombstone once it has expired.
    fn buries(&self, head: &Head, items: &Items) -> bool {
        self.tombstones.is_some() && items.is_of_moment(head)
    }

    /// Saves an item that is about to be deleted, replaced or reclaimed after a flush.
    pub(super) fn preserve_removed(
        &mut self,
        head: &Head,
        reason: RemovalReason,
        items: &mut Items,
    ) {
        // Clients expect the memory of flushed keys to be free. The next attempt lacks them.
        self.is_lost |= reason == RemovalReason::Flushed
            && free_bytes(items) < self.limit_bytes
            && self.would_pin(head, items);
        if self.is_ahead(items.hash_of(head)) {
            self.preserve(head, None, items);
        }
        if let Some(pinned) = self.pinned.get_mut(&head.item.0).filter(|it| it.removed_bytes == 0) {
            pinned.removed_bytes = head.value_bytes(items.memory());
            self.removed_bytes += pinned.removed_bytes;
        }
    }

    pub(super) fn has_pinned(&self, item: ItemRef) -> bool {
        self.pinned.contains_key(&item.0)
    }

    /// Records that a pinned item has moved to another chunk.
    pub(super) fn record_moved(&mut self, from: ItemRef, to: ItemRef) {
        let pinned = self.pinned.remove(&from.0).expect("it is pinned");
        self.pinned.insert(to.0, pinned);
        self.queue.iter_mut().filter(|item| **item == from).for_each(|item| *item = to);
    }

    /// Records that a removed item has a key again, so that its memory is not held for the snapshot alone.
    pub(super) fn record_relinked(&mut self, item: ItemRef) {
        if let Some(pinned) = self.pinned.get_mut(&item.0) {
            self.removed_bytes -= std::mem::take(&mut pinned.removed_bytes);
        }
    }

    /// Whether saving an item now would keep its memory in use.
    pub(super) fn would_pin(&self, head: &Head, items: &Items) -> bool {
        !is_short(head, items) && self.is_ahead(items.hash_of(head)) && self.needs(head, items)
    }

    /// Copies a block of a frozen collection before it changes.
    pub(super) fn preserve_block(
        &mut self,
        owner: ItemRef,
        block: BlockId,
        is_new: bool,
        items: &Items,
    ) {
        let value = self.pinned.get_mut(&owner.0).map(|pinned| &mut pinned.value);
        if let Some(PinnedValue::Collection(frozen)) = value.filter(|_| !self.is_lost) {
            let before = frozen.copied_bytes();
            preserve_frozen(frozen, owner, block, is_new, items);
            self.heap_bytes += frozen.copied_bytes() - before;
            self.is_lost |= self.heap_bytes > self.lost_bytes;
        }
    }

    /// Whether an item existed at the moment, has not been saved, and has not expired since.
    fn needs(&self, head: &Head, items: &Items) -> bool {
        // A running transaction may still prolong an item that has expired for other clients.
        let has_expired =
            head.has(HAS_TTL) && items.deadline_of(head).is_past(items.expiry_time(self.now));
        items.is_of_moment(head) && !has_expired
    }

    fn pin(&mut self, head: &Head, token: Option<u64>, items: &mut Items) {
        items.pin_exempt(head.item);
        let chain = head.chain(items.memory()).filter(|_| items.type_of(head) != ValueType::String);
        let value = match chain {
            Some(chain) => PinnedValue::Collection(Box::new(freeze(head, chain, self.now, items))),
            None => PinnedValue::String(PinnedString {
                saved: saved_item(head, self.now, items),
                token,
                written: 0,
                length: head.value_bytes(items.memory()),
            }),
        };
        let key = head.full_key(items.memory()).into();
        self.queue.push_back(head.item);
        self.pinned.insert(head.item.0, Pinned { key, value, removed_bytes: 0 });
        self.heap_bytes += PINNED_BYTES;
    }

    /// Whether any item is still to be written.
    pub(super) fn has_more(&self) -> bool {
        self.position < END || !self.queue.is_empty() || !self.records.is_empty()
    }

    /// Appends the next records. Returns an item that has been finished, which the caller must unpin.
    pub(super) fn put_slice(
        &mut self,
        out: &mut Vec<u8>,
        items: &mut Items,
        versions: &Versions,
    ) -> Option<ItemRef> {
        if let Some(numbers) = self.tombstones.as_mut().filter(|it| !Range::is_empty(it)) {
            let end = numbers.end.min(numbers.start + SLICE_TOMBSTONES);
            for number in std::mem::replace(&mut numbers.start, end)..end {
                self.put_numbered(number, out, items, versions);
            }
            return None;
        }
        let start = out.len();
        while out.len() - start < BACKLOG_SLICE_BYTES
            && let Some(records) = self.records.pop_front()
        {
            self.heap_bytes -= records.capacity();
            out.extend_from_slice(&records);
        }
        let full = out.len() + SLICE_BYTES;
        for _ in 0..SLICE_BUCKETS {
            if !self.queue.is_empty() {
                return self.put_pinned(out, items);
            }
            if self.position == END || out.len() >= full {
                break;
            }
            self.put_bucket(out, items, versions);
        }
        None
    }

    fn put_bucket(&mut self, out: &mut Vec<u8>, items: &mut Items, versions: &Versions) {
        let (memory, mut long) = (items.memory(), Vec::new());
        let (bucket, bits) = items.index().bucket_with((self.position as u32).reverse_bits());
        self.position += END >> bits;
        items.index().visit_bucket(memory, bucket, |item| prefetch(memory, item::offset(item)));
        items.index().visit_bucket(memory, bucket, |item| match Head::read(memory, item) {
            head if !self.needs(&head, items) => {
                if self.buries(&head, items) {
                    put_tombstone(head.full_key(memory), head.version, &mut self.summary, out);
                }
            }
            head if !is_short(&head, items) => long.push(head),
            head => {
                let token = versions.token_of(&head, items);
                put_with_token(&mut self.summary, &head, 0, out, self.now, items, token);
            }
        });
        long.iter().for_each(|head| self.pin(head, versions.token_of(head, items), items));
    }

    /// Appends a part of the first pinned item, and returns the item after its last part.
    fn put_pinned(&mut self, out: &mut Vec<u8>, items: &Items) -> Option<ItemRef> {
        let item = *self.queue.front().expect("there is one");
        let head = Head::read(items.memory(), item);
        let pinned = self.pinned.get_mut(&item.0).expect("a queued item is pinned");
        let key = pinned.key.get();
        let has_more = match &mut pinned.value {
            PinnedValue::String(string) => {
                string.put_part(key, &head, &mut self.summary, out, items)
            }
            PinnedValue::Collection(frozen) => {
                let before = frozen.copied_bytes();
                let has_more = put_frozen((frozen, key), &mut self.summary, out, items);
                self.heap_bytes -= before - if has_more { frozen.copied_bytes() } else { 0 };
                has_more
            }
        };
        if has_more {
            return None;
        }
        self.heap_bytes -= PINNED_BYTES;
        self.removed_bytes -= pinned.removed_bytes;
        self.pinned.remove(&item.0);
        self.queue.pop_front()
    }
}

impl PinnedString {
    /// Appends the next part. False after the last one.
    fn put_part(
        &mut self,
        key: Key<'_>,
        head: &Head,
        summary: &mut CoreSummary,
        out: &mut Vec<u8>,
        items: &Items,
    ) -> bool {
        let (start, range) = (out.len(), self.written..self.length.min(self.written + PART_BYTES));
        (self.saved.is_first, self.saved.is_last) = (range.start == 0, range.end == self.length);
        self.written = range.end;
        super::save_condition(head, &self.saved, summary, out, items);
        self.saved.put(key, out, |out| {
            super::put_range(head, range, out, items);
            self.saved.is_last
        });
        summary.count(&self.saved, out.len() - start);
        if let Some(token) = self.token.filter(|_| self.saved.is_last) {
            put_token(key, self.saved, token, summary, out);
        }
        !self.saved.is_last
    }
}

fn free_bytes(items: &Items) -> usize {
    items.slab().pages_unused() as usize * items.slab().page_bytes()
}

/// Whether an item is saved as one record, and at once.
fn is_short(head: &Head, items: &Items) -> bool {
    let is_packed = items.type_of(head) != ValueType::String;
    head.chain(items.memory()).is_none()
        && (is_packed || head.value_bytes(items.memory()) <= SHORT_BYTES)
}
