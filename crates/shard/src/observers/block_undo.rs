//! Copy-on-write for the blocks of a large collection whose changes may be rolled back.
//!
//! The caller pins the item. The list of blocks is shared until it changes, a block is copied
//! before its first change, and no old block is freed until the end. Restoring therefore needs no
//! allocation. An inverse for each command was rejected because it could fail for lack of memory.

use std::collections::BTreeMap;

use super::Observers;
use crate::items::Items;
use ringlane_collections::{BlockId, Collection};
use ringlane_memory::item::{self, Head};
use ringlane_types::Budget;
use ringlane_types::request::ItemRef;

/// The bookkeeping for one block.
const BLOCK_BYTES: usize = 24;

/// The saved collections, by item.
#[derive(Default)]
pub(crate) struct BlockUndo {
    by_item: BTreeMap<u32, SavedBlocks>,
    bytes: usize,
}

struct SavedBlocks {
    collection: Box<Collection>,
    /// The former content of changed chunks; `None` for new ones.
    chunks: BTreeMap<u32, Option<Box<[u8]>>>,
    /// Old blocks that the collection no longer uses.
    freed: Vec<BlockId>,
    bytes: usize,
}

impl BlockUndo {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_item.is_empty()
    }

    /// Heap memory in use.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn take(&mut self, item: ItemRef) -> SavedBlocks {
        let saved = self.by_item.remove(&item.0).expect("its blocks were saved");
        self.bytes -= saved.bytes;
        saved
    }
}

impl Observers {
    /// Starts to track the blocks of a pinned item. Returns false unless it is a large collection.
    pub(crate) fn save_blocks(&mut self, head: &Head, items: &Items) -> bool {
        let chain = head.chain(items.memory());
        let Some(collection) = chain.and_then(|it| items.chain(it).collection.clone()) else {
            return false;
        };
        let bytes = BLOCK_BYTES * collection.block_count();
        let saved = SavedBlocks { collection, chunks: BTreeMap::new(), freed: Vec::new(), bytes };
        let undo = &mut self.block_undo;
        undo.bytes += bytes;
        assert!(undo.by_item.insert(head.item.0, saved).is_none(), "an item is saved once");
        true
    }

    /// Whether the blocks of `item` are saved before they change.
    pub(crate) fn saves_blocks_of(&self, item: ItemRef) -> bool {
        self.block_undo.by_item.contains_key(&item.0)
    }

    /// Saves a block of `owner` that is about to change, or `is_new`.
    #[inline]
    pub(crate) fn save_block(
        &mut self,
        owner: ItemRef,
        block: BlockId,
        is_new: bool,
        items: &Items,
    ) {
        if !self.block_undo.is_empty() {
            self.copy_block(owner, ItemRef(block.0), is_new, items);
        }
    }

    #[inline(never)]
    fn copy_block(&mut self, owner: ItemRef, chunk: ItemRef, is_new: bool, items: &Items) {
        let BlockUndo { by_item, bytes } = &mut self.block_undo;
        let Some(saved) = by_item.get_mut(&owner.0) else { return };
        saved.chunks.entry(chunk.0).or_insert_with(|| {
            let copied = if is_new { 0 } else { items.slab().chunk_bytes_of(chunk) };
            saved.bytes += BLOCK_BYTES + copied;
            *bytes += BLOCK_BYTES + copied;
            let start = item::offset(chunk);
            (!is_new).then(|| items.memory()[start..start + copied].into())
        });
    }

    /// Frees a block of the item `owner`, unless a rollback would need it.
    pub(crate) fn free_block(&mut self, owner: ItemRef, block: BlockId, items: &mut Items) {
        let BlockUndo { by_item, bytes } = &mut self.block_undo;
        if let Some(saved) = by_item.get_mut(&owner.0) {
            let Some(None) = saved.chunks.get(&block.0) else { return saved.freed.push(block) };
            saved.chunks.remove(&block.0);
            saved.bytes -= BLOCK_BYTES;
            *bytes -= BLOCK_BYTES;
        }
        items.slab_mut().free(ItemRef(block.0));
    }

    /// Follows an item whose blocks are tracked to its new address.
    pub(crate) fn adopt_saved_blocks(&mut self, from: ItemRef, to: ItemRef, items: &mut Items) {
        let by_item = &mut self.block_undo.by_item;
        let saved = by_item.remove(&from.0).expect("its blocks were saved");
        for block in &saved.freed {
            item::write_piece(items.memory_mut(), ItemRef(block.0), to);
        }
        by_item.insert(to.0, saved);
    }

    /// The chunks that no collection uses, but that a rollback would need.
    pub(crate) fn blocks_kept_for_undo(&self) -> impl Iterator<Item = ItemRef> {
        self.block_undo.by_item.values().flat_map(|it| &it.freed).map(|block| ItemRef(block.0))
    }

    /// Keeps the changes. Each saved block costs one of `budget`; false if some are left.
    pub(crate) fn release_blocks(
        &mut self,
        item: ItemRef,
        budget: &mut Budget,
        items: &mut Items,
    ) -> bool {
        let undo = &mut self.block_undo;
        let saved = undo.by_item.get_mut(&item.0).expect("its blocks were saved");
        while !budget.is_spent() {
            if let Some(block) = saved.freed.pop() {
                items.slab_mut().free(ItemRef(block.0));
            } else if saved.chunks.pop_last().is_none() {
                undo.take(item);
                return true;
            }
            budget.spend(1);
        }
        false
    }

    /// Restores the elements, and returns their length. The caller restores the item's header.
    pub(crate) fn restore_blocks(&mut self, head: &Head, items: &mut Items) -> usize {
        let SavedBlocks { collection, chunks, .. } = self.block_undo.take(head.item);
        for (chunk, copy) in chunks {
            let Some(copy) = copy else {
                items.slab_mut().free(ItemRef(chunk));
                continue;
            };
            let start = item::offset(ItemRef(chunk));
            items.memory_mut()[start..start + copy.len()].copy_from_slice(&copy);
            // The item may have moved since.
            item::write_piece(items.memory_mut(), ItemRef(chunk), head.item);
        }
        let chain = head.chain(items.memory()).expect("it is large");
        items.backlogs_mut().forget(chain);
        items.chain_mut(chain).collection.insert(collection).bytes()
    }
}
