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
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::task::Waker;

use super::full_disk::FullDisk;
use ringlane_config::{Fsync, JournalConfig};
use ringlane_journal::{JournalIntake, JournalLane, JournalQueue, JournalTurn};
use ringlane_metrics::stats::persistence::JournalStatus;

/// Bytes in the queue beyond which cores take no requests.
const QUEUE_BYTES_MAX: u64 = 32 << 20;
/// Beyond these they also interrupt what they have taken: a few bytes of a request can have a long
/// string logged.
const OVERRUN_BYTES: u64 = 2 * QUEUE_BYTES_MAX;
/// Bytes in the queue for which the writer is woken before its time.
const GROUP_BYTES: u64 = 512 << 10;
/// Bytes of the rings of all lanes while the writer keeps up, and the least of one.
const RINGS_BYTES: usize = 4 << 20;
const RING_BYTES_MIN: usize = 512 << 10;
/// Why no mutex is ever poisoned.
pub const POISON: &str = "a panic ends the process";

/// What all threads of a node know of its journal.
#[derive(Debug)]
pub struct SharedJournal {
    /// The log's settings.
    pub config: JournalConfig,
    /// The records that wait for the writer.
    pub queue: JournalQueue,
    /// Its other end, until the writer starts.
    pub intake: Mutex<Option<JournalIntake>>,
    /// What the writer has counted. A core looks at it only for statistics.
    counted: Mutex<JournalStatus>,
    /// Wakes the writer.
    pub writer: OnceLock<Waker>,
    /// The writer sleeps until it is woken or its time has come.
    pub is_writer_idle: AtomicBool,
    /// For each core, whether it wants to be woken after the next sync.
    pub awaits_sync: Box<[AtomicBool]>,
    /// The same for when transactions are no longer held back.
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
    /// How often it has become so.
    delays: AtomicU64,
    /// How many wait for a position at which no transaction is half logged.
    holders: AtomicU32,
}

impl SharedJournal {
    /// One that nothing has been appended to.
    pub fn new(config: &JournalConfig, cores: usize) -> Self {
        let (queue, intake) = JournalQueue::new((RINGS_BYTES / cores).max(RING_BYTES_MIN));
        Self {
            config: config.clone(),
            queue,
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
        }
    }

    /// Its state now.
    pub fn status(&self) -> JournalStatus {
        let (queued_bytes, delays) = (self.queued_bytes(), self.delays.load(Relaxed));
        JournalStatus { queued_bytes, delays, ..self.counted().clone() }
    }

    /// Whether writes have to be refused.
    pub fn is_failing(&self) -> bool {
        self.is_failing.load(Acquire)
    }

    /// Whether requests have to wait. While the disk fails the queue may grow further, by what is
    /// no write of a client: an expiry, an eviction or a lease for each item at most.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Relaxed) && !self.is_failing()
    }

    /// Whether what is under way has to wait too, also while the disk fails.
    pub fn is_overrun(&self) -> bool {
        self.is_full.load(Relaxed) && self.queued_bytes() > OVERRUN_BYTES
    }

    /// Whether transactions have to wait before they take locks.
    pub fn is_holding(&self) -> bool {
        self.holders.load(Relaxed) > 0
    }

    /// Begins or ends to hold transactions back, for a caller that remembers whether it does. True
    /// if it was the last one that did.
    pub fn hold(&self, is_holding: &mut bool, wants: bool) -> bool {
        match (std::mem::replace(is_holding, wants), wants) {
            (false, true) => _ = self.holders.fetch_add(1, Relaxed),
            (true, false) => return self.holders.fetch_sub(1, SeqCst) == 1,
            _ => {}
        }
        false
    }

    /// Has `core` be woken when transactions are no longer held back. True if that is so already.
    pub fn await_admission(&self, core: usize) -> bool {
        self.awaits_admission[core].store(true, SeqCst);
        self.holders.load(SeqCst) == 0
    }

    /// Appends a turn of the core that has `lane`.
    pub fn append(&self, lane: &mut JournalLane, turn: &JournalTurn<'_>) {
        let queued = self.queue.append(lane, turn).saturating_sub(self.taken.load(Relaxed));
        if queued > QUEUE_BYTES_MAX && !self.is_full.swap(true, Relaxed) {
            self.delays.fetch_add(1, Relaxed);
        }
        if self.is_urgent(queued) {
            fence(SeqCst);
            if self.is_writer_idle.load(Relaxed) && self.is_writer_idle.swap(false, Acquire) {
                self.writer.get().expect("it has been awake").wake_by_ref();
            }
        }
    }

    /// Has `core` be woken after the next sync. Returns the position up to which all is synced
    /// already.
    pub fn await_sync(&self, core: usize) -> u64 {
        self.awaits_sync[core].store(true, SeqCst);
        self.synced.load(SeqCst)
    }

    /// The writer has taken all up to `position`. True if the queue was full and no longer is.
    pub fn record_taken(&self, position: u64) -> bool {
        self.taken.store(position, Relaxed);
        self.queued_bytes() <= QUEUE_BYTES_MAX && self.is_full.swap(false, Relaxed)
    }

    /// Bytes that wait for the writer.
    pub fn queued_bytes(&self) -> u64 {
        self.queue.handed().saturating_sub(self.taken.load(Relaxed))
    }

    /// Whether the writer is not to wait for more than this.
    pub fn is_urgent(&self, queued_bytes: u64) -> bool {
        queued_bytes >= GROUP_BYTES || self.config.fsync == Fsync::Always
    }

    /// The writer's counters.
    pub fn counted(&self) -> MutexGuard<'_, JournalStatus> {
        self.counted.lock().expect(POISON)
    }
}
