//! Keeps answers in request order when requests of one connection finish out of order.
//!
//! Most requests are answered in place and never come here. Once one is on its way to another
//! core, everything behind it has to wait its turn: later answers that are already known are kept
//! as bytes, later requests to other cores as slots. Both kinds lie in one byte queue in request
//! order, so the pipeline of a connection is two ring buffers that stop allocating once they have
//! grown to the connection's depth; the alternative, one small allocation per waiting request,
//! cost more than the hop to the other core.
//!
//! Answers on their way cannot be stopped, so each read takes an *allowance* with it: the longest
//! value that may come back now. All allowances of a connection together stay within a bound; how
//! many requests may be on their way so depends on how long the connection's answers usually are,
//! of which the pipeline keeps an estimate. A value that is longer than its read's allowance stays
//! where it is, and the read, which had no effect, becomes *deferred*: its length is known from
//! then on, and it is made again when there is room for so much. Nothing long is ever held for a
//! client that does not read.
//!
//! A deferred read happens later than requests that came behind it. What would tell the difference,
//! a change of the same key on either side, is deferred too until the read is done.

use std::collections::VecDeque;

use super::command_stats::Failure;
use super::gather::{self, Gathered, Outcome};
use super::{Output, ReplyContext, ReplyForm, encode_gathered};
use ringlane_types::request::{Consistency, NEEDS_SLICES, Response};
use ringlane_types::time::Instant;

mod completion;
mod order;
mod sums;
#[cfg(test)]
mod tests;

pub use completion::{Completion, ReplyPart};
use order::Loose;
pub use order::Order;
use sums::Sums;

/// The unanswered requests of one connection, oldest first.
#[derive(Debug)]
pub struct Pipeline {
    slots: VecDeque<Slot>,
    /// Sequence number of the oldest slot; wraps.
    first: u32,
    /// Length of the answers to come, judged by those that came.
    reply_bytes: u32,
    /// What the slots carry: a waiting slot its key and tail, a ready one its answer.
    bytes: Vec<u8>,
    /// Where the oldest slot's bytes begin in `bytes`.
    start: u32,
    /// How many bytes were dropped from the front of `bytes` since it was last empty.
    dropped: usize,
    /// Room for answers that come early; most connections never have one.
    spare: Option<Box<Spare>>,
    /// Sums over the slots.
    sums: Sums,
    /// Those whose request may come to happen later than those behind them.
    loose: Loose,
    /// The parts answered so far of the command whose answer is due next.
    gathered: Gathered,
    /// What the client has chosen for requests that name none. It changes only while there are no slots.
    pub consistency: Consistency,
}

/// Buffers for answers that come before their turn.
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

/// Length of an answer while none has come: few enough requests are let go that even long answers
/// to all of them can be borne.
const REPLY_BYTES_UNKNOWN: u32 = 10 << 10;
/// An answer that is not as long as expected lowers the expectation by this part.
const REPLY_BYTES_DECAY: u32 = 64;
/// An answer this long is never too long. Nothing is set aside for it.
pub const REPLY_LIMIT_BYTES_MIN: usize = 1 << 10;

/// Room kept for an empty pipeline; what a burst needed beyond it is given back.
const BYTES_KEPT: usize = 16 << 10;
/// Buffers kept for early answers, and the room each may keep: what a batch needs whose requests go
/// to several cores. They are apart from the queue because they leave it in another order than they
/// come.
const EARLY_KEPT: usize = 32;
const EARLY_BYTES_KEPT: usize = 256;

/// Why bytes are to be set aside for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// Far more than is usually needed, so that a request that is alone need not be made twice.
    Generous,
    /// As much as the connection's answers usually take.
    Usual,
    /// What an answer is known to take.
    Known,
}

/// How long an answer may be that a request on its way brings back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allowed {
    /// Its allowance in bytes; 0 for requests whose answers are always short.
    pub bytes: u32,
    /// Bytes set aside for it beyond this connection.
    pub reserved: u32,
    /// It was alone in the pipeline and does not count against the others.
    pub alone: bool,
}

#[derive(Debug)]
struct Slot {
    /// Where this slot's bytes begin, counted from when the queue was last empty.
    begin: usize,
    /// Bytes of this slot in the queue.
    bytes: usize,
    allowed: Allowed,
    order: Order,
    state: State,
}

