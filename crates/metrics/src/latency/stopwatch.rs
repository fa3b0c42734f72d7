//! Times the in-flight calls of a core's connections and records the latency of completed calls.
//!
//! Each connection has a list of open calls, oldest first, which complete as its pipeline produces
//! replies. Each batch is therefore timed separately, even if the client never stops sending. Times
//! are microseconds that wrap after 71 minutes.

use arrayvec::ArrayVec;
use slab::Slab;

use super::histogram::LatencyHistogram;
use super::slow_log::{KEY_BYTES_MAX, SlowCalls};
use super::windows::{WINDOWS, Windows};
use ringlane_protocol::command_stats::CommandId;
use ringlane_protocol::timed_calls::TimedCalls;
use ringlane_types::time::Instant;

/// Maximum open-call entries per connection and per core. Further calls are counted as untimed.
const OPEN_OF_ONE_MAX: usize = 128;
const OPEN_MAX: usize = 16 << 10;
/// Marks the end of a list; never a valid slab key.
const NONE: u16 = u16::MAX;
const _: () = assert!(OPEN_MAX <= NONE as usize);

/// Times the calls of one core's connections, which are identified by slot.
#[derive(Debug)]
pub struct Stopwatch {
    /// When this turn began.
    turn: u32,
    connections: Vec<TimedConnection>,
    open: Slab<OpenCalls>,
    /// Each command's index in `commands`, or [`NONE`].
    places: Box<[u16; CommandId::COUNT]>,
    commands: Vec<(CommandId, LatencyHistogram)>,
    windows: Windows,
    untimed: u64,
    slow: u64,
}

#[derive(Clone, Copy, Debug)]
struct TimedConnection {
    /// When its latest bytes arrived.
    arrived: u32,
    /// The size of that receive.
    received_bytes: u32,
    oldest: u16,
}

/// Calls of one command that a connection has made in one turn.
#[derive(Debug)]
struct OpenCalls {
    command: CommandId,
    next: u16,
    count: u32,
    /// See [`TimedCalls::end`].
    end: u32,
    /// The call [runs alone](TimedCalls::runs_alone), and no other call has followed.
    runs_alone: bool,
    arrived: u32,
    /// The beginning of the turn in which they were decoded.
    begun: u32,
    // The remaining fields are for the slow log: the input is gone when a call turns out slow.
    were_pending: bool,
    received_bytes: u32,
    key_bytes: u32,
    key: ArrayVec<u8, KEY_BYTES_MAX>,
}

impl OpenCalls {
    /// The slow log entry for these calls if their replies are sent at `micros`, in a turn that
    /// began at `turn`.
    #[cold]
    fn as_slow(&self, turn: u32, micros: u32) -> SlowCalls {
        SlowCalls {
            command: self.command,
            count: self.count,
            key: self.key.clone(),
            key_bytes: self.key_bytes,
            received_bytes: self.received_bytes,
            queued_micros: self.begun.wrapping_sub(self.arrived),
            waited_micros: turn.wrapping_sub(self.begun),
            were_pending: self.were_pending,
            turn_micros: micros.wrapping_sub(turn),
        }
    }
}

/// The time at which a turn's replies are sent.
#[derive(Clone, Copy, Debug)]
pub struct HandOver {
    /// The time in microseconds.
    pub micros: u32,
    /// The second of the turn, in Unix time.
    pub second: u64,
    /// The slow log threshold in microseconds.
    pub slow_micros: u64,
}

/// The command latencies of one core, or of several.
#[derive(Clone, Debug, Default)]
pub struct LatencyReport {
    /// A histogram for each command called since the statistics were reset.
    pub commands: Vec<(CommandId, LatencyHistogram)>,
    /// A histogram over all commands for each of the [`WINDOWS`].
    pub windows: [LatencyHistogram; WINDOWS.len()],
    /// Calls that were not timed because too many were open.
    pub untimed: u64,
    /// Calls that were slow, whether the slow log has them or not.
    pub slow: u64,
}

impl Default for Stopwatch {
    fn default() -> Self {
        Self {
            turn: 0,
            connections: Vec::new(),
            open: Slab::new(),
            places: Box::new([NONE; CommandId::COUNT]),
            commands: Vec::new(),
            windows: Windows::default(),
            untimed: 0,
            slow: 0,
        }
    }
}

impl Stopwatch {
    /// Begins a turn.
    #[inline]
    pub fn begin_turn(&mut self, micros: u32) {
        self.turn = micros;
    }

    /// Records that bytes have arrived for a connection in this turn.
    #[inline]
    pub fn arrive(&mut self, slot: u32, bytes: u32) {
        let slot = slot as usize;
        if slot >= self.connections.len() {
            self.connections
                .resize(slot + 1, TimedConnection { arrived: 0, received_bytes: 0, oldest: NONE });
        }
        let connection = &mut self.connections[slot];
        (connection.arrived, connection.received_bytes) = (self.turn, bytes);
    }

