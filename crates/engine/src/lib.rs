//! The I/O-free engine of one core: parses a connection's bytes, serves requests for its own shard,
//! and routes the rest to the cores that own their keys.
//!
//! Requests are processed in small batches. The index buckets of a batch's keys are prefetched
//! during parsing, and the items before execution. Execution then runs strictly in request order,
//! so batching changes the cost but never the replies.
//!
//! Long values need not arrive whole: see `streaming`.
//!
//! The engine owns no socket and no io_uring: replies go to an [`Output`], requests for other cores
//! to an [`Outbox`], and anything that the engine cannot decide is returned as a [`Stop`].
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

use std::sync::Arc;

use arrayvec::ArrayVec;

use cluster::PeerOutbox;

use ringlane_cluster::coordinator::ClientRef;
use ringlane_cluster::hot_keys::HotKeySettings;
use ringlane_protocol::command_stats::{CommandId, CommandStats};
use ringlane_protocol::pipeline::{Claim, Order, Pipeline};
use ringlane_protocol::{
    AdminCommand, Context, Decoder, ImmediateReply, Output, ReplyContext, Step,
};
use ringlane_pubsub::{PubSub, SubscriberId};
use ringlane_shard::Shard;
use ringlane_types::channel::Publication;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Databases;
use ringlane_types::request::{Consistency, Request};
use ringlane_types::users::User;

/// Requests parsed and prefetched together. Enough to hide memory latency, few enough that the
/// prefetched lines are still in the first-level cache when they are used.
const BATCH: usize = 24;

mod ack_count;
mod acl;
mod batch;
mod big_keys;
mod blocked_clients;
mod channels;
pub mod cluster;
mod config;
mod defer;
mod execute;
mod function;
mod hot_key_sampler;
mod loading;
mod login;
mod monitor;
mod output;
mod pinning;
mod prefixes;
mod preprocess;
mod progress;
mod quantum;
mod recovery_metadata;
mod response_hooks;
mod serve;
pub mod store;
mod streaming;
mod timing;
mod tracking;
mod traffic;
mod transaction;

pub use acl::{Denials, Denied};
pub use big_keys::{BIG_KEYS_PER_TYPE, BigKey, BigKeysReport, BigKeysScan};
pub use blocked_clients::{BlockedClients, PLACE_BYTES, RENEW_EVERY, Stock};
pub use channels::MESSAGES_PER_REQUEST;
pub use cluster::AckCountRequester;
pub use config::EngineConfig;
pub use defer::Awaited;
pub use execute::Outcome;
use execute::STANDALONE;
pub use hot_key_sampler::HotKeySampler;
pub use loading::LoadingState;
pub use monitor::{Monitor, Tap, WATCHERS_MAX, WatchedClient};
pub use output::BoundedOutput;
pub use prefixes::{
    PREFIX_DELIMITER, PREFIX_WINDOWS, PREFIXES_MAX, PrefixCounters, PrefixCounts, PrefixReads,
};
pub use progress::{Progress, Stop};
pub use quantum::WORK_WEIGHT;
pub use response_hooks::ResponseHooks;
pub use serve::CoreRequest;
use streaming::StreamingBody;
pub use timing::TimedCalls;
pub use tracking::Invalidated;
pub use traffic::Traffic;
use transaction::Transactions;
use transaction::execution::Execution;
pub use transaction::execution::ScriptHost;
pub use transaction::{PartialReply, Transaction, WaitAttempt};

