//! Client-side caching (CLIENT TRACKING) across nodes: notifies a node with tracking clients of
//! changes to keys that the node does not hold.
//!
//! The node subscribes periodically to all cores of the other nodes. Every replica reports its own
//! change, not only the coordinator: a client that rereads at once may still get the old value, and
//! is then invalidated again by a replica that it read from. If a message may have been lost, all
//! keys are treated as changed.
//!
//! Rejected alternative: reporting to the replicas which keys were read. That would cost a message
//! per read, and an amount of memory that clients of other nodes control.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::identity::NodeKey;
use super::super::link::Peer;
use super::super::message::NodeMessage;
use super::{Coordinator, Effects};
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// How often a core whose clients keep values says so.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// For how long it is believed.
const REPORTED_FOR: Duration = Duration::from_secs(30);

/// Tracks subscriptions to key changes between this core and other nodes.
#[derive(Debug, Default)]
pub(super) struct Trackers {
    /// The subscribed nodes that have missed no change, each with the expiry time of its
    /// subscription.
    others: BTreeMap<NodeKey, Instant>,
    /// When this core asks next.
    ask_at: Instant,
}

impl Coordinator {
    /// Whether [`Coordinator::notify_change`] has any node to notify.
    #[inline]
    pub fn has_trackers(&self) -> bool {
        !self.trackers.others.is_empty()
    }

    /// Subscribes to changes on the other nodes, if a renewal is due. Must be called often while
    /// clients cache values.
    pub fn ask_for_changes(&mut self, now: Instant, effects: &mut impl Effects) {
        let copies = usize::from(self.settings.replication.replicas());
        let has_all = self.view().is_some_and(|view| view.roster().members().len() <= copies);
        if now < self.trackers.ask_at || has_all && self.topology.is_member {
            return;
        }
        self.trackers.ask_at = now.after(ASK_EVERY);
        for (node, facts) in self.topology.linked() {
            for core in 0..facts.core_count {
                if let Some(out) = effects.request_buffer(Peer { node, core }, 0).open() {
                    NodeMessage::Track.write(out);
                }
            }
        }
    }

    /// A record has changed here, or without a `key` any may have.
    pub fn notify_change(
        &mut self,
        key: Option<Key<'_>>,
        now: Instant,
        effects: &mut impl Effects,
    ) {
        key.into_iter().for_each(|key| self.leases.end(key, now));
        if !self.has_trackers() {
            return;
        }
        let members = key.map(|key| self.topology.members(self.point_of(key))).unwrap_or_default();
        let topology = &self.topology;
        // A node that misses a change is dropped, and gets a full invalidation when it subscribes
        // again.
        self.trackers.others.retain(|&node, until| {
            let to = topology.peer(node, key.unwrap_or(Key::from(b"")));
            *until > now
                && (members.iter().any(|(replica, _)| *replica == node)
                    || to
                        .and_then(|to| effects.request_buffer(to, 0).open())
                        .map(|out| NodeMessage::Changed { key }.write(out))
                        .is_some())
        });
    }

    /// Another node wants to hear of changes.
    pub(super) fn track(&mut self, from: Peer, now: Instant, effects: &mut impl Effects) {
        let was_reported =
            self.trackers.others.insert(from.node, now.after(REPORTED_FOR)).is_some();
        if !was_reported && let Some(out) = effects.buffer_for(from) {
            NodeMessage::Changed { key: None }.write(out);
        }
    }

    /// Handles a change reported by another node. Local copies are dropped first, or a client would
    /// read them again.
    pub(super) fn changed(
        &mut self,
        key: Option<Key<'_>>,
        now: Instant,
        effects: &mut impl Effects,
    ) {
        if let Some(key) = key {
            self.leases.end(key, now);
            self.hot_keys.record_written(key, now);
        } else {
            self.forget_copies();
        }
        effects.invalidate(key);
    }

    /// Changes may have gone unheard: a link with `node` has come or gone, or keys have other replicas now.
    pub(super) fn lose_track(&mut self, node: Option<NodeKey>, effects: &mut impl Effects) {
        self.trackers.others.retain(|other, _| Some(*other) != node);
        self.trackers.ask_at = Instant::default();
        self.forget_copies();
        effects.invalidate(None);
    }
}
