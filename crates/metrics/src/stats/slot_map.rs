//! The slot map for Redis Cluster clients: CLUSTER SLOTS, SHARDS, NODES and INFO.
//!
//! Any node serves any key, so the map only saves clients a hop and may be slightly stale. Each
//! slot maps to the first healthy node of its preference list, or else to the next node on the
//! ring, because a client refreshes the map as soon as its connection breaks, long before the node
//! is declared dead.
//!
//! Redis clients treat a node either as a master of some slots or as a replica of one master, and
//! some clients drop their connections to a node whose role changes. Every Ringlane node has both
//! roles, so the map lists each node as a master, and its replica port, if it has one, as another
//! node that replicates the previous master. With the replicated log, the leader is the only master,
//! and all other nodes are its replicas.
//!
//! The replies are long and thousands of clients request them repeatedly, so they are rendered once
//! per change and shared.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::Arc;

use super::{ClusterView, RingNodeView, announcements};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::status::Health;
use ringlane_protocol::resp::{RespCommand, RespForm, encode_data};
use ringlane_ring::{Arcs, Ring, SLOTS, slot_point};
use ringlane_types::data::{DataWriter, EncodedResp};

/// The host names by which clients are to reach the nodes that have one.
#[doc(hidden)]
pub type AnnouncedHosts = BTreeMap<NodeKey, Arc<str>>;

/// The node that makes a map.
#[doc(hidden)]
#[derive(Debug)]
pub struct SlotMapNode<'n> {
    /// Its id.
    pub id: &'n str,
    /// Whether it reaches enough members for the quorums.
    pub has_quorum: bool,
    /// The host names that it knows.
    pub hosts: &'n AnnouncedHosts,
}

/// A node as Redis' clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotNode {
    id: String,
    /// The address for Redis Cluster clients; `None` if there is none, or it is not announced yet.
    address: Option<SocketAddr>,
    /// The name that clients are given instead of its IP address.
    host: Option<Arc<str>>,
    /// The port for other nodes.
    link_port: u16,
    health: Health,
    is_this: bool,
    /// For the replica port of a node, the index of its master.
    master: Option<usize>,
}

/// The inputs from which the replies are derived.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Facts {
    epoch: u64,
    /// Whether enough members are alive for the quorums.
    has_quorum: bool,
    nodes: Vec<SlotNode>,
    /// The index of the only master, with the replicated log.
    leader: Option<usize>,
}

impl Facts {
    /// The master that the node with this index replicates.
    fn master_of(&self, node: usize) -> Option<&SlotNode> {
        self.master_index(node).map(|master| &self.nodes[master])
    }

    fn master_index(&self, node: usize) -> Option<usize> {
        self.nodes[node].master.or(self.leader.filter(|leader| *leader != node))
    }

    /// The replica port of this node, if it is listed.
    fn own_replica(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.is_this && node.master.is_some())
    }

    /// The master with this index, followed by its replicas.
    fn shard_of(&self, master: usize) -> impl Iterator<Item = &SlotNode> + Clone {
        let replicas =
            (0..self.nodes.len()).filter(move |node| self.master_index(*node) == Some(master));
        std::iter::once(master).chain(replicas).map(|node| &self.nodes[node])
    }
}

/// Consecutive slots of one node, which is identified by its index.
#[derive(Clone, Copy, Debug)]
struct Range {
    first: u16,
    last: u16,
    node: usize,
}

/// The assignment of slots to nodes.
#[derive(Debug)]
pub struct SlotMap {
    facts: Facts,
    /// The number of assigned slots, and the number of nodes that have slots.
    assigned: u32,
    masters: usize,
    /// The slots of this node.
    own: Vec<Range>,
    /// The slots of all nodes.
    ranges: Vec<Range>,
    /// The latest epoch in which slots moved, and the push that announces the move.
    pub migrated: Option<(u64, Arc<[u8]>)>,
    /// CLUSTER SLOTS.
    pub slots: SharedAnswer,
    /// CLUSTER SHARDS.
    pub shards: SharedAnswer,
    /// CLUSTER NODES.
    pub nodes: SharedAnswer,
    /// CLUSTER NODES on the replica port, if that is listed.
    nodes_for_replica: Option<SharedAnswer>,
}

/// A reply, encoded in both RESP2 and RESP3.
#[derive(Clone, Debug)]
pub struct SharedAnswer([Arc<[u8]>; 2]);

