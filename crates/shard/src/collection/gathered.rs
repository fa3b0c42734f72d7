//! Holds contiguous copies of the [long blocks](ringlane_memory::slab::long_blocks) that one command uses.
//!
//! The copies form a list that can grow while earlier copies are borrowed.

use std::cell::OnceCell;

use ringlane_collections::BlockId;

/// A list of copies.
#[derive(Default)]
pub(super) struct Gathered(OnceCell<Box<BlockCopy>>);

struct BlockCopy {
    block: BlockId,
    bytes: Box<[u8]>,
    is_changed: bool,
    rest: Gathered,
}

impl Gathered {
    /// The rest of the list from the copy of `block` on. It is empty if there is no such copy.
    fn find(&self, block: BlockId) -> &Self {
        let mut list = self;
        while let Some(copy) = list.0.get().filter(|copy| copy.block != block) {
            list = &copy.rest;
        }
        list
    }

    fn find_mut(&mut self, block: BlockId) -> &mut Self {
        let mut list = self;
        while list.0.get().is_some_and(|copy| copy.block != block) {
            list = &mut list.0.get_mut().expect("the list has a copy").rest;
        }
        list
    }

    fn pop(&mut self) -> Option<BlockCopy> {
        let mut copy = *self.0.take()?;
        *self = std::mem::take(&mut copy.rest);
        Some(copy)
    }

    pub(super) fn contains(&self, block: BlockId) -> bool {
        self.find(block).0.get().is_some()
    }

    /// The copy of `block`, which `gather` makes if there is none.
    pub(super) fn get(&self, block: BlockId, gather: impl FnOnce() -> Box<[u8]>) -> &[u8] {
        let copy =
            || BlockCopy { block, bytes: gather(), is_changed: false, rest: Self::default() };
        &self.find(block).0.get_or_init(|| Box::new(copy())).bytes
    }

    /// The existing copy of `block`, for writing.
    pub(super) fn change(&mut self, block: BlockId) -> &mut [u8] {
        let copy = self.find_mut(block).0.get_mut().expect("the block has been gathered");
        copy.is_changed = true;
        &mut copy.bytes
    }

    /// Drops the copy of a block that is freed.
    pub(super) fn forget(&mut self, block: BlockId) {
        self.find_mut(block).pop();
    }

    /// Removes copies up to the next one that has changed, and returns that one.
    #[inline]
    pub(super) fn take_changed(&mut self) -> Option<(BlockId, Box<[u8]>)> {
        self.0.get()?;
        let copy = std::iter::from_fn(|| self.pop()).find(|copy| copy.is_changed)?;
        Some((copy.block, copy.bytes))
    }
}
