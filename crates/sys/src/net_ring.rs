//! The net ring: a thread's dedicated io_uring for client and peer sockets.
//!
//! glommio only starts the thread, and no byte passes through its sockets: a plain receive,
//! send and poll per request costs twice the CPU of memcached. This ring exploits the server's
//! access pattern: one multishot accept per listener, one multishot receive per connection, receive
//! buffers that the kernel picks from a shared ring, and one send per connection and turn
//! (event-loop iteration). DEFER_TASKRUN keeps all completion work inside the core's own
//! `io_uring_enter`, so a busy core takes no interrupts and a turn costs one system call.
//!
//! Most sends fit into the socket buffer and finish before that call sleeps. They use MSG_DONTWAIT
//! with CQE_SKIP_SUCCESS, so they neither end the sleep they were submitted with nor need another
//! turn. A send has succeeded once it is certain that no completion will arrive; see
//! `Queue::all_reported`.
//!
//! A completion applies to the operation that its user data identifies, including the generation. A
//! completion that matches no operation in flight is ignored and counted. If the completion queue
//! overflows, the kernel keeps the completions and sets a flag; they are reaped before more is
//! submitted, to avoid a deadlock.
//!
//! The ring owns every byte the kernel may touch: a send takes its buffer and returns it with the
//! completion, so no caller can free or change memory in flight. Therefore this file may use
//! `unsafe` and its callers need not.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use io_uring::types::{CancelBuilder, Fd, Timespec};
use io_uring::{IoUring, cqueue, opcode, squeue};

mod buffers;
mod event;
pub(crate) mod in_flight;
mod queue;
mod user_data;

use buffers::BufferRing;
pub use event::{NetEvent, Received};
use in_flight::{Continuation, InFlight, Key, Message, Sends};
use queue::Queue;
pub use queue::WaitLimit;
use ringlane_io::loans::{self, Access};
pub use ringlane_io::{Pinned, SEND_BYTES_MAX, SLOTS_MAX, SendBuffer, SendOutcome, Token};
use user_data::{Kind, UserData};

/// Group number of the provided buffers; a ring has one group.
const BUFFER_GROUP: u16 = 0;

/// Maximum pieces of one send; the rest goes with the next.
pub(crate) const SEND_PIECES_MAX: usize = 64;

/// The pieces of `output` in order, from byte `offset` on, up to the limits of one send.
fn pieces(output: &SendBuffer, offset: usize) -> Vec<libc::iovec> {
    let piece =
        |it: &[u8]| libc::iovec { iov_base: it.as_ptr().cast_mut().cast(), iov_len: it.len() };
    let mut pieces = Vec::with_capacity(2 * output.pinned.parts().len() + 1);
    pieces.extend(output.window(offset, SEND_BYTES_MAX).take(SEND_PIECES_MAX).map(piece));
    pieces
}

/// Sizes of a [`NetRing`].
#[derive(Clone, Copy, Debug)]
pub struct NetRingConfig {
    /// Submission queue entries; a full queue is submitted early.
    pub entries: u32,
    /// Receive buffers, a power of two up to 32,768.
    pub buffer_count: u16,
    /// Size of each receive buffer in bytes.
    pub buffer_bytes: u32,
}

/// The ring.
pub struct NetRing {
    /// The submission and completion queues.
    pub queue: Queue,
    buffers: BufferRing,
    sends: Sends,
    /// The accept of each listener.
    accepts: Vec<Continuation>,
    bell: Continuation,
    heartbeats: Continuation,
    /// Receives into items in flight.
    fills: u32,
    /// Operations without their final completion: the kernel holds their sockets and memory.
    armed: u32,
    wakeup: OwnedFd,
    /// Buffer for reads of the eventfd's counter.
    eventfd_value: Box<u64>,
    heartbeat: Box<Timespec>,
    /// Sends that complete only if they fail, since the last [`NetRing::reap`] that resolved all.
    sent_at_once: Vec<Key>,
    /// Completions that named no operation in flight.
    stale: u64,
}

