//! Encodes responses as RESP2 or RESP3 replies.

use super::{LISTED, RespCommand, RespForm, SINGLE};
use crate::gather::{Failure, Gathered};
use crate::line_buffer::LineBuffer;
use crate::resp::flags;
use crate::{AdminReply, Output, ReplyContext};
use ringlane_types::backing::{BackingError, BackingResponse};
use ringlane_types::call::Arguments;
use ringlane_types::command::Gather;
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::limit_errors;
use ringlane_types::request::{Hit, Response};
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::users::Denial;

/// The error for a lack of memory.
pub const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";
const TOO_LARGE: &str = limit_errors::LONG_VALUE;
const UNCERTAIN: &str = "ERR outcome unknown: the node that keeps the key went away";
const FORBIDDEN: &str = "NOPERM this user has no permissions for the command or its key";
/// Redis' exact wording, which some clients match on.
const LOADING: &str = "LOADING Redis is loading the dataset in memory";
/// The error for a write while the log cannot be written.
pub const UNLOGGED: &str = "MISCONF Errors writing to the AOF file: not performed";
const BUSY: &str = "TRYAGAIN too much waits for other nodes, not performed";

/// The error for a refused login.
pub const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";

/// Writes the reply to one request.
#[inline]
pub fn encode(
    form: RespForm,
    _reply: &ReplyContext<'_>,
    response: &Response<'_>,
    now: Instant,
    out: &mut impl Output,
) {
    if form.list > 0 {
        if !form.has_reply() {
            return;
        }
        number(b"*", form.list.into(), out);
    }
    match response {
        Response::Hit(hit) if returns_value(form.command) => bulk(hit, out),
        Response::Stored { .. } if form.command == RespCommand::Set => out.bytes(b"+OK\r\n"),
        Response::Data(data) => encode_data(form, data, out),
        _ => encode_any(form, response, now, out),
    }
}

#[inline]
fn returns_value(command: RespCommand) -> bool {
    use RespCommand::*;
    matches!(command, Get | MGet | GetDel | GetEx)
}

#[inline(always)]
fn bulk(hit: &Hit<'_>, out: &mut impl Output) {
    number(b"$", hit.value_bytes.into(), out);
    out.value(&hit.value, hit.item);
    out.bytes(b"\r\n");
}

/// Writes a line with a number. One or two digits are a fixed-length copy, without `memcpy`.
#[inline(always)]
pub(super) fn number(&[kind]: &[u8; 1], number: i64, out: &mut (impl Output + ?Sized)) {
    match u8::try_from(number) {
        Ok(ones @ ..10) => out.bytes(&[kind, b'0' + ones, b'\r', b'\n']),
        Ok(both @ ..100) => out.bytes(&[kind, b'0' + both / 10, b'0' + both % 10, b'\r', b'\n']),
        _ => long_number(kind, number, out),
    }
}

#[inline(never)]
fn long_number(kind: u8, number: i64, out: &mut (impl Output + ?Sized)) {
    let mut line = LineBuffer::<24>::new();
    line.push(&[kind]);
    line.number(number);
    line.push(b"\r\n");
    out.bytes(line.as_bytes());
}

