//! Writes the replies of a finished transaction to its connection.

use std::ops::ControlFlow;

use super::super::messages::encoded;
use super::super::rollback::LONG_REPLIES;
use super::super::{OWN, Transaction, Verdict};
use super::dependent::Dependent;
use super::{ExecStage, Execution, Purpose, inspection, resp, split_read, take_word};
use crate::micro_clock::with_micros;
use crate::output::write_reply;
use crate::{BoundedOutput, Engine, Outbox, Session, Stop, quantum};
use ringlane_protocol::command_stats::Failure;
use ringlane_protocol::resp::{
    ChannelCommand, RespForm, RespQuery, TransactionCommand, Watched, encode_list_of,
    encode_no_list, encode_receivers,
};
use ringlane_protocol::{
    AdminCommand, AdminReply, Context, ImmediateReply, Output, ReplyContext, ReplyForm, Step,
    encode, encode_admin,
};
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::key::Database;
use ringlane_types::request::Response;
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::transaction::{WatchedState, seen_in};
use ringlane_types::users::Denial;

/// A state that never matches a key, because such an item would have expired.
const NEVER_SEEN: WatchedState = WatchedState::Item(0, Deadline::from_millis(1));

impl Engine {
    /// Writes a transaction's only reply, or the header of its reply array. Returns true if the
    /// reply is complete.
    fn reply_at_once(
        &mut self,
        execution: &mut Execution,
        now: Instant,
        out: &mut impl BoundedOutput,
    ) -> bool {
        let Execution { purpose, form, commands, count, is_begun, stage, .. } = execution;
        let ExecStage::Replying(transaction) = stage else { unreachable!("it is done") };
        let is_changed = transaction.verdict == Verdict::Changed;
        match transaction.verdict {
            Verdict::Executed | Verdict::Changed => {}
            Verdict::NeedsCapacity(_) => {
                out.bytes(LONG_REPLIES);
                return true;
            }
            Verdict::Failed => {
                let failure = codec::decode_response(&transaction.failure).expect(OWN);
                self.reply_with(*form, &failure, now, out);
                return true;
            }
        }
        match purpose {
            Purpose::Execute if is_changed => encode_no_list(*form, out),
            Purpose::StoreIfNone if is_changed => out.bytes(b":0\r\n"),
            Purpose::StoreIfNone | Purpose::StoreAll | Purpose::DeleteAll => {
                self.reply_to_writes(*form, *purpose, transaction, now, out);
            }
            Purpose::Program => {
                self.reply_with(*form, &transaction.next_program_reply(), now, out);
            }
            Purpose::Reply => out.bytes(commands),
            Purpose::Execute if !*is_begun => {
                encode_list_of(*count, out);
                *is_begun = true;
                return false;
            }
            Purpose::Execute | Purpose::MultiKey | Purpose::Watch | Purpose::Script => {
                return false;
            }
        }
        true
    }

    /// Writes the replies of a transaction. Returns the reason if it stopped before the last reply.
    pub(super) fn write_replies<'b>(
        &mut self,
        execution: &mut Execution,
        session: &mut Session,
        context: &Context<'b>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Option<Stop<'b>> {
        if self.reply_at_once(execution, context.now, out) {
            if execution.purpose == Purpose::Watch {
                // WATCH failed, and the client may have sent EXEC already: make that fail.
                let key = take_word(&execution.commands, &mut 0).expect("at least one");
                let hash = inspection(key, execution.database, context).hash;
                resp(&mut session.decoder).watch(Watched {
                    key: key.into(),
                    hash,
                    seen: NEVER_SEEN,
                });
            }
            return None;
        }
        if let (Purpose::Script, ExecStage::Replying(transaction)) =
            (execution.purpose, &mut execution.stage)
        {
            self.caller(session, context, out, outbox).reply_from(execution.form, transaction);
            return None;
        }
        while !session.quantum.is_spent() {
            session.spend(1);
            if out.is_full() || self.pipeline_capacity(&session.pipeline, outbox) == 0 {
                return Some(Stop::HeldBack);
            }
            if matches!(execution.purpose, Purpose::Execute | Purpose::MultiKey) {
                match self.reply_collected(execution, session, context, out, outbox) {
                    ControlFlow::Continue(()) => continue,
                    ControlFlow::Break(stop) => return stop,
                }
            }
            let Execution { commands, database, position, stage, .. } = execution;
            let ExecStage::Replying(transaction) = stage else { unreachable!("it is done") };
            let Some(key) = take_word(commands, position) else {
                out.bytes(b"+OK\r\n");
                return None;
            };
            let request = inspection(key, *database, context);
            let seen = seen_in(&transaction.next_reply(self.router.owner(&request)));
            resp(&mut session.decoder).watch(Watched { key: key.into(), hash: request.hash, seen });
        }
        Some(Stop::QuantumUsed)
    }

