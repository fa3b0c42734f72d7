//! Decides whether a core sleeps until several requests have arrived, rather than waking for the
//! first.
//!
//! A core that is far from saturated is woken for nearly every request, and wakes its client for
//! every reply. Handling a few requests together saves both wakeups, but delays the first request.
//! So a core waits only for as many requests as have recently arrived in half of `--gather`, and
//! only for a small part of its active connections: the others may be waiting for these replies. A
//! core does not wait while it works with other threads or nodes, since a request would wait at each
//! hop.

use std::time::Duration;

use ringlane_sys::net_ring::WaitLimit;
use ringlane_types::time::Instant;

/// CPU usage in percent above which a core gets large enough batches without waiting.
const BUSY_PERCENT_MAX: u32 = 80;
/// At most one in this many active connections is waited for.
const CONNECTIONS_PER_ARRIVAL: u32 = 4;
/// For fewer arrivals, the timer costs more than the wake-ups that it saves.
const ARRIVALS_MIN: u32 = 2;

/// What a core has done since it started.
#[derive(Clone, Copy, Default)]
pub(crate) struct Effort {
    pub(crate) at: Instant,
    /// The core's CPU time.
    pub(crate) busy: Duration,
    /// Requests that the core has sent to other threads, or served for them.
    pub(crate) shared_requests: u64,
}

/// One core's wake-up coalescing policy.
pub(crate) struct WakeupCoalescing {
    /// The longest wait.
    limit: Duration,
    last: Effort,
    has_time: bool,
}

impl WakeupCoalescing {
    pub(crate) fn new(limit: Duration) -> Self {
        Self { limit, last: Effort::default(), has_time: false }
    }

    /// Whether `--gather` allows any wait.
    pub(crate) fn is_enabled(&self) -> bool {
        !self.limit.is_zero()
    }

    /// Decides from the load since the last call whether the core may wait.
    pub(crate) fn review(&mut self, effort: Effort) {
        let last = std::mem::replace(&mut self.last, effort);
        let busy = effort.busy.saturating_sub(last.busy);
        let elapsed = effort.at.since(last.at);
        self.has_time = busy * 100 < elapsed * BUSY_PERCENT_MAX
            && effort.shared_requests == last.shared_requests;
    }

    /// Returns how long to sleep, given the connections `active` in the last millisecond.
    #[inline]
    pub(crate) fn wait_limit(&self, active: u32) -> WaitLimit {
        let likely = active * self.limit.subsec_micros() / 2000;
        match likely.min(active / CONNECTIONS_PER_ARRIVAL) {
            arrivals @ ARRIVALS_MIN.. if self.has_time => WaitLimit::Several(arrivals, self.limit),
            _ => WaitLimit::Endless,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_micros(200);

    fn after_a_second(limit: Duration, busy_millis: u64, shared_requests: u64) -> WakeupCoalescing {
        let mut wakeup_coalescing = WakeupCoalescing::new(limit);
        let (at, busy) = (Instant::from_millis(1000), Duration::from_millis(busy_millis));
        wakeup_coalescing.review(Effort { at, busy, shared_requests });
        wakeup_coalescing
    }

    #[test]
    fn only_a_core_with_time_and_many_connections_of_its_own_waits() {
        assert_eq!(after_a_second(LIMIT, 500, 0).wait_limit(50), WaitLimit::Several(5, LIMIT));
        for (wakeup_coalescing, active) in [
            (after_a_second(LIMIT * 5, 500, 0), 4),
            (after_a_second(LIMIT, 950, 0), 50),
            (after_a_second(LIMIT, 500, 1), 50),
            (after_a_second(Duration::ZERO, 500, 0), 50),
        ] {
            assert_eq!(wakeup_coalescing.wait_limit(active), WaitLimit::Endless);
        }
    }
}
