//! Divides a node's backlog among its groups: one half by their keys, and the other by their recent writes.
//!
//! One hash tag or pinned database can get most writes. With only its share of the ring, a follower
//! that is briefly absent would have to copy that group.

use super::Group;
use crate::protocol::Replica;
use ringlane_ring::RING_LENGTH;

/// A group's part in the latest writes of its node.
#[derive(Default)]
pub(super) struct RecentWrites {
    /// Those of all groups add up to at most the node's backlog.
    bytes: f64,
    /// [`Replica::appended_bytes`] as of the last division.
    counted: u64,
}

impl Group {
    /// The group's part of the keys of an average member.
    pub(super) fn share_of_keys(&self) -> f64 {
        let nodes = self.succession.roster().map_or(0, |roster| roster.members().len());
        let spread =
            self.succession.replication().map_or(1.0, |it| nodes as f64 / f64::from(it.replicas()));
        (self.arcs().len() as f64 / RING_LENGTH as f64 * spread.max(1.0)).min(1.0)
    }
}

/// Gives each of the `groups` its part of `bytes_max`.
pub(crate) fn divide_backlog(groups: &mut [Group], bytes_max: u64) {
    for Group { replica, recent_writes, .. } in groups.iter_mut() {
        let appended = replica.as_ref().map_or(0, Replica::appended_bytes);
        let counted = std::mem::replace(&mut recent_writes.counted, appended);
        recent_writes.bytes += appended.saturating_sub(counted) as f64;
    }
    let total: f64 = groups.iter().map(|group| group.recent_writes.bytes).sum();
    if total == 0.0 {
        return;
    }
    for group in groups {
        let share_of_writes = group.recent_writes.bytes / total;
        group.recent_writes.bytes = share_of_writes * total.min(bytes_max as f64);
        let bytes = share_of_writes.midpoint(group.share_of_keys()) * bytes_max as f64;
        let committed = group.inquiry.committed().index;
        group.replica.iter_mut().for_each(|replica| replica.limit_backlog(bytes as u64, committed));
    }
}
