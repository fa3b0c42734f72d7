//! `PUBLISH` across nodes.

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

    /// Sends a message to the subscribers of all other nodes, once to each: to the core there that its
    /// channel's name chooses, so that messages of one channel stay in order, but for one long enough to
    /// be sent in pieces ([`LONG_BYTES`](crate::flow::LONG_BYTES)), which shorter ones overtake. A node for which too much
    /// is queued misses it.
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
