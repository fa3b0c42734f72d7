//! Judges the state of a node or its cluster, in one line such as
//! `degraded: 3 of 3 alive; snapshots fail on node b`.
//!
//! `ringlane cluster status`, `ringlane top`, the console and the metric `ringlane_state` all show this
//! judgement. The health checks in [`crate::stats::health`] decide something else: whether a node
//! should get requests, and whether one may be stopped.

use std::fmt;

use super::ClusterView;
use crate::stats::Snapshot;
use crate::stats::persistence::SnapshotStatus;
use ringlane_cluster_types::node_condition::{CopyProgress, NodeCondition, Problem};
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::status::{Health, MemberStatus};
use ringlane_config::Config;
use ringlane_config::values::printable;
use ringlane_shard::Eviction;

/// From this use of its memory, a node that evicts nothing counts as full.
const FULL_PERCENT: u64 = 95;
const PROBLEMS: [(Problem, &str); 5] = [
    (Problem::StalledLog, "the disk of the write-ahead log does not answer"),
    (Problem::FailingLog, "the write-ahead log fails"),
    (Problem::RefusedWrites, "writes are refused for lack of memory"),
    (Problem::FailingSnapshots, "snapshots fail"),
    (Problem::ProvisionalWrites, "acknowledged writes wait for a quorum"),
];

/// The first word of a [`Status`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// None of the others.
    Healthy,
    /// The node is loading its stored data.
    Loading,
    /// The node belongs to no cluster yet.
    Forming,
    /// A member does not have its keys yet.
    Rebalancing,
    /// A member is missing, or has a [`Problem`].
    Degraded,
    /// Some or all keys have no leader that serves.
    Unavailable,
}

impl State {
    /// All states.
    pub const ALL: [Self; 6] = [
        Self::Healthy,
        Self::Loading,
        Self::Forming,
        Self::Rebalancing,
        Self::Degraded,
        Self::Unavailable,
    ];

    /// Its name in statistics and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Loading => "loading",
            Self::Forming => "forming",
            Self::Rebalancing => "rebalancing",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

/// A state and its reasons. It displays as one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The state.
    pub state: State,
    details: Vec<String>,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let colon = if self.details.is_empty() { "" } else { ": " };
        write!(f, "{}{colon}{}", self.state.name(), self.details.join("; "))
    }
}

/// What one core, or a whole node, knows of writes that found no memory.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryPressure {
    /// Writes that were refused within the shortest window.
    pub recent_refusals: u64,
    /// Writes that were refused since the start.
    pub refusals: u64,
    /// The bytes that count towards `--memory`.
    pub used_bytes: u64,
}

impl MemoryPressure {
    /// Whether a node with these `cores` has just refused a write, or did so earlier and is still full.
    pub fn refuses_writes(cores: impl Iterator<Item = Self> + Clone, config: &Config) -> bool {
        let sum = |field: fn(Self) -> u64| cores.clone().map(field).sum::<u64>();
        let is_full = sum(|it| it.used_bytes) >= config.memory_bytes / 100 * FULL_PERCENT;
        sum(|it| it.recent_refusals) > 0
            || config.eviction == Eviction::None && is_full && sum(|it| it.refusals) > 0
    }
}

/// The problems that a node can have with or without a cluster.
pub fn condition(refuses_writes: bool, persistence: Option<&SnapshotStatus>) -> NodeCondition {
    let log = persistence.and_then(|it| it.journal.as_ref());
    NodeCondition::default()
        .with(Problem::RefusedWrites, refuses_writes)
        .with(Problem::FailingSnapshots, persistence.is_some_and(|it| it.failure.is_some()))
        .with(Problem::FailingLog, log.is_some_and(|it| it.failure.is_some()))
}

impl Status {
    /// The status of a standalone node, or of the cluster as a node sees it.
    pub fn of(snapshot: &Snapshot<'_>) -> Self {
        if let Some(percent) = snapshot.persistence.and_then(|it| it.loading_percent) {
            return Self { state: State::Loading, details: vec![format!("{percent}% done")] };
        }
        if let Some(config) = &snapshot.config.cluster {
            let judged = snapshot.cluster.and_then(|it| Self::of_cluster(it, config.replication));
            return judged.unwrap_or_else(|| {
                let why = snapshot.cluster.and_then(|view| view.awaits.as_deref());
                let details = Vec::from_iter(why.map(printable));
                Self { state: State::Forming, details }
            });
        }
        let cores = snapshot.cores.iter().map(|core| MemoryPressure {
            recent_refusals: core.recent[0].0.refused_writes,
            refusals: core.commands.refusals.refused_writes,
            used_bytes: core.gauges.used_bytes(),
        });
        let is_refusing = MemoryPressure::refuses_writes(cores, snapshot.config);
        let own = condition(is_refusing, snapshot.persistence);
        let problems = PROBLEMS.into_iter().filter(|(problem, _)| own.has(*problem));
        let details = Vec::from_iter(problems.map(|(_, text)| text.to_owned()));
        Self { state: if details.is_empty() { State::Healthy } else { State::Degraded }, details }
    }

