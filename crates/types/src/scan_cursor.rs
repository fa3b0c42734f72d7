//! The cursor of SCAN, which stays below 2^53 so that JavaScript and Lua can hold it in a double.
//!
//! ```text
//! node:16 | core:8 | position:29
//! ```

use std::fmt;

/// Bits of a position in a shard's scan. They cover 2^28 buckets, half of the largest shard.
const POSITION_BITS: u32 = 29;
const CORE_BITS: u32 = 8;

/// Where a scan continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCursor {
    /// Identifies a node of a cluster; 0 on a standalone node.
    pub node: u32,
    /// The core of that node.
    pub core: u32,
    /// The position in that core's shard.
    pub position: u64,
}

impl KeyCursor {
    /// Decodes any number that a client sends.
    pub fn of(number: u64) -> Self {
        Self {
            node: (number >> (POSITION_BITS + CORE_BITS)) as u32,
            core: (number >> POSITION_BITS) as u32 % (1 << CORE_BITS),
            position: number % (1 << POSITION_BITS),
        }
    }

    /// The number of terms after which their [tags](Self::tag_of) repeat.
    pub const TAG_PERIOD: u64 = u16::MAX as u64;

    /// The tag of the leader of a term. Each node has its keys in another order, so a leader must recognise
    /// the cursors of earlier ones. No two of 65,535 consecutive terms have the same tag, and none has 0.
    pub fn tag_of(term: u64) -> u16 {
        (term % Self::TAG_PERIOD) as u16 + 1
    }

    /// This cursor, if it has this `tag` as its node, or if the tag is 0. Otherwise that of a new scan.
    #[must_use]
    pub fn resumed(self, tag: u16) -> Self {
        let first = Self { node: tag.into(), ..Self::default() };
        if tag == 0 || self.node == first.node { self } else { first }
    }

    /// The number that the client gets.
    pub fn number(self) -> u64 {
        debug_assert!(self.position >> POSITION_BITS == 0 && self.core >> CORE_BITS == 0);
        (u64::from(self.node) << CORE_BITS | u64::from(self.core)) << POSITION_BITS | self.position
    }
}

/// The cursor of CLUSTERSCAN: `0` at the beginning and the end, and else `SLOT-{TAG}-NUMBER`.
///
/// Clients route by the hash tag, as with Valkey's cursors. Any node can continue the scan, so the
/// tag is always one of slot 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterCursor {
    /// The slot to which the scan is limited; 0 if there is none.
    pub slot: u16,
    /// The [`KeyCursor::number`].
    pub number: u64,
}

const CLUSTER_TAG: &str = "-{06S}-";

impl ClusterCursor {
    /// Parses what a client sends.
    pub fn parse(word: &[u8]) -> Option<Self> {
        if word == b"0" {
            return Some(Self::default());
        }
        let (slot, number) = str::from_utf8(word).ok()?.split_once(CLUSTER_TAG)?;
        Some(Self { slot: slot.parse().ok()?, number: number.parse().ok()? })
    }
}

impl fmt::Display for ClusterCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self { number: 0, .. } => f.write_str("0"),
            Self { slot, number } => write!(f, "{slot}{CLUSTER_TAG}{number}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greatest_cursor_is_exact_in_a_double() {
        let cursor = KeyCursor { node: u16::MAX.into(), core: 255, position: (1 << 29) - 1 };
        assert_eq!(KeyCursor::of(cursor.number() as f64 as u64), cursor);
    }
}
