//! The stores of the simulated nodes: naive ones or real shards, either of which may break a rule on
//! purpose.

use ringlane_cluster::provenance::Provenance;
use ringlane_cluster::record::{Content, Live, Record, RecordBuf, RetentionTimes};
use ringlane_cluster::store::{Merged, ReplicaStore, Scanned};
use ringlane_cluster::version::Version;
use ringlane_engine::store::{ShardStore, enable_tombstones};
use ringlane_shard::ShardConfig;
use ringlane_shard::{LiveRecord, Shard, StoredRecord};
use ringlane_testing::map_store::MapStore;
use ringlane_types::hash::HashSecret;
use ringlane_types::key::{Databases, Key, KeyBuf};
use ringlane_types::request::Request;
use ringlane_types::time::Instant;
use std::rc::Rc;

use crate::journal::{Entry, Journal};
use crate::options::Sabotage;

pub struct SimStore {
    kind: Kind,
    sabotage: Option<Sabotage>,
    /// If its node keeps its data.
    pub journal: Option<Journal>,
}

enum Kind {
    Map(MapStore),
    Shard(Box<Shard>),
}

impl SimStore {
    /// A real shard for this hash secret, core and count of cores; a naive store without.
    pub fn new(shard: Option<(Rc<HashSecret>, u16, u16)>, sabotage: Option<Sabotage>) -> Self {
        let kind = match shard {
            None => Kind::Map(MapStore::default()),
            Some((secret, core, cores)) => {
                let config = ShardConfig::tiny();
                let mut shard = Shard::new(&config, secret, core.into(), cores.into());
                enable_tombstones(&mut shard, &RetentionTimes::default(), 0);
                Kind::Shard(Box::new(shard))
            }
        };
        Self { kind, sabotage, journal: None }
    }

    /// Saves the provenance of its records.
    pub fn mark(&mut self, provenance: Option<Provenance>) {
        provenance.into_iter().for_each(|provenance| self.note(Entry::Mark(Box::new(provenance))));
    }

    fn note(&mut self, entry: Entry) {
        if let Some(journal) = &mut self.journal {
            journal.0.push(entry);
        }
    }

    fn note_record(&mut self, key: Key<'_>, now: Instant) {
        if self.journal.is_some() {
            let record = self.read(key, now).map(|record| RecordBuf::copied(&record));
            self.note(Entry::Record(key.into(), record));
        }
    }

    fn with<R>(&mut self, call: impl FnOnce(&mut dyn ReplicaStore) -> R) -> R {
        match &mut self.kind {
            Kind::Map(map) => call(map),
            Kind::Shard(shard) => call(&mut ShardStore::new(shard)),
        }
    }

    /// All keys with a record.
    pub fn keys(&mut self, now: Instant) -> Vec<KeyBuf> {
        let mut keys = Vec::new();
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            cursor = self.scan(from, 1000, now, &mut |scanned| keys.push(scanned.key.into()));
        }
        keys
    }

    fn drop_tombstone(&mut self, key: Key<'_>, now: Instant) {
        if self.sabotage == Some(Sabotage::DropTombstones)
            && let Some(record) = self.read(key, now)
            && record.visible(now).is_none()
        {
            let version = record.version;
            self.forget(key, version);
        }
    }
}

impl ReplicaStore for SimStore {
    fn read(&mut self, key: Key<'_>, now: Instant) -> Option<Record<'_>> {
        match &mut self.kind {
            Kind::Map(map) => map.read(key, now),
            Kind::Shard(shard) => shard.record(&key, shard.hash_key(key), now).map(record_of),
        }
    }

    fn merge(&mut self, key: Key<'_>, record: &Record<'_>, now: Instant) -> Merged {
        if self.sabotage == Some(Sabotage::AcknowledgeWithoutApplying)
            && record.version.0.is_multiple_of(3)
        {
            return Merged::Stored;
        }
        let merged = self.with(|store| store.merge(key, record, now));
        self.drop_tombstone(key, now);
        self.note_record(key, now);
        merged
    }

    fn roll_back(
        &mut self,
        key: Key<'_>,
        attempt: Version,
        record: Option<&Record<'_>>,
        now: Instant,
    ) {
        self.with(|store| store.roll_back(key, attempt, record, now));
        self.note_record(key, now);
    }

    fn execute(
        &mut self,
        request: &Request<'_>,
        version: Version,
        now: Instant,
        response: &mut Vec<u8>,
    ) {
        self.with(|store| store.execute(request, version, now, response));
        if version != Version::NONE {
            self.note_record(request.full_key(), now);
        }
    }

    fn scan(
        &mut self,
        cursor: u64,
        count: usize,
        now: Instant,
        show: &mut dyn FnMut(Scanned<'_>),
    ) -> Option<u64> {
        self.with(|store| store.scan(cursor, count, now, show))
    }

    fn forget(&mut self, key: Key<'_>, version: Version) {
        self.with(|store| store.forget(key, version));
        self.note_record(key, version.instant());
    }

    fn hold_tombstones(&mut self, since: Option<Instant>) {
        self.with(|store| store.hold_tombstones(since));
    }

    fn bury_missing_keys(&mut self) {
        self.with(|store| store.bury_missing_keys());
    }

    fn tombstone_horizon(&self) -> Instant {
        match &self.kind {
            Kind::Map(map) => map.tombstone_horizon(),
            Kind::Shard(shard) => shard.tombstone_horizon(),
        }
    }

    fn release_tombstones(&mut self, before: Instant) {
        self.with(|store| store.release_tombstones(before));
        if let Kind::Shard(shard) = &mut self.kind {
            while shard.maintain(before, 64) {}
        }
    }

    fn flush(&mut self, databases: Databases, version: Version) {
        self.with(|store| store.flush(databases, version));
        self.note(Entry::Flush(databases, version));
    }

    fn record_count(&self) -> u64 {
        match &self.kind {
            Kind::Map(map) => map.record_count(),
            Kind::Shard(shard) => shard.record_count(),
        }
    }

    fn clear(&mut self) {
        self.with(|store| store.clear());
        self.note(Entry::Clear);
    }
}

fn record_of(kept: StoredRecord<'_>) -> Record<'_> {
    let content = match kept.item {
        None => Content::Deleted,
        Some(LiveRecord { deadline, flags, marks, token, value }) => {
            Content::Live(Live { deadline, flags, marks, token, value })
        }
    };
    Record { version: Version(kept.version), content }
}
