//! The two clocks of a simulated node: its skewed system clock, and the cluster time, the common
//! clock by which all members expire keys.

use std::time::Duration;

use ringlane_cluster::timescale::{ClockAdjustment, ClockReading, Timescale};
use ringlane_types::time::Instant;

pub struct Clocks {
    started: Instant,
    /// Milliseconds by which the system clock is ahead of the world's.
    pub system_skew: i64,
    timescale: Timescale,
}

impl Clocks {
    pub fn start(now: Instant, system_skew: i64) -> Self {
        let system = Duration::from_millis(now.as_millis().saturating_add_signed(system_skew));
        Self { started: now, system_skew, timescale: Timescale::new(system) }
    }

    pub fn read(&self, now: Instant) -> ClockReading {
        let system = Instant::from_millis(now.as_millis().saturating_add_signed(self.system_skew));
        let uptime = now.since(self.started);
        ClockReading { time: self.timescale.at(uptime), system, uptime }
    }

    /// Returns how far the time has stepped forward.
    pub fn adjust(&mut self, adjustment: ClockAdjustment, now: Instant) -> Duration {
        self.timescale.adjust(adjustment, now.since(self.started))
    }
}
