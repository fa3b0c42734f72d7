//! Puts the messages of all groups and topics on the streams to other nodes.
//!
//! ```text
//! message   cluster id u64 | topic u8 | [digest of a group's arcs u64] | body
//! ```

use bytes::Bytes;

use super::stream::Outbox;
use super::streams::Outboxes;
use ringlane_cluster_types::term::NodeId;
use ringlane_types::wire::Writer;

/// What a message on a stream is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    Log,
    /// Changes of the loaded scripts.
    Scripts,
    ScriptProbe,
    /// The reply to a probe.
    AllScripts,
    /// Whether the sender is about to run out of memory.
    Full,
    /// The setting `notify-keyspace-events`.
    Events,
    /// The sender has started its replica of a group, and has dropped any earlier message about that.
    Started,
    /// The time that an idle group's log has reached.
    Time,
    /// The sender has stopped leading a group, and cannot propose the receiver because it has left the roster.
    Resigned,
    /// The position up to which a group's log is committed.
    Committed,
    /// Asks a member where its log stands, for a read without the leader.
    Inquiry,
    /// The reply to that.
    Testimony,
    /// In this epoch, the group has its quorums without the receiver, which has left the roster.
    Released,
    /// How many bytes the sender can still store, and who may use them. Releases before 0.4.0 ignore it.
    Space,
}

impl Topic {
    /// Whether its body begins with the digest of a group.
    pub(crate) fn is_of_group(self) -> bool {
        !matches!(
            self,
            Self::Scripts
                | Self::ScriptProbe
                | Self::AllScripts
                | Self::Full
                | Self::Events
                | Self::Space
        )
    }

    /// The topic and the body of a message, if it is from the cluster with this `lineage`.
    pub(crate) fn of(message: &[u8], lineage: u64) -> Option<(Self, &[u8])> {
        let (topic, body) = message.strip_prefix(&lineage.to_le_bytes())?.split_first()?;
        let topics = [
            Self::Log,
            Self::Scripts,
            Self::ScriptProbe,
            Self::AllScripts,
            Self::Full,
            Self::Events,
            Self::Started,
            Self::Time,
            Self::Resigned,
            Self::Committed,
            Self::Inquiry,
            Self::Testimony,
            Self::Released,
            Self::Space,
        ];
        Some((*topics.get(usize::from(*topic))?, body))
    }
}

/// The sending side of a node's streams.
#[derive(Default)]
pub(crate) struct Post {
    /// The id of the cluster. Nodes of two clusters can have links until one yields.
    pub(crate) lineage: u64,
    pub(crate) outboxes: Outboxes,
}

impl Post {
    /// The nodes that have a stream.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.outboxes.keys().copied().collect()
    }

    pub(crate) fn has_capacity(&self, to: NodeId) -> bool {
        self.outboxes.get(&to).is_some_and(Outbox::has_capacity)
    }

    /// Sends a message. False if the stream is full, or there is none.
    pub(crate) fn offer(&mut self, to: NodeId, topic: Topic, body: &[u8]) -> bool {
        let has_capacity = self.has_capacity(to);
        if has_capacity {
            self.send(to, topic, |out| out.put(body), &Bytes::new());
        }
        has_capacity
    }

    /// Sends some numbers about the group with this `digest`, unless the stream is full or there is none.
    pub(crate) fn offer_words(&mut self, to: NodeId, topic: Topic, digest: u64, words: &[u64]) {
        if self.has_capacity(to) {
            let write = |out: &mut Vec<u8>| {
                [digest].iter().chain(words).for_each(|word| out.put_u64(*word))
            };
            self.send(to, topic, write, &Bytes::new());
        }
    }

    /// Sends what `write` encodes and then the `tail`, if there is a stream.
    pub(crate) fn send(
        &mut self,
        to: NodeId,
        topic: Topic,
        write: impl FnOnce(&mut Vec<u8>),
        tail: &Bytes,
    ) {
        if let Some(outbox) = self.outboxes.get_mut(&to) {
            outbox.push_with(tail, |out| {
                out.put_u64(self.lineage);
                out.put_u8(topic as u8);
                write(out);
            });
        }
    }
}
