//! The output buffer of a connection: copied bytes, and long values that are sent from item memory
//! without a copy.

use std::mem;
use std::rc::Rc;

use ringlane_engine::BoundedOutput;
use ringlane_io::connection_memory::ConnectionMemory;
use ringlane_io::{Pinned, SendBuffer};
use ringlane_protocol::Output;
use ringlane_shard::Shard;
use ringlane_types::request::{ItemRef, Value};

/// The output of one connection.
#[derive(Debug)]
pub(crate) struct Outgoing {
    /// The bytes, in order.
    pub output: SendBuffer,
    /// [`SENDING`], and above it how many times the output limit is doubled.
    state: u8,
    /// Number of completed sends; wraps.
    sends: u8,
    /// Length of the pinned values being sent. Counted in [`PINNED_UNIT`]s, rounded up, because
    /// every connection stores this field.
    sending_pinned: u16,
    /// Bytes being sent, excluding pinned values.
    sending_bytes: u32,
    memory: Rc<ConnectionMemory>,
}

/// Values of at least this many bytes are sent directly from their item. Below, copying is cheaper
/// than pinning the item.
const PINNED_BYTES_MIN: usize = 8 << 10;
/// A send is in flight.
const SENDING: u8 = 1;
/// Bytes by which the pinned values of a send are counted.
const PINNED_UNIT: usize = 4 << 10;

impl Outgoing {
    /// An encoder output with the limit given by connection memory.
    pub(crate) fn new(memory: Rc<ConnectionMemory>) -> Self {
        Self {
            output: SendBuffer::default(),
            state: 0,
            sends: 0,
            sending_pinned: 0,
            sending_bytes: 0,
            memory,
        }
    }

    /// Allocates the output buffer if needed, from `spare` if possible.
    #[inline]
    pub(crate) fn ensure_buffer(&mut self, spare: &mut Vec<Vec<u8>>) {
        if self.output.buffer.capacity() == 0
            && let Some(capacity) = spare.pop()
        {
            self.output.buffer = capacity;
        }
    }

    /// Bytes to be sent, excluding those being sent.
    pub(crate) fn bytes_to_send(&self) -> usize {
        self.output.len()
    }

    /// Whether a send is in flight.
    #[inline]
    pub(crate) fn is_sending(&self) -> bool {
        self.state & SENDING != 0
    }

    /// Raises the limit of unsent replies to about half of `input_bytes`, until the send ends.
    pub(crate) fn make_up_for(&mut self, input_bytes: usize) {
        let times = input_bytes / 2 / self.memory.output_bytes_max().max(1);
        self.state = self.state & SENDING | (times.max(1).ilog2() as u8) << 1;
    }

    /// The memory account of the connection's core.
    pub(crate) fn memory(&self) -> &ConnectionMemory {
        &self.memory
    }

    /// Records that a part of the output taken for sending is done.
    pub(crate) fn sent_part(&mut self) {
        self.sends = self.sends.wrapping_add(1);
    }

    /// Number of completed sends, including partial sends; wraps.
    pub(crate) fn sends(&self) -> u8 {
        self.sends
    }

    /// Takes everything, to be sent. Only one send is in flight at a time: see [`Outgoing::sent`].
    pub(crate) fn take_to_send(&mut self) -> SendBuffer {
        assert!(!self.is_sending(), "one send at a time");
        self.state |= SENDING;
        self.sending_bytes = self.output.buffer.len() as u32;
        let units = self.output.pinned.bytes().div_ceil(PINNED_UNIT);
        self.sending_pinned = u16::try_from(units).unwrap_or(u16::MAX);
        self.take()
    }

    /// Records that the output taken for sending is done.
    pub(crate) fn sent(&mut self) {
        assert!(self.is_sending(), "a send ends once");
        // The client reads again, so the usual limit applies.
        self.state = 0;
        self.sends = self.sends.wrapping_add(1);
        self.sending_bytes = 0;
        self.sending_pinned = 0;
    }

    /// Bytes held, including those being sent, excluding pinned values.
    pub(crate) fn bytes_held(&self) -> usize {
        self.output.buffer.len() + self.sending_bytes as usize
    }

    /// Bytes of pinned values, including those being sent.
    pub(crate) fn bytes_pinned(&self) -> usize {
        self.output.pinned.bytes() + usize::from(self.sending_pinned) * PINNED_UNIT
    }

    /// Takes everything.
    pub(crate) fn take(&mut self) -> SendBuffer {
        mem::take(&mut self.output)
    }
}

impl Output for Outgoing {
    #[inline]
    fn bytes(&mut self, bytes: &[u8]) {
        self.output.buffer.extend_from_slice(bytes);
    }

    #[inline]
    fn value(&mut self, value: &Value<'_>, item: Option<ItemRef>) {
        match (value, item) {
            (Value::Whole(bytes), None) => self.output.buffer.extend_from_slice(bytes),
            (Value::Whole(bytes), _) if bytes.len() < PINNED_BYTES_MIN => {
                self.output.buffer.extend_from_slice(bytes);
            }
            (value, Some(item)) => self.by_reference(value, item),
            (value, None) => self.output.buffer.value(value, None),
        }
    }
}

impl Outgoing {
    #[cold]
    fn by_reference(&mut self, value: &Value<'_>, item: ItemRef) {
        let at = self.output.buffer.len();
        for part in value.parts() {
            self.output.pinned.push(Pinned::pending(at, item, part));
        }
    }
}

impl BoundedOutput for Outgoing {
    #[inline]
    fn is_full(&self) -> bool {
        let limit = self.memory.output_bytes_max() << (self.state >> 1);
        let next = self.output.len();
        let sending = self.sending_bytes as usize + usize::from(self.sending_pinned) * PINNED_UNIT;
        next >= limit || next + sending >= 2 * limit
    }

    #[inline]
    fn pin_values(&mut self, shard: &mut Shard) {
        self.output.pinned.pin(shard);
    }
}
