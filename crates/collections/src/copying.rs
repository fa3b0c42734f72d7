//! Serializes a collection for another key or core, by copying its blocks unchanged. A long
//! collection is copied in pieces.
//!
//! ```text
//! piece    type u8 | groups of a stream u32, or all ones if unknown | part ...
//! part     is of the index u8 | order u64 | count u32, or all ones for a packed form | bytes u32 | bytes
//! ```
//!
//! All cores of a process hash elements the same way, so the receiver does not have to reorder
//! them.

use ringlane_types::wire::{CodecError, Reader, Writer};

use crate::blocks::Block;
use crate::memory::Memory;
use crate::{Collection, ValueType};

/// The count of a part that is a packed form.
const PACKED: u32 = u32::MAX;

/// A block, or a packed sequence.
struct Part<'p> {
    is_index: bool,
    order: u64,
    count: u32,
    content: &'p [u8],
}

impl<'p> Part<'p> {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u8(self.is_index.into());
        out.put_u64(self.order);
        out.put_u32(self.count);
        out.put_long(self.content);
    }

    fn read(reader: &mut Reader<'p>) -> Result<Self, CodecError> {
        let (is_index, order, count) = (reader.u8()? != 0, reader.u64()?, reader.u32()?);
        Ok(Self { is_index, order, count, content: reader.long()? })
    }
}

impl Collection {
    /// Appends a piece that begins with block number `first`, and ends once it has `bytes_max`. Returns
    /// the number of the next piece's first block, if there is one.
    pub fn copy_to(
        &mut self,
        first: usize,
        bytes_max: usize,
        memory: &impl Memory,
        copy: &mut Vec<u8>,
    ) -> Option<usize> {
        copy.push(self.value_type as u8);
        copy.put_u32(self.group_count.unwrap_or(u32::MAX));
        let elements = self.elements.blocks().iter().map(|block| (false, block));
        let all = elements.chain(self.scores.blocks().iter().map(|block| (true, block)));
        for (number, (is_index, &Block { id, count, bytes, order })) in all.enumerate().skip(first)
        {
            if number > first && copy.len() >= bytes_max {
                return Some(number);
            }
            Part { is_index, order, count, content: &memory.bytes(id)[..bytes as usize] }.put(copy);
        }
        for sequence in [&mut self.elements, &mut *self.scores] {
            let is_index = sequence.is_index;
            if let Some(content) = sequence.packed() {
                Part { is_index, order: 0, count: PACKED, content }.put(copy);
            }
        }
        None
    }

    /// Rebuilds a collection from the first piece of a copy. Returns `None` when out of memory.
    ///
    /// # Panics
    /// If `copy` was not written by `copy_to`.
    pub fn from_copy(copy: &[u8], memory: &mut impl Memory) -> Option<Self> {
        let mut collection = Self::new(ValueType::from_bits(copy[0]));
        if !collection.append_copy(copy, memory) {
            collection.elements.clear(memory);
            collection.scores.clear(memory);
            return None;
        }
        Some(collection)
    }

    /// Adds the next piece of a copy. Returns false if memory has run out midway. No command may run
    /// on the collection until it has all pieces.
    ///
    /// # Panics
    /// If `copy` was not written by `copy_to`.
    #[must_use]
    pub fn append_copy(&mut self, copy: &[u8], memory: &mut impl Memory) -> bool {
        let mut reader = Reader::new(&copy[1..]);
        self.group_count =
            Some(reader.u32().expect("a copy is whole")).filter(|it| *it != u32::MAX);
        while reader.left() > 0 {
            let Part { is_index, order, count, content } =
                Part::read(&mut reader).expect("a copy is whole");
            let sequence = if is_index { &mut self.scores } else { &mut self.elements };
            if count == PACKED {
                sequence.load_packed(content);
                continue;
            }
            let Some(id) = memory.allocate(content.len().max(1)) else { return false };
            memory.bytes_mut(id)[..content.len()].copy_from_slice(content);
            sequence.blocks_mut().push(Block { id, count, bytes: content.len() as u32, order });
            sequence.label(sequence.blocks().last(), memory);
        }
        true
    }
}
