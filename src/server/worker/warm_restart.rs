//! What a core does now and then for memory that outlives the process.

use super::Worker;

impl Worker {
    /// Notes up to when the items are current, and tells when the memory of the last process has been checked.
    pub(super) fn poll_persistent_memory(&mut self) {
        self.core.engine.keep_recovery_metadata();
        if self.core.engine.shard.take_verified() {
            log::info!(kind = "memory"; "core {} has verified its warm-restart memory", self.doorbell);
        }
    }
}
