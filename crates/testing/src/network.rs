//! A virtual clock and TCP-like sockets in memory, behind the [`Platform`] of simulated nodes.
//!
//! A socket's file descriptor only identifies the socket: no byte passes through the kernel.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ringlane_io::{HangUp, Host, Moved, Platform};
use ringlane_metrics::stats::{ConnectionAddress, ProcessStats};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The system clock when the virtual time is zero.
const EPOCH_MILLIS: u64 = 1_700_000_000_000;
/// The bytes that a socket accepts before its peer reads.
const BUFFER_BYTES: usize = 256 << 10;

/// The clock and the sockets of a simulated world.
#[derive(Clone, Debug)]
pub struct MemoryNet(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    micros: AtomicU64,
    seed: u64,
    draws: AtomicU64,
    /// The descriptor that all sockets duplicate.
    prototype: OwnedFd,
    sockets: Mutex<Sockets>,
}

/// The two ends of a connection are neighbours in `ends`.
#[derive(Debug, Default)]
pub(crate) struct Sockets {
    ends: Vec<End>,
    by_descriptor: HashMap<RawFd, usize>,
    /// For each back end, the receives that may be able to complete, with their ends. As with epoll,
    /// idle connections cost nothing.
    pub(crate) signalled: Vec<BTreeMap<u64, usize>>,
}

/// Names a receive in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceiveId {
    pub(crate) back_end: usize,
    pub(crate) serial: u64,
}

/// One end of a connection, with the bytes that travel to it.
#[derive(Debug, Default)]
pub(crate) struct End {
    /// Each write, and when it arrives.
    chunks: VecDeque<(Duration, VecDeque<u8>)>,
    queued_bytes: usize,
    received_bytes: u64,
    latency: Duration,
    /// Nothing arrives while the route is cut.
    is_cut: bool,
    /// The peer sends nothing after `chunks`.
    is_ended: bool,
    /// This end has been shut down or closed.
    is_shut: bool,
    is_reset: bool,
    pub(crate) receive: Option<ReceiveId>,
}

impl End {
    /// When a receive on this end can complete next.
    pub(crate) fn readable_at(&self) -> Option<Duration> {
        match self.chunks.front() {
            _ if self.is_shut || self.is_reset => Some(Duration::ZERO),
            _ if self.is_cut => None,
            Some((at, _)) => Some(*at),
            None => self.is_ended.then_some(Duration::ZERO),
        }
    }

    /// Takes up to `bytes_max` bytes that have arrived. `None` after the end of the stream.
    pub(crate) fn take(&mut self, bytes_max: usize, now: Duration) -> Option<Vec<u8>> {
        if self.is_shut || self.is_reset || self.is_ended && !self.is_cut && self.chunks.is_empty()
        {
            return None;
        }
        let mut bytes = Vec::new();
        while bytes.len() < bytes_max && self.readable_at().is_some_and(|at| at <= now) {
            let Some((_, chunk)) = self.chunks.front_mut() else { break };
            let count = chunk.len().min(bytes_max - bytes.len());
            bytes.extend_from_slice(&chunk.make_contiguous()[..count]);
            chunk.drain(..count);
            if chunk.is_empty() {
                self.chunks.pop_front();
            }
        }
        self.queued_bytes -= bytes.len();
        self.received_bytes += bytes.len() as u64;
        Some(bytes)
    }

    pub(crate) fn is_reset(&self) -> bool {
        self.is_reset
    }
}

impl Sockets {
    pub(crate) fn number(&self, socket: RawFd) -> usize {
        self.by_descriptor[&socket]
    }

    pub(crate) fn end(&mut self, number: usize) -> &mut End {
        &mut self.ends[number]
    }

    /// When a receive on end `number` can complete next.
    pub(crate) fn readable_at(&self, number: usize) -> Option<Duration> {
        self.ends[number].readable_at()
    }

    /// An end whose change may let its receive complete.
    pub(crate) fn signal(&mut self, number: usize) -> &mut End {
        if let Some(ReceiveId { back_end, serial }) = self.ends[number].receive {
            self.signalled[back_end].insert(serial, number);
        }
        &mut self.ends[number]
    }

    /// The bytes that end `number` can send now; `None` if its connection is broken.
    pub(crate) fn send_capacity(&self, number: usize) -> Option<usize> {
        let (own, peer) = (&self.ends[number], &self.ends[number ^ 1]);
        let is_broken = own.is_shut || own.is_reset || peer.is_shut && !own.is_cut;
        (!is_broken).then_some(BUFFER_BYTES.saturating_sub(peer.queued_bytes))
    }

