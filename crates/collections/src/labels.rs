//! Block labels: per-block metadata from which a collection can be rebuilt after a warm restart.
//!
//! The block order is kept on the heap and is lost when the process exits. A shard whose memory
//! outlives the process [wants labels](Memory::wants_labels), and gets a new label whenever a block
//! or its position changes.

use ringlane_types::ValueType;

use crate::Collection;
use crate::blocks::{Block, Place};
use crate::layout::{Layout, SCORE_BYTES};
use crate::memory::{BlockId, BlockLabel, Memory};
use crate::sequence::Sequence;

impl Sequence {
    /// Labels a block whose content has changed.
    #[inline]
    pub(crate) fn label(&self, place: Place, memory: &mut impl Memory) {
        if memory.wants_labels() {
            self.write_label(place, memory);
        }
    }

    /// Labels a newly placed block and its successor.
    pub(crate) fn label_new(&self, place: Place, memory: &mut impl Memory) {
        if memory.wants_labels() {
            self.write_label(place, memory);
            self.blocks().next(place).into_iter().for_each(|next| self.write_label(next, memory));
        }
    }

    /// Removes and frees a block.
    pub(crate) fn free_block(&mut self, place: Place, memory: &mut impl Memory) {
        let before = self.blocks().previous(place);
        memory.free(self.blocks_to_rearrange().remove(place).id);
        let first = (!self.is_packed()).then(Place::default);
        if let Some(behind) = before.map_or(first, |before| self.blocks().next(before)) {
            self.label(behind, memory);
        }
    }

    #[inline(never)]
    fn write_label(&self, place: Place, memory: &mut impl Memory) {
        let Block { id, count, bytes, order } = *self.blocks().get(place);
        let before = || self.blocks().previous(place).map(|it| self.blocks().get(it).id);
        let place = if self.layout().is_hashed() { order } else { BlockLabel::behind(before()) };
        memory.label(id, BlockLabel { place, count, bytes, is_scores: self.is_index });
    }

    /// Rebuilds the block index from labelled blocks in any order.
    fn assemble<'m>(
        &mut self,
        labelled: &mut [(BlockId, BlockLabel)],
        read: impl Fn(BlockId) -> &'m [u8],
    ) -> Option<()> {
        let layout = self.layout();
        let mut push = |(id, BlockLabel { place, count, bytes, .. })| {
            let order = match layout {
                Layout::Ranked if bytes as usize >= SCORE_BYTES => layout.order(read(id)),
                _ if layout.is_hashed() => place,
                _ => 0,
            };
            self.blocks_mut().push(Block { id, count, bytes, order });
        };
        if !layout.is_hashed() {
            return BlockLabel::follow(labelled, push);
        }
        labelled.sort_unstable_by_key(|(_, label)| label.place);
        labelled.iter().for_each(|block| push(*block));
        Some(())
    }
}

impl Collection {
    /// Rebuilds a large collection from labelled blocks; `None` if the labels are inconsistent.
    pub fn from_labels<'m>(
        value_type: ValueType,
        labelled: &mut [(BlockId, BlockLabel)],
        read: impl Fn(BlockId) -> &'m [u8],
    ) -> Option<Self> {
        labelled.sort_unstable_by_key(|(_, label)| label.is_scores);
        let first_scores = labelled.partition_point(|(_, label)| !label.is_scores);
        let (elements, scores) = labelled.split_at_mut(first_scores);
        let mut collection = Self::new(value_type);
        collection.elements.assemble(elements, &read)?;
        collection.scores.assemble(scores, &read)?;
        let indexed = match value_type {
            ValueType::SortedSet if collection.has_name_index() => {
                collection.count()..=collection.count()
            }
            ValueType::Hash => 0..=collection.count(),
            _ => 0..=0,
        };
        (collection.count() > 0 && indexed.contains(&collection.scores.count()))
            .then_some(collection)
    }
}
