//! Continuations: the saved state of a long collection command that runs in slices over several
//! turns.
//!
//! Between two slices the collection is an ordinary item. The caller keeps other requests away from
//! it, but it may expire or be evicted. No client has seen the earlier slices, so the command then
//! restarts as if it had arrived a moment later.

use std::mem;

use crate::Shard;
use crate::function::SCRATCH_BYTES_KEPT;
use ringlane_collections::{Collection, Pace, SliceProgress, Thresholds};
use ringlane_types::call::Call;
use ringlane_types::request::Request;
use ringlane_types::time::Instant;

/// The state of a command between its slices. The default value executes the command in one step,
/// however long it takes.
#[derive(Debug, Default)]
pub struct Continuation {
    pub(super) pace: Pace,
    pub(super) progress: SliceProgress,
    /// Whether any slice has changed the collection.
    pub(super) has_changed: bool,
    /// The version that the collection had before that, if there was one.
    pub(super) before: Option<u64>,
    /// The command's logical time: the time of its first slice.
    pub(super) time: Instant,
    /// Whether what it does may depend on that.
    pub(super) is_timed: bool,
    /// Whether a long reply may be sent in parts.
    pub(super) sends_parts: bool,
    /// Whether the last one has left an item.
    has_item: bool,
    /// Whether the command has already restarted.
    is_repeated: bool,
    reply: Vec<u8>,
}

impl Continuation {
    /// One that is about to begin in slices.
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
    pub(super) fn begin_slice(&mut self, has_item: bool, time: Instant, reply: &mut Vec<u8>) {
        if self.progress.is_paused() {
            if has_item == self.has_item {
                return mem::swap(&mut self.reply, reply);
            }
            // The item that it creates has no deadline of a client. If that goes too, it might never end in slices.
            let pace = if self.is_repeated { Pace::Whole } else { self.pace };
            *self =
                Self { pace, is_repeated: true, sends_parts: self.sends_parts, ..Self::default() };
        }
        self.time = time;
        reply.clear();
        reply.shrink_to(SCRATCH_BYTES_KEPT);
    }

    /// Takes `reply` if another slice follows.
    pub(super) fn end_slice(&mut self, has_item: bool, has_changed: bool, reply: &mut Vec<u8>) {
        self.has_item = has_item;
        self.has_changed |= has_changed;
        if self.progress.is_paused() && self.pace == Pace::Sliced {
            mem::swap(&mut self.reply, reply);
        }
    }
}

impl Shard {
    /// Makes long collection commands that have a reply limit return unexecuted, marked with
    /// [`NEEDS_SLICES`](ringlane_types::request::NEEDS_SLICES). A replicated shard has its own
    /// rules: see `backlog`.
    pub fn put_off_long_calls(&mut self) {
        self.collections.puts_off_long = !self.has_tombstones();
    }

    /// Decides whether a command with a reply limit returns unexecuted if it is long.
    #[inline]
    pub(super) fn choose_pace(&self, call: &Call<'_>, on: &Collection, long: &mut Continuation) {
        if self.collections.puts_off_long {
            long.pace = Pace::IfShort;
        } else if self.has_tombstones() && !on.is_packed() {
            long.suit_record(call);
        }
    }

    /// Takes back [`Shard::put_off_long_calls`].
    pub(crate) fn execute_long_calls(&mut self) {
        self.collections.puts_off_long = false;
    }

    /// Lets commands on collections reply with up to `bytes`, if that exceeds the usual limit.
    /// Zero restores the usual limit.
    pub fn raise_reply_limit(&mut self, bytes: usize) {
        self.collections.reply_bytes_max = bytes;
    }

    /// Changes up to which size collections stay packed, for those that grow from now on.
    pub fn set_thresholds(&mut self, thresholds: Thresholds) {
        self.collections.thresholds = thresholds;
    }

    /// Records a command in the journal after its last slice.
    pub(super) fn journal_slice(
        &mut self,
        request: &Request<'_>,
        call: &Call<'_>,
        long: &Continuation,
    ) {
        if long.progress.is_paused() {
            self.journal_later();
        } else if long.has_changed {
            self.journal_call(request, call, long.before);
        }
    }

    /// Has the next request, a command on a collection, go on with `call`.
    pub fn lend_call(&mut self, call: Continuation) {
        assert!(self.collections.lent.replace(call).is_none(), "the last one was taken back");
    }

    /// Takes back the lent command if it is unfinished. In that case the response to its request is
    /// meaningless.
    pub fn take_unfinished_call(&mut self) -> Option<Continuation> {
        self.collections.lent.take()
    }
}
