//! Items over HTTP/1.1 (RFC 9110 and 9112), specified in `docs/reference/http.md`.
//!
//! A request stands for one of memcached's commands, as an opcode of the classic binary protocol does, so rights,
//! statistics and replication need no rows of their own. `head` finds what a request says, `route` what that
//! asks for, and `decode` follows a connection from one request to the next. `openapi.json` describes all of it
//! to programs.
//! Refused: a server framework on another executor, from which every request would have to cross to a core.

use crate::{Limits, MemcachedCommand};
use ringlane_types::request::{Consistency, Hit, Marks};

mod batch;
mod chunked;
mod conditions;
mod decode;
mod encode;
mod head;
mod json_body;
mod json_reply;
mod lines;
mod route;
#[cfg(test)]
mod tests;

pub use decode::HttpDecoder;
pub(crate) use encode::{encode, encode_admin};
pub use head::{HEAD_BYTES_MAX, Head};

/// Media type of JSON.
const JSON: &str = "application/json";
/// Media type of a value as it is.
const RAW: &str = "application/octet-stream";

/// Fixed part of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpForm {
    /// The command that the request stands for.
    pub command: MemcachedCommand,
    pub(crate) consistency: Consistency,
    /// The replicas that this consistency takes.
    replicas: u8,
    framing: Framing,
    /// Its place in a batch, if it is in one.
    place: Option<Place>,
}

impl HttpForm {
    #[inline]
    fn new(
        command: MemcachedCommand,
        consistency: Consistency,
        framing: Framing,
        limits: &Limits,
    ) -> Self {
        let (reads, writes) = limits.quorums[consistency as usize];
        let replicas = if command == MemcachedCommand::Get { reads } else { writes };
        Self { command, consistency, replicas, framing, place: None }
    }

    /// Whether the answer has a value in another form than its item, from which it so cannot be sent.
    #[inline]
    pub fn copies_value(self) -> bool {
        self.framing.is_json && self.command == MemcachedCommand::Get
    }

    /// The replicas that have agreed on an item.
    fn replicas_of(self, hit: &Hit<'_>) -> u8 {
        if hit.marks.has(Marks::UNCONFIRMED) { 1 } else { self.replicas }
    }
}

/// Where an operation stands in its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Place {
    is_first: bool,
    is_last: bool,
}

/// What every answer depends on, even a refusal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Framing {
    /// The method is HEAD.
    omits_body: bool,
    is_json: bool,
    persistence: Persistence,
}

/// What becomes of a connection after an answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Persistence {
    /// It stays open, as is usual in HTTP/1.1.
    Open,
    /// It stays open, which a client of HTTP/1.0 has asked for and must be told.
    KeepAlive,
    #[default]
    Close,
}

/// An answer that is an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Code and reason, and any fields that this status requires.
    pub status: &'static str,
    sentence: &'static str,
}

impl Refusal {
    const BAD_REQUEST: &str = "400 Bad Request";

    const fn new(status: &'static str, sentence: &'static str) -> Self {
        Self { status, sentence }
    }

    const fn bad_request(sentence: &'static str) -> Self {
        Self::new(Self::BAD_REQUEST, sentence)
    }
}
