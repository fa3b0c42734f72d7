//! The compact protocol's reply to HELLO: a description of the server, with everything that a
//! client needs to route a key to its node and core.
//!
//! The value is a list of `tag u16 | length u16 | content`. A reader skips unknown tags, and a tag
//! may be absent or repeated, as the node tag is. The reply is read once per connection, so a
//! general format is affordable here.
//!
//! ```text
//! node   state u8 | weight u16 | cores u16 | boot u64 | hash seed u64 | port u16
//!        | shard port base u16 | address length u8 | address | id length u8 | id
//!        [| rank u64 | zone length u8 | zone]
//! ```

use core::net::IpAddr;
use ringlane_types::backing::{PREFIXES_MAX, WriteMode};

use super::FrameError;
use super::opcode::PROTOCOL_VERSION;
use ringlane_types::hash::core_of;
use ringlane_types::key::KEY_BYTES_MAX;

/// Name of the key hash, as HELLO announces it.
pub const HASH_NAME: &str = "xxh3-64";

/// Tags of the list.
pub mod tag {
    /// Version of the protocol, u16.
    pub const PROTOCOL_VERSION: u16 = 1;
    /// Name and version of the server, text.
    pub const SERVER: u16 = 2;
    /// Name of the key hash, text.
    pub const HASH: u16 = 3;
    /// Seed of the key hash, u64.
    pub const HASH_SEED: u16 = 4;
    /// Cores of the node, u16.
    pub const CORE_COUNT: u16 = 5;
    /// The core this connection is on, u16.
    pub const CORE: u16 = 6;
    /// The port that reaches any core, u16.
    pub const PORT: u16 = 7;
    /// The port that reaches core 0; core i has this plus i, u16. Absent without shard ports.
    pub const SHARD_PORTS: u16 = 8;
    /// Item size limit in bytes, u32.
    pub const ITEM_BYTES_MAX: u16 = 9;
    /// Longest key in bytes, u16.
    pub const KEY_BYTES_MAX: u16 = 10;
    /// How the ring is computed: points per weight u32, replicas u8, name of the ring's hash.
    pub const RING: u16 = 11;
    /// Number of roster decisions, u64.
    pub const EPOCH: u16 = 12;
    /// Id of the responding node, as text.
    pub const THIS_NODE: u16 = 13;
    /// A node with points on the ring; one tag for each.
    pub const NODE: u16 = 14;
    /// A hot key: its ring point u32, and the number of nodes from that point on that may serve its
    /// reads, u8. One tag for each.
    pub const HOT_KEY: u16 = 15;
    /// The [`features`](crate::compact::features) that the server has, u32.
    pub const FEATURES: u16 = 16;
    /// A node's host name: id length u8, id, name. One tag for each node that has one.
    pub const HOST_NAME: u16 = 17;
    /// A prefix of backed keys: mode u8, prefix. One tag for each.
    pub const BACKED: u16 = 18;
}

/// Maximum nodes of one list.
pub const NODES_MAX: usize = 1024;

/// Longest id of a node in bytes.
pub const NODE_ID_BYTES_MAX: usize = 64;

/// Longest name of a zone in bytes.
pub const ZONE_BYTES_MAX: usize = 32;

/// Maximum hot keys of one list.
pub const HOT_KEYS_MAX: usize = 16;

/// Longest list in bytes: all nodes with the longest ids and addresses, plus the other tags.
pub const LIST_BYTES_MAX: usize = NODES_MAX * (4 + NODE_BYTES_MAX) + HOT_KEYS_MAX * 9 + 512;

/// Longest content of a node's tag.
const NODE_BYTES_MAX: usize = 27 + 16 + 1 + NODE_ID_BYTES_MAX + 9 + ZONE_BYTES_MAX;

