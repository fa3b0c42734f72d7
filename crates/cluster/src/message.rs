//! Wire format of the messages between nodes about keys and data.
//!
//! A frame's body is a sequence of length-prefixed messages, so the value of a record is simply the
//! rest of its message and is read without a copy. Decoders accept any bytes and return
//! [`CodecError`] instead of guessing. Requests carry the digest of the roster (the agreed
//! membership) under which their sender located the key (`stamp`): a replica with a different
//! roster reports the mismatch instead of acting, and both nodes update their rosters before the
//! operation is retried.
//!
//! ```text
//! body     length u32 | message | length u32 | message | ...
//! message  tag u8 | fields in the order of their declaration | length-prefixed key | the rest
//! record   version u64 | bits u8 | deadline u64? | flags u32? | marks u8? | token u64? | form u8? | value: the rest
//! ```

use ringlane_cluster_types::record::{Content, Form, Live, Record};
use ringlane_cluster_types::version::Version;
use ringlane_ring::Point;
use ringlane_types::key::Key;
use ringlane_types::request::{Consistency, Value};
use ringlane_types::time::Deadline;
use ringlane_types::wire::{CodecError, Reader, Writer};
use ringlane_types::{ValueType, codec};

mod collection;
mod key_events;
mod lease;
mod leave;
mod legacy;
mod live_changes;
mod node;
mod outcome;
#[cfg(test)]
mod tests;
mod transaction;
mod wait;

pub use collection::CollectionMessage;
pub use key_events::KeyEventMessage;
pub use lease::LeaseMessage;
pub use leave::{ForgottenNode, LeaveMessage};
pub use legacy::intent::{IntentMessage, KeyReport, ReplicaReport, Sighting};
pub use legacy::intent::{put_rows, read_rows};
pub use legacy::migration::{MigrationMessage, MigrationStage};
pub use live_changes::LiveChangesMessage;
pub use node::{LoadedLog, MessageOrigin, NodeMessage};
pub use outcome::{ForwardOutcome, ReadOutcome, WriteOutcome};
pub use transaction::{CommitState, Entry, TransactionMessage};
pub use wait::{WaitNote, Waiter};

/// Identifies an operation in its coordinator's table, to route the reply. Never reused for another
/// operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct OperationId(pub u64);

impl OperationId {
    /// The number of low bits that index the table. The rest of the lower half counts rounds.
    pub const SLOT_BITS: u32 = 20;
}

/// The role in which a node gets a [`Forward`]. Only a cluster with several groups uses the last three.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// A replica that coordinates the request.
    Coordinator {
        /// Digest of the sender's roster.
        stamp: u64,
    },
    /// The leader of the key's group.
    Leader {
        /// The term that the sender knew when it first sent a write.
        term: u64,
    },
    /// That leader, if it has executed this earlier request of the sender.
    LeaderAfter(OperationId),
    /// Any member of the group, for a read that does without the leader.
    Replica,
}

impl Route {
    /// Its bits in the consistency byte.
    const MASK: u8 = 0x60;

    /// Those bits, and a number.
    fn to_fields(self) -> (u8, u64) {
        match self {
            Self::Coordinator { stamp } => (0, stamp),
            Self::Leader { term } => (0x20, term),
            Self::LeaderAfter(id) => (0x40, id.0),
            Self::Replica => (0x60, 0),
        }
    }

    fn from_fields(code: u8, number: u64) -> Self {
        match code & Self::MASK {
            0 => Self::Coordinator { stamp: number },
            0x20 => Self::Leader { term: number },
            0x40 => Self::LeaderAfter(OperationId(number)),
            _ => Self::Replica,
        }
    }
}

/// A request that another node is asked to coordinate.
#[derive(Clone, Copy, Debug)]
pub struct Forward<'b> {
    /// The sender's operation.
    pub operation: OperationId,
    /// What the sender takes the receiver for.
    pub route: Route,
    /// How many replicas must take part.
    pub consistency: Consistency,
    /// Where the request's key is on the ring. The sender knows it already, and
    /// computing it again by MD5 would be a tenth of the cost of a forwarded get.
    pub point: Point,
    /// A version that the write must exceed: the sender has already tried the write under that
    /// version, and some replicas may hold it.
    pub after: Version,
    /// The write must use exactly the version `after`, or fail. To a leader, this says that the write is repeated.
    pub is_fixed: bool,
    /// The request as encoded by the codec.
    pub request: &'b [u8],
}

