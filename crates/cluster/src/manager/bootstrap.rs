//! Cluster bootstrap: decides when a node creates a cluster, and what it waits for until then.
//!
//! `docs/reference/membership.md` states the guarantee: of the nodes that are configured to join
//! each other, one bootstraps the cluster, and none does so while another may know of an existing
//! cluster.

use core::fmt;
use core::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use super::log_lines::log;
use super::{ClusterManager, Known, ManagerEffect, full_restart};
use crate::roster::Roster;
use crate::roster_consensus::ConsensusEvent;
use ringlane_cluster_types::fingerprint::{ClusterFingerprint, GossipRefusal};
use ringlane_cluster_types::link::{MODULES_VERSION, common_version, has_groups};
use ringlane_types::time::Instant;

/// The operator's way out, for messages that name missing nodes.
pub(super) const REMEDY: &str =
    "if they are lost for good, run `ringlane cluster forget --force` for each on every live node";

/// The first of the nodes that name each other in `--join` waits this long for missing ones.
const FOUND_AFTER: Duration = Duration::from_secs(3);
/// The other nodes wait this long for missing nodes and for those with lower addresses.
const FOUND_LATE_AFTER: Duration = Duration::from_secs(10);
/// How often a node logs what it is waiting for.
const REPORT_PERIOD: Duration = Duration::from_secs(3);

const _: () = assert!(FOUND_AFTER.as_millis() < FOUND_LATE_AFTER.as_millis(), "one comes first");

/// The state of a node that has no cluster yet.
#[derive(Clone, Debug)]
pub(super) struct Bootstrap {
    started: Instant,
    /// Since when this node has waited only for a node with a lower address.
    ready_since: Option<Instant>,
    report_at: Instant,
    /// The obstacle found by the last check.
    obstacle: Option<Obstacle>,
    /// The latest node that has refused this one, and a sentence with its reason.
    refusal: Option<(SocketAddr, String)>,
}

/// Why a node does not bootstrap a cluster yet.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Obstacle {
    /// This node is a router, and never bootstraps a cluster.
    Router,
    /// This node may not create an empty cluster, and no node has stored data.
    JoinOnly,
    /// A live node has not said yet whether it knows of a cluster.
    Unheard(Arc<str>),
    /// A live node belongs to a cluster, which this node will join.
    Joining(Arc<str>),
    /// An unreachable node belonged to a cluster, or may have.
    Away(Arc<str>),
    /// The discovery service may not show an existing cluster, for this reason.
    Discovering(String),
    /// Some of the configured nodes to join have not been reached.
    Missing(Vec<String>),
    /// A seed node has refused this node, with this message.
    Refused(String),
    /// Fewer nodes than a write quorum have met.
    TooFew { needed: usize, met: usize, missing: Vec<String> },
    /// These absent nodes have data of the cluster that is recovering from a full restart.
    Unreturned(Vec<String>),
    /// A live node has data that is far ahead of this node's clock, and would have to drop it.
    ClockBehind(Arc<str>),
    /// A node has data that needs a higher link version than some live node speaks.
    NewerData,
    /// This node's time is ahead of most of the other nodes, and slows down.
    ClockAhead,
    /// Of the nodes that have met, the node with the lowest address bootstraps the cluster.
    NotFirst(Arc<str>),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, text: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Unheard(id) => {
                write!(text, "waiting for {id} to say whether it belongs to a cluster")
            }
            Obstacle::Router => text.write_str(
                "this router waits for a member of a cluster: --join or etcd must name data nodes",
            ),
            Obstacle::JoinOnly => text.write_str(
                "waiting for a member of the existing cluster: to create a new one, omit --join-only",
            ),
            Obstacle::Refused(sentence) | Obstacle::Discovering(sentence) => {
                text.write_str(sentence)
            }
            Obstacle::Joining(id) => write!(text, "asking to join the cluster of {id}"),
            Obstacle::Away(id) => write!(text, "waiting for {id}, which may belong to a cluster"),
            Obstacle::Missing(nodes) => {
                write!(text, "waiting for an answer from {}", nodes.join(", "))
            }
            Obstacle::TooFew { needed, met, missing } => write!(
                text,
                "{met} of at least {needed} nodes have met: waiting for an answer from {}",
                if missing.is_empty() { "more nodes".into() } else { missing.join(", ") }
            ),
            Obstacle::Unreturned(nodes) => {
                let nodes = nodes.join(", ");
                write!(text, "waiting for {nodes}, which held data of this cluster: {REMEDY}")
            }
            Obstacle::ClockBehind(id) => {
                write!(text, "the data of {id} is far ahead of this node's clock: check NTP")
            }
            Obstacle::ClockAhead => text.write_str(
                "this node's clock is ahead of the others, so it waits for them: check NTP",
            ),
            Obstacle::NewerData => {
                text.write_str("a node has data of a newer release: upgrade all nodes")
            }
            Obstacle::NotFirst(id) => write!(text, "waiting for {id} to found it"),
        }
    }
}

