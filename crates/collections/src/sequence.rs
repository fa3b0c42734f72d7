//! The element storage of all collection types: one packed string for a few elements, and blocks
//! for more.
//!
//! Full blocks are split and nearly empty blocks are merged, so no single-element operation moves
//! more than one block. A block of a list or a score-ordered sequence is split by position. Hashed
//! elements stay in insertion order within a block, and a full block is split by hash.

use std::ops::Range;

use ringlane_types::PackedForm;
use ringlane_types::call::Arguments;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::blocks::{Block, Blocks, Place};
use crate::layout::{
    COUNT_BYTES, Layout, deadline, listed_before, pass_lower, pass_others, pass_ranked, score,
    stored_hash, string, text,
};
use crate::memory::{BEGINNING_BYTES, Memory, NoMemory};
use fixed_width::Even;

mod capacity;
pub(crate) mod fixed_width;
mod index;
mod insertion_order;
mod integers;
mod long_elements;
pub(crate) mod narrow_scores;
mod sharing;
#[cfg(test)]
mod tests;
mod text_search;

pub(crate) use index::Index;
pub(crate) use insertion_order::Growth;
pub(crate) use integers::{are_integers, visit_integers};
pub(crate) use long_elements::Reading;

/// Size of a normal block: 2 KiB with the allocator's overhead.
pub(crate) const BLOCK_BYTES: usize = 2032;
/// A block that is still filling has this fraction of the sequence's bytes to spare.
const SPARE_DIVISOR: usize = 16;
/// Long elements share a block up to this size: 8 KiB with the allocator's overhead.
pub const WIDE_BLOCK_BYTES_MAX: usize = BLOCK_BYTES + (6 << 10);

/// A position between elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    place: Place,
    /// In bytes.
    at: usize,
}

/// The location of an element that was found by name.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    cursor: Cursor,
    bytes: usize,
}

/// Elements in order.
#[derive(Clone, Debug)]
pub(crate) struct Sequence {
    layout: Layout,
    /// The header followed by all elements, unless there are blocks.
    packed: Vec<u8>,
    packed_count: usize,
    /// The [narrow form](narrow_scores) of `packed`, if it was loaded from one and every change has fitted.
    narrow: Vec<u8>,
    blocks: Blocks,
    /// Whether this is a secondary index over another sequence.
    pub(crate) is_index: bool,
    /// Whether the packed form may hold fields with deadlines.
    pub(crate) is_timed: bool,
    /// Whether the packed form may be sent to another node.
    pub(crate) is_replicated: bool,
    /// No score is higher. Known once an element has been appended, so that scores which
    /// keep growing, such as times, need no search. Until then it is infinite.
    score_max: f64,
    /// No hash is higher, in an element or as the order of a block. Known once the highest has started a block, so
    /// that elements which come in the order of their hashes need no search. Until then it is the largest number.
    hash_max: u64,
    /// Whether the blocks are known to hold only members that allow a [`text_search`].
    is_text: bool,
}

/// The lower bits of a hash, which a scan's position leaves out.
const POSITION_SHIFT: u32 = 16;

/// The 48-bit hash of a member or field.
#[inline]
pub fn hash(name: &[u8], seed: u64) -> u64 {
    xxh3_64_with_seed(name, seed) >> 16
}

/// The hash by which an element is placed.
#[inline]
fn hash_of(element: &[u8], seed: u64) -> u64 {
    stored_hash(element).unwrap_or_else(|| hash(text(element), seed))
}

/// The position of an element in a scan.
#[inline]
pub(crate) fn position_of(element: &[u8], seed: u64) -> u32 {
    (hash_of(element, seed) >> POSITION_SHIFT) as u32
}

/// How much one call of a scan visits, and the seed that orders its elements.
#[derive(Clone, Copy)]
pub(crate) struct ScanStep {
    pub(crate) count: usize,
    pub(crate) bytes_max: usize,
    pub(crate) seed: u64,
}

/// Replaces a `range` of `bytes` with `new`.
#[inline]
fn splice_bytes(bytes: &mut Vec<u8>, Range { start, end }: Range<usize>, new: &[u8]) {
    let used = bytes.len();
    if end == used {
        bytes.truncate(start);
        return bytes.extend_from_slice(new);
    }
    let length = used + new.len() - (end - start);
    bytes.resize(length.max(used), 0);
    bytes.copy_within(end..used, start + new.len());
    bytes[start..start + new.len()].copy_from_slice(new);
    bytes.truncate(length);
}

