//! In a cluster with a leader, notifies the other members when a replica is about to run out of memory.
//!
//! A follower that cannot store an entry has to copy all keys. If no write quorum were left then, the
//! group could not even commit a deletion. So the leader refuses the writes that add data before that.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;

use super::group::{Group, GroupContext};
use super::post::{Post, Topic};
use crate::shared_replication::Order;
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
    fn send(&mut self, is_full: bool, nodes: &[NodeId], post: &mut Post) {
        for &node in nodes {
            if self.notified.contains(&node) != is_full
                && post.offer(node, Topic::Full, &[is_full.into()])
            {
                _ = if is_full { self.notified.insert(node) } else { self.notified.remove(&node) };
            }
        }
    }

    /// Reports whether this node is full, and has the cores refuse to grow while followers of the only `group` are.
    pub(super) fn review(&mut self, group: &Group, cx: &mut GroupContext<'_, '_>) {
        let Some((replica, quorums)) = group.replica().zip(group.quorums()) else { return };
        self.send(
            cx.cores.shared.overdrawn_cores.load(SeqCst) > 0,
            group.succession.members(),
            cx.post,
        );
        let limits = self.limits(replica, quorums.replication.write_quorum());
        if cx.cores.shared.are_followers_full.load(SeqCst) != limits {
            cx.cores.shared.are_followers_full.store(limits, SeqCst);
            cx.cores.order_all(&Order::ReviewMemory);
            if limits {
                log::warn!(kind = "not-stored";
                    "followers are out of memory, so writes that add data are refused: check that \
                     their --memory is that of this node");
            }
        }
    }

    /// Whether the `leader` depends on a full follower for its write quorum.
    fn limits(&self, leader: &Replica, write_quorum: u8) -> bool {
        let count = |is_full| {
            leader.acknowledged().filter(|it| self.full.contains(&it.node) == is_full).count()
        };
        !self.full.is_empty() && count(true) > 0 && count(false) < write_quorum.into()
    }
}
