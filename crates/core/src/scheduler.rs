//! Shares a core's time and memory among its connections: the budget of one event-loop iteration,
//! pauses, and the queues of connections that wait for memory.
//!
//! The queues are not first in, first out. A client that sends a request and never reads the reply
//! keeps its memory for a second before it is disconnected, and a new client must not wait behind a
//! thousand such clients. [`capacity_queue`] decides the order.

use std::collections::VecDeque;
use std::time::Duration;

use crate::connection::{Connection, List};
use capacity_queue::{AlternatingQueue, CapacityQueue, Standing};
use ringlane_io::connection_memory::Waiters;
use ringlane_types::Budget;
use ringlane_types::time::Instant;

mod capacity_queue;
pub(crate) mod poll_policy;

/// Quantum of one connection: requests processed before the others get their turn. The cost of one
/// is bounded by the buffer limits; most cost less than a tenth of a microsecond.
const QUANTUM: u32 = 1024;
/// The quantum once the turn has already processed [`TURN_REQUESTS`].
pub(crate) const QUANTUM_MIN: u32 = 128;
/// Requests after which a turn is long: further requests of connections wait for the next one.
pub(crate) const TURN_REQUESTS: u32 = 4096;
/// Input of a turn beyond which connections that send much are paced.
pub(crate) const TURN_INPUT_BYTES: usize = 256 << 10;
/// A client that has sent and received this much in total is assumed to keep reading. The kernel
/// accepts less for a client that does not read.
const PROVEN_BYTES: u64 = 256 << 10;

/// Decides whether requests may run now, and which waiting connection is next.
#[derive(Default)]
pub(crate) struct Scheduler {
    /// Requests that the turn may still process before it is long.
    budget: Budget,
    /// Bytes received in this turn.
    input_bytes: usize,
    /// Some connection could continue at once, but has yielded to others.
    has_backlog: bool,
    /// Client requests wait until then: for CLIENT PAUSE, or because the log's queue is full.
    paused_until: Instant,
    /// Requests wait until some core has reduced its backlog of keyspace notifications.
    is_held_back: bool,
    /// Connections that wait for connection memory for a reply.
    for_replies: CapacityQueue,
    /// Connections whose upload or long line waits for connection memory.
    for_uploads: AlternatingQueue,
    /// Connections that wait for shard memory for a long value, in order.
    for_items: VecDeque<u32>,
    /// Whether uploads went before replies when memory was last freed.
    uploads_first: bool,
}

impl Scheduler {
    #[inline]
    pub(crate) fn begin_turn(&mut self) {
        (self.budget, self.input_bytes, self.has_backlog) = (Budget::new(TURN_REQUESTS), 0, false);
    }

    /// Whether the turn has budget left.
    #[inline]
    pub(crate) fn has_time(&self) -> bool {
        !self.budget.is_spent()
    }

    /// Whether the turn has used twice its budget.
    #[inline]
    pub(crate) fn is_overdrawn(&self) -> bool {
        self.budget.overdraft() > TURN_REQUESTS
    }

    /// The number of requests that the next connection may make.
    #[inline]
    pub(crate) fn quantum(&self) -> Budget {
        Budget::new(self.budget.left().clamp(QUANTUM_MIN, QUANTUM))
    }

    /// Deducts work from the turn's budget.
    #[inline]
    pub(crate) fn charge(&mut self, requests: u32) {
        self.budget.spend(requests);
    }

    /// Raises the remaining budget to at least `requests`.
    #[inline]
    pub(crate) fn guarantee(&mut self, requests: u32) {
        self.budget = Budget::new(self.budget.left().max(requests));
    }

    /// Counts received bytes. True if the turn has received more than [`TURN_INPUT_BYTES`].
    #[inline]
    pub(crate) fn count_input(&mut self, bytes: usize) -> bool {
        self.input_bytes += bytes;
        self.input_bytes > TURN_INPUT_BYTES
    }

