//! Runs WATCH, and the commands between MULTI and EXEC, [inline](super::inline).
//!
//! The queued commands are decoded once, and then execute straight through on their shards. That needs a
//! queue which is known to be short before it changes anything: it has only messages and commands on single
//! keys, and the sizes of those keys bound its work and its replies. Any other queue is planned.
//!
//! Writes are saved for a rollback only if one of them could meet a limit.

use std::borrow::Borrow;

use arrayvec::ArrayVec;

use super::gathering::{CORES_MAX, Obstacle, require};
use super::{Caller, ExecStage, Purpose, inspection, program_transaction, reply_bytes_max, resp};
use crate::message_order::MESSAGES_KEY;
use crate::output::write_reply;
use crate::transaction::messages::encoded;
use crate::transaction::rollback::reason_for_abort;
use crate::transaction::{OWN, Transaction};
use crate::{BATCH, BoundedOutput, Outbox, ParsedRequest, quantum};
use ringlane_programs::ProgramRequest;
use ringlane_protocol::command_stats::Failure;
use ringlane_protocol::pipeline::Pipeline;
use ringlane_protocol::resp::{
    ChannelCommand, Collected, RespForm, Watched, encode_list_of, encode_no_list, encode_receivers,
};
use ringlane_protocol::{ReplyContext, ReplyForm, Step};
use ringlane_pubsub::slot_of;
use ringlane_shard::WriteBound;
use ringlane_types::call::Arguments;
use ringlane_types::channel::ChannelKind;
use ringlane_types::codec;
use ringlane_types::limit_errors::abort_reason;
use ringlane_types::program::EventOverride;
use ringlane_types::request::{Get, Operation, Request, Response};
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
    pub(super) replies: Vec<u8>,
    /// For each request that has executed, the end of its reply and its failure.
    outcomes: Vec<(usize, Failure)>,
}

impl QueueBuffers {
    pub(super) fn clear(&mut self) {
        self.replies.clear();
        self.replies.shrink_to(KEPT_BYTES);
        self.outcomes.clear();
    }
}

/// The decoded commands of a transaction.
#[derive(Default)]
struct Queue<'b> {
    requests: ArrayVec<ParsedRequest<'b>, REQUESTS_MAX>,
    messages: ArrayVec<Message<'b>, MESSAGES_MAX>,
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

fn request_of(watched: &Watched) -> Request<'_> {
    Request { key: &watched.key, hash: watched.hash, operation: Operation::Get(Get::INSPECT) }
}

impl<'s, W: BoundedOutput, O: Outbox> Caller<'s, W, O> {
    /// Whether nothing about the node or the client needs a planned transaction.
    pub(super) fn may_run_inline(&self, form: RespForm) -> bool {
        self.engine.storage.cluster.is_none()
            && self.engine.backing.is_none()
            && self.engine.storage.hooks.monitor.is_none()
            && form.has_reply()
            && !form.is_tracked()
            && self.outbox.pressure_level() == 0
    }

    /// Executes WATCH.
    pub(super) fn run_watch(
        &mut self,
        keys: Arguments<'_>,
        form: RespForm,
    ) -> Result<(), Obstacle> {
        require(self.may_run_inline(form) && keys.0.len() <= QUEUE_BYTES_MAX)?;
        let mut requests = ArrayVec::<_, BATCH>::new();
        for key in keys {
            let request = inspection(key, self.session.decoder.database(), self.context);
            let owner = self.engine.router.owner(&request);
            self.add_core(owner)?;
            require(requests.try_push((owner, request)).is_ok())?;
        }
        self.gather(&[], false)?;
        let now = self.context.now;
        for (owner, request) in &requests {
            let stored = self.engine.router.mapped(request);
            let is_own = *owner == self.engine.router.core();
            let engine = self.core(*owner);
            let mut seen = WatchedState::Nothing;
            engine.storage.inspect_to_watch(&stored, now, |found| seen = seen_in(found));
            engine.traffic.count(is_own, 1);
            let watched = Watched { key: request.key.into(), hash: request.hash, seen };
            resp(&mut self.session.decoder).watch(watched);
        }
        self.engine.traffic.of_users += requests.len() as u64;
        self.session.spend(requests.len() as u32);
        self.out.bytes(b"+OK\r\n");
        Ok(())
    }

