//! Checks that the replicas of a cluster without strict quorums agree on the writes before a backup.
//!
//! The file has each key from one replica, whereas a client's read asks all of them before it misses. So each
//! node adds the [weighted](ListedKeys::weigh) digests of its records to a fixed number of sums, which cancel
//! out over all nodes if the replicas agree. The snapshots do not begin at one instant, so a write in flight
//! also leaves a remainder. But it has arrived by the next attempt, and a missed write has not.
//!
//! Rejected alternative: merging the replicas. That takes memory for each key, and tombstones, without which
//! a missed deletion looks like a missed write.

use std::time::Duration;

use crate::server::node::Node;
use ringlane_cluster_types::version::Version;
use ringlane_coordinator::ListedKeys;
use ringlane_core::node::shared_backups::Period;
use ringlane_snapshot::SavedRecord;
use ringlane_types::key::is_intent;

/// Far more than the writes in flight, so that few of those meet the same sum in two attempts.
pub(super) const SUMS: usize = 1 << 16;
/// A key that expires this soon after the snapshots may be gone on a node whose clock is ahead.
const EXPIRY_MARGIN: Duration = Duration::from_secs(1);

/// The sums of one node, or of several.
pub(super) struct Balance(Vec<u32>);

/// Whether the node's cluster compares its replicas.
pub(super) fn is_needed(node: &Node) -> bool {
    let replication = node.config.cluster.as_ref().map(|it| it.replication);
    replication.is_some_and(|it| !it.is_strict() && it.replicas() > 1)
}

impl Balance {
    pub(super) fn new() -> Self {
        Self(vec![0; SUMS])
    }

    /// Adds a record, unless it was written or may have expired during the `period`.
    pub(super) fn add(&mut self, record: &SavedRecord<'_>, keys: &ListedKeys, period: Period) {
        if let Some(item) = record.item.filter(|it| it.is_first && !is_intent(record.key.bytes))
            && Version(item.version).instant() <= period.begun
            && !item.deadline.is_past(period.until.after(EXPIRY_MARGIN))
        {
            let (digest, weight) = keys.weigh(record.key, Version(item.version));
            let sum = &mut self.0[digest as usize % SUMS];
            *sum = sum.wrapping_add(((digest >> 32) as u32).wrapping_mul(weight.cast_unsigned()));
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        self.0.iter().flat_map(|sum| sum.to_le_bytes()).collect()
    }

    /// Adds the [encoded](Self::encode) sums of a node.
    pub(super) fn merge(&mut self, encoded: &[u8]) {
        for (sum, other) in self.0.iter_mut().zip(encoded.as_chunks().0) {
            *sum = sum.wrapping_add(u32::from_le_bytes(*other));
        }
    }

    pub(super) fn has_remainder(&self, index: usize) -> bool {
        self.0[index] != 0
    }
}
