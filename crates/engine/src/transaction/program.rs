//! Runs [programs](ringlane_types::program) (multi-key commands as state machines) as steps of a
//! [transaction](super::plan), alone or within EXEC.
//!
//! The transaction claims the program's keys through requests that are never executed.
//! Once all locks are held, it moves to the core of
//! each request that the program issues, and waits for no other transaction.
//!
//! A program that runs alone starts with little memory for its working data and reply. If that
//! runs out before the first write, it restarts at the client's core with more. Among other
//! commands a program cannot restart, so its memory is estimated from the sizes of its values.
//!
//! In a cluster, a program on keys of one hash tag is a single request, which the keys' coordinator
//! runs. For other programs see [`fan_out`](super::clustered::fan_out).

use std::collections::VecDeque;

use super::keyspace::{Access, CoreKeys, Halt};
use super::messages::Messages;
use super::rollback::{ENTRY_FULL, UNDO_FULL};
use super::{
    OWN, Part, Participant, Pause, Planner, SHORT_REPLY_BYTES, Transaction, Verdict, place_of,
};
use crate::quantum;
use ringlane_programs::{Executor, Finish};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Key, KeyBuf};
use ringlane_types::program::{LockScope, Program, ProgramCall, ProgramContext, ProgramNeeds};
use ringlane_types::request::{Get, Operation, Request, Response};
use ringlane_types::time::Instant;
use ringlane_types::transaction::{MIXED_VERSIONS, ReplySizeEstimate};
use ringlane_types::{Budget, DatabaseMap, codec};

/// Maximum keys that one step of planning claims.
pub(super) const CLAIMS_AT_ONCE: usize = 256;

/// The programs of a transaction.
#[derive(Debug, Default)]
pub(super) struct Programs {
    running: Vec<Running>,
    replies: Messages,
    /// Offset of the next response whose reply has not been written yet.
    read: usize,
    /// Whether the transaction consists of a single program.
    is_alone: bool,
    /// Whether the programs only read, and need not be atomic.
    may_fan_out: bool,
    /// The cores whose next responses belong to programs that a coordinator has run.
    coordinated: VecDeque<u32>,
    /// The keys of the last program that are not claimed yet.
    unclaimed: Option<Box<Unclaimed>>,
}

/// The keys of a command that planning has yet to claim.
#[derive(Debug)]
struct Unclaimed {
    database: Database,
    /// The command's arguments, and the offset of the next source.
    arguments: Vec<u8>,
    offset: usize,
    /// The distance between two sources, and the maximum number that is left.
    step: usize,
    left: usize,
    /// The target and the staging key, which are claimed after the sources.
    written: Vec<KeyBuf>,
}

/// A program, and the context in which its requests execute.
#[derive(Debug)]
struct Running {
    /// `None` once the program has finished.
    program: Option<Box<dyn Program>>,
    executor: Executor,
    needs: ProgramNeeds,
    claims: Vec<Claim>,
    /// The swaps of databases by earlier commands of the transaction.
    databases: DatabaseMap,
}

/// A key that is locked for a program, with the part and request that lock it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    core: u32,
    number: usize,
    hash: KeyHash,
}

impl Programs {
    pub(super) fn bytes(&self) -> usize {
        let claims = self.running.iter().map(|it| size_of::<Running>() + it.needs.own_bytes);
        let unclaimed = self.unclaimed.as_ref().map_or(0, |it| it.arguments.len());
        self.replies.bytes() + unclaimed + claims.sum::<usize>()
    }

    /// The number of programs.
    pub(super) fn count(&self) -> usize {
        self.running.len()
    }

    /// Whether the program with this number may write.
    pub(super) fn writes(&self, number: usize) -> bool {
        self.running[number].needs.writes
    }

    /// Whether the programs need locks, so that a cluster cannot run them.
    pub(super) fn need_locks(&self) -> bool {
        !self.running.is_empty() && !self.fan_out()
    }

    /// Whether there is a single program that a cluster can run without locks.
    pub(super) fn fan_out(&self) -> bool {
        self.is_alone && self.may_fan_out
    }

