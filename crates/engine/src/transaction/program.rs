//! Runs [programs](ringlane_types::program) (multi-key commands as state machines) as steps of a
//! [transaction](super::script), alone or within EXEC.
//!
//! The transaction first visits the cores in ascending order and locks the program's keys through
//! *claims*: requests that are never executed. Once all locks are held, it moves to the core of
//! each request that the program issues, and waits for no other transaction.
//!
//! A program that runs alone starts with little memory for its working data and reply. If that
//! runs out before the first write, it restarts at the client's core with more. Among other
//! commands a program cannot restart, so its memory is estimated from the sizes of its values.
//!
//! In a cluster, a program on keys of one hash tag is a single request, which the keys' coordinator
//! runs. For other programs see [`fan_out`](super::fan_out).

use std::collections::VecDeque;

use super::messages::Messages;
use super::{OWN, Part, Pause, SHORT_REPLY_BYTES, Transaction, Verdict, place_of};
use crate::preprocess::limit_deadline;
use crate::{Engine, quantum};
use ringlane_shard::Continuation;
use ringlane_types::DatabaseMap;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, KEY_BYTES_MAX, Key};
use ringlane_types::limit_errors;
use ringlane_types::program::{
    Ask, EventOverride, LockScope, Program, ProgramCall, ProgramContext, ProgramNeeds, ProgramStep,
};
use ringlane_types::request::{Get, NEEDS_SLICES, Operation, Request, Response};
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::transaction::ReplySizeEstimate;

pub(super) const UNDECLARED: &[u8] = limit_errors::UNDECLARED_KEY;
/// What an argument of a request counts, in requests: each may be looked up or stored.
const ARGUMENT_REQUESTS: u32 = 2;

/// Most keys of one that begins in the turn of its connection, and how many requests it may take of that.
const KEYS_AT_ONCE: usize = 16;
const REQUESTS_AT_ONCE: u32 = 128;

/// The programs of a transaction.
#[derive(Debug, Default)]
pub(super) struct Programs {
    running: Vec<Running>,
    replies: Messages,
    /// Offset of the next response whose reply has not been written yet.
    read: usize,
    /// The only program is all that the transaction does.
    is_alone: bool,
    /// Its programs only read, and need not be atomic.
    may_fan_out: bool,
    /// The cores whose next responses belong to programs that a coordinator has run.
    coordinated: VecDeque<u32>,
}

/// A program, and the context in which its requests execute.
#[derive(Debug)]
struct Running {
    /// `None` once it is done.
    program: Option<Box<dyn Program>>,
    needs: ProgramNeeds,
    claims: Vec<Claim>,
    database: Database,
    /// How earlier commands of the transaction have exchanged databases.
    databases: DatabaseMap,
    /// The program's latest request, encoded, and the core that owns its key until the request has
    /// executed.
    request: Vec<u8>,
    due: Option<(u32, EventOverride)>,
}

/// A key that is locked for a program: which request of which part that is.
#[derive(Clone, Copy, Debug)]
struct Claim {
    core: u32,
    number: usize,
    hash: KeyHash,
}

impl Programs {
    pub(super) fn bytes(&self) -> usize {
        let claims = self.running.iter().map(|it| size_of::<Running>() + it.needs.own_bytes);
        self.replies.bytes() + claims.sum::<usize>()
    }

    /// Whether the one with this number may change anything.
    pub(super) fn writes(&self, number: usize) -> bool {
        self.running[number].needs.writes
    }

    /// Whether a cluster cannot run them.
    pub(super) fn need_locks(&self) -> bool {
        !self.running.is_empty() && !self.fan_out()
    }

    /// Whether a cluster runs the only one without locks.
    pub(super) fn fan_out(&self) -> bool {
        self.is_alone && self.may_fan_out
    }

    pub(super) fn is_running(&self, number: usize) -> bool {
        self.running[number].program.is_some()
    }

    /// The core and the request that the one with this number waits for.
    pub(super) fn asked(&self, number: usize) -> Option<(u32, &[u8])> {
        let running = &self.running[number];
        running.due.map(|(core, _)| (core, &running.request[..]))
    }

