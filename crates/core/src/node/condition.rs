//! Works out a node's [condition](NodeCondition) from what its cores have published, so that the
//! status needs no request to them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::core_conditions::CoreCondition;
use super::manager_reports::ManagerReport;
use crate::node::SharedNode;
use copy_meter::{CopyMeter, Reading};
use ringlane_cluster::manager::ClusterManager;
use ringlane_cluster_types::node_condition::{CopyProgress, NodeCondition, Problem, RolePorts};
use ringlane_cluster_types::term::NodeId;
use ringlane_metrics::stats::{distribution, status};
use ringlane_replication::host::Host;
use ringlane_replication::shared::SharedReplication;
use ringlane_replication::succession::Troubles;
use ringlane_ring::{Point, RING_LENGTH};

mod copy_meter;

/// How often [`ConditionWatch::review`] is to be called. Clients may be waiting for the news of a stall.
pub const REVIEW_EVERY: Duration = Duration::from_millis(250);
/// The least time between two reports, unless one of the [`Troubles`] begins or ends. That is every fourth review.
const REPORT_PAUSE: Duration = Duration::from_millis(900);
/// A disk that takes nothing for this long is a problem.
const DISK_STALL_MAX: Duration = Duration::from_secs(2);
/// So is a replica that is behind for this long.
const LAG_MAX: Duration = Duration::from_secs(3);
/// So is a core that has had no heartbeat through this many reviews.
const STUCK_REVIEWS: u32 = 8;

/// Watches the condition of a cluster node.
#[derive(Default)]
pub struct ConditionWatch {
    /// The uptime from which the next report is due.
    report_at: Duration,
    /// The problems that make this node a poor leader, as of the last review.
    troubles: NodeCondition,
    meter: CopyMeter,
    /// The replicated log has copied keys since the node was last settled. It copies a few groups at a time.
    is_copying_groups: bool,
    /// At the first estimate of that copy, the node held more than its share, so its growth says nothing.
    had_surplus: Option<bool>,
    /// The position at which the journal's disk is behind, and the uptime since which it is there.
    pending: Option<(u64, Duration)>,
    /// The oldest heartbeat of any core, and the reviews that have found it again.
    oldest_heartbeat: Duration,
    stuck_reviews: u32,
    /// All groups have had a leader that serves, at some time since this node has started.
    has_served: bool,
}

impl ConditionWatch {
    /// Passes the troubles of all members on to the replicator. Returns this node's condition if a report is due.
    pub fn review(&mut self, node: &SharedNode, manager: &ClusterManager) -> Option<NodeCondition> {
        let before = self.troubles;
        if let Some(log) = node.running_log() {
            let is_disk_stalled = self.has_disk_stalled(node) || log.status().is_disk_stalled;
            let silent =
                BTreeSet::from_iter(manager.silent_nodes(node.clock.now()).map(NodeId::from));
            self.troubles = NodeCondition::default()
                .with(Problem::StalledLog, is_disk_stalled)
                .with(Problem::StuckCore, self.has_stuck_core(node))
                .with(Problem::BrokenLink, !silent.is_empty());
            log.status().troubles = troubles(self.troubles, silent, manager);
        }
        let uptime = node.clock.uptime();
        if uptime < self.report_at && self.troubles == before {
            return None;
        }
        self.report_at = uptime + REPORT_PAUSE;
        Some(self.condition(node, manager))
    }

    fn condition(&mut self, node: &SharedNode, manager: &ClusterManager) -> NodeCondition {
        let cores = node.core_conditions.lock().clone();
        let refuses_writes = status::MemoryPressure::refuses_writes(
            cores.iter().map(|core| core.memory),
            &node.settings(),
        );
        let mut condition = status::condition(refuses_writes, node.snapshot_status().as_ref())
            .with(Problem::ProvisionalWrites, node.provisional_writes() > 0);
        if let Some(log) = node.running_log() {
            let lag = log.status().lags_since.map(|since| node.clock.now().since(since));
            self.end_restart_wait(node, log, manager);
            let lags = log.status().entries_behind.clone();
            if !lags.is_empty() {
                node.announce_lags(&lags);
            }
            if let Some(journal) = node.journal.as_ref().filter(|_| self.pending.is_none()) {
                journal.is_probe_due.store(true, Relaxed);
            }
            if node.config.mode().leads_all_keys() {
                node.announce_key_counts(&cores, manager);
            }
            condition = condition
                .with(Problem::StalledLog, self.troubles.has(Problem::StalledLog))
                .with(Problem::StuckCore, self.troubles.has(Problem::StuckCore))
                .with(Problem::BrokenLink, self.troubles.has(Problem::BrokenLink))
                .with(Problem::LaggingReplica, lag >= Some(LAG_MAX));
        }
        condition.ports = RolePorts {
            sentinel: node.config.sentinel_port(),
            replica: node.config.replica_port(),
        };
        condition.evictions = cores.iter().map(|core| core.evictions).sum();
        condition.copy = match node.running_log() {
            Some(log) => self.copy_of_groups(node, log, manager, &cores),
            None => self.range_transfers(node, &cores),
        };
        condition
    }

    /// Gives up on the members that have not returned within `--restart-wait` after a restart of all nodes.
    fn end_restart_wait(
        &mut self,
        node: &SharedNode,
        log: &SharedReplication,
        manager: &ClusterManager,
    ) {
        let status = log.status().clone();
        self.has_served |= status.has_serving_leader;
        let is_late = node.config.later.restart_wait.is_some_and(|it| node.clock.uptime() >= it);
        if self.has_served || !is_late || manager.lacks_majority() {
            return;
        }
        for absent in
            status.outage.into_iter().flatten().filter(|it| manager.is_departed_holder(*it))
        {
            let name = manager.name_of(absent);
            log::error!(kind = "members";
                "node {name} has not returned within --restart-wait, and is forgotten: acknowledged writes may be lost");
            node.report_to_manager(ManagerReport::Forget(absent));
        }
    }

