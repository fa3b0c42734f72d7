//! Runs a read-only multi-key command in a cluster as separate reads, if its keys span hash tags or
//! it is too large for a coordinator.
//!
//! The command runs on its client's node, and each of its requests is an ordinary read, issued by
//! the core that owns the key. Nothing is locked: like MGET, the command may see one key before a
//! change and another key after it.

use crate::cluster::{FOR_TRANSACTION, PeerOutbox, ReplicaRequest};
use crate::router::Router;
use crate::storage::Storage;
use crate::transaction::{Participant, Phase, Planner, Transaction};
use ringlane_coordinator::ClientRef;
use ringlane_programs::{Keyspace, ProgramRequest};
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Key};
use ringlane_types::program::{ProgramCall, ProgramContext};
use ringlane_types::request::{Consistency, ReplyLimit, Response};
use ringlane_types::time::Instant;
use ringlane_types::transaction::{TOO_LARGE, TOO_LONG};
use ringlane_types::{Budget, codec};

/// The cost, in requests, of sending one request to the coordinator.
const ASKED_REQUESTS: u32 = 8;

/// Why a program that fans out stops on this core.
pub(crate) enum Halt {
    /// The program waits for the coordinator's response.
    Asked,
    /// The turn has no time left.
    Turn,
    /// The program continues on the given core.
    Core(u32),
}

/// The keys of the whole cluster, which a program reads one by one from their replicas.
struct ReplicaKeys<'k, L: ?Sized> {
    router: &'k Router,
    storage: &'k mut Storage,
    links: &'k mut L,
    requester: ClientRef,
    consistency: Consistency,
    context: ProgramContext,
    budget: &'k mut Budget,
}

impl<L: PeerOutbox + ?Sized> Keyspace for ReplicaKeys<'_, L> {
    type Stop = Halt;

    fn context(&self) -> ProgramContext {
        self.context
    }

    fn hash(&self, key: Key<'_>) -> KeyHash {
        self.router.hash(key)
    }

    fn admit_step(&mut self, _home: Option<u32>) -> Result<(), Halt> {
        if self.budget.is_spent() { Err(Halt::Turn) } else { Ok(()) }
    }

    fn spend(&mut self, requests: u32) {
        self.budget.spend(requests);
    }

    fn execute(&mut self, asked: &ProgramRequest<'_>, _: &mut Vec<u8>) -> Result<(), Halt> {
        assert!(!asked.request.operation.may_change(), "only a read-only program fans out");
        let owner = self.router.owner(&asked.request);
        if owner != self.router.core() {
            return Err(Halt::Core(owner));
        }
        let request = &asked.request.with_reply_limit(ReplyLimit::FULL);
        let point = self.storage.point(request.full_key()).expect("there is a ring");
        let request = ReplicaRequest { request, consistency: self.consistency, point };
        self.storage.ask_replicas(self.requester, request, self.context.now, self.links);
        self.spend(ASKED_REQUESTS);
        Err(Halt::Asked)
    }
}

impl Planner<'_> {
    /// Builds a fan-out transaction for a read-only `call` that a coordinator refused as too large.
    pub(crate) fn fan_out_instead(
        &self,
        refused: &Transaction,
        call: ProgramCall<'_>,
        database: Database,
    ) -> Option<Box<Transaction>> {
        let failure = codec::decode_response(&refused.failure).ok()?;
        if call.writes()
            || !matches!(failure, Response::Data(EncodedResp(TOO_LARGE | TOO_LONG)))
            || refused.fans_out()
        {
            return None;
        }
        let mut transaction = Box::new(Transaction::new(refused.client));
        transaction.capacity_max = refused.capacity_max;
        transaction.consistency = refused.consistency;
        self.plan_travelling(&mut transaction, call, database);
        transaction.leave_program_alone();
        Some(transaction)
    }
}

impl Participant<'_> {
    /// Runs the program of the transaction with this `number` as far as it gets.
    pub(crate) fn fan_out(
        &mut self,
        number: u32,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut Budget,
        links: &mut (impl PeerOutbox + ?Sized),
    ) -> Halt {
        let context = self.context_in(transaction, now);
        let consistency = transaction.consistency;
        let requester =
            ClientRef { core: FOR_TRANSACTION, connection: number, generation: 0, sequence: 0 };
        let keys = &mut ReplicaKeys {
            router: self.router,
            storage: self.storage,
            links,
            requester,
            consistency,
            context,
            budget,
        };
        let (program, executor) = transaction.programs().running(0);
        let spent = match executor.run(program, keys) {
            Ok(finish) => transaction.finish_program(0, finish, false, context.reply_bytes_max),
            Err(halt) => return halt,
        };
        budget.spend(spent);
        transaction.enter(Phase::Done);
        Halt::Core(transaction.client.core)
    }
}
