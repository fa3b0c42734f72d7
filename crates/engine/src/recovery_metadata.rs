//! Encodes a core's [`RecoveryMetadata`] for snapshots, the write-ahead log and warm restarts, and
//! applies it after loading.

use crate::Engine;
use crate::cluster::NoPeers;
use ringlane_cluster::flushed::Flushed;
use ringlane_cluster::recovery_metadata::RecoveryMetadata;
use ringlane_cluster::version::Version;
use ringlane_types::key::{Database, Databases};
use ringlane_types::time::Instant;

impl Engine {
    /// What is to be saved with the records as they are now. Empty on a standalone node, and on one that holds nothing
    /// of a cluster yet.
    pub fn recovery_metadata(&self) -> Vec<u8> {
        self.recovery_metadata_as_of(Instant::from_millis(u64::MAX), self.shard.tombstone_horizon())
    }

    /// Puts that beside the records, if their memory outlives the process.
    pub fn keep_recovery_metadata(&mut self) {
        if self.shard.is_persistent() {
            self.shard.keep_recovery_metadata(&self.recovery_metadata());
        }
    }

    /// The same for a copy that is current until `until` at most, and lacks tombstones before `horizon`.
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

    /// Up to when a copy is current that is begun `now`.
    pub(crate) fn current_until(&self, now: Instant) -> Instant {
        let recovery_metadata =
            self.coordinator().and_then(|it| it.recovery_metadata(Instant::default()));
        recovery_metadata.map_or(now, |recovery_metadata| recovery_metadata.current_until)
    }

    /// Finishes loading a core of a cluster node. `recovery_metadata` describes the loaded records,
    /// and is extended with the facts that only the records reveal. Without recovery metadata the
    /// records are dropped.
    pub fn restore(&mut self, recovery_metadata: Option<&mut RecoveryMetadata>, now: Instant) {
        match recovery_metadata {
            Some(it) => {
                it.horizon = it.horizon.max(self.shard.take_unloaded_tombstones());
                for database in Database::all() {
                    let version = Version(self.shard.flushed_records(database));
                    it.flushed.add(&Flushed::of(Databases::only(database), version));
                }
                self.coordinate(now, &mut NoPeers, |core, turn| core.restore(it, turn));
            }
            // In the log, all cores have to say so.
            None if self.shard.has_journal() => self.forget_loaded(),
            None if self.shard.record_count() > 0 || self.transactions.next_flush().is_some() => {
                self.forget_loaded();
            }
            None => {}
        }
    }
}
