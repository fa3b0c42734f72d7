//! Connects the [streams](super::stream) to the other nodes with the links of the replicator's core.

use std::collections::{BTreeMap, BTreeSet};

use super::pacing::{BATCH_BYTES, Pacing};
use super::stream::{Inbox, Outbox, put_keep_alive};
use crate::host::Links;
use crate::protocol::Acknowledged;
use crate::shared::REPLICATOR_CORE;
use ringlane_cluster_types::link::{Peer, PeerBuffer};
use ringlane_cluster_types::term::NodeId;
use ringlane_types::time::Instant;
use ringlane_types::wire::CodecError;

/// The sending halves. They are apart, because a replica fills them while it reads a message.
pub(crate) type Outboxes = BTreeMap<NodeId, Outbox>;

/// What has become of a message.
pub(crate) enum Delivery {
    Taken,
    /// It stays in its stream, and holds up those behind it.
    Waits,
    /// Its link has to be closed.
    Malformed,
}

/// The streams of all linked nodes.
#[derive(Default)]
pub(crate) struct Streams {
    inboxes: BTreeMap<NodeId, Inbox>,
    pacing: Pacing,
    flush_at: Option<Instant>,
    /// The keep-alive that is due, which says whether this leader serves.
    keep_alive: Option<bool>,
    /// The nodes whose link has to be closed.
    broken: BTreeSet<NodeId>,
}

impl Streams {
    /// When the output that waits for its batch is due.
    pub(crate) fn flush_at(&self) -> Option<Instant> {
        self.flush_at
    }

    pub(crate) fn open(&mut self, node: NodeId, outboxes: &mut Outboxes) {
        self.inboxes.insert(node, Inbox::default());
        outboxes.insert(node, Outbox::default());
    }

    pub(crate) fn close(&mut self, node: NodeId, outboxes: &mut Outboxes) {
        self.inboxes.remove(&node);
        outboxes.remove(&node);
        self.pacing.forget(node);
    }

    /// Takes the `messages` of a frame of `node`. Those of its stream may have `bytes_max`.
    pub(crate) fn receive<'m>(
        &mut self,
        node: NodeId,
        messages: impl Iterator<Item = Result<&'m [u8], CodecError>>,
        outboxes: &mut Outboxes,
        bytes_max: usize,
    ) {
        if let Some((inbox, outbox)) = self.inboxes.get_mut(&node).zip(outboxes.get_mut(&node))
            && inbox.receive(messages, outbox, bytes_max).is_err()
        {
            self.inboxes.remove(&node);
            self.broken.insert(node);
        }
    }

    /// Passes each node's messages to `take`, until one has to wait.
    pub(crate) fn deliver(&mut self, mut take: impl FnMut(NodeId, &[u8]) -> Delivery) {
        for (&node, inbox) in &mut self.inboxes {
            while let Some(message) = inbox.front() {
                match take(node, message) {
                    Delivery::Taken => {}
                    Delivery::Waits => break,
                    Delivery::Malformed => _ = self.broken.insert(node),
                }
                inbox.pop();
            }
        }
    }

    /// Shows all nodes that this leader runs, and whether it `is_serving`.
    pub(crate) fn keep_alive(&mut self, is_serving: bool) {
        self.keep_alive = Some(is_serving);
    }

    fn send_keep_alive(&mut self, links: &mut impl Links) {
        let Some(is_serving) = self.keep_alive.take() else { return };
        for node in self.inboxes.keys() {
            if let PeerBuffer::Open(out) = links.request_buffer(replicator_of(*node)) {
                put_keep_alive(is_serving, out);
            }
        }
    }

    /// Whether another node has shown that it serves, since the last call.
    pub(crate) fn take_served(&mut self) -> bool {
        self.inboxes.values_mut().fold(false, |any, it| any | std::mem::take(&mut it.has_served))
    }

    /// Passes the output to the links. Beyond the `needed` number, the `followers` get theirs in batches.
    /// True if a stream has gained capacity.
    pub(crate) fn flush(
        &mut self,
        followers: impl Iterator<Item = Acknowledged> + Clone,
        needed: usize,
        now: Instant,
        outboxes: &mut Outboxes,
        links: &mut impl Links,
    ) -> bool {
        let mut has_gained = false;
        self.flush_at = None;
        self.send_keep_alive(links);
        for (node, inbox) in &mut self.inboxes {
            let outbox = outboxes.get_mut(node).expect("a link has both halves");
            self.broken.extend(outbox.check().is_err().then_some(*node));
            if std::mem::take(&mut inbox.has_forwarded) {
                self.pacing.record_forwarding(*node, now);
            }
            if (1..BATCH_BYTES).contains(&outbox.waiting_bytes())
                && let Some(until) = self.pacing.delay(*node, followers.clone(), needed, now)
            {
                self.flush_at = Some(self.flush_at.map_or(until, |at| at.min(until)));
            } else if (outbox.has_output() || inbox.owes_credit())
                && let Some(out) = links.buffer_for(replicator_of(*node))
            {
                let was_full = !outbox.has_capacity();
                outbox.flush(out);
                inbox.flush(out);
                self.pacing.record_sent(*node, now);
                has_gained |= was_full && outbox.has_capacity();
            }
        }
        while let Some(node) = self.broken.pop_first() {
            log::warn!(kind = "members";
                "closing the link to node {:016x}: it does not read the log, or garbles it", node.0);
            links.close(replicator_of(node));
        }
        has_gained
    }
}

/// The core of `node` that runs its replicator.
pub(crate) fn replicator_of(node: NodeId) -> Peer {
    Peer { node: node.into(), core: REPLICATOR_CORE as u16 }
}
