//! Redis Sentinel's queries, so that a client configured for Sentinel finds another node when its
//! node dies. `events` notifies subscribers of changes.
//!
//! Every node serves every key, so the *master* is only a recommendation: the healthy member that
//! has run the longest. A node that restarts is the youngest, and so causes no second switch. With
//! the replicated log, the master is the leader.
//!
//! Clients check the role of each address that they are given. A Sentinel port therefore names a
//! main port as the master, replica ports as replicas, and Sentinel ports as sentinels. Rejected
//! alternative: one port whose role changes. Its plain clients would refuse to write, and nodes
//! that notice a failure at different times would contradict each other.

use ringlane_metrics::stats::RingNodeView;

use super::command_plan::CommandPlan;
use super::redis_cluster::address_for;
use crate::connection::Connection;
use crate::context::CoreContext;
use crate::node::SharedNode;
use crate::node::members::role_ports;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::status::Health;
use ringlane_metrics::stats::health::alive_and_needed;
use ringlane_metrics::stats::slot_map::redis_id;
use ringlane_protocol::resp::{PortRole, SentinelQuery};
use ringlane_types::data::DataWriter;

mod events;

pub(crate) use events::SentinelEvents;

/// Where clients reach a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// The name that the node announces, or else its IP address.
    pub(super) host: String,
    pub(super) port: u16,
}

impl Endpoint {
    /// This node's `port`, as the client of `connection` reaches it.
    pub(super) fn own(node: &SharedNode, connection: &Connection, port: u16) -> Self {
        let announced = node.config.later.announce_host.clone();
        Self {
            host: announced.unwrap_or_else(|| address_for(node, connection).ip().to_string()),
            port,
        }
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// A member that can serve clients.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Member {
    id: String,
    is_this: bool,
    main: Endpoint,
    replica_port: Option<u16>,
    sentinel_port: Option<u16>,
}

/// One port of a member, as Sentinel describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Instance {
    id: String,
    address: Endpoint,
}

/// What a sentinel knows of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Service {
    master: Instance,
    replicas: Vec<Instance>,
    /// The sentinels besides this one.
    sentinels: Vec<Instance>,
}

impl Member {
    fn at(&self, port: u16) -> Instance {
        Instance { id: self.id.clone(), address: Endpoint { port, ..self.main.clone() } }
    }
}

impl Service {
    /// The service as the connection in slot `index` sees it; `None` if this node knows no master.
    pub(super) fn for_client(cx: &mut CoreContext<'_>, index: u32) -> Option<Self> {
        let (config, connection) = (&cx.node.config, cx.clients.at(index));
        let role = connection.session.port_role();
        let port = connection.local_tcp_address().map_or(config.port, |it| it.port());
        let main = Endpoint::own(cx.node, connection, config.port);
        let members = match config.cluster {
            Some(_) => healthy_members(cx),
            None => {
                let id = redis_id(&cx.node.boot.0.to_string());
                vec![Member { id, is_this: true, main, replica_port: None, sentinel_port: None }]
            }
        };
        match role {
            PortRole::Master => Self::on_one_port(&members, (port != config.port).then_some(port)),
            PortRole::Replica | PortRole::Sentinel => Self::by_roles(&members),
        }
    }

    /// The service with the port that has each role.
    fn by_roles(members: &[Member]) -> Option<Self> {
        let (master, others) = members.split_first()?;
        let peers = members.iter().filter(|it| !it.is_this);
        Some(Self {
            master: master.at(master.main.port),
            replicas: others.iter().filter_map(|it| Some(it.at(it.replica_port?))).collect(),
            sentinels: peers.filter_map(|it| Some(it.at(it.sentinel_port?))).collect(),
        })
    }

    /// The service for a client that uses one `port`, or else the main ports, in all roles.
    fn on_one_port(members: &[Member], port: Option<u16>) -> Option<Self> {
        let (master, others) = members.split_first()?;
        let instance = |member: &Member| member.at(port.unwrap_or(member.main.port));
        Some(Self {
            master: instance(master),
            replicas: others.iter().map(instance).collect(),
            sentinels: members.iter().filter(|it| !it.is_this).map(instance).collect(),
        })
    }

    pub(super) fn master_address(&self) -> Endpoint {
        self.master.address.clone()
    }

    /// The line of INFO about the service, without its number.
    pub(super) fn summary(&self, name: &str) -> String {
        let (address, replicas) = (&self.master.address, self.replicas.len());
        let sentinels = self.sentinels.len() + 1;
        format!("name={name},status=ok,address={address},slaves={replicas},sentinels={sentinels}")
    }
}

