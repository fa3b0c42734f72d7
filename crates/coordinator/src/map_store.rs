//! A reference replica store in plain maps, which implements the rules with no regard for memory or
//! speed.
//!
//! The simulation and the cluster's tests run on this store; the real store is the shard. The
//! module is compiled only for tests and with the feature `map-store`.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::records::{Merged, Records, Refusal, Scanned};
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_cluster_types::version::Version;
use ringlane_types::key::{Databases, Key, KeyBuf};
use ringlane_types::request::Request;
use ringlane_types::time::Instant;

mod act;

/// Records by the hash of their key, which is also the order of scans.
#[derive(Clone, Debug, Default)]
pub struct MapStore {
    records: BTreeMap<u64, Vec<Stored>>,
    flushed: Flushed,
    /// Merging a longer value fails for lack of memory.
    pub(crate) value_bytes_max: Option<usize>,
    /// The result of [`Records::evicts_any_key`]. Nothing is ever evicted.
    pub(crate) evicts_any_key: bool,
}

#[derive(Clone, Debug)]
struct Stored {
    key: KeyBuf,
    record: RecordBuf,
    received: Instant,
}

impl MapStore {
    /// Number of records, tombstones included.
    pub fn len(&self) -> usize {
        self.records.values().map(Vec::len).sum()
    }

    /// Whether the store has no records.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// All records, in an order that depends on the keys alone.
    pub fn iter(&self) -> impl Iterator<Item = (Key<'_>, Record<'_>)> {
        self.records.values().flatten().map(|stored| (stored.key.get(), stored.record.get()))
    }

    fn find(&self, key: Key<'_>) -> Option<&Stored> {
        self.records.get(&hash(key))?.iter().find(|stored| stored.key.get() == key)
    }

    fn put(&mut self, key: Key<'_>, record: &Record<'_>, now: Instant) {
        let same_hash = self.records.entry(hash(key)).or_default();
        match same_hash.iter_mut().find(|stored| stored.key.get() == key) {
            Some(stored) => {
                stored.record.set(record);
                stored.received = now;
            }
            None => same_hash.push(Stored {
                key: key.into(),
                record: RecordBuf::copied(record),
                received: now,
            }),
        }
    }

    fn remove(&mut self, key: Key<'_>) {
        let hash = hash(key);
        if let Some(same_hash) = self.records.get_mut(&hash) {
            same_hash.retain(|stored| stored.key.get() != key);
            if same_hash.is_empty() {
                self.records.remove(&hash);
            }
        }
    }
}

/// Hashes a key to a value below 2^63, the range of scan cursors.
fn hash(key: Key<'_>) -> u64 {
    xxh3_64_with_seed(key.bytes, key.database.number().into()) >> 1
}

impl Records for MapStore {
    fn record_count(&self) -> u64 {
        self.records.len() as u64
    }

    fn evicts_any_key(&self) -> bool {
        self.evicts_any_key
    }

