//! Runs an *attempt* of a blocked client (as in BLPOP): the non-blocking form of its command, as a
//! transaction of its own.
//!
//! An attempt is therefore atomic, spans several event-loop iterations if it is long, and in a
//! cluster runs on a quorum of replicas.

use super::{OWN, Planner, Transaction, Verdict};
use ringlane_coordinator::ClientRef;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::codec;
use ringlane_types::key::{Database, Key};
use ringlane_types::program::ProgramCall;
use ringlane_types::request::{Operation, Request, Response};

/// The non-blocking form of a blocking command.
#[derive(Clone, Copy, Debug)]
pub enum WaitAttempt<'b> {
    /// A key command without arguments.
    Function(KeyCommand, Key<'b>),
    /// A program on keys of a database.
    Program(ProgramCall<'b>, Database),
}

impl Planner<'_> {
    /// Builds an attempt for the blocking command `wait`, and returns it with its first core. The
    /// reply capacity starts at `capacity` bytes and may grow to `capacity_max`.
    pub(super) fn attempt(
        &mut self,
        (client, wait): (ClientRef, u64),
        attempt: WaitAttempt<'_>,
        (capacity, capacity_max): (usize, usize),
    ) -> (u32, Box<Transaction>) {
        let mut transaction = Box::new(Transaction::new(client));
        (transaction.wait, transaction.capacity_max) = (Some(wait), capacity_max);
        match attempt {
            WaitAttempt::Function(function, key) => {
                let hash = self.router.hash(key);
                let operation = Operation::Call(Call::new(function, Arguments(b"")));
                transaction
                    .push(self.router.core_of(key), &Request { key: key.bytes, hash, operation });
            }
            WaitAttempt::Program(call, database) => {
                // No blocking command needs the time.
                self.plan_call(&mut transaction, call, (database, Default::default()));
                while self.claim_next_keys(&mut transaction) > 0 {}
                transaction.leave_program_alone();
                let is_final = ringlane_programs::is_final(call);
                transaction.parts.iter_mut().for_each(|part| part.undo.is_final = is_final);
            }
        }
        transaction.start(capacity);
        let first = transaction.first_core();
        let first = first.filter(|_| !self.is_refused_by_cluster(&mut transaction, false));
        (first.unwrap_or(self.router.core()), transaction)
    }
}

impl Transaction {
    /// Returns the ID of the blocking command, if this is one of its attempts.
    pub fn wait(&self) -> Option<u64> {
        self.wait
    }

    /// Records whether the attempt's client has been waiting. If not, it yields to those that have.
    pub fn set_woken(&mut self, is_woken: bool) {
        self.is_woken = is_woken;
    }

    /// Returns the response of a finished attempt.
    ///
    /// # Errors
    /// The reply capacity that the attempt needs. No element was taken.
    pub fn reply_to_attempt(&mut self) -> Result<Response<'_>, usize> {
        assert!(self.wait.is_some() && self.is_done());
        match self.verdict {
            Verdict::NeedsCapacity(bytes) => Err(bytes),
            Verdict::Failed => Ok(codec::decode_response(&self.failure).expect(OWN)),
            _ if self.plan.is_some() => Ok(self.next_program_reply()),
            _ => Ok(self.next_reply(self.parts[0].core)),
        }
    }
}
