//! Encodes HTTP replies as JSON: one object per operation, alone or in the list of a batch.
//!
//! The length of a batch's reply is unknown when its first result is due, so the reply is either
//! chunked, with one chunk per result, or ends when the connection closes.

use base64ct::{Base64, Encoding};
use serde::Serialize;
use serde_json::value::RawValue;

use super::conditions::{Portion, conditions_and_key};
use super::json_body::{JSON_BYTES_MAX, JSON_FLAGS};
use super::lines::{Lines, is_missing, not_modified, refusal};
use super::{Framing, HttpForm, JSON, Persistence, Place, Refusal};
use crate::{MemcachedCommand, Output};
use ringlane_types::request::{Hit, Marks, Response, Value};
use ringlane_types::time::{Deadline, Instant};

const OK: &str = "200 OK";
const MISSING: Refusal = Refusal::new("404 Not Found", "no such item");
const TOO_LONG: Refusal = Refusal::new(
    "406 Not Acceptable",
    "a value in JSON has at most 256 KiB: GET it as application/octet-stream",
);

/// The response to a batch without operations has this body.
pub(super) const NO_RESULTS: &[u8] = b"{\"results\":[]}\n";

/// Writes the reply to one request, or to one operation of a batch, whose key is the `tail`.
#[inline(never)]
pub(super) fn encode(
    form: HttpForm,
    tail: &[u8],
    response: &Response<'_>,
    now: Instant,
    out: &mut impl Output,
) {
    let mut object = Object::default();
    if let Some(place) = form.place {
        object.field("key", &String::from_utf8_lossy(tail));
        object.outcome(form, response, now);
        return result(&object.end(), place, form.framing, out);
    }
    let (tail, key) = conditions_and_key(tail);
    // JSON has no string for other keys.
    if let Ok(key) = std::str::from_utf8(key) {
        object.field("key", key);
    }
    let response = match response {
        Response::Hit(hit) if Portion::of(tail, hit) == Portion::Mismatched => &Response::Exists,
        response => response,
    };
    let (cas, deadline) = match response {
        Response::Hit(hit) if Portion::of(tail, hit) == Portion::Known => {
            return not_modified(form, hit, now, out);
        }
        Response::Hit(hit) => (hit.cas, hit.deadline),
        Response::Number(number) => (number.cas, number.deadline),
        Response::Stored { cas, .. } => (*cas, Deadline::NEVER),
        _ => (0, Deadline::NEVER),
    };
    let (status, mut lines) = (object.outcome(form, response, now), Lines::new());
    lines.begin(status, form.framing);
    lines.item(cas, deadline, now);
    let body = object.end();
    lines.content(JSON, body.len() + 1);
    [lines.as_bytes(), &body, b"\n"].into_iter().for_each(|part| out.bytes(part));
}

/// The body of an error reply, without the line ending.
pub(super) fn error(status: &str, sentence: &str) -> Vec<u8> {
    let mut object = Object::default();
    object.error(status, sentence);
    object.end()
}

/// Writes one result of a batch, with the reply's opening if first and its closing if last.
fn result(object: &[u8], place: Place, framing: Framing, out: &mut impl Output) {
    let is_chunked = framing.persistence == Persistence::Open;
    let before: &[u8] = if place.is_first { b"{\"results\":[\n" } else { b",\n" };
    let behind: &[u8] = if place.is_last { b"\n]}\n" } else { b"" };
    let mut lines = Lines::new();
    if place.is_first {
        lines.begin(OK, framing);
        lines.push(b"\r\nContent-Type: application/json");
        lines.push(if is_chunked {
            b"\r\nTransfer-Encoding: chunked\r\n\r\n"
        } else {
            b"\r\n\r\n"
        });
    }
    let mut end: &[u8] = b"";
    if is_chunked {
        lines.push(format!("{:x}\r\n", before.len() + object.len() + behind.len()).as_bytes());
        end = if place.is_last { b"\r\n0\r\n\r\n" } else { b"\r\n" };
    }
    [lines.as_bytes(), before, object, behind, end].into_iter().for_each(|part| out.bytes(part));
}

