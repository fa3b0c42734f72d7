//! Moves a live chunk (an item, a piece of a long string or a block of a collection) to another
//! address.
//!
//! Every reference to the chunk is updated: the index entry, the TTL links, the chain, and the
//! labels that a warm restart reads. Snapshots and scans walk the index, so a move does not affect
//! them. Callers must not move chunks of pinned, staged or guarded items, which
//! `EvictionView::chunk_state` excludes.

use super::item::{self, HAS_TTL, Head};
use super::{PIECE_HEADER_BYTES, Shard, piece_at};
use ringlane_collections::{BlockId, Collection, LocatedBlock};
use ringlane_types::request::ItemRef;

/// Copied bytes that cost as much as moving a small item.
const COPIED_BYTES_PER_WORK: usize = 2 << 10;
/// Searched blocks that cost as much as moving a small item.
const SEARCHED_BLOCKS_PER_WORK: usize = 128;

impl Shard {
    /// Moves a chunk of the item `head` to the allocated chunk `to`, and frees it.
    pub(super) fn move_chunk(&mut self, from: ItemRef, to: ItemRef, head: &Head) {
        if from == head.item {
            self.move_item(head, to);
        } else if let Some(collection) = self.large_collection(head) {
            let block = collection.locate_blocks(|block| block.0 == from.0).next();
            self.move_block(block.expect("a collection lists its blocks"), to, head);
        } else {
            self.move_piece(from, to, head);
        }
    }

    /// Moves a chunk of a draining page to the smallest free chunk that fits, up to class `widest`.
    /// A block takes its siblings on the page along, so that one search finds them all. Returns
    /// false if there is no such chunk.
    pub(super) fn move_to_best_fit(&mut self, from: ItemRef, head: &Head, widest: u8) -> bool {
        let Some(collection) = self.large_collection(head).filter(|_| from != head.item) else {
            let bytes = self.bytes_in_use(from, head);
            let Some(to) = self.allocate_best_fit(bytes, widest) else { return false };
            self.move_chunk(from, to, head);
            return true;
        };
        let page = self.slab.page_of(from);
        let is_on_page = |block: BlockId| self.slab.page_of(ItemRef(block.0)) == page;
        let blocks: Vec<_> = collection.locate_blocks(is_on_page).collect();
        let searched = collection.block_count() / SEARCHED_BLOCKS_PER_WORK;
        self.work = self.work.wrapping_add(searched as u32);
        let chunk_bytes = self.slab.chunk_bytes_of(from);
        blocks.into_iter().all(|block| {
            let bytes = chunk_bytes.min(block.bytes_needed + PIECE_HEADER_BYTES);
            self.allocate_best_fit(bytes, widest)
                .map(|to| self.move_block(block, to, head))
                .is_some()
        })
    }

    /// The collection of an item that has blocks.
    pub(super) fn large_collection(&self, head: &Head) -> Option<&Collection> {
        self.chains[head.chain(self.slab.memory())? as usize].collection.as_deref()
    }

    fn allocate_best_fit(&mut self, bytes: usize, widest: u8) -> Option<ItemRef> {
        self.work = self.work.wrapping_add((bytes / COPIED_BYTES_PER_WORK) as u32);
        (self.slab.class_for(bytes)..=widest).find_map(|class| self.slab.allocate(class))
    }

    /// The used length of an item's own chunk, or of a piece of a string.
    pub(super) fn bytes_in_use(&self, chunk: ItemRef, head: &Head) -> usize {
        let memory = self.slab.memory();
        let Some(chain) = head.chain(memory).filter(|_| chunk != head.item) else {
            return head.shape(memory).chunk_bytes();
        };
        let span = self.chains[chain as usize].spans.iter().find(|span| piece_at(span) == chunk);
        PIECE_HEADER_BYTES + span.expect("a chain lists its pieces").bytes as usize
    }

    fn copy_chunk(&mut self, from: ItemRef, to: ItemRef) {
        debug_assert!(self.may_change());
        let bytes = self.slab.chunk_bytes_of(from).min(self.slab.chunk_bytes_of(to));
        let start = item::offset(from);
        self.slab.memory_mut().copy_within(start..start + bytes, item::offset(to));
    }

    fn move_item(&mut self, head: &Head, to: ItemRef) {
        self.copy_chunk(head.item, to);
        let accessed = self.policy.moved(head.accessed);
        item::set_accessed(self.slab.memory_mut(), to, accessed);
        if let Some(chain) = head.chain(self.slab.memory()) {
            self.adopt_pieces(chain, to);
        }
        let entry = self.find_again(self.hash_of(head), head.item);
        self.index.replace(self.slab.memory_mut(), entry, to);
        if head.has(HAS_TTL) {
            self.wheel.relocate(self.slab.memory_mut(), to);
        }
        let classes = [head.item, to].map(|chunk| usize::from(self.slab.class_of(chunk)));
        if let Ok([old, new]) = self.class_counters.get_disjoint_mut(classes) {
            let bytes = head.shape(self.slab.memory()).item_bytes() as u64;
            (old.items, old.item_bytes) = (old.items - 1, old.item_bytes - bytes);
            (new.items, new.item_bytes) = (new.items + 1, new.item_bytes + bytes);
        }
        self.slab.free(head.item);
    }

    fn move_piece(&mut self, from: ItemRef, to: ItemRef, head: &Head) {
        self.copy_chunk(from, to);
        let chain = head.chain(self.slab.memory()).expect("a piece belongs to a chain");
        let span = self.chains[chain as usize].spans.iter_mut().find(|span| piece_at(span) == from);
        span.expect("a chain lists its pieces").offset =
            (item::offset(to) + PIECE_HEADER_BYTES) as u64;
        self.label_pieces(chain);
        self.slab.free(from);
    }

    fn move_block(&mut self, block: LocatedBlock, to: ItemRef, head: &Head) {
        let from = ItemRef(block.id.0);
        self.copy_chunk(from, to);
        let chain = head.chain(self.slab.memory()).expect("a block belongs to a chain");
        let collection = self.chains[chain as usize].collection.as_mut().expect("it has blocks");
        let successor = collection.relocate(block, BlockId(to.0));
        self.preserve_block(head.item, block.id, false);
        self.preserve_block(head.item, BlockId(to.0), true);
        self.label_moved(to, successor);
        self.slab.free(from);
    }
}
