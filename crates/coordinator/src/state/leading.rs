//! One core's state of the groups that its node leads: whether each executes requests, and what waits for
//! its log.

use std::collections::VecDeque;
use std::time::Duration;

use super::repeating::ServiceStart;
use ringlane_cluster::message::OperationId;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::quorum::Replication;
use ringlane_ring::{ArcIndex, Arcs, Point};
use ringlane_types::time::Instant;

/// The members that a group's leader can count on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupQuorums {
    /// The quorums in effect.
    pub replication: Replication,
    /// The members that the leader reaches, including itself.
    pub reachable: u8,
    /// Those of them that store its log.
    pub storing: u8,
}

/// Asks whether this node's replica can serve a strict read.
#[derive(Clone, Copy, Debug)]
pub struct ReadRequest {
    /// Names the request in [`Coordinator::on_verdict`](crate::Coordinator::on_verdict).
    pub reader: Reader,
    /// The point of the read's hash tag, or the first of the group that is listed.
    pub point: Point,
    /// The verdict is wanted by this time.
    pub until: Instant,
}

/// What waits for a verdict.
#[derive(Clone, Copy, Debug)]
pub enum Reader {
    /// A read of one hash tag.
    Operation(OperationId),
    /// The listing with this ticket, which has read a whole group.
    Listing(usize),
}

/// What one group has decided about a listing.
#[derive(Clone, Copy, Debug)]
pub struct ListingOutcome {
    /// The caller's number for the listing.
    pub ticket: usize,
    /// Whether the keys were current, and have been committed.
    pub is_confirmed: bool,
}

/// What has to wait until its turn is committed.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// The reply to a request that may have changed keys.
    Write(OperationId),
    /// The reply to any other request.
    Read(OperationId),
    /// The confirmation of a [provisional write](crate::groups::provisional).
    Provisional { holder: Peer, ticket: u64 },
    /// The grant of a lease on a hot key.
    Grant(Box<HeldGrant>),
    /// The flushes that the shard has executed so far.
    Flush,
    /// A listing of keys, by its ticket.
    Listing(usize),
}

#[derive(Debug)]
pub(crate) struct HeldGrant {
    pub(crate) holder: Peer,
    pub(crate) message: Vec<u8>,
    /// The uptime at which it ends. The leader's own lease has to last as long.
    pub(crate) until: Duration,
}

#[derive(Debug)]
struct Waiting {
    turn: u64,
    /// `None` if it concerns the whole group.
    point: Option<Point>,
    waiter: Waiter,
}

/// A group whose log takes this core's changes.
#[derive(Debug)]
pub(crate) struct LedGroup {
    pub(crate) arcs: Arcs,
    pub(crate) start: ServiceStart,
    /// `None` while no request may begin.
    pub(crate) quorums: Option<GroupQuorums>,
    /// The uptime until which no other node can serve the group.
    pub(crate) lease_until: Duration,
    /// The uptime until which other nodes may serve its hot keys.
    pub(crate) granted_until: Duration,
    /// This turn has messages. Its version must reach the log, or the next leader would [repeat](super::repeating) them.
    pub(crate) needs_entry: bool,
    turn: u64,
    /// The leader resigns within the operation timeout if it cannot commit, which bounds these.
    waiting: VecDeque<Waiting>,
}

impl LedGroup {
    /// Whether all that this core holds of the group is committed and current.
    #[inline]
    pub(crate) fn confirms_reads(&self, uptime: impl FnOnce() -> Duration) -> bool {
        self.waiting.is_empty() && uptime() < self.lease_until
    }

    #[inline]
    pub(crate) fn push(&mut self, point: Option<Point>, waiter: Waiter) {
        self.waiting.push_back(Waiting { turn: self.turn, point, waiter });
    }

    /// Has the members confirm this turn, unless an earlier one is in flight or they are too few.
    pub(crate) fn renew_lease(&mut self) {
        let can_commit = |it: GroupQuorums| it.storing >= it.replication.write_quorum();
        if self.waiting.is_empty() && self.quorums.is_some_and(can_commit) {
            self.push(None, Waiter::Flush);
        }
    }

