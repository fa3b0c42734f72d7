//! Waits for work between two event-loop iterations of an idle core, by polling or sleeping.

use std::time::Duration;

use super::Worker;
use ringlane_sys::net_ring::WaitLimit;

/// How long an idle core waits for other cores to complete a batch of replies before it sends the
/// available replies. About one turn of a busy core: one send instead of two.
const DEFERRAL: Duration = Duration::from_micros(200);

impl Worker {
    /// Submits the turn's queued operations and waits for work, polling if that is likely to pay
    /// off.
    pub(super) fn wait_for_work(&mut self) {
        if self.net.queue.has_work() {
            return self.submit();
        }
        if !self.core.ready_lists.deferred.is_empty() {
            self.sleep(WaitLimit::Until(DEFERRAL));
            if !self.net.queue.has_work() && !self.mesh.has_arrivals() {
                self.core.ready_lists.end_deferrals(&mut self.core.connections);
            }
            return;
        }
        if let Some(time) = self.core.throttled_for() {
            self.sleep(WaitLimit::Until(time));
            return;
        }
        let limit = self.core.settings.busy_poll;
        if !limit.is_zero()
            && self.core.poll_policy.may_poll()
            && !self.net.queue.taskrun_flag_unreliable()
        {
            if self.net.queue.has_submissions() {
                // Remaining deferred work is done before the next request arrives, not after it.
                return self.submit();
            }
            if !self.poll(limit) {
                self.sleep(WaitLimit::Endless);
            }
            return;
        }
        let active = self.core.poll_policy.active_connections(self.core.now);
        let since = self.sleep(self.wakeup_coalescing.wait_limit(active));
        let slept = self.core.node.clock.micros().wrapping_sub(since);
        self.core.poll_policy.record_slept(Duration::from_micros(slept.into()), limit);
    }

    /// Polls for work for up to `limit`. True if some has arrived.
    fn poll(&mut self, limit: Duration) -> bool {
        let since = self.core.node.clock.uptime();
        self.core.end_turn(since.as_micros() as u32);
        let mut polled = Duration::ZERO;
        let mut arrived = false;
        while !arrived && polled < limit {
            for _ in 0..16 {
                arrived = self.net.queue.has_work() || self.mesh.has_arrivals();
                if arrived {
                    self.submit();
                    break;
                }
                std::hint::spin_loop();
            }
            polled = self.core.node.clock.uptime() - since;
        }
        self.core.poll_policy.record_polled(polled, arrived);
        arrived
    }

    /// Submits queued operations and sleeps until the net ring, another core or the heartbeat has
    /// work, or the wait limit is reached. Returns when it began, in the clock's microseconds.
    fn sleep(&mut self, patience: WaitLimit) -> u32 {
        let patience = self.core.waits_due_in().map_or(patience, |time| patience.at_most(time));
        let since = self.core.node.clock.micros();
        self.core.end_turn(since);
        let doorbell = &self.core.node.doorbells[self.doorbell];
        doorbell.begin_sleep();
        // Check for messages published before the other core could see that this one sleeps.
        let outcome = if self.mesh.has_arrivals() {
            self.net.queue.submit()
        } else {
            self.net.queue.wait(patience)
        };
        doorbell.end_sleep();
        if let Err(error) = outcome {
            panic!("io_uring_enter failed for good: {error}");
        }
        since
    }
}
