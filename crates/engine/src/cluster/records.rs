//! Adapts the shard to the `Records` interface, through which the cluster reads and writes
//! records.

use ringlane_cluster_types::record::{Content, Form, Live, Record, RecordBuf, RetentionTimes};
use ringlane_cluster_types::version::Version;
use ringlane_coordinator::delta::SentDelta;
use ringlane_coordinator::records::{Merged, Records, Refusal, Scanned, SliceMark};
use ringlane_shard::{
    AmendError, CollectionEffect, LiveRecord, Overdraft, PutRecordError, Shard, StoredRecord,
    TombstonePolicy,
};
use ringlane_types::call::Call;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Databases, Key};
use ringlane_types::program::EventOverride;
use ringlane_types::request::{Request, Response, Value};
use ringlane_types::time::Instant;
use ringlane_types::{GrowthLimit, MemoryPressure, ValueType, codec};

/// A scratch shard holds one record at a time.
const SCRATCH_TOMBSTONE_BYTES: u64 = 1 << 20;

/// Makes an empty shard store cluster records, with `retention` and `bytes_max` for tombstones.
///
/// # Panics
/// If the shard already has items.
pub fn enable_tombstones(shard: &mut Shard, retention: &RetentionTimes, bytes_max: u64) {
    let written = |version| Version(version).instant();
    shard.enable_tombstones(TombstonePolicy { lifetime: retention.tombstone, bytes_max, written });
}

/// A shard with records, as used by the cluster. Free to create: borrow it for a turn.
///
/// It deviates from the contract of [`Records`] in two ways. The shard is a cache: it may
/// evict any record, and then knows nothing of the key. And it drops a tombstone on its own once
/// [`RetentionTimes::forget_at`] has passed, or their memory is full. Scans go in the order of hashes: the last use of each
/// item is known, but finding the latest would take two walks over all of them.
pub struct ShardRecords<'s> {
    shard: &'s mut Shard,
}

impl<'s> ShardRecords<'s> {
    /// The store of `shard`, for which [`enable_tombstones`] has been called.
    #[inline]
    pub fn new(shard: &'s mut Shard) -> Self {
        debug_assert!(shard.has_tombstones());
        Self { shard }
    }

    /// Like [`Records::execute`], but the response borrows the shard: nothing is copied. The
    /// hash must be that of the request's key under this node's seed.
    ///
    /// A value that could not be staged is passed as a refused body, so that the item removed by
    /// the refusal also gets `version`.
    #[inline]
    pub(crate) fn execute_local(
        self,
        request: &Request<'_>,
        version: Version,
        now: Instant,
    ) -> Response<'s> {
        self.shard.execute_as(request, version.0, now)
    }

    fn hash(&self, key: Key<'_>) -> KeyHash {
        self.shard.hash_key(key)
    }

    #[inline]
    fn with<R>(&mut self, overdraft: Overdraft, write: impl FnOnce(&mut Self) -> R) -> R {
        let previous = self.shard.allow_overdraft(overdraft);
        let result = write(self);
        self.shard.allow_overdraft(previous);
        result
    }

    #[inline]
    fn put_if_newer(&mut self, key: Key<'_>, record: &Record<'_>, now: Instant) -> Merged {
        let record = record.at(now);
        self.keeps_out(key, &record, now).unwrap_or_else(|| self.put(key, &record, now))
    }

    #[inline]
    fn put(&mut self, key: Key<'_>, record: &Record<'_>, now: Instant) -> Merged {
        let hash = self.hash(key);
        let version = record.version.0;
        let item = match record.content {
            Content::Deleted => None,
            Content::Live(live) if live.form == Form::STRING => Some(kept_of(&live)),
            Content::Live(_) => return self.put_collection(key, &record.at(now), now),
        };
        merged(self.shard.put_record(&key, hash, version, item.as_ref(), now))
    }

    #[inline(never)]
    fn put_collection(&mut self, key: Key<'_>, record: &Record<'_>, now: Instant) -> Merged {
        let Content::Live(live) = record.content else { return self.put(key, record, now) };
        let place = (key.bytes, self.hash(key));
        let version = record.version.0;
        let kept = kept_of(&live);
        if let Form::Whole(value_type) = live.form {
            return merged(self.shard.put_packed(place, (version, value_type), &kept, now));
        }
        let held = self.read(key, now);
        let Some(delta) = SentDelta::of(record).filter(|it| it.fits(held.as_ref())) else {
            return Merged::Behind;
        };
        let made = (version, delta.is_fresh);
        let calls = delta.calls();
        match self.shard.amend_record(place, made, calls, &kept, now) {
            Ok(()) => Merged::Stored,
            Err(AmendError::Refused) => Merged::Behind,
            Err(AmendError::Lost) => Merged::NoMemory,
        }
    }

    /// Returns why `record` is rejected, if it is not newer than the local state.
    #[inline]
    fn keeps_out(&mut self, key: Key<'_>, record: &Record<'_>, now: Instant) -> Option<Merged> {
        let flushed = Version(self.shard.flushed_records(key.database));
        if record.version <= flushed {
            return Some(Merged::Older(flushed));
        }
        let there = self.read(key, now)?;
        match record.order(&there) {
            std::cmp::Ordering::Less => Some(Merged::Older(there.version)),
            std::cmp::Ordering::Equal => Some(Merged::Same),
            std::cmp::Ordering::Greater => None,
        }
    }
}

