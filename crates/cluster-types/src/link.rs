//! Types for links, the connections between the cores of two nodes.
//!
//! Each core of a node has one connection with each core of every other node, so a message about a
//! key goes directly to the core that owns the key there. The transport notifies the core when a
//! link opens or closes; messages in flight when it closes may be lost.

use core::net::IpAddr;

use crate::identity::{Boot, NodeKey};
use ringlane_types::hash::core_of;

/// Maximum length of a frame's body. A longer one is refused before it arrives.
pub const BODY_BYTES_MAX: usize = (1 << 30) + (1 << 20);
/// A longer message, including its length field, is sent in pieces.
pub const LONG_BYTES: usize = 16 << 10;
/// The link version of a cache and of a store in 0.3.0: that of the handshake, of frames and of all messages in them.
pub const VERSION: u16 = 18;
/// The link version with which a strict cluster runs several groups instead of coordinators.
pub const GROUPS_VERSION: u16 = 19;
/// The link version that adds the commands and types of Redis' modules, and a store's renames. It has no groups.
pub const MODULES_VERSION: u16 = 20;
/// The highest link version: that with both groups and modules.
pub const VERSION_MAX: u16 = 21;
/// The lowest link version that this release speaks.
pub const VERSION_MIN: u16 = 17;

/// Whether a cluster of this link version runs several groups.
pub const fn has_groups(version: u16) -> bool {
    matches!(version, GROUPS_VERSION | VERSION_MAX)
}

/// The highest link version of two nodes, given the highest of each.
pub fn common_version(one: u16, other: u16) -> u16 {
    match one.min(other) {
        GROUPS_VERSION if one.max(other) == MODULES_VERSION => VERSION,
        lower => lower,
    }
}

/// Whether a node with this `highest` link version can be in a cluster of the `agreed` one.
pub fn speaks(highest: u16, agreed: u16) -> bool {
    common_version(highest, agreed) == agreed
}

/// The core number that denotes a node's control executor.
pub const NODE_CORE: u16 = u16::MAX;

/// One core of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Peer {
    /// The node.
    pub node: NodeKey,
    /// The core on that node, or [`NODE_CORE`].
    pub core: u16,
}

/// What a core must know about another node to find the core that owns a key there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerFacts {
    /// The node's incarnation.
    pub boot: Boot,
    /// The node's core count.
    pub core_count: u16,
    /// The seed of the node's public key hashes.
    pub hash_seed: u64,
}

impl PeerFacts {
    /// The core that owns `key` there.
    #[inline]
    pub fn core_of(&self, key: &[u8]) -> u16 {
        let core = core_of(key, self.hash_seed, u32::from(self.core_count)) as u16;
        debug_assert!(core < self.core_count, "a core that exists");
        core
    }
}

/// Where a node accepts clients. Nodes exchange their endpoints, so that each node can describe the
/// whole cluster to a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientEndpoint {
    /// The IP address; `None` if the node listens on all addresses, or not on TCP.
    pub ip: Option<IpAddr>,
    /// The port that reaches any core; 0 when it is not reached over TCP.
    pub port: u16,
    /// The port that reaches core 0; core i has this plus i.
    pub shard_ports: Option<u16>,
    /// The port that serves Redis Cluster mode.
    pub redis_cluster_port: Option<u16>,
}

/// The send buffer for a peer, or the reason why none is available.
#[derive(Debug)]
pub enum PeerBuffer<'r> {
    /// The buffer to append to.
    Open(&'r mut Vec<u8>),
    /// No buffer yet: too much is queued for that peer. The caller is notified when space is
    /// available.
    Full,
    /// There is no link to the peer.
    Unlinked,
}

impl<'r> PeerBuffer<'r> {
    /// Returns the buffer, if available.
    pub fn open(self) -> Option<&'r mut Vec<u8>> {
        match self {
            PeerBuffer::Open(out) => Some(out),
            PeerBuffer::Full | PeerBuffer::Unlinked => None,
        }
    }
}

/// A link was opened or closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// From now on messages can be sent to `peer`.
    Up {
        /// The remote core.
        peer: Peer,
        /// What is known about that node.
        facts: PeerFacts,
    },
    /// The link is gone, with everything in flight.
    Down {
        /// The remote core.
        peer: Peer,
        /// The peer's incarnation.
        boot: Boot,
    },
}
