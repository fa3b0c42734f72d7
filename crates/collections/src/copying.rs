//! Serializes a collection for transfer to another core, by copying its blocks unchanged.
//!
//! ```text
//! type u8 | for its elements, then for its scores: number of blocks u32 | packed form u32 + bytes, or
//!           order u64, count u32, bytes u32 + bytes for each block
//! ```
//!
//! All cores of a process hash elements the same way, so the receiver does not have to reorder
//! them.

use crate::blocks::Block;
use crate::memory::{Memory, NoMemory};
use crate::sequence::Sequence;
use crate::{Collection, ValueType};

impl Collection {
    /// Appends the serialized collection to `copy`.
    pub fn copy_to(&mut self, memory: &impl Memory, copy: &mut Vec<u8>) {
        copy.push(self.value_type as u8);
        for sequence in [&mut self.elements, &mut self.scores] {
            copy.extend_from_slice(&(sequence.blocks().len() as u32).to_le_bytes());
            if let Some(packed) = sequence.packed() {
                copy.extend_from_slice(&(packed.len() as u32).to_le_bytes());
                copy.extend_from_slice(packed);
            }
            for Block { id, count, bytes, order } in sequence.blocks().iter() {
                copy.extend_from_slice(&order.to_le_bytes());
                copy.extend_from_slice(&count.to_le_bytes());
                copy.extend_from_slice(&bytes.to_le_bytes());
                copy.extend_from_slice(&memory.bytes(*id)[..*bytes as usize]);
            }
        }
    }

    /// Rebuilds a collection from `copy`. Returns `None` when out of memory.
    ///
    /// # Panics
    /// If `copy` was not written by `copy_to`.
    pub fn from_copy(mut copy: &[u8], memory: &mut impl Memory) -> Option<Self> {
        let value_type = ValueType::from_bits(take::<1>(&mut copy)[0]);
        let mut collection = Self::new(value_type);
        let Self { elements, scores, .. } = &mut collection;
        let is_whole =
            fill(elements, &mut copy, memory).and_then(|()| fill(scores, &mut copy, memory));
        if is_whole.is_err() {
            elements.clear(memory);
            scores.clear(memory);
            return None;
        }
        Some(collection)
    }
}

fn fill(
    sequence: &mut Sequence,
    copy: &mut &[u8],
    memory: &mut impl Memory,
) -> Result<(), NoMemory> {
    let blocks = u32::from_le_bytes(take(copy));
    if blocks == 0 {
        let length = u32::from_le_bytes(take(copy)) as usize;
        let (packed, rest) = copy.split_at(length);
        sequence.load_packed(packed);
        *copy = rest;
    }
    for _ in 0..blocks {
        let order = u64::from_le_bytes(take(copy));
        let (count, bytes) = (u32::from_le_bytes(take(copy)), u32::from_le_bytes(take(copy)));
        let (content, rest) = copy.split_at(bytes as usize);
        let id = memory.allocate(content.len().max(1)).ok_or(NoMemory)?;
        memory.bytes_mut(id)[..content.len()].copy_from_slice(content);
        sequence.blocks_mut().push(Block { id, count, bytes, order });
        sequence.label(sequence.blocks().last(), memory);
        *copy = rest;
    }
    Ok(())
}

fn take<const N: usize>(copy: &mut &[u8]) -> [u8; N] {
    let (bytes, rest) = copy.split_first_chunk().expect("a copy is whole");
    *copy = rest;
    *bytes
}
