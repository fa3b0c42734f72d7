//! The settings of a node's membership logic and of its cores' coordinators.

use core::net::SocketAddr;
use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use crate::breaker::BreakerSettings;
use crate::fingerprint::ClusterFingerprint;
use crate::identity::Role;
use crate::keys::Keyring;
use crate::link::{LONG_BYTES, VERSION};
use crate::quorum::Replication;
use crate::record::RetentionTimes;
use crate::version::CLOCKS_DIFFER_MAX;
use ringlane_ring::RingHash;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::{Databases, Key};

/// The default of `--forget-after`.
pub const FORGET_AFTER: Duration = Duration::from_secs(600);

/// Longest lease that is granted.
pub const LEASE_MAX: Duration = Duration::from_secs(1);

/// Settings of failure detection.
#[derive(Clone, Debug)]
pub struct MembershipSettings {
    /// Settings that all members must have in common.
    pub terms: ClusterFingerprint,
    /// The cluster's key; `None` accepts every node.
    pub key: Option<Keyring>,
    /// How often a member is probed.
    pub probe_period: Duration,
    /// A member is dead after this many periods without a sign of life, at least 2: one to suspect
    /// it, the others to refute.
    pub missed_max: u32,
    /// A dead member is forgotten after this.
    pub forget_after: Duration,
    /// With a static list: the ids that may join. `None` admits any.
    pub listed: Option<Arc<[Box<str>]>>,
    /// Gossip addresses of some members.
    pub join: Vec<SocketAddr>,
    /// Maximum clock skew: a boot or flush further in the future is refused. With a key, a datagram
    /// whose clock is further off is refused as a replay.
    pub clocks_differ_max: Duration,
    /// The highest link version that this node speaks.
    pub link_version: u16,
    /// This node's role.
    pub role: Role,
    /// The health checks over the links; `None` leaves failure detection to gossip.
    pub health_checks: Option<HealthCheckSettings>,
}

impl MembershipSettings {
    /// The defaults for a cluster with these settings.
    pub fn new(terms: ClusterFingerprint) -> Self {
        Self {
            terms,
            key: None,
            probe_period: Duration::from_secs(1),
            missed_max: 3,
            forget_after: FORGET_AFTER,
            listed: None,
            join: Vec::new(),
            clocks_differ_max: CLOCKS_DIFFER_MAX,
            link_version: VERSION,
            role: Role::Data,
            health_checks: None,
        }
    }
}

/// How often a node checks the others, and when it excludes one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HealthCheckSettings {
    /// The interval between two checks of a node.
    pub interval: Duration,
    /// A check fails without a reply within this time.
    pub timeout: Duration,
    /// This many failures in a row exclude the node.
    pub failures_max: u32,
}

impl Default for HealthCheckSettings {
    fn default() -> Self {
        Self { interval: Duration::from_secs(5), timeout: Duration::from_secs(2), failures_max: 3 }
    }
}

/// Settings of one core's coordinator.
#[derive(Clone, Debug)]
pub struct CoordinatorSettings {
    /// Copies and quorums.
    pub replication: Replication,
    /// How long hints, tombstones and messages of a write may still exist.
    pub retention: RetentionTimes,
    /// Maximum number of operations in progress. A further request fails as if no replica were
    /// reachable.
    pub operations_max: usize,
    /// A long request is refused once the requests in progress hold this many bytes. At most this
    /// much plus one value is held.
    pub operation_bytes_max: usize,
    /// Values longer than this are sent in pieces, and wait for link capacity on the core that
    /// reads them.
    pub long_bytes: usize,
    /// Maximum bytes of a transaction's requests, and of its replies.
    pub transaction_bytes_max: usize,
    /// The maximum length of all replies of a transaction.
    pub reply_bytes_max: usize,
    /// Maximum bytes of a transaction's write to the replicas, which must fit into one message.
    pub effect_bytes_max: usize,
    /// The work of a transaction per turn, in keys visited; a request counts as four. At least 1.
    pub slice_work: usize,
    /// Bounds of the hints.
    pub hints: HintSettings,
    /// When a key counts as hot. A strict cluster leases hot keys instead of caching copies.
    pub hot_keys: HotKeySettings,
    /// Leases of hot keys.
    pub leases: LeaseSettings,
    /// Whether all reads that name no consistency accept a stale value.
    pub stale_reads: bool,
    /// Settings of the circuit breakers, which stop requests to a failing peer.
    pub breaker: BreakerSettings,
    /// A node that has been dead for this long will not return with its data.
    pub forget_after: Duration,
    /// Bytes per second of range transfers to each core; at least 1.
    pub fill_bytes_per_second: u64,
    /// How long a core pauses between two anti-entropy rounds.
    pub compare_every: Duration,
    /// This core's number.
    pub core: u16,
    /// Keys of this node's key hashes, equal on all its cores.
    pub hash_secret: Arc<HashSecret>,
    /// How keys are placed on the ring.
    pub ring_hash: RingHash,
    /// Databases that are kept whole on one preference list.
    pub pinned: Databases,
    /// `Some` on a router: its zone, or empty for none.
    pub router_zone: Option<Box<str>>,
    /// Whether the node can run the replicated log, at once or after a migration.
    pub may_have_groups: bool,
    /// Whether a reply promises that its write is on a disk.
    pub syncs_every_write: bool,
}

