//! Keeps the cost of a long element away from the commands that only pass it.
//!
//! Such an element has a block of its own, which its owner may have to copy in order to show it whole. So
//! searches read only its beginning, and no other element makes it move.

use super::{Cursor, Found, Sequence, hash};
use crate::blocks::{Block, Place};
use crate::layout::{has_head, string, text};
use crate::memory::{BEGINNING_BYTES, Memory, NoMemory};

/// What a command reads of the elements that it visits. Of a long element, it may get no more than that.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reading {
    Whole,
    /// Their [heads](has_head).
    Heads,
    /// The elements whose string has this length, and only the length of the others.
    OfLength(usize),
}

impl Sequence {
    /// The beginning of the block at `place`, if that is one long element and suffices for this `reading`.
    #[inline]
    pub(super) fn abridged<'m>(
        &self,
        place: Place,
        reading: Reading,
        memory: &'m impl Memory,
    ) -> Option<&'m [u8]> {
        if matches!(reading, Reading::Whole) || !self.is_long(place) {
            return None;
        }
        let block = self.blocks.get(place);
        let beginning = memory.beginning(block.id);
        let (start, end) = string(beginning);
        let suffices = match reading {
            Reading::OfLength(length) => end - start != length,
            _ => has_head(beginning),
        };
        suffices.then(|| &beginning[..beginning.len().min(block.bytes as usize)])
    }

    /// Whether the block at `place` is one long element.
    #[inline]
    pub(super) fn is_long(&self, place: Place) -> bool {
        !self.is_packed() && {
            let block = self.blocks.get(place);
            block.bytes as usize > BEGINNING_BYTES && block.count == 1
        }
    }

    /// The [head](has_head) of an element that was found, or all of it.
    #[inline]
    pub(crate) fn head<'m>(&'m self, found: &Found, memory: &'m impl Memory) -> &'m [u8] {
        let beginning = self.abridged(found.cursor.place, Reading::Heads, memory);
        beginning.unwrap_or_else(|| self.get(found, memory))
    }

    /// Compares the name of the long element at `place`.
    #[cold]
    pub(super) fn find_long(
        &self,
        place: Place,
        name: &[u8],
        memory: &impl Memory,
    ) -> Option<Found> {
        let bytes = self.blocks.get(place).bytes as usize;
        let found = Found { cursor: Cursor { place, at: 0 }, bytes };
        let may_match = self.abridged(place, Reading::OfLength(name.len()), memory).is_none();
        (may_match && text(self.head(&found, memory)) == name).then_some(found)
    }

    /// Gives the hash `new` an empty block for `more` bytes, beside the long element at `place`. False if
    /// that element has the same hash.
    #[cold]
    pub(super) fn adds_beside_long(
        &mut self,
        place: Place,
        new: u64,
        more: usize,
        seed: u64,
        memory: &mut impl Memory,
    ) -> Result<bool, NoMemory> {
        let head = self.abridged(place, Reading::Heads, memory);
        let own = hash(text(head.unwrap_or_else(|| self.elements(place, memory))), seed);
        if own == new {
            return Ok(false);
        }
        let id = memory.allocate(self.capacity_for(more)).ok_or(NoMemory)?;
        let order = if new < own { self.blocks.get(place).order } else { own + 1 };
        if new < own {
            self.blocks.update(place, |block| block.order = own);
        }
        let added = self.blocks.insert(place, new < own, Block { id, count: 0, bytes: 0, order });
        self.label_new(added, memory);
        Ok(true)
    }
}