    pub(crate) fn send(&mut self, number: usize, bytes: Vec<u8>, now: Duration) {
        let peer = self.signal(number ^ 1);
        if !bytes.is_empty() && !peer.is_shut {
            peer.queued_bytes += bytes.len();
            peer.chunks.push_back((now + peer.latency, bytes.into()));
        }
    }

    fn shut_down(&mut self, number: usize) {
        self.signal(number).is_shut = true;
        self.signal(number ^ 1).is_ended = true;
    }
}

/// Names a connection after its sockets have been handed to their owners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionId(usize);

impl MemoryNet {
    /// An empty network at time zero, whose random numbers follow from `seed`.
    pub fn new(seed: u64) -> Self {
        let prototype = io::pipe().expect("a descriptor is free").0.into();
        let (micros, draws, sockets) = Default::default();
        Self(Arc::new(Shared { micros, seed, draws, prototype, sockets }))
    }

    /// The virtual time.
    pub fn now(&self) -> Duration {
        Duration::from_micros(self.0.micros.load(Relaxed))
    }

    /// Lets virtual time pass.
    pub fn advance(&self, time: Duration) {
        self.0.micros.fetch_add(time.as_micros() as u64, Relaxed);
    }

    /// The host of a node without cores that starts now.
    pub fn host(&self) -> Host {
        self.host_with(0, Arc::default(), Arc::default())
    }

    /// The same with cores, and with a system clock that is `millis_ahead`. Waking thread `n` sets
    /// bit `n` of `woken`.
    pub fn host_with(
        &self,
        core_count: usize,
        millis_ahead: Arc<AtomicI64>,
        woken: Arc<AtomicU64>,
    ) -> Host {
        Host::new(
            MemoryPlatform { net: self.clone(), started: self.now(), millis_ahead, woken },
            core_count,
        )
    }

    /// The two ends of a new connection without latency.
    pub fn connect(&self) -> [OwnedFd; 2] {
        let mut sockets = self.sockets();
        [(); 2].map(|()| {
            let socket = self.0.prototype.try_clone().expect("a descriptor is free");
            let number = sockets.ends.len();
            sockets.by_descriptor.insert(socket.as_raw_fd(), number);
            sockets.ends.push(End::default());
            socket
        })
    }

    /// The connection that `socket` belongs to.
    pub fn connection_of(&self, socket: &OwnedFd) -> ConnectionId {
        ConnectionId(self.sockets().number(socket.as_raw_fd()) & !1)
    }

    /// Sets the time that later writes take, in both directions.
    pub fn set_latency(&self, connection: ConnectionId, latency: Duration) {
        self.change(connection, |end| end.latency = latency);
    }

    /// Holds back or releases everything that travels on a connection.
    pub fn set_cut(&self, connection: ConnectionId, is_cut: bool) {
        self.change(connection, |end| end.is_cut = is_cut);
    }

    /// Breaks a connection, and drops its bytes in flight.
    pub fn reset(&self, connection: ConnectionId) {
        self.change(connection, |end| end.is_reset = true);
    }

    /// The bytes that the two ends of a connection have received.
    pub fn carried_bytes(&self, ConnectionId(first): ConnectionId) -> u64 {
        self.sockets().ends[first..first + 2].iter().map(|end| end.received_bytes).sum()
    }

    /// Sends `bytes`, however many wait already.
    pub fn write(&self, socket: &OwnedFd, bytes: &[u8]) {
        let mut sockets = self.sockets();
        let number = sockets.number(socket.as_raw_fd());
        sockets.send(number, bytes.to_vec(), self.now());
    }

    /// Takes the bytes that have arrived. `None` after the end of the stream.
    pub fn read(&self, socket: &OwnedFd) -> Option<Vec<u8>> {
        self.with_end(socket.as_fd(), |end| end.take(usize::MAX, self.now()))
    }

    /// When [`Self::read`] will return bytes or the end of the stream.
    pub fn readable_at(&self, socket: &OwnedFd) -> Option<Duration> {
        self.with_end(socket.as_fd(), |end| end.readable_at())
    }

    /// Ends the stream that `socket` sends; the socket can still read.
    pub fn end_writing(&self, socket: &OwnedFd) {
        let mut sockets = self.sockets();
        let number = sockets.number(socket.as_raw_fd());
        sockets.signal(number ^ 1).is_ended = true;
    }

