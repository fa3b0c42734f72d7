//! Drops tombstones early when all replicas are known to have them.
//!
//! A tombstone must outlive the hints of older writes, which accounts for most of its lifetime. If
//! every write has reached all replicas, there are no such hints, and the tombstone need only
//! outlive messages in flight. A store drops tombstones in insertion order, so early dropping
//! begins once the cluster has been fully replicated for a whole tombstone lifetime.

use super::super::hints::Hints;
use super::super::manager_notice::Replicated;
use super::super::store::ReplicaStore;
use super::super::version::Version;
use super::operation::Task;
use super::phase::{Ack, Write};
use super::replicas::State;
use super::topology::Topology;
use super::{Coordinator, Effects, Turn};
use ringlane_types::time::Instant;

impl Coordinator {
    /// The time in which all writes that this core coordinated have reached all their replicas, if only by a hint.
    pub fn replicated(&self, now: Instant) -> Replicated {
        Replicated { since: self.missed_replica_at, until: self.hints.oldest().unwrap_or(now) }
    }

    /// Handles a write that ends without reaching all of its replicas. The miss is harmless if a
    /// newer write, which its own coordinator tracks, has replaced the record, or if the value
    /// never expires and so leaves no tombstone.
    pub(super) fn record_missed_replicas<S: ReplicaStore, O: Effects>(
        &mut self,
        task: &Task,
        write: &Write,
        turn: &mut Turn<'_, S, O>,
    ) {
        if write.applied() == write.replicas.len() {
            return;
        }
        let is_harmless = task.written_keys().all(|key| {
            turn.store.read(key, turn.now).is_some_and(|held| {
                held.version > write.version
                    || held.visible(turn.now).is_some_and(|live| live.deadline.is_never())
            })
        });
        for replica in write.replicas.iter().filter(|_| !is_harmless) {
            match replica.state {
                // The latter two have a hint.
                State::Replied(Ack::Applied | Ack::Conflict | Ack::Unreached) if task.replied => {}
                // Perhaps by a promise alone, to a write that will never come.
                State::Replied(Ack::Superseded) if task.replied => {
                    self.hint_write(replica.node, task, turn)
                }
                _ => self.missed_replica_at = turn.now,
            }
        }
    }

    /// Does something to the hints, and notes if any is lost by it.
    pub(super) fn change_hints(
        &mut self,
        now: Instant,
        change: impl FnOnce(&mut Hints, &Topology),
    ) {
        let dropped = |hints: &Hints| {
            hints.counters().dropped_for_capacity + hints.counters().dropped_for_age
        };
        let before = dropped(&self.hints);
        change(&mut self.hints, &self.topology);
        if dropped(&self.hints) > before {
            self.missed_replica_at = now;
        }
    }

    /// All writes of the cluster from `since` to `until` have reached all of their replicas.
    pub(super) fn release_tombstones<S: ReplicaStore, O: Effects>(
        &mut self,
        Replicated { since, until }: Replicated,
        turn: &mut Turn<'_, S, O>,
    ) {
        let retention = self.settings.retention;
        let Some(beyond) = until.since(since).checked_sub(retention.tombstone + retention.drift)
        else {
            return;
        };
        let grace = retention.tombstone - retention.hint;
        // Replicas drop them at different moments, and would send them back and forth.
        self.anti_entropy.skip_deletions_before(Version::at(until.before(grace / 2)));
        // They also learn of the calm at different moments, a few reports apart: all must skip before any drops.
        if beyond >= retention.drift {
            turn.store.release_tombstones(until.before(grace));
        }
    }
}
