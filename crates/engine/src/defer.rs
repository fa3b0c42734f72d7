//! Applies backpressure to reads: postpones a read whose value exceeds the *reply limit*, the
//! largest reply that its connection can currently buffer.
//!
//! Later requests that must not overtake such a read are postponed too.

use super::cluster::ReplicaRequest;
use super::{BoundedOutput, Engine, Outbox, ParsedRequest, Session};
use ringlane_protocol::command_stats::Failure;
use ringlane_protocol::pipeline::{
    Allowed, Claim, Completion, Deferred, Order, Pipeline, REPLY_LIMIT_BYTES_MIN,
};
use ringlane_protocol::{Output, ReplyContext, encode};
use ringlane_ring::Point;
use ringlane_types::codec;
use ringlane_types::request::{
    ItemRef, NEEDS_SLICES, Operation, ReplyLimit, Request, Response, Value,
};
use ringlane_types::time::Instant;

/// Longest value that is copied to wait for earlier replies. A longer value of this core is read
/// when its reply is due, so that it need not be copied at all.
pub(super) const COPIED_BYTES_MAX: u32 = (8 << 10) - 1;

/// Number of keys of this core whose replicas are determined at a time.
const LOOKED_UP_MAX: u32 = 32;
/// Shard work after which a connection yields to the others.
const WORK_MAX: u32 = 1024;

/// Longest value that is copied if its reply is due but no item may be pinned, because slow readers
/// have pinned too many. A longer value waits for those readers.
const COPIED_UNPINNED_BYTES_MAX: u32 = 64 << 10;

/// Why requests remain deferred after [`Engine::resume`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// Nothing is deferred, or the requests wait for the connection's own replies and sends.
    Connection,
    /// Lack of connection memory.
    Capacity,
    /// Other cores are busy, or the connection must yield to other connections.
    Others,
}

impl Engine {
    /// Adds a request that another core or node serves to the pipeline, and sets its reply limit if
    /// the response may hold a value. The returned number identifies the request to
    /// [`Pipeline::complete`].
    #[inline(never)]
    pub(super) fn wait(
        &self,
        request: &mut Request<'_>,
        order: Order,
        reply_context: &ReplyContext<'_>,
        pipeline: &mut Pipeline,
        outbox: &mut impl Outbox,
    ) -> u32 {
        self.reserve_slot::<false>(request, order, reply_context, pipeline, outbox)
    }

    /// Like `wait`. A request for a backed key may wait for the database, and so be overtaken.
    #[inline(always)]
    pub(super) fn reserve_slot<const IS_BACKED: bool>(
        &self,
        request: &mut Request<'_>,
        order: Order,
        reply_context: &ReplyContext<'_>,
        pipeline: &mut Pipeline,
        outbox: &mut impl Outbox,
    ) -> u32 {
        let mut allowed = Allowed::default();
        let mut is_loose = IS_BACKED || self.storage.may_be_overtaken();
        let may_be_long = request.operation.is_on_collection();
        let is_limited = self.needs_reply_limit(&mut request.operation);
        if let Some(reply_limit) = request.operation.reply_limit().filter(|_| is_limited) {
            let bytes_max = self.pipeline_bytes_max(outbox);
            allowed = pipeline.reply_limit(bytes_max, |bytes, claim| outbox.reserve(bytes, claim));
            if allowed.bytes < self.router.config().shard.item_bytes_max || may_be_long {
                *reply_limit = ReplyLimit(allowed.bytes);
                is_loose = true;
            }
        }
        pipeline.reserve_allowed(
            reply_context,
            allowed,
            if is_loose { order } else { order.fixed() },
        )
    }