#[derive(Debug)]
enum State {
    /// Another core works on it; the slot's bytes are the key and then the tail.
    Waiting { form: ReplyForm, key_bytes: u8 },
    /// Nobody works on it; the slot's bytes are as for a waiting one.
    Deferred(Box<Deferred>),
    /// Answered; the slot's bytes are the answer.
    Ready,
    /// Answered before its turn, as the client allows.
    Written,
    /// Answered by a core that was faster than the one before it.
    Early(Vec<u8>),
    /// A part of a command, done while one before it is not.
    Part { form: ReplyForm, outcome: Outcome },
}

/// A request that has to be made, or made again.
#[derive(Debug)]
pub struct Deferred {
    form: ReplyForm,
    key_bytes: u8,
    /// The request as the codec writes it.
    pub request: Vec<u8>,
    /// Length of the value that it asks for, in bytes; `None` if that is not known.
    pub value_bytes: Option<u32>,
}

impl Deferred {
    /// How its answer is written.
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
            gathered: Gathered::default(),
            consistency: Consistency::Configured,
        }
    }
}

impl Slot {
    /// How to write the answer to this waiting request, whose bytes are the first of `bytes`.
    ///
    /// # Panics
    /// When it is not waiting.
    #[inline]
    fn reply_context<'b>(&self, bytes: &'b [u8]) -> ReplyContext<'b> {
        let State::Waiting { form, key_bytes } = self.state else {
            panic!("completed a request twice");
        };
        let (key, tail) = bytes[..self.bytes].split_at(key_bytes as usize);
        ReplyContext { form, key, tail }
    }
}

impl Pipeline {
    /// How many further requests may be waited for, if at most `requests_max` may be in all and
    /// what is held for them and may come should not pass `bytes_max`. One is always let go, but
    /// none while one is held back for the sake of another.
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

