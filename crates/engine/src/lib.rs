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
use std::time::Duration;

use arrayvec::ArrayVec;

use cluster::PeerOutbox;

use ringlane_cluster_types::settings::HotKeySettings;
use ringlane_coordinator::ClientRef;
use ringlane_programs::Executor;
use ringlane_protocol::command_stats::CommandStats;
use ringlane_protocol::pipeline::{Claim, Pipeline};
use ringlane_protocol::resp::RespDecoder;
use ringlane_protocol::watch::{Stream, WatchFilter};
use ringlane_protocol::{Decoder, Output, ReplyContext};
use ringlane_pubsub::{PubSub, SubscriberId};
use ringlane_shard::Shard;
use ringlane_types::channel::Publication;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Databases, Key};
use ringlane_types::request::{Consistency, Request};
use ringlane_types::time::Instant;
use ringlane_types::users::User;
use ringlane_types::{Budget, DatabaseMap};

/// Requests parsed and prefetched together. Enough to hide memory latency, few enough that the
/// prefetched lines are still in the first-level cache when they are used.
const BATCH: usize = 24;
/// Shards smaller than this together fit in the CPU caches and need no prefetching.
const CACHED_BYTES_MAX: usize = 4 << 20;

mod admission;
mod backing;
mod blocked_clients;
mod channels;
pub mod cluster;
mod config;
mod defer;
mod feed;
mod message_order;
mod micro_clock;
mod multi_key;
mod neighbours;
mod observers;
mod output;
mod pipelined_writes;
mod progress;
mod quantum;
mod router;
mod sequencer;
mod serve;
mod storage;
mod streaming;
mod transaction;
pub mod tunnel;

use admission::Admission;
pub use admission::{Denials, Denied, Leadership, LoadingState, Quorums, ReplicaDemand};
pub use blocked_clients::{BlockedClients, PLACE_BYTES, RENEW_EVERY, Stock};
pub use channels::MESSAGES_PER_REQUEST;
pub use cluster::changes::RemoteEvents;
pub use cluster::{AckCountRequester, QueryEvent};
pub use config::EngineConfig;
pub use defer::Awaited;
pub use micro_clock::MicroClock;
pub use observers::big_keys::BigKeysScan;
pub use observers::hot_key_sampler::HotKeySampler;
pub use observers::response_hooks::{Monitor, ResponseHooks, Tap, WATCHERS_MAX, WatchedClient};
pub use observers::tracking::Invalidated;
pub use observers::traffic::Traffic;
pub use output::BoundedOutput;
pub use progress::{Progress, Stop};
pub use quantum::WORK_WEIGHT;
use ringlane_protocol::timed_calls::TimedCalls;
use router::Router;
pub use sequencer::Sequencer;
pub use serve::{CoreRequest, Served};
pub use storage::Outcome;
use storage::Storage;
use streaming::StreamingBody;
use transaction::execution::{Execution, Patience, QueueBuffers};
pub use transaction::execution::{Loan, NodeFacts, ScriptHost};
pub use transaction::{PartialReply, SaveStart, Transaction, WaitAttempt};
use transaction::{TransactionRules, Transactions};
use tunnel::TunnelUse;

