//! The size limits up to which a collection stays packed in a single string, like Redis'
//! `*-max-listpack-*` settings.

use ringlane_types::ValueType;

/// The Redis settings of the same names. Regardless of them, a packed form never exceeds about
/// 2,000 bytes (twice that for integers), because each command copies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// Most elements of a list. Redis' negative numbers stand for 4 KiB and more, so they set no limit here.
    pub list_size: i32,
    /// Most fields of a hash.
    pub hash_entries: u32,
    /// Longest field or value of a hash, in bytes.
    pub hash_value: u32,
    /// Most members of a set of integers.
    pub intset_entries: u32,
    /// Most members of any other set.
    pub set_entries: u32,
    /// Longest member of a set, in bytes.
    pub set_value: u32,
    /// Most members of a sorted set.
    pub zset_entries: u32,
    /// Longest member of a sorted set, in bytes.
    pub zset_value: u32,
}

impl Default for Thresholds {
    /// Redis' defaults, except for its 64-byte value limits: a session with one longer value would
    /// take a 2 KiB block.
    fn default() -> Self {
        Self {
            list_size: -2,
            hash_entries: 512,
            hash_value: 1024,
            intset_entries: 512,
            set_entries: 128,
            set_value: 1024,
            zset_entries: 128,
            zset_value: 1024,
        }
    }
}

impl Thresholds {
    /// Whether a collection of `count` elements with a string of `bytes` may be packed.
    #[inline]
    pub(crate) fn allow(&self, value_type: ValueType, count: usize, bytes: usize) -> bool {
        let (count_max, bytes_max) = match value_type {
            ValueType::Hash => (self.hash_entries, self.hash_value),
            ValueType::Set => (self.set_entries, self.set_value),
            ValueType::SortedSet => (self.zset_entries, self.zset_value),
            _ => (self.list_size.cast_unsigned().max(1), u32::MAX),
        };
        count <= count_max as usize && bytes <= bytes_max as usize
    }
}
