//! The health of one node: a short rest after each failure, and the circuit breaker.
//!
//! A resting node is used only if no other is left. A node whose breaker is open is not used at all,
//! except for trials. These are frequent during an *outage*, when every node has failed.

use std::time::Duration;

use super::slots::Key;
use crate::config::Breaker;

const FIRST_REST: Duration = Duration::from_millis(100);
const REST_MAX: Duration = Duration::from_secs(10);
/// The time from a failure to the next trial during an outage.
const OUTAGE_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Health {
    failures_in_row: u32,
    failed_at: Duration,
    rests_until: Duration,
    /// Set while the breaker is open: the time of the next trial.
    open_until: Option<Duration>,
    /// The call that tests the node, and the time at which another may.
    trial: Option<(Key, Duration)>,
    window_ends: Duration,
    successes: u64,
    failures: u64,
}

impl Health {
    /// Whether the node's last outcome was a success.
    #[inline]
    pub(super) fn is_good(&self) -> bool {
        self.failures_in_row == 0
    }

    pub(super) fn is_open(&self) -> bool {
        self.open_until.is_some()
    }

    /// Whether the breaker lets `call` through.
    pub(super) fn allows(&self, call: Key, now: Duration, is_outage: bool) -> bool {
        let is_due = |until| now >= until || is_outage && now >= self.failed_at + OUTAGE_PAUSE;
        self.open_until.is_none_or(|until| is_due(until) && self.may_try(call, now))
    }

    /// Whether `call` should use the node even if others are available.
    pub(super) fn is_rested(&self, call: Key, now: Duration) -> bool {
        self.is_good() || now >= self.rests_until && self.may_try(call, now)
    }

    fn may_try(&self, call: Key, now: Duration) -> bool {
        self.trial.is_none_or(|(trial, until)| trial == call || now >= until)
    }

    /// Keeps other calls away from a failed node while `call` tests it.
    pub(super) fn begin_trial(&mut self, call: Key, now: Duration, limit: Duration) {
        if !self.is_good() && self.may_try(call, now) {
            self.trial = Some((call, now.saturating_add(limit)));
        }
    }

    pub(super) fn record_successes(&mut self, count: u64, settings: &Breaker, now: Duration) {
        if self.open_until.take().is_some() {
            self.window_ends = now;
        }
        self.roll(settings, now);
        self.successes += count;
        (self.failures_in_row, self.trial) = (0, None);
    }

    /// Returns whether this failure opened a closed breaker.
    pub(super) fn record_failure(&mut self, settings: &Breaker, now: Duration) -> bool {
        self.roll(settings, now);
        self.failures += 1;
        self.rest(settings, now);
        let (outcomes, was_open) = (self.successes + self.failures, self.is_open());
        let opens = outcomes >= u64::from(settings.outcomes_min)
            && self.failures * 100 >= outcomes * u64::from(settings.error_percent);
        if opens {
            self.open_until = Some(now.saturating_add(settings.open_for));
        }
        opens && !was_open
    }

    /// Makes calls prefer other nodes for a while. An open breaker stays open.
    pub(super) fn rest(&mut self, settings: &Breaker, now: Duration) {
        self.rests_until = now + REST_MAX.min(FIRST_REST * (1 << self.failures_in_row.min(8)));
        self.failures_in_row = self.failures_in_row.saturating_add(1);
        (self.failed_at, self.trial) = (now, None);
        self.open_until = self.open_until.map(|_| now.saturating_add(settings.open_for));
    }

    fn roll(&mut self, settings: &Breaker, now: Duration) {
        if now >= self.window_ends {
            self.window_ends = now.saturating_add(settings.window);
            (self.successes, self.failures) = (0, 0);
        }
    }
}