    fn read(&mut self, key: Key<'_>, now: Instant) -> Option<Record<'_>> {
        let flushed = self.flushed.upto(key.database);
        let record = self.find(key)?.record.get().at(now);
        (record.version > flushed).then_some(record)
    }

    fn merge(&mut self, key: Key<'_>, record: &Record<'_>, now: Instant) -> Merged {
        let flushed = self.flushed.upto(key.database);
        if record.version <= flushed {
            return Merged::Older(flushed);
        }
        let record = &record.at(now);
        if let Some(there) = self.read(key, now) {
            match record.order(&there) {
                std::cmp::Ordering::Less => return Merged::Older(there.version),
                std::cmp::Ordering::Equal => return Merged::Same,
                std::cmp::Ordering::Greater => {}
            }
        }
        if record.is_large() {
            return Merged::Behind;
        }
        if self.value_bytes_max.is_some_and(|max| record.value_bytes() > max) {
            self.remove(key);
            return Merged::NoMemory;
        }
        assert!(record.version > flushed, "what was flushed does not return");
        self.put(key, record, now);
        Merged::Stored
    }

    fn roll_back(
        &mut self,
        key: Key<'_>,
        attempt: Version,
        record: Option<&Record<'_>>,
        now: Instant,
    ) -> Option<Refusal> {
        self.read(key, now).filter(|there| there.version == attempt)?;
        match record {
            Some(record) => self.put(key, record, now),
            None => self.remove(key),
        }
        None
    }

    fn execute(
        &mut self,
        request: &Request<'_>,
        version: Version,
        now: Instant,
        response: &mut Vec<u8>,
    ) {
        let there = self.read(request.full_key(), now);
        let changed = act::execute(request, there.as_ref(), version, now, response);
        if let Some(changed) = changed {
            assert!(changed.version() == version, "a change has the version it was given");
            self.put(request.full_key(), &changed.get(), now);
        }
    }

    fn scan(
        &mut self,
        cursor: u64,
        count: usize,
        now: Instant,
        visit: &mut dyn FnMut(Scanned<'_>),
    ) -> Option<u64> {
        let mut shown = 0;
        for (hash, same_hash) in self.records.range(cursor..) {
            if shown >= count {
                return Some(*hash);
            }
            let is_there = |s: &&Stored| s.record.version() > self.flushed.upto(s.key.database);
            for stored in same_hash.iter().filter(is_there) {
                let Stored { key, record, received } = stored;
                let key = key.get();
                visit(Scanned { key, record: record.get().at(now), used: *received });
                shown += 1;
            }
        }
        None
    }

    fn forget(&mut self, key: Key<'_>, version: Version) {
        if self.find(key).is_some_and(|stored| stored.record.version() == version) {
            self.remove(key);
        }
    }

    fn flush(&mut self, databases: Databases, version: Version) {
        self.flushed.add(&Flushed::of(databases, version));
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_types::request::{Arithmetic, Delete, Operation, StoreMode};
    use ringlane_types::time::Deadline;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);

    fn live(version: u64, value: &[u8]) -> Record<'_> {
        Record::live(Version(version), value, Deadline::NEVER)
    }

    fn run(store: &mut MapStore, operation: Operation<'_>, version: u64) -> Vec<u8> {
        let request = Request { key: b"k", hash: Default::default(), operation };
        let mut response = Vec::new();
        store.execute(&request, Version(version), NOW, &mut response);
        response
    }

    fn value(store: &mut MapStore) -> Option<Vec<u8>> {
        let record = store.read(Key::from(b"k"), NOW)?;
        record.visible(NOW).map(|live| live.value.to_vec())
    }

    #[test]
    fn only_a_newer_record_is_taken() {
        let mut store = MapStore::default();
        assert_eq!(store.merge(Key::from(b"k"), &live(5, b"five"), NOW), Merged::Stored);
        assert_eq!(store.merge(Key::from(b"k"), &live(5, b"five"), NOW), Merged::Same);
        assert_eq!(store.merge(Key::from(b"k"), &live(4, b"four"), NOW), Merged::Older(Version(5)));
        assert_eq!(store.merge(Key::from(b"k"), &Record::deleted(Version(6)), NOW), Merged::Stored);
        assert_eq!(value(&mut store), None);
        assert_eq!(store.len(), 1, "a deletion is remembered");
    }

    #[test]
    fn a_change_takes_the_given_version_and_a_refusal_changes_nothing() {
        let mut store = MapStore::default();
        _ = store.merge(Key::from(b"k"), &live(5, b"7"), NOW);
        run(&mut store, Operation::Arithmetic(Arithmetic::by(3, false)), 6);
        assert_eq!(value(&mut store).unwrap(), b"10");
        assert_eq!(store.read(Key::from(b"k"), NOW).unwrap().version, Version(6));
        let add = ringlane_types::request::Store {
            mode: StoreMode::Add,
            ..ringlane_types::request::Store::set(b"added")
        };
        run(&mut store, Operation::Store(add), 7);
        assert_eq!(store.read(Key::from(b"k"), NOW).unwrap().version, Version(6));
        run(&mut store, Operation::Delete(Delete::default()), 8);
        assert_eq!(store.read(Key::from(b"k"), NOW).unwrap().version, Version(8));
        assert_eq!(value(&mut store), None);
    }

    #[test]
    fn only_the_attempt_itself_can_be_taken_back() {
        let mut store = MapStore::default();
        _ = store.merge(Key::from(b"k"), &live(5, b"base"), NOW);
        _ = store.merge(Key::from(b"k"), &live(9, b"attempt"), NOW);
        _ = store.roll_back(Key::from(b"k"), Version(8), Some(&live(5, b"base")), NOW);
        assert_eq!(value(&mut store).unwrap(), b"attempt");
        _ = store.roll_back(Key::from(b"k"), Version(9), Some(&live(5, b"base")), NOW);
        assert_eq!(value(&mut store).unwrap(), b"base");
    }

    #[test]
    fn a_flush_keeps_older_records_away_for_good() {
        let mut store = MapStore::default();
        _ = store.merge(Key::from(b"k"), &live(5, b"old"), NOW);
        store.flush(Databases::FIRST, Version(7));
        assert_eq!(value(&mut store), None);
        assert_eq!(store.merge(Key::from(b"k"), &live(7, b"late"), NOW), Merged::Older(Version(7)));
        assert_eq!(store.merge(Key::from(b"k"), &live(8, b"new"), NOW), Merged::Stored);
    }

    #[test]
    fn a_scan_in_pieces_shows_every_record_once() {
        let mut store = MapStore::default();
        for n in 1..=100u64 {
            _ = store.merge((&n.to_le_bytes()).into(), &live(n, b"x"), NOW);
        }
        let (mut seen, mut cursor) = (Vec::new(), Some(0));
        while let Some(from) = cursor {
            cursor = store.scan(from, 7, NOW, &mut |found| seen.push(found.record.version.0));
        }
        seen.sort_unstable();
        assert_eq!(seen, (1..=100).collect::<Vec<u64>>());
    }
}