    /// Writes the reply to a queued command that the decoder has executed itself.
    fn reply_immediately(
        &mut self,
        session: &mut Session,
        command: &[u8],
        reply: ImmediateReply<'_>,
        (now, micros): (Instant, &mut Option<u64>),
        out: &mut impl BoundedOutput,
    ) {
        if let ImmediateReply::Bytes(bytes) = reply {
            session.spend(quantum::of_reply(command.len(), bytes.len()));
            self.commands.replied(&session.decoder, command, bytes);
            let read = || *micros.get_or_insert_with(|| self.micro_clock.read(now));
            let bytes = with_micros(session.redis_decoder(), bytes, read);
            session.reply(out, |out| out.bytes(&bytes));
        }
    }

    /// Writes the reply to the next command of EXEC. Breaks after the last command, or with the
    /// reason for stopping.
    fn reply_collected<'b>(
        &mut self,
        execution: &mut Execution,
        session: &mut Session,
        context: &Context<'b>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> ControlFlow<Option<Stop<'b>>> {
        let Execution { purpose, form, commands, position, stage, micros, .. } = execution;
        let ExecStage::Replying(transaction) = stage else { unreachable!("it is done") };
        let (rest, is_first) = (&commands[*position..], *position == 0);
        let (planned, now) = (context.now, transaction.times.of_execution().unwrap_or(context.now));
        let context = &Context { now, ..*context };
        match next_planned_step(session, *form, rest, planned, context) {
            Step::Request { consumed, request, reply_context, .. } => {
                *position += consumed;
                let response = transaction.next_reply(self.router.owner(&request));
                if let Some(monitor) = self.storage.hooks.monitor() {
                    monitor.transacted(&request, &response);
                }
                // The first key of a multi-key command was counted when the command began.
                if *purpose == Purpose::Execute || *purpose == Purpose::MultiKey && !is_first {
                    self.commands.call(&reply_context.form);
                }
                self.commands.end(Failure::of(&reply_context.form, &response));
                write_reply(&reply_context, &response, &mut session.pipeline, context.now, out);
            }
            Step::Reply { consumed, reply, .. } => {
                *position += consumed;
                self.reply_immediately(session, &rest[..consumed], reply, (now, micros), out);
            }
            Step::Channel { consumed, command, reply_context } => {
                if !reply_to_published(session, (command, &reply_context), transaction, out)
                    && !self.execute_on_channel(session, command, &reply_context, now, out, outbox)
                {
                    // An unsubscribe-all has paused, and is decoded again to continue.
                    return ControlFlow::Continue(());
                }
                *position += consumed;
                if *purpose == Purpose::Execute {
                    self.commands.call(&reply_context.form);
                }
            }
            Step::Transaction {
                consumed,
                command: TransactionCommand::Script(..),
                reply_context,
            } => {
                let ReplyForm::Resp(form) = reply_context.form else { unreachable!("not RESP") };
                *position += consumed;
                self.commands.call(&reply_context.form);
                self.caller(session, context, out, outbox).reply_from(form, transaction);
            }
            // Planning skips the commands about the connection, and the user may have lost one since.
            Step::Admin { consumed, command: AdminCommand::Denied(denial), reply_context } => {
                *position += consumed;
                self.reply_denied(session, denial, &reply_context, out);
            }
            step @ (Step::Transaction { consumed, reply_context, .. }
            | Step::Admin { consumed, reply_context, .. }) => {
                let dependent = self.planner().dependent(&step, session.decoder.database());
                let is_later = matches!(dependent, Dependent::Later { .. });
                if is_later && !session.pipeline.is_empty() {
                    return ControlFlow::Break(Some(Stop::HeldBack));
                }
                *position += consumed;
                if is_later {
                    self.commands.call(&reply_context.form);
                    let stop = for_node(session, *form, &rest[..consumed], context);
                    return ControlFlow::Break(Some(stop));
                }
                session.spend(quantum::of_words(consumed));
                let asked = (resp(&mut session.decoder).database(), &mut **transaction);
                self.reply_to_dependent((dependent, &reply_context), asked, session, context, out);
            }
            Step::Incomplete => return ControlFlow::Break(None),
            step => unreachable!("no transaction has {step:?}"),
        }
        ControlFlow::Continue(())
    }

