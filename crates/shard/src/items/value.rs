//! Writes and copies item values, whether stored in one chunk or in a chain of pieces.

use std::borrow::Cow;

use super::Items;
use crate::{Chain, piece_at};
use ringlane_collections::{BlockId, Collection};
use ringlane_memory::item::{self, Head, NO_CHAIN, PIECE_HEADER_BYTES};
use ringlane_memory::slab::long_blocks;
use ringlane_types::request::{ItemRef, Span, Staged};
use ringlane_types::{Budget, Memory};

/// Copied bytes that cost as much as moving an item.
const COPIED_BYTES_PER_WORK: usize = 4 << 10;

/// The location of a value: a list that borrows nothing, so that memory can be written along it.
pub(crate) enum SpanList {
    One([Span; 1]),
    /// Chained values are long, so cloning the list is negligible beside copying them.
    Many(Vec<Span>),
}

impl SpanList {
    pub(crate) fn as_slice(&self) -> &[Span] {
        match self {
            SpanList::One(span) => span,
            SpanList::Many(spans) => spans,
        }
    }
}

/// Blocks of a collection that are freed at once with it; more are freed in slices.
const FREED_AT_ONCE: usize = 32;
/// An item with more blocks than this stays in place while other items move, because every block
/// would have to be updated.
const MOVED_BLOCKS_MAX: usize = 256;
/// Other shards may count on the pages of a removed collection that has more blocks left.
const FREEING_BLOCKS_MIN: usize = 256;

impl Items {
    /// Makes the pieces of a chain belong to the item at `head`.
    pub(crate) fn adopt_pieces(&mut self, chain: u32, head: ItemRef) {
        let Chain { spans, collection } = &self.chains[chain as usize];
        for span in spans {
            item::write_piece(self.slab.memory_mut(), piece_at(span), head);
        }
        for block in collection.iter().flat_map(|collection| collection.blocks()) {
            item::write_piece(self.slab.memory_mut(), ItemRef(block.0), head);
            for part in self.slab.parts_of(block).collect::<Vec<_>>() {
                item::write_piece(self.slab.memory_mut(), part, head);
            }
        }
        self.label_pieces(chain);
    }

    /// The location of an item's value.
    pub(crate) fn value_list(&self, head: &Head) -> SpanList {
        let memory = self.slab.memory();
        match head.chain(memory) {
            Some(chain) => SpanList::Many(self.chains[chain as usize].spans.clone()),
            None => {
                let offset = head.value_offset(memory) as u64;
                SpanList::One([Span { offset, bytes: head.value_bytes(memory) as u32 }])
            }
        }
    }

    /// The location of a staged item's value.
    pub(crate) fn staged_list(&self, staged: &Staged) -> SpanList {
        let mut spans = self.staged_spans(staged);
        match (spans.next(), spans.next()) {
            (Some(only), None) => SpanList::One([only]),
            _ => SpanList::Many(self.staged_spans(staged).collect()),
        }
    }

    /// Copies `bytes` to position `at` of the value of a written item.
    #[inline(always)]
    pub(crate) fn write_value(&mut self, item: ItemRef, at: usize, bytes: &[u8]) {
        let head = Head::read(self.slab.memory(), item);
        if !head.has(item::LARGE) {
            let start = head.value_offset(self.slab.memory()) + at;
            self.slab.memory_mut()[start..start + bytes.len()].copy_from_slice(bytes);
            return;
        }
        let list = self.value_list(&head);
        let mut rest = bytes;
        for span in behind(list.as_slice(), at) {
            let (part, more) = rest.split_at(rest.len().min(span.bytes as usize));
            let start = span.offset as usize;
            self.slab.memory_mut()[start..start + part.len()].copy_from_slice(part);
            rest = more;
        }
        debug_assert!(rest.is_empty());
    }

    /// Copies the content of `from` to position `at` of the value of a written item.
    pub(crate) fn copy_value(&mut self, from: &SpanList, item: ItemRef, at: usize) {
        let list = self.value_list(&Head::read(self.slab.memory(), item));
        let to: Vec<Span> = behind(list.as_slice(), at).collect();
        self.copy_spans(from.as_slice(), &to);
    }

    /// Counts bytes copied within the shard as work: long values take much of a turn.
    pub(crate) fn count_copied(&mut self, bytes: usize) {
        self.add_work((bytes / COPIED_BYTES_PER_WORK) as u32);
    }

    /// Copies the content of `from` to `to`, which is at least as long.
    pub(crate) fn copy_spans(&mut self, from: &[Span], to: &[Span]) {
        self.count_copied(from.iter().map(|span| span.bytes as usize).sum());
        let mut to = to.iter().copied();
        let mut capacity = Span { offset: 0, bytes: 0 };
        for span in from {
            let mut rest = *span;
            while rest.bytes > 0 {
                if capacity.bytes == 0 {
                    capacity = to.next().expect("the item has room for the value");
                    continue;
                }
                let bytes = rest.bytes.min(capacity.bytes);
                let start = rest.offset as usize;
                let memory = self.slab.memory_mut();
                memory.copy_within(start..start + bytes as usize, capacity.offset as usize);
                rest = after(rest, bytes);
                capacity = after(capacity, bytes);
            }
        }
    }

    /// Frees an item with a large collection, in slices if it has many blocks.
    #[cold]
    fn free_collection(&mut self, item: ItemRef, collection: Box<Collection>) {
        let is_large = collection.block_count() > FREED_AT_ONCE;
        if is_large {
            // Its blocks must not belong to an item that could be evicted.
            item::write_piece(self.slab.memory_mut(), item, ItemRef(0));
        }
        self.removed.push((item, collection));
        self.free_removed(&mut Budget::new(FREED_AT_ONCE as u32 + 1));
    }

