//! Access to items over HTTP/1.1 (RFC 9110 and 9112), specified in `docs/reference/http.md`.
//!
//! Each request maps to a memcached command, as an opcode of the classic binary protocol does, so
//! permissions, statistics and replication need no separate table rows. `head` parses the request
//! line and headers, `route` maps them to an operation, and `decode` tracks a connection from one
//! request to the next. `openapi.json` is the machine-readable description of the API.
//!
//! Rejected alternative: a server framework on another executor, from which every request would
//! have to cross to a core.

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
pub use route::without_host;

/// Media type of JSON.
const JSON: &str = "application/json";
/// Media type of a raw value.
const RAW: &str = "application/octet-stream";

/// Fixed part of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpForm {
    /// The memcached command that the request maps to.
    pub command: MemcachedCommand,
    pub(crate) consistency: Consistency,
    /// The number of replicas that this consistency requires.
    replicas: u8,
    framing: Framing,
    /// The operation's position, if it is part of a batch.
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

    /// Whether the reply re-encodes the value, which therefore cannot be sent directly from the
    /// item.
    #[inline]
    pub fn copies_value(self) -> bool {
        self.framing.is_json && self.command == MemcachedCommand::Get
    }

    /// The replicas that have agreed on an item.
    fn replicas_of(self, hit: &Hit<'_>) -> u8 {
        if hit.marks.has(Marks::UNCONFIRMED) { 1 } else { self.replicas }
    }
}

/// The position of an operation in its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Place {
    is_first: bool,
    is_last: bool,
}

/// The request properties that every reply depends on, even an error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Framing {
    /// The method is HEAD.
    omits_body: bool,
    is_json: bool,
    persistence: Persistence,
}

/// Whether the connection stays open after a reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Persistence {
    /// The connection stays open, the default in HTTP/1.1.
    Open,
    /// The connection stays open at the request of an HTTP/1.0 client, and the reply must confirm
    /// that.
    KeepAlive,
    #[default]
    Close,
}

/// An error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Status code and reason phrase, and any headers that this status requires.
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