/// Accepts requests for other cores.
pub trait Outbox: PeerOutbox {
    /// Sends `request` with a consistency level to core `core`. The response returns under
    /// `sequence` to the connection being fed. The request is always accepted: one batch may exceed
    /// the limit of [`Outbox::is_full`].
    fn send(&mut self, core: u32, sequence: u32, consistency: Consistency, request: &Request<'_>);

    /// Identifies the client of the request with `sequence`, for responses from other nodes.
    fn requester(&self, sequence: u32) -> ClientRef {
        ClientRef { sequence, ..ClientRef::default() }
    }

    /// Whether connections of core `core` may have subscribed to a channel of this
    /// [slot](ringlane_pubsub::slot_of).
    fn may_subscribe(&self, _core: u32, _slot: usize) -> bool {
        false
    }

    /// Publishes a message on core `core`. The number of its subscribers there comes back under
    /// `sequence`.
    fn publish(&mut self, _core: u32, _sequence: u32, _publication: &Publication) {
        unreachable!("nobody may have subscribed");
    }

    /// Sends a transaction to core `core`, which may be this one: [`Engine::accept`].
    fn transact(&mut self, _core: u32, _transaction: Box<Transaction>) {
        unreachable!("nobody asked for one");
    }

    /// Whether the connection may hold this many bytes more.
    fn admits(&self, _bytes: usize) -> bool {
        true
    }

    /// Whether connections should hold their input until other cores have taken some requests.
    fn is_full(&self) -> bool;

    /// Reserves `bytes` of connection memory for a response in transit to this connection. Returns
    /// false if there is not enough.
    #[inline]
    fn reserve(&mut self, _bytes: usize, _claim: Claim) -> bool {
        true
    }

    /// Whether the connection may hold a value of `bytes` bytes for another core or node. Asked again as
    /// it arrives.
    fn admits_value(&mut self, _bytes: usize) -> bool {
        true
    }

    /// A value for another core or node, which [`Outbox::admits_value`] has admitted, has wholly arrived and
    /// is about to leave.
    fn end_value(&mut self) {}

    /// Memory pressure of all connections: the share of each is halved this many times.
    #[inline]
    fn pressure_level(&self) -> u32 {
        0
    }

    /// Whether [`Outbox::time`] does anything.
    #[inline]
    fn has_clock(&self) -> bool {
        false
    }

    /// Reports calls that the connection has made. Their timing ends when their replies are sent.
    #[inline]
    fn time(&mut self, _calls: &TimedCalls<'_>) {}
}

/// The state of one connection's stream of requests.
#[derive(Debug)]
pub struct Session {
    /// Splits the bytes into requests.
    pub decoder: Decoder,
    /// Replies that wait for other cores.
    pub pipeline: Pipeline,
    /// The user that logged in last.
    user: Option<Arc<User>>,
    /// What the next bytes belong to.
    upcoming: InputState,
    /// Its subscriptions, once it had any.
    subscriber: Option<SubscriberId>,
    /// Messages wait for it that could not be written yet, see [`Engine::deliver`].
    pub has_messages: bool,
    /// Its oldest request travels as a transaction. The caller clears this when that comes home.
    pub is_continuation_away: bool,
    /// Requests that the connection may still issue before others get their turn. The caller resets
    /// it for each turn. Below zero if the last one took more than was left.
    pub quantum: i32,
}

/// What the next bytes of a connection belong to.
#[derive(Debug, Default)]
enum InputState {
    /// A request.
    #[default]
    Request,
    /// The data of a refused store: this many bytes to be dropped.
    Refused(u64),
    /// The value of a store.
    Value(Box<StreamingBody>),
    /// A request, once this transaction's replies are written.
    Transaction(Box<Execution>),
    /// The same, while it is being worked on.
    InTransaction,
}

impl Session {
    /// Whether it has subscribed to anything.
    #[inline]
    pub fn has_subscribed(&self) -> bool {
        self.subscriber.is_some()
    }

    /// Stops before a step that has to wait.
    #[cold]
    fn stop_before<'b>(&mut self, consumed: usize, stop: Stop<'b>) -> Progress<'b> {
        self.decoder.undo_step();
        Progress { consumed, stop }
    }
}

impl Default for Session {
    /// A new session with an unlimited quantum.
    fn default() -> Self {
        Self {
            decoder: Decoder::default(),
            pipeline: Pipeline::default(),
            user: None,
            upcoming: InputState::default(),
            subscriber: None,
            has_messages: false,
            is_continuation_away: false,
            quantum: i32::MAX,
        }
    }
}

/// One core's shard, and the routing of its connections' requests to it and the other cores.
pub struct Engine {
    /// The items of this core.
    pub shard: Shard,
    /// Subscriptions of this core's connections, and messages for them.
    pub pubsub: PubSub,
    /// Counts of requests by where they were served.
    pub traffic: Traffic,
    /// Counts of commands.
    pub commands: CommandStats,
    /// The keys that this core's connections ask for most.
    pub asked_keys: HotKeySampler,
    /// The final stage of every response.
    pub response_hooks: ResponseHooks,
    /// Whether keyspace notifications are sent to subscribers, if there are any.
    pub reports_events: bool,
    /// Whether a cluster executes a transaction on several hash tags tag by tag, instead of
    /// rejecting it.
    pub splits_transactions: bool,
    /// Items that may still be evicted or moved to free memory for long values. Unlimited at first;
    /// the caller sets the budget for each turn.
    pub eviction_budget: u32,
    /// Requests that users had no right to, for the caller to take.
    pub denials: Denials,
    checks_rights: bool,
    is_oom: bool,
    pinned: Databases,
    service: LoadingState,
    config: EngineConfig,
    transactions: Transactions,
    /// Whether requests must be adjusted or checked before they execute.
    has_adjustments: bool,
    /// The additional state in cluster mode.
    cluster_part: Option<Box<cluster::ClusterPart>>,
}

