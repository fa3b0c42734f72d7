//! `stats cluster`: the cluster's members and the traffic between them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::{CoreStats, Emit, Snapshot};
use cluster_stats::{CoreClusterStats, STATS};
use ringlane_cluster_types::breaker::BreakerState;
use ringlane_cluster_types::identity::{Boot, NodeKey, Role};
use ringlane_cluster_types::link::{self, ClientEndpoint, PeerFacts};
use ringlane_cluster_types::node_usage::NodeUsage;
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::status::{Departure, Health, KeyRates, MemberStatus};
use ringlane_config::values::printable;
use ringlane_config::weak_settings::{self, WeakSetting};
use ringlane_ring::Point;
use ringlane_types::key::Databases;
use status::Status;

pub(crate) mod cluster_stats;
pub mod status;

/// A node with points on the ring, and its client address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingNodeView {
    /// The node's id.
    pub id: Arc<str>,
    /// The incarnation that owns the points.
    pub boot: Boot,
    /// The node's share of the points relative to others.
    pub weight: u32,
    /// The node's zone; empty for none.
    pub zone: Box<str>,
    /// Above 0 if the node was promoted or, in a cluster with a leader, if it leads.
    pub rank: u64,
    /// That incarnation's health as seen from here; dead once another has replaced it.
    pub health: Health,
    /// What the node announced in its handshake; `None` before the handshake.
    pub handshake_facts: Option<(PeerFacts, ClientEndpoint)>,
}

/// Bytes of gossip datagrams since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GossipBytes {
    /// Sent by this node.
    pub sent: u64,
    /// Received by this node.
    pub received: u64,
}

/// The members as seen by this node.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// Number of membership decisions since the cluster was bootstrapped.
    pub epoch: u64,
    /// The link version that the members have agreed on; `None` until there is a cluster.
    pub link_version: Option<u16>,
    /// All members including this node, by id.
    pub members: Vec<MemberStatus>,
    /// Each member's share of the ring, 0 to 1, in the order of `members`.
    pub shares: Vec<f64>,
    /// The nodes with points on the ring, by id.
    pub ring_nodes: Vec<RingNodeView>,
    /// The ring positions of keys that are read very often, through any node.
    pub hot_points: Vec<Point>,
    /// The keys that clients ask for most, through all nodes together.
    pub hot_keys: KeyRates,
    /// The usage of each live node, a few seconds old.
    pub usage: BTreeMap<NodeKey, NodeUsage>,
    /// Why there is no cluster yet. With an epoch above 0, why the replicated log is unavailable.
    pub awaits: Option<String>,
    /// Whether this node is a member, and the rebalancing that its join caused has finished.
    pub is_filled: bool,
    /// Whether this node is leaving.
    pub departure: Departure,
    /// Bytes of gossip.
    pub gossip: GossipBytes,
}

impl ClusterView {
    /// The state of the cluster in one line, such as "degraded: 2 of 3 alive; one more failure stops
    /// writes". `None` until there is a cluster.
    pub fn summary(&self, replication: Replication) -> Option<String> {
        Status::of_cluster(self, replication).map(|status| status.to_string())
    }

    /// The number of members that can serve requests.
    pub(super) fn serving_members(&self) -> usize {
        let holds_keys = |member: &&MemberStatus| {
            member.weight.is_some() && member.health != Health::Dead && !member.is_excluded
        };
        self.members.iter().filter(holds_keys).count()
    }

    /// Names a live node that does not yet hold the keys that the ring places on it, if there is one.
    pub(super) fn rebalancing(&self) -> Option<String> {
        let nodes = self.members.iter();
        nodes.filter(|it| it.health != Health::Dead && it.role == Role::Data).find_map(|member| {
            let activity = match member.weight {
                None | Some(0) => "joining or leaving",
                Some(_) if member.settled < self.epoch.max(member.epoch) => "copying its ranges",
                Some(_) => return None,
            };
            Some(format!("node {} is {activity}", member.id))
        })
    }

    /// The address at which a ring node accepts links from other nodes.
    pub fn link_of(&self, node: &RingNodeView) -> Option<SocketAddr> {
        let found = self.members.binary_search_by(|member| member.id.cmp(&node.id));
        found.ok().map(|at| self.members[at].link)
    }

    /// A node's client endpoint, once announced. A wildcard address becomes the IP of its link.
    pub fn clients_of(&self, node: &RingNodeView) -> Option<ClientEndpoint> {
        let (_, clients) = node.handshake_facts?;
        let ip = clients.ip.or_else(|| Some(self.link_of(node)?.ip()));
        Some(ClientEndpoint { ip, ..clients })
    }
}