    /// Gives it the response to that.
    pub(super) fn replied(&mut self, number: usize, response: &Response<'_>) {
        let running = &mut self.running[number];
        running.program.as_mut().expect("it has asked").replied(response);
        running.due = None;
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
        let held = |claim: &Claim| parts[place_of(parts, claim.core)].scripted.held[claim.number];
        let keys = claims.iter().map(|claim| (claim.hash, held(claim) as usize));
        SHORT_REPLY_BYTES + expected.program_bytes(needs, keys, most)
    }
}

impl Transaction {
    /// Whether it is a program that a cluster runs without locks.
    pub(super) fn fans_out(&self) -> bool {
        self.script.as_ref().is_some_and(|script| script.programs.fan_out())
    }

    pub(super) fn programs(&mut self) -> &mut Programs {
        &mut self.script.as_mut().expect("programs are legs").programs
    }

    /// Notes that its only program is all that it does.
    pub(super) fn leave_program_alone(&mut self) {
        self.programs().is_alone = true;
    }

    /// Has its only program wait for a request that it has asked for before it became a leg.
    pub(super) fn set_due_request(&mut self, request: Vec<u8>, due: (u32, EventOverride)) {
        let running = &mut self.programs().running[0];
        (running.request, running.due) = (request, Some(due));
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

impl Engine {
    /// Adds a command on several keys of `database`.
    pub(super) fn plan_call(
        &self,
        transaction: &mut Transaction,
        call: ProgramCall<'_>,
        database: Database,
    ) {
        if let Some(key) = self.sole_tag(call, database) {
            let (step, hash) = (call.to_step(), KeyHash::of_key(key, &self.config.hash_secret));
            let operation = Operation::Call(Call::new(KeyCommand::Program, Arguments(&step)));
            return self.plan_step(transaction, &Request { key: key.bytes, hash, operation });
        }
        self.plan_travelling(transaction, call, database);
    }

    /// The same of one that is run from this node, whatever its keys are.
    pub(super) fn plan_travelling(
        &self,
        transaction: &mut Transaction,
        call: ProgramCall<'_>,
        database: Database,
    ) {
        let staging = call.staging();
        let keys = call.keys().chain(staging.as_deref());
        let (program, mut needs) = (ringlane_programs::start(call), ringlane_programs::needs(call));
        if self.pinned.contains(database) {
            needs.reach = needs.reach.min(LockScope::Cores);
        }
        self.plan_program(transaction, (program, needs), keys, database);
        // One without keys only says what is wrong with it.
        transaction.programs().may_fan_out = !needs.writes || call.keys().next().is_none();
    }

    /// A key of a command, if there is a cluster and all keys that it may use have the same hash tag.
    fn sole_tag<'k>(&self, call: ProgramCall<'k>, database: Database) -> Option<Key<'k>> {
        self.coordinator()?;
        let key = |bytes| Key { database, bytes };
        let first = key(call.target().or_else(|| call.keys().next())?);
        let has_tag = |bytes| key(bytes).tag(self.pinned) == first.tag(self.pinned);
        let stays = call.reach() < LockScope::Node || self.pinned.contains(database);
        (stays && call.keys().all(has_tag)).then_some(first)
    }

    /// Adds a request that stands for a program which the coordinator of its key runs.
    pub(super) fn plan_step(&self, transaction: &mut Transaction, request: &Request<'_>) {
        let core = self.owner(request);
        transaction.begin_stage().programs.coordinated.push_back(core);
        transaction.push(core, request);
    }

