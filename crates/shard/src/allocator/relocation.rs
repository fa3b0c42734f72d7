//! Chooses a new slab chunk for a live item that must move: during compaction, or because the
//! item's first TTL or its new key needs more space.
//!
//! Callers must not move an item that is being sent (pinned), received (staged) or operated on
//! (guarded). `EvictionView::chunk_state` excludes those items.

use super::Allocator;
use crate::items::Items;
use crate::keyspace::Keyspace;
use crate::observers::Observers;
use crate::versions::records::LiveRecord;
use ringlane_collections::{BlockId, LocatedBlock};
use ringlane_memory::item::{self, HAS_TTL, Head, LARGE, NO_CHAIN, PIECE_HEADER_BYTES, STALE, WON};
use ringlane_memory::slab::long_blocks::ORDINARY_CHUNK_BYTES_MIN;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{ItemRef, Request};
use ringlane_types::time::{Deadline, Instant};

/// Searched blocks that cost as much as moving a small item.
const SEARCHED_BLOCKS_PER_WORK: usize = 128;

impl Allocator {
    /// Sets a future deadline on a live item and returns the resulting item, which may have moved
    /// to a larger chunk to fit a TTL block. If no such chunk is available, the deadline is
    /// unchanged; with eviction disabled, every item already has the block.
    #[inline]
    pub(crate) fn set_deadline(
        &mut self,
        hash: KeyHash,
        head: &Head,
        deadline: Deadline,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Head {
        let mut item = head.item;
        if head.has(HAS_TTL) {
            keys.items.change_deadline(head, deadline, now);
        } else if !deadline.is_never() {
            match self.add_ttl_block(hash, head, now, &mut keys.reborrow()) {
                Some(moved) => item = moved,
                None => return Head::read(keys.items.memory(), item),
            }
            keys.items.add_deadline(item, deadline, now);
        }
        Head::read(keys.items.memory(), item)
    }

    /// Adds a TTL block to an item that has none, in place or by moving the item to a larger chunk.
    fn add_ttl_block(
        &mut self,
        hash: KeyHash,
        head: &Head,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Option<ItemRef> {
        let old = head.item;
        let shape = head.shape(keys.items.memory());
        let wider = shape.with_ttl();
        let in_place = wider.chunk_bytes() <= keys.items.slab().chunk_bytes_of(old)
            && !keys.items.is_pinned(old);
        let new = if in_place {
            old
        } else {
            self.allocate_beside(head, wider.chunk_bytes(), now, keys)?
        };
        // The marks may have changed since `head` was read.
        let head = Head::read(keys.items.memory(), old);
        keys.items.account_out(&head);
        let (from, to) = (item::offset(old), item::offset(new));
        let memory = keys.items.memory_mut();
        let behind = from + item::HEADER_BYTES..from + shape.chunk_bytes();
        memory.copy_within(behind, to + item::HEADER_BYTES + item::TTL_BYTES);
        memory.copy_within(from..from + item::HEADER_BYTES, to);
        keys.items.count_copied(shape.chunk_bytes());
        let memory = keys.items.memory_mut();
        item::set_marks(memory, new, head.marks | HAS_TTL);
        item::set_previous(memory, new, 0);
        item::set_next(memory, new, 0);
        debug_assert!(!head.has(LARGE) || Head::read(memory, new).chain(memory).is_none());
        keys.items.account_in(new, wider.item_bytes());
        if new != old {
            let accessed = self.policy.moved(head.accessed);
            item::set_accessed(keys.items.memory_mut(), new, accessed);
            keys.items.repoint(hash, old, new);
            if !keys.items.leave_to_pin(old) {
                keys.items.free_item(old, NO_CHAIN, keys.observers);
            }
        }
        Some(new)
    }

    /// Allocates a chunk of at least `bytes`, without evicting or moving the item `head`.
    pub(crate) fn allocate_beside(
        &mut self,
        head: &Head,
        bytes: usize,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Option<ItemRef> {
        keys.items.guard(head);
        let chunk = self.allocate_chunk(keys.items.slab().class_for(bytes), now, keys);
        keys.items.unguard(head);
        chunk
    }

    /// Moves a chunk of the item `head` to the allocated chunk `to`, and frees it.
    pub(crate) fn move_chunk(
        &self,
        from: ItemRef,
        to: ItemRef,
        head: &Head,
        items: &mut Items,
        observers: &mut Observers,
    ) {
        if from == head.item {
            items.move_item(head, to);
            item::set_accessed(items.memory_mut(), to, self.policy.moved(head.accessed));
        } else if let Some(collection) = items.large_collection(head) {
            let block = collection.locate_blocks(|block| block.0 == from.0).next();
            if let Some(block) = block {
                return move_block(block, to, head, items, observers);
            }
            let link = items.slab().part_links(collection).find(|(_, part)| *part == from);
            items.move_part(link.expect("a collection lists its blocks").0, to);
        } else {
            items.move_piece(from, to, head);
        }
    }

    /// Moves a chunk of a draining page to the smallest free chunk that fits, up to class `widest`.
    /// A block takes its siblings on the page along, so that one search finds them all. Returns
    /// false if there is no such chunk.
    pub(super) fn move_to_best_fit(
        &self,
        from: ItemRef,
        head: &Head,
        widest: u8,
        items: &mut Items,
        observers: &mut Observers,
    ) -> bool {
        let Some(collection) = items.large_collection(head).filter(|_| from != head.item) else {
            let bytes = items.bytes_in_use(from, head);
            let Some(to) = items.allocate_best_fit(bytes, widest) else { return false };
            self.move_chunk(from, to, head, items, observers);
            return true;
        };
        let page = items.slab().page_of(from);
        let is_on_page = |block: BlockId| items.slab().page_of(ItemRef(block.0)) == page;
        let blocks: Vec<_> = collection.locate_blocks(is_on_page).collect();
        let searched = collection.block_count() / SEARCHED_BLOCKS_PER_WORK;
        items.add_work(searched as u32);
        let class = items.slab().class_of(from);
        if blocks.iter().all(|block| block.id.0 != from.0) {
            // A part of a long block. Only its last part is below the largest class.
            let to = (class..=widest).find_map(|class| items.slab_mut().allocate(class));
            return to.map(|to| self.move_chunk(from, to, head, items, observers)).is_some();
        }
        let chunk_bytes = items.slab().chunk_bytes_of(from);
        blocks.into_iter().all(|block| {
            let bytes = chunk_bytes
                .min((block.bytes_needed + PIECE_HEADER_BYTES).max(ORDINARY_CHUNK_BYTES_MIN));
            items
                .allocate_best_fit(bytes, widest)
                .map(|to| move_block(block, to, head, items, observers))
                .is_some()
        })
    }

    /// Gives the item of a key `version`, and the deadline and marks of `live`. `None` without memory.
    pub(crate) fn stamp_record(
        &mut self,
        request: &Request<'_>,
        version: u64,
        live: &LiveRecord<'_>,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Option<Head> {
        let (_, mut head) = keys.items.find_any(request.key, request.hash)?;
        if keys.items.deadline_of(&head) != live.deadline {
            head = self.set_deadline(request.hash, &head, live.deadline, now, keys);
            (live.deadline.is_never() == keys.items.deadline_of(&head).is_never()).then_some(())?;
        }
        let memory = keys.items.memory_mut();
        let marks = Head::read(memory, head.item).marks & !(STALE | WON);
        item::set_marks(memory, head.item, marks | live.marks & (STALE | WON));
        item::set_version(memory, head.item, version);
        Some(Head::read(memory, head.item))
    }
}

fn move_block(
    block: LocatedBlock,
    to: ItemRef,
    head: &Head,
    items: &mut Items,
    observers: &mut Observers,
) {
    let from = ItemRef(block.id.0);
    items.copy_chunk(from, to);
    let chain = head.chain(items.memory()).expect("a block belongs to a chain");
    let collection = items.chain_mut(chain).collection.as_mut().expect("it has blocks");
    let successor = collection.relocate(block, BlockId(to.0));
    observers.preserve_block(head.item, block.id, false, items);
    observers.preserve_block(head.item, BlockId(to.0), true, items);
    items.label_moved(to, successor);
    items.slab_mut().free(from);
}
