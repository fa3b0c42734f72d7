//! Runs a read-only multi-key command in a cluster as separate reads, if its keys span hash tags or
//! it is too large for a coordinator.
//!
//! The program stays on its client's node, and each request is an ordinary read, issued by the core
//! that owns the key. Nothing is locked: like MGET, the command may see one key before a change and
//! another key after it.

use super::{Phase, Transaction, Verdict};
use crate::Engine;
use crate::cluster::{FOR_TRANSACTION, PeerOutbox, ReplicaRequest};
use ringlane_cluster::coordinator::ClientRef;
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::key::Database;
use ringlane_types::program::ProgramCall;
use ringlane_types::request::{ReplyLimit, Response};
use ringlane_types::time::Instant;
use ringlane_types::transaction::TOO_LARGE;

/// A request that is handed to the coordinator counts as this many.
const ASKED_REQUESTS: u32 = 8;

/// Why such a program does not go on here.
pub(super) enum Halt {
    /// It has asked the coordinator.
    Asked,
    /// The turn has no time left.
    Turn,
    /// It goes to this core.
    Core(u32),
}

impl Engine {
    /// What takes the place of a transaction of nothing but `call` if a coordinator has found that too long.
    pub(super) fn fan_out_instead(
        &self,
        refused: &Transaction,
        call: ProgramCall<'_>,
        database: Database,
    ) -> Option<Box<Transaction>> {
        let failure = codec::decode_response(&refused.failure).ok()?;
        if call.writes()
            || !matches!(failure, Response::Data(EncodedResp(TOO_LARGE)))
            || refused.fans_out()
        {
            return None;
        }
        let mut transaction = Box::new(Transaction::new(refused.client, false));
        (transaction.capacity_max, transaction.consistency) =
            (refused.capacity_max, refused.consistency);
        self.plan_travelling(&mut transaction, call, database);
        transaction.leave_program_alone();
        Some(transaction)
    }

    /// Runs the program of the transaction with this `number` as far as it gets.
    pub(super) fn fan_out(
        &mut self,
        (number, transaction): (u32, &mut Transaction),
        now: Instant,
        budget: &mut u32,
        links: &mut (impl PeerOutbox + ?Sized),
    ) -> Halt {
        while transaction.verdict == Verdict::Executed && transaction.programs().is_running(0) {
            if *budget == 0 {
                return Halt::Turn;
            }
            let consistency = transaction.consistency;
            let Some((core, request)) = transaction.programs().asked(0) else {
                *budget = budget.saturating_sub(self.step_program(transaction, 0, now));
                continue;
            };
            if core != self.config.core {
                return Halt::Core(core);
            }
            let request = codec::decode_request(request).expect(super::OWN);
            assert!(!request.operation.may_change(), "only what reads fans out");
            let request = &request.with_reply_limit(ReplyLimit::FULL);
            let point = self.point(request.full_key()).expect("there is a ring");
            let requester =
                ClientRef { core: FOR_TRANSACTION, connection: number, generation: 0, sequence: 0 };
            let demand = ReplicaRequest { request, consistency, point };
            self.ask_replicas(requester, demand, now, links);
            *budget = budget.saturating_sub(ASKED_REQUESTS);
            return Halt::Asked;
        }
        transaction.enter(Phase::Done);
        Halt::Core(transaction.client.core)
    }
}
