//! A core's event loop: runs one turn (iteration) after another, and sleeps when idle.
//!
//! A turn reads the clock, handles net ring events and messages from other cores, expires a bounded
//! number of items, publishes messages to other cores and submits one send per connection, all with
//! one system call. Polling before sleep must pay off: it halves the latency of a single connection
//! but only burns CPU with fifty, so a core polls while few connections are active and most
//! arrivals come before the polling would end.

use std::mem;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::accepting::Acceptors;
use super::cluster::core::CoreCluster;
use super::connection::{Connection, Life, Receive};
use super::core_message::CoreMessage;
use super::core_state::CoreState;
use super::links::LinkTable;
use super::listener::Listener;
use super::mesh::Mesh;
use super::node::Node;
use super::outbound::Outbound;
use super::pinning::AutoPin;
use super::quota::QuotaShare;
use super::sending::Sending;
use super::snapshots::CoreSnapshots;
use super::wakeup_coalescing::WakeupCoalescing;
use ringlane_config::{ListenerKind, ListenerReach};
use ringlane_engine::Engine;
use ringlane_engine::cluster::NoPeers;
use ringlane_metrics::latency::StallCause;
use ringlane_sys::net_ring::{NetEvent, NetRing, Received, Token};
use ringlane_sys::prefault::Prefaulter;

mod heartbeat;
mod idling;
mod journaling;
mod prefetch;
mod saving;
mod warm_restart;

/// Interval in milliseconds at which an idle core wakes up to expire items and check its
/// connections. Half a level of the TTL wheel's first ring, so that items expire within a second of
/// their deadline.
const HEARTBEAT_MILLIS: u32 = 250;
/// The same on a cluster node, which has deadlines for other nodes to meet.
const COORDINATION_MILLIS: u32 = 25;
/// Longest wait of a stopping node for a pause between requests.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Maximum items expired, moved or reclaimed per turn.
const MAINTENANCE_PER_TURN: u32 = 64;
/// The same limit while the memory limit is being lowered, plus one per event of the turn. Lowering
/// takes seconds, and with full slices, clients that wait for each reply would get fewer turns than
/// they have requests.
const LOWERING_PER_TURN: u32 = 4;
/// Maximum node command messages, and connections from other cores, handled per turn: some make a
/// core list all its items.
const MESSAGES_PER_TURN: u32 = 8;
/// After this long, one more is handled.
const MESSAGES_TIME: Duration = Duration::from_micros(500);
/// Input of a turn beyond which connections that send much are paced, and what is much.
const TURN_INPUT_BYTES: usize = 256 << 10;
const PACED_BYTES_MIN: usize = 8 << 10;
/// Output buffers kept for reuse after a quiet period.
const OUTPUT_BUFFERS_KEPT_LONG: usize = 16;

/// One core.
pub(super) struct Worker {
    net: NetRing,
    mesh: Mesh,
    core: CoreState,
    /// Its cluster I/O, on a cluster node.
    cluster: Option<Box<CoreCluster>>,
    /// The core's end of the write-ahead log, if there is one.
    journal: Option<journaling::CoreJournal>,
    acceptors: Acceptors,
    events: Vec<NetEvent>,
    /// Bytes that this turn has received into buffers.
    input_bytes: usize,
    sending: Sending,
    wakeup_coalescing: WakeupCoalescing,
    doorbell: usize,
    heartbeat_armed: bool,
    /// A snapshot is being saved or loaded, or an order may have come.
    minds_snapshots: bool,
    prefaulter: Prefaulter,
    pin: Option<Box<AutoPin>>,
}

/// The outcome of a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TurnOutcome {
    /// There was nothing to do.
    Idle,
    /// All available work is done.
    Worked,
    /// More work is available at once.
    Busy,
}

/// The parts of a worker.
pub(super) struct WorkerParts {
    /// Its net ring.
    pub net: NetRing,
    /// Its ends of the rings between cores.
    pub mesh: Mesh,
    /// Its engine.
    pub engine: Engine,
    /// State shared by all cores of the node.
    pub node: Arc<Node>,
    /// Its listeners.
    pub listeners: Vec<Listener>,
    /// Prefaults its memory.
    pub prefaulter: Prefaulter,
    /// Its pin, under `--pin auto`.
    pub pin: Option<Box<AutoPin>>,
}

