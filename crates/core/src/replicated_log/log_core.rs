//! A core's side of the replicated log. On the leader it reports its changes and holds its replies until
//! they are committed. On a follower it applies records. With several groups it does both.

use std::mem;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use super::batch::KEPT_BYTES;
use super::cores::Cores;
use super::counts::UncommittedCounts;
use super::demands::Demands;
use super::forwarder::wake_stranded;
use super::part_reader::PartReader;
use super::spread_core::{self, Drops};
use crate::commits::Commits;
use crate::connection::Connection;
use crate::context::CoreContext;
use crate::links::LinkTable;
use crate::node_view::review_memory;
use crate::sending::{SendContext, Sending};
use crate::shared_replication::{Confirmed, Leader, Order, Report, SharedReplication};
use ringlane_cluster::coordinator::{Coordinator, ServedKeys};
use ringlane_engine::{Engine, Leadership};
use ringlane_io::IoQueue;
use ringlane_journal::{JournalLayout, JournalRecord, JournalReplay};
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// A leader's core reports its time at most this often.
const TIME_EVERY: Duration = Duration::from_millis(50);

/// How far a core is on its way from leading to following.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Leading,
    /// Requests that were admitted have yet to end.
    Closing,
    Closed,
    /// Transactions that have their locks have yet to end. Other writes are refused.
    Sealing,
    Sealed,
    Following,
}

/// One core's end of the replicated log.
pub(crate) struct LogCore {
    core: u32,
    has_groups: bool,
    /// With several groups, its role in those that the node leads.
    role: Role,
    leader: Option<Leader>,
    orders: Receiver<Order>,
    /// The next order, if it has had to wait.
    deferred: Option<Order>,
    commits: Commits,
    demands: Demands,
    /// The last turn with changes, until it is committed.
    changed_in: Option<u64>,
    /// A leader's last reported time. On a follower, the latest time that its shard may have reached.
    time: Instant,
    paused_until: Instant,
    /// The uptime at which a closing core stops waiting for slow clients.
    grace_ends_at: Duration,
    /// The uptime until which the last reads of the replica may go on.
    reads_end_at: Option<Duration>,
    parts: PartReader,
    drops: Drops,
    counts: UncommittedCounts,
    is_overdrawn: bool,
}

impl LogCore {
    /// Makes an engine that of a follower.
    pub(crate) fn new(engine: &mut Engine, shared: &SharedReplication) -> Self {
        let core = engine.config().core;
        engine.cancel_delayed_flushes();
        // Another replica may still have a key that this one has evicted, so misses are logged too.
        engine.begin_journal(true, Databases::NONE);
        let mut log_core = Self {
            core,
            has_groups: engine.coordinator().is_some(),
            role: Role::Following,
            leader: None,
            orders: shared.orders[core as usize].take_receiver(),
            deferred: None,
            commits: Commits::default(),
            demands: Demands::default(),
            changed_in: None,
            time: Instant::default(),
            paused_until: Instant::default(),
            grace_ends_at: Duration::ZERO,
            reads_end_at: None,
            parts: PartReader::default(),
            drops: Drops::default(),
            counts: UncommittedCounts::default(),
            is_overdrawn: false,
        };
        log_core.instruct(engine, shared);
        log_core
    }

    /// The node to which this core forwards.
    pub(crate) fn leader(&self) -> Option<Leader> {
        self.leader
    }

    pub(crate) fn commits(&mut self) -> &mut Commits {
        &mut self.commits
    }

    /// Returns the time until which clients have to pause, if the log is full.
    pub(crate) fn begin_turn(
        &mut self,
        cx: &mut CoreContext<'_>,
        shared: &SharedReplication,
    ) -> Option<Instant> {
        self.instruct(cx.engine, shared);
        (self.role != Role::Following && shared.pauses_clients()).then(|| {
            self.paused_until = cx.now.after(Duration::from_millis(1));
            self.paused_until
        })
    }

    fn instruct(&mut self, engine: &mut Engine, shared: &SharedReplication) {
        engine.heed_journal(self.role >= Role::Sealing, shared.holders.load(SeqCst) > 0);
        if self.has_groups {
            engine.set_log_time(Some(shared.log_time()));
            engine.shard_mut().log_for_evicting_replicas();
        } else if self.role >= Role::Sealed {
            let time = shared.log_time();
            self.time = self.time.max(time);
            engine.set_log_time(Some(time));
        } else {
            engine.shard_mut().log_for_evicting_replicas();
        }
    }

