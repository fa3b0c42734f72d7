//! Carries keyspace events from the core that has changed a key to the cores of other nodes that have subscribers.
//!
//! They travel as queries, to which every release replies. An empty reply shows a release that sends no events.

use super::node::NodeMessage;
use ringlane_types::key::Key;
use ringlane_types::key_event::{KeyChange, KeyspaceEvents};
use ringlane_types::wire::{Reader, Writer};

/// No core counts its own queries that far.
const TICKET: u64 = u64::MAX;
/// Begins the query. It is the tag of no other.
const LISTEN: u8 = u8::MAX;
const LISTENING: u8 = 0;
const EVENT: u8 = 1;
const MISSED: u8 = 2;

/// A message about keyspace events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyEventMessage<'b> {
    /// Send me the events of these classes for a while.
    Listen(KeyspaceEvents),
    /// The reply to that.
    Listening {
        /// The sender has not been sending its events until now.
        is_new: bool,
    },
    /// The reply of a release before 0.4.0.
    Unsupported,
    /// The sender has made this change.
    Event(Key<'b>, KeyChange),
    /// The sender has lost events, or may have taken announced writes back.
    Missed,
}

impl<'b> KeyEventMessage<'b> {
    /// `None` for any other message.
    pub fn of(message: &NodeMessage<'b>) -> Option<Self> {
        match *message {
            NodeMessage::Query { ticket: TICKET, body: &[LISTEN, low, high] } => {
                Some(Self::Listen(KeyspaceEvents::from_bits(u16::from_le_bytes([low, high]))))
            }
            NodeMessage::QueryReply { ticket: TICKET, body } => match *body {
                [] => Some(Self::Unsupported),
                [LISTENING, is_new] => Some(Self::Listening { is_new: is_new != 0 }),
                [EVENT, event, marks, ..] => {
                    let key = Reader::new(&body[3..]).key().ok();
                    let event = key.zip(KeyChange::from_bytes([event, marks]));
                    Some(event.map_or(Self::Missed, |(key, change)| Self::Event(key, change)))
                }
                _ => Some(Self::Missed),
            },
            _ => None,
        }
    }

    /// Appends the message with a length prefix. `body` is a buffer for its parts.
    pub fn write(self, body: &mut Vec<u8>, out: &mut Vec<u8>) {
        body.clear();
        match self {
            Self::Listen(classes) => {
                body.put_u8(LISTEN);
                body.put(&classes.bits().to_le_bytes());
                return NodeMessage::Query { ticket: TICKET, body }.write(out);
            }
            Self::Listening { is_new } => body.put(&[LISTENING, is_new.into()]),
            Self::Unsupported => {}
            Self::Event(key, change) => {
                body.put_u8(EVENT);
                body.put(&change.to_bytes());
                body.put_key(key);
            }
            Self::Missed => body.put_u8(MISSED),
        }
        NodeMessage::QueryReply { ticket: TICKET, body }.write(out);
    }
}
