//! The state of the write-ahead log that the cores share with its writer thread.
//!
//! A core hands over the records of each event-loop iteration through a queue of its own, without
//! taking a lock or touching the disk. The writer takes all queued records, writes them with one
//! call and syncs them with another, so the longer a sync takes, the more writes share it (group
//! commit). A core's side is in `turn/journaling.rs`, the writer's side in `src/server/journal.rs`,
//! and the replay in `src/server/snapshots/replaying.rs`.
//!
//! Neither side waits for the other. A thread that is about to sleep announces it and checks once
//! more, and the other side wakes it.

use std::sync::atomic::Ordering::{Acquire, Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, fence};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::Waker;

use ringlane_config::{Fsync, JournalConfig};
use ringlane_journal::full_disk::FullDisk;
use ringlane_journal::{JournalIntake, JournalLane, JournalQueue, JournalTurn, RenameGate};
use ringlane_metrics::stats::persistence::JournalStatus;
use ringlane_replication::host::Journal;

/// Queued bytes at which the writer is woken early.
const GROUP_BYTES: u64 = 512 << 10;
/// Total size of all lanes' rings while the writer keeps up, and the minimum size of one ring.
const RINGS_BYTES: usize = 4 << 20;
const RING_BYTES_MIN: usize = 512 << 10;
/// Why no mutex is ever poisoned.
pub const POISON: &str = "a panic ends the process";

/// The journal state shared by all threads of a node.
#[derive(Debug)]
pub struct SharedJournal {
    /// The log's settings.
    pub config: JournalConfig,
    /// The records that wait for the writer.
    pub queue: JournalQueue,
    /// Decides whether the cores may log a rename without its value.
    pub rename_gate: Arc<RenameGate>,
    /// Queued bytes beyond which cores accept no requests.
    queue_bytes_max: u64,
    /// The queue's receiving end, until the writer starts and takes it.
    pub intake: Mutex<Option<JournalIntake>>,
    /// The writer's counters. Cores read them only for statistics.
    counted: Mutex<JournalStatus>,
    /// Wakes the writer.
    pub writer: OnceLock<Waker>,
    /// Whether the writer is asleep, until it is woken or its timer expires.
    pub is_writer_idle: AtomicBool,
    /// For each core, whether it wants to be woken after the next sync.
    pub awaits_sync: Box<[AtomicBool]>,
    /// For each core, whether it wants to be woken when transactions are admitted again.
    pub awaits_admission: Box<[AtomicBool]>,
    /// The position up to which the writer has taken the queue.
    taken: AtomicU64,
    /// The position up to which changes are on the disk.
    pub synced: AtomicU64,
    /// The last attempt to write has failed.
    pub is_failing: AtomicBool,
    /// The state of a flush on a full disk.
    pub full_disk: FullDisk,
    is_full: AtomicBool,
    /// How many times the queue has become full.
    delays: AtomicU64,
    /// The number of callers that wait for a position at which no transaction is half logged.
    holders: AtomicU32,
    /// Whether the writer is to show that its disk responds, even if it has nothing to write.
    pub is_probe_due: AtomicBool,
}

impl SharedJournal {
    /// Creates the state of a journal with an empty queue.
    pub fn new(config: &JournalConfig, cores: usize, queue_bytes_max: u64) -> Self {
        let (queue, intake) = JournalQueue::new((RINGS_BYTES / cores).max(RING_BYTES_MIN));
        Self {
            config: config.clone(),
            queue,
            rename_gate: Arc::default(),
            queue_bytes_max,
            intake: Mutex::new(Some(intake)),
            counted: Mutex::default(),
            writer: OnceLock::new(),
            is_writer_idle: AtomicBool::new(false),
            awaits_sync: (0..cores).map(|_| AtomicBool::new(false)).collect(),
            awaits_admission: (0..cores).map(|_| AtomicBool::new(false)).collect(),
            taken: AtomicU64::new(0),
            synced: AtomicU64::new(0),
            is_failing: AtomicBool::new(false),
            full_disk: FullDisk::new(cores),
            is_full: AtomicBool::new(false),
            delays: AtomicU64::new(0),
            holders: AtomicU32::new(0),
            is_probe_due: AtomicBool::new(false),
        }
    }

