//! An in-memory replacement for io_uring in simulations: executes one thread's socket operations
//! ([`IoRequest`]s) on a simulated network ([`MemoryNet`]).

use std::ops::Range;
use std::time::Duration;

use ringlane_io::{IoEvent, IoRequest, ReceiveEnd, SEND_BYTES_MAX, SendBuffer, SendOutcome, Token};

use crate::network::{End, MemoryNet};

/// The error number of a send on a broken connection.
const EPIPE: i32 = 32;

/// The operations that one thread has in flight.
#[derive(Debug)]
pub struct MemoryBackEnd {
    net: MemoryNet,
    buffer_bytes: usize,
    receives: Vec<Receive>,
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
        Self { net, buffer_bytes, receives: Vec::new(), sends: Vec::new(), timer: None }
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
        let end = self.net.sockets().number(socket);
        assert!(self.receives.iter().all(|it| it.end != end), "one receive at a time");
        self.receives.push(Receive { end, token, mode, is_cancelled: false });
    }

    fn cancel_receive(&mut self, token: Token, is_into: bool) {
        for receive in self.receives.iter_mut().filter(|it| it.token == token) {
            receive.is_cancelled |= matches!(receive.mode, Mode::Into(_)) == is_into;
        }
    }

    fn send(&mut self, socket: std::os::fd::RawFd, token: Token, output: SendBuffer, from: usize) {
        let end = self.net.sockets().number(socket);
        assert!(self.sends.iter().all(|it| it.end != end), "one send at a time");
        self.sends.push(Send { end, token, output, from, is_cancelled: false });
    }

    /// When [`Self::reap`] will next return a completion, unless a peer acts before.
    pub fn ready_at(&self) -> Option<Duration> {
        let mut sockets = self.net.sockets();
        if self
            .sends
            .iter()
            .any(|send| send.is_cancelled || sockets.send_capacity(send.end) != Some(0))
        {
            return Some(Duration::ZERO);
        }
        let ready_at = |receive: &Receive| match receive.is_cancelled {
            true => Some(Duration::ZERO),
            false => sockets.end(receive.end).readable_at(),
        };
        self.receives.iter().filter_map(ready_at).chain(self.timer).min()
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
        self.receives.retain(|receive| {
            let completion =
                receive.complete(sockets.end(receive.end), self.buffer_bytes, &mut fill, now);
            let Some(completion) = completion else { return true };
            let stays = matches!(completion.0, IoEvent::Received { is_last: false, .. });
            completions.push(completion);
            stays
        });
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
