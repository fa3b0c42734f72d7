//! Lets any thread of a node request a snapshot and read the outcome, without waiting for the disk.
//!
//! The lock is held only to read or change a few numbers.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use ringlane_metrics::stats::persistence::SnapshotStatus;
use ringlane_shard::SaveBacklog;

/// Why an attempt has ended with neither a snapshot nor a failure.
pub const NO_COPY: &str = "no snapshot was saved, because this node is a spare or has yet to copy the \
    keys: back up a node that has a share in `ringlane cluster status`";

/// Why a requested snapshot is no backup, although it was written.
pub const OUTDATED: &str = "the snapshot was saved, but may lack writes, because this node is not up to \
    date with a leader: keep it only to rescue this node's data, and back up when `ringlane health \
    cluster` passes";

/// The snapshot state shared by all threads of a node.
#[derive(Debug, Default)]
pub struct SharedSnapshots {
    state: Mutex<State>,
    /// Wakes the snapshot writer.
    pub wanted: Condvar,
    /// Clients have written too many keys to go on while a snapshot is loaded.
    pub is_overrun: AtomicBool,
}

/// The state that the snapshot writer updates as it works.
#[derive(Debug, Default)]
pub struct State {
    /// The statistics.
    pub status: SnapshotStatus,
    /// A snapshot has been requested and has not begun.
    pub is_wanted: bool,
    /// A client waits for the outcome of that snapshot.
    pub is_awaited: bool,
    /// The number of the last attempt that has begun.
    pub begun: u64,
    /// The number of the last attempt that has ended.
    pub ended: u64,
    /// The number of the last attempt that has succeeded.
    pub succeeded: u64,
    /// Whether the last attempt that has ended has written an [`OUTDATED`] snapshot.
    pub is_outdated: bool,
    /// The cluster's new members, until the snapshot writer has recorded them.
    pub members: Option<Vec<Arc<str>>>,
}

/// Identifies the first snapshot that begins after a request.
#[derive(Clone, Copy, Debug)]
pub struct SaveTicket(u64);

impl SharedSnapshots {
    /// Creates the state of a node that has yet to load a snapshot.
    pub fn new() -> Self {
        let shared = Self::default();
        shared.state().status.loading_percent = Some(0);
        shared
    }

    /// Returns the current snapshot status.
    pub fn status(&self) -> SnapshotStatus {
        let state = self.state();
        SnapshotStatus { is_scheduled: state.is_wanted, ..state.status.clone() }
    }

    /// Whether a snapshot is in progress or scheduled.
    pub fn is_busy(&self) -> bool {
        let state = self.state();
        state.is_wanted || state.begun > state.ended
    }

    /// Requests a snapshot, to start after any snapshot in progress. All requests made in the
    /// meantime share the new snapshot.
    pub fn request(&self) {
        self.state().is_wanted = true;
        self.wanted.notify_one();
    }

    /// Like [`Self::request`], for a client that waits for the outcome.
    pub fn request_awaited(&self) -> SaveTicket {
        let mut state = self.state();
        state.is_wanted = true;
        state.is_awaited = true;
        self.wanted.notify_one();
        SaveTicket(state.begun + 1)
    }

    /// Has the snapshot writer record the members of the cluster.
    pub fn record_members(&self, members: Vec<Arc<str>>) {
        self.state().members = Some(members);
        self.wanted.notify_one();
    }

    /// Returns the outcome of the ticket's snapshot; `None` until it has ended.
    pub fn outcome(&self, SaveTicket(number): SaveTicket) -> Option<Result<(), String>> {
        let state = self.state();
        (state.ended >= number).then(|| match state.succeeded >= number {
            true => Ok(()),
            false if state.is_outdated => Err(OUTDATED.into()),
            false => Err(state.status.failure.clone().unwrap_or_else(|| NO_COPY.into())),
        })
    }

    /// Locks the state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }
}

/// How far the cores' old values have run ahead of a snapshot or a backup.
#[derive(Debug, Default)]
pub struct SaveBacklogs {
    /// The number of cores whose backlog is at least long, and of those whose backlog is full.
    long_backlogs: AtomicU32,
    full_backlogs: AtomicU32,
}

impl SaveBacklogs {
    /// Records that a core's backlog has changed from `old` to `new`.
    pub fn record_backlog(&self, old: SaveBacklog, new: SaveBacklog) {
        for (count, level) in
            [(&self.long_backlogs, SaveBacklog::Long), (&self.full_backlogs, SaveBacklog::Full)]
        {
            match (old >= level, new >= level) {
                (false, true) => _ = count.fetch_add(1, Relaxed),
                (true, false) => _ = count.fetch_sub(1, Relaxed),
                _ => {}
            }
        }
    }

    /// Whether the snapshot must be written without regard to its rate limit.
    pub fn is_urgent(&self) -> bool {
        self.long_backlogs.load(Relaxed) > 0
    }

    /// Whether clients must pause until the snapshot has caught up with their writes.
    #[inline]
    pub fn pauses_clients(&self) -> bool {
        self.full_backlogs.load(Relaxed) > 0
    }
}
