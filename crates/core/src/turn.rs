//! A core's share of a turn, which is one iteration of its thread's event loop.
//!
//! The core handles its completions, exchanges messages with other cores, expires a bounded number
//! of items and requests one send per connection.

use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster_io::CoreCluster;
use crate::context::CoreContext;
use crate::core_message::CoreMessage;
use crate::core_state::CoreState;
use crate::lendable::Lendable;
use crate::limits::stalled::SlowClientTracker;
use crate::limits::unauthenticated::UnauthenticatedClients;
use crate::mesh::Mesh;
use crate::node::SharedNode;
use crate::node_commands::acl::audit_denials;
use crate::node_commands::sentinel::SentinelEvents;
use crate::outbound::{Neighbours, Outbound};
use crate::pubsub::{Publications, release_publishers};
use crate::sending::Sending;
use crate::tracking::redirects::take_redirected;
use crate::tracking::{KeyChanges, notify_flush, record_interests, track_other_nodes};
use ringlane_cluster_types::mode::Mode;
use ringlane_config::Config;
use ringlane_engine::Engine;
use ringlane_engine::cluster::NoPeers;
use ringlane_io::ebb::Traffic;
use ringlane_io::{IoQueue, IoRequest, Token};
use ringlane_metrics::latency::StallCause;
use ringlane_metrics::stats::ConnectionStats;
use ringlane_types::time::Instant;

mod events;
mod heartbeat;
mod journaling;
mod lending;
mod moving;
mod replicating;

/// Interval in milliseconds at which an idle core wakes up to expire items and check its
/// connections. Half a level of the TTL wheel's first ring, so that items expire within a second of
/// their deadline.
const HEARTBEAT_MILLIS: u32 = 250;
/// The heartbeat interval on a cluster node, which has to meet deadlines for other nodes.
const COORDINATION_MILLIS: u32 = 25;
/// Longest wait of a stopping node for a pause between requests.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long the cores of a stopping node wait for clients and transactions.
pub const DRAIN_MAX: Duration = Duration::from_secs(4);
/// Maximum items expired, moved or reclaimed per turn.
pub(crate) const MAINTENANCE_PER_TURN: u32 = 64;
/// The same limit while the memory limit is being lowered, plus one per event of the turn. Lowering
/// takes seconds, and with full slices, clients that wait for each reply would get fewer turns than
/// they have requests.
const LOWERING_PER_TURN: u32 = 4;
/// Maximum node command messages, and connections from other cores, handled per turn: some make a
/// core list all its items.
const MESSAGES_PER_TURN: u32 = 8;
/// Once messages have taken this long, only one more is handled in the turn.
const MESSAGES_TIME: Duration = Duration::from_micros(500);

/// One core of a node. A [`ThreadCores`](crate::ThreadCores) runs it.
pub struct Core {
    core: CoreState,
    mesh: Lendable<Mesh>,
    /// The core's links, on a cluster node.
    cluster: Option<Box<CoreCluster>>,
    /// The core's parts of the replicated log, which replace `journal`, and with a leader `cluster`.
    replicating: Option<Box<replicating::Replicating>>,
    /// The core's end of the write-ahead log, if there is one.
    journal: Option<journaling::CoreJournal>,
    publications: Publications,
    sentinel: SentinelEvents,
    key_changes: KeyChanges,
    unauthenticated: UnauthenticatedClients,
    slow_clients: SlowClientTracker,
    traffic: Traffic,
    sending: Sending,
    io: IoQueue,
    number: usize,
    /// The completions of this turn.
    event_count: u32,
    /// The outcome of this turn so far, apart from its completions.
    outcome: TurnOutcome,
    /// Whether this turn has run the coordinator's due work.
    has_ticked: bool,
    has_stopped: bool,
    /// Whether the node counts this core among its drained ones.
    is_drained: bool,
    /// The uptime of the next heartbeat, which no move may postpone; `None` until the turn ends.
    pub(crate) heartbeat_at: Option<Duration>,
}

/// The outcome of a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TurnOutcome {
    /// There was nothing to do.
    Idle,
    /// All available work is done.
    Worked,
    /// More work is available at once.
    Busy,
}

