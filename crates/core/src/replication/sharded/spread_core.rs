//! What a core does only with several groups, when its shard has keys that it leads beside keys that it
//! follows, and its coordinator chooses their versions.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use crate::context::CoreContext;
use crate::links::LinkTable;
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::version::Version;
use ringlane_coordinator::{Coordinator, ServiceStart};
use ringlane_engine::Engine;
use ringlane_journal::{JournalRecord, JournalRecords};
use ringlane_replication::cores::Cores;
use ringlane_replication::divider::Divider;
use ringlane_replication::shared::{
    GroupKey, LeaderOrder, LeaderReport, LogStart, Order, REPLICATOR_CORE, Report,
    SharedReplication, TIME_EVERY,
};
use ringlane_ring::{Arcs, KeySet};
use ringlane_types::key::{Database, Databases};
use ringlane_types::time::Instant;

/// Connects a core's coordinator with the services of the groups that its node leads.
#[derive(Default)]
pub(crate) struct SpreadCore {
    core: u32,
    divider: Divider,
    /// The groups that begin no further request, each with the uptime at which its transaction is interrupted.
    closing: BTreeMap<GroupKey, Duration>,
    /// The last time that was reported.
    time: Instant,
    drops: Drops,
    /// What the node counts of this core.
    provisional_writes: u64,
}

impl SpreadCore {
    pub(crate) fn new(core: u32) -> Self {
        Self { core, ..Self::default() }
    }

    pub(crate) fn is_closing(&self) -> bool {
        !self.closing.is_empty()
    }

    /// Carries out an order that a store would carry out differently, or lacks.
    pub(crate) fn carry_out(
        &mut self,
        order: Order,
        cx: &mut CoreContext<'_>,
        links: &mut LinkTable,
        cores: &mut Cores<'_>,
    ) {
        match order {
            Order::Lead(group, order) => self.lead(group, order, cx, links, cores),
            Order::Readable(groups) => coordinator(cx.engine).set_readable(&groups),
            Order::GrowthShare(bytes) => coordinator(cx.engine).set_growth_share(bytes),
            Order::FlushStored { command, is_stored } => {
                coordinator(cx.engine).on_flush_stored(command, is_stored);
            }
            Order::ProvisionalStored(operation) => {
                cx.engine.coordinate(cx.now, links, |it, turn| {
                    it.on_provisional_stored(operation, turn)
                });
            }
            Order::RestoreProvisional(writes) => {
                for (key, record) in writes.iter() {
                    if cx.engine.core_of(key.get()) == self.core {
                        coordinator(cx.engine).restore_provisional(key.get(), record);
                    }
                }
            }
            Order::GrowthStored => coordinator(cx.engine).on_growth_stored(),
            Order::Permit(spaces) => {
                cx.engine.coordinate(cx.now, links, |coordinator, turn| {
                    coordinator.on_permit(spaces, turn)
                });
            }
            Order::Counted { operation, replicas } => {
                cx.engine
                    .coordinate(cx.now, links, |it, turn| it.on_counted(operation, replicas, turn));
            }
            Order::Verdict { reader, is_current } => {
                cx.engine
                    .coordinate(cx.now, links, |it, turn| it.on_verdict(reader, is_current, turn));
            }
            Order::DropMetadata => {
                coordinator(cx.engine).drop_recovery_metadata();
                if self.core != REPLICATOR_CORE {
                    cx.engine.shard_mut().keep_recovery_metadata(&[]);
                }
            }
            Order::Drop(keys) => self.drops.waiting.push(keys),
            _ => unreachable!("it is for a cluster with a leader"),
        }
    }

