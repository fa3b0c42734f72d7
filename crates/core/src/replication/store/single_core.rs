//! What a core does only in a store. On that node it reports its changes, and holds all its output
//! until they are committed.

use std::mem;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::demands::Demands;
use super::tunnel_driver::wake_stranded;
use crate::connection::Connection;
use crate::context::CoreContext;
use crate::sending::{SendContext, Sending};
use ringlane_coordinator::GroupQuorums;
use ringlane_engine::{Engine, Leadership, Quorums};
use ringlane_io::IoQueue;
use ringlane_journal::{JournalRecord, JournalReplay};
use ringlane_protocol::resp::PortRole;
use ringlane_replication::commits::Commits;
use ringlane_replication::cores::Cores;
use ringlane_replication::shared::{
    Confirmed, GroupKey, KEPT_BYTES, LeaderOrder, LeaderReport, LogStart, Order, RemoteLeader,
    Report, SharedReplication, TIME_EVERY,
};
use ringlane_ring::Point;
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// The only group.
const GROUP: GroupKey = Point(0);

/// How far a core is on its way from leading to following.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Leading,
    /// Requests that were admitted have yet to end.
    Closing,
    Closed,
    /// Transactions that have their locks have yet to end. Other writes are refused.
    Sealing,
    Sealed,
    #[default]
    Following,
}

/// One core of a node whose keys all form one group.
#[derive(Default)]
pub(crate) struct SingleCore {
    core: u32,
    role: Role,
    leader: Option<RemoteLeader>,
    commits: Commits,
    demands: Demands,
    /// The last turn with changes, until it is committed.
    changed_in: Option<u64>,
    /// A leader's last reported time. On a follower, the latest time that its shard may have reached.
    time: Instant,
    /// The uptime at which a closing core stops waiting for slow clients.
    grace_ends_at: Duration,
    /// The uptime until which the last reads of the replica may go on.
    reads_end_at: Option<Duration>,
}

impl SingleCore {
    pub(crate) fn new(core: u32) -> Self {
        Self { core, ..Self::default() }
    }

    pub(crate) fn is_following(&self) -> bool {
        self.role == Role::Following
    }

    /// The node to which this core forwards.
    pub(crate) fn leader(&self) -> Option<RemoteLeader> {
        self.leader
    }

    pub(crate) fn commits(&mut self) -> &mut Commits {
        &mut self.commits
    }

    pub(crate) fn instruct(&mut self, engine: &mut Engine, shared: &SharedReplication) {
        heed_log(engine, self.role >= Role::Sealing, shared);
        if self.role >= Role::Sealed {
            let time = shared.log_time();
            self.time = self.time.max(time);
            engine.set_log_time(Some(time));
        } else {
            engine.shard_mut().log_for_replicas();
        }
    }

    /// Carries out an order that is not about the store.
    pub(crate) fn carry_out(
        &mut self,
        order: Order,
        cx: &mut CoreContext<'_>,
        sending: &mut Sending,
        cores: &mut Cores<'_>,
    ) {
        match order {
            Order::Lead(_, order) => self.lead(order, cx, sending, cores),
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
            Order::Count(stored) => self.commits.on_stored(stored),
            Order::Require(GroupQuorums { replication, reachable, storing }) => {
                cx.engine.set_quorums(Quorums { replication, reachable, storing });
            }
            _ => unreachable!("it is for several groups"),
        }
    }