    #[cold]
    fn reply_denied(
        &mut self,
        session: &mut Session,
        denial: Denial,
        reply_context: &ReplyContext<'_>,
        out: &mut impl BoundedOutput,
    ) {
        self.admission.record_nested(session, reply_context, denial, "multi");
        if reply_context.form.has_reply() {
            let mut bytes = Vec::new();
            encode_admin(reply_context, AdminReply::Forbidden(denial), &mut bytes);
            session.reply(out, |out| out.bytes(&bytes));
        }
    }

    /// Replies to MSETNX, MSET or DEL.
    fn reply_to_writes(
        &mut self,
        form: RespForm,
        purpose: Purpose,
        transaction: &Transaction,
        now: Instant,
        out: &mut impl BoundedOutput,
    ) {
        let mut deleted = 0_u32;
        for response in transaction.responses() {
            match response {
                Response::Stored { .. } | Response::NotFound => {}
                Response::Deleted => deleted += 1,
                failure => return self.reply_with(form, &failure, now, out),
            }
        }
        match purpose {
            Purpose::StoreAll => out.bytes(b"+OK\r\n"),
            Purpose::StoreIfNone => out.bytes(b":1\r\n"),
            _ => out.bytes(format!(":{deleted}\r\n").as_bytes()),
        }
    }

    /// Writes the only reply to a command.
    pub(super) fn reply_with(
        &mut self,
        form: RespForm,
        response: &Response<'_>,
        now: Instant,
        out: &mut impl Output,
    ) {
        let reply_context = ReplyContext::plain(ReplyForm::Resp(form));
        self.commands.end(Failure::of(&reply_context.form, response));
        encode(&reply_context, response, now, out);
    }

