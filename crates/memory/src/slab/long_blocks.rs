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

use super::Slab;
use crate::item::{self, PIECE_HEADER_BYTES, read_u32, write_u32};
use ringlane_collections::{BlockId, Collection};
use ringlane_types::Memory;
use ringlane_types::request::ItemRef;

/// Every ordinary block has a chunk of at least this size.
pub const ORDINARY_CHUNK_BYTES_MIN: usize = 1 << 10;
/// Bytes of an anchor, and of a part before its content.
pub const ANCHOR_BYTES: usize = PIECE_HEADER_BYTES + 12;
/// The bytes before a part's content.
pub const PART_HEADER_BYTES: usize = PIECE_HEADER_BYTES + 4;

/// The offset of the `number`th word after a piece's header.
fn word_at(piece: ItemRef, number: usize) -> usize {
    item::offset(piece) + PIECE_HEADER_BYTES + 4 * number
}

/// The part that follows an anchor or another part.
pub fn next_part(memory: &Memory, piece: ItemRef) -> Option<ItemRef> {
    Some(ItemRef(read_u32(memory, word_at(piece, 0)))).filter(|part| part.0 != 0)
}

/// Links `piece` to the next part.
pub fn set_next_part(memory: &mut Memory, piece: ItemRef, part: Option<ItemRef>) {
    write_u32(memory, word_at(piece, 0), part.map_or(0, |part| part.0));
}

/// The bytes that the parts can hold.
pub fn capacity(memory: &Memory, anchor: ItemRef) -> usize {
    read_u32(memory, word_at(anchor, 1)) as usize
}

/// Sets the [`capacity`].
pub fn set_capacity(memory: &mut Memory, anchor: ItemRef, bytes: usize) {
    write_u32(memory, word_at(anchor, 1), bytes as u32);
}

/// The used bytes, which are too many for a label.
pub fn used_bytes(memory: &Memory, anchor: ItemRef) -> u32 {
    read_u32(memory, word_at(anchor, 2))
}

/// Sets the [`used_bytes`].
pub fn set_used_bytes(memory: &mut Memory, anchor: ItemRef, bytes: u32) {
    write_u32(memory, word_at(anchor, 2), bytes);
}

/// All bytes of a block, in a memory whose chunks have these sizes.
pub fn block_bytes(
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
    /// Whether `block` is an anchor.
    #[inline]
    pub fn is_long_block(&self, block: BlockId) -> bool {
        self.chunk_bytes_of(ItemRef(block.0)) < ORDINARY_CHUNK_BYTES_MIN
    }

    /// The parts of a block, in order. An ordinary block has none.
    pub fn parts_of(&self, block: BlockId) -> impl Iterator<Item = ItemRef> {
        let next = |piece: &ItemRef| next_part(self.memory(), *piece);
        let first = self.is_long_block(block).then_some(ItemRef(block.0));
        std::iter::successors(first.as_ref().and_then(next), next)
    }

    /// All chunks of a block.
    pub fn chunks_of(&self, block: BlockId) -> impl Iterator<Item = ItemRef> {
        [ItemRef(block.0)].into_iter().chain(self.parts_of(block))
    }

    /// Where the content of a part is.
    pub fn content_of(&self, part: ItemRef) -> Range<usize> {
        item::offset(part) + PART_HEADER_BYTES..item::offset(part) + self.chunk_bytes_of(part)
    }

    /// All bytes of a block, which are copied if the block is long.
    pub fn block_bytes(&self, block: BlockId) -> Cow<'_, [u8]> {
        block_bytes(self.memory(), block, |chunk| self.chunk_bytes_of(chunk))
    }

    /// Frees all chunks of a block.
    pub fn free_block(&mut self, block: BlockId) {
        let mut part = self.parts_of(block).next();
        self.free(ItemRef(block.0));
        while let Some(chunk) = part {
            part = next_part(self.memory(), chunk);
            self.free(chunk);
        }
    }

    /// Each part of a collection's long blocks, with the chunk that links to it.
    pub fn part_links(&self, collection: &Collection) -> impl Iterator<Item = (ItemRef, ItemRef)> {
        collection.blocks().flat_map(|block| self.chunks_of(block).zip(self.parts_of(block)))
    }
}
