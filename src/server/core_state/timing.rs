//! Tells the core's stopwatch when bytes arrive and when answers leave.

use super::CoreState;
use crate::server::connection::Input;

impl CoreState {
    /// Bytes have arrived for a connection, and are not processed yet.
    #[inline]
    pub(in crate::server) fn time_arrival(&mut self, index: u32) {
        self.stopwatch.arrive(index);
        let session = &self.connections.at(index).session;
        if session.is_receiving_value() {
            self.stopwatch.continue_value(index, session.pipeline.end());
        }
    }

    /// All answers that are written for a connection have been handed to the net ring; there may be none,
    /// for a client that wants none.
    #[inline]
    pub(in crate::server) fn time_answers(&mut self, index: u32) {
        let connection = &*self.connections.at(index);
        let session = &connection.session;
        let is_held = || session.has_transaction() || connection.input == Input::AwaitingNode;
        while self.stopwatch.has_answered(index, session.pipeline.answered(), is_held) {
            // One system call submits the sends of a turn, so one reading of the clock serves them all.
            let micros = *self.departure.get_or_insert_with(|| self.node.clock.micros());
            self.stopwatch.stop(index, micros, self.now);
        }
    }
}
