//! The [`Keyspace`] of a standalone node: executes the requests of MULTI/EXEC, multi-key commands
//! and scripts on this core's shard.
//!
//! Each of these runs as a *program*, a state machine that issues single-key requests, and holds the
//! locks of its keys. For those that need none, see [`inline`](super::execution).

use super::step::{Step, StepContext};
use super::{Part, Participant, Pause, place_of};
use crate::quantum;
use ringlane_coordinator::ClientRef;
use ringlane_programs::{Keyspace, ProgramRequest};
use ringlane_shard::{Continuation, UndoLog};
use ringlane_types::channel::ChannelKind;
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Databases, Key};
use ringlane_types::limit_errors::UNDECLARED_KEY;
use ringlane_types::program::{
    CoreView, EventOverride, ProgramContext, StandaloneCore, Visit, VisitPurpose,
};
use ringlane_types::request::{Operation, Request, Response};
use ringlane_types::{Budget, DatabaseMap, ValueType, codec};

/// The cost of one argument of a request, in requests: each may be looked up or stored.
const ARGUMENT_REQUESTS: u32 = 2;

/// Why a program stops on this core before it has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Halt {
    /// The budget is spent.
    Turn,
    /// The program continues on the given core.
    Core(u32),
    /// The last write has filled the undo log.
    UndoFull,
    /// The last write has exceeded what an entry of the replicated log takes.
    EntryFull,
}

/// How a program's access to its keys is protected.
pub(super) enum Access<'k> {
    /// The program's transaction has locked keys on the cores of `parts`.
    Locked { parts: &'k mut [Part], continuation: &'k mut Option<Continuation> },
    /// The requests are the transaction's own part for this core, whose keys are locked or free.
    Part {
        undo: Option<&'k mut UndoLog>,
        continuation: &'k mut Option<Continuation>,
        /// Starts a command on a collection.
        begin: fn() -> Continuation,
        can_pause: bool,
    },
    /// The program only inspects keys, as WATCH does.
    Inspect { can_pause: bool },
}

impl Access<'_> {
    fn can_pause(&self) -> bool {
        !matches!(self, Self::Part { can_pause: false, .. } | Self::Inspect { can_pause: false })
    }

    /// Whether a full undo log or a full entry aborts the transaction.
    fn limits_undo(&self) -> bool {
        match self {
            Self::Locked { parts, .. } => !parts[0].undo.is_final,
            Self::Part { undo, .. } => undo.is_some(),
            Self::Inspect { .. } => false,
        }
    }

    /// The cost of a request in requests, apart from its bytes and the shard's work.
    fn cost_of(&self, operation: &Operation<'_>) -> u32 {
        match (self, operation) {
            (Self::Part { .. } | Self::Inspect { .. }, _) => 1,
            (Self::Locked { .. }, Operation::Call(call)) if operation.is_on_collection() => {
                2 + ARGUMENT_REQUESTS * call.arguments.count() as u32
            }
            _ => 2,
        }
    }
}

/// This core's keys, as one program sees them during one turn.
pub(super) struct CoreKeys<'k, 'p> {
    pub(super) participant: &'k mut Participant<'p>,
    pub(super) client: ClientRef,
    pub(super) context: ProgramContext,
    /// The swaps of databases by earlier commands of the transaction.
    pub(super) databases: &'k DatabaseMap,
    pub(super) access: Access<'k>,
    pub(super) budget: &'k mut Budget,
}

impl CoreKeys<'_, '_> {
    /// Whether the program may use the key of `request`, which the shard knows by `hash`.
    ///
    /// # Errors
    /// The key is locked on another core.
    fn holds(&self, request: &Request<'_>, hash: KeyHash) -> Result<bool, Halt> {
        if matches!(self.access, Access::Part { .. } | Access::Inspect { .. }) {
            return Ok(true);
        }
        let owner = self.participant.router.owner(request);
        let is_here = owner == self.participant.router.core();
        match &self.access {
            _ if is_here => Ok(self.participant.transactions.locks.belongs_to(hash, self.client)),
            Access::Locked { parts, .. } if parts.iter().any(|part| part.core == owner) => {
                Err(Halt::Core(owner))
            }
            _ => Ok(false),
        }
    }

    /// Appends the state of a watched key to `response`.
    fn inspect(&mut self, request: &Request<'_>, response: &mut Vec<u8>) -> Step {
        let reply = |found: &Response<'_>| _ = codec::append_response(found, response);
        self.participant.storage.inspect_to_watch(request, self.context.now, reply);
        Step::Done { work: 0 }
    }

    /// Executes a request for a key that the program holds, or a slice of that request.
    fn execute_held(&mut self, asked: &ProgramRequest<'_>, response: &mut Vec<u8>) -> Step {
        let (undo, saved, begin) = match &mut self.access {
            Access::Inspect { .. } => return self.inspect(&asked.request, response),
            Access::Locked { parts, continuation } => {
                let here = place_of(parts, self.participant.router.core());
                parts[here].undo.overdraft = parts.iter().find_map(|part| part.undo.overdraft);
                self.participant.storage.shard.use_key(&mut parts[here].undo, asked.request.hash);
                (Some(&mut parts[here].undo), continuation, Continuation::sliced as fn() -> _)
            }
            Access::Part { undo, continuation, begin, .. } => {
                (undo.as_deref_mut(), continuation, *begin)
            }
        };
        let continuation = asked.request.operation.is_on_collection().then(|| {
            saved.get_or_insert_with(begin);
            &mut **saved
        });
        let context =
            StepContext { client: self.client, undo, continuation, now: self.context.now };
        let reply = |found: &Response<'_>| _ = codec::append_response(found, response);
        self.participant.storage.execute_step(asked, context, reply)
    }
}

