//! Withholds a transaction's write-ahead log records for a large collection until the transaction
//! commits.
//!
//! Most writes are logged at once, and a rollback logs the restored item. That would cost too much
//! for a large collection, so its records are withheld until the commit. No other request writes to
//! the key meanwhile, so the records stay in order. Withheld records that outgrow the collection
//! are logged without waiting for the commit.

use std::collections::BTreeMap;

use super::Observers;
use crate::items::Items;
use crate::versions::Versions;
use ringlane_journal::{JournalRecord, JournalRecords};
use ringlane_types::hash::KeyHash;

/// A key's withheld records may be twice as long as its collection, within these bounds.
const KEY_BYTES_MIN: usize = 64 << 10;
const KEY_BYTES_MAX: usize = 32 << 20;

#[derive(Default)]
pub(super) struct Withheld {
    by_key: BTreeMap<u64, KeyRecords>,
    /// Keys whose records have exceeded their limit in this turn.
    overflowed: Vec<KeyHash>,
    /// The length of the turn's records that have been examined.
    examined: usize,
    /// Bytes that were taken out of this turn's records.
    diverted: usize,
    bytes: usize,
}

struct KeyRecords {
    records: Vec<u8>,
    bytes_max: usize,
}

impl Withheld {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Observers {
    pub(crate) fn journal_position(&mut self, items: &mut Items, versions: &Versions) -> usize {
        self.journal_records(items, versions).len() + self.withheld.diverted
    }

    /// Withholds the future records of a key whose collection has `value_bytes`.
    pub(crate) fn withhold_records(
        &mut self,
        hash: KeyHash,
        value_bytes: usize,
        items: &mut Items,
        versions: &Versions,
    ) {
        if self.has_journal() {
            self.divert_records(items, versions);
            let bytes_max = (2 * value_bytes).clamp(KEY_BYTES_MIN, KEY_BYTES_MAX);
            let records = KeyRecords { records: Vec::new(), bytes_max };
            self.withheld.by_key.insert(hash.to_bits(), records);
        }
    }

    /// Logs the withheld records of a key, and returns their length.
    pub(crate) fn release_records(
        &mut self,
        hash: KeyHash,
        items: &mut Items,
        versions: &Versions,
    ) -> usize {
        let Some(records) = self.take_withheld(hash, items, versions) else { return 0 };
        let journal = self.journal.as_mut().expect("the records came from it");
        journal.records.extend_from_slice(&records);
        self.withheld.examined = journal.records.len();
        records.len()
    }

    /// Drops the withheld records of a key. False if its records have been logged instead.
    pub(crate) fn discard_records(
        &mut self,
        hash: KeyHash,
        items: &mut Items,
        versions: &Versions,
    ) -> bool {
        self.take_withheld(hash, items, versions).is_some()
    }

    /// Leaves only those records in the turn that may be logged.
    #[inline]
    pub(super) fn prepare_handover(&mut self, items: &mut Items, versions: &Versions) {
        if !self.withheld.by_key.is_empty() {
            self.divert_records(items, versions);
        }
        while let Some(hash) = self.withheld.overflowed.pop() {
            self.release_records(hash, items, versions);
        }
        (self.withheld.examined, self.withheld.diverted) = (0, 0);
    }

    fn take_withheld(
        &mut self,
        hash: KeyHash,
        items: &mut Items,
        versions: &Versions,
    ) -> Option<Vec<u8>> {
        self.divert_records(items, versions);
        let withheld = &mut self.withheld;
        let records = withheld.by_key.remove(&hash.to_bits())?.records;
        withheld.bytes -= records.len();
        withheld.overflowed.retain(|other| *other != hash);
        Some(records)
    }

    /// Moves the new records of withheld keys out of the turn.
    fn divert_records(&mut self, items: &mut Items, versions: &Versions) {
        self.journal_last_change(items, versions);
        let (Some(journal), withheld) = (&mut self.journal, &mut self.withheld) else {
            return;
        };
        let start =
            if withheld.by_key.is_empty() { journal.records.len() } else { withheld.examined };
        let new = journal.records.split_off(start);
        for record in JournalRecords::new(&new).map(|it| it.expect("it was written here")) {
            if let JournalRecord::Key(key, _) = record
                && let hash = KeyHash::of_key(key, items.hash_secret())
                && let Some(KeyRecords { records, bytes_max }) =
                    withheld.by_key.get_mut(&hash.to_bits())
            {
                let before = records.len();
                record.put(records);
                withheld.bytes += records.len() - before;
                withheld.diverted += records.len() - before;
                if (before..records.len()).contains(bytes_max) {
                    withheld.overflowed.push(hash);
                }
            } else {
                record.put(&mut journal.records);
            }
        }
        withheld.examined = journal.records.len();
    }
}
