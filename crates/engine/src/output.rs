//! The bounded output to which a connection's replies are written.

use ringlane_protocol::pipeline::Pipeline;
use ringlane_protocol::{Output, ReplyContext, encode};
use ringlane_shard::Shard;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

/// An [`Output`] with a limit.
pub trait BoundedOutput: Output {
    /// True if the connection should write no more replies until some bytes are sent. One batch of
    /// replies may exceed the limit.
    fn is_full(&self) -> bool;

    /// Pins the values that were written by reference, before `shard` can change. An output that
    /// copies has none.
    #[inline]
    fn pin_values(&mut self, _shard: &mut Shard) {}
}

/// Writes a reply to `out`, or queues it after the pending replies.
#[inline]
pub(crate) fn write_reply(
    reply_context: &ReplyContext<'_>,
    response: &Response<'_>,
    pipeline: &mut Pipeline,
    now: Instant,
    out: &mut impl Output,
) {
    if reply_context.form.is_part() {
        pipeline.push_part(reply_context.form, response, out);
    } else if pipeline.is_empty() || reply_context.form.may_overtake() {
        encode(reply_context, response, now, out);
    } else {
        pipeline.push_ready(|bytes| encode(reply_context, response, now, bytes));
    }
}
