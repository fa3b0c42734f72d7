//! Saves a shard's items as snapshot records, in slices between which the shard continues to serve
//! requests.
//!
//! The scan visits hashes in bit-reversed order. A bucket is one range of that order, and a split
//! divides the range. Each key is therefore visited exactly once however the index grows, and one
//! comparison determines whether the scan has passed a key.
//!
//! A standalone shard saves its items as they were at one `moment`. A replicated shard makes a
//! `rolling` snapshot, which needs no copies: versions and the other replicas reconcile its records.
//! It saves one moment too for a backup of the whole cluster, and in a sharded store.

use std::ops::Range;

use super::Observers;
use crate::items::Items;
use crate::items::linking::RemovalReason;
use crate::versions::Versions;
use frozen::{freeze, preserve_frozen, put_frozen};
use moment::Moment;
use ringlane_collections::{BlockId, Collection};
use ringlane_memory::item::{self, EXTENSIONS, Head};
use ringlane_snapshot::{CoreSummary, SavedItem, SavedRecord, SavedRecords, put_element};
use ringlane_types::ValueType;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Databases, Key};
use ringlane_types::request::{ItemRef, Request};
use ringlane_types::time::Instant;
use rolling::Rolling;
use saved_records::{put_token, save_condition};

pub(crate) mod frozen;
mod moment;
mod rolling;
mod saved_records;

#[cfg(test)]
mod tests;

pub use moment::SaveBacklog;

/// A slice ends after this many bytes, or this many buckets: a request that arrives meanwhile waits for it.
const SLICE_BYTES: usize = 16 << 10;
const SLICE_BUCKETS: usize = 12;
/// The length of a part of a value.
const PART_BYTES: usize = 64 << 10;
/// Longest value that is written with its bucket.
const SHORT_BYTES: usize = 16 << 10;
/// The position after the last hash.
const END: u64 = 1 << 32;

/// A snapshot that is being taken.
pub(crate) struct Saving(Scan);

enum Scan {
    Moment(Moment),
    Rolling(Rolling),
}

/// Keys have changed faster than the snapshot could record, so it must be abandoned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotLost;

impl Saving {
    pub(crate) fn record_flush(&mut self, databases: Databases) {
        if let Scan::Rolling(rolling) = &mut self.0 {
            rolling.record_flush(databases);
        }
    }

    /// See [`Observers::preserve_block`].
    pub(crate) fn preserve_block(
        &mut self,
        owner: ItemRef,
        block: BlockId,
        is_new: bool,
        items: &Items,
    ) {
        match &mut self.0 {
            Scan::Moment(moment) => moment.preserve_block(owner, block, is_new, items),
            Scan::Rolling(rolling) => {
                let frozen = rolling.frozen().into_iter();
                frozen.for_each(|frozen| preserve_frozen(frozen, owner, block, is_new, items));
            }
        }
    }
}

impl Observers {
    fn scan(&self) -> Option<&Scan> {
        self.saving.as_ref().map(|saving| &saving.0)
    }

    fn scan_mut(&mut self) -> Option<&mut Scan> {
        self.saving.as_mut().map(|saving| &mut saving.0)
    }

    pub(crate) fn begin_save_of_moment(
        &mut self,
        now: Instant,
        items: &mut Items,
        versions: &Versions,
    ) {
        self.journal_snapshot();
        self.end_save(items, versions);
        let scan = Scan::Moment(Moment::begin(now, items, versions));
        (self.saving, self.is_watched) = (Some(Box::new(Saving(scan))), true);
    }

    pub(crate) fn begin_rolling_save(&mut self, items: &mut Items, versions: &Versions) {
        self.journal_snapshot();
        self.end_save(items, versions);
        let scan = Scan::Rolling(Rolling::begin(versions));
        (self.saving, self.is_watched) = (Some(Box::new(Saving(scan))), true);
    }

    pub(crate) fn saved_horizon(&self, versions: &Versions) -> Instant {
        let horizon = self.scan().map_or(Instant::default(), |scan| match scan {
            Scan::Moment(moment) => moment.horizon,
            Scan::Rolling(rolling) => rolling.horizon,
        });
        horizon.max(versions.tombstone_horizon())
    }

    pub(crate) fn end_save(
        &mut self,
        items: &mut Items,
        versions: &Versions,
    ) -> Option<CoreSummary> {
        let Saving(scan) = *self.saving.take()?;
        self.record_watchers();
        items.end_moment();
        let (pinned, mut summary) = match scan {
            Scan::Moment(mut moment) => (moment.abandon().collect(), moment.summary),
            Scan::Rolling(rolling) => (Vec::from_iter(rolling.pinned()), rolling.summary),
        };
        pinned.into_iter().for_each(|item| self.unpin_saved(item, items));
        summary.next_version = versions.next_version();
        summary.memory_bytes = summary.memory_bytes.max(memory_bytes(items));
        Some(summary)
    }

    fn unpin_saved(&mut self, item: ItemRef, items: &mut Items) {
        items.changing(|items| items.unpin(item, self));
    }

