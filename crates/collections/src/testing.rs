//! A heap-backed block memory for tests.

use std::cell::Cell;

use crate::memory::{BEGINNING_BYTES, BlockId, Memory};

/// A heap allocator that can allocate `left` more blocks.
#[derive(Debug)]
pub(crate) struct Heap {
    blocks: Vec<Option<Vec<u8>>>,
    pub(crate) left: usize,
    /// The size of the longest block that has been used whole.
    pub(crate) longest_used: Cell<usize>,
}

impl Default for Heap {
    fn default() -> Self {
        Self { blocks: Vec::new(), left: usize::MAX, longest_used: Cell::new(0) }
    }
}

impl Heap {
    /// Bytes of all blocks.
    pub(crate) fn used(&self) -> usize {
        self.blocks.iter().flatten().map(Vec::len).sum()
    }
}

impl Memory for Heap {
    fn allocate(&mut self, bytes: usize) -> Option<BlockId> {
        self.left = self.left.checked_sub(1)?;
        self.blocks.push(Some(vec![0xee; bytes]));
        Some(BlockId(self.blocks.len() as u32 - 1))
    }

    fn free(&mut self, block: BlockId) {
        assert!(self.blocks[block.0 as usize].take().is_some(), "freed twice");
        self.left = self.left.saturating_add(1);
    }

    fn bytes(&self, block: BlockId) -> &[u8] {
        self.longest_used.update(|longest| longest.max(self.capacity(block)));
        self.blocks[block.0 as usize].as_ref().expect("in use")
    }

    fn beginning(&self, block: BlockId) -> &[u8] {
        let bytes = self.blocks[block.0 as usize].as_ref().expect("in use");
        &bytes[..bytes.len().min(BEGINNING_BYTES)]
    }

    fn capacity(&self, block: BlockId) -> usize {
        self.blocks[block.0 as usize].as_ref().expect("in use").len()
    }

    fn bytes_mut(&mut self, block: BlockId) -> &mut [u8] {
        self.bytes(block);
        self.blocks[block.0 as usize].as_mut().expect("in use")
    }
}
