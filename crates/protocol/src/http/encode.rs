//! Encodes responses as HTTP replies.

use std::ops::Range;

use super::conditions::Portion;
use super::lines::{FAILED_CONDITION, FORBIDDEN, Lines, TEXT, is_missing, not_modified, refusal};
use super::{Framing, HttpForm, JSON, RAW, Refusal, json_reply};
use crate::{AdminReply, Output, ReplyContext};
use ringlane_types::request::{Hit, Response, Value};
use ringlane_types::time::{Deadline, Instant};

/// Replies with a longer value advertise range support. For shorter values the header is not worth
/// its bytes.
const UNRANGED_BYTES_MAX: u32 = 1 << 10;

/// Writes the reply to one request.
#[inline(never)]
pub(crate) fn encode(
    form: HttpForm,
    reply_context: &ReplyContext<'_>,
    response: &Response<'_>,
    now: Instant,
    out: &mut impl Output,
) {
    if form.framing.is_json {
        return json_reply::encode(form, reply_context.tail, response, now, out);
    }
    let mut lines = Lines::new();
    match response {
        Response::Hit(hit) if reply_context.tail.is_empty() => return whole(form, hit, now, out),
        Response::Hit(hit) => match Portion::of(reply_context.tail, hit) {
            Portion::Whole => return whole(form, hit, now, out),
            Portion::Known => return not_modified(form, hit, now, out),
            Portion::Mismatched => {
                return refuse(
                    FAILED_CONDITION.status,
                    FAILED_CONDITION.sentence,
                    form.framing,
                    out,
                );
            }
            Portion::Part(range) => return part(form, hit, range, now, out),
            Portion::Beyond => {
                lines.begin("416 Range Not Satisfiable", form.framing);
                lines.push(b"\r\nContent-Range: bytes */");
                lines.number(hit.value_bytes);
                lines.text("the value has none of these bytes", form.framing);
            }
        },
        Response::Stored { cas, .. } => lines.done(form, *cas),
        Response::Deleted => lines.done(form, 0),
        Response::Number(number) => {
            lines.begin("200 OK", form.framing);
            lines.facts(form.replicas, number.cas, number.deadline, now);
            lines.text(itoa::Buffer::new().format(number.value), form.framing);
        }
        response if is_missing(form, response) => {
            lines.begin("404 Not Found", form.framing);
            lines.facts(form.replicas, 0, Deadline::NEVER, now);
            lines.text("no such item", form.framing);
        }
        response => {
            let Refusal { status, sentence } = refusal(response);
            return refuse(status, sentence, form.framing, out);
        }
    }
    out.bytes(lines.as_bytes());
}

#[inline]
fn whole(form: HttpForm, hit: &Hit<'_>, now: Instant, out: &mut impl Output) {
    let mut lines = Lines::new();
    lines.begin("200 OK", form.framing);
    lines.hit(form, hit, now);
    if hit.value_bytes > UNRANGED_BYTES_MAX {
        lines.push(b"\r\nAccept-Ranges: bytes");
    }
    lines.content(RAW, hit.value_bytes as usize);
    out.bytes(lines.as_bytes());
    if !form.framing.omits_body {
        out.value(&hit.value, hit.item);
    }
}

fn part(form: HttpForm, hit: &Hit<'_>, range: Range<u32>, now: Instant, out: &mut impl Output) {
    let mut lines = Lines::new();
    lines.begin("206 Partial Content", form.framing);
    lines.hit(form, hit, now);
    lines.push(b"\r\nContent-Range: bytes ");
    lines.number(range.start);
    lines.push(b"-");
    lines.number(range.end - 1);
    lines.push(b"/");
    lines.number(hit.value_bytes);
    lines.content(RAW, range.len());
    out.bytes(lines.as_bytes());
    let (mut skip, mut left) = (range.start as usize, range.len());
    for piece in hit.value.parts() {
        let rest = piece.get(skip..).unwrap_or_default();
        let wanted = &rest[..left.min(rest.len())];
        (skip, left) = (skip.saturating_sub(piece.len()), left - wanted.len());
        out.value(&Value::Whole(wanted), hit.item);
    }
}

/// Writes the outcome of a node command. A login writes nothing: the reply to its request follows.
pub(crate) fn encode_admin(form: HttpForm, reply: AdminReply, out: &mut impl Output) {
    if let AdminReply::Forbidden(_) = reply {
        refuse(FORBIDDEN.status, FORBIDDEN.sentence, form.framing, out);
    }
}

/// Writes an error reply.
#[cold]
pub(super) fn refuse(status: &str, sentence: &str, framing: Framing, out: &mut impl Output) {
    let (media_type, line) = match framing.is_json {
        true => (JSON, json_reply::error(status, sentence)),
        false => (TEXT, sentence.into()),
    };
    page(status, media_type, &[&line[..], &b"\n"[..]].concat(), framing, out);
}

/// Writes a reply that is not about an item.
pub(super) fn page(
    status: &str,
    media_type: &str,
    body: &[u8],
    framing: Framing,
    out: &mut impl Output,
) {
    let mut lines = Lines::new();
    lines.begin(status, framing);
    lines.content(media_type, body.len());
    out.bytes(lines.as_bytes());
    if !framing.omits_body {
        out.bytes(body);
    }
}
