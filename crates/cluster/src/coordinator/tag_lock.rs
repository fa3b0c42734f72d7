//! Hash tag lock: gives a transaction that runs over several turns exclusive access (a *hold*) to
//! all keys of its tag.
//!
//! Between two slices these keys are partly changed, under a version that may still be undone. No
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

use super::super::identity::NodeKey;
use super::super::link::Peer;
use super::super::message::{
    CollectionMessage, Entry, IntentMessage, LeaseMessage, Message, NodeMessage, OperationId,
    TransactionMessage,
};
use super::super::store::ReplicaStore;
use super::operation::{Operation, Progress, Step, Task};
use super::phase::Phase;
use super::transaction::{Pace, ReplicaWork, Run};
use super::{Coordinator, Effects, Timer, Turn};
use ringlane_ring::Point;
use ringlane_types::time::Instant;

/// What a deferred message counts as besides its bytes.
const MESSAGE_BYTES: usize = 256;
/// Deferred messages that are handled in one turn.
const RESUMED_MAX: usize = 512;

/// The hold of one core, and what waits for it.
#[derive(Debug, Default)]
pub(super) struct TagLock {
    /// Where the held tag is on the ring. It stays for a turn behind the last slice, in which the store is whole: a
    /// snapshot goes on then, however many holds follow.
    point: Option<Point>,
    job: Option<Job>,
    reserved: Vec<(Point, OperationId)>,
    /// In the order in which they go on. Some may have ended.
    parked: VecDeque<OperationId>,
    /// Whether something that they wait for has ended.
    may_go_on: bool,
    deferred: VecDeque<(Peer, Box<[u8]>)>,
    deferred_bytes: usize,
}

/// What a tag is held for.
#[derive(Debug)]
enum Job {
    /// The steps of an operation.
    Steps(OperationId, Box<Run>),
    /// The message of another coordinator.
    Replica(Box<ReplicaWork>),
}

impl TagLock {
    /// Whether any tag is held.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.point.is_some()
    }

    /// Whether the keys at `point` must be left alone.
    #[inline]
    pub(super) fn holds(&self, point: Point) -> bool {
        self.point == Some(point)
    }

    /// Whether `task` would write to a tag that another one has reserved.
    #[inline]
    pub(super) fn is_reserved_against(&self, task: &Task) -> bool {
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

    fn park(&mut self, task: &mut Task) {
        if !std::mem::replace(&mut task.is_parked, true) {
            self.parked.push_back(task.id);
        }
    }

    /// Handles the loss of a link with `node`. Replies must not reach a later process of that node,
    /// whose operations reuse the same ids.
    pub(super) fn forget(&mut self, node: NodeKey) {
        self.deferred.retain(|(from, _)| from.node != node);
        self.deferred_bytes = self.deferred.iter().map(|(_, it)| MESSAGE_BYTES + it.len()).sum();
        if let Some(Job::Replica(work)) = &mut self.job {
            work.forget(node);
        }
    }

    /// Bytes of the messages that it keeps.
    pub(super) fn bytes(&self) -> usize {
        match &self.job {
            Some(Job::Replica(work)) => self.deferred_bytes + work.bytes(),
            _ => self.deferred_bytes,
        }
    }
}

impl Coordinator {
    /// Whether [`Coordinator::tick`] is due in the very next turn, for a transaction that takes several.
    #[inline]
    pub fn has_slices(&self) -> bool {
        self.timers.is_due(Timer::Slices, Instant::default())
    }

    /// Whether such a transaction has begun. If none has, the next one waits until the store admits it.
    pub fn holds_tag(&self) -> bool {
        self.holding.is_active()
    }

    /// Holds and reserves the tag of `task`, whose `run` goes on in the next turn.
    pub(super) fn hold_for_steps(&mut self, task: &Task, run: Run) {
        if !self.holding.reserved.iter().any(|(_, id)| *id == task.id) {
            self.holding.reserved.push((task.asked.point, task.id));
        }
        self.hold(task.asked.point, Job::Steps(task.id, Box::new(run)));
    }

    /// Holds the tag of a message that goes on in the next turn.
    pub(super) fn hold_as_replica(&mut self, work: Box<ReplicaWork>) {
        self.hold(work.point, Job::Replica(work));
    }

    fn hold(&mut self, point: Point, job: Job) {
        assert!(self.holding.job.is_none(), "one at a time");
        assert!(self.holding.point.is_none_or(|held| held == point), "a job keeps its tag");
        self.counters.sliced += u64::from(!self.holding.is_active());
        (self.holding.point, self.holding.job) = (Some(point), Some(job));
        self.timers.set(Timer::Slices, Some(Instant::default()));
    }

    /// Whether a hold could begin now. If the store does not admit one, the parked operations retry
    /// in the next turn.
    pub(super) fn may_hold<S: ReplicaStore, O>(&mut self, turn: &Turn<'_, S, O>) -> bool {
        let is_admitted = turn.store.admits_slices();
        if !is_admitted {
            self.wake_parked();
        }
        is_admitted && !self.holding.is_active()
    }

    fn wake_parked(&mut self) {
        self.holding.may_go_on = true;
        self.timers.set(Timer::Slices, Some(Instant::default()));
    }

    /// Has an operation begin again when a hold or a reservation has ended.
    pub(super) fn park(&mut self, operation: &mut Operation) -> Step {
        operation.phase = Phase::Waiting;
        self.holding.park(&mut operation.task);
        Step::Wait
    }

