//! A core's replica state besides its stored records: unconfirmed writes, Paxos promises, recent
//! writes to large collections, flushes and the memory pressure of other replicas.

use std::sync::Arc;

use crate::records::Records;
use crate::state::operation::Task;
use crate::state::settings::Settings;
use crate::state::topology::Topology;
use crate::{Effects, Timers, Turn};
use delta_log::DeltaLog;
use full_replicas::FullReplicas;
use old_data::FreshnessWatermark;
use ringlane_cluster::message::{Entry, NodeMessage, ReadOutcome, WriteOutcome};
use ringlane_cluster::promises::Promises;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::{Version, VersionClock};
use ringlane_types::MemoryPressure;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::Key;
use ringlane_types::time::Instant;
use unconfirmed_writes::UnconfirmedWrites;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) mod blind_writes;
pub(crate) mod delta_log;
mod execution;
mod full_replicas;
mod old_data;
pub(crate) mod unconfirmed_writes;

/// The history may use this fraction of the operation memory. During an export it may use all of
/// it, because the receiver will need every delta that is written meanwhile.
const HISTORY_PART: usize = 8;
/// The first link version with [`NodeMessage::PromiseFloor`].
const FLOOR_LINK_VERSION: u16 = 18;

/// The replica state of one core.
#[derive(Debug)]
pub(crate) struct LocalReplica {
    secret: Arc<HashSecret>,
    attempts: UnconfirmedWrites,
    promises: Promises,
    history: DeltaLog,
    /// The time until which a receiver may request the deltas written during an export.
    needs_history_until: Instant,
    /// The newest version up to which any database is flushed.
    flushed: Version,
    watermark: FreshnessWatermark,
    full_replicas: FullReplicas,
}

impl LocalReplica {
    pub(crate) fn new(secret: Arc<HashSecret>) -> Self {
        Self {
            attempts: UnconfirmedWrites::new(secret.clone()),
            promises: Promises::default(),
            history: DeltaLog::new(secret.table_hasher()),
            needs_history_until: Instant::default(),
            flushed: Version::NONE,
            watermark: FreshnessWatermark::default(),
            full_replicas: FullReplicas::default(),
            secret,
        }
    }

    /// Forgets all that it knows of single writes.
    pub(crate) fn forget_writes(&mut self) {
        let flushed = self.flushed;
        let watermark = std::mem::take(&mut self.watermark);
        *self = Self { flushed, watermark, ..Self::new(self.secret.clone()) };
    }

    fn hash(&self, key: Key<'_>) -> KeyHash {
        KeyHash::of_key(key, &self.secret)
    }

    /// The guarded writes that no other replica has confirmed. Outgoing records are read from here.
    #[inline]
    pub(crate) fn attempts(&mut self) -> &mut UnconfirmedWrites {
        &mut self.attempts
    }

    /// Whether `version` of `key` is a guarded write that has not reached its quorum.
    pub(crate) fn is_unconfirmed(&self, key: Key<'_>, version: Version) -> bool {
        !self.attempts.is_empty() && self.attempts.follows(key, version, Version(u64::MAX))
    }

    /// The recent deltas of large collections.
    #[inline]
    pub(crate) fn history(&self) -> &DeltaLog {
        &self.history
    }

    /// Whether the receiver of an export may still request deltas.
    pub(crate) fn needs_history(&self, now: Instant) -> bool {
        self.needs_history_until > now
    }

    /// Raises the memory limit of the history for the receiver of an export.
    pub(crate) fn keep_history(&mut self, until: Instant) {
        self.needs_history_until = until;
    }

    /// Closes the promises of the view that has ended.
    pub(crate) fn on_view(&mut self) {
        self.promises.end_view();
    }

    /// Inherits the promises of a former holder of this core's ranges.
    pub(crate) fn inherit_promises(&mut self, floor: Version) {
        self.promises.inherit(floor);
    }

    /// Records the memory pressure of another node's core.
    pub(crate) fn on_memory_notice(&mut self, from: Peer, pressure: MemoryPressure, now: Instant) {
        self.full_replicas.on_notice(from, pressure, now);
    }

