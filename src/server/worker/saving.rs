//! Does a bounded amount of snapshot saving or loading after each event-loop iteration.

use super::Worker;
use crate::server::snapshots::CoreSnapshots;
use ringlane_engine::LoadingState;

impl Worker {
    /// Does a turn's share of a snapshot, if one is being saved or loaded. True if there is more to do at once.
    ///
    /// Each order rings the doorbell, so between two snapshots a turn costs no more than on a node that takes none.
    #[inline(never)]
    pub(super) fn save(&mut self, snapshots: &mut Option<CoreSnapshots>) -> bool {
        if self.core.engine().shard().is_mid_transaction() {
            return false;
        }
        self.minds_snapshots = false;
        let Some(snapshots) = snapshots else { return false };
        let is_loading = |worker: &Self| worker.core.engine().service() != LoadingState::Full;
        let was_loading = is_loading(self);
        let now = self.core.now();
        let saves = snapshots.take_orders(self.core.engine_mut(), now);
        if was_loading && !is_loading(self) {
            self.node.end_loading(self.core.engine_mut());
        }
        if !saves && !is_loading(self) {
            return false;
        }
        self.minds_snapshots = true;
        // This turn's replies do not wait for the slice.
        self.submit();
        match saves {
            true => snapshots.advance(self.core.engine_mut(), now),
            false => snapshots.load_in_turn(self.core.engine_mut(), &self.node, now),
        }
    }
}
