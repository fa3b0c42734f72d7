//! Notifies the other nodes when a replica is about to run out of memory.
//!
//! A follower that cannot store an entry has to copy all keys. If no write quorum were left then, the
//! group could not even commit a deletion. So the leader of a single group refuses the writes that add data before that.
//! With several groups, the coordinators do so, and a report keeps the leaders from giving the node further groups.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::group::{Group, GroupContext};
use super::transport::post::{Post, Topic};
use crate::protocol::Replica;
use crate::shared::Order;
use ringlane_cluster_types::term::NodeId;

/// How long a node counts as full after it has refused a learner. It spans several attempts.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(60);

/// The reports that a node has received and sent.
#[derive(Debug, Default)]
pub(crate) struct FullMembers {
    full: BTreeSet<NodeId>,
    /// The nodes that were last notified that this one is full.
    notified: BTreeSet<NodeId>,
    /// With several groups, the uptime until which this node counts as full.
    full_until: Duration,
    has_warned: bool,
}

impl FullMembers {
    /// Forgets what has passed over a link that is new or lost.
    pub(crate) fn on_link(&mut self, node: NodeId) {
        self.full.remove(&node);
        self.notified.remove(&node);
    }

    pub(crate) fn on_message(&mut self, from: NodeId, body: &[u8]) {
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
    pub(crate) fn review(&mut self, group: &Group, cx: &mut GroupContext<'_, '_>) {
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

    /// The other nodes that are full.
    pub(crate) fn nodes(&self) -> &BTreeSet<NodeId> {
        &self.full
    }

    /// Records that this node has had no memory for a learner.
    pub(crate) fn on_refusal(&mut self, uptime: Duration) {
        self.full_until = uptime + REFUSAL_LIFETIME;
    }

    /// With several groups, reports to all nodes whether that was recent.
    pub(crate) fn report_refusals(&mut self, uptime: Duration, post: &mut Post) {
        self.send(uptime < self.full_until, &post.nodes(), post);
    }

    /// Logs once why a node that leaves cannot pass its groups on.
    pub(crate) fn explain_departure(&mut self) {
        if !self.full.is_empty() && !std::mem::replace(&mut self.has_warned, true) {
            log::warn!(kind = "stop";
                "leaving: other nodes have no memory for this node's keys: delete keys, raise their \
                 --memory, or add a node");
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
