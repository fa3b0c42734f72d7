//! Warm restart: keeps a shard in persistent memory that outlives its process.
//!
//! Items and index are in a region that the shard's owner has mapped from a file. They refer to
//! each other by position, so they need no pointer fix-up. The rest of the shard is on the heap.
//! State that rarely changes is written to the `restart_metadata` when it changes. State that every
//! store changes (free lists, counts, the heads of the TTL wheel) is written once, at a graceful
//! stop (`summary`); after a crash it is recomputed from the items (`recovery`). Pins and staged
//! values belong to connections and end with them, and the eviction policy relearns its state. In
//! both cases a background scan checks the result (`verifying`). A shard with a different layout
//! receives the items as snapshot records (`recovered_items`).
//!
//! A *change* is any step that modifies the index, a value or the order of pieces: a store, an
//! eviction, a step of a flush. Reads are not changes. A shard whose process died in the middle of
//! a change is discarded.
//!
//! Rejected alternatives: keeping all of a shard's state in the region would tie every structure to
//! a file format, and cost each store a write per count. Treating a whole turn as one change would
//! leave a busy core in the middle of a change nearly all the time.

use crate::index::Index;
use crate::item;
use crate::restart_metadata::{PageRole, RECOVERY_METADATA_BYTES_MAX, RestartMetadata, Word};
use crate::slab::Slab;
use crate::ttl_wheel::TtlWheel;
use crate::{Eviction, Shard, piece_at};
use ringlane_collections::{BlockId, BlockLabel};
use ringlane_types::request::{ItemRef, Operation, Request, Response};
use ringlane_types::time::Instant;

mod inventory;
mod memory;
mod recovered_items;
mod recovery;
mod summary;
#[cfg(test)]
mod tests;
mod tokens;
mod tombstones;
mod verifying;

pub use memory::{DatabaseNotes, MEMORY_FORMAT, MemoryLoss, PersistentMemory, memory_layout};
pub use recovered_items::RecoveredItems;
pub(super) use verifying::Verifying;

impl Shard {
    /// Moves a new shard into `memory`. What another one has left there is taken over if `is_wanted`.
    ///
    /// # Errors
    /// Why that was not possible. The shard is then empty, and has given its memory to `discard`.
    ///
    /// # Panics
    /// If the shard has been used, or the memory does not have [the size](PersistentMemory::sizes) for it.
    pub fn move_into(
        &mut self,
        memory: PersistentMemory,
        is_wanted: bool,
        now: Instant,
        discard: impl FnOnce(&mut [u8]),
    ) -> Result<(), MemoryLoss> {
        assert!(self.slab.pages_in_use() == 1, "only the index has a page");
        assert_eq!(memory.items.len(), self.slab.memory().len(), "it is made for this shard");
        let (limit, verdict) = (self.slab.limit_bytes() as u64, memory.check());
        self.slab = Slab::persistent(limit, memory.items, memory.restart_metadata);
        // Also a failure here must not be repeated by the next process.
        self.begin_change();
        let outcome = if is_wanted { verdict.and_then(|()| self.take_over(now)) } else { Ok(()) };
        if outcome.is_err() {
            discard(self.slab.memory_mut());
        }
        if outcome.is_err() || !is_wanted {
            self.start_over(limit);
        }
        self.set_memory_limit(limit);
        self.size_reserve();
        self.has_work = true;
        self.end_turn(now);
        outcome
    }

    fn take_over(&mut self, now: Instant) -> Result<(), MemoryLoss> {
        let restart_metadata = self.restart_metadata();
        let (summary, eviction) =
            (restart_metadata.take_summary(), restart_metadata.get(Word::Eviction));
        let doubts = restart_metadata.get(Word::Doubts);
        restart_metadata.set(Word::Doubts, doubts + 1);
        let taken = if summary.is_empty() { self.recover() } else { self.resume(&summary) };
        taken.and_then(|()| self.replay_tombstones(now)).ok_or(MemoryLoss::Damaged)?;
        self.replay_tokens();
        // The queues of S3-FIFO were on the heap.
        if eviction != self.eviction as u64 || self.eviction == Eviction::S3Fifo {
            self.adopt_items();
        }
        self.verifying = Some(Verifying::default());
        Ok(())
    }

    /// Forgets whatever was taken over.
    fn start_over(&mut self, limit: u64) {
        let (page_bytes, pages) = (self.slab.page_bytes(), self.slab.capacity_pages() as usize);
        let (memory, mut restart_metadata) = self.slab.take_memory();
        restart_metadata.reset(page_bytes.ilog2(), pages);
        self.slab = Slab::persistent(limit, memory, restart_metadata);
        let first = self.slab.assign_to_index().expect("there are at least 16 pages");
        self.index = Index::new(first, page_bytes);
        self.index.clear(self.slab.memory_mut());
        self.wheel = TtlWheel::new();
        self.flush.forget_all();
        self.flush.forget_versions();
        self.class_counters.fill(Default::default());
        self.collection_usage = Default::default();
        self.chains.clear();
        self.tombstones.iter_mut().for_each(|tombstones| tombstones.table.clear());
    }