    /// Returns the journal's current status.
    pub fn status(&self) -> JournalStatus {
        let queued_bytes = self.queued_bytes();
        let delays = self.delays.load(Relaxed);
        JournalStatus { queued_bytes, delays, ..self.counted().clone() }
    }

    /// Whether writes have to be refused.
    pub fn is_failing(&self) -> bool {
        self.is_failing.load(Acquire)
    }

    /// Whether requests have to wait. While the disk fails, the queue may still grow, but not by
    /// client writes: by at most an expiry, an eviction or a lease per item.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Relaxed) && !self.is_failing()
    }

    /// Whether work in progress has to wait too, even while the disk fails. A short request can cause a
    /// long string to be logged.
    pub fn is_overrun(&self) -> bool {
        self.is_full.load(Relaxed) && self.queued_bytes() > 2 * self.queue_bytes_max
    }

    /// Whether transactions have to wait before they take locks.
    pub fn is_holding(&self) -> bool {
        self.holders.load(Relaxed) > 0
    }

    /// Acquires or releases the caller's hold on transactions; `is_holding` tracks its state. True
    /// if the last hold was released.
    pub fn hold(&self, is_holding: &mut bool, wants: bool) -> bool {
        match (std::mem::replace(is_holding, wants), wants) {
            (false, true) => _ = self.holders.fetch_add(1, Relaxed),
            (true, false) => return self.holders.fetch_sub(1, SeqCst) == 1,
            _ => {}
        }
        false
    }

    /// Requests a wake-up of `core` when transactions are admitted again. True if they already are.
    pub fn await_admission(&self, core: usize) -> bool {
        self.awaits_admission[core].store(true, SeqCst);
        self.holders.load(SeqCst) == 0
    }

    /// Appends a turn of the core that has `lane`.
    pub fn append(&self, lane: &mut JournalLane, turn: &JournalTurn<'_>) {
        let queued = self.queue.append(lane, turn).saturating_sub(self.taken.load(Relaxed));
        if queued > self.queue_bytes_max && !self.is_full.swap(true, Relaxed) {
            self.delays.fetch_add(1, Relaxed);
        }
        if self.is_urgent(queued) {
            fence(SeqCst);
            if self.is_writer_idle.load(Relaxed) && self.is_writer_idle.swap(false, Acquire) {
                self.writer.get().expect("it has been awake").wake_by_ref();
            }
        }
    }

    /// Requests a wake-up of `core` after the next sync. Returns the position synced so far.
    pub fn await_sync(&self, core: usize) -> u64 {
        self.awaits_sync[core].store(true, SeqCst);
        self.synced.load(SeqCst)
    }

    /// Records that the writer has consumed up to `position`. True if the queue is no longer full.
    pub fn record_taken(&self, position: u64) -> bool {
        self.taken.store(position, Relaxed);
        self.queued_bytes() <= self.queue_bytes_max && self.is_full.swap(false, Relaxed)
    }

    /// Bytes that wait for the writer.
    pub fn queued_bytes(&self) -> u64 {
        self.queue.handed().saturating_sub(self.taken.load(Relaxed))
    }

    /// How far the disk has come, if records or a probe wait for it.
    pub fn pending_position(&self) -> Option<u64> {
        let done = if self.config.fsync == Fsync::Always { &self.synced } else { &self.taken };
        let position = done.load(Relaxed);
        (position < self.queue.handed() || self.is_probe_due.load(Relaxed)).then_some(position)
    }

    /// Whether the writer should write `queued_bytes` now instead of waiting for more.
    pub fn is_urgent(&self, queued_bytes: u64) -> bool {
        queued_bytes >= GROUP_BYTES || self.config.fsync == Fsync::Always
    }

    /// The writer's counters.
    pub fn counted(&self) -> MutexGuard<'_, JournalStatus> {
        self.counted.lock().expect(POISON)
    }
}

impl Journal for SharedJournal {
    fn append(&self, lane: &mut JournalLane, records: &[u8]) -> u64 {
        Self::append(self, lane, &JournalTurn { records, ..JournalTurn::default() });
        if self.syncs_always() { self.queue.handed() } else { 0 }
    }

    fn syncs_always(&self) -> bool {
        self.config.fsync == Fsync::Always
    }

    fn is_full(&self) -> bool {
        Self::is_full(self)
    }

    fn await_sync(&self, core: usize) -> u64 {
        Self::await_sync(self, core)
    }
}
