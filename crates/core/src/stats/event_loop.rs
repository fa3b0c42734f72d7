//! The statistics of a thread's event loop, which the thread's cores record together.
//!
//! Core `n` reports the statistics of thread `n`. It takes them along while it runs on another
//! thread, since its home thread is then idle.

use std::cell::{RefCell, RefMut};
use std::rc::Rc;
use std::time::Duration;

use super::turn_times::TurnTimes;
use crate::scheduler::poll_policy::PollPolicy;
use ringlane_io::Host;

/// What one thread has measured.
#[derive(Default)]
pub(crate) struct EventLoop {
    pub(crate) turns: TurnTimes,
    pub(crate) poll_policy: PollPolicy,
    /// Completions that the back end has ignored.
    pub(crate) stale_completions: u64,
    /// The thread's busy time when its core left.
    busy_at_departure: Option<Duration>,
}

impl EventLoop {
    /// The CPU time that the thread has used for work.
    pub(crate) fn busy(&self, host: &Host) -> Duration {
        self.busy_at_departure.unwrap_or_else(|| self.poll_policy.busy(host))
    }
}

/// A core's access to the loop that runs it, and to the loop of its home thread.
pub(crate) struct LoopHandle {
    current: Rc<RefCell<EventLoop>>,
    /// The thread of that loop.
    thread: usize,
    /// `None` while the core is at home.
    home: Option<RefCell<EventLoop>>,
}

impl LoopHandle {
    /// The handle of a core that no thread runs yet.
    pub(crate) fn new() -> Self {
        let home = EventLoop { busy_at_departure: Some(Duration::ZERO), ..EventLoop::default() };
        Self { current: Rc::default(), thread: 0, home: Some(home.into()) }
    }

    /// The loop that runs the core.
    #[inline]
    pub(crate) fn current(&self) -> RefMut<'_, EventLoop> {
        self.current.borrow_mut()
    }

    /// The thread that runs the core.
    pub(crate) fn thread(&self) -> usize {
        self.thread
    }

    /// The loop whose statistics the core reports.
    pub(crate) fn home(&self) -> RefMut<'_, EventLoop> {
        self.home.as_ref().unwrap_or(&self.current).borrow_mut()
    }

    /// Attaches `core` to the loop of `thread`.
    pub(crate) fn attach(&mut self, core: usize, current: &Rc<RefCell<EventLoop>>, thread: usize) {
        (self.current, self.thread) = (current.clone(), thread);
        if let Some(home) = self.home.take_if(|_| thread == core) {
            *current.borrow_mut() = EventLoop { busy_at_departure: None, ..home.into_inner() };
        }
    }

    /// Detaches the core from its thread's loop, with which it shares nothing afterwards.
    pub(crate) fn detach(&mut self, host: &Host) {
        let current = std::mem::take(&mut self.current);
        if self.home.is_none() {
            let mut home = current.take();
            home.busy_at_departure = Some(home.busy(host));
            home.turns.timer().forget_timer();
            self.home = Some(home.into());
        }
    }
}
