//! Receives the long value of a write such as SET in pieces, without buffering the whole request
//! first.
//!
//! The write takes its place in the connection's pipeline as soon as its command line or header has
//! arrived. The value goes into its item once all the item's memory is allocated, which may take
//! several event-loop iterations; most of the value can be received there directly. That includes the
//! items of [neighbours](crate::neighbours). Any other value is collected in a buffer that grows as
//! bytes arrive, and for which the caller must have memory. Without that memory the data is
//! discarded and the write fails like any write that is refused for lack of memory, which for some
//! commands removes the old value.
//!
//! In the Redis protocol, options may follow the value: see `options`.

use std::mem;
use std::ops::{Range, RangeInclusive};

use arrayvec::ArrayVec;

use crate::transaction::Transactions;
use crate::{BoundedOutput, Engine, InputState, Outbox, Session, Stop};
use ringlane_protocol::command_stats::Failure;
use ringlane_protocol::pipeline::{Allowed, Completion, Order, Pipeline};
use ringlane_protocol::{Context, ReplyContext, ReplyForm};
use ringlane_shard::{Shard, StageRefusal, StagedValue, Staging, UndoLog};
use ringlane_types::request::{Body, Consistency, Operation, Request, StoreMode, Value};
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::{Budget, codec};

mod options;

/// Minimum growth in bytes of the buffer of a value for another core.
const BUFFER_STEP_BYTES: usize = 1 << 20;
/// Maximum length of the trailer that ends a data block.
const TRAILER_BYTES_MAX: usize = 2;

/// A store whose long value is being received.
#[derive(Debug)]
pub(crate) struct StreamingBody {
    /// The request as encoded by the codec, with an empty value.
    request: Vec<u8>,
    /// Its place in the pipeline.
    sequence: u32,
    consistency: Consistency,
    /// When the expiry time was computed, if the TTL starts once the value arrives, as in Redis.
    ttl_since: Option<Instant>,
    /// The core of the key.
    owner: u32,
    target: Target,
    order: Order,
    /// The tickets of this core's shard that precede the store, once its value is complete.
    tickets: Option<u64>,
    /// A part of the item is lent for a direct receive: see [`Session::lend_target`].
    is_lent: bool,
    /// Received bytes of the value.
    arrived: usize,
    /// Bytes of the whole value.
    value_bytes: usize,
    /// The received bytes of the data block's trailer.
    trailer: ArrayVec<u8, TRAILER_BYTES_MAX>,
    /// The full length of the trailer.
    trailer_bytes: usize,
}

/// Destination of a value.
#[derive(Debug)]
enum Target {
    /// An item whose memory is being allocated.
    Awaited(Staging),
    /// An item of the owner's shard.
    Item(StagedValue),
    /// A buffer, to be passed to the core or node that owns the key.
    Buffer(Vec<u8>),
}

const OWN: &str = "a store, encoded by this core";

impl Session {
    /// Whether a long value is being received.
    #[inline]
    pub fn is_receiving_value(&self) -> bool {
        matches!(self.upcoming, InputState::Value(_))
    }

    /// Whether bytes of the value itself are missing, not just the options after it.
    pub fn is_amid_value(&self) -> bool {
        self.value().is_some_and(|value| !value.is_complete())
    }

    /// Whether memory for the item of an arriving value is still being allocated.
    pub fn is_awaiting_item(&self) -> bool {
        self.value().is_some_and(|value| matches!(value.target, Target::Awaited(_)))
    }

    /// Bytes held of a value for another core or node.
    pub fn buffered_bytes(&self) -> usize {
        match self.value().map(|value| &value.target) {
            Some(Target::Buffer(buffer)) => buffer.len(),
            _ => 0,
        }
    }

    /// Length of the value for another core or node that is being received, in bytes.
    pub fn buffered_value_bytes(&self) -> usize {
        match self.value() {
            Some(StreamingBody { target: Target::Buffer(_), value_bytes, .. }) => *value_bytes,
            _ => 0,
        }
    }