/// An object that is being written.
#[derive(Default)]
struct Object(Vec<u8>);

impl Object {
    fn field(&mut self, name: &str, value: &(impl Serialize + ?Sized)) {
        let before: &[u8] = if self.0.is_empty() { b"{\"" } else { b",\"" };
        [before, name.as_bytes(), b"\":"].iter().for_each(|part| self.0.extend_from_slice(part));
        serde_json::to_writer(&mut self.0, value).expect("a vector takes everything");
    }

    fn end(mut self) -> Vec<u8> {
        self.0.push(b'}');
        self.0
    }

    /// Writes the outcome of an operation, and returns its status.
    fn outcome(&mut self, form: HttpForm, response: &Response<'_>, now: Instant) -> &'static str {
        let failure = match response {
            Response::Hit(hit) if hit.value.len() as u64 > JSON_BYTES_MAX => Some(TOO_LONG),
            Response::Hit(_)
            | Response::Stored { .. }
            | Response::Deleted
            | Response::Number(_) => None,
            response if is_missing(form, response) => Some(MISSING),
            response => Some(refusal(response)),
        };
        if let Some(Refusal { status, sentence }) = failure {
            self.error(status, sentence);
            if form.command == MemcachedCommand::Delete && failure == Some(MISSING) {
                self.field("deleted", &false);
            }
            return status;
        }
        self.field("status", &200);
        match response {
            Response::Hit(hit) => {
                self.hit(hit, now);
                self.field("replicas", &form.replicas_of(hit));
                self.field("repaired", &hit.marks.has(Marks::REPAIRED));
                return OK;
            }
            Response::Number(number) => {
                self.field("value", &number.value);
                self.field("ttl", &number.deadline.seconds_left(now));
                self.version(number.cas);
            }
            Response::Stored { cas, .. } => self.version(*cas),
            _ => {}
        }
        self.field("replicas", &form.replicas);
        self.field("nodesUpdated", &form.replicas);
        match response {
            Response::Stored { .. } => self.field("stored", &true),
            Response::Deleted => self.field("deleted", &true),
            _ => {}
        }
        OK
    }

    fn error(&mut self, status: &str, sentence: &str) {
        self.field("status", &status[..3].parse::<u16>().expect("a status begins with its code"));
        self.field("error", sentence);
    }

    /// Writes the CAS token, unless 0, as a string: JavaScript numbers have only 53 bits.
    fn version(&mut self, cas: u64) {
        if cas != 0 {
            self.field("version", itoa::Buffer::new().format(cas));
        }
    }

    fn hit(&mut self, hit: &Hit<'_>, now: Instant) {
        let bytes = match hit.value {
            Value::Whole(bytes) => bytes,
            chained => &chained.to_vec(),
        };
        // Other control characters would take six bytes each.
        let is_plain = |byte: &u8| *byte >= b' ' || matches!(byte, b'\t' | b'\n' | b'\r');
        let text = std::str::from_utf8(bytes).ok().filter(|_| bytes.iter().all(is_plain));
        // Any client can have set these flags.
        let marked = text.filter(|_| hit.flags == JSON_FLAGS);
        let json = marked.and_then(|text| serde_json::from_str::<&RawValue>(text).ok());
        match (json, text) {
            (Some(json), _) => self.field("value", json),
            (None, Some(text)) => self.field("value", text),
            (None, None) => self.field("valueBase64", &Base64::encode_string(bytes)),
        }
        self.field("ttl", &hit.deadline.seconds_left(now));
        self.version(hit.cas);
        if hit.flags != 0 && json.is_none() {
            self.field("flags", &hit.flags);
        }
        if hit.marks.has(Marks::UNCONFIRMED) {
            self.field("stale", &true);
        }
    }
}
