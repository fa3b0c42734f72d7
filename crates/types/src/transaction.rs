//! Encodes a cluster transaction as a single request: its steps and their outcome.
//!
//! The transaction is a [`KeyCommand::Transaction`] call on its first key, so it is forwarded,
//! bounded and abandoned like any other write. All its keys have the same
//! [`hash_tag`](crate::key::hash_tag), and therefore the same replicas and cores.
//!
//! ```text
//! steps    length u32 | role u8 | CAS token u64? | deadline u64?
//!          | request as encoded by the codec | ...
//! replies  length u32 | response as encoded by the codec | ...
//! ```

use crate::call::{Call, KeyCommand};
use crate::codec::{self, CodecError};
use crate::data::{DataItem, DataWriter, EncodedResp};
use crate::request::{Operation, Request, Response};
use crate::time::Deadline;
use crate::wire::{Reader, Writer};

mod expected;
mod message;

pub use expected::{ESTIMATE_BYTES_MAX, ReplySizeEstimate, SHORT_REPLY_BYTES};
pub use message::{Receivers, StepMessage};

/// Maximum steps of a transaction, and keys that they name: some work visits all in one turn.
pub const STEPS_MAX: usize = KEYS_MAX;
/// Maximum keys of a transaction, including those that its programs discover.
pub const KEYS_MAX: usize = 16 << 10;

/// The error for a transaction that is too large for its coordinator to hold or to send to the
/// replicas.
pub const TOO_LARGE: &[u8] =
    b"-ERR in a cluster a transaction reads or changes too much: nothing was performed\r\n";

/// The error for a transaction with more than [`STEPS_MAX`] steps or keys, or too many bytes.
pub const TOO_LONG: &[u8] =
    b"-ERR in a cluster a transaction has at most 16384 keys and commands of \
    one {tag}, and about --max-item-size: nothing was performed\r\n";

/// The error for a multi-key command that old and new nodes would execute differently.
pub const MIXED_VERSIONS: &str =
    "TRYAGAIN this command is available after `ringlane cluster finalize`";

/// [`MIXED_VERSIONS`] as a reply.
pub const MIXED_VERSIONS_REPLY: &[u8] =
    b"-TRYAGAIN this command is available after `ringlane cluster finalize`\r\n";

/// The lowest link version whose nodes accept a request.
pub fn link_version_of(request: &Request<'_>) -> u16 {
    match request.operation {
        _ if request.key.is_empty() => 18,
        Operation::Call(Call { function: KeyCommand::Transaction, arguments, .. }) => {
            let steps = TransactionStep::read_all(arguments.0).flatten();
            steps.map(|step| link_version_of(&step.request)).max().unwrap_or(17)
        }
        Operation::Call(call) => call.function.link_version(),
        _ => 17,
    }
}

/// The state of a watched key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchedState {
    /// No item.
    Nothing,
    /// No item, with the mark of the key's last removal. Later removals have higher marks.
    NothingSince(u64),
    /// An item with this CAS token and deadline.
    Item(u64, Deadline),
}

impl WatchedState {
    /// Whether the watched key is unchanged, given its current state `found`. `removal` returns the
    /// mark of the key's last removal.
    pub fn holds(self, found: Self, removal: impl FnOnce() -> u64) -> bool {
        match self {
            // A mark that has been forgotten is lower.
            Self::NothingSince(mark) => found == Self::Nothing && removal() <= mark,
            seen => seen == found,
        }
    }
}

/// Encodes the content of the [`Response::Data`] that reports [`WatchedState::NothingSince`] to
/// WATCH.
pub fn absence(mark: u64) -> Vec<u8> {
    let mut data = Vec::new();
    DataWriter(&mut data).integer(mark as i64);
    data
}

/// The role of a request in a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The request is not executed. The transaction executes only if the request's key is in this
    /// state.
    Condition(WatchedState),
    /// The request is executed regardless of the outcome of the other steps.
    Command,
    /// Like `Command`, for an inspection whose miss is reported as an [`absence`].
    Watch,
    /// The request is not executed, and has no reply. It carries a [`StepMessage`]. Since link version 19.
    Message,
    /// A part of RENAME or a similar command in link version 17. The transaction is refused with
    /// [`MIXED_VERSIONS`].
    Obsolete,
}