impl NetRing {
    /// A ring that is also woken by incrementing `wakeup`, an eventfd.
    ///
    /// # Errors
    /// If the kernel refuses the ring, the buffers or the eventfd.
    pub fn new(config: NetRingConfig, wakeup: OwnedFd) -> io::Result<Self> {
        let ring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_submit_all()
            .setup_cqsize(config.entries * 4)
            .build(config.entries)?;
        let buffers = BufferRing::new(&ring, config.buffer_count, config.buffer_bytes)?;
        let sends = Sends::of(ring.as_raw_fd());
        let mut net_ring = Self {
            queue: Queue::new(ring),
            buffers,
            sends,
            accepts: Vec::new(),
            bell: Continuation::default(),
            heartbeats: Continuation::default(),
            fills: 0,
            armed: 0,
            wakeup,
            eventfd_value: Box::new(0),
            heartbeat: Box::new(Timespec::new()),
            sent_at_once: Vec::with_capacity(64),
            stale: 0,
        };
        net_ring.arm_eventfd();
        Ok(net_ring)
    }

    /// The descriptor that other rings send messages to.
    pub fn fd(&self) -> RawFd {
        self.queue.fd()
    }

    /// Wakes another core's net ring, with descriptor `ring`, at the next submission.
    ///
    /// Rings are closed only when the process ends. If the descriptor is invalid by then, or not a
    /// ring, the kernel returns an error and nothing else happens; the target core has a heartbeat
    /// anyway.
    pub fn wake(&mut self, ring: RawFd) {
        let woken = UserData::new(Kind::Woken, 0, 0).encode();
        let entry = opcode::MsgRingData::new(Fd(ring), 0, woken, None)
            .build()
            .flags(squeue::Flags::SKIP_SUCCESS)
            .user_data(UserData::new(Kind::Wake, 0, 0).encode());
        // SAFETY: the entry points to no memory.
        unsafe { self.push(&entry) }
        // A delivered message completes on the target ring, not on this one.
        self.armed -= 1;
    }

    fn arm_eventfd(&mut self) {
        let name = UserData::new(Kind::Bell, 0, self.bell.arm());
        let entry = opcode::Read::new(
            Fd(self.wakeup.as_raw_fd()),
            (&raw mut *self.eventfd_value).cast(),
            8,
        )
        .build()
        .user_data(name.encode());
        // SAFETY: the counter is boxed, used only here and by one read at a time, as `Continuation`
        // asserts; `drop` reaps its completion before it is freed.
        unsafe { self.push(&entry) }
    }

    /// Completions so far that named no operation in flight, or one of a closed connection. There
    /// are none unless the kernel or this program has a bug.
    pub fn stale_completions(&self) -> u64 {
        self.stale
    }

    /// Counts a completion that names no existing operation.
    #[cold]
    pub fn record_stale(&mut self) {
        self.stale += 1;
        // Log only at powers of two, to limit the number of lines.
        if self.stale.is_power_of_two() {
            log::error!(kind = "fault"; "{} io_uring completions matched no operation in flight", self.stale);
        }
    }

    /// The former name of [`Self::record_stale`].
    #[deprecated = "use `record_stale`"]
    pub fn note_stale(&mut self) {
        self.record_stale();
    }

    /// Accepts connections of `listener` until cancelled; each becomes an event. `number`
    /// identifies the listener.
    ///
    /// # Panics
    /// If it is already accepting.
    pub fn accept(&mut self, listener: RawFd, number: u32) {
        if self.accepts.len() <= number as usize {
            self.accepts.resize(number as usize + 1, Continuation::default());
        }
        let generation = self.accepts[number as usize].arm();
        let entry = opcode::AcceptMulti::new(Fd(listener))
            .flags(libc::SOCK_CLOEXEC)
            .build()
            .user_data(UserData::new(Kind::Accept, number, generation).encode());
        // SAFETY: the entry points to no memory.
        unsafe { self.push(&entry) }
    }

    /// Receives from `socket` until the stream ends, an error, or buffers run out.
    pub fn receive(&mut self, socket: RawFd, token: Token) {
        let name = UserData::new(Kind::Receive, token.index, token.generation);
        let entry =
            opcode::RecvMulti::new(Fd(socket), BUFFER_GROUP).build().user_data(name.encode());
        // SAFETY: the entry points to no memory; the kernel takes buffers from the registered
        // ring, which lives as long as `self`.
        unsafe { self.push(&entry) }
    }

    /// Receives at most `bytes` bytes from `socket` into one provided buffer.
    pub fn receive_once(&mut self, socket: RawFd, token: Token, bytes: u32) {
        let entry = opcode::Recv::new(Fd(socket), std::ptr::null_mut(), bytes)
            .buf_group(BUFFER_GROUP)
            .build()
            .flags(squeue::Flags::BUFFER_SELECT)
            .user_data(UserData::new(Kind::Receive, token.index, token.generation).encode());
        // SAFETY: as for `receive`.
        unsafe { self.push(&entry) }
    }

