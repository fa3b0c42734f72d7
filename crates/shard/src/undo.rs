//! Rollback for the transactions of a standalone node.
//!
//! A key's item is pinned before a transaction first writes to the key. The old memory stays
//! allocated, so a rollback needs none and works on a full shard. Only what changes in place is
//! copied: the header, a packed collection, ranges of a string, and blocks (see `block_undo`).
//!
//! The caller keeps other requests away from these keys, so several transactions can be open at
//! once. Snapshots wait at such a key, and `logging` keeps the write-ahead log consistent.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::item::{self, HAS_TTL, Head};
use crate::record::naming;
use crate::{Overdraft, Shard};
use ringlane_types::ValueType;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::key_event::KeyEvent;
use ringlane_types::request::{ItemRef, Request};
use ringlane_types::time::{Deadline, Instant};

mod logging;
#[cfg(test)]
mod tests;

/// Undo data may take half of the shard's memory limit, and at least this much.
const LIMIT_BYTES_MIN: usize = 64 << 20;
/// The bookkeeping for one key.
const ENTRY_BYTES: usize = 256;
/// Ranges of a string that are saved one by one. A further write copies the string.
const RANGES_MAX: usize = 256;
/// Log records that cost as much of a budget as one key.
const LOGGED_BYTES_PER_KEY: usize = 512;

/// The keys of one shard that a transaction has written. It must end in [`Shard::commit`] or
/// [`Shard::roll_back`].
#[derive(Debug, Default)]
pub struct UndoLog {
    /// The last key. Each entry names the one before.
    last: Option<KeyHash>,
    /// The overdraft of its writes, which the transaction's first write decides.
    pub overdraft: Option<Overdraft>,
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
    entries: BTreeMap<Position, Box<Entry>>,
    bytes: usize,
    withheld: logging::Withheld,
}

/// Orders keys as a snapshot visits them.
type Position = (u64, u64);

fn position(hash: KeyHash) -> Position {
    (hash.bucket_bits().reverse_bits().into(), hash.to_bits())
}

struct Entry {
    key: Box<[u8]>,
    previous: Option<KeyHash>,
    /// `None` if the key did not exist.
    old: Option<OldItem>,
    /// A snapshot has to record that the key is missing, if it stays so.
    owes_deletion: bool,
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
    /// Overwritten ranges with their offsets, oldest first.
    String(Vec<(usize, Vec<u8>)>),
    Packed(Vec<u8>),
    /// A large collection, which `is_frozen` if a snapshot was writing it.
    Blocks {
        is_frozen: bool,
    },
}

impl Undo {
    /// Whether the key has uncommitted changes.
    pub(crate) fn contains(&self, hash: KeyHash) -> bool {
        self.entries.contains_key(&position(hash))
    }

    /// Whether any key in this range of a snapshot's walk has uncommitted changes.
    pub(crate) fn overlaps(&self, range: Range<u64>) -> bool {
        self.entries.range((range.start, 0)..(range.end, 0)).next().is_some()
    }

    /// Postpones a snapshot's deletion record until the key's transaction ends, if it has one.
    pub(crate) fn defer_deletion(&mut self, hash: KeyHash) -> bool {
        self.entries.get_mut(&position(hash)).map(|entry| entry.owes_deletion = true).is_some()
    }

    fn any_key(&self) -> Option<KeyHash> {
        self.entries.keys().next().map(|(_, bits)| KeyHash::from_bits(*bits))
    }
}

impl Shard {
    /// Saves the key of a write that is about to execute, unless `log` already has it.
    pub fn save_for_undo(&mut self, log: &mut UndoLog, request: &Request<'_>, now: Instant) {
        debug_assert!(!self.has_tombstones(), "a coordinator undoes its own transactions");
        if self.undo.contains(request.hash) {
            return;
        }
        self.journal_last_change();
        self.resolve_changes();
        // A write drops an item that is still being loaded, and a rollback must not expose it.
        self.conceals(request);
        let old =
            self.find_settled(request, now).ok().map(|(_, head)| self.save_item(request, head));
        let copied = match &old {
            Some(OldItem { value: OldValue::Packed(packed), .. }) => packed.len(),
            _ => 0,
        };
        let entry = Entry {
            key: request.key.into(),
            previous: log.last.replace(request.hash),
            old,
            owes_deletion: false,
            is_committing: false,
            bytes: ENTRY_BYTES + request.key.len() + copied,
        };
        self.undo.bytes += entry.bytes;
        self.undo.entries.insert(position(request.hash), Box::new(entry));
    }

