//! `watch later`, a test-only command that replies after one second.
//!
//! Its slot in the pipeline is filled when the reply is ready, and the connection's other requests
//! are executed in the meantime.

use std::time::Duration;

use crate::core_state::CoreState;
use ringlane_io::Token;
use ringlane_types::time::Instant;

mod tests;

const LATER: Duration = Duration::from_secs(1);

/// Pending replies and their due times.
#[derive(Debug, Default)]
pub(in crate::core_state) struct Later(Vec<(Instant, Token, u32)>);

impl CoreState {
    /// Schedules the reply to request `sequence` for one second from now.
    pub(super) fn reply_later(&mut self, token: Token, sequence: u32) {
        self.later.0.push((self.now.after(LATER), token, sequence));
    }

    /// Writes the replies that are due.
    pub(in crate::core_state) fn reply_due(&mut self) {
        let now = self.now;
        for (_, token, sequence) in
            self.later.0.extract_if(.., |(at, ..)| *at <= now).collect::<Vec<_>>()
        {
            self.finish(token, sequence, &|_, out| out.bytes(b"LATER\r\n"));
        }
    }
}
