//! The client side of a core: the engine, the connections, and the lists of connections that need
//! work.
//!
//! This module feeds input to the engine, receives responses from other cores, and starts and ends
//! uploads. `sending` then requests the resulting sends and receives.

use std::collections::VecDeque;
use std::mem;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bumpalo::Bump;

use super::connection::{Connection, Life, List, Receive};
use super::connection_memory::{ConnectionMemory, Holding, UNCOUNTED_BYTES};
use super::connection_table::ConnectionTable;
use super::eof_probe::EofProbeQueue;
use super::node::SharedNode;
use super::outbound::{ConnectionOutbox, Outbound};
use super::poll_policy::PollPolicy;
use super::ready_lists::ReadyLists;
use super::sampler::Sampler;
use super::transport::Transport;
use ringlane_config::Config;
use ringlane_engine::{BigKeysScan, Engine, Outbox, Progress, Session, Stop};
use ringlane_io::loans;
use ringlane_io::{SendBuffer, Token};
use ringlane_metrics::latency::{HandOver, StallCause, Stopwatch};
use ringlane_metrics::stats::rates::OutcomeHistory;
use ringlane_metrics::stats::{ConnectionCounters, ConnectionStats};
use ringlane_protocol::command_stats::Failure;
use ringlane_protocol::{Context, Limits};
use ringlane_pubsub::ChangedKeys;
use ringlane_types::time::Instant;

mod blocking;
mod clock_steps;
mod commands;
mod layers;
mod maintenance_notifications;
mod messages;
mod notifications;
mod rate_limiting;
mod replica_waits;
mod replies;
mod settings;
mod stalled;
mod stats;
mod timing;
mod transactions;
mod turn_times;
mod unauthenticated;
mod uploads;
mod waiting;
mod watching;

use blocking::Waits;
use commands::NodeCommands;
use layers::LayerTurn;
use maintenance_notifications::MaintenanceNotifications;
use messages::Publications;
use rate_limiting::RateLimiters;
use replica_waits::ReplicaWaits;
use stalled::SlowClientTracker;
use stats::EdgeStats;
use turn_times::TurnTimes;
use unauthenticated::UnauthenticatedClients;
use waiting::Waiting;
use watching::MonitorClients;

/// Quantum of one connection: requests processed before the others get their turn. The cost of one
/// is bounded by the buffer limits; most cost less than a tenth of a microsecond.
const QUANTUM: i32 = 1024;
/// The same once the turn has already processed [`TURN_REQUESTS`].
const QUANTUM_MIN: i32 = 128;
/// Requests after which a turn is long: further requests of connections wait for the next one.
pub(super) const TURN_REQUESTS: i32 = 4096;
/// Items evicted or moved per turn to make space for long values; each costs about half a
/// microsecond.
const EVICTIONS_PER_TURN: u32 = 512;
/// How many requests a node command counts as, for the turn and for the connection, since it
/// involves all cores.
const COMMAND_REQUESTS: i32 = 512;
/// How many bytes of input count as one request: of a value, which is copied, and of an incomplete
/// line, which is also scanned.
const VALUE_BYTES_PER_REQUEST: usize = 256;
const LINE_BYTES_PER_REQUEST: usize = 32;
/// Input up to this length is processed even if the turn is already long.
const SHORT_INPUT_BYTES: usize = 12 << 10;
/// A longer line counts as an upload while it arrives.
pub(super) const LONG_LINE_BYTES: usize = 64 << 10;
/// Capacity that an output buffer may retain between uses.
const OUTPUT_BYTES_KEPT: usize = 64 << 10;
/// Output buffers kept for reuse.
const OUTPUT_BUFFERS_KEPT: usize = 256;

