//! The protocol state of one load connection, without its socket.
//!
//! Requests are appended to an output buffer and tracked until their replies arrive, in order.
//! Received bytes are parsed in place; only an incomplete reply at the end of a receive is copied.

use std::collections::VecDeque;

use crate::tls::Tunnel;
use crate::wire::{Asked, Decoded, Protocol, ReplyDecoder, ReplyOutcome, Trouble, WireRequest};
use crate::workload::mix::WorkloadCommand;
use crate::workload::{Wanted, Workload};
use ringlane_client::login::Login;

/// A request that is waiting for its reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRequest {
    /// When it was due, in nanoseconds since the start.
    pub due_ns: u64,
    /// When it was passed to the kernel.
    pub sent_ns: u64,
    /// The key; the first one of a multiget.
    pub wanted: Wanted,
    /// The command.
    pub command: WorkloadCommand,
}

/// The protocol state of one connection.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    protocol: Protocol,
    pending: VecDeque<PendingRequest>,
    /// The keys of pending multigets: `keys_each` for every place in the pipeline.
    multiget_keys: Vec<Wanted>,
    keys_each: usize,
    pipeline: usize,
    /// Running counts of requests pushed and of replies received, which determine each request's
    /// slot in `multiget_keys`.
    pushed: u64,
    replied: u64,
    /// The reply to the login is still outstanding.
    logs_in: bool,
    decoder: ReplyDecoder,
    /// Received bytes of an incomplete reply.
    carry: Vec<u8>,
    /// Requests to send.
    output: Vec<u8>,
    /// Its TLS session.
    pub tunnel: Option<Box<Tunnel>>,
}

impl ClientConnection {
    /// A connection with at most `pipeline` requests waiting.
    pub(crate) fn new(protocol: Protocol, workload: &Workload, pipeline: usize) -> Self {
        let multigets = workload.mix.find(WorkloadCommand::has_many_keys).is_some();
        let keys_each = if multigets { workload.multiget_keys } else { 0 };
        Self {
            protocol,
            pending: VecDeque::with_capacity(pipeline),
            multiget_keys: vec![Wanted::default(); keys_each * pipeline],
            keys_each,
            pipeline,
            pushed: 0,
            replied: 0,
            logs_in: false,
            decoder: ReplyDecoder::default(),
            carry: Vec::new(),
            output: Vec::new(),
            tunnel: None,
        }
    }

    /// Whether another request may be pushed.
    #[inline]
    pub(crate) fn has_capacity(&self) -> bool {
        self.pending.len() < self.pipeline
    }

    /// Number of requests that await a reply.
    pub(crate) fn waiting(&self) -> usize {
        self.pending.len()
    }

    /// Requests pushed since the connection was opened.
    pub(crate) fn pushed(&self) -> u64 {
        self.pushed
    }

    /// Writes a request to the output. The pipeline must have capacity for it.
    #[inline]
    pub(crate) fn push(
        &mut self,
        workload: &Workload,
        request: &WireRequest<'_>,
        due_ns: u64,
        now_ns: u64,
    ) {
        debug_assert!(self.has_capacity());
        if request.command.has_many_keys() {
            let place = (self.pushed % self.pipeline as u64) as usize * self.keys_each;
            self.multiget_keys[place..place + self.keys_each].copy_from_slice(request.keys);
        }
        crate::wire::encode(self.protocol, workload, request, &mut self.output);
        let (wanted, command) = (request.keys[0], request.command);
        self.pending.push_back(PendingRequest { due_ns, sent_ns: now_ns, wanted, command });
        self.pushed += 1;
    }

    /// Logs in and chooses the protocol's version, as far as necessary, before the first request.
    pub(crate) fn log_in(&mut self, login: Option<&Login>) {
        self.logs_in = crate::wire::login::encode(self.protocol, login, &mut self.output);
    }

