//! Maps requests to compact frames, and frames to responses.

use std::time::Duration;

use ringlane_protocol::compact::client::{Frame, ResponseFrame};
use ringlane_protocol::compact::opcode::request_flags::{ANY_ORDER, DETAILS};
use ringlane_protocol::compact::{Opcode, Status, features, hello_value};
use ringlane_types::request::Consistency;

use super::message::{Delta, Operation, Outcome, Request, Response};
use crate::error::{Error, ErrorKind, Result};
use crate::login::Login;

#[cold]
pub(super) fn malformed(message: &str) -> Error {
    Error::new(ErrorKind::Protocol, message)
}

pub(super) fn hello(login: Option<&Login>, opaque: u32, out: &mut Vec<u8>) {
    let wanted = features::TOPOLOGY_PUSH | features::OUTCOMES;
    let value = hello_value(login.map(Login::credentials).as_ref(), Some(wanted));
    Frame { value: &value, ..Frame::new(Opcode::Hello, opaque) }.encode(out);
}

pub(super) fn core(core: u16, opaque: u32, out: &mut Vec<u8>) {
    Frame { value: &core.to_le_bytes(), ..Frame::new(Opcode::Core, opaque) }.encode(out);
}

pub(super) fn select(database: u8, opaque: u32, out: &mut Vec<u8>) {
    Frame { value: &[database], ..Frame::new(Opcode::Select, opaque) }.encode(out);
}

pub(super) fn noop(opaque: u32, out: &mut Vec<u8>) {
    Frame::new(Opcode::Noop, opaque).encode(out);
}

/// Registers `key` for an invalidation.
pub(super) fn track(key: &[u8], opaque: u32, out: &mut Vec<u8>) {
    Frame { key, ..Frame::new(Opcode::TrackedGet, opaque) }.encode(out);
}

pub(super) fn is_failed_tracking(frame: &ResponseFrame<'_>) -> bool {
    frame.opcode == Opcode::TrackedGet && !matches!(frame.status, Status::Ok | Status::NotFound)
}

/// Whether the frame's value is that of an item.
pub(super) fn has_item(frame: &ResponseFrame<'_>) -> bool {
    use Opcode::*;
    frame.status == Status::Ok && matches!(frame.opcode, Get | TrackedGet | LeaseGet | Gat | GetDel)
}

