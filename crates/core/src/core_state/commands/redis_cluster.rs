//! The CLUSTER command: reports which node serves which slots, and which keys a slot has.

use std::net::SocketAddr;
use std::sync::Arc;

use super::keys::SlotKeysWalk;
use super::plan::CommandPlan;
use crate::connection::Connection;
use crate::core_message::KeySlots;
use crate::core_state::CoreState;
use ringlane_metrics::stats::slot_map::{SlotMap, redis_id, redis_shard_id};
use ringlane_protocol::admin_command::AdminReply;
use ringlane_protocol::resp::ClusterQuery;
use ringlane_types::data::DataWriter;

impl CoreState {
    /// Plans a query by the connection in slot `index`.
    pub(super) fn plan_cluster_query(
        &mut self,
        query: ClusterQuery<'_>,
        index: u32,
        version3: bool,
    ) -> CommandPlan {
        let mut data = Vec::new();
        let mut reply = DataWriter(&mut data);
        if !self.shows_redis_cluster(index) {
            reply.error("ERR This instance has cluster support disabled");
            return CommandPlan::Data(data);
        }
        match query {
            ClusterQuery::Slots => {
                return CommandPlan::Shared(self.slot_map(index).slots.text(version3));
            }
            ClusterQuery::Shards => {
                return CommandPlan::Shared(self.slot_map(index).shards.text(version3));
            }
            ClusterQuery::Nodes => {
                return CommandPlan::Shared(self.slot_map(index).nodes.text(version3));
            }
            ClusterQuery::KeyCount(..) | ClusterQuery::Keys(..)
                if !self.node.config.permissions.dump =>
            {
                return CommandPlan::Reply(AdminReply::CacheDumpNotAllowed);
            }
            ClusterQuery::KeyCount(database, slot) => {
                return CommandPlan::Walk(Box::new(SlotKeysWalk::count(database, slot)), 0);
            }
            ClusterQuery::Keys(_, _, 0) => reply.list(0),
            ClusterQuery::Keys(database, slot, count) => {
                return CommandPlan::Walk(Box::new(SlotKeysWalk::keys(database, slot, count)), 0);
            }
            ClusterQuery::Info => reply.bytes(self.slot_map(index).info().as_bytes()),
            ClusterQuery::NodeId => reply.bytes(redis_id(&self.node_id()).as_bytes()),
            ClusterQuery::ShardId => reply.bytes(redis_shard_id(&self.node_id()).as_bytes()),
            ClusterQuery::Failures(id) if self.slot_map(index).knows(id) => reply.integer(0),
            ClusterQuery::Failures(id) => {
                reply.error(&format!("ERR Unknown node {}", id.escape_ascii()));
            }
        }
        CommandPlan::Data(data)
    }

    /// The slots whose keys SCAN and KEYS list for the connection in slot `index`. Redis Cluster
    /// clients query every node and merge the replies, so each node lists only its own keys.
    pub(super) fn shown_slots(&mut self, index: u32) -> KeySlots {
        let is_one_of_many = self.node.config.cluster.is_some();
        match self.shows_redis_cluster(index) && is_one_of_many {
            true => KeySlots::Own(self.slot_map(index)),
            false => KeySlots::All,
        }
    }

    pub(in crate::core_state) fn shows_redis_cluster(&mut self, index: u32) -> bool {
        let listener = self.connection_at(index).listener;
        self.node.config.shows_redis_cluster(listener)
    }

    fn slot_map(&mut self, index: u32) -> Arc<SlotMap> {
        if self.node.config.cluster.is_none() {
            let address = self.address_for(index);
            return Arc::new(SlotMap::alone(&self.node_id(), address));
        }
        self.node.slot_map().unwrap_or_else(|| Arc::new(SlotMap::unformed()))
    }

    /// Where the client in slot `index` reaches this node: if it listens everywhere, as the client does.
    fn address_for(&mut self, index: u32) -> SocketAddr {
        let clients = self.node.config.client_endpoint();
        let local = local_address(self.connection_at(index));
        let ip = clients.ip.or(local.map(|local| local.ip().to_canonical()));
        let port = clients.redis_cluster_port.unwrap_or(clients.port);
        SocketAddr::new(ip.unwrap_or([127, 0, 0, 1].into()), port)
    }

    /// What this node is called; without a cluster, each start has a name of its own.
    fn node_id(&self) -> String {
        let cluster = self.node.config.cluster.as_ref();
        cluster.map_or_else(|| self.node.boot.0.to_string(), |cluster| cluster.node_id.clone())
    }
}

/// The address at which a client has reached this node.
pub(in crate::core_state) fn local_address(connection: &Connection) -> Option<SocketAddr> {
    connection.local_address().ok()?.tcp()
}
