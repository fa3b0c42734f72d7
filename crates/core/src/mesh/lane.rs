//! A lane: the one-way queue between two cores, which collects messages in buffers and passes each
//! buffer whole.

use std::collections::VecDeque;
use std::time::Duration;

use rtrb::{Consumer, Producer, RingBuffer};

use crate::core_message::ReplyTo;
use ringlane_config::CONNECTION_SLOTS;
use ringlane_io::{Host, Token};
use ringlane_metrics::latency::LatencyHistogram;
use ringlane_types::request::Consistency;

/// Bytes before each message: see [`Head`].
pub(super) const HEAD_BYTES: usize = 16;
/// Maximum buffers in transit between two cores; a further one waits at the sender. A lane that may
/// hold fewer bytes, as on a node with many cores, has fewer buffers.
const BUFFERS: usize = 64;
const BUFFERS_MIN: usize = 8;
/// Empty buffers kept by a sender, and the capacity that each may retain.
const SPARE_BUFFERS: usize = 16;
const SPARE_BYTES: usize = 32 << 10;
/// Capacity of a new buffer.
const BUFFER_BYTES: usize = 4 << 10;
/// A buffer of this length is passed before the turn is over: the other core can start, and buffers
/// do not grow with the length of a turn.
const FULL_BYTES: usize = 16 << 10;
/// One of this many buffers is timed, since that takes two readings of the clock.
const TIMED_EVERY: u32 = 32;

/// A message's header, apart from its length. Encoded as four little-endian 32-bit numbers:
///
/// | length of the message | connection (24 bits), consistency (8 bits) | generation | sequence |
/// | --- | --- | --- | --- |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    /// The destination of the response.
    pub to: ReplyTo,
    /// The consistency of a request.
    pub consistency: Consistency,
}

/// Bits of a connection's number in a [`Head`].
const CONNECTION_BITS: u32 = 24;
const _: () = assert!(CONNECTION_SLOTS <= 1 << CONNECTION_BITS);

impl Head {
    #[inline]
    fn encode(self, message_bytes: usize) -> [u8; HEAD_BYTES] {
        let Self { to: ReplyTo { token, sequence }, consistency } = self;
        debug_assert!(token.index < 1 << CONNECTION_BITS);
        let connection = token.index | (consistency as u32) << CONNECTION_BITS;
        let mut head = [0; HEAD_BYTES];
        let words = [message_bytes as u32, connection, token.generation, sequence];
        for (place, word) in head.as_chunks_mut().0.iter_mut().zip(words) {
            *place = word.to_le_bytes();
        }
        head
    }

    /// The head, and the length of its message in bytes.
    #[inline]
    fn decode(head: &[u8; HEAD_BYTES]) -> (Self, usize) {
        let word =
            |i: usize| u32::from_le_bytes(head[i * 4..][..4].try_into().expect("four bytes"));
        let index = word(1) & ((1 << CONNECTION_BITS) - 1);
        let consistency = Consistency::from_code((word(1) >> CONNECTION_BITS) as u8);
        let to = ReplyTo { token: Token { index, generation: word(2) }, sequence: word(3) };
        let consistency = consistency.expect("cores of one process encode heads alike");
        (Self { to, consistency }, word(0) as usize)
    }
}

/// Consecutive messages. Its memory is zeroed when it grows and never again, so it is not a plain
/// vector: one that is cleared and resized would be zeroed for every message.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    capacity: Vec<u8>,
    used: usize,
    /// When it was ready to be passed, if it is timed.
    ready: Option<Duration>,
}

impl Buffer {
    fn len(&self) -> usize {
        self.used
    }

    fn is_empty(&self) -> bool {
        self.used == 0
    }

    fn bytes(&self) -> &[u8] {
        &self.capacity[..self.used]
    }

    /// Appends `bytes` bytes of arbitrary content.
    #[inline]
    fn extend(&mut self, bytes: usize) -> &mut [u8] {
        let start = self.used;
        self.used += bytes;
        if self.used > self.capacity.len() {
            self.grow(start);
        }
        &mut self.capacity[start..self.used]
    }

    #[cold]
    fn grow(&mut self, start: usize) {
        if self.used > SPARE_BYTES && start <= SPARE_BYTES {
            // For a long message. Memory from the kernel is already zeroed.
            let mut capacity = vec![0; self.used];
            capacity[..start].copy_from_slice(&self.capacity[..start]);
            self.capacity = capacity;
        } else {
            self.capacity.resize(self.used.next_power_of_two().max(BUFFER_BYTES), 0);
        }
    }

