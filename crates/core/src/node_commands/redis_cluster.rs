//! The CLUSTER command: reports which node serves which slots, and which keys a slot has.

use super::route::Scope;
use std::net::SocketAddr;
use std::sync::Arc;

use super::command_plan::{CommandPlan, Job};
use super::keys::SlotKeysWalk;
use crate::connection::Connection;
use crate::core_message::KeySlots;
use crate::node::SharedNode;
use cluster_scan::ClusterScanWalk;
use ringlane_metrics::stats::slot_map::{SlotMap, redis_id, redis_shard_id};
use ringlane_protocol::admin_command::AdminReply;
use ringlane_protocol::resp::{ClusterQuery, PortRole};
use ringlane_types::data::DataWriter;
use ringlane_types::key::Database;

pub(crate) mod cluster_scan;

/// Plans a query of a connection.
pub(super) fn plan_cluster_query(
    node: &SharedNode,
    connection: &Connection,
    query: ClusterQuery<'_>,
    version3: bool,
) -> CommandPlan {
    let mut data = Vec::new();
    let mut reply = DataWriter(&mut data);
    if !connection.session.is_per_node {
        reply.error("ERR This instance has cluster support disabled");
        return CommandPlan::Data(data);
    }
    let shared = |text| CommandPlan::Job(Job::Shared(text));
    let is_replica = connection.session.port_role() == PortRole::Replica;
    match query {
        ClusterQuery::Slots => return shared(slot_map(node, connection).slots.text(version3)),
        ClusterQuery::Shards => return shared(slot_map(node, connection).shards.text(version3)),
        ClusterQuery::Nodes if is_replica => {
            return shared(slot_map(node, connection).nodes_for_replica_port().text(version3));
        }
        ClusterQuery::Nodes => return shared(slot_map(node, connection).nodes.text(version3)),

        ClusterQuery::KeyCount(..) | ClusterQuery::Keys(..) | ClusterQuery::Scan(..)
            if !node.config.permissions.dump =>
        {
            return CommandPlan::Reply(AdminReply::CacheDumpNotAllowed);
        }
        ClusterQuery::KeyCount(database, slot) => {
            return CommandPlan::walk(SlotKeysWalk::count(database, slot), Scope::Node);
        }
        ClusterQuery::Keys(_, _, 0) => reply.list(0),
        ClusterQuery::Keys(database, slot, count) => {
            return CommandPlan::walk(SlotKeysWalk::keys(database, slot, count), Scope::Node);
        }
        ClusterQuery::Scan(database, scan, slot) => {
            let walk = ClusterScanWalk::new(database, scan, slot, is_one_of_many(node));
            return CommandPlan::walk(walk, Scope::Keys);
        }
        ClusterQuery::Info => reply.bytes(slot_map(node, connection).info().as_bytes()),
        ClusterQuery::NodeId => {
            let (map, id) = (slot_map(node, connection), redis_id(&node_id(node)));
            reply.bytes(map.id_of_replica_port().filter(|_| is_replica).unwrap_or(&id).as_bytes());
        }
        ClusterQuery::ShardId => reply.bytes(redis_shard_id(&node_id(node)).as_bytes()),
        ClusterQuery::Failures(id) if slot_map(node, connection).knows(id) => reply.integer(0),
        ClusterQuery::Failures(id) => {
            reply.error(&format!("ERR Unknown node {}", id.escape_ascii()));
        }
    }
    CommandPlan::Data(data)
}

/// The slots whose keys SCAN and KEYS list for a connection. Redis Cluster clients query every
/// node and merge the replies, so each node lists only its own keys. The replicated log has one
/// master, whose replicas list what it does.
pub(super) fn shown_slots(node: &SharedNode, connection: &Connection) -> KeySlots {
    match connection.session.is_per_node && is_one_of_many(node) {
        true => KeySlots::Own(slot_map(node, connection)),
        false => KeySlots::All,
    }
}

/// With several groups, the leaders list a node's own `slots`: its replicas could be outdated.
pub(super) fn scope_of_slots(
    node: &SharedNode,
    slots: &KeySlots,
    database: Database,
) -> Option<Scope> {
    let KeySlots::Own(map) = slots else { return None };
    let arcs =
        Some(map.own_arcs()).filter(|arcs| node.mode().routes_by_group() && !arcs.is_empty())?;
    // Any other database may be pinned, and is then not placed by slot.
    Some(if database == Database::FIRST { Scope::KeysIn(arcs) } else { Scope::Keys })
}

/// Whether other masters have some of the keys.
fn is_one_of_many(node: &SharedNode) -> bool {
    node.config.mode().spreads_keys()
}

pub(super) fn slot_map(node: &SharedNode, connection: &Connection) -> Arc<SlotMap> {
    if node.config.cluster.is_none() {
        let address = address_for(node, connection);
        let host = node.config.later.announce_host.as_deref().map(Arc::from);
        return Arc::new(SlotMap::alone_as(&node_id(node), address, host));
    }
    node.slot_map().unwrap_or_else(|| Arc::new(SlotMap::unformed()))
}

/// This node's address for a client. With a wildcard listener, that is the one the client used.
pub(super) fn address_for(node: &SharedNode, connection: &Connection) -> SocketAddr {
    let endpoint = node.config.client_endpoint();
    let local = connection.local_tcp_address();
    let ip = endpoint.ip.or(local.map(|local| local.ip().to_canonical()));
    let port = endpoint.redis_cluster_port.unwrap_or(endpoint.port);
    SocketAddr::new(ip.unwrap_or([127, 0, 0, 1].into()), port)
}

/// This node's id. A standalone node gets a new id at each start.
fn node_id(node: &SharedNode) -> String {
    let cluster = node.config.cluster.as_ref();
    cluster.map_or_else(|| node.boot.0.to_string(), |cluster| cluster.node_id.clone())
}
