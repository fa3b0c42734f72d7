//! Saves each record of a replicated shard in its state at the time of the scan's visit.
//!
//! If the item is removed later, for any reason, a deletion record follows. A flush invalidates the
//! records written before it. A long string is pinned and written in parts. A large collection is
//! also written in parts, in its state at the first part: see `frozen`.

use std::mem;

use super::frozen::{Frozen, freeze, put_frozen};
use super::saved_records::{save_tombstone, save_tombstones};
use super::{END, SHORT_BYTES, SLICE_BUCKETS, SLICE_BYTES, put_with_token};
use crate::items::Items;
use crate::items::linking::RemovalReason;
use crate::versions::Versions;
use ringlane_memory::item::{self, Head};
use ringlane_memory::prefetch::prefetch;
use ringlane_snapshot::{CoreSummary, SavedRecord, SavedRecords};
use ringlane_types::ValueType;
use ringlane_types::key::{Databases, Key, KeyBuf};
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

/// Bytes of deletions that may wait for `Shard::save_removals`. With more the snapshot is lost.
const REMOVED_BYTES_MAX: usize = 8 << 20;

/// The state of a rolling snapshot.
#[derive(Default)]
pub(super) struct Rolling {
    /// Keys whose reversed hash is below this have been scanned.
    position: u64,
    /// Keys of the last bucket that are written separately, last first.
    apart: Vec<KeyBuf>,
    /// Progress of the last key in `apart`.
    part: Option<Part>,
    /// Deletions of scanned keys whose item was removed or replaced.
    removed: Vec<u8>,
    /// The size of the pinned string, once it has been deleted or replaced.
    pub(super) removed_bytes: usize,
    pub(super) is_lost: bool,
    /// Tombstones that arrived before this are left out.
    pub(super) horizon: Instant,
    pub(super) summary: CoreSummary,
}

/// Where the next part of a value begins.
enum Part {
    /// At this byte of a pinned item. Earlier releases take a part with another version for a CAS token.
    String { item: ItemRef, at: usize, version: u64 },
    /// At a collection's next block; `is_repeated` if it replaced one that was being written.
    Collection { frozen: Frozen, is_repeated: bool },
}

impl Rolling {
    pub(super) fn begin(versions: &Versions) -> Self {
        Self { horizon: versions.horizon_to_save(), ..Self::default() }
    }

    pub(super) fn frozen(&mut self) -> Option<&mut Frozen> {
        match &mut self.part {
            Some(Part::Collection { frozen, .. }) => Some(frozen),
            _ => None,
        }
    }

    /// The string that is being written.
    pub(super) fn pinned(&self) -> Option<ItemRef> {
        match self.part {
            Some(Part::String { item, .. }) => Some(item),
            _ => None,
        }
    }

    /// Gives up what has not been written. Returns the string that the caller must unpin.
    pub(super) fn abandon(&mut self) -> Option<ItemRef> {
        let pinned = self.pinned();
        self.is_lost = true;
        self.position = END;
        self.apart.clear();
        self.part = None;
        self.removed_bytes = 0;
        pinned
    }

    pub(super) fn record_flush(&mut self, databases: Databases) {
        for database in databases.iter() {
            self.summary.flushed[database.index()] = self.summary.records;
        }
    }

    /// Records that all items were removed and the index was reset.
    pub(super) fn record_clear(&mut self) {
        self.position = END;
        self.frozen().into_iter().for_each(|frozen| frozen.chain = None);
    }

    /// Queues a deletion for a scanned key, which is written if the key is still missing by then.
    pub(super) fn record_removed(&mut self, head: &Head, reason: RemovalReason, items: &Items) {
        let memory = items.memory();
        if let Some(frozen) = self.frozen().filter(|it| it.chain == head.chain(memory)) {
            frozen.chain = None;
        }
        if self.pinned() == Some(head.item) {
            self.removed_bytes = head.value_bytes(memory);
        }
        let place = head.hash(memory, items.hash_secret()).bucket_bits().reverse_bits();
        if reason != RemovalReason::Flushed && u64::from(place) < self.position {
            self.is_lost |= self.removed.len() > REMOVED_BYTES_MAX;
            if !self.is_lost {
                SavedRecord::deletion(head.full_key(memory)).put(&mut self.removed);
            }
        }
    }

    fn put_deletion(&mut self, key: Key<'_>, out: &mut Vec<u8>) {
        SavedRecord::deletion(key).put(out);
        self.summary.records += 1;
    }

    pub(super) fn put_removals(
        &mut self,
        out: &mut Vec<u8>,
        now: Instant,
        items: &Items,
        versions: &Versions,
    ) {
        let mut removed = mem::take(&mut self.removed);
        for record in SavedRecords::new(&removed) {
            let key = record.expect("it was written here").key;
            if items.find_alive(key, now).is_none()
                && !save_tombstone(key, &mut self.summary, out, now, items, versions)
            {
                self.put_deletion(key, out);
            }
        }
        removed.clear();
        self.removed = removed;
    }

    /// Whether any key is still to be scanned.
    pub(super) fn has_more(&self) -> bool {
        self.position < END || !self.apart.is_empty()
    }

    /// Appends the next records. Returns a string that has been finished, which the caller must unpin.
    pub(super) fn put_slice(
        &mut self,
        out: &mut Vec<u8>,
        now: Instant,
        items: &mut Items,
        versions: &Versions,
    ) -> Option<ItemRef> {
        let (full, mut buckets) = (out.len() + SLICE_BYTES, 0);
        while out.len() < full {
            if let Some(key) = self.apart.pop() {
                let is_frozen = self.frozen().is_some_and(|frozen| frozen.chain.is_some());
                let waits = items.is_busy(&key.bytes, items.hash_key(key.get())) && !is_frozen;
                let pinned = self.pinned();
                if !waits {
                    self.part = save_part(self, key.get(), out, now, items, versions);
                }
                if waits || self.part.is_some() {
                    self.apart.push(key);
                    break;
                }
                if pinned.is_some() {
                    self.removed_bytes = 0;
                    return pinned;
                }
            } else if self.position < END && buckets < SLICE_BUCKETS {
                save_bucket(self, out, now, items, versions);
                buckets += 1;
            } else {
                break;
            }
        }
        None
    }
}

fn save_bucket(
    saving: &mut Rolling,
    out: &mut Vec<u8>,
    now: Instant,
    items: &Items,
    versions: &Versions,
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
        if head.chain(memory).is_none() && head.value_bytes(memory) <= SHORT_BYTES {
            let token = versions.token_of(&head, items);
            put_with_token(&mut saving.summary, &head, 0, out, now, items, token);
        } else {
            saving.apart.push(head.full_key(memory).into());
        }
    });
}

/// Appends the next part of a separately written key. Returns where the following part begins.
fn save_part(
    saving: &mut Rolling,
    key: Key<'_>,
    out: &mut Vec<u8>,
    now: Instant,
    items: &mut Items,
    versions: &Versions,
) -> Option<Part> {
    if let Some(Part::String { item, at, version }) = saving.part {
        let mut head = Head::read(items.memory(), item);
        head.version = version;
        let token = versions.token_of(&head, items);
        let next = put_with_token(&mut saving.summary, &head, at, out, now, items, token);
        return next.map(|at| Part::String { item, at, version });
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
    let is_wanted = is_replaced != Some(true);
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
    let token = versions.token_of(&head, items);
    let at = put_with_token(&mut saving.summary, &head, 0, out, now, items, token)?;
    items.pin(head.item);
    Some(Part::String { item: head.item, at, version: head.version })
}
