//! A point-in-time list of a large collection's memory blocks, for readers such as snapshots that
//! run while the collection changes.
//!
//! The collection indexes its blocks in groups, each with a copy-on-write vector (a *row*). The
//! list shares those rows, so creating it takes one step per group and none per block: about 800
//! steps for ten million short elements. A row is copied if the collection modifies it before the
//! list has passed it.

use std::ops::Range;

use super::{Blocks, Place, Row};
use crate::memory::BlockId;

/// An iterator over block ids and their used bytes.
#[derive(Debug, Default)]
pub struct BlockList {
    /// The remaining range of each row; the next row is last.
    rows: Vec<(Row, Range<usize>)>,
    is_reversed: bool,
    left: usize,
}

impl Blocks {
    /// Lists the blocks from `first` to `last`, or in reverse.
    pub(crate) fn list(&self, (first, last): (Place, Place), is_reversed: bool) -> BlockList {
        let part = |group: usize| {
            let row = self.groups[group].blocks.clone();
            let start = if group == first.group { first.at } else { 0 };
            let end = if group == last.group { last.at + 1 } else { row.len() };
            (row, start..end)
        };
        let mut rows: Vec<_> = (first.group..=last.group).map(part).collect();
        if !is_reversed {
            rows.reverse();
        }
        BlockList { left: rows.iter().map(|(_, range)| range.len()).sum(), rows, is_reversed }
    }

    /// Lists all blocks.
    pub(crate) fn list_all(&self) -> BlockList {
        match self.is_empty() {
            true => BlockList::default(),
            false => self.list((Place::default(), self.last()), false),
        }
    }
}

impl Iterator for BlockList {
    type Item = (BlockId, u32);

    fn next(&mut self) -> Option<Self::Item> {
        let (row, range) = self.rows.last_mut()?;
        let block = row[if self.is_reversed { range.next_back() } else { range.next() }?];
        if range.start == range.end {
            self.rows.pop();
        }
        self.left -= 1;
        Some((block.id, block.bytes))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for BlockList {}

#[cfg(test)]
mod tests {
    use super::super::Block;
    use super::*;
    use ringlane_seeded::prelude::*;

    fn block(id: u32) -> Block {
        Block { id: BlockId(id), count: 1, bytes: id, order: 0 }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn a_list_stays_as_it_was_whatever_is_done_to_the_blocks(
            ends in (0..700usize, 0..700usize),
            is_reversed: bool,
            changes in prop::collection::vec((0..4, 0..700usize), 0..600),
        ) {
            let (mut blocks, mut model) = (Blocks::default(), Vec::from_iter((0..700).map(block)));
            model.iter().for_each(|block| blocks.push(*block));
            let (first, last) = (ends.0.min(ends.1), ends.0.max(ends.1));
            let mut expected = Vec::from_iter(model[first..=last].iter().map(|it| (it.id, it.bytes)));
            let list = blocks.list((blocks.at_index(first).0, blocks.at_index(last).0), is_reversed);
            for (new, (kind, index)) in (700..).zip(changes) {
                let index = index % model.len();
                let place = blocks.at_index(index).0;
                match kind {
                    0 => assert_eq!(blocks.remove(place), model.remove(index)),
                    1 => {
                        blocks.insert(place, true, block(new));
                        model.insert(index, block(new));
                    }
                    2 => {
                        blocks.update(place, |block| block.bytes = new);
                        model[index].bytes = new;
                    }
                    _ => {
                        let old = std::mem::replace(&mut model[index].id, BlockId(new));
                        assert!(blocks.places().any(|it| (it.0, it.1.id) == (place, old)));
                        blocks.update(place, |block| block.id = BlockId(new));
                    }
                }
            }
            if is_reversed {
                expected.reverse();
            }
            assert_eq!((list.len(), list.collect()), (expected.len(), expected));
            assert!(blocks.list_all().eq(model.iter().map(|it| (it.id, it.bytes))));
        }
    }
}