/// One message about keys and data.
#[derive(Clone, Copy, Debug)]
pub enum Message<'b> {
    /// Apply this record and report the outcome.
    Write {
        /// The writer's operation.
        operation: OperationId,
        /// Digest of the sender's roster.
        stamp: u64,
        /// The version that the write was computed from: the replica must hold nothing newer.
        guard: Option<Version>,
        /// The key.
        key: Key<'b>,
        /// The record to apply.
        record: Record<'b>,
    },
    /// Reply to [`Message::Write`].
    WriteReply {
        /// The writer's operation.
        operation: OperationId,
        /// The outcome of the write.
        outcome: WriteOutcome,
    },
    /// Report what you know about a key.
    Read {
        /// The reader's operation.
        operation: OperationId,
        /// Digest of the sender's roster.
        stamp: u64,
        /// The reader's version; a record of the same version is not sent.
        known: Version,
        /// The version for which the reader wants a promise, and under which it will write the
        /// value computed from the reply; [`Version::NONE`] if it only reads.
        promise: Version,
        /// The key.
        key: Key<'b>,
    },
    /// Reply to [`Message::Read`] and [`Message::Fetch`].
    ReadReply {
        /// The reader's operation.
        operation: OperationId,
        /// What the replica knows.
        outcome: ReadOutcome<'b>,
    },
    /// Report your record of a key that the sender gained with the roster of this epoch.
    Fetch {
        /// The reader's operation.
        operation: OperationId,
        /// The epoch.
        epoch: u64,
        /// The key.
        key: Key<'b>,
    },
    /// Store this record if it is newer: a repair, a hint, or part of a range transfer.
    Merge {
        /// Returned in the reply; 0 requests no reply.
        ticket: u64,
        /// The key.
        key: Key<'b>,
        /// The record.
        record: Record<'b>,
    },
    /// Reply to [`Message::Merge`]: the replica holds this record or a newer one.
    Merged {
        /// The ticket.
        ticket: u64,
    },
    /// Coordinate this request, and do not forward it.
    Forward(Forward<'b>),
    /// Reply to [`Message::Forward`].
    ForwardReply {
        /// The sender's operation.
        operation: OperationId,
        /// The outcome of the request.
        outcome: ForwardOutcome,
        /// The version that the request wrote or found.
        version: Version,
        /// The response as encoded by the codec.
        response: &'b [u8],
    },
}

mod tag {
    pub(super) const WRITE: u8 = 1;
    pub(super) const WRITE_GUARDED: u8 = 2;
    pub(super) const WRITE_REPLY: u8 = 3;
    pub(super) const READ: u8 = 4;
    pub(super) const READ_REPLY: u8 = 5;
    pub(super) const FETCH: u8 = 6;
    pub(super) const MERGE: u8 = 7;
    pub(super) const MERGED: u8 = 8;
    pub(super) const FORWARD: u8 = 9;
    pub(super) const FORWARD_REPLY: u8 = 10;
}

/// Bytes of a [`Message::Forward`] before its request.
const FORWARD_HEAD_BYTES: usize = 1 + 8 + 8 + 1 + 4 + 8;

/// Flag in the consistency byte of a [`Message::Forward`] whose version is fixed.
const FIXED: u8 = 0x80;

/// Bits of a record: which fields are present.
mod bit {
    pub(super) const LIVE: u8 = 1;
    pub(super) const DEADLINE: u8 = 2;
    pub(super) const FLAGS: u8 = 4;
    pub(super) const MARKS: u8 = 8;
    pub(super) const TOKEN: u8 = 16;
    pub(super) const FORM: u8 = 32;
    pub(super) const KNOWN: u8 = LIVE | DEADLINE | FLAGS | MARKS | TOKEN | FORM;
}