impl SharedAnswer {
    fn new(data: Vec<u8>) -> Self {
        let mut version2 = Vec::with_capacity(data.len());
        let form = RespForm::new(RespCommand::ClusterSlots, false);
        encode_data(form, &EncodedResp(&data), &mut version2);
        Self([version2.into(), data.into()])
    }

    /// The bytes for a client.
    pub fn text(&self, version3: bool) -> Arc<[u8]> {
        self.0[usize::from(version3)].clone()
    }
}

/// Derives the 40-digit hexadecimal Redis Cluster id from a node's id.
pub fn redis_id(node_id: &str) -> String {
    let part = |number| NodeKey::of(&format!("{node_id} {number}")).0;
    format!("{:016x}{:016x}{:08x}", part(0), part(1), part(2) as u32)
}

/// The id of a node's Redis Cluster shard, which contains only that node.
pub fn redis_shard_id(node_id: &str) -> String {
    redis_id(&format!("{node_id} shard"))
}

impl SlotMap {
    /// The map of a standalone node that accepts clients at `address`.
    pub fn alone(node_id: &str, address: SocketAddr) -> Self {
        Self::alone_as(node_id, address, None)
    }

    /// Like [`SlotMap::alone`], for a node that may announce a `host` name.
    #[doc(hidden)]
    pub fn alone_as(node_id: &str, address: SocketAddr, host: Option<Arc<str>>) -> Self {
        let node = SlotNode {
            id: redis_id(node_id),
            host,
            address: Some(address),
            link_port: 0,
            health: Health::Alive,
            is_this: true,
            master: None,
        };
        let all = Range { first: 0, last: SLOTS - 1, node: 0 };
        Self::new(Facts { epoch: 0, has_quorum: true, nodes: vec![node], leader: None }, &[all])
    }

    /// The map of a cluster that has not formed yet.
    pub fn unformed() -> Self {
        Self::new(Facts::default(), &[])
    }

    /// The map for `view` with its `ring`, as seen by the node called `me`: the `former` one if nothing has
    /// changed.
    pub fn of_cluster(
        view: &ClusterView,
        ring: &Ring,
        me: &str,
        has_quorum: bool,
        former: Option<Arc<Self>>,
    ) -> Arc<Self> {
        Self::with_replicas(view, ring, me, has_quorum, former, |_| None)
    }

    /// Like [`SlotMap::of_cluster`], where nodes have a `replica_port`.
    #[doc(hidden)]
    pub fn with_replicas(
        view: &ClusterView,
        ring: &Ring,
        me: &str,
        has_quorum: bool,
        former: Option<Arc<Self>>,
        replica_port: impl Fn(&RingNodeView) -> Option<u16>,
    ) -> Arc<Self> {
        let me = SlotMapNode { id: me, has_quorum, hosts: &AnnouncedHosts::new() };
        Self::of_ring_at(view, ring, &me, former, replica_port)
    }

    /// Like [`SlotMap::with_replicas`], where nodes may have host names.
    #[doc(hidden)]
    pub fn of_ring_at(
        view: &ClusterView,
        ring: &Ring,
        me: &SlotMapNode<'_>,
        former: Option<Arc<Self>>,
        replica_port: impl Fn(&RingNodeView) -> Option<u16>,
    ) -> Arc<Self> {
        let mut nodes =
            Vec::from_iter(view.ring_nodes.iter().map(|node| slot_node(node, view, me)));
        // A router has no weight, and no slots.
        let has_slots = |at: &usize| nodes[*at].replies() && view.ring_nodes[*at].weight > 0;
        let masters = Vec::from_iter((0..nodes.len()).filter(has_slots));
        for (&master, &host) in masters.iter().zip(masters.iter().cycle().skip(1)) {
            let node = &view.ring_nodes[host];
            let Some((port, address)) = replica_port(node).zip(nodes[host].address) else {
                continue;
            };
            nodes.push(SlotNode {
                id: redis_id(&format!("{} replica", node.id)),
                address: Some(SocketAddr::new(address.ip(), port)),
                master: Some(master),
                ..nodes[host].clone()
            });
        }
        let facts = Facts { epoch: view.epoch, has_quorum: me.has_quorum, nodes, leader: None };
        Self::updated(facts, former, |facts, slot| {
            let mut nodes = ring.walk(slot_point(slot)).map(|node| usize::from(node.0));
            nodes.find(|&node| facts.nodes[node].replies())
        })
    }

