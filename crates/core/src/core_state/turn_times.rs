//! Times a core's event-loop iterations with its [`TurnTimer`], and reports stalls to the node.

use std::time::Duration;

use super::CoreState;
use ringlane_metrics::latency::{StallCause, TurnTimer};

/// The times of a core's turns.
#[derive(Default)]
pub(crate) struct TurnTimes {
    pub(crate) timer: TurnTimer,
    /// The CPU time of the core when the first turn of this millisecond began. Asking for it is a system call,
    /// too much for every turn.
    cpu_time: Duration,
}

impl CoreState {
    /// Ends the last turn, if no wait has, and begins the next, which may be the first of its millisecond.
    #[inline]
    pub(super) fn time_turn(&mut self, micros: u32, is_first: bool) {
        self.end_turn(micros);
        self.turns.timer.begin(micros, is_first);
        if is_first {
            self.turns.cpu_time = self.node.host.thread_cpu_time();
            if let Some(overslept) = self.turns.timer.overslept() {
                self.record_stall(overslept, StallCause::LateWakeUp);
            }
        }
    }

    /// Ends the turn, unless it has ended.
    #[inline]
    pub(crate) fn end_turn(&mut self, micros: u32) {
        if let Some((length, work)) = self.turns.timer.end(micros) {
            // That time includes earlier turns, so work is never mistaken for absence.
            let used = self.node.host.thread_cpu_time().saturating_sub(self.turns.cpu_time);
            let was_away = used < Duration::from_micros(length.into()) / 2;
            self.record_stall(length, if was_away { StallCause::Descheduled } else { work });
        }
    }

    /// A part of the turn ends that had this work.
    #[inline]
    pub(crate) fn end_part(&mut self, work: StallCause) {
        self.turns.timer.end_part(work, || self.node.clock.micros());
    }

    /// Something rare begins among the requests, and will be a part of its own.
    pub(crate) fn begin_rare_part(&mut self) {
        self.turns.timer.time_parts();
        self.end_part(StallCause::Requests);
    }

    /// The heartbeat is set to come in this many milliseconds.
    pub(crate) fn expect_heartbeat(&mut self, millis: u32) {
        self.turns.timer.expect_timer(self.node.clock.micros().wrapping_add(1000 * millis));
    }

    #[cold]
    fn record_stall(&mut self, micros: u32, cause: StallCause) {
        let stall = self.turns.timer.count_stall(micros, cause, self.node.clock.now());
        self.node.stalls().add(stall);
    }
}
