//! The consistent hash ring, which determines the nodes that store a key.
//!
//! Every node owns points on a 32-bit ring, 150 per unit of weight. A key has a position on the
//! same ring, and its owner is the node of the first point at or after that position; the next
//! distinct nodes clockwise hold its further replicas. A joining node's points split the ranges of
//! all others, so about 1/N of the keys move to it and none between the others. Availability zones
//! and `cluster promote` refine the choice and order of replicas (`preference`).
//!
//! The placement can be computed in any language (`docs/ring-vectors.txt` has test vectors):
//!
//! ```text
//! point i of a node   first 32 bits, big-endian, of MD5("{node id}:{i}"), i = 0 .. 150 * weight
//! point of a key      first 32 bits, big-endian, of MD5(tag)
//! tag of a key        what is between its first { and the next }, if anything is; else the key
//! equal points        the node whose id is smaller in byte order comes first
//! xxh3 instead        upper 32 bits of XXH3-64 with seed 0, of the same bytes
//! slots instead       for keys: Redis' slot, CRC-16/XMODEM(tag) mod 16384, times 2^18
//! ```
//!
//! With `slots`, all keys of a slot have one point, so no slot is divided between nodes, and Redis
//! Cluster clients can be sent the owner of each slot. Rejected alternative: further hash bits
//! below the slot, which nothing would use.
//!
//! A [`Ring`] is an immutable value with an epoch: a request keeps the ring it started with.
//!
//! ```text
//! point -> jump_table[its upper bits] -> rows: | point | node node | node pad | point | ...
//! ```
//!
//! Each row holds a point and the preference list that starts there, so a lookup reads one word of
//! the jump table and one or two adjacent rows. Rejected alternatives: a binary search (eleven
//! dependent reads for 10 nodes) and lists computed per request (a walk of unbounded length).
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

use std::fmt;
use std::ops::Deref;

use arrayvec::ArrayVec;
use md5::{Digest, Md5};
use ringlane_types::key::hash_tag;
use xxhash_rust::xxh3::xxh3_64;

mod arcs;
mod lanes;
mod preference;
mod slots;
#[cfg(test)]
mod tests;

pub use arcs::{ArcIndex, Arcs, KeyPoints, KeySet, RING_LENGTH};
use preference::Preference;
pub use slots::{SLOTS, slot_of, slot_point};

/// Points of a node with weight 1.
pub const POINTS_PER_WEIGHT: u32 = 150;

/// Maximum number of replicas that a ring precomputes, and so the largest replication factor.
pub const REPLICAS_MAX: usize = 8;

/// Maximum nodes of one ring.
pub const NODES_MAX: usize = 1024;

/// Largest weight of a node.
pub const WEIGHT_MAX: u32 = 100;

/// Maximum points of one ring, all nodes together.
pub const POINTS_MAX: usize = 1 << 22;

/// Longest node id in bytes.
pub const NODE_ID_BYTES_MAX: usize = 64;

/// Longest name of a zone in bytes.
pub const ZONE_BYTES_MAX: usize = 32;

/// Minimum number of keys for which hashing side by side is faster than one by one.
const LANES_KEYS_MIN: usize = 3;

/// A position on the ring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Point(pub u32);

/// The hash function for ids and keys. All nodes of a cluster must use the same one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RingHash {
    /// MD5, as used by ketama and most clients.
    #[default]
    Md5,
    /// XXH3, several times faster for short keys.
    Xxh3,
    /// The slots of Redis' cluster protocol for keys, MD5 for nodes.
    Slots,
}

impl RingHash {
    /// The command-line name of each hash function.
    pub const NAMES: [(&str, RingHash); 3] =
        [("md5", RingHash::Md5), ("xxh3", RingHash::Xxh3), ("slots", RingHash::Slots)];