/// All tags with their names and contents, for the specification and its test.
pub const TAGS: &[(u16, &str, &str)] = &[
    (tag::PROTOCOL_VERSION, "protocol version", "u16"),
    (tag::SERVER, "server", "text"),
    (tag::HASH, "key hash", "text"),
    (tag::HASH_SEED, "hash seed", "u64"),
    (tag::CORE_COUNT, "core count", "u16"),
    (tag::CORE, "core of this connection", "u16"),
    (tag::PORT, "port", "u16"),
    (tag::SHARD_PORTS, "shard port base", "u16"),
    (tag::ITEM_BYTES_MAX, "item size limit", "u32"),
    (tag::KEY_BYTES_MAX, "longest key", "u16"),
    (tag::RING, "ring", "u32, u8, text"),
    (tag::EPOCH, "epoch", "u64"),
    (tag::THIS_NODE, "this node", "text"),
    (tag::NODE, "node", "see below"),
    (tag::HOT_KEY, "hot key", "u32, u8"),
    (tag::FEATURES, "features", "u32"),
    (tag::HOST_NAME, "host name", "u8, text, text"),
    (tag::BACKED, "backed prefix", "u8, text"),
];

/// How a ring is computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingFacts<'a> {
    /// Points of a node of weight 1.
    pub points_per_weight: u32,
    /// Nodes that store each key.
    pub replicas: u8,
    /// Name of the ring's hash. A client that does not know it cannot locate keys.
    pub hash: &'a str,
}

/// Health of a node as seen by the responding node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum NodeState {
    /// The node is responsive.
    Alive = 0,
    /// The node is late in responding.
    Suspect = 1,
    /// The node is down, or is no longer the incarnation that has points on the ring.
    #[default]
    Dead = 2,
}

/// A node with points on the ring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopologyNode<'a> {
    /// Its id, which determines its points; empty for a standalone node.
    pub id: &'a str,
    /// Its health.
    pub state: NodeState,
    /// Its share of the points relative to others.
    pub weight: u16,
    /// The incarnation of the node that has the points.
    pub boot: u64,
    /// The node's number of cores; 0 until the responding node has had contact with it.
    pub core_count: u16,
    /// Seed of its key hash, which determines the core that owns a key.
    pub hash_seed: u64,
    /// Its client address; `None` for the address to which HELLO was sent.
    pub ip: Option<IpAddr>,
    /// The port that reaches any of its cores; 0 if unknown or absent.
    pub port: u16,
    /// The port that reaches its core 0; core i has this plus i.
    pub shard_ports: Option<u16>,
    /// Its zone; empty for none. Replicas are spread over zones.
    pub zone: &'a str,
    /// The replica with the highest rank is the owner of a key.
    pub rank: u64,
}

/// A key whose reads are best spread over several nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HotRoute {
    /// Its point on the ring.
    pub point: u32,
    /// How many nodes serve reads of the key: its replicas, then the next nodes on the ring.
    pub readers: u8,
}

/// The reply to HELLO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology<'a> {
    /// Version of the protocol.
    pub protocol_version: u16,
    /// Name and version of the server.
    pub server: &'a str,
    /// Name of the key hash. A client that does not know it cannot locate keys.
    pub hash: &'a str,
    /// Seed of the key hash.
    pub hash_seed: u64,
    /// Cores of the node, at least 1.
    pub core_count: u16,
    /// The core this connection is on.
    pub core: u16,
    /// The port that reaches any core; 0 if the node has only a unix socket.
    pub port: u16,
    /// The port that reaches core 0; core i has this plus i.
    pub shard_ports: Option<u16>,
    /// Item size limit in bytes, as memcached counts it.
    pub item_bytes_max: u32,
    /// Longest key in bytes.
    pub key_bytes_max: u16,
    /// How the ring is computed; `None` without a cluster.
    pub ring: Option<RingFacts<'a>>,
    /// Increases with every change of the roster, 0 without any.
    pub epoch: u64,
    /// Id of the responding node; empty without a cluster.
    pub this_node: &'a str,
    /// The nodes with points on the ring, by id; at most [`NODES_MAX`] are sent.
    pub nodes: Vec<TopologyNode<'a>>,
    /// Keys that are read very often; at most [`HOT_KEYS_MAX`] are sent.
    pub hot_keys: Vec<HotRoute>,
    /// The [`features`](super::features) that the server has.
    pub features: u32,
    /// Node ids, each with the host name that clients should verify. They are sent as far as
    /// [`LIST_BYTES_MAX`] allows.
    pub host_names: Vec<(&'a str, &'a str)>,
    /// The prefixes of the keys that a database backs.
    pub backed: Vec<(WriteMode, &'a str)>,
}