    fn save_item(&mut self, request: &Request<'_>, head: Head) -> OldItem {
        self.pin(head.item);
        self.pins.exempt(head.item);
        let value = if self.type_of(&head) == ValueType::String {
            OldValue::String(Vec::new())
        } else if self.save_blocks(&head) {
            self.withhold_records(request.hash, head.value_bytes(self.slab.memory()));
            let is_frozen = self.saving.as_mut().is_some_and(|it| it.is_frozen(request.full_key()));
            OldValue::Blocks { is_frozen }
        } else {
            OldValue::Packed(self.value_of(&head).to_vec())
        };
        OldItem { head, deadline: self.deadline_of(&head), value }
    }

    /// Saves a range of a pinned string. Returns whether the range may be overwritten in place.
    #[cold]
    pub(crate) fn save_range(&mut self, hash: KeyHash, item: ItemRef, range: Range<usize>) -> bool {
        if !self.undo.contains(hash) || !self.pins.is_pinned_once(item) {
            return false;
        }
        let (mut copy, mut start) = (Vec::new(), 0);
        for part in self.value_of(&Head::read(self.slab.memory(), item)).parts() {
            let within = |offset: usize| offset.saturating_sub(start).min(part.len());
            copy.extend_from_slice(&part[within(range.start)..within(range.end)]);
            start += part.len();
        }
        let entry = self.undo.entries.get_mut(&position(hash)).expect("checked above");
        match &mut entry.old {
            Some(OldItem { head, value: OldValue::String(ranges), .. })
                if head.item == item && ranges.len() < RANGES_MAX =>
            {
                let bytes = size_of::<(usize, Vec<u8>)>() + copy.len();
                entry.bytes += bytes;
                self.undo.bytes += bytes;
                ranges.push((range.start, copy));
                true
            }
            _ => false,
        }
    }

    /// Whether the undo data exceeds its limit. The transaction that writes must then roll back.
    pub fn is_undo_full(&self) -> bool {
        let bytes =
            self.undo.bytes + self.undo.withheld.bytes() + self.collections.block_undo.bytes();
        bytes > LIMIT_BYTES_MIN.max(self.slab.limit_bytes() / 2)
    }

    /// Makes the writes of `log` final. Each key costs one of `budget`; false if some are left.
    pub fn commit(&mut self, log: &mut UndoLog, budget: &mut u32) -> bool {
        while let Some(hash) = log.last.filter(|_| *budget > 0) {
            let Some(entry) = self.undo.entries.remove(&position(hash)) else {
                log.last = None;
                break;
            };
            if let Some(OldItem { head, value: OldValue::Blocks { .. }, .. }) = entry.old {
                if !self.changing(|shard| shard.release_blocks(head.item, budget)) {
                    self.undo.entries.insert(position(hash), entry);
                    break;
                }
                let logged = self.release_records(hash);
                *budget = budget.saturating_sub((logged / LOGGED_BYTES_PER_KEY) as u32);
            }
            *budget = budget.saturating_sub(1);
            log.last = self.close_entry(hash, &entry);
        }
        if let Some(next) = log.last.and_then(|hash| self.undo.entries.get_mut(&position(hash))) {
            next.is_committing = true;
        }
        log.last.is_none()
    }

    /// Reverts the writes of `log`. Each key costs some of `budget`; false if some are left.
    pub fn roll_back(&mut self, log: &mut UndoLog, budget: &mut u32, now: Instant) -> bool {
        while let Some(hash) = log.last.filter(|_| *budget > 0) {
            let Some(entry) = self.undo.entries.remove(&position(hash)) else {
                log.last = None;
                break;
            };
            assert!(!entry.is_committing, "a commit is final");
            let before = self.journal_position();
            self.changing(|shard| shard.restore_key(hash, &entry, now));
            let logged = self.journal_position() - before;
            *budget = budget.saturating_sub(2 + (logged / LOGGED_BYTES_PER_KEY) as u32);
            log.last = self.close_entry(hash, &entry);
        }
        log.last.is_none()
    }

