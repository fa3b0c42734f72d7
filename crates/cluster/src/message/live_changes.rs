//! Carries the changes that clients make at run time, such as those of users, between the nodes.
//!
//! They travel as queries, to which every release replies. An empty reply shows a release that ignores them.

use super::node::NodeMessage;

/// Set in the tickets of these queries. That of a health check is a time.
const TICKET_BIT: u64 = 1 << 63;

/// A message whose body the cluster manager does not read.
#[derive(Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum LiveChangesMessage {
    /// The sender's changes up to this revision.
    Changes { revision: u64, body: Vec<u8> },
    /// The reply to those.
    Confirmation { revision: u64, body: Vec<u8> },
}

/// Omits the body, which has the hashes of passwords.
impl std::fmt::Debug for LiveChangesMessage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Changes { revision, .. } => write!(f, "Changes({revision})"),
            Self::Confirmation { revision, .. } => write!(f, "Confirmation({revision})"),
        }
    }
}

impl LiveChangesMessage {
    pub(crate) fn of(message: &NodeMessage<'_>) -> Option<Self> {
        match *message {
            NodeMessage::Query { ticket, body } if ticket & TICKET_BIT != 0 => {
                Some(Self::Changes { revision: ticket & !TICKET_BIT, body: body.into() })
            }
            NodeMessage::QueryReply { ticket, body } if ticket & TICKET_BIT != 0 => {
                Some(Self::Confirmation { revision: ticket & !TICKET_BIT, body: body.into() })
            }
            _ => None,
        }
    }

    /// The body of a frame with this message.
    pub fn encode(&self) -> Vec<u8> {
        let message = match self {
            Self::Changes { revision, body } => {
                NodeMessage::Query { ticket: revision | TICKET_BIT, body }
            }
            Self::Confirmation { revision, body } => {
                NodeMessage::QueryReply { ticket: revision | TICKET_BIT, body }
            }
        };
        let mut bytes = Vec::new();
        message.write(&mut bytes);
        bytes
    }
}