impl Default for Topology<'_> {
    /// A client's defaults for absent tags: one core of an unknown server.
    fn default() -> Self {
        Self {
            protocol_version: PROTOCOL_VERSION,
            server: "",
            hash: HASH_NAME,
            hash_seed: 0,
            core_count: 1,
            core: 0,
            port: 0,
            shard_ports: None,
            item_bytes_max: 1 << 20,
            key_bytes_max: KEY_BYTES_MAX as u16,
            ring: None,
            epoch: 0,
            this_node: "",
            nodes: Vec::new(),
            hot_keys: Vec::new(),
            features: 0,
            host_names: Vec::new(),
            backed: Vec::new(),
        }
    }
}

impl<'a> Topology<'a> {
    /// The core that owns `key`, or `None` if this build does not know the hash.
    pub fn core_of(&self, key: &[u8]) -> Option<u16> {
        let known = self.hash == HASH_NAME && self.core_count > 0;
        known.then(|| core_of(key, self.hash_seed, self.core_count.into()) as u16)
    }

    /// The host name of the node with this id, if it has one.
    pub fn host_name_of(&self, id: &str) -> Option<&'a str> {
        self.host_names.iter().find(|(node, _)| *node == id).map(|(_, name)| *name)
    }

    /// Encodes the list as HELLO's value.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut list = Vec::with_capacity(256 + self.nodes.len() * (4 + NODE_BYTES_MAX));
        let mut put = |tag: u16, content: &[u8]| {
            let content = &content[..content.len().min(u16::MAX.into())];
            list.extend_from_slice(&tag.to_le_bytes());
            list.extend_from_slice(&(content.len() as u16).to_le_bytes());
            list.extend_from_slice(content);
        };
        put(tag::PROTOCOL_VERSION, &self.protocol_version.to_le_bytes());
        put(tag::SERVER, self.server.as_bytes());
        put(tag::HASH, self.hash.as_bytes());
        put(tag::HASH_SEED, &self.hash_seed.to_le_bytes());
        put(tag::CORE_COUNT, &self.core_count.to_le_bytes());
        put(tag::CORE, &self.core.to_le_bytes());
        put(tag::PORT, &self.port.to_le_bytes());
        if let Some(base) = self.shard_ports {
            put(tag::SHARD_PORTS, &base.to_le_bytes());
        }
        put(tag::ITEM_BYTES_MAX, &self.item_bytes_max.to_le_bytes());
        put(tag::KEY_BYTES_MAX, &self.key_bytes_max.to_le_bytes());
        put(tag::FEATURES, &self.features.to_le_bytes());
        if let Some(ring) = &self.ring {
            let points = ring.points_per_weight.to_le_bytes();
            put(tag::RING, &[&points, &[ring.replicas][..], ring.hash.as_bytes()].concat());
        }
        if self.epoch > 0 {
            put(tag::EPOCH, &self.epoch.to_le_bytes());
        }
        if !self.this_node.is_empty() {
            put(tag::THIS_NODE, self.this_node.as_bytes());
        }
        let mut content = Vec::with_capacity(NODE_BYTES_MAX);
        for node in self.nodes.iter().take(NODES_MAX) {
            content.clear();
            node.write(&mut content);
            put(tag::NODE, &content);
        }
        for HotRoute { point, readers } in self.hot_keys.iter().take(HOT_KEYS_MAX) {
            put(tag::HOT_KEY, &[&point.to_le_bytes()[..], &[*readers]].concat());
        }
        for (mode, prefix) in self.backed.iter().take(PREFIXES_MAX) {
            put(tag::BACKED, &[&[*mode as u8], prefix.as_bytes()].concat());
        }
        for (id, name) in self.host_names.iter().take(NODES_MAX) {
            if let Ok(id_bytes) = u8::try_from(id.len())
                && let Ok(bytes) = u16::try_from(1 + id.len() + name.len())
                && list.len() + 4 + usize::from(bytes) <= LIST_BYTES_MAX
            {
                list.extend([tag::HOST_NAME.to_le_bytes(), bytes.to_le_bytes()].as_flattened());
                list.extend([&[id_bytes], id.as_bytes(), name.as_bytes()].concat());
            }
        }
        list
    }

    /// Decodes HELLO's value; unknown tags are skipped, absent ones keep their default.
    pub fn from_bytes(mut list: &'a [u8]) -> Result<Self, FrameError> {
        let mut topology = Self::default();
        while !list.is_empty() {
            let (&[t0, t1, l0, l1], rest) =
                list.split_first_chunk().ok_or(FrameError::ValueLength)?;
            let length = u16::from_le_bytes([l0, l1]).into();
            let (content, rest) = rest.split_at_checked(length).ok_or(FrameError::ValueLength)?;
            list = rest;
            match u16::from_le_bytes([t0, t1]) {
                tag::PROTOCOL_VERSION => {
                    topology.protocol_version = u16::from_le_bytes(exactly(content)?);
                }
                tag::SERVER => topology.server = text(content)?,
                tag::HASH => topology.hash = text(content)?,
                tag::HASH_SEED => topology.hash_seed = u64::from_le_bytes(exactly(content)?),
                tag::CORE_COUNT => topology.core_count = u16::from_le_bytes(exactly(content)?),
                tag::CORE => topology.core = u16::from_le_bytes(exactly(content)?),
                tag::PORT => topology.port = u16::from_le_bytes(exactly(content)?),
                tag::SHARD_PORTS => {
                    topology.shard_ports = Some(u16::from_le_bytes(exactly(content)?));
                }
                tag::ITEM_BYTES_MAX => {
                    topology.item_bytes_max = u32::from_le_bytes(exactly(content)?);
                }
                tag::KEY_BYTES_MAX => {
                    topology.key_bytes_max = u16::from_le_bytes(exactly(content)?);
                }
                tag::RING => topology.ring = Some(RingFacts::read(content)?),
                tag::EPOCH => topology.epoch = u64::from_le_bytes(exactly(content)?),
                tag::THIS_NODE => topology.this_node = text(content)?,
                tag::NODE if topology.nodes.len() < NODES_MAX => {
                    topology.nodes.push(TopologyNode::read(content)?);
                }
                tag::NODE => return Err(FrameError::ValueLength),
                tag::HOT_KEY if topology.hot_keys.len() < HOT_KEYS_MAX => {
                    let [point @ .., readers] = exactly::<5>(content)?;
                    topology.hot_keys.push(HotRoute { point: u32::from_le_bytes(point), readers });
                }
                tag::FEATURES => topology.features = u32::from_le_bytes(exactly(content)?),
                tag::BACKED => topology.backed.extend(backed_prefix(content)),
                tag::HOST_NAME if topology.host_names.len() < NODES_MAX => {
                    let (id, name) = short_text(content)?;
                    topology.host_names.push((id, text(name)?));
                }
                _ => {}
            }
        }
        Ok(topology)
    }
}

