//! How long a value a requester can take.

/// Maximum bytes of a value that may be returned now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplyLimit(pub u32);

impl ReplyLimit {
    /// Enough for every value.
    pub const FULL: Self = Self(u32::MAX);

    /// In a cluster, that of a request that has come back with [`NEEDS_SLICES`]. It takes any answer that is made as a
    /// whole, or a [ticket](crate::data::NextPart) for one.
    pub const IN_SLICES: Self = Self(u32::MAX - 2);
    /// The same if it also takes an answer in parts.
    pub const IN_PARTS: Self = Self(u32::MAX - 1);

    /// Whether it is one of those two.
    #[inline]
    pub fn has_time(self) -> bool {
        self == Self::IN_SLICES || self == Self::IN_PARTS
    }

    /// An allowance of `bytes`; unlimited from 4 GiB on.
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

/// Set in the length by which a request comes back undone if it needs time as well as room: it has to be performed
/// in slices, while its key is locked. No value is that long.
pub const NEEDS_SLICES: u32 = 1 << 31;