    /// The item that a value is being received into.
    pub fn item_mut(&mut self) -> Option<&mut StagedValue> {
        let InputState::Value(value) = &mut self.upcoming else { return None };
        if let Target::Item(item) = &mut value.target { Some(item) } else { None }
    }

    /// Returns the part of the item into which the next bytes of the value can be received
    /// directly, if one with a length within `bytes` is available.
    pub fn receive_target(&self, bytes: RangeInclusive<usize>) -> Option<Range<usize>> {
        let StreamingBody { target: Target::Item(item), arrived, .. } = self.value()? else {
            return None;
        };
        let part = item.ranges_from(*arrived).next().filter(|it| it.len() >= *bytes.start())?;
        Some(part.start..part.end.min(part.start + *bytes.end()))
    }

    /// Lends the [`Session::receive_target`] of the [item](Session::item_mut). Until
    /// [`Session::received`], the engine panics if the session is fed, refused its value or closed.
    pub fn lend_target(&mut self, bytes: RangeInclusive<usize>) -> Option<Range<usize>> {
        let target = self.receive_target(bytes)?;
        let InputState::Value(value) = &mut self.upcoming else { unreachable!("it has a target") };
        assert!(!mem::replace(&mut value.is_lent, true), "one receive at a time");
        Some(target)
    }

    /// Ends the loan of [`Session::lend_target`], into which `bytes` bytes were received. Feed the
    /// engine afterwards, even without further input: the value may be complete.
    ///
    /// # Panics
    /// If nothing was lent.
    pub fn received(&mut self, bytes: usize) {
        let InputState::Value(value) = &mut self.upcoming else { panic!("no value is arriving") };
        assert!(mem::take(&mut value.is_lent), "nothing was lent");
        value.arrived += bytes;
        assert!(value.arrived <= value.value_bytes, "more arrived than there was room for");
    }

    fn value(&self) -> Option<&StreamingBody> {
        match &self.upcoming {
            InputState::Value(value) => Some(value),
            _ => None,
        }
    }

    /// Discards the next `bytes` of input, of which `there` have arrived. Returns the number
    /// discarded now.
    #[cold]
    pub(crate) fn drop_body(&mut self, bytes: u64, there: usize) -> usize {
        let dropped = bytes.min(there as u64);
        if bytes > dropped {
            self.upcoming = InputState::Refused(bytes - dropped);
        }
        dropped as usize
    }
}

impl Engine {
    /// Reserves the place of a store whose long value follows.
    #[cold]
    pub(super) fn begin_value(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        reply_context: &ReplyContext<'_>,
        (value_bytes, trailer_bytes): (u32, u8),
        now: Instant,
    ) {
        let Operation::Store(store) = &request.operation else {
            unreachable!("only stores have a value");
        };
        self.record_written(session, [request.full_key()]);
        let has_options = session.decoder.with_options_of_value().is_some();
        // In a cluster a value may belong elsewhere, so it is not received into the shard.
        let owner = self.router.owner(request);
        let is_staged = self.storage.cluster.is_none() && !self.is_backed(request);
        let is_here = is_staged && owner == self.router.core();
        let target = match is_staged {
            true => {
                let key_bytes = request.key.len();
                // Options usually set an expiry time, for which the item needs space.
                let deadline = if has_options { Deadline::from_millis(1) } else { store.deadline };
                Target::Awaited(
                    Staging::new(key_bytes, store.flags, deadline, value_bytes)
                        .in_database(request.database()),
                )
            }
            false => Target::Buffer(Vec::new()),
        };
        let is_loose = has_options || self.storage.may_be_overtaken() || self.is_backed(request);
        let order = self.order_of(request, reply_context.form);
        // If it takes the mesh after all, later requests for its key must not execute at once.
        let is_loose = is_loose || is_here && !order.is_serial();
        let is_held = self.must_complete_first(&self.router.unmapped(request), order);
        let order = order.loose_if(is_loose || is_held);
        session.upcoming = InputState::Value(Box::new(StreamingBody {
            request: codec::encoded_request(request),
            sequence: session.pipeline.reserve_allowed(reply_context, Allowed::default(), order),
            consistency: reply_context.form.consistency(session.pipeline.consistency),
            ttl_since: matches!(reply_context.form, ReplyForm::Resp(_)).then_some(now),
            owner,
            target,
            order,
            tickets: None,
            is_lent: false,
            arrived: 0,
            value_bytes: value_bytes as usize,
            trailer: ArrayVec::new(),
            trailer_bytes: trailer_bytes.into(),
        }));
    }

