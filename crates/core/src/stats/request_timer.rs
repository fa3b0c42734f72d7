//! Measures request latency from the arrival of the bytes to the send of the reply, and adds slow
//! requests to the slow log.

use crate::connection::{Connection, Input};
use crate::context::CoreContext;
use ringlane_metrics::latency::{HandOver, SlowCalls, SlowEntry, Stopwatch};
use ringlane_protocol::Decoder;

/// Entries that a turn adds to the slow log; further slow calls are only counted. Each takes a lock
/// and two system calls, and on a core that cannot keep up every call is slow.
const SLOW_ENTRIES_PER_TURN: u32 = 16;
/// Bytes of a client's name that an entry keeps.
const NAME_BYTES_MAX: usize = 64;

/// Times a core's requests.
#[derive(Default)]
pub(crate) struct RequestTimer {
    /// Times all calls, from their arrival until their replies are sent.
    stopwatch: Stopwatch,
    /// When this turn's replies are sent; set by the first reply.
    hand_over: Option<HandOver>,
    /// Entries that this turn has added to the slow log.
    slow_entries: u32,
}

impl RequestTimer {
    #[inline]
    pub(crate) fn begin_turn(&mut self, micros: u32) {
        self.stopwatch.begin_turn(micros);
        (self.hand_over, self.slow_entries) = (None, 0);
    }

    /// The stopwatch, on which the engine starts calls.
    #[inline]
    pub(crate) fn stopwatch(&mut self) -> &mut Stopwatch {
        &mut self.stopwatch
    }

    /// Records the arrival of bytes for a connection, before they are processed.
    #[inline]
    pub(crate) fn time_arrival(&mut self, connection: &Connection, bytes: usize) {
        let (index, session) = (connection.token.index, &connection.session);
        self.stopwatch.arrive(index, bytes as u32);

        if session.is_receiving_value() {
            self.stopwatch.continue_value(index, session.pipeline.end());
        }
    }

    /// Records that all replies written for a connection have been handed to the back end.
    /// `sent_bytes` is their length, or 0 for a client that wants no replies.
    #[inline]
    pub(crate) fn time_replies(&mut self, cx: &mut CoreContext<'_>, index: u32, sent_bytes: usize) {
        while let Some(connection) = cx.clients.table().get(index)
            && self.stopwatch.has_replied(index, connection.session.pipeline.replied(), || {
                connection.session.has_transaction() || connection.input == Input::AwaitingNode
            })
        {
            // One system call submits all sends of a turn, so one clock reading serves them.
            let hand_over = *self.hand_over.get_or_insert_with(|| HandOver {
                micros: cx.node.clock.micros(),
                second: cx.now.as_secs(),
                slow_micros: cx.node.slow_micros(),
            });
            if let Some(calls) = self.stopwatch.stop(index, hand_over) {
                self.log_slow(cx, index, calls, sent_bytes);
            }
        }
    }

    #[cold]
    fn log_slow(
        &mut self,
        cx: &mut CoreContext<'_>,
        index: u32,
        mut calls: SlowCalls,
        sent_bytes: usize,
    ) {
        let connection = cx.clients.at(index);
        // Unauthenticated clients must not push out the entries of authenticated clients.
        if self.slow_entries == SLOW_ENTRIES_PER_TURN || connection.is_unauthenticated() {
            return;
        }
        self.slow_entries += 1;
        if !cx.node.config.permissions.dump {
            calls.key.clear();
            calls.key_bytes = 0;
        }
        let client_name = match &connection.session.decoder {
            Decoder::Resp(decoder) => {
                let name = &decoder.about().name;
                String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]).into_owned()
            }
            _ => String::new(),
        };
        let [client, _] = cx.clients.addresses(index);
        let (core, sent_bytes) = (cx.engine.config().core, sent_bytes as u64);
        let entry = SlowEntry { calls, at: cx.now, core, client, client_name, sent_bytes };
        cx.node.change_slow_log(|slow_log| slow_log.add(entry));
    }
}