/// One request of a transaction.
#[derive(Clone, Copy, Debug)]
pub struct TransactionStep<'b> {
    /// The role of the request.
    pub role: Role,
    /// The request. Only the database bits of its hash are encoded.
    pub request: Request<'b>,
}

impl<'b> TransactionStep<'b> {
    /// Appends this step to a list of steps.
    pub fn write(&self, steps: &mut Vec<u8>) {
        let request = Request { hash: self.request.hash.public(), ..self.request };
        let (role, numbers): (u8, &[u64]) = match self.role {
            Role::Command => (0, &[]),
            Role::Condition(WatchedState::Nothing) => (2, &[]),
            Role::Condition(WatchedState::Item(cas, deadline)) => (3, &[cas, deadline.as_millis()]),
            Role::Obsolete => (4, &[]),
            Role::Condition(WatchedState::NothingSince(mark)) => (5, &[mark]),
            Role::Watch => (6, &[]),
            Role::Message => (7, &[]),
        };
        let bytes = codec::encoded_request_bytes(&request);
        steps.put_u32((1 + size_of_val(numbers) + bytes) as u32);
        steps.put_u8(role);
        numbers.iter().for_each(|number| steps.put_u64(*number));
        let start = steps.len();
        steps.resize(start + bytes, 0);
        codec::encode_request(&request, &mut steps[start..]);
    }

    /// Appends a [`Role::Command`] whose request is already encoded, with its public hash.
    pub fn write_command(request: &[u8], steps: &mut Vec<u8>) {
        steps.put_u32(1 + request.len() as u32);
        steps.put_u8(0);
        steps.extend_from_slice(request);
    }

    /// Decodes the steps of a list, which may hold arbitrary bytes.
    pub fn read_all(steps: &'b [u8]) -> impl Iterator<Item = Result<Self, CodecError>> {
        Reader::new(steps).longs().map(|step| Self::read(step?))
    }

    /// Returns the step at byte offset `at` of a list, and the offset of the next step.
    pub fn at(steps: &'b [u8], at: usize) -> Option<(Self, usize)> {
        let mut reader = Reader::new(steps.get(at..)?);
        let step = Self::read(reader.long().ok()?).ok()?;
        Some((step, steps.len() - reader.left()))
    }

    fn read(step: &'b [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(step);
        let role = match reader.u8()? {
            // Code 1 marked a command whose lack of memory aborts the transaction, as any does now.
            0 | 1 => Role::Command,
            2 => Role::Condition(WatchedState::Nothing),
            3 => Role::Condition(WatchedState::Item(
                reader.u64()?,
                Deadline::from_millis(reader.u64()?),
            )),
            4 | 16..34 => Role::Obsolete,
            5 => Role::Condition(WatchedState::NothingSince(reader.u64()?)),
            6 => Role::Watch,
            7 => Role::Message,
            _ => return Err(CodecError::Unknown),
        };
        let request = codec::decode_request(reader.rest())?;
        match steps_of(&request.operation) {
            Some(_) => Err(CodecError::Unknown),
            None => Ok(Self { role, request }),
        }
    }
}

/// The list of steps, if the operation is a transaction.
#[inline]
pub fn steps_of<'b>(operation: &Operation<'b>) -> Option<&'b [u8]> {
    match operation {
        Operation::Call(Call { function: KeyCommand::Transaction, arguments, .. }) => {
            Some(arguments.0)
        }
        _ => None,
    }
}

/// The words of a script's step before the number of its keys.
pub const SCRIPT_HEAD_WORDS: usize = 7;

/// The keys that a script declares, if the operation is the step of one.
pub fn declared_keys<'b>(
    operation: &Operation<'b>,
) -> Option<impl Iterator<Item = &'b [u8]> + use<'b>> {
    let Operation::Call(Call { function: KeyCommand::Script, mut arguments, .. }) = *operation
    else {
        return None;
    };
    let count = str::from_utf8(arguments.nth(SCRIPT_HEAD_WORDS)?).ok()?.parse().ok()?;
    Some(arguments.take(count))
}

/// Returns the state that WATCH records from the response to a read.
pub fn seen_in(response: &Response<'_>) -> WatchedState {
    match response {
        Response::Hit(hit) => WatchedState::Item(hit.cas, hit.deadline),
        Response::Data(EncodedResp(data)) => match EncodedResp(data).next() {
            Some(DataItem::Integer(mark)) => WatchedState::NothingSince(mark as u64),
            _ => WatchedState::Nothing,
        },
        Response::Backing(it) => it.uncommitted().as_ref().map_or(WatchedState::Nothing, seen_in),
        _ => WatchedState::Nothing,
    }
}

