//! Hedged reads: a read whose reply is late is also sent to the next replica, and the first reply
//! wins.
//!
//! Every read is checked once after [`HEDGE_AFTER_MIN`], by which time most have completed. If the
//! awaited node is slower than usual ([`hedge_delay`](crate::hedge_delay)), another node is asked:
//! as the coordinator if the read was forwarded, otherwise as an extra replica for the quorum. No
//! request is cancelled, so the reply is as consistent as without hedging.
//!
//! A core that has sent nothing since the request counts as stalled until its next message, and
//! other cores are asked first. A stopped node thus costs one delay instead of one per read, and
//! hedges stay rare. Hedges have a budget, because they would otherwise double the load of a
//! cluster that is slow from overload.
//!
//! A `set` or `delete` is retried on another node within the same budget; `forwarding` explains why
//! that is safe.

use std::collections::VecDeque;
use std::time::Duration;

use super::super::hedge_delay::HEDGE_AFTER_MIN;
use super::super::link::Peer;
use super::super::message::OperationId;
use super::super::store::ReplicaStore;
use super::forwarding::Recipient;
use super::operation::{Kind, Operation, Origin, Progress, Step, Task};
use super::phase::{Forwarded, Phase, Read};
use super::replicas::State;
use super::{Coordinator, Effects, Timer, Turn};
use ringlane_types::time::Instant;

/// One hedge is allowed for this many requests.
const REQUESTS_PER_HEDGE: u64 = 20;
/// Hedges that are allowed besides in each window: requests in progress when a node stops.
const HEDGES_MIN: u64 = 1000;
/// How long requests and hedges are counted together.
const WINDOW: Duration = Duration::from_secs(10);

/// The reads that are to be looked at, and how many may be hedged.
#[derive(Debug, Default)]
pub(super) struct Hedging {
    /// When each is to be looked at, in order.
    due: VecDeque<(Instant, OperationId)>,
    budget: Budget,
}

/// What is left of the hedges of a window.
#[derive(Debug, Default)]
struct Budget {
    since: Instant,
    /// Requests until then.
    requests: u64,
    hedges: u64,
}

impl Budget {
    /// Whether a hedge is left after `requests` since the start.
    fn is_left(&mut self, requests: u64, now: Instant) -> bool {
        if now.since(self.since) >= WINDOW {
            *self = Self { since: now, requests, hedges: 0 };
        }
        assert!(requests >= self.requests, "requests are only counted up");
        self.hedges < HEDGES_MIN + (requests - self.requests) / REQUESTS_PER_HEDGE
    }
}

impl Coordinator {
    /// Whether an operation that waits is looked at by [`Coordinator::run_hedges`] first.
    pub(super) fn may_be_hedged(&self, task: &Task) -> bool {
        let asked = task.asked;
        self.settings.replication.replicas() > 1
            && !asked.kind.may_change()
            && !matches!(asked.kind, Kind::Scan | Kind::ContinueReply)
            && !matches!(asked.origin, Origin::Message(_))
    }

    /// Has a read looked at after [`HEDGE_AFTER_MIN`].
    pub(super) fn hedge_later(&mut self, id: OperationId, now: Instant) {
        let at = now.after(HEDGE_AFTER_MIN);
        if self.hedging.due.is_empty() {
            self.timers.set(Timer::Hedges, Some(at));
        }
        debug_assert!(self.hedging.due.back().is_none_or(|(last, _)| *last <= at), "in order");
        self.hedging.due.push_back((at, id));
    }