    /// Whether the transaction consists of one program.
    pub(super) fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// The unfinished program with this number, and its executor.
    pub(super) fn running(&mut self, number: usize) -> (&mut dyn Program, &mut Executor) {
        let Running { program, executor, .. } = &mut self.running[number];
        (program.as_deref_mut().expect("a finished program does not run again"), executor)
    }

    /// Returns the maximum reply size of program `number`. The program's keys must be locked.
    pub(super) fn estimate(
        &self,
        number: usize,
        (parts, expected): (&[Part], &mut ReplySizeEstimate),
        most: usize,
    ) -> usize {
        let Running { needs, claims, .. } = &self.running[number];
        if self.is_alone {
            return needs.capacity_min;
        }
        let held = |claim: &Claim| parts[place_of(parts, claim.core)].planned.held[claim.number];
        let keys = claims.iter().map(|claim| (claim.hash, held(claim) as usize));
        SHORT_REPLY_BYTES + expected.program_bytes(needs, keys, most)
    }
}

impl Transaction {
    /// Whether the transaction is a program that a cluster runs without locks.
    pub(super) fn fans_out(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.programs.fan_out())
    }

    pub(super) fn programs(&mut self) -> &mut Programs {
        &mut self.plan.as_mut().expect("programs are steps").programs
    }

    /// Marks the transaction as consisting of a single program.
    pub(super) fn leave_program_alone(&mut self) {
        self.programs().is_alone = true;
    }

    /// Records how program `number` has ended, and returns the cost in requests. A standalone node
    /// `can_roll_back`.
    pub(super) fn finish_program(
        &mut self,
        number: usize,
        finish: Finish,
        can_roll_back: bool,
        item_bytes_max: usize,
    ) -> u32 {
        if let Finish::NeedsCapacity(bytes) = finish {
            self.verdict = Verdict::NeedsCapacity(bytes);
            return 1;
        }
        let plan = self.plan.as_mut().expect("programs are steps");
        let Programs { running, replies, .. } = &mut plan.programs;
        if let Some(mut program) = running[number].program.take() {
            plan.publications.insert_script(number, program.take_publications());
        }
        let (executor, before) = (std::mem::take(&mut running[number].executor), replies.bytes());
        replies.push_reply(&executor.reply());
        let bytes = replies.bytes() - before;
        if finish == Finish::Aborted && can_roll_back {
            self.abort(&executor.reply());
        }
        self.count_reply(bytes, item_bytes_max);
        1 + quantum::of_input(bytes)
    }

    /// Returns the response of the next program.
    pub(super) fn next_program_reply(&mut self) -> Response<'_> {
        if let Some(core) = self.programs().coordinated.pop_front() {
            return self.next_reply(core);
        }
        let programs = self.programs();
        let (message, next) = programs.replies.at(programs.read).expect("one for each program");
        programs.read = next;
        codec::decode_response(message).expect(OWN)
    }
}

