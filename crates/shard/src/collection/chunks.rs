//! Allocates the memory blocks of a large collection (a list, set, hash, sorted set or stream) from
//! slab chunks, which belong to the collection's item.

use std::cell::Cell;

use super::gathered::Gathered;
use crate::allocator::Allocator;
use crate::keyspace::Keyspace;
use ringlane_collections::{BlockId, BlockLabel, Memory};
use ringlane_memory::item;
use ringlane_memory::item::PIECE_HEADER_BYTES;
use ringlane_memory::prefetch::{LINE_BYTES, prefetch_address};
use ringlane_memory::slab::long_blocks::{
    self, ANCHOR_BYTES, ORDINARY_CHUNK_BYTES_MIN, PART_HEADER_BYTES,
};
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

/// The chunks of a collection.
pub(super) struct Chunks<'s> {
    pub(super) keys: Keyspace<'s>,
    pub(super) allocator: &'s mut Allocator,
    /// Bytes of the blocks that have been read.
    pub(super) read_bytes: &'s Cell<usize>,
    pub(super) element: &'s Cell<Vec<u8>>,
    /// The collection's item; `ItemRef(0)` if none yet.
    pub(super) owner: ItemRef,
    pub(super) now: Instant,
    /// The long blocks that the command has used. See [`Chunks::finish`].
    pub(super) gathered: Gathered,
}

