//! Hedged reads: a read whose reply is late is also sent to the next replica, and the first reply
//! wins.
//!
//! Every read is checked once after `HEDGE_AFTER_MIN`, by which time most have completed. If the
//! awaited node is slower than usual ([`hedge_delay`](ringlane_cluster::hedge_delay)), another node is asked:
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

use std::time::Duration;

use super::Scheduler;
use crate::state::operation::{Kind, Operation, Origin, Task};
use crate::state::phase::{Phase, Read};
use crate::state::replicas::State;
use crate::state::settings::Settings;
use crate::state::topology::Topology;
use ringlane_cluster_types::counters::CoordinatorCounters;
use ringlane_cluster_types::link::Peer;
use ringlane_types::time::Instant;

/// One hedge is allowed for this many requests.
const REQUESTS_PER_HEDGE: u64 = 20;
/// Extra hedges allowed in each window, for the requests in progress when a node stops.
const HEDGES_MIN: u64 = 1000;
/// The window over which requests and hedges are counted.
const WINDOW: Duration = Duration::from_secs(10);

/// The hedge budget of the current window.
#[derive(Debug, Default)]
pub(super) struct Budget {
    since: Instant,
    /// The request count at the start of the window.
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

impl Scheduler {
    pub(crate) fn may_hedge(&mut self, counters: &CoordinatorCounters, now: Instant) -> bool {
        let requests = counters.coordinated + counters.forwarded + counters.served;
        self.hedge_budget.is_left(requests, now)
    }

    pub(crate) fn count_hedge(&mut self, counters: &mut CoordinatorCounters) {
        self.hedge_budget.hedges += 1;
        counters.hedged += 1;
    }
}

/// Whether a waiting operation gets a hedge check before its first regular check.
pub(crate) fn may_be_hedged(task: &Task, settings: &Settings) -> bool {
    let asked = task.asked;
    settings.copies().replicas() > 1
        && !asked.kind.may_change()
        && !matches!(asked.kind, Kind::Scan | Kind::ContinueReply)
        && !matches!(asked.origin, Origin::Message(_))
}

/// Whether a read is waiting for a reply that is not late yet, but soon will be.
pub(crate) fn is_early(operation: &Operation, topology: &mut Topology, now: Instant) -> bool {
    let peers = &mut topology.peers;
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

pub(crate) fn has_late_replica(
    task: &Task,
    read: &Read,
    topology: &mut Topology,
    now: Instant,
) -> bool {
    let mut has_late = false;
    for replica in read.replicas.iter() {
        if let State::Asked(since) = replica.state
            && let Some(peer) = topology.peer(replica.node, task.key.get())
        {
            has_late |= is_late(peer, since, topology, now);
        }
    }
    has_late
}

/// Whether the reply of `peer` to a request sent at `since` is late. If so, records the delay.
pub(crate) fn is_late(peer: Peer, since: Instant, topology: &mut Topology, now: Instant) -> bool {
    let peers = &mut topology.peers;
    let is_late = now.since(since) >= peers.hedge_after(peer.node);
    if is_late {
        peers.record_late(peer, since, now);
    }
    is_late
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
