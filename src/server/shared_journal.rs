//! The log of writes: what the cores share with the thread that writes it.
//!
//! A core appends the records of each turn to one queue, and no core touches the disk. The writer takes all that
//! waits, writes it with one call and syncs it with another, so the longer a sync takes, the more writes share it.
//! `journal.rs` is that thread's side; what a core does is in `worker/journaling.rs`,
//! the replay in `snapshots/replaying.rs`.
//!
//! A core waits for the writer in two cases: the queue is full, or it has answers that may tell of changes that are
//! not synced yet, under `--fsync always`. Which core has made these changes does not matter.
//!
//! Refused: going on with further requests meanwhile, for which each answer would have to carry a position.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Condvar, Mutex, MutexGuard};

use crate::config::{Fsync, JournalConfig};
use crate::stats::persistence::JournalStatus;
use ringlane_journal::{JournalQueue, JournalTurn};

/// Bytes in the queue beyond which cores wait.
pub(super) const QUEUE_BYTES_MAX: usize = 32 << 20;
/// Bytes in the queue for which the writer is woken before its time.
pub(super) const GROUP_BYTES: usize = 512 << 10;
pub(super) const POISON: &str = "a panic ends the process";

/// What all threads of a node know of its journal.
#[derive(Debug)]
pub(super) struct SharedJournal {
    pub(super) config: JournalConfig,
    state: Mutex<State>,
    /// Wakes the writer.
    pub(super) work: Condvar,
    /// Wakes the cores that wait for it.
    pub(super) progress: Condvar,
    /// Positions: up to which answers may tell of changes, and up to which these are safe. Changed under the lock.
    promised: AtomicU64,
    pub(super) synced: AtomicU64,
    /// The last attempt to write has failed. Changed under the lock.
    pub(super) is_failing: AtomicBool,
    /// How many wait for a position at which no transaction is half logged.
    holders: AtomicU32,
}

/// What is changed under the lock.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) queue: JournalQueue,
    pub(super) status: JournalStatus,
    /// The writer sleeps until it is woken or its time has come.
    pub(super) is_writer_idle: bool,
}

/// Whether answers may leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Clearance {
    /// They may.
    Now,
    /// Not in this turn: a transaction has to end first.
    Later,
    /// They may tell of changes up to this position, which cannot be synced.
    Failed(u64),
}

impl SharedJournal {
    /// One that nothing has been appended to.
    pub(super) fn new(config: &JournalConfig) -> Self {
        Self {
            config: config.clone(),
            state: Mutex::default(),
            work: Condvar::new(),
            progress: Condvar::new(),
            promised: AtomicU64::new(0),
            synced: AtomicU64::new(0),
            is_failing: AtomicBool::new(false),
            holders: AtomicU32::new(0),
        }
    }

    /// Its state now.
    pub(super) fn status(&self) -> JournalStatus {
        let state = self.state();
        JournalStatus { queued_bytes: state.queue.bytes() as u64, ..state.status.clone() }
    }

    /// Whether writes have to be refused.
    pub(super) fn is_failing(&self) -> bool {
        self.is_failing.load(Relaxed)
    }

    /// Whether transactions have to wait before they take locks.
    pub(super) fn is_holding(&self) -> bool {
        self.holders.load(Relaxed) > 0
    }

    /// Begins or ends to hold transactions back, for a caller that remembers whether it does.
    pub(super) fn hold(&self, is_holding: &mut bool, wants: bool) {
        match (std::mem::replace(is_holding, wants), wants) {
            (false, true) => _ = self.holders.fetch_add(1, Relaxed),
            (true, false) => _ = self.holders.fetch_sub(1, Relaxed),
            _ => {}
        }
    }

    /// Appends a turn, and waits while the queue is full. While the disk fails it may grow further, by what is no
    /// write of a client: an expiry, an eviction or a lease for each item at most.
    pub(super) fn append(&self, turn: &JournalTurn<'_>) {
        let mut state = self.state();
        state.queue.append(turn);
        self.promised.store(state.queue.promised(), Release);
        if self.is_urgent(&state) && std::mem::take(&mut state.is_writer_idle) {
            self.work.notify_one();
        }
        let is_full =
            |state: &mut State| state.queue.bytes() > QUEUE_BYTES_MAX && !self.is_failing();
        if is_full(&mut state) {
            state.status.delays += 1;
            drop(self.progress.wait_while(state, is_full).expect(POISON));
        }
    }

    /// Whether answers may have to wait.
    #[inline]
    pub(super) fn owes_sync(&self) -> bool {
        self.config.fsync == Fsync::Always
            && self.promised.load(Acquire) > self.synced.load(Acquire)
    }

    /// Waits until all that answers may tell of is synced, if that depends on the disk only.
    pub(super) fn await_sync(&self, is_holding: &mut bool) -> Clearance {
        let state = self.state();
        let promised = state.queue.promised();
        let is_open = state.queue.whole() < promised && !self.is_failing();
        self.hold(is_holding, is_open);
        if is_open {
            return Clearance::Later;
        }
        let is_behind = || self.synced.load(Relaxed) < promised;
        let state = self.progress.wait_while(state, |_| is_behind() && !self.is_failing());
        let state = state.expect(POISON);
        if is_behind() { Clearance::Failed(state.queue.promised()) } else { Clearance::Now }
    }

    /// Whether the writer is not to wait for more.
    pub(super) fn is_urgent(&self, state: &State) -> bool {
        let bytes = state.queue.bytes();
        bytes >= GROUP_BYTES || bytes > 0 && self.config.fsync == Fsync::Always
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect(POISON)
    }
}
