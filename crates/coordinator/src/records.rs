//! The storage interface that replication requires of a core's shard.
//!
//! The store keeps the newest [`Record`] of each key, including deletions and expired values until
//! the cluster has it drop them. All logic that decides which record is newest is behind this
//! trait, in one place, so that no path into the store (a client's write, a repair, a hint, a range
//! transfer) can bypass it.

use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_cluster_types::version::Version;
use ringlane_types::call::Call;
use ringlane_types::key::{Databases, Key};
use ringlane_types::program::EventOverride;
use ringlane_types::request::Request;
use ringlane_types::time::Instant;
use ringlane_types::{GrowthLimit, MemoryPressure};

/// The outcome of offering a record to a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "the record may not have been stored"]
pub enum Merged {
    /// The record is the newest and was stored.
    Stored,
    /// The store already held the record.
    Same,
    /// The store holds a newer record, with this version.
    Older(Version),
    /// The record is the newest but exceeds the size limit. The previous record was removed.
    TooLarge,
    /// The record is the newest but there is no memory. The previous record was removed.
    NoMemory,
    /// The record is the newest, but is a placeholder or a delta without its base. Nothing changed.
    Behind,
}

/// Why a store cannot hold a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The record exceeds the size limit.
    TooLarge,
    /// There is no memory for the record.
    NoMemory,
}

impl Merged {
    /// Why the store cannot hold the record, if that is the outcome.
    #[must_use]
    pub fn refusal(self) -> Option<Refusal> {
        match self {
            Self::TooLarge => Some(Refusal::TooLarge),
            Self::NoMemory => Some(Refusal::NoMemory),
            Self::Stored | Self::Same | Self::Older(_) | Self::Behind => None,
        }
    }
}

/// The progress of a transaction that may take several turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SliceMark {
    /// A slice begins.
    Begins,
    /// The slice has ended and left records half changed; they must not be saved.
    Pauses,
    /// The slice has ended, and all records are consistent.
    Ends,
}

/// A record found by a scan.
#[derive(Clone, Copy, Debug)]
pub struct Scanned<'s> {
    /// The key.
    pub key: Key<'s>,
    /// Its record.
    pub record: Record<'s>,
    /// When the record was last used here, to within a second, or earlier if the store records uses
    /// only occasionally. For a deletion, when this store received it.
    pub used: Instant,
}

