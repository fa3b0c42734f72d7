//! The storage of a simulated replica: a naive map or a real shard. Either can be given a
//! deliberate bug, to prove that the simulation's checks detect that bug.

use ringlane_cluster_types::record::{Content, Live, Record, RecordBuf, RetentionTimes};
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_cluster_types::version::Version;
use ringlane_coordinator::delta::SentDelta;
use ringlane_coordinator::map_store::MapStore;
use ringlane_coordinator::records::{Merged, Records, Refusal, Scanned, SliceMark};
use ringlane_engine::cluster::records::{ShardRecords, enable_tombstones, record_of};
use ringlane_shard::{Shard, ShardConfig};
use ringlane_types::call::Call;
use ringlane_types::hash::HashSecret;
use ringlane_types::key::{Databases, Key, KeyBuf};
use ringlane_types::request::{Request, Value};
use ringlane_types::time::Instant;
use std::sync::Arc;

use crate::journal::{Entry, Journal};
use crate::options::Sabotage;

mod turns;

pub struct SimStore {
    turns: turns::Turns,
    kind: Kind,
    sabotage: Option<Sabotage>,
    /// If its node keeps its data.
    pub journal: Option<Journal>,
    watch: crate::slices::Watch,
}

enum Kind {
    Map(MapStore),
    Shard(Box<Shard>),
}

impl SimStore {
    /// A real shard for this configuration, hash secret, core and count of cores; a naive store without.
    pub fn new(
        shard: Option<(ShardConfig, Arc<HashSecret>, u16, u16)>,
        sabotage: Option<Sabotage>,
    ) -> Self {
        let kind = match shard {
            None => Kind::Map(MapStore::default()),
            Some((config, secret, core, cores)) => {
                let mut shard = Shard::new(&config, secret, core.into(), cores.into());
                enable_tombstones(&mut shard, &RetentionTimes::default(), 0);
                Kind::Shard(Box::new(shard))
            }
        };
        Self { turns: <_>::default(), kind, sabotage, journal: None, watch: <_>::default() }
    }

    /// Saves the recovery metadata of the store's records.
    pub fn mark(&mut self, recovery_metadata: Option<RecoveryMetadata>) {
        recovery_metadata
            .into_iter()
            .for_each(|recovery_metadata| self.record(Entry::Mark(Box::new(recovery_metadata))));
    }

    fn record(&mut self, entry: Entry) {
        if let Some(journal) = &mut self.journal {
            journal.0.push(entry);
        }
    }

    fn record_stored(&mut self, key: Key<'_>, now: Instant) {
        if !self.watch.changes(key) && self.journal.is_some() && self.turns.disk.is_none() {
            let record = self.read(key, now).map(|record| RecordBuf::copied(&record));
            self.record(Entry::Record(key.into(), record));
        }
    }

    fn with<R>(&mut self, call: impl FnOnce(&mut dyn Records) -> R) -> R {
        match &mut self.kind {
            Kind::Map(map) => call(map),
            Kind::Shard(shard) => call(&mut ShardRecords::new(shard)),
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

    /// Returns a delta as a sabotaged replica would apply it, built in `bytes`.
    fn sabotaged<'r>(
        &mut self,
        key: Key<'_>,
        record: Record<'r>,
        bytes: &'r mut Vec<u8>,
        now: Instant,
    ) -> Record<'r> {
        let (Some(delta), Content::Live(live)) = (SentDelta::of(&record), record.content) else {
            return record;
        };
        *bytes = live.value.to_vec();
        match self.sabotage {
            Some(Sabotage::IgnoreBases) => {
                let held = self.read(key, now).map_or(delta.base, |held| held.version);
                bytes[..8].copy_from_slice(&held.0.to_le_bytes());
            }
            Some(Sabotage::SkipRemovals) => {
                use ringlane_types::call::KeyCommand::{HDel, LRem, ZRemRangeByScore};
                bytes.truncate(9);
                let kept = |it: &Call<'_>| !matches!(it.function, HDel | LRem | ZRemRangeByScore);
                delta.calls().filter(kept).for_each(|it| SentDelta::add_call(&it, bytes));
            }
            Some(Sabotage::AmendTwice) if record.version.0.is_multiple_of(5) => {
                delta.calls().for_each(|call| SentDelta::add_call(&call, bytes));
            }
            _ => {}
        }
        Record { content: Content::Live(Live { value: Value::Whole(bytes), ..live }), ..record }
    }

