//! Runs the commands and scripts of a cluster transaction as [programs](ringlane_types::program),
//! which are state machines that issue single-key requests. Replicas receive the effects of those
//! requests.

use super::pinned_keys::PinnedKeys;
use super::{
    Effects, Records, Refusal, StepRunner, Steps, Turn, Work, push_reply, refusal_for_loss,
};
use ringlane_programs::{CommandQueue, Executor, Finish, Keyspace, ProgramRequest};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::codec;
use ringlane_types::data::{EncodedResp, NextPart};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::limit_errors::abort_reason;
use ringlane_types::program::{CoreView, Program, ProgramCall, ProgramContext, Visit};
use ringlane_types::request::{Operation, ReplyLimit, Request, Response};
use ringlane_types::transaction::{Receivers, Role, StepMessage, TransactionStep};

/// A program's memory capacity, as a multiple of the maximum transaction size. A core runs one
/// program at a time.
const CAPACITY_TIMES: usize = 4;
const NO_SCRIPTS: &[u8] =
    b"-ERR the node of the keys runs no scripts: start all with --scripts on\r\n";

/// The program of the current step.
#[derive(Debug)]
pub(super) struct StepProgram {
    program: Box<dyn Program>,
    executor: Executor,
}

/// The key and the ticket of a long search or removal that has no response yet.
pub(super) type LongRequest = Option<(KeyBuf, NextPart)>;

/// The consecutive single-key commands of a step list, from offset `at`.
#[derive(Debug)]
struct StepQueue<'q> {
    list: &'q [u8],
    at: &'q mut usize,
    replies: &'q mut Vec<u8>,
    /// The queue ends early once the replies exceed this length.
    reply_bytes_max: usize,
}

impl CommandQueue for StepQueue<'_> {
    fn front(&self) -> Option<Request<'_>> {
        let (step, _) = TransactionStep::at(self.list, *self.at)?;
        (is_command(&step) && self.replies.len() <= self.reply_bytes_max).then_some(step.request)
    }

    fn pop(&mut self, response: &Response<'_>) {
        push_reply(self.replies, response);
        *self.at = TransactionStep::at(self.list, *self.at).expect("a step was due").1;
    }
}

/// Whether a step is a single-key command, and not a check or a program of its own.
pub(super) fn is_command(step: &TransactionStep<'_>) -> bool {
    match (step.role, &step.request.operation) {
        (Role::Condition(_) | Role::Message, _) | (Role::Watch, Operation::Get(_)) => false,
        (_, Operation::Call(Call { function: KeyCommand::Script, .. })) => false,
        (_, operation) => ProgramCall::of_step(operation).is_none(),
    }
}

/// The keys of one hash tag in the coordinator's store, while a transaction holds that tag.
struct TagKeys<'k, 'r, 'w, 't, S, O> {
    runner: &'k mut StepRunner<'r>,
    later: &'k mut LongRequest,
    is_trial: &'k mut bool,
    work: &'k mut Work<'w>,
    turn: &'k mut Turn<'t, S, O>,
    context: ProgramContext,
}

/// Why a program stops before its end.
enum Halt {
    SliceIsOver,
    Refused(Refusal),
}

impl<S: Records, O: Effects> TagKeys<'_, '_, '_, '_, S, O> {
    fn execute_once(&mut self, request: &Request<'_>, out: &mut Vec<u8>) -> Result<(), Refusal> {
        self.runner.execute_in_transaction(self.is_trial, self.work, request, out, self.turn)
    }

