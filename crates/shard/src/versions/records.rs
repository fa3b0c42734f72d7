//! Reads *records*: the versioned state of a key on one replica, which is an item or a deletion.

use std::ops::Range;

use super::Versions;
use super::tombstone::Tombstone;
use crate::items::Items;
use ringlane_memory::item::{BINARY_KEY, Head, STALE, WON};
use ringlane_types::ValueType;
use ringlane_types::backing::{CONDITION, is_dirty};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::request::Value;
use ringlane_types::request::placeholder::is_placeholder;
use ringlane_types::time::{Deadline, Instant};

/// Marks that belong to the record. Whether an item was read here is not one of them.
pub(crate) const RECORD_MARKS: u8 = STALE | WON | BINARY_KEY;

/// The record of a key.
#[derive(Clone, Copy, Debug)]
pub struct StoredRecord<'s> {
    /// Its position in the order of writes to the key.
    pub version: u64,
    /// The value; `None` for a deletion, and from the deadline on.
    pub item: Option<LiveRecord<'s>>,
    /// When it was last used, which is recorded only occasionally. For a deletion, when it arrived
    /// here, or was written if that was later.
    pub used: Instant,
    /// The kind of the value.
    pub value_type: ValueType,
}

/// The value of a record with its metadata.
#[derive(Clone, Copy, Debug)]
pub struct LiveRecord<'s> {
    /// When it expires.
    pub deadline: Deadline,
    /// Client flags.
    pub flags: u32,
    /// Stale and won marks, in the shard's encoding, and [`CONDITION`]; others are ignored.
    pub marks: u8,
    /// The CAS token that a client has chosen, which clients see instead of the version.
    pub token: Option<u64>,
    /// The value.
    pub value: Value<'s>,
}

impl LiveRecord<'_> {
    /// Whether this is a lease's [placeholder](ringlane_types::request::placeholder).
    pub fn is_placeholder(&self) -> bool {
        is_placeholder(self.marks, self.flags, self.value.len())
    }
}

impl Versions {
    pub(crate) fn record_version(&self, key: &[u8], hash: KeyHash, items: &Items) -> Option<u64> {
        let version = items.find_any(key, hash).map(|(_, head)| head.version);
        version.or_else(|| Some(self.tombstones.as_ref()?.table.get(hash)?.version))
    }

    pub(crate) fn record_count(&self, items: &Items) -> u64 {
        items.index().len() + self.tombstone_count()
    }

    pub(crate) fn record<'i>(
        &self,
        key: &[u8],
        hash: KeyHash,
        now: Instant,
        items: &'i Items,
    ) -> Option<StoredRecord<'i>> {
        match items.find_any(key, hash) {
            Some((_, head)) => self.stored_record(&head, now, items),
            None => self.deletion(hash, self.tombstones.as_ref()?.table.get(hash)?, now, items),
        }
    }

    pub(crate) fn scan_records(
        &self,
        cursor: u64,
        count: usize,
        now: Instant,
        items: &Items,
        mut visit: impl FnMut(Key<'_>, StoredRecord<'_>),
    ) -> Option<u64> {
        let memory = items.memory();
        items.scan_buckets(cursor, count, |place| {
            let mut shown = 0;
            items.visit_place(place, |head| {
                if let Some(kept) = self.stored_record(&head, now, items) {
                    visit(head.full_key(memory), kept);
                    shown += 1;
                }
            });
            self.visit_deletions(place, now, items, |key, kept| {
                visit(key, kept);
                shown += 1;
            });
            shown
        })
    }

    /// Visits the tombstones of an index bucket that are neither flushed nor due to be dropped.
    pub(crate) fn visit_deletions(
        &self,
        place: (u32, u32),
        now: Instant,
        items: &Items,
        mut visit: impl FnMut(Key<'_>, StoredRecord<'_>),
    ) {
        let Some(tombstones) = &self.tombstones else { return };
        tombstones.table.visit_bucket(place, |bytes, hash, tombstone| {
            if let Some(kept) = self.deletion(hash, tombstone, now, items) {
                visit(Key { database: hash.database(), bytes }, kept);
            }
        });
    }

    /// The numbers of all tombstones, or `None` in a shard that retains none.
    pub(crate) fn deletion_numbers(&self) -> Option<Range<u64>> {
        Some(self.tombstones.as_ref()?.table.numbers())
    }

    /// The number of a key's tombstone.
    pub(crate) fn deletion_number(&self, hash: KeyHash) -> Option<u64> {
        self.tombstones.as_ref()?.table.number_of(hash)
    }

    /// The tombstone with this `number` as a record, unless it is gone or due to be dropped, or was flushed before the
    /// moment of the running snapshot.
    pub(crate) fn numbered_deletion(
        &self,
        number: u64,
        now: Instant,
        items: &Items,
    ) -> Option<(Key<'_>, StoredRecord<'static>)> {
        let (bytes, hash, tombstone) = self.tombstones.as_ref()?.table.numbered(number)?;
        let database = hash.database();
        let record = self.deletion_above(items.flushed_at_moment(database), tombstone, now)?;
        Some((Key { database, bytes }, record))
    }

    /// A tombstone as a record; `None` if it is flushed or may be dropped.
    pub(crate) fn deletion(
        &self,
        hash: KeyHash,
        tombstone: Tombstone,
        now: Instant,
        items: &Items,
    ) -> Option<StoredRecord<'static>> {
        self.deletion_above(items.flush().upto(hash.database()), tombstone, now)
    }

    /// Like `deletion`, in a database that is `flushed` up to this version.
    fn deletion_above(
        &self,
        flushed: u64,
        Tombstone { version, until }: Tombstone,
        now: Instant,
    ) -> Option<StoredRecord<'static>> {
        let tombstones = self.tombstones.as_ref()?;
        let (used, now) = (until.before(tombstones.policy.lifetime), tombstones.time(now));
        let record = StoredRecord { version, item: None, used, value_type: ValueType::String };
        (until > now && version > flushed).then_some(record)
    }

    /// An item as a record; `None` if it is flushed or may be dropped.
    #[inline(always)]
    fn stored_record<'i>(
        &self,
        head: &Head,
        now: Instant,
        items: &'i Items,
    ) -> Option<StoredRecord<'i>> {
        if items.is_flushed(head) {
            return None;
        }
        let (version, deadline) = (head.version, items.deadline_of(head));
        let value_type = items.type_of(head);
        let used = items.last_used(head, now);
        if deadline.is_past(now) {
            // The tombstone that the wheel will turn it into.
            self.tombstones.as_ref()?.remains(version, used, now)?;
            return Some(StoredRecord { version, item: None, used, value_type });
        }
        let has_condition = is_dirty(head.marks) && items.encoded_condition(head).is_some();
        let item = LiveRecord {
            deadline,
            flags: head.flags(items.memory()),
            marks: head.marks & RECORD_MARKS | if has_condition { CONDITION } else { 0 },
            token: self.token_of(head, items),
            value: items.value_of(head),
        };
        Some(StoredRecord { version, item: Some(item), used, value_type })
    }
}