impl Bootstrap {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            started: now,
            ready_since: None,
            report_at: now.after(REPORT_PERIOD),
            obstacle: None,
            refusal: None,
        }
    }
}

impl ClusterManager {
    /// Bootstraps the cluster if this node is the one to do so; otherwise logs the obstacle
    /// periodically.
    pub(super) fn bootstrap_cluster(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        if self.consensus.roster().is_some() {
            self.bootstrap = None;
        }
        if self.leaving {
            return;
        }
        let Some(mut bootstrap) = self.bootstrap.take() else { return };
        bootstrap.obstacle = self
            .obstacle(now, bootstrap.started)
            .or_else(|| self.unheard_beside_data(now).map(Obstacle::Unheard));
        let is_empty = || self.heritage(now).is_none();
        let join_only = || (self.settings.is_join_only && is_empty()).then_some(Obstacle::JoinOnly);
        let clock_behind = || self.node_with_data_ahead(now).map(Obstacle::ClockBehind);
        let clock_ahead = || self.is_ahead_of_the_others().then_some(Obstacle::ClockAhead);
        // Coordinators could not use the data of several groups.
        let needs_groups = self.has_left_quorums
            || self.heritage(now).is_some_and(|it| has_groups(it.link_version));
        let common = self.common_link_version();
        let needs_modules = self.heritage(now).is_some_and(|it| it.link_version >= MODULES_VERSION);
        let lacks_groups = needs_groups && !has_groups(common);
        let newer_data = (lacks_groups || needs_modules && common < MODULES_VERSION)
            .then_some(Obstacle::NewerData);
        bootstrap.obstacle = bootstrap
            .obstacle
            .or_else(clock_behind)
            .or_else(clock_ahead)
            .or(newer_data)
            .or_else(join_only);
        bootstrap.refusal.take_if(|(by, _)| self.living().any(|it| it.identity.gossip == *by));
        if let (
            Some(
                Obstacle::Missing(_)
                | Obstacle::Discovering(_)
                | Obstacle::TooFew { .. }
                | Obstacle::Unreturned(_)
                | Obstacle::JoinOnly
                | Obstacle::Router,
            ),
            Some((_, sentence)),
        ) = (&bootstrap.obstacle, &bootstrap.refusal)
        {
            bootstrap.obstacle = Some(Obstacle::Refused(sentence.clone()));
        }
        if bootstrap.obstacle.is_some() {
            bootstrap.ready_since = None;
        } else {
            let ready_since = *bootstrap.ready_since.get_or_insert(now);
            bootstrap.obstacle = self.first_of_the_others(now, ready_since);
        }
        if let Some(obstacle) = &bootstrap.obstacle {
            if bootstrap.report_at <= now {
                bootstrap.report_at = now.after(REPORT_PERIOD);
                let own = self.identity().key.0;
                log(effects, true, own, format!("no cluster yet: {obstacle}"));
            }
            self.bootstrap = Some(bootstrap);
            return;
        }
        self.create_cluster(needs_groups, now, effects);
    }

    /// Creates a cluster, from the stored data of the nodes that have met if there is any.
    fn create_cluster(
        &mut self,
        needs_groups: bool,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        assert!(self.consensus.roster().is_none() && !self.leaving, "a member founds no cluster");
        let member = self.own_entry();
        let random = self.seed.random();
        log(effects, false, member.key.0, format!("bootstrapping a cluster as {}", member.id));
        let mut link_version = self.common_link_version();
        let roster = match self.heritage(now) {
            None => Roster::initial(member, random),
            Some(heritage) => {
                // A full restart does not finalize an upgrade.
                link_version = common_version(link_version, heritage.link_version);
                self.freshness.horizon = self.freshness.horizon.max(heritage.horizon);
                self.flush(&heritage.flushed, effects);
                let own =
                    heritage.founders.iter().find(|founder| founder.key == member.key).cloned();
                Roster::restarted_cluster(
                    own.unwrap_or(member),
                    heritage.founders,
                    heritage.lineage,
                    random,
                )
            }
        };
        if needs_groups && !has_groups(link_version) {
            link_version = self.common_link_version();
        }
        let roster = roster.at_link_version(link_version);
        self.agree(ConsensusEvent::FoundCluster(roster), now, effects);
    }

    /// Records that the node at `by`, with `terms`, refuses this node. Returns the log message.
    pub(super) fn record_refusal(
        &mut self,
        by: SocketAddr,
        reason: GossipRefusal,
        terms: &ClusterFingerprint,
    ) -> String {
        let settings = &self.settings;
        let differences = (reason == GossipRefusal::Parameters).then(|| {
            settings.membership.terms.differences(terms, settings.ring, settings.replication)
        });
        let why = differences.flatten().unwrap_or_else(|| reason.sentence().into());
        let sentence = format!("{by} refuses this node: {why}");
        self.bootstrap.iter_mut().for_each(|it| it.refusal = Some((by, sentence.clone())));
        sentence
    }

