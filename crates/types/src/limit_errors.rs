//! Errors that report a limit of the server rather than a mistake of the client.
//!
//! Such an error aborts and rolls back its transaction or script. Other errors, such as
//! `WRONGTYPE`, fail only their command, as in Redis. A new limit must use the code `OOM` or be
//! listed here.

#![allow(missing_docs, reason = "each constant is a message")]

use crate::backing_errors::BackingError;
use crate::call::KeyCommand;
use crate::request::{Operation, Response, StoreMode};

pub const LONG_VALUE: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
pub const KEY_LENGTH: &str = "ERR a key has at most 65535 bytes";
pub const LONG_REPLY: &str =
    "ERR the answer is longer than --max-item-size: ask for a part, or use a SCAN command";
pub const LONG_RESULT: &str =
    "ERR the answer is longer than --max-item-size: store it, or ask for a part";
pub const LONG_STREAM_REPLY: &str = "ERR the answer is too long: ask for fewer entries with COUNT";
pub const LONG_GROUP_NAME: &str = "ERR the name of a group or consumer has at most 4096 bytes";
pub const LONG_COLLECTION_DUMP: &str = "ERR a dump has at most --max-item-size: use a SCAN command";
pub const MANY_ELEMENTS: &str =
    "ERR too many elements for one command: work on a part, or raise --max-item-size";
pub const MANY_VERTICES: &str = "ERR a polygon has at most 4096 vertices";
pub const NOT_IN_CLUSTER: &str = "ERR in a cluster a script cannot call commands about all keys or \
    all subscribers: send the command from the client; nothing was performed";
pub const COMPLEX_PATTERN: &str = "ERR the pattern is too complex";
pub const COMPLEX_PATH: &str = "ERR the JSON path is too complex, or matches too many values";
pub const CONFLICTING_PATHS: &str =
    "ERR a path of JSON.MSET no longer fits after an earlier one: nothing was performed";

const MESSAGES: &[&str] = &[
    LONG_VALUE,
    KEY_LENGTH,
    LONG_REPLY,
    LONG_RESULT,
    LONG_STREAM_REPLY,
    LONG_GROUP_NAME,
    LONG_COLLECTION_DUMP,
    MANY_ELEMENTS,
    MANY_VERTICES,
    NOT_IN_CLUSTER,
    COMPLEX_PATTERN,
    COMPLEX_PATH,
    CONFLICTING_PATHS,
];

pub const LONG_DUMP_ELEMENT: &[u8] =
    b"-ERR the dump has an element that is too long for this node\r\n";
pub const LONG_COPY: &[u8] =
    b"-ERR the collection exceeds --max-item-size: copy or rename it outside MULTI and scripts\r\n";
pub const INVALID_KEY: &[u8] = b"-ERR a key has at most 65535 bytes\r\n";
pub const UNDECLARED_KEY: &[u8] = b"-ERR in a cluster a script needs keys with one {tag}: declare one, or use --pinned-databases\r\n";

const REPLIES: &[&[u8]] = &[LONG_DUMP_ELEMENT, LONG_COPY, UNDECLARED_KEY];

/// Whether a RESP reply reports a limit.
#[inline]
pub fn is_limit_error(reply: &[u8]) -> bool {
    reply.starts_with(b"-") && is_listed(reply)
}

#[cold]
fn is_listed(reply: &[u8]) -> bool {
    let Ok(message) = str::from_utf8(reply[1..].trim_ascii_end()) else { return false };
    let has_many_arguments = message.starts_with("ERR more than ");
    message.starts_with("OOM ")
        || message.starts_with(BackingError::CODE)
        || has_many_arguments
        || MESSAGES.contains(&message)
        || REPLIES.contains(&reply)
}

/// Whether a response reports a limit.
#[inline]
pub fn reports_limit(response: &Response<'_>) -> bool {
    match response {
        Response::OutOfMemory | Response::TooLarge | Response::ReplyTooLarge { .. } => true,
        Response::Backing(_) => true,
        Response::Data(data) => is_limit_error(data.0),
        _ => false,
    }
}

/// The error that aborts a transaction in which `operation` got `response`, if there is one.
#[inline]
pub fn abort_reason<'r>(
    operation: &Operation<'_>,
    response: &Response<'r>,
) -> Option<Response<'r>> {
    match (operation, response) {
        // APPEND creates a missing key, so only a limit keeps it from storing.
        (Operation::Store(store), Response::NotStored) => (store.mode == StoreMode::Append
            && store.vivify.is_some())
        .then_some(Response::TooLarge),
        _ => reports_limit(response).then_some(*response),
    }
}

/// Whether the reply of `function` may exceed the item size limit in a transaction. The others
/// derive from that limit how much work they do without a pause.
pub fn allows_long_reply(function: KeyCommand) -> bool {
    use KeyCommand::*;
    !matches!(
        function,
        SPop | SRandMember | HRandField | ZRandMember | SScan | HScan | ZScan | Dump
    )
}
