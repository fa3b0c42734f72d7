//! What the cores of a cluster node publish for its status.

use std::sync::{Mutex, MutexGuard};

use super::shared_journal::POISON;
use ringlane_metrics::stats::status::MemoryPressure;
use ringlane_types::key::Database;

/// What a core publishes once a second.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CoreCondition {
    pub(crate) memory: MemoryPressure,
    pub(crate) item_bytes: u64,
    pub(crate) evictions: u64,
    /// The keys of each database, and those with a TTL.
    pub(crate) key_counts: [[u64; Database::COUNT_MAX]; 2],
    /// Bytes that its coordinator has received in range transfers.
    pub(crate) filled_bytes: u64,
    /// The coordinator's estimate of the rest, while it has any transfer.
    pub(crate) transfer_bytes_left: Option<u64>,
}

/// The latest condition of each core.
pub(crate) struct CoreConditions(Mutex<Vec<CoreCondition>>);

impl CoreConditions {
    pub(crate) fn new(core_count: usize) -> Self {
        Self(Mutex::new(vec![CoreCondition::default(); core_count]))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Vec<CoreCondition>> {
        self.0.lock().expect(POISON)
    }
}