    /// Writes the reply to a dependent command, which must not be one that executes
    /// [later](Dependent::Later).
    fn reply_to_dependent(
        &mut self,
        (dependent, reply_context): (Dependent<'_>, &ReplyContext<'_>),
        (database, transaction): (Database, &mut Transaction),
        session: &mut Session,
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
    ) {
        // Holds a reply that is not a shard's response and may differ between RESP2 and RESP3.
        let mut bytes = Vec::new();
        let data = |data: &[u8]| Some(encoded(&Response::Data(EncodedResp(data))));
        let response = match dependent {
            Dependent::SplitRead(call) => {
                let read = |key| encoded(&transaction.next_reply(self.router.core_of(key)));
                let responses = call.keys_in(database).map(read).collect();
                let context = self.router.program_context(context.now, usize::MAX, usize::MAX);
                let (executor, spent) = split_read::run(call, database, responses, context);
                session.spend(spent);
                Some(encoded(&executor.reply()))
            }
            Dependent::Program(_) | Dependent::Tour(_) => {
                Some(encoded(&transaction.next_program_reply()))
            }
            Dependent::Flush(_) | Dependent::Swap(_) => data(b"+OK\r\n"),
            Dependent::ForbiddenFlush => {
                encode_admin(reply_context, AdminReply::FlushNotAllowed, &mut bytes);
                None
            }
            Dependent::Later { .. } => unreachable!("the node answers it"),
        };
        self.commands.call(&reply_context.form);
        if let Some(response) = response {
            session.spend(quantum::of_input(response.len()));
            let response = codec::decode_response(&response).expect(OWN);
            self.commands.end(Failure::of(&reply_context.form, &response));
            write_reply(reply_context, &response, &mut session.pipeline, context.now, out);
        } else if reply_context.form.has_reply() {
            session.reply(out, |out| out.bytes(&bytes));
        }
    }
}

/// Decodes the next step of the queued `commands`. `form` is the reply form of the EXEC.
fn next_step<'b>(
    session: &mut Session,
    form: RespForm,
    commands: &'b [u8],
    context: &Context<'b>,
) -> Step<'b> {
    let step = resp(&mut session.decoder).next_collected(commands, context);
    // Replies that wait in the pipeline are written elsewhere, so suppress them in the step.
    if form.has_reply() { step } else { step.without_reply() }
}

/// Like [`next_step`], for a command that was planned at the earlier time `planned`.
fn next_planned_step<'b>(
    session: &mut Session,
    form: RespForm,
    commands: &'b [u8],
    planned: Instant,
    context: &Context<'b>,
) -> Step<'b> {
    match next_step(session, form, commands, context) {
        // An expiry time that was valid then may overflow now.
        Step::Reply { reply: ImmediateReply::Bytes([b'-', ..]), .. } if context.now != planned => {
            next_step(session, form, commands, &Context { now: planned, ..*context })
        }
        step => step,
    }
}

/// Writes the reply to a PUBLISH whose message the transaction has delivered. False for any other
/// command.
fn reply_to_published(
    session: &mut Session,
    (command, reply_context): (ChannelCommand<'_>, &ReplyContext<'_>),
    transaction: &mut Transaction,
    out: &mut impl BoundedOutput,
) -> bool {
    let ChannelCommand::Publish { .. } = command else { return false };
    let Some(receivers) = transaction.next_receivers() else { return false };
    if reply_context.form.has_reply() {
        session.reply(out, |out| encode_receivers(receivers, out));
    }
    true
}

/// Passes an admin command to the node as if newly arrived, copied to the turn's scratch memory.
fn for_node<'b>(
    session: &mut Session,
    form: RespForm,
    command: &[u8],
    context: &Context<'b>,
) -> Stop<'b> {
    match next_step(session, form, context.scratch.alloc_slice_copy(command), context) {
        // As in Redis, WAIT in a transaction only counts replicas, like waiting for 0 of them.
        Step::Admin {
            command: AdminCommand::Resp(RespQuery::AwaitReplicas { millis, .. }),
            reply_context,
            ..
        } => {
            let query = RespQuery::AwaitReplicas { replicas: 0, millis };
            Stop::Admin { command: AdminCommand::Resp(query), reply_context }
        }
        Step::Admin {
            command: AdminCommand::Resp(RespQuery::AwaitLog { .. }),
            reply_context,
            ..
        } => {
            let query = RespQuery::AwaitLog { is_local: false, millis: 0 };
            Stop::Admin { command: AdminCommand::Resp(query), reply_context }
        }
        Step::Admin { command, reply_context, .. } => Stop::Admin { command, reply_context },
        step => unreachable!("{step:?} was a command for the node"),
    }
}
