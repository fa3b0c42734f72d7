//! Enlarges or splits a collection's full blocks, and merges or shrinks its half-empty blocks.

use ringlane_types::call::Arguments;

use super::{BLOCK_BYTES, Cursor, SPARE_DIVISOR, Sequence, WIDE_BLOCK_BYTES_MAX};
use crate::blocks::{Block, Place};
use crate::layout::{Layout, stored_bytes};
use crate::memory::{BlockId, Memory, NoMemory};

/// A shard gives out no smaller block.
const BLOCK_BYTES_MIN: usize = 1008;
/// A block at the end of a list or stream grows for about this many elements. It loses half of one on average.
const END_BLOCK_ELEMENTS: usize = 126;
/// While it grows, it has this fraction of the sequence's bytes to spare.
const END_SPARE_DIVISOR: usize = 128;

impl Sequence {
    /// Makes space for an element of `more` bytes at `cursor`, or returns another cursor at which
    /// to insert it. One call may not free enough space.
    pub(super) fn make_space(
        &mut self,
        cursor: Cursor,
        more: usize,
        memory: &mut impl Memory,
    ) -> Result<Cursor, NoMemory> {
        let block = *self.blocks.get(cursor.place);
        let used = block.bytes as usize;
        let is_end = cursor.at == used;
        if widens(&block, more) {
            self.widen(cursor.place, self.capacity_for(used + more), memory)?;
            return Ok(cursor);
        }
        let neighbour = match (is_end, cursor.at) {
            (true, _) => self.blocks.next(cursor.place),
            (false, 0) => self.blocks.previous(cursor.place),
            _ => None,
        };
        if let Some(place) = neighbour.filter(|place| self.has_capacity(*place, more, memory)) {
            let at = if is_end { 0 } else { self.blocks.get(place).bytes as usize };
            return Ok(Cursor { place, at });
        }
        if block.count == 1 || (neighbour.is_none() && (is_end || cursor.at == 0)) {
            // Start a new block instead of splitting, so that growth at an end leaves full blocks.
            return self.start_block(
                cursor.place,
                !is_end,
                block.order,
                self.capacity_for(more),
                memory,
            );
        }
        self.share(cursor, more, memory).map_or_else(|| self.halve(cursor, memory), Ok)
    }

    /// Like `make_space`, before the first or after the last element of a list or stream.
    pub(super) fn grow_at_end(
        &mut self,
        cursor: Cursor,
        more: usize,
        further: Arguments<'_>,
        memory: &mut impl Memory,
    ) -> Result<Cursor, NoMemory> {
        let used = self.blocks.get(cursor.place).bytes as usize;
        let full = (END_BLOCK_ELEMENTS * more).clamp(BLOCK_BYTES, WIDE_BLOCK_BYTES_MAX);
        let coming = further.take(full / more).map(|string| stored_bytes(string.len()) + 1).sum();
        let spare = (self.bytes() / END_SPARE_DIVISOR).max(coming);
        // The rest of a block is of no use unless it holds a further element, probably one of this size.
        let capacity = |bytes: usize| bytes + spare.min(full.saturating_sub(bytes)) / more * more;
        if used > 0 && used + more > full {
            return self.start_block(cursor.place, cursor.at == 0, 0, capacity(more), memory);
        }
        self.widen(cursor.place, capacity(used + more), memory)?;
        Ok(cursor)
    }

    /// Adds an empty block of `bytes` after the one at `place`, or before it. Returns its cursor.
    pub(super) fn start_block(
        &mut self,
        place: Place,
        is_before: bool,
        order: u64,
        bytes: usize,
        memory: &mut impl Memory,
    ) -> Result<Cursor, NoMemory> {
        let id = memory.allocate(bytes).ok_or(NoMemory)?;
        let place = self.blocks.insert(place, is_before, Block { id, count: 0, bytes: 0, order });
        self.label_new(place, memory);
        Ok(Cursor { place, at: 0 })
    }

