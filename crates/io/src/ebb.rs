//! Finds the end of a busy period, which is the time to return free heap memory to the operating system.

use std::cell::Cell;
use std::time::Duration;

use ringlane_types::time::Instant;

/// Minimum peak, and time below it, after which returning memory pays off.
const MUCH_BYTES: u64 = 1 << 20;
pub(super) const EBB: Duration = Duration::from_secs(2);

/// Follows a number of bytes that is sampled at each heartbeat.
#[derive(Debug, Default)]
pub(super) struct Ebb {
    much_at: Cell<Option<Instant>>,
}

impl Ebb {
    /// Whether the `bytes` have been few for a while after a peak. True once for each peak.
    pub(super) fn has_ebbed(&self, bytes: u64, now: Instant) -> bool {
        if bytes >= MUCH_BYTES {
            self.much_at.set(Some(now));
            return false;
        }
        let has_ebbed = self.much_at.get().is_some_and(|at| now.since(at) >= EBB);
        if has_ebbed {
            self.much_at.set(None);
        }
        has_ebbed
    }
}

/// Follows a core's traffic, which also passes through buffers that no connection is charged for.
#[derive(Debug, Default)]
pub struct Traffic {
    total_bytes: u64,
    ebb: Ebb,
}

impl Traffic {
    /// Whether heavy traffic has ended a while ago. The core has now received and sent `total_bytes` since its
    /// statistics were reset.
    pub fn has_ebbed(&mut self, total_bytes: u64, now: Instant) -> bool {
        let before = std::mem::replace(&mut self.total_bytes, total_bytes);
        self.ebb.has_ebbed(total_bytes.saturating_sub(before), now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_ebbs_once_after_a_burst_although_some_goes_on() {
        let mut traffic = Traffic::default();
        let start = Instant::from_millis(1_700_000_000_000);
        assert!(!traffic.has_ebbed(1000, start));
        assert!(!traffic.has_ebbed(2000, start.after(EBB)));
        assert!(!traffic.has_ebbed(2 * MUCH_BYTES, start.after(EBB * 2)));
        assert!(traffic.has_ebbed(2 * MUCH_BYTES + 1000, start.after(EBB * 3)));
        assert!(!traffic.has_ebbed(0, start.after(EBB * 4)));
    }
}
