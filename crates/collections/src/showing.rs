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

    /// The same for about `bytes` of one that has blocks, which `read` finds. Begins at element number `from`: 0, or
    /// what the last call has returned if nothing has changed since. `None` at the end.
    pub fn show_blocks<'m>(
        &self,
        (from, bytes): (usize, usize),
        read: impl Fn(BlockId) -> &'m [u8],
        mut show: impl FnMut(&[u8]),
    ) -> Option<usize> {
        let blocks = self.elements.blocks();
        let (mut place, before) = blocks.at_index(from);
        assert_eq!(before, 0, "the last call has ended with a block");
        let (mut next, mut shown) = (from, 0);
        while shown < bytes {
            let block = blocks.get(place);
            let elements = &read(block.id)[..block.bytes as usize];
            show_elements(layout_of(self.value_type), elements, &mut show);
            (next, shown) = (next + block.count as usize, shown + elements.len());
            place = blocks.next(place).filter(|_| next < blocks.count())?;
        }
        Some(next)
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