    /// Receives from `socket` until `place` is full, the stream ends or an error occurs.
    ///
    /// # Safety
    /// `place` must not be read, written or freed until [`NetEvent::ReceivedInto`] arrives.
    pub unsafe fn recv_into(&mut self, socket: RawFd, token: Token, place: &mut [u8]) {
        let entry = opcode::Recv::new(Fd(socket), place.as_mut_ptr(), place.len() as u32)
            .flags(libc::MSG_WAITALL)
            .build()
            .user_data(UserData::new(Kind::ReceiveInto, token.index, token.generation).encode());
        loans::lend(self.fd(), entry.get_user_data(), place.as_ptr(), place.len(), Access::Sole);
        self.fills += 1;
        // SAFETY: the caller guarantees the destination.
        unsafe { self.push(&entry) }
    }

    /// Stops the receive of `token`; its end arrives as an event.
    pub fn cancel_receive(&mut self, token: Token) {
        self.cancel(UserData::new(Kind::Receive, token.index, token.generation));
    }

    /// Like [`NetRing::cancel_receive`], for [`NetRing::recv_into`].
    pub fn cancel_recv_into(&mut self, token: Token) {
        self.cancel(UserData::new(Kind::ReceiveInto, token.index, token.generation));
    }

    /// Stops the send of `token`, if it waits for its socket; its event reports the progress.
    pub fn cancel_send(&mut self, token: Token) {
        if let Some(Key { index, generation }) = self.sends.key_of(token) {
            self.cancel(UserData::new(Kind::Send, index, generation));
        }
    }

    /// Stops the accept of the listener with this number; its end arrives as an event.
    pub fn cancel_accept(&mut self, number: u32) {
        if let Some(accept) = self.accepts.get(number as usize) {
            self.cancel(UserData::new(Kind::Accept, number, accept.generation()));
        }
    }

    /// Cancels an operation, unless it has ended.
    fn cancel(&mut self, name: UserData) {
        let entry = opcode::AsyncCancel::new(name.encode())
            .build()
            .user_data(UserData { kind: Kind::Cancel, ..name }.encode());
        // SAFETY: the entry points to no memory.
        unsafe { self.push(&entry) }
    }

    /// Sends as much of `output`, which must have no pinned values, as fits into the socket buffer.
    /// The buffer is returned with [`NetEvent::Sent`], but that event ends a sleep only if the send
    /// fails.
    pub fn send_at_once(&mut self, socket: RawFd, token: Token, output: SendBuffer) {
        // With `MSG_WAITALL` a partial send counts as a failure, so it posts a completion.
        const FLAGS: i32 = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT | libc::MSG_WAITALL;
        debug_assert!(output.pinned.is_empty());
        let (start, bytes) = (output.buffer.as_ptr(), output.buffer.len() as u32);
        let key = self.sends.insert(InFlight { token, output, offset: 0, message: None });
        let entry = opcode::Send::new(Fd(socket), start, bytes)
            .flags(FLAGS)
            .build()
            .flags(squeue::Flags::SKIP_SUCCESS)
            .user_data(UserData::new(Kind::SendAtOnce, key.index, key.generation).encode());
        // SAFETY: the buffer's heap block stays in `sends`, untouched, until its completion is
        // reaped or `all_reported` establishes that none will come.
        unsafe { self.push(&entry) }
        self.armed -= 1;
        self.sent_at_once.push(key);
    }

    /// Sends `output` from byte `offset` on, at most [`SEND_BYTES_MAX`]. It comes back with
    /// [`NetEvent::Sent`], which reports the progress.
    pub fn send(&mut self, socket: RawFd, token: Token, output: SendBuffer, offset: usize) {
        const FLAGS: i32 = libc::MSG_NOSIGNAL | libc::MSG_WAITALL;
        let (entry, message) = if output.pinned.is_empty() {
            let rest = &output.buffer[offset..];
            let rest = &rest[..rest.len().min(SEND_BYTES_MAX)];
            let send = opcode::Send::new(Fd(socket), rest.as_ptr(), rest.len() as u32);
            (send.flags(FLAGS).build(), None)
        } else {
            let mut pieces = pieces(&output, offset);
            // SAFETY: all-zero bytes are a valid message header.
            let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
            header.msg_iov = pieces.as_mut_ptr();
            header.msg_iovlen = pieces.len() as _;
            let message = Box::new(Message { header, pieces });
            let send = opcode::SendMsg::new(Fd(socket), &message.header);
            (send.flags(FLAGS as u32).build(), Some(message))
        };
        let key = self.sends.insert(InFlight { token, output, offset, message });
        let name = UserData::new(Kind::Send, key.index, key.generation);
        let entry = entry.user_data(name.encode());
        // SAFETY: everything the entry points to, the buffer's heap block, the boxed header and the
        // heap block of its pieces, stays in `sends`, untouched, until its own completion is
        // reaped; pinned values stay by their tokens. `drop` reaps all completions
        // first.
        unsafe { self.push(&entry) }
    }

