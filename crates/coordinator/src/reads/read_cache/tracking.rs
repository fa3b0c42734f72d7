//! Client-side caching (CLIENT TRACKING) across nodes: notifies a node with tracking clients of
//! changes to keys that the node does not hold.
//!
//! The node subscribes periodically to all cores of the members. Every replica reports its own
//! change, not only the coordinator: a client that rereads at once may still get the old value, and
//! is then invalidated again by a replica that it read from. If a message may have been lost, all
//! keys are treated as changed.
//!
//! Rejected alternative: reporting to the replicas which keys were read. That would cost a message
//! per read, and an amount of memory that clients of other nodes control.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ReadCache;
use crate::Effects;
use crate::state::operations::Operations;
use crate::state::topology::Topology;
use ringlane_cluster::message::NodeMessage;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// How often a core whose clients cache values renews its subscription.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// How long a subscription lasts.
const REPORTED_FOR: Duration = Duration::from_secs(30);

/// Tracks subscriptions to key changes between this core and other nodes.
#[derive(Debug, Default)]
pub(super) struct Trackers {
    /// The subscribed nodes that have missed no change, each with the expiry time of its
    /// subscription.
    others: BTreeMap<NodeKey, Instant>,
    /// When this core next renews its subscription.
    ask_at: Instant,
}

impl ReadCache {
    #[inline]
    pub(crate) fn has_trackers(&self) -> bool {
        !self.trackers.others.is_empty()
    }

    /// Subscribes to changes on the other nodes, if a renewal is due.
    pub(crate) fn ask_for_changes(
        &mut self,

        topology: &Topology,
        now: Instant,
        effects: &mut impl Effects,
    ) {
        let copies = usize::from(topology.copies.replicas());
        let has_all = topology.view().is_some_and(|view| view.roster().members().len() <= copies);
        if now < self.trackers.ask_at || has_all && topology.is_member {
            return;
        }
        self.trackers.ask_at = now.after(ASK_EVERY);
        for peer in topology.linked_cores().filter(|peer| !topology.is_outsider(peer.node)) {
            if let Some(out) = effects.request_buffer(peer, 0).open() {
                NodeMessage::Track.write(out);
            }
        }
    }

    /// Reports a change of `key`, or of any key if `None`, to the subscribed nodes.
    pub(crate) fn notify_change(
        &mut self,
        key: Option<Key<'_>>,
        topology: &Topology,
        now: Instant,
        effects: &mut impl Effects,
    ) {
        key.into_iter().for_each(|key| self.leases.end(key, now));
        if !self.has_trackers() {
            return;
        }
        let members = key.map(|key| topology.members(topology.point_of(key))).unwrap_or_default();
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

    /// Handles another node's subscription to changes.
    pub(crate) fn track(&mut self, from: Peer, now: Instant, effects: &mut impl Effects) {
        let was_reported =
            self.trackers.others.insert(from.node, now.after(REPORTED_FOR)).is_some();
        if !was_reported && let Some(out) = effects.buffer_for(from) {
            NodeMessage::Changed { key: None }.write(out);
        }
    }

    /// Handles a change reported by another node. Local copies are dropped first, or a client would
    /// read them again.
    pub(crate) fn on_changed(
        &mut self,
        key: Option<Key<'_>>,
        operations: &mut Operations,
        now: Instant,
        effects: &mut impl Effects,
    ) {
        if let Some(key) = key {
            self.leases.end(key, now);
            self.hot_keys.record_written(key, now);
        } else {
            self.forget_copies(operations);
        }
        effects.invalidate(key);
    }

    /// Ends the subscription of a node whose link has changed, and which may have missed changes.
    pub(crate) fn drop_tracker(&mut self, node: NodeKey) {
        self.trackers.others.remove(&node);
    }

    /// Invalidates all copies after a link with a member or the view changed: changes may be missed.
    pub(crate) fn lose_track(&mut self, operations: &mut Operations, effects: &mut impl Effects) {
        self.trackers.ask_at = Instant::default();
        self.forget_copies(operations);
        effects.invalidate(None);
    }
}