    fn lead(
        &mut self,
        order: LeaderOrder,
        cx: &mut CoreContext<'_>,
        sending: &mut Sending,
        cores: &mut Cores<'_>,
    ) {
        match order {
            LeaderOrder::Prepare(start) => self.prepare(&start, cx, cores),
            LeaderOrder::Open => {
                cx.engine.set_leadership(Leadership::Leading);
                cx.engine.tunnels().end_waits();
                cx.clients.wake_held_back();
            }
            LeaderOrder::Serve(_) => unreachable!("it is for several groups"),
            LeaderOrder::Commit { turn, index, .. } => self.commit(turn, index, cores.shared),
            LeaderOrder::Close { grace } => {
                cx.engine.set_leadership(Leadership::Finishing);
                self.role = Role::Closing;
                self.grace_ends_at = cx.node.clock.uptime() + grace;
            }
            LeaderOrder::Seal => {
                self.role = Role::Sealing;
                self.instruct(cx.engine, cores.shared);
            }
            LeaderOrder::Abort => self.abort(cx, sending),
            LeaderOrder::Follow(confirmed) => {
                self.follow(confirmed, cx, sending);
                let turn = self.commits.end_turn();
                self.commit(turn, u64::MAX, cores.shared);
            }
        }
    }

    /// Sets the shard back to the time of the log. A deposed leader's has run on while its successor executed records.
    pub(crate) fn prepare_to_apply(
        &mut self,
        cx: &mut CoreContext<'_>,
        shared: &SharedReplication,
    ) {
        assert_eq!(self.role, Role::Following, "OneSource: a leader applies no records");
        if mem::replace(&mut self.time, shared.log_time()) > self.time {
            let time = cx.engine.shard().expiry_time(cx.now);
            cx.engine.shard_mut().rewind(time, time);
        }
    }

    fn prepare(
        &mut self,
        &LogStart { layout, next_version, .. }: &LogStart,
        cx: &mut CoreContext<'_>,
        cores: &mut Cores<'_>,
    ) {
        assert_eq!(
            mem::replace(&mut self.role, Role::Leading),
            Role::Following,
            "PhasesInOrder: only a following core prepares"
        );
        cx.engine.take_replayed_layout(&JournalReplay { layout, ..JournalReplay::default() });
        cx.engine.begin_journal(true, Databases::NONE);
        cores.report(self.core, Report::Led(GROUP, LeaderReport::Done));
        cores.report(self.core, Report::Led(GROUP, LeaderReport::Time(cx.now)));
        cx.engine.shard_mut().raise_versions(next_version, cx.now);
        cx.engine.shard_mut().set_scan_tag(cores.shared.scan_tag.load(SeqCst));
        cx.engine.set_log_time(None);
        self.instruct(cx.engine, cores.shared);
    }

    fn abort(&mut self, cx: &mut CoreContext<'_>, sending: &mut Sending) {
        sending.give_up(self.commits.committed(), cx);
        cx.clients.abort_where(|_| true);
    }

    /// Closes the connections of subscribers, monitors and tracking clients, who would wait in vain.
    fn follow(&mut self, confirmed: Confirmed, cx: &mut CoreContext<'_>, sending: &mut Sending) {
        assert_eq!(
            mem::replace(&mut self.role, Role::Following),
            Role::Sealed,
            "PhasesInOrder: only a sealed core follows again"
        );
        match confirmed {
            Confirmed::All => {}
            Confirmed::Reported => cx.clients.abort_where(|it| it.has_output()),
            Confirmed::None => return self.abort(cx, sending),
        }
        for index in 0..cx.clients.table().slots() {
            cx.clients.get_mut(index).into_iter().for_each(|it| it.session.decoder.lose_watches());
        }
        cx.clients.close_all(false, |client| {
            !(client.session.has_subscribed() || client.session.decoder.is_monitor())
                || client.session.port_role() == PortRole::Sentinel
        });
    }

    fn commit(&mut self, turn: u64, index: u64, shared: &SharedReplication) {
        self.commits.on_commit(turn, index);
        if self.changed_in.take_if(|changed| *changed <= turn).is_some() {
            shared.uncommitted_cores.fetch_sub(1, SeqCst);
        }
    }

