//! Adaptive delay for hedged reads: how long to wait for a reply before also sending the read to
//! another replica.
//!
//! A node's delay follows its own latency: it is the shortest of a few fixed delays within which 49
//! of 50 replies arrive. Timely replies cost nothing here, since the circuit breaker counts them
//! anyway. Rejected alternative: a latency histogram, which every reply would have to update.

use std::time::Duration;

use ringlane_types::time::Instant;

/// The shortest delay: a busy core needs a few milliseconds per event-loop iteration.
pub const HEDGE_AFTER_MIN: Duration = Duration::from_millis(5);
/// The longest delay.
pub const HEDGE_AFTER_MAX: Duration = Duration::from_millis(40);
/// One reply in this many may be late.
const LATE_PART: u32 = 50;
/// Fewer late replies than this are not significant.
const LATE_MIN: u32 = 10;

/// The delay of one node.
#[derive(Clone, Copy, Debug)]
pub struct HedgeDelay {
    delay: Duration,
    /// Replies in the current window that arrived after the delay, or are still overdue.
    late: u32,
    /// When that window began.
    window: Instant,
}

impl Default for HedgeDelay {
    fn default() -> Self {
        Self { delay: HEDGE_AFTER_MIN, late: 0, window: Instant::default() }
    }
}

impl HedgeDelay {
    /// Returns the delay for the window that began at `window`. A new window halves the delay.
    pub fn in_window(&mut self, window: Instant) -> Duration {
        if window != self.window {
            let delay = (self.delay / 2).max(HEDGE_AFTER_MIN);
            *self = Self { delay, late: 0, window };
        }
        self.delay
    }

    /// Records a late reply in the current window, in which `replies` replies have arrived so far.
    pub fn record_late(&mut self, replies: u32) {
        self.late += 1;
        if self.late >= LATE_MIN && self.late > replies / LATE_PART {
            self.delay = (self.delay * 2).min(HEDGE_AFTER_MAX);
            self.late = 0;
        }
        assert!((HEDGE_AFTER_MIN..=HEDGE_AFTER_MAX).contains(&self.delay));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_grows_with_late_answers_and_shrinks_without() {
        let window = |number: u64| Instant::from_millis(10_000 * number);
        let mut delay = HedgeDelay::default();
        assert_eq!(delay.in_window(window(1)), HEDGE_AFTER_MIN);
        (0..100).for_each(|_| delay.record_late(10_000));
        assert_eq!(delay.in_window(window(1)), HEDGE_AFTER_MIN, "one in a hundred");
        delay = HedgeDelay::default();
        (0..20).for_each(|_| delay.record_late(400));
        assert_eq!(delay.in_window(window(0)), 4 * HEDGE_AFTER_MIN, "one in twenty");
        (0..1000).for_each(|_| delay.record_late(0));
        assert_eq!(delay.in_window(window(0)), HEDGE_AFTER_MAX);
        assert_eq!(delay.in_window(window(1)), HEDGE_AFTER_MAX / 2);
    }
}
