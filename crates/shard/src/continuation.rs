//! Continuations: the saved state of a long collection command that runs in *slices*, one per
//! event-loop iteration, so that other clients are served in between.
//!
//! Between two slices the collection is an ordinary item. The caller keeps other requests away from
//! the item, and on a standalone node also eviction and expiry. If the item disappears all the same,
//! no client has seen the earlier slices, so the command restarts as if it had arrived a moment later.

use std::mem;

use ringlane_collections::{Pace, SliceProgress};
use ringlane_types::call::Call;
use ringlane_types::request::ReplyLimit;
use ringlane_types::time::Instant;

/// The state of a command between its slices. The default value executes the command in one step,
/// however long it takes.
#[derive(Debug, Default)]
pub struct Continuation {
    pub(crate) pace: Pace,
    pub(crate) progress: SliceProgress,
    /// Whether any slice has changed the collection.
    pub(crate) has_changed: bool,
    /// The collection's version before the first change, if it existed.
    pub(crate) before: Option<u64>,
    /// The command's logical time: the time of its first slice.
    pub(crate) time: Instant,
    /// Whether the result may depend on `time`.
    pub(crate) is_timed: bool,
    /// Whether a long reply may be sent in parts.
    pub(crate) sends_parts: bool,
    /// Whether the item existed after the last slice.
    has_item: bool,
    /// Whether the command has already restarted.
    is_repeated: bool,
    reply: Vec<u8>,
}

impl Continuation {
    /// Creates the state for a new sliced command.
    pub fn sliced() -> Self {
        Self { pace: Pace::Sliced, ..Self::default() }
    }

    /// Like `sliced`, for a command whose reply may be returned as the first of several
    /// [parts](ringlane_types::data::EncodedResp::part).
    pub fn in_parts() -> Self {
        Self { sends_parts: true, ..Self::sliced() }
    }

    /// Puts the reply built so far into `reply`. If this is the first slice, `time` becomes the
    /// command's time.
    pub(crate) fn begin_slice(&mut self, has_item: bool, time: Instant, reply: &mut Vec<u8>) {
        if self.progress.is_paused() {
            if has_item == self.has_item {
                return mem::swap(&mut self.reply, reply);
            }
            // An item that the command creates has no client TTL. If it also disappears, slicing
            // might never end.
            let pace = if self.is_repeated { Pace::Whole } else { self.pace };
            *self =
                Self { pace, is_repeated: true, sends_parts: self.sends_parts, ..Self::default() };
        }
        self.time = time;
        reply.clear();
        reply.shrink_to(SCRATCH_BYTES_KEPT);
    }

    /// Takes `reply` if another slice follows.
    pub(crate) fn end_slice(&mut self, has_item: bool, has_changed: bool, reply: &mut Vec<u8>) {
        self.has_item = has_item;
        self.has_changed |= has_changed;
        if self.progress.is_paused() && self.pace == Pace::Sliced {
            mem::swap(&mut self.reply, reply);
        }
    }
}

/// Capacity that the reply and value buffers may retain between calls.
pub(crate) const SCRATCH_BYTES_KEPT: usize = 64 << 10;

impl Continuation {
    /// Prepares for a command that has a finite reply limit and targets a large replicated
    /// collection.
    pub(super) fn suit_record(&mut self, call: &Call<'_>) {
        let is_put_off = call.function.may_have_parts() && !call.reply_limit.has_time();
        if is_put_off || call.function.may_be_queued() {
            self.pace = Pace::IfShort;
        }
        self.sends_parts = call.reply_limit == ReplyLimit::IN_PARTS;
    }
}