    /// Panics if it is a shard whose invariants are broken.
    pub fn check_invariants(&self) {
        if let Kind::Shard(shard) = &self.kind {
            shard.check_invariants();
        }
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

impl Records for SimStore {
    fn read(&mut self, key: Key<'_>, now: Instant) -> Option<Record<'_>> {
        self.watch.allow(Some(key));
        match &mut self.kind {
            Kind::Map(map) => map.read(key, now),
            Kind::Shard(shard) => {
                shard.record(&key, shard.hash_key(key), now).map(|it| record_of(&it))
            }
        }
    }

    fn merge(&mut self, key: Key<'_>, record: &Record<'_>, now: Instant) -> Merged {
        if self.sabotage == Some(Sabotage::AcknowledgeWithoutApplying)
            && record.version.0.is_multiple_of(3)
        {
            return Merged::Stored;
        }
        let mut amended = Vec::new();
        let record = &self.sabotaged(key, *record, &mut amended, now);
        let merged = self.with(|store| store.merge(key, record, now));
        self.drop_tombstone(key, now);
        self.record_stored(key, now);
        merged
    }

    fn roll_back(
        &mut self,
        key: Key<'_>,
        attempt: Version,
        record: Option<&Record<'_>>,
        now: Instant,
    ) -> Option<Refusal> {
        let refusal = self.with(|store| store.roll_back(key, attempt, record, now));
        self.record_stored(key, now);
        refusal
    }

    fn execute(
        &mut self,
        request: &Request<'_>,
        version: Version,
        now: Instant,
        response: &mut Vec<u8>,
    ) {
        self.execute_in_time(request, version, now, response);
        if version != Version::NONE {
            self.record_stored(request.full_key(), now);
        }
    }

    fn scan(
        &mut self,
        cursor: u64,
        count: usize,
        now: Instant,
        visit: &mut dyn FnMut(Scanned<'_>),
    ) -> Option<u64> {
        self.watch.allow(None);
        self.with(|store| store.scan(cursor, count, now, visit))
    }

    fn forget(&mut self, key: Key<'_>, version: Version) {
        self.with(|store| store.forget(key, version));
        self.record_stored(key, version.instant());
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
        self.record(Entry::Flush(databases, version));
    }

    fn record_count(&self) -> u64 {
        match &self.kind {
            Kind::Map(map) => map.record_count(),
            Kind::Shard(shard) => shard.record_count(),
        }
    }

    fn clear(&mut self) {
        self.with(|store| store.clear());
        if let (Kind::Shard(shard), Some(disk)) = (&mut self.kind, &mut self.turns.disk) {
            disk.abandon_snapshot(shard);
        }
        self.record(Entry::Clear);
    }

    fn add_effect(&mut self, call: &Call<'_>, delta: &mut Vec<u8>) -> bool {
        if self.sabotage == Some(Sabotage::LeaveChanceToReplicas) {
            SentDelta::add_call(call, delta);
            return true;
        }
        self.with(|store| store.add_effect(call, delta))
    }

    fn has_backlogs(&self) -> bool {
        matches!(&self.kind, Kind::Shard(shard) if shard.has_backlogs())
    }

    fn is_busy(&self, key: Key<'_>) -> bool {
        matches!(&self.kind, Kind::Shard(shard) if shard.is_busy(key.bytes, shard.hash_key(key)))
    }

    fn has_started_over(&self) -> bool {
        matches!(&self.kind, Kind::Shard(shard) if shard.has_started_over())
    }

    fn checkpoint(&mut self, key: Key<'_>, now: Instant) {
        self.with(|store| store.checkpoint(key, now));
    }

    fn end_checkpoints(&mut self, restores: bool, now: Instant) {
        let restores = restores && self.sabotage != Some(Sabotage::KeepTrials);
        self.with(|store| store.end_checkpoints(restores, now));
    }

    fn record_slice(&mut self, slice: SliceMark) {
        self.with(|store| store.record_slice(slice));
        // The log has all of a transaction or nothing.
        self.watch
            .record(slice)
            .iter()
            .for_each(|key| self.record_stored(key.get(), Instant::default()));
    }

    fn amend_further(&mut self, key: Key<'_>, part: &Record<'_>, now: Instant) -> Merged {
        match self.sabotage {
            Some(Sabotage::SkipParts) => Merged::Stored,
            _ => self.with(|store| store.amend_further(key, part, now)),
        }
    }

    fn begin_export(&mut self, key: Key<'_>, now: Instant) -> Option<u64> {
        self.with(|store| store.begin_export(key, now))
    }

    fn begin_pinned_export(&mut self, key: Key<'_>, now: Instant) -> Option<u64> {
        self.with(|store| store.begin_pinned_export(key, now))
    }

    fn export(&mut self, export: u64, bytes: usize, piece: &mut Vec<u8>) -> Option<bool> {
        self.with(|store| store.export(export, bytes, piece))
    }

    fn import(&mut self, key: Key<'_>, to: Option<u64>, piece: &[u8], now: Instant) -> Option<u64> {
        if self.sabotage == Some(Sabotage::SkipPieces) && to.is_some() {
            return to;
        }
        self.with(|store| store.import(key, to, piece, now))
    }

    fn merge_imported(
        &mut self,
        key: Key<'_>,
        import: u64,
        it: &Record<'_>,
        now: Instant,
    ) -> Merged {
        self.with(|store| store.merge_imported(key, import, it, now))
    }

    fn abandon(&mut self, number: u64) {
        self.with(|store| store.abandon(number));
    }
}
