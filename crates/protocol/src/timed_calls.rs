//! The calls whose latency a core measures together.

use crate::command_stats::CommandId;
use crate::pipeline::Pipeline;

/// Calls of one command that a connection has made together.
#[derive(Clone, Copy, Debug)]
pub struct TimedCalls<'k> {
    /// The command.
    pub command: CommandId,
    /// The number of calls; 0 for further keys of a call that was already reported, and for calls
    /// that are not timed.
    pub count: u32,
    /// The first key of the first call; empty if it has no key.
    pub key: &'k [u8],
    /// The calls are complete when [`Pipeline::replied`] has reached this value.
    pub end: u32,
    /// Whether their replies are not written yet.
    pub are_pending: bool,
    /// The connection makes no other call until this call has its reply, regardless of the
    /// pipeline's state.
    pub runs_alone: bool,
}

impl<'k> TimedCalls<'k> {
    /// Calls that are complete once every request in `pipeline` has its reply.
    #[inline]
    pub fn new(command: CommandId, count: u32, key: &'k [u8], pipeline: &Pipeline) -> Self {
        Self {
            command,
            count,
            key,
            end: pipeline.end(),
            are_pending: !pipeline.is_empty(),
            runs_alone: false,
        }
    }
}
