//! Redis Sentinel's queries and its `+switch-master` message, so that a client configured for
//! Sentinel finds another node when its node dies.
//!
//! Every node serves every key, so the *master* is only a recommendation: the healthy member that
//! has run the longest. A node that returns is the youngest, and so causes no second switch. With
//! the replicated log, the master is the leader.

use ringlane_metrics::stats::RingNodeView;
use std::net::SocketAddr;

use super::command_plan::CommandPlan;
use super::redis_cluster::address_for;
use crate::context::CoreContext;
use ringlane_cluster::identity::NodeKey;
use ringlane_cluster::membership::Health;
use ringlane_metrics::stats::health::alive_and_needed;
use ringlane_metrics::stats::slot_map::redis_id;
use ringlane_protocol::resp::SentinelQuery;
use ringlane_types::channel::ChannelKind;
use ringlane_types::data::DataWriter;

const SWITCH_CHANNEL: &[u8] = b"+switch-master";

/// A node as Sentinel describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Instance {
    id: String,
    address: SocketAddr,
}

/// A core's knowledge of the master, for its subscribers.
#[derive(Default)]
pub(crate) struct Sentinel {
    /// The last master that the subscribers could know of.
    master: Option<SocketAddr>,
    /// The number of patterns in the last turn. Matching them in each would take too long.
    patterns: usize,
}

impl Sentinel {
    /// Records the master in the turn of the first subscription, since it can change before the next heartbeat.
    #[inline]
    pub(crate) fn watch(&mut self, cx: &mut CoreContext<'_>) {
        let pubsub = cx.engine.pubsub();
        let patterns = pubsub.name_count(ChannelKind::Pattern);
        let may_be_wanted = std::mem::replace(&mut self.patterns, patterns) < patterns
            || pubsub.name_count(ChannelKind::Channel) > 0
                && pubsub.subscriber_count(ChannelKind::Channel, SWITCH_CHANNEL) > 0;
        if may_be_wanted && self.master.is_none() {
            self.announce_switch(cx);
        }
    }

    /// Publishes `+switch-master` to this core's subscribers if the master has changed.
    pub(crate) fn announce_switch(&mut self, cx: &mut CoreContext<'_>) {
        if cx.engine.pubsub().receiver_count(ChannelKind::Channel, SWITCH_CHANNEL) == 0 {
            return self.master = None;
        }
        let Some(new) = healthy_members(cx).first().map(|it| it.address) else { return };
        let Some(old) = self.master.replace(new).filter(|old| *old != new) else { return };
        for name in &cx.node.config.sentinel_names {
            let message = format!("{name} {} {} {} {}", old.ip(), old.port(), new.ip(), new.port());
            cx.engine.pubsub_mut().publish(
                ChannelKind::Channel,
                SWITCH_CHANNEL,
                message.as_bytes(),
            );
        }
    }
}

/// The members that can serve clients, with their main ports and the oldest first. Empty if this
/// node sees too few of them, so that the client asks another node.
fn healthy_members(cx: &CoreContext<'_>) -> Vec<Instance> {
    let Some((config, view)) = cx.node.config.cluster.as_ref().zip(cx.node.members()) else {
        return Vec::new();
    };
    let (alive, needed) = alive_and_needed(&view, config.replication);
    // The links report a dead process sooner than gossip does.
    let is_serving = |node: &RingNodeView| match *node.id == *config.node_id {
        true => !cx.node.is_leaving(),
        false => {
            cx.engine.coordinator().is_none_or(|it| it.is_linked(NodeKey::of(&node.id), node.boot))
        }
    };
    let mut nodes: Vec<_> = view.ring_nodes.iter().collect();
    nodes.retain(|node| alive >= needed && node.health != Health::Dead && is_serving(node));
    nodes.sort_by_key(|node| (node.boot, &node.id));
    if let Some(leader) = cx.node.replication.as_ref().map(|it| it.status().leader)
        && cx.node.config.has_leader()
    {
        let place = nodes.iter().position(|node| Some(NodeKey::of(&node.id)) == leader);
        let Some(place) = place else { return Vec::new() };
        nodes.swap(0, place);
    }
    let instances = nodes.into_iter().filter_map(|node| {
        let clients = view.clients_of(node).filter(|it| it.port > 0)?;
        Some(Instance {
            id: redis_id(&node.id),
            address: SocketAddr::new(clients.ip?, clients.port),
        })
    });
    instances.collect()
}

