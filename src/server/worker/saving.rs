//! A slice of a snapshot behind each turn.

use std::sync::atomic::Ordering;

use super::Worker;
use crate::server::snapshots::CoreSnapshots;

impl Worker {
    /// Tells the keeper how much has changed, which may make a snapshot due.
    pub(super) fn publish_changes(&self) {
        let changes = self.core.engine.shard.change_count();
        self.core.node.cores[self.doorbell].changes.store(changes, Ordering::Relaxed);
    }

    /// Does a turn's share of a snapshot, if one is under way. True if there is more to do at once.
    ///
    /// It comes after the turn, which may have taken the doorbell's ring for an order.
    pub(super) fn save(&mut self, snapshots: &mut CoreSnapshots) -> bool {
        if !snapshots.take_orders(&mut self.core.engine, self.core.now) {
            return false;
        }
        // The answers of the turn do not wait for it.
        self.submit();
        snapshots.advance(&mut self.core.engine, self.core.now)
    }
}