    /// Like [`SlotMap::of_cluster`], for the replicated log. While clients cannot be sent to its
    /// `leader`, another node is shown as the master, and forwards.
    #[doc(hidden)]
    pub fn of_leader(
        view: &ClusterView,
        leader: NodeKey,
        me: &str,
        has_quorum: bool,
        former: Option<Arc<Self>>,
    ) -> Arc<Self> {
        let me = SlotMapNode { id: me, has_quorum, hosts: &AnnouncedHosts::new() };
        Self::of_leader_at(view, leader, &me, former)
    }

    /// Like [`SlotMap::of_leader`], where nodes may have host names.
    #[doc(hidden)]
    pub fn of_leader_at(
        view: &ClusterView,
        leader: NodeKey,
        me: &SlotMapNode<'_>,
        former: Option<Arc<Self>>,
    ) -> Arc<Self> {
        let nodes = Vec::from_iter(view.ring_nodes.iter().map(|node| slot_node(node, view, me)));
        let candidates = (0..nodes.len()).filter(|node| nodes[*node].replies());
        let leader =
            candidates.min_by_key(|node| NodeKey::of(&view.ring_nodes[*node].id) != leader);
        Self::updated(
            Facts { epoch: view.epoch, has_quorum: me.has_quorum, nodes, leader },
            former,
            |_, _| leader,
        )
    }

    fn updated(
        facts: Facts,
        former: Option<Arc<Self>>,
        node_of: impl Fn(&Facts, u16) -> Option<usize>,
    ) -> Arc<Self> {
        if let Some(former) = former.as_ref().filter(|former| former.facts == facts) {
            return former.clone();
        }
        let mut ranges: Vec<Range> = Vec::new();
        for slot in 0..SLOTS {
            let Some(node) = node_of(&facts, slot) else { continue };
            match ranges.last_mut() {
                Some(range) if range.node == node && range.last + 1 == slot => range.last = slot,
                _ => ranges.push(Range { first: slot, last: slot, node }),
            }
        }
        let map = Self::new(facts, &ranges);
        Arc::new(Self { migrated: former.and_then(|former| map.migrated_since(&former)), ..map })
    }

    /// Only new rosters are announced: the health of a node may change many times a second.
    fn migrated_since(&self, former: &Self) -> Option<(u64, Arc<[u8]>)> {
        // The push has IP addresses, which a client that has been given names would take for new nodes.
        if self.facts.nodes.iter().any(|node| node.host.is_some()) {
            return None;
        }
        let epoch = self.facts.epoch;
        let nodes = (0..SLOTS).map(|slot| (former.address_of(slot), self.address_of(slot)));
        let push = (epoch != former.facts.epoch).then(|| announcements::migrated(epoch, nodes));
        push.flatten().map(|push| (epoch, push.into())).or_else(|| former.migrated.clone())
    }

    fn address_of(&self, slot: u16) -> Option<SocketAddr> {
        self.facts.nodes[range_of(&self.ranges, slot)?.node].address
    }

    fn new(facts: Facts, ranges: &[Range]) -> Self {
        let mut by_node = vec![Vec::new(); facts.nodes.len()];
        ranges.iter().for_each(|range| by_node[range.node].push(*range));
        let this = facts.nodes.iter().position(|node| node.is_this);
        Self {
            own: this.map_or(Vec::new(), |this| by_node[this].clone()),
            ranges: ranges.to_vec(),
            migrated: None,
            assigned: ranges.iter().map(|range| u32::from(range.last - range.first) + 1).sum(),
            masters: by_node.iter().filter(|ranges| !ranges.is_empty()).count(),
            slots: slots(&facts, ranges),
            shards: shards(&facts, &by_node),
            nodes: nodes(&facts, &by_node, this),
            nodes_for_replica: facts.own_replica().map(|it| nodes(&facts, &by_node, Some(it))),
            facts,
        }
    }

    /// CLUSTER NODES on the replica port.
    #[doc(hidden)]
    pub fn nodes_for_replica_port(&self) -> &SharedAnswer {
        self.nodes_for_replica.as_ref().unwrap_or(&self.nodes)
    }

    /// The id of this node's replica port, if that is listed.
    #[doc(hidden)]
    pub fn id_of_replica_port(&self) -> Option<&str> {
        Some(&self.facts.nodes[self.facts.own_replica()?].id)
    }