impl Core {
    /// A core without connections. `listening` describes its listeners, for `stats conns`.
    pub fn new(
        mut engine: Engine,
        node: Arc<SharedNode>,
        mut mesh: Mesh,
        listening: Vec<ConnectionStats>,
    ) -> Self {
        engine.share_subscriptions(mesh.interests.clone());
        let number = engine.config().core as usize;
        let cluster = CoreCluster::new(number as u16, &node).map(Box::new);
        if cluster.is_none() {
            engine.share_sequencer(mesh.sequencer.clone());
        }
        let replicating = replicating::Replicating::new(&mut engine, &node).map(Box::new);
        let journal = node.journal.clone().filter(|_| node.running_log().is_none());
        let journal = journal.map(journaling::CoreJournal::new);
        if node.logs_changes {
            mesh.hold_replies();
        }
        Self {
            core: CoreState::new(engine, node, listening),
            mesh: Lendable::new(mesh),
            cluster,
            replicating,
            journal,
            publications: Publications::default(),
            sentinel: SentinelEvents::default(),
            key_changes: KeyChanges::default(),
            unauthenticated: UnauthenticatedClients::default(),
            slow_clients: SlowClientTracker::default(),
            traffic: Traffic::default(),
            sending: Sending::default(),
            io: IoQueue::with_capacity(256),
            number,
            event_count: 0,
            outcome: TurnOutcome::Idle,
            has_ticked: false,
            has_stopped: false,
            is_drained: false,
            heartbeat_at: None,
        }
    }

    /// The engine.
    #[inline]
    pub fn engine(&self) -> &Engine {
        self.core.engine()
    }

    /// The memory of an [`IoRequest::ReceiveInto`].
    ///
    /// # Panics
    /// If `range` is not a part of the item that the connection receives into.
    pub fn receive_target(&mut self, token: Token, range: Range<usize>) -> &mut [u8] {
        let session = &mut self.core.clients_mut().at(token.index).session;
        session.item_mut().expect("a value is arriving").part_mut(range)
    }

    /// The engine, for snapshots.
    #[inline]
    pub fn engine_mut(&mut self) -> &mut Engine {
        self.core.engine_mut()
    }

    /// Ends the core.
    pub fn into_engine(self) -> Engine {
        self.core.into_engine()
    }

    /// The time of the current turn.
    #[inline]
    pub fn now(&self) -> Instant {
        self.core.view().now()
    }

    #[inline]
    fn node(&self) -> &SharedNode {
        self.core.view().node()
    }

    /// The node's settings as of this core's latest turn.
    #[inline]
    pub(crate) fn settings(&self) -> &Config {
        self.core.view().settings()
    }

    /// The core's number within its node.
    #[inline]
    pub fn number(&self) -> usize {
        self.number
    }

    /// How often the core has passed a batch of messages to another core.
    pub fn batches_sent(&self) -> u64 {
        self.mesh.batches_sent
    }

    /// The next operation for the back end.
    #[inline]
    pub(crate) fn poll_output(&mut self) -> Option<IoRequest> {
        self.io.pop_front()
    }

    /// Begins a turn, and applies changes of the node's state. `micros` is the wrapping uptime.
    pub(crate) fn begin_turn(&mut self, now: Instant, micros: u32) {
        let core = &mut self.core;
        core.begin_turn(now, micros);
        if let Some(end) = self.journal.as_mut().and_then(|it| it.instruct(&mut core.context())) {
            core.pause_until(end);
        }
        if let Some(it) = &mut self.replicating
            && let Some(log) = &mut it.log
            && let Some(end) = log.begin_turn(&mut core.context(), &it.shared)
        {
            core.pause_until(end);
        }
        let node = core.view().node();
        if node.save_backlogs.pauses_clients()
            || node.page_pool.as_ref().is_some_and(|it| it.pauses_clients(now))
        {
            core.pause_until(now.after(Duration::from_millis(1)));
        }
        core.resume_layers(&mut outbound(&mut self.mesh, &mut self.cluster));
        core.end_part(StallCause::Tls);
        core.poll_node(&mut self.mesh);
        (self.event_count, self.outcome, self.has_ticked) = (0, TurnOutcome::Idle, false);
        let mut worked = false;
        while let Some(message) = self.mesh.next_control_message() {
            worked = true;
            self.message(self.mesh.control(), message);
        }
        if let Some(cluster) = &mut self.cluster {
            let cx = &mut self.core.context();
            let node = cx.node;
            worked |= cluster.handle_updates(cx, |update| {
                self.replicating
                    .iter_mut()
                    .for_each(|it| it.on_update(update, node, &mut self.mesh));
            });
            if self.engine().coordinator_mode().is_some_and(Mode::runs_log) && !self.runs_log() {
                self.end_migration();
            }
        }
        self.record_outcome(worked, false);
    }