/// Accepts requests for other cores.
pub trait Outbox: PeerOutbox {
    /// Sends `request` with a consistency level to core `core`, which may be this one. The response returns under
    /// `sequence` to the connection being fed. The request is always accepted: one batch may exceed
    /// the limit of [`Outbox::is_full`].
    fn send(&mut self, core: u32, sequence: u32, consistency: Consistency, request: &Request<'_>);

    /// Requires this turn's requests to have one place in the [order](Sequencer) of all their
    /// shards, because some follow others of their connection.
    #[inline]
    fn require_order(&mut self) {}

    /// Sends a transaction's claim to core `core`, in order with the requests, for
    /// [`Engine::serve`].
    fn claim(&mut self, _core: u32, _claim: &[u8]) {
        unreachable!("the engine has no sequencer");
    }

    /// The shard of core `core`, if that is another core which this thread runs.
    #[inline]
    fn neighbour_shard(&self, _core: u32) -> Option<&Shard> {
        None
    }

    /// The engine of core `core`, if this thread runs that core too. A caller that `writes` must
    /// say so: the core then takes part in this turn, to log and announce the changes.
    #[inline]
    fn neighbour(&mut self, _core: u32, _writes: bool) -> Option<&mut Engine> {
        None
    }

    /// Whether other threads run cores, which may have to be borrowed.
    #[inline]
    fn has_other_threads(&self) -> bool {
        false
    }

    /// Makes `core` a neighbour until the connection has been fed, if its thread can spare it. Unless
    /// the request `is_urgent`, that thread has to be idle.
    fn borrow(&mut self, _core: u32, _is_urgent: bool) -> Loan {
        Loan::Refused
    }

    /// Whether the neighbour `core` belongs to another thread.
    #[inline]
    fn is_borrowed(&self, _core: u32) -> bool {
        false
    }

    /// Asks for a later turn in which `core` is a neighbour. False if connections cannot wait.
    fn await_core(&mut self, _core: u32) -> bool {
        false
    }

    /// Identifies the client of the request with `sequence`, for responses from other nodes.
    fn requester(&self, sequence: u32) -> ClientRef {
        ClientRef { sequence, ..ClientRef::default() }
    }

    /// Whether connections of core `core` may have subscribed to a channel of this
    /// [slot](ringlane_pubsub::slot_of).
    fn may_subscribe(&self, _core: u32, _slot: usize) -> bool {
        false
    }

    /// Publishes a message on core `core`. That core's receiver count returns under `sequence`.
    fn publish(&mut self, _core: u32, _sequence: u32, _publication: &Publication) {
        unreachable!("nobody may have subscribed");
    }

    /// Sends a transaction to core `core`, which may be this one: [`Engine::accept`].
    fn transact(&mut self, _core: u32, _transaction: Box<Transaction>) {
        unreachable!("nobody asked for one");
    }

    /// Whether a client that connected now would have to log in.
    fn requires_login(&self) -> bool {
        false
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

    /// Whether the connection may buffer a value of `bytes` bytes for another core or node. Called
    /// repeatedly while the value arrives.
    fn admits_value(&mut self, _bytes: usize) -> bool {
        true
    }

    /// Signals that a value admitted by [`Outbox::admits_value`] has fully arrived and is about to
    /// be forwarded.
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
    /// The connection's pub/sub ID, once it has subscribed.
    subscriber: Option<SubscriberId>,
    /// Whether queued messages remain to be written; see [`Engine::deliver`].
    pub has_messages: bool,
    /// The client uses Redis' cluster mode, in which commands without keys cover one node.
    pub is_per_node: bool,
    /// The oldest request is in flight as a transaction. The caller clears this on its return.
    pub is_continuation_away: bool,
    tunnel: TunnelUse,
    /// How many turns the next command has waited for its cores, in order to run inline.
    waits: u8,
    /// Requests that the connection may still issue before others get their turn. The caller resets
    /// it for each turn.
    pub quantum: Budget,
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
    /// Like `Transaction`, while the execution is taken out for processing.
    InTransaction,
}

impl Session {
    /// Whether the connection has subscribed to anything.
    #[inline]
    pub fn has_subscribed(&self) -> bool {
        self.subscriber.is_some()
    }

    /// Whether the connection has a [tunnel] to another node.
    #[inline]
    pub fn has_tunnel(&self) -> bool {
        matches!(self.tunnel, TunnelUse::Open | TunnelUse::Blocking)
    }

    /// Whether the current or last command reads this node's replica instead of going to a leader.
    fn bypasses_tunnel(&self) -> bool {
        self.tunnel == TunnelUse::Bypassed
    }

    /// The decoder, if the client speaks the Redis protocol.
    fn redis_decoder(&self) -> Option<&RespDecoder> {
        if let Decoder::Resp(decoder) = &self.decoder { Some(decoder) } else { None }
    }

    /// Whether an atomic command on several keys has begun to execute key by key.
    #[cold]
    #[inline(never)]
    fn is_amid_split(&self) -> bool {
        self.redis_decoder().is_some_and(RespDecoder::is_amid_split)
    }

    /// Writes a reply that needs no shard, after all pending replies.
    pub fn reply(&mut self, out: &mut impl Output, write: impl FnOnce(&mut dyn Output)) {
        let pipeline = &mut self.pipeline;
        if pipeline.is_empty() { write(out) } else { pipeline.push_ready(|bytes| write(bytes)) }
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
            is_per_node: false,
            is_continuation_away: false,
            tunnel: TunnelUse::None,
            waits: 0,
            quantum: Budget::UNLIMITED,
        }
    }
}

/// One core's shard, and the routing of its connections' requests to it and the other cores.
pub struct Engine {
    storage: Storage,
    router: Router,
    admission: Admission,
    /// Whether parsed requests go through [`Engine::admit`].
    has_adjustments: bool,
    /// The requests for backed keys, if any keys are backed.
    backing: Option<Box<backing::Waiters>>,
    /// The transactions that are at this core.
    transactions: Transactions,
    transaction_rules: TransactionRules,
    scripts: Option<Arc<ScriptHost>>,
    /// The executor of programs that run without a transaction, kept for its buffers.
    inline_executor: Executor,
    queue_buffers: Option<Box<QueueBuffers>>,
    patience: Patience,
    /// The source of the replies to TIME, which the cores of a node share.
    pub micro_clock: Arc<MicroClock>,
    pubsub: PubSub,
    tunnels: tunnel::Tunnels,
    traffic: Traffic,
    commands: CommandStats,
    asked_keys: HotKeySampler,
    /// Items that may still be evicted or moved in this turn to free memory for long values.
    eviction_budget: Budget,
}

impl Engine {
    /// An engine with an empty shard.
    pub fn new(config: EngineConfig) -> Self {
        let secret = config.hash_secret.clone();
        let mut shard = Shard::new(&config.shard, secret, config.core, config.core_count);
        shard.set_default_ttl(config.default_ttl);
        Self {
            storage: Storage { shard, cluster: None, hooks: ResponseHooks::default() },
            admission: Admission::default(),
            has_adjustments: config.default_ttl.is_some(),
            backing: None,
            transactions: Transactions::new(config.core, &config.hash_secret),
            transaction_rules: TransactionRules::default(),
            scripts: None,
            inline_executor: Executor::default(),
            queue_buffers: None,
            patience: Patience::default(),
            micro_clock: Arc::default(),
            pubsub: PubSub::default(),
            tunnels: Default::default(),
            traffic: Traffic::default(),
            commands: CommandStats::default(),
            asked_keys: HotKeySampler::new(HotKeySettings::default().window, &config.hash_secret),
            eviction_budget: Budget::UNLIMITED,
            router: Router::new(config),
        }
    }