    /// Schedules one [`NetEvent::Heartbeat`] after `millis` milliseconds.
    ///
    /// # Panics
    /// If one is already scheduled.
    pub fn heartbeat(&mut self, millis: u32) {
        *self.heartbeat =
            Timespec::new().sec(u64::from(millis / 1000)).nsec(millis % 1000 * 1_000_000);
        let name = UserData::new(Kind::Heartbeat, 0, self.heartbeats.arm());
        let entry = opcode::Timeout::new(&*self.heartbeat).build().user_data(name.encode());
        // SAFETY: the timespec is boxed and lives as long as `self`; the kernel copies it at
        // submission.
        unsafe { self.push(&entry) }
    }

    /// Queues an entry, submitting first if the queue is full.
    ///
    /// # Safety
    /// Everything the entry points to must live until its completion.
    unsafe fn push(&mut self, entry: &squeue::Entry) {
        self.armed += 1;
        // SAFETY: the caller guarantees the entry.
        unsafe { self.queue.push(entry) }
    }

    /// Appends completed operations to `events`.
    pub fn reap(&mut self, events: &mut Vec<NetEvent>) {
        const AT_ONCE: u64 = Kind::SendAtOnce as u64;
        let kind = |completion: &cqueue::Entry| completion.user_data() >> 56;
        // Check `all_reported` first, so that it covers the completions reaped afterwards.
        let any_at_once = !self.sent_at_once.is_empty();
        let all_reported = any_at_once && self.queue.all_reported();
        let completions = self.queue.take_completions();
        if any_at_once {
            let failed = completions.iter().filter(|completion| kind(completion) == AT_ONCE);
            failed.for_each(|completion| self.event(completion, events));
        }
        if all_reported {
            self.end_sent_at_once(events);
        }
        for completion in &completions {
            if !any_at_once || kind(completion) != AT_ONCE {
                self.event(completion, events);
            }
        }
        self.queue.reuse(completions);
    }

    /// Ends the non-blocking sends without a completion, which have succeeded.
    fn end_sent_at_once(&mut self, events: &mut Vec<NetEvent>) {
        for key in self.sent_at_once.drain(..) {
            // Failed sends are already removed, and the new users of their slots have other keys.
            if let Some(InFlight { token, output, .. }) = self.sends.remove(key) {
                events.push(NetEvent::Sent { token, output, outcome: SendOutcome::Whole });
            }
        }
    }

    fn event(&mut self, completion: &cqueue::Entry, events: &mut Vec<NetEvent>) {
        let (result, flags) = (completion.result(), completion.flags());
        let Some(name) = UserData::decode(completion.user_data()) else {
            return self.record_stale();
        };
        let more = cqueue::more(flags);
        let UserData { kind, index, generation } = name;
        let token = Token { index, generation };
        let own = match kind {
            Kind::Receive => {
                self.received(token, result, flags, events);
                true
            }
            Kind::Send | Kind::SendAtOnce => self.sent(Key { index, generation }, result, events),
            Kind::Accept => {
                let own = self.accepts.get_mut(index as usize);
                let own = own.is_some_and(|accept| accept.completes(generation, more));
                accepted(index, result, own, more, events);
                own
            }
            Kind::ReceiveInto => {
                let own = self.fills > 0;
                loans::end(self.fd(), name.encode());
                self.fills -= u32::from(own);
                let outcome = if result >= 0 { Ok(result as usize) } else { Err(-result) };
                events.extend(own.then_some(NetEvent::ReceivedInto { token, outcome }));
                own
            }
            Kind::Heartbeat => {
                let own = self.heartbeats.completes(generation, more);
                events.extend(own.then_some(NetEvent::Heartbeat));
                own
            }
            Kind::Bell => {
                let own = self.bell.completes(generation, more);
                events.push(NetEvent::Rung);
                if own && result >= 0 {
                    self.arm_eventfd();
                }
                own
            }
            Kind::Woken => {
                events.push(NetEvent::Woken);
                true
            }
            Kind::Cancel | Kind::Wake => true,
        };
        if !own {
            return self.record_stale();
        }
        // Messages between rings and non-blocking sends do not count as armed.
        let armed = !matches!(kind, Kind::Wake | Kind::Woken | Kind::SendAtOnce);
        self.armed = self.armed.saturating_sub(u32::from(armed && !more));
    }