impl Worker {
    /// A worker that has not started.
    pub(super) fn new(parts: WorkerParts) -> Self {
        let WorkerParts { net, mesh, engine, node, listeners, prefaulter, pin } = parts;
        let doorbell = engine.config().core as usize;
        let cluster = CoreCluster::new(doorbell as u16, &node).map(Box::new);
        let wakeup_coalescing = WakeupCoalescing::new(if cluster.is_some() {
            Duration::ZERO
        } else {
            node.config.gather
        });
        let mut core = CoreState::new(engine, node, &listeners);
        core.take_settings();
        Self {
            net,
            mesh,
            journal: core.node.journal.clone().map(journaling::CoreJournal::new),
            core,
            cluster,
            acceptors: Acceptors::new(listeners),
            events: Vec::with_capacity(256),
            input_bytes: 0,
            sending: Sending::default(),
            wakeup_coalescing,
            doorbell,
            heartbeat_armed: false,
            minds_snapshots: true,
            prefaulter,
            pin,
        }
    }

    /// Runs until the node shuts down and everything due has been sent. Returns its engine.
    ///
    /// It never yields to its executor, which has no other task and might not resume it: see
    /// [`super::executor`].
    pub(super) fn run(mut self, snapshots: &mut Option<CoreSnapshots>) -> Engine {
        self.core.node.doorbells[self.doorbell].set_ring(self.net.fd());
        self.acceptors.start(&mut self.net);
        loop {
            // The measurement costs a system call or two, so it runs only with debug logging.
            let is_measured = log::max_level() >= log::LevelFilter::Debug;
            let begun = is_measured.then(|| self.core.poll_policy.busy());
            let outlook = self.turn();
            let timer = &mut self.core.turns.timer;
            timer.has_worked = outlook != TurnOutcome::Idle;
            timer.has_left_work = outlook == TurnOutcome::Busy;
            // Clients that never pause must not prevent the node from stopping.
            if self.core.node.is_stopping()
                && (outlook == TurnOutcome::Idle || self.core.node.stopping_for() > PAUSE_MAX)
                && self.wind_down()
                && !self.core.node.owes_goodbye()
            {
                break;
            }
            let saves = self.minds_snapshots && self.save(snapshots);
            let is_busy = outlook == TurnOutcome::Busy || saves || self.mesh.has_arrivals();
            if is_busy || is_measured {
                self.submit();
            }
            if let Some(begun) = begun {
                self.core.poll_policy.record_turn(begun);
            }
            if !is_busy {
                self.wait_for_work();
            }
        }
        self.core.node.doorbells[self.doorbell].set_ring(-1);
        self.core.engine
    }

    /// Runs a turn. Its kernel operations are queued when it returns, not submitted yet.
    fn turn(&mut self) -> TurnOutcome {
        let core = &mut self.core;
        core.begin_turn(core.node.clock.now_with_micros());
        Rc::get_mut(&mut core.scratch).expect("borrowed within a turn only").reset();
        self.journal.iter_mut().for_each(|journal| journal.instruct(core));
        core.resume_layers(&mut outbound(&mut self.mesh, &mut self.cluster));
        core.end_part(StallCause::Tls);
        let mut events = mem::take(&mut self.events);
        self.net.reap(&mut events);
        self.core.track_changes(&self.mesh);
        self.core.poll_settings();
        self.core.poll_users(&mut self.mesh);
        self.core.poll_watchers();
        let event_count = events.len() as u32;
        let mut worked = event_count > 0;
        while let Some(message) = self.mesh.next_control_message() {
            worked = true;
            self.message(self.mesh.control(), message);
        }
        if let Some(cluster) = &mut self.cluster {
            worked |= cluster.handle_updates(&mut self.core);
        }
        self.input_bytes = 0;
        self.look_ahead(&events);
        for event in events.drain(..) {
            self.handle(event);
        }
        self.events = events;

        let now = self.core.now;
        worked |= self.serve_cores();
        worked |= self.take_messages();
        self.core.end_part(StallCause::Requests);
        let links = self.cluster.as_mut().map(|cluster| &mut cluster.links);
        let mut more = self.core.advance_transactions(&mut self.mesh, links);
        self.core.end_part(StallCause::Transactions);
        self.resume_stalled();
        self.core.end_part(StallCause::Requests);
        if let Some(cluster) = &mut self.cluster {
            worked |= cluster.coordinate(&mut self.core, &mut self.mesh);
            more |= self.core.engine.has_transactions_to_replicate();
            more |= self.core.announce();
            self.core.track_other_nodes(&mut self.mesh, &mut cluster.links);
            self.core.end_part(StallCause::Cluster);
        }
        more |= self.maintain(event_count);
        self.core.end_part(StallCause::Maintenance);
        self.core.notify_changes(&mut self.mesh, self.cluster.as_mut().map(|it| &mut it.links));
        more |= self
            .core
            .notify_blocked_clients(&mut self.mesh, self.cluster.as_mut().map(|it| &mut it.links));
        more |= self.core.deliver_messages(&mut self.mesh);
        self.core.end_part(StallCause::Notifications);
        more |= self.prefaulter.follow(&mut self.core.engine.shard, now);
        more |= self.send_all();
        match (more, worked) {
            (true, _) => TurnOutcome::Busy,
            (false, true) => TurnOutcome::Worked,
            (false, false) => TurnOutcome::Idle,
        }
    }

