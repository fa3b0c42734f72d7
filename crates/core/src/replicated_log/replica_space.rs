//! With several groups, keeps one large write within the memory of its followers.
//!
//! A follower holds other keys than its leader, so it can be nearly full while the leader is empty. It would have to drop
//! the group's keys for an entry that does not fit. So each node reports how much it can still store, and the cores of a
//! leader grow by no more than the least of these reports at once. The coordinators refuse small writes for full replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::post::{Post, Topic};
use ringlane_replication::NodeId;
use ringlane_types::time::Instant;

/// The space of a node that can evict, or has not reported.
pub(crate) const UNLIMITED: u64 = u64::MAX;
/// A write is *large* beyond the node's memory divided by this. A core can always grow by as much, so that a full node
/// does not stop the groups that it has no part in.
const LARGE_DIVISOR: u64 = 16;
/// How long the reports may lag behind a large write.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// The reports that a node has received and sent.
#[derive(Debug)]
pub(super) struct SpaceReports {
    received: BTreeMap<NodeId, u64>,
    own: u64,
    /// The nodes that have yet to get `own`.
    unsent: BTreeSet<NodeId>,
}

impl Default for SpaceReports {
    fn default() -> Self {
        Self { received: BTreeMap::new(), own: UNLIMITED, unsent: BTreeSet::new() }
    }
}

impl SpaceReports {
    /// Forgets what has passed over a link that is new or lost.
    pub(super) fn on_link(&mut self, node: NodeId, is_up: bool) {
        self.received.remove(&node);
        if is_up && self.own != UNLIMITED {
            self.unsent.insert(node);
        } else {
            self.unsent.remove(&node);
        }
    }

    pub(super) fn on_message(&mut self, from: NodeId, body: &[u8]) {
        if let Some(bytes) = body.first_chunk() {
            self.received.insert(from, u64::from_le_bytes(*bytes));
        }
    }

    /// Reports this node's `space` to the nodes that do not know it.
    pub(super) fn report(&mut self, space: u64, post: &mut Post) {
        if space != self.own {
            self.own = space;
            self.unsent.extend(post.outboxes.keys());
        }
        self.unsent.retain(|node| !post.offer(*node, Topic::Space, &space.to_le_bytes()));
    }

    /// The least space of any other node.
    pub(super) fn least(&self) -> u64 {
        self.received.values().copied().min().unwrap_or(UNLIMITED)
    }
}

/// Decides when a core may grow again by the reported space.
#[derive(Debug, Default)]
pub(super) struct GrowthLimit {
    space: u64,
    /// Until then, the reports may lack a large write, and further writes share the limit with it.
    shared_until: Instant,
}

impl GrowthLimit {
    /// Records that the core has logged these `bytes` in a turn.
    pub(super) fn on_logged(&mut self, bytes: usize, memory_bytes: u64, now: Instant) {
        if bytes as u64 > memory_bytes / LARGE_DIVISOR {
            self.shared_until = now.after(REPORT_DELAY);
        }
    }

    /// The bytes by which the core may grow from now on, unless its last limit stays.
    pub(super) fn renew(&mut self, space: u64, memory_bytes: u64, now: Instant) -> Option<u64> {
        let has_more_space = space > self.space;
        self.space = space;
        (has_more_space || now >= self.shared_until)
            .then(|| space.max(memory_bytes / LARGE_DIVISOR))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_share_a_limit_until_the_reports_can_include_a_large_one_or_memory_is_freed() {
        let start = Instant::from_millis(1_000_000);
        let mut limit = GrowthLimit::default();
        assert_eq!(limit.renew(500, 1600, start), Some(500));
        limit.on_logged(100, 1600, start);
        assert_eq!(limit.renew(500, 1600, start), Some(500));
        limit.on_logged(400, 1600, start);
        assert_eq!(limit.renew(500, 1600, start), None);
        assert_eq!(limit.renew(50, 1600, start), None);
        assert_eq!(limit.renew(300, 1600, start), Some(300));
        assert_eq!(limit.renew(0, 1600, start.after(REPORT_DELAY)), Some(100));
    }
}
