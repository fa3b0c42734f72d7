//! Settings and counters of the per-core replication coordinator.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use super::operation::Kind;
use crate::breaker::BreakerSettings;
use crate::flow::LONG_BYTES;
use crate::hints::HintSettings;
use crate::hot_keys::HotKeySettings;
use crate::quorum::Replication;
use crate::record::RetentionTimes;
use ringlane_ring::RingHash;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::{Databases, Key};

/// The longest lease on a hot key of a group. With its margins, it fits into half of the leader's own lease.
const GROUP_LEASE_MAX: Duration = Duration::from_millis(14);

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
    /// The copies and quorums of the replicated log, if that copies the keys. `replication` then names one copy.
    pub log_replication: Option<Replication>,
    /// Whether the node can run that log, at once or after a migration.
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
            log_replication: None,
            may_have_groups: false,
            syncs_every_write: false,
        }
    }

    /// These settings for a cluster whose keys the replicated log copies.
    #[must_use]
    pub(super) fn with_groups(self) -> Self {
        let replication = Replication::new(1, 1, 1).expect("one copy is valid");
        let leases =
            LeaseSettings { duration: self.leases.duration.min(GROUP_LEASE_MAX), ..self.leases };
        Self { replication, log_replication: Some(self.replication), leases, ..self }
    }

    /// The copies and quorums that clients get, whatever copies the keys.
    #[inline]
    pub(super) fn quorums(&self) -> Replication {
        self.log_replication.unwrap_or(self.replication)
    }

    #[inline]
    pub(super) fn has_groups(&self) -> bool {
        self.log_replication.is_some()
    }

    /// The hash of `key` as used by this node's shards.
    #[inline]
    pub(super) fn hash(&self, key: Key<'_>) -> KeyHash {
        KeyHash::of_key(key, &self.hash_secret)
    }

    /// Whether requests of this kind are computed from the current record and must not be applied
    /// over another one.
    #[inline]
    pub(super) fn is_guarded(&self, kind: Kind) -> bool {
        kind == Kind::Change && self.replication.replicas() > 1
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

/// Outcomes of operations since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CoordinatorCounters {
    /// Requests forwarded to another node.
    pub forwarded: u64,
    /// Requests that were also sent to another node because a reply was late.
    pub hedged: u64,
    /// Leases of hot keys that this core has got, renewals included.
    pub leases: u64,
    /// Reads served from leases.
    pub leased_reads: u64,
    /// Times that a write revoked the leases of its key.
    pub leases_revoked: u64,
    /// Reads served without a quorum.
    pub stale_reads: u64,
    /// Requests of other nodes coordinated here.
    pub served: u64,
    /// Requests coordinated for this node's own clients.
    pub coordinated: u64,
    /// Writes that were replicated in a batch with other writes of their key.
    pub batched: u64,
    /// Replicas that were sent a newer record than they had returned.
    pub read_repairs: u64,
    /// Writes retried under a newer version.
    pub write_retries: u64,
    /// Requests that found too few replicas.
    pub quorum_failures: u64,
    /// Requests whose outcome is not known.
    pub uncertain: u64,
    /// Times that an operation had to wait for link capacity.
    pub congested: u64,
    /// Requests refused because the requests in progress held too much memory, or because their
    /// link had no capacity before their deadline.
    pub busy: u64,
    /// Malformed messages.
    pub malformed: u64,
    /// Versions of other nodes that were too far ahead of this node's clock.
    pub versions_refused: u64,
    /// Published messages sent to other nodes, counted once per node.
    pub messages_published: u64,
    /// Published messages that a node missed because its link queue was full.
    pub messages_dropped: u64,
    /// Records received because this node gained a range.
    pub filled_records: u64,
    /// Bytes of the records in `filled_records`.
    pub filled_bytes: u64,
    /// Records sent because another node gained a range.
    pub handed_records: u64,
    /// Bytes of the records in `handed_records`.
    pub handed_bytes: u64,
    /// Records sent because anti-entropy found them newer here.
    pub compared_records: u64,
    /// Transactions, and messages about their keys, that took several turns.
    pub sliced: u64,
    /// Transactions in doubt that recovery has committed.
    pub transactions_recovered: u64,
    /// Transactions in doubt whose records recovery has replaced.
    pub transactions_rolled_back: u64,
    /// Large collections that were received whole.
    pub collections_copied: u64,
    /// Bytes received in catch-ups: pieces of large collections, and missed deltas.
    pub caught_up_bytes: u64,
}