    /// Splits a block of a list or a score-ordered sequence. Returns the adjusted cursor.
    pub(super) fn halve(
        &mut self,
        cursor: Cursor,
        memory: &mut impl Memory,
    ) -> Result<Cursor, NoMemory> {
        let Block { id, count, bytes, .. } = *self.blocks.get(cursor.place);
        let all = &memory.bytes(id)[..bytes as usize];
        let (mut half, mut left) = (0, 0);
        while left == 0 || half < all.len() / 2 {
            let end = half + self.layout.element_bytes(&all[half..]);
            if end == all.len() {
                break;
            }
            (half, left) = (end, left + 1);
        }
        let rest = all[half..].to_vec();
        let fresh = memory.allocate(self.capacity_for(rest.len())).ok_or(NoMemory)?;
        memory.bytes_mut(fresh)[..rest.len()].copy_from_slice(&rest);
        self.blocks.update(cursor.place, |block| (block.count, block.bytes) = (left, half as u32));
        self.label(cursor.place, memory);
        let order = self.layout.order(&rest);
        let block = Block { id: fresh, count: count - left, bytes: rest.len() as u32, order };
        let behind = self.blocks.insert(cursor.place, false, block);
        self.label_new(behind, memory);
        Ok(match cursor.at.checked_sub(half) {
            Some(at) if at > 0 => Cursor { place: behind, at },
            _ => Cursor {
                place: self.blocks.previous(behind).expect("the first half"),
                at: cursor.at,
            },
        })
    }

    /// Splits a block by hash for an element with this hash and length. One call may not suffice.
    pub(super) fn divide(
        &mut self,
        place: Place,
        (new, more): (u64, usize),
        seed: u64,
        memory: &mut impl Memory,
    ) -> Result<(), NoMemory> {
        let block = *self.blocks.get(place);
        let used = block.bytes as usize;
        if widens(&block, more) {
            return self.widen(place, self.capacity_for(used + more), memory);
        }
        if self.is_long(place) && self.adds_beside_long(place, new, more, seed, memory)? {
            return Ok(());
        }
        let elements = self.hashes_of(place, seed, memory);
        if self.blocks.next(place).is_none() && elements.iter().all(|(hash, _)| *hash < new) {
            // Start a new block instead of splitting, so that growth in the order of the hashes moves nothing.
            self.start_block(place, false, new, BLOCK_BYTES.max(more), memory)?;
            self.hash_max = new;
            return Ok(());
        }
        if self.share_hashed(place, &elements, new, more, memory)
            || self.share_further(place, new, more, seed, memory)
        {
            return Ok(());
        }
        let mut hashes: Vec<u64> = elements.iter().map(|(hash, _)| *hash).chain([new]).collect();
        let half = hashes.len() / 2;
        let (lower, &mut middle, upper) = hashes.select_nth_unstable(half);
        let border = match lower.iter().any(|hash| *hash < middle) {
            true => Some(middle),
            false => upper.iter().copied().filter(|hash| *hash > middle).min(),
        };
        let Some(border) = border else {
            // All hashes are equal, so the block cannot be split.
            return self.widen(place, used + more, memory);
        };
        let going = elements.iter().filter(|it| it.0 >= border).map(|it| it.1).sum();
        let id = memory.allocate(BLOCK_BYTES.max(going)).ok_or(NoMemory)?;
        let behind =
            self.blocks.insert(place, false, Block { id, count: 0, bytes: 0, order: border });
        let place = self.blocks.previous(behind).expect("the first half");
        self.move_hashed((place, &elements), behind, |hash| hash >= border, memory);
        Ok(())
    }

    /// Number of the elements in the first or last block, and at least one.
    pub(crate) fn count_at_end(&self, is_last: bool) -> usize {
        if self.is_packed() {
            return self.packed_count;
        }
        let place = if is_last { self.blocks.last() } else { Place::default() };
        self.blocks.get(place).count.max(1) as usize
    }

    /// Number of elements from `index` to the end of its block.
    pub(crate) fn count_in_block_from(&self, index: usize) -> usize {
        if self.is_packed() {
            return self.packed_count - index;
        }
        let (place, before) = self.blocks.at_index(index);
        self.blocks.get(place).count as usize - before
    }

