//! [Programs](ringlane_types::program) as steps of a transaction. Replicas get what their requests have done.

use super::{Answered, Coordinator, Effects, Refusal, ReplicaStore, Steps, Turn, Work};
use ringlane_types::call::Arguments;
use ringlane_types::codec;
use ringlane_types::data::Data;
use ringlane_types::key::{Database, KEY_BYTES_MAX, Key};
use ringlane_types::program::{Ask, Program, ProgramContext, ProgramStep};
use ringlane_types::request::{Request, Response};

/// Room of a program, in times of the longest transaction. A core has one at work.
const ROOM_TIMES: usize = 4;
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
        answer: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<Answered, Refusal> {
        let Some(program) = turn.effects.script(step, database) else {
            codec::append_response(&Response::Data(Data(NO_SCRIPTS)), answer);
            return Ok(Answered::Yes);
        };
        self.begin_program(steps, program);
        self.run_program(steps, work, database, answer, turn)
    }

    /// Makes `program` that of the present step.
    pub(super) fn begin_program(&self, steps: &mut Steps, program: Box<dyn Program>) {
        steps.program = Some((program, ROOM_TIMES * self.settings.transaction_bytes_max));
        steps.may_exceed_estimate = true;
    }

    /// Goes on with the program of the present step, which began in `database`, until it has appended its answer or
    /// the slice is over.
    pub(super) fn run_program<S: ReplicaStore, O: Effects>(
        &mut self,
        steps: &mut Steps,
        work: &mut Work<'_>,
        database: Database,
        answer: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<Answered, Refusal> {
        let (mut program, room) = steps.program.take().expect("it has begun");
        let context = ProgramContext {
            now: turn.now,
            room,
            room_max: room,
            answer_bytes_max: self.settings.transaction_bytes_max,
            hash_seed: 0,
            core_count: 1,
        };
        let (mut response, is_script) = (Vec::new(), program.is_script());
        while !work.budget.is_spent(turn) {
            if steps.later.is_some() {
                if self.continue_request(steps, work, &mut response, turn)? {
                    program.answered(&codec::decode_response(&response).expect("of the store"));
                }
                continue;
            }
            match program.next(&context) {
                ProgramStep::Worked(requests) => work.budget.spend(requests.max(1) as usize),
                ProgramStep::NeedsRoom(_) => return Err(Refusal::TooLarge),
                ProgramStep::Done(response) => {
                    codec::append_response(&response, answer);
                    let reply = codec::decode_response(answer).expect("it was just encoded");
                    if program.is_aborted(&reply) {
                        return Err(steps.abort(&reply));
                    }
                    return Ok(Answered::Yes);
                }
                ProgramStep::Ask(Ask { key, .. }) if !(1..=KEY_BYTES_MAX).contains(&key.len()) => {
                    work.budget.spend(1);
                    program.answered(&Response::Data(Data(NO_KEY)));
                }
                ProgramStep::Ask(Ask { key, database: other, operation, told }) => {
                    let hash = self.hash(Key { database: other.unwrap_or(database), bytes: key });
                    let request = Request { key, hash, operation };
                    let noted = turn.store.changes_noted();
                    response.clear();
                    turn.store.count_reads(is_script);
                    let begun = self.begin_request(steps, work, &request, &mut response, turn);
                    turn.store.count_reads(true);
                    let is_done = begun?;
                    turn.store.tell_changes(noted, told);
                    if is_done {
                        program.answered(&codec::decode_response(&response).expect("of the store"));
                    }
                }
            }
        }
        steps.program = Some((program, room));
        Ok(Answered::NotYet)
    }
}