/// The outcome of a transaction that reached its replicas. Any other response gives the reason for
/// a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionOutcome<'b> {
    /// The replies, one for each executed step. If a leader has published the messages, one more follows, whose data has
    /// a `u32` for each [`Role::Message`]: the number of its receivers.
    Executed(&'b [u8]),
    /// Nothing was done: a condition does not hold.
    Changed,
    /// Nothing was executed: the replies need this reply limit.
    NeedsCapacity(u32),
}

impl<'b> TransactionOutcome<'b> {
    /// Encodes the outcome as the content of a [`Response::Data`].
    pub fn to_data(self) -> Vec<u8> {
        let mut data = Vec::new();
        match self {
            Self::Executed(replies) => DataWriter(&mut data).bytes(replies),
            Self::Changed => DataWriter(&mut data).null(),
            Self::NeedsCapacity(bytes) => DataWriter(&mut data).integer(bytes.into()),
        }
        data
    }

    /// Decodes the outcome from a response; `None` for a failure.
    pub fn of(response: &Response<'b>) -> Option<Self> {
        let Response::Data(EncodedResp(data)) = *response else { return None };
        match EncodedResp(data).next()? {
            DataItem::Bytes(replies) => Some(Self::Executed(replies)),
            DataItem::Null => Some(Self::Changed),
            DataItem::Integer(bytes) => bytes.try_into().ok().map(Self::NeedsCapacity),
            _ => None,
        }
    }
}

/// Appends a response to an encoded list of replies.
pub fn push_reply(replies: &mut Vec<u8>, response: &Response<'_>) {
    replies.extend_from_slice(&(codec::encoded_response_bytes(response) as u32).to_le_bytes());
    codec::append_response(response, replies);
}

/// Decodes the responses in a list of replies, which may hold arbitrary bytes.
pub fn replies_in(replies: &[u8]) -> impl Iterator<Item = Result<Response<'_>, CodecError>> {
    encoded_replies_in(replies).map(|reply| codec::decode_response(reply?))
}

/// Like [`replies_in`], without decoding the responses.
pub fn encoded_replies_in(replies: &[u8]) -> impl Iterator<Item = Result<&[u8], CodecError>> {
    Reader::new(replies).longs()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::Arguments;
    use crate::request::Store;

    fn written(role: Role, operation: Operation<'_>) -> Vec<u8> {
        let mut steps = Vec::new();
        let request = Request { key: b"key", hash: Default::default(), operation };
        TransactionStep { role, request }.write(&mut steps);
        steps
    }

    #[test]
    fn steps_read_back_and_truncated_ones_are_refused() {
        let seen = [
            WatchedState::Nothing,
            WatchedState::NothingSince(8),
            WatchedState::Item(7, Deadline::from_millis(9)),
        ];
        for role in [Role::Command, Role::Obsolete, Role::Watch, Role::Message]
            .into_iter()
            .chain(seen.map(Role::Condition))
        {
            let steps = written(role, Operation::Store(Store::set(b"value")));
            let read: Vec<_> = TransactionStep::read_all(&steps).map(Result::unwrap).collect();
            assert_eq!(written(read[0].role, read[0].request.operation), steps);
            assert_eq!((read.len(), read[0].role), (1, role));
            for end in 1..steps.len() {
                assert!(TransactionStep::read_all(&steps[..end]).all(|step| step.is_err()));
            }
        }
    }

    #[test]
    fn no_transaction_is_a_step_of_another() {
        let inner = Operation::Call(Call::new(KeyCommand::Transaction, Arguments(b"")));
        let steps = written(Role::Command, inner);
        assert!(TransactionStep::read_all(&steps).next().unwrap().is_err());
    }

    #[test]
    fn outcomes_read_back() {
        use TransactionOutcome::*;
        for outcome in [Executed(b"\r\n\0"), Changed, NeedsCapacity(u32::MAX)] {
            let data = outcome.to_data();
            assert_eq!(TransactionOutcome::of(&Response::Data(EncodedResp(&data))), Some(outcome));
        }
        assert_eq!(TransactionOutcome::of(&Response::Data(EncodedResp(b"-ERR no\r\n"))), None);
    }
}