    /// Saves the item that a request may change, if the snapshot still needs it.
    #[inline(never)]
    pub(crate) fn save_before_request(
        &mut self,
        request: &Request<'_>,
        now: Instant,
        items: &mut Items,
        versions: &Versions,
    ) {
        let Some(Scan::Moment(moment)) = self.scan_mut() else { return };
        moment.record_time(now);
        if request.operation.may_change() {
            self.save_before_change(request.key, request.hash, items, versions);
        }
    }

    /// Saves the item or tombstone of a key that is about to change, if the snapshot still needs it.
    pub(super) fn save_before_change(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        items: &mut Items,
        versions: &Versions,
    ) {
        let Some(Scan::Moment(moment)) = self.scan_mut() else { return };
        moment.preserve_tombstone(hash, items, versions);
        if moment.is_ahead(hash)
            && let Some((_, head)) = items.find_any(key, hash)
        {
            moment.preserve(&head, versions.token_of(&head, items), items);
        }
    }

    /// Saves an item that is about to be deleted or reclaimed, if the snapshot still needs it.
    pub(crate) fn save_before_removal(
        &mut self,
        head: &Head,
        reason: RemovalReason,
        items: &mut Items,
    ) {
        if let Some(Scan::Moment(moment)) = self.scan_mut() {
            moment.preserve_removed(head, reason, items);
        }
    }

    /// Whether a snapshot is being taken that could miss a key which is renamed in place.
    pub(crate) fn is_saving_rolling(&self) -> bool {
        matches!(self.scan(), Some(Scan::Rolling(_)))
    }

    /// Whether a snapshot of one moment has a pin on `item`.
    pub(crate) fn is_pinned_for_save(&self, item: ItemRef) -> bool {
        matches!(self.scan(), Some(Scan::Moment(moment)) if moment.has_pinned(item))
    }

    /// Records that such an item has moved, with that pin.
    pub(crate) fn record_saved_move(&mut self, from: ItemRef, to: ItemRef) {
        if let Some(Scan::Moment(moment)) = self.scan_mut() {
            moment.record_moved(from, to);
        }
    }

    /// Records that a removed item has got another key.
    pub(crate) fn record_renamed(&mut self, item: ItemRef) {
        if let Some(Scan::Moment(moment)) = self.scan_mut() {
            moment.record_relinked(item);
        }
    }

    /// Gives up the snapshot if it would pin this flushed item, whose page has to become free.
    pub(crate) fn forgo_pinning(&mut self, head: &Head, items: &Items) {
        if let Some(Scan::Moment(moment)) = self.scan_mut() {
            moment.is_lost |= items.is_flushed(head) && moment.would_pin(head, items);
        }
    }

    /// Gives up the snapshot, and frees the values that it pins, if their memory is needed for a copy of the
    /// `changed` key, or for `added_bytes`.
    pub(crate) fn limit_save(
        &mut self,
        changed: Option<Key<'_>>,
        added_bytes: usize,
        items: &mut Items,
    ) {
        let Some(scan) = self.scan_mut() else { return };
        let found = changed.and_then(|key| items.find_any(key.bytes, items.hash_key(key)));
        let string =
            found.map(|(_, head)| head).filter(|head| items.type_of(head) == ValueType::String);
        let (removed_bytes, kept) = match scan {
            Scan::Moment(moment) => {
                (moment.removed_bytes, string.filter(|head| moment.keeps(head, items)))
            }
            Scan::Rolling(rolling) => {
                (rolling.removed_bytes, string.filter(|head| rolling.pinned() == Some(head.item)))
            }
        };
        // The change of a string that is kept makes a copy.
        let copied = kept.map_or(0, |head| head.value_bytes(items.memory()));
        if lacks_memory(removed_bytes + copied, added_bytes.max(copied), items) {
            let pinned = match scan {
                Scan::Moment(moment) => Vec::from_iter(moment.abandon()),
                Scan::Rolling(rolling) => Vec::from_iter(rolling.abandon()),
            };
            pinned.into_iter().for_each(|item| self.unpin_saved(item, items));
        }
    }

    /// Records an item that leaves the index.
    pub(super) fn record_unsaved(&mut self, head: &Head, reason: RemovalReason, items: &Items) {
        match self.scan_mut() {
            Some(Scan::Rolling(rolling)) => rolling.record_removed(head, reason, items),
            Some(Scan::Moment(moment)) if reason == RemovalReason::Expired => {
                moment.record_expired(head, items);
            }
            _ => {}
        }
    }

    pub(crate) fn save_backlog(&self, evicts: bool, items: &Items) -> SaveBacklog {
        match self.scan() {
            Some(Scan::Moment(moment)) => moment.backlog(evicts, items),
            _ => SaveBacklog::Short,
        }
    }

    /// Whether flushed items should stay for now, because each would have to be saved first.
    #[inline]
    pub(crate) fn postpones_sweep(&self) -> bool {
        matches!(self.scan(), Some(Scan::Moment(moment)) if !moment.has_spare_capacity())
    }

