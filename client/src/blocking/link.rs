//! One socket of the blocking client.
//!
//! The socket is only ever closed, never shut down, so a forked child cannot end its parent's
//! connections.

use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};
use socket2::Socket;

use crate::config::Config;
use crate::driver::{READ_BYTES, begin_connect};
use crate::error::{Error, Result};
use crate::machine::Target;
use crate::transport::Transport;

/// The longest that a thread waits in a system call before it looks at the state machine again.
pub(super) const SLICE: Duration = Duration::from_millis(20);

/// Polls for a reply instead of sleeping, and ever more rarely while that fails.
#[derive(Debug)]
struct BusyPoll {
    limit: Duration,
    failures: u32,
    skips: u32,
}

impl BusyPoll {
    /// Fails with `AGAIN` if the caller must sleep.
    fn receive(&mut self, socket: &Socket, buffer: &mut [u8]) -> Result<(usize, usize), Errno> {
        if self.limit.is_zero() || self.skips > 0 {
            self.skips = self.skips.saturating_sub(1);
            return Err(Errno::AGAIN);
        }
        let began = Instant::now();
        while began.elapsed() < self.limit {
            let received = recv(socket, &mut *buffer, RecvFlags::DONTWAIT);
            if received != Err(Errno::AGAIN) {
                self.failures = self.failures.saturating_sub(1);
                return received;
            }
        }
        self.failures = (self.failures + 1).min(10);
        self.skips = 1 << self.failures;
        Err(Errno::AGAIN)
    }
}

#[derive(Debug)]
pub(super) struct Link {
    target: Box<Target>,
    socket: Option<Socket>,
    pub(super) transport: Transport,
    buffer: Vec<u8>,
    is_connected: bool,
    has_unsent: bool,
    busy_poll: BusyPoll,
    pub(super) failure: Option<Error>,
}

impl Link {
    pub(super) fn new(target: Box<Target>, config: &Config) -> Self {
        let (transport, failure) = match Transport::new(config.tls.as_ref(), &target.name) {
            Ok(transport) => (transport, None),
            Err(error) => (Transport::default(), Some(error)),
        };
        let (is_connected, has_unsent) = (false, false);
        Self {
            target,
            socket: None,
            transport,
            buffer: Vec::new(),
            is_connected,
            has_unsent,
            busy_poll: BusyPoll { limit: config.busy_poll.min(SLICE), failures: 0, skips: 0 },
            failure,
        }
    }

    /// Connects, and writes what the socket accepts without waiting.
    pub(super) fn flush(&mut self) {
        if self.failure.is_none() {
            self.failure = self.try_flush().err();
        }
    }

    fn try_flush(&mut self) -> Result<()> {
        let socket = match &mut self.socket {
            Some(socket) => socket,
            none => none.insert(begin_connect(&self.target.address)?),
        };
        self.has_unsent = true;
        if !self.is_connected {
            socket.take_error()?.map_or(Ok(()), Err)?;
            if socket.peer_addr().is_err() {
                return Ok(());
            }
            socket.set_nonblocking(false)?;
            socket.set_read_timeout(Some(SLICE))?;
            (self.is_connected, self.buffer) = (true, vec![0; READ_BYTES]);
        }
        loop {
            let unsent = self.transport.unsent()?;
            if unsent.is_empty() {
                self.has_unsent = false;
                return Ok(());
            }
            match send(&*socket, unsent, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
                Ok(count) => self.transport.advance(count),
                Err(Errno::AGAIN | Errno::INTR) => return Ok(()),
                Err(error) => return Err(std::io::Error::from(error).into()),
            }
        }
    }

    /// Whether a blocking read alone suffices to wait for this link.
    pub(super) fn only_reads(&self) -> bool {
        !self.has_unsent && self.failure.is_none()
    }

    /// Reads once, and returns the bytes of replies. If `waits`, this takes up to [`SLICE`].
    pub(super) fn read(&mut self, waits: bool) -> Result<&[u8]> {
        self.failure.take().map_or(Ok(()), Err)?;
        let Some(socket) = self.socket.as_ref().filter(|_| self.is_connected) else {
            return Ok(&[]);
        };
        let received = match waits.then(|| self.busy_poll.receive(socket, &mut self.buffer)) {
            None => recv(socket, &mut self.buffer[..], RecvFlags::DONTWAIT),
            Some(Err(Errno::AGAIN)) => recv(socket, &mut self.buffer[..], RecvFlags::empty()),
            Some(received) => received,
        };
        match received {
            Ok((count, _)) => self.transport.decode(&self.buffer[..count]),
            Err(Errno::AGAIN | Errno::INTR) => Ok(&[]),
            Err(error) => Err(std::io::Error::from(error).into()),
        }
    }
}

/// Waits up to `limit` for any link, and returns for each whether it needs attention.
pub(super) fn wait<'l>(
    links: impl Iterator<Item = &'l Link> + Clone,
    limit: Duration,
) -> Vec<bool> {
    let has_failed = |link: &Link| link.failure.is_some();
    let limit = if links.clone().any(has_failed) { Duration::ZERO } else { limit.min(SLICE) };
    let polled = |link: &'l Link| {
        let writes = if link.has_unsent { PollFlags::OUT } else { PollFlags::empty() };
        Some(PollFd::new(link.socket.as_ref()?, PollFlags::IN | writes))
    };
    let mut sockets: Vec<_> = links.clone().filter_map(polled).collect();
    // An interrupted wait reports no events, and the caller waits again.
    let _ = poll(&mut sockets, Some(&Timespec { tv_sec: 0, tv_nsec: limit.subsec_nanos().into() }));
    let mut events = sockets.iter().map(|socket| !socket.revents().is_empty());
    links
        .map(|link| link.socket.is_some() && events.next() == Some(true) || has_failed(link))
        .collect()
}