    /// The memory as a process that is killed now would leave it, if it outlives that.
    pub fn into_memory(mut self) -> Option<PersistentMemory> {
        let (items, restart_metadata) = self.is_persistent().then(|| self.slab.take_memory())?;
        Some(PersistentMemory { items, restart_metadata, is_forsaken: false })
    }

    /// Whether its memory outlives the process.
    #[inline]
    pub fn is_persistent(&self) -> bool {
        self.slab.restart_metadata.is_some()
    }

    /// Makes all changes one, until it is called with false.
    #[inline]
    pub fn hold_change(&mut self, holds: bool) {
        let holds = holds || self.is_mid_transaction();
        if let Some(restart_metadata) = &mut self.slab.restart_metadata {
            restart_metadata.is_held = holds;
            if holds { restart_metadata.unsettle() } else { self.end_change() }
        }
    }

    /// Keeps what a cluster has to know of the items. One that is too long is not kept.
    pub fn keep_recovery_metadata(&mut self, recovery_metadata: &[u8]) {
        let kept = if recovery_metadata.len() <= RECOVERY_METADATA_BYTES_MAX {
            recovery_metadata
        } else {
            &[]
        };
        if self
            .slab
            .restart_metadata
            .as_ref()
            .is_some_and(|restart_metadata| restart_metadata.recovery_metadata() != kept)
        {
            self.changing(|shard| shard.restart_metadata().set_recovery_metadata(kept));
        }
    }

    /// Keeps what is known of the databases.
    pub fn keep_notes(&mut self, notes: &DatabaseNotes) {
        self.slab
            .restart_metadata
            .iter_mut()
            .for_each(|restart_metadata| notes.write(restart_metadata));
    }

    /// Begins a change, unless one is under way. It ends with the next request or turn at the latest.
    #[inline]
    pub(super) fn begin_change(&mut self) {
        if let Some(restart_metadata) = &mut self.slab.restart_metadata {
            restart_metadata.unsettle();
        }
    }

    /// The same for one that concerns the state of flushes.
    pub(super) fn begin_rearrangement(&mut self) {
        self.begin_change();
        self.slab
            .restart_metadata
            .iter_mut()
            .for_each(|restart_metadata| restart_metadata.is_rearranged = true);
    }

    /// Ends a change. All that was changed must be whole.
    #[inline]
    pub(super) fn end_change(&mut self) {
        if self
            .slab
            .restart_metadata
            .as_ref()
            .is_some_and(|restart_metadata| restart_metadata.is_changing)
        {
            self.commit_restart_metadata();
        }
    }

    /// Makes a change, or a part of the one that is under way.
    #[inline]
    pub(super) fn changing<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let begins = !self.may_change();
        if begins {
            self.begin_change();
        }
        let outcome = change(self);
        if begins {
            self.commit_restart_metadata();
        }
        outcome
    }

    /// False while a crash would be taken for one between two changes.
    #[inline]
    pub(super) fn may_change(&self) -> bool {
        self.slab
            .restart_metadata
            .as_ref()
            .is_none_or(|restart_metadata| restart_metadata.is_changing)
    }

    /// Executes a store or a deletion as one change. Other operations begin and end their own
    /// changes, and reach this function only to be turned away.
    #[cold]
    #[inline(never)]
    pub(super) fn execute_apart(&mut self, request: &Request<'_>, now: Instant) -> Response<'_> {
        match &request.operation {
            _ if self.is_unlogged(request) => self.turn_away(request, now),
            Operation::Store(store) => self.changing(|shard| shard.store(request, store, now)),
            Operation::Delete(delete) => self.changing(|shard| shard.delete(request, delete, now)),
            _ => self.turn_away(request, now),
        }
    }

    /// Ends what is left of a change, and notes the time.
    pub(super) fn end_turn(&mut self, now: Instant) {
        self.restart_metadata().set(Word::Seen, now.as_millis());
        self.end_change();
    }

    #[inline(never)]
    fn commit_restart_metadata(&mut self) {
        let page_bytes = self.slab.page_bytes();
        let Some(restart_metadata) = &mut self.slab.restart_metadata else { return };
        // Items would be wrong without the tokens that are only on the heap, and elements without their backlogs.
        if restart_metadata.is_held
            || !self.tokens.are_all_kept()
            || !self.collections.backlogs.are_none()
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
            restart_metadata.set(Word::Eviction, self.eviction as u64);
            restart_metadata.set(Word::FrequencyMask, self.frequency_mask.into());
        }
        restart_metadata.set(Word::Tick, self.wheel.tick());
        restart_metadata.set(Word::Buckets, self.index.bucket_count().into());
        restart_metadata.commit();
    }

    /// Labels a piece.
    pub(super) fn label(&mut self, piece: ItemRef, label: BlockLabel) {
        item::write_label(self.slab.memory_mut(), piece, label);
        self.slab.record_piece(piece);
    }

    /// Labels the pieces of a string, if its memory lasts.
    #[cold]
    pub(super) fn label_pieces(&mut self, chain: u32) {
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

    /// Follows a block of a collection that has moved to `to` with its label.
    pub(super) fn label_moved(&mut self, to: ItemRef, successor: Option<BlockId>) {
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

    pub(super) fn restart_metadata(&mut self) -> &mut RestartMetadata {
        self.slab.restart_metadata.as_mut().expect("its memory lasts")
    }
}