    /// The items of this core.
    #[inline]
    pub fn shard(&self) -> &Shard {
        &self.storage.shard
    }

    /// Mutable version of [`Engine::shard`].
    #[inline]
    pub fn shard_mut(&mut self) -> &mut Shard {
        &mut self.storage.shard
    }

    /// Consumes the engine and returns its shard.
    pub fn into_shard(self) -> Shard {
        self.storage.shard
    }

    /// The subscriptions of this core's connections, and the messages for them.
    #[inline]
    pub fn pubsub(&self) -> &PubSub {
        &self.pubsub
    }

    /// Mutable version of [`Engine::pubsub`].
    #[inline]
    pub fn pubsub_mut(&mut self) -> &mut PubSub {
        &mut self.pubsub
    }

    /// The counts of commands.
    #[inline]
    pub fn commands(&self) -> &CommandStats {
        &self.commands
    }

    /// Mutable version of [`Engine::commands`].
    #[inline]
    pub fn commands_mut(&mut self) -> &mut CommandStats {
        &mut self.commands
    }

    /// The counts of requests by where they were served.
    #[inline]
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// The keys that this core's connections ask for most.
    #[inline]
    pub fn asked_keys(&self) -> &HotKeySampler {
        &self.asked_keys
    }

    /// Mutable version of [`Engine::asked_keys`].
    #[inline]
    pub fn asked_keys_mut(&mut self) -> &mut HotKeySampler {
        &mut self.asked_keys
    }

    /// The final stage of every response.
    #[inline]
    pub fn response_hooks(&self) -> &ResponseHooks {
        &self.storage.hooks
    }

    /// Mutable version of [`Engine::response_hooks`].
    #[inline]
    pub fn response_hooks_mut(&mut self) -> &mut ResponseHooks {
        &mut self.storage.hooks
    }