    /// Carries out the replicator's orders. True if some are left for the next turn.
    pub(crate) fn obey(
        &mut self,
        cx: &mut CoreContext<'_>,
        sending: &mut Sending,
        links: &mut LinkTable,
        cores: &mut Cores<'_>,
    ) -> bool {
        let mut applied_bytes = 0;
        while applied_bytes < cores.shared.limits.slice_bytes {
            let Some(order) = self.deferred.take().or_else(|| self.orders.try_recv().ok()) else {
                return false;
            };
            if let Order::Apply { records, .. } = &order {
                // A long read can outlast its connection.
                if cx.engine.has_locks() || awaits_memory(cx) {
                    self.deferred = Some(order);
                    return true;
                }
                applied_bytes += records.len();
            }
            self.carry_out(order, cx, sending, links, cores);
        }
        true
    }

    fn carry_out(
        &mut self,
        order: Order,
        cx: &mut CoreContext<'_>,
        sending: &mut Sending,
        links: &mut LinkTable,
        cores: &mut Cores<'_>,
    ) {
        match order {
            Order::Prepare { layout, next_version } => {
                self.prepare(*layout, next_version, cx, cores);
            }
            Order::Serve(keys) => spread_core::serve(keys, cx, links),
            Order::Open => {
                cx.engine.set_leadership(Leadership::Leading);
                cx.engine.tunnels().end_waits();
                cx.clients.wake_held_back();
            }
            Order::ForwardTo(leader) => self.leader = leader,
            Order::BeginReads => {
                cx.engine.tunnels().set_replica_reads(true);
                wake_stranded(cx);
            }
            Order::EndReads { grace } => {
                cx.engine.tunnels().set_replica_reads(false);
                self.reads_end_at = Some(cx.node.clock.uptime() + grace);
            }
            Order::GiveUpOn(node) => {
                cx.engine.tunnels().give_up_on(node);
                wake_stranded(cx);
            }
            Order::Commit { turn, index } => self.commit(turn, index, cores.shared),
            Order::Count(stored) => self.commits.on_stored(stored),
            Order::Counted { ticket, replicas } => {
                cx.engine
                    .coordinate(cx.now, links, |it, turn| it.on_counted(ticket, replicas, turn))
            }
            Order::Require(quorums) => cx.engine.set_quorums(quorums),
            Order::ReviewMemory => review_memory(cx.engine, cx.node, &cx.node.settings()),
            Order::Close { grace } => {
                match self.has_groups {
                    true => spread_core::serve(ServedKeys::default(), cx, links),
                    false => cx.engine.set_leadership(Leadership::Finishing),
                }
                (self.role, self.grace_ends_at) = (Role::Closing, cx.node.clock.uptime() + grace);
            }
            Order::Seal => {
                self.role = Role::Sealing;
                self.instruct(cx.engine, cores.shared);
            }
            Order::Abort => self.abort(cx, sending, links),
            Order::Follow(confirmed) => {
                self.follow(confirmed, cx, sending, links);
                let turn = self.commits.end_turn();
                self.commit(turn, u64::MAX, cores.shared);
            }
            Order::Apply { group, records, is_copying } => {
                let is_stored = self.apply(&records, is_copying, cx, cores.shared);
                cores.report(self.core, Report::Applied { group, is_stored });
            }
            Order::Drop(keys) => self.drops.add(keys),
            Order::Rearrange(layout) => {
                cx.engine.take_replayed_layout(&JournalReplay {
                    layout: *layout,
                    ..JournalReplay::default()
                });
                cx.engine.cancel_delayed_flushes();
            }
            Order::ReadPart(request) => self.parts.add(request, cx.engine.shard_mut()),
            Order::EndCopy(subscriber) => self.parts.forget(subscriber, cx.engine.shard_mut()),
        }
    }

    fn apply(
        &mut self,
        records: &[u8],
        is_copying: bool,
        cx: &mut CoreContext<'_>,
        shared: &SharedReplication,
    ) -> bool {
        assert!(self.has_groups || self.role == Role::Following, "a leader applies no records");
        self.instruct(cx.engine, shared);
        if self.has_groups {
            spread_core::take_flushes(records, cx);
        }
        let shard = cx.engine.shard_mut();
        let time = shard.expiry_time(cx.now);
        // A deposed leader's shard has run on while its successor executed these records.
        if !self.has_groups && mem::replace(&mut self.time, shared.log_time()) > self.time {
            shard.rewind(time, time);
        }
        shard.apply_replicated(records, is_copying, time)
    }

