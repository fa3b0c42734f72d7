//! The largest keys of each type, and the memory per key prefix.

use std::cmp::Reverse;

use ahash::HashMap;

use crate::{SizedItem, Usage};
use ringlane_types::ValueType;
use ringlane_types::key::{Database, MEMCACHED_KEY_BYTES_MAX};
use ringlane_types::time::Instant;

/// Number of keys listed per type.
pub const BIG_KEYS_PER_TYPE: usize = 16;

/// Maximum length of a prefix.
const PREFIX_BYTES_MAX: usize = 64;
/// Number of prefixes that a core reports, largest first. The reports of all cores are merged in a
/// single turn.
const PREFIXES_REPORTED: usize = 128;
/// Maximum prefixes that one core counts.
const PREFIXES_MAX: usize = 1000;

/// One of the largest keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BigKey {
    /// The key, truncated to memcached's maximum key length.
    pub key: Box<[u8]>,
    /// The full length of the key.
    pub key_bytes: usize,
    /// The database number that clients see.
    pub database: Database,
    /// The type of the value.
    pub value_type: ValueType,
    /// The total size of header, key and value.
    pub bytes: u64,
    /// The number of elements; 1 for a string.
    pub elements: u64,
}

/// The result of scanning the keys of one or more cores.
#[derive(Clone, Debug, Default)]
pub struct BigKeysReport {
    /// When the earliest of the scans began; `None` if there was no scan.
    pub begun: Option<Instant>,
    /// All live items.
    pub all: Usage,
    /// The items whose key has no prefix.
    pub unprefixed: Usage,
    /// Usage by prefix, for as many prefixes as fit in the table.
    pub prefixes: HashMap<Box<[u8]>, Usage>,
    /// For each type its largest keys, the largest first.
    largest: [Vec<BigKey>; ValueType::ALL.len()],
}

impl BigKeysReport {
    /// The empty report of a scan that begins `now`.
    pub fn begun_at(now: Instant) -> Self {
        Self { begun: Some(now), ..Self::default() }
    }

    /// The largest keys of all types, the largest first.
    pub fn big_keys(&self) -> Vec<&BigKey> {
        let mut keys: Vec<_> = self.largest.iter().flatten().collect();
        keys.sort_by_key(|big| (Reverse(big.bytes), &big.key));
        keys
    }

    /// Merges another core's report into this one.
    pub fn add(&mut self, other: &BigKeysReport) {
        self.begun = self.begun.into_iter().chain(other.begun).min();
        self.all.add(&other.all);
        self.unprefixed.add(&other.unprefixed);
        for (prefix, usage) in &other.prefixes {
            self.count_prefix(prefix, usage, usize::MAX);
        }
        for big in other.largest.iter().flatten() {
            self.offer(big.value_type, big.bytes, || big.clone());
        }
    }

    /// Adds an item, whose prefix ends at `delimiter`.
    pub fn count(
        &mut self,
        item: &SizedItem<'_>,
        database: impl FnOnce() -> Database,
        delimiter: u8,
    ) {
        let &SizedItem { key, value_type, bytes, elements } = item;
        let key = key.bytes;
        let usage = Usage { items: 1, bytes };
        self.all.add(&usage);
        match memchr::memchr(delimiter, &key[..key.len().min(PREFIX_BYTES_MAX + 1)]) {
            // The scan is unordered, so prefixes with many keys tend to be found first.
            Some(end) => self.count_prefix(&key[..end], &usage, PREFIXES_MAX),
            None => self.unprefixed.add(&usage),
        }
        self.offer(value_type, bytes, || BigKey {
            key: key[..key.len().min(MEMCACHED_KEY_BYTES_MAX)].into(),
            key_bytes: key.len(),
            database: database(),
            value_type,
            bytes,
            elements,
        });
    }

    fn count_prefix(&mut self, prefix: &[u8], usage: &Usage, prefixes_max: usize) {
        if let Some(sum) = self.prefixes.get_mut(prefix) {
            sum.add(usage);
        } else if self.prefixes.len() < prefixes_max {
            self.prefixes.insert(prefix.into(), usage.clone());
        }
    }

    /// Lists a key of this size if it is among the largest of its type.
    fn offer(&mut self, value_type: ValueType, bytes: u64, key: impl FnOnce() -> BigKey) {
        let largest = &mut self.largest[value_type as usize];
        if largest.get(BIG_KEYS_PER_TYPE - 1).is_none_or(|last| bytes > last.bytes) {
            largest.truncate(BIG_KEYS_PER_TYPE - 1);
            largest.insert(largest.partition_point(|big| big.bytes >= bytes), key());
        }
    }

    /// Drops the prefixes that a core does not report.
    pub fn keep_largest_prefixes(&mut self) {
        let mut prefixes: Vec<_> = self.prefixes.drain().collect();
        prefixes.sort_unstable_by_key(|(_, usage)| Reverse(usage.bytes));
        self.prefixes = prefixes.into_iter().take(PREFIXES_REPORTED).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_types::key::Key;

    fn count(big_keys: &mut BigKeysReport, key: &str, value_type: ValueType, bytes: u64) {
        let key = Key { database: Database::FIRST, bytes: key.as_bytes() };
        big_keys.count(&SizedItem { key, value_type, bytes, elements: 1 }, || key.database, b':');
    }

    #[test]
    fn the_largest_of_each_type_are_kept_whichever_core_has_them() {
        let mut cores = [BigKeysReport::default(), BigKeysReport::default()];
        for number in 0..1000 {
            let bytes = 1000 + number * 7919 % 1000;
            count(&mut cores[number as usize % 2], "string", ValueType::String, bytes);
        }
        count(&mut cores[1], &"k".repeat(300), ValueType::List, 400);
        let mut all = BigKeysReport::default();
        cores.iter().for_each(|core| all.add(core));
        let sizes: Vec<_> = all.big_keys().iter().map(|big| big.bytes).collect();
        assert_eq!(sizes, (1984..2000).rev().chain([400]).collect::<Vec<_>>());
        let list = all.big_keys()[BIG_KEYS_PER_TYPE];
        assert_eq!((list.key.len(), list.key_bytes), (250, 300));
    }

    #[test]
    fn prefixes_are_bounded_in_number_and_length() {
        let mut big_keys = BigKeysReport::default();
        for number in 0..2 * PREFIXES_MAX as u64 {
            count(&mut big_keys, &format!("{number}:x"), ValueType::String, number);
        }
        count(&mut big_keys, &format!("{}:x", "p".repeat(65)), ValueType::String, 1);
        assert_eq!((big_keys.prefixes.len(), big_keys.unprefixed.items), (PREFIXES_MAX, 1));
        big_keys.keep_largest_prefixes();
        let smallest = big_keys.prefixes.values().map(|usage| usage.bytes).min();
        assert_eq!(smallest, Some((PREFIXES_MAX - PREFIXES_REPORTED) as u64));
    }
}
