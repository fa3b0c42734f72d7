//! The size limits up to which a collection stays packed in a single string, like Redis'
//! `*-max-listpack-*` settings.

use ringlane_types::ValueType;

/// The default of `*-max-listpack-value`.
const VALUE_BYTES: u32 = 1024;
/// The most bytes that keep their order with strings above Redis' default limit: with the default
/// [`VALUE_BYTES`], and with any other. Ordered elements are searched one by one.
const DEFAULT_ORDERED_BYTES: usize = 32 << 10;
pub(crate) const ORDERED_BYTES_MAX: usize = 4 << 20;

/// The Redis settings of the same names. Regardless of them, a packed form never exceeds
/// 4,000 bytes, because each command copies it.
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
    /// take a block of 1 KiB.
    fn default() -> Self {
        Self {
            list_size: -2,
            hash_entries: 512,
            hash_value: VALUE_BYTES,
            intset_entries: 512,
            set_entries: 128,
            set_value: VALUE_BYTES,
            zset_entries: 128,
            zset_value: VALUE_BYTES,
        }
    }
}

/// The size up to which a hash or set keeps the order of insertion.
#[derive(Clone, Copy)]
pub(crate) struct OrderLimits {
    pub(crate) count_max: usize,
    pub(crate) string_bytes_max: usize,
    /// The total size up to which strings may be longer than Redis allows by default.
    pub(crate) bytes_max: usize,
}

impl Thresholds {
    /// The limits within which a hash or set keeps its order, as in Redis' listpack.
    pub(crate) fn order_limits(&self, value_type: ValueType) -> OrderLimits {
        let (count_max, value_bytes) = self.of(value_type);
        let is_default = value_bytes == VALUE_BYTES;
        OrderLimits {
            count_max: count_max as usize,
            string_bytes_max: value_bytes as usize,
            bytes_max: if is_default { DEFAULT_ORDERED_BYTES } else { ORDERED_BYTES_MAX },
        }
    }

    /// Whether a collection of `count` elements with a string of `bytes` may be packed.
    #[inline]
    pub(crate) fn allow(&self, value_type: ValueType, count: usize, bytes: usize) -> bool {
        let (count_max, bytes_max) = self.of(value_type);
        count <= count_max as usize && bytes <= bytes_max as usize
    }

    /// The most elements, and the longest string.
    #[inline]
    fn of(&self, value_type: ValueType) -> (u32, u32) {
        match value_type {
            ValueType::Hash => (self.hash_entries, self.hash_value),
            ValueType::Set => (self.set_entries, self.set_value),
            ValueType::SortedSet => (self.zset_entries, self.zset_value),
            _ => (self.list_size.cast_unsigned().max(1), u32::MAX),
        }
    }
}
