//! A copy-on-write view of a large collection as it was when a snapshot froze it, while clients
//! continue to change it.
//!
//! The block list is captured at once, and shares memory with the collection's own list until that
//! list changes. A block that is about to be changed, moved or freed before it has been written is
//! copied first. A command therefore pays only for the blocks that it touches, the copies never
//! exceed the collection's original size, and even a busy collection is written only once.
//!
//! Rejected alternatives: restarting at each change, which never finishes on a busy queue; and
//! copying the whole collection in one turn.

use std::collections::{BTreeMap, HashSet};

use super::{PART_BYTES, saved_item};
use crate::items::Items;
use ringlane_collections::{BlockId, BlockList, BlockReader};
use ringlane_memory::item::Head;
use ringlane_snapshot::{CoreSummary, SavedItem, put_element};
use ringlane_types::key::Key;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

/// The unwritten part of a frozen collection.
pub(crate) struct Frozen {
    /// The number of its chain; `None` once its item has gone.
    pub(crate) chain: Option<u32>,
    /// The metadata of its next record.
    saved: SavedItem,
    /// Its blocks, with the bytes of their elements.
    blocks: BlockList,
    reader: BlockReader,
    /// Blocks that need no copy: they have been written or copied, or are new.
    settled: Settled,
    copies: BTreeMap<u32, Box<[u8]>>,
    /// Bytes in `copies`.
    copied_bytes: usize,
}

/// A set of blocks, split into small tables so that neither creating nor growing it takes long.
struct Settled {
    tables: Vec<HashSet<u32, ahash::RandomState>>,
    hasher: ahash::RandomState,
    count: usize,
}

impl Settled {
    /// Creates a set for about `blocks` blocks.
    fn new(blocks: usize, hasher: ahash::RandomState) -> Self {
        const TABLE_BLOCKS: usize = 1024;
        // Under the same hasher, the blocks of one table would have some bits of their hashes in common.
        let empty =
            HashSet::with_hasher(ahash::RandomState::with_seed(hasher.hash_one(0) as usize));
        Self { tables: vec![empty; 16 + blocks / TABLE_BLOCKS], hasher, count: 0 }
    }

    /// Returns false if already present.
    fn insert(&mut self, block: u32) -> bool {
        let table = self.hasher.hash_one(block) as usize % self.tables.len();
        let is_new = self.tables[table].insert(block);
        self.count += usize::from(is_new);
        is_new
    }
}

impl Frozen {
    /// Bytes of the blocks that have been copied and not yet written.
    pub(super) fn copied_bytes(&self) -> usize {
        self.copied_bytes
    }

    /// Estimates the bytes held, assuming that the whole collection changes.
    pub(crate) fn bytes(&self) -> usize {
        self.copied_bytes + 24 * self.blocks.len() + 8 * self.settled.count
    }
}

/// Freezes the collection in this chain.
pub(crate) fn freeze(head: &Head, chain: u32, now: Instant, items: &Items) -> Frozen {
    let collection = items.chain(chain).collection.as_ref().expect("one of this type");
    freeze_blocks((head, chain), collection.element_blocks(), now, items)
}

/// Freezes only `blocks`, in any order.
pub(crate) fn freeze_blocks(
    (head, chain): (&Head, u32),
    blocks: BlockList,
    now: Instant,
    items: &Items,
) -> Frozen {
    let hasher = items.hash_secret().table_hasher();
    Frozen {
        chain: Some(chain),
        saved: saved_item(head, now, items),
        settled: Settled::new(blocks.len(), hasher),
        blocks,
        reader: BlockReader::new(items.type_of(head)),
        copies: BTreeMap::new(),
        copied_bytes: 0,
    }
}

/// Appends its next part. False after the last one.
pub(super) fn put_frozen(
    (frozen, key): (&mut Frozen, Key<'_>),
    summary: &mut CoreSummary,
    out: &mut Vec<u8>,
    items: &Items,
) -> bool {
    let (mut saved, start) = (frozen.saved, out.len());
    saved.put(key, out, |out| {
        while out.len() - start < PART_BYTES
            && visit_frozen_block(frozen, items, |it| put_element(it, out))
        {}
        frozen.blocks.len() == 0
    });
    (saved.is_last, frozen.saved.is_first) = (frozen.blocks.len() == 0, false);
    summary.count(&saved, out.len() - start);
    !saved.is_last
}

/// Visits the strings of the next block. False if no other follows.
pub(crate) fn visit_frozen_block(
    frozen: &mut Frozen,
    items: &Items,
    visit: impl FnMut(&[u8]),
) -> bool {
    let empty = BlockReader::new(frozen.saved.value_type);
    let mut reader = std::mem::replace(&mut frozen.reader, empty);
    let has_more = with_frozen_block(frozen, items, |elements| reader.visit(elements, visit));
    frozen.reader = reader;
    has_more
}

/// Like `visit_frozen_block`, with the raw bytes.
pub(crate) fn with_frozen_block(
    frozen: &mut Frozen,
    items: &Items,
    visit: impl FnOnce(&[u8]),
) -> bool {
    let Some((block, bytes)) = frozen.blocks.next() else { return false };
    frozen.settled.insert(block.0);
    let copy = frozen.copies.remove(&block.0);
    match &copy {
        Some(copy) => visit(&copy[..bytes as usize]),
        None => visit(&items.block_bytes(block)[..bytes as usize]),
    }
    frozen.copied_bytes -= copy.map_or(0, |copy| copy.len());
    frozen.blocks.len() > 0
}

/// Like `preserve_block`, for a single frozen view.
pub(crate) fn preserve_frozen(
    frozen: &mut Frozen,
    owner: ItemRef,
    block: BlockId,
    is_new: bool,
    items: &Items,
) {
    let memory = items.memory();
    if frozen.chain.is_some()
        && owner != ItemRef(0)
        && frozen.chain == Head::read(memory, owner).chain(memory)
        && frozen.settled.insert(block.0)
        && !is_new
    {
        let copy = items.slab().block_bytes(block);
        frozen.copied_bytes += copy.len();
        frozen.copies.insert(block.0, copy.into());
    }
}