    /// Does a slice of the shard's background work in a turn of so many events. True if there is more.
    #[inline]
    fn maintain(&mut self, event_count: u32) -> bool {
        let shard = &mut self.core.engine.shard;
        let most = if shard.is_lowering() { LOWERING_PER_TURN + event_count } else { u32::MAX };
        let has_more = shard.maintain(self.core.now, MAINTENANCE_PER_TURN.min(most));
        self.core.engine.sweep_fields(self.core.now) || has_more
    }

    /// Takes the responses of other cores and executes their requests. False if there were none.
    #[inline]
    fn serve_cores(&mut self) -> bool {
        let core = &mut self.core;
        let now = core.now;
        let replied = self.mesh.replies(|to, response| core.complete(to, response)) > 0;
        let served = match &mut self.cluster {
            _ if core.is_held_back() || core.is_log_overrun && core.is_paused() => 0,
            None => self.mesh.serve(&mut core.engine, now, &mut NoPeers),
            Some(cluster) => self.mesh.serve(&mut core.engine, now, &mut cluster.links),
        };
        replied || served > 0
    }

    /// Ends a turn: hands over what it has for other cores, clients and other nodes. True if work is left.
    #[inline]
    fn send_all(&mut self) -> bool {
        self.end_journal_turn();
        // Before the sends, which take a while: other cores can process it meanwhile.
        let mut more = self.mesh.publish();
        while let Some(ring) = self.mesh.next_sleeper() {
            self.net.wake(ring);
        }
        self.enforce_limits();
        self.core.notify_watchers();
        self.sending.send(&mut self.core, &mut self.net);
        more |= self.core.notify_watchers_late();
        if let Some(cluster) = &mut self.cluster {
            cluster.links.set_forward_capacity(self.core.engine.forward_capacity());
            more |= cluster.flush(&mut self.net, &mut self.mesh);
        }
        more |= self.await_journal();
        more |= self.core.has_ready() || self.sending.has_long() || self.core.is_held_back();
        if !self.heartbeat_armed {
            let millis = self.heartbeat_millis();
            self.net.heartbeat(millis);
            self.core.expect_heartbeat(millis);
            self.heartbeat_armed = true;
        }
        more
    }

    /// Enforces the limits of the clients that were active in this turn, before their replies are
    /// sent.
    fn enforce_limits(&mut self) {
        if self.core.node.config.auth_file.is_some() {
            self.core.check_unauthenticated_clients();
            self.core.audit_denials();
        }
        if self.core.has_rate_limiters() {
            self.core.reconcile_rate_limiters();
        }
    }

    /// How long an idle core may sleep: until the coordinator has work, at most until items are
    /// due. In a cluster not for long, since new deadlines may appear meanwhile.
    fn heartbeat_millis(&self) -> u32 {
        match self.core.engine.next_deadline() {
            Some(at) => (at.since(self.core.now).as_millis() as u32).clamp(2, COORDINATION_MILLIS),
            None => HEARTBEAT_MILLIS,
        }
    }

    fn submit(&mut self) {
        let wanted = self.net.queue.has_submissions()
            || self.net.queue.is_flagged()
            || self.net.queue.has_work();
        if wanted && let Err(error) = self.net.queue.submit() {
            panic!("io_uring_enter failed for good: {error}");
        }
    }

