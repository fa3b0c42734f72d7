//! Measures a core's event loop: the duration of each turn (iteration), timer lag, and the causes
//! of stalls.
//!
//! Most turns only serve requests and are timed as a whole. The steps of a turn are timed
//! separately if the turn is the first of its millisecond (when deadlines come due), if the
//! previous turn left work, or once the turn does something rare. Rejected alternative: timing the
//! steps of every turn, which would slow an unpipelined `get` by several percent.

use super::LatencyHistogram;
use super::stalls::{STALL_MICROS, Stall, StallCause};
use ringlane_types::time::Instant;

/// The times of one core's loop, since the statistics were reset.
#[derive(Clone, Debug, Default)]
pub struct LoopReport {
    /// The duration of turns that had work.
    pub turns: LatencyHistogram,
    /// The delay from a timer's due time to the turn that handled it.
    pub lag: LatencyHistogram,
    /// How long sampled buffers from other cores waited for this core.
    pub mesh_queue: LatencyHistogram,
    /// How long sampled frames for other nodes waited for the kernel to accept them.
    pub link_queue: LatencyHistogram,
    /// Stalls by their cause.
    pub stalls: [u64; StallCause::ALL.len()],
    /// The longest stall.
    pub longest: Option<Stall>,
}

/// Times the turns of one core. Times are microseconds that wrap.
#[derive(Debug, Default)]
pub struct TurnTimer {
    /// The measurements so far.
    pub report: LoopReport,
    begun: u32,
    /// When the last turn ended.
    ended: u32,
    /// The time between the last turn and this one.
    waited: u32,
    is_open: bool,
    /// When the last part ended, if this turn is timed in parts.
    lap: Option<u32>,
    parts: [u32; StallCause::ALL.len()],
    /// When the timer is due, once it has been set.
    due: Option<u32>,
    /// Whether the turn has found anything to do; others are not recorded.
    pub has_worked: bool,
    /// Whether the turn has left work for the next one.
    pub has_left_work: bool,
}

impl TurnTimer {
    /// Begins a turn, which may be the first of its millisecond.
    #[inline]
    pub fn begin(&mut self, micros: u32, is_first: bool) {
        (self.begun, self.waited, self.is_open) = (micros, micros.wrapping_sub(self.ended), true);
        self.lap = None;
        if is_first || self.has_left_work {
            self.time_parts();
        }
    }

    /// Times the parts of this turn separately.
    #[inline]
    pub fn time_parts(&mut self) {
        if self.lap.is_none() {
            (self.lap, self.parts) = (Some(self.begun), Default::default());
        }
    }

    /// Ends a part and attributes it to `work`. Reads `clock` only if parts are timed.
    #[inline]
    pub fn end_part(&mut self, work: StallCause, clock: impl FnOnce() -> u32) {
        if let Some(lap) = &mut self.lap {
            let now = clock();
            let part = &mut self.parts[work as usize];
            *part = part.saturating_add(now.wrapping_sub(std::mem::replace(lap, now)));
        }
    }

    /// Ends the turn, unless it has ended. If it was a stall, returns its length and its longest part.
    #[inline]
    pub fn end(&mut self, micros: u32) -> Option<(u32, StallCause)> {
        if !std::mem::take(&mut self.is_open) {
            return None;
        }
        self.ended = micros;
        let length = micros.wrapping_sub(self.begun);
        if self.has_worked || length >= STALL_MICROS {
            self.report.turns.record(length, 1);
        }
        (length >= STALL_MICROS).then(|| (length, self.longest_part(micros)))
    }

    #[cold]
    fn longest_part(&mut self, end: u32) -> StallCause {
        self.end_part(StallCause::Sending, || end);
        let longest = StallCause::ALL.into_iter().max_by_key(|work| self.parts[*work as usize]);
        longest.filter(|_| self.lap.is_some()).unwrap_or(StallCause::Requests)
    }

    /// Records when the timer will be due.
    pub fn expect_timer(&mut self, due: u32) {
        self.due = Some(due);
    }

    /// Records that no timer is set.
    pub fn forget_timer(&mut self) {
        self.due = None;
    }

    /// Records the lag of the timer that this turn has handled.
    pub fn find_timer(&mut self) {
        self.report.lag.record(self.lag(), 1);
    }

    /// Returns how long the core overslept before this turn, if that was a stall; the rest of the
    /// lag was spent in turns. The timer itself may be handled later, as after a signal.
    pub fn overslept(&self) -> Option<u32> {
        Some(self.lag().min(self.waited)).filter(|micros| *micros >= STALL_MICROS)
    }

    fn lag(&self) -> u32 {
        self.due.map_or(0, |due| (self.begun.wrapping_sub(due) as i32).max(0) as u32)
    }

    /// Counts a stall that has just ended.
    pub fn count_stall(&mut self, micros: u32, cause: StallCause, at: Instant) -> Stall {
        let stall = Stall { micros, cause, at };
        self.report.stalls[cause as usize] += 1;
        if self.report.longest.is_none_or(|longest| longest.micros < micros) {
            self.report.longest = Some(stall);
        }
        stall
    }
}

#[cfg(test)]
mod tests {
    use super::StallCause::*;
    use super::*;

    #[test]
    fn a_stall_is_named_after_its_longest_part() {
        let mut timer = TurnTimer::default();
        timer.begin(u32::MAX - 99, true);
        for (work, end) in [(Requests, 1400), (Maintenance, 3400), (Requests, 4400)] {
            timer.end_part(work, || end);
        }
        assert_eq!(timer.end(4500), Some((4600, Requests)));
        assert_eq!(timer.end(9000), None, "it has ended");
        timer.begin(10_000, true);
        timer.end_part(Requests, || 10_100);
        assert_eq!(timer.end(13_000), Some((3000, Sending)));
        timer.begin(20_000, false);
        timer.end_part(Maintenance, || unreachable!("most turns read no clock"));
        assert_eq!(timer.end(23_000), Some((3000, Requests)));
    }

    #[test]
    fn lag_behind_a_long_turn_is_no_second_stall() {
        let mut timer = TurnTimer::default();
        for (begun, ended, woken, overslept) in
            [(0, 9000, 9010, None), (9010, 9020, 15_010, Some(5000))]
        {
            timer.expect_timer(begun + 1000);
            timer.end(begun);
            timer.begin(begun, true);
            timer.end(ended);
            timer.begin(woken, true);
            timer.find_timer();
            assert_eq!(timer.overslept(), overslept);
        }
        assert_eq!(timer.report.lag.sum_micros(), 8010 + 5000);
    }
}
