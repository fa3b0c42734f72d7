//! The [`Provenance`] of a core's records as bytes, for whatever keeps them beyond the process.

use crate::Engine;
use crate::cluster::NoPeers;
use ringlane_cluster::flushed::Flushed;
use ringlane_cluster::provenance::Provenance;
use ringlane_cluster::version::Version;
use ringlane_types::key::{Database, Databases};
use ringlane_types::time::Instant;

impl Engine {
    /// What is to be saved with the records as they are now. Empty on a standalone node, and on one that holds nothing
    /// of a cluster yet.
    pub fn provenance(&self) -> Vec<u8> {
        self.provenance_as_of(Instant::from_millis(u64::MAX), self.shard.tombstone_horizon())
    }

    /// Puts that beside the records, if their memory outlives the process.
    pub fn keep_provenance(&mut self) {
        if self.shard.is_lasting() {
            self.shard.keep_provenance(&self.provenance());
        }
    }

    /// The same for a copy that is current until `until` at most, and lacks tombstones before `horizon`.
    pub(crate) fn provenance_as_of(&self, until: Instant, horizon: Instant) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let Some(mut provenance) = self.coordinator().and_then(|it| it.provenance(horizon)) {
            provenance.current_until = provenance.current_until.min(until);
            provenance.write(&mut bytes);
        }
        bytes
    }

    /// Up to when a copy is current that is begun `now`.
    pub(crate) fn current_until(&self, now: Instant) -> Instant {
        let provenance = self.coordinator().and_then(|it| it.provenance(Instant::default()));
        provenance.map_or(now, |provenance| provenance.current_until)
    }

    /// All has been loaded into a core of a cluster, and is of this provenance, to which is added what only the records
    /// show. Without one they are dropped.
    pub fn restore(&mut self, provenance: Option<&mut Provenance>, now: Instant) {
        match provenance {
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
