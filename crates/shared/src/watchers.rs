//! The node-wide registry of `watch` and MONITOR clients, with the lines queued for each.
//!
//! A core hands over the lines of an event-loop iteration in one piece before it sends that
//! iteration's replies. A command that is sent after another command's reply therefore also
//! appears after that command. Rejected alternative: the message queues between cores. An iteration
//! takes only a few messages, so commands such as INFO would queue behind the lines.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use ringlane_engine::WATCHERS_MAX;
use ringlane_protocol::watch::WatchFilter;

/// Bytes that may be queued for one watcher. Beyond that, cores skip its lines from the next turn.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// The watchers of a node.
#[derive(Default)]
pub struct Watchers {
    all: Mutex<Vec<Arc<Watcher>>>,
    /// Counts changes of the list. While there are no watchers, a turn reads nothing else.
    revision: AtomicU64,
}

/// A client of `watch` or `MONITOR`.
pub struct Watcher {
    /// The lines that it wants.
    pub filter: Arc<WatchFilter>,
    /// The core of the watcher's connection.
    pub core: u32,
    /// Whole lines, oldest first.
    waiting: Mutex<VecDeque<Vec<u8>>>,
    waiting_bytes: AtomicUsize,
}

impl Watchers {
    /// Adds a watcher, unless there are too many.
    pub fn add(&self, filter: WatchFilter, core: u32) -> Option<Arc<Watcher>> {
        let mut all = self.all();
        if all.len() == WATCHERS_MAX {
            return None;
        }
        let (waiting, waiting_bytes) = Default::default();
        all.push(Arc::new(Watcher { filter: Arc::new(filter), core, waiting, waiting_bytes }));
        self.revision.fetch_add(1, Ordering::SeqCst);
        all.last().cloned()
    }

    /// Ends a watch.
    pub fn remove(&self, watcher: &Arc<Watcher>) {
        self.all().retain(|other| !Arc::ptr_eq(other, watcher));
        self.revision.fetch_add(1, Ordering::SeqCst);
    }

    /// Changes whenever a watcher comes or goes.
    #[inline]
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    /// All watchers of the node.
    pub fn all(&self) -> MutexGuard<'_, Vec<Arc<Watcher>>> {
        self.all.lock().expect("a panic ends the process")
    }
}

impl Watcher {
    /// Whether its queue takes more lines.
    pub fn has_capacity(&self) -> bool {
        self.waiting_bytes.load(Ordering::Relaxed) < WAITING_BYTES_MAX
    }

    /// Adds lines. True if the queue was empty, so the watcher's core may be asleep.
    pub fn push(&self, lines: Vec<u8>) -> bool {
        let mut waiting = self.waiting();
        self.waiting_bytes.fetch_add(lines.capacity(), Ordering::Relaxed);
        waiting.push_back(lines);
        waiting.len() == 1
    }

    /// Takes the oldest lines.
    pub fn pop(&self) -> Option<Vec<u8>> {
        let lines = self.waiting().pop_front()?;
        self.waiting_bytes.fetch_sub(lines.capacity(), Ordering::Relaxed);
        Some(lines)
    }

    fn waiting(&self) -> MutexGuard<'_, VecDeque<Vec<u8>>> {
        self.waiting.lock().expect("a panic ends the process")
    }
}
