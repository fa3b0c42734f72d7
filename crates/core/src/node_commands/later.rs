//! `watch later`, a test-only command that replies after one second.
//!
//! The reply keeps its place in the connection's pipeline, and the connection's other requests are
//! executed in the meantime.

use std::time::Duration;

use super::NodeCommands;
use crate::context::CoreContext;
use crate::core_message::ReplyTo;
use ringlane_types::time::Instant;

mod tests;

const LATER: Duration = Duration::from_secs(1);

impl NodeCommands {
    /// Schedules the reply to a request for one second from now.
    pub(super) fn reply_later(&mut self, now: Instant, to: ReplyTo) {
        self.later.push((now.after(LATER), to));
    }

    /// Writes the replies that are due.
    pub(crate) fn reply_due(&mut self, cx: &mut CoreContext<'_>) {
        let now = cx.now;
        for (_, to) in self.later.extract_if(.., |(at, _)| *at <= now) {
            cx.finish(to, &|_, out| out.bytes(b"LATER\r\n"));
        }
    }
}
