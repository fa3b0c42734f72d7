//! The end of a core's event-loop iteration: sends due replies, arms receives and closes finished
//! connections.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use crate::clients::Clients;
use crate::connection::held_sends::HeldSends;
use crate::connection::{Connection, DEFERRALS_MAX, Life, List};
use crate::context::CoreContext;
use crate::limits::rate_limiting::RateLimiters;
use crate::monitors::{MonitorClients, monitor_disconnect};
use crate::stats::request_timer::RequestTimer;
use ringlane_io::connection_memory::Charge;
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

/// The parts of a core that record a sent reply or a closed connection.
pub(super) struct SendContext<'c> {
    pub(super) core: CoreContext<'c>,
    pub(super) request_timer: &'c mut RequestTimer,
    pub(super) monitors: &'c mut MonitorClients,
    pub(super) rate_limiters: &'c mut RateLimiters,
}

impl SendContext<'_> {
    /// Closes a finished connection, and removes it from every part.
    fn remove(&mut self, index: u32) {
        self.monitors.forget_watched(&mut self.core, index);
        self.rate_limiters.remove(index);
        self.request_timer.stopwatch().forget(index);
        self.core.clients.remove(index, self.core.engine, self.core.node);
    }
}

/// Sends the replies of a core's connections.
pub(super) struct Sending {
    /// Connections whose replies wait for the rest of their batch, which is still on other cores.
    deferred: Vec<u32>,
    /// Connections whose send or close has to wait for the next turn.
    postponed: Vec<u32>,
    /// Long outputs, each with its next offset. They take several sends, each after the short sends
    /// of its turn.
    long: VecDeque<(Token, SendBuffer, usize)>,
    /// Bytes that this turn may still send.
    bytes_left: usize,
    /// When the last short reply was sent.
    short_sent: Instant,
    held: HeldSends,
    /// Longer outputs are not sent at once. It is 0 while sends are held, which saves a check.
    at_once_bytes_max: usize,
}

impl Default for Sending {
    fn default() -> Self {
        let (deferred, postponed, long, short_sent, held) = Default::default();
        Self {
            deferred,
            postponed,
            long,
            bytes_left: 0,
            short_sent,
            held,
            at_once_bytes_max: SENT_AT_ONCE_BYTES_MAX,
        }
    }
}

impl Sending {
    /// Whether long output waits for its next send.
    pub(super) fn has_long(&self) -> bool {
        !self.long.is_empty()
    }

    /// Whether replies wait for the rest of their batch.
    #[inline]
    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Releases all output that waits for more of its batch.
    pub(super) fn end_deferrals(&self, clients: &mut Clients) {
        for &index in &self.deferred {
            if let Some(connection) = clients.get_mut(index) {
                connection.deferrals = DEFERRALS_MAX;
            }
        }
    }

    /// Handles the end of a send.
    pub(super) fn sent(
        &mut self,
        core: &mut CoreContext<'_>,
        token: Token,
        output: SendBuffer,
        outcome: SendOutcome,
    ) {
        let connection = core.clients.named(token).expect("a connection outlives its sends");
        match outcome {
            SendOutcome::Rest(from) => {
                connection.out.sent_part();
                return self.long.push_back((token, output, from));
            }
            SendOutcome::Whole => {}
            SendOutcome::Failed(_) => connection.record_failure(),
        }
        self.end_send(core, token, output);
    }

    #[inline]
    fn end_send(&mut self, core: &mut CoreContext<'_>, token: Token, output: SendBuffer) {
        let (now, connection) = (core.now, core.clients.at(token.index));
        connection.out.sent();
        // A client that waited long for a reply, or took long to read it, has only now become idle.
        // Not recorded as an arrival, since the poll policy counts connections with arrivals per
        // millisecond.
        if now.since(connection.last_active) >= Duration::from_secs(1) {
            connection.last_active = now;
        }
        let waits = connection.waits_for_send();
        let holds = connection.charge != Charge::default();
        core.clients.counters.bytes_written += output.len() as u64;
        core.clients.release_output(output, core.engine.shard_mut());
        if waits || holds {
            core.clients.wake(token.index);
            core.clients.mark_dirty(token.index);
        }
    }

    /// Sends what is due, arms receives, closes what is finished.
    pub(super) fn send(&mut self, cx: &mut SendContext<'_>, io: &mut IoQueue) {
        let core = &mut cx.core;
        let beside_short = core.now.distance(self.short_sent) < SHORT_EXPECTED;
        self.bytes_left = if beside_short { TURN_SEND_BYTES_BESIDE_SHORT } else { TURN_SEND_BYTES };
        while let Some(index) = self.deferred.pop() {
            core.clients.mark_dirty(index);
        }
        let mut dirty = core.clients.replace_dirty(Vec::new());
        let mut closing_since = None;
        for index in dirty.drain(..) {
            let core = &mut cx.core;
            let Some(connection) = core.clients.get_mut(index) else { continue };
            if connection.life != Life::Open {
                let uptime = core.node.clock.uptime();
                if uptime - *closing_since.get_or_insert(uptime) > CLOSING_PER_TURN {
                    self.postponed.push(index);
                    continue;
                }
            }
            connection.lists.leave(List::Dirty);
            let given_up = connection.is_aborted().then(|| connection.out.take());
            if !connection.has_output() {
                // Allocated for this turn and not needed.
                if connection.out.output.buffer.capacity() > 0 {
                    let buffer = mem::take(&mut connection.out.output.buffer);
                    core.clients.keep_buffer(buffer);
                }
                cx.request_timer.time_replies(core, index, 0);
            } else if connection.should_defer_send() {
                self.deferred.push(index);
            } else if !connection.out.is_sending() {
                let bytes = connection.bytes_to_send();
                let is_modest = (SENT_IN_ANY_TURN_BYTES..=SENT_AT_ONCE_BYTES_MAX).contains(&bytes);
                if is_modest && self.bytes_left == 0 {
                    self.postpone(connection);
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
                    cx.request_timer.time_replies(core, index, bytes);
                }
            }
            if let Some(output) = given_up {
                core.clients.release_output(output, core.engine.shard_mut());
            }
            self.arm_or_close(cx, index, io);
        }
        // Connections with output left come first in the next turn.
        mem::swap(&mut dirty, &mut self.postponed);
        cx.core.clients.replace_dirty(dirty);
        self.send_long(cx.core.clients, io);
    }