/// Renders the members, then the totals of all cores of this node.
pub(super) fn render(snapshot: &Snapshot<'_>, emit: Emit<'_>) {
    let (Some(config), Some(view)) = (&snapshot.config.cluster, snapshot.cluster) else {
        emit(format_args!("cluster_enabled"), format_args!("0"));
        return render_status(snapshot, emit);
    };
    let replication = config.replication;
    emit(format_args!("cluster_enabled"), format_args!("1"));
    emit(format_args!("cluster_name"), format_args!("{}", printable(&config.name)));
    emit(format_args!("node_id"), format_args!("{}", config.node_id));
    emit(format_args!("epoch"), format_args!("{}", view.epoch));
    if let Some(awaits) = view.awaits.as_ref().filter(|_| view.epoch == 0) {
        emit(format_args!("awaits"), format_args!("{}", printable(awaits)));
    }
    render_status(snapshot, emit);
    if let Some(leader) = leader(snapshot, view) {
        emit(format_args!("leader"), format_args!("{}", leader.id));
        if let Some(usage) = view.usage.get(&NodeKey::of(&leader.id)) {
            emit(format_args!("keys"), format_args!("{}", usage.items));
        }
    }
    if let Some(version) = view.link_version {
        let own =
            view.members.iter().find(|it| *it.id == *config.node_id).and_then(|it| it.link_version);
        let is_finalized = u8::from(version >= own.unwrap_or(link::VERSION));
        emit(format_args!("link_version"), format_args!("{version}"));
        emit(format_args!("upgrade_finalized"), format_args!("{is_finalized}"));
    }
    emit(format_args!("ring_hash"), format_args!("{}", config.ring_hash.name()));
    if config.pinned_databases != Databases::NONE {
        emit(format_args!("pinned_databases"), format_args!("{}", config.pinned_databases));
    }
    emit(format_args!("vnodes"), format_args!("{}", config.points_per_weight));
    emit(format_args!("replicas"), format_args!("{}", replication.replicas()));
    emit(format_args!("write_quorum"), format_args!("{}", replication.write_quorum()));
    emit(format_args!("read_quorum"), format_args!("{}", replication.read_quorum()));
    emit(format_args!("members"), format_args!("{}", view.members.len()));
    let departure = match view.departure {
        Departure::None => "none",
        Departure::Copying => "copying",
        Departure::Complete => "complete",
    };
    emit(format_args!("departure"), format_args!("{departure}"));
    members(snapshot, view, emit);
    emit(format_args!("gossip_bytes_sent"), format_args!("{}", view.gossip.sent));
    emit(format_args!("gossip_bytes_received"), format_args!("{}", view.gossip.received));
    sums(snapshot, emit);
}

/// The leader of a store.
fn leader<'v>(snapshot: &Snapshot<'_>, view: &'v ClusterView) -> Option<&'v RingNodeView> {
    view.ring_nodes.iter().find(|it| it.rank > 0 && snapshot.config.mode().leads_all_keys())
}

/// Renders what a `member` of a store does, given its `share` of the copies.
fn duty(member: &MemberStatus, leader: &RingNodeView, share: f64, emit: Emit<'_>) {
    let id = &member.id;
    let duty = match () {
        () if *id == leader.id => "leader",
        () if share > 0.0 => "follower",
        () if member.weight.is_some_and(|weight| weight > 0) => "spare",
        () => return,
    };
    emit(format_args!("member:{id}:duty"), format_args!("{duty}"));
    let is_following =
        member.health != Health::Dead && member.settled > 0 && member.condition.copy.is_none();
    if duty == "follower" && is_following {
        let entries = member.condition.entries_behind();
        emit(format_args!("member:{id}:entries_behind"), format_args!("{entries}"));
    }
}

/// Renders the set-up, the status and the weak settings, which a standalone node has too.
fn render_status(snapshot: &Snapshot<'_>, emit: Emit<'_>) {
    let status = Status::of(snapshot);
    emit(format_args!("set_up"), format_args!("{}", snapshot.config.mode().set_up()));
    emit(format_args!("state"), format_args!("{}", status.state.name()));
    emit(format_args!("summary"), format_args!("{status}"));
    for WeakSetting { id, text } in weak_settings::find(snapshot.config) {
        emit(format_args!("warning:{id}:text"), format_args!("{text}"));
    }
}