    fn lead(
        &mut self,
        group: GroupKey,
        order: LeaderOrder,
        cx: &mut CoreContext<'_>,
        links: &mut LinkTable,
        cores: &mut Cores<'_>,
    ) {
        match order {
            LeaderOrder::Prepare(start) => {
                self.prepare(*start, cx);
                cores.report(self.core, Report::Led(group, LeaderReport::Done));
                cores.report(self.core, Report::Led(group, LeaderReport::Time(cx.now)));
            }
            LeaderOrder::Open => {}
            LeaderOrder::Serve(quorums) => coordinator(cx.engine).serve(group, quorums),
            LeaderOrder::Commit { turn: committed, lease_until, .. } => {
                cx.engine.coordinate(cx.now, links, |it, turn| {
                    it.on_committed(group, committed, lease_until, turn)
                });
            }
            LeaderOrder::Close { grace } => {
                coordinator(cx.engine).serve(group, None);
                self.closing.insert(group, cx.node.clock.uptime() + grace);
            }
            LeaderOrder::Seal => cores.report(self.core, Report::Led(group, LeaderReport::Done)),
            LeaderOrder::Abort => {
                _ = self.closing.entry(group).and_modify(|until| *until = Duration::ZERO)
            }
            LeaderOrder::Follow(_) => {
                cx.engine.coordinate(cx.now, links, |it, turn| it.resign(group, turn))
            }
        }
    }

    /// Begins to log the changes of a group, first of all the flushes that its log lacks.
    fn prepare(&mut self, start: LogStart, cx: &mut CoreContext<'_>) {
        // A later entry of the former leader may have replaced a key that the shard had evicted.
        self.divide(cx);
        cx.engine.shard_mut().begin_leading();
        self.divider.add(start.arcs.clone(), start.flushed);
        let mut newest = Version(start.next_version);
        for database in Database::all() {
            let flushed = Version(cx.engine.shard().flushed_records(database));
            self.divider.add_flush(Databases::only(database), flushed);
            newest = newest.max(flushed);
        }
        coordinator(cx.engine).pass_version(newest);
        coordinator(cx.engine).lead(
            start.arcs,
            ServiceStart { term: start.term, version: Version(start.next_version) },
        );
        cx.engine.flush_if_due(cx.now, || cx.node.clock.uptime());
    }

    fn divide(&mut self, cx: &mut CoreContext<'_>) {
        let held = coordinator(cx.engine).held_point();
        let points = coordinator(cx.engine).key_points();
        cx.engine.shard_mut().take_journal_records(|records, _| {
            self.divider.divide(records, held, |key| points.of(key))
        });
    }

    fn count_provisional(&mut self, writes: u64, shared: &SharedReplication) {
        let before = std::mem::replace(&mut self.provisional_writes, writes);
        if before != writes {
            shared.provisional_writes.fetch_add(writes.wrapping_sub(before), SeqCst);
        }
    }

    /// Passes on what the `coordinator` wants of the replicator, apart from commits.
    fn report_requests(&self, coordinator: &mut Coordinator, cores: &mut Cores<'_>) {
        let mut report = |report| cores.report(self.core, report);
        std::iter::from_fn(|| coordinator.next_permit_report())
            .map(Report::Permit)
            .for_each(&mut report);
        coordinator.take_count_requests().map(Report::Count).for_each(&mut report);
        coordinator.take_read_requests().map(Report::Read).for_each(&mut report);
        coordinator
            .take_provisional_changes()
            .map(Box::new)
            .map(Report::Provisional)
            .for_each(report);
    }