#[inline(never)]
fn encode_any(form: RespForm, response: &Response<'_>, now: Instant, out: &mut impl Output) {
    use RespCommand::*;
    let missing = match form.command {
        Ttl | PTtl | ExpireTime | PExpireTime => -2,
        _ => 0,
    };
    match *response {
        Response::Hit(hit) => match form.command {
            ObjectIdleTime => number(b":", hit.idle_seconds.into(), out),
            MemoryUsage => number(b":", hit.item_bytes.into(), out),
            Ttl | PTtl | ExpireTime | PExpireTime => {
                number(b":", time_of(form.command, hit.deadline, now), out);
            }
            _ => number(b":", 1, out),
        },
        Response::Miss | Response::NotFound => match form.command {
            Get | MGet | GetDel | GetEx | GetSet | ObjectIdleTime | MemoryUsage => {
                null(form, out);
            }
            _ => number(b":", missing, out),
        },
        Response::Stored { value_bytes, .. } => match form.command {
            Append => number(b":", value_bytes.into(), out),
            SetNx => number(b":", 1, out),
            _ => out.bytes(b"+OK\r\n"),
        },
        Response::NotStored if form.command == SetNx => number(b":", 0, out),
        Response::NotStored if matches!(form.command, Restore | RestoreAsking) => {
            error("BUSYKEY Target key name already exists.", out);
        }
        // Only the size limit can prevent an APPEND.
        Response::NotStored if form.command == Append => error(TOO_LARGE, out),
        Response::NotStored | Response::Exists | Response::NotCreated => null(form, out),
        Response::Deleted => number(b":", 1, out),
        Response::Number(ref sum) => number(b":", sum.value as i64, out),
        Response::NonNumeric => error("ERR value is not an integer or out of range", out),
        Response::WrongType => wrong_type(form, out),
        Response::TooLarge => error(TOO_LARGE, out),
        Response::OutOfMemory => error(OUT_OF_MEMORY, out),
        Response::QuorumNotReached { needed, reached, .. } => no_quorum(needed, reached, out),
        Response::Uncertain => error(UNCERTAIN, out),
        Response::Forbidden => error(FORBIDDEN, out),
        Response::Busy => error(BUSY, out),
        Response::Loading => error(LOADING, out),
        Response::Unlogged => error(UNLOGGED, out),
        Response::Backing(ref backing) => backing_error(backing, out),
        Response::Data(data) => encode_data(form, &data, out),
        Response::ReplyTooLarge { .. } => unreachable!("the pipeline asks again"),
    }
}

/// Writes the reply to a string command on another type: WRONGTYPE, or null within MGET.
#[cold]
fn wrong_type(form: RespForm, out: &mut impl Output) {
    if form.command == RespCommand::MGet {
        null(form, out);
    } else {
        error("WRONGTYPE Operation against a key holding the wrong kind of value", out);
    }
}

/// The value that TTL and related commands return for an item with this deadline.
fn time_of(command: RespCommand, deadline: Deadline, now: Instant) -> i64 {
    if deadline.is_never() {
        return -1;
    }
    let left = deadline.as_millis().saturating_sub(now.as_millis());
    (match command {
        // Rounded, as Redis does.
        RespCommand::Ttl => (left + 500) / 1000,
        RespCommand::PTtl => left,
        RespCommand::ExpireTime => deadline.as_millis().saturating_add(500) / 1000,
        _ => deadline.as_millis(),
    }) as i64
}

fn null(form: RespForm, out: &mut impl Output) {
    out.bytes(if form.version3 { b"_\r\n" } else { b"$-1\r\n" });
}

pub(super) fn error(text: &str, out: &mut impl Output) {
    for part in [b"-", text.as_bytes(), b"\r\n"] {
        out.bytes(part);
    }
}

#[cold]
#[inline(never)]
fn backing_error(backing: &BackingResponse<'_>, out: &mut impl Output) {
    error(&format!("{} {}", BackingError::CODE, backing.text()), out);
}

fn no_quorum(needed: u8, reached: u8, out: &mut impl Output) {
    let mut line = LineBuffer::<80>::new();
    line.push(b"-NOREPLICAS quorum not reached: needed ");
    line.number(needed);
    line.push(b", reached ");
    line.number(reached);
    line.push(b"\r\n");
    out.bytes(line.as_bytes());
}

/// Writes the header of an array of `count` replies.
pub fn encode_list_of(count: u32, out: &mut impl Output) {
    number(b"*", count.into(), out);
}

/// Writes a null array.
pub fn encode_no_list(form: RespForm, out: &mut impl Output) {
    out.bytes(if form.version3 { b"_\r\n" } else { b"*-1\r\n" });
}

