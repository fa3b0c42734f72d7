//! A socketless node for tests: one engine per core, one connection to the first core, and messages
//! between cores as bytes.
//!
//! The test controls the rest of the server: how input is split, when other cores respond, how much
//! work a turn may do and how much connection memory there is.

use std::collections::VecDeque;
use std::sync::Arc;

use bumpalo::Bump;

use ringlane_cluster_types::link::Peer;
use ringlane_coordinator::ClientRef;
use ringlane_engine::cluster::{NoPeers, PeerOutbox};
use ringlane_engine::{
    BoundedOutput, CoreRequest, Engine, EngineConfig, Outbox, Session, Stop, Transaction,
};
use ringlane_protocol::pipeline::{Claim, Completion};
use ringlane_protocol::{AdminReply, Context, Limits, Output, encode_admin};
use ringlane_shard::ShardConfig;
use ringlane_types::hash::HashSecret;
use ringlane_types::request::{Consistency, ItemRef, Request, Value};
use ringlane_types::time::Instant;
use ringlane_types::{Budget, codec};

/// The moment at which everything happens.
pub const NOW: Instant = Instant::from_millis(1_800_000_000_000);
/// Seed of the public hash.
pub const HASH_SEED: u64 = 42;
/// Messages in transit from which connections are held back.
const IN_TRANSIT_MAX: usize = 40;
/// Maximum size in bytes of a response without a value between cores, excluding its key.
const SHORT_REPLY_BYTES: usize = 60;
/// Rounds without an end after which a test fails.
const ROUNDS_MAX: usize = 100_000;

/// What a client is sent. It is full while more than a limit is unread.
#[derive(Debug)]
pub struct Replies {
    /// All of it.
    pub bytes: Vec<u8>,
    /// Bytes that the client has not read.
    pub unread: usize,
    /// Maximum unread bytes.
    pub unread_max: usize,
}

impl Default for Replies {
    fn default() -> Self {
        Self { bytes: Vec::new(), unread: 0, unread_max: 512 }
    }
}

impl Output for Replies {
    fn bytes(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.unread += bytes.len();
    }

    fn value(&mut self, value: &Value<'_>, _item: Option<ItemRef>) {
        value.parts().for_each(|part| self.bytes(part));
    }
}

impl BoundedOutput for Replies {
    fn is_full(&self) -> bool {
        self.unread > self.unread_max
    }
}

/// Requests on their way to other cores: for whom, their number, and what.
struct InTransit {
    messages: VecDeque<(u32, u32, Vec<u8>)>,
    transactions: VecDeque<(u32, Box<Transaction>)>,
    value_bytes_max: usize,
    reply_bytes_max: usize,
}

impl PeerOutbox for InTransit {
    fn buffer_for(&mut self, _to: Peer) -> Option<&mut Vec<u8>> {
        None
    }
}

impl Outbox for InTransit {
    fn send(&mut self, core: u32, sequence: u32, _: Consistency, request: &Request<'_>) {
        let mut bytes = vec![0; codec::encoded_request_bytes(request)];
        codec::encode_request(request, &mut bytes);
        self.messages.push_back((core, sequence, bytes));
    }

    fn transact(&mut self, core: u32, transaction: Box<Transaction>) {
        self.transactions.push_back((core, transaction));
    }

    fn is_full(&self) -> bool {
        self.messages.len() > IN_TRANSIT_MAX
    }

    fn admits_value(&mut self, bytes: usize) -> bool {
        bytes <= self.value_bytes_max
    }

    fn reserve(&mut self, bytes: usize, _: Claim) -> bool {
        bytes <= self.reply_bytes_max
    }
}

/// The parameters of a [`TestNode`].
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// Its cores.
    pub core_count: u32,
    /// The shard of each.
    pub shard: ShardConfig,
    /// Limits of the decoder.
    pub limits: Limits,
    /// Maximum number of requests that await a reply.
    pub pipeline_requests_max: usize,
    /// Maximum bytes that the pipeline may hold and await.
    pub pipeline_bytes_max: usize,
    /// Requests that a turn takes.
    pub quantum: u32,
    /// Longest value that there is connection memory for, in bytes.
    pub value_bytes_max: usize,
    /// Reply bytes that the client leaves unread.
    pub unread_max: usize,
}