/// A core's engine and clients.
pub(super) struct CoreState {
    pub(super) engine: Engine,
    pub(super) node: Arc<SharedNode>,
    /// The settings that this core follows, and after how many changes.
    pub(super) settings: Arc<Config>,
    settings_news: u64,
    pub(super) limits: Rc<Limits>,
    pub(super) scratch: Rc<Bump>,
    pub(super) connections: ConnectionTable,
    pub(super) now: Instant,
    /// The forward steps of the clock that this core has accounted for.
    skipped_millis: u64,
    /// Until then requests of clients wait: CLIENT PAUSE, or the queue of the log is full.
    paused_until: Instant,
    /// So much waits for the log that transactions and requests of other cores wait too.
    pub(super) is_log_overrun: bool,
    /// Counters of connection events.
    pub(super) counters: ConnectionCounters,
    /// Node commands in progress that arrived at this core.
    node_commands: NodeCommands,
    /// Messages of other cores' clients that are still to be queued for subscribers here.
    publications: Publications,
    /// Changed keys that are still to be reported to this core's clients.
    changes: VecDeque<ChangedKeys>,
    /// Requests wait until some core has reduced its backlog of keyspace notifications.
    is_held_back: bool,
    /// Whether other cores know that this one cannot keep up.
    is_behind: bool,
    /// Clients that wait for an element.
    waits: Waits,
    /// Most bytes of items and index that a heartbeat has seen.
    peak_bytes: u64,
    /// Clients that wait for replicas.
    replica_waits: ReplicaWaits,
    /// Notifications to clients about cluster changes.
    maintenance_notifications: MaintenanceNotifications,
    /// Clients that are sent what others do.
    watching: MonitorClients,
    /// Delayed replies of a test-only command.
    #[cfg(test)]
    later: commands::later::Later,
    /// Finds the largest keys when it is asked.
    big_keys: BigKeysScan,
    /// The outcomes of commands in the last minutes.
    history: OutcomeHistory,
    /// Failures among the responses from other nodes, until they are counted.
    late_failures: Vec<Failure>,
    /// Measures some of the commands.
    sampler: Sampler,
    /// Times all calls, from their arrival until their replies are sent.
    stopwatch: Stopwatch,
    /// Times its turns.
    pub(super) turns: TurnTimes,
    /// When this turn's replies are sent; set by the first reply.
    hand_over: Option<HandOver>,
    /// Entries that this turn has added to the slow log.
    slow_entries: u32,
    /// This core's listeners, for `stats conns`.
    pub(super) listening: Vec<ConnectionStats>,
    /// Connections that the turn has to look at.
    pub(super) ready_lists: ReadyLists,
    /// Connections that wait, by what they wait for.
    waiting: Waiting,
    /// Connections that had to log in.
    unauthenticated: UnauthenticatedClients,
    /// Connections whose address or user has a quota.
    rate_limiters: RateLimiters,
    /// What the layers of connections share that have one.
    layers: LayerTurn,
    /// The memory account of the connections.
    pub(super) memory: Rc<ConnectionMemory>,
    /// Tracks stalled holders of it while others need some.
    slow_clients: SlowClientTracker,
    /// Connections that hold a long value for another core or node, in the order in which they were
    /// last examined. Some entries are stale.
    uploads: VecDeque<Token>,
    /// Requests that the turn may still process before it is long.
    pub(super) turn_left: i32,
    /// Connections whose receive may have missed the end of the stream.
    pub(super) eof_probes: EofProbeQueue,
    pub(super) spare_outputs: Vec<Vec<u8>>,
    pub(super) poll_policy: PollPolicy,
    /// Statistics of its links and its back end at the last heartbeat.
    pub(super) edge_stats: EdgeStats,
}

impl CoreState {
    /// A core without connections.
    pub(super) fn new(
        engine: Engine,
        node: Arc<SharedNode>,
        listening: Vec<ConnectionStats>,
    ) -> Self {
        let now = node.clock.now();
        Self {
            engine,
            limits: Rc::new(node.config.limits()),
            memory: ConnectionMemory::new(
                (node.config.connection_memory_bytes / node.config.core_count() as u64) as usize,
                node.config.queues.output_bytes_max as usize,
            ),
            rate_limiters: RateLimiters::new(node.config.per_address),
            settings: node.settings(),
            settings_news: 0,
            waits: Waits::new(&node.config),
            node,
            scratch: Rc::new(Bump::new()),
            connections: ConnectionTable::default(),
            now,
            skipped_millis: 0,
            paused_until: Instant::default(),
            is_log_overrun: false,
            edge_stats: EdgeStats::default(),
            counters: ConnectionCounters::default(),
            node_commands: NodeCommands::default(),
            publications: Publications::default(),
            changes: VecDeque::new(),
            is_held_back: false,
            is_behind: false,
            peak_bytes: 0,
            replica_waits: ReplicaWaits::default(),
            maintenance_notifications: MaintenanceNotifications::default(),
            watching: MonitorClients::default(),
            #[cfg(test)]
            later: Default::default(),
            big_keys: BigKeysScan::default(),
            history: OutcomeHistory::new(now.as_secs()),
            late_failures: Vec::new(),
            sampler: Sampler::default(),
            stopwatch: Stopwatch::default(),
            turns: TurnTimes::default(),
            hand_over: None,
            slow_entries: 0,
            listening,
            ready_lists: ReadyLists::default(),
            waiting: Waiting::default(),
            unauthenticated: UnauthenticatedClients::default(),
            layers: LayerTurn::default(),
            slow_clients: SlowClientTracker::default(),
            uploads: VecDeque::new(),
            turn_left: TURN_REQUESTS,
            eof_probes: EofProbeQueue::default(),
            spare_outputs: Vec::new(),
            poll_policy: PollPolicy::default(),
        }
    }

