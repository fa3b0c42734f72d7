//! Runs a node's replica of the log: passes it the roster's terms, the messages of other nodes and the
//! reports of the cores, and reports to the cluster manager.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::{Receiver, Sender};
use std::time::Duration;

use super::checkpoints::Checkpoints;
use super::cores::Cores;
use super::event_setting::SentEventSettings;
use super::full_members::FullMembers;
use super::lag::Lag;
use super::lease::GrantedLease;
use super::loaded_scripts::LoadedScripts;
use super::replica_reads::ReplicaReads;
use super::service::{Goal, Service, ServiceContext, grace_of};
use super::store::{Activity, Store};
use super::streams::{Streams, replicator_of};
use super::surroundings::{Surroundings, Topic};
use crate::checkpoint::ADOPTED;
use crate::context::CoreContext;
use crate::core_message::{CoreEvent, CoreMessage};
use crate::links::LinkTable;
use crate::manager_reports::ManagerReport;
use crate::node::SharedNode;
use crate::node_view::NodeView;
use crate::shared_replication::{Leader, LogLimits, Order, Report, SharedReplication};
use ringlane_cluster::identity::NodeKey;
use ringlane_cluster::link::{LinkEvent, Peer};
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster::succession::{OwnState, Succession};
use ringlane_config::ClusterConfig;
use ringlane_engine::Quorums;
use ringlane_replication::{Event, Message, NodeId, Progress, Replica, Start};
use ringlane_types::time::Instant;

/// The pause before a replica whose store has failed tries again. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(16);
/// The heartbeats for which a leader that reaches too few members only pauses its clients.
const CUT_OFF_HEARTBEATS_MAX: u32 = 2;
/// The heartbeats that a failover may take, beyond its detection, before it is reported as an outage.
const FAILOVER_HEARTBEATS: u32 = 6;
/// Sessions are numbered from the time of the start, so that they follow those of earlier processes.
const SESSIONS_PER_MILLISECOND: u64 = 1 << 16;

/// The part of a node that runs its replica.
pub(crate) struct Replicator {
    me: NodeId,
    limits: LogLimits,
    /// `None` until the roster has admitted this process.
    replica: Option<Replica>,
    /// The replica has to end: it belongs to a roster that this node has given up, or the node stops.
    is_outdated: bool,
    /// The node stops, and has no clients left.
    is_stopping: bool,
    succession: Succession,
    /// The replica has yet to learn of the latest roster.
    has_new_roster: bool,
    service: Service,
    goal: Goal,
    /// Where the cores forward to.
    leader: Option<Leader>,
    quorums: Option<Quorums>,
    /// The heartbeats since fewer members than a read quorum have been reachable.
    cut_off_for: Option<u32>,
    /// The uptime since which this leader's clients have been waiting for its next term to begin.
    between_terms_since: Option<Duration>,
    /// The heartbeats since any leader was known to serve.
    unserved_for: u32,
    reads: ReplicaReads,
    lag: Lag,
    full_members: FullMembers,
    event_setting: SentEventSettings,
    lease: GrantedLease,
    scripts: Option<LoadedScripts>,
    around: Surroundings,
    streams: Streams,
    reports: Receiver<(u32, Report)>,
    /// A snapshot that waits until the service has logged this many bytes.
    snapshot: Option<(u64, Sender<()>)>,
    checkpoints: Checkpoints,
    needs_review: bool,
    review_at: Option<Instant>,
    lease_ends_at: Option<Instant>,
    /// When a copy may go on.
    copy_at: Option<Instant>,
    retry_at: Option<Instant>,
    retry_pause: Duration,
    /// The last epoch that was reported as settled.
    settled_epoch: u64,
}

