//! Times a thread's event-loop iterations with its [`TurnTimer`], and reports unusually long
//! iterations (stalls) to the node.

use std::time::Duration;

use crate::node::SharedNode;
use ringlane_metrics::latency::{LoopReport, StallCause, TurnTimer};

/// The times of a thread's turns.
#[derive(Default)]
pub(crate) struct TurnTimes {
    timer: TurnTimer,
    /// The thread's CPU time at the first turn of this millisecond. Reading it is a system call, too
    /// costly for every turn.
    cpu_time: Duration,
}

impl TurnTimes {
    /// The timer, for its flags and its report.
    #[inline]
    pub(crate) fn timer(&mut self) -> &mut TurnTimer {
        &mut self.timer
    }

    pub(crate) fn report(&self) -> &LoopReport {
        &self.timer.report
    }

    /// Ends the last turn and begins the next, which may be the first of its millisecond.
    #[inline]
    pub(crate) fn begin_turn(&mut self, node: &SharedNode, micros: u32, is_first: bool) {
        self.end_turn(node, micros);
        self.timer.begin(micros, is_first);
        if is_first {
            self.cpu_time = node.host.thread_cpu_time();
            if let Some(overslept) = self.timer.overslept() {
                self.record_stall(node, overslept, StallCause::LateWakeUp);
            }
        }
    }

    /// Ends the turn, unless it has ended.
    #[inline]
    pub(crate) fn end_turn(&mut self, node: &SharedNode, micros: u32) {
        if let Some((length, work)) = self.timer.end(micros) {
            // This CPU time includes earlier turns, so work is never mistaken for descheduling.
            let used = node.host.thread_cpu_time().saturating_sub(self.cpu_time);
            let was_away = used < Duration::from_micros(length.into()) / 2;
            self.record_stall(node, length, if was_away { StallCause::Descheduled } else { work });
        }
    }

    /// Ends a part of the turn, and attributes its time to `work`.
    #[inline]
    pub(crate) fn end_part(&mut self, node: &SharedNode, work: StallCause) {
        self.timer.end_part(work, || node.clock.micros());
    }

    /// Begins rare work among the requests, which is timed as a part of its own.
    pub(crate) fn begin_rare_part(&mut self, node: &SharedNode) {
        self.timer.time_parts();
        self.end_part(node, StallCause::Requests);
    }

    #[cold]
    fn record_stall(&mut self, node: &SharedNode, micros: u32, cause: StallCause) {
        let stall = self.timer.count_stall(micros, cause, node.clock.now());
        node.stalls().add(stall);
    }
}
