//! An in-memory replacement for io_uring in simulations: executes one thread's socket operations
//! ([`IoRequest`]s) on a simulated network ([`MemoryNet`]).

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use ringlane_io::{IoEvent, IoRequest, ReceiveEnd, SEND_BYTES_MAX, SendBuffer, SendOutcome, Token};

use crate::network::{End, MemoryNet, ReceiveId};

/// The error number of a send on a broken connection.
const EPIPE: i32 = 32;

/// The operations that one thread has in flight.
#[derive(Debug)]
pub struct MemoryBackEnd {
    net: MemoryNet,
    buffer_bytes: usize,
    /// By their serials.
    receives: BTreeMap<u64, Receive>,
    last_receive: ReceiveId,
    has_cancelled: bool,
    sends: Vec<Send>,
    timer: Option<Duration>,
}

#[derive(Debug)]
struct Receive {
    end: usize,
    token: Token,
    mode: Mode,
    is_cancelled: bool,
}

#[derive(Debug)]
enum Mode {
    Repeated,
    Once(usize),
    Into(Range<usize>),
}

#[derive(Debug)]
struct Send {
    end: usize,
    token: Token,
    output: SendBuffer,
    from: usize,
    is_cancelled: bool,
}

/// An [`IoEvent`] that owns its received bytes.
#[derive(Debug)]
pub struct Completion(IoEvent<'static>, Vec<u8>);

impl Completion {
    /// Passes the event to `handle`.
    pub fn deliver(self, handle: impl FnOnce(IoEvent<'_>)) {
        match self {
            Self(IoEvent::Received { token, is_last, .. }, bytes) => {
                handle(IoEvent::Received { token, bytes: &bytes, is_last });
            }
            Self(event, _) => handle(event),
        }
    }
}

impl MemoryBackEnd {
    /// A back end whose receive buffers hold `buffer_bytes` each.
    pub fn new(net: MemoryNet, buffer_bytes: usize) -> Self {
        let last_receive = ReceiveId { back_end: net.sockets().signalled.len(), serial: 0 };
        net.sockets().signalled.push(BTreeMap::new());
        let (receives, has_cancelled, sends, timer) = Default::default();
        Self { net, buffer_bytes, receives, last_receive, has_cancelled, sends, timer }
    }

    /// Starts an operation.
    ///
    /// # Panics
    /// If the socket is closed, or has such an operation in flight.
    pub fn submit(&mut self, request: IoRequest) {
        let (socket, token, mode) = match request {
            IoRequest::Receive(socket, token) => (socket, token, Mode::Repeated),
            IoRequest::ReceiveOnce(socket, token, bytes) => {
                (socket, token, Mode::Once(bytes as usize))
            }
            IoRequest::ReceiveInto(socket, token, range) => (socket, token, Mode::Into(range)),
            IoRequest::CancelReceive(token) => return self.cancel_receive(token, false),
            IoRequest::CancelReceiveInto(token) => return self.cancel_receive(token, true),
            IoRequest::CancelSend(token) => {
                let sends = self.sends.iter_mut().filter(|it| it.token == token);
                return sends.for_each(|send| send.is_cancelled = true);
            }
            IoRequest::Send(socket, token, output, from) => {
                return self.send(socket, token, output, from);
            }
            IoRequest::SendAtOnce(socket, token, output) => {
                return self.send(socket, token, output, 0);
            }
            IoRequest::Timer(millis) => {
                let at = self.net.now() + Duration::from_millis(millis.into());
                return assert!(self.timer.replace(at).is_none(), "one timer at a time");
            }
            IoRequest::Wake(_) | IoRequest::TrimHeap => return,
        };
        let mut sockets = self.net.sockets();
        let end = sockets.number(socket);
        self.last_receive.serial += 1;
        assert!(sockets.end(end).receive.replace(self.last_receive).is_none(), "one at a time");
        sockets.signal(end);
        let receive = Receive { end, token, mode, is_cancelled: false };
        self.receives.insert(self.last_receive.serial, receive);
    }

    fn cancel_receive(&mut self, token: Token, is_into: bool) {
        for receive in self.receives.values_mut().filter(|it| it.token == token) {
            receive.is_cancelled |= matches!(receive.mode, Mode::Into(_)) == is_into;
            self.has_cancelled |= receive.is_cancelled;
            self.net.sockets().signal(receive.end);
        }
    }

    fn send(&mut self, socket: std::os::fd::RawFd, token: Token, output: SendBuffer, from: usize) {
        let end = self.net.sockets().number(socket);
        assert!(self.sends.iter().all(|it| it.end != end), "one send at a time");
        self.sends.push(Send { end, token, output, from, is_cancelled: false });
    }

    /// When [`Self::reap`] will next return a completion, unless a peer acts before.
    pub fn ready_at(&self) -> Option<Duration> {
        let sockets = self.net.sockets();
        if self.has_cancelled
            || self
                .sends
                .iter()
                .any(|send| send.is_cancelled || sockets.send_capacity(send.end) != Some(0))
        {
            return Some(Duration::ZERO);
        }
        let ends = sockets.signalled[self.last_receive.back_end].values();
        ends.filter_map(|end| sockets.readable_at(*end)).chain(self.timer).min()
    }

    /// Carries out the operations that can proceed now. `fill` writes bytes at an offset of the
    /// shard of a token's core.
    pub fn reap(&mut self, mut fill: impl FnMut(Token, usize, &[u8])) -> Vec<Completion> {
        let (now, mut sockets, mut completions) = (self.net.now(), self.net.sockets(), Vec::new());
        for send in std::mem::take(&mut self.sends) {
            let outcome = match sockets.send_capacity(send.end) {
                None => SendOutcome::Failed(EPIPE),
                Some(0) if send.is_cancelled => SendOutcome::Rest(send.from),
                Some(0) => {
                    self.sends.push(send);
                    continue;
                }
                Some(capacity) => {
                    let window = send.output.window(send.from, capacity.min(SEND_BYTES_MAX));
                    let bytes = Vec::from_iter(window).concat();
                    let until = send.from + bytes.len();
                    sockets.send(send.end, bytes, now);
                    if until == send.output.len() {
                        SendOutcome::Whole
                    } else {
                        SendOutcome::Rest(until)
                    }
                }
            };
            let Send { token, output, .. } = send;
            completions.push(Completion(IoEvent::Sent { token, output, outcome }, Vec::new()));
        }
        let mut signalled = std::mem::take(&mut sockets.signalled[self.last_receive.back_end]);
        signalled.retain(|serial, end| {
            let (receive, end) = (&self.receives[serial], sockets.end(*end));
            if let Some(completion) = receive.complete(end, self.buffer_bytes, &mut fill, now) {
                if !matches!(completion.0, IoEvent::Received { is_last: false, .. }) {
                    self.receives.remove(serial);
                    end.receive = None;
                }
                completions.push(completion);
            }
            end.receive.is_some() && end.readable_at().is_some()
        });
        (sockets.signalled[self.last_receive.back_end], self.has_cancelled) = (signalled, false);
        if self.timer.take_if(|at| *at <= now).is_some() {
            completions.push(Completion(IoEvent::Timer, Vec::new()));
        }
        completions
    }
}

impl Receive {
    fn complete(
        &self,
        end: &mut End,
        buffer_bytes: usize,
        fill: &mut impl FnMut(Token, usize, &[u8]),
        now: Duration,
    ) -> Option<Completion> {
        let token = self.token;
        let ended = if end.is_reset() { ReceiveEnd::Failed } else { ReceiveEnd::EndOfStream };
        let taken = match &self.mode {
            _ if self.is_cancelled => Err(ReceiveEnd::Cancelled),
            Mode::Repeated => end.take(buffer_bytes, now).ok_or(ended),
            Mode::Once(bytes) => end.take(buffer_bytes.min(*bytes), now).ok_or(ended),
            Mode::Into(range) => end.take(range.len(), now).ok_or(ended),
        };
        let event = match (taken, &self.mode) {
            (Ok(bytes), _) if bytes.is_empty() => return None,
            (Ok(bytes), Mode::Into(range)) => {
                fill(token, range.start, &bytes);
                IoEvent::ReceivedInto { token, outcome: Ok(bytes.len()) }
            }
            (Err(end), Mode::Into(_)) => IoEvent::ReceivedInto { token, outcome: Err(end) },
            (Ok(bytes), mode) => {
                let is_last = matches!(mode, Mode::Once(_));
                return Some(Completion(IoEvent::Received { token, bytes: &[], is_last }, bytes));
            }
            (Err(end), _) => IoEvent::ReceiveEnded { token, end },
        };
        Some(Completion(event, Vec::new()))
    }
}
