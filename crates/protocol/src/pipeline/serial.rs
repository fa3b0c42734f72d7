//! Keeps *serial* requests in order although a read can return unexecuted.
//!
//! Shards execute a connection's serial requests in the order in which they are issued. A read that
//! exceeds its reply limit loses that place, so nothing that followed it may count:
//!
//! - Later reads are issued anyway, and their slots keep the request. If an earlier read is put off,
//!   their replies are *stale*, and they are repeated after it.
//! - A later write waits until the read has returned. So that pipelines which mix GET and SET need
//!   no such round trips, their GETs have no reply limit while the connection's values are short.

use super::{Allowed, Completion, Order, Pipeline, Slot, State};
use crate::ReplyContext;
use ringlane_types::codec;
use ringlane_types::request::Request;

/// Reads that need no reply limit after a write has followed a read.
const UNLIMITED_READS: u8 = 32;
/// The usual reply length above which every read has a limit.
const UNLIMITED_REPLY_BYTES_MAX: u32 = 8 << 10;

impl Pipeline {
    /// Whether the next GET should have no reply limit, because a write is likely to follow it.
    #[inline]
    pub fn expects_write(&self) -> bool {
        self.unlimited_reads > 0 && self.reply_bytes <= UNLIMITED_REPLY_BYTES_MAX
    }

    /// Whether request `sequence` is a serial read without a reply limit, for whose value of
    /// `value_bytes` too little memory has been reserved.
    pub fn exceeds_reservation(&self, sequence: u32, value_bytes: u32) -> bool {
        let Slot { order, allowed, .. } = &self.slots[sequence.wrapping_sub(self.first) as usize];
        order.is_serial()
            && !order.changes()
            && allowed.bytes == 0
            && allowed.reserved < value_bytes
    }

    /// Like [`Pipeline::reserve_allowed`], for a serial request.
    #[inline(always)]
    pub fn reserve_serial(
        &mut self,
        reply_context: &ReplyContext<'_>,
        allowed: Allowed,
        order: Order,
        request: &Request<'_>,
    ) -> u32 {
        let is_read = !order.changes();
        if is_read {
            self.unlimited_reads = self.unlimited_reads.saturating_sub(1);
        } else if self.slots.back().is_some_and(|it| it.order.is_serial() && !it.order.changes()) {
            self.unlimited_reads = UNLIMITED_READS;
        }
        let may_repeat = is_read && (self.has_loose() || reply_context.form.is_among_keys());
        let sequence = self.reserve_allowed(reply_context, allowed, order);
        if may_repeat {
            let (start, bytes) = (self.bytes.len(), codec::encoded_request_bytes(request));
            self.bytes.resize(start + bytes, 0);
            codec::encode_request(request, &mut self.bytes[start..]);
            let slot = self.slots.back_mut().expect("just added");
            (slot.bytes, slot.request_bytes) = (slot.bytes + bytes, bytes as u32);
        }
        sequence
    }

    /// Prepares for deferring the serial request at `position`, and discards the reads after it and
    /// those of its group.
    #[cold]
    pub(super) fn block_from(&mut self, position: usize) {
        self.block(position);
        self.end_stale(position);
        let others = self.restart_group(position)..self.slots.len();
        for later in others.filter(|other| *other != position) {
            let slot = &mut self.slots[later];
            let (form, key_bytes, reply_bytes) = match slot.state {
                _ if slot.request_bytes == 0 => continue,
                State::Waiting { form, key_bytes } => (form, key_bytes, None),
                State::Early { form, key_bytes, ref reply } => (form, key_bytes, Some(reply.len())),
                State::Part { form, .. } => (form, 0, Some(0)),
                // It has discarded the reads after it.
                State::Stale { .. } | State::Deferred(_) => break,
                State::Ready | State::Written | State::Group { .. } => continue,
            };
            slot.state = State::Stale { form, key_bytes };
            self.stale += 1;
            self.block(later);
            if let Some(bytes) = reply_bytes {
                self.sums.apart_bytes -= bytes;
                self.repeat(later, bytes);
            }
        }
    }

    /// Defers the request at `position` if it is stale, and returns whether it is.
    #[cold]
    pub(super) fn repeats_if_stale(&mut self, position: usize, completion: Completion<'_>) -> bool {
        let is_stale = matches!(self.slots[position].state, State::Stale { .. });
        if let (true, Completion::Response(response)) = (is_stale, completion) {
            self.repeat(position, codec::encoded_response_bytes(response));
        }
        is_stale
    }

    /// Defers the stale read at `position`, whose reply had `reply_bytes` bytes.
    fn repeat(&mut self, position: usize, reply_bytes: usize) {
        self.end_stale(position);
        let slot = &mut self.slots[position];
        let end = slot.begin - self.dropped + slot.bytes;
        let request = self.bytes[end - slot.request_bytes as usize..end].to_vec();
        self.sums.came(std::mem::take(&mut slot.allowed));
        self.sums.put_off(slot, Some(reply_bytes as u32), request);
    }

    fn end_stale(&mut self, position: usize) {
        if let State::Stale { form, key_bytes } = self.slots[position].state {
            self.slots[position].state = State::Waiting { form, key_bytes };
            self.stale -= 1;
        }
    }

    /// Keeps later serial requests from being issued before the one at `position`.
    fn block(&mut self, position: usize) {
        let order = &mut self.slots[position].order;
        self.loose.remove(*order);
        *order = order.serial().deferred();
        self.loose.add(*order);
    }
}