impl Planner<'_> {
    /// Refuses a program that an older member of the cluster could not run.
    pub(super) fn check_link_version(&self, call: ProgramCall<'_>) -> Result<(), &'static str> {
        let has_substitute = call.kind.single_request().is_some();
        if self.is_too_new(call) && !has_substitute { Err(MIXED_VERSIONS) } else { Ok(()) }
    }

    fn is_too_new(&self, call: ProgramCall<'_>) -> bool {
        let view = self.coordinator.and_then(|coordinator| coordinator.view());
        view.is_some_and(|it| it.roster().link_version() < call.kind.link_version())
    }

    /// Adds a command on several keys of `database`.
    pub(super) fn plan_call(
        &self,
        transaction: &mut Transaction,
        call: ProgramCall<'_>,
        (database, now): (Database, Instant),
    ) {
        if let Some(key) = self.sole_tag(call, database) {
            let (function, step) = match call.kind.single_request() {
                Some(function) if self.is_too_new(call) => (function, call.to_timed_arguments(now)),
                _ => (KeyCommand::Program, call.to_step()),
            };
            let hash = self.router.hash(key);
            let operation = Operation::Call(Call::new(function, Arguments(&step)));
            return self.plan_step(transaction, &Request { key: key.bytes, hash, operation });
        }
        self.plan_travelling(transaction, call, database);
    }

    /// Adds a multi-key command that runs from this node, whatever the tags of its keys. More than
    /// [`CLAIMS_AT_ONCE`] sources are left to [`Planner::claim_next_keys`].
    pub(super) fn plan_travelling(
        &self,
        transaction: &mut Transaction,
        call: ProgramCall<'_>,
        database: Database,
    ) {
        let staging = call.staging();
        let staging = staging.as_deref().map(|bytes| Key { database, bytes });
        let program = ringlane_programs::start(call, database);
        let mut needs = ringlane_programs::needs(call);
        if self.router.pinned().contains(database) {
            needs.reach = needs.reach.min(LockScope::Cores);
        }
        let keys = call.keys_in(database).chain(staging);
        let is_long =
            call.arguments.0.len() > CLAIMS_AT_ONCE && call.sources().nth(CLAIMS_AT_ONCE).is_some();
        let keys = keys.take(if is_long { 0 } else { usize::MAX });
        self.plan_program(transaction, (program, needs), keys, database);
        if is_long {
            let (sources, step, left) = call.source_list();
            let written = call.target_in(database).into_iter().chain(staging).map(KeyBuf::from);
            let (arguments, written) = (sources.0.to_vec(), written.collect());
            let unclaimed = Unclaimed { database, arguments, offset: 0, step, left, written };
            transaction.programs().unclaimed = Some(Box::new(unclaimed));
        }
        // A program without keys only returns an error.
        transaction.programs().may_fan_out = !needs.writes || call.keys().next().is_none();
    }

    /// A key of a command in `database`, if there is a cluster and all keys that the command may
    /// use have the same hash tag.
    pub(super) fn sole_tag<'k>(
        &self,
        call: ProgramCall<'k>,
        database: Database,
    ) -> Option<Key<'k>> {
        self.coordinator?;
        let first = Key { database, bytes: call.keys().next()? };
        let first = call.target_in(database).filter(|it| it.database == database).unwrap_or(first);
        let has_tag =
            |key: Key<'_>| key.tag(self.router.pinned()) == first.tag(self.router.pinned());
        let stays = call.reach() < LockScope::Node || self.router.pinned().contains(database);
        (stays && call.keys_in(database).all(has_tag)).then_some(first)
    }

    /// Adds a request that stands for a program which the coordinator of its key runs.
    pub(super) fn plan_step(&self, transaction: &mut Transaction, request: &Request<'_>) {
        let core = self.router.owner(request);
        transaction.begin_stage().programs.coordinated.push_back(core);
        transaction.push(core, request);
    }

    /// Adds a program that names `keys` and starts in `database`, after all other commands.
    pub(super) fn plan_program<'k>(
        &self,
        transaction: &mut Transaction,
        (program, needs): (Box<dyn Program>, ProgramNeeds),
        keys: impl Iterator<Item = Key<'k>>,
        database: Database,
    ) {
        let databases = transaction.begin_stage().databases;
        assert!(transaction.programs().unclaimed.is_none(), "the last program has all its claims");
        let claims: Vec<_> = keys.map(|key| self.claim(transaction, key, &databases)).collect();
        if needs.reach == LockScope::Node {
            transaction.push_for_all(None, self.router.config().core_count);
        } else if claims.is_empty() {
            transaction.part(self.router.core());
        }
        let plan = transaction.begin_stage();
        plan.is_exclusive |= needs.reach > LockScope::Keys;
        plan.push_program(plan.programs.running.len());
        let (program, executor) = (Some(program), Executor::new(database));
        plan.programs.running.push(Running { program, executor, needs, claims, databases });
        transaction.begin_stage();
    }

    /// Claims further keys of the last program. Returns their number, 0 if none was left.
    pub(super) fn claim_next_keys(&self, transaction: &mut Transaction) -> usize {
        let Some(programs) = transaction.plan.as_mut().map(|plan| &mut plan.programs) else {
            return 0;
        };
        let Some(mut unclaimed) = programs.unclaimed.take() else { return 0 };
        let databases = programs.running.last().expect("the keys are a program's").databases;
        let Unclaimed { database, arguments, offset, step, left, written } = &mut *unclaimed;
        let (mut rest, mut claims) = (Arguments(&arguments[*offset..]), Vec::new());
        while claims.len() < CLAIMS_AT_ONCE.min(*left)
            && let Some(bytes) = rest.next()
        {
            claims.push(self.claim(transaction, Key { database: *database, bytes }, &databases));
            rest.by_ref().take(*step - 1).for_each(drop);
        }
        (*offset, *left) = (arguments.len() - rest.0.len(), *left - claims.len());
        if *left == 0 || rest.0.is_empty() {
            claims.extend(written.iter().map(|key| self.claim(transaction, key.get(), &databases)));
        } else {
            transaction.programs().unclaimed = Some(unclaimed);
        }
        transaction
            .programs()
            .running
            .last_mut()
            .expect("it is still there")
            .claims
            .extend(&claims);
        claims.len()
    }

    /// Names keys that a program which locks all keys will use, so that they are checked like others.
    pub(super) fn declare_keys<'k>(
        &self,
        transaction: &mut Transaction,
        keys: impl Iterator<Item = Key<'k>>,
    ) {
        let databases = transaction.begin_stage().databases;
        keys.take(CLAIMS_AT_ONCE).for_each(|key| _ = self.claim(transaction, key, &databases));
    }

    /// Adds the request that locks `key` for a program.
    pub(super) fn claim(
        &self,
        transaction: &mut Transaction,
        key: Key<'_>,
        databases: &DatabaseMap,
    ) -> Claim {
        let hash = databases.stored_hash(self.router.hash(key));
        let request = Request { key: key.bytes, hash, operation: Operation::Get(Get::INSPECT) };
        let part = transaction.part(self.router.owner(&request));
        let number = part.requests.count();
        part.planned.claims.push(number);
        part.requests.push_request(&request);
        Claim { core: part.core, number, hash }
    }
}