    /// Executes or forwards a request that may have to wait for other requests of its connection.
    /// `is_here` means that no other core or node is involved; `point` is the ring position of a
    /// key of this core.
    #[inline(always)]
    pub(super) fn execute_in_order(
        &mut self,
        ParsedRequest { request, reply_context, owner }: &mut ParsedRequest<'_>,
        (is_here, point): (bool, Option<&Point>),
        pipeline: &mut Pipeline,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        self.commands.call(&reply_context.form);
        let order = Order::of(request);
        if pipeline.conflicts(order) {
            return defer(request, reply_context, None, pipeline);
        }
        if is_here {
            return self.execute_limited(request, reply_context, pipeline, now, out);
        }
        let sequence = self.wait(request, order, reply_context, pipeline, outbox);
        self.storage.hooks.record_awaited(sequence, request);
        let consistency = reply_context.form.consistency(pipeline.consistency);
        match point {
            None => outbox.send(*owner, sequence, consistency, request),
            Some(&point) => {
                let requester = outbox.requester(sequence);
                self.storage.ask_replicas(
                    requester,
                    ReplicaRequest { request, consistency, point },
                    now,
                    outbox,
                );
            }
        }
    }

    /// Executes a request for a key with this node as the sole replica, when the reply cannot be
    /// written at once, or not directly from the item.
    #[inline(never)]
    pub(super) fn execute_limited(
        &mut self,
        request: &mut Request<'_>,
        reply_context: &ReplyContext<'_>,
        pipeline: &mut Pipeline,
        now: Instant,
        out: &mut impl BoundedOutput,
    ) {
        if let Some(reply_limit) = request.operation.reply_limit() {
            *reply_limit = ReplyLimit(COPIED_BYTES_MAX);
        }
        let mut failure = Failure::default();
        self.storage.execute_standalone(request, now, |response| match response {
            Response::ReplyTooLarge { value_bytes, .. } => {
                defer(request, reply_context, Some(*value_bytes), pipeline);
            }
            response => {
                failure = Failure::of(&reply_context.form, response);
                write_reply(reply_context, response, pipeline, now, out);
            }
        });
        self.commands.end(failure);
        out.pin_values(&mut self.storage.shard);
    }

