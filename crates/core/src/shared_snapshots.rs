//! Lets any thread of a node request a snapshot and read the outcome, without waiting for the disk.
//!
//! The lock is held only to read or change a few numbers.

use std::sync::atomic::AtomicBool;
use std::sync::{Condvar, Mutex, MutexGuard};

use ringlane_metrics::stats::persistence::SnapshotStatus;

/// What all threads of a node know of its snapshots.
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
    /// The number of the last attempt that has begun.
    pub begun: u64,
    /// The number of the last attempt that has ended.
    pub ended: u64,
    /// The number of the last attempt that has succeeded.
    pub succeeded: u64,
}

/// Stands for the first snapshot that begins after it was asked for.
#[derive(Clone, Copy, Debug)]
pub struct SaveTicket(u64);

impl SharedSnapshots {
    /// Those of a node that has yet to load one.
    pub fn new() -> Self {
        let shared = Self::default();
        shared.state().status.loading_percent = Some(0);
        shared
    }

    /// Their state now.
    pub fn status(&self) -> SnapshotStatus {
        let state = self.state();
        SnapshotStatus { is_scheduled: state.is_wanted, ..state.status.clone() }
    }

    /// Whether one is being taken, or about to be.
    pub fn is_busy(&self) -> bool {
        let state = self.state();
        state.is_wanted || state.begun > state.ended
    }

    /// Requests a snapshot, to start after any snapshot in progress. All requests made in the
    /// meantime share the new snapshot.
    pub fn request(&self) -> SaveTicket {
        let mut state = self.state();
        state.is_wanted = true;
        self.wanted.notify_one();
        SaveTicket(state.begun + 1)
    }

    /// Whether it is on the disk, or why not. `None` until that is known.
    pub fn outcome(&self, SaveTicket(number): SaveTicket) -> Option<Result<(), String>> {
        let state = self.state();
        let failure = state.status.failure.as_ref().filter(|_| state.succeeded < number);
        (state.ended >= number).then(|| failure.cloned().map_or(Ok(()), Err))
    }

    /// Locks the state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }
}
