//! Finds a large collection's memory blocks and updates their addresses, so that the slab allocator
//! can move the blocks.

use crate::Collection;
use crate::blocks::Place;
use crate::memory::BlockId;
use crate::sequence::BLOCK_BYTES;

/// A block and its position, which is valid until the next command on the collection.
#[derive(Clone, Copy, Debug)]
pub struct LocatedBlock {
    /// The block's id.
    pub id: BlockId,
    /// The smallest capacity that the block may be moved to.
    pub bytes_needed: usize,
    place: Place,
    is_scores: bool,
}

impl Collection {
    /// The blocks that `is_wanted` selects. This is a linear search over all blocks.
    pub fn locate_blocks(
        &self,
        is_wanted: impl Fn(BlockId) -> bool,
    ) -> impl Iterator<Item = LocatedBlock> {
        let sequences = [(&self.elements, false), (&*self.scores, true)].into_iter();
        let all = sequences.flat_map(|(sequence, is_scores)| {
            sequence.blocks().places().map(move |(place, block)| LocatedBlock {
                id: block.id,
                bytes_needed: BLOCK_BYTES.max(block.bytes as usize),
                place,
                is_scores,
            })
        });
        all.filter(move |block| is_wanted(block.id))
    }

    /// Records that a block has moved. Returns the block whose label names it as its predecessor.
    pub fn relocate(&mut self, from: LocatedBlock, to: BlockId) -> Option<BlockId> {
        let sequence = if from.is_scores { &mut self.scores } else { &mut self.elements };
        assert_eq!(sequence.blocks().get(from.place).id, from.id, "the position is current");
        sequence.blocks_to_rearrange().update(from.place, |block| block.id = to);
        let next = sequence.blocks().next(from.place).filter(|_| !sequence.layout().is_hashed());
        next.map(|place| sequence.blocks().get(place).id)
    }
}
