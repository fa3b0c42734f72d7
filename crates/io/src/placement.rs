//! Records which thread runs each core, and delivers wake-ups and moving cores to that thread.
//!
//! Thread `n` is the *home* of core `n`. No wake-up is lost while a core moves. The waker writes
//! its message and then reads the core's thread. The old thread writes the core's new thread and
//! then sends the core, which gets a turn when it arrives. With a fence between the two steps on
//! each side, either the waker finds the new thread, or that first turn finds the message.
//! `tests/model.rs` checks the interleavings with loom.

use crate::core_set::{CoreSet, SharedCoreSet};
use crate::sync::{AtomicBool, AtomicUsize, Mutex, Ordering, fence};

/// The threads of a node's cores, and the wake-ups that wait for each thread.
#[derive(Debug)]
pub struct Placement {
    thread_of: Box<[AtomicUsize]>,
    /// For each thread, the cores that have messages from other cores.
    notified: Box<[SharedCoreSet]>,
    /// For each thread, the cores that a thread without cores has woken.
    rung: Box<[SharedCoreSet]>,
}

impl Placement {
    /// Places every core at home.
    pub fn new(core_count: usize) -> Self {
        let sets = || (0..core_count).map(|_| SharedCoreSet::default()).collect();
        let thread_of = (0..core_count).map(AtomicUsize::new).collect();
        Self { thread_of, notified: sets(), rung: sets() }
    }

    /// The number of cores, and of threads.
    #[inline]
    pub fn core_count(&self) -> usize {
        self.thread_of.len()
    }

    /// Requests a turn for `core`. Returns its thread, which must be woken if it sleeps.
    #[inline]
    pub fn notify(&self, core: usize) -> usize {
        self.mark(&self.notified, core)
    }

    /// Like [`Placement::notify`], for a caller that wakes the thread even if it does not sleep.
    pub fn ring(&self, core: usize) -> usize {
        self.mark(&self.rung, core)
    }

    #[inline]
    fn mark(&self, sets: &[SharedCoreSet], core: usize) -> usize {
        fence(Ordering::SeqCst);
        let thread = self.thread_of[core].load(Ordering::Relaxed);
        sets[thread].insert(core);
        thread
    }

    /// Whether [`Placement::take_notified`] would return a core.
    #[inline]
    pub fn has_notified(&self, thread: usize) -> bool {
        !self.notified[thread].is_empty()
    }

    /// The cores notified since the last call. Some may have left `thread`, or not have arrived.
    #[inline]
    pub fn take_notified(&self, thread: usize) -> CoreSet {
        self.notified[thread].take()
    }

    /// Like [`Placement::take_notified`], for [`Placement::ring`].
    pub fn take_rung(&self, thread: usize) -> CoreSet {
        self.rung[thread].take()
    }
}

/// Announces that a thread sleeps, so that a thread that is awake costs no wake-up. Every write
/// is a swap, because loom does not order a plain store with a concurrent swap.
#[derive(Debug, Default)]
pub struct SleepFlag(AtomicBool);

impl SleepFlag {
    /// Marks the owner as about to sleep. It must check for work once more afterwards.
    #[inline]
    pub fn begin_sleep(&self) {
        self.0.swap(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Marks the owner as awake.
    #[inline]
    pub fn end_sleep(&self) {
        self.0.swap(false, Ordering::Relaxed);
    }

    /// Whether the caller must wake the owner: it sleeps, and no other thread is waking it.
    #[inline]
    pub fn take_sleeper(&self) -> bool {
        fence(Ordering::SeqCst);
        self.0.load(Ordering::Relaxed) && self.0.swap(false, Ordering::Relaxed)
    }
}

/// The cores in transit to each thread, with their numbers. A core is in at most one inbox.
#[derive(Debug)]
pub struct Inboxes<T>(Box<[Inbox<T>]>);

/// `None` once the thread has ended.
type Inbox<T> = Mutex<Option<Vec<(usize, T)>>>;

const UNPOISONED: &str = "a panic ends the process";

impl<T> Inboxes<T> {
    /// One empty inbox for each thread.
    pub fn new(thread_count: usize) -> Self {
        Self((0..thread_count).map(|_| Mutex::new(Some(Vec::new()))).collect())
    }

    /// Sends core `core` to `thread`, or home if that thread has ended. Returns the thread that
    /// must be woken.
    ///
    /// # Panics
    /// If the core's home has ended too.
    pub fn send(&self, placement: &Placement, core: usize, value: T, thread: usize) -> usize {
        placement.thread_of[core].store(thread, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if let Some(inbox) = self.0[thread].lock().expect(UNPOISONED).as_mut() {
            inbox.push((core, value));
            return thread;
        }
        assert_ne!(thread, core, "a thread ends only with its own core");
        self.send(placement, core, value, core)
    }

    /// Takes the cores that have arrived at `thread`. Each needs a turn.
    pub fn take(&self, thread: usize) -> Vec<(usize, T)> {
        self.0[thread].lock().expect(UNPOISONED).as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Closes the inbox of `thread`, so that the thread can end. False if a core has arrived.
    pub fn close(&self, thread: usize) -> bool {
        self.0[thread].lock().expect(UNPOISONED).take_if(|inbox| inbox.is_empty()).is_some()
    }
}
