//! Connects a node's groups with its cores, its links and its disk.
//!
//! The first core runs the [`Replicator`], which has a replica, an `Applier` and a `Service` for each group. A
//! write is acknowledged in `group/service.rs`, which releases the turns of a committed entry.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::fence;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use crate::checkpoint::{Checkpoint, ProvisionalWrites, key_points};
use crate::cores::Cores;
use crate::host::{Host, Links};
use crate::legacy::Origin;
use crate::protocol::Replica;
use crate::shared::{LeaderReport, Order, Report, Restored, SharedReplication};
use crate::succession::{Grouping, Succession};
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster::message::{Messages, is_of_log};
use ringlane_cluster::roster::GroupTerm;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::{LinkEvent, Peer};
use ringlane_cluster_types::term::NodeId;
use ringlane_config::Config;
use ringlane_shard::Shard;
use ringlane_types::time::Instant;

mod checkpoints;
mod core_watch;
mod full_members;
mod group;
mod groups;
mod lease;
mod review;
mod sharded;
mod storage;
mod store;
mod transport;

use checkpoints::Checkpoints;
use core_watch::CoreWatch;
use full_members::FullMembers;
use group::{Goal, Group, GroupContext, Service, SpareMemory, divide_backlog, feed_overrun};
use groups::Groups;
use lease::GrantedLease;
use review::Review;
use sharded::counts::Counts;
use sharded::replica_space::{Space, SpaceReports};
use sharded::syncs::Syncs;
use sharded::verdicts::Verdicts;
use storage::applier::{Applier, Condition, Shards};
use storage::group_state::{GroupState, put_header};
use storage::ledger::Ledger;
use store::single_group::SingleGroup;
use transport::post::{Post, Topic};
use transport::streams::{Delivery, Streams, replicator_of};

/// The heartbeats that a failover may take, beyond its detection, before it is reported as an outage.
const FAILOVER_HEARTBEATS: u32 = 6;
/// The heartbeats for which a group that takes no writes delays the expiry of all keys. A failover takes fewer.
const LEFT_BEHIND_HEARTBEATS: u32 = 16;
/// A copy for which a stopping node waits gets this many shares of `--rebalance-rate`, and any other gets one.
const URGENT_COPY_SHARES: u64 = 16;

/// The part of a node that runs its replicas.
pub struct Replicator {
    me: NodeId,
    grouping: Grouping,
    shared: Arc<SharedReplication>,
    /// `Some` until the log runs. Meanwhile the replicator only follows the roster and the links.
    origin: Option<Origin>,
    post: Post,
    ledger: Ledger,
    work: Work,
    reports: Receiver<(u32, Report)>,
    checkpoints: Checkpoints,
    syncs: Syncs,
    core_watch: CoreWatch,
    /// The provisional writes of an earlier process, until the cores have them.
    restored_writes: Option<ProvisionalWrites>,
    /// What was last published of the shards.
    condition: Condition,
}

/// The parts of the replicator that act within a [`GroupContext`].
struct Work {
    groups: Groups,
    review: Review,
    streams: Streams,
    single: Option<SingleGroup>,
    full_members: FullMembers,
    space_reports: SpaceReports,
    counts: Counts,
    verdicts: Verdicts,
    /// The digests of the groups that the cores may use for stale reads.
    readable: Vec<u64>,
    /// The node stops, and has no clients left.
    is_stopping: bool,
    /// When a lease ends, a copy may go on, or the turns have gathered for long enough.
    resume_at: Option<Instant>,
}