impl Replicator {
    pub(crate) fn new(node: &SharedNode, shared: &Arc<SharedReplication>, hash_seed: u64) -> Self {
        let cluster = node.config.cluster.as_ref().expect("only a cluster replicates");
        let me = NodeKey::of(&cluster.node_id);
        Self {
            me: me.into(),
            limits: shared.limits,
            replica: None,
            is_outdated: false,
            is_stopping: false,
            succession: Succession::new(me, node.boot, cluster.replication),
            has_new_roster: false,
            service: Service::default(),
            goal: Goal::Serve,
            leader: None,
            quorums: None,
            cut_off_for: None,
            between_terms_since: None,
            unserved_for: 0,
            reads: ReplicaReads::default(),
            lag: Lag::default(),
            full_members: FullMembers::default(),
            event_setting: SentEventSettings::default(),
            lease: GrantedLease::new(shared.limits.lease, node.clock.uptime()),
            scripts: node.scripts.clone().map(LoadedScripts::new),
            around: Surroundings::new(Store::new(node, shared, hash_seed)),
            streams: Streams::default(),
            reports: shared.reports.take_receiver(),
            snapshot: None,
            checkpoints: Checkpoints::default(),
            needs_review: false,
            review_at: None,
            lease_ends_at: None,
            copy_at: None,
            retry_at: None,
            retry_pause: RETRY_MIN,
            settled_epoch: 0,
        }
    }

    /// When [`Self::advance`] has work without any event, apart from heartbeats.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        [self.review_at, self.lease_ends_at, self.streams.flush_at(), self.copy_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// A leader shows that it runs, and the other nodes count how long it has not.
    pub(crate) fn on_heartbeat(
        &mut self,
        silent_max: u32,
        cx: &CoreContext<'_>,
        shared: &SharedReplication,
        links: &mut LinkTable,
    ) {
        self.needs_review = true;
        self.cut_off_for = self.cut_off_for.map(|count| count.saturating_add(1));
        self.reads.on_heartbeat();
        let leader = self.replica.as_ref().filter(|_| self.service.is_open());
        shared.status().lags_since =
            self.lag.observe(leader, self.succession.members().len(), cx.now);
        if let Some(leader) = self.succession.on_heartbeat(silent_max) {
            cx.node.report_to_manager(ManagerReport::Silent(leader.into()));
        }
        self.scripts.iter_mut().for_each(LoadedScripts::on_heartbeat);
        if self.succession.is_leader(self.me) {
            self.streams.keep_alive(self.service.is_open(), links);
        }
        let is_served = self.streams.take_served() || self.service.is_open();
        self.unserved_for = if is_served { 0 } else { self.unserved_for.saturating_add(1) };
        let awaited =
            || self.replica.iter().flat_map(Replica::awaited).map(NodeKey::from).collect();
        let mut status = shared.status();
        // A leader's heartbeats can fall on either side of one of this node's.
        status.has_serving_leader = self.unserved_for <= 1;
        status.outage = (self.unserved_for > silent_max + FAILOVER_HEARTBEATS).then(awaited);
    }

    pub(crate) fn on_notice(&mut self, notice: &ManagerNotice, node: &SharedNode) {
        self.succession.on_notice(notice);
        self.needs_review = true;
        match notice {
            ManagerNotice::ViewChanged(_) => self.has_new_roster = true,
            ManagerNotice::Restarted { .. } => (self.is_outdated, self.settled_epoch) = (true, 0),
            ManagerNotice::FreshnessWatermark(metadata) => {
                let stored = self.around.store.checkpoint().metadata.as_ref();
                if stored.is_none_or(|it| it.members != metadata.members) {
                    node.snapshots
                        .iter()
                        .for_each(|it| it.record_members(metadata.members.clone()));
                }
                self.around.store.change_checkpoint(|it| it.metadata = Some((**metadata).clone()));
            }
            _ => {}
        }
    }