    /// Frees the capacity beyond [`SPARE_BYTES`]. Only the length of the messages stays known.
    fn shrink(&mut self) {
        self.capacity.truncate(SPARE_BYTES);
        self.capacity.shrink_to(SPARE_BYTES);
    }
}

/// The place of consecutive requests in the order of their shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    pub number: u64,
    /// The length of the requests, heads included.
    pub bytes: usize,
}

/// The sender's end of a lane for requests, which may execute only once they have a ticket.
pub(super) struct RequestSender {
    pub(super) messages: Sender,
    tickets: Producer<Ticket>,
    /// Tickets that the lane has had no space for. Each stands for some messages, which are bounded.
    backlog: VecDeque<Ticket>,
    /// Bytes of the messages that have no ticket yet.
    unticketed_bytes: usize,
}

/// The receiver's end of a lane for requests.
pub(super) struct RequestReceiver {
    pub(super) messages: Receiver,
    pub(super) tickets: Consumer<Ticket>,
}

pub(super) fn request_lane(bytes_max: usize, host: &Host) -> (RequestSender, RequestReceiver) {
    let ((messages, arriving), (tickets, arrived)) =
        (lane(bytes_max, host), RingBuffer::new(BUFFERS_MIN));
    let sender = RequestSender { messages, tickets, backlog: VecDeque::new(), unticketed_bytes: 0 };
    (sender, RequestReceiver { messages: arriving, tickets: arrived })
}

impl RequestSender {
    /// See [`Sender::stage`].
    #[inline]
    pub(super) fn stage(&mut self, head: Head, bytes: usize, encode: impl FnOnce(&mut [u8])) {
        self.unticketed_bytes += HEAD_BYTES + bytes;
        self.messages.stage(head, bytes, encode);
    }

    /// Gives a ticket to the messages that have none.
    pub(super) fn attach_ticket(&mut self, number: u64) {
        let bytes = std::mem::take(&mut self.unticketed_bytes);
        self.backlog.push_back(Ticket { number, bytes });
    }

    /// Like [`Sender::publish`], for the messages and their tickets.
    pub(super) fn publish(&mut self) -> bool {
        let mut has_published = self.messages.publish();
        while let Some(&ticket) = self.backlog.front()
            && self.tickets.push(ticket).is_ok()
        {
            self.backlog.pop_front();
            has_published = true;
        }
        has_published
    }

    /// Whether messages or tickets wait for space in the lane.
    pub(super) fn is_behind(&self) -> bool {
        self.messages.staged_bytes() > 0 || !self.backlog.is_empty()
    }
}

/// One lane between two cores: the sender's end.
pub(super) struct Sender {
    host: Host,
    buffers: Producer<Buffer>,
    /// Buffers returned by the receiver.
    returned: Consumer<Buffer>,
    spare: Vec<Buffer>,
    /// Messages collected since the last buffer was passed.
    staged: Buffer,
    /// A buffer was passed since the last [`Sender::publish`].
    handed_over: bool,
    /// Whether a full buffer is passed before [`Sender::publish`].
    pub(super) is_eager: bool,
    /// Bytes in buffers that have not been returned.
    under_way: usize,
    /// A buffer waits while those in transit hold more than this.
    bytes_max: usize,
    /// Buffers that were passed; wraps.
    passed: u32,
}

/// One lane between two cores: the receiver's end.
pub(super) struct Receiver {
    host: Host,
    buffers: Consumer<Buffer>,
    returns: Producer<Buffer>,
    /// The current buffer.
    current: Buffer,
    /// Start of its first unhandled message.
    at: usize,
    /// How long the timed buffers have waited.
    pub(super) queue_times: LatencyHistogram,
}

pub(super) fn lane(bytes_max: usize, host: &Host) -> (Sender, Receiver) {
    let count = (bytes_max / BUFFER_BYTES).clamp(BUFFERS_MIN, BUFFERS);
    let (buffers_in, buffers_out) = RingBuffer::new(count);
    // Buffers in transit, the current one, and those returned since the sender last checked.
    let (returns_in, returns_out) = RingBuffer::new(2 * count);
    let sender = Sender {
        host: host.clone(),
        buffers: buffers_in,
        returned: returns_out,
        spare: Vec::new(),
        staged: Buffer::default(),
        handed_over: false,
        is_eager: true,
        under_way: 0,
        bytes_max,
        passed: 0,
    };
    (
        sender,
        Receiver {
            host: host.clone(),
            buffers: buffers_out,
            returns: returns_in,
            current: Buffer::default(),
            at: 0,
            queue_times: LatencyHistogram::default(),
        },
    )
}

