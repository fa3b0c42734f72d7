//! Messages that grant and revoke read leases.
//!
//! Any of them may be lost: the lease then does not begin, or expires.

use std::time::Duration;

use super::{behind_length, read_record, write_record};
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::Version;
use ringlane_types::key::Key;
use ringlane_types::wire::{CodecError, Reader, Writer};

const LEASE: u8 = 16;
const GRANTED: u8 = 17;
const REVOKE: u8 = 18;
const RELEASED: u8 = 19;

/// One message about the lease of a key.
#[derive(Clone, Copy, Debug)]
pub enum LeaseMessage<'b> {
    /// Requests the record and a lease: the replica acknowledges no write until the lease ends.
    Lease {
        /// Returned in the reply.
        ticket: u64,
        /// The key.
        key: Key<'b>,
        /// Digest of the sender's roster.
        stamp: u64,
        /// The lease's duration, in whole milliseconds below 65 s.
        duration: Duration,
        /// The version of the sender's copy.
        known: Version,
    },
    /// Reply to [`LeaseMessage::Lease`]. A refused request gets no reply.
    Granted {
        /// The ticket.
        ticket: u64,
        /// The key.
        key: Key<'b>,
        /// The replica's record, unless it has the known version.
        record: Option<Record<'b>>,
    },
    /// Drop your copy.
    Revoke {
        /// Returned in the reply.
        ticket: u64,
        /// The key.
        key: Key<'b>,
    },
    /// Reply to [`LeaseMessage::Revoke`].
    Released {
        /// The ticket.
        ticket: u64,
        /// The key.
        key: Key<'b>,
    },
}

impl<'b> LeaseMessage<'b> {
    /// Whether `message` is a `LeaseMessage`.
    #[inline]
    pub fn is_one(message: &[u8]) -> bool {
        matches!(message.first(), Some(LEASE..=RELEASED))
    }

    /// Appends the message with a length prefix.
    pub fn write(&self, out: &mut Vec<u8>) {
        let (tag, ticket, key) = match *self {
            Self::Lease { ticket, key, .. } => (LEASE, ticket, key),
            Self::Granted { ticket, key, .. } => (GRANTED, ticket, key),
            Self::Revoke { ticket, key } => (REVOKE, ticket, key),
            Self::Released { ticket, key } => (RELEASED, ticket, key),
        };
        behind_length(out, |out| {
            out.put_u8(tag);
            out.put_u64(ticket);
            out.put_key(key);
            match self {
                Self::Lease { stamp, duration, known, .. } => {
                    out.put_u64(*stamp);
                    out.put_u16(duration.as_millis().try_into().expect("a lease is short"));
                    out.put_u64(known.0);
                }
                Self::Granted { record: Some(record), .. } => write_record(record, out),
                _ => {}
            }
        });
    }

    /// Decodes the message `bytes`, rejecting trailing bytes.
    pub fn read(bytes: &'b [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let (tag, ticket, key) = (reader.u8()?, reader.u64()?, reader.key()?);
        let message = match tag {
            LEASE => {
                let (stamp, duration) =
                    (reader.u64()?, Duration::from_millis(reader.u16()?.into()));
                Self::Lease { ticket, key, stamp, duration, known: Version(reader.u64()?) }
            }
            GRANTED => {
                let record = (reader.left() > 0).then(|| read_record(&mut reader)).transpose()?;
                Self::Granted { ticket, key, record }
            }
            REVOKE => Self::Revoke { ticket, key },
            RELEASED => Self::Released { ticket, key },
            _ => return Err(CodecError::Unknown),
        };
        reader.end()?;
        Ok(message)
    }
}