    /// Commits all open transactions, before their items are cleared.
    pub(crate) fn commit_all(&mut self) {
        while let last @ Some(_) = self.undo.any_key() {
            self.commit(&mut UndoLog { last, overdraft: None }, &mut { u32::MAX });
        }
    }

    /// Ends the transactions that a stopped core has left open.
    pub fn roll_back_all(&mut self, now: Instant) {
        let committing = self.undo.entries.iter().filter(|(_, entry)| entry.is_committing);
        for hash in Vec::from_iter(committing.map(|((_, bits), _)| KeyHash::from_bits(*bits))) {
            self.commit(&mut UndoLog { last: Some(hash), overdraft: None }, &mut { u32::MAX });
        }
        while let last @ Some(_) = self.undo.any_key() {
            self.roll_back(&mut UndoLog { last, overdraft: None }, &mut { u32::MAX }, now);
        }
    }

    /// Releases what an entry holds, and returns the previous key of its log.
    fn close_entry(&mut self, hash: KeyHash, entry: &Entry) -> Option<KeyHash> {
        if let Some(old) = &entry.old {
            self.changing(|shard| shard.unpin(old.head.item));
        }
        if let Some(saving) = self.saving.as_mut().filter(|_| entry.owes_deletion) {
            saving.record_removed(Key { database: hash.database(), bytes: &entry.key });
        }
        self.undo.bytes -= entry.bytes;
        if self.undo.entries.is_empty() {
            self.pins.shrink();
        }
        entry.previous
    }

    fn restore_key(&mut self, hash: KeyHash, entry: &Entry, now: Instant) {
        let request = naming((&entry.key, hash));
        let current =
            self.find_any(request.key, hash).map(|(_, it)| (it.version, self.deadline_of(&it)));
        let is_unchanged =
            current == entry.old.as_ref().map(|old| (old.head.version, old.deadline));
        let is_log_current = self.discard_records(hash) || is_unchanged;
        let recorded = self.changes_recorded();
        self.record_replica(request.key, hash, now);
        self.name_changes(recorded, KeyEvent::Restore);
        self.drop_record(request.key, hash);
        let is_exact = entry.old.as_ref().is_none_or(|old| self.restore_item(&request, old, now));
        if is_log_current && is_exact {
            self.journal_later();
        }
    }

    /// Relinks an item in its earlier state. Returns false if the item has expired or the index is
    /// full.
    fn restore_item(&mut self, request: &Request<'_>, old: &OldItem, now: Instant) -> bool {
        let head = &old.head;
        assert!(self.pins.is_dead(head.item), "its key was dropped");
        match &old.value {
            OldValue::String(ranges) => {
                ranges.iter().rev().for_each(|(at, bytes)| self.write_value(head.item, *at, bytes));
            }
            OldValue::Packed(packed) => {
                let memory = self.slab.memory_mut();
                let at = head.value_offset(memory);
                memory[at..at + packed.len()].copy_from_slice(packed);
                item::set_value_bytes(memory, head.item, packed.len());
            }
            OldValue::Blocks { .. } => {
                let bytes = self.restore_blocks(head).min(u32::MAX as usize);
                item::set_large_bytes(self.slab.memory_mut(), head, bytes as u32);
            }
        }
        if old.deadline.is_past(now) {
            return false;
        }
        if head.has(HAS_TTL) {
            let code = self.wheel.code(old.deadline, now);
            item::set_deadline_code(self.slab.memory_mut(), head.item, code);
        }
        item::set_marks(self.slab.memory_mut(), head.item, head.marks);
        item::set_version(self.slab.memory_mut(), head.item, head.version);
        if !self.revive(request, head.item, now) {
            self.counters.evictions += 1;
            return false;
        }
        if let (Some(saving), OldValue::Blocks { is_frozen: true }) = (&mut self.saving, &old.value)
        {
            saving.refreeze(request.full_key(), head.chain(self.slab.memory()));
        }
        if self.type_of(head) == ValueType::Hash {
            self.collections.expiry.record(request.hash, now);
        }
        true
    }
}
