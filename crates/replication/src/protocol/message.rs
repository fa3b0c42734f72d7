//! The messages between the replicas of a group, and their encoding.
//!
//! A message is its term, a kind byte and the fields of that kind, in the order of their
//! declaration. An optional field follows a byte that is 1 if it is present.

use ringlane_types::wire::{CodecError, Reader, Writer};

use super::progress::Progress;
use ringlane_cluster_types::position::Position;

/// A message. Its receiver ignores it after promising a higher term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message<'m> {
    /// The highest term that the sender has heard of.
    pub term: u64,
    /// The content.
    pub body: Body<'m>,
}

/// What a source sends besides its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyScope {
    /// The receiver's log is a prefix of the source's.
    Nothing,
    /// The keys that the receiver has named.
    Keys,
    /// All keys. The receiver drops its data first.
    All,
}

/// The content of a message. A *session* is one subscription to another replica's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum Body<'m> {
    /// A new leader asks for a promise. Each request to a node has a higher number.
    Fence(u64),
    /// The sender follows no earlier term, and had this progress after that `request`.
    Promise { request: u64, progress: Progress },
    /// The sender leads the term, and asks the receiver to subscribe.
    Lead,
    /// Asks for the entries after `from`. The sender's data is at `held`. If that is beyond `from`,
    /// it also needs the `keys` that its further entries have changed.
    Subscribe { session: u64, held: Option<Position>, from: Option<Position>, keys: &'m [u8] },
    /// The source lacks the position of a subscription. The logs can agree only up to `to`.
    Rewind { session: u64, to: Position },
    /// The session begins, while the source's log ends at `end`.
    Accept { session: u64, end: Position, copy: CopyScope },
    /// The next entry.
    Entry { session: u64, position: Position, records: &'m [u8] },
    /// Part `number` of a copy, which was read after the entry `index`.
    Part { session: u64, number: u64, index: u64, is_last: bool, records: &'m [u8] },
    /// The subscriber could not store a change, and has ended the session.
    Failed { session: u64 },
    /// The sender has stored the log up to here.
    Stored(Position),
    /// The leader asks whether the receiver still follows its term, for the reads of this round.
    Confirm(u64),
    /// The sender did so when it got this round's request.
    Confirmed(u64),
}

const FENCE: u8 = 1;
const PROMISE: u8 = 2;
const LEAD: u8 = 3;
const SUBSCRIBE: u8 = 4;
const REWIND: u8 = 5;
const ACCEPT: u8 = 6;
const ENTRY: u8 = 7;
const PART: u8 = 8;
const STORED: u8 = 9;
const CONFIRM: u8 = 10;
const CONFIRMED: u8 = 11;
const FAILED: u8 = 12;

/// No log gets this long or has such a term, and no arithmetic on a lower number overflows.
const INDEX_MAX: u64 = 1 << 62;

impl<'m> Message<'m> {
    /// Appends the encoded message.
    pub fn write(&self, out: &mut Vec<u8>) {
        let records = self.write_head(out);
        out.put(records);
    }

    /// Appends the encoded message, except for the records at its end, which it returns.
    pub fn write_head(&self, out: &mut Vec<u8>) -> &'m [u8] {
        out.put_u64(self.term);
        let mut begin = |kind: u8, number: u64| {
            out.put_u8(kind);
            out.put_u64(number);
        };
        match self.body {
            Body::Fence(request) => begin(FENCE, request),
            Body::Lead => out.put_u8(LEAD),
            Body::Promise { request, progress } => {
                begin(PROMISE, request);
                progress.write(out);
            }
            Body::Subscribe { session, held, from, keys } => {
                begin(SUBSCRIBE, session);
                [held, from].into_iter().for_each(|it| put_optional(it, out));
                put_length(keys.len(), out);
                out.put(keys);
            }
            Body::Rewind { session, to } => {
                begin(REWIND, session);
                put_position(to, out);
            }
            Body::Accept { session, end, copy } => {
                begin(ACCEPT, session);
                put_position(end, out);
                out.put_u8(copy as u8);
            }
            Body::Entry { session, position, .. } => {
                begin(ENTRY, session);
                put_position(position, out);
            }
            Body::Part { session, number, index, is_last, .. } => {
                begin(PART, session);
                out.put_u64(number);
                out.put_u64(index);
                out.put_u8(is_last.into());
            }
            Body::Stored(position) => {
                out.put_u8(STORED);
                put_position(position, out);
            }
            Body::Failed { session } => begin(FAILED, session),
            Body::Confirm(round) => begin(CONFIRM, round),
            Body::Confirmed(round) => begin(CONFIRMED, round),
        }
        let (Body::Entry { records, .. } | Body::Part { records, .. }) = self.body else {
            return &[];
        };
        put_length(records.len(), out);
        records
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// Unless `bytes` are exactly one message, whose positions can exist in its term.
    pub fn read(bytes: &'m [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let term = reader.u64()?;
        if term > INDEX_MAX {
            return Err(CodecError::Unknown);
        }
        let position = |reader: &mut Reader<'_>| read_position(term, reader);
        let optional = |reader: &mut Reader<'_>| read_optional(term, reader);
        let body = match reader.u8()? {
            FENCE => Body::Fence(reader.u64()?),
            LEAD => Body::Lead,
            PROMISE => Body::Promise {
                request: reader.u64()?,
                progress: Progress::read_up_to(term, &mut reader)?,
            },
            FAILED => Body::Failed { session: reader.u64()? },
            SUBSCRIBE => Body::Subscribe {
                session: reader.u64()?,
                held: optional(&mut reader)?,
                from: optional(&mut reader)?,
                keys: read_with_length(&mut reader)?,
            },
            REWIND => Body::Rewind { session: reader.u64()?, to: position(&mut reader)? },
            ACCEPT => Body::Accept {
                session: reader.u64()?,
                end: position(&mut reader)?,
                copy: *[CopyScope::Nothing, CopyScope::Keys, CopyScope::All]
                    .get(usize::from(reader.u8()?))
                    .ok_or(CodecError::Unknown)?,
            },
            ENTRY => Body::Entry {
                session: reader.u64()?,
                position: position(&mut reader)?,
                records: read_with_length(&mut reader)?,
            },
            PART => Body::Part {
                session: reader.u64()?,
                number: reader.u64()?,
                index: reader.u64()?,
                is_last: flag(&mut reader)?,
                records: read_with_length(&mut reader)?,
            },
            STORED => Body::Stored(position(&mut reader)?),
            CONFIRM => Body::Confirm(reader.u64()?),
            CONFIRMED => Body::Confirmed(reader.u64()?),
            _ => return Err(CodecError::Unknown),
        };
        reader.end()?;
        Ok(Self { term, body })
    }
}

impl Progress {
    /// Appends the encoded progress.
    pub fn write(self, out: &mut Vec<u8>) {
        [self.data, self.bound, self.fallback].into_iter().for_each(|it| put_optional(it, out));
    }

    /// Decodes a progress.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Self::read_up_to(INDEX_MAX, reader)
    }

    fn read_up_to(term_max: u64, reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let mut next = || read_optional(term_max, reader);
        Ok(Self { data: next()?, bound: next()?, fallback: next()? })
    }
}

/// Appends a length as a `u32`. If that cannot hold it, it follows [`u32::MAX`] as a `u64`.
pub fn put_length(length: usize, out: &mut Vec<u8>) {
    let short = u32::try_from(length).unwrap_or(u32::MAX);
    out.put_u32(short);
    if short == u32::MAX {
        out.put_u64(length as u64);
    }
}

/// Reads a [length](put_length), and as many bytes.
///
/// # Errors
/// If fewer are left.
pub fn read_with_length<'b>(reader: &mut Reader<'b>) -> Result<&'b [u8], CodecError> {
    let length = match reader.u32()? {
        u32::MAX => reader.u64()?,
        short => short.into(),
    };
    reader.take(length as usize)
}

