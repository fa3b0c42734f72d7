//! The epoll back end: turns the readiness of sockets into the completions that a
//! [net ring](crate::net_ring) reports.
//!
//! A send is tried at once, and waits for its socket only if that is full. A receive happens when
//! its socket is readable, so a request costs one `recv`, one `send` and a share of an
//! `epoll_wait`. A socket is registered, level-triggered, exactly while an operation waits for it:
//! it may be closed or go to another thread as soon as its last completion is reported.
#![allow(unsafe_code)]

use std::collections::HashMap;
use std::io;
use std::mem::{self, MaybeUninit};
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::ptr::NonNull;
use std::sync::Arc;
use std::time::Duration;

use arrayvec::ArrayVec;
use rustix::event::epoll::{self, Event, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, SocketFlags};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};

use crate::doorbell::Doorbell;
use crate::net_ring::in_flight::send_outcome;
use crate::net_ring::{NetEvent, NetRingConfig, Received, SEND_PIECES_MAX, WaitLimit};
use ringlane_io::{SEND_BYTES_MAX, SendBuffer, SendOutcome, Token};

/// Maximum ready sockets per wait, connections per listener, and buffers per socket, in one turn.
const READY_MAX: usize = 256;
const ACCEPTS_MAX: usize = 64;
const BUFFERS_MAX: usize = 16;

/// The data of the events that belong to no socket. A socket's is its descriptor.
const BELL: u64 = u64::MAX;
const HEARTBEAT: u64 = u64::MAX - 1;
const WAIT_LIMIT: u64 = u64::MAX - 2;

/// An operation that waits for a socket to become readable.
enum Reading {
    Accept(u32),
    Receive(Token),
    ReceiveOnce(Token, u32),
    /// The lent memory, and how many bytes have arrived.
    ReceiveInto(Token, NonNull<[u8]>, usize),
}

/// The operations that wait for one socket.
#[derive(Default)]
struct Waiting {
    reading: Option<Reading>,
    /// A send, with the offset from which it continues.
    sending: Option<Box<(Token, SendBuffer, usize)>>,
    registered: Option<EventFlags>,
}

/// The owner of an operation, by which it is cancelled.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Owner {
    Listener(u32),
    Reader(u32, u32),
    Sender(u32, u32),
}

impl Owner {
    fn reader(token: Token) -> Self {
        Self::Reader(token.index, token.generation)
    }

    fn sender(token: Token) -> Self {
        Self::Sender(token.index, token.generation)
    }
}

impl Reading {
    fn owner(&self) -> Owner {
        match *self {
            Self::Accept(listener) => Owner::Listener(listener),
            Self::Receive(token) | Self::ReceiveOnce(token, _) | Self::ReceiveInto(token, ..) => {
                Owner::reader(token)
            }
        }
    }

    /// The completion of an operation that ends with `error`.
    fn failure(self, error: Errno) -> NetEvent {
        let outcome = Err(error.raw_os_error());
        match self {
            Self::Accept(listener) => NetEvent::AcceptEnded { listener, error: Some(error.into()) },
            Self::Receive(token) | Self::ReceiveOnce(token, _) => {
                NetEvent::ReceiveEnded { token, outcome }
            }
            Self::ReceiveInto(token, _, 0) => {
                NetEvent::ReceivedInto { token, outcome: outcome.map(|()| 0) }
            }
            Self::ReceiveInto(token, _, bytes) => {
                NetEvent::ReceivedInto { token, outcome: Ok(bytes) }
            }
        }
    }
}

/// One thread's sockets on epoll. The methods are those of [`NetRing`](crate::net_ring::NetRing).
pub struct NetPoll {
    epoll: OwnedFd,
    heartbeat: OwnedFd,
    /// Ends a limited sleep; the timeout of `epoll_wait` counts in whole milliseconds.
    wait_limit: OwnedFd,
    /// When `wait_limit` fires, if it is set.
    wait_ends: Option<std::time::Instant>,
    doorbells: Arc<[Doorbell]>,
    thread: usize,
    /// By descriptor.
    sockets: Vec<Waiting>,
    owners: HashMap<Owner, RawFd>,
    buffers: Box<[u8]>,
    buffer_bytes: usize,
    /// The free buffers, the one that was used last on top.
    free: Vec<u16>,
    completed: Vec<NetEvent>,
    /// A completion is due other than that of a whole non-blocking send.
    is_due: bool,
}

/// Borrows the socket of an operation.
fn borrowed<'s>(socket: RawFd) -> BorrowedFd<'s> {
    // SAFETY: only the unsafe methods of `Net` start operations here. Their callers keep the socket
    // open until the operation has completed, and no borrow outlives its operation.
    unsafe { BorrowedFd::borrow_raw(socket) }
}