    /// Closes a socket.
    pub fn close(&self, socket: OwnedFd) {
        let mut sockets = self.sockets();
        let number = sockets.by_descriptor.remove(&socket.as_raw_fd()).expect("it is open");
        sockets.shut_down(number);
    }

    pub(crate) fn sockets(&self) -> MutexGuard<'_, Sockets> {
        self.0.sockets.lock().expect("no earlier panic")
    }

    fn with_end<T>(&self, socket: BorrowedFd<'_>, call: impl FnOnce(&mut End) -> T) -> T {
        let mut sockets = self.sockets();
        let number = sockets.number(socket.as_raw_fd());
        call(sockets.end(number))
    }

    fn change(&self, ConnectionId(first): ConnectionId, change: impl Fn(&mut End)) {
        (first..first + 2).for_each(|number| change(self.sockets().signal(number)));
    }

    /// The address of an end, or with `side` 1 of its peer. The port is the end's number.
    fn address(&self, socket: BorrowedFd<'_>, side: usize) -> ConnectionAddress {
        let number = self.sockets().number(socket.as_raw_fd()) ^ side;
        ConnectionAddress::Tcp(SocketAddr::from(([127, 0, 0, 1], number as u16)))
    }
}

#[derive(Debug)]
struct MemoryPlatform {
    net: MemoryNet,
    started: Duration,
    millis_ahead: Arc<AtomicI64>,
    woken: Arc<AtomicU64>,
}

impl Platform for MemoryPlatform {
    fn uptime(&self) -> Duration {
        self.net.now() - self.started
    }

    fn system_time(&self) -> Duration {
        let millis = EPOCH_MILLIS.saturating_add_signed(self.millis_ahead.load(Relaxed));
        Duration::from_millis(millis) + self.net.now()
    }

    fn thread_cpu_time(&self) -> Duration {
        Duration::ZERO
    }

    fn process_stats(&self) -> ProcessStats {
        ProcessStats { uptime: self.uptime(), ..ProcessStats::default() }
    }

    fn random(&self) -> u64 {
        xxh3_64_with_seed(&self.net.0.draws.fetch_add(1, Relaxed).to_le_bytes(), self.net.0.seed)
    }

    fn raise_file_limit(&self, needed: u64) -> u64 {
        needed
    }

    fn wake_thread(&self, thread: usize) {
        // A node of 64 cores also wakes a thread after theirs, which has no bit.
        self.woken.fetch_or(1_u64.unbounded_shl(thread as u32), Relaxed);
    }

    fn take_sleeping_thread(&self, thread: usize) -> Option<RawFd> {
        self.wake_thread(thread);
        None
    }

    fn peer_address(&self, socket: BorrowedFd<'_>) -> io::Result<ConnectionAddress> {
        match self.net.with_end(socket, |end| end.is_reset) {
            true => Err(io::ErrorKind::NotConnected.into()),
            false => Ok(self.net.address(socket, 1)),
        }
    }

    fn local_address(&self, socket: BorrowedFd<'_>) -> io::Result<ConnectionAddress> {
        Ok(self.net.address(socket, 0))
    }

    fn unread_bytes(&self, socket: BorrowedFd<'_>) -> io::Result<u64> {
        Ok(self.net.with_end(socket, |end| end.queued_bytes as u64))
    }

    fn bytes_moved(&self, socket: BorrowedFd<'_>) -> Option<Moved> {
        let mut sockets = self.net.sockets();
        let number = sockets.number(socket.as_raw_fd());
        let [received, acked] = [number, number ^ 1].map(|it| sockets.end(it).received_bytes);
        Some(Moved { acked, received })
    }

    fn hang_ups(&self, sockets: &[BorrowedFd<'_>]) -> Vec<Option<HangUp>> {
        let all = self.net.sockets();
        let hang_up = |socket: &BorrowedFd<'_>| {
            let number = all.number(socket.as_raw_fd());
            match &all.ends[number] {
                end if end.is_reset => Some(HangUp::Reset),
                end if end.is_cut => None,
                end if end.is_shut || all.ends[number ^ 1].is_shut => Some(HangUp::Both),
                end => end.is_ended.then_some(HangUp::Sending),
            }
        };
        sockets.iter().map(hang_up).collect()
    }

    fn shut_down(&self, socket: BorrowedFd<'_>) {
        let mut sockets = self.net.sockets();
        let number = sockets.number(socket.as_raw_fd());
        sockets.shut_down(number);
    }

    fn close(&self, socket: OwnedFd, last_bytes: &[u8]) {
        self.net.write(&socket, last_bytes);
        self.net.close(socket);
    }
}
