//! A heap-backed block memory for tests.

use crate::memory::{BlockId, Memory};

/// A heap allocator that can allocate `left` more blocks.
#[derive(Debug)]
pub(crate) struct Heap {
    blocks: Vec<Option<Vec<u8>>>,
    pub(crate) left: usize,
}

impl Default for Heap {
    fn default() -> Self {
        Self { blocks: Vec::new(), left: usize::MAX }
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
        self.blocks[block.0 as usize].as_ref().expect("in use")
    }

    fn bytes_mut(&mut self, block: BlockId) -> &mut [u8] {
        self.blocks[block.0 as usize].as_mut().expect("in use")
    }
}
