//! Adjusts a core's timers when the node's clock jumps.

use std::time::Duration;

use super::CoreState;
use crate::sampler::Sampler;
use ringlane_engine::LoadingState;
use ringlane_types::time::Instant;

impl CoreState {
    /// Makes a standalone node follow its system clock, once it has loaded its data.
    pub(crate) fn track_system_clock(&self) {
        if self.node.config.cluster.is_none() && self.engine.service() == LoadingState::Full {
            self.node.clock.track_system_clock();
        }
    }

    /// Sets the time of a new turn.
    #[inline]
    pub(super) fn set_time(&mut self, now: Instant) {
        if now < self.now || self.node.clock.skipped_millis() != self.skipped_millis {
            self.account_for_step(now);
        }
        self.now = now;
    }

    #[cold]
    fn account_for_step(&mut self, now: Instant) {
        let total = self.node.clock.skipped_millis();
        let skipped = total - std::mem::replace(&mut self.skipped_millis, total);
        match self.engine.coordinator_mut() {
            Some(coordinator) => coordinator.clock_skipped(Duration::from_millis(skipped)),
            None if now < self.now => self.rewind(now),
            None => {}
        }
    }

    /// The time has gone back to `now`. Keys keep their expiry times, as in Redis. Pauses and
    /// timeouts keep their durations, and rate limits start again.
    fn rewind(&mut self, now: Instant) {
        let step = self.now.since(now);
        self.engine.shard.rewind(self.now, now);
        self.paused_until = self.paused_until.before(step);
        self.waits.rewind(step);
        self.rate_limiters.rewind(step);
        self.node.quotas.forgive_rates();
        self.sampler = Sampler::default();
        self.big_keys = Default::default();
        self.history.rewind(step.as_secs());
    }
}
