//! The end of a core's event-loop iteration: sends due replies, arms receives and closes finished
//! connections.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use super::connection::{Connection, Life, List};
use super::connection_memory::Charge;
use super::core_state::{CoreState, spare};
use super::held_sends::HeldSends;
use ringlane_io::{IoQueue, IoRequest, SEND_BYTES_MAX, SendBuffer, SendOutcome, Token};
use ringlane_types::time::Instant;

/// Replies longer than this often do not fit into the socket buffer. They are sent after the
/// others.
const SENT_AT_ONCE_BYTES_MAX: usize = 64 << 10;
/// Maximum bytes sent per turn: the kernel copies them before it does anything else, at a few
/// gigabytes per second. The rest is sent in the next turns.
const TURN_SEND_BYTES: usize = 1 << 20;
/// The same limit while clients get short replies, which wait for the copying. Turns that send less
/// cost more CPU.
const TURN_SEND_BYTES_BESIDE_SHORT: usize = 256 << 10;
/// For this long after a short reply, another short reply is expected.
const SHORT_EXPECTED: Duration = Duration::from_millis(100);
/// Replies up to this length are exempt from the limit per turn.
const SENT_IN_ANY_TURN_BYTES: usize = 4 << 10;
/// Time per turn for closing connections. A close takes from several microseconds to a good part of
/// a millisecond, depending on how much there is to free, and a client with many connections can
/// end all of them at once.
const CLOSING_PER_TURN: Duration = Duration::from_micros(200);
/// Maximum sends started per turn after waiting for the write-ahead log: the kernel takes some
/// microseconds for each.
const RELEASED_PER_TURN: usize = 64;

/// Sends the replies of a core's connections.
pub(super) struct Sending {
    /// Long outputs, and their next byte: they leave in several sends, each after the short ones of
    /// its turn.
    long: VecDeque<(Token, SendBuffer, usize)>,
    /// Bytes that this turn may still send.
    bytes_left: usize,
    /// When the last short reply was sent.
    short_sent: Instant,
    held: HeldSends,
    /// Longer outputs are not sent at once. It is 0 while sends are held, so the usual way has no question more.
    at_once_bytes_max: usize,
}

impl Default for Sending {
    fn default() -> Self {
        let (long, short_sent, held) = Default::default();
        Self { long, bytes_left: 0, short_sent, held, at_once_bytes_max: SENT_AT_ONCE_BYTES_MAX }
    }
}

impl Sending {
    /// Whether long output waits for its next send.
    pub(super) fn has_long(&self) -> bool {
        !self.long.is_empty()
    }

    /// Handles the end of a send.
    pub(super) fn sent(
        &mut self,
        core: &mut CoreState,
        token: Token,
        output: SendBuffer,
        outcome: SendOutcome,
    ) {
        let connection = core.connection(token).expect("a connection outlives its sends");
        match outcome {
            SendOutcome::Rest(from) => {
                connection.out.sent_part();
                return self.long.push_back((token, output, from));
            }
            SendOutcome::Whole => {}
            SendOutcome::Failed(_) => connection.life.advance(Life::Aborted),
        }
        self.end_send(core, token, output);
    }

    #[inline]
    fn end_send(&mut self, core: &mut CoreState, token: Token, output: SendBuffer) {
        let (now, connection) = (core.now, core.connections.at(token.index));
        connection.out.sent();
        // A client that waited long for a reply, or took long to read it, has only now become idle.
        // Not recorded as an arrival, since the poll policy counts connections with arrivals per
        // millisecond.
        if now.since(connection.last_active) >= Duration::from_secs(1) {
            connection.last_active = now;
        }
        let waits = connection.waits_for_send();
        let holds = connection.charge != Charge::default();
        core.counters.bytes_written += output.len() as u64;
        core.release_output(output);
        if waits || holds {
            core.list(token.index);
            core.mark_dirty(token.index);
        }
    }

    /// Sends what is due, arms receives, closes what is finished.
    pub(super) fn send(&mut self, core: &mut CoreState, io: &mut IoQueue) {
        let beside_short = core.now.distance(self.short_sent) < SHORT_EXPECTED;
        self.bytes_left = if beside_short { TURN_SEND_BYTES_BESIDE_SHORT } else { TURN_SEND_BYTES };
        while let Some(index) = core.ready_lists.deferred.pop() {
            core.mark_dirty(index);
        }
        let mut dirty = mem::take(&mut core.ready_lists.dirty);
        let mut closing_since = None;
        for index in dirty.drain(..) {
            let Some(connection) = core.connections.get_mut(index) else { continue };
            if connection.life != Life::Open {
                let uptime = core.node.clock.uptime();
                if uptime - *closing_since.get_or_insert(uptime) > CLOSING_PER_TURN {
                    core.ready_lists.postponed.push(index);
                    continue;
                }
            }
            connection.lists.leave(List::Dirty);
            let given_up = connection.is_aborted().then(|| connection.out.take());
            if !connection.has_output() {
                // Allocated for this turn and not needed.
                core.spare_outputs.extend(spare(&mut connection.out.output.buffer));
                core.time_replies(index, 0);
            } else if connection.should_defer_send() {
                core.ready_lists.deferred.push(index);
            } else if !connection.out.is_sending() {
                let bytes = connection.bytes_to_send();
                let is_modest = (SENT_IN_ANY_TURN_BYTES..=SENT_AT_ONCE_BYTES_MAX).contains(&bytes);
                if is_modest && self.bytes_left == 0 {
                    assert!(connection.lists.enter(List::Dirty), "it left the list above");
                    core.ready_lists.postponed.push(index);
                    continue;
                }
                connection.deferrals = 0;
                let has_left = if connection.transport.is_plain() {
                    let output = connection.out.take_to_send();
                    self.start(connection, output, core.now, io)
                } else {
                    self.start_through_layer(core, index, io)
                };
                if has_left {
                    core.time_replies(index, bytes);
                }
            }
            if let Some(output) = given_up {
                core.release_output(output);
            }
            let Some(connection) = core.connections.get_mut(index) else { continue };
            let holding = connection.holding();
            core.memory.reconcile(index, &mut connection.charge, holding);
            if connection.is_finished() {
                core.monitor_disconnect(index);
                let connection = core.connections.at(index);
                if connection.has_last_word() {
                    assert!(connection.lists.enter(List::Dirty), "it left the list above");
                    core.ready_lists.postponed.push(index);
                } else if connection.receive.uses_buffers() {
                    connection.abort();
                } else {
                    core.remove(index);
                }
                continue;
            }
            connection.arm(io, &mut core.engine, core.memory.pending_bytes_max());
        }
        // Those with output left come first in the next turn.
        mem::swap(&mut dirty, &mut core.ready_lists.postponed);
        core.ready_lists.dirty = dirty;
        self.send_long(core, io);
    }