    /// What a read may bring back that goes to another core now, if all reads of the connection may
    /// bring `bytes_max`. `reserve` sets bytes aside, of what all connections may hold, or says no.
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
        // Many may have been let go when answers were short.
        let fits = || self.sums.allowed_bytes + usual <= bytes_max;
        if usual > REPLY_LIMIT_BYTES_MIN && fits() && reserve(usual, Claim::Usual) {
            return Allowed { bytes: usual as u32, reserved: usual as u32, alone };
        }
        Allowed { bytes: REPLY_LIMIT_BYTES_MIN as u32, reserved: 0, alone }
    }

    /// Enough for about every answer, as things look.
    #[inline]
    pub fn usual_reply_limit(&self, bytes_max: usize) -> usize {
        (2 * self.reply_bytes as usize).min(bytes_max).max(REPLY_LIMIT_BYTES_MIN)
    }

    #[inline]
    fn record_reply(&mut self, bytes: usize) {
        let lowered = self.reply_bytes - self.reply_bytes.div_ceil(REPLY_BYTES_DECAY);
        self.reply_bytes = lowered.max(bytes.min(u32::MAX as usize) as u32);
    }

    /// No request is unanswered.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// How many requests are unanswered or wait behind one that is.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// How many of the requests that it ever held are answered; wraps.
    #[inline]
    pub fn replied(&self) -> u32 {
        self.first
    }

    /// What [`Pipeline::replied`] will be when all that it holds now are answered.
    #[inline]
    pub fn end(&self) -> u32 {
        self.first.wrapping_add(self.slots.len() as u32)
    }

    /// Bytes held for them.
    #[inline]
    pub fn bytes_held(&self) -> usize {
        self.bytes.len() - self.start as usize + self.sums.apart_bytes
    }

    /// Bytes set aside beyond the connection for requests on their way.
    #[inline]
    pub fn bytes_reserved(&self) -> usize {
        self.sums.reserved_bytes
    }

    /// Gives back the room that a burst of requests has left, unless there are some or it is little. Call it for a
    /// connection that has become quiet: nobody counts this room, and ten thousand would keep 200 MB of it.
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

    /// Some requests have to be made, or made again.
    #[inline]
    pub fn has_deferred(&self) -> bool {
        self.sums.deferred > 0
    }

    /// Whether a request of this order must not be made before all requests here have been.
    #[inline]
    pub fn conflicts(&self, order: Order) -> bool {
        !self.loose.is_empty() && self.conflicts_before(self.slots.len(), order)
    }

    fn conflicts_before(&self, position: usize, order: Order) -> bool {
        self.loose.may_conflict(order)
            && self.slots.iter().take(position).any(|slot| slot.order.conflicts(order))
    }

    /// Adds a request that is answered later. The number names it to [`Pipeline::complete`].
    pub fn reserve(&mut self, reply_context: &ReplyContext<'_>) -> u32 {
        self.reserve_allowed(reply_context, Allowed::default(), Order::default())
    }

    /// The same for a read whose answer may be as long as it is `allowed`, and that has an `order` if
    /// it may come back undone because of that; or for any request that later ones could overtake.
    #[inline]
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
        self.slots.push_back(Slot { begin, bytes, allowed, order, state });
        self.sums.went(allowed);
        self.loose.add(order);
        sequence
    }

    /// Adds an answer that is known, to be sent after those before it. `write` appends it.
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
                self.slots.push_back(Slot { begin, bytes, allowed, order, state: State::Ready });
            }
        }
    }

    /// Adds the known outcome of a part of a command, and writes the answer to the command if that
    /// was the last one and nothing before it is unanswered.
    #[cold]
    pub fn push_part(&mut self, form: ReplyForm, response: &Response<'_>, out: &mut impl Output) {
        let outcome = gather::outcome(response);
        if self.is_empty() {
            return self.gather(form, outcome, out);
        }
        let begin = self.dropped + self.bytes.len();
        let (allowed, order) = (Allowed::default(), Order::default());
        let state = State::Part { form, outcome };
        self.slots.push_back(Slot { begin, bytes: 0, allowed, order, state });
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

    /// Adds a request that is to be made later: a read whose value has `value_bytes` bytes, or one
    /// that must not overtake one before it. `write` appends it as the codec writes it.
    #[cold]
    pub fn defer(
        &mut self,
        reply_context: &ReplyContext<'_>,
        order: Order,
        value_bytes: Option<u32>,
        request: Vec<u8>,
    ) {
        self.reserve_allowed(reply_context, Allowed::default(), order);
        let slot = self.slots.back_mut().expect("just added");
        self.sums.put_off(slot, value_bytes, request);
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

    /// Whether the deferred request at `position` must wait for one before it.
    pub fn is_behind(&self, position: usize) -> bool {
        self.conflicts_before(position, self.slots[position].order)
    }

    /// Whether an answer of `bytes` bytes can be had for the request at `position` without passing
    /// `bytes_max`. The oldest can always have its answer.
    pub fn may_have(&self, position: usize, bytes: usize, bytes_max: usize) -> bool {
        position == 0 || self.bytes_held() + self.sums.allowed_bytes + bytes <= bytes_max
    }

    /// What the deferred request at `position` is.
    ///
    /// # Panics
    /// When the one at `position` is not deferred.
    pub fn deferred(&self, position: usize) -> &Deferred {
        match &self.slots[position].state {
            State::Deferred(deferred) => deferred,
            _ => panic!("not a deferred request"),
        }
    }

    /// Notes that the deferred request at `position` is being made. It is waiting from then on, and
    /// may come back undone or be overtaken if it is `loose`.
    ///
    /// # Panics
    /// When the one at `position` is not deferred.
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
        if !loose {
            self.loose.remove(std::mem::take(&mut slot.order));
        }
        (self.first.wrapping_add(position as u32), *deferred)
    }

    /// Answers request `sequence` and writes all answers that are due now. An answer that may
    /// overtake others is written at once. A read that was not performed, because its value is
    /// longer than its allowance, becomes deferred. Returns the failure that it is, if it is one.
    ///
    /// # Panics
    /// When `sequence` names no waiting request: each is completed exactly once.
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
        if position == 0 {
            self.complete_first(completion, now, out)
        } else {
            self.complete_early(position, completion, now, out)
        }
    }

    /// Answers the oldest request, and writes the answers that have waited for it.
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

    /// Answers a request behind one that is not answered yet.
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
            State::Early(early)
        };
        failure
    }

    #[cold]
    fn put_off(&mut self, position: usize, value_bytes: u32, request: &[u8]) {
        let slot = &mut self.slots[position];
        self.sums.came(std::mem::take(&mut slot.allowed));
        assert!(slot.order.is_loose(), "a read that was not limited came back undone");
        self.sums.put_off(slot, Some(value_bytes), request.to_vec());
        self.record_reply((value_bytes & !NEEDS_SLICES) as usize);
    }

    /// Forgets the oldest request.
    #[inline]
    fn forget_first(&mut self) {
        self.start += self.slots.pop_front().map_or(0, |slot| slot.bytes as u32);
        self.first = self.first.wrapping_add(1);
    }

    /// Writes the answers at the head that are due and forgets them.
    fn advance(&mut self, out: &mut impl Output) {
        while let Some(slot) = self.slots.front_mut() {
            match &mut slot.state {
                State::Waiting { .. } | State::Deferred(_) => break,
                State::Written => {}
                State::Ready => out.bytes(&self.bytes[self.start as usize..][..slot.bytes]),
                State::Early(reply) => {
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
