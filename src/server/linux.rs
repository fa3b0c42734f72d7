//! Implements [`Platform`], the cores' interface to the operating system, on Linux: clocks,
//! randomness, thread wake-ups and socket queries.

use std::net::Shutdown;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fmt, io};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{SockAddr, SockRef};

use ringlane_io::{HangUp, Host, Moved, Platform};
use ringlane_metrics::stats::{ConnectionAddress, ProcessStats};
use ringlane_sys::doorbell::Doorbell;
use ringlane_sys::{host, process, random};

pub(crate) mod process_stats;

/// The operating system of a running server.
pub(super) struct Linux {
    started: Instant,
    doorbells: Arc<[Doorbell]>,
}

impl Linux {
    /// The host of a node that starts now, with one doorbell for each executor.
    pub(super) fn host(doorbells: Arc<[Doorbell]>) -> Host {
        let core_count = doorbells.len().saturating_sub(1);
        Host::new(Self { started: Instant::now(), doorbells }, core_count)
    }
}

impl fmt::Debug for Linux {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Linux")
    }
}

impl Platform for Linux {
    fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    fn system_time(&self) -> Duration {
        system_time()
    }

    fn thread_cpu_time(&self) -> Duration {
        process::thread_cpu_time()
    }

    fn process_stats(&self) -> ProcessStats {
        process_stats::read(self.uptime())
    }

    fn random(&self) -> u64 {
        random::random_seed()
    }

    fn raise_file_limit(&self, needed: u64) -> u64 {
        host::raise_file_limit(needed)
    }

    fn wake_thread(&self, thread: usize) {
        self.doorbells[thread].ring();
    }

    fn take_sleeping_thread(&self, thread: usize) -> Option<RawFd> {
        self.doorbells[thread].take_sleeper()
    }

    fn peer_address(&self, socket: BorrowedFd<'_>) -> io::Result<ConnectionAddress> {
        SockRef::from(&socket).peer_addr().map(address)
    }

    fn local_address(&self, socket: BorrowedFd<'_>) -> io::Result<ConnectionAddress> {
        SockRef::from(&socket).local_addr().map(address)
    }

    fn unread_bytes(&self, socket: BorrowedFd<'_>) -> io::Result<u64> {
        Ok(rustix::io::ioctl_fionread(socket)?)
    }

    fn bytes_moved(&self, socket: BorrowedFd<'_>) -> Option<Moved> {
        process::bytes_moved(socket)
    }

    fn hang_ups(&self, sockets: &[BorrowedFd<'_>]) -> Vec<Option<HangUp>> {
        let mut polled = Vec::from_iter(sockets.iter().map(|it| PollFd::new(it, PollFlags::RDHUP)));
        // After a failure no event is set, and the sockets are probed again later.
        let _ = poll(&mut polled, Some(&Timespec { tv_sec: 0, tv_nsec: 0 }));
        let hang_up = |socket: &PollFd<'_>| match socket.revents() {
            events if events.contains(PollFlags::ERR) => Some(HangUp::Reset),
            events if events.contains(PollFlags::HUP) => Some(HangUp::Both),
            events => (!events.is_empty()).then_some(HangUp::Sending),
        };
        polled.iter().map(hang_up).collect()
    }

    fn shut_down(&self, socket: BorrowedFd<'_>) {
        let _ = SockRef::from(&socket).shutdown(Shutdown::Both);
    }

    fn close(&self, socket: OwnedFd, last_bytes: &[u8]) {
        if !last_bytes.is_empty() {
            let _ = SockRef::from(&socket).send_with_flags(last_bytes, libc::MSG_DONTWAIT);
        }
    }
}

fn system_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The system clock, for use before a node has a clock of its own.
pub(super) fn system_now() -> ringlane_types::time::Instant {
    ringlane_types::time::Instant::default().after(system_time())
}

/// Converts the address of a TCP or unix socket.
pub(super) fn address(address: SockAddr) -> ConnectionAddress {
    match (address.as_socket(), address.as_pathname()) {
        (Some(address), _) => ConnectionAddress::Tcp(address),
        (None, path) => ConnectionAddress::Unix(path.unwrap_or("unnamed".as_ref()).to_path_buf()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_hang_up_shows_behind_unread_bytes() {
        let host = Linux::host(Arc::new([]));
        let (socket, mut peer) = UnixStream::pair().expect("a socket");
        peer.write_all(b"get a").expect("open");
        assert_eq!(host.hang_ups(&[socket.as_fd()]), [None]);
        peer.shutdown(Shutdown::Write).expect("open");
        assert_eq!(host.hang_ups(&[socket.as_fd()]), [Some(HangUp::Sending)]);
        drop(peer);
        assert_eq!(host.hang_ups(&[socket.as_fd()]), [Some(HangUp::Both)]);
        assert_eq!(host.unread_bytes(socket.as_fd()).ok(), Some(5));
    }
}
