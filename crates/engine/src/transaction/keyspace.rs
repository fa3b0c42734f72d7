//! The [`Keyspace`] of a standalone node: executes a program's requests on this core's shard.
//!
//! A program either holds the locks of its keys, or runs inline: alone on its core, and only until
//! its budget is spent. An inline program that stops takes the lock and continues with the same
//! executor.

use super::Participant;
use super::{Part, place_of};
use crate::quantum;
use ringlane_cluster::coordinator::ClientRef;
use ringlane_programs::{Keyspace, ProgramRequest};
use ringlane_shard::{Continuation, UndoLog};
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::limit_errors::UNDECLARED_KEY;
use ringlane_types::program::{EventOverride, ProgramContext};
use ringlane_types::request::{NEEDS_SLICES, Operation, Request, Response};
use ringlane_types::{DatabaseMap, codec};

/// The cost of one argument of a request, in requests: each may be looked up or stored.
const ARGUMENT_REQUESTS: u32 = 2;

/// Why a program stops on this core before it has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Halt {
    /// The budget is spent.
    Turn,
    /// The program continues on this core.
    Core(u32),
    /// The last write has filled the undo log.
    UndoFull,
}

/// A program's right to its keys.
pub(super) enum Access<'k> {
    /// No other request runs on this core before the program stops.
    Inline(&'k mut UndoLog),
    /// The program's transaction has locked keys on the cores of `parts`.
    Locked { parts: &'k mut [Part], continuation: &'k mut Option<Continuation> },
}

/// This core's keys, as one program sees them during one turn.
pub(super) struct CoreKeys<'k, 'p> {
    pub(super) participant: &'k mut Participant<'p>,
    pub(super) client: ClientRef,
    pub(super) context: ProgramContext,
    /// The swaps of databases by earlier commands of the transaction.
    pub(super) databases: &'k DatabaseMap,
    pub(super) access: Access<'k>,
    pub(super) budget: &'k mut u32,
}

impl CoreKeys<'_, '_> {
    /// Whether the program may use the key of `request`, which the shard knows by `hash`.
    ///
    /// # Errors
    /// The key is locked on another core.
    fn holds(&self, request: &Request<'_>, hash: KeyHash) -> Result<bool, Halt> {
        let owner = self.participant.router.owner(request);
        let is_here = owner == self.participant.router.core();
        match &self.access {
            Access::Inline(_) => Ok(is_here),
            _ if is_here => Ok(self.participant.transactions.locks.belongs_to(hash, self.client)),
            Access::Locked { parts, .. } if parts.iter().any(|part| part.core == owner) => {
                Err(Halt::Core(owner))
            }
            Access::Locked { .. } => Ok(false),
        }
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
            _ if *self.budget == 0 => Err(Halt::Turn),
            _ => Ok(()),
        }
    }

    fn spend(&mut self, requests: u32) {
        *self.budget = self.budget.saturating_sub(requests);
    }

    fn execute(&mut self, asked: &ProgramRequest<'_>, response: &mut Vec<u8>) -> Result<(), Halt> {
        let hash = self.participant.router.databases().stored_hash(asked.request.hash);
        if !self.holds(&asked.request, hash)? {
            codec::append_response(&Response::Data(EncodedResp(UNDECLARED_KEY)), response);
            self.spend(1);
            return Ok(());
        }
        self.admit_step(None)?;
        let (core, request) = (&mut *self.participant, Request { hash, ..asked.request });
        let (recorded, work) = (core.storage.shard.changes_recorded(), core.storage.shard.work());
        let changes = asked.completes_change.then(|| core.storage.shard.change_count());
        let mut spent = 2;
        let undo = match &mut self.access {
            Access::Inline(undo) => undo,
            Access::Locked { parts, continuation } => {
                if let Operation::Call(call) = request.operation
                    && request.operation.is_on_collection()
                {
                    spent += ARGUMENT_REQUESTS * call.arguments.count() as u32;
                    core.storage
                        .shard
                        .lend_call(continuation.take().unwrap_or_else(Continuation::sliced));
                }
                let here = place_of(parts, core.router.core());
                parts[here].undo.overdraft = parts.iter().find_map(|part| part.undo.overdraft);
                &mut parts[here].undo
            }
        };
        core.storage.shard.count_reads(asked.counts_reads);
        core.storage.execute_undoably(undo, &request, self.context.now, |it| match it {
            Response::ReplyTooLarge { value_bytes: NEEDS_SLICES.., .. } => {}
            _ => _ = codec::append_response(it, response),
        });
        core.storage.shard.count_reads(true);
        changes.into_iter().for_each(|count| core.storage.shard.set_change_count(count));
        core.storage.shard.set_change_origin(recorded, self.client.number());
        core.storage.shard.notify_changes(recorded, asked.event);
        if let Access::Locked { continuation, .. } = &mut self.access {
            **continuation = core.storage.shard.take_unfinished_call();
        }
        if asked.event != EventOverride::AsUsual || response.is_empty() {
            core.transactions.locks.record_piece(&request, self.client);
        }
        if response.is_empty() {
            return Err(Halt::Turn);
        }
        core.traffic.count(self.client.core == core.router.core(), 1);
        spent += quantum::of_input(codec::encoded_request_bytes(&request) + response.len());
        spent += quantum::WORK_WEIGHT * core.storage.shard.work().wrapping_sub(work);
        let is_locked = matches!(self.access, Access::Locked { .. });
        if is_locked && request.operation.may_change() && core.storage.shard.is_undo_full() {
            return Err(Halt::UndoFull);
        }
        self.spend(spent);
        Ok(())
    }
}