    /// The master of this node's replica port, if that is listed.
    #[doc(hidden)]
    pub fn master_of_replica_port(&self) -> Option<SocketAddr> {
        self.facts.master_of(self.facts.own_replica()?)?.address
    }

    /// The host and port of the master of this node's replica port, if that is listed.
    #[doc(hidden)]
    pub fn master_endpoint(&self) -> Option<(String, u16)> {
        let master = self.facts.master_of(self.facts.own_replica()?)?;
        master.address.map(|address| (master.endpoint(address), address.port()))
    }

    /// Whether clients are sent to this node for keys of `slot`.
    pub fn is_own(&self, slot: u16) -> bool {
        range_of(&self.own, slot).is_some()
    }

    /// The points of those slots.
    #[doc(hidden)]
    pub fn own_arcs(&self) -> Arcs {
        Arcs::of_slots(self.own.iter().map(|range| range.first..=range.last))
    }

    /// Whether there is a node with this id.
    pub fn knows(&self, id: &[u8]) -> bool {
        self.facts.nodes.iter().any(|node| node.id.as_bytes() == id)
    }

    /// CLUSTER INFO.
    pub fn info(&self) -> String {
        let Self { facts: Facts { epoch, has_quorum, nodes, .. }, assigned, masters, .. } = self;
        let is_ok = *has_quorum && *assigned == u32::from(SLOTS);
        let mut text = String::new();
        for (name, value) in [
            ("slots_assigned", u64::from(*assigned)),
            ("slots_ok", u64::from(*assigned)),
            ("slots_pfail", 0),
            ("slots_fail", 0),
            ("known_nodes", nodes.len() as u64),
            ("size", *masters as u64),
            ("current_epoch", *epoch),
            ("my_epoch", *epoch),
        ] {
            let _ = write!(text, "cluster_{name}:{value}\r\n");
        }
        format!("cluster_state:{}\r\n{text}", if is_ok { "ok" } else { "fail" })
    }
}

impl SlotNode {
    /// The host to which clients connect, given the node's `address`.
    fn endpoint(&self, address: SocketAddr) -> String {
        self.host.as_deref().map_or_else(|| address.ip().to_string(), str::to_owned)
    }

    /// Whether clients can be sent there.
    fn replies(&self) -> bool {
        self.address.is_some() && self.health == Health::Alive
    }
}

fn range_of(ranges: &[Range], slot: u16) -> Option<&Range> {
    let at = ranges.partition_point(|range| range.last < slot);
    ranges.get(at).filter(|range| range.first <= slot)
}

fn slot_node(node: &RingNodeView, view: &ClusterView, me: &SlotMapNode<'_>) -> SlotNode {
    let link = view.link_of(node);
    let clients = view.clients_of(node);
    let address = clients.and_then(|it| Some(SocketAddr::new(it.ip?, it.redis_cluster_port?)));
    SlotNode {
        id: redis_id(&node.id),
        address,
        link_port: link.map_or(0, |link| link.port()),
        health: node.health,
        host: me.hosts.get(&NodeKey::of(&node.id)).cloned(),
        is_this: *node.id == *me.id,
        master: None,
    }
}

/// For each range its first and last slot and its nodes: host, port, id, and the IP address of a host name.
fn slots(facts: &Facts, ranges: &[Range]) -> SharedAnswer {
    let mut data = Vec::new();
    let mut reply = DataWriter(&mut data);
    reply.list(ranges.len());
    let shard = |master| Vec::from_iter(facts.shard_of(master).filter(|node| node.replies()));
    let shards = Vec::from_iter((0..facts.nodes.len()).map(shard));
    for &Range { first, last, node } in ranges {
        let nodes = &shards[node];
        reply.list(2 + nodes.len());
        reply.integer(first.into());
        reply.integer(last.into());
        for node in nodes {
            let address = node.address.expect("clients are sent there");
            reply.list(4);
            reply.bytes(node.endpoint(address).as_bytes());
            reply.integer(address.port().into());
            reply.bytes(node.id.as_bytes());
            reply.map(node.host.is_some().into());
            if node.host.is_some() {
                reply.bytes(b"ip");
                reply.bytes(address.ip().to_string().as_bytes());
            }
        }
    }
    SharedAnswer::new(data)
}