impl Sequence {
    pub(crate) fn new(layout: Layout) -> Self {
        Self {
            layout,
            packed: vec![0; COUNT_BYTES],
            packed_count: 0,
            narrow: Vec::new(),
            blocks: Blocks::default(),
            is_index: false,
            is_timed: false,
            is_replicated: true,
            score_max: f64::INFINITY,
            hash_max: u64::MAX,
            is_text: false,
        }
    }

    /// Creates an empty sequence that is to take the place of this one.
    pub(crate) fn successor(&self, layout: Layout) -> Self {
        Self { is_timed: self.is_timed, is_replicated: self.is_replicated, ..Self::new(layout) }
    }

    /// Replaces the layout, and the contents with `packed`.
    #[inline]
    pub(crate) fn load(&mut self, layout: Layout, packed: &[u8]) {
        self.layout = layout;
        self.load_packed(packed);
    }

    /// Replaces the contents with `packed`, in the current layout.
    #[inline]
    pub(crate) fn load_packed(&mut self, packed: &[u8]) {
        assert!(self.is_packed(), "blocks have an owner");
        self.score_max = f64::INFINITY;
        self.narrow.clear();
        match Even::of(packed) {
            Some(_) if self.layout == Layout::Ranked => {
                narrow_scores::expand(packed, &mut self.packed).expect("it was packed here");
                self.narrow.extend_from_slice(packed);
            }
            Some(even) => even.expand(self.layout, packed, &mut self.packed),
            None => packed.clone_into(&mut self.packed),
        }
        let (form, count) = PackedForm::of(&self.packed).expect("it was packed here");
        (self.packed_count, self.is_timed) = (count, form == PackedForm::Timed);
        if let PackedForm::Integers(width) = form {
            self.layout = Layout::Integer(width);
        }
    }

    /// Returns the packed form, or `None` if there are blocks.
    pub(crate) fn packed(&mut self) -> Option<&[u8]> {
        if !self.is_packed() {
            return None;
        }
        self.is_timed = self.is_timed && self.packed_elements().any(|it| deadline(it).is_some());
        let form = match self.layout {
            Layout::Integer(width) => PackedForm::Integers(width),
            _ if self.is_timed => PackedForm::Timed,
            _ => PackedForm::Plain,
        };
        self.packed[..COUNT_BYTES].copy_from_slice(&form.header(self.packed_count));
        Some(&self.packed)
    }

    /// The narrow form of a packed sorted set, if it is known without compacting the elements.
    pub(crate) fn narrow(&self) -> Option<&[u8]> {
        Some(&self.narrow[..]).filter(|narrow| !narrow.is_empty())
    }

    /// Iterates over the elements of a packed sequence.
    pub(crate) fn packed_elements(&self) -> impl Iterator<Item = &[u8]> {
        self.layout.elements(&self.packed[COUNT_BYTES..])
    }

