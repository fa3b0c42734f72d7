//! Decodes memcached's `delete`, `incr`, `decr` and `touch`: one key, a few arguments and no data
//! block.

use super::line::{Line, Tokens};
use super::{TextError, TextForm, checked_key, refuse, refuse_unless};
use crate::numbers::{strict_i32, strict_u64};
use crate::{Context, MemcachedCommand, ReplyContext, ReplyForm, Step};
use ringlane_types::request::{Arithmetic, Delete, Get, Operation, Purpose};
use ringlane_types::time::Deadline;

/// `delete <key> [0] [noreply]`. Old clients send a delay of 0; any other argument is an error,
/// silenced by a closing `noreply`.
pub(super) fn delete<'b>(
    mut tokens: Tokens<'b>,
    line: Line<'b>,
    context: &Context<'b>,
) -> Step<'b> {
    // The key itself may be the closing token: `delete noreply` is silent.
    let noreply = tokens.end_in_noreply();
    let Some(key) = tokens.next() else { return refuse(line, TextError::CommandLine) };
    let key = match checked_key(key) {
        Ok(key) => key,
        Err(error) => return refuse_unless(noreply, line, error),
    };
    if !noreply && !matches!(tokens.rest(), b"" | b"0") {
        return refuse(line, TextError::DeleteUsage);
    }
    let operation = Operation::Delete(Delete::default());
    request(key, operation, TextForm::line(MemcachedCommand::Delete, noreply), line, context)
}

/// `incr|decr <key> <amount> [noreply]`.
pub(super) fn arithmetic<'b>(
    command: MemcachedCommand,
    mut tokens: Tokens<'b>,
    line: Line<'b>,
    context: &Context<'b>,
) -> Step<'b> {
    let noreply = tokens.end_in_noreply();
    let (Some(key), Some(delta)) = (tokens.next(), tokens.next()) else {
        return refuse(line, TextError::CommandLine);
    };
    let parsed =
        checked_key(key).and_then(|key| Ok((key, strict_u64(delta).ok_or(TextError::Delta)?)));
    match parsed {
        Err(error) => refuse_unless(noreply, line, error),
        Ok((key, delta)) => {
            let decrement = command == MemcachedCommand::Decr;
            let operation = Operation::Arithmetic(Arithmetic::by(delta, decrement));
            request(key, operation, TextForm::line(command, noreply), line, context)
        }
    }
}

/// `touch <key> <exptime> [noreply]`.
pub(super) fn touch<'b>(mut tokens: Tokens<'b>, line: Line<'b>, context: &Context<'b>) -> Step<'b> {
    let noreply = tokens.end_in_noreply();
    let (Some(key), Some(exptime)) = (tokens.next(), tokens.next()) else {
        return refuse(line, TextError::CommandLine);
    };
    let parsed =
        checked_key(key).and_then(|key| Ok((key, strict_i32(exptime).ok_or(TextError::Exptime)?)));
    match parsed {
        Err(error) => refuse_unless(noreply, line, error),
        Ok((key, exptime)) => {
            let touch = Some(Deadline::from_exptime(exptime.into(), context.now));
            let get = Get { purpose: Purpose::Touch, touch, omits_value: true, ..Get::default() };
            let form = TextForm::line(MemcachedCommand::Touch, noreply);
            request(key, Operation::Get(get), form, line, context)
        }
    }
}

/// The step for a whole line that requests `operation` on `key`.
fn request<'b>(
    key: &'b [u8],
    operation: Operation<'b>,
    form: TextForm,
    line: Line<'b>,
    context: &Context<'b>,
) -> Step<'b> {
    let reply_context = ReplyContext::plain(ReplyForm::Text(form));
    Step::request(line.bytes, context.request(key, operation), reply_context)
}