    /// The hash function's command-line name.
    pub fn name(self) -> &'static str {
        let known = Self::NAMES.iter().find(|(_, hash)| *hash == self);
        known.expect("each has a name").0
    }

    /// The position of `key` on the ring, which follows from its [`hash_tag`].
    #[inline]
    pub fn point_of(self, key: &[u8]) -> Point {
        self.hash(hash_tag(key))
    }

    fn hash(self, bytes: &[u8]) -> Point {
        match self {
            RingHash::Md5 => {
                let digest = Md5::digest(bytes);
                Point(u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]))
            }
            RingHash::Xxh3 => Point((xxh3_64(bytes) >> 32) as u32),
            RingHash::Slots => slot_point(slots::slot_of_tag(bytes)),
        }
    }

    /// The position of each of `keys`, in order. Eight at once take a third of the time of one by
    /// one.
    ///
    /// # Panics
    /// If there are more than N keys.
    pub fn points_of<const N: usize>(self, keys: &[&[u8]]) -> ArrayVec<Point, N> {
        let mut points = ArrayVec::new();
        for keys in keys.chunks(lanes::LANES) {
            let tags: ArrayVec<&[u8], { lanes::LANES }> =
                keys.iter().map(|key| hash_tag(key)).collect();
            if self == RingHash::Md5 && keys.len() >= LANES_KEYS_MIN {
                points.extend(lanes::points_of(&tags).into_iter().take(keys.len()));
            } else {
                points.extend(tags.iter().map(|tag| self.hash(tag)));
            }
        }
        points
    }

    /// Point `number` of the node called `id`.
    pub(crate) fn node_point(self, id: &str, number: u32) -> Point {
        let hash = if self == RingHash::Slots { RingHash::Md5 } else { self };
        hash.hash(format!("{id}:{number}").as_bytes())
    }
}

/// A node's position in its ring's list of nodes. Meaningless for another ring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeIndex(pub u16);

/// A node as the ring sees it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RingNode {
    /// The node's id, 1 to [`NODE_ID_BYTES_MAX`] bytes; its points depend on it alone.
    pub id: Box<str>,
    /// The node's relative share, at most [`WEIGHT_MAX`]; 0 means no points, and so no keys.
    pub weight: u32,
    /// The node's failure domain, such as a rack; empty for none.
    pub zone: Box<str>,
    /// Among a key's replicas, the node with the highest rank is the owner. 0 unless promoted.
    pub rank: u64,
}

impl RingNode {
    /// A node without zone and rank.
    pub fn new(id: impl Into<Box<str>>, weight: u32) -> Self {
        Self { id: id.into(), weight, zone: Box::default(), rank: 0 }
    }
}

/// The parameters that all nodes must share to compute the same ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingParameters {
    /// The hash function for ids and keys.
    pub hash: RingHash,
    /// Points of a node of weight 1, at least 1.
    pub points_per_weight: u32,
    /// Nodes that store each key, 1 to [`REPLICAS_MAX`]; fewer if the ring has fewer.
    pub replicas: u8,
}

impl Default for RingParameters {
    fn default() -> Self {
        Self { hash: RingHash::Md5, points_per_weight: POINTS_PER_WEIGHT, replicas: 1 }
    }
}

/// Why nodes and parameters do not form a valid ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RingError {
    /// No node with a point.
    Empty,
    /// More than [`NODES_MAX`] nodes or [`POINTS_MAX`] points.
    TooLarge,
    /// Two nodes of this id.
    Duplicate(Box<str>),
    /// An empty id or one above [`NODE_ID_BYTES_MAX`].
    Id(Box<str>),
    /// A weight of this node above [`WEIGHT_MAX`].
    Weight(Box<str>),
    /// A replication factor outside 1 to [`REPLICAS_MAX`], or no points per unit of weight.
    Parameters,
}

impl fmt::Display for RingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RingError::Empty => write!(f, "a ring needs a node with points"),
            RingError::TooLarge => {
                write!(f, "a ring has at most {NODES_MAX} nodes and {POINTS_MAX} points")
            }
            RingError::Duplicate(id) => write!(f, "two nodes are called {id:?}"),
            RingError::Id(id) => {
                write!(f, "node id {id:?} is not of 1 to {NODE_ID_BYTES_MAX} bytes")
            }
            RingError::Weight(id) => write!(f, "the weight of {id:?} is above {WEIGHT_MAX}"),
            RingError::Parameters => {
                write!(f, "a ring keeps 1 to {REPLICAS_MAX} replicas and has points")
            }
        }
    }
}

impl std::error::Error for RingError {}

/// Nodes that store one key, the owner first. Never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replicas {
    len: u8,
    nodes: [NodeIndex; REPLICAS_MAX],
}

