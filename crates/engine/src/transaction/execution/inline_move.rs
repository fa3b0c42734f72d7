//! Runs LMOVE, SMOVE and the pops from several keys [inline](super::inline), straight through on their shards.
//!
//! Nothing is saved for a rollback. A pop is a single write, and a move writes only if its shards have the
//! memory for both of its writes. A command that fails, lacks that memory or is long has changed nothing,
//! and runs again as a program.

use arrayvec::ArrayVec;

use super::CAPACITY_BYTES;
use super::inline::{COMMAND_BYTES_MAX, COMMAND_KEYS_MAX, InlineCores, add_core, is_blocking};
use super::inline_queue::reply_after;
use crate::{BoundedOutput, Engine, Outbox, Session, quantum};
use ringlane_programs::{MoveKeys, MoveRequest, MoveRole, ProgramRequest, move_now};
use ringlane_protocol::Context;
use ringlane_protocol::resp::RespForm;
use ringlane_types::Budget;
use ringlane_types::call::Call;
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Key};
use ringlane_types::program::{EventOverride, ProgramCall};
use ringlane_types::request::{Get, Operation, ReplyLimit, Request, Response};
use ringlane_types::time::Instant;

/// A key, with the hash under which its core stores it.
#[derive(Clone, Copy)]
struct PlacedKey<'k> {
    bytes: &'k [u8],
    hash: KeyHash,
    core: u32,
}

type PlacedKeys<'k> = ArrayVec<PlacedKey<'k>, COMMAND_KEYS_MAX>;

/// The keys of one command, all of whose cores are free and on this thread.
struct KeysAtHand<'k, O> {
    engine: &'k mut Engine,
    outbox: &'k mut O,
    keys: &'k [PlacedKey<'k>],
    cores: &'k InlineCores,
    quantum: &'k mut Budget,
    now: Instant,
}

impl<'k, O: Outbox> MoveKeys for KeysAtHand<'k, O> {
    #[inline]
    fn call<T>(
        &mut self,
        MoveRequest { key, function, arguments, role }: MoveRequest<'_>,
        read: impl FnOnce(EncodedResp<'_>) -> T,
    ) -> Option<T> {
        let reply_limit = match role {
            MoveRole::Alone => ReplyLimit::of(CAPACITY_BYTES),
            _ => ReplyLimit::FULL,
        };
        let operation = Operation::Call(Call { function, arguments, reply_limit });
        if role == MoveRole::Adds {
            // The removal needs no more memory than an addition to its key would.
            let request_of =
                |it: &'k PlacedKey<'k>| Request { key: it.bytes, hash: it.hash, operation };
            let writes = self.keys.iter().map(|key| (key.core, request_of(key)));
            self.engine.secures_writes(writes, self.cores, self.outbox).then_some(())?;
        }
        let placed = self.keys.iter().find(|placed| placed.bytes == key)?;
        let asked = ProgramRequest {
            request: Request { key, hash: placed.hash, operation },
            event: EventOverride::AsUsual,
            counts_reads: false,
            completes_change: role == MoveRole::CompletesChange,
            only_moves: false,
        };
        let mut result = None;
        let reply = |response: &Response<'_>| match response {
            Response::Data(data) if !data.is_error() => result = Some(read(*data)),
            _ => assert!(matches!(role, MoveRole::Alone | MoveRole::Adds), "a removal is secured"),
        };
        let client = self.outbox.requester(0);
        let engine = self.engine.or_neighbour(placed.core, self.outbox);
        let work = engine.execute_inline(&asked, client, None, self.now, reply)?;
        self.quantum.spend(2 + work);
        result
    }

    #[inline]
    fn peek(&mut self, key: &[u8], is_first: bool, reply: &mut Vec<u8>) -> Option<()> {
        let placed = self.keys.iter().find(|placed| placed.bytes == key)?;
        let request = Request { key, hash: placed.hash, operation: Operation::Get(Get::INSPECT) };
        let engine = self.engine.or_neighbour(placed.core, self.outbox);
        engine.storage.shard.peek_list(&request, is_first, self.now, reply)
    }
}

impl Engine {
    /// Executes a command that [moves or pops](ringlane_programs::is_move) elements. Returns false, without
    /// any effect, if it has to run as a program.
    pub(super) fn moves_inline(
        &mut self,
        session: &mut Session,
        call: ProgramCall<'_>,
        form: RespForm,
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> bool {
        if !self.may_run_inline(form, outbox) || call.arguments.0.len() > COMMAND_BYTES_MAX {
            return false;
        }
        let mut keys = PlacedKeys::new();
        let mut cores = InlineCores::new();
        if self.place_keys(call, session.decoder.database(), &mut keys, &mut cores).is_none()
            || self.admit_inline(&cores, outbox).is_err()
        {
            return false;
        }
        let mut buffers = self.queue_buffers.take().unwrap_or_default();
        let now = context.now;
        self.begin_inline(&cores, outbox);
        let quantum = &mut session.quantum;
        let mut at_hand =
            KeysAtHand { engine: self, outbox, keys: &keys, cores: &cores, quantum, now };
        let has_moved = move_now(call, &mut at_hand, &mut buffers.result);
        self.end_inline(&mut cores, false, now, outbox);
        // A blocking command that has found nothing has to wait.
        let has_replied = has_moved && !(buffers.result.starts_with(b"_") && is_blocking(form));
        if has_replied {
            session.spend(quantum::of_input(buffers.result.len()));
            let reply = Response::Data(EncodedResp(&buffers.result));
            match self.handover_of(&cores, context, outbox) {
                None => self.reply_with(form, &reply, now, out),
                Some(handover) => {
                    let mut bytes = Vec::new();
                    self.reply_with(form, &reply, now, &mut bytes);
                    reply_after(handover, bytes, form, session, now, outbox);
                }
            }
        }
        buffers.clear();
        self.queue_buffers = Some(buffers);
        has_replied
    }

    /// Lists a command's keys and their cores. `None` if either are too many.
    #[inline]
    fn place_keys<'k>(
        &self,
        call: ProgramCall<'k>,
        database: Database,
        keys: &mut PlacedKeys<'k>,
        cores: &mut InlineCores,
    ) -> Option<()> {
        let (sources, _, count) = call.source_list();
        // A target follows its source.
        for bytes in sources.take(count.saturating_add(call.target().is_some().into())) {
            let key = Key { database, bytes };
            let core = self.router.core_of(key);
            add_core(cores, core)?;
            keys.try_push(PlacedKey { bytes, hash: self.router.stored_hash(key), core }).ok()?;
        }
        Some(())
    }
}
