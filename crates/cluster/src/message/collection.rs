//! Messages by which a lagging replica fetches the missed writes to a large collection, or a full
//! copy of the collection.
//!
//! The replica requests each reply separately.

use super::{Messages, behind_length, read_record, write_record};
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::Version;
use ringlane_types::key::Key;
use ringlane_types::wire::{CodecError, Reader, Writer};

const WANT: u8 = 28;
pub(super) const RECORDS: u8 = 29;
pub(super) const PIECE: u8 = 30;

/// One message of a catch-up.
#[derive(Clone, Copy, Debug)]
pub enum CollectionMessage<'b> {
    /// Requests the changes to a key since the version `held`.
    Want {
        /// Returned in the reply. All pieces of one copy are requested with the same ticket.
        ticket: u64,
        /// The number of the next piece; 0 at the start.
        piece: u32,
        /// The version that the sender holds.
        held: Version,
        /// The key.
        key: Key<'b>,
    },
    /// A reply with consecutive records: deltas, one complete record, or none.
    Records {
        /// The ticket of the request.
        ticket: u64,
        /// Whether the requester should ask again.
        has_more: bool,
        /// A list for [`CollectionMessage::records`].
        records: &'b [u8],
    },
    /// A reply with a piece of the collection as it was at one version.
    Piece {
        /// The ticket of the request.
        ticket: u64,
        /// The number of the piece.
        piece: u32,
        /// Whether this is the last piece.
        is_last: bool,
        /// What the store has exported.
        content: &'b [u8],
        /// The exported version, with its expiry time and marks.
        record: Record<'b>,
    },
}

impl<'b> CollectionMessage<'b> {
    /// Whether `message` is a `CollectionMessage`.
    #[inline]
    pub fn is_one(message: &[u8]) -> bool {
        matches!(message.first(), Some(WANT..=PIECE))
    }

    /// Appends a record to a list.
    pub fn add_record(record: &Record<'_>, records: &mut Vec<u8>) {
        behind_length(records, |out| write_record(record, out));
    }

    /// Iterates over a list's records, stopping at the first malformed one.
    pub fn records(records: &'b [u8]) -> impl Iterator<Item = Record<'b>> {
        Messages::new(records).map_while(|bytes| read_record(&mut Reader::new(bytes.ok()?)).ok())
    }

    /// Appends the message with a length prefix.
    pub fn write(&self, out: &mut Vec<u8>) {
        behind_length(out, |out| match *self {
            Self::Want { ticket, piece, held, key } => {
                out.put_u8(WANT);
                out.put_u64(ticket);
                out.put_u32(piece);
                out.put_u64(held.0);
                out.put_key(key);
            }
            Self::Records { ticket, has_more, records } => {
                out.put_u8(RECORDS);
                out.put_u64(ticket);
                out.put_u8(has_more.into());
                out.put(records);
            }
            Self::Piece { ticket, piece, is_last, content, record } => {
                out.put_u8(PIECE);
                out.put_u64(ticket);
                out.put_u32(piece);
                out.put_u8(is_last.into());
                out.put_long(content);
                write_record(&record, out);
            }
        });
    }

    /// Decodes the message `bytes`.
    pub fn read(bytes: &'b [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let (tag, ticket) = (reader.u8()?, reader.u64()?);
        let message = match tag {
            WANT => {
                let (piece, held) = (reader.u32()?, Version(reader.u64()?));
                Self::Want { ticket, piece, held, key: reader.key()? }
            }
            RECORDS => {
                Self::Records { ticket, has_more: reader.u8()? == 1, records: reader.rest() }
            }
            PIECE => {
                let (piece, is_last, content) = (reader.u32()?, reader.u8()? == 1, reader.long()?);
                Self::Piece { ticket, piece, is_last, content, record: read_record(&mut reader)? }
            }
            _ => return Err(CodecError::Unknown),
        };
        reader.end()?;
        Ok(message)
    }
}