    /// Charges a connection for what it holds, and starts its next receive or closes it.
    #[inline(always)]
    fn arm_or_close(&mut self, cx: &mut SendContext<'_>, index: u32, io: &mut IoQueue) {
        let core = &mut cx.core;
        let (connection, memory) = core.clients.with_memory(index);
        let holding = connection.holding();
        memory.reconcile(index, &mut connection.charge, holding);
        if !connection.is_finished() {
            return connection.arm(io, memory.pending_bytes_max());
        }
        monitor_disconnect(core, index);
        let connection = core.clients.at(index);
        if connection.has_last_word() {
            self.postpone(connection);
        } else if connection.receive.uses_buffers() {
            connection.abort();
        } else {
            cx.remove(index);
        }
    }

    /// Lists a connection that this turn has taken off the dirty list for the next turn.
    fn postpone(&mut self, connection: &mut Connection) {
        assert!(connection.lists.enter(List::Dirty), "the connection has left the dirty list");
        self.postponed.push(connection.token.index);
    }

    /// Starts the held sends whose position in the write-ahead log is at most `synced`. This turn's
    /// sends wait for position `until`, if it is set.
    pub(super) fn release(
        &mut self,
        synced: u64,
        until: Option<u64>,
        cx: &mut SendContext<'_>,
        io: &mut IoQueue,
    ) {
        let core = &mut cx.core;
        (self.held.until, self.at_once_bytes_max) = (None, SENT_AT_ONCE_BYTES_MAX);
        self.bytes_left = TURN_SEND_BYTES_BESIDE_SHORT;
        let mut sends_left = RELEASED_PER_TURN;
        while self.bytes_left > 0
            && sends_left > 0
            && let Some((token, output)) = self.held.next_cleared(synced)
        {
            let (connection, bytes) = (core.clients.at(token.index), output.len());
            connection.lists.leave(List::AwaitingSync);
            self.start(connection, output, core.now, io);
            cx.request_timer.time_replies(core, token.index, bytes);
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

    /// The position of the log that the last send waits for.
    pub(super) fn last_awaited(&self) -> Option<u64> {
        self.held.last_awaited()
    }

    /// Closes the connections whose held sends wait for a log position beyond `synced`.
    #[cold]
    pub(super) fn give_up(&mut self, synced: u64, core: &mut CoreContext<'_>) {
        while let Some((token, output)) = self.held.last_uncleared(synced) {
            self.discard(token, output, core);
        }
    }

    /// Takes a connection's held send of this turn, for the caller to clear or discard.
    pub(super) fn withhold(&mut self, token: Token) -> Option<SendBuffer> {
        self.held.remove(token)
    }

    /// Lets a withheld send leave with the next [release](Self::release).
    pub(super) fn clear_withheld(&mut self, token: Token, output: SendBuffer) {
        self.held.push_cleared(token, output);
    }

    /// Closes a connection instead of starting its held send.
    #[cold]
    pub(super) fn discard(&mut self, token: Token, output: SendBuffer, core: &mut CoreContext<'_>) {
        let connection = core.clients.at(token.index);
        connection.lists.leave(List::AwaitingSync);
        connection.abort();
        self.end_send(core, token, output);
    }

    /// Passes a connection's replies through its layer and sends the result. An empty result means
    /// that the layer is broken. False if the send is held.
    #[cold]
    fn start_through_layer(
        &mut self,
        core: &mut CoreContext<'_>,
        index: u32,
        io: &mut IoQueue,
    ) -> bool {
        let wire = core.clients.take_buffer();
        let connection = core.clients.at(index);
        let (output, passed) = connection.take_through_layer(wire);
        if output.is_empty() {
            connection.out.sent();
            connection.abort();
            let given_up = connection.out.take();
            core.clients.release_output(given_up, core.engine.shard_mut());
        } else {
            self.start(connection, output, core.now, io);
        }
        if let Some(replies) = passed {
            core.clients.release_output(replies, core.engine.shard_mut());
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
        // Held output counts against the turn too, since a layer may have processed it.
        self.bytes_left = self.bytes_left.saturating_sub(output.len());
        self.held.push(connection.token, output);
        false
    }

    /// Starts or continues long sends round-robin: at least one, even if the budget is spent.
    fn send_long(&mut self, clients: &mut Clients, io: &mut IoQueue) {
        self.bytes_left = self.bytes_left.max(1);
        while self.bytes_left > 0
            && let Some((token, output, from)) = self.long.pop_front()
        {
            let bytes = (output.len() - from).min(SEND_BYTES_MAX);
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
            let connection = clients.named(token).expect("a connection outlives its sends");
            io.push_back(IoRequest::Send(connection.fd(), token, output, from));
        }
    }
}