impl Deref for Replicas {
    type Target = [NodeIndex];

    #[inline]
    fn deref(&self) -> &[NodeIndex] {
        &self.nodes[..self.len as usize]
    }
}

/// The ring with all its points: an immutable value, numbered by its epoch.
pub struct Ring {
    epoch: u64,
    parameters: RingParameters,
    /// Sorted by id, so that equal sets of nodes yield equal rings.
    nodes: Box<[RingNode]>,
    /// The number of nodes that have points.
    placed: usize,
    /// The node of each point, which a promotion may have displaced from the head of its list.
    point_nodes: Box<[NodeIndex]>,
    /// For each value of a point's upper bits, the first row at or after the smallest such point.
    jump_table: Box<[u32]>,
    /// Right shift that leaves a point's upper bits.
    shift: u32,
    /// Rows of `stride` words: the point, then its preference list, two nodes per word. The last
    /// row repeats the first one under the largest point, so that a lookup needs no wrap-around.
    rows: Box<[u32]>,
    stride: usize,
    /// Length of every preference list.
    list_len: u8,
}

impl Ring {
    /// The ring of `nodes`, in any order, under `parameters`.
    pub fn new(
        epoch: u64,
        parameters: RingParameters,
        nodes: impl IntoIterator<Item = RingNode>,
    ) -> Result<Self, RingError> {
        let mut nodes: Vec<RingNode> = nodes.into_iter().collect();
        nodes.sort_unstable();
        check(&parameters, &nodes)?;

        let mut points: Vec<(u32, NodeIndex)> = Vec::new();
        for (index, node) in nodes.iter().enumerate() {
            for number in 0..node.weight * parameters.points_per_weight {
                let point = parameters.hash.node_point(&node.id, number);
                points.push((point.0, NodeIndex(index as u16)));
            }
        }
        // Nodes are sorted by id, so the index breaks ties as documented.
        points.sort_unstable();
        if parameters.hash == RingHash::Slots {
            // A node that owns part of a slot's range owns all of it, also in anti-entropy and ring
            // shares. Points within a slot keep their order, or nodes that sort first would own
            // more.
            points.iter_mut().for_each(|(point, _)| *point = slots::end_of_slot(Point(*point)).0);
        }

        let placed = nodes.iter().filter(|node| node.weight > 0).count();
        let list_len = placed.min(parameters.replicas as usize);
        let stride = 1 + list_len.div_ceil(2);
        let mut rows = Vec::with_capacity((points.len() + 1) * stride);
        let preference = Preference::new(&nodes, list_len);
        for start in 0..points.len() {
            rows.push(points[start].0);
            let list = preference.list(&points, start);
            for pair in list.chunks(2) {
                let second = pair.get(1).map_or(0, |node| node.0 as u32);
                rows.push(pair[0].0 as u32 | second << 16);
            }
        }
        rows.push(u32::MAX);
        rows.extend_from_within(1..stride);

        let bits = points.len().next_power_of_two().ilog2().clamp(1, 16);
        let shift = 32 - bits;
        let jump_table = (0..1u64 << bits)
            .map(|upper| points.partition_point(|p| (p.0 as u64) < upper << shift) as u32)
            .collect();

        Ok(Self {
            epoch,
            parameters,
            nodes: nodes.into_boxed_slice(),
            placed,
            point_nodes: points.iter().map(|(_, node)| *node).collect(),
            jump_table,
            shift,
            rows: rows.into_boxed_slice(),
            stride,
            list_len: list_len as u8,
        })
    }

    /// The number of this ring; a later one of the same cluster has a greater number.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The parameters it was computed from.
    pub fn parameters(&self) -> RingParameters {
        self.parameters
    }

    /// The nodes, sorted by id; a [`NodeIndex`] is a position here.
    pub fn nodes(&self) -> &[RingNode] {
        &self.nodes
    }

    /// The position of the node called `id`.
    pub fn index_of(&self, id: &str) -> Option<NodeIndex> {
        let found = self.nodes.binary_search_by(|node| (*node.id).cmp(id)).ok()?;
        Some(NodeIndex(found as u16))
    }

    /// The position of `key`.
    #[inline]
    pub fn point_of(&self, key: &[u8]) -> Point {
        self.parameters.hash.point_of(key)
    }

