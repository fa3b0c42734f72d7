//! Pub/Sub channel kinds and published messages.

use std::sync::Arc;

/// What a client subscribes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum ChannelKind {
    /// A channel of this name.
    Channel,
    /// All channels that match this pattern.
    Pattern,
    /// A shard channel of this name, which no pattern matches.
    Shard,
}

impl ChannelKind {
    /// All kinds, in the order of their numbers.
    pub const ALL: [ChannelKind; 3] =
        [ChannelKind::Channel, ChannelKind::Pattern, ChannelKind::Shard];
}

/// A message on its way to other cores, which share its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    /// [`ChannelKind::Channel`] or [`ChannelKind::Shard`].
    pub kind: ChannelKind,
    /// The message's place among those for the core that it is sent to, if they are numbered.
    pub number: Option<u64>,
    channel_bytes: usize,
    bytes: Arc<[u8]>,
}

impl Publication {
    /// Copies a message and the name of its channel.
    pub fn new(kind: ChannelKind, channel: &[u8], message: &[u8]) -> Self {
        assert_ne!(kind, ChannelKind::Pattern, "nobody publishes to a pattern");
        let bytes = [channel, message].concat().into();
        Self { kind, number: None, channel_bytes: channel.len(), bytes }
    }

    /// The length of the name and the message together.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The name of the channel.
    pub fn channel(&self) -> &[u8] {
        &self.bytes[..self.channel_bytes]
    }

    /// The message.
    pub fn message(&self) -> &[u8] {
        &self.bytes[self.channel_bytes..]
    }
}
