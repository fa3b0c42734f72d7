//! A slice of a snapshot behind each turn.

use super::Worker;
use crate::server::snapshots::CoreSnapshots;

impl Worker {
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
