//! The driver of the replication coordinator's state machine: applies an event, such as a reply or
//! a timeout, to one request in progress, and executes the resulting [`Step`].

use crate::quorum::silent_replicas::check_replicas;
use crate::reads::stale::is_impatient;
use crate::records::Records;
use crate::state::operation::{Ending, Operation, Origin, Progress, Step};
use crate::state::phase::{Commit, Congested, Phase};
use crate::state::scheduler::hedging::may_be_hedged;
use crate::{Coordinator, Effects, Members, Timer, Turn};
use ringlane_cluster::message::OperationId;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_ring::REPLICAS_MAX;
use ringlane_types::time::Instant;

/// Steps that one event can cause. Each step needs something new: a view, a newer version, another
/// range transfer; so an operation that takes more makes no progress and never will.
const STEPS_MAX: u32 = 1000;

impl Coordinator {
    /// Starts an operation by running `first`, and schedules its checks if it has to wait.
    pub(crate) fn start<S: Records, O: Effects>(
        &mut self,
        operation: Box<Operation>,
        turn: &mut Turn<'_, S, O>,
        first: impl FnOnce(&mut Self, &mut Operation, &mut Turn<'_, S, O>) -> Step,
    ) {
        let id = operation.task.id;
        let hedges = may_be_hedged(&operation.task, &self.settings);
        if self.run(operation, turn, first) == Progress::Waits {
            self.look_again(id, hedges, turn.now);
        }
    }

    /// Schedules the next check of a waiting operation, which is sooner if it `hedges`.
    #[inline]
    pub(crate) fn look_again(&mut self, id: OperationId, hedges: bool, now: Instant) {
        match hedges {
            true => self.scheduler.hedge_later(id, &mut self.timers, now),
            false => self.scheduler.check_later(id, &mut self.timers, now),
        }
    }

    /// Runs `act` on the operation `id`, if it is still in progress.
    pub(crate) fn with<S: Records, O: Effects>(
        &mut self,
        id: OperationId,
        turn: &mut Turn<'_, S, O>,
        act: impl FnOnce(&mut Self, &mut Operation, &mut Turn<'_, S, O>) -> Step,
    ) -> Progress {
        match self.operations.lend(id) {
            Some(operation) if self.tag_lock.is_active() || operation.task.is_parked => {
                self.run_beside_hold(operation, turn, act)
            }
            Some(operation) => self.run(operation, turn, act),
            None => Progress::Ended,
        }
    }

    /// Runs `act` on a lent operation, executes the resulting steps, and returns the operation to
    /// the table.
    pub(crate) fn run<S: Records, O: Effects>(
        &mut self,
        mut operation: Box<Operation>,
        turn: &mut Turn<'_, S, O>,
        act: impl FnOnce(&mut Self, &mut Operation, &mut Turn<'_, S, O>) -> Step,
    ) -> Progress {
        let mut step = act(self, &mut operation, turn);
        let mut steps = 0;
        let progress = loop {
            steps += 1;
            assert!(steps < STEPS_MAX, "an operation makes no progress");
            step = match step {
                Step::Wait => break Progress::Waits,
                Step::Route => self.route(&mut operation, turn),
                Step::Fetch => self.begin_fetch(&mut operation, turn),
                Step::Coordinate => {
                    let members = self.topology.members(operation.task.asked.point);
                    self.coordinate(&mut operation, &members, turn)
                }
                Step::Read => self.read_again(&mut operation, turn),
                Step::Execute => {
                    let members = members_of(&operation.phase);
                    self.execute_write(&mut operation, &members, turn)
                }
                Step::End(ending) => {
                    self.end(&mut operation, ending, turn);
                    break Progress::Ended;
                }
            };
        };
        let writes = matches!(operation.phase, Phase::Writing(_));
        let goes_on = progress == Progress::Waits && operation.task.replied;
        assert!(writes || !goes_on, "only a write outlives its answer");
        if self.settings.copies().replicas() > 1 {
            let awaited = operation.awaited().filter(|_| progress == Progress::Waits);
            self.replica_selector.recount(&mut operation.task.counted, awaited);
        }
        if operation.task.chain.is_linked {
            self.chains.review(&operation, progress, &mut self.operations);
        }
        self.tag_lock.review_reservation(&operation, &mut self.timers);
        self.operations.give_back(operation, progress);
        progress
    }

    /// Starts the queued requests whose predecessor has its reply, and ends the requests of batches
    /// that have ended.
    pub(crate) fn begin_queued<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        if self.legacy.is_present() {
            self.resume_legacy(turn);
        }
        // Batches begin last, so that they take all writes that are ready.
        loop {
            if let Some((members, response)) = self.clients.batches().take_ended() {
                self.end_batch(&members, &response, turn);
            } else if let Some(id) = self.clients.take_ready() {
                match self.operations.get(id).map(|operation| &operation.task) {
                    // It has ended with its batch.
                    None => {}
                    Some(task) if task.is_batchable => {
                        let hash = self.settings.hash(task.key.get()).to_bits();
                        self.clients.batches().enlist(hash, id);
                    }
                    Some(_) => self.begin_waiting(id, turn),
                }
            } else if let Some((hash, firsts)) = self.clients.batches().take_due() {
                self.begin_batches(hash, &firsts, turn);
            } else if let Some(id) = self.chains.woken.pop_front() {
                if self.operations.get(id).is_some_and(|operation| {
                    matches!(operation.phase, Phase::Waiting | Phase::Committing(Commit::Messages))
                }) {
                    self.with(id, turn, Self::check);
                }
            } else {
                break;
            }
        }
        assert!(self.operations.lent() == 0, "an operation was not given back");
    }

    /// Starts a queued request. A request that has waited until its deadline ends without an
    /// attempt: otherwise each of many requests for one silent replica would delay the next by a
    /// whole timeout.
    pub(crate) fn begin_waiting<S: Records, O: Effects>(
        &mut self,
        id: OperationId,
        turn: &mut Turn<'_, S, O>,
    ) {
        let operation = self.operations.lend(id).expect("it waits until it is its turn");
        assert!(matches!(operation.phase, Phase::Queued), "it has not been started");
        self.start(operation, turn, |this, operation, turn| {
            let asked = operation.task.asked;
            if asked.until > turn.now {
                return this.begin(operation, turn);
            }
            let needed = this.needed(asked.kind, asked.consistency);
            Step::End(Ending::Short { needed, reached: 0 })
        });
    }

    /// Checks the operations that are due.
    pub(crate) fn run_checks<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        if !self.timers.is_due(Timer::Checks, turn.now) {
            return;
        }
        while let Some(id) = self.scheduler.next_check(&mut self.timers, turn.now) {
            if self.with(id, turn, Self::check) == Progress::Waits {
                self.scheduler.check_later(id, &mut self.timers, turn.now);
            }
        }
        debug_assert!(self.operations.is_counted_right(), "all that is held is counted");
    }

    /// Checks all operations selected by `concerned`.
    pub(crate) fn recheck<S: Records, O: Effects>(
        &mut self,
        concerned: impl Fn(&Operation) -> bool,
        turn: &mut Turn<'_, S, O>,
    ) {
        for id in self.operations.ids(concerned) {
            self.with(id, turn, Self::check);
        }
    }

    /// Rechecks the operations and intents that wait for `node`, which has become unreachable.
    pub(crate) fn node_went<S: Records, O: Effects>(
        &mut self,
        node: NodeKey,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.legacy.on_node_gone(node, &mut self.timers);
        self.recheck(|operation| operation.waits_for(node), turn);
    }

    /// Checks an operation in progress: whether it has timed out, its view is still in effect, and
    /// the nodes it waits for are still present.
    pub(crate) fn check<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if let Phase::Queued = operation.phase {
            return Step::Wait;
        }
        if let (true, Origin::Client(requester)) =
            (operation.task.is_batchable, operation.task.asked.origin)
        {
            self.clients.release_batch(requester, operation.task.key.get());
        }
        if operation.task.asked.until <= turn.now {
            return self.give_up(operation, turn);
        }
        let stamp = self.topology.stamp();
        let Operation { task, phase } = operation;
        match phase {
            Phase::Queued | Phase::Waiting => Step::Route,
            Phase::Forwarded(forwarded) if self.mode().routes_by_group() => {
                self.check_leader(task, forwarded, turn.now)
            }
            Phase::Forwarded(_) => self.check_forwarded(operation, turn),
            Phase::Committing(Commit::Leases) => self.await_holders(operation, turn),
            Phase::Committing(Commit::Messages) => self.await_messages(operation, turn),
            Phase::Committing(_) if is_impatient(task, &self.settings, turn.now) => Step::Route,
            Phase::Committing(Commit::Log) if self.passes_uncommitted(task) => {
                self.await_holders(operation, turn)
            }
            Phase::Committing(_) | Phase::Inquiring => Step::Wait,
            Phase::Congested(Congested { with, stamp: its_stamp }) => {
                let may_wait = self.topology.peers.may_be_asked(with.node, turn.now);
                if may_wait && *its_stamp == stamp { Step::Wait } else { Step::Route }
            }
            Phase::Reading(read) if is_impatient(task, &self.settings, turn.now) => {
                let needed = read.needed();
                let reached = read.replicas.replied() as u8;
                Step::End(Ending::Short { needed, reached })
            }
            Phase::Fetching(fetch) if fetch.stamp == stamp => {
                self.catch_ups.record_arrivals(task.key.get(), &mut fetch.holders, turn);
                let shared = &mut shared!(self);
                check_replicas(task, &mut fetch.holders, false, &mut self.handoff, shared, turn);
                self.fetch(operation, turn)
            }
            Phase::Reading(read) if read.stamp == stamp => {
                self.catch_ups.record_arrivals(task.key.get(), &mut read.replicas, turn);
                let shared = &mut shared!(self);
                check_replicas(task, &mut read.replicas, false, &mut self.handoff, shared, turn);
                self.read(operation, REPLICAS_MAX, turn)
            }
            Phase::Fetching(_) | Phase::Reading(_) => Step::Route,
            Phase::Executing => unreachable!("only its slices act on it"),
            Phase::Writing(_) => self.check_write(operation, turn),
        }
    }