impl<'a> RingFacts<'a> {
    fn read(content: &'a [u8]) -> Result<Self, FrameError> {
        let (points, rest) = first(content)?;
        let ([replicas], rest) = first(rest)?;
        let points_per_weight = u32::from_le_bytes(points);
        Ok(Self { points_per_weight, replicas, hash: text(rest)? })
    }
}

impl<'a> TopologyNode<'a> {
    /// Appends the content of its tag.
    fn write(&self, out: &mut Vec<u8>) {
        out.push(self.state as u8);
        out.extend_from_slice(&self.weight.to_le_bytes());
        out.extend_from_slice(&self.core_count.to_le_bytes());
        out.extend_from_slice(&self.boot.to_le_bytes());
        out.extend_from_slice(&self.hash_seed.to_le_bytes());
        out.extend_from_slice(&self.port.to_le_bytes());
        out.extend_from_slice(&self.shard_ports.unwrap_or(0).to_le_bytes());
        match self.ip {
            None => out.push(0),
            Some(IpAddr::V4(ip)) => {
                out.push(4);
                out.extend_from_slice(&ip.octets());
            }
            Some(IpAddr::V6(ip)) => {
                out.push(16);
                out.extend_from_slice(&ip.octets());
            }
        }
        let id = &self.id.as_bytes()[..self.id.len().min(NODE_ID_BYTES_MAX)];
        out.push(id.len() as u8);
        out.extend_from_slice(id);
        if self.rank > 0 || !self.zone.is_empty() {
            let zone = &self.zone.as_bytes()[..self.zone.len().min(ZONE_BYTES_MAX)];
            out.extend_from_slice(&self.rank.to_le_bytes());
            out.push(zone.len() as u8);
            out.extend_from_slice(zone);
        }
    }