impl Default for NodeSettings {
    fn default() -> Self {
        Self {
            core_count: 1,
            shard: ShardConfig { memory_bytes: 8 << 20, ..ShardConfig::tiny() },
            limits: Limits::default(),
            pipeline_requests_max: 64,
            pipeline_bytes_max: 8 << 10,
            quantum: u32::MAX,
            value_bytes_max: usize::MAX,
            unread_max: 512,
        }
    }
}

/// A node with one connection.
pub struct TestNode {
    /// Its cores; the first one has the connection.
    pub engines: Vec<Engine>,
    /// The connection.
    pub session: Session,
    /// Input that was not consumed.
    pub pending: Vec<u8>,
    /// What the client was sent.
    pub out: Replies,
    /// The engine has requested that the connection be closed.
    pub is_closed: bool,
    /// The most that the pipeline ever held, in bytes.
    pub held_max: usize,
    in_transit: InTransit,
    limits: Limits,
    quantum: u32,
    turns: u32,
}

impl TestNode {
    /// An empty node.
    pub fn new(settings: NodeSettings) -> Self {
        let engine = |core| {
            Engine::new(EngineConfig {
                core,
                core_count: settings.core_count,
                hash_seed: HASH_SEED,
                hash_secret: Arc::new(HashSecret::of_seed(HASH_SEED)),
                shard: settings.shard.clone(),
                default_ttl: None,
                pipeline_requests_max: settings.pipeline_requests_max,
                pipeline_bytes_max: settings.pipeline_bytes_max,
            })
        };
        let NodeSettings { value_bytes_max, unread_max, .. } = settings;
        Self {
            engines: (0..settings.core_count).map(engine).collect(),
            session: Session::default(),
            pending: Vec::new(),
            out: Replies { unread_max, ..Replies::default() },
            is_closed: false,
            held_max: 0,
            in_transit: InTransit {
                messages: VecDeque::new(),
                transactions: VecDeque::new(),
                value_bytes_max,
                reply_bytes_max: usize::MAX,
            },
            limits: settings.limits,
            quantum: settings.quantum,
            turns: 0,
        }
    }

    /// Sets the largest reply, in bytes, for which there is connection memory.
    pub fn admit_replies(&mut self, bytes_max: usize) {
        self.in_transit.reply_bytes_max = bytes_max;
    }

    /// A turn of the first core: takes pending input as far as it goes. True if it could go on at
    /// once in the next turn.
    pub fn feed(&mut self) -> bool {
        if self.is_closed {
            return false;
        }
        let scratch = Bump::new();
        let context = Context {
            limits: &self.limits,
            now: NOW,
            hash_secret: &HashSecret::of_seed(HASH_SEED),
            scratch: &scratch,
        };
        let Self { engines, session, pending, out, in_transit, .. } = self;
        let engine = &mut engines[0];
        // Every other turn has spent its budget on others.
        self.turns += 1;
        engine.set_eviction_budget(Budget::new(self.turns % 2));
        session.quantum = Budget::new(self.quantum);
        let mut at = 0;
        let goes_on = loop {
            let fed = engine.feed(session, &pending[at..], &context, out, in_transit);
            at += fed.consumed;
            match fed.stop {
                Stop::NeedInput | Stop::HeldBack => break false,
                Stop::QuantumUsed | Stop::MakingSpace => break true,
                Stop::LacksMemory(_) => engine.refuse_value(session, NOW, out, in_transit),
                Stop::Admin { reply_context, .. } => {
                    encode_admin(&reply_context, AdminReply::Done, out)
                }
                Stop::Close => {
                    self.is_closed = true;
                    break false;
                }
            }
        };
        engine.resume(session, NOW, out, in_transit);
        pending.drain(..at);
        goes_on
    }

    /// A piece of input arrives. What belongs into an item is received there directly, up to
    /// `direct_bytes` at a time.
    pub fn arrive(&mut self, mut piece: &[u8], direct_bytes: usize) {
        while !piece.is_empty()
            && self.pending.is_empty()
            && let Some(target) = self.session.lend_target(1..=direct_bytes.max(1))
        {
            let bytes = target.len().min(piece.len());
            self.session.item_mut().expect("it has a target").part_mut(target)[..bytes]
                .copy_from_slice(&piece[..bytes]);
            piece = &piece[bytes..];
            self.session.received(bytes);
            self.feed();
        }
        self.pending.extend_from_slice(piece);
        self.feed();
    }

