//! Crash detection for warm restarts: sets a flag in the persistent memory while items are being
//! modified, so that the next process knows whether this one died in the middle of a change.
//! `warm_restart` defines a change.

use super::{Items, new_index};
use crate::piece_at;
use ringlane_collections::{BlockId, BlockLabel};
use ringlane_memory::item;
use ringlane_memory::restart_metadata::{PageRole, RestartMetadata, Word};
use ringlane_memory::ttl_wheel::TtlWheel;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

impl Items {
    /// Runs `change` as a change, or as part of the current one.
    #[inline]
    pub(crate) fn changing<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let begins = self.enter_change();
        let outcome = change(self);
        self.leave_change(begins);
        outcome
    }

    /// Discards everything inherited.
    pub(crate) fn start_over(&mut self) {
        let (page_bytes, pages) = (self.slab.page_bytes(), self.slab.capacity_pages() as usize);
        let (memory, mut restart_metadata) = self.slab.take_memory();
        restart_metadata.reset(page_bytes.ilog2(), pages);
        self.slab.make_persistent(memory, restart_metadata);
        self.index = new_index(&mut self.slab);
        self.index.clear(self.slab.memory_mut());
        self.occupancy = Default::default();
        self.wheel = TtlWheel::default();
        self.flush.forget_all();
        self.flush.forget_versions();
        self.class_counters.fill(Default::default());
        self.collection_usage = Default::default();
        self.chains.clear();
    }

    #[inline]
    pub(crate) fn is_persistent(&self) -> bool {
        self.slab.restart_metadata.is_some()
    }

    /// Whether [`Items::hold_changes`] is in effect.
    pub(crate) fn are_changes_held(&self) -> bool {
        self.slab.restart_metadata.as_ref().is_some_and(|it| it.is_held)
    }

    /// Keeps the current change open until called with false.
    #[inline]
    pub(crate) fn hold_changes(&mut self, holds: bool) {
        if let Some(restart_metadata) = &mut self.slab.restart_metadata {
            restart_metadata.is_held = holds;
            if holds { restart_metadata.unsettle() } else { self.end_change() }
        }
    }

    pub(crate) fn keep_recovery_metadata(&mut self, recovery_metadata: &[u8]) {
        let Some(restart_metadata) = &self.slab.restart_metadata else { return };
        let kept = restart_metadata
            .space_for(recovery_metadata.len())
            .map_or(&[][..], |_| recovery_metadata);
        if restart_metadata.recovery_metadata() != kept {
            self.changing(|items| items.restart_metadata().set_recovery_metadata(kept));
        }
    }

    /// Begins a change, unless one is under way. It ends with the next request or turn at the latest.
    #[inline]
    pub(crate) fn begin_change(&mut self) {
        if let Some(restart_metadata) = &mut self.slab.restart_metadata {
            restart_metadata.unsettle();
        }
    }

    /// Like `begin_change`, for the flush state.
    pub(crate) fn begin_rearrangement(&mut self) {
        self.begin_change();
        self.slab
            .restart_metadata
            .iter_mut()
            .for_each(|restart_metadata| restart_metadata.is_rearranged = true);
    }

    /// Ends a change. All data must be consistent.
    #[inline]
    pub(crate) fn end_change(&mut self) {
        if self
            .slab
            .restart_metadata
            .as_ref()
            .is_some_and(|restart_metadata| restart_metadata.is_changing)
        {
            self.commit_restart_metadata();
        }
    }

    /// False while a crash would look like a crash between changes.
    #[inline]
    pub(crate) fn may_change(&self) -> bool {
        self.slab
            .restart_metadata
            .as_ref()
            .is_none_or(|restart_metadata| restart_metadata.is_changing)
    }

    /// Ends any open change, and records the time.
    pub(crate) fn end_turn(&mut self, now: Instant) {
        self.restart_metadata().set(Word::Seen, now.as_millis());
        self.end_change();
    }

    #[inline(never)]
    fn commit_restart_metadata(&mut self) {
        let page_bytes = self.slab.page_bytes();
        let Some(restart_metadata) = &mut self.slab.restart_metadata else { return };
        // Do not commit while items depend on heap-only tokens, or collections on their backlogs.
        if restart_metadata.is_held
            || restart_metadata.unkept_tokens > 0
            || !self.backlogs.are_none()
        {
            return;
        }
        if std::mem::take(&mut restart_metadata.is_rearranged) {
            for (number, start) in (0..).zip(self.index.segments()) {
                restart_metadata.set_page((start / page_bytes) as u32, PageRole::Segment(number));
            }
            for (number, word) in self.flush.roots().enumerate() {
                restart_metadata.set_nth(Word::Flush, number, word);
            }
        }
        restart_metadata.set(Word::Tick, self.wheel.tick());
        restart_metadata.set(Word::Buckets, self.index.bucket_count().into());
        restart_metadata.commit();
    }

    /// Labels a piece.
    pub(crate) fn label(&mut self, piece: ItemRef, label: BlockLabel) {
        item::write_label(self.slab.memory_mut(), piece, label);
        self.slab.record_piece(piece);
    }

    /// Labels a string's pieces, if memory is persistent.
    #[cold]
    pub(crate) fn label_pieces(&mut self, chain: u32) {
        if !self.is_persistent() {
            return;
        }
        let (spans, mut before) = (std::mem::take(&mut self.chains[chain as usize].spans), None);
        for span in &spans {
            let place = BlockLabel::behind(before.replace(BlockId(piece_at(span).0)));
            self.label(
                piece_at(span),
                BlockLabel { place, bytes: span.bytes, ..Default::default() },
            );
        }
        self.chains[chain as usize].spans = spans;
    }

    /// Updates the labels after a collection's block has moved to `to`.
    pub(crate) fn label_moved(&mut self, to: ItemRef, successor: Option<BlockId>) {
        if !self.is_persistent() {
            return;
        }
        if let Some(BlockId(behind)) = successor {
            let label = item::label(self.slab.memory(), ItemRef(behind));
            let place = BlockLabel::behind(Some(BlockId(to.0)));
            self.label(ItemRef(behind), BlockLabel { place, ..label });
        }
        self.slab.record_piece(to);
    }

    pub(crate) fn restart_metadata(&mut self) -> &mut RestartMetadata {
        self.slab.restart_metadata.as_mut().expect("its memory lasts")
    }

    /// Begins a change unless one is under way. Returns the argument for [`Items::leave_change`].
    #[inline]
    pub(crate) fn enter_change(&mut self) -> bool {
        let begins = !self.may_change();
        if begins {
            self.begin_change();
        }
        begins
    }

    #[inline]
    pub(crate) fn leave_change(&mut self, has_begun: bool) {
        if has_begun {
            self.commit_restart_metadata();
        }
    }
}
