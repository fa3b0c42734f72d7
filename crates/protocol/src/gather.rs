//! One answer for several keys: the outcomes of the parts, which come from any core or node and in any
//! order, are added up in the order of the request.
//!
//! A part is a request like any other, with a slot of its own when it has to wait, so deferral and the
//! order of requests for one key hold for parts too. Only what is written differs: nothing for a part,
//! and for the last one the answer to the whole command.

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
    QuorumNotReached { needed: u8, reached: u8 },
    Uncertain,
    Busy,
    Forbidden,
    Loading,
    Unlogged,
}

/// What a part adds to the answer of its command: the number of keys for which something was found or
/// done.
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
        Response::QuorumNotReached { needed, reached } => {
            Failure::QuorumNotReached { needed, reached }
        }
        Response::Uncertain => Failure::Uncertain,
        Response::Busy => Failure::Busy,
        Response::Loading => Failure::Loading,
        Response::Unlogged => Failure::Unlogged,
        Response::Forbidden => Failure::Forbidden,
        Response::ReplyTooLarge { .. } => unreachable!("the pipeline asks again"),
        Response::Data(mut data) => match data.next() {
            // What another core has counted.
            Some(DataItem::Integer(count)) => return Ok(u32::try_from(count).unwrap_or(0)),
            // No function is a part, but a transaction that is refused as too long answers all its requests so.
            _ => Failure::TooLarge,
        },
    })
}

/// The outcomes of the parts so far, of the command whose answer is due next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gathered {
    /// Their sum, without the parts that failed.
    pub count: u64,
    /// The first failure.
    pub failure: Option<Failure>,
}

impl Gathered {
    pub(crate) fn add(&mut self, outcome: Outcome) {
        match outcome {
            Ok(count) => self.count += u64::from(count),
            Err(failure) => self.failure = self.failure.or(Some(failure)),
        }
    }
}