    fn prepare(
        &mut self,
        layout: JournalLayout,
        next_version: u64,
        cx: &mut CoreContext<'_>,
        cores: &mut Cores<'_>,
    ) {
        assert_eq!(mem::replace(&mut self.role, Role::Leading), Role::Following);
        cx.engine.take_replayed_layout(&JournalReplay { layout, ..JournalReplay::default() });
        cx.engine.begin_journal(true, Databases::NONE);
        cores.report(self.core, Report::Done);
        cores.report(self.core, Report::Time(cx.now));
        if self.has_groups {
            let flushes = spread_core::prepare(next_version, cx.engine);
            self.report_changes(flushes, next_version, 0, cores.shared);
        } else {
            cx.engine.shard_mut().raise_versions(next_version, cx.now);
            cx.engine.shard_mut().set_scan_tag(cores.shared.scan_tag.load(SeqCst));
            cx.engine.set_log_time(None);
        }
        self.instruct(cx.engine, cores.shared);
    }

    fn abort(&mut self, cx: &mut CoreContext<'_>, sending: &mut Sending, links: &mut LinkTable) {
        sending.give_up(self.commits.committed(), cx);
        cx.clients.abort_where(|_| true);
        if self.has_groups {
            links.drop_withheld(self.commits.committed(), Coordinator::needs_no_commit);
            self.counts.abort(cx, links);
        }
    }

    /// Closes the connections of subscribers and tracking clients, who would wait in vain.
    fn follow(
        &mut self,
        confirmed: Confirmed,
        cx: &mut CoreContext<'_>,
        sending: &mut Sending,
        links: &mut LinkTable,
    ) {
        assert_eq!(mem::replace(&mut self.role, Role::Following), Role::Sealed);
        match confirmed {
            Confirmed::All => {}
            Confirmed::Reported => cx.clients.abort_where(|it| it.has_output()),
            Confirmed::None => return self.abort(cx, sending, links),
        }
        if self.has_groups {
            // The coordinators find the next leader.
            return;
        }
        for index in 0..cx.clients.table().slots() {
            cx.clients.get_mut(index).into_iter().for_each(|it| it.session.decoder.lose_watches());
        }
        cx.clients.close_all(false, |it| !it.session.has_subscribed());
    }

    fn commit(&mut self, turn: u64, index: u64, shared: &SharedReplication) {
        self.commits.on_commit(turn, index);
        if self.changed_in.take_if(|changed| *changed <= turn).is_some() {
            shared.uncommitted_cores.fetch_sub(1, SeqCst);
        }
    }

    /// Reports the changes so far. This must precede any output to clients or other cores.
    pub(crate) fn hand_over(&mut self, cx: &mut CoreContext<'_>, shared: &SharedReplication) {
        let (mut records, mut next_version, mut opened) = (Vec::new(), 0, None);
        cx.engine.shard_mut().take_journal_records(|taken, version| {
            records = if taken.len() > KEPT_BYTES { mem::take(taken) } else { taken.clone() };
            next_version = version;
        });
        cx.engine.end_journal_turn(cx.now, |turn| {
            assert!(turn.records.is_empty(), "the records have been taken");
            turn.layout.into_iter().for_each(|it| JournalRecord::Layout(*it).put(&mut records));
            opened = Some(turn.opened);
        });
        if self.role == Role::Following || records.is_empty() && opened.is_none() {
            return;
        }
        if let Some(coordinator) = cx.engine.coordinator_mut() {
            next_version = coordinator.next_version(cx.now).0;
        }
        self.report_changes(records, next_version, opened.unwrap_or(0), shared);
    }

    fn report_changes(
        &mut self,
        records: Vec<u8>,
        next_version: u64,
        opened: i32,
        shared: &SharedReplication,
    ) {
        shared.queued_bytes.fetch_add(records.len() as u64, SeqCst);
        shared.reports.send((self.core, Report::Changes { records, next_version, opened }));
        if self.changed_in.replace(self.commits.turn()).is_none() {
            shared.uncommitted_cores.fetch_add(1, SeqCst);
        }
    }

    /// Sends the committed replies. Those of this turn wait, unless the lease covers them.
    pub(crate) fn release(
        &mut self,
        sending: &mut Sending,
        cx: &mut SendContext<'_>,
        shared: &SharedReplication,
        io: &mut IoQueue,
    ) {
        self.demands.collect(&mut cx.core);
        sending.release(self.commits.committed(), self.awaited_turn(&cx.core, shared), cx, io);
    }

    /// The turn whose commit the output of this one has to wait for, if any.
    fn awaited_turn(&self, cx: &CoreContext<'_>, shared: &SharedReplication) -> Option<u64> {
        let may_send = self.role == Role::Following
            || self.role == Role::Leading
                && self.demands.is_empty()
                && shared.confirms_reads(|| cx.node.clock.uptime());
        (!may_send).then_some(self.commits.turn())
    }

