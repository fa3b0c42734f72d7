//! Applies backpressure to reads: postpones a read whose value exceeds the *reply limit*, the
//! largest reply that its connection can currently buffer.
//!
//! Later requests that must not overtake such a read are postponed too. For a Redis client of a
//! standalone node, whose requests are *serial*, that is every request.

use super::cluster::ReplicaRequest;
use super::router::Router;
use super::{BoundedOutput, Engine, Outbox, ParsedRequest, Session};
use crate::output::write_reply;
use ringlane_protocol::command_stats::Failure;
use ringlane_protocol::pipeline::{
    Allowed, Claim, Completion, Deferred, Order, Pipeline, REPLY_LIMIT_BYTES_MIN,
};
use ringlane_protocol::{Output, ReplyContext, ReplyForm};
use ringlane_ring::Point;
use ringlane_types::codec;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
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
    /// Which earlier and later requests of its connection a request must not be reordered with.
    #[inline]
    pub(super) fn order_of(&self, request: &Request<'_>, form: ReplyForm) -> Order {
        match form {
            ReplyForm::Resp(_) if self.storage.cluster.is_some() => {
                match self.coordinator().is_some_and(|it| it.may_have_groups()) {
                    true => self.order_by_tag(request),
                    false => Order::of(request),
                }
            }
            ReplyForm::Resp(_) if !self.is_backed(request) => Order::of(request).serial(),
            _ => Order::of(request),
        }
    }

    /// With several groups, a Redis client's requests for one hash tag are ordered like those for one key.
    /// That holds before the migration too, since a pipeline cannot change its rule while requests wait.
    #[inline(never)]
    fn order_by_tag(&self, request: &Request<'_>) -> Order {
        let bytes = request.full_key().tag(self.router.pinned());
        if bytes.len() == request.key.len() {
            return Order::of(request);
        }
        let hash = self.storage.shard.hash_key(Key { bytes, ..request.full_key() });
        Order::of(&Request { hash, ..*request })
    }

    /// Adds a request that another core or node serves to the pipeline, and sets its reply limit if
    /// the response may hold a value. The returned number identifies the request to
    /// [`Pipeline::complete`].
    #[inline(always)]
    fn wait(
        &self,
        request: &mut Request<'_>,
        order: Order,
        is_own: bool,
        reply_context: &ReplyContext<'_>,
        pipeline: &mut Pipeline,
        outbox: &mut impl Outbox,
    ) -> u32 {
        let (allowed, is_limited) = self.limit_reply(request, pipeline, outbox);
        // Later requests for a key of this core could execute at once.
        let is_loose = is_limited || is_own || self.storage.may_be_overtaken();
        pipeline.reserve_allowed(reply_context, allowed, order.loose_if(is_loose))
    }

    /// Like `wait`, for a serial request.
    #[inline(always)]
    fn wait_in_series(
        &mut self,
        request: &mut Request<'_>,
        order: Order,
        reply_context: &ReplyContext<'_>,
        pipeline: &mut Pipeline,
        outbox: &mut impl Outbox,
    ) -> u32 {
        let is_held = self.must_complete_first(request, order);
        let is_get = !order.changes() && matches!(request.operation, Operation::Get(_));
        let is_unlimited =
            is_get && pipeline.expects_write() && !is_held && outbox.pressure_level() == 0;
        let (allowed, is_limited) = match is_unlimited {
            true => (Allowed::default(), false),
            false => self.limit_reply(request, pipeline, outbox),
        };
        let order = order.loose_if(is_limited || is_held);
        let sequence = pipeline.reserve_serial(reply_context, allowed, order, request);
        self.record_serial(sequence, order, pipeline, outbox);
        sequence
    }

    /// Whether a serial request with the client's database number must complete before its connection sends another one.
    #[inline]
    pub(super) fn must_complete_first(&self, request: &Request<'_>, order: Order) -> bool {
        self.transactions.is_held_by_journal()
            || order.changes() && self.is_heard(request.full_key())
    }

    /// Prepares for sending the serial request `sequence` through the mesh.
    #[inline]
    pub(super) fn record_serial(
        &mut self,
        sequence: u32,
        order: Order,
        pipeline: &Pipeline,
        outbox: &mut impl Outbox,
    ) {
        if sequence != pipeline.replied() {
            outbox.require_order();
        }
        if order.changes() {
            self.record_sent_write(|| outbox.requester(sequence));
        }
    }

    /// Sets the reply limit of a request whose response may hold a value. Returns the limit, and
    /// whether the request may return unexecuted.
    #[inline(always)]
    pub(super) fn limit_reply(
        &self,
        request: &mut Request<'_>,
        pipeline: &Pipeline,
        outbox: &mut impl Outbox,
    ) -> (Allowed, bool) {
        let may_be_long = request.operation.is_on_collection();
        let needs_limit = self.needs_reply_limit(&mut request.operation);
        let Some(reply_limit) = request.operation.reply_limit().filter(|_| needs_limit) else {
            return (Allowed::default(), false);
        };
        let bytes_max = self.pipeline_bytes_max(outbox);
        let allowed = pipeline.reply_limit(bytes_max, |bytes, claim| outbox.reserve(bytes, claim));
        let is_limited = allowed.bytes < self.router.config().shard.item_bytes_max || may_be_long;
        if is_limited {
            *reply_limit = ReplyLimit(allowed.bytes);
        }
        (allowed, is_limited)
    }

    /// Whether a request for a key of this core would overtake others if it executed now.
    #[inline]
    pub(super) fn must_queue(&self, hash: KeyHash) -> bool {
        self.transactions.locks.hold(hash) || self.transactions.tickets.are_pending()
    }

    /// Like `must_queue`, for a request with this `order`.
    #[inline]
    pub(super) fn must_queue_in(&self, order: Order, hash: KeyHash) -> bool {
        match order.is_serial() {
            true => self.must_queue(hash),
            false => {
                self.transactions.locks.hold(hash)
                    || self.transactions.tickets.are_ordered_pending()
            }
        }
    }

    /// Adds a request to the pipeline without issuing it: see [`Pipeline::defer`].
    pub(super) fn defer(
        router: &Router,
        pipeline: &mut Pipeline,
        request: &Request<'_>,
        reply_context: &ReplyContext<'_>,
        order: Order,
        value_bytes: Option<u32>,
    ) {
        pipeline.defer(reply_context, order, value_bytes, &router.unmapped(request));
    }

    /// Whether a request must be put off until a blocked client has taken its elements.
    #[inline]
    pub(super) fn yields_to_blocked(&mut self, request: &Request<'_>) -> bool {
        let operation = &request.operation;
        let cluster = &self.storage.cluster;
        self.storage.shard.holds_back(request.hash, || {
            cluster.is_none() && operation.is_on_collection() && !operation.is_short_write()
        })
    }

    /// Executes or forwards a request that may have to wait for other requests of its connection.
    /// `is_here` means that it need not take the mesh or a link; `point` is the ring position of a
    /// key of this core.
    #[inline(never)]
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
        let order = self.order_of(request, reply_context.form);
        if pipeline.conflicts(order) {
            return Self::defer(&self.router, pipeline, request, reply_context, order, None);
        }
        if is_here && (!order.is_serial() || pipeline.is_empty()) {
            return self.execute_limited(request, order, reply_context, pipeline, now, out);
        }
        if self.has_adjustments {
            self.storage.hooks.record_awaited(pipeline.end(), request);
            *request = self.router.unmapped(request);
        }
        let sequence = match order.is_serial() {
            true => self.wait_in_series(request, order, reply_context, pipeline, outbox),
            false => {
                let is_own = *owner == self.router.core() && point.is_none();
                self.wait(request, order, is_own, reply_context, pipeline, outbox)
            }
        };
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
    fn execute_limited(
        &mut self,
        request: &mut Request<'_>,
        order: Order,
        reply_context: &ReplyContext<'_>,
        pipeline: &mut Pipeline,
        now: Instant,
        out: &mut impl BoundedOutput,
    ) {
        if self.yields_to_blocked(request) {
            return Self::defer(&self.router, pipeline, request, reply_context, order, Some(0));
        }
        if let Some(reply_limit) = request.operation.reply_limit() {
            *reply_limit = ReplyLimit(COPIED_BYTES_MAX);
        }
        let mut failure = Failure::default();
        self.storage.execute(request, now, |response| match response {
            Response::ReplyTooLarge { value_bytes, .. } => {
                Self::defer(
                    &self.router,
                    pipeline,
                    request,
                    reply_context,
                    order,
                    Some(*value_bytes),
                );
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
        if !self.resume_transaction(session, outbox) {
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
        let mut from = 0;
        let mut left = LOOKED_UP_MAX;
        let work = self.storage.shard.work();
        while let Some(position) = pipeline.next_deferred(from)
            && !out.is_full()
        {
            from = position + 1;
            let deferred = pipeline.deferred(position);
            let order = pipeline.order(position);
            if pipeline.is_behind(position) || needs_slices(deferred) {
                continue;
            }
            if deferred.form().is_among_keys()
                && let Some(group) = pipeline.group_of(position)
            {
                match self.repeat_group(group, pipeline, now, out, outbox) {
                    Ok(()) => from = 0,
                    Err(awaited) => return awaited,
                }
                continue;
            }
            let request = codec::decode_request(&deferred.request).expect("encoded by a core");
            let mut request = self.router.mapped(&request);
            let owner = self.router.owner(&request);
            let mut point = None;
            if owner == self.router.core() && self.storage.cluster.is_some() {
                let Some(fewer) = left.checked_sub(1) else { break };
                left = fewer;
                point = self.storage.point(request.full_key());
                point.take_if(|at| self.storage.is_sole_replica(at));
            }
            let is_local = owner == self.router.core() && point.is_none();
            let is_local = is_local && !self.is_backed(&request);
            // A serial request holds up later ones, so it waits only to spare a long value's copy.
            let may_wait = !order.is_serial() || deferred.value_bytes > Some(COPIED_BYTES_MAX);
            if is_local && position > 0 && may_wait && !deferred.form().may_overtake() {
                continue;
            }
            if is_local && self.transactions.locks.are_all_taken() {
                return Awaited::Others;
            }
            let is_queued =
                order.is_serial() && position > 0 || self.must_queue_in(order, request.hash);
            if is_local && !is_queued {
                let has_done_much = self.storage.shard.work().wrapping_sub(work) > WORK_MAX;
                if has_done_much || self.yields_to_blocked(&request) {
                    return Awaited::Others;
                }
                let Some(reply_limit) = self.allow_here(&mut request, deferred, outbox) else {
                    return Awaited::Capacity;
                };
                let limited = reply_limit.is_limited();
                let (sequence, deferred) = pipeline.undefer(position, Allowed::default(), limited);
                self.execute_deferred(sequence, &deferred, reply_limit, pipeline, now, out);
                from = 0;
                continue;
            }
            if let Err(awaited) = self.send_deferred(position, point, pipeline, now, outbox) {
                return awaited;
            }
        }
        Awaited::Connection
    }

    /// Sends the deferred request at `position` to the core of its key, or to the replicas at `point`.
    fn send_deferred(
        &mut self,
        position: usize,
        point: Option<Point>,
        pipeline: &mut Pipeline,
        now: Instant,
        outbox: &mut impl Outbox,
    ) -> Result<(), Awaited> {
        if outbox.is_full() || (point.is_some() && self.storage.is_saturated()) {
            return Err(Awaited::Others);
        }
        let deferred = pipeline.deferred(position);
        let order = pipeline.order(position);
        let mut request = codec::decode_request(&deferred.request).expect("encoded by a core");
        let owner = self.router.owner(&request);
        let is_backed = self.is_backed(&request);
        let is_own = owner == self.router.core();
        let is_read = self.needs_reply_limit(&mut request.operation);
        let allowed =
            if is_read { self.allow(pipeline, position, outbox)? } else { Allowed::default() };
        let limited = is_read
            && (allowed.bytes < self.router.config().shard.item_bytes_max
                || request.operation.is_on_collection());
        let holds_others = match order.is_serial() {
            true => self.must_complete_first(&request, order),
            // Later requests for a key of this core could execute at once.
            false => is_backed || is_own && point.is_none() || self.storage.may_be_overtaken(),
        };
        let (sequence, deferred) = pipeline.undefer(position, allowed, limited || holds_others);
        let request = codec::decode_request(&deferred.request).expect("decoded above");
        // A request whose value length is known has been sent, and recorded, before.
        if deferred.value_bytes.is_none() {
            self.storage.hooks.record_awaited(sequence, &self.router.mapped(&request));
        }
        if order.is_serial() {
            self.record_serial(sequence, order, pipeline, outbox);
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
        Ok(())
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
        deferred: &Deferred,
        reply_limit: ReplyLimit,
        pipeline: &mut Pipeline,
        now: Instant,
        out: &mut impl BoundedOutput,
    ) {
        let request = codec::decode_request(&deferred.request).expect("encoded by this core");
        let request = &self.router.mapped(&request).with_reply_limit(reply_limit);
        let may_pin = self.storage.shard.may_pin();
        let mut failure = Failure::default();
        self.storage.execute(request, now, |response| {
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
struct Copied<'o, O>(&'o mut O);

impl<O: Output> Output for Copied<'_, O> {
    fn bytes(&mut self, bytes: &[u8]) {
        self.0.bytes(bytes);
    }

    fn value(&mut self, value: &Value<'_>, _item: Option<ItemRef>) {
        self.0.value(value, None);
    }
}
