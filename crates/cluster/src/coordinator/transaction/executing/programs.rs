//! Runs [programs](ringlane_types::program) (scripts and commands on several collections) as steps
//! of a transaction. Replicas receive the effects of a program's requests.

use super::{Coordinator, Effects, Refusal, ReplicaStore, Replied, Steps, Turn, Work};
use ringlane_types::call::Arguments;
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::key::{Database, KEY_BYTES_MAX, Key};
use ringlane_types::program::{Ask, Program, ProgramContext, ProgramStep};
use ringlane_types::request::{Request, Response};

/// A program's memory capacity, as a multiple of the maximum transaction size. A core runs one
/// program at a time.
const CAPACITY_TIMES: usize = 4;
const NO_SCRIPTS: &[u8] =
    b"-ERR the node of the keys runs no scripts: start all with --scripts on\r\n";
const NO_KEY: &[u8] = b"-ERR a key has 1 to 65535 bytes\r\n";

impl Coordinator {
    /// Begins the script that a step stands for.
    pub(super) fn begin_script<S: ReplicaStore, O: Effects>(
        &mut self,
        steps: &mut Steps,
        work: &mut Work<'_>,
        (step, database): (Arguments<'_>, Database),
        reply: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<Replied, Refusal> {
        let Some(program) = turn.effects.script(step, database) else {
            codec::append_response(&Response::Data(EncodedResp(NO_SCRIPTS)), reply);
            return Ok(Replied::Yes);
        };
        self.begin_program(steps, program);
        self.run_program(steps, work, database, reply, turn)
    }

    /// Makes `program` that of the present step.
    pub(super) fn begin_program(&self, steps: &mut Steps, program: Box<dyn Program>) {
        steps.program = Some((program, CAPACITY_TIMES * self.settings.transaction_bytes_max));
        steps.may_exceed_estimate = true;
    }

    /// Continues the current step's program, which started in `database`, until it has appended its
    /// reply or the slice is over.
    pub(super) fn run_program<S: ReplicaStore, O: Effects>(
        &mut self,
        steps: &mut Steps,
        work: &mut Work<'_>,
        database: Database,
        reply: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<Replied, Refusal> {
        let (mut program, capacity) = steps.program.take().expect("it has begun");
        let context = ProgramContext {
            now: turn.now,
            capacity,
            capacity_max: capacity,
            reply_bytes_max: self.settings.transaction_bytes_max,
            hash_seed: 0,
            core_count: 1,
        };
        let (mut response, is_script) = (Vec::new(), program.is_script());
        while !work.budget.is_spent(turn) {
            if steps.later.is_some() {
                if self.continue_request(steps, work, &mut response, turn)? {
                    program.replied(&codec::decode_response(&response).expect("of the store"));
                }
                continue;
            }
            match program.next(&context) {
                ProgramStep::Worked(requests) => work.budget.spend(requests.max(1) as usize),
                ProgramStep::NeedsCapacity(_) => return Err(Refusal::TooLarge),
                ProgramStep::Done(response) => {
                    codec::append_response(&response, reply);
                    let decoded = codec::decode_response(reply).expect("it was just encoded");
                    if program.is_aborted(&decoded) {
                        return Err(steps.abort(&decoded));
                    }
                    return Ok(Replied::Yes);
                }
                ProgramStep::Ask(Ask { key, .. }) if !(1..=KEY_BYTES_MAX).contains(&key.len()) => {
                    work.budget.spend(1);
                    program.replied(&Response::Data(EncodedResp(NO_KEY)));
                }
                ProgramStep::Ask(Ask { key, database: other, operation, reported }) => {
                    let hash = self.hash(Key { database: other.unwrap_or(database), bytes: key });
                    let request = Request { key, hash, operation };
                    let recorded = turn.store.changes_recorded();
                    response.clear();
                    turn.store.count_reads(is_script);
                    let begun = self.begin_request(steps, work, &request, &mut response, turn);
                    turn.store.count_reads(true);
                    let is_done = begun?;
                    turn.store.notify_changes(recorded, reported);
                    if is_done {
                        program.replied(&codec::decode_response(&response).expect("of the store"));
                    }
                }
            }
        }
        steps.program = Some((program, capacity));
        Ok(Replied::NotYet)
    }
}