    /// Reports a time before which no later change is executed, if that is due.
    fn report_time(&mut self, cx: &CoreContext<'_>, shared: &SharedReplication) {
        let time = if self.has_groups { cx.now } else { cx.engine.shard().expiry_time(cx.now) };
        let is_due = self.role == Role::Leading && time >= self.time.after(TIME_EVERY);
        if is_due && !cx.engine.shard().is_mid_transaction() {
            self.time = time;
            shared.reports.send((self.core, Report::Time(time)));
        }
    }

    /// Asks for the commit of this turn, after its sends. True if the core needs another turn at once.
    pub(crate) fn end_turn(
        &mut self,
        cx: &mut CoreContext<'_>,
        sending: &mut Sending,
        links: &mut LinkTable,
        cores: &mut Cores<'_>,
    ) -> bool {
        self.hand_over(cx, cores.shared);
        self.report_time(cx, cores.shared);
        let time = cx.engine.shard().expiry_time(cx.now);
        let is_dropping = self.drops.advance(cx, cores);
        self.parts.advance(cx.engine, time, cores);
        let is_overdrawn =
            (self.has_groups || self.role == Role::Following) && cx.engine.shard().is_overdrawn();
        cores.count_overdrawn(&mut self.is_overdrawn, is_overdrawn);
        self.demands.review(&mut self.commits, sending, cx);
        let counted = self.commits.report_counting(&cores.shared.counting_cores);
        let mut awaited = self.changed_in.max(sending.last_awaited()).max(counted);
        if self.has_groups {
            let turn = self.awaited_turn(cx, cores.shared).unwrap_or(0);
            awaited = awaited.max(links.withhold(turn, self.commits.committed()));
            awaited = awaited.max(self.counts.advance(&self.commits, cx, cores));
        }
        if awaited == Some(self.commits.turn()) {
            cores.report(self.core, Report::EndOfTurn(self.commits.end_turn()));
        }
        if matches!(self.role, Role::Closing | Role::Sealing) {
            self.end_step_if_quiet(cx, cores);
        }
        if let Some(until) = self.reads_end_at
            && finish_clients(until, Connection::is_reading_replica, cx)
        {
            self.reads_end_at = None;
            cores.report(self.core, Report::ReadsEnded);
        }
        is_dropping
            || sending.awaited().is_some_and(|turn| turn <= self.commits.committed())
            || cx.now < self.paused_until && !cores.shared.pauses_clients()
            || !cx.engine.shard().admits_transactions() && cores.shared.holders.load(SeqCst) == 0
    }

    fn end_step_if_quiet(&mut self, cx: &mut CoreContext<'_>, cores: &mut Cores<'_>) {
        if self.has_groups {
            if spread_core::is_executing(cx.engine) {
                return;
            }
            self.role = if self.role == Role::Closing { Role::Closed } else { Role::Sealed };
        } else if cx.engine.has_transactions() || cx.engine.has_pipelined_writes() {
            return;
        } else if self.role == Role::Closing {
            let is_busy = |it: &Connection| it.is_amid_command() || self.demands.contains(it.token);
            if !finish_clients(self.grace_ends_at, is_busy, cx) {
                return;
            }
            cx.engine.set_leadership(Leadership::Following);
            // From now on, their wait for a leader is limited.
            cx.clients.wake_held_back();
            self.role = Role::Closed;
        } else {
            (self.role, self.time) = (Role::Sealed, cx.now);
            cx.engine.cancel_delayed_flushes();
            self.instruct(cx.engine, cores.shared);
        }
        cores.report(self.core, Report::Done);
    }
}

/// Whether the shard could soon store no more of the log, while other shards are giving up pages.
fn awaits_memory(cx: &CoreContext<'_>) -> bool {
    cx.engine.shard().is_overdrawn() && cx.node.page_pool.iter().any(|it| it.pauses_clients(cx.now))
}

/// Returns whether no connection `is_busy` any more. From the uptime `until` on, it closes those that are.
fn finish_clients(
    until: Duration,
    is_busy: impl Fn(&Connection) -> bool,
    cx: &mut CoreContext<'_>,
) -> bool {
    let table = cx.clients.table();
    let mut connections = (0..table.slots()).filter_map(|index| table.get(index));
    let must_wait = cx.node.clock.uptime() < until && connections.any(&is_busy);
    if !must_wait {
        cx.clients.abort_where(|connection| is_busy(connection));
    }
    !must_wait
}