    /// Moves a block to a larger one.
    pub(super) fn widen(
        &mut self,
        place: Place,
        bytes: usize,
        memory: &mut impl Memory,
    ) -> Result<(), NoMemory> {
        let id = memory.allocate(bytes).ok_or(NoMemory)?;
        self.exchange(place, id, memory);
        Ok(())
    }

    pub(super) fn exchange(&mut self, place: Place, id: BlockId, memory: &mut impl Memory) {
        let block = *self.blocks.get(place);
        let all = memory.bytes(block.id)[..block.bytes as usize].to_vec();
        memory.bytes_mut(id)[..all.len()].copy_from_slice(&all);
        memory.free(block.id);
        self.blocks.update(place, |block| block.id = id);
        self.label_new(place, memory);
    }

    /// Merges a half-empty block with a neighbour that has enough free space, or releases the
    /// block's unused memory.
    pub(super) fn join(&mut self, place: Place, memory: &mut impl Memory) {
        let next = self.blocks.next(place).map(|next| (place, next));
        let pairs = [next, self.blocks.previous(place).map(|previous| (previous, place))];
        for (left, right) in pairs.into_iter().flatten() {
            let (into, from) = (*self.blocks.get(left), *self.blocks.get(right));
            let (start, end) = (into.bytes as usize, (into.bytes + from.bytes) as usize);
            let capacity = memory.capacity(into.id);
            // A full shard cannot shrink a wide block, for which it would need another.
            let is_wide = self.layout == Layout::Listed && capacity > 2 * BLOCK_BYTES;
            let end_max = if is_wide { WIDE_BLOCK_BYTES_MAX } else { BLOCK_BYTES * 7 / 8 };
            if end <= end_max && end <= capacity && !(is_wide && self.is_end_of_list(place)) {
                let moved = memory.bytes(from.id)[..from.bytes as usize].to_vec();
                memory.bytes_mut(into.id)[start..end].copy_from_slice(&moved);
                self.free_block(right, memory);
                self.blocks.update(left, |block| {
                    (block.count, block.bytes) = (block.count + from.count, end as u32);
                });
                self.label(left, memory);
                return;
            }
        }
        let Block { id, bytes, .. } = *self.blocks.get(place);
        let mut wanted = self.capacity_for(bytes as usize + bytes as usize / SPARE_DIVISOR);
        if self.is_end_of_list(place) {
            // The next pushes would enlarge it again.
            let regrown = bytes as usize + self.bytes() / END_SPARE_DIVISOR;
            wanted = wanted.max(regrown.min(WIDE_BLOCK_BYTES_MAX));
        }
        if memory.capacity(id) >= 2 * wanted.max(BLOCK_BYTES_MIN)
            && let Some(id) = memory.allocate(wanted)
        {
            self.exchange(place, id, memory);
        }
    }

    /// Releases the unused memory of a wide block inside a list, if that is a quarter of it.
    pub(super) fn tighten(&mut self, place: Place, memory: &mut impl Memory) {
        let Block { id, bytes, .. } = *self.blocks.get(place);
        let capacity = memory.capacity(id);
        if self.layout == Layout::Listed
            && capacity <= WIDE_BLOCK_BYTES_MAX
            && (bytes as usize) < capacity * 3 / 4
            && !self.is_end_of_list(place)
            && let Some(id) = memory.allocate(bytes as usize)
        {
            self.exchange(place, id, memory);
        }
    }

    fn is_end_of_list(&self, place: Place) -> bool {
        self.layout == Layout::Listed && (place == Place::default() || place == self.blocks.last())
    }
}

/// Whether to enlarge the block for an element of `more` bytes: it is below the normal size, or long
/// elements share it.
fn widens(block: &Block, more: usize) -> bool {
    let bytes_max = if more > BLOCK_BYTES / 4 { WIDE_BLOCK_BYTES_MAX } else { BLOCK_BYTES };
    block.count == 0 || block.bytes as usize + more <= bytes_max
}
