//! Advances a snapshot by one slice after each event-loop iteration.

use std::sync::atomic::Ordering;

use super::Worker;
use crate::server::snapshots::CoreSnapshots;
use ringlane_engine::LoadingState;

impl Worker {
    /// Publishes the change count to the snapshot writer, which may make a snapshot due.
    pub(super) fn publish_changes(&self) {
        let changes = self.core.engine.shard.change_count();
        self.core.node.cores[self.doorbell].changes.store(changes, Ordering::Relaxed);
    }

    /// Does a turn's share of a snapshot, if one is being saved or loaded. True if there is more to do at once.
    ///
    /// Each order rings the doorbell, so between two snapshots a turn costs no more than on a node that takes none.
    #[inline(never)]
    pub(super) fn save(&mut self, snapshots: &mut Option<CoreSnapshots>) -> bool {
        if self.core.engine.shard.is_mid_transaction() {
            return false;
        }
        self.minds_snapshots = false;
        let Some(snapshots) = snapshots else { return false };
        let is_loading = |worker: &Self| worker.core.engine.service() != LoadingState::Full;
        let was_loading = is_loading(self);
        let saves = snapshots.take_orders(&mut self.core.engine, self.core.now);
        if was_loading && !is_loading(self) {
            self.core.node.end_loading(&mut self.core.engine);
        }
        if !saves && !is_loading(self) {
            return false;
        }
        self.minds_snapshots = true;
        // This turn's replies do not wait for the slice.
        self.submit();
        let core = &mut self.core;
        match saves {
            true => snapshots.advance(&mut core.engine, core.now),
            false => snapshots.load_in_turn(&mut core.engine, &core.node, core.now),
        }
    }
}