    pub(crate) fn on_link(&mut self, event: LinkEvent, cores: &mut Cores<'_>) {
        let (LinkEvent::Up { peer, .. } | LinkEvent::Down { peer, .. }) = event;
        let node = peer.node.into();
        match event {
            _ if peer != replicator_of(node) => return,
            LinkEvent::Up { facts, .. } => {
                self.streams.open(node, &mut self.around.outboxes);
                self.succession.on_link(node, Some(facts.boot));
            }
            LinkEvent::Down { .. } => {
                self.streams.close(node, &mut self.around.outboxes);
                self.succession.on_link(node, None);
            }
        }
        self.needs_review = true;
        self.full_members.on_link(node);
        self.event_setting.on_link(node);
        if let Some(replica) = self.replica.as_mut().filter(|_| !self.is_outdated) {
            replica.on_link(node, &mut self.around.with(cores));
        }
    }

    pub(crate) fn on_frame(&mut self, from: Peer, frame: &[u8]) {
        let node = from.node.into();
        self.needs_review |= from == replicator_of(node) && self.succession.on_frame(node);
        if self.leader.is_some_and(|leader| leader.node == from.node) {
            self.reads.on_leader();
        }
        if from == replicator_of(node) {
            let bytes_max = self.limits.entry_bytes_max;
            self.streams.receive(node, frame, &mut self.around.outboxes, bytes_max);
        }
    }

    /// Passes the streams' output to the links. True if a stream has gained capacity.
    pub(crate) fn flush(
        &mut self,
        now: Instant,
        shared: &SharedReplication,
        links: &mut LinkTable,
    ) -> bool {
        let is_paced = self.service.is_open() && shared.counting_cores.load(SeqCst) == 0;
        let members = self.replica.iter().filter(|_| is_paced).flat_map(Replica::acknowledged);
        let followers = members.filter(|it| it.node != self.me);
        let needed = self.quorums.map_or(0, |it| usize::from(it.replication.larger_quorum()) - 1);
        self.streams.flush(followers, needed, now, &mut self.around.outboxes, links)
    }

    /// Does all work that is possible now. [`Self::dispatch`] has to follow.
    pub(crate) fn advance(&mut self, view: &NodeView, cores: &mut Cores<'_>) {
        self.take_reports(cores);
        self.is_stopping |=
            view.node().is_stopping() && view.node().drained_cores() == cores.count();
        self.is_outdated |= self.is_stopping;
        self.needs_review |= self.review_at.take_if(|at| *at <= view.now()).is_some();
        let uptime = view.node().clock.uptime();
        if let Some((scripts, term)) = self.scripts.as_mut().zip(self.succession.term())
            && self.replica.is_some()
        {
            let leader = self.leader.map(|it| it.node.into());
            scripts.send(term.members.nodes(), leader, view.now(), &mut self.around);
        }
        if self.replica.is_some() {
            self.event_setting.send(view.node(), cores.shared, &mut self.around);
        }
        loop {
            self.take_roster(view, uptime, cores);
            let is_deposed =
                self.take_messages(view, uptime, cores) || self.is_outdated || self.has_new_roster;
            let was_full = self.around.store.is_full(self.limits.queued_bytes_max);
            let goal = if is_deposed { Goal::StepDown } else { self.goal };
            self.needs_review |= self.serve(goal, view, uptime, cores);
            self.needs_review |= self.replica.is_some() && self.may_end_replica();
            self.take_events(view.now());
            if std::mem::take(&mut self.needs_review) {
                self.review(view, cores);
            } else if !self.service.is_entry_due()
                && (!was_full || self.around.store.is_full(self.limits.queued_bytes_max))
            {
                break;
            }
        }
        let wait = self.lease.wait(uptime);
        self.lease_ends_at = wait.map(|wait| view.now().after(wait + Duration::from_millis(1)));
        self.offer_reads(view, cores);
        self.limit_growth(cores);
        let goes_on = |node, session| self.replica.iter().any(|it| it.is_copying_to(node, session));
        self.around.copies.retain(goes_on, cores);
        self.copy_at =
            self.around.copies.pause().map(|it| view.now().after(it + Duration::from_millis(1)));
        let is_full = self.service.is_open()
            && (self.replica.as_ref().is_some_and(|replica| !replica.may_execute())
                || self.around.store.is_full(self.limits.queued_bytes_max))
            || self.service.is_executing()
                && (self.cut_off_for.is_some() || self.goal == Goal::Suspend);
        if cores.shared.is_full.load(SeqCst) != is_full {
            cores.shared.is_full.store(is_full, SeqCst);
            cores.wake_all();
        }
    }

