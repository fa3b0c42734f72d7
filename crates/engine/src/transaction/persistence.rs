//! The engine's interface to snapshots, the write-ahead log and warm restarts.
//!
//! The shard saves and loads its own items. The engine adds what transactions know: half-changed
//! collections, swapped databases, delayed flushes and, in a cluster, the recovery metadata.

use std::time::Duration;

use super::journaling::Journaling;
use super::{Transaction, decoded};
use crate::Engine;
use crate::cluster::NoPeers;
use crate::pipelined_writes::PipelinedWrites;
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::mode::Mode;
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_cluster_types::version::Version;
use ringlane_coordinator::ClientRef;
use ringlane_journal::{JournalReplay, JournalTurn};
use ringlane_shard::DatabaseNotes;
use ringlane_snapshot::CoreSummary;
use ringlane_types::DatabaseMap;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Databases};
use ringlane_types::request::Request;
use ringlane_types::time::Instant;

/// How often recovery metadata is logged. Must be shorter than the period for which it stays valid.
const MARK_EVERY: Duration = Duration::from_secs(1);

impl Engine {
    /// Restores the database mapping and the delayed flushes from a journal replay.
    pub fn take_replayed_layout(&mut self, replay: &JournalReplay) {
        let mut databases = DatabaseMap::default();
        for (stored, shown) in Database::all().zip(replay.layout.shown) {
            databases.swap([shown, databases.shown(stored)]);
        }
        self.router.set_databases(databases);
        self.record_adjustments();
        self.transactions.recorded_flushes.clear();
        for (database, due) in Database::all().zip(replay.layout.flush_due) {
            if self.router.core() == 0 && !due.is_never() {
                let at = Instant::from_millis(due.as_millis());
                self.transactions.recorded_flushes.insert(database, at);
            }
        }
    }

    /// Records all changes from now on: see
    /// [`Shard::begin_journal`](ringlane_shard::Shard::begin_journal). The first is a flush of
    /// `are_due`, equal on all cores. Hand over the first turn before serving requests.
    pub fn begin_journal(&mut self, records_misses: bool, are_due: Databases) {
        self.storage.shard.begin_journal(records_misses);
        if are_due != Databases::NONE {
            self.participate(|it| it.flush_now(are_due));
        }
        if self.storage.cluster.is_none() {
            // Marks from an earlier run in a cluster must not apply to the records that follow.
            self.storage.shard.mark_journal(&[]);
        }
        let journaling = Journaling::new(self.participate(|it| it.layout()));
        self.transactions.journaling = Some(Box::new(journaling));
    }

    /// Makes the keys a replica that expires by this time of the log. `None` ends that. With a coordinator,
    /// only some keys follow the log, so requests execute as before.
    pub fn set_log_time(&mut self, time: Option<Instant>) {
        self.admission.is_replica = time.is_some() && self.storage.cluster.is_none();
        self.storage.shard.set_replica(self.admission.is_replica);
        self.transactions.lock_times.log_time = time;
        self.storage.shard.hold_expiry(self.transactions.lock_times.earliest());
    }

    /// Drops the delayed flushes, which another node will execute.
    pub fn cancel_delayed_flushes(&mut self) {
        self.transactions.recorded_flushes.clear();
        self.participate(|it| it.keep_notes());
    }

    /// Sets whether writes are refused, and whether transactions wait before they take locks.
    pub fn heed_journal(&mut self, refuses: bool, is_holding: bool) {
        if let Some(journaling) = &mut self.transactions.journaling {
            (journaling.refuses, journaling.is_holding) = (refuses, is_holding);
            self.storage.shard.refuse_writes(refuses);
            self.storage.shard.admit_transactions(!is_holding);
        }
    }

    /// Rolls back a transaction that goes on writing after its earlier slices have logged more than `bytes_max`.
    pub fn limit_logged_bytes(&mut self, bytes_max: usize) {
        self.transactions.journaling.iter_mut().for_each(|it| it.logged_bytes_max = bytes_max);
    }

    /// Records a write of a Redis client that goes through the mesh.
    #[inline]
    pub(crate) fn record_sent_write(&mut self, request: impl FnOnce() -> ClientRef) {
        if self.transactions.journaling.is_some() || self.storage.shard.is_persistent() {
            let new = || Box::new(PipelinedWrites::new(&self.router.config().hash_secret));
            let writes = self.transactions.pipelined.get_or_insert_with(new);
            writes.record_sent(request());
            self.storage.shard.set_amid_pipeline(writes.open() > 0);
        }
    }

    /// Records that the response to a `request` of this core's connections has arrived.
    #[inline]
    pub fn record_response(&mut self, request: impl FnOnce(u32) -> ClientRef) {
        if let Some(writes) = &mut self.transactions.pipelined {
            writes.record_response(request(self.router.core()));
            self.storage.shard.set_amid_pipeline(writes.open() > 0);
        }
    }

    /// Changes the number of partly logged transactions with the next hand-over.
    pub fn open_in_journal(&mut self, change: i32) {
        self.transactions.journaling.iter_mut().for_each(|it| it.opened += change);
    }

    /// Whether the stored data cannot end here, because the writes of a pipeline are in flight.
    pub fn has_pipelined_writes(&self) -> bool {
        self.open_pipelines() > 0
    }

    fn open_pipelines(&self) -> i32 {
        self.transactions.pipelined.as_ref().map_or(0, |writes| writes.open())
    }

    /// The databases, as clients know them, in which this core holds items.
    pub fn occupied_databases(&self) -> Databases {
        let items = self.storage.shard.database_items();
        let stored = Database::all().filter(|it| items[it.index()] > 0);
        stored.map(|it| self.router.databases().shown(it)).fold(Databases::NONE, Databases::with)
    }