    /// Issues deferred requests as far as there is capacity for their replies. Requests for other
    /// cores and nodes are sent; local requests execute when they are due. Call this whenever the
    /// connection has received or sent something, and when a resource that it waits for becomes
    /// available.
    pub fn resume(
        &mut self,
        session: &mut Session,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Awaited {
        if !self.resume_transaction(session, now, outbox) {
            return Awaited::Capacity;
        }
        let awaited = self.issue_deferred(&mut session.pipeline, now, out, outbox);
        let pipeline = &session.pipeline;
        let is_due = pipeline.next_deferred(0) == Some(0) && !out.is_full();
        if is_due
            && needs_slices(pipeline.deferred(0))
            && !crate::Transaction::dispatch_continuation(
                &self.router,
                &mut self.storage.hooks,
                session,
                outbox,
            )
        {
            return Awaited::Capacity;
        }
        awaited
    }

    /// Whether a request gets a reply limit. The only copy of a key may have a backlog, for which
    /// even a short write is put off.
    #[inline]
    fn needs_reply_limit(&self, operation: &mut Operation<'_>) -> bool {
        operation.reply_limit().is_some()
            && (self.storage.may_be_overtaken() || !operation.is_short_write())
    }

    /// Issues the deferred requests, except those that must run in slices.
    fn issue_deferred(
        &mut self,
        pipeline: &mut Pipeline,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Awaited {
        let (mut from, mut left, work) = (0, LOOKED_UP_MAX, self.storage.shard.work());
        while let Some(position) = pipeline.next_deferred(from)
            && !out.is_full()
        {
            from = position + 1;
            let deferred = pipeline.deferred(position);
            let mut request = codec::decode_request(&deferred.request).expect("encoded by a core");
            if pipeline.is_behind(position) || needs_slices(deferred) {
                continue;
            }
            let owner = self.router.owner(&request);
            let mut point = None;
            if owner == self.router.core() && self.storage.cluster.is_some() {
                let Some(fewer) = left.checked_sub(1) else { break };
                left = fewer;
                point = self.storage.point(request.full_key());
                point.take_if(|at| self.storage.is_sole_replica(at));
            }
            let is_read = self.needs_reply_limit(&mut request.operation);
            let (is_own, is_backed) = (owner == self.router.core(), self.is_backed(&request));
            let in_place = is_own && point.is_none() && !is_backed;
            if in_place && position > 0 && !deferred.form().may_overtake() {
                continue;
            }
            if in_place {
                let has_done_much = self.storage.shard.work().wrapping_sub(work) > WORK_MAX;
                if has_done_much || self.transactions.locks.hold(request.hash) {
                    return Awaited::Others;
                }
                let Some(reply_limit) = self.allow_here(&mut request, deferred, outbox) else {
                    return Awaited::Capacity;
                };
                let limited = reply_limit.is_limited();
                let (sequence, deferred) = pipeline.undefer(position, Allowed::default(), limited);
                self.execute_deferred(sequence, (&deferred, reply_limit), pipeline, now, out);
                from = 0;
                continue;
            }
            if outbox.is_full() || (point.is_some() && self.storage.is_saturated()) {
                return Awaited::Others;
            }
            let allowed = match is_read.then(|| self.allow(pipeline, position, outbox)) {
                None => Allowed::default(),
                Some(Ok(allowed)) => allowed,
                Some(Err(awaited)) => return awaited,
            };
            let limited = is_read
                && (allowed.bytes < self.router.config().shard.item_bytes_max
                    || request.operation.is_on_collection());
            let is_loose = limited || is_backed || self.storage.may_be_overtaken();
            let (sequence, deferred) = pipeline.undefer(position, allowed, is_loose);
            let request = codec::decode_request(&deferred.request).expect("decoded above");
            // A request whose value length is known has been sent, and recorded, before.
            if deferred.value_bytes.is_none() {
                self.storage.hooks.record_awaited(sequence, &request);
            }
            let reply_limit = if limited { ReplyLimit(allowed.bytes) } else { ReplyLimit::FULL };
            let request = &request.with_reply_limit(reply_limit);
            let consistency = deferred.form().consistency(pipeline.consistency);
            match point {
                _ if is_own && is_backed => {
                    self.begin_backed(outbox.requester(sequence), consistency, request, now);
                }
                None => outbox.send(owner, sequence, consistency, request),
                Some(point) => {
                    let demand = ReplicaRequest { request, consistency, point };
                    self.storage.ask_replicas(outbox.requester(sequence), demand, now, outbox);
                }
            }
        }
        Awaited::Connection
    }

    /// Returns the reply limit for the deferred read at `position`, which goes to another core or
    /// node, or the resource that the read must wait for.
    fn allow(
        &self,
        pipeline: &Pipeline,
        position: usize,
        outbox: &mut impl Outbox,
    ) -> Result<Allowed, Awaited> {
        let bytes_max = self.pipeline_bytes_max(outbox);
        let known = pipeline.deferred(position).value_bytes.map(|bytes| bytes as usize);
        let bytes = known.unwrap_or_else(|| pipeline.usual_reply_limit(bytes_max));
        if !pipeline.may_have(position, bytes, bytes_max) {
            return Err(Awaited::Connection);
        }
        let is_long = bytes > REPLY_LIMIT_BYTES_MIN;
        if is_long && !outbox.reserve(bytes, Claim::Known) {
            return Err(Awaited::Capacity);
        }
        Ok(Allowed {
            bytes: bytes.max(REPLY_LIMIT_BYTES_MIN) as u32,
            reserved: if is_long { bytes as u32 } else { 0 },
            alone: position == 0,
        })
    }

    /// Returns the reply limit for a deferred request that this core executes, or `None` if
    /// capacity is lacking. A copy needs connection memory; a value that is sent from its item
    /// needs none.
    fn allow_here(
        &self,
        request: &mut Request<'_>,
        deferred: &Deferred,
        outbox: &mut impl Outbox,
    ) -> Option<ReplyLimit> {
        let value_bytes = deferred.value_bytes;
        let is_read = request.operation.reply_limit().is_some();
        let is_modest = value_bytes.is_some_and(|bytes| bytes <= COPIED_UNPINNED_BYTES_MAX);
        if is_read && !is_modest && !self.storage.shard.may_pin() {
            return None;
        }
        let is_copied = request.operation.returns_copy() || deferred.form().copies_value();
        if !is_copied && !self.may_meet_backlog(request) {
            return Some(ReplyLimit::FULL);
        }
        let bytes = value_bytes.unwrap_or_default().max(COPIED_BYTES_MAX);
        let fits = bytes == COPIED_BYTES_MAX || outbox.reserve(bytes as usize, Claim::Known);
        fits.then_some(ReplyLimit(bytes))
    }

    /// Whether a request needs a reply limit in order to wait for the backlog of its collection.
    #[inline]
    pub(super) fn may_meet_backlog(&self, request: &Request<'_>) -> bool {
        self.storage.cluster.is_some() && request.operation.is_on_collection()
    }

    /// Executes a deferred request whose reply is due, for a key with this node as the sole
    /// replica. The request is deferred again if the value has outgrown the reply limit.
    fn execute_deferred(
        &mut self,
        sequence: u32,
        (deferred, reply_limit): (&Deferred, ReplyLimit),
        pipeline: &mut Pipeline,
        now: Instant,
        out: &mut impl BoundedOutput,
    ) {
        let request = codec::decode_request(&deferred.request).expect("encoded by this core");
        let request = &request.with_reply_limit(reply_limit);
        let may_pin = self.storage.shard.may_pin();
        let mut failure = Failure::default();
        self.storage.execute_standalone(request, now, |response| {
            let completion = Completion::Response(match response {
                &Response::ReplyTooLarge { value_bytes, .. } => {
                    &Response::ReplyTooLarge { value_bytes, request: &deferred.request }
                }
                response => response,
            });
            failure = if may_pin {
                pipeline.complete(sequence, completion, now, out)
            } else {
                pipeline.complete(sequence, completion, now, &mut Copied(out))
            };
        });
        self.commands.end(failure);
        out.pin_values(&mut self.storage.shard);
    }
}

fn needs_slices(deferred: &Deferred) -> bool {
    deferred.value_bytes >= Some(NEEDS_SLICES)
}

/// An output that copies all values.
pub(super) struct Copied<'o, O>(pub(super) &'o mut O);

impl<O: Output> Output for Copied<'_, O> {
    fn bytes(&mut self, bytes: &[u8]) {
        self.0.bytes(bytes);
    }

