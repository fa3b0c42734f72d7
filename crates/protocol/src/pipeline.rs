//! Keeps a connection's replies in request order when its pipelined requests complete out of order.
//!
//! Most requests execute in place and never enter the pipeline. Once a request is in flight to
//! another core, all later requests must queue: replies that are already known are kept as bytes,
//! and requests to other cores as slots. Both kinds share one byte queue in request order, so a
//! connection's pipeline is two ring buffers that stop allocating once they have grown to the
//! connection's depth. Rejected alternative: one small allocation per waiting request, which costs
//! more than the hop to the other core.
//!
//! A response in flight cannot be stopped, so each read carries a *reply limit*: the longest value
//! that the connection can take now. The sum of a connection's reply limits is bounded. The number
//! of requests in flight therefore depends on the connection's usual reply length, which the
//! pipeline estimates. A value that exceeds the reply limit stays in its shard, and the read, which
//! had no effect, becomes *deferred*: the value's length is then known, and the read is retried
//! when the connection has that much capacity. No long value is ever buffered for a client that
//! does not read.
//!
//! A deferred read executes after requests that followed it. The reordering would be visible only
//! to a request for the same key, and only if either request changes the key, so such a request is
//! also deferred until the read is done. Redis' clients rely on the order of all their requests: see
//! `serial`.

use std::collections::VecDeque;

use super::command_stats::Failure;
use super::gather::{self, Gathered, Outcome};
use super::{Output, ReplyContext, ReplyForm, encode_gathered};
use ringlane_types::codec;
use ringlane_types::request::{Consistency, NEEDS_SLICES, Request, Response};
use ringlane_types::time::Instant;

mod completion;
mod group;
mod order;
mod serial;
mod sums;
#[cfg(test)]
mod tests;

pub use completion::{Completion, ReplyPart};
use order::Loose;
pub use order::Order;
use sums::Sums;

/// The pending requests of one connection, oldest first.
#[derive(Debug)]
pub struct Pipeline {
    slots: VecDeque<Slot>,
    /// Sequence number of the oldest slot; wraps.
    first: u32,
    /// Estimated length of future replies, based on past replies.
    reply_bytes: u32,
    /// The slots' data: the key and tail of a waiting slot, or the reply of a ready slot.
    bytes: Vec<u8>,
    /// Where the oldest slot's bytes begin in `bytes`.
    start: u32,
    /// How many bytes were dropped from the front of `bytes` since it was last empty.
    dropped: usize,
    /// Buffers for replies that complete early; most connections never need any.
    spare: Option<Box<Spare>>,
    /// Sums over the slots.
    sums: Sums,
    /// Summary of the slots whose requests may execute after later requests.
    loose: Loose,
    /// The number of slots that are [`State::Stale`].
    stale: u16,
    /// The serial reads that may still go without a reply limit.
    unlimited_reads: u8,
    /// The completed parts of the command whose reply is due next.
    gathered: Gathered,
    /// The connection's default consistency. Changes only while the pipeline is empty.
    pub consistency: Consistency,
}

/// Buffers for replies that complete out of order.
#[derive(Debug, Default)]
struct Spare {
    buffers: Vec<Vec<u8>>,
}

impl Spare {
    fn keep(&mut self, mut buffer: Vec<u8>) {
        if (1..=EARLY_BYTES_KEPT).contains(&buffer.capacity()) && self.buffers.len() < EARLY_KEPT {
            buffer.clear();
            self.buffers.push(buffer);
        }
    }
}

/// Estimated reply length before the first reply. The value admits so few requests that even long
/// replies to all of them are tolerable.
const REPLY_BYTES_UNKNOWN: u32 = 10 << 10;
/// A reply shorter than the estimate lowers the estimate by the reciprocal of this number.
const REPLY_BYTES_DECAY: u32 = 64;
/// A reply of this length is always allowed, and needs no reservation.
pub const REPLY_LIMIT_BYTES_MIN: usize = 1 << 10;

