//! Client-side routing: maps a key to its endpoint, which is a standalone server, a node of the
//! consistent-hash ring, or the port of the core that owns the key.
//!
//! A client that knows the ring saves the hop between nodes, and a client that knows the per-core
//! ports saves the hop between cores. Each connection then talks to a single endpoint and sends
//! only that endpoint's keys. The topology from the nodes (see `discovery`) or the command line is
//! first stored as a [`Layout`], which can be compared with the previous layout; the ring is
//! rebuilt only when the layout has changed.

use std::cell::Cell;

use ringlane_protocol::compact::HotRoute;
use ringlane_ring::slot_of;
use ringlane_ring::{Ring, RingNode, RingParameters};
use ringlane_types::hash::core_of;

use crate::address::{Address, NamedNode};

type Readers = smallvec::SmallVec<[usize; 16]>;

/// The nodes and how they share the keys.
#[derive(Clone, Debug, PartialEq)]
pub struct Layout {
    /// How the ring is computed.
    pub parameters: RingParameters,
    /// The nodes, by id.
    pub nodes: Vec<LaidNode>,
    /// Keys whose reads are spread over several nodes.
    pub hot_keys: Vec<HotRoute>,
    /// For each of Redis' slots the place of its node; empty where the ring decides.
    pub slots: Vec<u16>,
}

/// One node.
#[derive(Clone, Debug, PartialEq)]
pub struct LaidNode {
    /// Its id, which determines its points on the ring.
    pub id: String,
    /// Its share of the keys relative to other nodes.
    pub weight: u32,
    /// Its zone; empty for none.
    pub zone: String,
    /// Above 0 if it was promoted.
    pub rank: u64,
    /// Its endpoints: none, one address, or one per core.
    pub endpoints: Vec<Address>,
    /// Determines the core that owns a key.
    pub hash_seed: u64,
}

/// All endpoints, and the mapping of keys to them.
#[derive(Debug)]
pub struct Routes {
    layout: Layout,
    endpoints: Vec<Address>,
    nodes: Vec<Node>,
    /// Maps keys to nodes; `None` with one node, or with slots.
    ring: Option<Ring>,
    /// Serves the keys of unreachable nodes.
    fallback: usize,
}

/// One node's endpoints: none, one, or one per core.
#[derive(Clone, Copy, Debug)]
struct Node {
    first_endpoint: usize,
    cores: u32,
    hash_seed: u64,
}

impl Node {
    #[inline]
    fn endpoint(self, key: &[u8]) -> usize {
        match self.cores {
            0 | 1 => self.first_endpoint,
            cores => self.first_endpoint + core_of(key, self.hash_seed, cores) as usize,
        }
    }
}

impl LaidNode {
    /// A node with one address.
    pub fn at(id: &str, weight: u32, address: Address) -> Self {
        Self {
            id: id.into(),
            weight,
            zone: String::new(),
            rank: 0,
            endpoints: vec![address],
            hash_seed: 0,
        }
    }
}

impl Layout {
    /// One server at one address.
    pub fn one(address: Address) -> Self {
        let nodes = vec![LaidNode::at("", 1, address)];
        Self {
            parameters: RingParameters::default(),
            nodes,
            hot_keys: Vec::new(),
            slots: Vec::new(),
        }
    }

    /// Nodes listed on the command line.
    pub fn named(nodes: &[NamedNode], parameters: RingParameters) -> Self {
        let laid = |node: &NamedNode| LaidNode::at(&node.id, node.weight, node.address.clone());
        let mut nodes: Vec<LaidNode> = nodes.iter().map(laid).collect();
        // The ring numbers nodes by their ids in order.
        nodes.sort_by(|a, b| a.id.cmp(&b.id));
        Self { parameters, nodes, hot_keys: Vec::new(), slots: Vec::new() }
    }

    /// Reduces the layout to at most `max` endpoints, at least one: first each node to one address,
    /// then the last nodes to none.
    pub fn within(mut self, max: usize) -> Self {
        let count = |nodes: &[LaidNode]| nodes.iter().map(|node| node.endpoints.len()).sum();
        for keep in [1, 0] {
            let mut more: usize = count(&self.nodes);
            for node in self.nodes.iter_mut().rev() {
                if more <= max.max(1) {
                    return self;
                }
                more -= node.endpoints.len().saturating_sub(keep);
                node.endpoints.truncate(keep);
            }
        }
        self
    }
}

impl Routes {
    /// The routes of a layout with at least one endpoint.
    pub fn new(layout: Layout) -> Result<Self, String> {
        let (mut endpoints, mut nodes) = (Vec::new(), Vec::new());
        for LaidNode { endpoints: own, hash_seed, .. } in &layout.nodes {
            let (first_endpoint, cores) = (endpoints.len(), own.len() as u32);
            nodes.push(Node { first_endpoint, cores, hash_seed: *hash_seed });
            endpoints.extend(own.iter().cloned());
        }
        let fallback = nodes.iter().position(|node| node.cores > 0);
        let fallback = fallback.ok_or("no node can be reached")?;
        let mut ring = None;
        if nodes.len() > 1 && layout.slots.is_empty() {
            let members = layout.nodes.iter().map(|node| RingNode {
                zone: node.zone.as_str().into(),
                rank: node.rank,
                ..RingNode::new(node.id.as_str(), node.weight)
            });
            let built = Ring::new(0, layout.parameters, members);
            ring = Some(built.map_err(|error| format!("no ring: {error}"))?);
        }
        Ok(Self { layout, endpoints, nodes, ring, fallback })
    }

