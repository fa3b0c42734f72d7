//! Lets any thread of a node request a snapshot and read the outcome, without waiting for the disk.
//!
//! The lock is held only to read or change a few numbers.

use std::sync::atomic::AtomicBool;
use std::sync::{Condvar, Mutex, MutexGuard};

use ringlane_metrics::stats::persistence::SnapshotStatus;

/// What all threads of a node know of its snapshots.
#[derive(Debug, Default)]
pub(super) struct SharedSnapshots {
    state: Mutex<State>,
    /// Wakes the snapshot writer.
    pub(super) wanted: Condvar,
    /// Clients have written too many keys to go on while a snapshot is loaded.
    pub(super) is_overrun: AtomicBool,
}

/// The state that the snapshot writer updates as it works.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) status: SnapshotStatus,
    pub(super) is_wanted: bool,
    /// The numbers of the last attempts that have begun, ended and succeeded.
    pub(super) begun: u64,
    pub(super) ended: u64,
    pub(super) succeeded: u64,
}

/// Stands for the first snapshot that begins after it was asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct SaveTicket(u64);

impl SharedSnapshots {
    /// Those of a node that has yet to load one.
    pub(super) fn new() -> Self {
        let shared = Self::default();
        shared.state().status.loading_percent = Some(0);
        shared
    }

    /// Their state now.
    pub(super) fn status(&self) -> SnapshotStatus {
        let state = self.state();
        SnapshotStatus { is_scheduled: state.is_wanted, ..state.status.clone() }
    }

    /// Whether one is being taken, or about to be.
    pub(super) fn is_busy(&self) -> bool {
        let state = self.state();
        state.is_wanted || state.begun > state.ended
    }

    /// Requests a snapshot, to start after any snapshot in progress. All requests made in the
    /// meantime share the new snapshot.
    pub(super) fn request(&self) -> SaveTicket {
        let mut state = self.state();
        state.is_wanted = true;
        self.wanted.notify_one();
        SaveTicket(state.begun + 1)
    }

    /// Whether it is on the disk, or why not. `None` until that is known.
    pub(super) fn outcome(&self, SaveTicket(number): SaveTicket) -> Option<Result<(), String>> {
        let state = self.state();
        let failure = state.status.failure.as_ref().filter(|_| state.succeeded < number);
        (state.ended >= number).then(|| failure.cloned().map_or(Ok(()), Err))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }
}
