//! The system calls of a core that return at once: clocks, randomness and socket queries.

use std::fmt::Debug;
use std::io;
use std::ops::Deref;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use crate::Placement;
use ringlane_types::process::{ConnectionAddress, ProcessStats};

/// The operating system, as the cores of one node see it. No method blocks.
pub trait Platform: Debug + Send + Sync {
    /// The monotonic time since the node started.
    fn uptime(&self) -> Duration;

    /// The system clock, since the Unix epoch.
    fn system_time(&self) -> Duration;

    /// The CPU time that the calling thread has used.
    fn thread_cpu_time(&self) -> Duration;

    /// The statistics of the process.
    fn process_stats(&self) -> ProcessStats;

    /// An unpredictable number.
    fn random(&self) -> u64;

    /// Raises the limit on open files towards `needed`, and returns the resulting limit.
    fn raise_file_limit(&self, needed: u64) -> u64;

    /// Wakes a core's home thread, or the control executor if `thread` equals the number of cores.
    fn wake_thread(&self, thread: usize);

    /// If `thread` sleeps and no other thread is waking it, returns the handle for
    /// [`IoRequest::Wake`](crate::IoRequest::Wake).
    fn take_sleeping_thread(&self, thread: usize) -> Option<RawFd>;

    /// The address of the other end. Fails if the connection has been reset.
    fn peer_address(&self, socket: BorrowedFd<'_>) -> io::Result<ConnectionAddress>;

    /// The address of this end.
    fn local_address(&self, socket: BorrowedFd<'_>) -> io::Result<ConnectionAddress>;

    /// The bytes that have arrived and have not been received.
    fn unread_bytes(&self, socket: BorrowedFd<'_>) -> io::Result<u64>;

    /// The progress of a TCP connection; `None` for other sockets.
    fn bytes_moved(&self, socket: BorrowedFd<'_>) -> Option<Moved>;

    /// For each socket, whether its peer has hung up.
    fn hang_ups(&self, sockets: &[BorrowedFd<'_>]) -> Vec<Option<HangUp>>;

    /// Shuts down both directions, which completes the socket's operations.
    fn shut_down(&self, socket: BorrowedFd<'_>);

    /// Closes a socket, after sending `last_bytes` if they fit into its buffer.
    fn close(&self, socket: OwnedFd, last_bytes: &[u8]);
}

/// A shared handle to a [`Platform`] and to the [`Placement`] of the node's cores. It takes one
/// word, because every connection stores one.
#[derive(Clone, Debug)]
pub struct Host(Arc<(Box<dyn Platform>, Placement)>);

impl Host {
    /// The first handle to `platform`, for a node whose cores are all at home.
    pub fn new(platform: impl Platform + 'static, core_count: usize) -> Self {
        Self(Arc::new((Box::new(platform), Placement::new(core_count))))
    }

    /// The threads of the cores.
    #[inline]
    pub fn placement(&self) -> &Placement {
        &self.0.1
    }

    /// Wakes a core, or the control executor if `executor` equals the number of cores.
    pub fn wake(&self, executor: usize) {
        let is_core = executor < self.placement().core_count();
        self.wake_thread(if is_core { self.placement().ring(executor) } else { executor });
    }

    /// Requests a turn for `core`. If its thread sleeps and no other thread is waking it, returns
    /// the handle for [`IoRequest::Wake`](crate::IoRequest::Wake).
    #[inline]
    pub fn notify(&self, core: usize) -> Option<RawFd> {
        self.take_sleeping_thread(self.placement().notify(core))
    }
}

impl Deref for Host {
    type Target = dyn Platform;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &*self.0.0
    }
}

/// Progress of a TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moved {
    /// Bytes acknowledged by the peer.
    pub acked: u64,
    /// Bytes received.
    pub received: u64,
}

/// How far the peer of a socket has hung up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HangUp {
    /// The peer sends nothing more, and may still read.
    Sending,
    /// Both directions are closed.
    Both,
    /// The connection has been reset.
    Reset,
}
