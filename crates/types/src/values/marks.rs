//! The status bits of an item, as stored and as reported by a read: mostly those of memcached's
//! meta protocol, such as fetched before, stale (`X`) and the right to recache (`W`, `Z`).

/// Item flags that a read reports, as of before the request where that matters. Each flag is one
/// bit, because most responses carry the flags and few need any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marks(u8);

impl Marks {
    /// Read before this request.
    pub const FETCHED: Self = Self(1);
    /// Marked stale by an invalidation (meta X).
    pub const STALE: Self = Self(1 << 1);
    /// This reader has won the right to refresh the item (meta W).
    pub const WON: Self = Self(1 << 2);
    /// Another reader had already won (meta Z).
    pub const WIN_SENT: Self = Self(1 << 3);
    /// The key came base64-encoded when it was stored.
    pub const BINARY_KEY: Self = Self(1 << 4);
    /// Read without a quorum, and perhaps outdated.
    pub const UNCONFIRMED: Self = Self(1 << 5);
    /// This read has brought an outdated replica up to date. The codec uses the bit below.
    pub const REPAIRED: Self = Self(1 << 7);
    /// All marks.
    pub const ALL: Self = Self(0b1011_1111);

    /// [`Marks::FETCHED`] as a stored bit, in an item.
    pub const FETCHED_BIT: u8 = 16;
    /// [`Marks::STALE`] as a stored bit, in an item and its copies.
    pub const STALE_BIT: u8 = 32;
    /// The win mark as a stored bit: a reader has won.
    pub const WON_BIT: u8 = 64;
    /// [`Marks::BINARY_KEY`] as a stored bit.
    pub const BINARY_KEY_BIT: u8 = 128;

    /// Converts an item's stored bits to marks. The bits are in the order of the marks, without
    /// [`Marks::WON`], which is not stored.
    #[inline]
    pub const fn stored(bits: u8) -> Self {
        Self(bits >> 4 & 0b11 | bits >> 3 & 0b11000)
    }

    /// The marks of these bits, as [`Marks::to_bits`] returned them; others are ignored.
    #[inline]
    pub const fn from_bits(bits: u8) -> Self {
        Self(bits & Self::ALL.0)
    }

    /// One bit each, for messages.
    #[inline]
    pub const fn to_bits(self) -> u8 {
        self.0
    }

    /// Whether `mark` is set.
    #[inline]
    pub const fn has(self, mark: Self) -> bool {
        self.0 & mark.0 != 0
    }

    /// Returns these marks with `mark` set or cleared.
    #[inline]
    #[must_use]
    pub const fn with(self, mark: Self, is_set: bool) -> Self {
        Self(if is_set { self.0 | mark.0 } else { self.0 & !mark.0 })
    }
}
