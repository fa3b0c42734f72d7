//! Sends less often to the followers that no quorum waits for.
//!
//! Under load, a follower spends most of its CPU on waking up and on system calls. So the leader sends each
//! entry at once only to as many as a quorum needs, and to the others in batches. If one of the former
//! falls silent, the next batch puts another one ahead of it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::protocol::Acknowledged;
use ringlane_cluster_types::term::NodeId;
use ringlane_types::time::Instant;

/// The least time between two sends to a spare follower, and so the most that pacing delays a commit.
const INTERVAL: Duration = Duration::from_millis(4);
/// A batch of this size has nothing to gain from waiting.
pub(crate) const BATCH_BYTES: usize = 64 << 10;

/// When the leader may next send to each linked node.
#[derive(Default)]
pub(crate) struct Pacing(BTreeMap<NodeId, Times>);

#[derive(Clone, Copy, Default)]
struct Times {
    sent: Instant,
    /// When it last forwarded commands. Such a node is awake anyway.
    forwarded: Instant,
}

impl Pacing {
    pub(crate) fn record_sent(&mut self, node: NodeId, now: Instant) {
        self.0.entry(node).or_default().sent = now;
    }

    pub(crate) fn record_forwarding(&mut self, node: NodeId, now: Instant) {
        self.0.entry(node).or_default().forwarded = now;
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// Until when the output for `node` waits, if `needed` of the other `followers` come before it.
    pub(crate) fn delay(
        &self,
        node: NodeId,
        followers: impl Iterator<Item = Acknowledged> + Clone,
        needed: usize,
        now: Instant,
    ) -> Option<Instant> {
        let is_recent = |time: Instant| now.distance(time) < INTERVAL;
        let forwards = |node| self.0.get(&node).is_some_and(|it| is_recent(it.forwarded));
        let sent = self.0.get(&node).filter(|it| is_recent(it.sent) && !forwards(node))?.sent;
        let rank = |member: Acknowledged| {
            (forwards(member.node), member.stored, member.confirmed, member.node)
        };
        let own = rank(followers.clone().find(|it| it.node == node)?);
        (followers.filter(|it| rank(*it) > own).count() >= needed).then(|| sent.after(INTERVAL))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_follower_that_no_quorum_needs_waits_and_only_for_one_interval() {
        let (mut pacing, now) = (Pacing::default(), Instant::from_millis(1000));
        let followers = [(1, 9), (2, 7)].map(|(node, stored)| Acknowledged {
            node: NodeId(node),
            stored,
            confirmed: 0,
        });
        let delays = |pacing: &Pacing, needed, now| {
            followers.map(|it| pacing.delay(it.node, followers.into_iter(), needed, now))
        };
        followers.iter().for_each(|it| pacing.record_sent(it.node, now));
        let next = now.after(INTERVAL);
        assert_eq!(delays(&pacing, 1, now), [None, Some(next)]);
        assert_eq!([delays(&pacing, 2, now), delays(&pacing, 1, next)], [[None; 2]; 2]);
        pacing.record_forwarding(NodeId(2), now);
        assert_eq!(delays(&pacing, 1, now), [Some(next), None]);
    }
}
