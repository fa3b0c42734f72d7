//! Handles the loss of a majority or of a write quorum, as in a network partition.
//!
//! Tombstones are retained until the absent members have caught up. In a strict cluster
//! (W + R > N), a node that reaches fewer than half of the members also refuses writes.

use super::operation::Ending;
use ringlane_cluster::manager_notice::Attendance;
use ringlane_cluster_types::quorum::Replication;
use ringlane_types::time::Instant;

/// The restrictions on a node that cannot reach a majority or a write quorum.
#[derive(Debug, Default)]
pub(crate) struct Minority {
    /// The error for every write, set if the other members may continue without this node.
    pub write_refusal: Option<Ending>,
    /// Tombstones of this time are held until the absent members have caught up.
    pub since: Option<Instant>,
}

impl Minority {
    pub(crate) fn update(
        &mut self,
        shortfall: Option<Attendance>,
        replication: Replication,
        now: Instant,
    ) {
        // Exactly half of the members may write, since the other half cannot remove them.
        let outvoted = shortfall.filter(|attendance| {
            replication.is_strict() && 2 * attendance.alive < attendance.members
        });
        self.write_refusal = outvoted.map(|attendance| Ending::Short {
            needed: attendance.members.div_ceil(2).min(255) as u8,
            reached: attendance.alive.min(254) as u8,
        });
        self.since.get_or_insert(now);
    }
}
