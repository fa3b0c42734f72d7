//! Provides the blocks of a large collection from slab chunks, which count as pieces of the
//! collection's item.

use crate::prefetch::{LINE_BYTES, prefetch};
use crate::{PIECE_HEADER_BYTES, Shard, item};
use ringlane_collections::{BlockId, BlockLabel, Memory};
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

/// The chunks of a collection.
pub(super) struct Chunks<'s> {
    pub(super) shard: &'s mut Shard,
    /// Its item; `ItemRef(0)` if there is none yet.
    pub(super) owner: ItemRef,
    pub(super) now: Instant,
}

impl Chunks<'_> {
    /// Notifies snapshots, exports and reply cursors, which need the old contents, that a block is
    /// about to change or be freed, or that it `is_new`.
    #[inline]
    fn announce(&mut self, block: BlockId, is_new: bool) {
        let collections = &self.shard.collections;
        if self.shard.saving.is_some()
            || collections.replication.watches_blocks()
            || !collections.readings.are_none()
        {
            self.shard.preserve_block(self.owner, block, is_new);
        }
    }
}

impl Memory for Chunks<'_> {
    fn allocate(&mut self, bytes: usize) -> Option<BlockId> {
        let slab = &self.shard.slab;
        let wanted = bytes + PIECE_HEADER_BYTES;
        let class = (wanted <= slab.chunk_bytes_max()).then(|| slab.class_for(wanted))?;
        let chunk = self.shard.allocate_chunk(class, self.now)?;
        item::write_piece(self.shard.slab.memory_mut(), chunk, self.owner);
        self.announce(BlockId(chunk.0), true);
        self.shard.save_block(self.owner, BlockId(chunk.0), true);
        Some(BlockId(chunk.0))
    }

    fn free(&mut self, block: BlockId) {
        self.announce(block, false);
        self.shard.free_block(self.owner, block);
    }

    fn bytes(&self, block: BlockId) -> &[u8] {
        let (slab, chunk) = (&self.shard.slab, ItemRef(block.0));
        let at = item::offset(chunk);
        self.shard.collections.read_bytes.update(|bytes| bytes + slab.chunk_bytes_of(chunk));
        &slab.memory()[at + PIECE_HEADER_BYTES..at + slab.chunk_bytes_of(chunk)]
    }

    fn bytes_mut(&mut self, block: BlockId) -> &mut [u8] {
        self.announce(block, false);
        self.shard.save_block(self.owner, block, false);
        let (slab, chunk) = (&mut self.shard.slab, ItemRef(block.0));
        let (at, bytes) = (item::offset(chunk), slab.chunk_bytes_of(chunk));
        &mut slab.memory_mut()[at + PIECE_HEADER_BYTES..at + bytes]
    }

    #[inline]
    fn prefetch(&self, bytes: &[u8]) {
        // What makes a block longer than usual are long strings, which a search skips.
        (0..bytes.len().min(2 << 10)).step_by(LINE_BYTES).for_each(|at| prefetch(bytes, at));
    }

    fn wants_labels(&self) -> bool {
        self.shard.is_persistent()
    }

    fn label(&mut self, block: BlockId, label: BlockLabel) {
        self.shard.save_block(self.owner, block, false);
        self.shard.label(ItemRef(block.0), label);
    }
}