/// Capacity that an empty pipeline keeps; any excess from a burst is released.
const BYTES_KEPT: usize = 16 << 10;
/// Number of buffers kept for early replies, and the capacity that each may keep: enough for a
/// pipeline of MGETs whose keys are on several cores. Early replies are stored outside the queue because
/// they leave in a different order than they arrive.
const EARLY_KEPT: usize = 256;
const EARLY_BYTES_KEPT: usize = 256;

/// The reason for reserving bytes for a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// Far more than is usually needed, so that a single request need not be retried.
    Generous,
    /// The usual length of the connection's replies.
    Usual,
    /// The known length of the reply.
    Known,
}

/// The limit on the length of the reply to an in-flight request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allowed {
    /// The reply limit in bytes; 0 for requests whose replies are always short.
    pub bytes: u32,
    /// Bytes reserved for the reply from the memory that all connections share.
    pub reserved: u32,
    /// The request was alone in the pipeline, and its limit does not count against later ones.
    pub alone: bool,
}

#[derive(Debug)]
struct Slot {
    /// Where this slot's bytes begin, counted from when the queue was last empty.
    begin: usize,
    /// Bytes of this slot in the queue.
    bytes: usize,
    /// The last of those bytes, which hold the request if it may have to be repeated.
    request_bytes: u32,
    allowed: Allowed,
    order: Order,
    state: State,
}

#[derive(Debug)]
enum State {
    /// Another core is executing the request; the slot's bytes are the key and then the tail.
    Waiting { form: ReplyForm, key_bytes: u8 },
    /// Like `Waiting`, for a read that has overtaken an earlier request and will be repeated.
    Stale { form: ReplyForm, key_bytes: u8 },
    /// No core is executing the request; the slot's bytes are as for a waiting slot.
    Deferred(Box<Deferred>),
    /// Complete; the slot's bytes are the reply.
    Ready,
    /// The reply was written out of order, as the client allows.
    Written,
    /// Complete while an earlier request is still pending on a slower core.
    Early { form: ReplyForm, key_bytes: u8, reply: Vec<u8> },
    /// A part of a command that completed while an earlier request is still pending.
    Part { form: ReplyForm, outcome: Outcome },
    /// The next `parts` slots are a [group], of which the first `complete` are complete.
    Group { parts: u16, complete: u16, reply_bytes_max: usize },
}

/// A request that is waiting to be issued or retried.
#[derive(Debug)]
pub struct Deferred {
    form: ReplyForm,
    key_bytes: u8,
    /// The request, serialized by the codec.
    pub request: Vec<u8>,
    /// Length of the requested value in bytes; `None` if unknown.
    pub value_bytes: Option<u32>,
}

impl Deferred {
    /// The form of the request's reply.
    pub fn form(&self) -> ReplyForm {
        self.form
    }
}

impl Default for Pipeline {
    fn default() -> Self {
        Self {
            slots: VecDeque::new(),
            first: 0,
            reply_bytes: REPLY_BYTES_UNKNOWN,
            bytes: Vec::new(),
            start: 0,
            dropped: 0,
            spare: None,
            sums: Sums::default(),
            loose: Loose::default(),
            stale: 0,
            unlimited_reads: 0,
            gathered: Gathered::default(),
            consistency: Consistency::Configured,
        }
    }
}

impl Slot {
    /// The reply context of this waiting request, whose data is at the start of `bytes`.
    ///
    /// # Panics
    /// If the slot is not waiting.
    #[inline]
    fn reply_context<'b>(&self, bytes: &'b [u8]) -> ReplyContext<'b> {
        let State::Waiting { form, key_bytes } = self.state else {
            panic!("completed a request twice");
        };
        let (key, tail) =
            bytes[..self.bytes - self.request_bytes as usize].split_at(key_bytes as usize);
        ReplyContext { form, key, tail }
    }
}

impl Pipeline {
    /// Returns how many more requests may be admitted, within `requests_max` pending requests and
    /// `bytes_max` of held and expected bytes. An empty pipeline always admits one. None is
    /// admitted while a request is deferred to preserve ordering.
    pub fn capacity(&self, requests_max: usize, bytes_max: usize) -> usize {
        if self.is_empty() {
            return requests_max.min(1 + bytes_max / self.usual_reply_limit(bytes_max));
        }
        let taken = self.bytes_held() + self.sums.allowed_bytes;
        if taken >= bytes_max || self.sums.parked > 0 {
            return 0;
        }
        let bearable = (bytes_max - taken) / self.usual_reply_limit(bytes_max);
        bearable.min(requests_max.saturating_sub(self.len()))
    }