    pub(crate) fn put_removals(
        &mut self,
        out: &mut Vec<u8>,
        now: Instant,
        items: &Items,
        versions: &Versions,
    ) -> Result<(), SnapshotLost> {
        let is_lost = match self.scan_mut().expect("it was begun") {
            Scan::Moment(moment) => moment.is_lost,
            Scan::Rolling(rolling) => {
                rolling.put_removals(out, now, items, versions);
                rolling.is_lost
            }
        };
        if is_lost { Err(SnapshotLost) } else { Ok(()) }
    }

    pub(crate) fn put_slice(
        &mut self,
        out: &mut Vec<u8>,
        now: Instant,
        items: &mut Items,
        versions: &Versions,
    ) -> bool {
        let (finished, has_more) = match self.scan_mut().expect("it was begun") {
            Scan::Moment(moment) if moment.is_lost => return false,
            Scan::Moment(moment) => {
                moment.record_time(now);
                (moment.put_slice(out, items, versions), moment.has_more())
            }
            Scan::Rolling(rolling) => {
                (rolling.put_slice(out, now, items, versions), rolling.has_more())
            }
        };
        finished.into_iter().for_each(|item| self.unpin_saved(item, items));
        has_more
    }

    #[inline]
    pub(crate) fn is_saving(&self) -> bool {
        self.saving.is_some()
    }

    /// Records that all items are about to be removed, and the index reset.
    pub(crate) fn record_clear(&mut self, items: &mut Items) {
        match self.scan_mut() {
            Some(Scan::Moment(moment)) => {
                moment.abandon().for_each(|it| self.unpin_saved(it, items))
            }
            Some(Scan::Rolling(rolling)) => rolling.record_clear(),
            None => {}
        }
    }
}

/// Whether a snapshot's `old_bytes` exceed half of a follower's overdraft, and the node would exceed its limit with
/// `added_bytes`.
fn lacks_memory(old_bytes: usize, added_bytes: usize, items: &Items) -> bool {
    const SPARE_DIVISOR: usize = 8;
    let slab = items.slab();
    let share = slab.share_pages() as usize * slab.page_bytes();
    // Other cores do not hear of short records, so free memory has to stand in for a missing overdraft.
    let reserve = (slab.node_pages() / SPARE_DIVISOR as i64 - slab.overdraft_pages()).max(0);
    let spare = (slab.pages_free_on_node() - reserve) * slab.page_bytes() as i64;
    old_bytes > share / SPARE_DIVISOR && added_bytes as i64 > spare
}

/// The memory that the items take. An overdraft must not make the next start with the same limit
/// leave keys out.
fn memory_bytes(items: &Items) -> u64 {
    let slab = items.slab();
    let pages = slab.pages_in_use().min(slab.pages_max().saturating_sub(slab.pages_owed()));
    u64::from(pages) * items.slab().page_bytes() as u64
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
    let token = versions.token_of(head, items);
    while let Some(from) = next {
        buffer.clear();
        next = match &mut frozen {
            Some(frozen) => {
                put_frozen((frozen, head.full_key(memory)), summary, buffer, items).then_some(0)
            }
            None => put_with_token(summary, head, from, buffer, now, items, token),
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

/// Like [`put_part`], with the CAS token of a replicated item after its last part.
fn put_with_token(
    summary: &mut CoreSummary,
    head: &Head,
    from: usize,
    out: &mut Vec<u8>,
    now: Instant,
    items: &Items,
    token: Option<u64>,
) -> Option<usize> {
    let next = put_part(summary, head, from, out, now, items);
    if let Some(token) = token.filter(|_| next.is_none()) {
        put_token(head.full_key(items.memory()), saved_item(head, now, items), token, summary, out);
    }
    next
}

/// Appends a packed collection, or a part of a string from byte `from` on. Returns where the rest begins.
fn put_part(
    summary: &mut CoreSummary,
    head: &Head,
    from: usize,
    out: &mut Vec<u8>,
    now: Instant,
    items: &Items,
) -> Option<usize> {
    let memory = items.memory();
    let mut saved = SavedItem { is_first: from == 0, ..saved_item(head, now, items) };
    save_condition(head, &saved, summary, out, items);
    let (start, mut next) = (out.len(), None);
    saved.put(head.full_key(memory), out, |out| {
        if saved.value_type == ValueType::String {
            let end = from + PART_BYTES;
            next = (end < put_range(head, from..end, out, items)).then_some(end);
        } else {
            let packed = head.unchained_value(memory);
            Collection::visit_packed(saved.value_type, packed, |it| put_element(it, out));
        }
        next.is_none()
    });
    saved.is_last = next.is_none();
    summary.count(&saved, out.len() - start);
    next
}

/// Appends the bytes of a string within `range`. Returns the length of the string.
fn put_range(head: &Head, range: Range<usize>, out: &mut Vec<u8>, items: &Items) -> usize {
    let mut at = 0;
    for piece in items.value_of(head).parts() {
        let within = |position: usize| position.saturating_sub(at).min(piece.len());
        out.extend_from_slice(&piece[within(range.start)..within(range.end)]);
        at += piece.len();
    }
    at
}
