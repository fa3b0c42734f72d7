//! Turns estimates of the bytes that a copy has left into a percentage and a time.

use std::time::Duration;

use ringlane_cluster_types::node_condition::CopyProgress;

/// What a node has received in all its copies up to some moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    pub(super) uptime: Duration,
    pub(super) received_bytes: u64,
}

/// The progress of one copy.
#[derive(Debug, Default)]
pub(super) struct CopyMeter {
    /// The last reading before the copy.
    start: Reading,
    /// The size of the copy; 0 until its first estimate.
    total_bytes: u64,
}

impl CopyMeter {
    pub(super) fn starting_at(start: Reading) -> Self {
        Self { start, total_bytes: 0 }
    }

    /// What has arrived since the start of this copy.
    pub(super) fn received_bytes(&self, now: Reading) -> u64 {
        now.received_bytes.saturating_sub(self.start.received_bytes)
    }

    /// `None` while nothing has been estimated.
    pub(super) fn progress(&mut self, now: Reading, bytes_left: u64) -> Option<CopyProgress> {
        // Later on, bytes that arrive are no progress by themselves: a failed copy is repeated.
        if self.total_bytes == 0 && bytes_left > 0 {
            self.total_bytes = bytes_left.saturating_add(self.received_bytes(now));
        }
        self.total_bytes = self.total_bytes.max(bytes_left);
        let total = u128::from(self.total_bytes);
        let left = u128::from(bytes_left);
        let done = total - left;
        let elapsed = now.uptime.saturating_sub(self.start.uptime);
        let percent = (100 * done).checked_div(total)?.min(99) as u8;
        let millis_left = (elapsed.as_millis() * left).checked_div(done);
        let seconds_left = millis_left.and_then(|it| u32::try_from(it.div_ceil(1000).max(1)).ok());
        Some(CopyProgress { percent, seconds_left })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64, received_bytes: u64) -> Reading {
        Reading { uptime: Duration::from_secs(seconds), received_bytes }
    }

    fn progress(percent: u8, seconds_left: Option<u32>) -> Option<CopyProgress> {
        Some(CopyProgress { percent, seconds_left })
    }

    #[test]
    fn what_arrived_before_the_first_estimate_counts_as_done() {
        let mut meter = CopyMeter::starting_at(at(100, 5000));
        assert_eq!(meter.progress(at(101, 5010), 0), None);
        assert_eq!(meter.progress(at(105, 5250), 750), progress(25, Some(15)));
        assert_eq!(meter.progress(at(110, 5500), 500), progress(50, Some(10)));
        assert_eq!(meter.progress(at(120, 6000), 0), progress(99, Some(1)));
    }

    #[test]
    fn a_copy_that_begins_again_falls_back() {
        let mut meter = CopyMeter::starting_at(at(0, 0));
        assert_eq!(meter.progress(at(1, 0), 1000), progress(0, None));
        assert_eq!(meter.progress(at(8, 800), 200), progress(80, Some(2)));
        assert_eq!(meter.progress(at(100, 9000), 900), progress(10, Some(900)));
    }
}