impl Keyspace for CoreKeys<'_, '_> {
    type Stop = Halt;

    fn context(&self) -> ProgramContext {
        self.context
    }

    fn hash(&self, key: Key<'_>) -> KeyHash {
        self.databases.stored_hash(self.participant.router.hash(key))
    }

    fn admit_step(&mut self, home: Option<u32>) -> Result<(), Halt> {
        match home {
            Some(core) if core != self.participant.router.core() => Err(Halt::Core(core)),
            _ if self.budget.is_spent() && self.access.can_pause() => Err(Halt::Turn),
            _ => Ok(()),
        }
    }

    fn spend(&mut self, requests: u32) {
        self.budget.spend(requests);
    }

    fn execute(&mut self, asked: &ProgramRequest<'_>, response: &mut Vec<u8>) -> Result<(), Halt> {
        let hash = self.participant.router.databases().stored_hash(asked.request.hash);
        if !self.holds(&asked.request, hash)? {
            codec::append_response(&Response::Data(EncodedResp(UNDECLARED_KEY)), response);
            self.spend(1);
            return Ok(());
        }
        self.admit_step(None)?;
        let request = Request { hash, ..asked.request };
        let step = self.execute_held(&ProgramRequest { request, ..*asked }, response);
        let core = &mut *self.participant;
        let is_program = matches!(self.access, Access::Locked { .. });
        if is_program && (asked.event != EventOverride::AsUsual || response.is_empty()) {
            core.transactions.locks.record_piece(&request, self.client);
        }
        let Step::Done { work } = step else { return Err(Halt::Turn) };
        core.traffic.count(self.client.core == core.router.core(), 1);
        let may_fill = self.access.limits_undo() && request.operation.may_change();
        if may_fill && core.storage.shard.is_undo_full() {
            return Err(Halt::UndoFull);
        }
        if may_fill && core.transactions.has_logged_too_much() {
            return Err(Halt::EntryFull);
        }
        let bytes = codec::encoded_request_bytes(&request) + response.len();
        let cost = self.access.cost_of(&request.operation);
        self.spend(cost + quantum::of_input(bytes) + quantum::WORK_WEIGHT * work);
        Ok(())
    }

    fn visit(
        &mut self,
        visit: Visit,
        look: &mut dyn FnMut(&mut dyn CoreView) -> u32,
    ) -> Result<(), Halt> {
        self.admit_step(Some(visit.core))?;
        if visit.purpose != VisitPurpose::Read {
            // Only a transaction logs and keeps the new state of the databases.
            let Access::Locked { parts, .. } = &mut self.access else { return Err(Halt::Turn) };
            let part = &mut parts[place_of(parts, visit.core)];
            if visit.purpose == VisitPurpose::Flush {
                let committed =
                    self.participant.commit_for_flush(part, self.databases, self.budget);
                committed.map_err(|Pause| Halt::Turn)?;
            }
        }
        let cost = look(self);
        self.spend(cost);
        Ok(())
    }
}

impl CoreKeys<'_, '_> {
    /// The shard's number for a database of the program.
    fn stored(&self, database: Database) -> Database {
        self.participant.router.databases().stored(self.databases.stored(database))
    }
}

impl CoreView for CoreKeys<'_, '_> {
    fn scan_keys(
        &mut self,
        database: Database,
        position: u64,
        count: usize,
        visit: &mut dyn FnMut(&[u8], ValueType),
    ) -> Option<u64> {
        let shard = &self.participant.storage.shard;
        let visit = |key: Key<'_>, value_type| visit(key.bytes, value_type);
        shard.scan_keys(self.stored(database), position, count, self.context.now, visit)
    }

    fn standalone(&mut self) -> Option<&mut dyn StandaloneCore> {
        Some(self)
    }
}

impl StandaloneCore for CoreKeys<'_, '_> {
    fn key_count(&self, database: Database) -> u64 {
        self.participant.storage.shard.items_in(self.stored(database))
    }

    fn scan_position(&self, share: u32) -> u64 {
        self.participant.storage.shard.scan_position(share)
    }

    fn flush(&mut self, databases: Databases) {
        self.participant.flush_now(self.databases.stored_in(databases));
    }

    fn swap(&mut self, databases: [Database; 2]) {
        let mut order = DatabaseMap::default();
        order.swap(databases.map(|database| self.databases.stored(database)));
        self.participant.rearrange_databases(&order);
        let Access::Locked { parts, .. } = &mut self.access else {
            unreachable!("only a transaction visits a core for a swap")
        };
        let part = &mut parts[place_of(parts, self.participant.router.core())];
        part.swaps.get_or_insert_default().by_scripts.rearrange(&order);
    }

    fn subscribers(&self, kind: ChannelKind, name: &[u8]) -> usize {
        self.participant.pubsub.subscriber_count(kind, name)
    }

    fn receivers(&self, kind: ChannelKind, channel: &[u8]) -> usize {
        self.participant.pubsub.receiver_count(kind, channel)
    }

    fn scan_channels(
        &self,
        kind: ChannelKind,
        from: usize,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Option<usize> {
        self.participant.pubsub.some_names(kind, from, |name, _| visit(name))
    }
}