/// Plans a subcommand of SENTINEL for the connection in slot `index`.
pub(super) fn plan_sentinel(
    cx: &mut CoreContext<'_>,
    index: u32,
    query: SentinelQuery<'_>,
) -> CommandPlan {
    let (config, connection) = (&cx.node.config, cx.clients.at(index));
    let port = connection.local_tcp_address().map_or(config.port, |it| it.port());
    let here = SocketAddr::new(address_for(cx.node, connection).ip(), port);
    let mut nodes = match config.cluster {
        Some(_) => healthy_members(cx),
        None => vec![Instance { id: redis_id(&cx.node.boot.0.to_string()), address: here }],
    };
    // Only the main port of another node is known; other ports are assumed to match.
    if port != config.port {
        nodes.iter_mut().for_each(|node| node.address.set_port(port));
    }
    CommandPlan::data(|reply| write_reply(query, &config.sentinel_names, (&nodes, here), reply))
}

fn write_reply(
    query: SentinelQuery<'_>,
    names: &[String],
    (nodes, here): (&[Instance], SocketAddr),
    reply: &mut DataWriter<'_>,
) {
    use SentinelQuery::*;
    let known = |name: &[u8]| names.iter().find(|it| it.as_bytes() == name);
    let others = nodes.len().saturating_sub(1).to_string();
    let write_master = |name: &str, master: &Instance, reply: &mut DataWriter<'_>| {
        let counts = [("num-slaves", &*others), ("num-other-sentinels", &others), ("quorum", "1")];
        describe(name, master, "master", &counts, reply);
    };
    match (query, nodes.first()) {
        (Masters, None) => reply.list(0),
        (Masters, Some(master)) => {
            reply.list(names.len());
            names.iter().for_each(|name| write_master(name, master, reply));
        }
        (Address(name), Some(master)) if known(name).is_some() => {
            reply.list(2);
            reply.bytes(master.address.ip().to_string().as_bytes());
            reply.bytes(master.address.port().to_string().as_bytes());
        }
        (Address(_), _) => reply.null(),
        (Master(name) | Replicas(name) | Sentinels(name), _) if known(name).is_none() => {
            reply.error("ERR No such master with that name: see --sentinel-names");
        }
        (_, None) => reply.error("ERR this node reaches too few members: ask another node"),
        (Master(name), Some(master)) => write_master(&String::from_utf8_lossy(name), master, reply),
        (Replicas(_), Some(master)) => {
            let (ip, port) = (master.address.ip().to_string(), master.address.port().to_string());
            let link = [("master-link-status", "ok"), ("master-host", &ip), ("master-port", &port)];
            reply.list(nodes.len() - 1);
            nodes[1..]
                .iter()
                .for_each(|it| describe(&it.address.to_string(), it, "slave", &link, reply));
        }
        (Sentinels(_), _) => {
            let others = nodes.iter().filter(|node| node.address != here);
            reply.list(others.clone().count());
            others.for_each(|node| describe(&node.id, node, "sentinel", &[], reply));
        }
    }
}

fn describe(
    name: &str,
    node: &Instance,
    flags: &str,
    more: &[(&str, &str)],
    reply: &mut DataWriter<'_>,
) {
    let (ip, port) = (node.address.ip().to_string(), node.address.port().to_string());
    let fields =
        [("name", name), ("ip", &ip), ("port", &port), ("runid", &node.id), ("flags", flags)];
    reply.map(fields.len() + more.len());
    for (field, value) in fields.iter().chain(more) {
        reply.bytes(field.as_bytes());
        reply.bytes(value.as_bytes());
    }
}
