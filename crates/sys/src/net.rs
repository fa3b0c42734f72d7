//! A thread's sockets, on either back end: [io_uring](crate::net_ring) or [epoll](crate::net_poll).
#![allow(unsafe_code)]

use std::io;
use std::os::fd::RawFd;

use crate::net_poll::NetPoll;
use crate::net_ring::{NetEvent, NetRing, Received, WaitLimit};
use ringlane_io::{SendBuffer, Token};

/// The back end of one thread.
#[allow(clippy::large_enum_variant, reason = "a thread has one")]
pub enum Net {
    /// io_uring.
    Ring(NetRing),
    /// epoll.
    Poll(NetPoll),
}

/// Defines methods that both back ends have.
macro_rules! of_both {
    ($($name:ident($($argument:ident: $type:ty),*);)*) => {$(
        #[doc = concat!("See [`NetRing::", stringify!($name), "`].")]
        #[inline]
        pub fn $name(&mut self, $($argument: $type),*) {
            match self {
                Self::Ring(ring) => ring.$name($($argument),*),
                Self::Poll(poll) => poll.$name($($argument),*),
            }
        }
    )*};
}

/// Defines methods that both back ends have, and that use a descriptor after they have returned.
macro_rules! of_both_with_descriptor {
    ($($name:ident($($argument:ident: $type:ty),*);)*) => {$(
        #[doc = concat!("See [`NetRing::", stringify!($name), "`].")]
        ///
        /// # Safety
        /// The descriptor must stay open until the operation's last completion has been reaped, or
        /// until the back end is dropped.
        #[inline]
        pub unsafe fn $name(&mut self, $($argument: $type),*) {
            match self {
                Self::Ring(ring) => ring.$name($($argument),*),
                Self::Poll(poll) => poll.$name($($argument),*),
            }
        }
    )*};
}

impl Net {
    of_both_with_descriptor! {
        accept(listener: RawFd, number: u32);
        receive(socket: RawFd, token: Token);
        receive_once(socket: RawFd, token: Token, bytes: u32);
        send(socket: RawFd, token: Token, output: SendBuffer, offset: usize);
        send_at_once(socket: RawFd, token: Token, output: SendBuffer);
    }

    of_both! {
        heartbeat(millis: u32);
        cancel_accept(number: u32);
        cancel_receive(token: Token);
        cancel_recv_into(token: Token);
        cancel_send(token: Token);
        reap(events: &mut Vec<NetEvent>);
        recycle(received: Received);
    }

    /// See [`NetRing::wake`].
    ///
    /// # Safety
    /// `address` must be the [address](Self::address) of a back end of the same node. Any other
    /// io_uring would get a completion that it has not asked for.
    #[inline]
    pub unsafe fn wake(&mut self, address: RawFd) {
        match self {
            Self::Ring(ring) => ring.wake(address),
            Self::Poll(poll) => poll.wake(address),
        }
    }

    /// See [`NetRing::recv_into`].
    ///
    /// # Safety
    /// Until [`NetEvent::ReceivedInto`] arrives, `place` must not be read, written or freed, and
    /// `socket` must stay open.
    pub unsafe fn recv_into(&mut self, socket: RawFd, token: Token, place: &mut [u8]) {
        // SAFETY: the caller guarantees the destination.
        unsafe {
            match self {
                Self::Ring(ring) => ring.recv_into(socket, token, place),
                Self::Poll(poll) => poll.recv_into(socket, token, place),
            }
        }
    }

    /// The received bytes.
    #[inline]
    pub fn bytes(&self, received: &Received) -> &[u8] {
        match self {
            Self::Ring(ring) => ring.bytes(received),
            Self::Poll(poll) => poll.bytes(received),
        }
    }

    /// The number by which other threads [wake](Self::wake) this one.
    pub fn address(&self) -> RawFd {
        match self {
            Self::Ring(ring) => ring.fd(),
            Self::Poll(poll) => poll.address(),
        }
    }

    /// Whether completions wait. Costs no system call.
    #[inline]
    pub fn has_work(&mut self) -> bool {
        match self {
            Self::Ring(ring) => ring.queue.has_work(),
            Self::Poll(poll) => poll.has_work(),
        }
    }

    /// Whether [`Net::has_work`] notices new input, so that spinning on it can replace a sleep.
    #[inline]
    pub fn can_spin(&self) -> bool {
        matches!(self, Self::Ring(ring) if !ring.queue.taskrun_flag_unreliable())
    }

    /// Whether operations wait for [`Net::submit`].
    #[inline]
    pub fn has_submissions(&mut self) -> bool {
        match self {
            Self::Ring(ring) => ring.queue.has_submissions(),
            Self::Poll(_) => false,
        }
    }

    /// Starts the queued operations and collects completions, without sleeping.
    ///
    /// # Errors
    /// Permanent errors of the kernel.
    #[inline]
    pub fn submit(&mut self) -> io::Result<()> {
        match self {
            Self::Ring(NetRing { queue, .. }) => {
                let is_wanted = queue.has_submissions() || queue.is_flagged() || queue.has_work();
                if is_wanted { queue.submit() } else { Ok(()) }
            }
            Self::Poll(poll) => poll.poll(None),
        }
    }

    /// Like [`Net::submit`], but sleeps until there is a completion or `limit` is reached.
    ///
    /// # Errors
    /// Permanent errors of the kernel.
    #[inline]
    pub fn wait(&mut self, limit: WaitLimit) -> io::Result<()> {
        match self {
            Self::Ring(ring) => ring.queue.wait(limit),
            Self::Poll(poll) => poll.poll(Some(limit)),
        }
    }

    /// See [`NetRing::stale_completions`].
    pub fn stale_completions(&self) -> u64 {
        match self {
            Self::Ring(ring) => ring.stale_completions(),
            Self::Poll(_) => 0,
        }
    }

    /// Counts a completion that names no existing operation.
    pub fn record_stale(&mut self) {
        match self {
            Self::Ring(ring) => ring.record_stale(),
            Self::Poll(_) => log::error!(kind = "fault"; "a completion matched no connection"),
        }
    }
}
