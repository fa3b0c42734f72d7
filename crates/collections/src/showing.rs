//! The elements of a collection one by one, in a form that says nothing of blocks and hashes: for snapshots.

use ringlane_types::ValueType;

use crate::layout::{Layout, SCORE_BYTES, string, text};
use crate::memory::BlockId;
use crate::sequence::COUNT_BYTES;
use crate::{Collection, layout_of};

impl Collection {
    /// Shows the strings of a collection in its packed form: each element of a list or set, field and value of a
    /// hash, score (a little-endian double) and member of a sorted set.
    pub fn show_packed(value_type: ValueType, packed: &[u8], mut show: impl FnMut(&[u8])) {
        show_elements(layout_of(value_type), &packed[COUNT_BYTES..], &mut show);
    }

    /// The same for the elements in one of its [blocks](Self::element_blocks).
    pub fn show_block(value_type: ValueType, elements: &[u8], mut show: impl FnMut(&[u8])) {
        show_elements(layout_of(value_type), elements, &mut show);
    }

    /// The blocks of one that is not packed, in order, with the bytes of their elements.
    pub fn element_blocks(&self) -> Vec<(BlockId, u32)> {
        let blocks = self.elements.blocks();
        let places = std::iter::successors(Some(blocks.at_index(0).0), |place| blocks.next(*place));
        let mut all = Vec::with_capacity(self.block_count());
        all.extend(places.map(|place| (blocks.get(place).id, blocks.get(place).bytes)));
        all
    }
}

fn show_elements(layout: Layout, mut elements: &[u8], show: &mut impl FnMut(&[u8])) {
    while !elements.is_empty() {
        match layout {
            Layout::Listed | Layout::Member => show(text(elements)),
            Layout::Field => {
                show(text(elements));
                show(text(&elements[string(elements).1..]));
            }
            Layout::Ranked => {
                show(&elements[..SCORE_BYTES]);
                show(text(&elements[SCORE_BYTES..]));
            }
            Layout::Scored => unreachable!("it only repeats what is ranked"),
        }
        elements = &elements[layout.element_bytes(elements)..];
    }
}