    /// Executes a request and writes its response to the empty `response`. The store only starts a
    /// long search or removal.
    fn begin(&mut self, asked: &ProgramRequest<'_>, response: &mut Vec<u8>) -> Result<(), Refusal> {
        let is_on_collection = asked.request.operation.is_on_collection();
        let reply_limit = match asked.request.operation {
            // RENAME reads only a short string, since it may not have to copy a long one.
            Operation::Get(get) if asked.only_moves => get.reply_limit,
            _ if is_on_collection => ReplyLimit::IN_SLICES,
            _ => ReplyLimit::FULL,
        };
        let request = &asked.request.with_reply_limit(reply_limit);
        self.execute_once(request, response)?;
        let ticket = is_on_collection.then(|| ticket_in(response)).flatten();
        *self.later = ticket.map(|ticket| (request.full_key().into(), ticket));
        Ok(())
    }

    /// Executes the next slice of a long request.
    fn resume(&mut self, response: &mut Vec<u8>) -> Result<(), Refusal> {
        let (key, ticket) = self.later.take().expect("a long request has begun");
        let list = ticket.arguments();
        let operation = Operation::Call(Call::new(KeyCommand::ContinueReply, Arguments(&list)));
        let request = &Request { key: &key.bytes, hash: self.hash(key.get()), operation };
        response.clear();
        self.execute_once(request, response)?;
        if let Ok(Response::Miss) = codec::decode_response(response) {
            return Err(refusal_for_loss(key.get(), self.work, self.turn));
        }
        *self.later = ticket_in(response).map(|ticket| (key, ticket));
        Ok(())
    }
}

impl<S: Records, O: Effects> Keyspace for TagKeys<'_, '_, '_, '_, S, O> {
    type Stop = Halt;

    fn context(&self) -> ProgramContext {
        self.context
    }

    fn hash(&self, key: Key<'_>) -> KeyHash {
        self.runner.settings.hash(key)
    }

    fn admit_step(&mut self, _home: Option<u32>) -> Result<(), Halt> {
        if self.work.slice.is_spent(self.turn) { Err(Halt::SliceIsOver) } else { Ok(()) }
    }

    fn spend(&mut self, requests: u32) {
        self.work.slice.spend(requests as usize);
    }

    fn visit(
        &mut self,
        _: Visit,
        look: &mut dyn FnMut(&mut dyn CoreView) -> u32,
    ) -> Result<(), Halt> {
        let topology = self.runner.topology;
        if topology
            .pending_transfer(topology.point_of(self.work.transaction.keys[0].key.get()), 0)
            .is_some()
        {
            return Err(Halt::Refused(Refusal::Overtaken));
        }
        let cost = look(&mut PinnedKeys(self.turn.store, self.turn.now));
        self.spend(cost);
        Ok(())
    }

    fn execute(&mut self, asked: &ProgramRequest<'_>, response: &mut Vec<u8>) -> Result<(), Halt> {
        if self.later.is_none() {
            if asked.only_moves && asked.request.operation.may_change() {
                self.work.transaction.frees_first.get_or_insert(true);
            }
            let recorded = self.turn.store.changes_recorded();
            self.turn.store.count_reads(asked.counts_reads);
            let begun = self.begin(asked, response);
            self.turn.store.count_reads(true);
            begun.map_err(Halt::Refused)?;
            self.turn.store.notify_changes(recorded, asked.event);
        }
        while self.later.is_some() {
            self.admit_step(None)?;
            self.resume(response).map_err(Halt::Refused)?;
        }
        Ok(())
    }
}

