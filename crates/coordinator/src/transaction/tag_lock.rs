//! Hash tag lock: gives a transaction that runs over several turns (event-loop iterations)
//! exclusive access (a *hold*) to all keys of its tag.
//!
//! Between two turns these keys are partly changed, under a version that may still be undone. No
//! other work sees them: operations on the tag are *parked*, messages that may concern the tag are
//! *deferred*, and background work pauses. To the rest of the cluster a hold therefore looks like a
//! single turn and some late messages, so the quorum arguments are unaffected. A hold never waits
//! for another node, so there is no deadlock. A core has one hold at a time; requests for other
//! tags continue.
//!
//! Short writes would overtake a long transaction whenever it waits for its replicas. The
//! transaction therefore also *reserves* its tag until its reply is sent, and other writes
//! coordinated by this core wait until then. The reservation is needed only for progress, not for
//! safety.
//!
//! Rejected alternative: locking single keys. A script may access any key of its tag.

use std::collections::VecDeque;

use crate::records::Records;
use crate::state::operation::{Operation, Step, Task};
use crate::state::operations::Operations;
use crate::state::phase::Phase;
use crate::state::settings::Settings;
use crate::state::topology::Topology;
use crate::transaction::{ReplicaWork, Run};
use crate::{Timer, Timers, Turn};
use ringlane_cluster::message::{
    CollectionMessage, Entry, IntentMessage, LeaseMessage, Message, NodeMessage, OperationId,
    TransactionMessage,
};
use ringlane_cluster_types::counters::CoordinatorCounters;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_ring::Point;
use ringlane_types::time::Instant;

/// The overhead that is counted for each deferred message.
const MESSAGE_BYTES: usize = 256;
/// Deferred messages that are handled in one turn.
const RESUMED_MAX: usize = 512;

/// The hold of one core, and what waits for it.
#[derive(Debug, Default)]
pub(crate) struct TagLock {
    /// The ring position of the held tag. It stays set for one turn after the last slice, in which
    /// the store is consistent, so a snapshot makes progress however many holds follow.
    point: Option<Point>,
    job: Option<Job>,
    reserved: Vec<(Point, OperationId)>,
    /// The parked operations, in the order in which they resume. Some may have ended.
    parked: VecDeque<OperationId>,
    /// Whether a hold or reservation that parked operations wait for has ended.
    may_go_on: bool,
    deferred: VecDeque<(Peer, Box<[u8]>)>,
    deferred_bytes: usize,
}

/// What a tag is held for.
#[derive(Debug)]
pub(crate) enum Job {
    /// The steps of an operation.
    Steps(OperationId, Box<Run>),
    /// The message of another coordinator.
    Replica(Box<ReplicaWork>),
}