    /// A transaction goes on by one core.
    fn carry(&mut self) {
        let Self { engines, session, in_transit, .. } = self;
        let transactions = &mut in_transit.transactions;
        match transactions.pop_front() {
            None => {}
            Some((_, transaction)) if transaction.is_done() => session.end_transaction(transaction),
            Some((core, transaction)) => {
                let engine = &mut engines[core as usize];
                engine.accept(transaction);
                let mut pass_on = |core, transaction| transactions.push_back((core, transaction));
                while engine.advance_transactions(NOW, &mut { Budget::UNLIMITED }, &mut pass_on) {}
            }
        }
    }

    /// Lets another core, selected by `choice`, respond to some of its pending requests.
    pub fn deliver(&mut self, choice: usize) {
        self.carry();
        let messages = &self.in_transit.messages;
        if !messages.is_empty() {
            self.deliver_to(messages[choice % messages.len()].0, 1 + choice % 3);
        }
    }

    /// Whether requests are on their way to `core`.
    pub fn has_requests_for(&self, core: u32) -> bool {
        self.in_transit.messages.iter().any(|(to, ..)| *to == core)
    }

    /// Lets `core` respond to at most `count` of its pending requests, which must fit one batch.
    pub fn deliver_to(&mut self, core: u32, count: usize) {
        let messages = &mut self.in_transit.messages;
        let mut batch = Vec::new();
        while batch.len() < count
            && let Some(at) = messages.iter().position(|(to, ..)| *to == core)
        {
            batch.extend(messages.remove(at));
        }
        let requests = batch.iter().map(|(_, sequence, message)| CoreRequest {
            requester: ClientRef { sequence: *sequence, ..ClientRef::default() },
            consistency: Consistency::default(),
            message,
        });
        let Self { engines, session, out, .. } = self;
        let mut failures = Vec::new();
        engines[core as usize].serve(requests, NOW, &mut NoPeers, |asked, response| {
            let response = response.expect("no other node has to answer");
            let mut reply = vec![0; codec::encoded_response_bytes(response)];
            codec::encode_response(response, &mut reply);
            let mut request = codec::decode_request(asked.message).expect("decoded above");
            if request.operation.reply_limit().is_none() {
                let short = reply.len() <= request.key.len() + SHORT_REPLY_BYTES;
                assert!(short, "{} bytes for {request:?}", reply.len());
            }
            let response = codec::decode_response(&reply).expect("well-formed");
            let completion = Completion::Response(&response);
            failures.push(session.pipeline.complete(
                asked.requester.sequence,
                completion,
                NOW,
                out,
            ));
            true
        });
        failures.into_iter().for_each(|failure| engines[0].commands_mut().end(failure));
        engines[0].resume(session, NOW, out, &mut self.in_transit);
        self.held_max = self.held_max.max(self.session.pipeline.bytes_held());
    }

    /// Sends `input` in pieces, lets other cores respond in between as `choices` select, and then
    /// reads until there is no more progress. Every request gets a reply, except one that is
    /// incomplete.
    pub fn talk(&mut self, input: &[u8], cuts: &[usize], choices: &[usize]) {
        let mut choices = choices.iter().copied().cycle();
        let mut choice = || choices.next().expect("at least one choice");
        let mut rest = input;
        for cut in cuts.iter().chain(&[usize::MAX]) {
            let (piece, later) = rest.split_at((*cut).min(rest.len()));
            rest = later;
            self.arrive(piece, choice());
            self.deliver(choice());
        }
        let mut rounds = 0;
        loop {
            let before = self.position();
            self.out.unread = 0;
            self.deliver(choice());
            let goes_on = self.feed();
            // A request that has to be made again is under way as one was before.
            let is_quiet =
                self.in_transit.messages.is_empty() && self.in_transit.transactions.is_empty();
            if !goes_on && before == self.position() && is_quiet {
                break;
            }
            rounds += 1;
            assert!(rounds < ROUNDS_MAX, "nothing comes to an end");
        }
        let arriving = usize::from(self.session.is_receiving_value());
        assert_eq!(self.session.pipeline.len(), arriving, "everything is answered");
        self.engines.iter().for_each(|engine| engine.shard().check_invariants());
    }

    /// Changes with any progress, even that of a request without a reply.
    fn position(&self) -> [usize; 4] {
        let requests = self.session.pipeline.len();
        [self.pending.len(), requests, self.out.bytes.len(), self.in_transit.messages.len()]
    }
}
