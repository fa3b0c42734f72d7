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
//!
//! Since format 3, one combination of marks makes an item [dirty](ringlane_types::backing).

use crate::Shard;
use ringlane_memory::restart_metadata::Word;
use ringlane_types::Budget;
use ringlane_types::time::Instant;
use verifying::Verifying;

mod memory;
mod recovered_items;
pub(crate) mod verifying;

#[cfg(test)]
mod tests;

pub use memory::{DatabaseNotes, MEMORY_FORMAT, MemoryLoss, PersistentMemory, memory_layout};
pub use recovered_items::RecoveredItems;

impl Shard {
    /// Moves a new shard into `memory`, and adopts a previous process's items if `is_wanted`.
    ///
    /// # Errors
    /// Why adoption failed. The shard is then empty, and has passed its memory to `discard`.
    ///
    /// # Panics
    /// If the shard has been used, or the memory does not have [the size](PersistentMemory::sizes)
    /// for it.
    pub fn move_into(
        &mut self,
        memory: PersistentMemory,
        is_wanted: bool,
        now: Instant,
        discard: impl FnOnce(&mut [u8]),
    ) -> Result<(), MemoryLoss> {
        assert!(self.items.slab().pages_in_use() == 1, "only the index has a page");
        assert_eq!(memory.items.len(), self.items.memory().len(), "it is made for this shard");
        let verdict = memory.check();
        self.items.slab_mut().make_persistent(memory.items, memory.restart_metadata);
        // The next process must not repeat a crash during takeover.
        self.items.begin_change();
        let outcome = if is_wanted { verdict.and_then(|()| self.take_over(now)) } else { Ok(()) };
        if outcome.is_err() {
            let all = 0..self.items.memory().len();
            discard(&mut self.items.memory_mut()[all]);
        }
        if outcome.is_err() || !is_wanted {
            self.items.start_over();
            self.versions.clear_tombstones(&mut self.items);
        }
        self.items.mark_uncounted();
        self.items.slab_mut().charge_pages_in_use();
        if self.items.slab().page_count() > self.items.slab().pages_max() {
            self.allocator.begin_vacating();
        }
        self.allocator.size_reserve(&mut self.items);
        self.allocator.persist_policy(&mut self.items);
        self.track_inherited(now);
        self.has_work = true;
        self.items.end_turn(now);
        outcome
    }

    fn take_over(&mut self, now: Instant) -> Result<(), MemoryLoss> {
        let restart_metadata = self.items.restart_metadata();
        let (summary, eviction) =
            (restart_metadata.take_summary(), restart_metadata.get(Word::Eviction));
        let doubts = restart_metadata.get(Word::Doubts);
        restart_metadata.set(Word::Doubts, doubts + 1);
        restart_metadata.set(Word::HasInexactExpiry, 0);
        let taken =
            if summary.is_empty() { self.items.recover() } else { self.items.resume(&summary) };
        taken
            .and_then(|()| self.versions.replay_tombstones(now, &mut self.items))
            .ok_or(MemoryLoss::Damaged)?;
        self.versions.replay_tokens(&mut self.items);
        self.allocator.inherit_items(eviction, &self.items);
        self.verifying = Some(Verifying::default());
        Ok(())
    }

    /// Returns the memory as a process killed now would leave it; `None` unless persistent.
    pub fn into_memory(mut self) -> Option<PersistentMemory> {
        let (items, restart_metadata) =
            self.items.is_persistent().then(|| self.items.slab_mut().take_memory())?;
        Some(PersistentMemory { items, restart_metadata, is_forsaken: false })
    }

    /// Merges all changes into one, until called with false.
    #[inline]
    pub fn hold_change(&mut self, holds: bool) {
        self.items.hold_changes(holds || self.checkpoints.is_mid_transaction());
    }

    /// Records whether a crash now could leave a pipeline's later write without an earlier one, on any
    /// shards of the node.
    pub fn set_amid_pipeline(&mut self, is_amid: bool) {
        if let Some(restart_metadata) = &mut self.items.slab_mut().restart_metadata {
            restart_metadata.set(Word::AmidPipeline, is_amid.into());
        }
    }

    /// Saves the databases' restart metadata.
    pub fn keep_notes(&mut self, notes: &DatabaseNotes) {
        self.items
            .slab_mut()
            .restart_metadata
            .iter_mut()
            .for_each(|restart_metadata| notes.write(restart_metadata));
    }

    /// Closes a persistent shard. If a connection still holds memory, the next process must scan
    /// the items.
    pub fn close(mut self, now: Instant) {
        self.write_summary(now);
    }

    pub(crate) fn write_summary(&mut self, now: Instant) {
        if !self.items.is_persistent() {
            return;
        }
        self.items.begin_change();
        self.observers.end_save(&mut self.items, &self.versions);
        self.release_queue();
        while self.advance_backlogs(now) {}
        self.items.run_deferred_free(&mut self.observers);
        self.items.free_removed(&mut { Budget::UNLIMITED });
        self.items.save_summary(now);
    }

    /// Whether inherited memory has passed verification since the last call.
    pub fn take_verified(&mut self) -> bool {
        self.items
            .slab_mut()
            .restart_metadata
            .as_mut()
            .is_some_and(|restart_metadata| std::mem::take(&mut restart_metadata.is_verified))
    }
}
