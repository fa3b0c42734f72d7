//! Stores a collection's *long block*, one that exceeds the largest chunk, as a list of *parts*.
//!
//! The collection knows only the block's *anchor*, a chunk that is smaller than any ordinary block.
//! The anchor and the parts are pieces of the collection's item, so they are counted, evicted and
//! moved like ordinary blocks. A reader gets a contiguous copy.
//!
//! ```text
//! anchor    first part u32 | capacity u32 | used bytes u32, in persistent memory
//! part      next part u32, or 0 | bytes
//! ```
//!
//! Rejected alternative: a run of adjacent pages, which a full shard would have to clear first.

use std::borrow::Cow;
use std::ops::Range;

use super::Items;
use crate::PIECE_HEADER_BYTES;
use crate::item::{self, read_u32, write_u32};
use crate::slab::Slab;
use ringlane_collections::{BlockId, Collection};
use ringlane_types::Memory;
use ringlane_types::request::ItemRef;

/// Every ordinary block has a chunk of at least this size.
pub(crate) const ORDINARY_CHUNK_BYTES_MIN: usize = 1 << 10;
/// Bytes of an anchor, and of a part before its content.
pub(crate) const ANCHOR_BYTES: usize = PIECE_HEADER_BYTES + 12;
pub(crate) const PART_HEADER_BYTES: usize = PIECE_HEADER_BYTES + 4;

/// The offset of the `number`th word after a piece's header.
fn word_at(piece: ItemRef, number: usize) -> usize {
    item::offset(piece) + PIECE_HEADER_BYTES + 4 * number
}

/// The part that follows an anchor or another part.
pub(crate) fn next_part(memory: &Memory, piece: ItemRef) -> Option<ItemRef> {
    Some(ItemRef(read_u32(memory, word_at(piece, 0)))).filter(|part| part.0 != 0)
}

pub(crate) fn set_next_part(memory: &mut Memory, piece: ItemRef, part: Option<ItemRef>) {
    write_u32(memory, word_at(piece, 0), part.map_or(0, |part| part.0));
}

pub(crate) fn capacity(memory: &Memory, anchor: ItemRef) -> usize {
    read_u32(memory, word_at(anchor, 1)) as usize
}

pub(crate) fn set_capacity(memory: &mut Memory, anchor: ItemRef, bytes: usize) {
    write_u32(memory, word_at(anchor, 1), bytes as u32);
}

/// The used bytes, which are too many for a label.
pub(crate) fn used_bytes(memory: &Memory, anchor: ItemRef) -> u32 {
    read_u32(memory, word_at(anchor, 2))
}

pub(crate) fn set_used_bytes(memory: &mut Memory, anchor: ItemRef, bytes: u32) {
    write_u32(memory, word_at(anchor, 2), bytes);
}

/// All bytes of a block, in a memory whose chunks have these sizes.
fn block_bytes(
    memory: &Memory,
    block: BlockId,
    chunk_bytes: impl Fn(ItemRef) -> usize,
) -> Cow<'_, [u8]> {
    let first = ItemRef(block.0);
    let whole = |chunk| &memory[item::offset(chunk)..item::offset(chunk) + chunk_bytes(chunk)];
    if chunk_bytes(first) >= ORDINARY_CHUNK_BYTES_MIN {
        return Cow::Borrowed(&whole(first)[PIECE_HEADER_BYTES..]);
    }
    let capacity = capacity(memory, first);
    let mut bytes = Vec::with_capacity(capacity);
    for part in std::iter::successors(next_part(memory, first), |part| next_part(memory, *part)) {
        let content = &whole(part)[PART_HEADER_BYTES..];
        bytes.extend_from_slice(&content[..content.len().min(capacity - bytes.len())]);
    }
    Cow::Owned(bytes)
}

impl Slab {
    #[inline]
    pub(crate) fn is_long_block(&self, block: BlockId) -> bool {
        self.chunk_bytes_of(ItemRef(block.0)) < ORDINARY_CHUNK_BYTES_MIN
    }

    /// The parts of a block, in order. An ordinary block has none.
    pub(crate) fn parts_of(&self, block: BlockId) -> impl Iterator<Item = ItemRef> {
        let next = |piece: &ItemRef| next_part(self.memory(), *piece);
        let first = Some(ItemRef(block.0)).filter(|_| self.is_long_block(block));
        std::iter::successors(first.as_ref().and_then(next), next)
    }

    /// All chunks of a block.
    pub(crate) fn chunks_of(&self, block: BlockId) -> impl Iterator<Item = ItemRef> {
        [ItemRef(block.0)].into_iter().chain(self.parts_of(block))
    }

    /// Where the content of a part is.
    pub(crate) fn content_of(&self, part: ItemRef) -> Range<usize> {
        item::offset(part) + PART_HEADER_BYTES..item::offset(part) + self.chunk_bytes_of(part)
    }

    /// All bytes of a block, which are copied if the block is long.
    pub(crate) fn block_bytes(&self, block: BlockId) -> Cow<'_, [u8]> {
        block_bytes(self.memory(), block, |chunk| self.chunk_bytes_of(chunk))
    }

    /// Frees all chunks of a block.
    pub(crate) fn free_block(&mut self, block: BlockId) {
        let mut part = self.parts_of(block).next();
        self.free(ItemRef(block.0));
        while let Some(chunk) = part {
            part = next_part(self.memory(), chunk);
            self.free(chunk);
        }
    }

    /// Each part of a collection's long blocks, with the chunk that links to it.
    pub(crate) fn part_links(
        &self,
        collection: &Collection,
    ) -> impl Iterator<Item = (ItemRef, ItemRef)> {
        collection.blocks().flat_map(|block| self.chunks_of(block).zip(self.parts_of(block)))
    }
}

impl Items {
    /// Like [`Slab::block_bytes`], also for items that are only read from another process's memory.
    pub(crate) fn block_bytes(&self, block: BlockId) -> Cow<'_, [u8]> {
        match &self.recovered_chunks {
            Some(chunks) => block_bytes(self.memory(), block, |chunk| chunks.bytes_of(chunk)),
            None => self.slab.block_bytes(block),
        }
    }

    /// Moves the part that `before` links to into the allocated chunk `to`, which is at least as large.
    pub(crate) fn move_part(&mut self, before: ItemRef, to: ItemRef) {
        let from = next_part(self.slab.memory(), before).expect("the chunk links to a part");
        assert!(self.slab.class_of(from) <= self.slab.class_of(to), "a part fills its chunk");
        self.copy_chunk(from, to);
        set_next_part(self.slab.memory_mut(), before, Some(to));
        self.label_moved(to, None);
        self.slab.free(from);
    }
}
