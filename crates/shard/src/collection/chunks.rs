//! Allocates the memory blocks of a large collection (a list, set, hash, sorted set or stream) from
//! slab chunks, which belong to the collection's item.

use std::cell::Cell;

use crate::allocator::Allocator;
use crate::keyspace::Keyspace;
use crate::prefetch::{LINE_BYTES, prefetch};
use crate::{PIECE_HEADER_BYTES, item};
use ringlane_collections::{BlockId, BlockLabel, Memory};
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

/// The chunks of a collection.
pub(super) struct Chunks<'s> {
    pub(super) keys: Keyspace<'s>,
    pub(super) allocator: &'s mut Allocator,
    /// Bytes of the blocks that have been read.
    pub(super) read_bytes: &'s Cell<usize>,
    /// The collection's item; `ItemRef(0)` if none yet.
    pub(super) owner: ItemRef,
    pub(super) now: Instant,
}

/// Borrows the [`Chunks`] of the item `owner` from a shard.
macro_rules! chunks {
    ($shard:ident, $owner:expr, $now:expr) => {
        $crate::collection::chunks::Chunks {
            keys: $crate::keyspace::keyspace!($shard),
            allocator: &mut $shard.allocator,
            read_bytes: &$shard.collections.read_bytes,
            owner: $owner,
            now: $now,
        }
    };
}
pub(super) use chunks;

impl Chunks<'_> {
    /// Notifies snapshots, exports and reply cursors, which need the old contents, that a block is
    /// about to change or be freed, or that it `is_new`.
    #[inline]
    fn announce(&mut self, block: BlockId, is_new: bool) {
        if self.keys.observers.watches_blocks() {
            self.keys.observers.preserve_block(self.owner, block, is_new, self.keys.items);
        }
    }
}

impl Memory for Chunks<'_> {
    fn allocate(&mut self, bytes: usize) -> Option<BlockId> {
        let slab = self.keys.items.slab();
        let wanted = bytes + PIECE_HEADER_BYTES;
        let class = (wanted <= slab.chunk_bytes_max()).then(|| slab.class_for(wanted))?;
        let chunk = self.allocator.allocate_chunk(class, self.now, &mut self.keys)?;
        item::write_piece(self.keys.items.memory_mut(), chunk, self.owner);
        self.announce(BlockId(chunk.0), true);
        self.keys.observers.save_block(self.owner, BlockId(chunk.0), true, self.keys.items);
        Some(BlockId(chunk.0))
    }

    fn free(&mut self, block: BlockId) {
        self.announce(block, false);
        self.keys.observers.free_block(self.owner, block, self.keys.items);
    }

    fn bytes(&self, block: BlockId) -> &[u8] {
        let (slab, chunk) = (self.keys.items.slab(), ItemRef(block.0));
        let at = item::offset(chunk);
        self.read_bytes.update(|bytes| bytes + slab.chunk_bytes_of(chunk));
        &slab.memory()[at + PIECE_HEADER_BYTES..at + slab.chunk_bytes_of(chunk)]
    }

    fn bytes_mut(&mut self, block: BlockId) -> &mut [u8] {
        self.announce(block, false);
        self.keys.observers.save_block(self.owner, block, false, self.keys.items);
        let (slab, chunk) = (self.keys.items.slab_mut(), ItemRef(block.0));
        let (at, bytes) = (item::offset(chunk), slab.chunk_bytes_of(chunk));
        &mut slab.memory_mut()[at + PIECE_HEADER_BYTES..at + bytes]
    }

    #[inline]
    fn prefetch(&self, bytes: &[u8]) {
        // Only long strings make a block longer than usual, and a search skips them.
        (0..bytes.len().min(2 << 10)).step_by(LINE_BYTES).for_each(|at| prefetch(bytes, at));
    }

    fn wants_labels(&self) -> bool {
        self.keys.items.is_persistent()
    }

    fn label(&mut self, block: BlockId, label: BlockLabel) {
        self.keys.observers.save_block(self.owner, block, false, self.keys.items);
        self.keys.items.label(ItemRef(block.0), label);
    }
}