    /// Continues with the work that precedes the next request: a transaction in progress, or a part
    /// of `input` that is not a request. Returns the reason if it stopped before the next request.
    #[cold]
    pub(super) fn take_upcoming<'b>(
        &mut self,
        session: &mut Session,
        input: &[u8],
        at: &mut usize,
        context: &Context<'b>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Option<Stop<'b>> {
        match session.upcoming {
            InputState::Transaction(_) => {
                self.go_on_with_transaction(session, context, out, outbox)
            }
            _ => self.take_body(session, input, at, context, out, outbox),
        }
    }

    /// Consumes the part of `input` from `at` on that is no request: data to be dropped, or a value.
    /// Returns why it stopped before the next request.
    #[inline(never)]
    fn take_body<'b>(
        &mut self,
        session: &mut Session,
        input: &[u8],
        at: &mut usize,
        context: &Context<'_>,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) -> Option<Stop<'b>> {
        let now = context.now;
        loop {
            let rest = &input[*at..];
            let value = match &mut session.upcoming {
                InputState::Request => return None,
                InputState::Refused(bytes) => {
                    let bytes = *bytes;
                    session.upcoming = InputState::Request;
                    *at += session.drop_body(bytes, rest.len());
                    if matches!(session.upcoming, InputState::Refused(_)) {
                        return Some(Stop::NeedInput);
                    }
                    continue;
                }
                InputState::Value(value) => value,
                InputState::Transaction(_) | InputState::InTransaction => {
                    unreachable!("no part of the input")
                }
            };
            assert!(!value.is_lent, "the value's memory is being received into");
            if let Target::Awaited(_) = value.target {
                match self.make_space(value, now, outbox) {
                    Ok(None) => {}
                    Ok(stop) => return stop,
                    Err(refusal) => {
                        self.refuse_staged(session, refusal, now, out);
                        continue;
                    }
                }
            }
            if !rest.is_empty()
                && !value.is_complete()
                && matches!(value.target, Target::Buffer(_))
                && !outbox.admits_value(value.value_bytes)
            {
                return Some(Stop::LacksMemory(value.value_bytes));
            }
            *at += value.take(rest);
            if !value.is_complete() {
                return Some(Stop::NeedInput);
            }
            if value.owner != self.router.core() && matches!(value.target, Target::Item(_)) {
                if session.pipeline.replied() != value.sequence {
                    return Some(Stop::HeldBack);
                } else if self.awaits_core(value.owner, outbox) {
                    return Some(Stop::QuantumUsed);
                }
            } else if value.must_wait(&self.transactions, &session.pipeline, outbox) {
                return Some(Stop::HeldBack);
            }
            let decoder = session.decoder.with_options_of_value();
            let options = match decoder.map(|it| it.options_of_value(&input[*at..], context)) {
                Some(None) => {
                    value.tickets = None;
                    return Some(Stop::NeedInput);
                }
                options => options.flatten(),
            };
            let value = self.take_arrived_value(session, outbox);
            if let Some(options) = options {
                *at += options.consumed;
                self.store_with_options(session, value, options.operation, now, out, outbox);
            } else {
                self.store_value(session, value, now, out, outbox);
            }
        }
    }