fn members(snapshot: &Snapshot<'_>, view: &ClusterView, emit: Emit<'_>) {
    let shares = view.shares.iter().copied().chain(std::iter::repeat(0.0));
    for (member, share) in view.members.iter().zip(shares) {
        let id = &member.id;
        let health = health(member.health);
        let settled = member.settled;
        emit(format_args!("member:{id}:state"), format_args!("{health}"));
        emit(format_args!("member:{id}:address"), format_args!("{}", member.link));
        emit(format_args!("member:{id}:boot"), format_args!("{}", member.boot.0));
        let place = match member.weight {
            None => "none",
            Some(0) => "replaced",
            Some(_) => "member",
        };
        emit(format_args!("member:{id}:roster"), format_args!("{place}"));
        if member.role == Role::Router {
            emit(format_args!("member:{id}:role"), format_args!("{}", member.role.name()));
        }
        if let Some(leader) = leader(snapshot, view) {
            duty(member, leader, share, emit);
        }
        if member.is_excluded {
            emit(format_args!("member:{id}:excluded"), format_args!("1"));
        }
        emit(format_args!("member:{id}:weight"), format_args!("{}", member.weight.unwrap_or(0)));
        emit(format_args!("member:{id}:share"), format_args!("{share:.4}"));
        emit(format_args!("member:{id}:epoch"), format_args!("{}", member.epoch));
        emit(format_args!("member:{id}:settled"), format_args!("{settled}"));
        if let Some(copy) = member.condition.copy {
            emit(format_args!("member:{id}:copy_percent"), format_args!("{}", copy.percent));
            if let Some(seconds) = copy.seconds_left {
                emit(format_args!("member:{id}:copy_seconds_left"), format_args!("{seconds}"));
            }
        }
        let is_it = |node: &&RingNodeView| node.id == member.id && node.boot == member.boot;
        let ring_node = view.ring_nodes.iter().find(is_it);
        if let Some(node) = ring_node.filter(|node| !node.zone.is_empty()) {
            emit(format_args!("member:{id}:zone"), format_args!("{}", printable(&node.zone)));
        }
        if let Some(node) = ring_node.filter(|node| node.rank > 0) {
            emit(format_args!("member:{id}:rank"), format_args!("{}", node.rank));
        }
        if let Some(clients) = ring_node.and_then(|node| clients(node, member)) {
            emit(format_args!("member:{id}:clients"), format_args!("{clients}"));
        }
        if let Some(version) = member.link_version {
            emit(format_args!("member:{id}:link_version"), format_args!("{version}"));
        }
        if let Some(millis) = member.clock_skew_millis {
            emit(format_args!("member:{id}:clock_skew_ms"), format_args!("{millis}"));
        }
        for (name, value) in view.usage.get(&member.key).iter().flat_map(|it| it.stats()) {
            emit(format_args!("member:{id}:{name}"), format_args!("{value}"));
        }
        if let Some(breaker) = breaker(snapshot.cores, member.key) {
            emit(format_args!("member:{id}:breaker"), format_args!("{breaker}"));
        }
    }
}

/// A member's TCP address for clients, if the member has reported one.
fn clients(node: &RingNodeView, member: &MemberStatus) -> Option<SocketAddr> {
    let (_, endpoint) = node.handshake_facts?;
    let ip = endpoint.ip.unwrap_or(member.link.ip());
    (endpoint.port != 0).then_some(SocketAddr::new(ip, endpoint.port))
}

fn sums(snapshot: &Snapshot<'_>, emit: Emit<'_>) {
    for (name, _, _, value) in STATS {
        emit(format_args!("{name}"), format_args!("{}", sum(snapshot, value)));
    }
    emit(format_args!("arriving_share"), format_args!("{:.4}", arriving_share(snapshot)));
    let lag = replication_lag(snapshot);
    emit(
        format_args!("replication_lag"),
        format_args!("{}.{:03}", lag.as_secs(), lag.subsec_millis()),
    );
}

/// The sum of one statistic over all cores.
pub(super) fn sum(snapshot: &Snapshot<'_>, value: fn(&CoreClusterStats) -> u64) -> u64 {
    cores(snapshot).map(value).sum()
}

/// Share of the ring that is still being copied to this node, from 0 to 1.
pub(super) fn arriving_share(snapshot: &Snapshot<'_>) -> f64 {
    cores(snapshot).map(|core| core.arriving).fold(0.0, f64::max)
}

/// Age of the oldest write that waits here for an absent replica.
pub(super) fn replication_lag(snapshot: &Snapshot<'_>) -> Duration {
    let oldest = cores(snapshot).filter_map(|core| core.oldest_hint).min();
    oldest.map_or(Duration::ZERO, |oldest| snapshot.now.since(oldest))
}

fn cores<'s>(snapshot: &Snapshot<'s>) -> impl Iterator<Item = &'s CoreClusterStats> {
    snapshot.cores.iter().filter_map(|core| core.cluster.as_deref())
}

pub(super) fn health(health: Health) -> &'static str {
    match health {
        Health::Alive => "alive",
        Health::Suspect => "suspect",
        Health::Dead => "dead",
    }
}

/// The worst state of all cores' breakers for a node.
pub(super) fn breaker(cores: &[CoreStats], node: NodeKey) -> Option<&'static str> {
    let states = cores.iter().filter_map(|core| core.cluster.as_deref());
    let states = states.flat_map(|core| &core.breakers).filter(|(key, _)| *key == node);
    let worst = states.map(|(_, state)| *state).max_by_key(|state| match state {
        BreakerState::Closed => 0,
        BreakerState::HalfOpen => 1,
        BreakerState::Open => 2,
    });
    Some(match worst? {
        BreakerState::Closed => "closed",
        BreakerState::HalfOpen => "half-open",
        BreakerState::Open => "open",
    })
}
