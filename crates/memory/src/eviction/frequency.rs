//! Stores an eviction policy's use count in the lowest bits of an item's access time.
//!
//! The access time's resolution of 8 ms is finer than needed. With a use count the time is exact to
//! 256 ms, and the item does not grow. A policy based on time alone uses all bits for the time, and
//! pays nothing extra per hit.

use crate::item;
use ringlane_types::time::Instant;

/// The bits available to a counting policy.
pub(crate) const FREQUENCY_MASK: u32 = 31;

/// Builds an access time from `now` and `frequency`.
#[inline]
pub(super) fn with(now: Instant, frequency: u32) -> u32 {
    debug_assert!(frequency <= FREQUENCY_MASK);
    item::stamp(now) & !FREQUENCY_MASK | frequency
}

/// Returns the access time after a use at `stamp`. Each use sets one more low bit of `mask`; with
/// an empty mask, the result is just the time.
#[inline(always)]
pub fn count(accessed: u32, mask: u32, stamp: u32) -> u32 {
    stamp & !mask | (accessed << 1 | 1) & mask
}

/// The frequency in an access time.
#[inline]
pub(super) fn of(accessed: u32) -> u32 {
    accessed & FREQUENCY_MASK
}