    /// Whether the keys at `point` may have changes that are not committed.
    pub(crate) fn has_uncommitted(&self, point: Point) -> bool {
        self.waiting.iter().any(|waiting| {
            waiting.point == Some(point)
                && matches!(waiting.waiter, Waiter::Write(_) | Waiter::Provisional { .. })
        })
    }

    pub(crate) fn has_committed_flushes(&self) -> bool {
        self.waiting.iter().all(|waiting| waiting.point.is_some())
    }

    /// Ends the turn, and returns its number if it `has_changes` or waiters. Those at the `held` point move on to the
    /// next turn, because the changes of a tag reach the log only when its transaction has ended.
    pub(crate) fn end_turn(&mut self, has_changes: bool, held: Option<Point>) -> Option<u64> {
        let turn = self.turn;
        let mut recent = self.waiting.iter().rev().take_while(|waiting| waiting.turn == turn);
        if !has_changes && recent.all(|waiting| held.is_some() && waiting.point == held) {
            return None;
        }
        if held.is_some() {
            let from = self.waiting.partition_point(|waiting| waiting.turn < turn);
            let recent = &mut self.waiting.make_contiguous()[from..];
            recent.iter_mut().for_each(|waiting| waiting.turn += u64::from(waiting.point == held));
            recent.sort_by_key(|waiting| waiting.turn);
        }
        self.turn += 1;
        Some(turn)
    }

    /// Takes the next waiter of the turns up to `committed`. Under the lease, a later read is due as soon as
    /// nothing is before it.
    pub(crate) fn take_committed(&mut self, committed: u64, uptime: Duration) -> Option<Waiter> {
        let is_leased = uptime < self.lease_until;
        let is_due = |waiting: &&Waiting| {
            waiting.turn <= committed
                || is_leased && matches!(waiting.waiter, Waiter::Read(_) | Waiter::Listing(_))
        };
        self.waiting.front().filter(is_due)?;
        self.waiting.pop_front().map(|it| it.waiter)
    }
}

/// The groups of one core. The first point of a group names it.
#[derive(Debug, Default)]
pub(crate) struct LedGroups {
    groups: Vec<LedGroup>,
    index: ArcIndex,
    /// The groups of which the shard has whole keys, if old ones.
    pub(crate) readable: ArcIndex,
    /// Until then, a repeated write may be from before a member's restart.
    pub(crate) doubtful_until: Instant,
    /// The outcomes that the core has yet to take in this turn.
    pub(crate) listings: Vec<ListingOutcome>,
}

impl LedGroups {
    pub(crate) fn add(&mut self, arcs: Arcs, start: ServiceStart) -> &mut LedGroup {
        assert!(
            self.groups.iter().all(|it| it.arcs.intersection(&arcs).is_empty()),
            "a key has one log"
        );
        self.groups.push(LedGroup {
            arcs,
            start,
            quorums: None,
            lease_until: Duration::ZERO,
            granted_until: Duration::ZERO,
            needs_entry: false,
            turn: 1,
            waiting: VecDeque::new(),
        });
        self.index = ArcIndex::new(self.groups.iter().map(|group| &group.arcs));
        self.groups.last_mut().expect("it has been added")
    }

    pub(crate) fn remove(&mut self, group: Point) -> LedGroup {
        let removed = self.groups.remove(self.index.find(group).expect("the node leads it"));
        self.index = ArcIndex::new(self.groups.iter().map(|group| &group.arcs));
        removed
    }

    #[inline]
    pub(crate) fn at(&self, point: Point) -> Option<&LedGroup> {
        Some(&self.groups[self.index.find(point)?])
    }

    /// The group of a `point` that the node is known to lead.
    #[inline]
    pub(crate) fn at_mut(&mut self, point: Point) -> &mut LedGroup {
        &mut self.groups[self.index.find(point).expect("the node leads it")]
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut LedGroup> {
        self.groups.iter_mut()
    }

    /// Whether this core executes requests at `point`, if only reads.
    #[inline]
    pub(crate) fn serves(&self, point: Point) -> bool {
        self.at(point).is_some_and(|group| group.quorums.is_some())
    }
}