impl Replicator {
    /// The replicator of a node whose shards hold what it has loaded, if anything.
    pub fn new(host: &dyn Host, shared: &Arc<SharedReplication>, hash_seed: u64) -> Self {
        let cluster = host.config().cluster.as_ref().expect("only a cluster replicates");
        let me = NodeKey::of(&cluster.node_id);
        let is_store = cluster.mode().leads_all_keys();
        let grouping = if is_store { Grouping::Single } else { Grouping::ByRing };
        let shards = Shards {
            core_count: host.config().core_count(),
            hash_seed,
            points: key_points(host.config()),
            slice_bytes: shared.limits.slice_bytes,
            has_disk: host.journal().is_some(),
            scripts: host.scripts().filter(|_| is_store),
        };
        let Restored { mut checkpoint, replay } = shared.take_restored();
        let state = GroupState::restore(&mut checkpoint, replay, shards.scripts.as_deref());
        let succession = Succession::new(me, host.boot(), cluster.replication, grouping);
        let lease = GrantedLease::new(shared.limits.lease, host.uptime());
        let stores = checkpoint
            .groups
            .iter()
            .map(|it| Applier::new(it.arcs.clone(), state.clone(), shards.clone()));
        let mut groups = Groups::new(stores.map(|it| Group::new(it, &succession, lease)).collect());
        let restored_writes = Some(checkpoint.provisional.clone()).filter(|it| !it.is_empty());
        let mut ledger = Ledger::new(checkpoint, host, shared);
        if shared.is_running() {
            open_ledger(&mut ledger, &mut groups);
        }
        let work = Work {
            groups,
            review: Review::default(),
            streams: Streams::default(),
            single: is_store.then(|| SingleGroup::new(host)),
            full_members: FullMembers::default(),
            space_reports: SpaceReports::new(me.into(), host.config().core_count()),
            counts: Counts::default(),
            verdicts: Verdicts::default(),
            readable: Vec::new(),
            is_stopping: false,
            resume_at: None,
        };
        Self {
            me: me.into(),
            grouping,
            shared: shared.clone(),
            origin: (!shared.is_running()).then(|| Origin::new(me, host.boot())),
            post: Post::default(),
            ledger,
            work,
            reports: shared.reports.take_receiver(),
            checkpoints: Checkpoints::default(),
            syncs: Syncs::default(),
            core_watch: CoreWatch::default(),
            restored_writes,
            condition: Condition::default(),
        }
    }

    /// Checks the rules that hold between two turns, in the groups that are awake.
    ///
    /// # Panics
    /// If one is broken.
    pub fn check_invariants(&self) {
        let groups = &self.work.groups;
        if self.origin.is_some() {
            return assert!(!groups.has_joined(), "RestartLearnsTerm: the log has yet to start");
        }
        assert_eq!(
            self.ledger.checkpoint().groups.len(),
            groups.iter().len(),
            "GroupsCoverRing: the checkpoint has a row for each group"
        );
        groups.awake().for_each(|group| group.check_invariants(&self.ledger));
    }

