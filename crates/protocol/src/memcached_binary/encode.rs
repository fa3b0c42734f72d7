//! Encodes responses as packets of the classic memcached binary protocol.

use super::{Command, HEADER_BYTES, MemcachedBinaryForm, Status, opcode};
use crate::{AdminReply, Output, ReplyContext};
use ringlane_types::backing::BackingError;
use ringlane_types::request::{Hit, Response};

/// Bytes of a hit's extras: the client flags.
const FLAGS_BYTES: usize = 4;

/// Writes the reply to one request.
#[inline]
pub fn encode(
    form: MemcachedBinaryForm,
    reply_context: &ReplyContext<'_>,
    response: &Response<'_>,
    out: &mut impl Output,
) {
    let command = form.command();
    let status = match response {
        Response::Hit(hit) => return write_hit(form, hit, reply_context.key, out),
        Response::Miss => return write_miss(form, reply_context.key, out),
        Response::Stored { cas, .. } => return write_success(form, *cas, b"", out),
        Response::Deleted => return write_success(form, 0, b"", out),
        Response::Number(number) => {
            return write_success(form, number.cas, &number.value.to_be_bytes(), out);
        }
        // memcached's status for a failed condition depends on the command.
        Response::NotStored => match command {
            Some(Command::Add) => Status::Exists,
            Some(Command::Replace) => Status::NotFound,
            _ => Status::NotStored,
        },
        Response::Exists => Status::Exists,
        Response::NotFound => Status::NotFound,
        Response::NonNumeric => Status::NonNumeric,
        Response::WrongType => Status::InvalidArguments,
        Response::QuorumNotReached { .. } | Response::Uncertain | Response::Busy => {
            Status::Temporary
        }
        Response::ReplyTooLarge { .. } => unreachable!("the pipeline asks again"),
        Response::Data(_) => unreachable!("no command here calls a function"),
        Response::Forbidden => Status::AuthError,
        Response::Loading => return write_error(form, Status::Temporary, "Loading", out),
        Response::Unlogged => return write_error(form, Status::Temporary, crate::UNLOGGED, out),
        Response::Backing(it) => return write_backing(form, it.error, &it.text(), out),
        Response::TooLarge => Status::TooLarge,
        Response::OutOfMemory if matches!(command, Some(Command::Incr | Command::Decr)) => {
            return write_error(form, Status::OutOfMemory, "Out of memory incrementing value", out);
        }
        Response::OutOfMemory => Status::OutOfMemory,
        Response::NotCreated => {
            return write_error(
                form,
                Status::OutOfMemory,
                "Out of memory allocating new item",
                out,
            );
        }
    };
    write_error(form, status, status.text(), out);
}

/// Writes the outcome of a command for the node.
pub fn encode_admin(form: MemcachedBinaryForm, reply: AdminReply, out: &mut impl Output) {
    let status = match reply {
        AdminReply::Done | AdminReply::StatsReset => return write_success(form, 0, b"", out),
        AdminReply::LoggedIn => return write_success(form, 0, b"Authenticated", out),
        AdminReply::Loading => return write_error(form, Status::Temporary, "Loading", out),
        AdminReply::Unlogged => return write_error(form, Status::Temporary, crate::UNLOGGED, out),
        AdminReply::Backing(error) => return write_backing(form, error, error.message(), out),
        AdminReply::LoginRefused
        | AdminReply::Forbidden(_)
        | AdminReply::FlushNotAllowed
        | AdminReply::DetailNotAllowed
        | AdminReply::CacheDumpNotAllowed => Status::AuthError,
        // Only `stat` has other outcomes here.
        _ => Status::NotFound,
    };
    write_error(form, status, status.text(), out);
}

/// Writes one statistic. After the last comes [`encode_stats_end`].
pub fn encode_stat(form: MemcachedBinaryForm, name: &[u8], value: &[u8], out: &mut impl Output) {
    // A packet without a name would be taken as the end.
    debug_assert!(!name.is_empty(), "a statistic without a name");
    let name = &name[..name.len().min(u16::MAX.into())];
    out.bytes(&form.header(Status::Success, 0, name.len(), name.len() + value.len(), 0));
    out.bytes(name);
    out.bytes(value);
}

/// Writes the packet that follows the last statistic.
pub fn encode_stats_end(form: MemcachedBinaryForm, out: &mut impl Output) {
    out.bytes(&form.header(Status::Success, 0, 0, 0, 0));
}

#[inline]
fn write_hit(form: MemcachedBinaryForm, hit: &Hit<'_>, key: &[u8], out: &mut impl Output) {
    let value_bytes = if form.opcode == opcode::TOUCH { 0 } else { hit.value_bytes as usize };
    let body_bytes = FLAGS_BYTES + key.len() + value_bytes;
    let mut head = [0; HEADER_BYTES + FLAGS_BYTES];
    head[..HEADER_BYTES].copy_from_slice(&form.header(
        Status::Success,
        FLAGS_BYTES,
        key.len(),
        body_bytes,
        hit.cas,
    ));
    head[HEADER_BYTES..].copy_from_slice(&hit.flags.to_be_bytes());
    out.bytes(&head);
    if !key.is_empty() {
        out.bytes(key);
    }
    if value_bytes > 0 {
        out.value(&hit.value, hit.item);
    }
}

/// Writes a miss. Opcodes that echo the key send it instead of the error text.
fn write_miss(form: MemcachedBinaryForm, key: &[u8], out: &mut impl Output) {
    if form.is_quiet() {
        return;
    }
    if !form.repeats_key() {
        return write_error(form, Status::NotFound, Status::NotFound.text(), out);
    }
    out.bytes(&form.header(Status::NotFound, 0, key.len(), key.len(), 0));
    out.bytes(key);
}

fn write_success(form: MemcachedBinaryForm, cas: u64, body: &[u8], out: &mut impl Output) {
    if !form.is_quiet() {
        out.bytes(&form.header(Status::Success, 0, 0, body.len(), cas));
        if !body.is_empty() {
            out.bytes(body);
        }
    }
}

fn write_error(form: MemcachedBinaryForm, status: Status, text: &str, out: &mut impl Output) {
    out.bytes(&form.header(status, 0, 0, text.len(), 0));
    out.bytes(text.as_bytes());
}

#[cold]
fn write_backing(
    form: MemcachedBinaryForm,
    error: BackingError,
    text: &str,
    out: &mut impl Output,
) {
    let status = if error.is_temporary() { Status::Temporary } else { Status::InvalidArguments };
    write_error(form, status, text, out);
}
