//! The hash slots of Redis' cluster protocol.
//!
//! Cluster-aware clients of Redis do not know nodes' points: they number 16,384 slots, and a node
//! tells them who owns which. For them a ring can place keys by slot.

use ringlane_types::key::hash_tag;

use super::Point;

/// Number of slots.
pub const SLOTS: u16 = 1 << SLOT_BITS;

const SLOT_BITS: u32 = 14;
/// Bits of a point below its slot.
const BITS_BELOW: u32 = u32::BITS - SLOT_BITS;

/// Tables of CRC-16/XMODEM: what a byte contributes that is followed by this many others.
const TABLES: [[u16; 256]; 8] = tables();

const fn tables() -> [[u16; 256]; 8] {
    const POLYNOMIAL: u16 = 0x1021;
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let (mut crc, mut bit) = ((byte as u16) << 8, 0);
        while bit < 8 {
            crc = if crc >> 15 == 1 { crc << 1 ^ POLYNOMIAL } else { crc << 1 };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut followers = 1;
    while followers < 8 {
        let mut byte = 0;
        while byte < 256 {
            let before = tables[followers - 1][byte];
            tables[followers][byte] = before << 8 ^ tables[0][(before >> 8) as usize];
            byte += 1;
        }
        followers += 1;
    }
    tables
}

/// The slot of `key`, which follows from its [`hash_tag`].
#[inline]
pub fn slot_of(key: &[u8]) -> u16 {
    slot_of_tag(hash_tag(key))
}

/// Eight bytes at a time: their look-ups do not wait for each other.
pub(super) fn slot_of_tag(tag: &[u8]) -> u16 {
    let (eights, rest) = tag.as_chunks::<8>();
    let crc = eights.iter().fold(0u16, |crc, eight| {
        let [high, low] = crc.to_be_bytes();
        let mut bytes = *eight;
        bytes[0] ^= high;
        bytes[1] ^= low;
        let each = bytes.iter().zip(TABLES.iter().rev());
        each.fold(0, |crc, (byte, table)| crc ^ table[usize::from(*byte)])
    });
    let step = |crc: u16, byte: &u8| crc << 8 ^ TABLES[0][usize::from((crc >> 8) as u8 ^ byte)];
    rest.iter().fold(crc, step) % SLOTS
}

/// Where the keys of a slot are: the first point of its range.
#[inline]
pub fn slot_point(slot: u16) -> Point {
    debug_assert!(slot < SLOTS);
    Point(u32::from(slot) << BITS_BELOW)
}

/// The last point of the slot's range in which `point` is.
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