    /// Takes a complete value from its session. One that may not be stored at once leaves the
    /// shard's memory for a buffer.
    fn take_arrived_value(
        &mut self,
        session: &mut Session,
        outbox: &mut impl Outbox,
    ) -> Box<StreamingBody> {
        let mut value = session.take_value();
        let must_queue = match value.target {
            Target::Buffer(_) => {
                outbox.end_value();
                false
            }
            _ if value.owner == self.router.core() => {
                value.is_locked(&self.transactions) || self.transactions.tickets.is_amid_group()
            }
            _ => {
                let request = codec::decode_request(&value.request).expect(OWN);
                self.is_backed(&request)
                    || self.free_neighbour(value.owner, &request, false, outbox).is_none()
            }
        };
        if must_queue {
            // It takes a ticket and joins the key's queue, like a value from another node.
            let copy = Target::Buffer(value.target.value().to_vec());
            mem::replace(&mut value.target, copy).abandon(&mut self.storage.shard);
        }
        value
    }

    /// Allocates the item of `value`. Returns why that has to wait. If another core's shard cannot do it
    /// at once, the value gets a buffer.
    fn make_space(
        &mut self,
        value: &mut StreamingBody,
        now: Instant,
        outbox: &mut impl Outbox,
    ) -> Result<Option<Stop<'static>>, StageRefusal> {
        if self.eviction_budget.is_spent() {
            return Ok(Some(Stop::MakingSpace));
        } else if self.awaits_core(value.owner, outbox) {
            return Ok(Some(Stop::QuantumUsed));
        }
        let Target::Awaited(staging) = &mut value.target else { unreachable!("it has no item") };
        let request = codec::decode_request(&value.request).expect(OWN);
        let is_own = value.owner == self.router.core();
        let shard = if is_own {
            &mut self.storage.shard
        } else if let Some(owner) = self.neighbour(value.owner, true, outbox)
            && !self.is_heard_write(&request)
            && owner.storage.shard.may_stage_for_other_core(value.value_bytes)
        {
            &mut owner.storage.shard
        } else {
            value.target = Target::Buffer(Vec::new());
            return Ok(None);
        };
        let mut used = UndoLog::default();
        // A command such as APPEND must not evict the value that it works on.
        if matches!(request.operation, Operation::Store(store) if store.mode != StoreMode::Set) {
            shard.use_key(&mut used, request.hash);
        }
        let before = shard.work();
        shard.collect_loans();
        let made = shard.make_space(staging, self.eviction_budget.left(), now);
        self.eviction_budget.spend(1 + shard.work().wrapping_sub(before));
        assert!(shard.commit(&mut used, &mut { Budget::UNLIMITED }), "the budget has no limit");
        match made {
            Ok(Some(staged)) => value.target = Target::Item(shard.lend_staged(staged)),
            _ if is_own => return made.map(|_| Some(Stop::MakingSpace)),
            _ => mem::replace(&mut value.target, Target::Buffer(Vec::new())).abandon(shard),
        }
        Ok(None)
    }

    /// Rejects a store because the shard has no memory for its value.
    fn refuse_staged(
        &mut self,
        session: &mut Session,
        refusal: StageRefusal,
        now: Instant,
        out: &mut impl BoundedOutput,
    ) {
        let refused = session.take_value();
        session.upcoming = InputState::Refused(refused.missing_bytes() as u64);
        let request = codec::decode_request(&refused.request).expect(OWN);
        self.traffic.taken += 1;
        let mut response = self.storage.shard.refuse_stage(&request, refusal, now);
        self.storage.hooks.finish(&request, &mut response);
        let completion = Completion::Response(&response);
        let failure = session.pipeline.complete(refused.sequence, completion, now, out);
        self.commands.end(failure);
    }

    /// Refuses the value that is being received, for lack of connection memory: drops what has
    /// arrived of it and what will, and executes the store as refused.
    ///
    /// # Panics
    /// If no value is being received into a buffer.
    pub fn refuse_value(
        &mut self,
        session: &mut Session,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        let refused = session.take_value();
        assert!(matches!(refused.target, Target::Buffer(_)), "items need no connection memory");
        session.upcoming = InputState::Refused(refused.missing_bytes() as u64);
        // The length is omitted: it may exceed memcached's limit though its own protocol allows it.
        self.hand_over(session, &refused, Body::Refused(0), now, out, outbox);
    }

    /// Executes a store whose value has arrived, here or at its owner.
    fn store_value(
        &mut self,
        session: &mut Session,
        mut arrived: Box<StreamingBody>,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        if !session.decoder.trailer_is_valid(&arrived.trailer) {
            let completion = Completion::BadDataChunk;
            let malformed = session.pipeline.complete(arrived.sequence, completion, now, out);
            self.commands.withdraw(malformed);
            return arrived.target.abandon(&mut self.storage.shard);
        }
        let buffer;
        let value = match mem::replace(&mut arrived.target, Target::Buffer(Vec::new())) {
            Target::Awaited(_) => unreachable!("nothing arrives before there is room for it"),
            Target::Item(item) => {
                let owner = match arrived.owner == self.router.core() {
                    true => &mut *self,
                    false => outbox.neighbour(arrived.owner, true).expect("it was found free"),
                };
                Body::Staged(owner.storage.shard.redeem_staged(item).expect("it is of this shard"))
            }
            Target::Buffer(value) => {
                buffer = value;
                Body::Bytes(&buffer)
            }
        };
        self.hand_over(session, &arrived, value, now, out, outbox);
    }

    /// Passes a store with this value to the core or node that executes it.
    fn hand_over(
        &mut self,
        session: &mut Session,
        arrived: &StreamingBody,
        value: Body<'_>,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        let &StreamingBody { ref request, sequence, consistency, .. } = arrived;
        let mut request = codec::decode_request(request).expect(OWN);
        let Operation::Store(store) = &mut request.operation else { unreachable!("{OWN}") };
        store.value = value;
        if let Some(since) = arrived.ttl_since.filter(|_| !store.deadline.is_never()) {
            let due = Instant::from_millis(store.deadline.as_millis());
            store.deadline = Deadline::at(due.after(now.since(since)));
        }
        let owner = self.router.owner(&request);
        self.traffic.taken += 1;
        let must_queue = arrived.order.is_serial() || self.transactions.tickets.is_amid_group();
        if owner != self.router.core() || must_queue && matches!(value, Body::Bytes(_)) {
            self.traffic.forwarded += u64::from(owner != self.router.core());
            self.borrow_cores([owner].into_iter(), false, outbox);
            let pipeline = &mut session.pipeline;
            // A staged value's core was found free. It has served no later ticket, since it is at hand.
            let neighbour = match value {
                Body::Staged(_) => outbox.neighbour(owner, true),
                _ if pipeline.replied() != sequence || self.is_backed(&request) => None,
                _ => self.free_neighbour(owner, &request, false, outbox),
            };
            if let Some(neighbour) = neighbour {
                neighbour.traffic.served += 1;
                return neighbour.storage.execute(&request, now, |response| {
                    let failure =
                        pipeline.complete(sequence, Completion::Response(response), now, out);
                    self.commands.end(failure);
                });
            }
            self.storage.hooks.record_awaited(sequence, &request);
            if arrived.order.is_serial() {
                self.record_serial(sequence, arrived.order, &session.pipeline, outbox);
            }
            return outbox.send(owner, sequence, consistency, &self.router.unmapped(&request));
        }
        let requester = outbox.requester(sequence);
        let placed = (self.storage.point(request.full_key()), &request);
        let mut failure = Failure::default();
        let outcome = self.execute(
            || requester,
            consistency,
            placed,
            now,
            outbox,
            |response| {
                let completion = Completion::Response(response);
                failure = session.pipeline.complete(sequence, completion, now, out);
            },
        );
        if outcome == crate::Outcome::Pending {
            self.storage.hooks.record_awaited(sequence, &request);
        }
        self.commands.end(failure);
    }

    /// Ends a connection's session: frees the memory of a value that is being received.
    ///
    /// # Panics
    /// If that memory is lent.
    pub fn close(&mut self, session: &mut Session) {
        self.forget_subscriber(session);
        if session.is_receiving_value() {
            session.take_value().target.abandon(&mut self.storage.shard);
        }
    }
}