    fn handle(&mut self, event: NetEvent) {
        if let Some(cluster) = &mut self.cluster
            && LinkTable::own(&event)
        {
            let (engine, now) = (&mut self.core.engine, self.core.now);
            return cluster.handle(event, &mut self.net, |links, from, body| {
                engine.frame(from, body, now, links);
            });
        }
        match event {
            NetEvent::Received { token, buffer, ended } => self.received(token, buffer, ended),
            NetEvent::Sent { token, output, outcome } => {
                self.sending.sent(&mut self.core, token, output, outcome);
            }
            NetEvent::ReceiveEnded { token, outcome } => {
                let Some(connection) = self.core.connection(token) else { return };
                if !connection.receive.end() {
                    return self.net.record_stale();
                }
                match outcome {
                    Ok(()) => connection.life.advance(Life::HalfClosed),
                    Err(libc::ENOBUFS) => {
                        self.core.counters.read_buf_oom += 1;
                        self.core.ready_lists.starved.push(token.index);
                    }
                    Err(libc::ECANCELED) => {}
                    Err(_) => connection.life.advance(Life::Aborted),
                }
                self.core.mark_dirty(token.index);
            }
            NetEvent::ReceivedInto { token, outcome } => self.filled(token, outcome),
            NetEvent::Accepted { listener, socket } => self.accepted(listener, socket),
            NetEvent::AcceptEnded { listener, error } => {
                if !self.core.node.is_stopping() {
                    self.acceptors.ended(listener, error, &mut self.net, &self.core);
                }
            }
            NetEvent::Woken => {}
            NetEvent::Rung => self.minds_snapshots = true,
            NetEvent::Heartbeat => self.heartbeat(),
        }
    }

    /// Does what is due a few times a second.
    fn received(&mut self, token: Token, buffer: Received, ended: bool) {
        let core = &mut self.core;
        let connection = core.connection(token);
        if let Some(connection) = connection.filter(|it| it.receive.uses_buffers()) {
            if ended {
                connection.receive.end();
            }
            let now = core.now;
            let bytes = self.net.bytes(&buffer);
            core.time_arrival(token.index, bytes.len());
            let connection = core.connections.at(token.index);
            core.poll_policy.record_arrival(connection, now);
            core.eof_probes.record(connection);
            core.counters.bytes_read += bytes.len() as u64;
            self.input_bytes += bytes.len();
            let is_much = self.input_bytes > TURN_INPUT_BYTES
                || connection.is_paced()
                || core.memory.pressure_level() > 0;
            if is_much && bytes.len() > PACED_BYTES_MIN {
                connection.pace();
            }
            let is_plain = connection.transport.is_plain();
            let outbound = &mut outbound(&mut self.mesh, &mut self.cluster);
            if is_plain {
                core.input(token.index, bytes, outbound);
            } else {
                core.input_through_layer(token.index, bytes, outbound);
            }
            if ended {
                core.ready_lists.receive_again(core.connections.at(token.index));
            }
        } else {
            self.net.record_stale();
        }
        self.net.recycle(buffer);
    }

    fn filled(&mut self, token: Token, outcome: Result<usize, i32>) {
        let core = &mut self.core;
        let now = core.now;
        let connection = core.connection(token);
        let Some(connection) = connection.filter(|it| it.receive == Receive::IntoItem) else {
            return self.net.record_stale();
        };
        connection.receive.end_into_item();
        connection.session.received(outcome.unwrap_or(0));
        match outcome {
            Ok(0) => connection.life.advance(Life::HalfClosed),
            Ok(bytes) => {
                core.time_arrival(token.index, bytes);
                let connection = core.connections.at(token.index);
                core.poll_policy.record_arrival(connection, now);
                core.counters.bytes_read += bytes as u64;
                self.input_bytes += bytes;
                if self.input_bytes > TURN_INPUT_BYTES {
                    connection.pace();
                }
                core.ready_lists.receive_again(core.connections.at(token.index));
                core.input(token.index, &[], &mut outbound(&mut self.mesh, &mut self.cluster));
            }
            Err(libc::EINTR | libc::EAGAIN | libc::ECANCELED) => {}
            Err(_) => connection.life.advance(Life::Aborted),
        }
        core.mark_dirty(token.index);
    }