    pub(super) fn connection(&mut self, token: Token) -> Option<&mut Connection> {
        self.connections.named(token)
    }

    /// The connection in slot `index`, which must be open.
    pub(super) fn connection_at(&mut self, index: u32) -> &mut Connection {
        self.connections.at(index)
    }

    /// Lists a connection for the end of the turn: to send, receive or close.
    pub(super) fn mark_dirty(&mut self, index: u32) {
        if let Some(connection) = self.connections.get_mut(index) {
            self.ready_lists.mark_dirty(connection);
        }
    }

    /// Unpins the values of an output that was sent or abandoned, and keeps its buffer.
    pub(super) fn release_output(&mut self, output: SendBuffer) {
        let SendBuffer { mut buffer, pinned } = output;
        if !pinned.is_empty() {
            self.memory.record_freed();
        }
        loans::assert_free(buffer.as_ptr(), buffer.capacity(), "a buffer is used again");
        for part in pinned.into_parts() {
            part.release(&mut self.engine.shard);
        }
        if buffer.capacity() > 0 && self.spare_outputs.len() < OUTPUT_BUFFERS_KEPT {
            buffer.clear();
            buffer.shrink_to(OUTPUT_BYTES_KEPT);
            self.spare_outputs.push(buffer);
        }
    }

    /// Starts a turn.
    pub(super) fn begin_turn(&mut self, (now, micros): (Instant, u32)) {
        self.time_turn(micros, now != self.now);
        self.set_time(now);
        self.stopwatch.begin_turn(micros);
        (self.hand_over, self.slow_entries) = (None, 0);
        self.turn_left = TURN_REQUESTS;
        self.engine.eviction_budget = EVICTIONS_PER_TURN;
        self.waiting.has_backlog = false;
        #[cfg(test)]
        self.reply_due();
    }

    /// Handles bytes received for a connection.
    pub(super) fn input(&mut self, index: u32, bytes: &[u8], outbound: &mut Outbound<'_>) {
        if self.is_paused() {
            return self.hold_input(index, bytes, outbound);
        }
        let connection = self.connections.at(index);
        if connection.life >= Life::Draining {
            return;
        }
        let is_first = connection.pending.is_empty();
        // Few bytes can ask for much, so even these have to wait once the turn is twice as long.
        let can_wait =
            !is_first || bytes.len() > SHORT_INPUT_BYTES || self.turn_left < -TURN_REQUESTS;
        if is_first && !connection.is_stalled() && !(can_wait && self.turn_left <= 0) {
            let consumed = self.process(index, bytes, outbound);
            let rest = &bytes[consumed..];
            if !self.admits_input(index, rest.len()) {
                return self.close_for_memory(index);
            }
            self.connections.at(index).pending.extend(rest);
            self.charge_input(index, bytes.len());
            self.hold_back_line(index);
        } else {
            if !self.admits_input(index, bytes.len())
                && !self.refuse_waiting_upload(index, outbound)
            {
                return self.close_for_memory(index);
            }
            let connection = self.connections.at(index);
            connection.pending.extend(bytes);
            if !connection.is_stalled() {
                if self.turn_left > 0 {
                    self.process_pending(index, outbound);
                    self.charge_input(index, bytes.len());
                    self.hold_back_line(index);
                } else if is_first && bytes.len() <= SHORT_INPUT_BYTES {
                    self.waiting.list_first(connection);
                    self.waiting.has_backlog = true;
                } else {
                    self.yield_turn(index);
                }
            }
        }
        self.mark_dirty(index);
    }

    /// Has a connection go on in a later turn, after others.
    fn yield_turn(&mut self, index: u32) {
        self.connection_at(index).input.hold_back();
        self.list(index);
        self.waiting.has_backlog = true;
    }

    /// Whether `bytes` more input may be queued for a connection. The client sent them before it
    /// could notice any backpressure, so the limit is generous.
    fn admits_input(&self, index: u32, bytes: usize) -> bool {
        let connection = self.connections.get(index).expect("it has sent something");
        let waiting_bytes = connection.pending.len() + bytes;
        waiting_bytes <= UNCOUNTED_BYTES || self.memory.admits_excess(bytes)
    }

    /// Closes a connection that has sent more than there is memory for.
    #[cold]
    fn close_for_memory(&mut self, index: u32) {
        self.connections.at(index).abort();
        self.counters.uploads_refused += 1;
        self.mark_dirty(index);
    }

