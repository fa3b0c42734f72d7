//! Runs LMOVE, SMOVE and the pops from several keys [inline](super::inline), straight through on their shards.
//!
//! Nothing is saved for a rollback. A pop is a single write, and a move writes only if its shards have the
//! memory for both of its writes. A command that fails, lacks that memory or is long has changed nothing,
//! and runs again as a program.

use super::inline::{PlacedKey, is_blocking};
use super::{CAPACITY_BYTES, Caller};
use crate::{BoundedOutput, Outbox, quantum};
use ringlane_programs::{MoveKeys, MoveRequest, MoveRole, ProgramRequest, move_now};
use ringlane_protocol::resp::RespForm;
use ringlane_types::call::Call;
use ringlane_types::data::EncodedResp;
use ringlane_types::program::{EventOverride, ProgramCall};
use ringlane_types::request::{Get, Operation, ReplyLimit, Request, Response};

/// The keys of one command, all of whose cores are free and on this thread.
struct KeysAtHand<'k, 's, W, O> {
    caller: &'k mut Caller<'s, W, O>,
    keys: &'k [PlacedKey<'k>],
}

impl<'k, W: BoundedOutput, O: Outbox> MoveKeys for KeysAtHand<'k, '_, W, O> {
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
            self.caller.secures_writes(writes).then_some(())?;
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
        let client = self.caller.outbox.requester(0);
        let now = self.caller.context.now;
        let work =
            self.caller.core(placed.core).execute_inline(&asked, client, None, now, reply)?;
        self.caller.session.spend(2 + work);
        result
    }

    #[inline]
    fn peek(&mut self, key: &[u8], is_first: bool, reply: &mut Vec<u8>) -> Option<()> {
        let placed = self.keys.iter().find(|placed| placed.bytes == key)?;
        let request = Request { key, hash: placed.hash, operation: Operation::Get(Get::INSPECT) };
        let now = self.caller.context.now;
        self.caller.core(placed.core).storage.shard.peek_list(&request, is_first, now, reply)
    }
}

impl<W: BoundedOutput, O: Outbox> Caller<'_, W, O> {
    /// Executes a command that [moves or pops](ringlane_programs::is_move) elements. Returns false, without
    /// any effect, if it has to run as a program.
    #[inline]
    pub(super) fn has_moved(
        &mut self,
        call: ProgramCall<'_>,
        form: RespForm,
        keys: &[PlacedKey<'_>],
    ) -> bool {
        if !self.may_run_inline(form) {
            return false;
        }
        let mut buffers = self.engine.queue_buffers.take().unwrap_or_default();
        self.hold_change(true);
        let result = &mut buffers.replies;
        let has_moved = move_now(call, &mut KeysAtHand { caller: self, keys }, result);
        self.hold_change(false);
        // A blocking command that has found nothing has to wait.
        let has_replied = has_moved && !(result.starts_with(b"_") && is_blocking(form));
        if has_replied {
            self.session.spend(quantum::of_input(result.len()));
            let reply = Response::Data(EncodedResp(result));
            match self.handover() {
                None => self.reply(form, &reply),
                Some(handover) => {
                    let mut bytes = Vec::new();
                    self.engine.reply_with(form, &reply, self.context.now, &mut bytes);
                    self.reply_after(handover, bytes, form);
                }
            }
        }
        buffers.clear();
        self.engine.queue_buffers = Some(buffers);
        has_replied
    }
}