impl CoordinatorSettings {
    /// Returns the default settings for the given replication and hash secret.
    pub fn new(replication: Replication, hash_secret: impl Borrow<HashSecret>) -> Self {
        Self {
            replication,
            retention: RetentionTimes::default(),
            operations_max: 1 << 16,
            operation_bytes_max: 64 << 20,
            long_bytes: LONG_BYTES,
            transaction_bytes_max: 1 << 20,
            reply_bytes_max: 1 << 20,
            effect_bytes_max: 4 << 20,
            slice_work: 1024,
            hints: HintSettings::default(),
            hot_keys: HotKeySettings::default(),
            leases: LeaseSettings::default(),
            stale_reads: false,
            breaker: BreakerSettings::default(),
            forget_after: Duration::from_secs(600),
            fill_bytes_per_second: 64 << 20,
            compare_every: Duration::from_secs(10),
            core: 0,
            hash_secret: Arc::new(HashSecret::clone(hash_secret.borrow())),
            ring_hash: RingHash::default(),
            pinned: Databases::NONE,
            router_zone: None,
            may_have_groups: false,
            syncs_every_write: false,
        }
    }

    /// The hash of `key` as used by this node's shards.
    #[inline]
    pub fn hash(&self, key: Key<'_>) -> KeyHash {
        KeyHash::of_key(key, &self.hash_secret)
    }
}

/// Settings of read leases.
#[derive(Clone, Copy, Debug)]
pub struct LeaseSettings {
    /// The duration of a lease, and so how long a stopped holder delays writes. Zero disables
    /// leases.
    pub duration: Duration,
    /// Reads of a hot key within half of `duration` that make it worth a lease.
    pub reads_min: u32,
}

impl Default for LeaseSettings {
    /// The default lease is short enough that a dead holder's has expired by a write's first check.
    fn default() -> Self {
        Self { duration: Duration::from_millis(40), reads_min: 4 }
    }
}

/// Bounds of the hints of one core.
#[derive(Clone, Copy, Debug)]
pub struct HintSettings {
    /// Maximum bytes of all hints together.
    pub bytes_max: usize,
    /// A hint older than this is dropped.
    pub age_max: Duration,
    /// Window size: maximum hints in flight to one replica.
    pub window: usize,
}

impl Default for HintSettings {
    fn default() -> Self {
        Self { bytes_max: 64 << 20, age_max: Duration::from_secs(600), window: 64 }
    }
}

/// Settings of hot key detection and caching.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HotKeySettings {
    /// Length of the window.
    pub window: Duration,
    /// Requests within the window that make a key hot.
    pub threshold: u32,
    /// Maximum bytes of copies; a further one is not stored.
    pub cache_bytes_max: usize,
    /// Longest use of a copy; zero disables caching.
    pub cache_age_max: Duration,
}

impl Default for HotKeySettings {
    fn default() -> Self {
        Self {
            window: Duration::from_secs(60),
            threshold: 1000,
            cache_bytes_max: 1 << 20,
            cache_age_max: Duration::from_secs(1),
        }
    }
}