    fn value(&mut self, value: &Value<'_>, _item: Option<ItemRef>) {
        self.0.value(value, None);
    }
}

/// Defers a read whose value has `value_bytes` bytes, or a request that must stay in order.
#[cold]
pub(super) fn defer(
    request: &Request<'_>,
    reply_context: &ReplyContext<'_>,
    value_bytes: Option<u32>,
    pipeline: &mut Pipeline,
) {
    pipeline.defer(reply_context, Order::of(request), value_bytes, encoded(request));
}

/// Encodes a request, so that it can outlive its input buffer.
pub(super) fn encoded(request: &Request<'_>) -> Vec<u8> {
    let mut message = vec![0; codec::encoded_request_bytes(request)];
    codec::encode_request(request, &mut message);
    message
}

/// Writes a reply to `out`, or queues it after the pending replies.
#[inline]
pub(super) fn write_reply(
    reply_context: &ReplyContext<'_>,
    response: &Response<'_>,
    pipeline: &mut Pipeline,
    now: Instant,
    out: &mut impl Output,
) {
    if reply_context.form.is_part() {
        pipeline.push_part(reply_context.form, response, out);
    } else if pipeline.is_empty() || reply_context.form.may_overtake() {
        encode(reply_context, response, now, out);
    } else {
        pipeline.push_ready(|bytes| encode(reply_context, response, now, bytes));
    }
}