    /// Reports whether this replica is full, and has the cores refuse to grow while followers are.
    fn limit_growth(&mut self, cores: &mut Cores<'_>) {
        let Some((replica, quorums)) = self.replica.as_ref().zip(self.quorums) else { return };
        let is_full = cores.shared.overdrawn_cores.load(SeqCst) > 0;
        self.full_members.send(is_full, self.succession.members(), &mut self.around);
        let limits = self.full_members.limits(replica, quorums.replication.write_quorum());
        if cores.shared.are_followers_full.load(SeqCst) != limits {
            cores.shared.are_followers_full.store(limits, SeqCst);
            cores.order_all(&Order::ReviewMemory);
            if limits {
                log::warn!(kind = "not-stored";
                    "followers are out of memory, so writes that add data are refused: check that \
                     their --memory is that of this node");
            }
        }
    }

    /// Lets the cores read the replica while it has no leader.
    fn offer_reads(&mut self, view: &NodeView, cores: &mut Cores<'_>) {
        let store = &mut self.around.store;
        if self.service.is_open() && self.cut_off_for.is_none() {
            self.reads.on_leader();
        }
        let are_readable = self
            .replica
            .as_ref()
            .is_some_and(|it| !self.service.needs_shards(it) && it.has_caught_up())
            && !self.is_outdated
            && store.is_applied()
            && self.succession.members().contains(&self.me);
        self.reads.advance(are_readable, grace_of(cluster_config(view).operation_timeout), cores);
        store.has_readers = self.reads.may_be_running();
    }

    /// Records the state of the shards for a restart, and only then has the cores change them.
    pub(crate) fn dispatch(&mut self, cx: &mut CoreContext<'_>, cores: &mut Cores<'_>) {
        let activity = match self.quorums.map(|it| it.replication.write_quorum()) {
            _ if !self.service.is_executing() => Activity::Following,
            Some(2..) => Activity::Executing,
            _ => Activity::CommittingAlone,
        };
        self.checkpoints.publish(&self.around.store, activity, cx, cores.shared);
        self.around.store.send_orders(cores);
        if self.is_stopping && self.replica.is_none() && !cores.shared.has_ended.swap(true, SeqCst)
        {
            cores.wake_all();
        }
    }

    fn may_end_replica(&self) -> bool {
        self.is_outdated && !self.service.is_executing() && self.around.store.is_idle()
    }

    fn take_reports(&mut self, cores: &mut Cores<'_>) {
        let mut bytes = 0;
        for (core, report) in self.reports.try_iter() {
            if let Report::Changes { records, .. } = &report {
                bytes += records.len() as u64;
            }
            match report {
                Report::Applied { is_stored } => self.around.store.on_applied(is_stored),
                Report::Part(reply) => {
                    if let Some(offset) = self.service.unlogged_bytes() {
                        self.around.copies.on_part(*reply, offset);
                    }
                }
                Report::Checkpoint(sender) => {
                    let unlogged = self.service.unlogged_bytes().unwrap_or(0) as u64;
                    self.snapshot = Some((self.service.logged_bytes() + unlogged, sender));
                }
                Report::Pause(sender) => {
                    (self.checkpoints.snapshot, self.around.store.is_paused) = (Some(sender), true);
                }
                Report::Resume => self.around.store.is_paused = false,
                Report::ReadsEnded => {
                    self.reads.on_ended();
                    self.around.store.has_readers = self.reads.may_be_running();
                }
                report => self.service.on_report(core, report),
            }
        }
        let queued = &cores.shared.queued_bytes;
        if bytes > 0 && queued.fetch_sub(bytes, SeqCst) > self.limits.queued_bytes_max {
            cores.wake_all();
        }
    }

