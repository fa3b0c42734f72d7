//! Rollback for the transactions of a standalone node.
//!
//! A key's item is pinned before a transaction first writes to the key. The old memory stays
//! allocated, so a rollback needs none and works on a full shard. Only what changes in place is
//! copied: the header, a packed collection, ranges of a string, and blocks (see `block_undo`).
//!
//! The caller keeps other requests away from these keys, so several transactions can be open at
//! once. `withheld` keeps the write-ahead log consistent.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::allocator::Allocator;
use crate::allocator::compaction::Overdraft;
use crate::collection::field_expiry::FieldExpiry;
use crate::items::Items;
use crate::items::linking::RemovalReason;
use crate::keyspace::{Keyspace, naming};
use crate::observers::Observers;
use ringlane_memory::item::{self, HAS_TTL, Head};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::KeyBuf;
use ringlane_types::key_event::KeyEvent;
use ringlane_types::request::{ItemRef, Request};
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::{Budget, ValueType};

#[cfg(test)]
mod tests;

/// Undo data may take half of the shard's memory limit, and at least this much.
const LIMIT_BYTES_MIN: usize = 64 << 20;
/// The bookkeeping for one key.
const ENTRY_BYTES: usize = 256;
/// The bookkeeping for one range of a string.
const RANGE_BYTES: usize = 32;
/// Ranges of a string that are saved one by one. A further write copies the string.
const RANGES_MAX: usize = 256;
/// Log records that cost as much of a budget as one key.
const LOGGED_BYTES_PER_KEY: usize = 512;
/// The closed entries that are kept for their buffers, and the capacity of each.
const SPARE_ENTRIES_MAX: usize = 32;
const SPARE_BYTES_MAX: usize = 8 << 10;

/// The keys of one shard that a transaction has used and written. It must end in `Shard::commit` or
/// `Shard::roll_back`.
#[derive(Debug, Default)]
pub struct UndoLog {
    /// The last key. Each entry names the one before.
    last: Option<KeyHash>,
    /// The last of its [keys in use](ringlane_memory::keys_in_use).
    pub(super) last_used: Option<KeyHash>,
    /// The overdraft of its writes, which the transaction's first write decides.
    pub overdraft: Option<Overdraft>,
    /// Its writes are never rolled back, so nothing is saved for them.
    pub is_final: bool,
}

impl UndoLog {
    /// Whether there is nothing to commit or roll back.
    pub fn is_empty(&self) -> bool {
        self.last.is_none()
    }
}

/// The undo data of all open transactions.
#[derive(Default)]
pub(crate) struct Undo {
    entries: BTreeMap<u64, Box<Entry>>,
    /// Closed entries, so that a short transaction allocates nothing.
    #[allow(clippy::vec_box, reason = "they come from the tree in their boxes, and return to it")]
    spare: Vec<Box<Entry>>,
    /// The old items of entries that have been [renamed](crate::commands::renaming) since, with the keys of those entries.
    renamed: BTreeMap<u32, KeyHash>,
    bytes: usize,
    /// Replaces the limit that follows from the memory.
    pub(super) bytes_max: Option<usize>,
}

#[derive(Default)]
struct Entry {
    key: Vec<u8>,
    previous: Option<KeyHash>,
    /// `None` if the key did not exist.
    old: Option<OldItem>,
    /// The bytes of the old value that have changed in place, and for a string their places, oldest first.
    copied: Vec<u8>,
    ranges: Vec<Range<usize>>,
    /// An item on its way from this key to another, and its deadline. It has a pin of its own, and still has this key.
    leaving: Option<(ItemRef, Deadline)>,
    /// A commit has paused at this key.
    is_committing: bool,
    bytes: usize,
}

struct OldItem {
    head: Head,
    deadline: Deadline,
    value: OldValue,
}

enum OldValue {
    String,
    Packed,
    /// A large collection.
    Blocks,
}

impl Entry {
    /// The bytes of its buffers.
    fn capacity(&self) -> usize {
        self.key.capacity() + self.copied.capacity() + RANGE_BYTES * self.ranges.capacity()
    }

    /// Prepares the entry for another key.
    fn clear(&mut self) {
        self.key.clear();
        self.copied.clear();
        self.ranges.clear();
        self.leaving = None;
        self.is_committing = false;
    }

    fn is_old(&self, item: ItemRef) -> bool {
        self.old.as_ref().is_some_and(|old| old.head.item == item)
    }
}