/// Writes a reply of any type.
#[inline]
pub fn encode_data(form: RespForm, data: &EncodedResp<'_>, out: &mut impl Output) {
    let is_same_in_both = matches!(data.0, [b':' | b'$' | b'+' | b'-', ..]);
    debug_assert!(!is_same_in_both || data.count() <= 1, "an answer is one item");
    if form.version3 || is_same_in_both {
        match <&[u8; 4]>::try_from(data.0) {
            // Most are `:0` or `:1`, and a fixed-length copy avoids a call to `memcpy`.
            Ok(digit) => out.bytes(digit),
            Err(_) => out.bytes(data.0),
        }
    } else {
        encode_in_version2(form, *data, out);
    }
}

#[inline(never)]
fn encode_in_version2(form: RespForm, mut rest: EncodedResp<'_>, out: &mut impl Output) {
    use RespCommand::{BloomInfo, JsonNumIncrBy, JsonNumMultBy, JsonType, XRead, XReadGroup};
    match form.command {
        XRead | XReadGroup if let Some(DataItem::Map(streams)) = { rest }.next() => {
            return encode_streams(form, streams, rest, out);
        }
        // Lists of strings are the same in both versions.
        RespCommand::Scan => return out.bytes(rest.0),
        JsonNumIncrBy | JsonNumMultBy => return encode_numbers_as_json(form, rest, out),
        // RESP3 has a list around the reply.
        JsonType => _ = rest.next(),
        // RESP3 has a map of the one name.
        BloomInfo if form.marks & SINGLE != 0 => {
            rest.nth(1);
            number(b"*", 1, out);
        }
        _ => {}
    }
    // RESP3 nests each pair in a two-element array; RESP2 flattens the pairs.
    let has_pairs =
        form.command.lists_pairs() && matches!({ rest }.nth(1), Some(DataItem::List(2)));
    if has_pairs && let Some(DataItem::List(pairs)) = rest.next() {
        number(b"*", 2 * pairs as i64, out);
    }
    encode_items(form, rest, has_pairs, out);
}

/// Writes a list of numbers and nulls as JSON text.
fn encode_numbers_as_json(form: RespForm, list: EncodedResp<'_>, out: &mut impl Output) {
    let is_array = form.marks & SINGLE == 0;
    let mut text = Vec::with_capacity(list.0.len());
    text.extend(is_array.then_some(b'['));
    for (place, item) in list.skip(1).enumerate() {
        text.extend((place > 0).then_some(b','));
        match item {
            DataItem::Integer(it) => text.extend(itoa::Buffer::new().format(it).as_bytes()),
            DataItem::Double(digits) => text.extend(digits),
            _ => text.extend(b"null"),
        }
    }
    text.extend(is_array.then_some(b']'));
    number(b"$", text.len() as i64, out);
    out.bytes(&text);
    out.bytes(b"\r\n");
}

/// Writes a later part of a long list, map or set reply.
pub(crate) fn encode_further_part(form: RespForm, part: EncodedResp<'_>, out: &mut impl Output) {
    // The only nested arrays in a part are pairs.
    if form.version3 { out.bytes(part.0) } else { encode_items(form, part, true, out) }
}

/// Converts RESP3 items to RESP2 and writes them.
fn encode_items(form: RespForm, mut rest: EncodedResp<'_>, has_pairs: bool, out: &mut impl Output) {
    loop {
        // Bulk strings are the same in both versions, so a run of them is copied at once.
        let mut strings = Arguments(rest.0);
        let mut behind = rest.0;
        while strings.next().is_some() {
            behind = strings.0;
        }
        if behind.len() < rest.0.len() {
            out.bytes(&rest.0[..rest.0.len() - behind.len()]);
            rest.0 = behind;
        }
        let before = rest.0;
        let Some(item) = rest.next() else { break };
        let same = &before[..before.len() - rest.0.len()];
        match item {
            DataItem::List(2) if has_pairs => {}
            DataItem::Null if form.marks & LISTED != 0 => encode_no_list(form, out),
            DataItem::Null if form.command.has(flags::NULL_ARRAY) => {
                encode_no_list(form, out);
            }
            // The summary ends with the list of consumers.
            DataItem::Null if form.command == RespCommand::XPending && rest.0.is_empty() => {
                encode_no_list(form, out);
            }
            DataItem::Null => out.bytes(b"$-1\r\n"),
            DataItem::Boolean(yes) => number(b":", yes.into(), out),
            DataItem::Map(pairs) => number(b"*", 2 * pairs as i64, out),
            DataItem::Set(elements) => number(b"*", elements as i64, out),
            DataItem::Double(text) => {
                number(b"$", text.len() as i64, out);
                out.bytes(&same[1..]);
            }
            _ => out.bytes(same),
        }
    }
}