    /// Serves other cores, and resumes the requests that have waited for them. False
    /// if a budget is used up, so that this turn should have no other.
    pub(crate) fn exchange(&mut self, neighbours: &mut dyn Neighbours) -> bool {
        if self.mesh.has_collected_own() {
            self.publish_early();
        }
        let mut worked = self.serve_cores();
        worked |= self.take_messages();
        self.core.end_part(StallCause::Requests);
        let is_log_overrun = self.is_log_overrun();
        let mut more = !is_log_overrun
            && self.core.advance_transactions(outbound(&mut self.mesh, &mut self.cluster));
        self.mesh.review_blocked(self.core.engine());
        self.core.end_part(StallCause::Transactions);
        let paths = outbound(&mut self.mesh, &mut self.cluster);
        self.core.resume_all(&mut Outbound { neighbours: Some(neighbours), ..paths });
        self.core.end_part(StallCause::Requests);
        if self.core.has_remote_work {
            more |= self.advance_remote_work(is_log_overrun);
        }
        self.record_outcome(worked, more);
        !more && self.core.scheduler().has_time()
    }

    /// Continues the requests that wait for other nodes or for a database. True if work is left.
    #[inline(never)]
    fn advance_remote_work(&mut self, is_log_overrun: bool) -> bool {
        let (mut worked, mut more) = (false, self.replicate());
        if let Some(cluster) = &mut self.cluster {
            if !is_log_overrun
                && !mem::replace(&mut self.has_ticked, true)
                && cluster.tick(&mut self.core.context(), &mut self.mesh)
            {
                self.core.end_barriers(&mut self.mesh);
            }
            worked |= cluster.coordinate(&mut self.core.context(), &mut self.mesh);
            more |= self.core.engine().has_transactions_to_replicate();
            self.core.end_part(StallCause::Cluster);
        }
        if self.core.engine().has_backed_keys() {
            more |= self.core.advance_backed(outbound(&mut self.mesh, &mut self.cluster));
            self.core.end_part(StallCause::Requests);
        }
        self.record_outcome(worked, more);
        more
    }

    /// Publishes the messages of an exchange, so that the other cores of the thread can handle them
    /// in this turn. True if the core has work for another exchange.
    #[inline]
    pub(crate) fn publish_early(&mut self) -> bool {
        if self.mesh.has_collected() {
            // A read of a tracking client must find the changes tracked.
            record_interests(self.core.engine_mut(), &self.mesh);
            // The notifications of a write do not trail its response.
            let more = self.core.notify_changes(outbound(&mut self.mesh, &mut self.cluster));
            self.append_to_journal();
            self.publish();
            self.record_outcome(false, more);
        }
        self.mesh.has_own() || self.engine().has_unblocked()
    }

    /// Ends a turn: does a slice of background work, and requests the sends.
    pub(crate) fn end_turn(&mut self) -> TurnOutcome {
        let mut more = false;
        if let Some(cluster) = &mut self.cluster {
            more |= self.core.announce();
            more |= self.core.exchange_queries(
                &mut cluster.scripts,
                &mut cluster.links,
                &mut self.mesh,
            );
            let cx = &mut self.core.context();
            track_other_nodes(cx.engine, cx.now, &mut self.mesh, &mut cluster.links);
            if self.key_changes.take_remote_events(cx) {
                release_publishers(cx);
                more = true;
            }
            self.core.end_part(StallCause::Cluster);
        }
        more |= self.maintain();
        self.core.end_part(StallCause::Maintenance);
        more |= self.core.notify_changes(outbound(&mut self.mesh, &mut self.cluster));
        let cx = &mut self.core.context();
        let (changes, sentinel) = (&mut self.key_changes, &mut self.sentinel);
        more |= self.publications.deliver_messages(cx, changes, sentinel, &mut self.mesh);
        self.cluster.iter_mut().for_each(|it| self.publications.send_counts(cx, &mut it.links));
        self.core.end_part(StallCause::Notifications);
        more |= self.send_all();
        self.record_outcome(self.event_count > 0, more);
        self.outcome
    }

    #[inline]
    fn record_outcome(&mut self, worked: bool, more: bool) {
        self.outcome = self.outcome.max(match (more, worked) {
            (true, _) => TurnOutcome::Busy,
            (false, true) => TurnOutcome::Worked,
            (false, false) => TurnOutcome::Idle,
        });
    }

    /// Whether messages of other cores wait here, or requests that have got their locks.
    #[inline]
    pub(crate) fn has_arrivals(&self) -> bool {
        self.mesh.has_arrivals() || self.engine().has_unblocked()
    }