impl Sender {
    /// Collects one message whose body `encode` writes into exactly `bytes` bytes.
    #[inline]
    pub(super) fn stage(&mut self, head: Head, bytes: usize, encode: impl FnOnce(&mut [u8])) {
        let start = self.staged.len();
        let (place, body) = self.staged.extend(HEAD_BYTES + bytes).split_at_mut(HEAD_BYTES);
        place.copy_from_slice(&head.encode(bytes));
        encode(body);
        // Retry only after as many bytes again: the lane may be full.
        if self.staged.len() / FULL_BYTES > start / FULL_BYTES && self.is_eager {
            self.hand_over();
        }
    }

    /// Collected bytes not passed yet.
    #[inline]
    pub(super) fn staged_bytes(&self) -> usize {
        self.staged.len()
    }

    /// Passes the remaining messages, unless the lane is full. True if any buffer was passed since
    /// the last call: the receiver must then be awake.
    pub(super) fn publish(&mut self) -> bool {
        if !self.staged.is_empty() {
            self.hand_over();
        }
        std::mem::take(&mut self.handed_over)
    }

    /// Passes the collected messages, unless the lane is full.
    #[inline(never)]
    fn hand_over(&mut self) {
        while let Ok(mut buffer) = self.returned.pop() {
            self.under_way -= buffer.len();
            if self.spare.len() < SPARE_BUFFERS {
                buffer.used = 0;
                self.spare.push(buffer);
            }
        }
        if self.passed.is_multiple_of(TIMED_EVERY) {
            self.staged.ready.get_or_insert_with(|| self.host.uptime());
        }
        let bytes = self.staged.len();
        if self.under_way > 0 && self.under_way + bytes > self.bytes_max {
            return;
        }
        let next = self.spare.pop().unwrap_or_default();
        match self.buffers.push(std::mem::replace(&mut self.staged, next)) {
            Ok(()) => {
                self.under_way += bytes;
                self.passed = self.passed.wrapping_add(1);
                self.handed_over = true;
            }
            Err(rtrb::PushError::Full(buffer)) => {
                let next = std::mem::replace(&mut self.staged, buffer);
                self.spare.extend((!next.capacity.is_empty()).then_some(next));
            }
        }
    }
}

impl Receiver {
    /// Ensures that the current buffer has an unhandled message. False if none has arrived.
    pub(super) fn take(&mut self) -> bool {
        while self.at == self.current.len() {
            let Ok(mut next) = self.buffers.pop() else { return false };
            if let Some(ready) = next.ready.take() {
                self.queue_times
                    .record(self.host.uptime().saturating_sub(ready).as_micros() as u32, 1);
            }
            let done = std::mem::replace(&mut self.current, next);
            self.at = 0;
            self.give_back(done);
        }
        true
    }

    /// Marks the next `bytes` bytes of messages, heads included, as handled.
    pub(super) fn advance(&mut self, bytes: usize) {
        self.at += bytes;
        if self.at == self.current.len() {
            let done = std::mem::take(&mut self.current);
            self.at = 0;
            self.give_back(done);
        }
    }

    fn give_back(&mut self, mut buffer: Buffer) {
        if !buffer.is_empty() {
            // An idle sender would keep a long buffer for ever.
            buffer.shrink();
            self.returns.push(buffer).expect("no more buffers exist than fit");
        }
    }

    /// The unhandled messages of the current buffer.
    #[inline]
    pub(super) fn messages(&self) -> LaneMessages<'_> {
        LaneMessages(&self.current.bytes()[self.at..])
    }

    /// Whether a further buffer has arrived.
    #[inline]
    pub(super) fn has_arrivals(&self) -> bool {
        !self.buffers.is_empty()
    }

    /// Whether there are unhandled messages.
    #[inline]
    pub(super) fn has_more(&self) -> bool {
        self.at < self.current.len() || self.has_arrivals()
    }
}

/// The messages in `bytes`, each with its head.
pub(super) struct LaneMessages<'b>(pub &'b [u8]);