/// Form codes in addition to the value types' numbers.
const LARGE: u8 = 0x80;
const AMENDED: u8 = 0x81;

impl<'b> Message<'b> {
    /// Whether `message` is a forwarded request, or the reply to one.
    #[inline]
    pub fn is_forwarding(message: &[u8]) -> bool {
        matches!(message.first(), Some(&(tag::FORWARD | tag::FORWARD_REPLY)))
    }

    /// Appends the message with a length prefix.
    pub fn write(&self, out: &mut Vec<u8>) {
        behind_length(out, |out| self.write_fields(out));
    }

    /// Appends the reply to a forwarded request; `respond` appends the encoded response, directly
    /// from where the value is stored.
    #[inline]
    pub fn write_reply(
        operation: OperationId,
        version: Version,
        out: &mut Vec<u8>,
        respond: impl FnOnce(&mut Vec<u8>),
    ) {
        behind_length(out, |out| {
            let outcome = ForwardOutcome::Replied;
            Message::ForwardReply { operation, outcome, version, response: b"" }.write_fields(out);
            respond(out);
        });
    }

    fn write_fields(&self, out: &mut Vec<u8>) {
        match *self {
            Message::Write { operation, stamp, guard, key, record } => {
                out.put_u8(if guard.is_some() { tag::WRITE_GUARDED } else { tag::WRITE });
                out.put_u64(operation.0);
                out.put_u64(stamp);
                if let Some(base) = guard {
                    out.put_u64(base.0);
                }
                out.put_key(key);
                write_record(&record, out);
            }
            Message::WriteReply { operation, outcome } => {
                out.put_u8(tag::WRITE_REPLY);
                out.put_u64(operation.0);
                outcome.write(out);
            }
            Message::Read { operation, stamp, known, promise, key } => {
                out.put_u8(tag::READ);
                out.put_u64(operation.0);
                out.put_u64(stamp);
                out.put_u64(known.0);
                out.put_u64(promise.0);
                out.put_key(key);
            }
            Message::ReadReply { operation, outcome } => {
                out.put_u8(tag::READ_REPLY);
                out.put_u64(operation.0);
                outcome.write(out);
            }
            Message::Fetch { operation, epoch, key } => {
                out.put_u8(tag::FETCH);
                out.put_u64(operation.0);
                out.put_u64(epoch);
                out.put_key(key);
            }
            Message::Merge { ticket, key, record } => {
                out.put_u8(tag::MERGE);
                out.put_u64(ticket);
                out.put_key(key);
                write_record(&record, out);
            }
            Message::Merged { ticket } => {
                out.put_u8(tag::MERGED);
                out.put_u64(ticket);
            }
            Message::Forward(forward) => {
                let Forward { operation, route, consistency, point, after, is_fixed, request } =
                    forward;
                let start = out.len();
                out.put_u8(tag::FORWARD);
                out.put_u64(operation.0);
                let (bits, number) = route.to_fields();
                out.put_u64(number);
                out.put_u8(consistency as u8 | bits | if is_fixed { FIXED } else { 0 });
                out.put_u32(point.0);
                out.put_u64(after.0);
                debug_assert!(out.len() - start == FORWARD_HEAD_BYTES, "`key_of` looks behind it");
                out.put(request);
            }
            Message::ForwardReply { operation, outcome, version, response } => {
                out.put_u8(tag::FORWARD_REPLY);
                out.put_u64(operation.0);
                outcome.write(out);
                out.put_u64(version.0);
                out.put(response);
            }
        }
    }