    /// The time until the core has work without any event, apart from its heartbeat.
    #[inline]
    pub(crate) fn due_in(&self) -> Option<Duration> {
        match &self.replicating {
            None => self.core.due_in(),
            Some(it) => [
                it.due_in(self.engine(), self.now()),
                self.core.due_in(),
                self.core.replica_wait_ends_in(),
            ]
            .into_iter()
            .flatten()
            .min(),
        }
    }

    /// Whether replies wait for the rest of their batch.
    #[inline]
    pub(crate) fn has_deferred(&self) -> bool {
        self.sending.has_deferred()
    }

    /// Makes the next turn send the replies that wait for the rest of their batch.
    pub(crate) fn end_deferrals(&mut self) {
        self.sending.end_deferrals(self.core.clients_mut());
    }

    /// Closes connections if the node is stopping. Call it after the end of a turn.
    pub(crate) fn stop_if_due(&mut self) {
        // Clients that never pause must not prevent the node from stopping.
        let is_done = (self.outcome == TurnOutcome::Idle || self.node().stopping_for() > PAUSE_MAX)
            && self.wind_down()
            && !self.node().owes_goodbye();
        if is_done && !std::mem::replace(&mut self.has_stopped, true) {
            self.core.warn_of_dirty_items();
        }
    }

    /// Whether the node is stopping and this core may end.
    pub fn has_stopped(&self) -> bool {
        self.has_stopped
    }

    /// Does a slice of the shard's background work. True if there is more.
    #[inline]
    fn maintain(&mut self) -> bool {
        let CoreContext { engine, now, .. } = self.core.context();
        let shard = engine.shard_mut();
        let most =
            if shard.is_lowering() { LOWERING_PER_TURN + self.event_count } else { u32::MAX };
        let has_more = shard.maintain(now, MAINTENANCE_PER_TURN.min(most));
        engine.sweep_fields(now) || has_more
    }

    /// Executes the requests of the mesh, and takes its responses. False if there were none.
    #[inline]
    pub(crate) fn serve_cores(&mut self) -> bool {
        let scheduler = self.core.scheduler();
        let must_wait =
            scheduler.is_held_back() || self.is_log_overrun() && scheduler.is_paused(self.now());
        let cx = &mut self.core.context();
        let served = match &mut self.cluster {
            _ if must_wait => 0,
            None => self.mesh.serve(cx.engine, cx.now, &mut NoPeers),
            Some(cluster) => self.mesh.serve(cx.engine, cx.now, &mut cluster.links),
        };
        self.mesh.replies(|to, response| cx.complete(to, response)) + served > 0
    }

    /// Sends the turn's output to other cores, clients and other nodes. True if work is left.
    #[inline]
    fn send_all(&mut self) -> bool {
        self.end_journal_turn();
        self.core.send_off_connections(&mut self.mesh);
        // Before the sends, which take a while: other cores can process it meanwhile.
        let mut more = self.publish();
        if self.node().has_users() {
            let max = self.core.view().settings().strangers_max();
            let cx = &mut self.core.context();
            self.unauthenticated.check_active(cx.clients, cx.now, max);
            audit_denials(cx);
        }
        more |= self.core.send(&mut self.sending, &mut self.io);
        if let Some(cluster) = &mut self.cluster {
            cluster.links.set_forward_capacity(self.core.engine().forward_capacity());
            more |= self.replicating.as_ref().is_none_or(|it| it.log.is_none())
                && cluster.flush(&mut self.io, &mut self.mesh);
        }
        more |= self.await_journal();
        more |= self.core.has_ready()
            || self.sending.has_long()
            || self.core.scheduler().is_held_back();
        more
    }

    /// Publishes the messages for other cores. True if some have to wait.
    #[inline]
    fn publish(&mut self) -> bool {
        let is_behind = self.mesh.publish();
        while let Some(ring) = self.mesh.next_sleeper() {
            self.io.push_back(IoRequest::Wake(ring));
        }
        is_behind
    }

    /// The time to the next heartbeat: until the coordinator has work, at most until items are due.
    /// In a cluster it is short, since new deadlines may appear meanwhile.
    pub(crate) fn heartbeat_millis(&self) -> u32 {
        match self.core.engine().next_deadline() {
            Some(at) => (at.since(self.now()).as_millis() as u32).clamp(2, COORDINATION_MILLIS),
            None if self.core.engine().has_backed_keys() => COORDINATION_MILLIS,
            None => HEARTBEAT_MILLIS,
        }
    }