    /// Returns the refusal of another coordinator's write, if a promise or its `guard` forbids it.
    #[inline]
    pub(crate) fn check_write<S: Records, O: Effects>(
        &self,
        key: Key<'_>,
        guard: Option<Version>,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<WriteOutcome> {
        if let Some(promised) = self.promise_against(key, version) {
            return Some(match guard {
                Some(_) => WriteOutcome::Conflict(promised),
                None => WriteOutcome::Superseded(promised),
            });
        }
        let base = guard?;
        let held = turn.held_version(key);
        (held > base && held < version).then_some(WriteOutcome::Conflict(held))
    }

    /// Adds `record`, which was just stored, to the history if it is a delta.
    pub(crate) fn remember(
        &mut self,
        key: Key<'_>,
        record: &Record<'_>,
        settings: &Settings,
        now: Instant,
    ) {
        let part = if self.needs_history(now) { 1 } else { HISTORY_PART };
        self.history.add(key, record, settings.operation_bytes_max / part);
    }

    /// Promises another node to accept no write older than `version`, unless that is `NONE`.
    pub(crate) fn promise<S: Records, O: Effects>(
        &mut self,
        key: Key<'_>,
        version: Version,
        clock: &mut VersionClock,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), ReadOutcome<'static>> {
        if version == Version::NONE {
            return Ok(());
        }
        if clock.observe(version, turn.now).is_err() {
            return Err(ReadOutcome::NotReady);
        }
        let hash = self.hash(key).to_bits();
        self.promises.make(hash, version).map_err(ReadOutcome::Promised)?;
        debug_assert!(self.promises.against(hash, version).is_none(), "whoever asked may write");
        Ok(())
    }

    /// Assigns the version of the operation's write, and makes the promise for it on this replica.
    pub(crate) fn promise_own<S: Records, O: Effects>(
        &mut self,
        task: &mut Task,
        clock: &mut VersionClock,
        turn: &mut Turn<'_, S, O>,
    ) -> Version {
        let version = clock.next(turn.now);
        assert!(version > task.version, "versions of one node only grow");
        task.version = version;
        for key in task.keys() {
            let promised = self.promises.make(self.hash(key).to_bits(), version);
            debug_assert!(promised.is_ok(), "it is newer than all that was heard of");
        }
        version
    }

    /// The promise to another node that forbids a write to `key` under `version`, if one does.
    pub(crate) fn promise_against(&self, key: Key<'_>, version: Version) -> Option<Version> {
        self.promises.against(self.hash(key).to_bits(), version)
    }

    /// Refuses all further writes of each entry's key up to the entry's version. False if a version
    /// is too far ahead of the clock.
    pub(crate) fn fence<S, O>(
        &mut self,
        entries: &[u8],
        clock: &mut VersionClock,
        turn: &Turn<'_, S, O>,
    ) -> bool {
        Entry::all(entries).all(|Entry { key, known, .. }| {
            let is_valid = clock.observe(known, turn.now).is_ok();
            if is_valid {
                self.fence_key(key, known, clock);
            }
            is_valid
        })
    }

    /// Refuses all further writes of `key` up to `version`.
    pub(crate) fn fence_key(&mut self, key: Key<'_>, version: Version, clock: &mut VersionClock) {
        let promised = self.promises.fence(self.hash(key).to_bits(), version);
        clock.pass(promised);
    }

    /// Hands the promises of earlier views to a new replica, ahead of the records that it copies.
    pub(crate) fn send_promise_floor(
        &self,
        to: Peer,
        topology: &Topology,
        effects: &mut impl Effects,
    ) {
        let floor = self.promises.bequest();
        if floor != Version::NONE
            && topology.has_link_version(FLOOR_LINK_VERSION)
            && let Some(out) = effects.buffer_for(to)
        {
            NodeMessage::PromiseFloor(floor).write(out);
        }
    }

    /// Returns the version that makes a key conflict with the transaction of `version`, if any.
    ///
    /// A newer record is no conflict: it is a blind write, which is ordered after the transaction.
    /// A write computed without the transaction has left a promise with some replica of every write
    /// quorum. But promises do not outlast their view, so this holds only if the transaction
    /// `is_promised` in the current view.
    pub(crate) fn conflict_of<S: Records, O: Effects>(
        &self,
        &Entry { key, known, record }: &Entry<'_>,
        version: Version,
        is_promised: bool,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Version> {
        let held = turn.held_version(key);
        if held > known && held < version || held > version && !is_promised {
            return Some(held);
        }
        record.and_then(|_| self.promise_against(key, version))
    }

    /// Notifies the coordinators if this core has become full or has free memory again.
    #[inline]
    pub(crate) fn announce_memory<S: Records, O: Effects>(
        &mut self,
        topology: &Topology,
        timers: &mut Timers,
        turn: &mut Turn<'_, S, O>,
    ) {
        let pressure = turn.store.memory_pressure();
        self.full_replicas.announce(pressure, topology, timers, turn.now, turn.effects);
    }
}

/// What a record adds to the digest of its segment or listing.
pub(crate) fn digest(key: Key<'_>, version: Version) -> u64 {
    // The top bits of a version are free: they are set only in the far future.
    let database = u64::from(key.database.number()) << 60;
    xxh3_64_with_seed(key.bytes, version.0 ^ database)
}
