//! Messages that cover all keys of a transaction at once.
//!
//! Replies without records reuse the single-key messages.

use super::{OperationId, behind_length, read_record, write_record};
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::Version;
use ringlane_types::key::Key;
use ringlane_types::transaction::KEYS_MAX;
use ringlane_types::wire::{CodecError, Reader, Writer};

const READ: u8 = 24;
pub(super) const RECORDS: u8 = 25;
const WRITE: u8 = 26;
/// A write with a [`CommitState`], since link version 18.
const WRITE_INTENT: u8 = 27;

/// What the coordinator knows of a transaction's outcome when it sends the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitState {
    /// The transaction is no intent: it writes one key, or the cluster has no atomic commit.
    Untracked,
    /// The transaction is undecided. Carries the oldest undecided version that it has read, if any.
    Undecided(Option<Version>),
    /// The transaction has committed, so no replica may refuse it.
    Committed,
}

/// One message about the keys of a transaction. `entries` is a list of [`Entry`].
#[derive(Clone, Copy, Debug)]
pub enum TransactionMessage<'b> {
    /// Promise a version for all these keys, and send what you have that is newer than their versions.
    Read {
        /// The reader's operation.
        operation: OperationId,
        /// Digest of the sender's roster.
        stamp: u64,
        /// The version under which the reader will write.
        promise: Version,
        /// The keys, with what the reader knows.
        entries: &'b [u8],
    },
    /// Reply to [`TransactionMessage::Read`]: the version is promised.
    Records {
        /// The reader's operation.
        operation: OperationId,
        /// Whether all newer records fitted into the reply.
        is_complete: bool,
        /// The newer records. Since link version 18, an entry without a record names a key of which
        /// the replica has only an older version.
        entries: &'b [u8],
    },
    /// Apply all these records or none, and report the outcome.
    Write {
        /// The writer's operation.
        operation: OperationId,
        /// Digest of the sender's roster.
        stamp: u64,
        /// The version of all records.
        version: Version,
        /// Whether the version was promised under this same roster.
        is_promised: bool,
        /// Whether the transaction has committed.
        state: CommitState,
        /// All keys with the versions that the transaction read, and a record for each changed key.
        entries: &'b [u8],
    },
}

/// What a message says about one key.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'b> {
    /// The key.
    pub key: Key<'b>,
    /// The version that the coordinator knows, or knew before it wrote.
    pub known: Version,
    /// A newer record.
    pub record: Option<Record<'b>>,
}

impl<'b> Entry<'b> {
    /// Appends the entry to a list.
    pub fn write(&self, entries: &mut Vec<u8>) {
        behind_length(entries, |out| {
            out.put_key(self.key);
            out.put_u64(self.known.0);
            self.record.iter().for_each(|record| write_record(record, out));
        });
    }

    /// The entries of a list that [`TransactionMessage::read`] has accepted.
    pub fn all(entries: &'b [u8]) -> impl Iterator<Item = Self> {
        Reader::new(entries).longs().flatten().flat_map(Self::read)
    }

    /// Returns the entry at byte `at` of an accepted list, and the offset of the next entry.
    pub fn at(entries: &'b [u8], at: usize) -> Option<(Self, usize)> {
        let mut reader = Reader::new(entries.get(at..)?);
        let entry = Self::read(reader.long().ok()?).ok()?;
        Some((entry, entries.len() - reader.left()))
    }

    pub(super) fn read(entry: &'b [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(entry);
        let (key, known) = (reader.key()?, Version(reader.u64()?));
        let record = (reader.left() > 0).then(|| read_record(&mut reader)).transpose()?;
        reader.end()?;
        Ok(Self { key, known, record })
    }
}

impl<'b> TransactionMessage<'b> {
    /// Whether `message` is a `TransactionMessage`.
    #[inline]
    pub fn is_one(message: &[u8]) -> bool {
        matches!(message.first(), Some(READ..=WRITE_INTENT))
    }

    /// Appends the message with a length prefix.
    pub fn write(&self, out: &mut Vec<u8>) {
        behind_length(out, |out| match *self {
            Self::Read { operation, stamp, promise, entries } => {
                out.put_u8(READ);
                [operation.0, stamp, promise.0].into_iter().for_each(|number| out.put_u64(number));
                out.put(entries);
            }
            Self::Records { operation, is_complete, entries } => {
                out.put_u8(RECORDS);
                out.put_u64(operation.0);
                out.put_u8(is_complete.into());
                out.put(entries);
            }
            Self::Write { operation, stamp, version, is_promised, state, entries } => {
                out.put_u8(if state == CommitState::Untracked { WRITE } else { WRITE_INTENT });
                [operation.0, stamp, version.0].into_iter().for_each(|number| out.put_u64(number));
                out.put_u8(is_promised.into());
                match state {
                    CommitState::Untracked => {}
                    CommitState::Undecided(oldest) => out.put_u64(oldest.map_or(0, |it| it.0)),
                    CommitState::Committed => out.put_u64(u64::MAX),
                }
                out.put(entries);
            }
        });
    }

    /// Decodes the message `bytes`, and checks its entries.
    pub fn read(bytes: &'b [u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let (tag, operation) = (reader.u8()?, OperationId(reader.u64()?));
        let message = match tag {
            READ => {
                let (stamp, promise) = (reader.u64()?, Version(reader.u64()?));
                Self::Read { operation, stamp, promise, entries: reader.rest() }
            }
            RECORDS => {
                let is_complete = reader.u8()? == 1;
                Self::Records { operation, is_complete, entries: reader.rest() }
            }
            WRITE | WRITE_INTENT => {
                let (stamp, version) = (reader.u64()?, Version(reader.u64()?));
                let is_promised = reader.u8()? == 1;
                let state = match (tag == WRITE_INTENT).then(|| reader.u64()).transpose()? {
                    None => CommitState::Untracked,
                    Some(u64::MAX) => CommitState::Committed,
                    Some(oldest) => CommitState::Undecided((oldest > 0).then_some(Version(oldest))),
                };
                Self::Write {
                    operation,
                    stamp,
                    version,
                    is_promised,
                    state,
                    entries: reader.rest(),
                }
            }
            _ => return Err(CodecError::Unknown),
        };
        let (Self::Read { entries, .. }
        | Self::Records { entries, .. }
        | Self::Write { entries, .. }) = message;
        for (count, entry) in Reader::new(entries).longs().enumerate() {
            let record = Entry::read(entry?)?.record;
            let is_foreign = matches!(message, Self::Write { version, .. }
                if record.is_some_and(|record| record.version != version));
            if count == KEYS_MAX || is_foreign {
                return Err(CodecError::Unknown);
            }
        }
        Ok(message)
    }
}
