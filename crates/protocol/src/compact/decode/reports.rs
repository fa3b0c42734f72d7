//! Decodes a sidecar's reports on single keys into key commands.

use super::super::{CompactForm, Opcode};
use super::error::FrameError;
use super::operation::{Fields, reply_context};
use crate::{Context, Step};
use ringlane_types::backing::{Commit, LeaseRequest, LoadedRow, WorkOutcome, WorkReport};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::request::Operation;
use ringlane_types::time::Deadline;
use ringlane_types::wire::Reader;

/// Returns the step of a report whose key has arrived.
#[cold]
#[inline(never)]
pub(super) fn report_step<'b>(
    form: CompactForm,
    (key, fields): (&'b [u8], Fields),
    (value_at, value_bytes): (usize, u32),
    input: &'b [u8],
    context: &Context<'b>,
) -> Result<Step<'b>, FrameError> {
    let version = fields.version.unwrap_or(0);
    let is_fill = form.opcode == Opcode::WorkFill;
    let row_bytes = u64::from(value_bytes).saturating_sub(1);
    // A row that cannot be cached is not buffered, and fails its load.
    let is_too_large = is_fill && !context.limits.value_fits(row_bytes as usize);
    let (taken, skip) = if is_too_large { (0, value_bytes) } else { (value_bytes, 0) };
    let consumed = value_at + taken as usize;
    let Some(value) = input.get(value_at..consumed) else { return Ok(Step::Incomplete) };
    let mut arguments = Vec::new();
    let function = if is_fill && !is_too_large {
        let value = match value {
            [0] => None,
            [1, row @ ..] => Some(row),
            _ => return Err(FrameError::ValueLength),
        };
        let (flags, ttl_millis) = (fields.client_flags, fields.ttl_millis);
        LoadedRow { version, flags, ttl_millis, value }.write(&mut arguments);
        KeyCommand::Fill
    } else if form.opcode == Opcode::WorkInvalidate {
        arguments.extend_from_slice(LeaseRequest::INVALIDATE);
        KeyCommand::Lease
    } else if form.opcode == Opcode::WorkDone {
        if !value.len().is_multiple_of(size_of::<u64>()) {
            return Err(FrameError::ValueLength);
        }
        let deadline = Deadline::from_ttl_millis(fields.ttl_millis.unwrap_or(0), context.now);
        let reason = &Commit::read(deadline, Reader::new(value)).to_bytes();
        WorkReport { outcome: WorkOutcome::Committed, version, reason }.write(&mut arguments);
        KeyCommand::Report
    } else {
        let outcome = match form.opcode {
            Opcode::WorkConflict => WorkOutcome::Conflict,
            _ => WorkOutcome::Rejected,
        };
        let reason = if is_too_large { b"it is above --max-item-size" } else { value };
        WorkReport { outcome, version, reason }.write(&mut arguments);
        KeyCommand::Report
    };
    let call = Call::new(function, Arguments(context.scratch.alloc_slice_copy(&arguments)));
    let request = context.request(key, Operation::Call(call));
    Ok(Step::Request { consumed, request, reply_context: reply_context(form), skip: skip.into() })
}
