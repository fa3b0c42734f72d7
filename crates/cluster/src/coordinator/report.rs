//! Coordinator statistics for operators: range transfer progress, counters, hints and hot keys.

use super::topology::Topology;
use super::{Coordinator, CoordinatorCounters};
use crate::hints::HintCounters;
use crate::hot_keys::HotKey;
use ringlane_types::time::Instant;

impl Coordinator {
    /// How much of the circle is being copied, from 0 to 1, from how many nodes, and about how many bytes are left.
    pub fn transfer_progress(&self) -> (f64, usize, u64) {
        let Topology { me, boot, placement, .. } = &self.topology;
        let transfers = placement.iter().flat_map(|placement| &placement.transfers);
        let share = transfers.map(|transfer| transfer.share(*me, *boot)).fold(0.0, f64::max);
        let (sources, bytes) = self.transfers.left();
        (share, sources, bytes)
    }

    /// Outcomes of operations since the start.
    pub fn counters(&self) -> CoordinatorCounters {
        CoordinatorCounters { versions_refused: self.clock.refused(), ..self.counters }
    }

    /// Outcomes of hints since the start, how many there are, and their bytes.
    pub fn hints(&self) -> (HintCounters, usize, usize) {
        let (count, bytes) = self.hints.size();
        (self.hints.counters(), count, bytes)
    }

    /// When the oldest write was made that an absent replica still lacks; `None` if there is none.
    pub fn oldest_hint(&self) -> Option<Instant> {
        self.hints.oldest()
    }

    /// The keys of other nodes that are hot here, hottest first.
    pub fn hot_keys(&self, now: Instant) -> Vec<HotKey> {
        self.hot_keys.list(now)
    }
}
