//! Delays output to clients and other nodes until the write-ahead log is synced, under
//! `--fsync always`, or until the replicated log has committed the turn.
//!
//! A delayed send counts as in flight. So a connection has at most one send here, and its limits on
//! in-flight and buffered output apply as on a slow network.

use std::collections::VecDeque;

use ringlane_io::{SendBuffer, Token};

/// The sends of a core's clients or links, each with the log position that must be synced first.
#[derive(Debug, Default)]
pub(crate) struct HeldSends {
    /// The position for the sends of this turn; `None` if they may leave.
    pub(crate) until: Option<u64>,
    /// The held sends, in order of non-decreasing log position.
    sends: VecDeque<(u64, Token, SendBuffer)>,
}

impl HeldSends {
    /// Holds a send of this turn.
    #[cold]
    pub(crate) fn push(&mut self, token: Token, output: SendBuffer) {
        self.sends.push_back((self.until.expect("sends are being held"), token, output));
    }

    /// Takes a connection's send of this turn.
    pub(crate) fn remove(&mut self, token: Token) -> Option<SendBuffer> {
        let mut recent = self.sends.iter().rev().take_while(|it| Some(it.0) == self.until);
        let from_end = recent.position(|it| it.1 == token)?;
        self.sends.remove(self.sends.len() - 1 - from_end).map(|(.., output)| output)
    }

    /// Adds a send that waits for nothing.
    pub(crate) fn push_cleared(&mut self, token: Token, output: SendBuffer) {
        self.sends.push_front((0, token, output));
    }

    /// The log position that the oldest send waits for.
    pub(crate) fn awaited(&self) -> Option<u64> {
        self.sends.front().map(|(position, ..)| *position)
    }

    /// The log position that the newest send waits for.
    pub(crate) fn last_awaited(&self) -> Option<u64> {
        self.sends.back().map(|(position, ..)| *position)
    }

    /// Takes the oldest send, if its position is synced.
    pub(crate) fn next_cleared(&mut self, synced: u64) -> Option<(Token, SendBuffer)> {
        self.awaited().filter(|position| *position <= synced)?;
        self.sends.pop_front().map(|(_, token, output)| (token, output))
    }

    /// Takes the newest send, if its position is not synced.
    pub(crate) fn last_uncleared(&mut self, synced: u64) -> Option<(Token, SendBuffer)> {
        self.sends.back().filter(|(position, ..)| *position > synced)?;
        self.sends.pop_back().map(|(_, token, output)| (token, output))
    }
}