    /// Reports the changes of this turn, and asks for its commits. True if the core needs another turn at once.
    pub(crate) fn end_turn(
        &mut self,
        cx: &mut CoreContext<'_>,
        links: &mut LinkTable,
        cores: &mut Cores<'_>,
    ) -> bool {
        for (group, _) in self.closing.iter().filter(|(_, until)| **until <= cx.node.clock.uptime())
        {
            cx.engine.coordinate(cx.now, links, |it, turn| it.interrupt(*group, turn));
        }
        self.divide(cx);
        let has_backlogs = cx.engine.shard().has_backlogs();
        let coordinator = coordinator(cx.engine);
        if self.divider.held_bytes() > cores.shared.limits.entry_bytes_max {
            coordinator.refuse_held_transaction();
        }
        let is_time_due =
            cx.now >= self.time.after(TIME_EVERY) && coordinator.held_point().is_none();
        for (group, mut records) in self.divider.take_all() {
            if coordinator.take_needs_entry(group) && records.is_empty() {
                JournalRecord::Turn { core: 0, next_version: 0 }.put(&mut records);
            }
            if let Some(turn) = coordinator.end_turn_of(group, !records.is_empty()) {
                if !records.is_empty() {
                    let next_version = coordinator.next_version(cx.now).0;
                    cores.shared.report_led(
                        self.core,
                        group,
                        LeaderReport::Changes { records, next_version, opened: 0 },
                    );
                }
                cores.report(self.core, Report::Led(group, LeaderReport::EndOfTurn(turn)));
            }
            if is_time_due {
                self.time = cx.now;
                cores.shared.report_led(self.core, group, LeaderReport::Time(cx.now));
            }
        }
        self.report_requests(coordinator, cores);
        self.closing.retain(|&group, _| {
            let waits = has_backlogs || coordinator.is_using(group, cx.node.clock.uptime());
            if !waits {
                self.divider.remove(group);
                cores.report(self.core, Report::Led(group, LeaderReport::Done));
            }
            waits
        });
        self.count_provisional(coordinator.provisional_writes() as u64, cores.shared);
        let is_due = coordinator.next_deadline().is_some_and(|at| at <= cx.now);
        self.drops.advance(cx, cores) || is_due || cx.engine.has_replies()
    }
}

/// The groups whose keys a core removes. One search of the shard serves all that were waiting when it began.
#[derive(Default)]
struct Drops {
    waiting: Vec<KeySet>,
    search: Option<Search>,
}

struct Search {
    groups: Vec<GroupKey>,
    keys: KeySet,
    cursor: u64,
}

impl Drops {
    /// Removes a slice of the keys. True if more are left.
    fn advance(&mut self, cx: &mut CoreContext<'_>, cores: &mut Cores<'_>) -> bool {
        let Some(mut search) = self.search.take().or_else(|| self.begin()) else { return false };
        let time = cx.engine.shard().expiry_time(cx.now);
        if let Some(cursor) = cx.engine.shard_mut().drop_keys(&search.keys, search.cursor, time) {
            search.cursor = cursor;
            self.search = Some(search);
            return true;
        }
        for group in search.groups {
            cores.report(cx.engine.config().core, Report::Applied { group, is_stored: true });
        }
        !self.waiting.is_empty()
    }

    fn begin(&mut self) -> Option<Search> {
        let points = self.waiting.first()?.points;
        let arcs = Arcs::union(self.waiting.iter().map(|keys| &keys.arcs));
        let groups = self.waiting.drain(..).map(|keys| keys.arcs.first()).collect();
        Some(Search { groups, keys: KeySet { points, arcs }, cursor: 0 })
    }
}

fn coordinator(engine: &mut Engine) -> &mut Coordinator {
    engine.coordinator_mut().expect("groups have coordinators")
}

/// Applies the state of the log to an engine.
pub(crate) fn instruct(engine: &mut Engine, shared: &SharedReplication) {
    engine.heed_journal(false, shared.holders.load(SeqCst) > 0);
    let time = shared.log_time();
    engine.set_log_time(Some(time));
    if shared.has_late_group.load(SeqCst) {
        engine.shard_mut().spare_fields(time);
    }
    engine.shard_mut().log_for_replicas();
}

/// Executes the flushes among another leader's `records`. Each also covers the keys that this node leads, so
/// it must reach their logs, and their later versions must pass it.
pub(crate) fn take_flushes(records: &[u8], cx: &mut CoreContext<'_>, links: &mut LinkTable) {
    for record in JournalRecords::new(records) {
        if let Ok(JournalRecord::Flush(databases, Some(version))) = record {
            let flushed = Flushed::of(databases, Version(version));
            cx.engine
                .coordinate(cx.now, links, |coordinator, turn| coordinator.flush(&flushed, turn));
        }
    }
}
