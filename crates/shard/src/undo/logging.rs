//! Handles the write-ahead log records of uncommitted writes.
//!
//! Most writes are logged at once, and a rollback logs the restored item. That would cost too much
//! for a large collection, so its records are withheld until the commit. No other request writes to
//! the key meanwhile, so the records stay in order. Withheld records that outgrow the collection
//! are logged without waiting for the commit.

use std::collections::BTreeMap;

use crate::Shard;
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

impl Shard {
    /// A number that grows within a turn whenever a record is written, even a withheld one.
    pub fn journal_position(&mut self) -> usize {
        self.journal_records().len() + self.undo.withheld.diverted
    }

    /// Withholds the future records of a key whose collection has `value_bytes`.
    pub(super) fn withhold_records(&mut self, hash: KeyHash, value_bytes: usize) {
        if self.has_journal() {
            self.divert_records();
            let bytes_max = (2 * value_bytes).clamp(KEY_BYTES_MIN, KEY_BYTES_MAX);
            let records = KeyRecords { records: Vec::new(), bytes_max };
            self.undo.withheld.by_key.insert(hash.to_bits(), records);
        }
    }

    /// Logs the withheld records of a key, and returns their length.
    pub(super) fn release_records(&mut self, hash: KeyHash) -> usize {
        let Some(records) = self.take_withheld(hash) else { return 0 };
        let journal = self.journal.as_mut().expect("the records came from it");
        journal.records.extend_from_slice(&records);
        self.undo.withheld.examined = journal.records.len();
        records.len()
    }

    /// Drops the withheld records of a key. False if its records have been logged instead.
    pub(super) fn discard_records(&mut self, hash: KeyHash) -> bool {
        self.take_withheld(hash).is_some()
    }

    /// Leaves only those records in the turn that may be logged.
    #[inline]
    pub(crate) fn prepare_handover(&mut self) {
        if !self.undo.withheld.by_key.is_empty() {
            self.divert_records();
        }
        while let Some(hash) = self.undo.withheld.overflowed.pop() {
            self.release_records(hash);
        }
        (self.undo.withheld.examined, self.undo.withheld.diverted) = (0, 0);
    }

    fn take_withheld(&mut self, hash: KeyHash) -> Option<Vec<u8>> {
        self.divert_records();
        let withheld = &mut self.undo.withheld;
        let records = withheld.by_key.remove(&hash.to_bits())?.records;
        withheld.bytes -= records.len();
        withheld.overflowed.retain(|other| *other != hash);
        Some(records)
    }

    /// Moves the new records of withheld keys out of the turn.
    fn divert_records(&mut self) {
        self.journal_last_change();
        let (Some(journal), withheld) = (&mut self.journal, &mut self.undo.withheld) else {
            return;
        };
        let start =
            if withheld.by_key.is_empty() { journal.records.len() } else { withheld.examined };
        let new = journal.records.split_off(start);
        for record in JournalRecords::new(&new).map(|it| it.expect("it was written here")) {
            if let JournalRecord::Key(key, _) = record
                && let hash = KeyHash::of_key(key, &self.hash_secret)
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