    /// Executes the commands of EXEC.
    pub(super) fn run_queue(
        &mut self,
        collected: &Collected,
        form: RespForm,
    ) -> Result<(), Obstacle> {
        require(collected.count as usize + collected.watched.len() <= REQUESTS_MAX)?;
        require(collected.commands.len() <= QUEUE_BYTES_MAX && self.may_run_inline(form))?;
        let database = self.session.decoder.database();
        let queue = &mut Queue::default();
        self.decode_queue(&collected.commands, queue).inspect_err(|_| {
            let decoder = resp(&mut self.session.decoder);
            decoder.forget_command();
            decoder.select(database);
        })?;
        self.gather_queue(queue, &collected.watched)?;
        self.prefetch(queue.requests.iter().map(|asked| (asked.owner, asked.request.hash)));
        if !self.are_unchanged(&collected.watched) {
            encode_no_list(form, self.out);
            return Ok(());
        }
        let mut buffers = self.engine.queue_buffers.take().unwrap_or_default();
        let is_bounded = self.is_bounded(queue, &mut buffers.estimate);
        if is_bounded {
            self.engine.traffic.of_users += queue.requests.len() as u64;
            self.session.spend(quantum::of_input(collected.commands.len()));
            encode_list_of(collected.count, &mut buffers.replies);
            match self.execute_queue(queue, &mut buffers) {
                Ok(()) => self.reply_to_queue(queue, &mut buffers, form),
                Err(reason) => {
                    let reason = codec::decode_response(&reason).expect(OWN);
                    self.reply(form, &reason_for_abort(&reason));
                    buffers.parts = Pipeline::default();
                }
            }
        }
        buffers.clear();
        self.engine.queue_buffers = Some(buffers);
        require(is_bounded)
    }

