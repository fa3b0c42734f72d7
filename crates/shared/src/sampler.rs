//! Samples command execution time: occasionally times one batch of input, and divides the time
//! among its commands.
//!
//! Rejected alternative: sampling every Nth batch, since rare commands would never be measured on a
//! lightly loaded node.

use std::time::Duration;

use ringlane_io::Host;
use ringlane_protocol::command_stats::{CommandStats, Sample};
use ringlane_types::time::Instant;

/// Least time from one measured batch to the next: reading the clock and copying the counts take
/// about as long as ten requests.
const INTERVAL: Duration = Duration::from_millis(10);

/// Chooses the batches.
#[derive(Debug, Default)]
pub struct Sampler {
    next: Instant,
}

/// A batch that is being measured.
pub struct Measured {
    calls: Sample,
    begun: Duration,
}

impl Sampler {
    /// Begins to measure the next batch, if it is chosen.
    #[inline]
    pub fn begin(
        &mut self,
        commands: &CommandStats,
        host: &Host,
        now: Instant,
    ) -> Option<Measured> {
        if now < self.next {
            return None;
        }
        self.next = now.after(INTERVAL);
        Some(Measured { calls: commands.begin_sample(), begun: host.uptime() })
    }
}

impl Measured {
    /// Ends the measurement, and records the sample.
    pub fn end(self, commands: &mut CommandStats, host: &Host) {
        let nanos = (host.uptime() - self.begun).as_nanos();
        commands.end_sample(&self.calls, u64::try_from(nanos).unwrap_or(u64::MAX));
    }
}
