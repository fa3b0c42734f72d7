//! How long a value a requester can take.

/// Maximum bytes of a value that may be returned now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Allowance(pub u32);

impl Allowance {
    /// Enough for every value.
    pub const FULL: Self = Self(u32::MAX);

    /// An allowance of `bytes`; unlimited from 4 GiB on.
    pub fn of(bytes: usize) -> Self {
        Self(u32::try_from(bytes).unwrap_or(u32::MAX))
    }

    /// Whether it is limited.
    #[inline]
    pub fn is_limited(self) -> bool {
        self != Self::FULL
    }
}

impl Default for Allowance {
    fn default() -> Self {
        Self::FULL
    }
}

/// Set in the length by which a request comes back undone if it needs time as well as room: it has to be performed
/// in slices, while its key is locked. No value is that long.
pub const NEEDS_SLICES: u32 = 1 << 31;
