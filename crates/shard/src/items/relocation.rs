//! Moves a live chunk (an item, a piece of a long string or a block of a collection) to another
//! address.
//!
//! Every reference to the chunk is updated: the index entry, the TTL links, the chain, and the
//! labels that a warm restart reads. Snapshots and scans walk the index, so a move does not affect
//! them.

use super::Items;
use crate::piece_at;
use ringlane_memory::item::{self, HAS_TTL, Head, PIECE_HEADER_BYTES};
use ringlane_types::hash::KeyHash;
use ringlane_types::request::ItemRef;

/// Copied bytes that cost as much as moving a small item.
const COPIED_BYTES_PER_WORK: usize = 2 << 10;

impl Items {
    pub(crate) fn allocate_best_fit(&mut self, bytes: usize, widest: u8) -> Option<ItemRef> {
        self.add_work((bytes / COPIED_BYTES_PER_WORK) as u32);
        (self.slab.class_for(bytes)..=widest).find_map(|class| self.slab.allocate(class))
    }

    /// The used length of an item's own chunk, or of a piece of a string.
    pub(crate) fn bytes_in_use(&self, chunk: ItemRef, head: &Head) -> usize {
        let memory = self.slab.memory();
        let Some(chain) = head.chain(memory).filter(|_| chunk != head.item) else {
            return head.shape(memory).chunk_bytes();
        };
        let span = self.chains[chain as usize].spans.iter().find(|span| piece_at(span) == chunk);
        PIECE_HEADER_BYTES + span.expect("a chain lists its pieces").bytes as usize
    }

    pub(crate) fn copy_chunk(&mut self, from: ItemRef, to: ItemRef) {
        debug_assert!(self.may_change());
        let bytes = self.slab.chunk_bytes_of(from).min(self.slab.chunk_bytes_of(to));
        let start = item::offset(from);
        self.slab.memory_mut().copy_within(start..start + bytes, item::offset(to));
    }

    pub(crate) fn move_item(&mut self, head: &Head, to: ItemRef) {
        self.copy_chunk(head.item, to);
        if self.is_row(head) {
            self.list_moved_row(to);
        }
        if let Some(chain) = head.chain(self.slab.memory()) {
            self.adopt_pieces(chain, to);
        }
        self.repoint(self.hash_of(head), head.item, to);
        if head.has(HAS_TTL) {
            self.wheel.relocate(self.slab.memory_mut(), to);
            self.copy_distant_deadline(head, to);
        }
        let classes = [head.item, to].map(|chunk| usize::from(self.slab.class_of(chunk)));
        if let Ok([old, new]) = self.class_counters.get_disjoint_mut(classes) {
            let bytes = head.shape(self.slab.memory()).item_bytes() as u64;
            (old.items, old.item_bytes) = (old.items - 1, old.item_bytes - bytes);
            (new.items, new.item_bytes) = (new.items + 1, new.item_bytes + bytes);
        }
        self.slab.free(head.item);
    }

    pub(crate) fn move_piece(&mut self, from: ItemRef, to: ItemRef, head: &Head) {
        self.copy_chunk(from, to);
        let chain = head.chain(self.slab.memory()).expect("a piece belongs to a chain");
        let span = self.chains[chain as usize].spans.iter_mut().find(|span| piece_at(span) == from);
        span.expect("a chain lists its pieces").offset =
            (item::offset(to) + PIECE_HEADER_BYTES) as u64;
        self.label_pieces(chain);
        self.slab.free(from);
    }

    /// Makes the index entry of the item at `from` refer to its copy at `to`.
    #[inline]
    pub(crate) fn repoint(&mut self, hash: KeyHash, from: ItemRef, to: ItemRef) {
        let entry = self.find_again(hash, from);
        self.index.replace(self.slab.memory_mut(), entry, to);
        if let Some(marks) = &mut self.saved_marks {
            marks.copy(from, to);
        }
    }
}
