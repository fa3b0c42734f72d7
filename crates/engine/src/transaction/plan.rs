//! Orders the execution of transactions whose commands depend on earlier results on other cores, as
//! with RENAME or FLUSHALL inside MULTI.
//!
//! Such a transaction first gets all its locks, like any other. It then moves from
//! core to core in command order, which is its *plan*, and only afterwards unlocks. The transaction
//! waits for no other in the meantime, so no new deadlock is possible. Independent commands form a
//! *stage*, which visits each core once.
//!
//! A transaction with a command on all keys locks all cores entirely. Databases are swapped last,
//! as the cores are unlocked; until then, requests use the database numbers from the start of the
//! transaction.
//!
//! Rejected alternative: dispatching the stages from the connection, which may have to wait for its
//! client while keys are locked.

use super::Participant;
use super::flush::OnAllKeys;
use super::program::Programs;
use super::publishing::Publications;
use super::{Part, Pause, Phase, SHORT_REPLY_BYTES, Transaction, Verdict, decoded, place_of};
use ringlane_types::Budget;
use ringlane_types::DatabaseMap;
use ringlane_types::key::{Database, Databases};
use ringlane_types::time::Instant;
use ringlane_types::transaction::Role;

/// The cost per core, in requests, of a step on all keys.
const ALL_KEYS_REQUESTS: u32 = 64;

/// The order in which the requests of all parts execute.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) steps: Vec<PlanStep>,
    pub(super) programs: Programs,
    pub(super) publications: Publications,
    /// The first step of the last stage.
    stage: usize,
    /// The current step and, for a step on all keys, the number of cores that have executed it.
    due: (usize, usize),
    /// Whether the transaction locks whole cores instead of single keys.
    pub(super) is_exclusive: bool,
    /// Maps the database numbers of the next command to those at the start of the transaction.
    pub(super) databases: DatabaseMap,
    /// `databases` after each swap, with the number of the steps before it.
    swaps: Vec<(usize, DatabaseMap)>,
    /// How many of the [`PlanStep::Flush`] have executed.
    flushes: usize,
}

/// One step of a plan, which runs on one core or on several in turn.
#[derive(Clone, Copy, Debug)]
pub(super) enum PlanStep {
    /// The requests of this core's part before the one with the number `end`.
    Requests { core: u32, end: usize },
    /// Flushes these databases.
    Flush(Databases),
    /// Runs the program with this number, on the cores that own its keys.
    Program(usize),
}

/// A part's state for a plan.
#[derive(Debug, Default)]
pub(super) struct PartPlan {
    /// For each request, the length of its key's value when the key was locked.
    pub(super) held: Vec<u32>,
    /// The ascending numbers of the requests that only lock a key for a program.
    pub(super) claims: Vec<usize>,
    /// The byte offset and index of the next request.
    cursor: (usize, usize),
}

impl PartPlan {
    pub(super) fn bytes(&self) -> usize {
        size_of_val(&self.held[..]) + size_of_val(&self.claims[..])
    }
}

impl Part {
    /// Returns whether request `number` is a condition or a command.
    pub(super) fn role(&self, number: usize) -> Role {
        self.watched.get(number).map_or(Role::Command, |seen| Role::Condition(*seen))
    }
}

impl Plan {
    /// Extends the current stage to the first `end` requests of the part for `core`.
    pub(super) fn extend(&mut self, core: u32, end: usize) {
        let is_there = |step: &&mut PlanStep| matches!(step, PlanStep::Requests { core: it, .. } if *it == core);
        match self.steps[self.stage..].iter_mut().find(is_there) {
            Some(step) => *step = PlanStep::Requests { core, end },
            None => self.steps.push(PlanStep::Requests { core, end }),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&self.steps[..]) + self.programs.bytes() + self.publications.bytes()
    }

    /// Swaps two databases for the steps that are added from here on.
    pub(super) fn swap(&mut self, databases: [Database; 2]) {
        self.databases.swap(databases);
        self.swaps.push((self.steps.len(), self.databases));
    }

    /// What `databases` was when the current step was planned.
    fn due_databases(&self) -> DatabaseMap {
        let earlier = &self.swaps[..self.swaps.partition_point(|(steps, _)| *steps <= self.due.0)];
        earlier.last().map(|(_, databases)| *databases).unwrap_or_default()
    }

