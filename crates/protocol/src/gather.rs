//! Combines the per-key outcomes of a multi-key command, such as DEL or EXISTS, into one reply.
//!
//! Each key is a *part* of the command. Outcomes arrive from any core or node and in any order, and
//! are summed in request order. A part is an ordinary request, with its own pipeline slot if it has
//! to wait, so deferral and per-key ordering also apply to parts. Only the output differs: the last
//! part writes the reply to the whole command, and the other parts write nothing.

use ringlane_types::backing::BackingError;
use ringlane_types::data::DataItem;
use ringlane_types::request::Response;

/// Why a part has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    NotStored,
    Exists,
    NonNumeric,
    TooLarge,
    OutOfMemory,
    NotCreated,
    QuorumNotReached { needed: u8, reached: u8, is_unapplied: bool },
    Uncertain,
    Busy,
    Forbidden,
    Loading,
    Unlogged,
    Backing(BackingError),
}

/// A part's contribution to the reply to its command: the number of keys that were found or
/// affected.
pub(crate) type Outcome = Result<u32, Failure>;

/// The outcome of a part.
pub(crate) fn outcome(response: &Response<'_>) -> Outcome {
    Err(match *response {
        Response::Hit(_) | Response::Stored { .. } | Response::Deleted | Response::Number(_) => {
            return Ok(1);
        }
        Response::Miss | Response::NotFound | Response::WrongType => return Ok(0),
        Response::NotStored => Failure::NotStored,
        Response::Exists => Failure::Exists,
        Response::NonNumeric => Failure::NonNumeric,
        Response::TooLarge => Failure::TooLarge,
        Response::OutOfMemory => Failure::OutOfMemory,
        Response::NotCreated => Failure::NotCreated,
        Response::QuorumNotReached { needed, reached, is_unapplied } => {
            Failure::QuorumNotReached { needed, reached, is_unapplied }
        }
        Response::Uncertain => Failure::Uncertain,
        Response::Busy => Failure::Busy,
        Response::Loading => Failure::Loading,
        Response::Unlogged => Failure::Unlogged,
        Response::Backing(backing) => Failure::Backing(backing.error),
        Response::Forbidden => Failure::Forbidden,
        Response::ReplyTooLarge { .. } => unreachable!("the pipeline asks again"),
        Response::Data(mut data) => match data.next() {
            // A count from another core.
            Some(DataItem::Integer(count)) => return Ok(u32::try_from(count).unwrap_or(0)),
            // A key command is never a part, but a transaction that is rejected as too long gives
            // all its requests this response.
            _ => Failure::TooLarge,
        },
    })
}

/// The accumulated outcomes of the parts of the command whose reply is due next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gathered {
    /// The sum of the counts of the successful parts.
    pub count: u64,
    /// The first failure.
    pub failure: Option<Failure>,
    /// Whether any part that has failed may have changed its key nevertheless.
    pub may_have_applied: bool,
}

impl Gathered {
    pub(crate) fn add(&mut self, outcome: Outcome) {
        match outcome {
            Ok(count) => self.count += u64::from(count),
            Err(failure) => {
                self.failure = self.failure.or(Some(failure));
                // A store that is refused for its size or for memory removes the old value.
                self.may_have_applied |= matches!(
                    failure,
                    Failure::Uncertain
                        | Failure::QuorumNotReached { is_unapplied: false, .. }
                        | Failure::Backing(BackingError::CommitUnknown)
                        | Failure::TooLarge
                        | Failure::OutOfMemory
                );
            }
        }
    }
}
