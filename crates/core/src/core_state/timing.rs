//! Measures request latency from the arrival of the bytes to the send of the reply, and adds slow
//! requests to the slow log.

use super::CoreState;
use super::commands::clients::addresses;
use crate::connection::Input;
use ringlane_metrics::latency::{HandOver, SlowCalls, SlowEntry};
use ringlane_protocol::Decoder;

/// Entries that a turn adds to the slow log; further slow calls are only counted. Each takes a lock and two
/// system calls, and on a core that cannot keep up every call is slow.
const SLOW_ENTRIES_PER_TURN: u32 = 16;
/// Bytes of a client's name that an entry keeps.
const NAME_BYTES_MAX: usize = 64;

impl CoreState {
    /// Bytes have arrived for a connection, and are not processed yet.
    #[inline]
    pub(crate) fn time_arrival(&mut self, index: u32, bytes: usize) {
        self.stopwatch.arrive(index, bytes as u32);
        let session = &self.connections.at(index).session;
        if session.is_receiving_value() {
            self.stopwatch.continue_value(index, session.pipeline.end());
        }
    }

    /// Records that all replies written for a connection have been handed to the back end.
    /// `sent_bytes` is their length, or 0 for a client that wants no replies.
    #[inline]
    pub(crate) fn time_replies(&mut self, index: u32, sent_bytes: usize) {
        while let Some(connection) = self.connections.get(index)
            && self.stopwatch.has_replied(index, connection.session.pipeline.replied(), || {
                connection.session.has_transaction() || connection.input == Input::AwaitingNode
            })
        {
            // One system call submits the sends of a turn, so one reading of the clock serves them all.
            let hand_over = *self.hand_over.get_or_insert_with(|| HandOver {
                micros: self.node.clock.micros(),
                second: self.now.as_secs(),
                slow_micros: self.node.slow_micros(),
            });
            if let Some(calls) = self.stopwatch.stop(index, hand_over) {
                self.log_slow(index, calls, sent_bytes);
            }
        }
    }

    #[cold]
    fn log_slow(&mut self, index: u32, mut calls: SlowCalls, sent_bytes: usize) {
        let connection = self.connections.at(index);
        // Unauthenticated clients must not push out the entries of authenticated clients.
        if self.slow_entries == SLOW_ENTRIES_PER_TURN || connection.is_unauthenticated() {
            return;
        }
        self.slow_entries += 1;
        if !self.node.config.permissions.dump {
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
        let [client, _] = addresses(connection);
        let (core, sent_bytes) = (self.engine.config().core, sent_bytes as u64);
        let entry = SlowEntry { calls, at: self.now, core, client, client_name, sent_bytes };
        self.node.change_slow_log(|slow_log| slow_log.add(entry));
    }
}