    /// Decodes the content of its tag. Content after the zone is reserved for later versions.
    fn read(content: &'a [u8]) -> Result<Self, FrameError> {
        let ([state], rest) = first(content)?;
        let (weight, rest) = first(rest)?;
        let (core_count, rest) = first(rest)?;
        let (boot, rest) = first(rest)?;
        let (hash_seed, rest) = first(rest)?;
        let (port, rest) = first(rest)?;
        let (base, rest) = first(rest)?;
        let ([length], rest) = first(rest)?;
        let (ip, rest) = match length {
            0 => (None, rest),
            4 => first::<4>(rest).map(|(ip, rest)| (Some(IpAddr::from(ip)), rest))?,
            16 => first::<16>(rest).map(|(ip, rest)| (Some(IpAddr::from(ip)), rest))?,
            _ => return Err(FrameError::ValueLength),
        };
        let (id, rest) = short_text(rest)?;
        let (rank, zone) = match rest {
            [] => (0, ""),
            _ => {
                let (rank, rest) = first(rest)?;
                (u64::from_le_bytes(rank), short_text(rest)?.0)
            }
        };
        let state = match state {
            0 => NodeState::Alive,
            1 => NodeState::Suspect,
            // A state from a later version: the client should use another node.
            _ => NodeState::Dead,
        };
        Ok(Self {
            id,
            state,
            zone,
            rank,
            weight: u16::from_le_bytes(weight),
            boot: u64::from_le_bytes(boot),
            core_count: u16::from_le_bytes(core_count),
            hash_seed: u64::from_le_bytes(hash_seed),
            ip,
            port: u16::from_le_bytes(port),
            shard_ports: Some(u16::from_le_bytes(base)).filter(|&base| base != 0),
        })
    }
}

fn first<const N: usize>(content: &[u8]) -> Result<([u8; N], &[u8]), FrameError> {
    let (first, rest) = content.split_first_chunk().ok_or(FrameError::ValueLength)?;
    Ok((*first, rest))
}

/// Decodes a backed prefix; `None` if its mode is unknown.
fn backed_prefix(content: &[u8]) -> Option<(WriteMode, &str)> {
    let (code, prefix) = content.split_first()?;
    let mode = [WriteMode::Through, WriteMode::Behind].into_iter().find(|it| *it as u8 == *code)?;
    Some((mode, text(prefix).ok()?))
}

fn exactly<const N: usize>(content: &[u8]) -> Result<[u8; N], FrameError> {
    content.try_into().map_err(|_| FrameError::ValueLength)
}

/// Splits off a length-prefixed string.
fn short_text(content: &[u8]) -> Result<(&str, &[u8]), FrameError> {
    let ([length], rest) = first(content)?;
    let (bytes, rest) = rest.split_at_checked(length.into()).ok_or(FrameError::ValueLength)?;
    Ok((text(bytes)?, rest))
}