    /// Handles messages of other cores. False if there were none.
    fn take_messages(&mut self) -> bool {
        let mut left = MESSAGES_PER_TURN;
        let (mut since, mut any) = (None, false);
        while left > 0
            && let Some((from, message)) = self.mesh.next_message()
        {
            // Transactions have a budget of their own.
            if !matches!(message, CoreMessage::Transaction(_)) {
                // Check the time too: some messages match long keys against long patterns.
                let uptime = self.node().clock.uptime();
                let is_late = uptime - *since.get_or_insert(uptime) > MESSAGES_TIME;
                left = if is_late { 0 } else { left - 1 };
            }
            self.message(from, message);
            any = true;
        }
        any
    }

    fn message(&mut self, from: u32, message: CoreMessage) {
        match message {
            CoreMessage::Connection(socket, kind, share) => _ = self.open(socket, kind, share),
            CoreMessage::Errand(socket, kind, user) => {
                let index = self.open(socket, kind, None);
                self.core.begin_as(index, user.as_deref());
            }
            CoreMessage::Moved(moved) => self.core.take_over(*moved),
            CoreMessage::Query(number, query) => {
                self.core.begin_rare_part();
                self.core.on_query(from, number, query, &mut self.mesh);
                self.core.end_part(StallCause::NodeCommand);
            }
            CoreMessage::Reply(number, reply) => {
                self.core.begin_rare_part();
                self.core.on_reply(from, number, reply, &mut self.mesh);
                self.core.end_part(StallCause::NodeCommand);
            }
            CoreMessage::PageReply(to, reply) => self.core.on_page(to, &reply),
            CoreMessage::Transaction(transaction) => self.core.take_transaction(transaction),
            CoreMessage::Wait(message) => self.core.on_wait(message, &mut self.mesh),
            CoreMessage::Census(message) => {
                let cluster = self.cluster.as_mut().expect("only clusters have replicas");
                self.core.on_ack_count(message, &mut cluster.links);
            }
            CoreMessage::Command(command) => {
                if let Some(cluster) = &mut self.cluster {
                    return cluster.accept(command);
                }
                let replicating = self.replicating.as_mut().expect("only clusters have commands");
                replicating.execute(command, &mut self.core.context(), &mut self.mesh);
            }
            message => self.take_notification(from, message),
        }
    }

    /// Handles a pub/sub or tracking message of core `from`.
    fn take_notification(&mut self, from: u32, message: CoreMessage) {
        let cx = &mut self.core.context();
        match message {
            CoreMessage::Publications(publications) => {
                for (to, publication) in publications {
                    let requester = to.map(|to| (from, to));
                    self.publications.receive(cx.engine, requester, publication);
                }
            }
            CoreMessage::Receivers(counts) => {
                for (to, count) in counts {
                    self.publications.count_receivers(cx, to, count);
                }
            }
            CoreMessage::Changes(keys) => self.key_changes.take_changed_keys(cx.engine, keys),
            CoreMessage::Redirected { from, to, push } => {
                take_redirected(cx.engine, cx.clients, from, to, &push, &mut self.mesh)
            }
            CoreMessage::Flushed(databases) => notify_flush(cx, databases),
            _ => unreachable!("the other messages are handled by the caller"),
        }
    }

    /// Shuts down: stops accepting, replies to received requests, and closes connections. True once
    /// everything is done.
    fn wind_down(&mut self) -> bool {
        let hurry = self.node().stopping_for() > Duration::from_secs(3);
        self.core.close_clients(hurry);
        if let Some(it) = self.replicating.as_mut().and_then(|it| it.tunnels.as_mut()) {
            it.driver.review(&mut self.core.context(), &mut it.links);
        }
        self.sending.send(&mut self.core.send_context(), &mut self.io);
        self.await_journal();
        let is_late = self.node().stopping_for() > DRAIN_MAX;
        // A collection that a long command has only partly changed cannot be saved.
        let is_busy = self.engine().has_transactions() || self.engine().has_pipelined_writes();
        let is_drained = self.core.context().clients.table().count() == 0 && !is_busy;
        if std::mem::replace(&mut self.is_drained, is_drained) != is_drained {
            self.node().count_drained(is_drained);
        }
        // A transaction of any core may still need this one, or be on its way here.
        let are_all_drained = self.node().drained_cores() == self.engine().config().core_count;
        (are_all_drained && !self.has_arrivals() && !self.awaits_replica() || is_late)
            && self.core.engine().unfinished_keys().next().is_none()
            && !self.core.engine().shard().is_mid_transaction()
    }
}

/// The outgoing paths from a core to others.
fn outbound<'w>(mesh: &'w mut Mesh, cluster: &'w mut Option<Box<CoreCluster>>) -> Outbound<'w> {
    let links = cluster.as_deref_mut().map(|cluster| &mut cluster.links);
    Outbound { mesh, links, neighbours: None }
}