impl Undo {
    /// Whether the key has uncommitted changes.
    pub(crate) fn contains(&self, hash: KeyHash) -> bool {
        self.entries.contains_key(&hash.to_bits())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The keys with uncommitted changes that existed before, with the types that they had.
    pub(crate) fn old_keys<'u>(
        &'u self,
        items: &'u Items,
    ) -> impl Iterator<Item = (KeyHash, &'u [u8], ValueType)> {
        self.entries.iter().filter_map(|(bits, entry)| {
            // The saved header does not describe the layout of an item that has been renamed.
            let head = Head::read(items.memory(), entry.old.as_ref()?.head.item);
            Some((KeyHash::from_bits(*bits), &*entry.key, items.type_of(&head)))
        })
    }

    fn any_key(&self) -> Option<KeyHash> {
        self.entries.keys().next().map(|bits| KeyHash::from_bits(*bits))
    }

    /// Adds the request's key to `log`, with its live item if it has one.
    pub(super) fn save_key(
        &mut self,
        log: &mut UndoLog,
        request: &Request<'_>,
        head: Option<Head>,
        keys: &mut Keyspace<'_>,
    ) {
        let mut entry = self.spare.pop().unwrap_or_default();
        entry.key.extend_from_slice(request.key);
        entry.previous = log.last.replace(request.hash);
        entry.old = head.map(|head| save_item(request, head, &mut entry.copied, keys));
        entry.bytes = ENTRY_BYTES + request.key.len() + entry.copied.len();
        self.bytes += entry.bytes;
        self.entries.insert(request.hash.to_bits(), entry);
    }

    /// The key of the entry that has pinned `item`, which is now stored under the key `hash`.
    pub(crate) fn pinned_by(&self, hash: KeyHash, item: ItemRef) -> Option<KeyHash> {
        let is_own = self.entries.get(&hash.to_bits()).is_some_and(|entry| entry.is_old(item));
        if is_own { Some(hash) } else { self.renamed.get(&item.0).copied() }
    }

