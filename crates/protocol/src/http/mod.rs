//! Items over HTTP/1.1 (RFC 9110 and 9112), for clients that have no library of a cache: `docs/http.md`.
//!
//! A request stands for one of memcached's commands, as an opcode of the classic binary protocol does, so rights,
//! statistics and replication need no rows of their own. `head` finds what a request says, `route` what that
//! asks for, and `decode` follows a connection from one request to the next.
//! Refused: a server framework on another executor, from which every request would have to cross to a core.

use crate::MemcachedCommand;
use ringlane_types::request::Consistency;

mod decode;
mod encode;
mod head;
mod route;
#[cfg(test)]
mod tests;

pub use decode::HttpDecoder;
pub(crate) use encode::{encode, encode_admin};

/// Fixed part of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpForm {
    /// The command that the request stands for.
    pub command: MemcachedCommand,
    pub(crate) consistency: Consistency,
    /// The replicas that this consistency takes.
    replicas: u8,
    framing: Framing,
}

/// What every answer depends on, even a refusal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Framing {
    /// The method is HEAD.
    omits_body: bool,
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
struct Refusal {
    /// Code and reason, and any fields that this status requires.
    status: &'static str,
    sentence: &'static str,
}

impl Refusal {
    const fn new(status: &'static str, sentence: &'static str) -> Self {
        Self { status, sentence }
    }

    const fn bad_request(sentence: &'static str) -> Self {
        Self::new("400 Bad Request", sentence)
    }
}
