//! Starts the thread of a core: a glommio executor with io_uring, or else a plain thread.
//!
//! The executor's only task is the thread's event loop, which never yields. Sockets, timers, files
//! and CPU pinning do not use glommio.
//!
//! glommio 0.9 arms a preemption timer before it runs its tasks. If the timer fires before the
//! first task runs, glommio treats the round as empty and sleeps until its next I/O, which on a
//! core never comes. Losing the CPU for 100 ms at that moment is enough: SIGSTOP, a throttled
//! container, a paused virtual machine. So the timer is set longer than any pause.

use std::io;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use glommio::{ExecutorJoinHandle, LocalExecutorBuilder, Placement};

use ringlane_config::IoBackEnd;

/// Bytes that each reactor registers with the kernel, three times; glommio takes no less.
const REACTOR_MEMORY_BYTES: usize = 64 << 10;
/// Entries of each of the reactor's three rings, which carry no traffic and count as locked memory.
const REACTOR_RING_ENTRIES: usize = 8;
/// When the preemption timer fires.
const NEVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// A running thread of a core.
pub(crate) enum CoreThread {
    Glommio(ExecutorJoinHandle<()>),
    Plain(JoinHandle<()>),
}

impl CoreThread {
    /// Starts a thread called `name` that executes `run`.
    pub(crate) fn start(
        name: String,
        back_end: IoBackEnd,
        run: impl FnOnce() + Send + 'static,
    ) -> io::Result<Self> {
        if back_end == IoBackEnd::Epoll {
            return thread::Builder::new().name(name).spawn(run).map(Self::Plain);
        }
        let builder = LocalExecutorBuilder::new(Placement::Unbound)
            .name(&name)
            .io_memory(REACTOR_MEMORY_BYTES)
            .ring_depth(REACTOR_RING_ENTRIES)
            .preempt_timer(NEVER);
        Ok(Self::Glommio(builder.spawn(move || async move { run() })?))
    }

    /// Waits for the thread to end. A panic has ended the process before.
    pub(crate) fn join(self) {
        match self {
            Self::Glommio(handle) => drop(handle.join()),
            Self::Plain(handle) => drop(handle.join()),
        }
    }
}

/// A waker that unparks `thread`.
pub(crate) fn thread_waker(thread: thread::Thread) -> std::task::Waker {
    struct Unparker(thread::Thread);

    impl std::task::Wake for Unparker {
        fn wake(self: std::sync::Arc<Self>) {
            self.0.unpark();
        }
    }
    std::sync::Arc::new(Unparker(thread)).into()
}