    /// Whether there is something to be sent.
    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        !self.output.is_empty() || self.tunnel.as_ref().is_some_and(|tunnel| tunnel.has_output())
    }

    /// The bytes to be sent now, if any, in exchange for the `spare` buffer.
    #[inline]
    pub(crate) fn take_output(&mut self, spare: &mut Vec<u8>) -> Option<Vec<u8>> {
        if let Some(tunnel) = &mut self.tunnel {
            tunnel.seal(&mut self.output);
        }
        (!self.output.is_empty())
            .then(|| std::mem::replace(&mut self.output, std::mem::take(spare)))
    }

    /// Parses received bytes and passes every complete reply, with the keys of its request, to
    /// `replied`.
    #[inline]
    pub(crate) fn receive(
        &mut self,
        workload: &Workload,
        bytes: &[u8],
        replied: impl FnMut(&PendingRequest, &[Wanted], ReplyOutcome),
    ) -> Result<(), Trouble> {
        let mut tunnel = self.tunnel.take();
        let opened = tunnel.as_mut().map_or(Ok(bytes), |tunnel| tunnel.open(bytes));
        let expected = "TLS with a trusted certificate";
        let bytes =
            opened.map_err(|error| Trouble::Unspoken { expected, received: error.to_string() })?;
        let outcome = self.parse(workload, bytes, replied);
        self.tunnel = tunnel;
        outcome
    }

    #[inline]
    fn parse(
        &mut self,
        workload: &Workload,
        bytes: &[u8],
        mut replied: impl FnMut(&PendingRequest, &[Wanted], ReplyOutcome),
    ) -> Result<(), Trouble> {
        if self.carry.is_empty() {
            let consumed = self.read(workload, bytes, &mut replied)?;
            self.carry.extend_from_slice(&bytes[consumed..]);
            return Ok(());
        }
        let mut carry = std::mem::take(&mut self.carry);
        carry.extend_from_slice(bytes);
        let consumed = self.read(workload, &carry, &mut replied)?;
        carry.drain(..consumed);
        self.carry = carry;
        Ok(())
    }

    #[inline]
    fn read(
        &mut self,
        workload: &Workload,
        input: &[u8],
        replied: &mut impl FnMut(&PendingRequest, &[Wanted], ReplyOutcome),
    ) -> Result<usize, Trouble> {
        let mut at = 0;
        if self.logs_in {
            let Some(length) = crate::wire::login::decode(self.protocol, input)? else {
                return Ok(0);
            };
            (at, self.logs_in) = (length, false);
        }
        while at < input.len() {
            let Some(pending) = self.pending.front() else {
                return Err(Trouble::Unspoken {
                    expected: "no answer, as nothing was requested",
                    received: crate::workload::values::shown(&input[at..]),
                });
            };
            let keys = match pending.command {
                command if command.has_many_keys() => {
                    let place = (self.replied % self.pipeline as u64) as usize * self.keys_each;
                    &self.multiget_keys[place..place + self.keys_each]
                }
                _ => std::slice::from_ref(&pending.wanted),
            };
            let asked = Asked { command: pending.command, keys };
            match self.decoder.next(self.protocol, workload, &asked, &input[at..])? {
                Decoded::More { consumed } => return Ok(at + consumed),
                Decoded::Done { consumed, outcome } => {
                    at += consumed;
                    replied(pending, keys, outcome);
                    self.pending.pop_front();
                    self.replied += 1;
                }
            }
        }
        Ok(at)
    }

    /// The requests that await a reply.
    pub(crate) fn awaiting_reply(&self) -> impl Iterator<Item = &PendingRequest> {
        self.pending.iter()
    }

    /// Resets the state for a new connection. Returns the number of requests that got no reply.
    pub(crate) fn reset(&mut self) -> usize {
        let lost = self.pending.len();
        self.pending.clear();
        self.carry.clear();
        self.output.clear();
        self.logs_in = false;
        self.decoder = ReplyDecoder::default();
        (self.pushed, self.replied) = (0, 0);
        lost
    }
}