impl Records for ShardRecords<'_> {
    fn read(&mut self, key: Key<'_>, now: Instant) -> Option<Record<'_>> {
        self.shard.record(&key, self.hash(key), now).map(|kept| record_of(&kept))
    }

    fn merge(&mut self, key: Key<'_>, record: &Record<'_>, now: Instant) -> Merged {
        self.with(Overdraft::Replica, |this| this.put_if_newer(key, record, now))
    }

    fn merge_beyond_limit(&mut self, key: Key<'_>, record: &Record<'_>, now: Instant) -> Merged {
        self.with(Overdraft::Restore, |this| this.put_if_newer(key, record, now))
    }

    fn allow_overdraft(&mut self, is_allowed: bool) {
        self.shard.allow_overdraft(if is_allowed {
            Overdraft::Transaction
        } else {
            Overdraft::None
        });
    }

    #[inline]
    fn limit_growth(&mut self, limit: GrowthLimit) {
        self.shard.limit_growth(limit);
    }

    #[inline]
    fn is_write_put_off(&self) -> bool {
        self.shard.is_write_put_off()
    }

    #[inline]
    fn end_growth_limit(&mut self) -> i64 {
        self.shard.end_growth_limit()
    }

    #[inline]
    fn memory_pressure(&self) -> MemoryPressure {
        self.shard.memory_pressure()
    }

    fn roll_back(
        &mut self,
        key: Key<'_>,
        attempt: Version,
        record: Option<&Record<'_>>,
        now: Instant,
    ) -> Option<Refusal> {
        self.shard.withdraw_write(self.hash(key), attempt.0);
        self.read(key, now).filter(|there| there.version == attempt)?;
        let flushed = Version(self.shard.flushed_records(key.database));
        let Some(record) = record.filter(|record| record.version > flushed) else {
            self.shard.remove_record(&key, self.hash(key));
            return None;
        };
        self.with(Overdraft::Restore, |this| this.put(key, record, now)).refusal()
    }

    fn execute(
        &mut self,
        request: &Request<'_>,
        version: Version,
        now: Instant,
        response: &mut Vec<u8>,
    ) {
        debug_assert_eq!(
            request.hash,
            self.hash(request.full_key()),
            "another node has another seed"
        );
        let recorded = self.shard.changes_recorded();
        let reply = self.shard.execute_as(request, version.0, now);
        codec::append_response(&reply, response);
        if self.shard.is_followed() {
            self.shard.confirm_change(recorded);
        }
    }

    fn execute_detached(
        &mut self,
        request: &Request<'_>,
        version: Version,
        record: &mut RecordBuf,
        now: Instant,
        response: &mut Vec<u8>,
    ) -> bool {
        let key = request.full_key();
        let start = response.len();
        if self.keeps_out(key, &record.get(), now).is_some() {
            *record = self.read(key, now).map(|it| RecordBuf::copied(&it)).unwrap_or_default();
        }
        if record.get().is_collection() || self.is_backed(key) {
            return false;
        }
        let mut scratch = ShardRecords::new(self.shard.scratch_shard(|it| {
            enable_tombstones(it, &RetentionTimes::default(), SCRATCH_TOMBSTONE_BYTES)
        }));
        if record.get().visible(now).is_some()
            && scratch.put(key, &record.get(), now) != Merged::Stored
        {
            return false;
        }
        scratch.execute(request, version, now, response);
        *record = scratch.read(key, now).map(|it| RecordBuf::copied(&it)).unwrap_or_default();
        scratch.shard.remove_record(&key, request.hash);
        let is_refused = record.get().is_collection()
            || matches!(
                codec::decode_response(&response[start..]),
                Ok(Response::TooLarge | Response::OutOfMemory)
            );
        if is_refused {
            response.truncate(start);
        }
        !is_refused
    }

    fn is_backed(&self, key: Key<'_>) -> bool {
        self.shard.is_backed(key)
    }

    fn forbids_copies(&self, key: Key<'_>) -> bool {
        self.shard.forbids_copies(key)
    }

    fn scan(
        &mut self,
        cursor: u64,
        count: usize,
        now: Instant,
        visit: &mut dyn FnMut(Scanned<'_>),
    ) -> Option<u64> {
        self.shard.scan_records(cursor, count, now, |key, kept| {
            visit(Scanned { key, record: record_of(&kept), used: kept.used });
        })
    }

    fn forget(&mut self, key: Key<'_>, version: Version) {
        let hash = self.hash(key);
        if self.shard.record_version(&key, hash) == Some(version.0) {
            self.shard.remove_record(&key, hash);
        }
    }

    fn abort(&mut self, key: Key<'_>, version: Version) {
        self.shard.withdraw_write(self.hash(key), version.0);
        self.forget(key, version);
    }

    fn has_dirty_records(&self) -> bool {
        self.shard.dirty_usage().0 > 0
    }

    fn flush(&mut self, databases: Databases, version: Version) {
        self.shard.flush_records(databases, version.0);
    }

    fn release_tombstones(&mut self, before: Instant) {
        self.shard.release_tombstones(before);
    }

    fn hold_tombstones(&mut self, since: Option<Instant>) {
        self.shard.hold_tombstones(since);
    }

    fn bury_missing_keys(&mut self) {
        self.shard.bury_missing_keys();
    }

    fn tombstone_horizon(&self) -> Instant {
        self.shard.tombstone_horizon()
    }

    fn record_count(&self) -> u64 {
        self.shard.record_count()
    }

    fn count_reads(&mut self, is_counted: bool) {
        self.shard.count_reads(is_counted);
    }

    fn changes_recorded(&self) -> usize {
        self.shard.changes_recorded()
    }

    fn notify_changes(&mut self, from: usize, reported: EventOverride) {
        self.shard.notify_changes(from, reported);
    }

    fn withdraw_changes(&mut self, from: usize, has_earlier: bool) {
        self.shard.notify_changes(from, EventOverride::Not);
        if has_earlier {
            self.shard.record_unknown_changes();
        }
    }

    fn work(&self) -> u32 {
        self.shard.work()
    }

    fn evicts_any_key(&self) -> bool {
        self.shard.evicts_any_key()
    }

    fn is_evicting(&self) -> bool {
        self.evicts_any_key() && (self.shard.counters().evictions > 0 || !self.has_capacity())
    }

    fn has_space_for(&self, value_bytes: usize) -> bool {
        self.shard.can_store(1, value_bytes) && value_bytes <= self.shard.item_bytes_max()
    }

    fn has_capacity(&self) -> bool {
        self.shard.has_free_pages()
    }

    fn clear(&mut self) {
        self.shard.clear_records();
    }

    fn add_effect(&mut self, call: &Call<'_>, delta: &mut Vec<u8>) -> bool {
        match self.shard.effect_of(call) {
            CollectionEffect::Unchanged => {}
            CollectionEffect::Repeatable(call) => SentDelta::add_call(&call, delta),
            CollectionEffect::Unrepeatable => return false,
        }
        true
    }

    #[inline]
    fn has_backlogs(&self) -> bool {
        self.shard.has_backlogs()
    }

    fn is_busy(&self, key: Key<'_>) -> bool {
        self.shard.is_busy(key.bytes, self.hash(key))
    }

    fn has_started_over(&self) -> bool {
        self.shard.has_started_over()
    }

    fn admits_slices(&self) -> bool {
        self.shard.admits_transactions()
    }

    fn record_slice(&mut self, slice: SliceMark) {
        match slice {
            SliceMark::Begins => self.shard.hold_change(true),
            SliceMark::Pauses | SliceMark::Ends => self.shard.end_slice(slice == SliceMark::Pauses),
        }
    }

    fn use_key(&mut self, key: Key<'_>) {
        self.shard.use_key_in_slices(self.hash(key));
    }

    fn amend_further(&mut self, key: Key<'_>, part: &Record<'_>, now: Instant) -> Merged {
        self.with(Overdraft::Replica, |this| this.put(key, part, now))
    }

    fn undo_bytes(&self) -> usize {
        self.shard.checkpoint_bytes()
    }

    fn raise_reply_limit(&mut self, bytes: usize) {
        self.shard.raise_reply_limit(bytes);
    }

    fn checkpoint(&mut self, key: Key<'_>, now: Instant) {
        self.shard.checkpoint(key.bytes, self.hash(key), now);
    }

    fn end_checkpoints(&mut self, restores: bool, now: Instant) {
        self.shard.end_checkpoints(restores, now);
    }

    fn begin_export(&mut self, key: Key<'_>, now: Instant) -> Option<u64> {
        self.shard.begin_export((key.bytes, self.hash(key)), now)
    }

    fn begin_pinned_export(&mut self, key: Key<'_>, now: Instant) -> Option<u64> {
        self.shard.begin_pinned_export((key.bytes, self.hash(key)), now)
    }

    fn export(&mut self, export: u64, bytes: usize, piece: &mut Vec<u8>) -> Option<bool> {
        self.shard.export(export, bytes, piece)
    }

    fn import(&mut self, key: Key<'_>, to: Option<u64>, piece: &[u8], now: Instant) -> Option<u64> {
        let place = (key.bytes, self.hash(key));
        self.with(Overdraft::Replica, |this| this.shard.import(place, to, piece, now))
    }

    fn merge_imported(
        &mut self,
        key: Key<'_>,
        import: u64,
        record: &Record<'_>,
        now: Instant,
    ) -> Merged {
        let record = record.at(now);
        let place = (key.bytes, self.hash(key));
        let outcome = self.keeps_out(key, &record, now).unwrap_or_else(|| match &record.content {
            Content::Deleted => self.put(key, &record, now),
            Content::Live(live) => {
                let made = (import, record.version.0);
                let put =
                    |this: &mut Self| this.shard.put_imported(place, made, &kept_of(live), now);
                merged(self.with(Overdraft::Replica, put))
            }
        });
        self.shard.abandon_move(import);
        outcome
    }

    fn abandon(&mut self, number: u64) {
        self.shard.abandon_move(number);
    }
}

fn merged(outcome: Result<(), PutRecordError>) -> Merged {
    match outcome {
        Ok(()) => Merged::Stored,
        Err(PutRecordError::TooLarge) => Merged::TooLarge,
        Err(PutRecordError::OutOfMemory) => Merged::NoMemory,
    }
}

fn kept_of<'r>(&Live { deadline, flags, marks, token, value, .. }: &Live<'r>) -> LiveRecord<'r> {
    LiveRecord { deadline, flags, marks, token, value }
}

/// A record of the shard in the cluster's terms.
#[inline]
pub fn record_of<'s>(kept: &StoredRecord<'s>) -> Record<'s> {
    let content = match kept.item {
        None => Content::Deleted,
        Some(LiveRecord { deadline, flags, marks, token, value }) => {
            let (form, value) = match (kept.value_type, value) {
                (ValueType::String, _) | (_, Value::Whole(_)) => {
                    (Form::Whole(kept.value_type), value)
                }
                (_, Value::Chained(_)) => (Form::Large, Value::Whole(b"")),
            };
            Content::Live(Live { deadline, flags, marks, token, form, value })
        }
    };
    Record { version: Version(kept.version), content }
}

#[cfg(test)]
mod tests;
