//! Describes the cluster's nodes and cores in the reply to HELLO in Ringlane's compact binary
//! protocol, so that clients can route each key to its owner.

use std::hash::{DefaultHasher, Hasher};

use super::SharedNode;
use ringlane_cluster_types::link::ClientEndpoint;
use ringlane_cluster_types::status::Health;
use ringlane_config::node_address::NodeAddress;
use ringlane_config::{ClusterConfig, Config};
use ringlane_metrics::stats::{ClusterView, RingNodeView};
use ringlane_protocol::compact::features;
use ringlane_protocol::compact::topology::{
    self, HotRoute, NodeState, RingFacts, Topology, TopologyNode,
};

const _: () =
    assert!(topology::NODES_MAX >= ringlane_ring::NODES_MAX, "all nodes fit into the reply");
const _: () = assert!(topology::NODE_ID_BYTES_MAX >= ringlane_ring::NODE_ID_BYTES_MAX);

const _: () = assert!(topology::ZONE_BYTES_MAX >= ringlane_ring::ZONE_BYTES_MAX);

/// The first link version whose nodes distinguish a lease's placeholder from an empty value.
const PLACEHOLDER_LINK_VERSION: u16 = 18;

/// Returns the epoch, and a digest that changes whenever the reply to HELLO does.
pub(crate) fn epoch_and_digest(node: &SharedNode) -> (u64, u64) {
    let mut epoch = 0;
    let mut hasher = DefaultHasher::new();
    report(node, 0, 0, |topology| {
        epoch = topology.epoch;
        hasher.write(&topology.to_bytes());
    });
    (epoch, hasher.finish())
}

/// Passes the topology as seen by core `core` to `report`.
pub(crate) fn report(
    node: &SharedNode,
    core: u16,
    hash_seed: u64,
    report: impl FnOnce(&Topology<'_>),
) {
    let config = &node.config;
    let core_count = config.core_count() as u16;
    let members = node.members();
    let link_version = members.as_ref().and_then(|view| view.link_version);
    // The holder of a lease stores under its CAS token.
    let has_leases =
        config.permissions.cas && link_version.is_none_or(|it| it >= PLACEHOLDER_LINK_VERSION);
    let backing = if config.backed.is_empty() { 0 } else { features::BACKING };
    let alone = Topology {
        server: concat!("ringlane ", env!("CARGO_PKG_VERSION")),
        hash_seed,
        core_count,
        core,
        port: config.client_endpoint().port,
        shard_ports: config.shard_ports,
        item_bytes_max: config.item_bytes_max,
        features: backing
            | features::FOLLOWING
            | features::AUDIT
            | features::TIMELINES
            | if has_leases { features::ALL } else { features::ALL & !features::LEASES },
        backed: config.backed.iter().map(|it| (it.mode, &*it.prefix)).collect(),
        ..Topology::default()
    };
    report(&match &config.cluster {
        None => Topology { nodes: vec![itself(node, core_count, hash_seed)], ..alone },
        Some(cluster) => clustered(cluster, members.as_deref(), alone),
    });
}

/// Describes a standalone node as the topology's only node.
fn itself(node: &SharedNode, core_count: u16, hash_seed: u64) -> TopologyNode<'static> {
    let config: &Config = &node.config;
    let ClientEndpoint { ip, port, shard_ports, .. } = config.client_endpoint();
    let boot = node.boot.0;
    let state = NodeState::Alive;
    TopologyNode {
        id: "",
        state,
        weight: 1,
        boot,
        core_count,
        hash_seed,
        ip,
        port,
        shard_ports,
        zone: "",
        rank: 0,
    }
}

/// `alone` extended by the cluster as described by `members`.
fn clustered<'a>(
    config: &'a ClusterConfig,
    members: Option<&'a ClusterView>,
    alone: Topology<'a>,
) -> Topology<'a> {
    let hot_points = members.map_or(&[][..], |view| &view.hot_points);
    let route = |point: &ringlane_ring::Point| {
        Some(HotRoute { point: point.0, readers: config.hot_key_readers()? })
    };
    Topology {
        hot_keys: hot_points.iter().filter_map(route).collect(),
        ring: Some(RingFacts {
            points_per_weight: config.points_per_weight,
            replicas: config.replication.replicas(),
            hash: config.ring_hash.name(),
        }),
        epoch: members.map_or(0, |view| view.epoch),
        this_node: &config.node_id,
        host_names: (members.iter().flat_map(|view| &view.ring_nodes))
            .filter_map(|node| Some((&*node.id, host_name(config, &node.id)?)))
            .collect(),
        nodes: members
            .map_or(Vec::new(), |view| view.ring_nodes.iter().map(topology_node).collect()),
        ..alone
    }
}

/// The host name in a node's cluster address, as far as this node knows it: from its own settings,
/// from its list of members, or from an id that is the advertised address, as by default.
fn host_name<'a>(config: &'a ClusterConfig, id: &'a str) -> Option<&'a str> {
    let own = config.advertise.name().filter(|_| id == config.node_id);
    let listed = || config.members.iter().flatten().find(|it| it.id == id)?.address.name();
    let by_id = || (id.parse::<NodeAddress>().ok()?.name() == Some(id)).then_some(id);
    let (host, _port) = own.or_else(listed).or_else(by_id)?.rsplit_once(':')?;
    Some(host.strip_suffix('.').unwrap_or(host))
}

fn topology_node(ring_node: &RingNodeView) -> TopologyNode<'_> {
    let state = match ring_node.health {
        Health::Alive => NodeState::Alive,
        Health::Suspect => NodeState::Suspect,
        Health::Dead => NodeState::Dead,
    };
    let unmet = TopologyNode {
        id: &ring_node.id,
        state,
        weight: ring_node.weight as u16,
        boot: ring_node.boot.0,
        zone: &ring_node.zone,
        rank: ring_node.rank,
        ..TopologyNode::default()
    };
    let Some((facts, ClientEndpoint { ip, port, shard_ports, .. })) = ring_node.handshake_facts
    else {
        return unmet;
    };
    let core_count = facts.core_count;
    let hash_seed = facts.hash_seed;
    TopologyNode { core_count, hash_seed, ip, port, shard_ports, ..unmet }
}