    #[inline]
    pub(crate) fn is_packed(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Number of elements.
    #[inline]
    pub(crate) fn count(&self) -> usize {
        if self.is_packed() { self.packed_count } else { self.blocks.count() }
    }

    /// Bytes of all elements.
    pub(crate) fn bytes(&self) -> usize {
        if self.is_packed() { self.packed.len() - COUNT_BYTES } else { self.blocks.bytes() }
    }

    pub(crate) fn layout(&self) -> Layout {
        self.layout
    }

    pub(crate) fn blocks(&self) -> &Blocks {
        &self.blocks
    }

    pub(crate) fn blocks_mut(&mut self) -> &mut Blocks {
        self.is_text = false;
        self.blocks_to_rearrange()
    }

    /// The blocks, for a change that adds no element.
    pub(crate) fn blocks_to_rearrange(&mut self) -> &mut Blocks {
        self.score_max = f64::INFINITY;
        self.hash_max = u64::MAX;
        &mut self.blocks
    }

    /// Whether the sequence can grow by `bytes` and stay packed.
    pub(crate) fn stays_packed(&self, bytes: usize) -> bool {
        self.is_packed()
            && self.packed.len() + bytes <= self.layout.packed_bytes_max(self.is_replicated)
    }

    /// The elements of a block.
    #[inline]
    pub(crate) fn elements<'m>(&'m self, place: Place, memory: &'m impl Memory) -> &'m [u8] {
        if self.is_packed() {
            return &self.packed[COUNT_BYTES..];
        }
        let block = self.blocks.get(place);
        &memory.bytes(block.id)[..block.bytes as usize]
    }

    pub(crate) fn start(&self) -> Cursor {
        Cursor { place: Place::default(), at: 0 }
    }

    pub(crate) fn end(&self) -> Cursor {
        if self.is_packed() {
            return Cursor { place: Place::default(), at: self.packed.len() - COUNT_BYTES };
        }
        let place = self.blocks.last();
        Cursor { place, at: self.blocks.get(place).bytes as usize }
    }

    /// Returns a cursor before element `index`.
    pub(crate) fn seek(&self, index: usize, memory: &impl Memory) -> Cursor {
        if index == self.count() {
            return self.end();
        }
        let (place, within) =
            if self.is_packed() { (Place::default(), index) } else { self.blocks.at_index(index) };
        if within == 0 {
            return Cursor { place, at: 0 };
        }
        let bytes = self.elements(place, memory);
        if self.layout == Layout::Listed {
            let count = match self.is_packed() {
                true => self.packed_count,
                false => self.blocks.get(place).count as usize,
            };
            if within > count / 2 {
                let at = (within..count).fold(bytes.len(), |end, _| listed_before(bytes, end));
                return Cursor { place, at };
            }
        }
        Cursor { place, at: self.layout.skip(bytes, within) }
    }

    /// The bytes that begin with element number `index`.
    pub(crate) fn at_index<'m>(&'m self, index: usize, memory: &'m impl Memory) -> &'m [u8] {
        let Cursor { place, at } = self.seek(index, memory);
        &self.elements(place, memory)[at..]
    }

    /// Like `at_index`, but may return only the beginning of a long element.
    pub(crate) fn beginning_at<'m>(&'m self, index: usize, memory: &'m impl Memory) -> &'m [u8] {
        match self.bytes() > self.count() * BLOCK_BYTES {
            true => self.beginning_of(index, memory),
            false => self.at_index(index, memory),
        }
    }

    /// Like `beginning_at`, also where few elements are long.
    pub(crate) fn beginning_of<'m>(&'m self, index: usize, memory: &'m impl Memory) -> &'m [u8] {
        if !self.is_packed() {
            let block = self.blocks.get(self.blocks.at_index(index).0);
            if block.count == 1 {
                return memory.beginning(block.id);
            }
        }
        self.at_index(index, memory)
    }

    /// Changes the string of the list element `index` in place.
    pub(crate) fn edit<T>(
        &mut self,
        index: usize,
        memory: &mut impl Memory,
        edit: impl FnOnce(&mut [u8]) -> T,
    ) -> T {
        let Cursor { place, at } = self.seek(index, memory);
        let element = match self.is_packed() {
            true => &mut self.packed[COUNT_BYTES + at..],
            false => &mut memory.bytes_mut(self.blocks.get(place).id)[at..],
        };
        let (start, end) = string(element);
        edit(&mut element[start..end])
    }

    /// Replaces the list element `index` with one that is no longer.
    pub(crate) fn overwrite(&mut self, index: usize, element: &[u8], memory: &mut impl Memory) {
        let cursor = self.seek(index, memory);
        let bytes = self.layout.element_bytes(&self.elements(cursor.place, memory)[cursor.at..]);
        assert!(element.len() <= bytes, "a longer one could need memory");
        self.replace(&Found { cursor, bytes }, element, 0, memory).expect("it fits");
    }

    /// Replaces the first element with one of the same length. Returns false for another length.
    pub(crate) fn overwrite_first(&mut self, element: &[u8], memory: &mut impl Memory) -> bool {
        let is_alike = self.layout.element_bytes(self.at_index(0, memory)) == element.len();
        if is_alike {
            self.overwrite(0, element, memory);
        }
        is_alike
    }

    /// The number of elements in the blocks before the cursor's block.
    pub(crate) fn count_before(&self, cursor: Cursor) -> usize {
        if self.is_packed() { 0 } else { self.blocks.index_of(cursor.place) }
    }

    /// The end as [`Sequence::locate`] returns it, if all scores are known to be lower than `score`.
    #[inline]
    pub(crate) fn end_below(&self, score: f64) -> Option<(usize, Cursor)> {
        (self.score_max < score).then(|| (self.count_at_end(true), self.end()))
    }

    /// Finds a boundary in the order, and returns the number of elements before it in its block,
    /// and a cursor to it. `is_before` decides whether an element is before the boundary.
    /// `is_block_before` decides the same for a block's first element from the block's `order`, or
    /// returns `None` if that is not enough. All scores below `floor` are before the boundary.
    #[inline]
    pub(crate) fn locate(
        &self,
        floor: f64,
        memory: &impl Memory,
        is_block_before: impl Fn(u64) -> Option<bool>,
        is_before: impl Fn(&[u8]) -> bool,
    ) -> (usize, Cursor) {
        let mut place = Place::default();
        if !self.is_packed() {
            place = self.blocks.last_where(|block| {
                is_block_before(block.order).unwrap_or_else(|| is_before(memory.bytes(block.id)))
            });
            let block = self.blocks.get(place);
            if self.is_long(place)
                && let Some(is_passed) = is_block_before(block.order)
            {
                let at = if is_passed { block.bytes as usize } else { 0 };
                return (is_passed.into(), Cursor { place, at });
            }
        }
        let bytes = self.elements(place, memory);
        memory.prefetch(bytes);
        let (lower, start) = pass_lower(bytes, floor);
        let (count, length) = pass_ranked(&bytes[start..], is_before);
        (lower + count, Cursor { place, at: start + length })
    }

    /// The bytes that begin with the element after a cursor. They may be only the beginning of a long one.
    pub(crate) fn beginning_after<'m>(
        &'m self,
        Cursor { mut place, mut at }: Cursor,
        memory: &'m impl Memory,
    ) -> Option<&'m [u8]> {
        if !self.is_packed() && at == self.blocks.get(place).bytes as usize {
            place = self.blocks.next(place)?;
            at = 0;
        }
        if self.is_long(place) {
            return Some(memory.beginning(self.blocks.get(place).id));
        }
        Some(&self.elements(place, memory)[at..]).filter(|rest| !rest.is_empty())
    }

    /// Returns the index of the first element of a sorted list for which `is_before` is false, and
    /// that element if it is in the same block as its predecessor. The first element always counts as
    /// before. `is_before` may get only the beginning of a long element. The search begins at the start of a
    /// block, or at its end if the boundary `is_late` as a rule.
    pub(crate) fn partition_point<'m>(
        &'m self,
        is_late: bool,
        memory: &'m impl Memory,
        is_before: impl Fn(&[u8]) -> bool,
    ) -> (usize, Option<&'m [u8]>) {
        let mut place = Place::default();
        if !self.is_packed() {
            let first = self.blocks.get(place).id;
            place = (self.blocks)
                .last_where(|block| block.id == first || is_before(memory.beginning(block.id)));
            if self.blocks.get(place).count == 1 {
                return (self.blocks.index_of(place) + 1, None);
            }
        }
        let (mut rest, mut index) = (self.elements(place, memory), 0);
        let mut left = if self.is_packed() {
            self.packed_count
        } else {
            self.blocks.get(place).count as usize
        };
        if is_late && left > 2 {
            let last_two = &rest[listed_before(rest, listed_before(rest, rest.len()))..];
            if is_before(last_two) {
                rest = last_two;
                index = left - 2;
                left = 2;
            }
        }
        // Skipping an element costs far less than comparing it.
        let mut step = if is_late { left } else { 4 };
        while left > 1 {
            let half = step.min(left / 2);
            step = step.saturating_mul(2);
            let middle = &rest[self.layout.skip(rest, half)..];
            (rest, index, left) = if is_before(middle) {
                (middle, index + half, left - half)
            } else {
                (rest, index, half)
            };
        }
        let next = (!rest.is_empty()).then(|| &rest[self.layout.element_bytes(rest)..]);
        (self.count_before(Cursor { place, at: 0 }) + index + 1, next.filter(|it| !it.is_empty()))
    }

    /// Visits elements from `index` on, until `visit` returns false.
    pub(crate) fn visit(
        &self,
        index: usize,
        memory: &impl Memory,
        visit: impl FnMut(&[u8]) -> bool,
    ) {
        self.visit_for(Reading::Whole, index, memory, visit);
    }

    /// Like `visit`, with only as much of a long element as the `reading` needs.
    pub(crate) fn visit_for(
        &self,
        reading: Reading,
        index: usize,
        memory: &impl Memory,
        mut visit: impl FnMut(&[u8]) -> bool,
    ) {
        if index >= self.count() {
            return;
        }
        let Cursor { place, mut at } = self.seek(index, memory);
        if let Layout::Integer(width) = self.layout {
            return visit_integers(&self.packed[COUNT_BYTES + at..], width.into(), &mut visit);
        }
        let mut place = Some(place);
        while let Some(here) = place {
            let bytes = match self.abridged(here, reading, memory) {
                Some(beginning) if !visit(beginning) => return,
                Some(_) => &[],
                None => self.elements(here, memory),
            };
            while at < bytes.len() {
                let end = at + self.layout.element_bytes(&bytes[at..]);
                if !visit(&bytes[at..end]) {
                    return;
                }
                at = end;
            }
            (place, at) = (if self.is_packed() { None } else { self.blocks.next(here) }, 0);
        }
    }

    /// Like `visit_for`, in reverse order.
    pub(crate) fn visit_back(
        &self,
        reading: Reading,
        index: usize,
        memory: &impl Memory,
        mut visit: impl FnMut(&[u8]) -> bool,
    ) {
        if index >= self.count() {
            return;
        }
        let Cursor { place, at } = self.seek(index, memory);
        let is_long = self.is_long(place);
        let (mut place, mut last) = (Some(place), Some(at));
        let mut starts = Vec::new();
        if self.layout == Layout::Listed && !is_long {
            let here = place.expect("it has elements");
            let bytes = self.elements(here, memory);
            let mut at = at;
            loop {
                if !visit(&bytes[at..]) {
                    return;
                }
                if at == 0 {
                    break;
                }
                at = listed_before(bytes, at);
            }
            (place, last) =
                (if self.is_packed() { None } else { self.blocks.previous(here) }, None);
        }
        while let Some(here) = place {
            let bytes = match self.abridged(here, reading, memory) {
                Some(beginning) if !visit(beginning) => return,
                Some(_) => &[],
                None => self.elements(here, memory),
            };
            let mut at = 0;
            starts.clear();
            while at < bytes.len() && last.is_none_or(|last| at <= last) {
                starts.push(at);
                at += self.layout.element_bytes(&bytes[at..]);
            }
            let mut end = at;
            for start in starts.drain(..).rev() {
                if !visit(&bytes[start..end]) {
                    return;
                }
                end = start;
            }
            (place, last) =
                (if self.is_packed() { None } else { self.blocks.previous(here) }, None);
        }
    }

    /// Visits blocks from the position `from` on, up to about `count` elements or `bytes_max`. An
    /// element's position is the upper 32 bits of its hash. Returns the next position, or 0. Every element
    /// that exists throughout the scan is visited, whatever is added or removed meanwhile.
    pub(crate) fn scan(
        &self,
        reading: Reading,
        from: u32,
        ScanStep { count, bytes_max, seed }: ScanStep,
        memory: &impl Memory,
        mut visit: impl FnMut(&[u8]),
    ) -> u32 {
        if self.is_packed() {
            self.visit(0, memory, |element| {
                visit(element);
                true
            });
            return 0;
        }
        let mut place = self.hashed_place(u64::from(from) << POSITION_SHIFT);
        let (mut shown, mut passed) = (0, 0);
        // The elements that share their position with the beginning of the next block.
        let mut withheld = Vec::new();
        loop {
            let next = self.blocks.next(place);
            let end = next.map(|it| (self.blocks.get(it).order >> POSITION_SHIFT) as u32);
            let abridged = self.abridged(place, reading, memory);
            let bytes = abridged.unwrap_or_else(|| self.elements(place, memory));
            let mut at = 0;
            while at < bytes.len() {
                let element = abridged
                    .unwrap_or_else(|| &bytes[at..][..self.layout.element_bytes(&bytes[at..])]);
                let position = position_of(element, seed);
                if Some(position) == end {
                    withheld.push(element);
                } else if position >= from {
                    visit(element);
                    shown += 1;
                }
                at += element.len();
            }
            passed += bytes.len();
            let Some((next, end)) = next.zip(end) else { return 0 };
            if end > from && (shown >= count || passed >= bytes_max) {
                return end;
            }
            withheld.drain(..).for_each(&mut visit);
            place = next;
        }
    }

    /// Moves the elements into blocks.
    pub(crate) fn spread(&mut self, memory: &mut impl Memory) -> Result<(), NoMemory> {
        let bytes = &self.packed[COUNT_BYTES..];
        let id = memory.allocate(self.capacity_for(bytes.len())).ok_or(NoMemory)?;
        memory.bytes_mut(id)[..bytes.len()].copy_from_slice(bytes);
        let order = if bytes.is_empty() { 0 } else { self.layout.order(bytes) };
        let (count, bytes) = (self.packed_count as u32, bytes.len() as u32);
        self.blocks_mut().begin(Block { id, count, bytes, order });
        self.is_text =
            self.layout == Layout::Member && self.packed_elements().all(text_search::is_text);
        self.label(Place::default(), memory);
        self.packed = Vec::new();
        self.narrow = Vec::new();
        self.packed_count = 0;
        Ok(())
    }

    /// Inserts an element into a list or a score-ordered sequence.
    pub(crate) fn insert(
        &mut self,
        cursor: Cursor,
        element: &[u8],
        memory: &mut impl Memory,
    ) -> Result<(), NoMemory> {
        self.insert_first_of(cursor, element, Arguments(b""), memory)
    }

    /// Like `insert`. A block at the end of a list also grows for the `further` strings that will follow there.
    pub(crate) fn insert_first_of(
        &mut self,
        mut cursor: Cursor,
        element: &[u8],
        further: Arguments<'_>,
        memory: &mut impl Memory,
    ) -> Result<(), NoMemory> {
        debug_assert!(!self.layout.is_hashed());
        if self.stays_packed(element.len()) {
            self.record_score(cursor, element);
            self.splice_packed(cursor.at..cursor.at, element);
            self.packed_count += 1;
            return Ok(());
        }
        if self.is_packed() {
            self.spread(memory)?;
        }
        while !self.has_capacity(cursor.place, element.len(), memory) {
            let is_at_end = cursor == self.end() || cursor == self.start();
            cursor = match self.layout {
                Layout::Listed if is_at_end => {
                    self.grow_at_end(cursor, element.len(), further, memory)?
                }
                _ => self.make_space(cursor, element.len(), memory)?,
            };
        }
        self.record_score(cursor, element);
        self.splice_elements(cursor, 0, element, 1, memory);
        self.label(cursor.place, memory);
        Ok(())
    }

    /// Updates the highest score for an element that is about to be inserted.
    #[inline]
    fn record_score(&mut self, cursor: Cursor, element: &[u8]) {
        if self.layout == Layout::Ranked {
            let others = if cursor == self.end() { f64::NEG_INFINITY } else { self.score_max };
            self.score_max = others.max(score(element));
        }
    }

    /// Adds an element that is found by its hash.
    pub(crate) fn insert_hashed(
        &mut self,
        element: &[u8],
        seed: u64,
        memory: &mut impl Memory,
    ) -> Result<(), NoMemory> {
        if self.stays_packed(element.len()) {
            self.packed.extend_from_slice(element);
            self.packed_count += 1;
            return Ok(());
        }
        if self.is_packed() {
            self.spread(memory)?;
        }
        self.is_text = self.is_text && text_search::is_text(element);
        let hash = hash_of(element, seed);
        let mut place = self.hashed_place(hash);
        while !self.has_capacity(place, element.len(), memory) {
            self.divide(place, (hash, element.len()), seed, memory)?;
            place = self.hashed_place(hash);
        }
        let at = self.blocks.get(place).bytes as usize;
        self.splice_elements(Cursor { place, at }, 0, element, 1, memory);
        self.hash_max = self.hash_max.max(hash);
        self.label(place, memory);
        Ok(())
    }

    /// The element called `name`. A score-ordered sequence must be packed.
    pub(crate) fn find(&self, name: &[u8], seed: u64, memory: &impl Memory) -> Option<Found> {
        let place = match (!self.is_packed()).then(|| hash(name, seed)) {
            None => Place::default(),
            Some(hash) if self.is_highest(hash) => return None,
            Some(hash) => self.blocks.last_up_to(hash),
        };
        if let Some(found) = self.find_text(place, name, memory) {
            return found
                .map(|it| Found { cursor: Cursor { place, at: it.start }, bytes: it.len() });
        }
        if self.is_long(place) {
            return self.find_long(place, name, memory);
        }
        let bytes = self.elements(place, memory);
        if !self.is_packed() {
            memory.prefetch(bytes);
        }
        // Specialize the loop for each layout.
        let Range { start: at, end } = match self.layout {
            Layout::Integer(width) => return self.find_integer(name, width.into()),
            Layout::Member => Layout::Member.search(bytes, name),
            Layout::Field => Layout::Field.search(bytes, name),
            Layout::Ranked => Layout::Ranked.search(bytes, name),
            _ => Layout::Scored.search(bytes, name),
        }?;
        let bytes = end - at;
        Some(Found { cursor: Cursor { place, at }, bytes })
    }

    /// The first `Scored` element that `is_sought` in the block for this `hash`, unless that block is one long element.
    pub(crate) fn find_where(
        &self,
        hash: u64,
        memory: &impl Memory,
        is_sought: impl Fn(&[u8]) -> bool,
    ) -> Option<Found> {
        let place = if self.is_packed() { Place::default() } else { self.hashed_place(hash) };
        let all = (!self.is_long(place)).then(|| self.elements(place, memory))?;
        memory.prefetch(all);
        let at = pass_others(all, hash, is_sought);
        let bytes = (at < all.len()).then(|| Layout::Scored.element_bytes(&all[at..]))?;
        Some(Found { cursor: Cursor { place, at }, bytes })
    }

    /// The first or last element of a packed list that has any.
    #[inline]
    pub(crate) fn find_packed_end(&self, is_first: bool) -> Found {
        let all = &self.packed[COUNT_BYTES..];
        let at = if is_first { 0 } else { listed_before(all, all.len()) };
        let bytes = Layout::Listed.element_bytes(&all[at..]);
        Found { cursor: Cursor { place: Place::default(), at }, bytes }
    }

    /// An element that was found.
    pub(crate) fn get<'m>(&'m self, found: &Found, memory: &'m impl Memory) -> &'m [u8] {
        &self.elements(found.cursor.place, memory)[found.cursor.at..][..found.bytes]
    }

    /// Replaces the found element with another of the same name.
    pub(crate) fn replace(
        &mut self,
        found: &Found,
        element: &[u8],
        seed: u64,
        memory: &mut impl Memory,
    ) -> Result<(), NoMemory> {
        let Found { cursor, bytes } = *found;
        self.score_max = f64::INFINITY;
        if self.is_packed() {
            if element.len() <= bytes || self.stays_packed(element.len() - bytes) {
                self.splice_packed(cursor.at..cursor.at + bytes, element);
                return Ok(());
            }
            self.spread(memory)?;
        }
        let more = element.len().saturating_sub(bytes);
        if self.has_capacity(cursor.place, more, memory) {
            self.splice(cursor, bytes, element, memory);
            self.label(cursor.place, memory);
            // The block of a long element would stay as costly to read.
            if bytes > BEGINNING_BYTES && element.len() < bytes / 2 {
                self.join(cursor.place, memory);
            }
            return Ok(());
        }
        let name = text(element);
        self.divide(cursor.place, (hash(name, seed), element.len()), seed, memory)?;
        let found = self.find(name, seed, memory).expect("it is still there");
        self.replace(&found, element, seed, memory)
    }

    /// Removes an element that was found.
    pub(crate) fn remove(&mut self, found: &Found, memory: &mut impl Memory) {
        self.cut(found.cursor, (found.bytes, 1), memory);
    }

    /// Removes the element after a cursor.
    pub(crate) fn remove_at(&mut self, mut cursor: Cursor, memory: &mut impl Memory) {
        if !self.is_packed() && cursor.at == self.blocks.get(cursor.place).bytes as usize {
            cursor = Cursor { place: self.blocks.next(cursor.place).expect("one follows"), at: 0 };
        }
        let bytes = self.layout.element_bytes(&self.elements(cursor.place, memory)[cursor.at..]);
        self.cut(cursor, (bytes, 1), memory);
    }

    /// Removes `count` elements from number `index` on.
    pub(crate) fn remove_range(&mut self, index: usize, count: usize, memory: &mut impl Memory) {
        let mut left = count;
        while left > 0 {
            let cursor = self.seek(index, memory);
            let (bytes, mut end, mut cut) = (self.elements(cursor.place, memory), cursor.at, 0);
            if !self.is_packed()
                && cursor.at == 0
                && let all = self.blocks.get(cursor.place).count as usize
                && all <= left
            {
                (end, cut) = (bytes.len(), all);
            }
            while end < bytes.len() && cut < left {
                end += self.layout.element_bytes(&bytes[end..]);
                cut += 1;
            }
            self.cut(cursor, (end - cursor.at, cut), memory);
            left -= cut;
        }
    }

    /// Frees all blocks and empties the sequence.
    pub(crate) fn clear(&mut self, memory: &mut impl Memory) {
        while let Some(block) = self.blocks.pop() {
            memory.free(block.id);
        }
        self.become_empty();
    }

    fn become_empty(&mut self) {
        self.narrow.clear();
        self.packed.clear();
        self.packed.resize(COUNT_BYTES, 0);
        self.packed_count = 0;
    }

    /// The block whose hash range contains `hash`.
    #[inline]
    fn hashed_place(&self, hash: u64) -> Place {
        if self.is_highest(hash) { self.blocks.last() } else { self.blocks.last_up_to(hash) }
    }

    /// Whether `hash` is known to be higher than all in the blocks.
    #[inline]
    fn is_highest(&self, hash: u64) -> bool {
        self.hash_max < hash
    }

    /// The size of a block for `bytes`. Only a short sequence has blocks below the normal size, since
    /// such a block is copied each time it grows.
    pub(crate) fn capacity_for(&self, bytes: usize) -> usize {
        (bytes + self.bytes() / SPARE_DIVISOR).clamp(1, BLOCK_BYTES).max(bytes)
    }

    fn has_capacity(&self, place: Place, bytes: usize, memory: &impl Memory) -> bool {
        let block = self.blocks.get(place);
        block.bytes as usize + bytes <= memory.capacity(block.id)
    }

    fn splice_packed(&mut self, range: Range<usize>, new: &[u8]) {
        let elements = &self.packed[COUNT_BYTES..];
        if !self.narrow.is_empty()
            && narrow_scores::splice(elements, range.clone(), new, &mut self.narrow).is_none()
        {
            self.narrow.clear();
        }
        splice_bytes(&mut self.packed, COUNT_BYTES + range.start..COUNT_BYTES + range.end, new);
    }

    /// Replaces `old` bytes at `cursor` with `new`. The block must have enough free space.
    fn splice(&mut self, cursor: Cursor, old: usize, new: &[u8], memory: &mut impl Memory) {
        self.splice_elements(cursor, old, new, 0, memory);
    }

    /// Like `splice`, and records that the block has `gained` elements.
    fn splice_elements(
        &mut self,
        cursor: Cursor,
        old: usize,
        new: &[u8],
        gained: i32,
        memory: &mut impl Memory,
    ) {
        let block = self.blocks.get(cursor.place);
        let (used, bytes) = (block.bytes as usize, memory.bytes_mut(block.id));
        if old != new.len() && cursor.at + old < used {
            bytes.copy_within(cursor.at + old..used, cursor.at + new.len());
        }
        bytes[cursor.at..cursor.at + new.len()].copy_from_slice(new);
        let length = used + new.len() - old;
        let starts_over = cursor.at == 0 && length > 0 && !self.layout.is_hashed();
        let order = starts_over.then(|| self.layout.order(&bytes[..length]));
        self.blocks.update(cursor.place, |block| {
            block.count = block.count.strict_add_signed(gained);
            block.bytes = length as u32;
            block.order = order.unwrap_or(block.order);
        });
    }

    /// Removes `count` elements, `bytes` long in total, from one block.
    fn cut(&mut self, cursor: Cursor, (bytes, count): (usize, usize), memory: &mut impl Memory) {
        if self.is_packed() {
            self.splice_packed(cursor.at..cursor.at + bytes, b"");
            self.packed_count -= count;
            return;
        }
        self.splice_elements(cursor, bytes, b"", -(count as i32), memory);
        self.label(cursor.place, memory);
        let block = *self.blocks.get(cursor.place);
        if block.count == 0 {
            // The empty block's hash range passes to the previous block, or else to the next.
            let next = self.blocks.next(cursor.place);
            if let (None, Some(next)) = (self.blocks.previous(cursor.place), next)
                && self.layout.is_hashed()
            {
                self.blocks.update(next, |next| next.order = block.order);
            }
            self.free_block(cursor.place, memory);
            if self.blocks.is_empty() {
                self.become_empty();
            }
        } else if (block.bytes as usize) < memory.capacity(block.id) / 2 {
            self.join(cursor.place, memory);
        } else if block.bytes as usize > BLOCK_BYTES {
            self.tighten(cursor.place, memory);
        }
    }
}
