//! The sessions that a replica serves, and the decision when a subscriber may begin a copy.
//!
//! A replica gives up its data for a copy, and that data may be one of only W copies of a committed
//! entry. So no copy begins before W members have entered the term, unless they can only with it.
//! Those copies go one at a time, to the member with the least advanced log first: the others have
//! every committed entry that it has. With W = 1, members always copy one at a time, so that old keys
//! outlast the leader.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::backlog::{Backlog, Demand};
use crate::protocol::effects::Effects;
use crate::protocol::feed::{Feed, Subscription};
use crate::protocol::leader::Leader;
use crate::protocol::message::{Body, CopyScope, Message};
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::NodeId;

/// The feeds of one replica, with at most one for each subscriber.
#[derive(Debug, Default)]
pub(super) struct Source {
    feeds: BTreeMap<NodeId, Feed>,
    /// The subscribers whose store has been full in this term. No copy waits for theirs.
    failed: BTreeSet<NodeId>,
}

impl Source {
    /// Handles a subscription. Unless the source `may_copy`, one that needs a copy is sent back.
    pub(super) fn add(
        &mut self,
        asked: Subscription<'_>,
        may_copy: bool,
        backlog: &Backlog,
        effects: &mut impl Effects,
    ) {
        let Subscription { subscriber, term, session, .. } = asked;
        if self.feeds.get(&subscriber).is_some_and(|feed| feed.session() >= session) {
            return;
        }
        self.remove(subscriber);
        let mut rewind =
            |to| effects.send(subscriber, &Message { term, body: Body::Rewind { session, to } });
        match Feed::new(asked, backlog) {
            Ok(mut feed) if feed.needs(backlog) == CopyScope::Nothing => {
                feed.start(backlog, effects);
                self.feeds.insert(subscriber, feed);
            }
            Ok(feed) if may_copy => _ = self.feeds.insert(subscriber, feed),
            Ok(_) => rewind(Position::default()),
            Err(shared) => rewind(shared),
        }
    }

    /// Checks the feeds of a log that has this `end`.
    pub(super) fn check_invariants(&self, end: Position) {
        for demand in self.feeds.values().filter_map(Feed::demand) {
            assert!(demand.sent <= end.index, "OneSource: a session sends only what the log has");
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.feeds.is_empty()
    }

    pub(super) fn has_subscriber(&self, node: NodeId) -> bool {
        self.feeds.contains_key(&node)
    }

    pub(super) fn has_sent(&self, subscriber: NodeId, index: u64) -> bool {
        self.feeds.get(&subscriber).is_some_and(|feed| feed.has_sent(index))
    }

    pub(super) fn is_copying(&self, subscriber: NodeId, session: u64) -> bool {
        self.feeds.get(&subscriber).is_some_and(|it| it.session() == session && it.is_copying())
    }

    /// What the sessions that have begun still need of the backlog.
    pub(super) fn demand(&self) -> Demand {
        self.feeds.values().filter_map(Feed::demand).fold(Demand::NONE, |all, one| Demand {
            sent: all.sent.min(one.sent),
            awaited_bytes: all.awaited_bytes.max(one.awaited_bytes),
        })
    }

    /// The index up to which the backlog of the `leader` may drop entries, if it waits for no slow follower.
    ///
    /// With W = 1, that is not the commit, but what the fastest follower has stored. Otherwise all followers
    /// could fall behind, and give up their data for a copy at once.
    pub(super) fn released(&self, leader: &Leader) -> u64 {
        if leader.term().members.write_quorum() > 1 {
            return leader.committed();
        }
        let following = leader.acknowledged().filter(|it| self.has_sent(it.node, 0));
        following.map(|it| it.stored).max().unwrap_or(leader.committed())
    }

    /// The index after which the slowest follower of the `leader` needs the entries in order to keep its keys.
    pub(super) fn slowest(&self, leader: &Leader) -> Option<u64> {
        leader.followers().filter_map(|node| self.feeds.get(&node)?.followed()).min()
    }

    /// The index up to which the backlog of the `leader` may drop entries without costing a follower its keys.
    pub(super) fn dispensable(&self, leader: &Leader) -> u64 {
        self.released(leader).min(self.slowest(leader).unwrap_or(u64::MAX))
    }

    /// Whether the subscriber's store has failed in this term, and it is not following again yet.
    pub(super) fn has_failed(&self, subscriber: NodeId) -> bool {
        self.failed.contains(&subscriber) && !self.has_sent(subscriber, 0)
    }

    pub(super) fn remove(&mut self, subscriber: NodeId) {
        self.feeds.remove(&subscriber);
    }

    /// Ends the session of a subscriber whose store is full.
    pub(super) fn on_failed(&mut self, subscriber: NodeId, session: u64) {
        if self.feeds.get(&subscriber).is_some_and(|feed| feed.session() == session) {
            self.remove(subscriber);
            self.failed.insert(subscriber);
        }
    }

    /// Begins the copies that endanger no committed entry, or that the term cannot do without.
    pub(super) fn start_copies(
        &mut self,
        leader: &Leader,
        backlog: &Backlog,
        effects: &mut impl Effects,
    ) {
        let is_committed = leader.committed() > 0;
        if !is_committed && !self.is_copy_needed(leader, effects) {
            return;
        }
        let takes_turns = leader.term().members.write_quorum() == 1;
        let mut is_taken = takes_turns
            && leader
                .acknowledged()
                .any(|it| self.feeds.get(&it.node).is_some_and(|feed| feed.lacks_data(it.stored)));
        let waiting = self.feeds.iter_mut().filter(|(_, feed)| feed.is_waiting());
        if is_committed {
            for (_, feed) in waiting {
                if feed.held().is_none() || !std::mem::replace(&mut is_taken, takes_turns) {
                    feed.start(backlog, effects);
                }
            }
        } else if let Some((_, feed)) = waiting
            .filter(|(node, _)| leader.term().learner != Some(**node))
            .min_by_key(|(node, feed)| (self.failed.contains(node), feed.held()))
        {
            feed.start(backlog, effects);
        }
    }

    /// Whether the next copy is due in a term that has yet to commit its first entry.
    fn is_copy_needed(&self, leader: &Leader, effects: &impl Effects) -> bool {
        let mut entering = 1;
        let mut waiting = 0;
        for node in leader.followers() {
            match self.feeds.get(&node) {
                Some(feed) if feed.is_waiting() => waiting += 1,
                _ if leader.has_entered(node) => entering += 1,
                Some(feed) if feed.is_copy() => return false,
                Some(_) => entering += 1,
                // Its subscription is on its way.
                None if effects.is_linked(node) && !self.failed.contains(&node) => return false,
                None => {}
            }
        }
        let quorum = leader.term().members.write_quorum();
        // Until the adopted log is durable here, a crash would take this copy too.
        leader.has_entered(leader.term().leader)
            && entering < quorum
            && entering + waiting >= quorum
    }

    /// Continues the feeds. Removes and returns the first subscriber that has fallen behind.
    pub(super) fn pump(&mut self, backlog: &Backlog, effects: &mut impl Effects) -> Option<NodeId> {
        let mut feeds = self.feeds.iter_mut();
        let behind =
            feeds.find_map(|(node, feed)| feed.pump(backlog, effects).err().map(|_| *node));
        behind.inspect(|node| self.remove(*node))
    }
}