/// Borrows the [`Chunks`] of the item `owner` from a shard.
macro_rules! chunks {
    ($shard:ident, $owner:expr, $now:expr) => {
        $crate::collection::chunks::Chunks {
            keys: $crate::keyspace::keyspace!($shard),
            allocator: &mut $shard.allocator,
            read_bytes: &$shard.collections.read_bytes,
            element: &$shard.collections.element,
            owner: $owner,
            now: $now,
            gathered: Default::default(),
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

    /// Writes the changed long blocks to their parts. A command that writes must end with this.
    #[inline]
    pub(super) fn finish(mut self) {
        while let Some((block, bytes)) = self.gathered.take_changed() {
            self.scatter(block, &bytes);
        }
    }

    #[cold]
    fn scatter(&mut self, block: BlockId, mut bytes: &[u8]) {
        let Keyspace { items, observers, .. } = &mut self.keys;
        items.count_copied(bytes.len());
        for part in items.slab().parts_of(block).collect::<Vec<_>>() {
            observers.save_block(self.owner, BlockId(part.0), false, items);
            let content = items.slab().content_of(part);
            let own = bytes.split_off(..bytes.len().min(content.len())).expect("within the bytes");
            items.memory_mut()[content][..own.len()].copy_from_slice(own);
        }
    }

    /// Allocates a piece of the collection's item.
    #[inline]
    fn allocate_piece(&mut self, bytes: usize) -> Option<ItemRef> {
        let class = self.keys.items.slab().class_for(bytes);
        let chunk = self.allocator.allocate_chunk(class, self.now, &mut self.keys)?;
        item::write_piece(self.keys.items.memory_mut(), chunk, self.owner);
        self.keys.observers.save_block(self.owner, BlockId(chunk.0), true, self.keys.items);
        Some(chunk)
    }

    #[cold]
    fn allocate_long(&mut self, bytes: usize) -> Option<ItemRef> {
        let anchor = self.allocate_piece(ANCHOR_BYTES)?;
        if !self.keys.items.slab().is_long_block(BlockId(anchor.0)) {
            // Memory is so full that only a large chunk was free.
            self.free_chunks(BlockId(anchor.0));
            return None;
        }
        long_blocks::set_capacity(self.keys.items.memory_mut(), anchor, bytes);
        long_blocks::set_next_part(self.keys.items.memory_mut(), anchor, None);
        let (mut last, mut left) = (anchor, bytes);
        while left > 0 {
            let sizes = (ORDINARY_CHUNK_BYTES_MIN, self.keys.items.slab().chunk_bytes_max());
            let wanted = (left + PART_HEADER_BYTES).clamp(sizes.0, sizes.1);
            let Some(part) = self.allocate_piece(wanted) else {
                self.free_chunks(BlockId(anchor.0));
                return None;
            };
            let slab = self.keys.items.slab_mut();
            long_blocks::set_next_part(slab.memory_mut(), part, None);
            long_blocks::set_next_part(slab.memory_mut(), last, Some(part));
            slab.record_piece(part);
            (last, left) = (part, left.saturating_sub(slab.content_of(part).len()));
        }
        Some(anchor)
    }

    fn free_chunks(&mut self, block: BlockId) {
        let Keyspace { items, observers, .. } = &mut self.keys;
        for part in items.slab().parts_of(block).collect::<Vec<_>>() {
            observers.free_block(self.owner, BlockId(part.0), items);
        }
        observers.free_block(self.owner, block, items);
    }

    #[cold]
    fn gather(&self, block: BlockId) -> &[u8] {
        self.gathered.get(block, || {
            let bytes = self.keys.items.slab().block_bytes(block);
            self.read_bytes.update(|read| read + bytes.len());
            bytes.into()
        })
    }

    /// The bytes of a block that is a single chunk.
    #[inline]
    fn ordinary_bytes(&self, block: BlockId) -> &[u8] {
        let (slab, chunk) = (self.keys.items.slab(), ItemRef(block.0));
        let at = item::offset(chunk);
        &slab.memory()[at + PIECE_HEADER_BYTES..at + slab.chunk_bytes_of(chunk)]
    }
}

impl Memory for Chunks<'_> {
    fn allocate(&mut self, bytes: usize) -> Option<BlockId> {
        let wanted = (bytes + PIECE_HEADER_BYTES).max(ORDINARY_CHUNK_BYTES_MIN);
        let chunk = match wanted <= self.keys.items.slab().chunk_bytes_max() {
            true => self.allocate_piece(wanted)?,
            false => self.allocate_long(bytes)?,
        };
        self.announce(BlockId(chunk.0), true);
        Some(BlockId(chunk.0))
    }

    fn free(&mut self, block: BlockId) {
        self.announce(block, false);
        self.gathered.forget(block);
        self.free_chunks(block);
    }

    #[inline]
    fn bytes(&self, block: BlockId) -> &[u8] {
        if self.keys.items.slab().is_long_block(block) {
            return self.gather(block);
        }
        let bytes = self.ordinary_bytes(block);
        self.count_as_read(PIECE_HEADER_BYTES + bytes.len());
        bytes
    }

    fn count_as_read(&self, more: usize) {
        self.read_bytes.update(|bytes| bytes + more);
    }

    fn beginning(&self, block: BlockId) -> &[u8] {
        let slab = self.keys.items.slab();
        if !slab.is_long_block(block) {
            // A search reads only the first element, so the block does not count as work.
            return self.ordinary_bytes(block);
        }
        match slab.parts_of(block).next() {
            Some(part) if !self.gathered.contains(block) => &slab.memory()[slab.content_of(part)],
            _ => self.bytes(block),
        }
    }

    #[inline]
    fn capacity(&self, block: BlockId) -> usize {
        let (slab, chunk) = (self.keys.items.slab(), ItemRef(block.0));
        match slab.is_long_block(block) {
            true => long_blocks::capacity(slab.memory(), chunk),
            false => slab.chunk_bytes_of(chunk) - PIECE_HEADER_BYTES,
        }
    }

    fn bytes_mut(&mut self, block: BlockId) -> &mut [u8] {
        self.announce(block, false);
        if self.keys.items.slab().is_long_block(block) {
            self.gather(block);
            return self.gathered.change(block);
        }
        self.keys.observers.save_block(self.owner, block, false, self.keys.items);
        let (slab, chunk) = (self.keys.items.slab_mut(), ItemRef(block.0));
        let (at, bytes) = (item::offset(chunk), slab.chunk_bytes_of(chunk));
        &mut slab.memory_mut()[at + PIECE_HEADER_BYTES..at + bytes]
    }

    #[inline]
    fn prefetch(&self, bytes: &[u8]) {
        // Only long strings make a block longer than usual, and a search skips them.
        (0..bytes.len().min(2 << 10))
            .step_by(LINE_BYTES)
            .for_each(|at| prefetch_address(bytes.as_ptr().wrapping_add(at)));
    }

    #[inline]
    fn swap_buffer(&mut self, buffer: Vec<u8>) -> Vec<u8> {
        self.element.replace(buffer)
    }

    fn wants_labels(&self) -> bool {
        self.keys.items.is_persistent()
    }

    fn label(&mut self, block: BlockId, mut label: BlockLabel) {
        self.keys.observers.save_block(self.owner, block, false, self.keys.items);
        if self.keys.items.slab().is_long_block(block) {
            let bytes = std::mem::take(&mut label.bytes);
            long_blocks::set_used_bytes(self.keys.items.memory_mut(), ItemRef(block.0), bytes);
        }
        self.keys.items.label(ItemRef(block.0), label);
    }
}