    /// Appends a step that runs the program with this number.
    pub(super) fn push_program(&mut self, number: usize) {
        self.steps.push(PlanStep::Program(number));
    }

    /// Whether the plan changes nothing beyond what the requests of the parts change.
    pub(super) fn only_reads(&self) -> bool {
        let reads = |step: &PlanStep| match *step {
            PlanStep::Requests { .. } => true,
            PlanStep::Program(number) => !self.programs.writes(number),
            PlanStep::Flush(_) => false,
        };
        self.steps.iter().all(reads) && self.databases.is_identity()
    }
}

impl Transaction {
    /// Starts a stage: requests added from here on execute after all earlier requests. Returns the
    /// plan.
    pub(super) fn begin_stage(&mut self) -> &mut Plan {
        let plan = self.plan.get_or_insert_with(|| {
            let parts = self.parts.iter().filter(|part| part.requests.count() > part.watched.len());
            let step =
                |part: &Part| PlanStep::Requests { core: part.core, end: part.requests.count() };
            Box::new(Plan { steps: parts.map(step).collect(), ..Plan::default() })
        });
        plan.stage = plan.steps.len();
        plan
    }

    /// Makes the next request, which is for `core`, execute after all earlier requests.
    pub(super) fn order_next_request(&mut self, core: u32) {
        let is_last = match &self.plan {
            Some(plan) => {
                matches!(plan.steps.last(), Some(PlanStep::Requests { core: last, .. }) if *last == core)
            }
            None => self.parts.iter().all(|part| part.core == core),
        };
        if !is_last {
            self.begin_stage();
        }
    }

    /// Plans to lock all cores below `core_count` and run `step` on each. Returns the plan.
    pub(super) fn push_for_all(&mut self, step: Option<PlanStep>, core_count: u32) -> &mut Plan {
        for core in 0..core_count {
            self.part(core);
        }
        let plan = self.begin_stage();
        plan.is_exclusive = true;
        plan.steps.extend(step.map(|step| match step {
            PlanStep::Flush(databases) => PlanStep::Flush(plan.databases.stored_in(databases)),
            PlanStep::Requests { .. } | PlanStep::Program(_) => {
                unreachable!("they are not for all cores")
            }
        }));
        self.begin_stage()
    }

    /// Whether the transaction locks whole cores instead of single keys.
    pub(super) fn is_exclusive(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.is_exclusive)
            || self.on_all_keys.is_some_and(OnAllKeys::needs_locks)
    }

    /// Gives the transaction a plan in which later requests may share the steps of the earlier ones.
    pub(super) fn begin_shared_stage(&mut self) {
        self.begin_stage().stage = 0;
    }

    /// Whether the current step is a program.
    pub(super) fn is_in_program(&self) -> bool {
        let due = self.plan.as_ref().and_then(|plan| plan.steps.get(plan.due.0));
        matches!(due, Some(PlanStep::Program(_)))
    }

    /// Returns how many flushes the transaction has executed among other commands.
    pub fn flushes(&self) -> usize {
        self.plan.as_ref().map_or(0, |plan| plan.flushes)
    }

    /// Rewinds the plan to its start.
    pub(super) fn rewind(&mut self) {
        let Some(plan) = &mut self.plan else { return };
        plan.due = (0, 0);
        for Part { planned, .. } in &mut self.parts {
            (planned.cursor, planned.held) = ((0, 0), Vec::new());
        }
    }

    /// Estimates the maximum size of the replies once all keys are locked, since a value may be
    /// read under the key that it was moved to. `most` is the maximum length of a value.
    pub(super) fn estimate(&mut self, most: usize, budget: &mut Budget) -> Result<(), Pause> {
        let is_top = self.due + 1 == self.parts.len() && self.verdict == Verdict::Executed;
        let Some(plan) = self.plan.as_mut().filter(|_| is_top) else { return Ok(()) };
        while let Some(&step) = plan.steps.get(plan.due.0) {
            if let PlanStep::Program(number) = step {
                budget.take_one().then_some(()).ok_or(Pause)?;
                let known = (&self.parts[..], &mut self.expected);
                self.expected_bytes += plan.programs.estimate(number, known, most);
            } else if let PlanStep::Requests { core, end } = step {
                let at = place_of(&self.parts, core);
                let part = &mut self.parts[at];
                while let (position, number) = part.planned.cursor
                    && number < end
                {
                    budget.take_one().then_some(()).ok_or(Pause)?;
                    let (message, next) = part.requests.at(position).expect("as many as its steps");
                    let request = decoded(message, &DatabaseMap::default());
                    let held = || part.planned.held[number] as usize;
                    let value_bytes = match number < part.watched.len() {
                        true => 0,
                        false => self.expected.value_bytes((&request, message.len()), most, held),
                    };
                    self.expected_bytes += SHORT_REPLY_BYTES + request.key.len() + value_bytes;
                    part.planned.cursor = (next, number + 1);
                }
            }
            plan.due.0 += 1;
        }
        self.expected_bytes += self.expected.work_bytes_max();
        self.rewind();
        Ok(())
    }
}