    /// Returns the reply limit for a read that goes to another core now. `bytes_max` bounds all of
    /// the connection's reads. `reserve` tries to reserve bytes from memory shared by connections.
    #[inline]
    pub fn reply_limit(
        &self,
        bytes_max: usize,
        mut reserve: impl FnMut(usize, Claim) -> bool,
    ) -> Allowed {
        let alone = self.is_empty();
        if alone && reserve(bytes_max, Claim::Generous) {
            return Allowed { bytes: bytes_max as u32, reserved: bytes_max as u32, alone };
        }
        let usual = self.usual_reply_limit(bytes_max);
        // Many requests may have been admitted while replies were short.
        let fits = || self.sums.allowed_bytes + usual <= bytes_max;
        if usual > REPLY_LIMIT_BYTES_MIN && fits() && reserve(usual, Claim::Usual) {
            return Allowed { bytes: usual as u32, reserved: usual as u32, alone };
        }
        Allowed { bytes: REPLY_LIMIT_BYTES_MIN as u32, reserved: 0, alone }
    }

    /// A reply limit that suffices for nearly every reply, by the current estimate.
    #[inline]
    pub fn usual_reply_limit(&self, bytes_max: usize) -> usize {
        (2 * self.reply_bytes as usize).min(bytes_max).max(REPLY_LIMIT_BYTES_MIN)
    }

    /// Includes a reply from another core in the estimate of [`Pipeline::usual_reply_limit`].
    #[inline]
    pub fn record_reply(&mut self, bytes: usize) {
        let lowered = self.reply_bytes - self.reply_bytes.div_ceil(REPLY_BYTES_DECAY);
        self.reply_bytes = lowered.max(bytes.min(u32::MAX as usize) as u32);
    }

    /// Whether no request is pending.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The number of requests that are pending or queued after a pending request.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// The total number of requests that have left the pipeline with their replies; wraps.
    #[inline]
    pub fn replied(&self) -> u32 {
        self.first
    }

    /// The value that [`Pipeline::replied`] will have once all current requests are complete.
    #[inline]
    pub fn end(&self) -> u32 {
        self.first.wrapping_add(self.slots.len() as u32)
    }

    /// Bytes buffered for the requests in the pipeline.
    #[inline]
    pub fn bytes_held(&self) -> usize {
        self.bytes.len() - self.start as usize + self.sums.apart_bytes
    }

    /// Bytes of shared connection memory reserved for in-flight requests.
    #[inline]
    pub fn bytes_reserved(&self) -> usize {
        self.sums.reserved_bytes
    }

    /// Releases the capacity left by a burst of requests, unless requests are pending or the
    /// capacity is small. Call this when a connection becomes idle: no memory limit counts this
    /// capacity, and ten thousand connections would keep 200 MB.
    pub fn release_capacity(&mut self) {
        const LITTLE_BYTES: usize = 1 << 10;
        let early = self.spare.iter().flat_map(|spare| &spare.buffers).map(Vec::capacity);
        let bytes = self.slots.capacity() * size_of::<Slot>()
            + self.bytes.capacity()
            + early.sum::<usize>();
        if self.slots.is_empty() && bytes > LITTLE_BYTES {
            (self.slots, self.bytes, self.spare) = Default::default();
        }
    }

    /// Whether any request is waiting to be issued or retried.
    #[inline]
    pub fn has_deferred(&self) -> bool {
        self.sums.deferred > 0
    }

    /// Whether a request with this `order` must be deferred because it conflicts with one here.
    #[inline]
    pub fn conflicts(&self, order: Order) -> bool {
        self.loose.may_conflict(order) && self.conflicts_before(self.len(), order)
    }

    /// Whether a write of the connection has yet to complete.
    #[inline]
    pub fn has_writes(&self) -> bool {
        self.loose.has_writes()
    }

