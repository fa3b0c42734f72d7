//! Does a bounded amount of snapshot saving or loading after each event-loop iteration.

use super::{Worker, edge};
use ringlane_engine::LoadingState;

impl Worker {
    /// Does a turn's share of a core's snapshot, if one is being saved or loaded.
    ///
    /// Each order wakes the core, so a turn between two snapshots does not get here.
    #[inline(never)]
    pub(super) fn save(&mut self, number: usize) {
        // The shard's state changes only in the core's own turns.
        if !self.group.ran().contains(number) {
            return;
        }
        let core = self.group.core_mut(number);
        let (now, engine) = (core.now(), core.engine_mut());
        if engine.shard().is_mid_transaction() {
            return;
        }
        self.minding_snapshots.remove(number);
        let snapshots = &mut edge(&mut self.edges, number).snapshots;
        let was_loading = engine.service() != LoadingState::Full;
        let saves = snapshots.take_orders(engine, now);
        let is_loading = engine.service() != LoadingState::Full;
        if was_loading && !is_loading {
            core.end_loading();
            self.node.end_loading(core.engine_mut());
        }
        if !saves && !is_loading {
            return;
        }
        self.minding_snapshots.insert(number);
        // This turn's replies do not wait for the slice.
        self.submit();
        let snapshots = &mut edge(&mut self.edges, number).snapshots;
        let engine = self.group.core_mut(number).engine_mut();
        let has_more = match saves {
            true => snapshots.advance(engine, &self.node, now),
            false => snapshots.load_in_turn(engine, &self.node, now),
        };
        if has_more {
            self.group.schedule(number);
        }
    }
}
