//! A transaction of a cluster, as one request: its steps, and what has come of them.
//!
//! It is a call of [`Function::Transaction`] on its first key, so it is forwarded, bounded and given up like any
//! write. All its keys have one [`hash_tag`](crate::key::hash_tag), and therefore the same replicas and cores.
//!
//! ```text
//! steps    length u32 | role u8 | CAS token u64? | deadline u64? | request as encoded by the codec | ...
//! answers  length u32 | response as encoded by the codec | ...
//! ```

use crate::call::{Call, Function};
use crate::codec::{self, CodecError};
use crate::data::{Data, DataItem, DataWriter};
use crate::request::{Operation, Request, Response};
use crate::time::Deadline;
use crate::wire::{Reader, Writer};

mod expected;
mod link;

pub use expected::{Expected, SHORT_ANSWER_BYTES};
pub use link::{Link, LinkKind};

/// The code of the first role that is a link.
const FIRST_LINK: u8 = 16;

/// Most steps of a transaction, and keys that they name: some of its work goes through all in one turn.
pub const STEPS_MAX: usize = 512;
/// Most keys, with those that its programs come upon.
pub const KEYS_MAX: usize = 16 << 10;

/// The error for one that its coordinator has no room for, or that replicas could not be sent.
pub const TOO_LARGE: &[u8] =
    b"-ERR in a cluster a transaction reads or changes too much: nothing was performed\r\n";

/// The CAS token and deadline of an item; `None` if there is none.
pub type Seen = Option<(u64, Deadline)>;

/// What a request is there for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It is not performed: nothing is, unless its key has this.
    Condition(Seen),
    /// It is performed, whatever became of the others.
    Command,
    /// The same, but if it finds no memory the whole transaction is undone.
    Required,
    /// The same for a store of what the key of the step before it has, with flags and deadline. If that is
    /// nothing, or the store's condition fails, the transaction ends here.
    Copy,
    /// It is part of a command that depends on values. If it finds no memory the whole transaction is undone.
    Link(Link),
}

/// One request of a transaction.
#[derive(Clone, Copy, Debug)]
pub struct TransactionStep<'b> {
    /// What it is there for.
    pub role: Role,
    /// Of its hash only the database travels.
    pub request: Request<'b>,
}

impl<'b> TransactionStep<'b> {
    /// Appends it to a list of steps.
    pub fn write(&self, steps: &mut Vec<u8>) {
        let request = Request { hash: self.request.hash.public(), ..self.request };
        let (role, seen) = match self.role {
            Role::Command => (0, None),
            Role::Required => (1, None),
            Role::Copy => (4, None),
            Role::Link(link) => (FIRST_LINK + link.code(), None),
            Role::Condition(seen) => (2 + u8::from(seen.is_some()), seen),
        };
        let bytes = codec::encoded_request_bytes(&request);
        steps.put_u32((1 + seen.map_or(0, |_| 16) + bytes) as u32);
        steps.put_u8(role);
        if let Some((cas, deadline)) = seen {
            steps.put_u64(cas);
            steps.put_u64(deadline.as_millis());
        }
        let start = steps.len();
        steps.resize(start + bytes, 0);
        codec::encode_request(&request, &mut steps[start..]);
    }

    /// The steps of a list, which may be anything.
    pub fn read_all(steps: &'b [u8]) -> impl Iterator<Item = Result<Self, CodecError>> {
        Reader::new(steps).longs().map(|step| Self::read(step?))
    }

    /// The step that begins at byte `at` of a list, and where the next one does.
    pub fn at(steps: &'b [u8], at: usize) -> Option<(Self, usize)> {
        let mut reader = Reader::new(steps.get(at..)?);
        let step = Self::read(reader.long().ok()?).ok()?;
        Some((step, steps.len() - reader.left()))
    }

    fn read(step: &'b [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(step);
        let role = match reader.u8()? {
            0 => Role::Command,
            1 => Role::Required,
            2 => Role::Condition(None),
            3 => Role::Condition(Some((reader.u64()?, Deadline::from_millis(reader.u64()?)))),
            4 => Role::Copy,
            code => {
                let link = code.checked_sub(FIRST_LINK).and_then(Link::from_code);
                Role::Link(link.ok_or(CodecError::Unknown)?)
            }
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
        Operation::Call(Call { function: Function::Transaction, arguments, .. }) => {
            Some(arguments.0)
        }
        _ => None,
    }
}

/// What WATCH remembers of the answer to a read.
pub fn seen_in(response: &Response<'_>) -> Seen {
    match response {
        Response::Hit(hit) => Some((hit.cas, hit.deadline)),
        _ => None,
    }
}

/// What has come of a transaction that found its replicas. Any other response tells why it has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionOutcome<'b> {
    /// Its answers: one for each step that was performed.
    Performed(&'b [u8]),
    /// Nothing was done: a condition does not hold.
    Changed,
    /// Nothing was done: its answers need this allowance.
    NeedsRoom(u32),
}

impl<'b> TransactionOutcome<'b> {
    /// The content of a [`Response::Data`] that tells it.
    pub fn to_data(self) -> Vec<u8> {
        let mut data = Vec::new();
        match self {
            Self::Performed(answers) => DataWriter(&mut data).bytes(answers),
            Self::Changed => DataWriter(&mut data).null(),
            Self::NeedsRoom(bytes) => DataWriter(&mut data).integer(bytes.into()),
        }
        data
    }

    /// What a response tells; `None` of a failure.
    pub fn of(response: &Response<'b>) -> Option<Self> {
        let Response::Data(Data(data)) = *response else { return None };
        match Data(data).next()? {
            DataItem::Bytes(answers) => Some(Self::Performed(answers)),
            DataItem::Null => Some(Self::Changed),
            DataItem::Integer(bytes) => bytes.try_into().ok().map(Self::NeedsRoom),
            _ => None,
        }
    }
}

/// The responses in a list of answers, which may be anything.
pub fn answers_in(answers: &[u8]) -> impl Iterator<Item = Result<Response<'_>, CodecError>> {
    Reader::new(answers).longs().map(|answer| codec::decode_response(answer?))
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
        let seen = Some((7, Deadline::from_millis(9)));
        for role in [Role::Command, Role::Required, Role::Copy]
            .into_iter()
            .chain([None, seen].map(Role::Condition))
            .chain(Link::all().map(Role::Link))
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
        let inner = Operation::Call(Call::new(Function::Transaction, Arguments(b"")));
        let steps = written(Role::Command, inner);
        assert!(TransactionStep::read_all(&steps).next().unwrap().is_err());
    }

    #[test]
    fn outcomes_read_back() {
        use TransactionOutcome::*;
        for outcome in [Performed(b"\r\n\0"), Changed, NeedsRoom(u32::MAX)] {
            let data = outcome.to_data();
            assert_eq!(TransactionOutcome::of(&Response::Data(Data(&data))), Some(outcome));
        }
        assert_eq!(TransactionOutcome::of(&Response::Data(Data(b"-ERR no\r\n"))), None);
    }
}
