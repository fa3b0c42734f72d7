//! Rejects commands that may allocate memory with an OOM error while `maxmemory` is below the
//! minimum that a node needs.
//!
//! With a realistic limit, the shard rejects a write when allocation fails, which cannot be known
//! in advance.

use crate::{Batch, BoundedOutput, Engine, Outbox, ParsedRequest, Session, WORK_WEIGHT};
use ringlane_protocol::resp::{OUT_OF_MEMORY, RespDecoder, TransactionCommand};
use ringlane_protocol::{Decoder, ImmediateReply, ReplyForm, Step};
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

const DISCARDED: &str = "EXECABORT Transaction discarded because of: ";

fn may_grow(ParsedRequest { request, reply_context, .. }: &ParsedRequest<'_>) -> bool {
    match reply_context.form {
        ReplyForm::Resp(form) => form.command.may_grow(),
        _ => request.operation.may_grow(),
    }
}

impl Engine {
    /// Has all that may take more memory be refused, or no longer. Only for a standalone node.
    pub fn set_oom(&mut self, is_oom: bool) {
        self.is_oom = is_oom;
        self.record_adjustments();
    }

    /// Rejects the requests that may allocate memory, and leaves the rest in `batch` and `beyond`.
    pub(super) fn refuse_while_oom<'b>(
        &mut self,
        session: &mut Session,
        (batch, beyond): (&mut Batch<'b>, &mut Option<Step<'b>>),
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        let (count, work) = (batch.len() as u32, self.shard.work());
        // One request at a time, so that errors keep their positions among the replies.
        for asked in batch.drain(..) {
            if may_grow(&asked) {
                self.refuse_request(
                    session,
                    (&asked.reply_context, Response::OutOfMemory),
                    now,
                    out,
                );
                continue;
            }
            let alone = &mut Batch::from_iter([asked]);
            self.authorize_rights(session, (alone, &mut None), now, out, outbox);
            self.execute_among_locks(alone, session, now, out, outbox);
        }
        session.spend(count + WORK_WEIGHT * self.shard.work().wrapping_sub(work));
        let grows = |form| matches!(form, ReplyForm::Resp(form) if form.command.may_grow());
        let (consumed, skip) = match *beyond {
            Some(Step::StoreHeader {
                consumed, reply_context, value_bytes, trailer_bytes, ..
            }) => {
                self.refuse_request(session, (&reply_context, Response::OutOfMemory), now, out);
                (consumed, u64::from(value_bytes) + u64::from(trailer_bytes))
            }
            Some(
                Step::Transaction { consumed, reply_context, .. }
                | Step::Admin { consumed, reply_context, .. },
            ) if grows(reply_context.form) => {
                self.refuse_request(session, (&reply_context, Response::OutOfMemory), now, out);
                (consumed, 0)
            }
            _ => return self.refuse_collected(session, beyond, (OUT_OF_MEMORY, true), out),
        };
        *beyond = Some(Step::Reply { consumed, reply: ImmediateReply::Silence, skip });
    }

    /// Discards a transaction with this `error`, if `beyond` adds a command to it or is its EXEC. With
    /// `only_if_growing`, commands that take no memory pass, and so does their EXEC.
    pub(crate) fn refuse_collected(
        &mut self,
        session: &mut Session,
        beyond: &mut Option<Step<'_>>,
        (error, only_if_growing): (&str, bool),
        out: &mut impl BoundedOutput,
    ) {
        let Decoder::Resp(decoder) = &mut session.decoder else { return };
        let (consumed, prefix, has_reply) = match *beyond {
            Some(Step::Reply { consumed, reply, .. })
                if decoder
                    .collected_by(reply)
                    .is_some_and(|it| it.may_grow() || !only_if_growing) =>
            {
                decoder.record_refusal();
                (consumed, "", true)
            }
            Some(Step::Transaction {
                consumed,
                command: TransactionCommand::Execute,
                reply_context,
            }) if decoder.collected_may_grow() || !only_if_growing => {
                decoder.take_collected();
                (consumed, DISCARDED, reply_context.form.has_reply())
            }
            // It has been discarded before, but this is the reason that Redis names.
            Some(Step::Reply { consumed, reply, .. })
                if !only_if_growing && RespDecoder::is_discarded_by(reply) =>
            {
                (consumed, DISCARDED, true)
            }
            _ => return,
        };
        let line = format!("-{prefix}{error}\r\n");
        self.commands.replied(&session.decoder, b"", line.as_bytes());
        if has_reply {
            self.reply(&mut session.pipeline, out, |out| out.bytes(line.as_bytes()));
        }
        *beyond = Some(Step::Reply { consumed, reply: ImmediateReply::Silence, skip: 0 });
    }
}
