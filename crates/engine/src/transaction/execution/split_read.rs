//! Computes the reply to a read-only multi-key command, such as LCS, in a cluster transaction whose
//! keys have different hash tags (`--split-transactions`).
//!
//! The keys are read separately, tag by tag, and the command then runs on the collected responses.

use std::collections::VecDeque;

use crate::quantum;
use ringlane_programs::{Executor, Keyspace, ProgramRequest};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Key};
use ringlane_types::program::{ProgramCall, ProgramContext};

/// Runs `call` on the encoded `responses` to its reads. Returns the executor that holds the reply,
/// and the cost in requests.
pub(super) fn run(
    call: ProgramCall<'_>,
    database: Database,
    responses: VecDeque<Vec<u8>>,
    context: ProgramContext,
) -> (Executor, u32) {
    let mut reads = CollectedReads { responses, context, spent: 0 };
    let mut executor = Executor::new(database);
    let Ok(_) = executor.run(&mut *ringlane_programs::start(call, database), &mut reads);
    (executor, reads.spent)
}

/// The responses that a split transaction has collected for a program, in the order of its reads.
struct CollectedReads {
    responses: VecDeque<Vec<u8>>,
    context: ProgramContext,
    spent: u32,
}

impl Keyspace for CollectedReads {
    type Stop = !;

    fn context(&self) -> ProgramContext {
        self.context
    }

    fn hash(&self, _: Key<'_>) -> KeyHash {
        KeyHash::default()
    }

    fn admit_step(&mut self, _: Option<u32>) -> Result<(), Self::Stop> {
        Ok(())
    }

    fn spend(&mut self, requests: u32) {
        self.spent += requests;
    }

    fn execute(
        &mut self,
        _: &ProgramRequest<'_>,
        response: &mut Vec<u8>,
    ) -> Result<(), Self::Stop> {
        *response = self.responses.pop_front().expect("the program reads each key once");
        self.spend(quantum::of_input(response.len()));
        Ok(())
    }
}
