//! A Pub/Sub message as a step of a cluster transaction.
//!
//! ```text
//! is for a shard channel u8 | counts only the client's node u8 | channel's length u32 | channel | message
//! ```

use super::{Role, TransactionStep};
use crate::channel::{ChannelKind, Publication};
use crate::request::{Body, Operation, Request, Store};
use crate::wire::{Reader, Writer};

/// Whose subscribers the reply to a message counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receivers {
    /// The message is a script's, and has no reply.
    None,
    /// Those of the client's node, as in Redis Cluster.
    OfClientNode,
    /// Those of all nodes.
    All,
}

/// A message that the leader of a transaction's keys publishes after the commit.
#[derive(Clone, Debug)]
pub struct StepMessage {
    /// The channel and the message.
    pub publication: Publication,
    /// Whose subscribers are counted.
    pub receivers: Receivers,
}

impl StepMessage {
    /// The value of its [step](Self::step).
    pub fn encode(&self) -> Vec<u8> {
        let Self { publication, receivers } = self;
        let mut value = vec![
            (publication.kind == ChannelKind::Shard).into(),
            (*receivers == Receivers::OfClientNode).into(),
        ];
        value.put_long(publication.channel());
        value.put(publication.message());
        value
    }

    /// The step for an `encoded` message, in a transaction that has the `other` request.
    pub fn step<'b>(encoded: &'b [u8], other: Request<'b>) -> TransactionStep<'b> {
        let operation = Operation::Store(Store::set(encoded));
        TransactionStep { role: Role::Message, request: Request { operation, ..other } }
    }

    /// The message of a step, if it has one.
    pub fn of(step: &TransactionStep<'_>) -> Option<Self> {
        let (Role::Message, Operation::Store(Store { value: Body::Bytes(value), .. })) =
            (step.role, step.request.operation)
        else {
            return None;
        };
        let mut reader = Reader::new(value);
        let kind = if reader.u8().ok()? == 1 { ChannelKind::Shard } else { ChannelKind::Channel };
        let receivers =
            if reader.u8().ok()? == 1 { Receivers::OfClientNode } else { Receivers::All };
        Some(Self {
            publication: Publication::new(kind, reader.long().ok()?, reader.rest()),
            receivers,
        })
    }
}
