//! Executes one request of a transaction or script on the shard: saves the old value for rollback,
//! records the keyspace notification, and pauses the request if it runs long.

use crate::storage::Storage;
use ringlane_coordinator::ClientRef;
use ringlane_programs::ProgramRequest;
use ringlane_shard::{Continuation, Overdraft, UndoLog};
use ringlane_types::limit_errors::allows_long_reply;
use ringlane_types::request::{Body, NEEDS_SLICES, Operation, Response, Store};
use ringlane_types::time::Instant;

/// A value of this length frees about as much at its source as it takes at its target. A short one may not,
/// for example if its new key is longer.
const LONG_VALUE_BYTES_MIN: usize = 8 << 10;

/// The circumstances in which a request executes.
pub(super) struct StepContext<'c> {
    /// The client to which changes are attributed.
    pub(super) client: ClientRef,
    /// Saves what a write replaces, if the transaction can roll back.
    pub(super) undo: Option<&'c mut UndoLog>,
    /// Holds a long command between its slices. Without it, a long command does not begin.
    pub(super) continuation: Option<&'c mut Option<Continuation>>,
    pub(super) now: Instant,
}

/// How far a request has come.
pub(super) enum Step {
    /// The response has been passed on. The shard has moved or evicted `work` items for it.
    Done { work: u32 },
    /// The command is long. It has paused in its continuation, or has not begun.
    Yield,
}

impl Storage {
    /// Executes a request or its next slice, and passes the response to `reply`.
    #[inline]
    pub(super) fn execute_step(
        &mut self,
        asked: &ProgramRequest<'_>,
        StepContext { client, undo, mut continuation, now }: StepContext<'_>,
        reply: impl FnOnce(&Response<'_>),
    ) -> Step {
        let (recorded, work) = (self.shard.changes_recorded(), self.shard.work());
        let changes = asked.completes_change.then(|| self.shard.change_count());
        if let Some(state) = continuation.as_mut().and_then(|it| it.take()) {
            self.shard.lend_call(state);
        }
        if let Some(undo) = undo {
            self.prepare_undo(undo, asked, now);
        }
        self.shard.count_reads(asked.counts_reads);
        let mut yields = false;
        self.execute(&asked.request, now, |response| match response {
            Response::ReplyTooLarge { value_bytes: NEEDS_SLICES.., .. } => yields = true,
            _ => reply(response),
        });
        self.shard.count_reads(true);
        self.shard.raise_reply_limit(0);
        self.shard.allow_overdraft(Overdraft::None);
        if let Some(count) = changes {
            self.shard.set_change_count(count);
        }
        if self.shard.is_followed() {
            self.shard.set_change_origin(recorded, client.number());
            self.shard.notify_changes(recorded, asked.event);
        }
        if let Some(continuation) = continuation {
            *continuation = self.shard.take_unfinished_call();
        }
        match yields {
            true => Step::Yield,
            false => Step::Done { work: self.shard.work().wrapping_sub(work) },
        }
    }

    /// Saves what a write replaces, and raises the limits that a rollback makes safe to exceed.
    fn prepare_undo(&mut self, undo: &mut UndoLog, asked: &ProgramRequest<'_>, now: Instant) {
        let request = &asked.request;
        if request.operation.may_change() {
            self.shard.save_for_undo(undo, request, now);
            let overdraft = *undo.overdraft.get_or_insert_with(|| {
                let grows = request.operation.may_grow() && !asked.only_moves;
                if grows { Overdraft::None } else { Overdraft::Transaction }
            });
            let is_move = asked.only_moves
                && overdraft == Overdraft::Transaction
                && is_long(&request.operation);
            self.shard.allow_overdraft(if is_move { Overdraft::Move } else { overdraft });
        }
        if let Operation::Call(call) = &request.operation
            && call.reply_limit.is_limited()
            && allows_long_reply(call.function)
        {
            self.shard.raise_reply_limit(call.reply_limit.0 as usize);
        }
    }
}

/// Whether a write stores a long value, or a piece of one.
fn is_long(operation: &Operation<'_>) -> bool {
    match operation {
        Operation::Store(Store { value: Body::Bytes(value), .. }) => {
            value.len() >= LONG_VALUE_BYTES_MIN
        }
        Operation::Call(call) => call.arguments.0.len() >= LONG_VALUE_BYTES_MIN,
        _ => false,
    }
}
