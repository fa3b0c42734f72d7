//! Decides whether a string is stored in one slab chunk or in a chain of pieces.
//!
//! The largest classes are a half, a third and a quarter of a page, so rounding up can waste a
//! third of a chunk. Under eviction policies that must keep keys (`none`, `ttl` and `volatile-*`),
//! such a value is split into a full piece and a remainder. Other policies evict by class, and do
//! better with one chunk per item.

use super::Allocator;
use crate::items::Items;
use ringlane_memory::item::{HAS_FLAGS, HAS_TTL, PIECE_HEADER_BYTES, Shape};
use ringlane_types::time::Deadline;

/// Nothing up to this size is split. It is the largest chunk of the smallest page.
const UNSPLIT_BYTES_MAX: usize = 32 << 10;
/// Rounding may waste `1 / WASTE_DIVISOR` of a chunk.
const WASTE_DIVISOR: usize = 12;

impl Allocator {
    /// The layout of an item. Unless any key can be evicted, every item has a TTL block, so that a
    /// touch never needs memory; a chained item too, so that a touch never moves its head.
    #[inline]
    pub(crate) fn shape(
        &self,
        key_bytes: usize,
        extended: u8,
        value_bytes: usize,
        flags: u32,
        deadline: Deadline,
        items: &Items,
    ) -> Shape {
        let ttl = if !deadline.is_never() || !self.evicts_any_key { HAS_TTL } else { 0 };
        let flags = if flags != 0 { HAS_FLAGS } else { 0 };
        let extensions = ttl | flags | extended;
        let whole = Shape { key_bytes, value_bytes, extensions, chained: false };
        // An unchained item must stay unchained when it gets a TTL block.
        let bytes = whole.with_ttl().chunk_bytes();
        if bytes <= UNSPLIT_BYTES_MAX || self.stays_whole(bytes, value_bytes, items) {
            whole
        } else {
            Shape { chained: true, ..whole.with_ttl() }
        }
    }

    #[cold]
    fn stays_whole(&self, chunk_bytes: usize, value_bytes: usize, items: &Items) -> bool {
        chunk_bytes <= items.slab().chunk_bytes_max()
            && (value_bytes < UNSPLIT_BYTES_MAX || !self.rounds_badly(chunk_bytes, items))
    }

    /// The class of the next piece of a value that has `left` more bytes.
    pub(super) fn piece_class(&self, left: usize, items: &Items) -> u8 {
        let wanted = (left + PIECE_HEADER_BYTES).min(items.slab().chunk_bytes_max());
        items.slab().class_for(wanted) - u8::from(self.rounds_badly(wanted, items))
    }

    /// Whether `bytes`, which fit into a chunk, are better split.
    pub(super) fn rounds_badly(&self, bytes: usize, items: &Items) -> bool {
        if self.evicts_any_key || bytes <= UNSPLIT_BYTES_MAX {
            return false;
        }
        let chunk =
            items.slab().classes[items.slab().class_for(bytes) as usize].chunk_bytes as usize;
        chunk - bytes > chunk / WASTE_DIVISOR
    }
}
