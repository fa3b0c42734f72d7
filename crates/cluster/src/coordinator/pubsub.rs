//! Delivers `PUBLISH` messages to the other nodes of the cluster.

use super::{Coordinator, Effects, Turn};
use crate::link::{Peer, PeerBuffer};
use crate::message::NodeMessage;
use crate::store::ReplicaStore;
use ringlane_types::channel::ChannelKind;

impl Coordinator {
    /// Whether a message of so many `bytes` would be missed by a node that is present, as too much is queued for it.
    pub fn would_drop(&self, channel: &[u8], bytes: usize, effects: &mut impl Effects) -> bool {
        self.topology.linked().any(|(node, facts)| {
            let to = Peer { node, core: facts.core_of(channel) };
            self.topology.is_present(node, facts.boot)
                && matches!(effects.request_buffer(to, channel.len() + bytes), PeerBuffer::Full)
        })
    }

    /// Sends a message once to each other node, for that node's subscribers. The channel name
    /// selects the receiving core, so the messages of a channel stay in order, except that shorter
    /// messages overtake a message long enough to be sent in pieces
    /// ([`LONG_BYTES`](crate::flow::LONG_BYTES)). A node whose link queue is full misses the
    /// message.
    pub fn publish<S: ReplicaStore, O: Effects>(
        &mut self,
        (kind, channel, message): (ChannelKind, &[u8], &[u8]),
        turn: &mut Turn<'_, S, O>,
    ) {
        for (node, facts) in self.topology.linked() {
            let to = Peer { node, core: facts.core_of(channel) };
            match turn.effects.request_buffer(to, channel.len() + message.len()) {
                PeerBuffer::Open(out) => {
                    let is_shard = kind == ChannelKind::Shard;
                    NodeMessage::Publish { is_shard, channel, message }.write(out);
                    self.counters.messages_published += 1;
                }
                PeerBuffer::Full => self.counters.messages_dropped += 1,
                PeerBuffer::Unlinked => {}
            }
        }
    }
}
