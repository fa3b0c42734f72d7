//! Notices that one of a node's cores no longer runs.

use std::time::Duration;

use crate::host::Host;
use crate::succession::busy_heartbeats_max;

/// Counts the replicator's heartbeats which, unlike time, do not pass while the whole process is paused.
#[derive(Debug, Default)]
pub(crate) struct CoreWatch {
    oldest_heartbeat: Duration,
    stuck_for: u32,
}

impl CoreWatch {
    /// Counts a heartbeat. True if a core has been away for longer than a leader may be busy.
    pub(crate) fn on_heartbeat(&mut self, host: &dyn Host, silent_max: u32) -> bool {
        let oldest = host.oldest_heartbeat();
        let has_moved = std::mem::replace(&mut self.oldest_heartbeat, oldest) != oldest;
        self.stuck_for = if has_moved { 0 } else { self.stuck_for.saturating_add(1) };
        self.stuck_for >= busy_heartbeats_max(silent_max)
    }
}