    /// When [`Self::advance`] has work without any event, apart from heartbeats.
    pub fn next_deadline(&self) -> Option<Instant> {
        let Work { review, streams, counts, verdicts, resume_at, .. } = &self.work;
        [
            review.due_at(),
            streams.flush_at(),
            counts.next_deadline(),
            verdicts.next_deadline(),
            *resume_at,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// A leader shows that it runs, and the other nodes count how long it has not.
    pub fn on_heartbeat(
        &mut self,
        silent_max: u32,
        now: Instant,
        host: &dyn Host,
        shared: &SharedReplication,
    ) {
        if self.origin.is_some() {
            return;
        }
        let Work { groups, review, streams, single, full_members, .. } = &mut self.work;
        review.is_due = true;
        if single.is_none() {
            full_members.report_refusals(host.uptime(), &mut self.post);
            divide_backlog(groups.iter_mut().into_slice(), shared.limits.replica.backlog_bytes_max);
        }
        single.iter_mut().for_each(SingleGroup::on_heartbeat);
        let lags_since = groups.iter_mut().filter_map(|it| it.on_heartbeat(now)).min();
        let is_disk_stalled = self.ledger.on_heartbeat();
        let is_stalled = is_disk_stalled | self.core_watch.on_heartbeat(host, silent_max);
        let is_serving = groups.iter().any(Group::is_open);
        let troubles = shared.status().troubles.clone();
        for group in groups.iter_mut() {
            group.succession.set_stalled(is_stalled);
            group.succession.set_troubles(&troubles);
            if let Some(leader) = group.succession.on_heartbeat(silent_max) {
                host.check_health(leader.into());
            }
            if group.succession.is_leader(self.me) {
                streams.keep_alive(is_serving);
                for node in group
                    .replica()
                    .into_iter()
                    .flat_map(|it| group.succession.missing_followers(it))
                {
                    host.check_health(node.into());
                }
            }
            if single.is_none() {
                group.succession.set_full(full_members.nodes());
                group.send_time(self.me, &mut self.post);
                group.release_departed(&mut self.post);
            }
        }
        // A router knows no groups, so any leader that serves has to do.
        let is_any_served = streams.take_served() && (single.is_some() || !groups.has_joined());
        for group in groups.iter_mut() {
            let is_served =
                is_any_served || group.is_open() || single.is_none() && group.is_read_only(self.me);
            group.unserved_for = if is_served { 0 } else { group.unserved_for.saturating_add(1) };
        }
        if single.is_none() {
            groups.count_left_behind(self.me);
        }
        let worst = groups
            .iter()
            .max_by_key(|group| group.unserved_for)
            .expect("the groups cover the ring");
        let awaited = worst.replica().into_iter().flat_map(Replica::awaited).map(NodeKey::from);
        let mut status = shared.status();
        // A leader's heartbeats can fall on either side of one of this node's. With several groups, the count
        // includes the current one.
        status.has_serving_leader = worst.unserved_for <= 1 + u32::from(single.is_none());
        let is_out = |group: &Group| group.unserved_for > silent_max + FAILOVER_HEARTBEATS;
        status.outage = is_out(worst).then(|| awaited.collect());
        status.has_served_group = !groups.iter().all(is_out);
        if single.is_none() && host.is_leaving() {
            full_members.explain_departure();
            status.released_epoch =
                groups.iter().map(|it| it.released_epoch(self.me, host.uptime())).min().flatten();
        }
        status.leader = worst.succession.term().map(|it| it.leader.into());
        status.lags_since = lags_since;
        status.is_disk_stalled = is_disk_stalled;
        if single.is_some() {
            status.entries_behind = worst.entries_behind();
        }
    }

    /// Handles a notice of the cluster manager.
    pub fn on_notice(&mut self, notice: &ManagerNotice, host: &dyn Host) {
        self.work.groups.on_notice(notice);
        self.work.review.on_notice(notice);
        if let Some(origin) = &mut self.origin {
            return origin.on_notice(notice);
        }
        match notice {
            ManagerNotice::FreshnessWatermark(metadata) => {
                let stored = self.ledger.checkpoint().metadata.as_ref();
                if stored.is_none_or(|it| it.members != metadata.members) {
                    host.record_members(metadata);
                }
                self.ledger.set_metadata(metadata);
            }
            ManagerNotice::DelayedFlushes(later) => {
                self.ledger.change_flushes(|it| _ = it.add(later))
            }
            ManagerNotice::Flushed(flushed) => {
                self.ledger.change_flushes(|it| it.drop_covered(flushed))
            }
            _ => {}
        }
    }

    /// Handles a new link of this core, or the loss of one.
    pub fn on_link(&mut self, event: LinkEvent, cores: &mut Cores<'_>) {
        let (LinkEvent::Up { peer, .. } | LinkEvent::Down { peer, .. }) = event;
        let node = peer.node.into();
        let work = &mut self.work;
        let boot = match event {
            _ if peer != replicator_of(node) => return,
            LinkEvent::Up { facts, .. } => {
                work.streams.open(node, &mut self.post.outboxes);
                Some(facts.boot)
            }
            LinkEvent::Down { .. } => {
                work.streams.close(node, &mut self.post.outboxes);
                None
            }
        };
        work.review.is_due = true;
        work.full_members.on_link(node);
        work.space_reports.on_link(node, boot.is_some());
        work.single.iter_mut().for_each(|single| single.on_link(node));
        work.groups.iter_mut().for_each(|group| group.on_link(node, boot, &mut self.post, cores));
    }

    /// Takes the log's messages in a `frame`. [`Self::advance`] handles them.
    pub fn on_frame(&mut self, from: Peer, frame: &[u8]) {
        let node = from.node.into();
        let work = &mut self.work;
        work.single.iter_mut().for_each(|single| single.on_frame(from.node));
        if from == replicator_of(node) {
            work.review.is_due |= work.groups.on_frame(node);
            // With several groups, the other messages are for the coordinator.
            let is_own = |message: &Result<&[u8], _>| {
                self.grouping == Grouping::Single || message.map_or(true, is_of_log)
            };
            let messages = Messages::new(frame).filter(is_own);
            work.streams.receive(
                node,
                messages,
                &mut self.post.outboxes,
                self.shared.limits.message_bytes_max,
            );
        }
    }

    /// Passes the streams' output to the links. True if a stream has gained capacity.
    pub fn flush(
        &mut self,
        now: Instant,
        shared: &SharedReplication,
        links: &mut impl Links,
    ) -> bool {
        let Work { groups, streams, single, .. } = &mut self.work;
        // With several groups, a stream also carries the acknowledgements that its receiver waits for.
        let is_paced =
            single.is_some() && groups.first().is_open() && shared.counting_cores.load(SeqCst) == 0;
        let leader = groups.first().replica().filter(|_| is_paced);
        let followers =
            leader.into_iter().flat_map(Replica::acknowledged).filter(|it| it.node != self.me);
        let needed = groups.first().quorums().map_or(0, |it| it.replication.larger_quorum() - 1);
        streams.flush(followers, needed.into(), now, &mut self.post.outboxes, links)
    }

    /// Does all work that is possible now. [`Self::dispatch`] has to follow.
    pub fn advance(
        &mut self,
        host: &dyn Host,
        settings: &Config,
        now: Instant,
        cores: &mut Cores<'_>,
    ) {
        if self.origin.is_some() {
            self.start_if_migrated(host, cores);
        }
        if self.origin.is_some() {
            return;
        }
        if let Some(writes) = self.restored_writes.take() {
            cores.order_all(&Order::RestoreProvisional(Arc::new(writes)));
        }
        if cores.shared.is_gathering.load(SeqCst) {
            cores.shared.is_gathering.store(false, SeqCst);
            fence(SeqCst);
        }
        self.take_reports(cores);
        self.syncs.review(&self.ledger, now, cores);
        let Self { me, grouping, ref mut post, ref mut ledger, .. } = *self;
        let uptime = host.uptime();
        self.work.advance(&mut GroupContext {
            me,
            grouping,
            post,
            ledger,
            cores,
            host,
            settings,
            now,
            uptime,
        });
    }

    /// Starts the log, once all cores have left their keys to it.
    fn start_if_migrated(&mut self, host: &dyn Host, cores: &mut Cores<'_>) {
        let shared = cores.shared;
        let is_router = host.config().cluster.as_ref().is_some_and(|it| it.is_router());
        // Without its metadata, a restart could not use the first checkpoint.
        let is_due = |origin: &mut Origin| {
            origin.checkpoint.as_ref().map_or(is_router, |checkpoint| {
                checkpoint.metadata.is_some()
                    || !checkpoint.has_keys()
                    || host.journal().is_none() && host.config().warm.is_none()
            })
        };
        if let Some(origin) = self
            .origin
            .take_if(|it| !host.is_stopping() && is_due(it) && shared.start_if_migrated())
        {
            let checkpoint =
                Checkpoint { time: shared.log_time(), ..origin.checkpoint.unwrap_or_default() };
            cores.order_all(&Order::DropMetadata);
            // The last snapshot is only a fallback from now on.
            if checkpoint.has_keys() && host.journal().is_none() {
                host.request_snapshot();
            }
            self.work.groups.divide_as(&checkpoint, host.uptime());
            self.ledger = Ledger::new(checkpoint, host, &self.shared);
            open_ledger(&mut self.ledger, &mut self.work.groups);
        }
    }

    /// Records the state of the shards for a restart, and only then has the cores change them.
    pub fn dispatch(
        &mut self,
        host: &dyn Host,
        shard: &mut Shard,
        now: Instant,
        cores: &mut Cores<'_>,
    ) {
        if self.origin.is_some() {
            return cores.shared.has_ended.store(host.is_stopping(), SeqCst);
        }
        let time = self.log_time(cores.shared.log_time(), now);
        if self.grouping == Grouping::ByRing && self.work.groups.are_all_awake() {
            cores.shared.has_late_group.store(self.work.groups.is_any_late(self.me, time), SeqCst);
        }
        if time != cores.shared.log_time() {
            cores.shared.set_log_time(time);
        }
        let Work { groups, is_stopping, space_reports, .. } = &mut self.work;
        // A router never joins.
        if self.grouping == Grouping::ByRing && groups.has_joined() {
            space_reports.review(groups, now, |core| cores.order(core, Order::GrowthStored));
            let bytes = shard.replica_space(space_reports.evictable_share(shard));
            let space = bytes.map(|bytes| Space::new(bytes, host.config().memory_bytes));
            let offer = |node, body: &[u8]| self.post.offer(node, Topic::Space, body);
            for (core, order) in space_reports.exchange(space, offer) {
                match core {
                    Some(core) => cores.order(core, order),
                    None => cores.order_all(&order),
                }
            }
        }
        let mut has_changed = false;
        for group in groups.awake_mut() {
            let condition = group.store().condition();
            has_changed |= std::mem::replace(&mut group.last_condition, condition) != condition;
        }
        if has_changed || groups.are_all_awake() {
            let condition = groups
                .iter()
                .map(|it| it.last_condition)
                .reduce(Condition::and)
                .unwrap_or_default();
            if std::mem::replace(&mut self.condition, condition) != condition
                || condition.is_copying
            {
                let copying = groups.iter().filter(|it| it.last_condition.is_copying);
                let mut status = cores.shared.status();
                status.is_copying = condition.is_copying;
                status.is_empty = condition.is_empty;
                status.copying_points = copying.map(|it| it.arcs().len()).sum();
            }
        }
        self.checkpoints.publish(groups, &self.ledger, shard, host.is_stopping(), cores.shared);
        groups.awake_mut().for_each(|group| group.around.store.send_orders(cores));
        groups.end_turn();
        let has_ended = *is_stopping && groups.iter().all(|group| group.replica().is_none());
        if has_ended && !cores.shared.has_ended.swap(true, SeqCst) {
            cores.wake_all();
        }
    }

    /// The time by which the shards expire the keys that they follow, which is that of the slowest group.
    /// With several, it never goes back from the `last`, since the same shards execute requests.
    ///
    /// A group that is [left behind](Groups::count_left_behind) is passed over, or no key could expire. If a missed
    /// entry later extends the TTL of a collection that has expired meanwhile, the replica copies that group.
    /// It could not notice that a field is gone, so no fields are swept while a group [is late](Groups::is_any_late).
    fn log_time(&self, last: Instant, now: Instant) -> Instant {
        let holds_time = |group: &&Group| {
            group.is_followed_on(self.me) && group.left_behind_for < LEFT_BEHIND_HEARTBEATS
        };
        let followed = self.work.groups.iter().filter(holds_time);
        match self.grouping {
            Grouping::Single => self.work.groups.first().store().time(),
            Grouping::ByRing if last == Instant::default() => now,
            Grouping::ByRing if !self.work.groups.are_all_awake() => last,
            Grouping::ByRing => {
                followed.map(|group| group.store().time()).min().unwrap_or(now).max(last)
            }
        }
    }

    fn take_reports(&mut self, cores: &mut Cores<'_>) {
        let Work { groups, single, counts, verdicts, space_reports, .. } = &mut self.work;
        let mut bytes = 0;
        for (core, report) in self.reports.try_iter() {
            if let Report::Led(_, LeaderReport::Changes { records, .. }) = &report {
                bytes += records.len() as u64;
            }
            match report {
                Report::Applied { group, is_stored } => {
                    groups.get_mut(group).around.store.on_applied(is_stored)
                }
                Report::Stray(group, records) => {
                    groups.get_mut(group).around.store.on_stray(&records)
                }
                Report::Part(group, reply) => {
                    if let Some(group) = groups.find(group) {
                        let offset = group.service.as_deref().map_or(0, Service::unlogged_bytes);
                        group.around.copies.on_part(*reply, offset);
                    }
                }
                Report::Checkpoint(snapshot) => {
                    self.ledger.end_patches();
                    for group in groups.iter_mut() {
                        match &mut group.service {
                            Some(service) => service.delay_snapshot(snapshot.clone()),
                            None => group.around.store.add_snapshot(snapshot.clone(), &self.ledger),
                        }
                    }
                }
                Report::Pause(sender) => {
                    // The journal has just begun a segment.
                    self.ledger.end_patches();
                    self.checkpoints.snapshot = Some(sender);
                    self.ledger.is_paused = true;
                }
                Report::Count(request) => counts.add(core, request),
                Report::Permit(report) => space_reports.on_report(core, report, groups),
                Report::Read(request) => verdicts.add(core, request),
                Report::DelayFlushes(command, flushes) => {
                    self.syncs.add_flushes(core, command, &flushes, &mut self.ledger);
                }
                Report::Provisional(change) => {
                    self.syncs.add_provisional(core, *change, &mut self.ledger)
                }
                Report::Resume => self.ledger.is_paused = false,
                Report::ReadsEnded => {
                    single.iter_mut().for_each(|it| it.on_reads_ended(groups.first_mut()))
                }
                Report::Led(group, report) => {
                    if let Some(service) = groups.find(group).and_then(|it| it.service.as_mut()) {
                        service.on_report(core, report);
                    }
                }
            }
        }
        let SharedReplication { queued_bytes, limits, .. } = cores.shared;
        if bytes > 0 && queued_bytes.fetch_sub(bytes, SeqCst) > limits.queued_bytes_max {
            cores.wake_all();
        }
    }
}

/// Begins this process's part of the journal.
fn open_ledger(ledger: &mut Ledger, groups: &mut Groups) {
    let store = &mut groups.first_mut().around.store;
    let mut opening = Vec::new();
    store.rearrange();
    store.state().put_definitions(&mut opening);
    put_header(store.state().next_version, store.state().time, &mut opening);
    ledger.persist(opening);
}

impl Work {
    fn advance(&mut self, cx: &mut GroupContext<'_, '_>) {
        let now = cx.now;
        self.is_stopping |= cx.host.is_stopping() && cx.host.drained_cores() == cx.cores.count();
        if self.is_stopping {
            self.groups.iter_mut().for_each(Group::outdate);
        }
        self.review.on_turn(now);
        self.single.iter_mut().for_each(|single| single.send(self.groups.first(), cx));
        feed_overrun(self.groups.awake_mut(), cx);
        while self.step(cx) {}
        self.counts.review(&self.groups, now, cx.cores);
        self.verdicts.review(&mut self.groups, cx);
        let waits = self
            .groups
            .awake_mut()
            .flat_map(|it| [it.lease_wait(cx.uptime), it.around.copies.pause()]);
        self.resume_at =
            waits.flatten().min().map(|wait| now.after(wait + Duration::from_millis(1)));
        let Some(single) = &mut self.single else { return self.admit_requests(cx) };
        let group = self.groups.first_mut();
        self.full_members.review(group, cx);
        single.offer_reads(group, cx);
        if let Some(time) = group.service.as_deref().and_then(|it| it.gathers_for(group, cx)) {
            cx.cores.shared.is_gathering.store(true, SeqCst);
            let end = now.after(time + Duration::from_millis(1));
            self.resume_at = Some(self.resume_at.map_or(end, |at| at.min(end)));
        }
        let unlogged_bytes = group.service.as_deref().map_or(0, Service::unlogged_bytes);
        let is_entry_full = unlogged_bytes > cx.cores.shared.limits.entry_bytes_max;
        if cx.cores.shared.is_entry_full.load(SeqCst) != is_entry_full {
            cx.cores.shared.is_entry_full.store(is_entry_full, SeqCst);
        }
        let is_full = is_entry_full
            || group.is_open() && group.is_behind(cx)
            || group.is_executing() && (group.is_cut_off() || group.goal() == Goal::Suspend);
        if cx.cores.shared.is_full.load(SeqCst) != is_full {
            cx.cores.shared.is_full.store(is_full, SeqCst);
            cx.cores.wake_all();
        }
    }

    /// With several groups, reports to the cores which of them execute requests, and which serve stale reads.
    fn admit_requests(&mut self, cx: &mut GroupContext<'_, '_>) {
        for group in self.groups.awake_mut() {
            group.with_service(cx, |service, group, cx| service.admit_requests(group, cx));
            group.announce_commit(false, cx.post);
        }
        let mut has_changed = false;
        for group in self.groups.awake_mut() {
            let is_readable = group.is_readable_on(cx.me);
            has_changed |= std::mem::replace(&mut group.was_readable, is_readable) != is_readable;
        }
        let readable = self.groups.iter().filter(|group| group.was_readable);
        let digests = readable.clone().map(|group| group.around.digest);
        if (has_changed || self.groups.are_all_awake())
            && !digests.clone().eq(self.readable.iter().copied())
        {
            self.readable = digests.collect();
            cx.cores.order_all(&Order::Readable(readable.map(Group::arcs).cloned().collect()));
        }
    }

    /// Receives, appends, stores and commits. True if that has made more work possible.
    fn step(&mut self, cx: &mut GroupContext<'_, '_>) -> bool {
        let mut has_changed = !self.is_stopping && self.groups.take_roster(cx);
        // A router never joins, and has no replicas that a message could have to wait for.
        if cx.grouping == Grouping::ByRing
            && cx.config().is_router()
            && let Some(roster) = self.groups.roster()
        {
            cx.post.lineage = roster.lineage;
            self.take_messages(cx);
        } else if self.groups.has_joined() && !self.is_stopping {
            self.take_messages(cx);
        }
        let is_blocked = |group: &Group, cx: &GroupContext<'_, '_>| {
            group.is_full(cx) || group.replica().is_none() && !group.has_ended()
        };
        let blocked = self.groups.awake().filter(|it| is_blocked(it, cx)).count();
        self.groups.awake_mut().for_each(|group| group.with_service(cx, Service::append));
        self.store_changes(cx);
        for group in self.groups.awake_mut() {
            has_changed |= group.advance_service(cx);
            has_changed |= group.take_events(cx) | group.end_if_outdated(cx.cores);
        }
        if has_changed || self.review.is_due {
            self.review.run(&mut self.groups, cx);
            self.single.iter_mut().for_each(|single| single.review(self.groups.first(), cx));
            return true;
        }
        self.groups.awake().any(|it| it.service.as_deref().is_some_and(Service::is_entry_due))
            || blocked > 0 && self.groups.awake().filter(|it| is_blocked(it, cx)).count() < blocked
    }

    fn take_messages(&mut self, cx: &mut GroupContext<'_, '_>) {
        self.groups.awake_mut().for_each(|group| group.take_parked(cx));
        self.streams.deliver(|from, message| {
            match Topic::of(message, cx.post.lineage) {
                Some((topic, body)) if topic.is_of_group() => {
                    self.review.is_due |= topic == Topic::Resigned;
                    let Some((digest, body)) = body.split_first_chunk() else {
                        return Delivery::Malformed;
                    };
                    if let Some(group) = self.groups.named(u64::from_le_bytes(*digest)) {
                        return group
                            .on_message(from, topic, body, cx)
                            .unwrap_or(Delivery::Malformed);
                    }
                }
                Some((Topic::Full, body)) => self.full_members.on_message(from, body),
                Some((Topic::Space, body)) => self.space_reports.on_message(from, body),
                Some((topic, body)) => {
                    self.single.iter_mut().for_each(|it| it.on_message(from, topic, body, cx))
                }
                None => {}
            }
            Delivery::Taken
        });
    }

    fn store_changes(&mut self, cx: &mut GroupContext<'_, '_>) {
        let is_copying = |group: &Group| !group.around.copies.is_empty();
        let shares_of =
            |group: &Group| match is_copying(group) && group.succession.detains_members() {
                true => URGENT_COPY_SHARES,
                false => 1,
            };
        let shares: u64 = self.groups.awake().filter(|it| is_copying(it)).map(shares_of).sum();
        let has_learners = self.groups.awake().any(|group| group.is_learning(cx));
        let spare = if has_learners {
            SpareMemory::of(self.groups.iter(), cx)
        } else {
            SpareMemory::Enough
        };
        if spare == SpareMemory::Lacking {
            self.full_members.on_refusal(cx.uptime);
        }
        let roster = self.groups.roster().filter(|_| shares > 0).cloned();
        let terms = roster.as_ref().map_or(&[][..], |it| it.groups());
        for group in self.groups.awake_mut() {
            group.limit_to(spare, cx);
            let rate = copy_rate(group, terms, cx).div_ceil(shares.max(1));
            let rate = rate.saturating_mul(shares_of(group));
            group.store_changes((!is_copy_awaited(group)).then_some(rate), cx);
        }
    }
}

/// Whether clients may be waiting for a copy, because `group` has no quorum without it. A learner counts for none.
fn is_copy_awaited(group: &Group) -> bool {
    let mut receivers = group.around.copies.subscribers();
    !group.is_open() && receivers.any(|node| group.succession.members().contains(&node))
}

/// The bytes per second that this node may send in all, as far as the copies of `group` are concerned. A receiver
/// that has chosen another rate than this node's divides it among its leaders, and the lowest part applies. A rate
/// that an operator has given this node at run time overrides that.
fn copy_rate(group: &Group, terms: &[GroupTerm], cx: &GroupContext<'_, '_>) -> u64 {
    let own = cx.config().rebalance_bytes_per_second;
    let chosen = group.around.copies.subscribers().filter_map(|receiver| {
        let rate = cx.host.copy_rate_of(receiver.into())?;
        Some(if rate == own { own } else { rate.div_ceil(leader_count(receiver, terms)) })
    });
    let started = || cx.host.config().cluster.as_ref().map(|it| it.rebalance_bytes_per_second);
    chosen.min().filter(|_| started() == Some(own)).unwrap_or(own)
}

/// The number of nodes that can be sending copies to `receiver`; at least 1.
fn leader_count(receiver: NodeId, terms: &[GroupTerm]) -> u64 {
    let terms = terms.iter().map(|it| &it.term).filter(|term| term.leader != receiver);
    let followed =
        terms.filter(|it| it.learner == Some(receiver) || it.members.nodes().contains(&receiver));
    BTreeSet::from_iter(followed.map(|term| term.leader)).len().max(1) as u64
}