    /// The first node of the preference list.
    #[inline]
    pub fn owner(&self, point: Point) -> NodeIndex {
        NodeIndex(self.rows[self.row(point) * self.stride + 1] as u16)
    }

    /// The preference list: as many distinct nodes as the replication factor says, or all.
    #[inline]
    pub fn replicas(&self, point: Point) -> Replicas {
        let start = self.row(point) * self.stride + 1;
        let mut nodes = [NodeIndex::default(); REPLICAS_MAX];
        for (pair, &word) in nodes.chunks_mut(2).zip(&self.rows[start..start + self.stride - 1]) {
            pair[0] = NodeIndex(word as u16);
            pair[1] = NodeIndex((word >> 16) as u16);
        }
        Replicas { len: self.list_len, nodes }
    }

    /// Iterates over all nodes with points: the preference list, then fallback nodes in ring order.
    pub fn walk(&self, point: Point) -> impl Iterator<Item = NodeIndex> + '_ {
        let (replicas, row) = (self.replicas(point), self.row(point));
        let clockwise = self.point_nodes[row..].iter().chain(&self.point_nodes[..row]).copied();
        let mut seen = [0u64; NODES_MAX / 64];
        let is_new = move |node: &NodeIndex| {
            let (word, bit) = (&mut seen[usize::from(node.0) / 64], 1 << (node.0 % 64));
            std::mem::replace(word, *word | bit) & bit == 0
        };
        let listed = replicas.nodes.into_iter().take(replicas.len());
        listed.chain(clockwise).filter(is_new).take(self.placed)
    }

    /// Each node's share of the ring by its points, in units of 2^-32. The shares add up to 2^32.
    pub fn shares(&self) -> Vec<u64> {
        let mut shares = vec![0; self.nodes.len()];
        let points = self.point_count();
        let mut from = self.rows[(points - 1) * self.stride] as i64 - (1 << 32);
        for (row, node) in self.rows.chunks_exact(self.stride).zip(&self.point_nodes) {
            shares[usize::from(node.0)] += (row[0] as i64 - from) as u64;
            from = row[0] as i64;
        }
        shares
    }

    /// Number of points on the ring.
    pub fn point_count(&self) -> usize {
        self.point_nodes.len()
    }

    /// Point `row` in ring order, with its node; for views and comparisons, not for lookups.
    pub fn point(&self, row: usize) -> (Point, NodeIndex) {
        assert!(row < self.point_count(), "point {row} of {}", self.point_count());
        (Point(self.rows[row * self.stride]), self.point_nodes[row])
    }

    /// The row of the first point at or after `point`; the sentinel row when there is none.
    #[inline]
    fn row(&self, point: Point) -> usize {
        let mut row = self.jump_table[(point.0 >> self.shift) as usize] as usize;
        // Ends at the sentinel at the latest: no point exceeds it.
        while self.rows[row * self.stride] < point.0 {
            row += 1;
        }
        row
    }
}

impl fmt::Debug for Ring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ring")
            .field("epoch", &self.epoch)
            .field("parameters", &self.parameters)
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

fn check(parameters: &RingParameters, sorted: &[RingNode]) -> Result<(), RingError> {
    if parameters.points_per_weight == 0
        || !(1..=REPLICAS_MAX).contains(&(parameters.replicas as usize))
    {
        return Err(RingError::Parameters);
    }
    if sorted.iter().all(|node| node.weight == 0) {
        return Err(RingError::Empty);
    }
    for node in sorted {
        if node.id.is_empty() || node.id.len() > NODE_ID_BYTES_MAX {
            return Err(RingError::Id(node.id.clone()));
        }
        if node.weight > WEIGHT_MAX {
            return Err(RingError::Weight(node.id.clone()));
        }
    }
    if let Some(pair) = sorted.windows(2).find(|pair| pair[0].id == pair[1].id) {
        return Err(RingError::Duplicate(pair[0].id.clone()));
    }
    let weights: u64 = sorted.iter().map(|node| node.weight as u64).sum();
    let points = weights.saturating_mul(parameters.points_per_weight as u64);
    if sorted.len() > NODES_MAX || points > POINTS_MAX as u64 {
        return Err(RingError::TooLarge);
    }
    Ok(())
}
