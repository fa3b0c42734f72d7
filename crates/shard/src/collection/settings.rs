//! The settings of collection commands: size limits, and whether a long command is spread over
//! several event-loop iterations.

use super::{Collections, REPLY_EXCESS_BYTES};
use crate::continuation::Continuation;
use crate::items::Items;
use crate::versions::Versions;
use ringlane_collections::{Collection, CollectionContext, Pace, Thresholds};
use ringlane_types::call::Call;
use ringlane_types::time::Instant;

impl Collections {
    /// Builds the current command's context.
    #[inline]
    pub(super) fn collection_context(
        &self,
        pace: Pace,
        now: Instant,
        items: &Items,
        versions: &Versions,
    ) -> CollectionContext {
        CollectionContext {
            seed: self.seed,
            scan_tag: self.scan_tag,
            random: self.seed ^ self.commands.rotate_left(32) ^ versions.next_version(),
            element_bytes_max: items.item_bytes_max() as usize,
            reply_bytes_max: self.reply_bytes_max(items),
            pace,
            is_bounded: versions.has_tombstones()
                && pace == Pace::Whole
                && self.replication.replayed.is_empty(),
            is_replicated: versions.has_tombstones(),
            sends_parts: false,
            now,
            thresholds: self.thresholds,
        }
    }

    /// The longest reply that is built in one piece.
    #[inline]
    pub(super) fn reply_bytes_max(&self, items: &Items) -> usize {
        (items.item_bytes_max() as usize + REPLY_EXCESS_BYTES).max(self.reply_bytes_max)
    }

    pub(crate) fn put_off_long_calls(&mut self, versions: &Versions) {
        self.puts_off_long = !versions.has_tombstones();
    }

    /// Decides whether a command with a reply limit returns unexecuted if it is long.
    #[inline]
    pub(super) fn choose_pace(
        &self,
        call: &Call<'_>,
        on: &Collection,
        long: &mut Continuation,
        versions: &Versions,
    ) {
        if self.puts_off_long {
            long.pace = Pace::IfShort;
        } else if versions.has_tombstones() && !on.is_packed() {
            long.suit_record(call);
        }
    }

    /// Reverts `Shard::put_off_long_calls`.
    pub(crate) fn execute_long_calls(&mut self) {
        self.puts_off_long = false;
    }

    pub(crate) fn raise_reply_limit(&mut self, bytes: usize) {
        self.reply_bytes_max = bytes;
    }

    pub(crate) fn set_thresholds(&mut self, thresholds: Thresholds) {
        self.thresholds = thresholds;
    }

    pub(crate) fn lend_call(&mut self, call: Continuation) {
        assert!(self.lent.replace(call).is_none(), "the last one was taken back");
    }

    pub(crate) fn take_unfinished_call(&mut self) -> Option<Continuation> {
        self.lent.take()
    }
}