    /// Starts the held sends whose position in the write-ahead log is at most `synced`. This turn's
    /// sends wait for position `until`, if it is set.
    pub(super) fn release(
        &mut self,
        synced: u64,
        until: Option<u64>,
        core: &mut CoreState,
        io: &mut IoQueue,
    ) {
        (self.held.until, self.at_once_bytes_max) = (None, SENT_AT_ONCE_BYTES_MAX);
        self.bytes_left = TURN_SEND_BYTES_BESIDE_SHORT;
        let mut sends_left = RELEASED_PER_TURN;
        while self.bytes_left > 0
            && sends_left > 0
            && let Some((token, output)) = self.held.next_cleared(synced)
        {
            let (connection, bytes) = (core.connections.at(token.index), output.len());
            connection.lists.leave(List::AwaitingSync);
            self.start(connection, output, core.now, io);
            core.time_replies(token.index, bytes);
            sends_left -= 1;
        }
        if until.is_some() {
            (self.held.until, self.at_once_bytes_max) = (until, 0);
        }
    }

    /// The position of the log that the next send waits for.
    pub(super) fn awaited(&self) -> Option<u64> {
        self.held.awaited()
    }

    /// Closes the connections whose sends wait for more than `synced`.
    #[cold]
    pub(super) fn give_up(&mut self, synced: u64, core: &mut CoreState) {
        while let Some((token, output)) = self.held.last_uncleared(synced) {
            let connection = core.connections.at(token.index);
            connection.lists.leave(List::AwaitingSync);
            connection.abort();
            self.end_send(core, token, output);
        }
    }

    /// Passes a connection's replies through its layer and sends the result. An empty result means
    /// that the layer is broken. False if the send is held.
    #[cold]
    fn start_through_layer(&mut self, core: &mut CoreState, index: u32, io: &mut IoQueue) -> bool {
        let connection = core.connections.at(index);
        let wire = core.spare_outputs.pop().unwrap_or_default();
        let (output, passed) = connection.take_through_layer(wire);
        if output.is_empty() {
            connection.out.sent();
            connection.abort();
            let given_up = connection.out.take();
            core.release_output(given_up);
        } else {
            self.start(connection, output, core.now, io);
        }
        if let Some(replies) = passed {
            core.release_output(replies);
        }
        self.held.until.is_none()
    }

    /// Sends `output`, or lists it if it is long. False if it is held.
    #[inline(always)]
    fn start(
        &mut self,
        connection: &mut Connection,
        output: SendBuffer,
        now: Instant,
        io: &mut IoQueue,
    ) -> bool {
        let (fd, token) = (connection.fd(), connection.token);
        if output.len() > self.at_once_bytes_max {
            return self.put_off(connection, output);
        }
        self.short_sent = now;
        self.bytes_left = self.bytes_left.saturating_sub(output.len());
        if !output.pinned.is_empty() || connection.waits_for_send() {
            io.push_back(IoRequest::Send(fd, token, output, 0));
        } else {
            io.push_back(IoRequest::SendAtOnce(fd, token, output));
        }
        true
    }

    #[cold]
    fn put_off(&mut self, connection: &mut Connection, output: SendBuffer) -> bool {
        if self.held.until.is_none() {
            self.long.push_back((connection.token, output, 0));
            return true;
        }
        assert!(connection.lists.enter(List::AwaitingSync), "one send at a time");
        // A layer has had its work with it.
        self.bytes_left = self.bytes_left.saturating_sub(output.len());
        self.held.push(connection.token, output);
        false
    }

    /// Starts or continues long sends in turn: at least one, however much the short ones were.
    fn send_long(&mut self, core: &mut CoreState, io: &mut IoQueue) {
        self.bytes_left = self.bytes_left.max(1);
        while self.bytes_left > 0
            && let Some((token, output, from)) = self.long.pop_front()
        {
            let bytes = (output.len() - from).min(SEND_BYTES_MAX);
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
            let connection = core.connection(token).expect("a connection outlives its sends");
            io.push_back(IoRequest::Send(connection.fd(), token, output, from));
        }
    }
}