/// Writes XREAD's map in RESP2, where each key and its entries form a two-element array.
fn encode_streams(
    form: RespForm,
    streams: usize,
    mut rest: EncodedResp<'_>,
    out: &mut impl Output,
) {
    rest.next();
    number(b"*", streams as i64, out);
    for _ in 0..streams {
        let (before, mut left) = (rest.0, 2);
        while left > 0 {
            left = left - 1 + if let Some(DataItem::List(count)) = rest.next() { count } else { 0 };
        }
        out.bytes(b"*2\r\n");
        encode_items(form, EncodedResp(&before[..before.len() - rest.0.len()]), false, out);
    }
}

/// Writes the single reply to a multi-key command.
pub(crate) fn encode_gathered(form: RespForm, gathered: &Gathered, out: &mut impl Output) {
    if !form.has_reply() {
        return;
    }
    match gathered.failure {
        Some(Failure::OutOfMemory) => error(OUT_OF_MEMORY, out),
        Some(Failure::TooLarge) => error(TOO_LARGE, out),
        Some(Failure::QuorumNotReached { needed, reached, .. }) => no_quorum(needed, reached, out),
        Some(Failure::Uncertain) => error(UNCERTAIN, out),
        Some(Failure::Forbidden) => error(FORBIDDEN, out),
        Some(Failure::Busy) => error(BUSY, out),
        Some(Failure::Loading) => error(LOADING, out),
        Some(Failure::Unlogged) => error(UNLOGGED, out),
        Some(Failure::Backing(why)) => error(&why.coded(), out),
        Some(Failure::NotStored | Failure::Exists | Failure::NonNumeric | Failure::NotCreated) => {
            unreachable!("its parts have no conditions")
        }
        None if form.command.spec().command.gather == Gather::Sum => {
            number(b":", gathered.count as i64, out);
        }
        None => out.bytes(b"+OK\r\n"),
    }
}

/// The reason for a denial of `command`, as the rest of a sentence about the user.
pub(super) fn denial_text(denial: Denial, command: RespCommand) -> String {
    let name = command.spec().command.name.to_lowercase();
    match denial {
        Denial::Command => format!("has no permissions to run the '{name}' command"),
        _ => format!("has no permissions to access a {} of the '{name}' command", denial.name()),
    }
}

/// Writes the outcome of a node command that returns no data.
pub fn encode_admin(command: RespCommand, reply: AdminReply, out: &mut impl Output) {
    match reply {
        AdminReply::Done | AdminReply::StatsReset | AdminReply::LoggedIn => out.bytes(b"+OK\r\n"),
        AdminReply::Forbidden(Denial::Key) => error("NOPERM No permissions to access a key", out),
        AdminReply::Forbidden(denial) => {
            error(&format!("NOPERM this user {}", denial_text(denial, command)), out);
        }
        AdminReply::Loading => error(LOADING, out),
        AdminReply::Unlogged => error(UNLOGGED, out),
        AdminReply::Backing(why) => error(&why.coded(), out),
        AdminReply::LoginRefused => error(WRONG_PASSWORD, out),
        AdminReply::FlushNotAllowed => error("NOPERM flushing is switched off", out),
        AdminReply::CacheDumpNotAllowed => error("NOPERM listing keys is switched off", out),
        AdminReply::WatchNotAllowed => error("NOPERM watching is switched off", out),
        AdminReply::TooManyWatchers => error("ERR this node has too many watchers", out),
        _ => error("ERR not possible", out),
    }
}