    /// Records that the arrived bytes continue the value of the store that ends at `end`. Timing
    /// starts at the value's last byte, because a client's upload speed is not server latency.
    #[cold]
    pub fn continue_value(&mut self, slot: u32, end: u32) {
        let TimedConnection { oldest: mut at, received_bytes, .. } =
            self.connections[slot as usize];
        while let Some(open) = self.open.get_mut(at.into()) {
            if open.end == end {
                (open.arrived, open.begun) = (self.turn, self.turn);
                open.received_bytes = open.received_bytes.saturating_add(received_bytes);
            }
            at = open.next;
        }
    }

    /// Begins to time calls of a connection, from when its latest bytes arrived.
    #[inline]
    pub fn start(&mut self, slot: u32, calls: &TimedCalls<'_>) {
        let Some(connection) = self.connections.get_mut(slot as usize) else { return };
        let (mut last, mut at, mut length) = (NONE, connection.oldest, 0);
        while let Some(open) = self.open.get_mut(at.into()) {
            let is_continued = calls.count == 0 && open.next == NONE;
            let is_same =
                open.command == calls.command && (open.begun == self.turn || is_continued);
            open.runs_alone = is_same && calls.runs_alone;
            if is_same {
                open.count += calls.count;
                open.end = calls.end;
                open.were_pending |= calls.are_pending;
                return;
            }
            (last, at, length) = (at, open.next, length + 1);
        }
        if calls.count == 0 || length == OPEN_OF_ONE_MAX || self.open.len() == OPEN_MAX {
            self.untimed += u64::from(calls.count);
            return;
        }
        let added = self.open.insert(OpenCalls {
            command: calls.command,
            next: NONE,
            count: calls.count,
            end: calls.end,
            runs_alone: calls.runs_alone,
            arrived: connection.arrived,
            begun: self.turn,
            were_pending: calls.are_pending,
            received_bytes: connection.received_bytes,
            key_bytes: calls.key.len() as u32,
            key: ArrayVec::new(),
        });
        let key = &calls.key[..calls.key.len().min(KEY_BYTES_MAX)];
        self.open[added].key.try_extend_from_slice(key).expect("it is cut to fit");
        let added = added as u16;
        match self.open.get_mut(last.into()) {
            Some(last) => last.next = added,
            None => connection.oldest = added,
        }
    }

    /// Whether the oldest open calls of a connection have their replies. `replied` is the
    /// pipeline's count of completed requests, and `is_held` returns whether a call that runs alone still
    /// blocks the connection.
    #[inline]
    pub fn has_replied(&self, slot: u32, replied: u32, is_held: impl FnOnce() -> bool) -> bool {
        let connection = self.connections.get(slot as usize);
        let open = connection.and_then(|connection| self.open.get(connection.oldest.into()));
        open.is_some_and(|open| {
            replied.wrapping_sub(open.end) as i32 >= 0 && !(open.runs_alone && is_held())
        })
    }

    /// The former name of [`Self::has_replied`].
    #[deprecated = "use `has_replied`"]
    pub fn has_answered(&self, slot: u32, replied: u32, is_held: impl FnOnce() -> bool) -> bool {
        self.has_replied(slot, replied, is_held)
    }

    /// Records the oldest open calls of a connection as their replies are sent. Returns the calls
    /// if they were slow.
    ///
    /// # Panics
    /// If the connection has no open calls.
    #[inline]
    pub fn stop(&mut self, slot: u32, hand_over: HandOver) -> Option<SlowCalls> {
        let connection = &mut self.connections[slot as usize];
        let oldest = usize::from(connection.oldest);
        let open = &self.open[oldest];
        connection.oldest = open.next;
        let total = hand_over.micros.wrapping_sub(open.arrived);
        let place = &mut self.places[open.command.index()];
        if *place == NONE {
            *place = self.commands.len() as u16;
            self.commands.push((open.command, LatencyHistogram::default()));
        }
        self.commands[usize::from(*place)].1.record(total, open.count);
        self.windows.advance(hand_over.second);
        self.windows.current.record(total, open.count);
        let slow = (u64::from(total) >= hand_over.slow_micros).then(|| {
            self.slow += u64::from(open.count);
            open.as_slow(self.turn, hand_over.micros)
        });
        self.open.remove(oldest);
        slow
    }

    /// Forgets the open calls of a connection that has closed.
    pub fn forget(&mut self, slot: u32) {
        let Some(connection) = self.connections.get_mut(slot as usize) else { return };
        while let Some(open) = self.open.try_remove(connection.oldest.into()) {
            connection.oldest = open.next;
        }
    }

    /// Clears the statistics of completed calls.
    pub fn reset(&mut self) {
        self.places.fill(NONE);
        self.commands.clear();
        self.windows = Windows::default();
        (self.untimed, self.slow) = (0, 0);
    }

    /// Returns the latencies of completed calls.
    pub fn report(&self, now: Instant) -> LatencyReport {
        LatencyReport {
            commands: self.commands.clone(),
            windows: self.windows.sums(now.as_secs()),
            untimed: self.untimed,
            slow: self.slow,
        }
    }
}

#[cfg(test)]
mod tests;