    fn accepted(&mut self, listener: u32, socket: OwnedFd) {
        let (reach, kind) = self.acceptors.offer(listener);
        let node = self.core.node.clone();
        let admitted = self.core.admit_address(&socket, kind).ok();
        let Some(share) = admitted.filter(|_| node.admit(kind)) else {
            self.core.counters.rejected_connections += 1;
            return super::listener::refuse(&socket, kind);
        };
        self.core.counters.total_connections += 1;
        let here = self.doorbell;
        let core = match reach {
            ListenerReach::Core => here,
            ListenerReach::Node => node.least_loaded_core(here),
        };
        node.cores[core].connections.fetch_add(1, Ordering::Relaxed);
        if core == here {
            self.open(socket, kind, share);
        } else {
            self.mesh.send(core as u32, CoreMessage::Connection(socket, kind, share));
        }
    }

    fn open(&mut self, socket: OwnedFd, kind: ListenerKind, share: Option<Box<QuotaShare>>) -> u32 {
        let CoreState { connections, memory, now, node, .. } = &mut self.core;
        let tls = node.tls.as_ref();
        let connection = connections
            .open(|token| Connection::new(socket, kind, tls, token, memory.clone(), *now));
        connection.arm_first(&mut self.net);
        let token = connection.token;
        if connection.is_unauthenticated() {
            self.core.record_unauthenticated(token);
        }
        if let Some(share) = share {
            self.core.meter_address(token.index, *share);
        }
        self.core.monitor_connection(token.index, None);
        token.index
    }

    /// Handles messages of other cores. False if there were none.
    fn take_messages(&mut self) -> bool {
        let mut left = MESSAGES_PER_TURN;
        let mut since = None;
        while left > 0
            && let Some((from, message)) = self.mesh.next_message()
        {
            // Some compare long keys with long patterns.
            if since.get_or_insert_with(std::time::Instant::now).elapsed() > MESSAGES_TIME {
                left = 1;
            }
            // These have a budget of their own.
            left -= u32::from(!matches!(message, CoreMessage::Transaction(_)));
            self.message(from, message);
        }
        since.is_some()
    }

    fn message(&mut self, from: u32, message: CoreMessage) {
        match message {
            CoreMessage::Connection(socket, kind, share) => _ = self.open(socket, kind, share),
            CoreMessage::Errand(socket, kind, user) => {
                let index = self.open(socket, kind, None);
                self.core.begin_as(index, user.as_deref());
            }
            CoreMessage::Query(number, query) => {
                self.core.begin_rare_part();
                let reply = self.core.reply_to_query(query);
                self.core.end_part(StallCause::NodeCommand);
                self.mesh.send(from, CoreMessage::Reply(number, reply));
            }
            CoreMessage::Reply(number, reply) => {
                self.core.begin_rare_part();
                self.core.on_reply(from, number, reply, &mut self.mesh);
                self.core.end_part(StallCause::NodeCommand);
            }
            CoreMessage::Transaction(transaction) => self.core.take_transaction(transaction),
            CoreMessage::Wait(message) => self.core.on_wait(message, &mut self.mesh),
            CoreMessage::Census(message) => {
                let cluster = self.cluster.as_mut().expect("only clusters have replicas");
                self.core.on_ack_count(message, &mut cluster.links);
            }
            CoreMessage::Command(command) => {
                let cluster = self.cluster.as_mut().expect("only clusters have commands");
                cluster.accept(command);
            }
            message => self.core.take_publications(from, message, &mut self.mesh),
        }
    }

    /// Resumes connections that were held back or lacked buffers.
    fn resume_stalled(&mut self) {
        let core = &mut self.core;
        core.resume_stalled(&mut outbound(&mut self.mesh, &mut self.cluster));
        core.resume_replies(&mut self.mesh);
        core.ready_lists.resume_receives(&mut core.connections, TURN_INPUT_BYTES);
    }

    /// Shuts down: stops accepting, replies to received requests, and closes connections. True once
    /// everything is done.
    fn wind_down(&mut self) -> bool {
        self.core.close_all(self.core.node.stopping_for() > Duration::from_secs(3));
        self.sending.send(&mut self.core, &mut self.net);
        self.await_journal();
        let is_late = self.core.node.stopping_for() > Duration::from_secs(4);
        // A collection that a long command has changed in part could not be saved.
        (self.core.connections.count() == 0 && !self.core.engine.has_locks() || is_late)
            && self.core.engine.unfinished_keys().next().is_none()
            && !self.core.engine.shard.is_mid_transaction()
    }
}

/// The outgoing paths from a core to others.
fn outbound<'w>(mesh: &'w mut Mesh, cluster: &'w mut Option<Box<CoreCluster>>) -> Outbound<'w> {
    Outbound { mesh, links: cluster.as_deref_mut().map(|cluster| &mut cluster.links) }
}