    /// Passes the roster's term to the replica, unless the cores have to stop or a lease has to end first.
    fn take_roster(&mut self, view: &NodeView, uptime: Duration, cores: &mut Cores<'_>) {
        if self.may_end_replica() {
            (self.replica, self.service) = Default::default();
            self.is_outdated = self.is_stopping;
        }
        if !self.has_new_roster || self.is_outdated {
            return;
        }
        if self.replica.is_none() && self.succession.is_admitted() {
            self.replica = Some(self.start_replica(view.now()));
            self.lease = GrantedLease::new(self.limits.lease, uptime);
        }
        if let Some((replica, term)) = self.replica.as_mut().zip(self.succession.term()) {
            let must_wait = match self.service.is_executing() {
                true => replica.is_deposed_by(term),
                false => {
                    term.number > replica.promised() && !self.lease.admits(term.leader, uptime)
                }
            };
            if must_wait {
                return;
            }
            let holders = self.succession.holders(&self.around.store.checkpoint().holders);
            if self.around.store.checkpoint().holders != holders {
                self.around.store.change_checkpoint(|it| it.holders = holders);
            }
            replica.on_term(term, &mut self.around.with(cores));
        }
        (self.has_new_roster, self.needs_review) = (false, true);
    }

    fn start_replica(&mut self, now: Instant) -> Replica {
        let lineage = self.succession.roster().expect("it has admitted this node").lineage;
        self.around.store.change_checkpoint(|it| {
            if std::mem::replace(&mut it.lineage, lineage) != lineage {
                (it.progress, it.holders) = (Progress::LOST, Vec::new());
            }
        });
        let progress = self.around.store.checkpoint().progress;
        let stored_term = progress.keys().max(progress.bound).unwrap_or_default().term;
        let term = self.succession.term().map_or(0, |term| term.number).max(stored_term);
        let first_session = now.as_millis() * SESSIONS_PER_MILLISECOND;
        Replica::new(Start { node: self.me, term, progress, first_session }, self.limits.replica)
    }

    /// Passes messages to the replica. True if one of a later term has to wait.
    fn take_messages(&mut self, view: &NodeView, uptime: Duration, cores: &mut Cores<'_>) -> bool {
        let is_ready = !self.is_outdated && self.lease.wait(uptime).is_none();
        let Some(replica) = self.replica.as_mut().filter(|_| is_ready) else { return false };
        let lineage = self.around.store.checkpoint().lineage;
        // The highest term comes first, so that a deposed leader cannot renew its lease.
        let term_of = |message: &[u8]| match Topic::of(message, lineage)? {
            (Topic::Log, body) => Some(Message::read(body).ok()?.term),
            _ => Some(u64::MAX),
        };
        while !self.around.store.is_full(self.limits.queued_bytes_max)
            && let Some((node, message)) = self.streams.fronts().max_by_key(|it| term_of(it.1))
        {
            let mut front = Topic::of(message, lineage);
            match (front.take_if(|(topic, _)| *topic != Topic::Log), &mut self.scripts) {
                (Some((Topic::Full, body)), _) => self.full_members.on_message(node, body),
                (Some((Topic::Events, body)), _) => {
                    self.event_setting.on_message(body, view.node(), cores.shared)
                }
                (Some((topic, body)), Some(scripts)) => {
                    scripts.on_message(node, topic, body, view.now(), &mut self.around);
                }
                _ => {}
            }
            match front.map(|(_, body)| Message::read(body)) {
                Some(Ok(message)) if message.term >= replica.promised() => {
                    let is_later = message.term > replica.promised();
                    if is_later && (self.service.is_executing() || !self.lease.admits(node, uptime))
                    {
                        return true;
                    }
                    self.lease.on_message(node, &message.body, uptime);
                    replica.on_message(node, &message, &mut self.around.with(cores));
                }
                Some(Err(_)) => self.streams.reject(node),
                _ => {}
            }
            self.streams.pop(node);
        }
        false
    }

