//! Moves elements from a full block to a neighbouring block before resorting to a split.
//!
//! Blocks that are only ever halved are two thirds full, and hashed blocks are all halved at about
//! the same time. Sharing with neighbours fills blocks to six sevenths, and more with long elements.

use super::{BLOCK_BYTES, Cursor, Sequence, hash_of};
use crate::blocks::Place;
use crate::memory::Memory;

/// The least free space in a neighbour that justifies moving short elements, of which a block has many to hash.
const CAPACITY_MIN: usize = BLOCK_BYTES / 8;
/// The longest element that counts as short.
const SHORT_BYTES_MAX: usize = CAPACITY_MIN / 4;

/// The hash and length of each element of a block.
pub(super) type Hashed = Vec<(u64, usize)>;

impl Sequence {
    /// Returns the neighbour with the most free space, and that space, if it fits `count` elements of `more` bytes.
    fn nonfull_neighbour(
        &self,
        place: Place,
        count: usize,
        more: usize,
        memory: &impl Memory,
    ) -> Option<(Place, usize)> {
        let capacity = |other| {
            let block = self.blocks.get(other);
            (other, BLOCK_BYTES.min(memory.capacity(block.id)).saturating_sub(block.bytes as usize))
        };
        let neighbours = [self.blocks.previous(place), self.blocks.next(place)];
        let (other, capacity) =
            neighbours.into_iter().flatten().map(capacity).max_by_key(|it| it.1)?;
        let least = if more > SHORT_BYTES_MAX { count * more } else { CAPACITY_MIN };
        (capacity >= least).then_some((other, capacity))
    }

    /// Moves elements from one end of an unhashed block to its neighbour. Returns the new cursor.
    pub(super) fn share(
        &mut self,
        cursor: Cursor,
        more: usize,
        memory: &mut impl Memory,
    ) -> Option<Cursor> {
        let Cursor { place, at } = cursor;
        let (other, free) = self.nonfull_neighbour(place, 2, more, memory)?;
        let capacity = free / 2;
        let (all, is_next) = (self.elements(place, memory), other > place);
        let (mut border, mut before) = (0, 0);
        while border < all.len() {
            let end = border + self.layout.element_bytes(&all[border..]);
            if if is_next { all.len() - border <= capacity } else { end > capacity } {
                break;
            }
            (border, before) = (end, before + 1);
        }
        if border == 0 || border == all.len() {
            return None;
        }
        let (going, count, end) = match is_next {
            true => (border..all.len(), self.blocks.get(place).count - before, 0),
            false => (0..border, before, self.blocks.get(other).bytes as usize),
        };
        let moved = all[going.clone()].to_vec();
        self.splice(Cursor { place: other, at: end }, 0, &moved, memory);
        self.splice(Cursor { place, at: going.start }, moved.len(), b"", memory);
        self.recount((place, other), count, memory);
        Some(match (is_next, at.checked_sub(border)) {
            (true, Some(at)) => Cursor { place: other, at },
            (true, None) => cursor,
            (false, Some(at)) => Cursor { place, at },
            (false, None) => Cursor { place: other, at: end + at },
        })
    }

    /// Like `share` for a hashed block, whose hash boundary moves. `new` is the hash of the new element. False if
    /// nothing moved.
    pub(super) fn share_hashed(
        &mut self,
        place: Place,
        elements: &Hashed,
        new: u64,
        more: usize,
        memory: &mut impl Memory,
    ) -> bool {
        let Some((other, free)) = self.nonfull_neighbour(place, 1, more, memory) else {
            return false;
        };
        let count = (elements.len() * (free / 2) / self.blocks.get(place).bytes as usize).max(1);
        if count >= elements.len() {
            return false;
        }
        let (is_next, mut order) = (other > place, elements.clone());
        let border =
            order.select_nth_unstable(if is_next { elements.len() - count } else { count });
        let border = border.1.0;
        let goes = |hash: u64| (hash >= border) == is_next;
        let bytes: usize = elements.iter().filter(|it| goes(it.0)).map(|it| it.1).sum();
        let are_some = bytes > 0 && bytes < self.blocks.get(place).bytes as usize;
        if !are_some || bytes + if goes(new) { more } else { 0 } > free {
            return false;
        }
        self.blocks.update(place.max(other), |block| block.order = border);
        self.move_hashed((place, elements), other, goes, memory);
        true
    }

    /// Lets a full neighbour share with the block behind it, so that it can take an element from `place`. False if
    /// nothing moved. Only blocks of long elements are quick enough to hash for that.
    pub(super) fn share_further(
        &mut self,
        place: Place,
        new: u64,
        more: usize,
        seed: u64,
        memory: &mut impl Memory,
    ) -> bool {
        let neighbours = [self.blocks.previous(place), self.blocks.next(place)];
        more > SHORT_BYTES_MAX
            && neighbours.into_iter().flatten().any(|other| {
                let behind = self.nonfull_neighbour(other, 1, more, memory);
                behind.is_some_and(|it| it.0 != place) && !self.is_long(other) && {
                    let elements = self.hashes_of(other, seed, memory);
                    self.share_hashed(other, &elements, new, more, memory)
                }
            })
    }

    pub(super) fn hashes_of(&self, place: Place, seed: u64, memory: &impl Memory) -> Hashed {
        let mut elements = Vec::with_capacity(self.blocks.get(place).count as usize + 1);
        let mut rest = self.elements(place, memory);
        while !rest.is_empty() {
            let bytes = self.layout.element_bytes(rest);
            elements.push((hash_of(rest, seed), bytes));
            rest = &rest[bytes..];
        }
        elements
    }

    /// Moves the elements whose hash satisfies `goes` to the block `other`, which must have enough
    /// free space.
    pub(super) fn move_hashed(
        &mut self,
        (place, elements): (Place, &Hashed),
        other: Place,
        goes: impl Fn(u64) -> bool,
        memory: &mut impl Memory,
    ) {
        let all = memory.bytes_mut(self.blocks.get(place).id);
        let (mut moved, mut count, mut kept) = (Vec::with_capacity(BLOCK_BYTES), 0, 0);
        for &(hash, bytes) in elements {
            let at = kept + moved.len();
            if goes(hash) {
                moved.extend_from_slice(&all[at..at + bytes]);
                count += 1;
            } else {
                all.copy_within(at..at + bytes, kept);
                kept += bytes;
            }
        }
        self.blocks.update(place, |block| block.bytes = kept as u32);
        let at = self.blocks.get(other).bytes as usize;
        self.splice(Cursor { place: other, at }, 0, &moved, memory);
        self.recount((place, other), count, memory);
    }

    /// Records that `count` elements have moved from one block to another.
    fn recount(&mut self, (from, to): (Place, Place), count: u32, memory: &mut impl Memory) {
        self.blocks.update(from, |block| block.count -= count);
        self.blocks.update(to, |block| block.count += count);
        self.label(from, memory);
        self.label(to, memory);
    }
}