/// The members that can serve clients, with the master first. Empty if this node sees too few of
/// them, so that the client asks another node.
fn healthy_members(cx: &CoreContext<'_>) -> Vec<Member> {
    // Only these have the quorums in effect.
    let settings = cx.node.settings();
    let Some((config, view)) = settings.cluster.as_ref().zip(cx.node.members()) else {
        return Vec::new();
    };
    let (alive, needed) = alive_and_needed(&view, config.replication);
    let is_this = |node: &RingNodeView| *node.id == *config.node_id;
    // The links report a dead process sooner than gossip does.
    let is_serving = |node: &RingNodeView| match is_this(node) {
        true => !cx.node.is_leaving(),
        false => {
            cx.engine.coordinator().is_none_or(|it| it.is_linked(NodeKey::of(&node.id), node.boot))
        }
    };
    let mut nodes: Vec<_> = view.ring_nodes.iter().collect();
    nodes.retain(|node| alive >= needed && node.health != Health::Dead && is_serving(node));
    nodes.sort_by_key(|node| (node.boot, &node.id));
    if let Some(log) =
        cx.node.replication.as_ref().filter(|_| cx.node.config.mode().leads_all_keys())
    {
        let status = log.status();
        let (leader, lost_leader) = (status.leader, status.lost_leader);
        drop(status);
        // An election is over before gossip finds the old leader dead. It is no replica meanwhile.
        if let Some((lost, since)) = lost_leader
            && Some(lost) != leader
            && cx.now < since.after(config.dead_after)
        {
            nodes.retain(|node| NodeKey::of(&node.id) != lost);
        }
        let place = nodes.iter().position(|node| Some(NodeKey::of(&node.id)) == leader);
        let Some(place) = place else { return Vec::new() };
        nodes.swap(0, place);
    }
    let has_replicas = !cx.node.config.has_cluster_replicas();
    let hosts = cx.node.announced_hosts();
    let members = nodes.into_iter().filter_map(|node| {
        let clients = view.clients_of(node).filter(|it| it.port > 0)?;
        let ports = role_ports(&view, node);
        let announced = hosts.get(&NodeKey::of(&node.id)).map(ToString::to_string);
        let host = announced.or_else(|| Some(clients.ip?.to_string()))?;
        Some(Member {
            id: redis_id(&node.id),
            is_this: is_this(node),
            main: Endpoint { host, port: clients.port },
            replica_port: ports.replica.filter(|_| has_replicas),
            sentinel_port: ports.sentinel,
        })
    });
    members.collect()
}

/// Plans a subcommand of SENTINEL for the connection in slot `index`.
pub(super) fn plan_sentinel(
    cx: &mut CoreContext<'_>,
    index: u32,
    query: SentinelQuery<'_>,
) -> CommandPlan {
    use SentinelQuery::*;
    let service = Service::for_client(cx, index);
    let is_sentinel = cx.clients.at(index).session.port_role() == PortRole::Sentinel;
    let names = Vec::from_iter(cx.node.config.service_names());
    let is_known = |name: &[u8]| names.iter().any(|it| it.as_bytes() == name);
    CommandPlan::data(|reply| match (query, &service) {
        (Masters, None) => reply.list(0),
        (Masters, Some(service)) => {
            reply.list(names.len());
            names.iter().for_each(|name| write_master(name, service, reply));
        }
        (Address(name), _) if !is_known(name) => reply.null(),
        (Master(name) | Replicas(name) | Sentinels(name), _) if !is_known(name) => {
            reply.error("ERR No such master with that name: see --sentinel-names");
        }
        // Predis asks the next sentinel only after this code.
        (_, None) if is_sentinel => reply.error("IDONTKNOW this node knows no master: ask another"),
        (Address(_), None) => reply.null(),
        (_, None) => reply.error("ERR this node reaches too few members: ask another node"),
        (Address(_), Some(Service { master, .. })) => {
            reply.list(2);
            reply.bytes(master.address.host.as_bytes());
            reply.bytes(master.address.port.to_string().as_bytes());
        }
        (Master(name), Some(it)) => write_master(&String::from_utf8_lossy(name), it, reply),
        (Replicas(_), Some(Service { master, replicas, .. })) => {
            let (ip, port) = (master.address.host.clone(), master.address.port.to_string());
            let link = [("master-link-status", "ok"), ("master-host", &ip), ("master-port", &port)];
            reply.list(replicas.len());
            for replica in replicas {
                describe(&replica.address.to_string(), replica, "slave", &link, reply);
            }
        }
        (Sentinels(_), Some(Service { sentinels, .. })) => {
            reply.list(sentinels.len());
            sentinels.iter().for_each(|it| describe(&it.id, it, "sentinel", &[], reply));
        }
    })
}

fn write_master(name: &str, service: &Service, reply: &mut DataWriter<'_>) {
    let [replicas, sentinels] =
        [&service.replicas, &service.sentinels].map(|it| it.len().to_string());
    let counts = [("num-slaves", &*replicas), ("num-other-sentinels", &sentinels), ("quorum", "1")];
    describe(name, &service.master, "master", &counts, reply);
}

fn describe(
    name: &str,
    node: &Instance,
    flags: &str,
    more: &[(&str, &str)],
    reply: &mut DataWriter<'_>,
) {
    let (ip, port) = (node.address.host.clone(), node.address.port.to_string());
    let fields =
        [("name", name), ("ip", &ip), ("port", &port), ("runid", &node.id), ("flags", flags)];
    reply.map(fields.len() + more.len());
    for (field, value) in fields.iter().chain(more) {
        reply.bytes(field.as_bytes());
        reply.bytes(value.as_bytes());
    }
}