    /// Moves an item by calling `relocate`, and with it the pin and the data of the entry of `owner`.
    pub(crate) fn relocate(
        &mut self,
        owner: KeyHash,
        to: ItemRef,
        keys: &mut Keyspace<'_>,
        relocate: impl FnOnce(&mut Keyspace<'_>),
    ) {
        let old = self.entries.get_mut(&owner.to_bits()).and_then(|entry| entry.old.as_mut());
        let old = old.expect("the entry has pinned the item");
        let from = std::mem::replace(&mut old.head.item, to);
        keys.items.unpin(from, keys.observers);
        assert!(!keys.items.is_pinned(from), "no reader has the item");
        relocate(keys);
        keys.items.pin_exempt(to);
        if matches!(old.value, OldValue::Blocks) {
            keys.observers.adopt_saved_blocks(from, to, keys.items);
        }
        if self.renamed.remove(&from.0).is_some() {
            self.renamed.insert(to.0, owner);
        }
    }

    /// Pins the item of the key `hash` until [`Undo::take_renamed`]. `None` if the key has no entry.
    pub(crate) fn hold_for_rename(
        &mut self,
        hash: KeyHash,
        head: &Head,
        items: &mut Items,
    ) -> Option<()> {
        let entry = self.entries.get_mut(&hash.to_bits()).filter(|it| it.leaving.is_none())?;
        items.pin_exempt(head.item);
        entry.leaving = Some((head.item, items.deadline_of(head)));
        if entry.is_old(head.item) {
            self.renamed.insert(head.item.0, hash);
        }
        Some(())
    }

    /// The item that is leaving the key `hash`, and its deadline. The caller unpins the item.
    pub(crate) fn take_renamed(&mut self, hash: KeyHash) -> Option<(ItemRef, Deadline)> {
        self.entries.get_mut(&hash.to_bits())?.leaving.take()
    }

    /// Saves a range of a pinned string. Returns whether the range may be overwritten in place.
    #[cold]
    pub(super) fn save_range(
        &mut self,
        hash: KeyHash,
        item: ItemRef,
        range: Range<usize>,
        items: &Items,
    ) -> bool {
        let entry = self.entries.get_mut(&hash.to_bits());
        let Some(entry) = entry.filter(|entry| entry.is_old(item)) else { return false };
        if items.pins().count(item) != 1 || entry.ranges.len() == RANGES_MAX {
            return false;
        }
        let mut start = 0;
        for part in items.value_of(&Head::read(items.memory(), item)).parts() {
            let within = |offset: usize| offset.saturating_sub(start).min(part.len());
            entry.copied.extend_from_slice(&part[within(range.start)..within(range.end)]);
            start += part.len();
        }
        let bytes = RANGE_BYTES + range.len();
        entry.bytes += bytes;
        self.bytes += bytes;
        entry.ranges.push(range);
        true
    }

    pub(crate) fn is_undo_full(&self, items: &Items, observers: &Observers) -> bool {
        let bytes = self.bytes + observers.rollback_bytes();
        bytes > self.bytes_max.unwrap_or(LIMIT_BYTES_MIN.max(items.slab().limit_bytes() / 2))
    }

    pub(crate) fn commit(
        &mut self,
        log: &mut UndoLog,
        budget: &mut Budget,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        while let Some(hash) = log.last.filter(|_| !budget.is_spent()) {
            let Some(entry) = self.entries.remove(&hash.to_bits()) else {
                log.last = None;
                break;
            };
            if let Some(OldItem { head, value: OldValue::Blocks, .. }) = entry.old {
                if !keys
                    .changing(|keys| keys.observers.release_blocks(head.item, budget, keys.items))
                {
                    self.entries.insert(hash.to_bits(), entry);
                    break;
                }
                let logged = keys.observers.release_records(hash, keys.items, keys.versions);
                budget.spend((logged / LOGGED_BYTES_PER_KEY) as u32);
            }
            budget.spend(1);
            log.last = self.close_entry(entry, keys.items, keys.observers);
        }
        if let Some(next) = log.last.and_then(|hash| self.entries.get_mut(&hash.to_bits())) {
            next.is_committing = true;
        }
        log.last.is_none() && keys.items.keys_in_use.release(&mut log.last_used, budget)
    }

    pub(crate) fn roll_back(
        &mut self,
        log: &mut UndoLog,
        budget: &mut Budget,
        now: Instant,
        allocator: &mut Allocator,
        expiry: &mut FieldExpiry,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        while let Some(hash) = log.last.filter(|_| !budget.is_spent()) {
            let Some(entry) = self.entries.remove(&hash.to_bits()) else {
                log.last = None;
                break;
            };
            assert!(!entry.is_committing, "a commit is final");
            let before = keys.observers.journal_position(keys.items, keys.versions);
            keys.changing(|keys| {
                if let Some(old) = &entry.old
                    && self.renamed.contains_key(&old.head.item.0)
                {
                    restore_name(&naming((&entry.key, hash)), old.head.item, keys);
                }
                restore_key(hash, &entry, now, allocator, expiry, keys);
            });
            let logged = keys.observers.journal_position(keys.items, keys.versions) - before;
            budget.spend(2 + (logged / LOGGED_BYTES_PER_KEY) as u32);
            log.last = self.close_entry(entry, keys.items, keys.observers);
        }
        log.last.is_none() && keys.items.keys_in_use.release(&mut log.last_used, budget)
    }

    /// Commits all open transactions, before their items are cleared.
    pub(super) fn commit_all(&mut self, keys: &mut Keyspace<'_>) {
        while let last @ Some(_) = self.any_key() {
            self.commit(
                &mut UndoLog { last, ..UndoLog::default() },
                &mut { Budget::UNLIMITED },
                keys,
            );
        }
    }

    pub(crate) fn roll_back_all(
        &mut self,
        now: Instant,
        allocator: &mut Allocator,
        expiry: &mut FieldExpiry,
        keys: &mut Keyspace<'_>,
    ) {
        let committing = self.entries.iter().filter(|(_, entry)| entry.is_committing);
        for hash in Vec::from_iter(committing.map(|(bits, _)| KeyHash::from_bits(*bits))) {
            self.commit(
                &mut UndoLog { last: Some(hash), ..UndoLog::default() },
                &mut { Budget::UNLIMITED },
                keys,
            );
        }
        while let last @ Some(_) = self.any_key() {
            self.roll_back(
                &mut UndoLog { last, ..UndoLog::default() },
                &mut { Budget::UNLIMITED },
                now,
                allocator,
                expiry,
                keys,
            );
        }
    }

    /// Releases what an entry holds, and returns the previous key of its log.
    fn close_entry(
        &mut self,
        mut entry: Box<Entry>,
        items: &mut Items,
        observers: &mut Observers,
    ) -> Option<KeyHash> {
        if let Some((item, _)) = entry.leaving {
            items.changing(|items| items.unpin(item, observers));
        }
        if let Some(old) = &entry.old {
            self.renamed.remove(&old.head.item.0);
            items.changing(|items| items.unpin(old.head.item, observers));
        }
        self.bytes -= entry.bytes;
        if self.entries.is_empty() {
            items.shrink_pins();
        }
        let previous = entry.previous;
        if self.spare.len() < SPARE_ENTRIES_MAX && entry.capacity() <= SPARE_BYTES_MAX {
            entry.clear();
            self.spare.push(entry);
        }
        previous
    }
}

/// Pins an item. The value of a packed collection is appended to `copied`.
fn save_item(
    request: &Request<'_>,
    head: Head,
    copied: &mut Vec<u8>,
    keys: &mut Keyspace<'_>,
) -> OldItem {
    keys.items.pin_exempt(head.item);
    let value = if keys.items.type_of(&head) == ValueType::String {
        OldValue::String
    } else if keys.observers.save_blocks(&head, keys.items) {
        keys.observers.withhold_records(
            request.hash,
            head.value_bytes(keys.items.memory()),
            keys.items,
            keys.versions,
        );
        OldValue::Blocks
    } else {
        keys.items.value_of(&head).parts().for_each(|part| copied.extend_from_slice(part));
        OldValue::Packed
    };
    OldItem { head, deadline: keys.items.deadline_of(&head), value }
}

/// Gives a renamed item its former key, which `request` names. Its latest key is restored too, before
/// or after this.
fn restore_name(request: &Request<'_>, item: ItemRef, keys: &mut Keyspace<'_>) {
    let head = Head::read(keys.items.memory(), item);
    if head.full_key(keys.items.memory()) != request.full_key() {
        if !keys.items.pins().is_dead(item) {
            let latest = KeyBuf::from(head.full_key(keys.items.memory()));
            let hash = keys.items.hash_of(&head);
            keys.observers.journal_drop(&latest.bytes, hash, keys.items, keys.versions);
            keys.items.remove(&head, RemovalReason::Removed, keys.observers);
        }
        keys.items.rewrite_key(item, request.full_key());
    }
}

fn restore_key(
    hash: KeyHash,
    entry: &Entry,
    now: Instant,
    allocator: &mut Allocator,
    expiry: &mut FieldExpiry,
    keys: &mut Keyspace<'_>,
) {
    let request = naming((&entry.key, hash));
    let current = keys
        .items
        .find_any(request.key, hash)
        .map(|(_, it)| (it.version, keys.items.deadline_of(&it)));
    let is_unchanged = current == entry.old.as_ref().map(|old| (old.head.version, old.deadline));
    let is_log_current =
        keys.observers.discard_records(hash, keys.items, keys.versions) || is_unchanged;
    let recorded = keys.observers.changes_recorded();
    keys.observers.record_replica(request.key, hash, now, keys.items, keys.versions);
    keys.observers.name_changes(recorded, KeyEvent::Restore);
    current.iter().for_each(|(version, _)| keys.withdraw_dirty(hash, *version));
    keys.drop_record(request.key, hash);
    let is_exact = entry
        .old
        .as_ref()
        .is_none_or(|old| restore_item(&request, entry, old, now, allocator, expiry, keys));
    keys.track_backed(request.key, hash, true, now);
    if is_log_current && is_exact {
        keys.observers.journal_later();
    }
}

/// Relinks an item in its earlier state. Returns false if the item has expired or the index is
/// full.
fn restore_item(
    request: &Request<'_>,
    Entry { copied, ranges, .. }: &Entry,
    old: &OldItem,
    now: Instant,
    allocator: &mut Allocator,
    expiry: &mut FieldExpiry,
    keys: &mut Keyspace<'_>,
) -> bool {
    let head = &old.head;
    assert!(keys.items.pins().is_dead(head.item), "its key was dropped");
    match &old.value {
        OldValue::String => {
            let mut rest = &copied[..];
            for range in ranges.iter().rev() {
                let (earlier, bytes) = rest.split_at(rest.len() - range.len());
                keys.items.write_value(head.item, range.start, bytes);
                rest = earlier;
            }
        }
        OldValue::Packed => {
            let memory = keys.items.memory_mut();
            let at = head.value_offset(memory);
            memory[at..at + copied.len()].copy_from_slice(copied);
            item::set_value_bytes(memory, head.item, copied.len());
        }
        OldValue::Blocks => {
            let bytes = keys.observers.restore_blocks(head, keys.items).min(u32::MAX as usize);
            item::set_large_bytes(keys.items.memory_mut(), head, bytes as u32);
        }
    }
    if old.deadline.is_past(now) {
        return false;
    }
    if head.has(HAS_TTL) {
        keys.items.write_deadline(head.item, old.deadline, now);
    }
    item::set_marks(keys.items.memory_mut(), head.item, head.marks);
    item::set_version(keys.items.memory_mut(), head.item, head.version);
    if !allocator.revive(request, head.item, now, keys) {
        keys.counters.evictions += 1;
        return false;
    }
    if keys.items.type_of(head) == ValueType::Hash {
        expiry.record(request.hash, now);
    }
    true
}