    /// Reports the changes of an `engine`, which is this core's or a borrowed one. They are committed with this
    /// core's turn. This must precede any output to clients or other cores.
    pub(crate) fn hand_over(
        &mut self,
        engine: &mut Engine,
        now: Instant,
        shared: &SharedReplication,
    ) {
        let mut records = Vec::new();
        let mut next_version = 0;
        let mut opened = None;
        engine.shard_mut().take_journal_records(|taken, version| {
            records = if taken.len() > KEPT_BYTES { mem::take(taken) } else { taken.clone() };
            next_version = version;
        });
        engine.end_journal_turn(now, |turn| {
            assert!(turn.records.is_empty(), "RecordsReachLog: the records have been taken");
            turn.layout.into_iter().for_each(|it| JournalRecord::Layout(*it).put(&mut records));
            opened = Some(turn.opened);
        });
        if self.role == Role::Following || records.is_empty() && opened.is_none() {
            return;
        }
        shared.report_led(
            engine.config().core,
            GROUP,
            LeaderReport::Changes { records, next_version, opened: opened.unwrap_or(0) },
        );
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
        let time = cx.engine.shard().expiry_time(cx.now);
        let is_due = self.role == Role::Leading && time >= self.time.after(TIME_EVERY);
        if is_due && !cx.engine.shard().is_mid_transaction() {
            self.time = time;
            shared.report_led(self.core, GROUP, LeaderReport::Time(time));
        }
    }

    /// Asks for the commit of this turn, after its sends. True if the core needs another turn at once.
    pub(crate) fn end_turn(
        &mut self,
        cx: &mut CoreContext<'_>,
        sending: &mut Sending,
        cores: &mut Cores<'_>,
    ) -> bool {
        self.hand_over(cx.engine, cx.now, cores.shared);
        self.report_time(cx, cores.shared);
        self.demands.review(&mut self.commits, sending, cx);
        let counted = self.commits.report_counting(&cores.shared.counting_cores);
        let awaited = self.changed_in.max(sending.last_awaited()).max(counted);
        if awaited == Some(self.commits.turn()) {
            cores.report_turn(
                self.core,
                Report::Led(GROUP, LeaderReport::EndOfTurn(self.commits.end_turn())),
            );
        }
        if self.is_following() {
            // Other cores may have taken the free memory.
            cx.engine.shard_mut().limit_save(0);
        } else if matches!(self.role, Role::Closing | Role::Sealing) {
            self.end_step_if_quiet(cx, cores);
        }
        if let Some(until) = self.reads_end_at
            && finish_clients(until, Connection::is_reading_replica, cx)
        {
            self.reads_end_at = None;
            cores.report(self.core, Report::ReadsEnded);
        }
        sending.awaited().is_some_and(|turn| turn <= self.commits.committed())
    }

    fn end_step_if_quiet(&mut self, cx: &mut CoreContext<'_>, cores: &mut Cores<'_>) {
        if cx.engine.has_transactions() || cx.engine.has_pipelined_writes() {
            return;
        } else if self.role == Role::Closing {
            let is_busy = |connection: &Connection| {
                connection.is_amid_command() || self.demands.contains(connection.token)
            };
            if !finish_clients(self.grace_ends_at, is_busy, cx) {
                return;
            }
            cx.engine.set_leadership(Leadership::Following);
            // From now on, their wait for a leader is limited.
            cx.clients.wake_held_back();
            self.role = Role::Closed;
        } else {
            self.role = Role::Sealed;
            self.time = cx.now;
            cx.engine.cancel_delayed_flushes();
            self.instruct(cx.engine, cores.shared);
        }
        cores.report(self.core, Report::Led(GROUP, LeaderReport::Done));
    }
}

/// Applies the state of the log to the transactions of an `engine`, which `refuses` all writes or none.
pub(crate) fn heed_log(engine: &mut Engine, refuses: bool, shared: &SharedReplication) {
    engine.heed_journal(refuses, shared.holders.load(SeqCst) > 0);
    engine.limit_logged_bytes(shared.transaction_bytes_max());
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
