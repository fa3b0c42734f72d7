//! Answers to responses.

use bumpalo::Bump;

use super::route::token;
use super::{Framing, HttpForm, Persistence, Refusal};
use crate::line_buffer::LineBuffer;
use crate::{AdminAnswer, MemcachedCommand, Output, Reply};
use ringlane_types::request::{Hit, Marks, Response};
use ringlane_types::time::{Deadline, Instant};

/// A head, with the sentence of a refusal.
type Lines = LineBuffer<512>;

const UNAVAILABLE: &str = "503 Service Unavailable\r\nRetry-After: 1";
const FORBIDDEN: Refusal = Refusal::new("403 Forbidden", "permission denied");

/// Writes the answer to one request.
#[inline(never)]
pub(crate) fn encode(
    form: HttpForm,
    reply: &Reply<'_>,
    response: &Response<'_>,
    now: Instant,
    out: &mut impl Output,
) {
    let mut lines = Lines::new();
    match response {
        Response::Hit(hit) => {
            let is_known = reply.tail == b"*" || token(reply.tail) == Ok(hit.cas);
            lines.begin(if is_known { "304 Not Modified" } else { "200 OK" }, form.framing);
            lines.hit(form, hit, now);
            out.bytes(lines.as_bytes());
            if !is_known && !form.framing.omits_body {
                out.value(&hit.value, hit.item);
            }
            return;
        }
        Response::Stored { cas, .. } => lines.done(form, *cas),
        Response::Deleted => lines.done(form, 0),
        Response::Number(number) => {
            lines.begin("200 OK", form.framing);
            lines.facts(form.replicas, number.cas, number.deadline, now);
            lines.text(itoa::Buffer::new().format(number.value), form.framing);
        }
        Response::Miss | Response::NotFound if form.command != MemcachedCommand::Cas => {
            lines.begin("404 Not Found", form.framing);
            lines.facts(form.replicas, 0, Deadline::NEVER, now);
            lines.text("no such item", form.framing);
        }
        response => lines.refusal(refusal(response), form.framing),
    }
    out.bytes(lines.as_bytes());
}

/// The status and the sentence of a response that is an error.
#[cold]
fn refusal(response: &Response<'_>) -> Refusal {
    let (status, sentence) = match response {
        Response::NotStored | Response::Exists | Response::NotFound | Response::Miss => {
            ("412 Precondition Failed", "the item is not as the condition says")
        }
        Response::NonNumeric => ("409 Conflict", "the value is not a number"),
        Response::WrongType => ("409 Conflict", "the key holds a list, set, hash or sorted set"),
        Response::TooLarge => ("413 Content Too Large", "the item is above --max-item-size"),
        Response::OutOfMemory | Response::NotCreated => {
            ("507 Insufficient Storage", "out of memory")
        }
        Response::QuorumNotReached { .. } => {
            (UNAVAILABLE, "quorum not reached: a write may have been applied")
        }
        Response::Busy => (UNAVAILABLE, "too much waits for other nodes, not performed"),
        Response::Uncertain => {
            ("504 Gateway Timeout", "outcome unknown: the node that keeps the key went away")
        }
        Response::Forbidden => return FORBIDDEN,
        _ => unreachable!("no request of this protocol is answered so"),
    };
    Refusal::new(status, sentence)
}

/// Writes the outcome of a command for the node. A login has none: its request is answered next.
pub(crate) fn encode_admin(form: HttpForm, answer: AdminAnswer, out: &mut impl Output) {
    if let AdminAnswer::Forbidden(_) = answer {
        let mut lines = Lines::new();
        lines.refusal(FORBIDDEN, form.framing);
        out.bytes(lines.as_bytes());
    }
}

/// The whole answer that a refusal is.
pub(super) fn refusal_bytes(refusal: Refusal, framing: Framing, scratch: &Bump) -> &[u8] {
    let mut lines = Lines::new();
    lines.refusal(refusal, framing);
    scratch.alloc_slice_copy(lines.as_bytes())
}

/// Each field begins by ending the line before it.
impl Lines {
    fn begin(&mut self, status: &str, framing: Framing) {
        self.push(b"HTTP/1.1 ");
        self.push(status.as_bytes());
        self.push(b"\r\nCache-Control: no-store");
        match framing.persistence {
            Persistence::Open => {}
            Persistence::KeepAlive => self.push(b"\r\nConnection: keep-alive"),
            Persistence::Close => self.push(b"\r\nConnection: close"),
        }
    }

    /// What is known of an item. A token of 0 is none.
    fn facts(&mut self, replicas: u8, cas: u64, deadline: Deadline, now: Instant) {
        self.push(b"\r\nRinglane-Replicas: ");
        self.number(replicas);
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

    fn hit(&mut self, form: HttpForm, hit: &Hit<'_>, now: Instant) {
        let is_stale = hit.marks.has(Marks::UNCONFIRMED);
        self.facts(if is_stale { 1 } else { form.replicas }, hit.cas, hit.deadline, now);
        if is_stale {
            self.push(b"\r\nRinglane-Stale: true");
        }
        if hit.flags != 0 {
            self.push(b"\r\nRinglane-Flags: ");
            self.number(hit.flags);
        }
        self.push(b"\r\nContent-Type: application/octet-stream\r\nContent-Length: ");
        self.number(hit.value_bytes);
        self.push(b"\r\n\r\n");
    }

    fn done(&mut self, form: HttpForm, cas: u64) {
        self.begin("204 No Content", form.framing);
        self.facts(form.replicas, cas, Deadline::NEVER, Instant::default());
        self.push(b"\r\n\r\n");
    }

    /// Ends the head, with a body of one line.
    fn text(&mut self, line: &str, framing: Framing) {
        self.push(b"\r\nContent-Type: text/plain\r\nContent-Length: ");
        self.number(line.len() + 1);
        self.push(b"\r\n\r\n");
        if !framing.omits_body {
            self.push(line.as_bytes());
            self.push(b"\n");
        }
    }

    fn refusal(&mut self, refusal: Refusal, framing: Framing) {
        self.begin(refusal.status, framing);
        self.text(refusal.sentence, framing);
    }
}