    /// Frees blocks of removed collections, at most `budget`. False if there are none.
    pub(crate) fn free_removed(&mut self, budget: &mut Budget) -> bool {
        let mut any = false;
        while !budget.is_spent()
            && let Some((item, collection)) = self.removed.last_mut()
        {
            budget.spend(1);
            any = true;
            self.work = self.work.wrapping_add(1);
            match collection.take_block() {
                Some(block) => self.slab.free_block(block),
                None => {
                    let item = *item;
                    self.removed.pop();
                    self.slab.free(item);
                }
            }
        }
        any
    }

    /// Whether an item has so many blocks that it stays where it is.
    pub(crate) fn has_many_blocks(&self, head: &Head) -> bool {
        self.large_collection(head)
            .is_some_and(|collection| collection.block_count() > MOVED_BLOCKS_MAX)
    }

    /// Whether much of the memory belongs to deleted or flushed items, and will soon be free.
    pub(crate) fn is_freeing(&self) -> bool {
        self.removed.last().is_some_and(|(_, it)| it.block_count() > FREEING_BLOCKS_MIN)
            || self.flush.is_sweeping() && 4 * self.flush.dead() > self.index.len()
    }

    /// Whether removed collections have blocks left.
    pub(crate) fn has_removed(&self) -> bool {
        !self.removed.is_empty()
    }

    /// The collection of an item that has blocks.
    pub(crate) fn large_collection(&self, head: &Head) -> Option<&Collection> {
        self.chains[head.chain(self.slab.memory())? as usize].collection.as_deref()
    }

    pub(crate) fn piece_bytes_max(&self) -> usize {
        self.slab.chunk_bytes_max() - PIECE_HEADER_BYTES
    }

    /// Consumes a staged value and returns its pieces.
    pub(crate) fn take_pieces(&mut self, staged: Staged) -> Vec<Span> {
        let (_, chain) = self.unstage(&staged);
        let pieces = self.chains.remove(chain as usize).spans;
        self.slab.free(staged.item);
        pieces
    }

    #[inline(always)]
    pub(crate) fn chain(&self, chain: u32) -> &Chain {
        &self.chains[chain as usize]
    }

    #[inline(always)]
    pub(crate) fn chain_mut(&mut self, chain: u32) -> &mut Chain {
        &mut self.chains[chain as usize]
    }

    /// The number of an item's chain record, or [`NO_CHAIN`].
    #[inline]
    pub(super) fn chain_number(&self, item: ItemRef) -> u32 {
        Head::read(self.slab.memory(), item).chain(self.slab.memory()).unwrap_or(NO_CHAIN)
    }

    pub(crate) fn add_chain(&mut self, chain: Chain) -> u32 {
        self.chains.insert(chain) as u32
    }

    pub(crate) fn remove_chain(&mut self, chain: u32) -> Chain {
        self.chains.remove(chain as usize)
    }

    /// Frees a chained item with its pieces or blocks.
    pub(crate) fn free_chained(&mut self, item: ItemRef, chain: u32) {
        let chain = self.remove_chain(chain);
        for span in &chain.spans {
            self.slab.free(piece_at(span));
        }
        match chain.collection {
            Some(collection) => self.free_collection(item, collection),
            None => drop(self.slab.free(item)),
        }
    }

    pub(crate) fn has_chain(&self, chain: u32) -> bool {
        self.chains.contains(chain as usize)
    }

    pub(crate) fn chain_count(&self) -> usize {
        self.chains.len()
    }
}

/// A copy of the bytes of a list of spans, outside the shard.
pub(crate) fn gather(memory: &Memory, spans: &SpanList) -> Vec<u8> {
    let part = |span: &Span| &memory[span.range()];
    spans.as_slice().iter().flat_map(|span| part(span).iter().copied()).collect()
}

fn after(span: Span, bytes: u32) -> Span {
    Span { offset: span.offset + bytes as u64, bytes: span.bytes - bytes }
}

/// The spans after the first `skip` bytes.
fn behind(spans: &[Span], mut skip: usize) -> impl Iterator<Item = Span> + '_ {
    spans.iter().filter_map(move |span| {
        let skipped = skip.min(span.bytes as usize);
        skip -= skipped;
        let rest = after(*span, skipped as u32);
        (rest.bytes > 0).then_some(rest)
    })
}

impl Items {
    /// Like `Slab::block_bytes`, also for items that are only read from another process's memory.
    pub(crate) fn block_bytes(&self, block: BlockId) -> Cow<'_, [u8]> {
        match &self.recovered_chunks {
            Some(chunks) => {
                long_blocks::block_bytes(self.memory(), block, |chunk| chunks.bytes_of(chunk))
            }
            None => self.slab.block_bytes(block),
        }
    }

    /// Moves the part that `before` links to into the allocated chunk `to`, which is at least as large.
    pub(crate) fn move_part(&mut self, before: ItemRef, to: ItemRef) {
        let from =
            long_blocks::next_part(self.slab.memory(), before).expect("the chunk links to a part");
        assert!(self.slab.class_of(from) <= self.slab.class_of(to), "a part fills its chunk");
        self.copy_chunk(from, to);
        long_blocks::set_next_part(self.slab.memory_mut(), before, Some(to));
        self.label_moved(to, None);
        self.slab.free(from);
    }
}
