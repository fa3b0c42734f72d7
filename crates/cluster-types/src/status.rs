//! What a node reports about the members of its cluster and about hot keys.

use core::net::SocketAddr;
use std::sync::Arc;

use crate::identity::{Boot, NodeKey, Role};
use crate::node_condition::NodeCondition;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

/// Maximum bytes of a key that are listed. Redis clients may use 64 KiB keys, and statistics with
/// many such keys would stall a core.
pub const LISTED_KEY_BYTES_MAX: usize = 250;

/// The status of a member, for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The node id.
    pub id: Arc<str>,
    /// The id's 64-bit key.
    pub key: NodeKey,
    /// The node's incarnation.
    pub boot: Boot,
    /// The node's link address.
    pub link: SocketAddr,
    /// Its liveness as seen from here.
    pub health: Health,
    /// Whether it fails this node's health checks.
    pub is_excluded: bool,
    /// Its role.
    pub role: Role,
    /// How far its system clock is ahead of the cluster time; `None` until it has reported that.
    pub clock_skew_millis: Option<i64>,
    /// The highest link version that it speaks; `None` if it is dead.
    pub link_version: Option<u16>,
    /// Its weight, if it is in the roster.
    pub weight: Option<u32>,
    /// The epoch of its roster, as last reported; 0 if it never was.
    pub epoch: u64,
    /// The epoch up to which it has all its data.
    pub settled: u64,
    /// When the node's last status arrived (one per second); `None` if never, and for this node.
    pub heard: Option<Instant>,
    /// Its problems and the progress of its copy, as last reported.
    pub condition: NodeCondition,
}

/// A member's liveness as seen from here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// Replies to probes.
    Alive,
    /// Missed a probe and may still refute.
    Suspect,
    /// Declared dead, or gone.
    Dead,
}

/// Whether this node is leaving its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Departure {
    /// The node is not leaving.
    #[default]
    None,
    /// Other nodes are copying this node's items.
    Copying,
    /// Other nodes have copied everything they need.
    Complete,
}

/// Keys with their requests per minute.
pub type KeyRates = Vec<(KeyBuf, u32)>;

/// A key that is or recently was hot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotKey {
    /// The key, or its first [`LISTED_KEY_BYTES_MAX`] bytes.
    pub key: KeyBuf,
    /// Requests in this window or the previous one, whichever is more.
    pub requests: u32,
    /// Requests served from a copy since the key became hot.
    pub copied: u64,
}

/// Truncates a key for listing.
pub fn listed(key: Key<'_>) -> Key<'_> {
    Key { bytes: &key.bytes[..key.len().min(LISTED_KEY_BYTES_MAX)], ..key }
}
