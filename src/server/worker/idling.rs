//! Waits for work between two event-loop iterations of an idle thread, by polling or sleeping.

use std::time::Duration;

use super::Worker;
use ringlane_core::IdlePlan;
use ringlane_sys::net_ring::WaitLimit;

impl Worker {
    /// Submits the turn's queued operations and waits for work, polling if that is likely to pay
    /// off.
    pub(super) fn wait_for_work(&mut self) {
        if self.net.has_work() {
            return self.submit();
        }
        match self.group.idle_plan() {
            IdlePlan::Defer(time) => {
                self.sleep(WaitLimit::Until(time));
                if !self.net.has_work() && !self.group.has_work() {
                    self.group.end_deferrals();
                }
            }
            IdlePlan::Poll(limit) if self.net.can_spin() => {
                if self.net.has_submissions() {
                    // Remaining deferred work is done before the next request arrives, not after it.
                    self.submit();
                } else if !self.poll(limit) {
                    self.sleep(WaitLimit::Endless);
                }
            }
            IdlePlan::Poll(_) | IdlePlan::Sleep => {
                let limit = self.wakeup_coalescing.wait_limit(self.group.active_connections());
                let since = self.sleep(limit);
                self.group.record_slept(self.node.clock.uptime() - since);
            }
        }
    }

    /// Polls for work for up to `limit`. True if some has arrived.
    fn poll(&mut self, limit: Duration) -> bool {
        let since = self.group.begin_wait();
        let mut polled = Duration::ZERO;
        let mut arrived = false;
        while !arrived && polled < limit {
            for _ in 0..16 {
                arrived = self.net.has_work() || self.group.has_work();
                if arrived {
                    self.submit();
                    break;
                }
                std::hint::spin_loop();
            }
            polled = self.node.clock.uptime() - since;
        }
        self.group.record_polled(polled, arrived);
        arrived
    }

    /// Submits queued operations and sleeps until the net ring, another core or the heartbeat has
    /// work, or the wait limit is reached. Returns the uptime at its start.
    fn sleep(&mut self, patience: WaitLimit) -> Duration {
        let since = self.group.begin_wait();
        let deadline = self.group.next_deadline();
        let patience = deadline.map_or(patience, |at| patience.at_most(at.saturating_sub(since)));
        let doorbell = &self.node.doorbells[self.thread];
        doorbell.begin_sleep();
        // Check for messages published before the other core could see that this one sleeps.
        let outcome =
            if self.group.has_work() { self.net.submit() } else { self.net.wait(patience) };
        doorbell.end_sleep();
        if let Err(error) = outcome {
            panic!("the kernel refuses the core's I/O: {error}");
        }
        since
    }
}
