//! Counts the errors that point to a problem of the node rather than of a request. Their error codes
//! do not distinguish them: in memcached's protocols, all are a `SERVER_ERROR`.
//!
//! A [`Failure`](super::Failure) carries the cause as a flag above the number of its error code.

use super::CommandId;
use super::outcomes::is_read;
use crate::resp::OUT_OF_MEMORY;
use ringlane_types::backing::BackingError;
use ringlane_types::counters;
use ringlane_types::request::Response;

/// The bits that hold the number of the error code.
pub(super) const CODE_BITS: u8 = 0x3f;
const NO_MEMORY: u8 = 0x40;
const NO_DATABASE: u8 = 0x80;

counters! {
    /// Refused requests of one core's clients, in all protocols.
    pub struct Refusals {
        /// Writes of this node's clients that were refused for lack of memory.
        refused_writes,
        /// Requests for backed keys that failed because the sidecar or the database is down or slow.
        backing_failures,
    }
}

impl Refusals {
    /// Counts the cause among these `flags`, if there is one.
    pub(super) fn count(&mut self, flags: u8) {
        self.refused_writes += u64::from(flags & NO_MEMORY != 0);
        self.backing_failures += u64::from(flags & NO_DATABASE != 0);
    }
}

/// The flag of a `response` whose error begins with the text `error`, or 0.
pub(super) fn flag_of(command: CommandId, response: &Response<'_>, error: &[u8]) -> u8 {
    use BackingError::*;
    match response {
        Response::OutOfMemory if !is_read(command.name()) => NO_MEMORY,
        Response::Backing(it)
            if matches!(it.error, BacklogFull | Overloaded | LoadFailed)
                || matches!(it.error, LoadTimeout | CommitUnknown | CommitTimeout) =>
        {
            NO_DATABASE
        }
        _ => flag_of_error(error),
    }
}

/// The flag of an error that is known only by its text, or 0.
pub(super) fn flag_of_error(error: &[u8]) -> u8 {
    if error.starts_with(OUT_OF_MEMORY.as_bytes()) { NO_MEMORY } else { 0 }
}
