//! Settings of the slow log (SLOWLOG): which commands it records, and how many it keeps.

use super::{ConfigError, require};
use ringlane_protocol::resp::SLOW_LOG_ENTRIES_MAX;

/// The settings of the slow log. Both can change while the node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowLogConfig {
    /// Calls that take this many microseconds or more are logged; none if it is negative.
    pub threshold_micros: i64,
    /// Entries that are kept, at most [`SLOW_LOG_ENTRIES_MAX`]. One more takes the place of the oldest.
    pub entries_max: u32,
}

impl Default for SlowLogConfig {
    /// Those of Redis.
    fn default() -> Self {
        Self { threshold_micros: 10_000, entries_max: 128 }
    }
}

impl SlowLogConfig {
    /// The least time of a slow call in microseconds: beyond every time if none is.
    pub fn least_micros(&self) -> u64 {
        u64::try_from(self.threshold_micros).unwrap_or(u64::MAX)
    }

    pub(super) fn check(&self) -> Result<(), ConfigError> {
        require(self.entries_max <= SLOW_LOG_ENTRIES_MAX, || {
            format!("--slowlog-max-len is out of range: use at most {SLOW_LOG_ENTRIES_MAX}")
        })
    }
}
