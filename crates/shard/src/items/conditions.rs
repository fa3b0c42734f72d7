//! Keeps the [condition](RowCondition) of a dirty item in the unused end of its chunk.
//!
//! ```text
//! item | states u8 | checksum u64 | (version u64 | digest u64)...
//! ```
//!
//! The condition thus shares the fate of its item: in a rollback, in a running snapshot, and across a
//! warm restart. No other code needs to know of it, because a dirty item is pinned, and so neither
//! moves nor grows. No mark is left to announce it. Instead, whatever stores a dirty item also writes or
//! erases the condition, and the checksum rules out the arbitrary bytes that release 0.2.0 has left there.

use std::ops::Range;

use super::Items;
use ringlane_memory::item::{self, Head};
use ringlane_types::backing::{ConditionBuffer, RowCondition, RowState, row_digest};

const HEADER_BYTES: usize = 9;
/// In place of the number of states: the item has no condition.
const ERASED: u8 = u8::MAX;

/// The bytes that a condition takes behind its item.
pub(crate) fn stored_bytes(condition: &RowCondition) -> usize {
    HEADER_BYTES + condition.states().len() * RowState::BYTES
}

impl Items {
    /// The encoded condition of an item that is or was dirty.
    #[cold]
    #[inline(never)]
    pub(crate) fn encoded_condition(&self, head: &Head) -> Option<&[u8]> {
        let unused = &self.memory()[self.unused_end(head)];
        let ([count, checksum @ ..], rest) = unused.split_first_chunk::<HEADER_BYTES>()?;
        let count = Some(usize::from(*count)).filter(|it| *it <= RowCondition::STATES_MAX)?;
        let states = rest.get(..count * RowState::BYTES)?;
        (*checksum == self.checksum(head, states)).then_some(states)
    }

    /// The condition of a dirty item; `None` if it may replace any row.
    pub(crate) fn condition(&self, head: &Head) -> Option<RowCondition> {
        RowCondition::decode(self.encoded_condition(head)?)
    }

    /// Whether the chunk of an item has space for this condition.
    pub(crate) fn fits_condition(&self, head: &Head, condition: &RowCondition) -> bool {
        stored_bytes(condition) <= self.unused_end(head).len()
    }

    /// Replaces the condition of an item with one that [fits](Items::fits_condition).
    pub(crate) fn write_condition(&mut self, head: &Head, condition: &RowCondition) {
        let buffer = &mut ConditionBuffer::default();
        let (states, unused) = (condition.encode(buffer), self.unused_end(head));
        let checksum = self.checksum(head, states);
        self.changing(|items| {
            let unused = &mut items.memory_mut()[unused];
            unused[0] = condition.states().len() as u8;
            unused[1..HEADER_BYTES].copy_from_slice(&checksum);
            unused[HEADER_BYTES..][..states.len()].copy_from_slice(states);
        });
    }

    /// Erases the condition that an earlier item may have left in the chunk.
    pub(crate) fn erase_condition(&mut self, head: &Head) {
        let unused = self.unused_end(head);
        if let Some(count) = self.memory_mut()[unused].first_mut() {
            *count = ERASED;
        }
    }

    fn unused_end(&self, head: &Head) -> Range<usize> {
        let chunk_bytes = match &self.recovered_chunks {
            Some(chunks) => chunks.bytes_of(head.item),
            None => self.slab.chunk_bytes_of(head.item),
        };
        let start = item::offset(head.item);
        start + head.shape(self.memory()).chunk_bytes()..start + chunk_bytes
    }

    fn checksum(&self, head: &Head, states: &[u8]) -> [u8; 8] {
        let [key, states] = [head.key(self.memory()), states].map(|it| row_digest(Some(it)));
        (key.rotate_left(1) ^ states).to_le_bytes()
    }
}
