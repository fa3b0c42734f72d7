//! Drives the state machine of operations: each event is applied to one operation and yields its
//! next [`Step`].

use super::super::identity::NodeKey;
use super::super::message::OperationId;
use super::super::store::ReplicaStore;
use super::operation::{Ending, Operation, Progress, Step};
use super::phase::{Congested, Phase};
use super::{CHECK_EVERY, Coordinator, Effects, Members, Timer, Turn};
use ringlane_ring::REPLICAS_MAX;
use ringlane_types::time::Instant;

/// Steps that one event can cause. Each step needs something new: a view, a newer version, another
/// range transfer; so an operation that takes more makes no progress and never will.
const STEPS_MAX: u32 = 1000;

impl Coordinator {
    /// Starts an operation, by `first`, and has it checked from now on while it waits.
    pub(super) fn start<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: Box<Operation>,
        turn: &mut Turn<'_, S, O>,
        first: impl FnOnce(&mut Self, &mut Operation, &mut Turn<'_, S, O>) -> Step,
    ) {
        let (id, may_be_hedged) = (operation.task.id, self.may_be_hedged(&operation.task));
        match self.run(operation, turn, first) {
            Progress::Ended => {}
            Progress::Waits if may_be_hedged => self.hedge_later(id, turn.now),
            Progress::Waits => self.check_later(id, turn.now),
        }
    }

    /// Has an operation checked after [`CHECK_EVERY`].
    pub(super) fn check_later(&mut self, id: OperationId, now: Instant) {
        let at = now.after(CHECK_EVERY);
        if self.checks.is_empty() {
            self.timers.set(Timer::Checks, Some(at));
        }
        debug_assert!(self.checks.back().is_none_or(|(last, _)| *last <= at), "in order");
        self.checks.push_back((at, id));
    }

    /// Runs `act` on the operation `id`, if it is still in progress.
    pub(super) fn with<S: ReplicaStore, O: Effects>(
        &mut self,
        id: OperationId,
        turn: &mut Turn<'_, S, O>,
        act: impl FnOnce(&mut Self, &mut Operation, &mut Turn<'_, S, O>) -> Step,
    ) -> Progress {
        match self.operations.lend(id) {
            Some(operation) if self.holding.is_active() || operation.task.is_parked => {
                self.run_beside_hold(operation, turn, act)
            }
            Some(operation) => self.run(operation, turn, act),
            None => Progress::Ended,
        }
    }

    /// Runs `act` on a lent operation, executes the resulting steps, and returns the operation to
    /// the table.
    pub(super) fn run<S: ReplicaStore, O: Effects>(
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
        if self.settings.replication.replicas() > 1 {
            let awaited = operation.awaited().filter(|_| progress == Progress::Waits);
            self.replica_selector.recount(&mut operation.task.counted, awaited);
        }
        self.review_reservation(&operation);
        self.operations.give_back(operation, progress);
        progress
    }

    /// Starts the queued requests whose predecessor has its reply. A request that has waited until
    /// its deadline ends without an attempt: otherwise each of many requests for one silent replica
    /// would delay the next by a whole timeout.
    pub(super) fn begin_queued<S: ReplicaStore, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        while self.intents.has_woken() {
            self.resume_woken(turn);
        }
        while let Some(id) = self.key_queues.take_ready() {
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
        assert!(self.operations.lent() == 0, "an operation was not given back");
    }

    /// Checks the operations that are due.
    pub(super) fn run_checks<S: ReplicaStore, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        if !self.timers.is_due(Timer::Checks, turn.now) {
            return;
        }
        let mut left = self.checks.len();
        while left > 0 && self.checks.front().is_some_and(|(at, _)| *at <= turn.now) {
            left -= 1;
            let (_, id) = self.checks.pop_front().expect("just looked at");
            if self.with(id, turn, Self::check) == Progress::Waits {
                self.check_later(id, turn.now);
            }
        }
        let next = self.checks.front().map(|(at, _)| *at);
        assert!(next.is_none_or(|at| at > turn.now), "all that was due has been checked");
        self.timers.set(Timer::Checks, next);
        debug_assert!(self.operations.is_counted_right(), "all that is held is counted");
    }

    /// Checks all operations selected by `concerned`.
    pub(super) fn recheck<S: ReplicaStore, O: Effects>(
        &mut self,
        concerned: impl Fn(&Operation) -> bool,
        turn: &mut Turn<'_, S, O>,
    ) {
        for id in self.operations.ids(concerned) {
            self.with(id, turn, Self::check);
        }
    }

    /// Operations that wait for `node` need not wait any longer.
    pub(super) fn node_went<S: ReplicaStore, O: Effects>(
        &mut self,
        node: NodeKey,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.doubt_all(|intent| intent.coordinator == node && intent.operation.is_none());
        self.recheck(|operation| operation.waits_for(node), turn);
    }

    /// Checks an operation in progress: whether it has timed out, its view is still in effect, and
    /// the nodes it waits for are still present.
    pub(super) fn check<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if let Phase::Queued = operation.phase {
            return Step::Wait;
        }
        if operation.task.asked.until <= turn.now {
            return self.give_up(operation, turn);
        }
        let stamp = self.topology.stamp();
        let Operation { task, phase } = operation;
        match phase {
            Phase::Queued | Phase::Waiting => Step::Route,
            Phase::Forwarded(_) => self.check_forwarded(operation, turn),
            Phase::Congested(Congested { with, stamp: its_stamp }) => {
                let may_wait = self.topology.peers.may_be_asked(with.node, turn.now);
                if may_wait && *its_stamp == stamp { Step::Wait } else { Step::Route }
            }
            Phase::Reading(read) if self.is_impatient(task, turn.now) => {
                let (needed, reached) = (read.needed(), read.replicas.replied() as u8);
                Step::End(Ending::Short { needed, reached })
            }
            Phase::Fetching(fetch) if fetch.stamp == stamp => {
                self.record_arrivals(task.key.get(), &mut fetch.holders, turn);
                self.check_replicas(task, &mut fetch.holders, false, turn);
                self.fetch(operation, turn)
            }
            Phase::Reading(read) if read.stamp == stamp => {
                self.record_arrivals(task.key.get(), &mut read.replicas, turn);
                self.check_replicas(task, &mut read.replicas, false, turn);
                self.read(operation, REPLICAS_MAX, turn)
            }
            Phase::Fetching(_) | Phase::Reading(_) => Step::Route,
            Phase::Executing => unreachable!("only its slices act on it"),
            Phase::Writing(_) => self.check_write(operation, turn),
        }
    }
}

/// The replicas of an operation, which are asked once more.
fn members_of(phase: &Phase) -> Members {
    match phase {
        Phase::Reading(read) => read.replicas.members().collect(),
        Phase::Writing(write) => write.replicas.members().collect(),
        _ => unreachable!("only what was read, or refused, is performed next"),
    }
}
