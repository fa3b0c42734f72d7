//! Runs WATCH, and the commands between MULTI and EXEC, [inline](super::inline).
//!
//! The queued commands are decoded once, and then execute straight through on their shards. That needs a
//! queue which is known to be short before it changes anything: it has only messages and commands on single
//! keys, and the sizes of those keys bound its work and its replies. Any other queue is planned.
//!
//! Writes are saved for a rollback only if one of them could meet a limit.

use std::borrow::Borrow;

use arrayvec::ArrayVec;

use super::inline::{InlineCores, add_core};
use super::{
    ExecStage, Execution, Purpose, inspection, program_transaction, reply_bytes_max, resp,
};
use crate::message_order::MESSAGES_KEY;
use crate::output::write_reply;
use crate::transaction::messages::encoded;
use crate::transaction::rollback::reason_for_abort;
use crate::transaction::{OWN, Transaction};
use crate::{BATCH, BoundedOutput, Engine, Outbox, ParsedRequest, Session, quantum};
use ringlane_programs::ProgramRequest;
use ringlane_protocol::command_stats::Failure;
use ringlane_protocol::pipeline::Pipeline;
use ringlane_protocol::resp::{
    ChannelCommand, Collected, RespDecoder, RespForm, Watched, encode_list_of, encode_no_list,
    encode_receivers,
};
use ringlane_protocol::{Context, ReplyContext, ReplyForm, Step};
use ringlane_pubsub::slot_of;
use ringlane_shard::WriteBound;
use ringlane_types::call::Arguments;
use ringlane_types::channel::ChannelKind;
use ringlane_types::codec;
use ringlane_types::limit_errors::abort_reason;
use ringlane_types::program::EventOverride;
use ringlane_types::request::{Get, Operation, Request, Response};
use ringlane_types::time::Instant;
use ringlane_types::transaction::{
    ESTIMATE_BYTES_MAX, ReplySizeEstimate, SHORT_REPLY_BYTES, WatchedState, seen_in,
};

/// Maximum requests, messages and bytes of a queue. With a journal it has one batch of requests at most,
/// because each may log a long string.
const REQUESTS_MAX: usize = 128;
const MESSAGES_MAX: usize = 16;
const QUEUE_BYTES_MAX: usize = 64 << 10;
/// Maximum total bytes of the collections whose elements the commands may go through.
const TRAVERSED_BYTES_MAX: usize = 64 << 10;
/// The limit for the estimate of the replies. One element is estimated at the size of its collection.
const REPLY_BYTES_MAX: usize = 2 << 20;
/// Capacity for replies that is retained between transactions.
const KEPT_BYTES: usize = 32 << 10;

/// What a queue needs while it executes.
#[derive(Default)]
pub(crate) struct QueueBuffers {
    estimate: ReplySizeEstimate,
    /// Merges the responses of a command on several keys.
    parts: Pipeline,
    /// The replies, apart from those to PUBLISH. They are dropped if a later command meets a limit.
    replies: Vec<u8>,
    /// For each request that has executed, the end of its reply and its failure.
    outcomes: Vec<(usize, Failure)>,
    /// The reply of a [move](super::inline_move), before it is encoded for its client.
    pub(super) result: Vec<u8>,
}

impl QueueBuffers {
    pub(super) fn clear(&mut self) {
        for bytes in [&mut self.replies, &mut self.result] {
            bytes.clear();
            bytes.shrink_to(KEPT_BYTES);
        }
        self.outcomes.clear();
    }
}

/// The decoded commands of a transaction.
#[derive(Default)]
struct Queue<'b> {
    requests: ArrayVec<ParsedRequest<'b>, REQUESTS_MAX>,
    messages: ArrayVec<Message<'b>, MESSAGES_MAX>,
    cores: InlineCores,
}

/// A PUBLISH or SPUBLISH.
struct Message<'b> {
    form: ReplyForm,
    kind: ChannelKind,
    channel: &'b [u8],
    text: &'b [u8],
    /// The number of requests before it.
    position: usize,
}

fn is_short(collected: &Collected) -> bool {
    collected.count as usize + collected.watched.len() <= REQUESTS_MAX
        && collected.commands.len() <= QUEUE_BYTES_MAX
}

fn request_of(watched: &Watched) -> Request<'_> {
    Request { key: &watched.key, hash: watched.hash, operation: Operation::Get(Get::INSPECT) }
}

impl Engine {
    /// Whether nothing about the node or the client needs a planned transaction.
    pub(super) fn may_run_inline(&self, form: RespForm, outbox: &impl Outbox) -> bool {
        self.storage.cluster.is_none()
            && self.backing.is_none()
            && self.storage.hooks.monitor.is_none()
            && form.has_reply()
            && !form.is_tracked()
            && outbox.pressure_level() == 0
    }