/// Builds CLUSTER SHARDS: one shard per master, with its slot ranges.
fn shards(facts: &Facts, ranges: &[Vec<Range>]) -> SharedAnswer {
    let mut data = Vec::new();
    let mut reply = DataWriter(&mut data);
    let is_shown = |node| facts.master_of(node).is_none() && facts.nodes[node].address.is_some();
    let shown = ranges.iter().enumerate().filter(|(node, _)| is_shown(*node));
    reply.list(shown.clone().count());
    for (master, own) in shown {
        reply.map(2);
        reply.bytes(b"slots");
        reply.list(2 * own.len());
        let ends = own.iter().flat_map(|range| [range.first, range.last]);
        ends.for_each(|slot| reply.integer(slot.into()));
        reply.bytes(b"nodes");
        let nodes = facts.shard_of(master).filter_map(|node| Some((node, node.address?)));
        reply.list(nodes.clone().count());
        for (place, (node, address)) in nodes.enumerate() {
            reply.map(7 + usize::from(node.host.is_some()));
            let ip = address.ip().to_string();
            let health = if node.health == Health::Dead { "fail" } else { "online" };
            let mut field = |name: &str, write: &dyn Fn(&mut DataWriter<'_>)| {
                reply.bytes(name.as_bytes());
                write(&mut reply);
            };
            field("id", &|reply| reply.bytes(node.id.as_bytes()));
            field("port", &|reply| reply.integer(address.port().into()));
            field("ip", &|reply| reply.bytes(ip.as_bytes()));
            field("endpoint", &|reply| reply.bytes(node.endpoint(address).as_bytes()));
            if let Some(host) = &node.host {
                field("hostname", &|reply| reply.bytes(host.as_bytes()));
            }
            field("role", &|reply| reply.bytes(if place == 0 { b"master" } else { b"replica" }));
            field("replication-offset", &|reply| reply.integer(0));
            field("health", &|reply| reply.bytes(health.as_bytes()));
        }
    }
    SharedAnswer::new(data)
}