    /// Holds back a connection in the middle of a long line if there is no memory for more of the
    /// line.
    #[inline]
    pub(super) fn hold_back_line(&mut self, index: u32) {
        let connection = self.connections.at(index);
        if !connection.has_long_line() || connection.session.decoder.is_unauthenticated() {
            return;
        }
        if self.memory.admits(index, connection.next_receive_bytes()) {
            // Others may be about to ask in the same turn.
            let holding = connection.holding();
            self.memory.reconcile(index, &mut connection.charge, holding);
        } else {
            self.waiting.await_upload_capacity(connection);
        }
    }

    /// Charges input of a connection that does not count as requests to the turn.
    pub(super) fn charge_input(&mut self, index: u32, bytes: usize) {
        let connection = self.connection_at(index);
        let requests = if connection.session.is_receiving_value() {
            bytes / VALUE_BYTES_PER_REQUEST
        } else if connection.pending.is_empty() || connection.is_stalled() {
            // It consisted of requests.
            return;
        } else {
            bytes.min(connection.pending.len()) / LINE_BYTES_PER_REQUEST
        };
        self.turn_left = self.turn_left.saturating_sub_unsigned(requests as u32);
    }

    /// Resumes with buffered input.
    pub(super) fn process_pending(&mut self, index: u32, outbound: &mut Outbound<'_>) {
        let Some(connection) = self.connections.get_mut(index) else { return };
        let mut pending = mem::take(&mut connection.pending);
        let consumed = self.process(index, pending.bytes(), outbound);
        pending.consume(consumed);
        self.connections.at(index).pending = pending;
        self.mark_dirty(index);
    }

    /// Executes or forwards the requests in `input`. Returns the number of consumed bytes.
    fn process(&mut self, index: u32, input: &[u8], outbound: &mut Outbound<'_>) -> usize {
        let (limits, scratch) = (self.limits.clone(), self.scratch.clone());
        let secret = self.engine.config().hash_secret.clone();
        let mut connection = self.connections.at(index);
        connection.out.ensure_buffer(&mut self.spare_outputs);
        let mut at = 0;
        connection.session.quantum = self.turn_left.clamp(QUANTUM_MIN, QUANTUM);
        loop {
            let context =
                Context { limits: &limits, now: self.now, hash_secret: &secret, scratch: &scratch };
            self.attribute_to(Some(index));
            let fed = self.feed(index, &input[at..], &context, outbound);
            self.attribute_to(None);
            connection = self.connections.at(index);
            at += fed.consumed;
            match fed.stop {
                Stop::QuantumUsed => {
                    self.yield_turn(index);
                    return at;
                }
                Stop::NeedInput => {
                    if connection.session.is_receiving_value() {
                        self.record_upload(index);
                    }
                    self.bound_transaction(index);
                    self.list_if_deferred(index);
                    return at;
                }
                Stop::HeldBack => {
                    connection.input.hold_back();
                    // A connection held back by its own limits is resumed by its next reply or
                    // send.
                    if outbound.mesh.is_full() || self.engine.is_saturated() {
                        self.list(index);
                    }
                    self.list_if_deferred(index);
                    return at;
                }
                Stop::MakingSpace => {
                    connection.input.hold_back();
                    self.waiting.await_item(connection);
                    return at;
                }
                Stop::LacksMemory(bytes) => {
                    if !self.find_upload_memory(index, bytes, outbound) {
                        return at;
                    }
                }
                Stop::Admin { command, reply_context } => {
                    self.turn_left = self.turn_left.saturating_sub(COMMAND_REQUESTS);
                    self.begin_rare_part();
                    self.begin_command(index, command, &reply_context, outbound.mesh);
                    self.end_part(StallCause::NodeCommand);
                    connection = self.connections.at(index);
                    if connection.is_stalled() {
                        return if connection.life >= Life::Draining { input.len() } else { at };
                    }
                }
                Stop::Close => {
                    connection.life.advance(Life::Draining);
                    self.list_if_deferred(index);
                    return input.len();
                }
            }
        }
    }

