//! Merges several snapshots into one: selects the records to keep, so that each key appears once.
//!
//! The later snapshot wins, or the newer version if all snapshots come from cluster nodes.
//!
//! All records are read twice, oldest snapshot first. The first pass finds the first record of each
//! key's winning item, and the second pass emits that item's records. Keys are therefore held in
//! memory, but values are not.

use std::collections::HashMap;

use ringlane_types::backing::is_condition;
use ringlane_types::key::KeyBuf;
use ringlane_types::time::Instant;

use crate::SavedRecord;

/// A record's position: the number of its snapshot, and how many records precede it in its file.
pub type RecordPlace = (usize, u64);

/// The winning item of each key.
#[derive(Debug)]
pub struct MergeChoice {
    /// The first record of each winning item, and its version.
    chosen: HashMap<KeyBuf, (RecordPlace, u64)>,
    compares_versions: bool,
}

impl MergeChoice {
    /// The later snapshot wins, or with `compares_versions` (all from a cluster) the newer version.
    pub fn new(compares_versions: bool) -> Self {
        Self { chosen: HashMap::new(), compares_versions }
    }

    /// Processes a record of the first pass.
    pub fn record(&mut self, place: RecordPlace, record: &SavedRecord<'_>) {
        let key = KeyBuf::from(record.key);
        // Other replicas may still hold a key that one replica has evicted or handed over.
        let rival = self
            .chosen
            .get(&key)
            .filter(|((from, _), _)| self.compares_versions && *from != place.0);
        match (record.item, rival) {
            (None, None) => _ = self.chosen.remove(&key),
            (Some(item), _) if item.is_first && rival.is_none_or(|it| it.1 <= item.version) => {
                self.chosen.insert(key, (place, item.version));
            }
            _ => {}
        }
    }

    /// Whether a record of the second pass belongs to a winning item that has not expired.
    pub fn keeps(
        &self,
        (from, number): RecordPlace,
        record: &SavedRecord<'_>,
        now: Instant,
    ) -> bool {
        // A condition precedes its item.
        let is_ahead = record.item.is_some_and(|item| is_condition(item.value_type, item.marks));
        let number = number + u64::from(is_ahead);
        record.item.is_some_and(|item| !item.deadline.is_past(now))
            && self
                .chosen
                .get(&record.key.into())
                .is_some_and(|(first, _)| first.0 == from && first.1 <= number)
    }
}
