//! The ordered index of a large collection's blocks, searchable by element index or by each block's
//! first element.
//!
//! Blocks are kept in groups of a few hundred, and each group stores its element count. Finding an
//! element by index among ten million therefore visits a few hundred groups and blocks, and
//! inserting a block moves at most a few hundred others.
//!
//! Rejected alternative: a tree stored in the blocks themselves, whose upper levels would be read
//! and moved like any other block. The separate index takes 1% of the memory and stays in the CPU
//! cache.

use crate::memory::BlockId;

mod list;
mod row;

pub use list::BlockList;
use row::Row;

/// Maximum blocks in a group before it is split.
const GROUP_MAX: usize = 256;

/// A block with some elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C, packed(4))]
pub(crate) struct Block {
    pub(crate) id: BlockId,
    /// Number of elements.
    pub(crate) count: u32,
    /// Total size of the elements.
    pub(crate) bytes: u32,
    /// The block's sort key, if the collection is sorted.
    pub(crate) order: u64,
}

/// A block's position in the index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    group: usize,
    at: usize,
}

#[derive(Clone, Debug)]
struct BlockRun {
    blocks: Row,
    count: usize,
}

/// Blocks in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Blocks {
    groups: Vec<BlockRun>,
    count: usize,
    bytes: usize,
}

impl Blocks {
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Number of elements.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Bytes of all elements.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn get(&self, place: Place) -> &Block {
        &self.groups[place.group].blocks[place.at]
    }

    pub(crate) fn last(&self) -> Place {
        let group = self.groups.len() - 1;
        Place { group, at: self.groups[group].blocks.len() - 1 }
    }

    pub(crate) fn next(&self, Place { group, at }: Place) -> Option<Place> {
        if at + 1 < self.groups[group].blocks.len() {
            return Some(Place { group, at: at + 1 });
        }
        (group + 1 < self.groups.len()).then_some(Place { group: group + 1, at: 0 })
    }

    pub(crate) fn previous(&self, Place { group, at }: Place) -> Option<Place> {
        match (group, at) {
            (0, 0) => None,
            (_, 0) => Some(Place { group: group - 1, at: self.groups[group - 1].blocks.len() - 1 }),
            _ => Some(Place { group, at: at - 1 }),
        }
    }

    /// Returns the block that holds element `index`, and the element's index within it. The end
    /// position maps to the last block.
    pub(crate) fn at_index(&self, index: usize) -> (Place, usize) {
        let last = self.last();
        if let Some(within) = index.checked_sub(self.count - self.get(last).count as usize) {
            return (last, within);
        }
        let (mut group, mut left) = (0, index);
        while left >= self.groups[group].count && group + 1 < self.groups.len() {
            left -= self.groups[group].count;
            group += 1;
        }
        let blocks = &self.groups[group].blocks;
        let mut at = 0;
        while left >= blocks[at].count as usize && at + 1 < blocks.len() {
            left -= blocks[at].count as usize;
            at += 1;
        }
        (Place { group, at }, left)
    }

    /// Returns the number of elements before a block.
    pub(crate) fn index_of(&self, place: Place) -> usize {
        let groups = self.groups[..place.group].iter().map(|group| group.count).sum::<usize>();
        let blocks = &self.groups[place.group].blocks[..place.at];
        groups + blocks.iter().map(|block| block.count as usize).sum::<usize>()
    }

    /// Returns the last block for which `holds` is true, or the first block if there is none.
    /// `holds` must be true for a prefix of the blocks.
    pub(crate) fn last_where(&self, mut holds: impl FnMut(&Block) -> bool) -> Place {
        let group = self.last_group_where(&mut holds);
        let blocks = self.groups[group].blocks.partition_point(holds);
        Place { group, at: blocks.saturating_sub(1) }
    }

