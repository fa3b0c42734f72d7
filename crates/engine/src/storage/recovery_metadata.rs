//! Encodes a core's [recovery metadata](ringlane_cluster_types::recovery_metadata), which says which
//! cluster the data belongs to and how current it is, for snapshots, the write-ahead log and warm
//! restarts.

use crate::storage::Storage;
use ringlane_types::time::Instant;

impl Storage {
    /// Encodes the metadata to save with the current records. Empty on a standalone node, and on a
    /// node that holds no cluster data yet.
    pub(crate) fn recovery_metadata(&self) -> Vec<u8> {
        self.recovery_metadata_as_of(Instant::from_millis(u64::MAX), self.shard.tombstone_horizon())
    }

    /// The metadata of a copy that is current up to `until` and lacks tombstones before `horizon`.
    pub(crate) fn recovery_metadata_as_of(&self, until: Instant, horizon: Instant) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let Some(mut recovery_metadata) =
            self.coordinator().and_then(|it| it.recovery_metadata(horizon))
        {
            recovery_metadata.current_until = recovery_metadata.current_until.min(until);
            recovery_metadata.write(&mut bytes);
        }
        bytes
    }

    /// Returns the time up to which a copy started `now` is current.
    pub(crate) fn current_until(&self, now: Instant) -> Instant {
        let recovery_metadata =
            self.coordinator().and_then(|it| it.recovery_metadata(Instant::default()));
        recovery_metadata.map_or(now, |recovery_metadata| recovery_metadata.current_until)
    }
}