    /// Adds a program that names these `keys` of `database`, behind all other commands.
    pub(super) fn plan_program<'k>(
        &self,
        transaction: &mut Transaction,
        (program, needs): (Box<dyn Program>, ProgramNeeds),
        keys: impl Iterator<Item = &'k [u8]>,
        database: Database,
    ) {
        let keys = keys.map(|bytes| Key { database, bytes });
        self.plan_program_across(transaction, (program, needs), keys, database);
    }

    /// The same for keys of any databases.
    pub(super) fn plan_program_across<'k>(
        &self,
        transaction: &mut Transaction,
        (program, needs): (Box<dyn Program>, ProgramNeeds),
        keys: impl Iterator<Item = Key<'k>>,
        database: Database,
    ) {
        let databases = transaction.begin_stage().databases;
        let claim = |key: Key<'_>| {
            let (hash, bytes) = (self.hash_among(&databases, key), key.bytes);
            let request = Request { key: bytes, hash, operation: Operation::Get(Get::INSPECT) };
            let part = transaction.part(self.owner(&request));
            let number = part.requests.count();
            part.scripted.claims.push(number);
            part.requests.push_request(&request);
            Claim { core: part.core, number, hash }
        };
        let claims: Vec<Claim> = keys.map(claim).collect();
        if needs.reach == LockScope::Node {
            transaction.push_for_all(None, self.config.core_count);
        } else if claims.is_empty() {
            transaction.part(self.config.core);
        }
        let script = transaction.begin_stage();
        script.is_exclusive |= needs.reach > LockScope::Keys;
        script.push_program(script.programs.running.len());
        let (program, request) = (Some(program), Vec::new());
        let running = Running { program, needs, claims, database, databases, request, due: None };
        script.programs.running.push(running);
        transaction.begin_stage();
    }

    /// Begins a transaction here and now if it is nothing but a program on a few keys of this core, and no other
    /// is here. Most end at once, which saves them two turns. Returns for how many requests that counts.
    pub(super) fn begin_at_once(&mut self, transaction: &mut Transaction, now: Instant) -> u32 {
        let is_alone = transaction.script.as_ref().is_some_and(|it| it.programs.is_alone);
        let is_few =
            matches!(&transaction.parts[..], [part] if part.requests.count() <= KEYS_AT_ONCE);
        let is_held_back = self.transactions.journaling.as_ref().is_some_and(|it| it.is_holding)
            || self.shard.snapshot_awaits_commit();
        if !is_alone || !is_few || is_held_back || transaction.is_exclusive() {
            return 0;
        }
        let mut budget = REQUESTS_AT_ONCE;
        // Watchers hear as much of it as of one that travels.
        let client = self.monitor().and_then(|monitor| monitor.current.take());
        // Wherever it has come to, it can be accepted there.
        let _ = self.advance_as_change(transaction, now, &mut budget);
        self.attribute_to(client);
        REQUESTS_AT_ONCE - budget
    }

    /// Whether a key, as it is stored, has a part of what a program is making of it.
    pub fn is_partial(&self, key: Key<'_>) -> bool {
        self.transactions.locks.is_partial(KeyHash::of_key(key, &self.config.hash_secret))
    }

    fn hash_among(&self, databases: &DatabaseMap, key: Key<'_>) -> KeyHash {
        databases.stored_hash(KeyHash::of_key(key, &self.config.hash_secret))
    }

    /// Runs the program with this number as far as it stays here. Returns the core that it goes to, if it is
    /// not done.
    pub(super) fn run_program(
        &mut self,
        transaction: &mut Transaction,
        number: usize,
        now: Instant,
        budget: &mut u32,
    ) -> Result<Option<u32>, Pause> {
        while transaction.verdict == Verdict::Executed {
            let running = &transaction.programs().running[number];
            let Some(program) = &running.program else { break };
            let core = running.due.map(|(core, _)| core).or_else(|| program.home());
            if core.is_some_and(|core| core != self.config.core) {
                return Ok(core);
            }
            if *budget == 0 {
                return Err(Pause::Turn);
            }
            let spent = match running.due {
                Some((_, reported)) => self.execute_parsed(transaction, number, reported, now)?,
                None => self.step_program(transaction, number, now),
            };
            *budget = budget.saturating_sub(spent);
        }
        Ok(None)
    }

    pub(super) fn program_context(
        &self,
        now: Instant,
        capacity: usize,
        capacity_max: usize,
    ) -> ProgramContext {
        ProgramContext {
            now,
            capacity,
            capacity_max,
            reply_bytes_max: self.config.shard.item_bytes_max as usize,
            hash_seed: self.config.hash_seed,
            core_count: self.config.core_count,
        }
    }

    /// Lets a program say what it wants. Returns for how many requests that counts.
    pub(super) fn step_program(
        &mut self,
        transaction: &mut Transaction,
        number: usize,
        now: Instant,
    ) -> u32 {
        let Transaction { script, parts, capacity, capacity_max, reply_capacity, verdict, .. } =
            transaction;
        let programs = &mut script.as_mut().expect("programs are legs").programs;
        let context = match programs.is_alone {
            true => self.program_context(now, *capacity, *capacity_max),
            false => ProgramContext {
                reply_bytes_max: *reply_capacity,
                ..self.program_context(now, *capacity, *capacity)
            },
        };
        let running = &mut programs.running[number];
        let program = running.program.as_mut().expect("it is not done");
        match program.next(&context) {
            ProgramStep::Worked(requests) => return requests.max(1),
            ProgramStep::NeedsCapacity(bytes) => *verdict = Verdict::NeedsCapacity(bytes),
            ProgramStep::Done(response) => {
                let before = programs.replies.bytes();
                programs.replies.push_reply(&response);
                let bytes = programs.replies.bytes() - before;
                let (message, _) = programs.replies.at(before).expect("it was just added");
                let is_aborted = self.cluster_part.is_none()
                    && program.is_aborted(&codec::decode_response(message).expect(OWN));
                (running.program, running.request) = (None, Vec::new());
                if let Some(error) = is_aborted.then(|| message.to_vec()) {
                    transaction.abort(&codec::decode_response(&error).expect(OWN));
                }
                transaction.count_reply(bytes, self.config.shard.item_bytes_max as usize);
                return 1 + quantum::of_input(bytes);
            }
            ProgramStep::Ask(Ask { key, database, mut operation, reported }) => {
                if let Some(ttl) = self.config.default_ttl {
                    limit_deadline(&mut operation, Deadline::at(now.after(ttl)));
                }
                let database = database.unwrap_or(running.database);
                let hash = self.hash_among(&running.databases, Key { database, bytes: key });
                let request = Request { key, hash, operation };
                let core = self.owner(&request);
                let is_key = (1..=KEY_BYTES_MAX).contains(&key.len());
                if is_key && parts.binary_search_by_key(&core, |part| part.core).is_ok() {
                    running.request.resize(codec::encoded_request_bytes(&request), 0);
                    codec::encode_request(&request, &mut running.request);
                    running.due = Some((core, reported));
                } else {
                    program.replied(&Response::Data(EncodedResp(UNDECLARED)));
                }
            }
        }
        1
    }

    /// Executes a program's request, or one slice of it. Returns the cost in requests.
    fn execute_parsed(
        &mut self,
        transaction: &mut Transaction,
        number: usize,
        reported: EventOverride,
        now: Instant,
    ) -> Result<u32, Pause> {
        let Transaction { script, parts, unfinished, client, .. } = transaction;
        let running = &mut script.as_mut().expect("programs are legs").programs.running[number];
        let program = running.program.as_mut().expect("it has asked");
        let request = super::decoded(&running.request, &self.transactions.databases);
        if !self.transactions.locks.belongs_to(request.hash, *client) {
            program.replied(&Response::Data(EncodedResp(UNDECLARED)));
            running.due = None;
            return Ok(1);
        }
        let (recorded, work) = (self.shard.changes_recorded(), self.shard.work());
        let changes = program.completes_change().then(|| self.shard.change_count());
        let mut spent = 1 + quantum::of_input(running.request.len());
        if let (Operation::Call(call), true) =
            (request.operation, request.operation.is_on_collection())
        {
            spent += ARGUMENT_REQUESTS * call.arguments.count() as u32;
            self.shard.lend_call(unfinished.take().unwrap_or_else(Continuation::sliced));
        }
        let here = place_of(parts, self.config.core);
        parts[here].undo.overdraft = parts.iter().find_map(|part| part.undo.overdraft);
        self.shard.count_reads(program.is_script());
        self.execute_undoably(&mut parts[here].undo, &request, now, |response| match response {
            Response::ReplyTooLarge { value_bytes: NEEDS_SLICES.., .. } => {}
            response => {
                spent += quantum::of_input(codec::encoded_response_bytes(response));
                program.replied(response);
            }
        });
        self.shard.count_reads(true);
        changes.into_iter().for_each(|count| self.shard.set_change_count(count));
        self.shard.set_change_origin(recorded, client.number());
        self.shard.notify_changes(recorded, reported);
        *unfinished = self.shard.take_unfinished_call();
        if reported != EventOverride::AsUsual || unfinished.is_some() {
            self.transactions.locks.record_piece(&request, *client);
        }
        if unfinished.is_some() {
            return Err(Pause::Turn);
        }
        running.due = None;
        let traffic = &mut self.traffic;
        *if client.core == self.config.core { &mut traffic.taken } else { &mut traffic.served } +=
            1;
        if request.operation.may_change() {
            self.check_undo_limit(transaction);
        }
        Ok(spent + quantum::WORK_WEIGHT * self.shard.work().wrapping_sub(work))
    }
}