    /// Has the engine take from `input` until something stops it, and accounts for that.
    #[inline]
    fn feed<'b>(
        &mut self,
        index: u32,
        input: &'b [u8],
        context: &Context<'b>,
        outbound: &mut Outbound<'_>,
    ) -> Progress<'b> {
        let connection = self.connections.at(index);
        let is_metered = connection.lists.contains(List::Metered);
        // A transaction that has begun ends whatever the quota says, but nothing follows it unchecked.
        let shown = if is_metered && connection.session.has_transaction() { &[] } else { input };
        if is_metered {
            self.rate_limiters.before_feed(connection, self.engine.traffic.of_users, self.now);
        }
        let (token, core, memory) = (connection.token, self.engine.config().core, &self.memory);
        let Connection { session, out, charge, .. } = connection;
        assert_item_free(&self.engine, session);
        let quantum = session.quantum;
        let stopwatch = &mut self.stopwatch;
        let mut outbox = ConnectionOutbox { outbound, token, core, memory, charge, stopwatch };
        let sample = self.sampler.begin(&self.engine.commands, &self.node.host, self.now);
        let recorded = self.engine.shard.changes_recorded();
        let mut fed = self.engine.feed(session, shown, context, out, &mut outbox);
        self.engine.set_change_origin(session, recorded, || outbox.requester(0));
        if let Some(sample) = sample {
            sample.end(&mut self.engine.commands, &self.node.host);
        }
        self.turn_left = self.turn_left.saturating_sub(quantum - session.quantum);
        if is_metered {
            if matches!(fed.stop, Stop::NeedInput) && shown.len() < input.len() {
                fed.stop = Stop::QuantumUsed;
            }
            let requests = self.engine.traffic.of_users;
            let waits =
                self.rate_limiters.after_feed(connection, &mut fed.stop, requests, self.now);
            self.counters.quota_waits += u64::from(waits);
        }
        fed
    }

    /// Lists a connection whose oldest request was deferred, or waits for memory or a transaction: no other
    /// event may arrive for it.
    fn list_if_deferred(&mut self, index: u32) {
        let has_locks = self.engine.has_locks();
        let connection = self.connection_at(index);
        let session = &connection.session;
        let is_deferred = session.pipeline.next_deferred(0) == Some(0)
            || session.awaits_capacity()
            || (has_locks && session.is_receiving_value());
        if is_deferred && !connection.lists.contains(List::AwaitingCapacity) {
            self.list(index);
            self.waiting.has_backlog = true;
        }
    }

    /// Closes idle connections: those that send nothing, or read none of their replies.
    pub(super) fn close_idle(&mut self) {
        let Some(timeout) = self.settings.idle_timeout else { return };
        if self.awake_for() <= timeout {
            return;
        }
        for index in 0..self.connections.slots() {
            if let Some(connection) = self.connections.get_mut(index)
                && !connection.is_aborted()
                && connection.is_silent(timeout, self.now)
            {
                connection.abort();
                self.counters.idle_kicks += 1;
                self.monitor_connection(index, Some("idle_timeout"));
                self.mark_dirty(index);
            }
        }
    }

    /// Closes all connections, after sending their replies unless `hurry` is set.
    pub(super) fn close_all(&mut self, hurry: bool) {
        for index in 0..self.connections.slots() {
            if let Some(connection) = self.connections.get_mut(index) {
                connection.life.advance(if hurry { Life::Aborted } else { Life::Draining });
                // The core that has it may have stopped.
                connection.session.abandon_transaction();
                self.mark_dirty(index);
            }
        }
    }

    pub(super) fn remove(&mut self, index: u32) {
        self.forget_watched(index);
        let mut connection = self.connections.remove(index);
        assert!(
            connection.receive == Receive::Idle && !connection.out.is_sending(),
            "the kernel has let go of a connection that is removed"
        );
        assert_item_free(&self.engine, &connection.session);
        self.engine.close(&mut connection.session);
        let transport = mem::replace(&mut connection.transport, Transport::Plain);
        if let Some(replies) = transport.into_replies() {
            self.release_output(replies);
        }
        let mut charge = connection.charge;
        self.memory.reconcile(index, &mut charge, Holding::default());
        let core = self.engine.config().core as usize;
        self.node.cores[core].connections.fetch_sub(1, Ordering::Relaxed);
        self.rate_limiters.remove(index);
        self.stopwatch.forget(index);
        self.node.dismiss(connection.listener);
        connection.close();
    }
}

/// Checks, in builds with debug assertions, that no receive is in flight into the item of a value
/// that is arriving: the engine writes, stores or frees it next.
#[inline(always)]
fn assert_item_free(engine: &Engine, session: &Session) {
    if cfg!(debug_assertions) {
        for span in session.item_spans() {
            let start = engine.shard.memory()[span.offset as usize..].as_ptr();
            loans::assert_free(start, span.bytes as usize, "a value's item is used");
        }
    }
}

/// A spare buffer, if there is one.
pub(super) fn spare(buffer: &mut Vec<u8>) -> Option<Vec<u8>> {
    (buffer.capacity() > 0).then(|| mem::take(buffer))
}