    /// `None` until there is a cluster.
    pub(crate) fn of_cluster(view: &ClusterView, replication: Replication) -> Option<Self> {
        let replication = replication.at_link_version(view.link_version.unwrap_or(0));
        let members = std::num::NonZero::new(view.ring_nodes.len())?.get();
        let alive = view.ring_nodes.iter().filter(|node| node.health != Health::Dead).count();
        let is_whole = alive == members && members >= usize::from(replication.replicas());
        let copy = slowest_copy(view);
        let rebalancing = copy.clone().or_else(|| view.rebalancing());
        let mut problems = problems(view);
        // A dead member explains a broken link and a lag. A copying member explains a lag.
        if is_whole && problems.is_empty() {
            let lag = || lagging_replica(view).filter(|_| rebalancing.is_none());
            problems.extend(stalled_member(view).or_else(lag));
        }
        let (state, reason) = match &view.awaits {
            Some(why) => (State::Unavailable, Some(printable(why))),
            None if !is_whole => (State::Degraded, margin(view, replication, copy.is_some())),
            None if rebalancing.is_some() => (State::Rebalancing, None),
            None if replication.larger_quorum() == replication.replicas() => {
                (State::Healthy, margin(view, replication, false))
            }
            None => (State::Healthy, None),
        };
        let is_degraded = !problems.is_empty() && state != State::Unavailable;
        let mut details = vec![format!("{alive} of {members} alive")];
        details.extend(reason);
        // Members can be unsettled only because they wait for a dead one.
        details.extend(if state == State::Rebalancing { rebalancing } else { copy });
        details.extend(problems);
        Some(Self { state: if is_degraded { State::Degraded } else { state }, details })
    }
}

/// Says how many more failures stop writes. That is not known while a replica `is_copying`.
fn margin(view: &ClusterView, replication: Replication, is_copying: bool) -> Option<String> {
    const NO_QUORUM: &str = "writes can fail";
    if !replication.is_strict() {
        return (view.serving_members() < replication.larger_quorum().into())
            .then(|| NO_QUORUM.into());
    }
    let members = view.ring_nodes.len();
    let dead = || view.ring_nodes.iter().filter(|node| node.health == Health::Dead);
    // The ranges of a replaced node have other replicas.
    let holders = view.ring_nodes.iter().filter(|node| node.weight > 0).count();
    let copies = usize::from(replication.replicas())
        .min(holders)
        .saturating_sub(dead().filter(|it| it.weight > 0).count());
    let spare = copies.checked_sub(replication.larger_quorum().into());
    match spare.min((members - dead().count()).checked_sub(members.div_ceil(2))) {
        None => Some(NO_QUORUM.into()),
        Some(_) if is_copying => None,
        Some(0) => Some("one more failure stops writes".into()),
        Some(spare) => Some(format!("{} more failures stop writes", spare + 1)),
    }
}

fn living(view: &ClusterView) -> impl Iterator<Item = &MemberStatus> {
    view.members.iter().filter(|member| member.health != Health::Dead)
}

/// Describes the copy that will end last, of those whose progress is known.
fn slowest_copy(view: &ClusterView) -> Option<String> {
    // A report can be a second older than the end of its copy.
    let unsettled = living(view).filter(|it| it.settled < view.epoch.max(it.epoch));
    let copies = unsettled.filter_map(|member| Some((&member.id, member.condition.copy?)));
    let (id, CopyProgress { percent, seconds_left }) =
        copies.max_by_key(|(_, copy)| copy.seconds_left.unwrap_or(u32::MAX))?;
    let left = match seconds_left {
        None => String::new(),
        Some(seconds @ ..120) => format!(", about {seconds} s left"),
        Some(seconds @ ..7200) => format!(", about {} min left", seconds / 60),
        Some(seconds) => format!(", about {} h left", seconds / 3600),
    };
    Some(format!("node {id} is copying its ranges, {percent}% done{left}"))
}

/// Says why the log does not reach all replicas of a cluster whose members are alive and settled.
pub(crate) fn stalled_replication(view: &ClusterView) -> Option<String> {
    stalled_member(view).or_else(|| lagging_replica(view))
}

fn stalled_member(view: &ClusterView) -> Option<String> {
    if let Some(id) = node_with(view, Problem::StalledLog) {
        Some(format!("the disk of node {id} does not answer"))
    } else if let Some(id) = node_with(view, Problem::StuckCore) {
        Some(format!("a core does not respond on node {id}"))
    } else {
        node_with(view, Problem::BrokenLink)
            .map(|id| format!("node {id} cannot connect to another member"))
    }
}

fn lagging_replica(view: &ClusterView) -> Option<String> {
    node_with(view, Problem::LaggingReplica)
        .map(|id| format!("a replica does not keep up with the leader {id}"))
}

fn node_with(view: &ClusterView, problem: Problem) -> Option<&str> {
    living(view).find(|it| it.condition.has(problem)).map(|it| &*it.id)
}

/// Describes each problem that any live member has.
fn problems(view: &ClusterView) -> Vec<String> {
    let suspect = view.ring_nodes.iter().find(|node| node.health == Health::Suspect);
    let problems = PROBLEMS.into_iter().filter_map(|(problem, text)| {
        let mut affected = living(view).filter(|member| member.condition.has(problem));
        let first = &affected.next()?.id;
        Some(match affected.count() {
            0 => format!("{text} on node {first}"),
            others => format!("{text} on node {first} and {others} more"),
        })
    });
    suspect.map(|node| format!("node {} is suspect", node.id)).into_iter().chain(problems).collect()
}