    /// Appends, stores and commits. True if the service has entered another phase.
    fn serve(
        &mut self,
        goal: Goal,
        view: &NodeView,
        uptime: Duration,
        cores: &mut Cores<'_>,
    ) -> bool {
        let Some(replica) = &mut self.replica else {
            // A node that waits for its cluster can still take a snapshot.
            let store = &mut self.around.store;
            self.snapshot.take().into_iter().for_each(|(_, it)| store.add_snapshot(it));
            store.advance(cores.shared).expect("only a replica adds records");
            store.take_durable();
            return false;
        };
        let config = cluster_config(view);
        // Clients wait for a copy without which no quorum exists.
        let rate = self.service.is_open().then_some(config.rebalance_bytes_per_second);
        self.around.copies.set_pace(uptime, rate);
        let (around, node, timeout) = (&mut self.around, view.node(), config.operation_timeout);
        let cx = &mut ServiceContext { replica, around, cores, node, uptime, timeout };
        self.service.append(cx);
        let is_logged = |bytes| {
            self.service
                .unlogged_bytes()
                .is_some_and(|unlogged| unlogged == 0 || self.service.logged_bytes() >= bytes)
        };
        if let Some((_, snapshot)) = self.snapshot.take_if(|(bytes, _)| is_logged(*bytes)) {
            cx.around.store.add_snapshot(snapshot);
        }
        let mut has_failed = cx.around.store.advance(cx.cores.shared).is_err();
        if !has_failed {
            if let Some(progress) = cx.around.store.take_durable() {
                cx.replica.on_stored(progress, &mut cx.around.with(cx.cores));
            }
            cx.replica.on_capacity(&mut cx.around.with(cx.cores));
            cx.around.copies.drop_unclaimed();
        }
        let has_moved = !has_failed && self.service.advance(goal, cx);
        if self.service.take_divergence() {
            cx.around.store.give_up(cx.cores.shared);
            has_failed = true;
        }
        if has_failed {
            let bound = cx.around.store.checkpoint().progress.bound;
            cx.replica.on_store_failed(bound, &mut cx.around.with(cx.cores));
        }
        has_moved
    }

    fn take_events(&mut self, now: Instant) {
        for event in self.around.events.drain(..) {
            self.needs_review = true;
            match event {
                Event::NeedsTerm { term, leader } => self.succession.request_leader(term, leader),
                Event::CanSettle { .. } => {}
                Event::DataLost { fallback: Some(ADOPTED) } => {
                    log::warn!(kind = "members";
                        "the cluster starts from a snapshot that it has not written itself: it has no \
                         write from after that snapshot");
                }
                Event::DataLost { .. } if !self.succession.has_history() => {
                    log::info!(kind = "members"; "no node has data: the cluster starts empty");
                }
                Event::DataLost { .. } => {
                    log::warn!(kind = "members";
                        "too few replicas have all their data: acknowledged writes may be lost");
                }
                Event::StoreFailed => {
                    log::warn!(kind = "not-stored";
                        "this replica cannot store the log, and counts for no quorum until it has \
                         copied all keys: check that its --memory and --max-item-size are those of \
                         the leader");

                    self.retry_at = Some(now.after(self.retry_pause));
                    self.retry_pause = (2 * self.retry_pause).min(RETRY_MAX);
                }
            }
        }
    }

    fn current_quorums(&self) -> Option<Quorums> {
        let stores =
            |node: &NodeId| self.replica.as_ref().is_none_or(|it| !it.has_dropped_out(*node));
        Some(Quorums {
            replication: self.succession.replication()?,
            reachable: self.succession.reachable_members().count() as u8,
            storing: self.succession.reachable_members().filter(stores).count() as u8,
        })
    }