/// One core's store, as the cluster uses it.
///
/// A value whose deadline has passed is a tombstone of the same version from then on, whatever the
/// store does with its memory: see [`Record::at`].
pub trait Records {
    /// The record of `key`, deletions included. Does not count as a use.
    fn read(&mut self, key: Key<'_>, now: Instant) -> Option<Record<'_>>;

    /// Stores `record` if it is newer than the current one. A store that cannot evict exceeds its
    /// memory limit for it, within a bound.
    fn merge(&mut self, key: Key<'_>, record: &Record<'_>, now: Instant) -> Merged;

    /// Like [`Records::merge`] for a record that atomicity depends on. The bound is higher.
    fn merge_beyond_limit(&mut self, key: Key<'_>, record: &Record<'_>, now: Instant) -> Merged {
        self.merge(key, record, now)
    }

    /// Lets [`Records::execute`] exceed the memory limit slightly, so that a transaction can end.
    fn allow_overdraft(&mut self, _is_allowed: bool) {}

    /// Whether the store may drop any record to free memory, so that a missing key is no data loss.
    fn evicts_any_key(&self) -> bool {
        false
    }

    /// Whether it also has evicted a record, or would for the next one.
    fn is_evicting(&self) -> bool {
        false
    }

    /// Whether a record with a value of this many bytes would certainly be stored.
    fn has_space_for(&self, _value_bytes: usize) -> bool {
        false
    }

    /// Makes the next write run out of memory at this `limit`.
    fn limit_growth(&mut self, _limit: GrowthLimit) {}

    /// Whether the write has met that limit, and has to be repeated.
    fn is_write_put_off(&self) -> bool {
        false
    }

    /// Lifts that limit. Returns the bytes that the write has taken, or a negative number if it has freed some.
    fn end_growth_limit(&mut self) -> i64 {
        0
    }

    /// Which writes coordinators should refuse for this store's keys.
    fn memory_pressure(&self) -> MemoryPressure {
        MemoryPressure::Normal
    }

    /// Replaces the record with version `attempt` by `record`, although that may be older; with any
    /// other current version, nothing happens. `None` removes. This undoes a write that its own
    /// coordinator gives up, and has no other use. Returns why the key is missing instead, if
    /// `record` cannot be stored.
    #[must_use = "the record may not have been stored"]
    fn roll_back(
        &mut self,
        key: Key<'_>,
        attempt: Version,
        record: Option<&Record<'_>>,
        now: Instant,
    ) -> Option<Refusal>;

    /// Executes a client's request, whose hash is this node's, on the key's record and appends the
    /// response as encoded by the codec. If the request changes the record, the record gets
    /// `version`, besides any CAS token that the client asks for. `version` is newer than every
    /// flush, and newer than the current version unless the same `set` wrote that version. A
    /// deletion leaves a tombstone, even if a refused store or an expiry time in the past caused
    /// it.
    fn execute(
        &mut self,
        request: &Request<'_>,
        version: Version,
        now: Instant,
        response: &mut Vec<u8>,
    );

    /// Like [`Records::execute`], but on `record` or the stored record, whichever is newer. The result replaces `record`, and
    /// the store stays as it is. False, without a response, for collections, backed keys and values that do not fit.
    #[must_use = "the request may not have been executed"]
    fn execute_detached(
        &mut self,
        _request: &Request<'_>,
        _version: Version,
        _record: &mut RecordBuf,
        _now: Instant,
        _response: &mut Vec<u8>,
    ) -> bool {
        false
    }

    /// Whether a database backs `key`, so that even a read can give the sidecar work.
    fn is_backed(&self, _key: Key<'_>) -> bool {
        false
    }

    /// Whether only the store knows if the record of `key` may be served, so that no copy of it may.
    fn forbids_copies(&self, _key: Key<'_>) -> bool {
        false
    }

    /// Visits about `count` records from `cursor` on (0 begins) and returns where to continue,
    /// which is below 2^63; `None` at the end. Every record that exists during the whole scan is
    /// visited at least once, and exactly once unless the store has grown manifold meanwhile.
    fn scan(
        &mut self,
        cursor: u64,
        count: usize,
        now: Instant,
        visit: &mut dyn FnMut(Scanned<'_>),
    ) -> Option<u64>;

    /// Removes the record of `key` if it has this version: a tombstone that may be forgotten, or a
    /// key that belongs to other nodes now.
    fn forget(&mut self, key: Key<'_>, version: Version);

    /// Like [`Records::forget`], for a record whose write must not reach a database either.
    fn abort(&mut self, key: Key<'_>, version: Version) {
        self.forget(key, version);
    }

    /// Whether any record awaits its commit to a database.
    fn has_dirty_records(&self) -> bool {
        false
    }

    /// Tombstones that arrived before `before` are at all replicas, and may be dropped.
    fn release_tombstones(&mut self, _before: Instant) {}

    /// Stops the expiry and release of tombstones that existed at this time; `None` ends the hold.
    fn hold_tombstones(&mut self, _since: Option<Instant>) {}

    /// From now on a deletion leaves a tombstone even if it finds nothing to delete.
    fn bury_missing_keys(&mut self) {}

    /// Scans return all deletions that arrived after this time.
    fn tombstone_horizon(&self) -> Instant {
        Instant::default()
    }

    /// Removes everything in `databases` up to `version`, for good: it is refused if offered again.
    fn flush(&mut self, databases: Databases, version: Version);

    /// About how many records a scan visits.
    fn record_count(&self) -> u64;

    /// A wrapping counter of the requests' cost, in items evicted or kilobytes processed.
    fn work(&self) -> u32 {
        0
    }

    /// Sets whether reads of collections count as hits and misses.
    fn count_reads(&mut self, _is_counted: bool) {}

    /// How many changes have been recorded for listening clients.
    fn changes_recorded(&self) -> usize {
        0
    }

    /// Overrides how the changes after the first `from` are notified, as a program requests.
    fn notify_changes(&mut self, _from: usize, _reported: EventOverride) {}

    /// Hides the changes after the first `from`. If `has_earlier` ones, subscribers are disconnected.
    fn withdraw_changes(&mut self, _from: usize, _has_earlier: bool) {}

    /// Whether a new record can be stored without evicting another.
    fn has_capacity(&self) -> bool {
        true
    }

    /// Removes everything, as after a restart.
    fn clear(&mut self);

    /// [Adds](crate::delta::SentDelta::add_call) to a delta the effect of `call` on its collection.
    /// `call` was the last request, and returned data. Returns false if the effect cannot be
    /// replayed. This method and those below are for stores that have large collections.
    fn add_effect(&mut self, _call: &Call<'_>, _delta: &mut Vec<u8>) -> bool {
        false
    }

    /// Whether any key is busy.
    fn has_backlogs(&self) -> bool {
        false
    }

    /// Whether the large collection of `key` lags behind its record, because a long command is
    /// still running in slices. A request would have to finish that command first, and no export is
    /// possible meanwhile.
    fn is_busy(&self, _key: Key<'_>) -> bool {
        false
    }

    /// Whether the last call found no collection, even if an earlier read returned one.
    fn has_started_over(&self) -> bool {
        false
    }

    /// Whether a transaction may begin that could take several turns.
    fn admits_slices(&self) -> bool {
        true
    }

    /// Records the progress of a sliced transaction. Only one runs at a time.
    fn record_slice(&mut self, _slice: SliceMark) {}

    /// Keeps `key` from being evicted until the running transaction ends.
    fn use_key(&mut self, _key: Key<'_>) {}

    /// Replays a further part of a delta on the record that the earlier parts produced.
    fn amend_further(&mut self, _key: Key<'_>, _part: &Record<'_>, _now: Instant) -> Merged {
        Merged::Behind
    }

    /// Bytes that are kept for the checkpoints.
    fn undo_bytes(&self) -> usize {
        0
    }

    /// Lets commands on collections reply with up to `bytes`. Zero restores the usual limit.
    fn raise_reply_limit(&mut self, _bytes: usize) {}

    /// Remembers the large collection of `key` until [`Records::end_checkpoints`].
    fn checkpoint(&mut self, _key: Key<'_>, _now: Instant) {}

    /// Ends all checkpoints. With `restores`, rolls their keys back to the checkpointed state.
    fn end_checkpoints(&mut self, _restores: bool, _now: Instant) {}

    /// Begins a point-in-time export of the large collection of `key`, unaffected by later writes.
    /// Returns the export's number.
    fn begin_export(&mut self, _key: Key<'_>, _now: Instant) -> Option<u64> {
        None
    }

    /// Like [`Records::begin_export`], but the export also survives a deletion of the key.
    fn begin_pinned_export(&mut self, _key: Key<'_>, _now: Instant) -> Option<u64> {
        None
    }

    /// Appends the next piece of an export, of about `bytes` at most. Returns whether another follows; `None` if the
    /// collection has gone.
    fn export(&mut self, _export: u64, _bytes: usize, _piece: &mut Vec<u8>) -> Option<bool> {
        None
    }

    /// Adds a piece to an import for `key`, or starts a new import, and returns its number. `None`
    /// if memory runs out: the import then ends, and the key's record is removed.
    fn import(
        &mut self,
        _key: Key<'_>,
        _to: Option<u64>,
        _piece: &[u8],
        _: Instant,
    ) -> Option<u64> {
        None
    }

    /// Like [`Records::merge`] for the collection of a complete import, which `record` stands for.
    fn merge_imported(
        &mut self,
        _key: Key<'_>,
        _import: u64,
        _: &Record<'_>,
        _: Instant,
    ) -> Merged {
        Merged::NoMemory
    }

    /// Ends an export or an import, if it has not ended.
    fn abandon(&mut self, _number: u64) {}
}