    /// Executes WATCH at once. Returns false, without any effect, if it has to be planned.
    pub(super) fn watches_inline(
        &mut self,
        session: &mut Session,
        keys: Arguments<'_>,
        form: RespForm,
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> bool {
        if !self.may_run_inline(form, outbox) || keys.0.len() > QUEUE_BYTES_MAX {
            return false;
        }
        let decoder = resp(&mut session.decoder);
        let mut requests = ArrayVec::<_, BATCH>::new();
        for key in keys {
            let request = inspection(key, decoder.database(), context);
            let owner = self.router.owner(&request);
            if self.at_hand(owner, outbox).is_none() || requests.try_push((owner, request)).is_err()
            {
                return false;
            }
        }
        for (owner, request) in &requests {
            let stored = self.router.mapped(request);
            let is_own = *owner == self.router.core();
            let engine = self.or_neighbour(*owner, outbox);
            let mut seen = WatchedState::Nothing;
            engine.storage.inspect_to_watch(&stored, context.now, |found| seen = seen_in(found));
            engine.traffic.count(is_own, 1);
            decoder.watch(Watched { key: request.key.into(), hash: request.hash, seen });
        }
        self.traffic.of_users += requests.len() as u64;
        session.spend(requests.len() as u32);
        out.bytes(b"+OK\r\n");
        true
    }

    /// Executes the commands of EXEC at once. Returns false, without any effect, if they have to be planned.
    pub(super) fn executes_inline(
        &mut self,
        session: &mut Session,
        collected: &Collected,
        form: RespForm,
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> bool {
        if !is_short(collected) || !self.may_run_inline(form, outbox) {
            return false;
        }
        let decoder = resp(&mut session.decoder);
        let database = decoder.database();
        let queue = &mut Queue::default();
        if self.decode_queue(decoder, &collected.commands, context, queue).is_none() {
            decoder.forget_command();
            decoder.select(database);
            return false;
        }
        if self.admit_queue(queue, &collected.watched, outbox).is_none() {
            return false;
        }
        if !self.are_unchanged(&collected.watched, context.now, outbox) {
            encode_no_list(form, out);
            return true;
        }
        let mut buffers = self.queue_buffers.take().unwrap_or_default();
        let is_bounded = self.is_bounded(queue, &mut buffers.estimate, context, outbox);
        if is_bounded {
            self.traffic.of_users += queue.requests.len() as u64;
            session.spend(quantum::of_input(collected.commands.len()));
            encode_list_of(collected.count, &mut buffers.replies);
            match self.execute_queue(session, queue, &mut buffers, context.now, outbox) {
                Ok(()) => {
                    self.reply_to_queue(session, queue, &mut buffers, form, context, out, outbox)
                }
                Err(reason) => {
                    let reason = codec::decode_response(&reason).expect(OWN);
                    self.reply_with(form, &reason_for_abort(&reason), context.now, out);
                    buffers.parts = Pipeline::default();
                }
            }
        }
        buffers.clear();
        self.queue_buffers = Some(buffers);
        is_bounded
    }

    /// Lists the cores that the commands of EXEC need in order to run inline. `None` if they never could.
    pub(super) fn cores_of_queue(
        &self,
        client: &RespDecoder,
        context: &Context<'_>,
        outbox: &impl Outbox,
    ) -> Option<InlineCores> {
        let collected = client.collected().filter(|it| is_short(it))?;
        let queue = &mut Queue::default();
        let mut decoder = RespDecoder::default();
        decoder.select(client.database());
        self.decode_queue(&mut decoder, &collected.commands, context, queue)?;
        self.add_other_cores(queue, &collected.watched)?;
        for core in 0..self.router.config().core_count {
            if self.may_hear(core, &queue.messages, outbox) {
                add_core(&mut queue.cores, core)?;
            }
        }
        Some(queue.cores.take())
    }

    /// Decodes `commands` into `queue`. `None` if they are too many, or one is neither a request nor a message.
    fn decode_queue<'b>(
        &self,
        decoder: &mut RespDecoder,
        mut commands: &'b [u8],
        context: &Context<'b>,
        queue: &mut Queue<'b>,
    ) -> Option<()> {
        while !commands.is_empty() {
            match decoder.next_planned(commands, context) {
                Step::Request { consumed, mut request, reply_context, .. } => {
                    let owner = self.router.owner(&request);
                    add_core(&mut queue.cores, owner)?;
                    self.router.adjust(&mut request, self.router.databases(), context.now);
                    queue
                        .requests
                        .try_push(ParsedRequest { request, reply_context, owner })
                        .ok()?;
                    commands = &commands[consumed..];
                }
                Step::Channel {
                    consumed,
                    command: ChannelCommand::Publish { kind, channel, message: text },
                    reply_context: ReplyContext { form, .. },
                } => {
                    let position = queue.requests.len();
                    queue
                        .messages
                        .try_push(Message { form, kind, channel, text, position })
                        .ok()?;
                    commands = &commands[consumed..];
                }
                _ => return None,
            }
        }
        Some(())
    }

    /// Adds the cores of the `watched` keys and of the messages' lock. `None` if the queue cannot run inline.
    #[inline]
    fn add_other_cores(&self, queue: &mut Queue<'_>, watched: &[Watched]) -> Option<()> {
        if self.storage.shard.has_journal() && queue.requests.len() > BATCH {
            return None;
        }
        for watched in watched {
            add_core(&mut queue.cores, self.router.owner(&request_of(watched)))?;
        }
        if !queue.messages.is_empty() {
            // Only a transaction can wait for the notifications that precede its messages.
            (!self.router.orders_events).then_some(())?;
            add_core(&mut queue.cores, self.router.core_of(MESSAGES_KEY))?;
        }
        Some(())
    }

    /// Whether `core` is another one that may have subscribers for `messages`.
    fn may_hear(&self, core: u32, messages: &[Message<'_>], outbox: &impl Outbox) -> bool {
        core != self.router.core()
            && messages.iter().any(|message| outbox.may_subscribe(core, slot_of(message.channel)))
    }

    /// Completes the cores of a queue. `None` unless they are free, and no earlier message is on its way.
    fn admit_queue(
        &mut self,
        queue: &mut Queue<'_>,
        watched: &[Watched],
        outbox: &mut impl Outbox,
    ) -> Option<()> {
        self.add_other_cores(queue, watched)?;
        if !queue.messages.is_empty() {
            (!self.router.message_order.has_pending()).then_some(())?;
            for core in 0..self.router.config().core_count {
                if self.may_hear(core, &queue.messages, outbox) {
                    outbox
                        .neighbour(core, true)
                        .filter(|it| !it.router.message_order.has_pending())?;
                }
            }
        }
        self.admit_inline(&queue.cores, outbox).ok()
    }

    fn are_unchanged(
        &mut self,
        watched: &[Watched],
        now: Instant,
        outbox: &mut impl Outbox,
    ) -> bool {
        watched.iter().all(|watched| {
            let request = request_of(watched);
            let stored = self.router.mapped(&request);
            let engine = self.or_neighbour(self.router.owner(&request), outbox);
            engine.storage.check_watched(&stored, watched.seen, now).is_some()
        })
    }

    /// Whether the requests end soon, and the connection has the memory for their replies.
    fn is_bounded(
        &mut self,
        queue: &Queue<'_>,
        estimate: &mut ReplySizeEstimate,
        context: &Context<'_>,
        outbox: &mut impl Outbox,
    ) -> bool {
        estimate.clear();
        let item_bytes_max = self.router.item_bytes_max();
        let mut reply_bytes = 0;
        let mut traversed_bytes = 0;
        for ParsedRequest { request, owner, .. } in &queue.requests {
            let mut held_bytes = None;
            let mut held = || {
                let mut look =
                    || self.or_neighbour(*owner, outbox).storage.look_at(request, context.now);
                *held_bytes.get_or_insert_with(|| look().1)
            };
            let request_bytes = codec::encoded_request_bytes(request);
            if let Operation::Call(call) = &request.operation {
                if call.goes_through_elements() {
                    traversed_bytes += held() + request_bytes;
                } else if call.may_take_long() {
                    return false;
                }
            }
            let value_bytes = estimate.value_bytes((request, request_bytes), item_bytes_max, held);
            // At its maximum, an estimate is no upper bound.
            if value_bytes >= item_bytes_max.min(ESTIMATE_BYTES_MAX) {
                return false;
            }
            reply_bytes += SHORT_REPLY_BYTES + value_bytes;
        }
        traversed_bytes <= TRAVERSED_BYTES_MAX
            && reply_bytes <= REPLY_BYTES_MAX.min(reply_bytes_max(context))
            && (reply_bytes <= super::CAPACITY_BYTES_MIN || outbox.admits(reply_bytes))
    }

    /// Whether no request can meet a limit, because the shards have the memory for all of them.
    #[inline]
    pub(super) fn secures_writes<'r>(
        &mut self,
        requests: impl Iterator<Item = (u32, impl Borrow<Request<'r>>)> + Clone,
        cores: &InlineCores,
        outbox: &mut impl Outbox,
    ) -> bool {
        cores.iter().all(|(core, _)| {
            let shard = &mut self.or_neighbour(*core, outbox).storage.shard;
            let mut bound = WriteBound::default();
            let mut own = requests.clone().filter(|(owner, _)| owner == core);
            own.all(|(_, request)| shard.bound_write(&mut bound, request.borrow()))
                && shard.secure_writes(bound)
        })
    }

    /// Executes and commits the requests.
    ///
    /// # Errors
    /// The encoded response that reports a limit. The requests have been rolled back.
    fn execute_queue(
        &mut self,
        session: &mut Session,
        Queue { requests, cores, .. }: &mut Queue<'_>,
        QueueBuffers { parts, replies, outcomes, .. }: &mut QueueBuffers,
        now: Instant,
        outbox: &mut impl Outbox,
    ) -> Result<(), Vec<u8>> {
        let placed = requests.iter().map(|asked| (asked.owner, &asked.request));
        let may_roll_back = !self.secures_writes(placed, cores, outbox);
        if may_roll_back {
            for asked in &*requests {
                self.use_inline(cores, asked.owner, asked.request.hash, outbox);
            }
        }
        self.begin_inline(cores, outbox);
        let client = outbox.requester(0);
        let mut overdraft = None;
        let mut outcome = Ok(());
        outcomes.push((replies.len(), Failure::default()));
        for ParsedRequest { request, reply_context, owner } in &*requests {
            let (_, undo) = cores.iter_mut().find(|(core, _)| core == owner).expect("it was added");
            undo.overdraft = overdraft;
            let reply = |response: &Response<'_>| {
                if may_roll_back && let Some(reason) = abort_reason(&request.operation, response) {
                    outcome = Err(encoded(&reason));
                    return;
                }
                debug_assert!(
                    abort_reason(&request.operation, response).is_none(),
                    "it was secured"
                );
                write_reply(reply_context, response, parts, now, replies);
                outcomes.push((replies.len(), Failure::of(&reply_context.form, response)));
            };
            let asked = ProgramRequest {
                request: *request,
                event: EventOverride::AsUsual,
                counts_reads: true,
                completes_change: false,
                only_moves: false,
            };
            let engine = self.or_neighbour(*owner, outbox);
            let log = may_roll_back.then_some(&mut *undo);
            let work = engine.execute_inline(&asked, client, log, now, reply);
            session.spend(1 + work.expect("a request without a reply limit does not pause"));
            overdraft = undo.overdraft;
            if outcome.is_err() {
                break;
            }
        }
        self.end_inline(cores, outcome.is_err(), now, outbox);
        session.spend(quantum::of_input(replies.len()));
        outcome
    }

    /// Publishes the messages of a queue that has committed, and replies.
    #[expect(clippy::too_many_arguments, reason = "a connection has four parts")]
    fn reply_to_queue(
        &mut self,
        session: &mut Session,
        queue: &Queue<'_>,
        QueueBuffers { replies, outcomes, .. }: &mut QueueBuffers,
        form: RespForm,
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        for (asked, (_, failure)) in queue.requests.iter().zip(&outcomes[1..]) {
            self.commands.call(&asked.reply_context.form);
            self.commands.end(*failure);
        }
        let mut inserted_bytes = 0;
        for &Message { form, kind, channel, text, position } in &queue.messages {
            self.commands.call(&form);
            let receivers = self.publish_inline(session, kind, channel, text, outbox);
            let end = replies.len();
            encode_receivers(receivers, replies);
            let reply_bytes = replies.len() - end;
            replies[outcomes[position].0 + inserted_bytes..].rotate_right(reply_bytes);
            inserted_bytes += reply_bytes;
        }
        let Some(handover) = self.handover_of(&queue.cores, context, outbox) else {
            out.bytes(replies);
            // The client's own messages precede the reply to its next command.
            return self.deliver(session, out);
        };
        reply_after(handover, std::mem::take(replies), form, session, context.now, outbox);
    }

    /// If blocked clients have got elements on these cores, returns a transaction that
    /// [waits](crate::transaction::handover) until they have taken them.
    #[inline]
    pub(super) fn handover_of(
        &mut self,
        cores: &InlineCores,
        context: &Context<'_>,
        outbox: &mut impl Outbox,
    ) -> Option<Box<Transaction>> {
        let mut handover = None;
        for (core, _) in cores {
            let shard = &self.or_neighbour(*core, outbox).storage.shard;
            if let Some(fill_count) = shard.has_promises().then(|| shard.fill_count()) {
                let transaction =
                    handover.get_or_insert_with(|| program_transaction(context, outbox));
                transaction.record_fill(*core, fill_count);
            }
        }
        handover
    }
}

/// Makes a connection write its encoded `reply` once the `handover` has ended.
pub(super) fn reply_after(
    mut handover: Box<Transaction>,
    reply: Vec<u8>,
    form: RespForm,
    session: &mut Session,
    now: Instant,
    outbox: &mut impl Outbox,
) {
    outbox.transact(handover.await_handover(), handover);
    Execution::begin(session, Purpose::Reply, form, reply, now, ExecStage::Away);
}
