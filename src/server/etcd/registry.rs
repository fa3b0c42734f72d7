//! The records of nodes in etcd, and the seed nodes that follow from them.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde_json::{Value, json};

use ringlane_cluster::view::View;
use ringlane_cluster_types::identity::Role;
use ringlane_config::cluster::is_node_id;
use ringlane_etcd::Entries;

/// The start of the key of each registration.
const NODES: &str = "nodes/";

/// A node, as its registration and the map describe it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeRecord {
    pub id: Arc<str>,
    pub role: Role,
    /// Where clients reach the node.
    pub host: IpAddr,
    /// `None` if the node has no TCP port, or has not announced it.
    pub port: Option<u16>,
    pub cluster_address: SocketAddr,
    pub boot: u64,
}

/// What this node knows of itself and its cluster.
pub(crate) struct LocalView {
    pub own: NodeRecord,
    /// `None` until the node knows of a cluster.
    pub view: Option<Arc<View>>,
    /// The roster's members, then the live routers.
    pub nodes: Vec<NodeRecord>,
    /// The ids of all nodes that are not dead.
    pub alive: BTreeSet<Arc<str>>,
}

/// What etcd knows of other nodes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Discovered {
    /// The cluster addresses of data nodes, in order.
    pub seeds: Vec<SocketAddr>,
    /// Why this node must not bootstrap a cluster.
    pub obstacle: Option<String>,
}

/// A data node that is registered.
pub(super) struct Registration {
    pub node: NodeRecord,
    /// The cluster that the node knows of.
    pub cluster_id: Option<String>,
}

impl Default for Discovered {
    fn default() -> Self {
        Self { seeds: Vec::new(), obstacle: Some("waiting for etcd".into()) }
    }
}

impl NodeRecord {
    pub(super) fn to_json(&self) -> Value {
        json!({
            "id": *self.id,
            "role": self.role.name(),
            "host": self.host.to_string(),
            "port": self.port,
            "cluster_address": self.cluster_address.to_string(),
            "boot": self.boot,
        })
    }

    /// Parses the record of a data node; `None` for anything else.
    pub(super) fn of_data_node(record: &Value) -> Option<Self> {
        let cluster_address: SocketAddr = record["cluster_address"].as_str()?.parse().ok()?;
        let is_reachable = cluster_address.port() != 0 && !cluster_address.ip().is_unspecified();
        (record["role"] == Role::Data.name() && is_reachable).then_some(Self {
            id: record["id"].as_str().filter(|id| is_node_id(id))?.into(),
            role: Role::Data,
            host: record["host"].as_str()?.parse().ok()?,
            port: record["port"].as_u64().and_then(|port| port.try_into().ok()),
            cluster_address,
            boot: record["boot"].as_u64()?,
        })
    }

    /// Whether both describe the same run of one node.
    pub(super) fn is_same_boot(&self, other: &Self) -> bool {
        self.id == other.id && self.boot == other.boot
    }
}

impl LocalView {
    pub(super) fn cluster_id(&self) -> Option<String> {
        self.view.as_ref().map(|view| format!("{:016x}", view.roster().lineage))
    }

    /// The key of this node's registration, and its value.
    pub(super) fn registration(&self) -> (String, Vec<u8>) {
        let mut record = self.own.to_json();
        record["cluster_id"] = self.cluster_id().into();
        (format!("{NODES}{}", self.own.id), record.to_string().into())
    }
}

/// The cluster address in the registration of a node of either role.
pub(super) fn cluster_address(value: &[u8]) -> Option<SocketAddr> {
    serde_json::from_slice::<Value>(value).ok()?["cluster_address"].as_str()?.parse().ok()
}

/// The data nodes that are registered. Values that are no such records are ignored.
pub(super) fn registrations(entries: &Entries) -> Vec<Registration> {
    let registration = |value: &[u8]| {
        let record: Value = serde_json::from_slice(value).ok()?;
        let cluster_id = record["cluster_id"].as_str().map(Into::into);
        Some(Registration { node: NodeRecord::of_data_node(&record)?, cluster_id })
    };
    let values = entries.iter().filter(|(key, _)| key.starts_with(NODES));
    values.filter_map(|(_, entry)| registration(&entry.value)).collect()
}

/// The addresses of the registered nodes and of the map's other data nodes. The map outlives
/// leases, so it still leads to members that cannot reach etcd.
pub(super) fn seeds(registered: &[Registration], mapped: &[NodeRecord]) -> Vec<SocketAddr> {
    let registered = || registered.iter().map(|it| &it.node);
    let ids: BTreeSet<_> = registered().map(|node| &node.id).collect();
    let nodes = registered().chain(mapped.iter().filter(|node| !ids.contains(&node.id)));
    Vec::from_iter(BTreeSet::from_iter(nodes.map(|node| node.cluster_address)))
}
