//! The hash slots of the Redis Cluster protocol.
//!
//! Cluster-aware Redis clients know nothing of ring points: they use 16,384 slots, and ask a node
//! for the owner of each slot. For these clients a ring can place keys by slot.

use crc::{CRC_16_XMODEM, Crc, Table};
use ringlane_types::key::hash_tag;

use super::Point;

/// Number of slots.
pub const SLOTS: u16 = 1 << SLOT_BITS;

const SLOT_BITS: u32 = 14;
/// Bits of a point below its slot.
const BITS_BELOW: u32 = u32::BITS - SLOT_BITS;

static CRC_16: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// The slot of `key`, which follows from its [`hash_tag`].
#[inline]
pub fn slot_of(key: &[u8]) -> u16 {
    slot_of_tag(hash_tag(key))
}

/// The slot of all keys with this hash tag.
pub(super) fn slot_of_tag(tag: &[u8]) -> u16 {
    CRC_16.checksum(tag) % SLOTS
}

/// Where the keys of a slot are: the first point of its range.
#[inline]
pub fn slot_point(slot: u16) -> Point {
    debug_assert!(slot < SLOTS);
    Point(u32::from(slot) << BITS_BELOW)
}

/// The last point of the slot that contains `point`.
pub(super) fn end_of_slot(point: Point) -> Point {
    Point(point.0 | ((1 << BITS_BELOW) - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// CRC-16/XMODEM bit by bit.
    fn plain(bytes: &[u8]) -> u16 {
        bytes.iter().fold(0, |crc, byte| {
            (0..8).fold(crc ^ u16::from(*byte) << 8, |crc, _| {
                if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 }
            })
        })
    }

    #[test]
    fn keys_have_the_slots_that_redis_gives_them() {
        assert_eq!(plain(b"123456789"), 0x31c3, "the check value of CRC-16/XMODEM");
        for (key, slot) in [(&b"foo"[..], 12182), (b"bar", 5061), (b"", 0), (b"{foo}bar", 12182)] {
            assert_eq!(slot_of(key), slot, "{}", key.escape_ascii());
        }
        let bytes: Vec<u8> = (0..=255u8).map(|n| n.wrapping_mul(37) ^ 0xa5).collect();
        for length in 0..=bytes.len() {
            assert_eq!(slot_of_tag(&bytes[..length]), plain(&bytes[..length]) % SLOTS, "{length}");
        }
    }
}
