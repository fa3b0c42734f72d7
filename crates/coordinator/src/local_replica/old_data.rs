//! Saves and restores the replication state that accompanies a core's persisted data: the flushed
//! versions, and the recovery metadata, which records how current the data and its tombstones are.
//!
//! After a restart, the core's version clock is advanced past all loaded records.

use std::sync::Arc;

use super::LocalReplica;
use crate::Turn;
use crate::records::{Records, Scanned};
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_cluster_types::version::{Version, VersionClock};
use ringlane_types::time::Instant;

/// The number of records that one step of the scan after a restart visits.
const SCAN_STEP: usize = 4096;

/// A core's record of how current its data is.
#[derive(Debug, Default)]
pub(super) struct FreshnessWatermark {
    /// The latest metadata from the cluster manager, or the metadata loaded with the data.
    recovery_metadata: Option<Arc<RecoveryMetadata>>,
    /// The flushes applied here. The cluster manager learns of them later than the cores do.
    flushed: Flushed,
}

impl LocalReplica {
    /// Applies the recovery metadata of the data just loaded, and advances `clock` past all of its
    /// records. `visit` sees each record, so that a restart needs only one scan.
    pub(crate) fn restore<S: Records, O>(
        &mut self,
        recovery_metadata: &RecoveryMetadata,
        clock: &mut VersionClock,
        turn: &mut Turn<'_, S, O>,
        mut visit: impl FnMut(Scanned<'_>),
    ) {
        for (databases, version) in recovery_metadata.flushed.iter() {
            turn.store.flush(databases, version);
        }
        turn.store.hold_tombstones(Some(turn.now));
        self.set_recovery_metadata(Arc::new(recovery_metadata.clone()));
        // The write-ahead log may hold versions from a faster clock that arrived after the recovery
        // metadata was last saved.
        let mut cursor = Some(0);
        let mut newest = recovery_metadata.version_bound();
        while let Some(from) = cursor {
            cursor = turn.store.scan(from, SCAN_STEP, turn.now, &mut |scanned| {
                newest = newest.max(scanned.record.version);
                visit(scanned);
            });
        }
        clock.pass(newest);
    }

    pub(crate) fn set_recovery_metadata(&mut self, recovery_metadata: Arc<RecoveryMetadata>) {
        self.watermark.recovery_metadata = Some(recovery_metadata);
    }

    /// Whether the records of this core survive a restart.
    pub(crate) fn is_persistent(&self) -> bool {
        self.watermark.recovery_metadata.is_some()
    }

    /// Discards all records and their recovery metadata.
    pub(crate) fn clear(&mut self, store: &mut impl Records) {
        store.clear();
        self.watermark = FreshnessWatermark::default();
    }

    /// Removes all records up to `flushed`.
    pub(crate) fn flush(&mut self, flushed: &Flushed, store: &mut impl Records) {
        for (databases, version) in flushed.iter() {
            store.flush(databases, version);
        }
        self.flushed = self.flushed.max(flushed.newest());
        self.watermark.flushed.add(flushed);
    }

    /// The flushes that apply to the stored records.
    pub(crate) fn flushes(&self) -> Flushed {
        self.watermark.flushed
    }

    /// The newest version up to which any database is flushed.
    pub(crate) fn newest_flush(&self) -> Version {
        self.flushed
    }

    /// The metadata to save with a store that lacks tombstones before `horizon`.
    pub(crate) fn recovery_metadata(
        &self,
        horizon: Instant,
        clock: &VersionClock,
    ) -> Option<RecoveryMetadata> {
        let mut recovery_metadata =
            RecoveryMetadata::clone(self.watermark.recovery_metadata.as_ref()?);
        recovery_metadata.horizon = recovery_metadata.horizon.max(horizon);
        recovery_metadata.flushed.add(&self.watermark.flushed);
        recovery_metadata.newest = recovery_metadata.newest.max(clock.newest());
        Some(recovery_metadata)
    }

    pub(crate) fn drop_recovery_metadata(&mut self) {
        self.watermark.recovery_metadata = None;
    }
}
