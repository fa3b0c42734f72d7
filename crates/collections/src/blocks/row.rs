//! A copy-on-write vector that holds one group of consecutive blocks in a large collection's block
//! index.
//!
//! Rejected alternative: `Arc<Vec<_>>`, which costs each search an extra cache miss for every group
//! that it visits. The standard `Arc` would also cost each write a locked instruction, for its weak count.

use std::ops::Deref;

use triomphe::Arc;

use super::{Block, GROUP_MAX};

/// At least one block, until the last one is removed.
#[derive(Clone, Debug)]
pub(super) struct Row {
    /// The blocks, followed by spare capacity.
    slots: Arc<[Block]>,
    len: usize,
}

impl Deref for Row {
    type Target = [Block];

    #[inline]
    fn deref(&self) -> &[Block] {
        &self.slots[..self.len]
    }
}

impl Row {
    pub(super) fn of(blocks: &[Block]) -> Self {
        Self { slots: blocks.into(), len: blocks.len() }
    }

    /// Returns the blocks for writing, copying them first if they are shared.
    #[inline]
    pub(super) fn to_mut(&mut self) -> &mut [Block] {
        if !self.slots.is_unique() {
            self.slots = self.slots[..].into();
        }
        &mut Arc::get_mut(&mut self.slots).expect("it is not shared")[..self.len]
    }

    pub(super) fn insert(&mut self, at: usize, block: Block) {
        if self.len == self.slots.len() {
            let capacity = (self.len + 1 + self.len / 8).min(GROUP_MAX + 1);
            self.slots = (0..capacity).map(|at| *self.get(at).unwrap_or(&block)).collect();
        }
        self.len += 1;
        let blocks = self.to_mut();
        blocks.copy_within(at..blocks.len() - 1, at + 1);
        blocks[at] = block;
    }

    pub(super) fn remove(&mut self, at: usize) -> Block {
        let block = self[at];
        if at + 1 < self.len {
            self.to_mut().copy_within(at + 1.., at);
        }
        self.len -= 1;
        block
    }

    pub(super) fn split_off(&mut self, at: usize) -> Self {
        let rest = Self::of(&self[at..]);
        *self = Self::of(&self[..at]);
        rest
    }
}
