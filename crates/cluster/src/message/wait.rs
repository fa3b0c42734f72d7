//! Messages for blocking commands (BLPOP, XREADGROUP), between a blocked client's core and the core
//! that lists the client as a waiter.
//!
//! All messages are advisory. Ordinary requests take the elements, so a lost or duplicated message
//! costs only time.

use ringlane_cluster_types::identity::NodeKey;
use ringlane_types::ValueType;
use ringlane_types::key::KeyBuf;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// The tag for a consumer group's waiter, used instead of a value type's tag.
const FOR_GROUP: u8 = u8::MAX;

/// A blocked client. Waiters sort by `since`, the longest-waiting first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Waiter {
    /// When the client blocked, in microseconds of Unix time.
    pub since: u64,
    /// The client's node; `None` for the local node.
    pub node: Option<NodeKey>,
    /// The client's core on that node.
    pub core: u16,
    /// The client's number on that core.
    pub id: u64,
}

/// A note about a [`Waiter`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitNote {
    /// Registers or renews a wait for this key to have elements of this type; for a stream,
    /// optionally with the hash of a consumer group.
    List(Waiter, KeyBuf, (ValueType, Option<u64>)),
    /// The client no longer waits for this key.
    Forget(Waiter, KeyBuf),
    /// Wakes the receiver's client with this number.
    Ready(u64),
}

impl WaitNote {
    /// The client that sends the note, if any.
    pub fn sender_mut(&mut self) -> Option<&mut Waiter> {
        match self {
            Self::List(waiter, ..) | Self::Forget(waiter, _) => Some(waiter),
            Self::Ready(_) => None,
        }
    }

    /// Omits the client's node and core, which the receiver knows from the link.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let (waiter, key, tag) = match self {
            Self::Ready(id) => {
                out.put_u8(0);
                return out.put_u64(*id);
            }
            Self::Forget(waiter, key) => (waiter, key, 1),
            Self::List(waiter, key, (_, Some(_))) => (waiter, key, FOR_GROUP),
            Self::List(waiter, key, (value_type, None)) => (waiter, key, 2 + *value_type as u8),
        };
        out.put_u8(tag);
        out.put_u64(waiter.id);
        out.put_u64(waiter.since);
        out.put_key(key.get());
        if let Self::List(.., (_, Some(group))) = self {
            out.put_u64(*group);
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let (tag, id) = (reader.u8()?, reader.u64()?);
        if tag == 0 {
            return Ok(Self::Ready(id));
        }
        let waiter = Waiter { since: reader.u64()?, node: None, core: 0, id };
        let key = reader.key()?.into();
        if tag == 1 {
            return Ok(Self::Forget(waiter, key));
        }
        if tag == FOR_GROUP {
            return Ok(Self::List(waiter, key, (ValueType::Stream, Some(reader.u64()?))));
        }
        let value_type = ValueType::ALL.get(usize::from(tag - 2)).ok_or(CodecError::Unknown)?;
        Ok(Self::List(waiter, key, (*value_type, None)))
    }
}
