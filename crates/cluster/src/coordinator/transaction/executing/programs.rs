//! Runs [programs](ringlane_types::program) (scripts and commands on several keys) as steps of a
//! transaction. Replicas receive the effects of a program's requests.

use super::{
    Effects, Refusal, ReplicaStore, Replied, StepRunner, Steps, Turn, Work, refusal_for_loss,
};
use ringlane_programs::{Executor, Finish, Keyspace, ProgramRequest};
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::program::{Program, ProgramCall, ProgramContext};
use ringlane_types::request::{Operation, Request, Response};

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
    /// The bytes that the program may hold.
    pub(super) capacity: usize,
}

/// The keys of one hash tag in the coordinator's store, while a transaction holds that tag.
struct TagKeys<'k, 'r, 'w, 't, S, O> {
    runner: &'k mut StepRunner<'r>,
    steps: &'k mut Steps,
    work: &'k mut Work<'w>,
    turn: &'k mut Turn<'t, S, O>,
    context: ProgramContext,
}

/// Why a program stops before its end.
enum Halt {
    SliceIsOver,
    Refused(Refusal),
}

impl<S: ReplicaStore, O: Effects> Keyspace for TagKeys<'_, '_, '_, '_, S, O> {
    type Stop = Halt;

    fn context(&self) -> ProgramContext {
        self.context
    }

    fn hash(&self, key: Key<'_>) -> KeyHash {
        self.runner.settings.hash(key)
    }

    fn admit_step(&mut self, _home: Option<u32>) -> Result<(), Halt> {
        if self.work.budget.is_spent(self.turn) { Err(Halt::SliceIsOver) } else { Ok(()) }
    }

    fn spend(&mut self, requests: u32) {
        self.work.budget.spend(requests as usize);
    }

    fn execute(&mut self, asked: &ProgramRequest<'_>, response: &mut Vec<u8>) -> Result<(), Halt> {
        let Self { runner, steps, work, turn, .. } = self;
        if steps.later.is_none() {
            let recorded = turn.store.changes_recorded();
            turn.store.count_reads(asked.counts_reads);
            let begun = runner.begin_request(steps, work, &asked.request, response, turn);
            turn.store.count_reads(true);
            begun.map_err(Halt::Refused)?;
            turn.store.notify_changes(recorded, asked.event);
        }
        while steps.later.is_some() {
            if work.budget.is_spent(turn) {
                return Err(Halt::SliceIsOver);
            }
            runner.continue_request(steps, work, response, turn).map_err(Halt::Refused)?;
        }
        Ok(())
    }
}

impl StepRunner<'_> {
    /// Starts or continues the program that `step` stands for, until the program has appended its
    /// reply or the slice is over.
    pub(super) fn run_program<S: ReplicaStore, O: Effects>(
        &mut self,
        steps: &mut Steps,
        work: &mut Work<'_>,
        step: &Request<'_>,
        reply: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<Replied, Refusal> {
        let bytes_max = self.settings.transaction_bytes_max;
        let capacity = CAPACITY_TIMES * bytes_max;
        let Some(mut running) = steps.program.take().or_else(|| start(step, capacity, turn)) else {
            codec::append_response(&Response::Data(EncodedResp(NO_SCRIPTS)), reply);
            return Ok(Replied::Yes);
        };
        steps.may_exceed_estimate = true;
        let context = ProgramContext {
            now: turn.now,
            capacity,
            capacity_max: capacity,
            reply_bytes_max: bytes_max,
            default_ttl: turn.effects.default_ttl(),
            hash_seed: 0,
            core_count: 1,
        };
        let keys = &mut TagKeys { runner: self, steps, work, turn, context };
        let refusal = match running.executor.run(&mut *running.program, keys) {
            Ok(Finish::Replied) => {
                codec::append_response(&running.executor.reply(), reply);
                return Ok(Replied::Yes);
            }
            Err(Halt::SliceIsOver) => {
                steps.program = Some(running);
                return Ok(Replied::NotYet);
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
fn start<S, O: Effects>(
    step: &Request<'_>,
    capacity: usize,
    turn: &mut Turn<'_, S, O>,
) -> Option<StepProgram> {
    let program = match (ProgramCall::of_step(&step.operation), step.operation) {
        (Some(call), _) => ringlane_programs::start(call, step.database()),
        (None, Operation::Call(script)) => {
            turn.effects.script(script.arguments, step.database())?
        }
        (None, other) => unreachable!("{other:?} is not a program"),
    };
    Some(StepProgram { program, executor: Executor::new(step.database()), capacity })
}