    /// Whether a request may still execute after later ones.
    #[inline]
    pub fn has_loose(&self) -> bool {
        !self.loose.is_empty()
    }

    #[inline(never)]
    fn conflicts_before(&self, position: usize, order: Order) -> bool {
        let earlier = || self.slots.range(..position).rev();
        let is_sent = |slot: &Slot| matches!(slot.state, State::Waiting { .. });
        earlier().any(|slot| slot.order.conflicts(order))
            || order.announces() && order.awaits_writes(earlier().map(|it| (it.order, is_sent(it))))
    }

    /// Adds a request that completes later. Returns the sequence number for [`Pipeline::complete`].
    pub fn reserve(&mut self, reply_context: &ReplyContext<'_>) -> u32 {
        self.reserve_allowed(reply_context, Allowed::default(), Order::default())
    }

    /// Like `reserve`, for a read with the reply limit `allowed`, which has an `order` if the limit
    /// may cause it to return unexecuted; or for any request that later requests could overtake.
    #[inline(always)]
    pub fn reserve_allowed(
        &mut self,
        reply_context: &ReplyContext<'_>,
        allowed: Allowed,
        order: Order,
    ) -> u32 {
        debug_assert!(
            reply_context.key.len() <= u8::MAX as usize,
            "only memcached's answers repeat keys"
        );
        let sequence = self.end();
        let begin = self.dropped + self.bytes.len();
        self.bytes.extend_from_slice(reply_context.key);
        self.bytes.extend_from_slice(reply_context.tail);
        let state =
            State::Waiting { form: reply_context.form, key_bytes: reply_context.key.len() as u8 };
        let bytes = reply_context.key.len() + reply_context.tail.len();
        self.slots.push_back(Slot { begin, bytes, request_bytes: 0, allowed, order, state });
        self.sums.went(allowed);
        self.loose.add(order);
        sequence
    }

    /// Adds a reply that is already known, to be sent after the earlier replies. `write` appends
    /// the reply.
    pub fn push_ready(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let before = self.bytes.len();
        write(&mut self.bytes);
        let bytes = self.bytes.len() - before;
        self.record_reply(bytes);
        match self.slots.back_mut() {
            Some(slot) if matches!(slot.state, State::Ready) => slot.bytes += bytes,
            _ => {
                let begin = self.dropped + before;
                let (allowed, order) = (Allowed::default(), Order::default());
                self.slots.push_back(Slot {
                    begin,
                    bytes,
                    request_bytes: 0,
                    allowed,
                    order,
                    state: State::Ready,
                });
            }
        }
    }

    /// Adds the known outcome of one part of a command. Writes the command's reply if this part is
    /// the last and no earlier request is pending.
    #[cold]
    pub fn push_part(&mut self, form: ReplyForm, response: &Response<'_>, out: &mut impl Output) {
        let outcome = gather::outcome(response);
        if self.is_empty() {
            return self.gather(form, outcome, out);
        }
        let begin = self.dropped + self.bytes.len();
        let (allowed, order) = (Allowed::default(), Order::default());
        let state = State::Part { form, outcome };
        self.slots.push_back(Slot { begin, bytes: 0, request_bytes: 0, allowed, order, state });
    }

    /// Adds the outcome of the part that is next in order.
    fn gather(&mut self, form: ReplyForm, outcome: Outcome, out: &mut impl Output) {
        if form.is_first_part() {
            // The request before it may have ended with a malformed entry.
            self.gathered = Gathered::default();
        }
        self.gathered.add(outcome);
        if form.is_last_part() {
            encode_gathered(form, &std::mem::take(&mut self.gathered), out);
        }
    }

