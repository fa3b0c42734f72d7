//! Resumes the operations (requests in progress) whose wait has ended: for a late reply, link
//! capacity, a busy key, a lease, a locked hash tag or an undecided transaction.

use crate::records::Records;
use crate::state::operation::{Operation, Origin, Progress, Step};
use crate::state::phase::{Congested, Forwarded, Phase};
use crate::state::replicas::State;
use crate::state::scheduler::hedging::{has_late_replica, is_early, is_late};
use crate::transaction::Pace;
use crate::transaction::tag_lock::Job;
use crate::{Coordinator, Effects, Timer, Turn};
use ringlane_cluster::message::LeaseMessage;
use ringlane_cluster_types::link::Peer;
use ringlane_ring::REPLICAS_MAX;
use ringlane_types::time::Instant;

impl Coordinator {
    /// Checks the reads that did not get a prompt reply, and hedges the late reads.
    pub(crate) fn run_hedges<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        if !self.timers.is_due(Timer::Hedges, turn.now) {
            return;
        }
        while let Some(id) = self.scheduler.next_hedge(&mut self.timers, turn.now) {
            let mut is_due_soon = false;
            let hedge = |this: &mut Self, operation: &mut Operation, turn: &mut Turn<'_, S, O>| {
                if operation.task.asked.until <= turn.now {
                    return this.check(operation, turn);
                }
                is_due_soon = is_early(operation, &mut this.topology, turn.now);
                this.hedge(operation, turn)
            };
            if self.with(id, turn, hedge) == Progress::Waits {
                self.look_again(id, is_due_soon, turn.now);
            }
        }
    }

    /// Asks one more node if a reply is late.
    pub(crate) fn hedge<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        match &operation.phase {
            Phase::Forwarded(forwarded) => {
                let Forwarded { to, sent_at, is_hedged, .. } = *forwarded;
                // A meta get has become a write if it has found a stale item meanwhile.
                let is_read = !operation.task.asked.kind.may_change();
                if is_read && !is_hedged && is_late(to, sent_at, &mut self.topology, turn.now) {
                    self.forward_also(operation, to, turn);
                }
                Step::Wait
            }
            Phase::Reading(read) if read.stamp == self.topology.stamp() => {
                let is_late = has_late_replica(&operation.task, read, &mut self.topology, turn.now);
                if !is_late || read.replicas.count(|state| *state == State::Unasked) == 0 {
                    return Step::Wait;
                }
                if !self.scheduler.may_hedge(&self.counters, turn.now) {
                    return Step::Wait;
                }
                self.scheduler.count_hedge(&mut self.counters);
                self.read(operation, 1, turn)
            }
            _ => Step::Wait,
        }
    }

    /// Resumes waiting operations when the link with `peer` has capacity again.
    pub fn on_buffer_available<S: Records, O: Effects>(
        &mut self,
        peer: Peer,
        turn: &mut Turn<'_, S, O>,
    ) {
        let Some(mut waiting) = self.scheduler.take_congested(peer) else { return };
        assert!(!waiting.is_empty(), "a queue ends with its last operation");
        while let Some(id) = waiting.pop_front() {
            self.with(id, turn, |this, operation, turn| this.try_again(operation, peer, turn));
            self.scheduler.requeue_if_congested(peer, &mut waiting);
        }
        self.begin_queued(turn);
    }

    fn try_again<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        peer: Peer,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if let Phase::Congested(Congested { with, .. }) = operation.phase
            && with == peer
        {
            let replies = !matches!(operation.task.asked.origin, Origin::Client(_));
            if replies && !turn.effects.takes_long_reply(peer) {
                self.wait_for_capacity(peer, operation.task.id);
                return Step::Wait;
            }
            return Step::Route;
        }
        if !operation.end_congestion(peer.node) {
            return Step::Wait;
        }
        match operation.phase {
            Phase::Fetching(_) => self.fetch(operation, turn),
            Phase::Reading(_) => self.read(operation, REPLICAS_MAX, turn),
            Phase::Writing(_) => self.write(operation, turn),
            _ => unreachable!("no other phase has replicas"),
        }
    }

    /// Restarts the operations whose keys are no longer busy.
    pub(crate) fn look_at_backlogs<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        for key in self.scheduler.take_free_keys(&mut self.timers, turn) {
            let waits = |operation: &Operation| {
                matches!(operation.phase, Phase::Waiting)
                    && operation.task.keys().any(|other| other == key.get())
            };
            self.recheck(waits, turn);
        }
    }

    /// Runs the next slice of the hold, or ends a hold whose job has finished.
    pub(crate) fn continue_hold<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        match self.tag_lock.take_job() {
            Some(job) => self.run_job(job, Pace::Slice, turn),
            None => self.tag_lock.release(),
        }
    }

    /// Makes the store consistent at once, before a flush or a view change, which cannot wait.
    /// Steps are undone and restart later; work that is already decided is completed.
    pub(crate) fn resolve_tag_lock<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        if let Some(job) = self.tag_lock.take_job() {
            self.run_job(job, Pace::Settle, turn);
        }
        assert!(!self.tag_lock.has_job(), "nothing is half done");
    }

    fn run_job<S: Records, O: Effects>(&mut self, job: Job, pace: Pace, turn: &mut Turn<'_, S, O>) {
        match job {
            Job::Replica(work) => self.continue_as_replica(work, pace, turn),
            Job::Steps(id, run) => {
                let operation = self.operations.lend(id).expect("nothing else ends it");
                self.run(operation, turn, |this, operation, turn| {
                    this.continue_transaction(operation, *run, pace, turn)
                });
            }
        }
    }

    /// Resumes deferred and parked work. If any of it starts a hold, the rest keeps its order.
    pub(crate) fn resume_held<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        if !self.has_slices() || self.tag_lock.is_active() {
            return;
        }
        for _ in 0..self.tag_lock.resumable() {
            if self.tag_lock.is_active() || !turn.store.admits_slices() {
                break;
            }
            let (from, bytes) = self.tag_lock.take_deferred().expect("they were counted");
            self.message(from, &bytes, turn);
        }
        if let Some(parked) = self.tag_lock.take_parked() {
            for id in parked {
                let Some(operation) = self.operations.get_mut(id) else { continue };
                operation.task.is_parked = false;
                // While parked, the operation may have missed the notice that a link has capacity.
                operation.end_congestions();
                self.with(id, turn, Self::check);
            }
            self.begin_queued(turn);
        }
        self.timers.set(Timer::Slices, self.tag_lock.is_due().then_some(Instant::default()));
    }

    /// Handles a message about a lease, and resumes the operations that have waited for it.
    pub(crate) fn lease_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        message: &LeaseMessage<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if matches!(message, LeaseMessage::Lease { .. })
            && (self.is_migrating() || self.barriers.pauses_requests(turn.now))
        {
            return;
        }
        for id in self.read_cache.on_lease_message(from, message, &mut shared!(self), turn) {
            self.with(id, turn, |this, operation, turn| match &operation.phase {
                Phase::Writing(_) => this.evaluate_acks(operation, turn),
                Phase::Reading(read) if read.is_write_back => this.read(operation, 0, turn),
                Phase::Committing(crate::state::phase::Commit::Leases) => {
                    this.await_holders(operation, turn)
                }
                _ => Step::Wait,
            });
        }
    }
}