    /// Has an operation begin again in the next turn in which no tag is held.
    pub(super) fn park_for_a_turn(&mut self, operation: &mut Operation) -> Step {
        self.wake_parked();
        self.park(operation)
    }

    /// Like [`Coordinator::with`] for a lent operation, during a hold or after one has kept it waiting.
    #[cold]
    pub(super) fn run_beside_hold<S: ReplicaStore, O: Effects>(
        &mut self,
        mut operation: Box<Operation>,
        turn: &mut Turn<'_, S, O>,
        act: impl FnOnce(&mut Self, &mut Operation, &mut Turn<'_, S, O>) -> Step,
    ) -> Progress {
        if self.holding.freezes(&operation) {
            self.holding.park(&mut operation.task);
            self.operations.give_back(operation, Progress::Waits);
            return Progress::Waits;
        }
        // It has slept through a change of the view: no reply of the former one may count.
        let stamp = operation.phase.stamp().filter(|_| operation.task.is_parked);
        if stamp.is_some_and(|stamp| stamp != self.topology.stamp()) {
            return self.run(operation, turn, Self::check);
        }
        self.run(operation, turn, act)
    }

    /// Ends the reservation of an operation that has nothing more to do here.
    #[inline]
    pub(super) fn review_reservation(&mut self, operation: &Operation) {
        let Operation { task, phase } = operation;
        if let Some(at) = self.holding.reserved.iter().position(|(_, id)| *id == task.id)
            && (task.replied || matches!(phase, Phase::Forwarded(_)))
        {
            self.holding.reserved.swap_remove(at);
            self.wake_parked();
        }
    }

    /// Whether a message may have to do with the held tag. So may any of which nothing else is known.
    #[cold]
    pub(super) fn concerns_hold(&self, bytes: &[u8]) -> bool {
        let is_held = |key| self.holding.holds(self.point_of(key));
        let is_frozen = |id| self.operations.get(id).is_some_and(|it| self.holding.freezes(it));
        if NodeMessage::is_one(bytes) {
            use NodeMessage::*;
            let message = NodeMessage::read(bytes);
            !matches!(message, Ok(Flush { .. } | FlushRequest { .. } | FlushReply { .. }))
                && !matches!(message, Ok(Publish { .. } | Wait(_) | Track | Changed { .. }))
                && !matches!(message, Ok(PromiseFloor(_)))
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
    pub(super) fn defer(&mut self, from: Peer, bytes: &[u8]) {
        if self.holding.deferred_bytes < self.settings.operation_bytes_max {
            self.holding.deferred_bytes += MESSAGE_BYTES + bytes.len();
            self.holding.deferred.push_back((from, bytes.into()));
            self.timers.set(Timer::Slices, Some(Instant::default()));
        }
    }

    /// Does the next slice of the hold, or ends one that has had its last.
    pub(super) fn continue_hold<S: ReplicaStore, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        if self.holding.job.is_some() {
            self.run_job(Pace::Slice, turn);
        } else if self.holding.point.take().is_some() {
            self.holding.may_go_on = true;
        }
    }

    /// Makes the store whole at once, before something that cannot wait: a flush, or another view. Steps are undone
    /// and begin again later; what is already decided is completed.
    pub(super) fn resolve_tag_lock<S: ReplicaStore, O: Effects>(
        &mut self,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.run_job(Pace::Settle, turn);
        assert!(self.holding.job.is_none(), "nothing is half done");
    }

    fn run_job<S: ReplicaStore, O: Effects>(&mut self, pace: Pace, turn: &mut Turn<'_, S, O>) {
        match self.holding.job.take() {
            None => {}
            Some(Job::Replica(work)) => self.continue_as_replica(work, pace, turn),
            Some(Job::Steps(id, run)) => {
                let operation = self.operations.lend(id).expect("nothing else ends it");
                self.run(operation, turn, |this, operation, turn| {
                    this.continue_transaction(operation, *run, pace, turn)
                });
            }
        }
    }

    /// Lets go of everything, since all operations are about to end.
    pub(super) fn abandon_hold<S: ReplicaStore, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        self.resolve_tag_lock(turn);
        for id in std::mem::take(&mut self.holding).parked {
            self.operations.get_mut(id).into_iter().for_each(|it| it.task.is_parked = false);
        }
    }

    /// Goes on with what has waited. Any of it may begin the next hold; the rest keeps its order.
    pub(super) fn resume_held<S: ReplicaStore, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        if !self.has_slices() || self.holding.is_active() {
            return;
        }
        for _ in 0..self.holding.deferred.len().min(RESUMED_MAX) {
            if self.holding.is_active() || !turn.store.admits_slices() {
                break;
            }
            let (from, bytes) = self.holding.deferred.pop_front().expect("they were counted");
            self.holding.deferred_bytes -= MESSAGE_BYTES + bytes.len();
            self.message(from, &bytes, turn);
        }
        if std::mem::take(&mut self.holding.may_go_on) {
            for id in std::mem::take(&mut self.holding.parked) {
                let Some(operation) = self.operations.get_mut(id) else { continue };
                operation.task.is_parked = false;
                // While parked, the operation may have missed the notice that a link has capacity.
                operation.end_congestions();
                self.with(id, turn, Self::check);
            }
            self.begin_queued(turn);
        }
        let TagLock { point, may_go_on, deferred, .. } = &self.holding;
        let is_due = point.is_some() || *may_go_on || !deferred.is_empty();
        self.timers.set(Timer::Slices, is_due.then_some(Instant::default()));
    }
}