    /// The layout they were built from.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// All endpoints; at least one.
    pub fn endpoints(&self) -> &[Address] {
        &self.endpoints
    }

    /// Whether there is only one endpoint.
    #[inline]
    pub fn is_single(&self) -> bool {
        self.endpoints.len() == 1
    }

    /// The number of the endpoint that serves `key`.
    #[inline]
    pub fn endpoint(&self, key: &[u8]) -> usize {
        let mut node = self.nodes[self.owner(key)];
        if node.cores == 0 {
            node = self.instead(key);
        }
        node.endpoint(key)
    }

    /// The position in the layout of the node that owns `key`.
    #[inline]
    pub(crate) fn owner(&self, key: &[u8]) -> usize {
        match &self.ring {
            Some(ring) => usize::from(ring.owner(ring.point_of(key)).0),
            None if self.layout.slots.is_empty() => 0,
            None => usize::from(self.layout.slots[usize::from(slot_of(key))]),
        }
    }

    /// The position of the endpoint for `key` among those of one node.
    #[inline]
    pub(crate) fn core(&self, node: usize, key: &[u8]) -> usize {
        self.nodes[node].endpoint(key) - self.nodes[node].first_endpoint
    }

    /// All nodes in the order of preference for `key`: its replicas, then the others.
    pub(crate) fn candidates(&self, key: &[u8]) -> impl Iterator<Item = usize> + '_ {
        let walk = self.ring.as_ref().map(|ring| ring.walk(ring.point_of(key)));
        let others = if walk.is_some() { 0..0 } else { 0..self.nodes.len() };
        walk.into_iter().flatten().map(|node| usize::from(node.0)).chain(others)
    }

    /// Returns the endpoint for a plain read. Reads of a hot key go round-robin to the nodes that
    /// serve that key.
    #[inline]
    pub fn endpoint_for_read(&self, key: &[u8]) -> usize {
        thread_local!(static TURN: Cell<usize> = const { Cell::new(0) });
        if self.layout.hot_keys.is_empty() {
            return self.endpoint(key);
        }
        let mut turn = TURN.get();
        let reader = self.reader(key, None, &mut turn);
        TURN.set(turn);
        reader.map_or_else(|| self.endpoint(key), |node| self.nodes[node].endpoint(key))
    }

    /// The node for a plain read, if the owner is not simply the best: the next one that serves a
    /// hot key, or a replica in `zone`. Nodes in `zone` are preferred for hot keys too.
    #[inline]
    pub(crate) fn reader(&self, key: &[u8], zone: Option<&str>, turn: &mut usize) -> Option<usize> {
        let ring =
            self.ring.as_ref().filter(|_| zone.is_some() || !self.layout.hot_keys.is_empty())?;
        let point = ring.point_of(key);
        let hot = self.layout.hot_keys.iter().find(|hot| hot.point == point.0);
        let count = hot.map_or_else(|| ring.replicas(point).len(), |hot| hot.readers.into());
        let readers = |zone: Option<&'_ str>| {
            let nodes = ring.walk(point).take(count).map(|node| usize::from(node.0));
            let is_near =
                |node: usize| zone.is_none_or(|zone| self.layout.nodes[node].zone == zone);
            nodes.filter(|&node| self.nodes[node].cores > 0 && is_near(node)).collect::<Readers>()
        };
        if hot.is_none() {
            return readers(Some(zone?)).first().copied();
        }
        let readers =
            Some(readers(zone)).filter(|it| !it.is_empty()).unwrap_or_else(|| readers(None));
        *turn = turn.wrapping_add(1);
        Some(readers[turn.checked_rem(readers.len())?])
    }

    /// The node for a key whose owner is unreachable: the next of its candidates.
    #[cold]
    fn instead(&self, key: &[u8]) -> Node {
        let asked = self.candidates(key).find(|&node| self.nodes[node].cores > 0);
        self.nodes[asked.unwrap_or(self.fallback)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(port: u16) -> Address {
        format!("127.0.0.1:{port}").parse().unwrap()
    }

    fn three(replicas: u8) -> Layout {
        let parameters = RingParameters { replicas, ..RingParameters::default() };
        let nodes = [("a", 1), ("b", 2), ("c", 3)];
        let laid = |(id, port)| LaidNode::at(id, 1, address(port));
        Layout {
            parameters,
            nodes: nodes.into_iter().map(laid).collect(),
            hot_keys: Vec::new(),
            slots: Vec::new(),
        }
    }

    #[test]
    fn reads_of_a_hot_key_take_turns_and_nothing_else_does() {
        let point = Routes::new(three(1)).unwrap().ring.unwrap().point_of(b"hot").0;
        let hot_keys = vec![HotRoute { point, readers: 2 }];
        let routes = Routes::new(Layout { hot_keys, ..three(1) }).unwrap();
        let asked = |key: &[u8]| [(); 4].map(|()| routes.endpoint_for_read(key));
        let [first, second, third, fourth] = asked(b"hot");
        assert!(first != second && (first, second) == (third, fourth));
        assert!([first, second].contains(&routes.endpoint(b"hot")));
        assert_eq!(asked(b"cold"), [routes.endpoint(b"cold"); 4]);
    }

    #[test]
    fn reads_prefer_a_replica_in_the_zone_of_the_client() {
        let mut layout = three(3);
        layout.nodes.iter_mut().for_each(|node| node.zone = format!("zone-{}", node.id));
        let routes = Routes::new(layout).unwrap();
        for key in [&b"a"[..], b"b", b"c", b"d"] {
            assert_eq!(routes.reader(key, Some("zone-b"), &mut 0), Some(1));
            assert_eq!(routes.reader(key, Some("elsewhere"), &mut 0), None);
        }
    }

    #[test]
    fn one_server_takes_every_key() {
        let routes = Routes::new(Layout::one(address(1))).unwrap();
        assert!(routes.is_single());
        assert_eq!(routes.endpoint(b"any"), 0);
    }

    #[test]
    fn keys_spread_over_the_nodes_of_a_ring_whatever_their_order() {
        let named =
            |id: &str, weight, port| NamedNode { id: id.into(), weight, address: address(port) };
        let (a, b, c) = (named("a", 1, 1), named("b", 1, 2), named("c", 2, 3));
        let routes = |nodes: &[NamedNode]| {
            Routes::new(Layout::named(nodes, RingParameters::default())).unwrap()
        };
        let one = routes(&[a.clone(), b.clone(), c.clone()]);
        let other = routes(&[c, a, b]);
        let mut seen = [0; 3];
        for number in 0..4000 {
            let key = format!("key:{number}");
            let endpoint = one.endpoint(key.as_bytes());
            let same = other.endpoint(key.as_bytes());
            assert_eq!(one.endpoints()[endpoint], other.endpoints()[same]);
            seen[endpoint] += 1;
        }
        // The third has twice the weight.
        assert!(seen[..2].iter().all(|&count| (700..1300).contains(&count)), "{seen:?}");
        assert!((1600..2400).contains(&seen[2]), "{seen:?}");
    }

    #[test]
    fn cores_of_a_node_are_endpoints_of_their_own() {
        let endpoints = (0..4).map(|core| address(100 + core)).collect();
        let node = LaidNode { endpoints, hash_seed: 7, ..LaidNode::at("", 1, address(1)) };
        let layout = Layout { nodes: vec![node], ..Layout::one(address(1)) };
        let routes = Routes::new(layout).unwrap();
        for key in [&b"a"[..], b"b", b"c", b"d"] {
            assert_eq!(routes.endpoint(key), core_of(key, 7, 4) as usize);
        }
    }

    #[test]
    fn keys_of_a_node_that_cannot_be_asked_go_to_another_replica_and_no_others_move() {
        let whole = Routes::new(three(2)).unwrap();
        let mut layout = three(2);
        layout.nodes[1].endpoints.clear();
        let without = Routes::new(layout).unwrap();
        let ring = whole.ring.as_ref().unwrap();
        let mut moved = 0;
        for number in 0..2000 {
            let key = format!("key:{number}");
            let (before, after) =
                (whole.endpoint(key.as_bytes()), without.endpoint(key.as_bytes()));
            let (before, after) = (&whole.endpoints()[before], &without.endpoints()[after]);
            if *before == address(2) {
                let second = ring.replicas(ring.point_of(key.as_bytes()))[1];
                assert_eq!(*after, three(2).nodes[usize::from(second.0)].endpoints[0]);
                moved += 1;
            } else {
                assert_eq!(before, after);
            }
        }
        assert!(moved > 300, "{moved}");
        let mut layout = three(1);
        layout.nodes.iter_mut().for_each(|node| node.endpoints.clear());
        assert!(Routes::new(layout).is_err());
    }

    #[test]
    fn few_connections_mean_fewer_endpoints() {
        let mut layout = three(1);
        layout.nodes[0].endpoints.extend([address(11), address(12)]);
        layout.nodes[2].endpoints.push(address(31));
        let counts = |layout: Layout| {
            layout.nodes.iter().map(|node| node.endpoints.len()).collect::<Vec<_>>()
        };
        assert_eq!(counts(layout.clone().within(6)), [3, 1, 2]);
        assert_eq!(counts(layout.clone().within(5)), [3, 1, 1]);
        assert_eq!(counts(layout.clone().within(3)), [1, 1, 1]);
        assert_eq!(counts(layout.clone().within(2)), [1, 1, 0]);
        assert_eq!(counts(layout.within(0)), [1, 0, 0]);
    }
}
