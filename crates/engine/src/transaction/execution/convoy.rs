//! Ends a *convoy* of scripts.
//!
//! A script that finds a transaction on its cores becomes a transaction itself. With many clients
//! the queue then never empties, and every script costs several times what it costs inline. After a
//! run of such scripts, a thread therefore holds new scripts back while its queued ones finish, for
//! which they would wait in the queue too. If the cores stay busy, as with steady MULTI traffic,
//! the thread gives up and tries again ever more rarely.

use std::time::Duration;

use ringlane_types::time::Instant;

/// A convoy has this many more scripts that find their cores busy than scripts that do not.
const LENGTH_MIN: u32 = 32;
/// How long scripts are held back after the latest queued script has finished.
const PATIENCE: Duration = Duration::from_millis(2);
/// The wait after a failed attempt. It doubles, so that steady traffic loses under 1 % of its time.
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(640);

/// The recent scripts of one thread's connections.
#[derive(Debug, Default)]
pub struct Convoy {
    length: u32,
    /// When the latest attempt to drain the queue last made progress, unless it has succeeded.
    progressed_at: Option<Instant>,
    retry_after: Duration,
    is_draining: bool,
    has_progressed: bool,
}

impl Convoy {
    /// Records a script that can never begin inline, so that the queue would not drain.
    pub(super) fn record_other(&mut self) {
        *self = Self::default();
    }

    /// Records a script that has begun inline. Other cores than its own may still be busy.
    #[inline]
    pub(super) fn record_inline(&mut self) {
        self.length = self.length.saturating_sub(1);
        if self.length == 0 && !self.is_draining {
            *self = Self::default();
        }
    }

    /// Records a script that has found one of its cores busy.
    pub(super) fn record_queued(&mut self, now: Instant) {
        self.length = LENGTH_MIN.min(self.length + 1);
        if self.length == LENGTH_MIN && !self.has_progressed_within(self.retry_after, now) {
            self.retry_after = (2 * self.retry_after).clamp(RETRY_MIN, RETRY_MAX);
            (self.progressed_at, self.is_draining) = (Some(now), true);
        }
    }

    /// Records that a queued script has finished.
    pub(super) fn record_finished(&mut self) {
        self.has_progressed = self.is_draining;
    }

    /// Whether a script that finds one of its cores busy should wait for a later turn.
    #[inline]
    pub(super) fn holds_back(&mut self, now: Instant) -> bool {
        if std::mem::take(&mut self.has_progressed) {
            self.progressed_at = Some(now);
        }
        self.is_draining = self.is_draining && self.has_progressed_within(PATIENCE, now);
        self.is_draining
    }

    fn has_progressed_within(&self, time: Duration, now: Instant) -> bool {
        self.progressed_at.is_some_and(|at| (at..=at.after(time)).contains(&now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_held_back_while_the_queue_drains_and_otherwise_rarely() {
        let (mut convoy, at) = (Convoy::default(), Instant::from_millis);
        (1..LENGTH_MIN).for_each(|_| convoy.record_queued(at(0)));
        // Queued scripts finish until the fifth millisecond, and the cores stay busy.
        let is_held = |&millis: &u64| {
            if millis <= 5 {
                convoy.record_finished();
            }
            convoy.holds_back(at(millis)) || {
                convoy.record_queued(at(millis));
                false
            }
        };
        let held = Vec::from_iter((0..20_000).filter(is_held));
        assert_eq!(held[..11], [1, 2, 3, 4, 5, 6, 7, 17, 18, 38, 39]);
        assert!(held.len() < 100);
        (0..LENGTH_MIN).for_each(|_| convoy.record_inline());
        (0..LENGTH_MIN).for_each(|_| convoy.record_queued(at(20_000)));
        convoy.record_inline();
        assert!(convoy.holds_back(at(20_000)), "a success allows the next attempt at once");
        convoy.record_other();
        assert!(!convoy.holds_back(at(20_000)));
    }
}