    /// Hands over any changes since the last call. Call this before any output leaves the core.
    pub fn end_journal_turn(&mut self, now: Instant, hand_over: impl FnOnce(&JournalTurn<'_>)) {
        if self.storage.cluster.is_some() {
            self.mark_recovery_metadata(now);
        }
        let open_pipelines = self.open_pipelines();
        let Some(journaling) = &mut self.transactions.journaling else { return };
        journaling.end_turn(
            &mut self.storage.shard,
            self.router.core() as u16,
            open_pipelines,
            hand_over,
        );
    }

    /// Has this turn log the recovery metadata, instead of one within the next second.
    pub fn log_recovery_metadata_now(&mut self) {
        if let Some(journaling) = &mut self.transactions.journaling {
            journaling.mark_at = Instant::default();
        }
    }

    /// Logs a cluster node's recovery metadata as soon as it is known, and then once a second.
    fn mark_recovery_metadata(&mut self, now: Instant) {
        let Some(journaling) = &self.transactions.journaling else { return };
        if now < journaling.mark_at && self.storage.shard.is_journal_marked() {
            return;
        }
        let recovery_metadata = self.storage.recovery_metadata();
        if let Some(journaling) =
            self.transactions.journaling.as_mut().filter(|_| !recovery_metadata.is_empty())
        {
            journaling.mark_at = now.after(MARK_EVERY);
            self.storage.shard.mark_journal(&recovery_metadata);
        }
    }

    /// The collections that a long command has partly processed. The locks track those of programs.
    pub fn unfinished_keys(&self) -> impl Iterator<Item = KeyHash> {
        self.unfinished_requests().map(|(_, request)| request.hash)
    }

    /// The collections that a long command has partly changed, and that no rollback restores.
    pub(super) fn torn_keys(&self) -> Vec<(Vec<u8>, KeyHash)> {
        let torn = self
            .unfinished_requests()
            .filter(|(it, request)| !it.keeps_undo() && request.operation.may_change());
        torn.map(|(_, request)| (request.key.to_vec(), request.hash)).collect()
    }

    fn unfinished_requests(&self) -> impl Iterator<Item = (&Transaction, Request<'_>)> {
        let here = self.transactions.ready.iter();
        here.filter(|it| it.unfinished.is_some() && !it.is_in_program()).map(|it| {
            let (message, _) = it.parts[it.due].requests.at(it.position).expect("it has begun");
            (&**it, decoded(message, self.router.databases()))
        })
    }

    /// Drops all that was loaded of a snapshot.
    pub fn forget_loaded(&mut self) {
        self.storage.shard.forget_loaded();
        self.transactions.recorded_flushes.clear();
        self.participate(|it| it.keep_notes());
    }

    /// Schedules a snapshot's delayed flushes not yet due when its records were `chosen`.
    pub fn load_flushes(&mut self, first_core: &CoreSummary, chosen: Instant) {
        for (database, due) in Database::all().zip(first_core.flush_due) {
            if self.router.core() == 0 && !due.is_never() && !due.is_past(chosen) {
                // A flush that a client has requested meanwhile takes precedence.
                let due = Instant::from_millis(due.as_millis());
                self.transactions.recorded_flushes.entry(database).or_insert(due);
            }
        }
        self.participate(|it| it.keep_notes());
    }

    /// Restores the database state that the previous process saved. Overdue flushes execute before
    /// any request is served.
    pub fn take_notes(&mut self, notes: &DatabaseNotes, now: Instant) {
        let flushes =
            || Database::all().zip(notes.flush_due).filter_map(|(it, at)| Some((it, at?)));
        let due = flushes().filter(|(_, at)| *at <= now);
        let due = due.fold(Databases::NONE, |due, (database, _)| due.with(database));
        if due != Databases::NONE {
            self.storage.shard.flush(notes.places.stored_in(due));
        }
        self.router.set_databases(notes.places);
        self.record_adjustments();
        if self.router.core() == 0 {
            self.transactions.recorded_flushes = flushes().collect();
        }
        self.participate(|it| it.keep_notes());
    }

    /// Stores a coordinator's recovery metadata with the records, if they are in persistent memory.
    pub fn keep_recovery_metadata(&mut self) {
        if self.storage.shard.is_persistent()
            && self.storage.cluster.is_some()
            && !self.coordinator_mode().is_some_and(Mode::routes_by_group)
        {
            self.storage.shard.keep_recovery_metadata(&self.storage.recovery_metadata());
        }
    }

    /// Finishes loading a core of a cluster node. `recovery_metadata` describes the loaded records,
    /// and is extended with the facts that only the records reveal. Without recovery metadata the
    /// records are dropped.
    pub fn restore(&mut self, recovery_metadata: Option<&mut RecoveryMetadata>, now: Instant) {
        match recovery_metadata {
            Some(it) => {
                it.horizon = it.horizon.max(self.storage.shard.take_unloaded_tombstones());
                for database in Database::all() {
                    let version = Version(self.storage.shard.flushed_records(database));
                    it.flushed.add(&Flushed::of(Databases::only(database), version));
                }
                self.storage.coordinate(now, &mut NoPeers, |core, turn| core.restore(it, turn));
            }
            // With a journal, every core must log the discard, even an empty core.
            None if self.storage.shard.has_journal() => self.forget_loaded(),
            None if self.storage.shard.record_count() > 0
                || self.transactions.next_flush().is_some() =>
            {
                self.forget_loaded();
            }
            None => {}
        }
    }
}
