//! [Programs](ringlane_types::program) as steps of a transaction. Replicas get what their requests have done.

use super::{Coordinator, Effects, Refusal, ReplicaStore, Run, Turn};
use ringlane_types::call::Arguments;
use ringlane_types::codec;
use ringlane_types::data::Data;
use ringlane_types::key::{Database, KEY_BYTES_MAX, Key};
use ringlane_types::program::{Ask, Program, ProgramContext, ProgramStep};
use ringlane_types::request::{Allowance, Request, Response};

/// Most that the programs of a transaction compute, in requests. What these do to the store has a limit of its own.
const COMPUTED_MAX: usize = 24 << 10;
/// What a request of a program counts as.
const REQUEST_WORK: usize = 4;
/// Room of a program, which it has for one turn only, in times of the longest transaction.
const ROOM_TIMES: usize = 4;
const NO_SCRIPTS: &[u8] =
    b"-ERR the node of the keys runs no scripts: start all with --scripts on\r\n";
const NO_KEY: &[u8] = b"-ERR a key has 1 to 65535 bytes\r\n";

impl Coordinator {
    /// Runs the script that a step stands for, and appends its answer.
    pub(super) fn run_script<S: ReplicaStore, O: Effects>(
        &mut self,
        run: &mut Run<'_>,
        (step, database): (Arguments<'_>, Database),
        answers: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        let Some(mut program) = turn.effects.script(step, database) else {
            codec::append_response(&Response::Data(Data(NO_SCRIPTS)), answers);
            return Ok(());
        };
        self.run_program(run, (&mut *program, database), answers, turn)
    }

    /// Runs a program that begins in `database` to its end, and appends its answer.
    pub(super) fn run_program<S: ReplicaStore, O: Effects>(
        &mut self,
        run: &mut Run<'_>,
        (program, database): (&mut dyn Program, Database),
        answers: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        let answer_bytes_max = self.settings.transaction_bytes_max;
        let (now, room) = (turn.now, ROOM_TIMES * answer_bytes_max);
        let context = ProgramContext {
            now,
            room,
            room_max: room,
            answer_bytes_max,
            hash_seed: 0,
            core_count: 1,
        };
        let mut response = Vec::new();
        run.has_programs = true;
        while run.computed <= COMPUTED_MAX {
            match program.next(&context) {
                ProgramStep::Worked(requests) => run.computed += requests.max(1) as usize,
                ProgramStep::NeedsRoom(_) => break,
                ProgramStep::Done(answer) => {
                    codec::append_response(&answer, answers);
                    return Ok(());
                }
                ProgramStep::Ask(Ask { key, database: other, operation, told }) => {
                    run.computed += REQUEST_WORK;
                    if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
                        program.answered(&Response::Data(Data(NO_KEY)));
                        continue;
                    }
                    let hash = self.hash(Key { database: other.unwrap_or(database), bytes: key });
                    let request = Request { key, hash, operation }.with_allowance(Allowance::FULL);
                    let noted = turn.store.changes_noted();
                    response.clear();
                    self.perform_request(run, &request, &mut response, turn)?;
                    turn.store.tell_changes(noted, told);
                    program.answered(&codec::decode_response(&response).expect("of the store"));
                }
            }
        }
        Err(Refusal::TooLarge)
    }
}
