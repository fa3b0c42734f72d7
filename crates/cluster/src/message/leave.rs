//! Messages about nodes that stop gracefully or are removed by `cluster forget`. The messages
//! require version 18 of the inter-node protocol.

use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_types::wire::{CodecError, Reader, Writer};

/// A step of a graceful stop, or the result of `cluster forget`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaveMessage<'b> {
    /// Between cluster managers: this boot of the sender is stopping.
    Stopping(Boot),
    /// Between cluster managers: this boot is about to stop, and keeps its data for the next. Release 0.3.0
    /// skips this as unknown, so it needs a frame of its own.
    WillReturn(Boot),
    /// Between cluster managers: a node has ended its replicas, and serves no further read. It needs a frame of
    /// its own too.
    Stopped {
        /// The sender, or a node whose stop it has heard of.
        node: NodeKey,
        /// The incarnation that has stopped.
        boot: Boot,
        /// Digest of the sender's roster, up to which no later boot has been admitted.
        stamp: u64,
    },
    /// Between cluster managers: an operator has removed a dead node.
    Forgotten(ForgottenNode),
    /// Asks which of the sender's records the receiver lacks.
    Offer {
        /// Identifies the offer in the reply.
        ticket: u64,
        /// Digest of the sender's roster.
        stamp: u64,
        /// A key and a version, u64, for each record.
        entries: &'b [u8],
    },
    /// Reply to [`LeaveMessage::Offer`].
    OfferReply {
        /// The ticket of the offer.
        ticket: u64,
        /// One byte per entry: 1 if the record is needed.
        needed: &'b [u8],
    },
    /// Asks whether the receiver's range transfers can finish without the sender.
    Release {
        /// Digest of the sender's roster.
        stamp: u64,
        /// The sending core has synced its ranges of this epoch and all later ones.
        synced_since: Option<u64>,
    },
    /// Reply to [`LeaveMessage::Release`].
    ReleaseReply {
        /// The stamp of the request.
        stamp: u64,
        /// The replying core has finished its transfers up to this epoch.
        settled: u64,
        /// Whether the request reported a finished sync.
        is_synced: bool,
        /// Whether the transfers can finish without the leaving node.
        is_released: bool,
    },
}

/// A node that `cluster forget` has removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForgottenNode {
    /// The node.
    pub node: NodeKey,
    /// The node's incarnation.
    pub boot: Boot,
    /// An epoch whose roster lacks the node. The same boot may join again later.
    pub epoch: u64,
}

impl<'b> LeaveMessage<'b> {
    pub(super) fn write_fields(&self, out: &mut Vec<u8>) {
        let mut put = |tag: u8, numbers: &[u64], rest: &[u8]| {
            out.put_u8(tag);
            numbers.iter().for_each(|number| out.put_u64(*number));
            out.put(rest);
        };
        match *self {
            Self::Stopping(boot) => put(0, &[boot.0], &[]),
            Self::WillReturn(boot) => put(6, &[boot.0], &[]),
            Self::Stopped { node, boot, stamp } => put(7, &[node.0, boot.0, stamp], &[]),
            Self::Forgotten(it) => put(1, &[it.node.0, it.boot.0, it.epoch], &[]),
            Self::Offer { ticket, stamp, entries } => put(2, &[ticket, stamp], entries),
            Self::OfferReply { ticket, needed } => put(3, &[ticket], needed),
            Self::Release { stamp, synced_since: None } => put(4, &[stamp], &[]),
            Self::Release { stamp, synced_since: Some(epoch) } => put(4, &[stamp, epoch], &[]),
            Self::ReleaseReply { stamp, settled, is_synced, is_released } => {
                put(5, &[stamp, settled], &[is_synced.into(), is_released.into()]);
            }
        }
    }

    pub(super) fn read(reader: &mut Reader<'b>) -> Result<Self, CodecError> {
        Ok(match reader.u8()? {
            0 => Self::Stopping(Boot(reader.u64()?)),
            1 => {
                let (node, boot) = (NodeKey(reader.u64()?), Boot(reader.u64()?));
                Self::Forgotten(ForgottenNode { node, boot, epoch: reader.u64()? })
            }
            2 => {
                Self::Offer { ticket: reader.u64()?, stamp: reader.u64()?, entries: reader.rest() }
            }
            3 => Self::OfferReply { ticket: reader.u64()?, needed: reader.rest() },
            4 => Self::Release {
                stamp: reader.u64()?,
                synced_since: (reader.left() > 0).then(|| reader.u64()).transpose()?,
            },
            5 => Self::ReleaseReply {
                stamp: reader.u64()?,
                settled: reader.u64()?,
                is_synced: reader.u8()? == 1,
                is_released: reader.u8()? == 1,
            },
            6 => Self::WillReturn(Boot(reader.u64()?)),
            7 => Self::Stopped {
                node: NodeKey(reader.u64()?),
                boot: Boot(reader.u64()?),
                stamp: reader.u64()?,
            },
            _ => return Err(CodecError::Unknown),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::NodeMessage;

    #[test]
    fn messages_round_trip() {
        for message in [
            LeaveMessage::Stopping(Boot(1)),
            LeaveMessage::WillReturn(Boot(1)),
            LeaveMessage::Stopped { node: NodeKey(1), boot: Boot(2), stamp: 3 },
            LeaveMessage::Forgotten(ForgottenNode { node: NodeKey(1), boot: Boot(2), epoch: 3 }),
            LeaveMessage::Offer { ticket: 1, stamp: 2, entries: b"entries" },
            LeaveMessage::OfferReply { ticket: 1, needed: &[0, 1] },
            LeaveMessage::Release { stamp: 1, synced_since: None },
            LeaveMessage::Release { stamp: 1, synced_since: Some(2) },
            LeaveMessage::ReleaseReply {
                stamp: 1,
                settled: 2,
                is_synced: true,
                is_released: false,
            },
        ] {
            let mut bytes = Vec::new();
            NodeMessage::Leave(message).write(&mut bytes);
            assert_eq!(NodeMessage::read(&bytes[4..]), Ok(NodeMessage::Leave(message)));
        }
    }
}