    /// Records why this router has refused the node at `from`, which is too old for routers.
    pub(super) fn await_upgrade(&mut self, from: SocketAddr, sentence: String) {
        self.bootstrap.iter_mut().for_each(|it| it.refusal = Some((from, sentence.clone())));
    }

    /// Why this node belongs to no cluster yet; `None` once it knows of one.
    pub fn awaits(&self) -> Option<String> {
        if self.consensus.roster().is_some() {
            return None;
        }
        let obstacle = self.bootstrap.as_ref().and_then(|bootstrap| bootstrap.obstacle.as_ref());
        Some(obstacle.map_or("joining a cluster".into(), Obstacle::to_string))
    }

    /// Returns the obstacle, as far as this node knows, that keeps all nodes that have met from
    /// bootstrapping a cluster.
    fn obstacle(&self, now: Instant, started: Instant) -> Option<Obstacle> {
        if self.is_router() {
            return Some(Obstacle::Router);
        }
        // A node that went away without reporting, or knowing of a cluster, may be on the other
        // side of a partition with all the data; it is waited for until it is forgotten.
        let forget_after = self.settings.membership.forget_after;
        for (key, Known { identity, alive, since }) in &self.known {
            let id = || identity.id.clone();
            match self.rebalancing.status(*key).map(|status| status.epoch > 0) {
                Some(false) => {}
                Some(true) if *alive => return Some(Obstacle::Joining(id())),
                None if *alive => return Some(Obstacle::Unheard(id())),
                _ if self.majority.abandoned.contains(key) => {}
                _ if now.since(*since) < forget_after => return Some(Obstacle::Away(id())),
                _ => {}
            }
        }
        if let Some(why) = self.discovery.as_ref().and_then(|it| it.obstacle.clone()) {
            return Some(Obstacle::Discovering(why));
        }
        let awaited = self.awaited_members(now, started);
        if !awaited.is_empty() {
            return Some(Obstacle::Unreturned(awaited));
        }
        let witnesses = self.heritage(now).map_or(0, |heritage| heritage.witnesses.len());
        if witnesses > 0 && !self.majority.abandoned.is_empty() {
            // The lost nodes are probably still in `--join`.
            return None;
        }
        let own = self.identity().gossip;
        let mut listed = self.join_addresses();
        listed.retain(|at| self.routers.values().all(|it| it.known.identity.gossip != *at));
        let names_itself = listed.contains(&own);
        listed.push(own);
        listed.sort_unstable();
        listed.dedup();
        let here = |address: &SocketAddr| {
            *address == own || self.living().any(|known| known.identity.gossip == *address)
        };
        let missing = listed.iter().filter(|at| !here(at)).map(SocketAddr::to_string);
        let missing: Vec<String> = missing.chain(self.unresolved_names()).collect();
        let met = self.living().count() + 1;
        let needed = self.founders_needed();
        if met < needed {
            return Some(Obstacle::TooFew { needed, met, missing });
        }
        if missing.is_empty() {
            return None;
        }
        // A seed list without this node may describe an existing cluster from which it is cut off,
        // so most listed nodes must be present to prove that cluster has ended. The same holds for
        // any list in a strict cluster: as dead nodes are replaced, more than a write quorum of
        // nodes may have been restarted.
        let count = listed.len() + self.unresolved_names().count();
        let most = 2 * missing.len() < count || 2 * witnesses > count;
        // The missing nodes may have data, which a new cluster would refuse.
        let may_outdate = self.settings.keeps_data && witnesses == 0;
        let enough =
            most || names_itself && self.settings.mode.prefers_availability() && !may_outdate;
        let patience = if listed[0] == own { FOUND_AFTER } else { FOUND_LATE_AFTER };
        let patience = if may_outdate { patience + full_restart::PATIENCE } else { patience };
        (!enough || now.since(started) < patience).then_some(Obstacle::Missing(missing))
    }

    /// Defers to the live node with the lowest address. That node may know of an obstacle that this
    /// node does not, so it gets as much time as an unreachable node.
    fn first_of_the_others(&self, now: Instant, ready_since: Instant) -> Option<Obstacle> {
        let first = self.living().min_by_key(|known| known.identity.gossip)?;
        let goes_first = first.identity.gossip < self.identity().gossip
            && now.since(ready_since) < self.settings.membership.forget_after;
        goes_first.then(|| Obstacle::NotFirst(first.identity.id.clone()))
    }

    pub(super) fn living(&self) -> impl Iterator<Item = &Known> {
        self.known.values().filter(|known| known.alive)
    }

    /// Number of nodes without a cluster that a bootstrap needs, unless this node has no nodes to
    /// join. Acknowledged writes are on a write quorum; if that many nodes have lost them at once,
    /// or never had them, the guarantee no longer applies. Fewer nodes may have been restarted and
    /// cut off, and would reply with misses.
    fn founders_needed(&self) -> usize {
        if self.names_nobody() && self.discovery.is_none()
            || self.settings.mode.prefers_availability()
        {
            1
        } else {
            self.settings.replication.write_quorum().into()
        }
    }
}