    /// Returns the key whose record the receiver of the message `bytes` will access. Replies have
    /// no key and are not examined.
    #[inline]
    pub fn key_of(bytes: &'b [u8]) -> Option<Key<'b>> {
        match *bytes.first()? {
            tag::FORWARD => {
                let (bytes, hash) = codec::decode_key(bytes.get(FORWARD_HEAD_BYTES..)?).ok()?;
                Some(Key { database: hash.database(), bytes })
            }
            tag::WRITE | tag::WRITE_GUARDED | tag::READ | tag::FETCH | tag::MERGE => {
                match Message::read(bytes).ok()? {
                    Message::Write { key, .. }
                    | Message::Read { key, .. }
                    | Message::Fetch { key, .. }
                    | Message::Merge { key, .. } => Some(key),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    /// Whether the message `bytes` is a request to coordinate.
    #[inline]
    pub fn is_forward(bytes: &[u8]) -> bool {
        bytes.first() == Some(&tag::FORWARD)
    }

    /// Whether the message `bytes` is a reply to one of the receiver's messages.
    #[inline]
    pub fn is_reply(bytes: &[u8]) -> bool {
        let replies = [tag::WRITE_REPLY, tag::READ_REPLY, tag::MERGED, tag::FORWARD_REPLY];
        let others =
            [transaction::RECORDS, collection::RECORDS, collection::PIECE, legacy::intent::REPORT];
        bytes.first().is_some_and(|tag| replies.contains(tag) || others.contains(tag))
    }

    /// Returns the operation whose record the receiver will access, if `bytes` is a reply to
    /// [`Message::Read`] or [`Message::Fetch`].
    #[inline]
    pub fn replied_read(bytes: &[u8]) -> Option<OperationId> {
        let mut reader = Reader::new(bytes);
        let tag = reader.u8().ok()?;
        (tag == tag::READ_REPLY).then_some(OperationId(reader.u64().ok()?))
    }

    /// Decodes the message `bytes`, rejecting trailing bytes.
    pub fn read(bytes: &'b [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let message = match reader.u8()? {
            written @ (tag::WRITE | tag::WRITE_GUARDED) => {
                let operation = OperationId(reader.u64()?);
                let stamp = reader.u64()?;
                let guard = match written {
                    tag::WRITE_GUARDED => Some(Version(reader.u64()?)),
                    _ => None,
                };
                let key = reader.key()?;
                let record = read_record(&mut reader)?;
                Message::Write { operation, stamp, guard, key, record }
            }
            tag::WRITE_REPLY => {
                let operation = OperationId(reader.u64()?);
                let outcome = WriteOutcome::read(&mut reader)?;
                Message::WriteReply { operation, outcome }
            }
            tag::READ => {
                let operation = OperationId(reader.u64()?);
                let stamp = reader.u64()?;
                let known = Version(reader.u64()?);
                let promise = Version(reader.u64()?);
                Message::Read { operation, stamp, known, promise, key: reader.key()? }
            }
            tag::READ_REPLY => {
                let operation = OperationId(reader.u64()?);
                let outcome = ReadOutcome::read(&mut reader)?;
                Message::ReadReply { operation, outcome }
            }
            tag::FETCH => {
                let operation = OperationId(reader.u64()?);
                let epoch = reader.u64()?;
                Message::Fetch { operation, epoch, key: reader.key()? }
            }
            tag::MERGE => {
                let ticket = reader.u64()?;
                let key = reader.key()?;
                let record = read_record(&mut reader)?;
                Message::Merge { ticket, key, record }
            }
            tag::MERGED => Message::Merged { ticket: reader.u64()? },
            tag::FORWARD => {
                let operation = OperationId(reader.u64()?);
                let number = reader.u64()?;
                let code = reader.u8()?;
                let consistency = Consistency::from_code(code & !(FIXED | Route::MASK))
                    .ok_or(CodecError::Unknown)?;
                let point = Point(reader.u32()?);
                let after = Version(reader.u64()?);
                Message::Forward(Forward {
                    operation,
                    route: Route::from_fields(code, number),
                    consistency,
                    point,
                    after,
                    is_fixed: code & FIXED != 0,
                    request: reader.rest(),
                })
            }
            tag::FORWARD_REPLY => {
                let operation = OperationId(reader.u64()?);
                let outcome = ForwardOutcome::read(&mut reader)?;
                let version = Version(reader.u64()?);
                Message::ForwardReply { operation, outcome, version, response: reader.rest() }
            }
            _ => return Err(CodecError::Unknown),
        };
        reader.end()?;
        Ok(message)
    }
}

/// Whether a message belongs to the streams or tunnels of the replicated log.
pub fn is_of_log(message: &[u8]) -> bool {
    matches!(message.first(), Some(40..=43))
}

/// Appends what `write` appends, with its length before it.
#[inline]
pub fn behind_length(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.put_u32(0);
    write(out);
    let bytes = out.len() - start - 4;
    assert!(
        bytes <= ringlane_cluster_types::link::BODY_BYTES_MAX,
        "a message of {bytes} bytes fits no frame"
    );
    let bytes = bytes as u32;
    out[start..start + 4].copy_from_slice(&bytes.to_le_bytes());
}

/// Appends a record, which extends to the end of its message.
pub fn write_record(record: &Record<'_>, out: &mut Vec<u8>) {
    out.put_u64(record.version.0);
    let Content::Live(live) = &record.content else {
        return out.put_u8(0);
    };
    let set = |condition: bool, bit: u8| if condition { bit } else { 0 };
    out.put_u8(
        bit::LIVE
            | set(!live.deadline.is_never(), bit::DEADLINE)
            | set(live.flags != 0, bit::FLAGS)
            | set(live.marks != 0, bit::MARKS)
            | set(live.token.is_some(), bit::TOKEN)
            | set(live.form != Form::STRING, bit::FORM),
    );
    if !live.deadline.is_never() {
        out.put_u64(live.deadline.as_millis());
    }
    if live.flags != 0 {
        out.put_u32(live.flags);
    }
    if live.marks != 0 {
        out.put_u8(live.marks);
    }
    if let Some(token) = live.token {
        out.put_u64(token);
    }
    match live.form {
        Form::STRING => {}
        Form::Whole(value_type) => out.put_u8(value_type as u8),
        Form::Large => out.put_u8(LARGE),
        Form::Amended => out.put_u8(AMENDED),
    }
    live.value.parts().for_each(|part| out.put(part));
}

/// Decodes the whole rest as a record.
pub fn read_record<'b>(reader: &mut Reader<'b>) -> Result<Record<'b>, CodecError> {
    let version = Version(reader.u64()?);
    let bits = reader.u8()?;
    let has = |bit| bits & bit != 0;
    if bits & !bit::KNOWN != 0 || (bits != 0 && !has(bit::LIVE)) {
        return Err(CodecError::Unknown);
    }
    if bits == 0 {
        return Ok(Record::deleted(version));
    }
    let deadline = if has(bit::DEADLINE) { reader.u64()? } else { Deadline::NEVER.as_millis() };
    let live = Live {
        deadline: Deadline::from_millis(deadline),
        flags: if has(bit::FLAGS) { reader.u32()? } else { 0 },
        marks: if has(bit::MARKS) { reader.u8()? } else { 0 },
        token: has(bit::TOKEN).then(|| reader.u64()).transpose()?,
        form: if has(bit::FORM) { read_form(reader.u8()?)? } else { Form::STRING },
        value: Value::Whole(reader.rest()),
    };
    Ok(Record { version, content: Content::Live(live) })
}

fn read_form(code: u8) -> Result<Form, CodecError> {
    match (code, ValueType::from_bits(code)) {
        (LARGE, _) => Ok(Form::Large),
        (AMENDED, _) => Ok(Form::Amended),
        (_, ValueType::String) => Err(CodecError::Unknown),
        (_, value_type) => Ok(Form::Whole(value_type)),
    }
}

/// An iterator over the messages of a frame's body. Stops at the first truncated message.
pub struct Messages<'b> {
    rest: Reader<'b>,
}

impl<'b> Messages<'b> {
    /// Iterates over the messages in `body`.
    pub fn new(body: &'b [u8]) -> Self {
        Self { rest: Reader::new(body) }
    }
}

impl<'b> Iterator for Messages<'b> {
    /// The bytes of one message, or an error if the rest is malformed.
    type Item = Result<&'b [u8], CodecError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.left() == 0 {
            return None;
        }
        let message = self.rest.long();
        if message.is_err() {
            self.rest.rest();
        }
        Some(message)
    }
}