    /// The replicator cannot report its own core. Unlike time, reviews do not pass while the process is paused.
    fn has_stuck_core(&mut self, node: &SharedNode) -> bool {
        let oldest = Host::oldest_heartbeat(node);
        let has_moved = std::mem::replace(&mut self.oldest_heartbeat, oldest) != oldest;
        let is_excused = has_moved || oldest.is_zero() || node.is_stopping();
        self.stuck_reviews = if is_excused { 0 } else { self.stuck_reviews.saturating_add(1) };
        self.stuck_reviews >= STUCK_REVIEWS
    }

    fn has_disk_stalled(&mut self, node: &SharedNode) -> bool {
        let Some(journal) = &node.journal else { return false };
        let uptime = node.clock.uptime();
        let position = journal.pending_position();
        if position != self.pending.map(|(position, _)| position) {
            self.pending = position.map(|position| (position, uptime));
        }
        self.pending.is_some_and(|(_, since)| uptime >= since + DISK_STALL_MAX)
    }

    fn range_transfers(
        &mut self,
        node: &SharedNode,
        cores: &[CoreCondition],
    ) -> Option<CopyProgress> {
        let received_bytes = cores.iter().map(|core| core.filled_bytes).sum();
        let reading = Reading { uptime: node.clock.uptime(), received_bytes };
        match cores.iter().filter_map(|core| core.transfer_bytes_left).reduce(u64::saturating_add) {
            Some(bytes_left) => self.meter.progress(reading, bytes_left),
            None => {
                self.meter = CopyMeter::starting_at(reading);
                None
            }
        }
    }

    /// Also publishes the bytes that are left.
    fn copy_of_groups(
        &mut self,
        node: &SharedNode,
        log: &SharedReplication,
        manager: &ClusterManager,
        cores: &[CoreCondition],
    ) -> Option<CopyProgress> {
        let status = log.status().clone();
        let reading = Reading { uptime: node.clock.uptime(), received_bytes: status.copied_bytes };
        self.is_copying_groups = manager.view().is_some()
            && (status.is_copying || self.is_copying_groups && !manager.is_settled());
        if !self.is_copying_groups {
            self.meter = CopyMeter::starting_at(reading);
            self.had_surplus = None;
        }
        let all_bytes = self.is_copying_groups.then(|| bytes_of_all_keys(manager)).flatten();
        let bytes_left = all_bytes.map(|all_bytes| {
            let held_bytes: u64 = cores.iter().map(|core| core.item_bytes).sum();
            let missing_bytes =
                ((all_bytes * own_share(node, manager)) as u64).saturating_sub(held_bytes);
            if !*self.had_surplus.get_or_insert(missing_bytes == 0) {
                return missing_bytes;
            }
            let copying_bytes = all_bytes * status.copying_points as f64 / RING_LENGTH as f64;
            (copying_bytes as u64).saturating_sub(self.meter.received_bytes(reading))
        });
        log.status().copy_bytes_left = bytes_left.unwrap_or(0);
        self.meter.progress(reading, bytes_left?)
    }
}

/// The problems of all members that bear on who should lead, given this node's `own` condition.
fn troubles(own: NodeCondition, silent: BTreeSet<NodeId>, manager: &ClusterManager) -> Troubles {
    let members = manager.roster().into_iter().flat_map(|roster| roster.members());
    let condition = |key| if key == manager.identity().key { own } else { manager.condition(key) };
    let with = |problem| -> BTreeSet<_> {
        let troubled = members.clone().filter(|member| condition(member.key).has(problem));
        troubled.map(|member| member.key.into()).collect()
    };
    let stalled = &with(Problem::StalledLog) | &with(Problem::StuckCore);
    Troubles { stalled, broken_links: with(Problem::BrokenLink), silent }
}

/// Estimates the size of one copy of all keys, from the usage of the other members and the parts of
/// the ring that they hold. `None` until any has reported its usage.
fn bytes_of_all_keys(manager: &ClusterManager) -> Option<f64> {
    let groups = manager.roster()?.groups();
    let me = manager.identity().key;
    let mut bytes = 0.0;
    let mut points = 0;
    for (member, usage) in manager.usage() {
        let held = groups.iter().filter(|it| it.term.members.nodes().contains(&member.into()));
        let held_points: u64 = held.map(|group| group.arcs.len()).sum();
        if member != me && held_points > 0 && manager.condition(member).copy.is_none() {
            bytes += usage.bytes as f64;
            points += held_points;
        }
    }
    (points > 0).then(|| bytes * RING_LENGTH as f64 / points as f64)
}

/// The share of all keys, from 0 to 1, that a node holds when its copy has ended.
fn own_share(node: &SharedNode, manager: &ClusterManager) -> f64 {
    if node.config.mode().leads_all_keys() {
        return 1.0;
    }
    let me = manager.identity();
    let share = manager.view().and_then(|view| {
        let ring = view.ring();
        let place = view.index_of(me.key, me.boot)?;
        let replicas = ring.replicas(Point(0)).len();
        Some(distribution::shares(ring)[usize::from(place.0)].copies * replicas as f64)
    });
    share.unwrap_or(0.0)
}