    /// Decides what the node should do next, and reports that to the cluster manager.
    fn review(&mut self, view: &NodeView, cores: &mut Cores<'_>) {
        let (node, now) = (view.node(), view.now());
        let leader = self.succession.term().map(|term| term.leader);
        let mut status = cores.shared.status();
        (status.leader, status.is_serving) = (leader.map(NodeKey::from), self.service.is_open());
        status.position = self.around.store.checkpoint().progress.data;
        drop(status);
        let term = self.succession.reachable_term().filter(|_| !self.service.is_executing());
        let leader = term.map(|term| Leader { node: term.leader.into(), term: term.number });
        let former = std::mem::replace(&mut self.leader, leader);
        if former != leader {
            cores.order_all(&Order::ForwardTo(leader));
            if let Some(former) = former.filter(|it| self.succession.seems_hung(it.node.into())) {
                cores.order_all(&Order::GiveUpOn(former.node));
            }
        }
        if let Some(quorums) = self.current_quorums()
            && self.quorums.replace(quorums) != Some(quorums)
        {
            cores.order_all(&Order::Require(quorums));
            let is_cut_off = quorums.reachable < quorums.replication.read_quorum();
            self.cut_off_for = is_cut_off.then(|| self.cut_off_for.unwrap_or(0));
        }

        let is_current = !self.is_outdated && !self.has_new_roster;
        let Some(replica) = self.replica.as_mut().filter(|_| is_current) else { return };
        if self.around.store.checkpoint().progress.data.is_some()
            && replica.progress().data.is_some()
        {
            (self.retry_at, self.retry_pause) = (None, RETRY_MIN);
        } else if self.retry_at.take_if(|at| *at <= now).is_some() {
            replica.catch_up(&mut self.around.with(cores));
        }
        if let Some(term) = self.succession.term_without_me(replica) {
            replica.retire(term, &mut self.around.with(cores));
        }
        let uptime = node.clock.uptime();
        self.between_terms_since = (self.service.is_executing() && !replica.is_serving())
            .then(|| self.between_terms_since.unwrap_or(uptime));
        let timeout = cluster_config(view).operation_timeout;
        let is_stuck = self
            .between_terms_since
            .is_some_and(|since| uptime > self.service.commit_by().max(since + timeout));
        self.goal = match self.succession.successor(replica) {
            _ if is_stuck || self.cut_off_for >= Some(CUT_OFF_HEARTBEATS_MAX) => Goal::Suspend,
            Some(_) => Goal::HandOver,
            None => Goal::Serve,
        };
        let holders = &self.around.store.checkpoint().holders;
        let own = OwnState { replica, holders, is_executing: self.service.is_executing() };
        if let Some(change) = self.succession.propose(own, now) {
            node.report_to_manager(ManagerReport::Proposal(change));
        }
        self.review_at = self.succession.next_deadline().filter(|at| *at > now);

        let epoch = self.succession.roster().map_or(0, |roster| roster.epoch);
        // A member that copies again must not look like one on which a stop can rely.
        let [received, applied] = [replica.progress(), self.around.store.checkpoint().progress]
            .map(|progress| progress.data.map(|position| position.term));
        let epoch = match self.succession.is_settled(replica) && received == applied {
            true => epoch,
            false if received.and(applied).is_some() => self.settled_epoch,
            false => self.settled_epoch.min(epoch.saturating_sub(1)),
        };
        if std::mem::replace(&mut self.settled_epoch, epoch) != epoch {
            for core in 0..cores.count() as u16 {
                let event = CoreMessage::Event(CoreEvent::Settled { core, epoch });
                cores.mesh.send(cores.mesh.control(), event);
            }
        }
    }
}

fn cluster_config(view: &NodeView) -> &ClusterConfig {
    view.settings().cluster.as_ref().expect("it replicates")
}