/// The opcode of a request, on a connection with these features.
#[inline]
pub(super) fn opcode(request: &Request, is_tracked: bool, available: u32) -> Result<Opcode> {
    Ok(match request.operation {
        Operation::Get if is_tracked => Opcode::TrackedGet,
        Operation::Get => Opcode::Get,
        Operation::LeaseGet { .. } | Operation::MarkStale if available & features::LEASES == 0 => {
            let message =
                "the server has no leases, which get_or_load and mark_stale need: upgrade it";
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        Operation::LeaseGet { .. } => Opcode::LeaseGet,
        Operation::MarkStale => Opcode::MarkStale,
        Operation::GetAndTouch => Opcode::Gat,
        Operation::GetAndDelete => Opcode::GetDel,
        Operation::Exists => Opcode::Exists,
        Operation::Ttl => Opcode::Ttl,
        Operation::Set if request.version.is_some() => Opcode::Cas,
        Operation::Set => Opcode::Set,
        Operation::Add => Opcode::Add,
        Operation::Replace => Opcode::Replace,
        Operation::Append => Opcode::Append,
        Operation::Prepend => Opcode::Prepend,
        Operation::Delete => Opcode::Delete,
        Operation::Increment(_) => Opcode::Incr,
        Operation::Decrement(_) => Opcode::Decr,
        Operation::Touch => Opcode::Touch,
        Operation::Expire if request.ttl == Some(Duration::ZERO) => Opcode::Persist,
        Operation::Expire => Opcode::Expire,
        Operation::Persist => Opcode::Persist,
        Operation::Flush => Opcode::Flush,
        Operation::Stats => Opcode::Stats,
        Operation::Noop | Operation::Command { .. } => Opcode::Noop,
    })
}

fn millis(duration: Duration) -> u64 {
    let part = duration.subsec_nanos().div_ceil(1_000_000);
    duration.as_secs().saturating_mul(1000).saturating_add(part.into())
}

#[inline]
pub(super) fn encode(
    request: &Request,
    opcode: Opcode,
    opaque: u32,
    consistency: Consistency,
    needs_details: bool,
    out: &mut Vec<u8>,
) {
    let mut numbers = [[0; 8]; 2];
    let value = match request.operation {
        Operation::Increment(delta) | Operation::Decrement(delta) => {
            let Delta { amount, initial } = delta;
            numbers = [amount, initial.unwrap_or(0)].map(u64::to_le_bytes);
            numbers[..1 + usize::from(initial.is_some())].as_flattened()
        }
        Operation::LeaseGet { refresh_below } if !refresh_below.is_zero() => {
            numbers[0] = millis(refresh_below).to_le_bytes();
            &numbers[0]
        }
        _ => &request.value[..],
    };
    let details = if needs_details || request.wants_details { DETAILS } else { 0 };
    let flags = (ANY_ORDER | details) & opcode.spec().flags_allowed;
    let frame = Frame {
        flags,
        client_flags: request.flags | request.reserved_flags.unwrap_or(0),
        ttl_millis: request.ttl.map(millis).filter(|&ttl| ttl > 0 || opcode != Opcode::Persist),
        version: request.version,
        // Commands without a key take neither ANY_ORDER nor a consistency.
        consistency: if flags == 0 { Consistency::Configured } else { consistency },
        key: request.key(),
        value,
        ..Frame::new(opcode, opaque)
    };
    frame.encode(out);
}

#[inline]
pub(super) fn response(frame: &ResponseFrame<'_>, available: u32) -> Result<Response> {
    let outcome = match frame.status {
        Status::Ok => Outcome::Ok,
        Status::NotFound => Outcome::NotFound,
        Status::Exists => Outcome::Exists,
        Status::NotStored => Outcome::NotStored,
        _ => return Err(failure(frame, available)),
    };
    Ok(Response {
        outcome,
        value: frame.value.to_vec(),
        flags: frame.client_flags,
        ttl: frame.ttl_millis.map(Duration::from_millis),
        version: frame.version,
        is_stale: frame.is_stale,
        is_marked: frame.is_marked,
        has_won: frame.is_won,
        reply: None,
    })
}

/// Adds the server's item size limit to an error that it may have caused.
#[cold]
pub(super) fn with_limit(error: Error, bytes_max: u32) -> Error {
    match error.kind() {
        kind @ ErrorKind::TooLarge => {
            Error::new(kind, format!("{error} (--max-item-size is {bytes_max} bytes)"))
        }
        _ => error,
    }
}

#[cold]
fn failure(frame: &ResponseFrame<'_>, available: u32) -> Error {
    let has_outcomes = available & features::OUTCOMES != 0;
    let (kind, usual) = match frame.status {
        Status::NonNumeric => (ErrorKind::NotNumeric, "the value is not an unsigned number"),
        Status::TooLarge => (ErrorKind::TooLarge, "the item exceeds the server's size limit"),
        Status::OutOfMemory => (ErrorKind::OutOfMemory, "the server's memory is full"),
        Status::UnknownOpcode => (ErrorKind::Unsupported, "the server lacks the command"),
        // The protocol has no status of its own for this.
        Status::Invalid if frame.value == b"the value is of another type" => {
            (ErrorKind::WrongType, "")
        }
        Status::Invalid => (ErrorKind::Invalid, "the request is invalid"),
        Status::NotAllowed => (ErrorKind::NotAllowed, "the request is not allowed"),
        Status::Unauthenticated => (ErrorKind::Unauthenticated, "the login failed"),
        Status::QuorumNotReached if has_outcomes => (ErrorKind::QuorumNotReached, "no quorum"),
        Status::NotExecuted => (ErrorKind::Unavailable, "the request was not executed"),
        _ => (ErrorKind::OutcomeUnknown, "the node is unavailable"),
    };
    match frame.value {
        [] => Error::new(kind, usual),
        text => Error::new(kind, String::from_utf8_lossy(&text[..text.len().min(1024)])),
    }
}