impl Engine {
    /// An engine with an empty shard.
    pub fn new(config: EngineConfig) -> Self {
        let secret = config.hash_secret.clone();
        let mut shard = Shard::new(&config.shard, secret, config.core, config.core_count);
        shard.set_default_ttl(config.default_ttl);
        Self {
            shard,
            pubsub: PubSub::default(),
            traffic: Traffic::default(),
            commands: CommandStats::default(),
            asked_keys: HotKeySampler::new(HotKeySettings::default().window, &config.hash_secret),
            response_hooks: ResponseHooks::default(),
            reports_events: false,
            splits_transactions: false,
            eviction_budget: u32::MAX,
            denials: Denials::default(),
            checks_rights: false,
            is_oom: false,
            pinned: Databases::NONE,
            service: LoadingState::Full,
            transactions: Transactions::new(&config.hash_secret),
            has_adjustments: config.default_ttl.is_some(),
            config,
            cluster_part: None,
        }
    }

    /// The settings.
    pub fn config(&self) -> &EngineConfig {
        &self.config
    }

    /// Processes complete requests from `input` until the input ends or processing must stop, and
    /// writes the replies that are due to `out`.
    #[expect(clippy::too_many_lines, reason = "one arm per kind of step")]
    #[inline]
    pub fn feed<'b>(
        &mut self,
        session: &mut Session,
        input: &'b [u8],
        context: &Context<'b>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Progress<'b> {
        let mut at = 0;
        loop {
            if !matches!(session.upcoming, InputState::Request)
                && let Some(stop) =
                    self.take_upcoming(session, input, &mut at, context, out, outbox)
            {
                return Progress { consumed: at, stop };
            }
            if at == input.len() {
                let stop = if session.decoder.has_ended() { Stop::Close } else { Stop::NeedInput };
                return Progress { consumed: at, stop };
            }
            let quantum = session.quantum.max(0) as usize;
            let capacity = self.pipeline_capacity(&session.pipeline, outbox).min(quantum);
            if capacity == 0 || out.is_full() || outbox.is_full() {
                let stop = if quantum == 0 { Stop::QuantumUsed } else { Stop::HeldBack };
                return Progress { consumed: at, stop };
            }
            let begun = at;
            let mut batch = Batch::new();
            let mut beyond = self.parse(session, input, &mut at, capacity, context, &mut batch);
            if self.has_adjustments {
                self.monitor_batch(&batch, &input[begun..]);
                self.adjust(session, &mut batch, &mut beyond, context.now);
                self.authorize(session, (&mut batch, &mut beyond), context.now, out, outbox);
            }
            let (before, timed) = (self.shard.work(), self.before_batch(&batch, outbox));
            // A step other than a request counts as one, whether there is one or not.
            let mut taken = batch.len() as u32 + 1 + quantum::of_input(at - begun);
            if self.has_locks() {
                self.execute_among_locks(&mut batch, session, context.now, out, outbox);
            } else if self.cluster_part.is_none() {
                let pipeline = &mut session.pipeline;
                self.execute_batch::<STANDALONE>(&mut batch, pipeline, context.now, out, outbox);
            } else {
                self.execute_clustered(&mut batch, session, context.now, out, outbox);
            }
            taken += WORK_WEIGHT * self.shard.work().wrapping_sub(before);
            session.spend(taken);
            self.asked_keys.record(self.traffic.taken, &batch, context.now);
            if let Some(timed) = timed {
                self.report_batch(timed, &batch, &session.pipeline, outbox);
            }
            match beyond {
                None => {}
                Some(Step::Request { .. }) => unreachable!("requests go into the batch"),
                Some(Step::Incomplete) => return Progress { consumed: at, stop: Stop::NeedInput },
                Some(Step::Close) => return Progress { consumed: at, stop: Stop::Close },
                Some(Step::Reply { consumed, reply, skip }) => {
                    self.monitor_replied(&session.decoder, &input[at..], reply);
                    at += consumed;
                    if let ImmediateReply::Bytes(bytes) = reply {
                        session.spend(quantum::of_reply(consumed, bytes.len()));
                        let command = &input[at - consumed..at];
                        let called = self.commands.replied(&session.decoder, command, bytes);
                        self.reply(&mut session.pipeline, out, |out| out.bytes(bytes));
                        if let Some(command) = called {
                            timing::report_call(command, b"", &session.pipeline, outbox);
                        }
                    }
                    if skip > 0 {
                        at += session.drop_body(skip, input.len() - at);
                    }
                }
                Some(Step::Channel { consumed, command, reply_context }) => {
                    let asked = (command, &reply_context);
                    if let Some(stop) =
                        self.try_on_channel(session, asked, context.now, out, outbox)
                    {
                        return session.stop_before(at, stop);
                    }
                    self.monitor_step(&session.decoder, &input[at..], &reply_context.form, b"");
                    at += consumed;
                    self.commands.call(&reply_context.form);
                    timing::report_call(
                        CommandId::of(&reply_context.form),
                        b"",
                        &session.pipeline,
                        outbox,
                    );
                }
                Some(Step::Transaction { consumed, command, reply_context }) => {
                    if !session.pipeline.is_empty() {
                        return session.stop_before(at, Stop::HeldBack);
                    }
                    self.monitor_step(&session.decoder, &input[at..], &reply_context.form, b"");
                    at += consumed;
                    session.spend(quantum::of_input(consumed));
                    self.commands.call(&reply_context.form);
                    timing::report_single_call(None, &reply_context, &session.pipeline, outbox);
                    self.begin_transaction(session, command, &reply_context, context, out, outbox);
                }
                Some(Step::Admin { consumed, command, reply_context }) => {
                    if !session.pipeline.is_empty() {
                        return session.stop_before(at, Stop::HeldBack);
                    }
                    self.monitor_admin(
                        &session.decoder,
                        &input[at..],
                        &reply_context.form,
                        &command,
                    );
                    at += consumed;
                    self.commands.call(&reply_context.form);
                    timing::report_single_call(
                        Some(&command),
                        &reply_context,
                        &session.pipeline,
                        outbox,
                    );
                    if let AdminCommand::SetConsistency(consistency) = command {
                        session.pipeline.consistency = consistency;
                    }
                    return Progress { consumed: at, stop: Stop::Admin { command, reply_context } };
                }
                Some(Step::StoreHeader {
                    consumed,
                    request,
                    reply_context,
                    value_bytes,
                    trailer_bytes,
                }) => {
                    if session.pipeline.conflicts(Order::of(&request)) {
                        return session.stop_before(at, Stop::HeldBack);
                    }
                    self.monitor_step(
                        &session.decoder,
                        &input[at..],
                        &reply_context.form,
                        request.key,
                    );
                    at += consumed;
                    self.commands.call(&reply_context.form);
                    let lengths = (value_bytes, trailer_bytes);
                    self.begin_value(session, &request, &reply_context, lengths, context.now);
                    let command = CommandId::of(&reply_context.form);
                    timing::report_call(command, request.key, &session.pipeline, outbox);
                }
            }
        }
    }

