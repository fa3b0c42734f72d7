//! The timers that schedule a coordinator's timeouts, retries and background work.
//!
//! Code that changes the input of a deadline also sets that deadline, so the next deadline is the
//! minimum of a few numbers and needs no search in each event-loop iteration. A deadline that has
//! passed stays due until it is set again or stopped.

use ringlane_types::time::Instant;

/// The reasons for a tick. `Hints` must be the last variant.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Timer {
    /// An operation is to be checked.
    Checks,
    /// A read may be late.
    Hedges,
    /// A flush's barrier is to be sent, or ends.
    Barriers,
    /// A query to another node may be late.
    Queries,
    /// A part of a range is to be requested.
    Pulls,
    /// A former holder that is waited for will have been dead for too long.
    LostSources,
    /// A stopping core takes its next step.
    Leaving,
    /// The search for records that this node no longer owns continues.
    Sweep,
    /// An anti-entropy round is to be continued, abandoned or started.
    AntiEntropy,
    /// A catch-up request is due, or an export has been idle for too long.
    CatchUps,
    /// A key for which operations wait may no longer be busy.
    Backlogs,
    /// A transaction has further slices, or something has waited for one.
    Slices,
    /// An intent is in doubt, or its recovery continues.
    Recovery,
    /// A full core repeats its notice.
    Memory,
    /// A migration takes its next step.
    Migration,
    /// Provisional writes are to be offered to their leaders.
    Provisional,
    /// Hints are to be sent, or will be too old.
    Hints,
}

/// The deadline of each [`Timer`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Timers {
    deadlines: [Option<Instant>; Timer::Hints as usize + 1],
}

impl Timers {
    /// Sets the deadline of `timer` to `at`; `None` stops the timer.
    #[inline]
    pub(crate) fn set(&mut self, timer: Timer, at: Option<Instant>) {
        self.deadlines[timer as usize] = at;
    }

    /// Sets the deadline of `timer` to `at`, unless it is already earlier.
    #[inline]
    pub(crate) fn bring_forward(&mut self, timer: Timer, at: Instant) {
        let deadline = &mut self.deadlines[timer as usize];
        *deadline = Some(deadline.map_or(at, |earlier| earlier.min(at)));
    }

    /// Whether `timer` is set and its time has come.
    #[inline]
    pub(crate) fn is_due(&self, timer: Timer, now: Instant) -> bool {
        self.deadlines[timer as usize].is_some_and(|at| at <= now)
    }

    /// The earliest deadline.
    #[inline]
    pub(crate) fn next(&self) -> Option<Instant> {
        self.deadlines.iter().flatten().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_deadline_is_the_least_and_a_passed_one_stays_due() {
        let at = Instant::from_millis;
        let mut timers = Timers::default();
        assert_eq!(timers.next(), None);
        timers.set(Timer::Checks, Some(at(20)));
        timers.bring_forward(Timer::Hints, at(10));
        timers.bring_forward(Timer::Hints, at(30));
        assert_eq!(timers.next(), Some(at(10)));
        assert!(timers.is_due(Timer::Hints, at(10)) && !timers.is_due(Timer::Checks, at(19)));
        assert!(timers.is_due(Timer::Hints, at(99)));
        timers.set(Timer::Hints, None);
        assert!(!timers.is_due(Timer::Hints, at(99)));
        assert_eq!(timers.next(), Some(at(20)));
    }
}