    /// The settings.
    #[inline]
    pub fn config(&self) -> &EngineConfig {
        self.router.config()
    }

    /// The database mapping that results from SWAPDB.
    #[inline]
    pub fn databases(&self) -> &DatabaseMap {
        self.router.databases()
    }

    /// The core that owns a key.
    #[inline]
    pub fn core_of(&self, key: Key<'_>) -> u32 {
        self.router.core_of(key)
    }

    /// Returns the shard's hash for a key given with the client's database number.
    pub fn stored_hash(&self, key: Key<'_>) -> KeyHash {
        self.router.stored_hash(key)
    }

    /// Keeps each of these databases whole on one core. All cores must pin the same databases,
    /// before any has an item.
    pub fn pin_databases(&mut self, databases: Databases) {
        self.router.pin(databases);
        self.record_adjustments();
    }

    /// Sets the TTL of items that are stored without one from now on.
    pub fn set_default_ttl(&mut self, ttl: Option<Duration>) {
        self.router.set_default_ttl(ttl);
        self.storage.shard.set_default_ttl(ttl);
        self.storage.cluster.iter_mut().for_each(|part| part.programs.default_ttl = ttl);
        self.record_adjustments();
    }

    /// The items that may still be evicted or moved in this turn.
    #[inline]
    pub fn eviction_budget(&self) -> Budget {
        self.eviction_budget
    }

    /// Sets how many items may be evicted or moved in this turn to free memory for long values. The
    /// budget is unlimited at first.
    #[inline]
    pub fn set_eviction_budget(&mut self, items: Budget) {
        self.eviction_budget = items;
    }

    /// Allows Lua scripts from now on.
    pub fn allow_scripts(&mut self, host: Arc<ScriptHost>) {
        if let Some(cluster) = &mut self.storage.cluster {
            let host = Arc::clone(&host);
            let core = self.router.core();
            cluster.programs.scripts =
                Some(Box::new(move |step, database| host.program_of(core, step, database)));
        }
        self.scripts = Some(host);
    }

    /// Produces lines for the watchers with these filters from now on. Call this between two turns.
    ///
    /// # Panics
    /// If there are more than [`WATCHERS_MAX`].
    pub fn set_watchers(&mut self, filters: &[Arc<WatchFilter>]) {
        self.storage.hooks.set_watchers(filters);
        let is_monitored = filters.iter().any(|it| it.has(Stream::Commands));
        self.scripts.iter().for_each(|host| host.set_monitored(is_monitored));
        self.storage.shard.track_evictions(filters.iter().any(|it| it.has(Stream::Evictions)));
        self.record_adjustments();
    }

    /// The state of MONITOR and `watch`, while there are watchers.
    #[inline]
    pub fn monitor(&mut self) -> Option<&mut Monitor> {
        self.storage.hooks.monitor()
    }

    /// Attributes subsequent requests to the connection in `slot`, which the monitor must have
    /// [met](Monitor::meet), or to no connection of this core.
    pub fn attribute_to(&mut self, slot: Option<u32>) {
        if let Some(monitor) = self.storage.hooks.monitor() {
            monitor.attribute_to(slot, *self.router.databases());
        }
    }

    /// Reports the items that were evicted since the last call to the watchers.
    pub fn monitor_evictions(&mut self, now: Instant) {
        let Storage { shard, hooks, .. } = &mut self.storage;
        hooks.monitor_evictions(shard, self.router.databases(), now);
    }

    /// Recomputes whether requests must be adjusted or checked before they execute.
    fn record_adjustments(&mut self) {
        self.storage.shard.set_backed_database(self.router.databases().stored(Database::FIRST));
        self.has_adjustments = self.router.has_adjustments()
            || self.admission.is_active()
            || self.admission.has_quorums()
            || self.tunnels.count() > 0
            || self.backing.is_some()
            || self.storage.hooks.monitor.is_some()
            || self.pubsub.trackers() > 0;
    }

    /// Prefetches the data of requests for keys with these hashes: the buckets of all, then their
    /// items.
    #[inline]
    pub fn prefetch(&self, hashes: impl Iterator<Item = KeyHash> + Clone) {
        hashes.clone().for_each(|hash| self.storage.shard.prefetch_bucket(hash));
        self.storage.shard.prefetch_items(hashes);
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