/// A line for each node: id, address, flags, master, ping, pong, epoch, link, and its ranges.
fn nodes(facts: &Facts, ranges: &[Vec<Range>], myself: Option<usize>) -> SharedAnswer {
    let mut text = String::new();
    for (index, (node, own)) in facts.nodes.iter().zip(ranges).enumerate() {
        let (role, master) = facts.master_of(index).map_or(("master", "-"), |it| ("slave", &it.id));
        let this = if myself == Some(index) { "myself," } else { "" };
        let (flag, link) = match node.health {
            Health::Alive => ("", "connected"),
            Health::Suspect => (",fail?", "connected"),
            Health::Dead => (",fail", "disconnected"),
        };
        let (address, flag) = match node.address {
            Some(address) => (address.to_string(), flag),
            None => (":0".to_owned(), ",noaddr"),
        };
        let SlotNode { id, link_port, .. } = node;
        let epoch = facts.epoch;
        let host = node.host.as_ref().map(|host| format!(",{host}")).unwrap_or_default();
        let _ = write!(
            text,
            "{id} {address}@{link_port}{host} {this}{role}{flag} {master} 0 0 {epoch} {link}"
        );
        for Range { first, last, .. } in own {
            let _ = match first == last {
                true => write!(text, " {first}"),
                false => write!(text, " {first}-{last}"),
            };
        }
        text.push('\n');
    }
    let mut data = Vec::new();
    DataWriter(&mut data).bytes(text.as_bytes());
    SharedAnswer::new(data)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_cluster_types::identity::Boot;
    use ringlane_cluster_types::link::{ClientEndpoint, PeerFacts};
    use ringlane_cluster_types::status::MemberStatus;
    use ringlane_ring::{RingHash, RingNode, RingParameters};

    /// A cluster whose nodes accept clients on ports 1, 2 and so on. A node with port 0 accepts no
    /// clients.
    fn cluster(nodes: &[(&str, u16, Health)]) -> (ClusterView, Ring) {
        let facts = PeerFacts { boot: Boot(1), core_count: 1, hash_seed: 0 };
        let view = ClusterView {
            epoch: 3,
            members: nodes.iter().map(|(id, _, health)| member(id, *health)).collect(),
            ring_nodes: nodes
                .iter()
                .map(|&(id, port, health)| {
                    let redis_cluster_port = Some(port).filter(|port| *port > 0);
                    let clients =
                        ClientEndpoint { redis_cluster_port, ..ClientEndpoint::default() };
                    let handshake_facts = Some((facts, clients));
                    RingNodeView {
                        id: id.into(),
                        boot: Boot(1),
                        weight: 1,
                        health,
                        handshake_facts,
                        rank: 0,
                        zone: Default::default(),
                    }
                })
                .collect(),
            ..ClusterView::default()
        };
        let parameters = RingParameters { hash: RingHash::Slots, ..RingParameters::default() };
        let nodes = nodes.iter().map(|(id, ..)| RingNode::new(*id, 1));
        (view, Ring::new(3, parameters, nodes).expect("a ring"))
    }

    fn member(id: &str, health: Health) -> MemberStatus {
        MemberStatus {
            clock_skew_millis: None,
            condition: Default::default(),
            is_excluded: false,
            role: Default::default(),
            link_version: None,
            id: id.into(),
            key: NodeKey::of(id),
            boot: Boot(1),
            link: "127.0.0.9:7000".parse().expect("an address"),
            health,
            weight: Some(1),
            epoch: 3,
            settled: 3,
            heard: None,
        }
    }

    fn text(reply: &SharedAnswer, version3: bool) -> String {
        String::from_utf8(reply.text(version3).to_vec()).expect("text")
    }

    /// The port that serves each slot, according to CLUSTER SLOTS.
    fn ports(map: &SlotMap) -> Vec<i64> {
        let mut ports = vec![0; usize::from(SLOTS)];
        let slots = map.slots.text(true);
        let mut items = EncodedResp(&slots).filter_map(|item| match item {
            ringlane_types::data::DataItem::Integer(number) => Some(number),
            _ => None,
        });
        while let (Some(first), Some(last), Some(port)) = (items.next(), items.next(), items.next())
        {
            for slot in first..=last {
                assert_eq!(std::mem::replace(&mut ports[slot as usize], port), 0, "slot {slot}");
            }
        }
        ports
    }

    #[test]
    fn a_node_without_a_cluster_has_all_slots() {
        let map = SlotMap::alone("a", "127.0.0.1:6379".parse().expect("an address"));
        let id = redis_id("a");
        assert!(id.len() == 40 && map.knows(id.as_bytes()) && !map.knows(b"a"));
        let slots = |empty| {
            format!(
                "*1\r\n*3\r\n:0\r\n:16383\r\n*4\r\n$9\r\n127.0.0.1\r\n:6379\r\n$40\r\n{id}\r\n{empty}0\r\n"
            )
        };
        assert_eq!(text(&map.slots, false), slots('*'));
        assert_eq!(text(&map.slots, true), slots('%'));
        let line = format!("{id} 127.0.0.1:6379@0 myself,master - 0 0 0 connected 0-16383\n");
        assert_eq!(text(&map.nodes, true), format!("${}\r\n{line}\r\n", line.len()));
        assert!(map.info().starts_with("cluster_state:ok\r\ncluster_slots_assigned:16384\r\n"));
        assert!(map.is_own(0) && map.is_own(SLOTS - 1));
    }

    #[test]
    fn somebody_who_is_well_answers_for_each_slot() {
        use Health::{Alive, Dead, Suspect};
        let (view, ring) = cluster(&[("a", 1, Alive), ("b", 2, Alive), ("c", 3, Alive)]);
        let map = SlotMap::of_cluster(&view, &ring, "b", true, None);
        let whole = ports(&map);
        for (slot, port) in (0..SLOTS).zip(&whole) {
            assert_eq!(*port, i64::from(ring.owner(slot_point(slot)).0) + 1);
            assert_eq!(map.is_own(slot), *port == 2);
        }
        let same = SlotMap::of_cluster(&view, &ring, "b", true, Some(map.clone()));
        assert!(Arc::ptr_eq(&map, &same), "rendered once");

        for (port, health) in [(3, Dead), (3, Suspect), (0, Alive)] {
            let (view, ring) = cluster(&[("a", 1, Alive), ("b", 2, Alive), ("c", port, health)]);
            let map = SlotMap::of_cluster(&view, &ring, "b", true, Some(map.clone()));
            for (before, now) in whole.iter().zip(ports(&map)) {
                assert!(now == 1 || now == 2, "port {now}");
                assert!(*before == 3 || *before == now, "no other slot moves");
            }
            assert!(map.info().starts_with("cluster_state:ok"));
        }
        let map = SlotMap::of_cluster(&view, &ring, "b", false, Some(map));
        assert!(map.info().starts_with("cluster_state:fail"), "too few for requests");
        assert!(SlotMap::unformed().info().starts_with("cluster_state:fail"));
    }
}
