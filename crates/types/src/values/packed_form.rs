//! The encodings of a small collection that is packed into a single value, like Redis' listpack and
//! intset.

/// The encoding of a packed value: the top four bits of its little-endian two-byte header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PackedForm {
    /// Each string is prefixed with its length.
    Plain,
    /// Like `Plain`, for a hash with fields that expire.
    Timed,
    /// All elements have the same lengths, which are stored once.
    Even,
    /// A set of whole numbers of this many bytes each (2, 4 or 8), in order.
    Integers(u8),
}

impl PackedForm {
    /// The form of `packed`, and the other twelve bits: the number of elements, or [their lengths](Self::Even).
    #[inline]
    pub fn of(packed: &[u8]) -> Option<(Self, usize)> {
        let header = u16::from_le_bytes(*packed.first_chunk()?);
        let form = match header >> 12 {
            0 => Self::Plain,
            1 => Self::Timed,
            code @ (2 | 4 | 8) => Self::Integers(code as u8),
            3 => Self::Even,
            _ => return None,
        };
        Some((form, usize::from(header & 0xfff)))
    }

    /// The first two bytes of a value of this form.
    #[inline]
    pub fn header(self, number: usize) -> [u8; 2] {
        debug_assert!(number <= 0xfff);
        let code = match self {
            Self::Plain => 0,
            Self::Timed => 1,
            Self::Integers(width) => u16::from(width),
            Self::Even => 3,
        };
        (code << 12 | number as u16).to_le_bytes()
    }
}
