//! Keeps a small hash or set in the order of insertion, as Redis' listpack does.
//!
//! The elements of one block are in that order. So a small collection that has outgrown its packed
//! form stays in a single block, which grows, and is divided by hash only when it is no longer small.

use super::{SPARE_DIVISOR, Sequence, WIDE_BLOCK_BYTES_MAX};
use crate::blocks::Place;
use crate::layout::{Layout, stored_bytes};
use crate::memory::{Memory, NoMemory};
use crate::thresholds::{ORDERED_BYTES_MAX, OrderLimits};

/// What a deadline adds to a field.
const TIMED_BYTES: usize = 10;
/// The default limit of a string in Redis' listpack.
const SHORT_STRING_BYTES: usize = 64;
/// Bounds the search for an element, whatever the thresholds are.
const ORDERED_COUNT_MAX: usize = 64 << 10;

/// The size that a collection is about to have.
#[derive(Clone, Copy)]
pub(crate) struct Growth {
    /// The number of elements afterwards.
    pub(crate) count: usize,
    pub(crate) limits: OrderLimits,
    /// The bytes that are added.
    pub(crate) bytes: usize,
}

impl Sequence {
    /// Prepares a hash or set for an insertion or replacement. Returns whether elements have moved,
    /// and must be found again. On failure, the elements and their order are unchanged.
    #[inline]
    pub(crate) fn prepare_growth(
        &mut self,
        growth: Growth,
        seed: u64,
        memory: &mut impl Memory,
    ) -> Result<bool, NoMemory> {
        if self.stays_packed(growth.bytes) || self.has_several_blocks() {
            return Ok(false);
        }
        if self.is_packed() {
            self.spread(memory)?;
        }
        let needed = self.bytes() + growth.bytes;
        let limits = growth.limits;
        if growth.count <= limits.count_max.min(ORDERED_COUNT_MAX)
            && self.are_short(growth.count, needed, limits)
        {
            if !self.has_capacity(Place::default(), growth.bytes, memory) {
                self.widen(Place::default(), needed + needed / SPARE_DIVISOR, memory)?;
            }
            return Ok(false);
        }
        // Halving such a block would leave its capacity, and with it a long search, for ever.
        let has_grown = self.bytes() > WIDE_BLOCK_BYTES_MAX
            && self.are_short(self.count(), self.bytes(), limits);
        if has_grown {
            self.distribute(seed, memory)?;
        }
        Ok(has_grown)
    }

    fn has_several_blocks(&self) -> bool {
        !self.is_packed() && self.blocks.last() != Place::default()
    }

    /// Whether `count` elements with this total size are short on average.
    fn are_short(&self, count: usize, bytes: usize, limits: OrderLimits) -> bool {
        let size_with = |string_bytes| match self.layout {
            Layout::Field => count * (2 * stored_bytes(string_bytes) + TIMED_BYTES),
            _ => count * stored_bytes(string_bytes),
        };
        bytes <= size_with(SHORT_STRING_BYTES).min(ORDERED_BYTES_MAX)
            || bytes <= size_with(limits.string_bytes_max).min(limits.bytes_max)
    }

    /// Moves the elements of the only block into blocks of the normal size.
    #[cold]
    fn distribute(&mut self, seed: u64, memory: &mut impl Memory) -> Result<(), NoMemory> {
        let all = self.elements(Place::default(), memory).to_vec();
        let mut divided = self.successor(self.layout);
        divided.spread(memory)?;
        (self.layout.elements(&all))
            .try_for_each(|element| divided.insert_hashed(element, seed, memory))
            .inspect_err(|_| divided.clear(memory))?;
        self.clear(memory);
        *self = divided;
        Ok(())
    }
}