impl<'b> Iterator for LaneMessages<'b> {
    type Item = (Head, &'b [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (head, rest) = self.0.split_first_chunk()?;
        let (head, bytes) = Head::decode(head);
        let (message, rest) = rest.split_at(bytes);
        self.0 = rest;
        Some((head, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lane(bytes_max: usize) -> (Sender, Receiver) {
        super::lane(bytes_max, &ringlane_testing::network::MemoryNet::new(1).host())
    }

    fn to(sequence: u32) -> Head {
        let to = ReplyTo { token: Token { index: 7, generation: 9 }, sequence };
        Head { to, consistency: Consistency::Configured }
    }

    #[test]
    fn a_head_arrives_as_it_was() {
        use Consistency::*;
        for consistency in [Configured, One, Quorum, All] {
            for index in [0, 7, CONNECTION_SLOTS - 1] {
                let token = Token { index, generation: u32::MAX };
                let head = Head { to: ReplyTo { token, sequence: 1 << 31 }, consistency };
                assert_eq!(Head::decode(&head.encode(70_000)), (head, 70_000));
            }
        }
    }

    /// Takes all that has arrived; returns the bodies with their sequence numbers.
    fn take(receiver: &mut Receiver) -> Vec<(u32, Vec<u8>)> {
        let mut bodies = Vec::new();
        while receiver.take() {
            let (head, body) = receiver.messages().next().expect("whole messages");
            let bytes = HEAD_BYTES + body.len();
            bodies.push((head.to.sequence, body.to_vec()));
            receiver.advance(bytes);
        }
        bodies
    }

    #[test]
    fn messages_of_any_length_arrive_whole_and_in_order() {
        let (mut sender, mut receiver) = lane(4096);
        let (mut expected, mut arrived) = (Vec::new(), Vec::new());
        for sequence in 0..2000u32 {
            // Some larger than all that may be under way together.
            let bytes = [0, 1, 40, 495, 496, 497, 3000, 70_000][sequence as usize % 8];
            let body = vec![sequence as u8; bytes];
            sender.stage(to(sequence), bytes, |place| place.copy_from_slice(&body));
            expected.push((sequence, body));
            if sequence % 5 == 4 {
                sender.publish();
                arrived.extend(take(&mut receiver));
            }
        }
        assert!(arrived == expected);
    }

    #[test]
    fn a_long_message_is_freed_although_no_other_follows() {
        let (mut sender, mut receiver) = lane(4096);
        sender.stage(to(0), 1 << 20, |place| place.fill(1));
        assert!(sender.publish() && take(&mut receiver).len() == 1);
        assert!(
            sender.returned.peek().expect("it has returned").capacity.capacity() <= SPARE_BYTES
        );
    }

    #[test]
    fn beyond_the_bytes_under_way_the_rest_stays_at_the_sender() {
        let (mut sender, mut receiver) = lane(1024);
        let stage = |sender: &mut Sender, sequence| {
            sender.stage(to(sequence), 500, |place| place.fill(sequence as u8));
        };
        stage(&mut sender, 0);
        assert!(sender.publish());
        stage(&mut sender, 1);
        assert!(!sender.publish(), "1,032 bytes are more than 1,024");
        stage(&mut sender, 2);
        assert_eq!(take(&mut receiver).len(), 1);
        assert!(sender.publish(), "whatever its length, one buffer may be under way");
        let bodies = take(&mut receiver);
        assert_eq!(bodies.iter().map(|(sequence, _)| *sequence).collect::<Vec<_>>(), [1, 2]);
    }

    #[test]
    fn a_full_buffer_does_not_wait_for_the_end_of_the_turn() {
        let (mut sender, mut receiver) = lane(1 << 20);
        let mut arrived = 0;
        for sequence in 0..1000 {
            sender.stage(to(sequence), 100, |place| place.fill(1));
            assert!(sender.staged.len() < FULL_BYTES);
            arrived += take(&mut receiver).len();
        }
        assert!(arrived > 800, "{arrived} of 1000");
        assert!(sender.publish(), "nobody was woken for what was handed over before");
        assert_eq!(arrived + take(&mut receiver).len(), 1000);
        assert!(!sender.publish());
    }

    #[test]
    fn buffers_come_back_and_only_so_many_are_under_way() {
        let (mut sender, mut receiver) = lane(1 << 20);
        let mut published = 0;
        for sequence in 0..BUFFERS as u32 * 3 {
            sender.stage(to(sequence), 8, |place| place.fill(1));
            published += usize::from(sender.publish());
        }
        assert_eq!(published, BUFFERS);
        let mut arrived = take(&mut receiver).len();
        assert!(sender.publish());
        arrived += take(&mut receiver).len();
        assert_eq!(arrived, BUFFERS * 3);
        let capacity = sender.spare.iter().map(|buffer| buffer.capacity.len()).min();
        assert!(
            sender.spare.len() >= SPARE_BUFFERS - 1 && capacity > Some(0),
            "{:?}",
            sender.spare
        );
        sender.stage(to(0), 8, |place| place.fill(1));
        sender.publish();
        take(&mut receiver);
        sender.stage(to(0), 8, |place| place.fill(1));
        sender.publish();
        assert_eq!(sender.under_way, HEAD_BYTES + 8);
    }
}
