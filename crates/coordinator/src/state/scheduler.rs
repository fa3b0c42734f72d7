//! The wait queues of the replication coordinator. A request in progress waits here for its next
//! timeout check, for a hedged read, for capacity on a link to another node, or for a long command
//! on its key to end.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use super::operation::{Kind, Operation};
use super::operations::Operations;
use super::phase::{Congested, Phase};
use crate::records::Records;
use crate::{CHECK_EVERY, Effects, Timer, Timers, Turn};
use ringlane_cluster::hedge_delay::HEDGE_AFTER_MIN;
use ringlane_cluster::message::OperationId;
use ringlane_cluster_types::link::Peer;
use ringlane_types::key::KeyBuf;
use ringlane_types::time::Instant;

pub(crate) mod hedging;

/// How often to check whether a busy key that operations wait for has become free.
const LOOK_EVERY: Duration = Duration::from_millis(1);

/// The operations of one core that wait for a time or a resource. An operation that has ended stays
/// in its queues, and is skipped when it is dequeued.
#[derive(Debug)]
pub(crate) struct Scheduler {
    checks: DelayQueue,
    hedges: DelayQueue,
    hedge_budget: hedging::Budget,
    /// The operations that wait for link capacity, per peer and in arrival order.
    congested: HashMap<Peer, VecDeque<OperationId>, ahash::RandomState>,
    /// Keys for whose backlogs operations wait.
    busy_keys: Vec<KeyBuf>,
}

/// Operations in the order in which they become due.
#[derive(Debug, Default)]
struct DelayQueue(VecDeque<(Instant, OperationId)>);

impl DelayQueue {
    #[inline]
    fn push(&mut self, id: OperationId, at: Instant, timer: Timer, timers: &mut Timers) {
        if self.0.is_empty() {
            timers.set(timer, Some(at));
        }
        debug_assert!(self.0.back().is_none_or(|(last, _)| *last <= at), "in order");
        self.0.push_back((at, id));
    }

    /// Removes the next operation that is due. If there is none, sets `timer` for the next one.
    #[inline]
    fn pop(&mut self, now: Instant, timer: Timer, timers: &mut Timers) -> Option<OperationId> {
        let next = self.0.front().map(|(at, _)| *at);
        if next.is_none_or(|at| at > now) {
            timers.set(timer, next);
            return None;
        }
        self.0.pop_front().map(|(_, id)| id)
    }
}

impl Scheduler {
    pub(crate) fn new(hasher: ahash::RandomState) -> Self {
        Self {
            checks: Default::default(),
            hedges: Default::default(),
            hedge_budget: Default::default(),
            congested: HashMap::with_hasher(hasher),
            busy_keys: Default::default(),
        }
    }

    /// Schedules a check of an operation after [`CHECK_EVERY`].
    #[inline]
    pub(crate) fn check_later(&mut self, id: OperationId, timers: &mut Timers, now: Instant) {
        self.checks.push(id, now.after(CHECK_EVERY), Timer::Checks, timers);
    }

    /// The next operation whose check is due.
    #[inline]
    pub(crate) fn next_check(&mut self, timers: &mut Timers, now: Instant) -> Option<OperationId> {
        self.checks.pop(now, Timer::Checks, timers)
    }

    /// Schedules a hedge check of a read after [`HEDGE_AFTER_MIN`].
    #[inline]
    pub(crate) fn hedge_later(&mut self, id: OperationId, timers: &mut Timers, now: Instant) {
        self.hedges.push(id, now.after(HEDGE_AFTER_MIN), Timer::Hedges, timers);
    }

    /// The next read that may be late.
    #[inline]
    pub(crate) fn next_hedge(&mut self, timers: &mut Timers, now: Instant) -> Option<OperationId> {
        self.hedges.pop(now, Timer::Hedges, timers)
    }

    /// Removes the operations that wait for the link with `peer`.
    pub(crate) fn take_congested(&mut self, peer: Peer) -> Option<VecDeque<OperationId>> {
        self.congested.remove(&peer)
    }

    /// Moves `rest` back into the queue of `peer` if its link is full again.
    pub(crate) fn requeue_if_congested(&mut self, peer: Peer, rest: &mut VecDeque<OperationId>) {
        if let Some(waiting) = self.congested.get_mut(&peer) {
            waiting.append(rest);
        }
    }

    /// Releases the operations that wait for links that are `gone`. They are routed again at their
    /// next check.
    pub(crate) fn on_links_gone(
        &mut self,
        gone: impl Fn(Peer) -> bool,
        operations: &mut Operations,
    ) {
        for (peer, waiting) in self.congested.extract_if(|peer, _| gone(*peer)) {
            for id in waiting {
                let Some(operation) = operations.get_mut(id) else { continue };
                match operation.phase {
                    Phase::Congested(Congested { with, .. }) if with == peer => {
                        operation.phase = Phase::Waiting;
                    }
                    _ => {
                        operation.end_congestion(peer.node);
                    }
                }
            }
        }
    }

    /// Makes an operation wait until none of its keys is busy. Returns false if none is busy now.
    #[cold]
    pub(crate) fn waits_for_backlog<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        timers: &mut Timers,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let task = &operation.task;
        let needs_elements = task.asked.kind != Kind::Overwrite;
        let Some(key) = task.keys().find(|key| needs_elements && turn.store.is_busy(*key)) else {
            return false;
        };
        if !self.busy_keys.iter().any(|other| other.get() == key) {
            self.busy_keys.push(key.into());
        }
        timers.bring_forward(Timer::Backlogs, turn.now.after(LOOK_EVERY));
        operation.phase = Phase::Waiting;
        true
    }

    /// Removes the keys that are no longer busy, if a check is due.
    pub(crate) fn take_free_keys<S: Records, O: Effects>(
        &mut self,
        timers: &mut Timers,
        turn: &mut Turn<'_, S, O>,
    ) -> Vec<KeyBuf> {
        if !timers.is_due(Timer::Backlogs, turn.now) {
            return Vec::new();
        }
        let free = self.busy_keys.extract_if(.., |key| !turn.store.is_busy(key.get())).collect();
        let next = (!self.busy_keys.is_empty()).then(|| turn.now.after(LOOK_EVERY));
        timers.set(Timer::Backlogs, next);
        free
    }

    /// Queues operation `id` for a retry when the link with `peer` has capacity.
    pub(crate) fn enqueue_congested(
        &mut self,
        peer: Peer,
        id: OperationId,
        operations: &Operations,
    ) {
        let waiting = self.congested.entry(peer).or_default();
        if waiting.len() > 64 + 2 * operations.len() {
            // Drop the operations that have ended.
            waiting.retain(|id| operations.get(*id).is_some());
        }
        waiting.push_back(id);
    }
}
