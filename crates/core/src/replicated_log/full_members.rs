//! Notifies the other members when a replica is about to run out of memory.
//!
//! A follower that cannot store an entry has to copy all keys. If no write quorum were left then, the
//! group could not even commit a deletion. So the leader refuses the writes that add data before that.

use std::collections::BTreeSet;

use super::post::{Post, Topic};
use ringlane_replication::{NodeId, Replica};

/// The reports that a node has received and sent.
#[derive(Debug, Default)]
pub(super) struct FullMembers {
    full: BTreeSet<NodeId>,
    /// The nodes that were last notified that this one is full.
    notified: BTreeSet<NodeId>,
}

impl FullMembers {
    /// Forgets what has passed over a link that is new or lost.
    pub(super) fn on_link(&mut self, node: NodeId) {
        self.full.remove(&node);
        self.notified.remove(&node);
    }

    pub(super) fn on_message(&mut self, from: NodeId, body: &[u8]) {
        _ = if body == [1] { self.full.insert(from) } else { self.full.remove(&from) };
    }

    /// Reports to these `nodes` whether this one `is_full`, unless they know.
    pub(super) fn send(&mut self, is_full: bool, nodes: &[NodeId], post: &mut Post) {
        for &node in nodes {
            if self.notified.contains(&node) != is_full
                && post.offer(node, Topic::Full, &[is_full.into()])
            {
                _ = if is_full { self.notified.insert(node) } else { self.notified.remove(&node) };
            }
        }
    }

    /// Like [`Self::send`], to all nodes.
    pub(super) fn send_to_all(&mut self, is_full: bool, post: &mut Post) {
        if is_full || !self.notified.is_empty() {
            self.send(is_full, &post.nodes(), post);
        }
    }

    /// Whether any other node is full.
    pub(super) fn has_any(&self) -> bool {
        !self.full.is_empty()
    }

    /// Whether the `leader` depends on a full follower for its write quorum.
    pub(super) fn limits(&self, leader: &Replica, write_quorum: u8) -> bool {
        let count = |is_full| {
            leader.acknowledged().filter(|it| self.full.contains(&it.node) == is_full).count()
        };
        !self.full.is_empty() && count(true) > 0 && count(false) < write_quorum.into()
    }
}
