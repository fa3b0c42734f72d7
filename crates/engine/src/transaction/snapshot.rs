//! Begins, continues and ends a core's part of a snapshot.
//!
//! On a standalone node a snapshot is one moment of all cores. A transaction that locks the whole
//! node begins it on each core, so no other transaction is half done then. In a cluster each core
//! begins at once: replicas repair what differs between the keys.

use super::Participant;
use super::flush::OnAllKeys;
use crate::Engine;
use ringlane_journal::JournalLayout;
use ringlane_snapshot::CoreSummary;
use ringlane_types::time::{Deadline, Instant};

/// A core's snapshots. Every core gets the same requests, so a number names the same one on all.
#[derive(Default)]
pub(super) struct Snapshots {
    /// The numbers of the last snapshot that was requested, that has begun, and that has ended.
    requested: u64,
    begun: u64,
    ended: u64,
    /// The databases at the moment of the running snapshot, on a standalone node.
    layout: Option<JournalLayout>,
    start: Option<SaveStart>,
    /// In a cluster, the time up to which records were current when the running snapshot began.
    saved_until: Option<Instant>,
}

/// What a core knows when its part of a snapshot begins.
#[derive(Debug)]
pub struct SaveStart {
    /// The shard's count of changes.
    pub changes: u64,
    /// The payload of FUNCTION DUMP. At most one core has it.
    pub libraries: Option<Vec<u8>>,
}

impl Participant<'_> {
    /// Begins snapshot `number`, unless it has been abandoned meanwhile.
    pub(super) fn begin_snapshot(&mut self, number: u64, now: Instant) {
        if number <= self.transactions.snapshots.ended {
            return;
        }
        self.storage.shard.begin_save(self.transactions.lock_times.log_time.unwrap_or(now));
        let is_standalone = self.storage.cluster.is_none();
        // The last core comes first, while all others are still locked.
        let is_last = self.router.core() + 1 == self.router.config().core_count;
        let scripts = self.scripts.filter(|_| is_last && is_standalone);
        let libraries = scripts.map(|host| host.dump_libraries());
        let mut layout = is_standalone.then(|| self.layout());
        if let Some(layout) = &mut layout {
            let overdue = self.transactions.waiting_flushes();
            overdue.for_each(|it| layout.flush_due[it.index()] = Deadline::at(now));
        }
        let snapshots = &mut self.transactions.snapshots;
        (snapshots.begun, snapshots.layout, snapshots.saved_until) = (number, layout, None);
        snapshots.start = Some(SaveStart { changes: self.storage.shard.change_count(), libraries });
    }
}

impl Engine {
    /// Requests a snapshot, as all cores of the node must. It has begun once
    /// [`Engine::take_save_start`] returns something, for which transactions have to advance.
    pub fn request_save(&mut self, now: Instant) {
        self.transactions.snapshots.requested += 1;
        let number = self.transactions.snapshots.requested;
        if self.storage.cluster.is_some() {
            self.participate(|it| it.begin_snapshot(number, now));
        } else if self.router.core() == 0 {
            let cores = self.router.config().core_count;
            self.transactions.begin_unasked(OnAllKeys::Snapshot(number), cores);
        }
    }

    /// Begins a snapshot of one moment on this core of a cluster that spreads its keys. False while a
    /// transaction or a long command is half done.
    pub fn begin_save_of_moment(&mut self, now: Instant) -> bool {
        let shard = &self.storage.shard;
        if shard.has_uncommitted()
            || shard.has_backlogs()
            || self.coordinator().is_some_and(|it| it.held_point().is_some())
        {
            return false;
        }
        self.request_save(now);
        self.storage.shard.begin_save_of_moment(now);
        true
    }

    /// Begins a snapshot of a core that has stopped. Open transactions are rolled back, and a
    /// collection that a single command has left half changed is left out.
    pub fn begin_last_save(&mut self, now: Instant) {
        // Every program that can leave a partial result has an undo log.
        self.transactions.locks.record_all_whole();
        self.storage.shard.roll_back_all(now);
        self.transactions.snapshots.requested += 1;
        let number = self.transactions.snapshots.requested;
        self.participate(|it| it.begin_snapshot(number, now));
        for (key, hash) in self.torn_keys() {
            self.storage.shard.leave_unsaved(&key, hash);
        }
    }

    /// Returns the start of the requested snapshot, once, when it has begun on this core.
    pub fn take_save_start(&mut self) -> Option<SaveStart> {
        let Snapshots { requested, begun, start, .. } = &mut self.transactions.snapshots;
        start.take_if(|_| begun == requested)
    }

    /// Appends the records of the next slice of a snapshot that has begun. False after the last one.
    pub fn save_slice(&mut self, out: &mut Vec<u8>, now: Instant) -> bool {
        if self.transactions.snapshots.saved_until.is_none() {
            self.transactions.snapshots.saved_until = Some(self.storage.current_until(now));
        }
        self.storage.shard.save_slice(out, self.transactions.lock_times.log_time.unwrap_or(now))
    }

    /// Ends or abandons the requested snapshot. Returns this core's summary for the manifest, if the
    /// snapshot had begun.
    pub fn end_save(&mut self) -> Option<CoreSummary> {
        let snapshots = &mut self.transactions.snapshots;
        snapshots.ended = snapshots.requested;
        if snapshots.begun > snapshots.requested {
            // The next snapshot has replaced it already.
            return None;
        }
        snapshots.start = None;
        let (until, layout) = (snapshots.saved_until.take(), snapshots.layout.take());
        let horizon = self.storage.shard.saved_horizon();
        let mut summary = self.storage.shard.end_save()?;
        summary.recovery_metadata =
            self.storage.recovery_metadata_as_of(until.unwrap_or_default(), horizon);
        let layout = layout.unwrap_or_else(|| self.participate(|it| it.layout()));
        (summary.shown, summary.flush_due) = (layout.shown, layout.flush_due);
        Some(summary)
    }
}
