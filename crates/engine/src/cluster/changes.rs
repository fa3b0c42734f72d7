//! Exchanges the changes of keys with other nodes, for client-side caching and keyspace notifications.

use super::{PeerOutbox, TurnEffects};
use crate::Engine;
use crate::observers::tracking::Invalidated;
use ringlane_coordinator::{Coordinator, RemoteEvent};
use ringlane_pubsub::{ChangeOrigin, ChangedKey, ChangedKeys};
use ringlane_shard::{Cause, ShardChange};
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// What a core has heard of the other nodes' keyspace events in one turn.
#[derive(Debug, Default)]
pub struct RemoteEvents {
    /// The events, in the order of their arrival.
    pub changes: Vec<ChangedKeys>,
    /// Some may be missing.
    pub are_incomplete: bool,
}

impl RemoteEvents {
    pub(super) fn add(&mut self, event: RemoteEvent<'_>) {
        match event {
            RemoteEvent::Confirmed => {}
            RemoteEvent::Missed => self.are_incomplete = true,
            RemoteEvent::Changed(key, change) => {
                if self.changes.last().is_none_or(|list| !list.has_capacity(key.bytes)) {
                    self.changes.push(ChangedKeys::default());
                }
                let origin = ChangeOrigin::Remote;
                let changed = ChangedKey { key, author: 0, change: Some(change), origin };
                self.changes.last_mut().expect("one has capacity").push(&changed);
            }
        }
    }
}

impl Engine {
    /// Takes the keys that have changed on other nodes, for the tracking clients of all cores.
    #[inline]
    pub fn take_invalidated(&mut self) -> Option<Invalidated> {
        let invalidated = &mut self.storage.cluster.as_mut()?.replies.invalidated;
        (!invalidated.is_empty()).then(|| std::mem::take(invalidated))
    }

    /// Takes the news for this core's subscribers to keyspace notifications. Any news may let a held one go on.
    #[inline]
    pub fn take_remote_events(&mut self) -> Option<RemoteEvents> {
        self.storage.cluster.as_mut()?.replies.remote_events.take()
    }

    /// Asks other nodes to report their changes, as long as clients of this core use client-side
    /// caching or keyspace notifications.
    #[inline]
    pub fn ask_for_changes(&mut self, now: Instant, links: &mut impl PeerOutbox) {
        if self.pubsub.trackers() > 0 {
            self.storage.coordinate(now, links, |coordinator, turn| {
                coordinator.ask_for_changes(now, turn.effects);
            });
        }
        if self.pubsub.has_cluster_listeners() {
            self.storage.coordinate(now, links, |it, turn| it.listen(now, turn.effects));
        }
    }

    /// Visits the shard's changes since the last call, and reports them to the nodes that have
    /// asked for them.
    pub fn take_changes(
        &mut self,
        now: Instant,
        mut links: Option<&mut impl PeerOutbox>,
        mut visit: impl FnMut(ShardChange<'_>, ChangeOrigin),
    ) {
        if self.coordinator_mut().is_some_and(|it| it.take_missed_expiry(now)) {
            self.storage.shard.record_unknown_changes();
        }
        self.storage.shard.take_changes(now, |shown| {
            let Some((part, links)) = self.storage.cluster.as_mut().zip(links.as_deref_mut())
            else {
                return visit(shown, ChangeOrigin::Own);
            };
            let coordinator = &mut part.coordinator;
            let effects =
                &mut TurnEffects { links, replies: &mut part.replies, programs: &part.programs };
            let mut origin = ChangeOrigin::Replicated;
            match shown {
                ShardChange::Record { key, cause, change, .. } => {
                    coordinator.notify_change(Some(key), now, effects);
                    if let Some(change) = change.filter(|_| is_source(coordinator, key, cause)) {
                        origin = ChangeOrigin::Own;
                        coordinator.send_event(Some((key, change)), now, effects);
                    } else if cause == Cause::Expiry {
                        coordinator.record_foreign_expiry(now);
                    }
                }
                ShardChange::Flush { .. } => coordinator.notify_change(None, now, effects),
                ShardChange::Unknown => {
                    coordinator.notify_change(None, now, effects);
                    coordinator.send_event(None, now, effects);
                }
            }
            visit(shown, origin);
        });
    }
}

/// Whether this node announces a change of `key`. No other does, except that each replica of a cache evicts by itself.
fn is_source(coordinator: &Coordinator, key: Key<'_>, cause: Cause) -> bool {
    match cause {
        Cause::Client => true,
        // A leader stores the writes that members have taken without a quorum.
        Cause::Replica => coordinator.mode().routes_by_group() && !coordinator.follows(key),
        Cause::Eviction if !coordinator.mode().routes_by_group() => true,
        Cause::Expiry | Cause::Eviction => coordinator.is_first_replica(key),
    }
}