impl Session {
    /// Takes the value that is being received.
    fn take_value(&mut self) -> Box<StreamingBody> {
        let InputState::Value(value) = mem::take(&mut self.upcoming) else {
            panic!("no value is arriving");
        };
        assert!(!value.is_lent, "the value's memory is being received into");
        value
    }
}

impl StreamingBody {
    /// Bytes of the value and of the end of its data block that have not arrived.
    fn missing_bytes(&self) -> usize {
        self.value_bytes - self.arrived + self.trailer_bytes - self.trailer.len()
    }

    /// Whether everything has arrived.
    fn is_complete(&self) -> bool {
        self.missing_bytes() == 0
    }

    /// Whether a complete store into this core's shard would overtake a request or a transaction.
    fn must_wait(
        &mut self,
        transactions: &Transactions,
        pipeline: &Pipeline,
        outbox: &impl Outbox,
    ) -> bool {
        let Transactions { locks, tickets, .. } = transactions;
        if !self.order.is_serial() || !matches!(self.target, Target::Item(..)) {
            return self.is_locked(transactions);
        }
        pipeline.replied() != self.sequence
            || !tickets.has_served(*self.tickets.get_or_insert(tickets.issued()))
            || self.is_locked(transactions) && (locks.are_all_taken() || outbox.is_full())
    }