impl Participant<'_> {
    /// Executes a plan until it ends or moves to another core. Returns the next core.
    pub(super) fn advance_plan(
        &mut self,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut Budget,
    ) -> Result<u32, Pause> {
        loop {
            let plan = transaction.plan.as_mut().expect("it follows one");
            let (due, visited) = plan.due;
            let goes_on = transaction.verdict == Verdict::Executed;
            let Some(&step) = plan.steps.get(due).filter(|_| goes_on) else {
                if goes_on && let Some(core) = self.publish(&mut plan.publications, budget)? {
                    return Ok(core);
                }
                // All parts are locked, so the way down can start at this core and wrap around.
                let count = transaction.parts.len();
                let here = transaction.parts.iter().position(|it| it.core == self.router.core());
                let first = here.filter(|_| !plan.is_exclusive).unwrap_or(count - 1);
                transaction.last = (first + 1) % count;
                return Ok(transaction.go_to(first, Phase::Executing));
            };
            let planned = plan.due_databases();
            let recorded = self.storage.shard.changes_recorded();
            let core = match step {
                PlanStep::Requests { core, .. } => core,
                PlanStep::Flush(_) => transaction.parts[visited].core,
                PlanStep::Program(number) => {
                    let outcome = self.run_program(transaction, number, now, budget);
                    self.renumber_as_planned(recorded, &planned);
                    if let Some(core) = outcome? {
                        return Ok(core);
                    }
                    transaction.plan.as_mut().expect("it follows one").due.0 += 1;
                    continue;
                }
            };
            if core != self.router.core() {
                return Ok(core);
            }
            if let PlanStep::Requests { end, .. } = step {
                let outcome = self.execute_step(transaction, end, now, budget);
                self.renumber_as_planned(recorded, &planned);
                outcome?;
                transaction.plan.as_mut().expect("it follows one").due.0 += 1;
                continue;
            }
            if budget.is_spent() {
                return Err(Pause);
            }
            if let PlanStep::Flush(databases) = step {
                self.commit_for_flush(&mut transaction.parts[visited], &planned, budget)?;
                plan.flushes += usize::from(visited == 0);
                self.flush_now(databases);
            }
            budget.spend(ALL_KEYS_REQUESTS);
            let is_last = visited + 1 == transaction.parts.len();
            plan.due = if is_last { (due + 1, 0) } else { (due, visited + 1) };
        }
    }

    /// Has the changes after the first `recorded` name the databases of their commands, although the `planned` swaps
    /// before those apply only at the end of the transaction.
    fn renumber_as_planned(&mut self, recorded: usize, planned: &DatabaseMap) {
        if !planned.is_identity() {
            let databases = self.router.databases();
            let renumbered = |stored| databases.stored(planned.shown(databases.shown(stored)));
            self.storage.shard.renumber_changes(recorded, renumbered);
        }
    }

    /// Executes the requests of this core's part up to number `end`.
    fn execute_step(
        &mut self,
        transaction: &mut Transaction,
        end: usize,
        now: Instant,
        budget: &mut Budget,
    ) -> Result<(), Pause> {
        let due = place_of(&transaction.parts, self.router.core());
        transaction.due = due;
        (transaction.position, transaction.number) = transaction.parts[due].planned.cursor;
        let outcome = self.execute_until(transaction, end, now, budget);
        transaction.parts[due].planned.cursor = (transaction.position, transaction.number);
        outcome
    }
}
