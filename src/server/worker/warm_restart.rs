//! A core's periodic upkeep of its persistent memory, for warm restarts.

use super::Worker;

impl Worker {
    /// Records up to when the items are current, and logs when the previous process's memory has
    /// been verified.
    pub(super) fn poll_persistent_memory(&mut self) {
        self.core.engine.keep_recovery_metadata();
        if self.core.engine.shard.take_verified() {
            log::info!(kind = "memory"; "core {} has verified its warm-restart memory", self.doorbell);
        }
    }
}
