//! Tombstones that all replicas are known to have are dropped before their time.
//!
//! A tombstone must outlast the hints of older writes, which is most of its lifetime. Where every write has reached
//! all replicas there are none, and it need only outlast messages that are on their way. Tombstones leave a store in
//! the order in which they came, so that begins once the cluster has been so for a whole lifetime.

use super::super::store::ReplicaStore;
use super::super::version::Version;
use super::operation::Task;
use super::phase::Write;
use super::{Coordinator, Effects, Turn};
use ringlane_types::time::Instant;

impl Coordinator {
    /// When a write that this core coordinated last missed a replica.
    pub fn replicated_since(&self, now: Instant) -> Instant {
        if self.hints.is_empty() { self.missed_replica_at } else { now }
    }

    /// Notes a write that ends without all of its replicas. For a newer one its own coordinator answers.
    pub(super) fn note_missed_replicas<S: ReplicaStore, O: Effects>(
        &mut self,
        task: &Task,
        write: &Write,
        turn: &mut Turn<'_, S, O>,
    ) {
        if write.applied() < write.replicas.len()
            && turn.held_version(task.key.get()) <= write.version
        {
            self.missed_replica_at = turn.now;
        }
    }

    /// All writes of the cluster from `since` to `until` have reached all of their replicas.
    pub(super) fn release_tombstones<S: ReplicaStore, O: Effects>(
        &mut self,
        (since, until): (Instant, Instant),
        turn: &mut Turn<'_, S, O>,
    ) {
        let retention = self.settings.retention;
        if until.since(since) < retention.tombstone + retention.drift {
            return;
        }
        let grace = retention.tombstone - retention.hint;
        turn.store.release_tombstones(until.before(grace));
        // Replicas drop them at different moments, and would send them back and forth.
        self.anti_entropy.skip_deletions_before(Version::at(until.before(grace / 2)));
    }
}