    /// Adds a request to be issued later: a read whose value has `value_bytes` bytes, or a request
    /// that must not overtake an earlier one.
    #[cold]
    pub fn defer(
        &mut self,
        reply_context: &ReplyContext<'_>,
        order: Order,
        value_bytes: Option<u32>,
        request: &Request<'_>,
    ) {
        match order.is_serial() {
            true => {
                self.reserve_serial(reply_context, Allowed::default(), order.deferred(), request)
            }
            false => self.reserve_allowed(reply_context, Allowed::default(), order),
        };
        let slot = self.slots.back_mut().expect("just added");
        self.sums.put_off(slot, value_bytes, codec::encoded_request(request));
        if let Some(bytes) = value_bytes {
            self.record_reply((bytes & !NEEDS_SLICES) as usize);
        }
    }

    /// The position of the first deferred request from `from` on.
    pub fn next_deferred(&self, from: usize) -> Option<usize> {
        if self.sums.deferred == 0 {
            return None;
        }
        let deferred = |slot: &Slot| matches!(slot.state, State::Deferred(_));
        self.slots.iter().skip(from).position(deferred).map(|at| from + at)
    }

    /// The order of the request at `position`.
    pub fn order(&self, position: usize) -> Order {
        self.slots[position].order
    }

    /// Whether the deferred request at `position` must wait for an earlier request.
    pub fn is_behind(&self, position: usize) -> bool {
        let order = self.slots[position].order;
        self.loose.may_conflict(order) && self.conflicts_before(position, order)
    }

    /// Whether a reply of `bytes` bytes for the request at `position` fits within `bytes_max`. The
    /// reply to the oldest request is always allowed.
    pub fn may_have(&self, position: usize, bytes: usize, bytes_max: usize) -> bool {
        position == 0 || self.bytes_held() + self.sums.allowed_bytes + bytes <= bytes_max
    }

    /// Returns the deferred request at `position`.
    ///
    /// # Panics
    /// If that request is not deferred.
    pub fn deferred(&self, position: usize) -> &Deferred {
        match &self.slots[position].state {
            State::Deferred(deferred) => deferred,
            _ => panic!("not a deferred request"),
        }
    }

    /// Marks the deferred request at `position` as in flight. If it is `loose`, it may still return
    /// unexecuted or be overtaken.
    ///
    /// # Panics
    /// If that request is not deferred.
    pub fn undefer(&mut self, position: usize, allowed: Allowed, loose: bool) -> (u32, Deferred) {
        let slot = &mut self.slots[position];
        let State::Deferred(deferred) = &slot.state else { panic!("not a deferred request") };
        let waiting = State::Waiting { form: deferred.form, key_bytes: deferred.key_bytes };
        let State::Deferred(deferred) = std::mem::replace(&mut slot.state, waiting) else {
            unreachable!("looked at above");
        };
        self.sums.deferred -= 1;
        self.sums.parked -= u32::from(deferred.value_bytes.is_none());
        self.sums.apart_bytes -= deferred.request.len();
        slot.allowed = allowed;
        self.sums.went(allowed);
        // A request that needs slices becomes a transaction, which gets its place only later.
        if deferred.value_bytes < Some(NEEDS_SLICES) {
            self.loose.remove(slot.order);
            slot.order = slot.order.issued().loose_if(loose);
            self.loose.add(slot.order);
        }
        (self.first.wrapping_add(position as u32), *deferred)
    }

    /// Completes request `sequence` and writes all replies that are now due. A reply that may
    /// overtake others is written immediately. A read that did not execute, because its value
    /// exceeds its reply limit, becomes deferred. Returns the request's failure, if any.
    ///
    /// # Panics
    /// If `sequence` is not a waiting request: each request is completed exactly once.
    pub fn complete(
        &mut self,
        sequence: u32,
        completion: Completion<'_>,
        now: Instant,
        out: &mut impl Output,
    ) -> Failure {
        let position = sequence.wrapping_sub(self.first) as usize;
        assert!(position < self.slots.len(), "completed a request that is not in the pipeline");
        if let Completion::Response(&Response::ReplyTooLarge { value_bytes, request }) = completion
        {
            self.put_off(position, value_bytes, request);
            return Failure::default();
        }
        self.record_reply(completion.long_bytes());
        if self.stale > 0 && self.repeats_if_stale(position, completion) {
            return Failure::default();
        }
        if position == 0 {
            self.complete_first(completion, now, out)
        } else {
            let failure = self.complete_early(position, completion, now, out);
            if matches!(self.slots[0].state, State::Group { .. }) {
                self.advance(out);
            }
            failure
        }
    }

