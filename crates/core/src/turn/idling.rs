//! Decides how a core without work should wait: by polling, or by sleeping.
//!
//! Polling halves the latency of a single connection but only wastes CPU with fifty connections, so
//! a core polls while few connections are active and most arrivals come before the polling would
//! end.

use std::time::Duration;

use super::Core;

/// How long an idle core waits for other cores to complete a batch of replies before it sends the
/// available replies. About one turn of a busy core: one send instead of two.
const DEFERRAL: Duration = Duration::from_micros(200);

/// How to wait for the next turn. A completion or a message from another core ends any wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdlePlan {
    /// Sleep for this long, and call [`Core::end_deferrals`] if nothing has arrived.
    Defer(Duration),
    /// Sleep for this long.
    Pause(Duration),
    /// Poll for this long, and then sleep.
    Poll(Duration),
    /// Sleep.
    Sleep,
}

impl Core {
    /// How the back end should wait after a turn that has left no work.
    #[inline]
    pub fn idle_plan(&self) -> IdlePlan {
        let limit = self.core.view().settings().busy_poll;
        if self.sending.has_deferred() {
            IdlePlan::Defer(DEFERRAL)
        } else if let Some(time) = self.core.throttled_for() {
            IdlePlan::Pause(time)
        } else if !limit.is_zero() && self.core.poll_policy().may_poll() {
            IdlePlan::Poll(limit)
        } else {
            IdlePlan::Sleep
        }
    }

    /// The time until a blocked client times out, which bounds every sleep.
    #[inline]
    pub fn next_deadline(&self) -> Option<Duration> {
        self.core.waits_due_in()
    }

    /// Whether messages of other cores wait here.
    #[inline]
    pub fn has_arrivals(&self) -> bool {
        self.mesh.has_arrivals()
    }

    /// Makes the next turn send the replies that wait for the rest of their batch.
    pub fn end_deferrals(&mut self) {
        self.sending.end_deferrals(self.core.context().clients);
    }

    /// Stops timing the turn, because the back end begins to wait. Returns the uptime.
    #[inline]
    pub fn begin_wait(&mut self) -> Duration {
        let uptime = self.node().clock.uptime();
        self.core.stop_timing(uptime.as_micros() as u32);
        uptime
    }

    /// Records how long the back end has polled, and whether something arrived.
    #[inline]
    pub fn record_polled(&mut self, time: Duration, has_arrived: bool) {
        self.core.poll_policy_mut().0.record_polled(time, has_arrived);
    }

    /// Records how long the back end has slept instead of polling.
    #[inline]
    pub fn record_slept(&mut self, time: Duration) {
        let (policy, view) = self.core.poll_policy_mut();
        policy.record_slept(time, view.settings().busy_poll);
    }

    /// How many connections were active in the last whole millisecond.
    #[inline]
    pub fn active_connections(&self) -> u32 {
        self.core.poll_policy().active_connections(self.now())
    }

    /// The CPU time that the calling thread has used, without polling.
    pub fn busy_time(&self) -> Duration {
        self.core.poll_policy().busy(&self.node().host)
    }

    /// Records the CPU time of a turn that began at the [`Core::busy_time`] `begun`.
    pub fn record_turn_time(&mut self, begun: Duration) {
        let (policy, view) = self.core.poll_policy_mut();
        policy.record_turn(begun, &view.node().host);
    }
}