    fn is_locked(&self, transactions: &Transactions) -> bool {
        // Only this core's keys are in the lock table, so the owner needs no check.
        transactions.locks.hold(codec::decode_hash(&self.request).expect(OWN))
    }

    /// Consumes the part of `input` that belongs to the value and the end of its data block;
    /// returns its length.
    fn take(&mut self, input: &[u8]) -> usize {
        let of_value = input.len().min(self.value_bytes - self.arrived);
        let (value, rest) = input.split_at(of_value);
        match &mut self.target {
            Target::Awaited(_) => unreachable!("nothing arrives before there is room for it"),
            Target::Buffer(buffer) => {
                if buffer.capacity() - buffer.len() < of_value {
                    // Grow by a quarter, at most to the full length.
                    let more = (buffer.len() / 4).max(of_value).max(BUFFER_STEP_BYTES);
                    buffer.reserve_exact(more.min(self.value_bytes - self.arrived));
                }
                buffer.extend_from_slice(value);
            }
            Target::Item(item) => item.write(self.arrived, value),
        }
        self.arrived += of_value;
        let of_trailer = rest.len().min(self.trailer_bytes - self.trailer.len());
        self.trailer.extend(rest[..of_trailer].iter().copied());
        of_value + of_trailer
    }
}

impl Target {
    fn value(&self) -> Value<'_> {
        match self {
            Target::Awaited(_) => unreachable!("nothing arrives before there is room for it"),
            Target::Item(item) => item.value(),
            Target::Buffer(value) => Value::Whole(value),
        }
    }

    /// Frees its memory. That of another shard is freed later.
    fn abandon(self, shard: &mut Shard) {
        match self {
            Target::Awaited(mut staging) => shard.abandon(&mut staging),
            other => drop(other),
        }
        shard.collect_loans();
    }
}