fn text(content: &[u8]) -> Result<&str, FrameError> {
    std::str::from_utf8(content).map_err(|_| FrameError::ValueLength)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Topology<'static> {
        Topology {
            server: "ringlane 0.1.0",
            hash_seed: 0x0123_4567_89ab_cdef,
            core_count: 4,
            core: 2,
            port: 11211,
            shard_ports: Some(21000),
            ..Topology::default()
        }
    }

    fn clustered() -> Topology<'static> {
        let first = TopologyNode {
            id: "a",
            state: NodeState::Alive,
            weight: 2,
            boot: 7,
            core_count: 4,
            hash_seed: 0x0123_4567_89ab_cdef,
            ip: Some([127, 0, 0, 1].into()),
            port: 11211,
            shard_ports: Some(21000),
            zone: "east",
            rank: 3,
        };
        let far = Some(IpAddr::from([0x20, 1, 0xd, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 9]));
        let second = TopologyNode { id: "größe", ip: far, shard_ports: None, ..first };
        let unmet = TopologyNode { id: "z", boot: 9, ..TopologyNode::default() };
        Topology {
            ring: Some(RingFacts { points_per_weight: 150, replicas: 3, hash: "md5" }),
            epoch: 5,
            this_node: "a",
            hot_keys: vec![HotRoute { point: 77, readers: 5 }],
            host_names: vec![("a", "a.cache.example")],
            nodes: vec![first, TopologyNode { state: NodeState::Suspect, ..second }, unmet],
            ..example()
        }
    }

    #[test]
    fn a_topology_survives_the_trip() {
        let plain = Topology { shard_ports: None, ..example() };
        for topology in [example(), plain, clustered()] {
            assert_eq!(Topology::from_bytes(&topology.to_bytes()), Ok(topology));
        }
    }

    #[test]
    fn a_client_that_knows_no_clusters_reads_what_it_always_read() {
        let (list, alone) = (clustered().to_bytes(), example().to_bytes());
        assert_eq!(list[..alone.len()], alone);
    }

    #[test]
    fn unknown_tags_are_skipped() {
        let mut bytes = vec![0xff, 0x7f, 3, 0, b'n', b'e', b'w'];
        bytes.extend_from_slice(&clustered().to_bytes());
        assert_eq!(Topology::from_bytes(&bytes), Ok(clustered()));
    }

    #[test]
    fn what_later_versions_say_of_a_node_is_skipped_and_an_unknown_state_is_dead() {
        let node = clustered().nodes[0];
        let mut content = Vec::new();
        node.write(&mut content);
        content.extend_from_slice(b"more");
        assert_eq!(TopologyNode::read(&content), Ok(node));
        content[0] = 9;
        assert_eq!(TopologyNode::read(&content).map(|node| node.state), Ok(NodeState::Dead));
    }

    #[test]
    fn the_longest_list_is_within_its_bound() {
        let id = "i".repeat(NODE_ID_BYTES_MAX);
        let node = TopologyNode {
            id: &id,
            zone: &id[..ZONE_BYTES_MAX],
            ip: Some([0; 16].into()),
            ..TopologyNode::default()
        };
        let nodes = vec![node; NODES_MAX];
        let host_names = vec![(&*id, &*id); NODES_MAX];
        let full = Topology { this_node: &id, nodes, host_names, ..clustered() };
        assert!(full.to_bytes().len() <= LIST_BYTES_MAX);
        let read = Topology::from_bytes(&full.to_bytes()).map(|topology| topology.nodes.len());
        assert_eq!(read, Ok(NODES_MAX));
        let mut more = full.to_bytes();
        more.extend_from_slice(&full.to_bytes());
        assert!(Topology::from_bytes(&more).is_err(), "more nodes than there may be");
    }

    #[test]
    fn a_list_cut_anywhere_within_a_tag_is_an_error() {
        let bytes = clustered().to_bytes();
        let mut ends = vec![0];
        while *ends.last().expect("not empty") < bytes.len() {
            let at = ends[ends.len() - 1];
            ends.push(at + 4 + bytes[at + 2] as usize);
        }
        for cut in 0..bytes.len() {
            let whole = Topology::from_bytes(&bytes[..cut]).is_ok();
            assert_eq!(whole, ends.contains(&cut), "cut at {cut}");
        }
    }

    #[test]
    fn a_client_finds_the_core_the_server_would_choose() {
        let topology = example();
        for key in [&b"a"[..], b"key", b"another"] {
            let core = core_of(key, topology.hash_seed, 4);
            assert_eq!(topology.core_of(key), Some(core as u16));
        }
        assert_eq!(Topology { hash: "md5", ..topology }.core_of(b"a"), None);
    }
}
