//! Builds the cores' view of the cluster members and their client addresses.
//!
//! Gossip and the roster (the agreed membership) list the members. A node announces its client
//! address and cores in handshakes rather than in gossip, whose datagrams are short and repeat
//! everything to all nodes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::node::SharedNode;
use ringlane_cluster::handshake::Party;
use ringlane_cluster::manager::{ClusterManager, SteeringRefusal};
use ringlane_cluster::roster::RosterMember;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::{ClientEndpoint, PeerFacts};
use ringlane_cluster_types::node_condition::RolePorts;
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::status::{Health, MemberStatus};
use ringlane_metrics::stats::health::alive_and_needed;
use ringlane_metrics::stats::slot_map::{SlotMap, SlotMapNode};
use ringlane_metrics::stats::{ClusterView, GossipBytes, RingNodeView};
use ringlane_ring::NODES_MAX;

/// The operator's way out, for reasons that name dead members.
const START_OR_FORGET: &str =
    "start each, or run `ringlane cluster forget --force` for one that is lost for good";

/// Publishes the members, as `manager` knows them, to the cores of `node`.
pub fn publish(
    node: &SharedNode,
    manager: &ClusterManager,
    me: &Party,
    handshake_facts: &mut HashMap<NodeKey, (PeerFacts, ClientEndpoint)>,
    gossip: GossipBytes,
) {
    let mut view = view(manager, me, handshake_facts);
    if let Some((log, roster)) = node.running_log().zip(manager.roster()) {
        let mut leader = log.status().leader;
        if node.config.mode().leads_all_keys() {
            leader = roster.term().map(|it| NodeKey::from(it.term.leader));
            rank_first(leader, &mut view.ring_nodes);
            let replicas = roster.term().map_or(&[][..], |it| it.term.members.nodes());
            let lags = node.follower_lags();
            for (share, member) in view.shares.iter_mut().zip(&mut view.members) {
                member.condition =
                    member.condition.behind_by(lags.get(&member.key).copied().unwrap_or(0));
                let has_keys = replicas.contains(&member.key.into());
                *share = if has_keys { 1.0 / replicas.len() as f64 } else { 0.0 };
            }
        }
        let configured = node.config.cluster.as_ref().expect("a cluster node").replication;
        let replication = roster.replication(configured);
        let awaited = log.status().outage.clone();
        view.awaits = awaited
            .map(|awaited| describe_outage(manager, leader, &awaited, &view.members, replication));
        if let Some(why) = &view.awaits
            && node.members().is_some_and(|it| it.epoch > 0 && it.awaits != view.awaits)
        {
            let subject =
                if log.status().has_served_group { "some keys are" } else { "the cluster is" };
            log::warn!(kind = "members"; "{subject} unavailable: {why}");
        }
    }
    if let Some((before, config)) = node.members().zip(node.config.cluster.as_ref())
        && begins_outage(&before, &view, config.replication.replicas().into())
    {
        node.key_outages.fetch_add(1, Ordering::Relaxed);
    }
    let slot_map = slot_map(node, manager, me, &view);
    node.set_members(ClusterView { gossip, ..view }, slot_map);
}

/// Whether a holder of keys has died or restarted between two views, and as many as `replicas` are now
/// without their keys.
fn begins_outage(before: &ClusterView, now: &ClusterView, replicas: usize) -> bool {
    let is_lost = |node: &&RingNodeView| {
        let place = now.ring_nodes.binary_search_by(|it| it.id.cmp(&node.id));
        place
            .map(|at| &now.ring_nodes[at])
            .is_ok_and(|it| it.boot != node.boot || it.health == Health::Dead)
    };
    let is_copying =
        |node: &RingNodeView| now.members.iter().any(|it| it.id == node.id && it.settled == 0);
    let holders = || before.ring_nodes.iter().filter(|it| it.weight > 0);
    holders().filter(is_lost).any(|it| it.health != Health::Dead)
        && holders().filter(|it| is_lost(it) || is_copying(it)).count()
            >= replicas.min(holders().count())
}

/// Returns the member with this id, if an operator may forget it.
///
/// # Errors
/// The reason for the refusal. `is_forced` skips the checks that an operator may override.
pub fn forgettable(
    node: &SharedNode,
    manager: &ClusterManager,
    id: &str,
    is_forced: bool,
) -> Result<NodeKey, SteeringRefusal> {
    let key = manager.forgettable(id, is_forced)?;
    // A leader that serves proves that the live replicas have every acknowledged write.
    let is_unproven = node.running_log().is_some_and(|it| !it.status().has_serving_leader);
    // With several groups, so do live members that are all complete. At W = N no new leader can serve.
    let is_complete = !node.config.mode().leads_all_keys() && manager.is_rebalanced();
    if !is_forced
        && !is_complete
        && is_unproven
        && manager.roster().is_some_and(|it| it.has_replica_on(key))
    {
        return Err(SteeringRefusal::MayHoldOnlyCopies);
    }
    Ok(key)
}

