//! Builds the HTTP status line and headers, for both raw and JSON replies.

use super::{Framing, HttpForm, Persistence, Refusal};
use crate::line_buffer::LineBuffer;
use crate::{MemcachedCommand, Output};
use ringlane_types::backing::BackingError;
use ringlane_types::request::{Hit, Marks, Response};
use ringlane_types::time::{Deadline, Instant};

/// The status line and headers, and the body if it is a short line.
pub(super) type Lines = LineBuffer<576>;

/// Media type of a line of text.
pub(super) const TEXT: &str = "text/plain; charset=utf-8";
const UNAVAILABLE: &str = "503 Service Unavailable\r\nRetry-After: 1";
/// The reply to a request whose precondition fails.
pub(super) const FAILED_CONDITION: Refusal =
    Refusal::new("412 Precondition Failed", "the item is not as the condition says");
/// The reply to a user that lacks a permission.
pub(super) const FORBIDDEN: Refusal = Refusal::new("403 Forbidden", "permission denied");

/// Whether the response is a plain miss rather than a failed `If-Match`.
pub(super) fn is_missing(form: HttpForm, response: &Response<'_>) -> bool {
    matches!(response, Response::Miss | Response::NotFound) && form.command != MemcachedCommand::Cas
}

/// The status and message of an error response.
#[cold]
pub(super) fn refusal(response: &Response<'_>) -> Refusal {
    let (status, sentence) = match response {
        Response::NotStored | Response::Exists | Response::NotFound | Response::Miss => {
            return FAILED_CONDITION;
        }
        Response::NonNumeric => ("409 Conflict", "the value is not a number"),
        Response::WrongType => ("409 Conflict", "the key holds a list, set, hash or sorted set"),
        Response::TooLarge => ("413 Content Too Large", "the item is above --max-item-size"),
        Response::OutOfMemory | Response::NotCreated => {
            ("507 Insufficient Storage", "out of memory")
        }
        Response::QuorumNotReached { is_unapplied: true, .. } => {
            (UNAVAILABLE, "quorum not reached: the request has had no effect")
        }
        Response::QuorumNotReached { .. } => {
            (UNAVAILABLE, "quorum not reached: a write may have been applied")
        }
        Response::Busy => (UNAVAILABLE, "too much waits for other nodes, not performed"),
        Response::Uncertain => {
            ("504 Gateway Timeout", "outcome unknown: the node that keeps the key went away")
        }
        Response::Loading => (UNAVAILABLE, "loading"),
        Response::Unlogged => ("507 Insufficient Storage", crate::UNLOGGED),
        Response::Backing(backing) => match backing.error {
            error @ BackingError::CommitUnknown => ("504 Gateway Timeout", error.message()),
            error if error.is_temporary() => (UNAVAILABLE, error.message()),
            error @ BackingError::LoadFailed => ("502 Bad Gateway", error.message()),
            error => ("422 Unprocessable Content", error.message()),
        },
        Response::Forbidden => return FORBIDDEN,
        _ => unreachable!("no request of this protocol is answered so"),
    };
    Refusal::new(status, sentence)
}

/// Writes `304 Not Modified`: the client's copy of the item is current.
pub(super) fn not_modified(form: HttpForm, hit: &Hit<'_>, now: Instant, out: &mut impl Output) {
    let mut lines = Lines::new();
    lines.begin("304 Not Modified", form.framing);
    lines.hit(form, hit, now);
    lines.push(b"\r\n\r\n");
    out.bytes(lines.as_bytes());
}

/// Each header begins by ending the previous line.
impl Lines {
    #[inline]
    pub(super) fn begin(&mut self, status: &str, framing: Framing) {
        self.push(b"HTTP/1.1 ");
        self.push(status.as_bytes());
        self.push(b"\r\nCache-Control: no-store");
        match framing.persistence {
            Persistence::Open => {}
            Persistence::KeepAlive => self.push(b"\r\nConnection: keep-alive"),
            Persistence::Close => self.push(b"\r\nConnection: close"),
        }
    }

    /// Writes the replica count and the item's headers.
    pub(super) fn facts(&mut self, replicas: u8, cas: u64, deadline: Deadline, now: Instant) {
        self.push(b"\r\nRinglane-Replicas: ");
        self.number(replicas);
        self.item(cas, deadline, now);
    }

    /// Writes the `ETag` and TTL headers. A CAS token of 0 is omitted.
    #[inline]
    pub(super) fn item(&mut self, cas: u64, deadline: Deadline, now: Instant) {
        if cas != 0 {
            self.push(b"\r\nETag: \"");
            self.number(cas);
            self.push(b"\"");
        }
        if let Some(seconds) = deadline.seconds_left(now) {
            self.push(b"\r\nRinglane-TTL: ");
            self.number(seconds);
        }
    }

    pub(super) fn hit(&mut self, form: HttpForm, hit: &Hit<'_>, now: Instant) {
        self.facts(form.replicas_of(hit), hit.cas, hit.deadline, now);
        if hit.marks.has(Marks::UNCONFIRMED) {
            self.push(b"\r\nRinglane-Stale: true");
        }
        if hit.flags != 0 {
            self.push(b"\r\nRinglane-Flags: ");
            self.number(hit.flags);
        }
    }

    /// Ends the headers of a reply that has a body.
    #[inline]
    pub(super) fn content(&mut self, media_type: &str, bytes: usize) {
        // Makes browsers withhold the body from `<script>` and `<img>` on other sites.
        self.push(b"\r\nCross-Origin-Resource-Policy: same-origin\r\nContent-Type: ");
        self.push(media_type.as_bytes());
        self.push(b"\r\nContent-Length: ");
        self.number(bytes);
        self.push(b"\r\n\r\n");
    }

    pub(super) fn done(&mut self, form: HttpForm, cas: u64) {
        self.begin("204 No Content", form.framing);
        self.facts(form.replicas, cas, Deadline::NEVER, Instant::default());
        self.push(b"\r\n\r\n");
    }

    /// Ends the headers, and writes a one-line body.
    pub(super) fn text(&mut self, line: &str, framing: Framing) {
        self.content(TEXT, line.len() + 1);
        if !framing.omits_body {
            self.push(line.as_bytes());
            self.push(b"\n");
        }
    }
}
