//! Estimates the cost of work, such as long inputs, long replies and evictions, in units of one
//! simple request.
//!
//! For fairness, each connection may spend only a fixed number of these units, its *quantum*, per
//! event-loop iteration.

use crate::{ParsedRequest, Session};
use ringlane_types::request::Operation;

/// How many requests an item evicted or moved by a store counts as.
pub const WORK_WEIGHT: u32 = 2;
/// Input bytes that cost one extra request, because long keys and values are read, hashed and
/// copied.
const INPUT_BYTES: usize = 512;
/// Bytes of a keyless reply, such as COMMAND's, that cost one request to build and copy.
const REPLY_BYTES: usize = 16;

/// Returns the extra cost, in requests, of this many input bytes.
pub(crate) fn of_input(bytes: usize) -> u32 {
    (bytes / INPUT_BYTES) as u32
}

/// Returns the cost of a command of this length if each argument may become a request.
pub(crate) fn of_words(bytes: usize) -> u32 {
    const WORD_BYTES: usize = 16;
    (bytes / WORD_BYTES) as u32
}

/// The extra cost of a keyless command, in requests, given the lengths of the command and its
/// reply.
pub(crate) fn of_reply(command_bytes: usize, reply_bytes: usize) -> u32 {
    1 + of_input(command_bytes) + (reply_bytes / REPLY_BYTES) as u32
}

impl Session {
    /// Charges a cost, in requests, to the connection's quantum.
    pub(crate) fn spend(&mut self, requests: u32) {
        self.quantum.spend(requests);
    }
}

impl ParsedRequest<'_> {
    /// Whether the request may run long, and therefore ends its batch.
    #[inline]
    pub(crate) fn may_take_long(&self) -> bool {
        matches!(&self.request.operation, Operation::Call(call) if call.may_take_long())
    }
}