    /// Prefetches the data of requests for keys with these hashes: the buckets of all, then their
    /// items.
    #[inline]
    pub fn prefetch(&self, hashes: impl Iterator<Item = KeyHash> + Clone) {
        hashes.clone().for_each(|hash| self.shard.prefetch_bucket(hash));
        self.shard.prefetch_items(hashes);
    }

    /// Writes a reply that needs no shard, after all pending replies.
    pub fn reply<O: Output>(
        &self,
        pipeline: &mut Pipeline,
        out: &mut O,
        write: impl FnOnce(&mut dyn Output),
    ) {
        if pipeline.is_empty() { write(out) } else { pipeline.push_ready(|bytes| write(bytes)) }
    }

    /// How many requests the pipeline can accept.
    fn pipeline_capacity(&self, pipeline: &Pipeline, outbox: &impl Outbox) -> usize {
        if self.is_saturated() {
            return 0;
        }
        let bytes_max = self.pipeline_bytes_max(outbox);
        // A batch can exceed the limits, so batches are small where that is not allowed.
        let restrained = BATCH >> (2 * outbox.pressure_level()).min(4);
        pipeline.capacity(self.config.pipeline_requests_max, bytes_max).min(restrained)
    }

    #[inline]
    fn pipeline_bytes_max(&self, outbox: &impl Outbox) -> usize {
        self.config.pipeline_bytes_max >> outbox.pressure_level()
    }
}

type Batch<'b> = ArrayVec<ParsedRequest<'b>, BATCH>;

/// A parsed request.
struct ParsedRequest<'b> {
    request: Request<'b>,
    reply_context: ReplyContext<'b>,
    /// The core that owns the key: its hash is computed only once.
    owner: u32,
}