    /// Decodes `commands` into `queue`, unless they are too many, or one is neither a request nor a message.
    fn decode_queue<'b>(
        &mut self,
        mut commands: &'b [u8],
        queue: &mut Queue<'b>,
    ) -> Result<(), Obstacle>
    where
        's: 'b,
    {
        while !commands.is_empty() {
            match resp(&mut self.session.decoder).next_planned(commands, self.context) {
                Step::Request { consumed, mut request, reply_context, .. } => {
                    let router = &self.engine.router;
                    let owner = router.owner(&request);
                    router.adjust(&mut request, router.databases(), self.context.now);
                    self.add_core(owner)?;
                    require(!queue.requests.is_full())?;
                    queue.requests.push(ParsedRequest { request, reply_context, owner });
                    commands = &commands[consumed..];
                }
                Step::Channel {
                    consumed,
                    command: ChannelCommand::Publish { kind, channel, message: text },
                    reply_context: ReplyContext { form, .. },
                } => {
                    let position = queue.requests.len();
                    let message = Message { form, kind, channel, text, position };
                    require(queue.messages.try_push(message).is_ok())?;
                    commands = &commands[consumed..];
                }
                _ => return Err(Obstacle::NotInline),
            }
        }
        Ok(())
    }

    /// Gathers the cores of a queue, with those of the `watched` keys, of the messages' lock and of their subscribers.
    fn gather_queue(&mut self, queue: &Queue<'_>, watched: &[Watched]) -> Result<(), Obstacle> {
        require(queue.requests.len() <= BATCH || !self.engine.storage.shard.has_journal())?;
        for watched in watched {
            self.add_core(self.engine.router.owner(&request_of(watched)))?;
        }
        let is_heard = |asked: &ParsedRequest<'_>| self.engine.is_heard_write(&asked.request);
        let orders_events = self.engine.router.orders_events;
        require(!orders_events || self.stays_here() || !queue.requests.iter().any(is_heard))?;
        if queue.messages.is_empty() {
            return self.gather(&[], true);
        }
        // Only a transaction can wait for the notifications or messages that precede its own.
        require(!orders_events)?;
        self.add_core(self.engine.router.core_of(MESSAGES_KEY))?;
        let here = self.engine.router.core();
        let mut others = (0..self.engine.router.config().core_count).filter(|core| *core != here);
        let may_hear = |core: u32, outbox: &O| {
            queue.messages.iter().any(|it| outbox.may_subscribe(core, slot_of(it.channel)))
        };
        let hearing = others.clone().filter(|core| may_hear(*core, self.outbox));
        self.gather(&ArrayVec::<_, CORES_MAX>::from_iter(hearing.take(CORES_MAX)), true)?;
        require(!self.engine.router.message_order.has_pending())?;
        require(others.all(|core| {
            let is_in_order = |it: &mut crate::Engine| !it.router.message_order.has_pending();
            !may_hear(core, self.outbox)
                || self.outbox.neighbour(core, true).is_some_and(is_in_order)
        }))
    }

    fn are_unchanged(&mut self, watched: &[Watched]) -> bool {
        let now = self.context.now;
        watched.iter().all(|watched| {
            let request = request_of(watched);
            let stored = self.engine.router.mapped(&request);
            let engine = self.core(self.engine.router.owner(&request));
            engine.storage.check_watched(&stored, watched.seen, now).is_some()
        })
    }

    /// Whether the requests end soon, and the connection has the memory for their replies.
    fn is_bounded(&mut self, queue: &Queue<'_>, estimate: &mut ReplySizeEstimate) -> bool {
        estimate.clear();
        let now = self.context.now;
        let item_bytes_max = self.engine.router.item_bytes_max();
        let mut reply_bytes = 0;
        let mut traversed_bytes = 0;
        for ParsedRequest { request, owner, .. } in &queue.requests {
            let mut held_bytes = None;
            let mut held = || {
                *held_bytes.get_or_insert_with(|| self.core(*owner).storage.look_at(request, now).1)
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
            && reply_bytes <= REPLY_BYTES_MAX.min(reply_bytes_max(self.context))
            && (reply_bytes <= super::CAPACITY_BYTES_MIN || self.outbox.admits(reply_bytes))
    }

    /// Whether no request can meet a limit, because the shards have the memory for all of them.
    #[inline]
    pub(super) fn secures_writes<'r>(
        &mut self,
        requests: impl Iterator<Item = (u32, impl Borrow<Request<'r>>)> + Clone,
    ) -> bool {
        (0..self.cores.len()).all(|place| {
            let (core, _) = self.cores[place];
            let shard = &mut self.core(core).storage.shard;
            let mut bound = WriteBound::default();
            let mut own = requests.clone().filter(|(owner, _)| *owner == core);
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
        queue: &Queue<'_>,
        buffers: &mut QueueBuffers,
    ) -> Result<(), Vec<u8>> {
        let QueueBuffers { parts, replies, outcomes, .. } = buffers;
        let placed = queue.requests.iter().map(|asked| (asked.owner, &asked.request));
        let may_roll_back = !self.secures_writes(placed);
        if may_roll_back {
            queue.requests.iter().for_each(|asked| self.use_key(asked.owner, asked.request.hash));
        }
        self.hold_change(true);
        let client = self.outbox.requester(0);
        let now = self.context.now;
        let mut overdraft = None;
        let mut outcome = Ok(());
        outcomes.push((replies.len(), Failure::default()));
        for ParsedRequest { request, reply_context, owner } in &queue.requests {
            let place = self.cores.iter_mut().find(|(core, _)| core == owner);
            let (_, undo) = place.expect("it was added");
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
            let engine = self.engine.or_neighbour(*owner, self.outbox);
            let log = may_roll_back.then_some(&mut *undo);
            let work = engine.execute_inline(&asked, client, log, now, reply);
            self.session.spend(1 + work.expect("a request without a reply limit does not pause"));
            overdraft = undo.overdraft;
            if outcome.is_err() {
                break;
            }
        }
        self.end_inline(outcome.is_err());
        self.session.spend(quantum::of_input(replies.len()));
        outcome
    }

    /// Publishes the messages of a queue that has committed, and replies.
    fn reply_to_queue(&mut self, queue: &Queue<'_>, buffers: &mut QueueBuffers, form: RespForm) {
        let QueueBuffers { replies, outcomes, .. } = buffers;
        for (asked, (_, failure)) in queue.requests.iter().zip(&outcomes[1..]) {
            self.engine.commands.call(&asked.reply_context.form);
            self.engine.commands.end(*failure);
        }
        let mut inserted_bytes = 0;
        for &Message { form, kind, channel, text, position } in &queue.messages {
            self.engine.commands.call(&form);
            let receivers = self.publish(kind, channel, text);
            let end = replies.len();
            encode_receivers(receivers, replies);
            let reply_bytes = replies.len() - end;
            replies[outcomes[position].0 + inserted_bytes..].rotate_right(reply_bytes);
            inserted_bytes += reply_bytes;
        }
        let Some(handover) = self.handover() else {
            self.out.bytes(replies);
            // The client's own messages precede the reply to its next command.
            return self.engine.deliver(self.session, self.out);
        };
        self.reply_after(handover, std::mem::take(replies), form);
    }

    /// If blocked clients have got elements on the program's cores, returns a transaction that
    /// [waits](crate::transaction::handover) until they have taken them.
    #[inline]
    pub(super) fn handover(&mut self) -> Option<Box<Transaction>> {
        let mut handover = None;
        for place in 0..self.cores.len() {
            let (core, _) = self.cores[place];
            let shard = &self.core(core).storage.shard;
            if let Some(fill_count) = shard.has_promises().then(|| shard.fill_count()) {
                let transaction =
                    handover.get_or_insert_with(|| program_transaction(self.context, self.outbox));
                transaction.record_fill(core, fill_count);
            }
        }
        handover
    }

    /// Makes the connection write its encoded `reply` once the `handover` has ended.
    pub(super) fn reply_after(
        &mut self,
        mut handover: Box<Transaction>,
        reply: Vec<u8>,
        form: RespForm,
    ) {
        self.outbox.transact(handover.await_handover(), handover);
        self.execute(Purpose::Reply, form, reply, ExecStage::Away);
    }
}