    /// Checks the reads that did not get a prompt reply, and hedges the late reads.
    pub(super) fn run_hedges<S: ReplicaStore, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        if !self.timers.is_due(Timer::Hedges, turn.now) {
            return;
        }
        while let Some((at, id)) = self.hedging.due.front().copied()
            && at <= turn.now
        {
            self.hedging.due.pop_front();
            let mut is_early = false;
            let hedge = |this: &mut Self, operation: &mut Operation, turn: &mut Turn<'_, S, O>| {
                if operation.task.asked.until <= turn.now {
                    return this.check(operation, turn);
                }
                is_early = this.is_early(operation, turn.now);
                this.hedge(operation, turn)
            };
            match self.with(id, turn, hedge) {
                Progress::Ended => {}
                Progress::Waits if is_early => self.hedge_later(id, turn.now),
                Progress::Waits => self.check_later(id, turn.now),
            }
        }
        self.timers.set(Timer::Hedges, self.hedging.due.front().map(|(at, _)| *at));
    }

    /// Whether a read is waiting for a reply that is not late yet, but soon will be.
    fn is_early(&mut self, operation: &Operation, now: Instant) -> bool {
        let peers = &mut self.topology.peers;
        let mut early = |node, since| now.since(since) < peers.hedge_after(node);
        match &operation.phase {
            Phase::Forwarded(forwarded) => early(forwarded.to.node, forwarded.sent_at),
            Phase::Reading(read) => read.replicas.iter().any(|replica| match replica.state {
                State::Asked(since) => early(replica.node, since),
                _ => false,
            }),
            _ => false,
        }
    }

    /// Asks one more node if a reply is late.
    pub(super) fn hedge<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        match &operation.phase {
            Phase::Forwarded(forwarded) => {
                let Forwarded { to, sent_at, is_hedged, .. } = *forwarded;
                // A meta get has become a write if it has found a stale item meanwhile.
                let is_read = !operation.task.asked.kind.may_change();
                if is_read && !is_hedged && self.is_late(to, sent_at, turn.now) {
                    self.forward_also(operation, to, turn);
                }
                Step::Wait
            }
            Phase::Reading(read) if read.stamp == self.topology.stamp() => {
                let is_late = self.has_late_replica(&operation.task, read, turn.now);
                if !is_late || read.replicas.count(|state| *state == State::Unasked) == 0 {
                    return Step::Wait;
                }
                if !self.may_hedge(turn.now) {
                    return Step::Wait;
                }
                self.count_hedge();
                self.read(operation, 1, turn)
            }
            _ => Step::Wait,
        }
    }

    /// Sends a read that `first` has not served to a second replica as well, but never to a third.
    pub(super) fn forward_also<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        first: Peer,
        turn: &mut Turn<'_, S, O>,
    ) {
        let Operation { task, phase: Phase::Forwarded(forwarded) } = operation else {
            unreachable!("the caller has seen its phase");
        };
        assert!(!task.asked.kind.may_change(), "a write is not sent twice");
        let members = self.topology.members(task.asked.point);
        if !forwarded.is_hedged
            && members.len() > 1
            && self.may_hedge(turn.now)
            && let Recipient::Sent(hedge) = self.send_forward(task, &members, Some(first), turn)
        {
            (forwarded.hedge, forwarded.is_hedged) = (Some(hedge), true);
            self.count_hedge();
        }
    }

    fn has_late_replica(&mut self, task: &Task, read: &Read, now: Instant) -> bool {
        let mut is_late = false;
        for replica in read.replicas.iter() {
            if let State::Asked(since) = replica.state
                && let Some(peer) = self.topology.peer(replica.node, task.key.get())
            {
                is_late |= self.is_late(peer, since, now);
            }
        }
        is_late
    }

    /// Whether the reply of `peer` to a request sent at `since` is late. If so, records the delay.
    fn is_late(&mut self, peer: Peer, since: Instant, now: Instant) -> bool {
        let peers = &mut self.topology.peers;
        let is_late = now.since(since) >= peers.hedge_after(peer.node);
        if is_late {
            peers.record_late(peer, since, now);
        }
        is_late
    }

    pub(super) fn may_hedge(&mut self, now: Instant) -> bool {
        let counters = &self.counters;
        let requests = counters.coordinated + counters.forwarded + counters.served;
        self.hedging.budget.is_left(requests, now)
    }

    pub(super) fn count_hedge(&mut self) {
        self.hedging.budget.hedges += 1;
        self.counters.hedged += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_twentieth_of_the_requests_is_hedged_and_some_more() {
        let begin = Instant::from_millis(1_700_000_000_000);
        let mut budget = Budget::default();
        let mut taken = |requests, now| {
            let before = if now == begin { budget.hedges } else { 0 };
            while budget.is_left(requests, now) {
                budget.hedges += 1;
            }
            budget.hedges - before
        };
        assert_eq!(taken(500, begin), 1000);
        assert_eq!(taken(20_500, begin), 1000);
        assert_eq!(taken(20_500, begin.after(WINDOW)), 1000, "what is left over is not kept");
    }
}