/// Gives only the leader of the replicated log a rank, so that clients that route by the ring use it.
fn rank_first(leader: Option<NodeKey>, nodes: &mut [RingNodeView]) {
    nodes.iter_mut().for_each(|node| node.rank = (leader == Some(NodeKey::of(&node.id))).into());
}

/// Says why the replicated log serves no request.
fn describe_outage(
    manager: &ClusterManager,
    leader: Option<NodeKey>,
    awaited: &[NodeKey],
    members: &[MemberStatus],
    replication: Replication,
) -> String {
    let member = |key: NodeKey| members.iter().find(|it| it.key == key);
    let name = |key: NodeKey| manager.name_of(key);
    let names = |keys: &[NodeKey]| Vec::from_iter(keys.iter().copied().map(name)).join(", ");
    let is_dead = |key: &NodeKey| member(*key).is_none_or(|it| it.health == Health::Dead);
    let dead = Vec::from_iter(awaited.iter().copied().filter(is_dead));
    let roster = manager.roster().map_or(&[][..], |roster| roster.members());
    let mut lost = BTreeSet::from_iter(roster.iter().map(|it| it.key).filter(is_dead));
    let alive = roster.len() - lost.len();
    let quorum = replication.larger_quorum().into();
    let is_whole = lost.is_empty() && alive >= replication.replicas().into();
    // After a restart of all nodes, the roster lacks a replica that has not returned.
    let groups = manager.roster().into_iter().flat_map(|roster| roster.groups());
    lost.extend(groups.flat_map(|it| it.term.nodes()).map(NodeKey::from).filter(is_dead));
    let lost = Vec::from_iter(lost);
    match leader.filter(|it| !is_dead(it)).map(name) {
        None => {
            let members = MemberCounts { alive, all: roster.len(), quorum };
            why_no_leader(members, leader.map(name).as_deref())
        }
        Some(leader) if *leader != *manager.identity().id && lost.is_empty() => {
            format!("the leader {leader} does not serve this node: ask {leader} for the reason")
        }
        Some(leader) if *leader != *manager.identity().id => format!(
            "the leader {leader} does not serve this node, and may wait for {}: {START_OR_FORGET}",
            names(&lost)
        ),
        Some(leader) if !dead.is_empty() => {
            format!("the leader {leader} waits for {}: {START_OR_FORGET}", names(&dead))
        }
        Some(leader) if !awaited.is_empty() => {
            format!("the leader {leader} waits for {} to catch up", names(awaited))
        }
        Some(leader) if is_whole => format!("the leader {leader} waits for its followers"),
        Some(leader) => format!("the leader {leader} has no quorum: start a member, or add a node"),
    }
}

/// The members of the roster, and how many of them a request needs.
struct MemberCounts {
    alive: usize,
    all: usize,
    quorum: usize,
}

/// Says why keys have no live leader. `last_leader` is `None` while their groups are being split or merged.
fn why_no_leader(members: MemberCounts, last_leader: Option<&str>) -> String {
    let MemberCounts { alive, all, quorum } = members;
    match last_leader {
        _ if 2 * alive <= all => "too few members are alive to elect a leader".into(),
        _ if all < quorum => format!("a quorum needs {quorum} members: add a node"),
        Some(leader) => format!("the leader {leader} is gone, and no replica has taken over"),
        None => "groups of keys are moving, and have no leader yet".into(),
    }
}

