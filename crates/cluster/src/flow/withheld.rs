//! Keeps a link's messages back until the replicated log has committed the turn that wrote them.
//!
//! The log's own messages take the same link, and must pass: two leaders that follow each other would
//! otherwise wait for each other. So messages are withheld, and not whole frames.

use std::collections::VecDeque;

use super::{BYTES_KEPT, HEAD_BYTES, Sending, split};

/// The messages of a link that wait for a commit. They count towards the limits of its queue.
#[derive(Debug, Default)]
pub(super) struct Withheld {
    pub(super) messages: Vec<u8>,
    /// Each turn with the bytes of its messages, the oldest first.
    turns: VecDeque<(u64, usize)>,
    /// The bytes at the start of [`Sending::short`] that may leave.
    cleared: usize,
}

impl Sending {
    /// Withholds the messages since [`Self::clear_collected`] for this `turn`, and releases those of the
    /// turns up to `committed`. Returns the last turn that is still awaited.
    pub fn withhold(&mut self, turn: u64, committed: u64) -> Option<u64> {
        if turn <= committed && self.withheld.turns.is_empty() {
            return None;
        }
        self.take_collected(turn);
        let turns = &mut self.withheld.turns;
        let count = turns.iter().take_while(|(turn, _)| *turn <= committed).count();
        let bytes: usize = turns.drain(..count).map(|(_, bytes)| bytes).sum();
        if bytes > 0 {
            self.capacity();
            self.short.extend(self.withheld.messages.drain(..bytes));
        }
        if self.withheld.messages.is_empty() {
            self.withheld.messages.shrink_to(BYTES_KEPT);
        }
        self.withheld.turns.back().map(|(turn, _)| *turn)
    }

    fn take_collected(&mut self, turn: u64) {
        let from = self.withheld.cleared.max(HEAD_BYTES);
        if self.short.len() > from {
            self.withheld.turns.push_back((turn, self.short.len() - from));
            self.withheld.messages.extend(self.short.drain(from..));
        }
    }

    /// Records that the messages that are collected now need no commit.
    #[inline]
    pub fn clear_collected(&mut self) {
        self.withheld.cleared = self.short.len();
    }

    /// Drops the withheld messages, whose commit has failed, except each that `is_harmless`.
    pub fn drop_withheld(&mut self, is_harmless: impl Fn(&[u8]) -> bool) {
        let Withheld { messages, .. } = std::mem::take(&mut self.withheld);
        for message in split(&messages).filter(|it| is_harmless(&it[size_of::<u32>()..])) {
            self.capacity().extend_from_slice(message);
        }
        self.clear_collected();
    }
}