    /// Records that a connection has work left for the next turn.
    #[inline]
    pub(crate) fn record_backlog(&mut self) {
        self.has_backlog = true;
    }

    #[inline]
    pub(crate) fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// Sets whether this turn's requests wait for the delivery of keyspace notifications.
    #[inline]
    pub(crate) fn set_held_back(&mut self, is_held_back: bool) {
        self.is_held_back = is_held_back;
        if is_held_back {
            self.budget = Budget::EXHAUSTED;
        }
    }

    #[inline]
    pub(crate) fn is_held_back(&self) -> bool {
        self.is_held_back
    }

    /// Whether the requests of all clients wait.
    #[inline]
    pub(crate) fn is_paused(&self, now: Instant) -> bool {
        now < self.paused_until
    }

    /// Pauses all clients until `end`, in place of any earlier pause.
    pub(crate) fn set_pause(&mut self, end: Instant) {
        self.paused_until = end;
    }

    /// Pauses all clients until `end` at least.
    pub(crate) fn extend_pause(&mut self, end: Instant) {
        self.paused_until = self.paused_until.max(end);
    }

    /// Moves the end of a pause back with a clock that was set back by `step`.
    pub(crate) fn rewind(&mut self, step: Duration) {
        self.paused_until = self.paused_until.before(step);
    }

    /// The time since clients were last paused. A client may be closed for inactivity only if it
    /// has had that time to act.
    pub(crate) fn awake_for(&self, now: Instant) -> Duration {
        now.since(self.paused_until)
    }

    /// Returns which kinds of transfer wait for connection memory.
    #[inline]
    pub(crate) fn waiters(&self) -> Waiters {
        Waiters { replies: !self.for_replies.is_empty(), uploads: !self.for_uploads.is_empty() }
    }

    /// Whether a connection waits for connection memory.
    pub(crate) fn has_waiters(&self) -> bool {
        self.waiters() != Waiters::default()
    }

    /// Whether uploads get freed memory before replies this time. The two take turns.
    pub(crate) fn alternate_priority(&mut self) -> bool {
        self.uploads_first = !self.uploads_first;
        self.uploads_first
    }

    /// Queues a connection that has just begun to wait for connection memory for a reply.
    pub(crate) fn await_reply_capacity(&mut self, connection: &Connection) {
        self.for_replies.push(connection.token.index, standing(connection));
    }

    pub(crate) fn reply_queue(&mut self) -> &mut CapacityQueue {
        &mut self.for_replies
    }

    /// Lists a connection whose upload or long line waits for connection memory.
    pub(crate) fn await_upload_capacity(&mut self, connection: &mut Connection) {
        connection.input.hold_back();
        if connection.lists.enter(List::AwaitingUploadCapacity) {
            self.for_uploads.push(connection.token.index);
        }
    }

    /// Lists a connection that waits for shard memory.
    pub(crate) fn await_item(&mut self, connection: &mut Connection) {
        if connection.lists.enter(List::AwaitingItem) {
            self.for_items.push_back(connection.token.index);
            self.has_backlog = true;
        }
    }

    pub(crate) fn upload_queue(&mut self) -> &mut AlternatingQueue {
        &mut self.for_uploads
    }

    /// The connection that has waited longest for shard memory.
    #[inline]
    pub(crate) fn next_item_waiter(&self) -> Option<u32> {
        self.for_items.front().copied()
    }

    pub(crate) fn pop_item_waiter(&mut self) {
        self.for_items.pop_front();
    }
}

/// Classifies a connection that begins to wait for connection memory, by its history.
fn standing(connection: &Connection) -> Standing {
    let moved = connection.bytes_moved();
    // Only unix sockets have no byte counters, and their clients are local.
    if moved.is_none_or(|moved| moved.acked + moved.received >= PROVEN_BYTES) {
        Standing::Proven
    } else if connection.charge.total() == 0 {
        Standing::New
    } else {
        Standing::Holding
    }
}