/// Returns the members as seen by the cluster manager of node `me`. A node may complete a handshake
/// before gossip reports it, so `handshake_facts` are retained. Once they exceed the maximum ring
/// size, only the members' entries are kept.
fn view(
    manager: &ClusterManager,
    me: &Party,
    handshake_facts: &mut HashMap<NodeKey, (PeerFacts, ClientEndpoint)>,
) -> ClusterView {
    let members = manager.members();
    if handshake_facts.len() > NODES_MAX {
        handshake_facts.retain(|key, _| members.iter().any(|member| member.key == *key));
    }
    let Some(view) = manager.view() else {
        let shares = vec![0.0; members.len()];
        let awaits = manager.awaits();
        return ClusterView { shares, members, awaits, ..ClusterView::default() };
    };
    let shares = view.ring().shares();
    let share = |key, boot| {
        view.index_of(key, boot)
            .map_or(0.0, |at| shares[at.0 as usize] as f64 / (1u64 << 32) as f64)
    };
    let ours = PeerFacts { boot: me.boot, core_count: me.core_count, hash_seed: me.hash_seed };
    let facts = |key| match key == NodeKey::of(&me.id) {
        true => Some((ours, me.clients)),
        false => handshake_facts.get(&key).copied(),
    };
    let ring_members = view.roster().members().iter();
    ClusterView {
        epoch: view.epoch(),
        link_version: Some(view.roster().link_version()),
        shares: members.iter().map(|member| share(member.key, member.boot)).collect(),
        ring_nodes: ring_members
            .map(|member| ring_node_view(member, &members, facts(member.key)))
            .collect(),
        members,
        awaits: None,
        hot_points: manager.hot_points(),
        hot_keys: manager.hot_keys(),
        usage: manager.usage().collect(),
        is_filled: manager.is_filled(),
        departure: manager.departure(),
        ..ClusterView::default()
    }
}

/// Returns the slot map of `view` for Redis Cluster clients, if `node` accepts such clients and
/// there is a cluster.
fn slot_map(
    node: &SharedNode,
    manager: &ClusterManager,
    me: &Party,
    view: &ClusterView,
) -> Option<Arc<SlotMap>> {
    let settings = node.settings();
    let config = settings.cluster.as_ref().filter(|_| settings.redis_cluster)?;
    let (alive, needed) = alive_and_needed(view, config.replication);
    let ring = manager.view()?;
    let former = node.slot_map();
    let view = if config.is_router() { &with_router(view, me) } else { view };
    let me = SlotMapNode {
        id: &config.node_id,
        has_quorum: alive >= needed,
        hosts: &node.announced_hosts(),
    };
    if node.config.mode().leads_all_keys() {
        let leader = ring.roster().term()?.term.leader.into();
        return Some(SlotMap::of_leader_at(view, leader, &me, former));
    }
    let replica_port = |member: &RingNodeView| role_ports(view, member).replica;
    let ring = ring.ring();
    Some(SlotMap::of_ring_at(view, ring, &me, former, replica_port))
}

/// The Sentinel port and the replica port that `member` has reported.
pub(crate) fn role_ports(view: &ClusterView, member: &RingNodeView) -> RolePorts {
    let place = view.members.binary_search_by(|it| it.id.cmp(&member.id));
    place.map(|at| view.members[at].condition.ports).unwrap_or_default()
}

/// Adds the router `me` as a node without slots, because clients look for `myself` in CLUSTER NODES.
fn with_router(view: &ClusterView, me: &Party) -> ClusterView {
    let facts = PeerFacts { boot: me.boot, core_count: me.core_count, hash_seed: me.hash_seed };
    let mut view = view.clone();
    view.ring_nodes.push(RingNodeView {
        id: me.id.clone(),
        boot: me.boot,
        weight: 0,
        zone: Box::default(),
        rank: 0,
        health: Health::Alive,
        handshake_facts: Some((facts, me.clients)),
    });
    view
}

fn ring_node_view(
    member: &RosterMember,
    members: &[MemberStatus],
    handshake_facts: Option<(PeerFacts, ClientEndpoint)>,
) -> RingNodeView {
    let is_it = |status: &&MemberStatus| status.key == member.key && status.boot == member.boot;
    let this_boot = |boot: Boot| boot == member.boot;
    RingNodeView {
        id: member.id.clone(),
        boot: member.boot,
        weight: member.weight,
        zone: member.zone.clone(),
        rank: member.rank,
        health: members.iter().find(is_it).map_or(Health::Dead, |status| status.health),
        handshake_facts: handshake_facts.filter(|(facts, _)| this_boot(facts.boot)),
    }
}

#[cfg(test)]
mod tests {
    use super::{MemberCounts, why_no_leader};

    #[test]
    fn too_few_members_is_the_reason_only_without_a_majority_or_a_quorum() {
        let why = |alive, all, last| why_no_leader(MemberCounts { alive, all, quorum: 2 }, last);
        assert!(why(6, 6, None).starts_with("groups of keys are moving"));
        assert!(why(3, 5, Some("a")).starts_with("the leader a is gone"));
        assert!(why(3, 6, None).starts_with("too few members"));
        assert!(why(1, 3, Some("a")).starts_with("too few members"));
        assert_eq!(why(1, 1, None), "a quorum needs 2 members: add a node");
    }
}