fn read_position(term_max: u64, reader: &mut Reader<'_>) -> Result<Position, CodecError> {
    let position = Position { term: reader.u64()?, index: reader.u64()? };
    let is_valid = position.term <= term_max && position.index <= INDEX_MAX;
    is_valid.then_some(position).ok_or(CodecError::Unknown)
}

fn read_optional(term_max: u64, reader: &mut Reader<'_>) -> Result<Option<Position>, CodecError> {
    flag(reader)?.then(|| read_position(term_max, reader)).transpose()
}

fn put_position(position: Position, out: &mut Vec<u8>) {
    out.put_u64(position.term);
    out.put_u64(position.index);
}

fn put_optional(position: Option<Position>, out: &mut Vec<u8>) {
    out.put_u8(position.is_some().into());
    position.into_iter().for_each(|it| put_position(it, out));
}

fn flag(reader: &mut Reader<'_>) -> Result<bool, CodecError> {
    match reader.u8()? {
        byte @ (0 | 1) => Ok(byte == 1),
        _ => Err(CodecError::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_is_read_as_written_and_no_prefix_or_extension_is_accepted() {
        let (session, position, records) = (7, Position { term: 2, index: 3 }, &b"records"[..]);
        for body in [
            Body::Fence(1),
            Body::Failed { session },
            Body::Lead,
            Body::Promise {
                request: 1,
                progress: Progress { data: None, bound: Some(position), fallback: Some(position) },
            },
            Body::Subscribe { session, held: Some(position), from: None, keys: records },
            Body::Rewind { session, to: position },
            Body::Accept { session, end: position, copy: CopyScope::Keys },
            Body::Entry { session, position, records },
            Body::Part { session, number: 4, index: 5, is_last: true, records },
            Body::Stored(position),
            Body::Confirm(8),
            Body::Confirmed(9),
        ] {
            let (message, mut bytes) = (Message { term: 6, body }, Vec::new());
            message.write(&mut bytes);
            assert_eq!(Message::read(&bytes), Ok(message));
            assert!((0..bytes.len()).all(|length| Message::read(&bytes[..length]).is_err()));
            bytes.push(0);
            assert_eq!(Message::read(&bytes), Err(CodecError::Trailing));
        }
    }

    #[test]
    fn only_a_length_that_four_bytes_cannot_hold_takes_more() {
        let encoded = |length| {
            let mut bytes = Vec::new();
            put_length(length, &mut bytes);
            bytes
        };
        assert_eq!(encoded(0xffff_fffe), [254, 255, 255, 255]);
        assert_eq!(encoded(0xffff_ffff), [255, 255, 255, 255, 255, 255, 255, 255, 0, 0, 0, 0]);
        assert_eq!(encoded(0x1_0000_0002), [255, 255, 255, 255, 2, 0, 0, 0, 1, 0, 0, 0]);
        let long = [255, 255, 255, 255, 2, 0, 0, 0, 0, 0, 0, 0, 7, 8, 9];
        assert_eq!(read_with_length(&mut Reader::new(&long)), Ok(&[7, 8][..]));
        assert_eq!(read_with_length(&mut Reader::new(&[255; 20])), Err(CodecError::Truncated));
    }

    #[test]
    fn a_term_that_no_roster_can_reach_is_refused() {
        let mut bytes = Vec::new();
        Message { term: u64::MAX, body: Body::Lead }.write(&mut bytes);
        assert_eq!(Message::read(&bytes), Err(CodecError::Unknown));
    }

    #[test]
    fn a_position_of_a_later_term_or_of_no_possible_log_is_refused() {
        for position in [Position { term: 7, index: 1 }, Position { term: 1, index: u64::MAX }] {
            let mut bytes = Vec::new();
            Message { term: 6, body: Body::Stored(position) }.write(&mut bytes);
            assert_eq!(Message::read(&bytes), Err(CodecError::Unknown));
        }
    }
}
