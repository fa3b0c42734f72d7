//! Encodes a block's *label* in the unused header bytes of its slab chunk. The label holds the
//! block's position, element count and size, from which a warm restart rebuilds a large collection.
//!
//! ```text
//!  0          4                                      12     13                    16
//!  | item u32 | place:48 | count, lower 16 bits       | kind | count:3, bytes:20, scores:1 |
//! ```

use super::{KEY_LEN_AT, offset, read_u32, write_u32};
use ringlane_collections::BlockLabel;
use ringlane_types::Memory;
use ringlane_types::request::ItemRef;

/// Labels a piece. Its bytes and its elements are both below 2^19.
pub fn write_label(memory: &mut Memory, piece: ItemRef, label: BlockLabel) {
    let BlockLabel { place, count, bytes, is_scores } = label;
    debug_assert!(place < 1 << 48 && count < 1 << 19 && bytes < 1 << 20);
    let at = offset(piece);
    let low = place | u64::from(count) << 48;
    memory[at + 4..at + KEY_LEN_AT].copy_from_slice(&low.to_le_bytes());
    let high = count >> 16 | bytes << 3 | u32::from(is_scores) << 23;
    let kind = u32::from(memory[at + KEY_LEN_AT]);
    write_u32(memory, at + KEY_LEN_AT, kind | high << 8);
}

/// The label of a piece that has one.
pub fn label(memory: &Memory, piece: ItemRef) -> BlockLabel {
    let at = offset(piece);
    let low = u64::from_le_bytes(memory[at + 4..at + KEY_LEN_AT].try_into().expect("eight bytes"));
    let high = read_u32(memory, at + KEY_LEN_AT) >> 8;
    BlockLabel {
        place: low & ((1 << 48) - 1),
        count: (low >> 48) as u32 | (high & 7) << 16,
        bytes: high >> 3 & 0xf_ffff,
        is_scores: high >> 23 != 0,
    }
}