    /// Returns the last block whose order is at most `hash`. Orders are uniform, so interpolation
    /// lands within a few blocks: one cache line, where a binary search reads five.
    pub(crate) fn last_up_to(&self, hash: u64) -> Place {
        let group = self.last_group_where(|block| block.order <= hash);
        let blocks = &self.groups[group].blocks;
        let (last, low) = (blocks.len() - 1, blocks[0].order);
        let span = blocks[last].order.saturating_sub(low).max(1);
        let mut at =
            last.min((hash.saturating_sub(low).saturating_mul(last as u64) / span) as usize);
        while at < last && blocks[at + 1].order <= hash {
            at += 1;
        }
        while at > 0 && blocks[at].order > hash {
            at -= 1;
        }
        Place { group, at }
    }

    /// The group of the block that [`Blocks::last_where`] finds.
    #[inline]
    fn last_group_where(&self, mut holds: impl FnMut(&Block) -> bool) -> usize {
        self.groups.partition_point(|group| holds(&group.blocks[0])).saturating_sub(1)
    }

    /// Changes what a block holds.
    pub(crate) fn update(&mut self, place: Place, change: impl FnOnce(&mut Block)) {
        let BlockRun { blocks, count } = &mut self.groups[place.group];
        let block = &mut blocks.to_mut()[place.at];
        let (elements, bytes) = (block.count as usize, block.bytes as usize);
        change(block);
        *count = *count + block.count as usize - elements;
        self.count = self.count + block.count as usize - elements;
        self.bytes = self.bytes + block.bytes as usize - bytes;
    }

    /// Adds the first block.
    pub(crate) fn begin(&mut self, block: Block) {
        assert!(self.is_empty(), "it has none");
        self.groups = vec![BlockRun { blocks: Row::of(&[block]), count: block.count as usize }];
        (self.count, self.bytes) = (block.count as usize, block.bytes as usize);
    }

    /// Appends a block.
    pub(crate) fn push(&mut self, block: Block) {
        if self.is_empty() {
            self.begin(block);
        } else {
            self.insert(self.last(), false, block);
        }
    }

    /// Inserts a block after the one at `place`, or `before` it. Returns the new block's place.
    pub(crate) fn insert(&mut self, place: Place, before: bool, block: Block) -> Place {
        let mut place = Place { at: place.at + usize::from(!before), ..place };
        let BlockRun { blocks, count } = &mut self.groups[place.group];
        blocks.insert(place.at, block);
        *count += block.count as usize;
        self.count += block.count as usize;
        self.bytes += block.bytes as usize;
        if blocks.len() > GROUP_MAX {
            let half = blocks.len() / 2;
            let rest = blocks.split_off(half);
            let moved = rest.iter().map(|block| block.count as usize).sum();
            *count -= moved;
            self.groups.insert(place.group + 1, BlockRun { blocks: rest, count: moved });
            if place.at >= half {
                place = Place { group: place.group + 1, at: place.at - half };
            }
        }
        place
    }

    /// Removes a block; the caller must free its memory.
    pub(crate) fn remove(&mut self, place: Place) -> Block {
        let group = &mut self.groups[place.group];
        let block = group.blocks.remove(place.at);
        group.count -= block.count as usize;
        self.count -= block.count as usize;
        self.bytes -= block.bytes as usize;
        if group.blocks.is_empty() {
            self.groups.remove(place.group);
        }
        block
    }

    /// Removes an arbitrary block.
    pub(crate) fn pop(&mut self) -> Option<Block> {
        let place = (!self.is_empty()).then(|| self.last())?;
        Some(self.remove(place))
    }

    /// All blocks with their places.
    pub(crate) fn places(&self) -> impl Iterator<Item = (Place, &Block)> {
        self.groups.iter().enumerate().flat_map(|(group, BlockRun { blocks, .. })| {
            blocks.iter().enumerate().map(move |(at, block)| (Place { group, at }, block))
        })
    }

    /// Number of blocks.
    pub(crate) fn len(&self) -> usize {
        self.groups.iter().map(|group| group.blocks.len()).sum()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Block> {
        self.groups.iter().flat_map(|group| group.blocks.iter())
    }
}