    /// Completes the oldest request, and writes the replies that were queued after it.
    #[inline]
    fn complete_first(
        &mut self,
        completion: Completion<'_>,
        now: Instant,
        out: &mut impl Output,
    ) -> Failure {
        let slot = &self.slots[0];
        self.sums.came(slot.allowed);
        self.loose.remove(slot.order);
        let reply_context = slot.reply_context(&self.bytes[self.start as usize..]);
        let failure = completion.failure(&reply_context.form);
        match completion.part(&reply_context.form) {
            None => completion.encode(&reply_context, now, out),
            Some(outcome) => self.gather(reply_context.form, outcome, out),
        }
        self.forget_first();
        self.advance(out);
        failure
    }

    /// Completes a request while an earlier request is still pending.
    fn complete_early(
        &mut self,
        position: usize,
        completion: Completion<'_>,
        now: Instant,
        out: &mut impl Output,
    ) -> Failure {
        let slot = &mut self.slots[position];
        self.sums.came(std::mem::take(&mut slot.allowed));
        self.loose.remove(std::mem::take(&mut slot.order));
        let reply_context = slot.reply_context(&self.bytes[slot.begin - self.dropped..]);
        let failure = completion.failure(&reply_context.form);
        slot.state = if let Some(outcome) = completion.part(&reply_context.form) {
            State::Part { form: reply_context.form, outcome }
        } else if reply_context.form.may_overtake() {
            completion.encode(&reply_context, now, out);
            State::Written
        } else {
            let spare = self.spare.as_mut().and_then(|spare| spare.buffers.pop());
            let mut early = spare.unwrap_or_default();
            completion.encode(&reply_context, now, &mut early);
            self.sums.apart_bytes += early.len();
            let (form, key_bytes) = (reply_context.form, reply_context.key.len() as u8);
            State::Early { form, key_bytes, reply: early }
        };
        failure
    }

    #[cold]
    fn put_off(&mut self, position: usize, value_bytes: u32, request: &[u8]) {
        if self.slots[position].order.is_serial() {
            self.block_from(position);
        }
        let slot = &mut self.slots[position];
        self.sums.came(std::mem::take(&mut slot.allowed));
        assert!(slot.order.is_loose(), "a read that was not limited came back undone");
        self.sums.put_off(slot, Some(value_bytes), request.to_vec());
        self.record_reply((value_bytes & !NEEDS_SLICES) as usize);
    }

    /// Removes the oldest slot.
    #[inline]
    fn forget_first(&mut self) {
        self.start += self.slots.pop_front().map_or(0, |slot| slot.bytes as u32);
        self.first = self.first.wrapping_add(1);
    }

    /// Writes and removes the replies that are due at the head of the queue.
    fn advance(&mut self, out: &mut impl Output) {
        while let Some(slot) = self.slots.front_mut() {
            match &mut slot.state {
                State::Waiting { .. } | State::Stale { .. } | State::Deferred(_) => break,
                State::Written => {}
                State::Group { .. } => {
                    if self.awaits_group() {
                        break;
                    }
                }
                State::Ready => out.bytes(&self.bytes[self.start as usize..][..slot.bytes]),
                State::Early { reply, .. } => {
                    let reply = std::mem::take(reply);
                    self.sums.apart_bytes -= reply.len();
                    out.bytes(&reply);
                    self.spare.get_or_insert_default().keep(reply);
                }
                &mut State::Part { form, outcome } => self.gather(form, outcome, out),
            }
            self.forget_first();
        }
        if self.slots.is_empty() {
            debug_assert!(self.sums.are_none() && self.loose.is_empty(), "{self:?}");
            self.bytes.clear();
            self.bytes.shrink_to(BYTES_KEPT);
            self.start = 0;
            self.dropped = 0;
        } else if self.start as usize > self.bytes.len() / 2 && self.start > 4096 {
            self.bytes.drain(..self.start as usize);
            self.dropped += self.start as usize;
            self.start = 0;
        }
    }
}