impl StepRunner<'_> {
    fn context<S, O: Effects>(&self, turn: &Turn<'_, S, O>) -> ProgramContext {
        let capacity = CAPACITY_TIMES * self.settings.transaction_bytes_max;
        ProgramContext {
            now: turn.now,
            present: turn.now,
            capacity,
            capacity_max: capacity,
            reply_bytes_max: self.settings.transaction_bytes_max,
            default_ttl: turn.effects.default_ttl(),
            hash_seed: 0,
            member_seed: self.settings.hash_secret.member_seed(),
            core_count: 1,
            pinned: None,
            is_in_group: self.settings.mode().runs_log(),
            orders_events: false,
        }
    }

    /// Runs the single-key commands of `list` that are due, until another kind of step follows or
    /// the slice is over.
    pub(super) fn run_commands<S: Records, O: Effects>(
        &mut self,
        steps: &mut Steps,
        work: &mut Work<'_>,
        list: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        // The client's node has applied its default TTL.
        let context = ProgramContext { default_ttl: None, ..self.context(turn) };
        let Steps { at, replies, executor, later, is_trial, .. } = steps;
        let reply_bytes_max = self.settings.reply_bytes_max;
        let queue = &mut StepQueue { list, at, replies, reply_bytes_max };
        let keys = &mut TagKeys { runner: self, later, is_trial, work, turn, context };
        match executor.run_queue(queue, keys) {
            Ok(Finish::Aborted) => {
                let executor = std::mem::take(executor);
                Err(steps.abort(&executor.reply()))
            }
            Err(Halt::Refused(refusal)) => Err(refusal),
            Ok(_) | Err(Halt::SliceIsOver) => Ok(()),
        }
    }

    /// Starts or continues the program that `step` stands for. Returns true when the program has
    /// replied, and false when the slice is over.
    pub(super) fn run_program<S: Records, O: Effects>(
        &mut self,
        steps: &mut Steps,
        work: &mut Work<'_>,
        step: &Request<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<bool, Refusal> {
        let context = self.context(turn);
        let Some(mut running) = steps.program.take().or_else(|| start(step, turn)) else {
            push_reply(&mut steps.replies, &Response::Data(EncodedResp(NO_SCRIPTS)));
            return Ok(true);
        };
        steps.may_exceed_estimate = true;
        let Steps { later, is_trial, .. } = steps;
        let keys = &mut TagKeys { runner: self, later, is_trial, work, turn, context };
        let refusal = match running.executor.run(&mut *running.program, keys) {
            Ok(Finish::Replied) => {
                let reply = running.executor.reply();
                // A script may return any error, and has decided by itself.
                let is_script = ProgramCall::of_step(&step.operation).is_none();
                if let Some(reason) = abort_reason(&step.operation, &reply).filter(|_| !is_script) {
                    return Err(steps.abort(&reason));
                }
                push_reply(&mut steps.replies, &reply);
                let message = |publication| StepMessage { publication, receivers: Receivers::None };
                steps.messages.extend(running.program.take_publications().into_iter().map(message));
                return Ok(true);
            }
            Err(Halt::SliceIsOver) => {
                steps.program = Some(running);
                return Ok(false);
            }
            Ok(Finish::Aborted) => steps.abort(&running.executor.reply()),
            Ok(Finish::NeedsCapacity(_)) => Refusal::TooLarge,
            Err(Halt::Refused(refusal)) => refusal,
        };
        // A copy also fails when its source expires between two pieces.
        let copy = ProgramCall::of_step(&step.operation).filter(|call| call.kind.copies_value());
        match (refusal, copy.and_then(|call| call.keys_in(step.database()).next())) {
            (Refusal::NoMemory, Some(source)) => Err(refusal_for_loss(source, work, turn)),
            _ => Err(refusal),
        }
    }
}

/// Starts the program of a step. Returns `None` for a script on a node that runs none.
fn start<S, O: Effects>(step: &Request<'_>, turn: &mut Turn<'_, S, O>) -> Option<StepProgram> {
    let program = match (ProgramCall::of_step(&step.operation), step.operation) {
        (Some(call), _) => ringlane_programs::start(call, step.database()),
        (None, Operation::Call(script)) => {
            turn.effects.script(script.arguments, step.database())?
        }
        (None, other) => unreachable!("{other:?} is not a program"),
    };
    Some(StepProgram { program, executor: Executor::new(step.database()) })
}

/// Returns the ticket that an encoded response carries instead of a result.
fn ticket_in(response: &[u8]) -> Option<NextPart> {
    let Ok(Response::Data(data)) = codec::decode_response(response) else { return None };
    data.part()?.1
}
