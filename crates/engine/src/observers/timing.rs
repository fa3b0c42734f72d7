//! Reports the commands that a connection has called, for latency statistics. The engine has no
//! clock, so its caller does the measuring.
//!
//! Each distinct command in a batch of pipelined requests is reported once, with its number of
//! calls. For the batch's first command, that number is the growth of the command's call counter.
//! So a batch is traversed again only if it mixes commands, and only until the other commands are
//! found.

use arrayvec::ArrayVec;

use crate::{BATCH, Batch, Outbox, ParsedRequest};
use ringlane_protocol::command_stats::{CommandId, CommandStats, is_call};
use ringlane_protocol::pipeline::Pipeline;
use ringlane_protocol::resp::RespQuery;
use ringlane_protocol::timed_calls::TimedCalls;
use ringlane_protocol::{AdminCommand, ReplyForm};

/// Reports one call that is complete once every request in `pipeline` has its reply.
#[inline]
pub(crate) fn report_call(
    command: CommandId,
    key: &[u8],
    pipeline: &Pipeline,
    outbox: &mut impl Outbox,
) {
    outbox.time(&TimedCalls::new(command, 1, key, pipeline));
}

/// Reports a transaction, or a `command` for the node, that has started. A blocking command
/// is not timed: it is meant to wait, so its latency says nothing about the node.
#[inline]
pub(crate) fn report_single_call(
    command: Option<&AdminCommand<'_>>,
    form: &ReplyForm,
    pipeline: &Pipeline,
    outbox: &mut impl Outbox,
) {
    let count = u32::from(!matches!(
        command,
        Some(AdminCommand::Resp(RespQuery::Pop(_) | RespQuery::Await(_)))
    ));
    let calls = TimedCalls::new(CommandId::of(form), count, b"", pipeline);
    outbox.time(&TimedCalls { are_pending: true, runs_alone: true, ..calls });
}

/// The first command of a batch and its calls so far, if the caller times them.
#[inline]
pub(crate) fn before_batch(
    commands: &CommandStats,
    batch: &Batch<'_>,
    outbox: &impl Outbox,
) -> Option<(CommandId, u64)> {
    let first = batch.first().filter(|_| outbox.has_clock())?;
    let command = CommandId::of(&first.reply_context.form);
    Some((command, commands.calls(command)))
}

/// Reports the calls of a batch that has executed since [`before_batch`].
#[inline]
pub(crate) fn report_batch(
    commands: &CommandStats,
    command: CommandId,
    calls_before: u64,
    batch: &Batch<'_>,
    pipeline: &Pipeline,
    outbox: &mut impl Outbox,
) {
    let Some(first) = batch.first() else { return };
    let count = (commands.calls(command) - calls_before) as usize;
    outbox.time(&TimedCalls::new(command, count as u32, first.request.key, pipeline));
    if count < batch.len() {
        report_others(command, batch.len() - count, batch, pipeline, outbox);
    }
}

/// Reports a batch's commands other than `first`. They account for at most `left` requests.
#[inline(never)]
fn report_others(
    first: CommandId,
    mut left: usize,
    batch: &Batch<'_>,
    pipeline: &Pipeline,
    outbox: &mut impl Outbox,
) {
    let mut others = ArrayVec::<TimedCalls<'_>, BATCH>::new();
    for ParsedRequest { request, reply_context, .. } in &batch[1..] {
        let command = CommandId::of(&reply_context.form);
        if command == first {
            continue;
        }
        let count = u32::from(is_call(&reply_context.form));
        match others.iter_mut().find(|calls| calls.command == command) {
            Some(calls) => calls.count += count,
            None => others.push(TimedCalls::new(command, count, request.key, pipeline)),
        }
        left -= 1;
        if left == 0 {
            break;
        }
    }
    others.iter().for_each(|calls| outbox.time(calls));
}