impl TagLock {
    /// Whether any tag is held.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.point.is_some()
    }

    /// Whether the keys at `point` must be left alone.
    #[inline]
    pub(crate) fn holds(&self, point: Point) -> bool {
        self.point == Some(point)
    }

    /// The held tag, while its keys are partly changed.
    #[inline]
    pub(crate) fn held_for_job(&self) -> Option<Point> {
        self.point.filter(|_| self.job.is_some())
    }

    /// The run of this core's transaction that holds the tag.
    pub(crate) fn run_mut(&mut self) -> Option<&mut Run> {
        if let Some(Job::Steps(_, run)) = &mut self.job { Some(run) } else { None }
    }

    /// Whether `task` would write to a tag that another operation has reserved.
    #[inline]
    pub(crate) fn is_reserved_against(&self, task: &Task) -> bool {
        let forbids = |(point, id): &(Point, _)| *point == task.asked.point && *id != task.id;
        self.reserved.iter().any(forbids) && task.asked.kind.may_change()
    }

    /// Whether an operation would use held keys if it went on.
    fn freezes(&self, Operation { task, phase }: &Operation) -> bool {
        let uses_store = matches!(
            phase,
            Phase::Fetching(_) | Phase::Reading(_) | Phase::Executing | Phase::Writing(_)
        );
        uses_store && self.holds(task.asked.point)
    }

    /// Parks an operation that would use held keys if it went on. Returns whether it would.
    pub(crate) fn park_if_frozen(&mut self, operation: &mut Operation) -> bool {
        let is_frozen = self.freezes(operation);
        if is_frozen {
            self.enqueue(&mut operation.task);
        }
        is_frozen
    }

    fn enqueue(&mut self, task: &mut Task) {
        if !std::mem::replace(&mut task.is_parked, true) {
            self.parked.push_back(task.id);
        }
    }

    /// Handles the loss of a link with `node`. Replies must not reach a later process of that node,
    /// whose operations reuse the same ids.
    pub(crate) fn forget(&mut self, node: NodeKey) {
        self.deferred.retain(|(from, _)| from.node != node);
        self.deferred_bytes = self.deferred.iter().map(|(_, it)| MESSAGE_BYTES + it.len()).sum();
        if let Some(Job::Replica(work)) = &mut self.job {
            work.forget(node);
        }
    }

    /// Bytes of the deferred messages and of the message in progress.
    pub(crate) fn bytes(&self) -> usize {
        match &self.job {
            Some(Job::Replica(work)) => self.deferred_bytes + work.bytes(),
            _ => self.deferred_bytes,
        }
    }

    /// Holds and reserves the tag of `task`, whose `run` continues in the next turn.
    pub(crate) fn hold_for_steps(
        &mut self,
        task: &Task,
        run: Run,
        timers: &mut Timers,
        counters: &mut CoordinatorCounters,
    ) {
        if !self.reserved.iter().any(|(_, id)| *id == task.id) {
            self.reserved.push((task.asked.point, task.id));
        }
        self.hold(task.asked.point, Job::Steps(task.id, Box::new(run)), timers, counters);
    }

    /// Holds the tag of a message whose handling continues in the next turn.
    pub(crate) fn hold_as_replica(
        &mut self,
        work: Box<ReplicaWork>,
        timers: &mut Timers,
        counters: &mut CoordinatorCounters,
    ) {
        self.hold(work.point, Job::Replica(work), timers, counters);
    }

    fn hold(
        &mut self,
        point: Point,
        job: Job,
        timers: &mut Timers,
        counters: &mut CoordinatorCounters,
    ) {
        assert!(self.job.is_none(), "one at a time");
        assert!(self.point.is_none_or(|held| held == point), "a job keeps its tag");
        counters.sliced += u64::from(!self.is_active());
        self.point = Some(point);
        self.job = Some(job);
        timers.set(Timer::Slices, Some(Instant::default()));
    }

    /// Whether a hold could begin now. If the store does not admit one, the parked operations retry
    /// in the next turn.
    pub(crate) fn may_hold<S: Records, O>(
        &mut self,
        timers: &mut Timers,
        turn: &Turn<'_, S, O>,
    ) -> bool {
        let is_admitted = turn.store.admits_slices();
        if !is_admitted {
            self.wake_parked(timers);
        }
        is_admitted && !self.is_active()
    }

    fn wake_parked(&mut self, timers: &mut Timers) {
        self.may_go_on = true;
        timers.set(Timer::Slices, Some(Instant::default()));
    }

    /// Parks an operation, which restarts when a hold or a reservation ends.
    pub(crate) fn park(&mut self, operation: &mut Operation) -> Step {
        operation.phase = Phase::Waiting;
        self.enqueue(&mut operation.task);
        Step::Wait
    }

    /// Parks an operation, which restarts in the next turn in which no tag is held.
    pub(crate) fn park_for_a_turn(
        &mut self,
        operation: &mut Operation,
        timers: &mut Timers,
    ) -> Step {
        self.wake_parked(timers);
        self.park(operation)
    }

    /// Ends the reservation of an operation that has nothing more to do here.
    #[inline]
    pub(crate) fn review_reservation(&mut self, operation: &Operation, timers: &mut Timers) {
        let Operation { task, phase } = operation;
        if let Some(at) = self.reserved.iter().position(|(_, id)| *id == task.id)
            && (task.replied || matches!(phase, Phase::Forwarded(_) | Phase::Committing(_)))
        {
            self.reserved.swap_remove(at);
            self.wake_parked(timers);
        }
    }

    /// Whether a message may concern the held tag. True if its keys are unknown.
    #[cold]
    pub(crate) fn concerns(
        &self,
        bytes: &[u8],
        topology: &Topology,
        operations: &Operations,
    ) -> bool {
        let is_held = |key| self.holds(topology.point_of(key));
        let is_frozen = |id| operations.get(id).is_some_and(|it| self.freezes(it));
        if ringlane_cluster::message::is_of_log(bytes) {
            false
        } else if NodeMessage::is_one(bytes) {
            use NodeMessage::*;
            let message = NodeMessage::read(bytes);
            !matches!(message, Ok(Flush { .. } | FlushRequest { .. } | FlushReply { .. }))
                && !matches!(message, Ok(Publish { .. } | Wait(_) | Track | Changed { .. }))
                && !matches!(
                    message,
                    Ok(PromiseFloor(_) | OrderedPublish { .. } | QueryReply { .. })
                )
        } else if LeaseMessage::is_one(bytes) {
            matches!(LeaseMessage::read(bytes), Ok(LeaseMessage::Lease { key, .. }) if is_held(key))
        } else if TransactionMessage::is_one(bytes) {
            use TransactionMessage::{Read, Records, Write};
            match TransactionMessage::read(bytes) {
                Ok(Records { operation, .. }) => is_frozen(operation),
                Ok(Read { entries, .. } | Write { entries, .. }) => {
                    Entry::all(entries).next().is_some_and(|first| is_held(first.key))
                }
                Err(_) => false,
            }
        } else if CollectionMessage::is_one(bytes) {
            true
        } else if IntentMessage::is_one(bytes) {
            !matches!(IntentMessage::read(bytes), Ok(IntentMessage::Commit { key, .. }) if !is_held(key))
        } else {
            use Message::*;
            match Message::read(bytes) {
                Ok(
                    Write { key, .. } | Read { key, .. } | Fetch { key, .. } | Merge { key, .. },
                ) => is_held(key),
                Ok(WriteReply { operation, .. } | ReadReply { operation, .. }) => {
                    is_frozen(operation)
                }
                Ok(Forward(_) | ForwardReply { .. } | Merged { .. }) | Err(_) => false,
            }
        }
    }

    /// Defers a message until no tag is held. Beyond the memory limit the message is dropped, as on
    /// a broken link.
    pub(crate) fn defer(
        &mut self,
        from: Peer,
        bytes: &[u8],
        settings: &Settings,
        timers: &mut Timers,
    ) {
        if self.deferred_bytes < settings.operation_bytes_max {
            self.deferred_bytes += MESSAGE_BYTES + bytes.len();
            self.deferred.push_back((from, bytes.into()));
            timers.set(Timer::Slices, Some(Instant::default()));
        }
    }

    /// Whether the hold has further slices.
    pub(crate) fn has_job(&self) -> bool {
        self.job.is_some()
    }

    /// Removes the job of the hold, for its next slice.
    pub(crate) fn take_job(&mut self) -> Option<Job> {
        self.job.take()
    }

    /// Ends a hold whose job has had its last slice.
    pub(crate) fn release(&mut self) {
        self.may_go_on |= self.point.take().is_some();
    }

    /// Drops the hold and all that waits for it.
    pub(crate) fn abandon(&mut self, operations: &mut Operations) {
        for id in std::mem::take(self).parked {
            operations.get_mut(id).into_iter().for_each(|it| it.task.is_parked = false);
        }
    }

    /// The number of deferred messages to handle in this turn.
    pub(crate) fn resumable(&self) -> usize {
        self.deferred.len().min(RESUMED_MAX)
    }

    /// Removes the oldest deferred message.
    pub(crate) fn take_deferred(&mut self) -> Option<(Peer, Box<[u8]>)> {
        let (from, bytes) = self.deferred.pop_front()?;
        self.deferred_bytes -= MESSAGE_BYTES + bytes.len();
        Some((from, bytes))
    }

    /// Removes the parked operations, if something that they wait for has ended.
    pub(crate) fn take_parked(&mut self) -> Option<VecDeque<OperationId>> {
        std::mem::take(&mut self.may_go_on).then(|| std::mem::take(&mut self.parked))
    }

    /// Whether the next turn has work for the hold or its waiters.
    pub(crate) fn is_due(&self) -> bool {
        self.point.is_some() || self.may_go_on || !self.deferred.is_empty()
    }
}