fn set_timer(timer: &OwnedFd, time: Duration) {
    // A time of zero would stop the timer.
    let it_value = Timespec::try_from(time.max(Duration::from_nanos(1))).expect("a short time");
    let once = Itimerspec { it_interval: Timespec::default(), it_value };
    rustix::time::timerfd_settime(timer, TimerfdTimerFlags::empty(), &once).expect("a valid time");
}

impl NetPoll {
    /// The back end of the thread with the doorbell `doorbells[thread]`.
    ///
    /// # Errors
    /// If the process has no descriptors left.
    pub fn new(
        config: NetRingConfig,
        doorbells: Arc<[Doorbell]>,
        thread: usize,
    ) -> io::Result<Self> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let timer =
            || rustix::time::timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC);
        let (heartbeat, wait_limit) = (timer()?, timer()?);
        // Edge-triggered, so that their counters need not be read.
        let edge = EventFlags::IN | EventFlags::ET;
        epoll::add(&epoll, doorbells[thread].eventfd(), EventData::new_u64(BELL), edge)?;
        epoll::add(&epoll, &heartbeat, EventData::new_u64(HEARTBEAT), edge)?;
        epoll::add(&epoll, &wait_limit, EventData::new_u64(WAIT_LIMIT), edge)?;
        let buffer_bytes = config.buffer_bytes as usize;
        Ok(Self {
            epoll,
            heartbeat,
            wait_limit,
            wait_ends: None,
            doorbells,
            thread,
            sockets: Vec::new(),
            owners: HashMap::new(),
            buffers: vec![0; usize::from(config.buffer_count) * buffer_bytes].into(),
            buffer_bytes,
            free: (0..config.buffer_count).rev().collect(),
            completed: Vec::with_capacity(READY_MAX),
            is_due: false,
        })
    }

    /// The number by which other threads [wake](Self::wake) this one.
    pub(crate) fn address(&self) -> RawFd {
        self.thread as RawFd
    }

    pub(crate) fn wake(&mut self, address: RawFd) {
        self.doorbells[address as usize].ring();
    }

    pub(crate) fn heartbeat(&mut self, millis: u32) {
        set_timer(&self.heartbeat, Duration::from_millis(millis.into()));
    }

    pub(crate) fn accept(&mut self, listener: RawFd, number: u32) {
        // Another thread may take the connection that has made a shared listener readable.
        match rustix::io::ioctl_fionbio(borrowed(listener), true) {
            Ok(()) => self.begin_reading(listener, Reading::Accept(number)),
            Err(error) => self.complete(Reading::Accept(number).failure(error)),
        }
    }

    pub(crate) fn receive(&mut self, socket: RawFd, token: Token) {
        self.begin_reading(socket, Reading::Receive(token));
    }

    pub(crate) fn receive_once(&mut self, socket: RawFd, token: Token, bytes: u32) {
        self.begin_reading(socket, Reading::ReceiveOnce(token, bytes));
    }

    /// # Safety
    /// `place` must not be read, written or freed until [`NetEvent::ReceivedInto`] arrives.
    pub(crate) unsafe fn recv_into(&mut self, socket: RawFd, token: Token, place: &mut [u8]) {
        self.begin_reading(socket, Reading::ReceiveInto(token, place.into(), 0));
    }

    pub(crate) fn cancel_accept(&mut self, number: u32) {
        self.cancel_reading(Owner::Listener(number), |_| true);
    }

    pub(crate) fn cancel_receive(&mut self, token: Token) {
        self.cancel_reading(Owner::reader(token), |it| !matches!(it, Reading::ReceiveInto(..)));
    }

    pub(crate) fn cancel_recv_into(&mut self, token: Token) {
        self.cancel_reading(Owner::reader(token), |it| matches!(it, Reading::ReceiveInto(..)));
    }

    pub(crate) fn cancel_send(&mut self, token: Token) {
        if let Some(&socket) = self.owners.get(&Owner::sender(token)) {
            self.end_sending(socket, |_, offset| Some(SendOutcome::Rest(offset)));
        }
    }

    pub(crate) fn send_at_once(&mut self, socket: RawFd, token: Token, output: SendBuffer) {
        let outcome = try_send(socket, &output, 0).unwrap_or(SendOutcome::Rest(0));
        self.is_due |= outcome != SendOutcome::Whole;
        self.completed.push(NetEvent::Sent { token, output, outcome });
    }

    pub(crate) fn send(&mut self, socket: RawFd, token: Token, output: SendBuffer, offset: usize) {
        if let Some(outcome) = try_send(socket, &output, offset) {
            return self.complete(NetEvent::Sent { token, output, outcome });
        }
        let before = self.waiting(socket).sending.replace(Box::new((token, output, offset)));
        assert!(before.is_none(), "a socket has one send at a time");
        self.owners.insert(Owner::sender(token), socket);
        self.register(socket);
    }

    pub(crate) fn reap(&mut self, events: &mut Vec<NetEvent>) {
        self.is_due = false;
        events.append(&mut self.completed);
    }

    pub(crate) fn bytes(&self, received: &Received) -> &[u8] {
        &self.buffers[usize::from(received.id) * self.buffer_bytes..][..received.bytes as usize]
    }

    pub(crate) fn recycle(&mut self, received: Received) {
        self.free.push(received.id);
    }

    /// Whether a completion waits that needs a turn.
    pub(crate) fn has_work(&self) -> bool {
        self.is_due
    }

    /// Completes the operations whose sockets are ready. With a `limit`, sleeps until there is one.
    pub(crate) fn poll(&mut self, limit: Option<WaitLimit>) -> io::Result<()> {
        let limit = limit.filter(|_| !self.is_due);
        if let Some(WaitLimit::Until(time) | WaitLimit::Several(_, time)) = limit {
            // A timer that fires earlier only costs a turn; setting it costs a system call.
            let end = std::time::Instant::now() + time;
            if self.wait_ends.is_none_or(|set| end + time / 8 < set) {
                set_timer(&self.wait_limit, time);
                self.wait_ends = Some(end);
            }
        }
        let mut space = [MaybeUninit::<Event>::uninit(); READY_MAX];
        let timeout = limit.is_none().then(Timespec::default);
        let ready = match epoll::wait(&self.epoll, &mut space, timeout.as_ref()) {
            Ok((ready, _)) => ready,
            Err(Errno::INTR) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        for &Event { flags, data, .. } in &*ready {
            match data.u64() {
                BELL => self.complete(NetEvent::Rung),
                HEARTBEAT => self.complete(NetEvent::Heartbeat),
                WAIT_LIMIT => self.wait_ends = None,
                socket => self.on_ready(socket as RawFd, flags),
            }
        }
        Ok(())
    }

    fn on_ready(&mut self, socket: RawFd, flags: EventFlags) {
        let has_ended = flags.intersects(EventFlags::ERR | EventFlags::HUP);
        if has_ended || flags.contains(EventFlags::OUT) {
            self.end_sending(socket, |output, offset| try_send(socket, output, offset));
        }
        if (has_ended || flags.contains(EventFlags::IN))
            && let Some(mut reading) = self.sockets[socket as usize].reading.take()
        {
            let owner = reading.owner();
            let end = match self.read(socket, &mut reading) {
                Ok(Some(end)) => end,
                Ok(None) | Err(Errno::AGAIN | Errno::INTR) => {
                    self.sockets[socket as usize].reading = Some(reading);
                    return;
                }
                Err(error) => reading.failure(error),
            };
            self.end_operation(socket, owner, end);
        }
    }

    /// Advances an operation on a readable socket. Returns its last completion, if it has ended.
    fn read(&mut self, socket: RawFd, reading: &mut Reading) -> Result<Option<NetEvent>, Errno> {
        match *reading {
            Reading::Accept(listener) => {
                for _ in 0..ACCEPTS_MAX {
                    let socket = rustix::net::accept_with(borrowed(socket), SocketFlags::CLOEXEC)?;
                    self.complete(NetEvent::Accepted { listener, socket });
                }
                Ok(None)
            }
            Reading::Receive(token) => {
                for _ in 0..BUFFERS_MAX {
                    let Some(buffer) = self.fill_buffer(socket, self.buffer_bytes)? else {
                        return Ok(Some(NetEvent::ReceiveEnded { token, outcome: Ok(()) }));
                    };
                    let is_drained = (buffer.bytes as usize) < self.buffer_bytes;
                    self.complete(NetEvent::Received { token, buffer, ended: false });
                    if is_drained {
                        break;
                    }
                }
                Ok(None)
            }
            Reading::ReceiveOnce(token, bytes) => {
                Ok(Some(match self.fill_buffer(socket, self.buffer_bytes.min(bytes as usize))? {
                    Some(buffer) => NetEvent::Received { token, buffer, ended: true },
                    None => NetEvent::ReceiveEnded { token, outcome: Ok(()) },
                }))
            }
            Reading::ReceiveInto(token, mut place, ref mut filled) => {
                // SAFETY: the caller of `recv_into` has lent the memory until the completion.
                let rest = &mut unsafe { place.as_mut() }[*filled..];
                let (bytes, _) = rustix::net::recv(borrowed(socket), rest, RecvFlags::DONTWAIT)?;
                *filled += bytes;
                let has_ended = bytes == 0 || *filled == place.len();
                Ok(has_ended.then_some(NetEvent::ReceivedInto { token, outcome: Ok(*filled) }))
            }
        }
    }

    /// Receives up to `bytes_max` bytes; `None` at the end of the stream. Without a free buffer,
    /// the bytes wait for the next turn.
    fn fill_buffer(&mut self, socket: RawFd, bytes_max: usize) -> Result<Option<Received>, Errno> {
        let &id = self.free.last().ok_or(Errno::AGAIN)?;
        let buffer = &mut self.buffers[usize::from(id) * self.buffer_bytes..][..bytes_max];
        let (bytes, _) = rustix::net::recv(borrowed(socket), buffer, RecvFlags::DONTWAIT)?;
        Ok(self.free.pop_if(|_| bytes > 0).map(|id| Received { id, bytes: bytes as u32 }))
    }

    fn complete(&mut self, event: NetEvent) {
        self.is_due = true;
        self.completed.push(event);
    }

    fn waiting(&mut self, socket: RawFd) -> &mut Waiting {
        let place = socket as usize;
        if self.sockets.len() <= place {
            self.sockets.resize_with(place + 1, Waiting::default);
        }
        &mut self.sockets[place]
    }

    fn begin_reading(&mut self, socket: RawFd, reading: Reading) {
        self.owners.insert(reading.owner(), socket);
        let before = self.waiting(socket).reading.replace(reading);
        assert!(before.is_none(), "a socket has one receive at a time");
        self.register(socket);
    }

    fn cancel_reading(&mut self, owner: Owner, is_meant: impl FnOnce(&mut Reading) -> bool) {
        if let Some(&socket) = self.owners.get(&owner)
            && let Some(reading) = self.sockets[socket as usize].reading.take_if(is_meant)
        {
            self.end_operation(socket, owner, reading.failure(Errno::CANCELED));
        }
    }

    /// Ends the waiting send of a socket, if there is one and `attempt` gives its outcome.
    fn end_sending(
        &mut self,
        socket: RawFd,
        attempt: impl FnOnce(&SendBuffer, usize) -> Option<SendOutcome>,
    ) {
        let sending = &mut self.sockets[socket as usize].sending;
        if let Some(outcome) = sending.as_ref().and_then(|it| attempt(&it.1, it.2)) {
            let (token, output, _) = *sending.take().expect("it was attempted");
            let sent = NetEvent::Sent { token, output, outcome };
            self.end_operation(socket, Owner::sender(token), sent);
        }
    }

    fn end_operation(&mut self, socket: RawFd, owner: Owner, last: NetEvent) {
        self.owners.remove(&owner);
        self.complete(last);
        self.register(socket);
    }

    /// Registers a socket for what its operations wait for. They fail if the kernel refuses.
    fn register(&mut self, socket: RawFd) {
        let waiting = &mut self.sockets[socket as usize];
        let mut flags = EventFlags::empty();
        flags.set(EventFlags::IN, waiting.reading.is_some());
        flags.set(EventFlags::OUT, waiting.sending.is_some());
        let (wanted, data) = (Some(flags).filter(|it| !it.is_empty()), socket as u64);
        let (epoll, fd, data) = (&self.epoll, borrowed(socket), EventData::new_u64(data));
        let outcome = match (mem::replace(&mut waiting.registered, wanted), wanted) {
            (None, None) => Ok(()),
            (None, Some(flags)) => {
                epoll::add(epoll, fd, data, flags).inspect_err(|_| waiting.registered = None)
            }
            (Some(_), Some(flags)) => epoll::modify(epoll, fd, data, flags),
            (Some(_), None) => epoll::delete(epoll, fd),
        };
        if let Err(error) = outcome {
            if let Some(reading) = waiting.reading.take() {
                self.end_operation(socket, reading.owner(), reading.failure(error));
            }
            self.end_sending(socket, |_, _| Some(SendOutcome::Failed(error.raw_os_error())));
        }
    }
}

/// Sends what fits into the socket buffer, from byte `offset` on. `None` if nothing fits.
fn try_send(socket: RawFd, output: &SendBuffer, offset: usize) -> Option<SendOutcome> {
    let flags = SendFlags::NOSIGNAL | SendFlags::DONTWAIT;
    let sent = if output.pinned.is_empty() {
        let rest = &output.buffer[offset..];
        rustix::net::send(borrowed(socket), &rest[..rest.len().min(SEND_BYTES_MAX)], flags)
    } else {
        let pieces = output.window(offset, SEND_BYTES_MAX).take(SEND_PIECES_MAX);
        let pieces: ArrayVec<_, SEND_PIECES_MAX> = pieces.map(io::IoSlice::new).collect();
        rustix::net::sendmsg(borrowed(socket), &pieces, &mut Default::default(), flags)
    };
    let result = match sent {
        Ok(bytes) => bytes as i32,
        Err(Errno::AGAIN) => return None,
        Err(error) => -error.raw_os_error(),
    };
    Some(send_outcome(result, offset, output.len()))
}
