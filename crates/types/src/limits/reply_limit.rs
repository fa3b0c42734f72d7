//! The reply limit: the longest value that a read may return, given the memory that its connection
//! has for replies.
//!
//! A longer value stays in its shard, and the read is repeated later.

/// Maximum bytes of a value that may be returned now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplyLimit(pub u32);

impl ReplyLimit {
    /// Enough for every value.
    pub const FULL: Self = Self(u32::MAX);

    /// In a cluster, the limit of a request that is repeated after [`NEEDS_SLICES`]. The requester
    /// takes any reply that is built in one piece, or a [ticket](crate::data::NextPart) for such a
    /// reply.
    pub const IN_SLICES: Self = Self(u32::MAX - 2);
    /// Like `IN_SLICES`, but the requester also takes a reply in parts.
    pub const IN_PARTS: Self = Self(u32::MAX - 1);

    /// Whether this is `IN_SLICES` or `IN_PARTS`.
    #[inline]
    pub fn has_time(self) -> bool {
        self == Self::IN_SLICES || self == Self::IN_PARTS
    }

    /// Creates a limit of `bytes`; unlimited from 4 GiB on.
    pub fn of(bytes: usize) -> Self {
        if bytes < Self::IN_SLICES.0 as usize { Self(bytes as u32) } else { Self::FULL }
    }

    /// Whether it is limited.
    #[inline]
    pub fn is_limited(self) -> bool {
        self != Self::FULL
    }
}

impl Default for ReplyLimit {
    fn default() -> Self {
        Self::FULL
    }
}

/// A bit in the length that is returned for an unexecuted request. The bit means that the request
/// needs time as well as reply capacity: it must run in slices while its key is locked. No real
/// value is that long.
pub const NEEDS_SLICES: u32 = 1 << 31;
