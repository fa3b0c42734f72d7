//! A table of deadlines, one for each reason for which a state machine has to be called again.
//!
//! Code that changes the input of a deadline also sets that deadline, so the next deadline is the
//! minimum of a few numbers and needs no search in each event-loop iteration. A deadline that has
//! passed stays due until it is set again or stopped.

use core::marker::PhantomData;

use ringlane_types::time::Instant;

/// The deadlines of `T`, an enum of `N` reasons.
#[derive(Clone, Debug)]
pub(crate) struct Timers<T, const N: usize> {
    deadlines: [Option<Instant>; N],
    reasons: PhantomData<T>,
}

impl<T, const N: usize> Default for Timers<T, N> {
    fn default() -> Self {
        const { assert!(N > 0, "a table without timers has no use") };
        Self { deadlines: [None; N], reasons: PhantomData }
    }
}

impl<T: Into<usize>, const N: usize> Timers<T, N> {
    /// Sets the deadline of `timer` to `at`; `None` stops the timer.
    #[inline]
    pub(crate) fn set(&mut self, timer: T, at: Option<Instant>) {
        self.deadlines[timer.into()] = at;
    }

    /// Sets the deadline of `timer` to `at`, unless it is already earlier.
    #[inline]
    pub(crate) fn bring_forward(&mut self, timer: T, at: Instant) {
        let deadline = &mut self.deadlines[timer.into()];
        *deadline = Some(deadline.map_or(at, |earlier| earlier.min(at)));
    }

    /// Whether `timer` is set and its time has come.
    #[inline]
    pub(crate) fn is_due(&self, timer: T, now: Instant) -> bool {
        self.deadlines[timer.into()].is_some_and(|at| at <= now)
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

    #[derive(Clone, Copy)]
    enum Reason {
        One,
        Other,
    }

    impl From<Reason> for usize {
        fn from(reason: Reason) -> usize {
            reason as usize
        }
    }

    #[test]
    fn the_next_deadline_is_the_least_and_a_passed_one_stays_due() {
        let at = Instant::from_millis;
        let mut timers = Timers::<Reason, 2>::default();
        assert_eq!(timers.next(), None);
        timers.set(Reason::One, Some(at(20)));
        timers.bring_forward(Reason::Other, at(10));
        timers.bring_forward(Reason::Other, at(30));
        assert_eq!(timers.next(), Some(at(10)));
        assert!(timers.is_due(Reason::Other, at(10)) && !timers.is_due(Reason::One, at(19)));
        assert!(timers.is_due(Reason::Other, at(99)));
        timers.set(Reason::Other, None);
        assert!(!timers.is_due(Reason::Other, at(99)));
        assert_eq!(timers.next(), Some(at(20)));
    }
}
