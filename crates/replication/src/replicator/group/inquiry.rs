//! Decides whether a member can serve a strict read without the leader, by the [testimonies](Testimony) of a read quorum.

use std::collections::BTreeMap;

use super::recent_changes::RecentChanges;
use super::{Group, GroupContext};
use crate::protocol::{Replica, Testimony};
use crate::replicator::storage::applier::Condition;
use crate::replicator::transport::post::{Post, Topic};
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::NodeId;
use ringlane_coordinator::GroupQuorums;
use ringlane_ring::Point;
use ringlane_types::wire::{CodecError, Reader};

/// What a member knows of the other members' logs.
#[derive(Debug, Default)]
pub(super) struct Inquiry {
    /// The last position that is known to be committed.
    pub(super) committed: Position,
    /// The last round that this node has asked for.
    round: u64,
    /// Each member's last reply, with its round.
    replies: BTreeMap<NodeId, (u64, Testimony)>,
    recent: RecentChanges,
}

impl Inquiry {
    pub(super) fn committed(&self) -> Position {
        self.committed
    }

    /// That of a part of this group.
    pub(super) fn split(&self) -> Self {
        Self { committed: self.committed, ..Self::default() }
    }
}

impl Group {
    fn testimony(&self) -> Option<Testimony> {
        self.current_replica()?.testimony(self.succession.term()?)
    }

    /// Whether this `node` is to lead, and reaches enough members for reads but too few for writes.
    pub(crate) fn is_read_only(&self, node: NodeId) -> bool {
        let is_between = |quorums: GroupQuorums| {
            (quorums.replication.read_quorum()..quorums.replication.write_quorum())
                .contains(&quorums.reachable)
        };
        self.succession.is_leader(node)
            && self.quorums().is_some_and(is_between)
            && self.testimony().is_some()
            && self.replica().is_some_and(|it| it.has_position(self.inquiry.committed))
    }

    fn send_to_members(&self, topic: Topic, words: &[u64], post: &mut Post) {
        self.succession
            .members()
            .iter()
            .for_each(|node| post.offer_words(*node, topic, self.around.digest, words));
    }

    /// Reports the last commit to the members, if this node serves. Unless that `is_due`, it reports only a new one, and only
    /// if a read quorum is too small to find it.
    pub(crate) fn announce_commit(&mut self, is_due: bool, post: &mut Post) {
        let Some((committed, term)) =
            self.replica().and_then(Replica::committed).zip(self.succession.term())
        else {
            return;
        };
        let is_needed = term.members.write_quorum() > term.members.read_quorum();
        if std::mem::replace(&mut self.inquiry.committed, committed) != committed && is_needed
            || is_due
        {
            self.send_to_members(Topic::Committed, &[committed.term, committed.index], post);
        }
    }

    pub(super) fn on_inquiry(
        &mut self,
        from: NodeId,
        topic: Topic,
        body: &mut Reader<'_>,
        post: &mut Post,
    ) -> Result<(), CodecError> {
        let position = |body: &mut Reader<'_>| {
            Ok::<_, CodecError>(Position { term: body.u64()?, index: body.u64()? })
        };
        match topic {
            Topic::Committed => {
                self.inquiry.committed = self.inquiry.committed.max(position(body)?)
            }
            Topic::Inquiry => {
                if let Some(Testimony { term, end, stored }) = self.testimony() {
                    let words = [body.u64()?, term, end.term, end.index, stored.term, stored.index];
                    post.offer_words(from, Topic::Testimony, self.around.digest, &words);
                }
            }
            _ => {
                let round = body.u64()?;
                let term = body.u64()?;
                self.inquiry.replies.retain(|_, (_, it)| it.term >= term);
                self.inquiry.replies.insert(
                    from,
                    (round, Testimony { term, end: position(body)?, stored: position(body)? }),
                );
            }
        }
        Ok(())
    }

    /// Whether the shards have exactly the committed keys at `point`, or in the whole group, for a read that has begun before this `round`.
    /// `None` while more members have to reply.
    pub(crate) fn verdict(
        &mut self,
        point: Option<Point>,
        round: u64,
        cx: &mut GroupContext<'_, '_>,
    ) -> Option<bool> {
        if point.is_none() && self.is_executing() {
            return self.replica().map(|it| it.is_drained());
        }
        let Some(own) = self.testimony() else { return Some(false) };
        let Some(applied) = cx.ledger.group(self.key()).progress.data else { return Some(false) };
        if self.is_executing() || self.store().condition() != Condition::default() {
            return Some(false);
        }
        let (replica, term) =
            self.replica.as_ref().zip(self.succession.term()).expect("it has testified");
        let replies =
            self.inquiry.replies.values().filter(|(of, it)| *of >= round && it.term == own.term);
        let testimonies = Vec::from_iter(replies.map(|(_, it)| *it).chain([own]));
        if testimonies.len() < Testimony::needed_in(term) {
            if self.inquiry.round < round {
                self.inquiry.round = round;
                self.send_to_members(Topic::Inquiry, &[round], cx.post);
            }
            return None;
        }
        let after = self
            .inquiry
            .committed
            .max(Testimony::committed_in(term, &testimonies).unwrap_or_default());
        self.inquiry.committed = after;
        // A log that ends below a committed position has no committed entry that this lacks.
        if !replica.has_position(after)
            || !replica.has_position(applied)
            || testimonies.iter().any(|it| it.end > after && !replica.has_position(it.end))
        {
            return Some(false);
        }
        let points = self.store().keys().points;
        let settled = after.min(applied);
        self.inquiry.recent.follow(replica, settled, points, cx.uptime);
        self.inquiry.recent.forget(settled, cx.uptime.saturating_sub(cx.cores.shared.limits.lease));
        let recent = &self.inquiry.recent;
        Some(!point.map_or_else(|| recent.has_any_after(after), |point| recent.concerns(point)))
    }
}
