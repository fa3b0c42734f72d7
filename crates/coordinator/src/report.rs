//! Read-only accessors of the replication coordinator: statistics for operators (rebalancing
//! progress, counters, hints, hot keys), and the state that the core and the cluster manager poll.

use crate::state::topology::Topology;
use crate::{Coordinator, Timer};
use ringlane_cluster::manager_notice::Replicated;
use ringlane_cluster_types::counters::{CoordinatorCounters, HintCounters};
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_cluster_types::status::HotKey;
use ringlane_types::time::Instant;

impl Coordinator {
    /// Returns the share of the ring being copied (0 to 1), the number of source nodes, and the
    /// approximate bytes left.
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

    /// Outcomes of hints since the start, how many there are, and their bytes. The last two include provisional writes.
    pub fn hints(&self) -> (HintCounters, usize, usize) {
        let (count, bytes) = self.handoff.hints().size();
        (
            self.handoff.hints().counters(),
            count + self.provisional.len(),
            bytes + self.provisional.bytes(),
        )
    }

    /// The time of the oldest write that an absent replica still lacks; `None` if there is none.
    pub fn oldest_hint(&self) -> Option<Instant> {
        self.handoff.hints().oldest()
    }

    /// Whether [`Coordinator::tick`] is due in the next turn, for a transaction that runs in
    /// slices.
    #[inline]
    pub fn has_slices(&self) -> bool {
        self.timers.is_due(Timer::Slices, Instant::default())
    }

    /// Whether a sliced transaction is in progress. If not, the next one waits until the store
    /// admits it.
    pub fn holds_tag(&self) -> bool {
        self.tag_lock.is_active()
    }

    /// The maximum size of a transaction's requests, in bytes.
    pub fn transaction_bytes_max(&self) -> usize {
        self.settings.transaction_bytes_max
    }

    /// The metadata to save with the records of a store that lacks tombstones before `horizon`.
    /// `None` if this node does not persist data, or has none.
    pub fn recovery_metadata(&self, horizon: Instant) -> Option<RecoveryMetadata> {
        self.replica.recovery_metadata(horizon, &self.clock)
    }

    /// The current epoch, if this node is stopping and no live node depends on this core.
    pub fn released_epoch(&self) -> Option<u64> {
        self.transfers.released_epoch(&self.topology)
    }

    /// The period in which every write that this core coordinated has reached all of its replicas,
    /// if only by a hint.
    pub fn replicated(&self, now: Instant) -> Replicated {
        self.handoff.replicated(now)
    }

    /// The keys of other nodes that are hot here, hottest first.
    pub fn hot_keys(&self, now: Instant) -> Vec<HotKey> {
        self.read_cache.hot_keys(now)
    }
}