impl Participant<'_> {
    /// Runs program `number` until it ends or needs another core. Returns that core, or `None` if
    /// the program has ended.
    pub(super) fn run_program(
        &mut self,
        transaction: &mut Transaction,
        number: usize,
        now: Instant,
        budget: &mut Budget,
    ) -> Result<Option<u32>, Pause> {
        let context = self.context_in(transaction, now);
        let Transaction { plan, parts, unfinished, client, .. } = transaction;
        let programs = &mut plan.as_mut().expect("programs are steps").programs;
        let Running { program, executor, databases, .. } = &mut programs.running[number];
        let program = program.as_deref_mut().expect("a finished program does not run again");
        let access = Access::Locked { parts, continuation: unfinished };
        let keys = &mut CoreKeys {
            participant: self,
            client: *client,
            context,
            databases,
            access,
            budget,
        };
        match executor.run(program, keys) {
            Ok(finish) => {
                let most = self.router.item_bytes_max();
                let spent = transaction.finish_program(
                    number,
                    finish,
                    self.storage.cluster.is_none(),
                    most,
                );
                budget.spend(spent);
            }
            Err(Halt::UndoFull) => transaction.abort(&Response::Data(EncodedResp(UNDO_FULL))),
            Err(Halt::EntryFull) => transaction.abort(&Response::Data(EncodedResp(ENTRY_FULL))),
            Err(Halt::Core(core)) => return Ok(Some(core)),
            Err(Halt::Turn) => return Err(Pause),
        }
        Ok(None)
    }

    /// The context of a program of `transaction`. Only a program that runs alone can restart with
    /// more capacity.
    pub(super) fn context_in(&self, transaction: &mut Transaction, now: Instant) -> ProgramContext {
        let Transaction { capacity, capacity_max, reply_capacity, .. } = *transaction;
        let context = match transaction.programs().is_alone {
            true => self.router.program_context(now, capacity, capacity_max),
            false => ProgramContext {
                reply_bytes_max: reply_capacity,
                ..self.router.program_context(now, reply_capacity, reply_capacity)
            },
        };
        ProgramContext { now: transaction.times.at(now), ..context }
    }
}