    /// Queues operation `id` for a retry when the link with `peer` has capacity.
    pub(crate) fn wait_for_capacity(&mut self, peer: Peer, id: OperationId) {
        assert!(peer.node != self.topology.me, "there is always room for the own store");
        self.counters.congested += 1;
        self.scheduler.enqueue_congested(peer, id, &self.operations);
    }

    /// Makes the operation wait until the link with `peer` has capacity for its request or reply.
    pub(crate) fn congest(&mut self, operation: &mut Operation, peer: Peer) -> Step {
        assert!(!operation.task.replied, "nobody waits for room to no end");
        operation.phase = Phase::Congested(Congested { with: peer, stamp: self.topology.stamp() });
        self.wait_for_capacity(peer, operation.task.id);
        Step::Wait
    }

    /// Like [`Coordinator::with`] for a lent operation, during a tag hold or after one has parked
    /// the operation.
    #[cold]
    pub(crate) fn run_beside_hold<S: Records, O: Effects>(
        &mut self,
        mut operation: Box<Operation>,
        turn: &mut Turn<'_, S, O>,
        act: impl FnOnce(&mut Self, &mut Operation, &mut Turn<'_, S, O>) -> Step,
    ) -> Progress {
        if self.tag_lock.park_if_frozen(&mut operation) {
            self.operations.give_back(operation, Progress::Waits);
            return Progress::Waits;
        }
        // The view changed while the operation was parked: replies of the old view must not count.
        let stamp = operation.phase.stamp().filter(|_| operation.task.is_parked);
        if stamp.is_some_and(|stamp| stamp != self.topology.stamp()) {
            return self.run(operation, turn, Self::check);
        }
        self.run(operation, turn, act)
    }
}

/// Returns the replicas of an operation's current phase, to ask them again.
fn members_of(phase: &Phase) -> Members {
    match phase {
        Phase::Reading(read) => read.replicas.members().collect(),
        Phase::Writing(write) => write.replicas.members().collect(),
        _ => unreachable!("only what was read, or refused, is performed next"),
    }
}
