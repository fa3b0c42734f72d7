//! The only reader of OS time: when a turn of a core begins, and when its answers leave.
//!
//! Instants are Unix milliseconds that advance with the monotonic clock, so that setting the wall
//! clock back never revives expired items. All cores share one anchor and agree on the time.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringlane_types::time::Instant;

/// The node's clock.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    started: std::time::Instant,
    unix_at_start: Duration,
}

impl Clock {
    /// A clock anchored to the wall clock now.
    pub fn start() -> Self {
        let unix_at_start = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { started: std::time::Instant::now(), unix_at_start }
    }

    /// The current time.
    #[inline]
    pub fn now(&self) -> Instant {
        self.at(std::time::Instant::now())
    }

    /// The time at `moment`.
    #[inline]
    pub fn at(&self, moment: std::time::Instant) -> Instant {
        let unix = self.unix_at_start + moment.duration_since(self.started);
        Instant::from_millis(unix.as_millis() as u64)
    }

    /// The current time, and [`Clock::micros`] of the same moment.
    #[inline]
    pub fn now_with_micros(&self) -> (Instant, u32) {
        let uptime = self.uptime();
        let unix = self.unix_at_start + uptime;
        (Instant::from_millis(unix.as_millis() as u64), uptime.as_micros() as u32)
    }

    /// The current time in Unix microseconds.
    pub fn unix_micros(&self) -> u64 {
        (self.unix_at_start + self.uptime()).as_micros() as u64
    }

    /// Microseconds since the node started, for short spans: they wrap.
    #[inline]
    pub fn micros(&self) -> u32 {
        self.uptime().as_micros() as u32
    }

    /// Time since the node started.
    #[inline]
    pub fn uptime(&self) -> Duration {
        self.started.elapsed()
    }
}