    fn received(&mut self, token: Token, result: i32, flags: u32, events: &mut Vec<NetEvent>) {
        let more = cqueue::more(flags);
        if let Some(id) = cqueue::buffer_select(flags) {
            let buffer = Received { id, bytes: result.max(0) as u32 };
            self.buffers.filled(id);
            if result > 0 {
                events.push(NetEvent::Received { token, buffer, ended: !more });
                return;
            }
            self.recycle(buffer);
        }
        if !more {
            let outcome = if result >= 0 { Ok(()) } else { Err(-result) };
            events.push(NetEvent::ReceiveEnded { token, outcome });
        }
    }

    /// Ends a send; false if it has ended before.
    fn sent(&mut self, key: Key, result: i32, events: &mut Vec<NetEvent>) -> bool {
        let Some(InFlight { token, output, offset, .. }) = self.sends.remove(key) else {
            return false;
        };
        let outcome = in_flight::send_outcome(result, offset, output.len());
        events.push(NetEvent::Sent { token, output, outcome });
        true
    }

    /// The received bytes.
    pub fn bytes(&self, received: &Received) -> &[u8] {
        self.buffers.bytes(received)
    }

    /// Returns a buffer to the kernel, which sees it at the next submission at the latest.
    pub fn recycle(&mut self, received: Received) {
        self.buffers.recycle(received.id);
    }
}

/// Handles an accept completion; closes the socket if the completion is unexpected.
fn accepted(listener: u32, result: i32, expected: bool, more: bool, events: &mut Vec<NetEvent>) {
    // SAFETY: the kernel just created this descriptor for us; no one else knows it.
    let socket = (result >= 0).then(|| unsafe { OwnedFd::from_raw_fd(result) });
    if !expected {
        return;
    }
    events.extend(socket.map(|socket| NetEvent::Accepted { listener, socket }));
    if !more {
        let error = (result < 0).then(|| io::Error::from_raw_os_error(-result));
        events.push(NetEvent::AcceptEnded { listener, error });
    }
}

/// How often everything is cancelled when a ring is dropped, and how long each attempt waits for
/// the final completions.
const CANCEL_ROUNDS_MAX: u32 = 200;
const CANCEL_ROUND: Duration = Duration::from_millis(5);

impl Drop for NetRing {
    fn drop(&mut self) {
        // The kernel may still be sending from buffers in flight, and it holds the listeners, whose
        // addresses a successor may need at once. Cancel everything and reap until nothing is left,
        // so that no memory is freed while in use. Reaping may rearm operations, as for the
        // eventfd, hence a cancellation in every round.
        let mut events = Vec::new();
        for _ in 0..CANCEL_ROUNDS_MAX {
            let _ = self.queue.submitter().submit();
            let _ = self.queue.submitter().register_sync_cancel(None, CancelBuilder::any());
            self.reap(&mut events);
            events.clear();
            if self.armed == 0 {
                break;
            }
            let _ = self.queue.wait(WaitLimit::Until(CANCEL_ROUND));
        }
        loans::end_all(self.fd());
        let pinned = self.sends.iter().any(|send| !send.output.pinned.is_empty());
        if self.fills > 0 || pinned {
            // The ring must not outlive the items that its caller frees next.
            log::error!(kind = "fault"; "the kernel has not released in-flight buffers; exiting");
            std::process::abort();
        }
        let _ = self.queue.submitter().unregister_buf_ring(BUFFER_GROUP);
        if self.armed > 0 {
            // Leak everything that the kernel may still touch.
            std::mem::forget(std::mem::replace(&mut self.sends, Sends::of(-1)));
            std::mem::forget(std::mem::take(&mut self.eventfd_value));
            return;
        }
        fence(Ordering::SeqCst);
        // SAFETY: the buffer ring is unregistered and all receives are cancelled.
        unsafe { self.buffers.free() }
    }
}

#[cfg(test)]
mod tests;
