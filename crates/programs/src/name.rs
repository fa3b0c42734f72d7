//! The name of a collection's element, which needs no allocation if it is short.

use std::cmp::Ordering;
use std::ops::Deref;

const SHORT_BYTES_MAX: usize = 23;

/// Bytes that sort as a slice does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    /// The bytes, then zeros, and at last the length. Two of these compare as a few numbers.
    Short([u8; SHORT_BYTES_MAX + 1]),
    Long(Box<[u8]>),
}

impl Name {
    pub(crate) const EMPTY: Self = Self::Short([0; SHORT_BYTES_MAX + 1]);

    /// Gives an empty name its bytes. Moving a name just after its bytes were written would stall the CPU.
    #[inline]
    pub(crate) fn fill(&mut self, bytes: &[u8]) {
        debug_assert!(self.is_empty(), "the padding must be zeros");
        match self {
            Self::Short(padded) if bytes.len() <= SHORT_BYTES_MAX => {
                padded[..bytes.len()].copy_from_slice(bytes);
                padded[SHORT_BYTES_MAX] = bytes.len() as u8;
            }
            _ => *self = Self::Long(bytes.into()),
        }
    }
}

impl From<&[u8]> for Name {
    #[inline]
    fn from(bytes: &[u8]) -> Self {
        let mut name = Self::EMPTY;
        name.fill(bytes);
        name
    }
}

impl From<Vec<u8>> for Name {
    fn from(bytes: Vec<u8>) -> Self {
        if bytes.len() > SHORT_BYTES_MAX { Self::Long(bytes.into()) } else { bytes[..].into() }
    }
}

impl From<Name> for Vec<u8> {
    fn from(name: Name) -> Self {
        match name {
            Name::Long(bytes) => bytes.into(),
            short => short.to_vec(),
        }
    }
}

impl Deref for Name {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Short(padded) => &padded[..padded[SHORT_BYTES_MAX].into()],
            Self::Long(bytes) => bytes,
        }
    }
}

impl AsRef<[u8]> for Name {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Ord for Name {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let (Self::Short(own), Self::Short(others)) = (self, other) else {
            return (**self).cmp(other);
        };
        let word = |bytes: &[u8], at: usize| u64::from_be_bytes(bytes.as_chunks().0[at]);
        let order = |at| word(own, at).cmp(&word(others, at));
        order(0).then_with(|| order(1)).then_with(|| order(2))
    }
}

impl PartialOrd for Name {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_seeded::prelude::*;

    proptest! {
        #[test]
        fn names_keep_their_bytes_and_their_order(
            prefix in prop::collection::vec(0..2u8, 0..26),
            ends in [prop::collection::vec(0..2u8, 0..4), prop::collection::vec(0..2u8, 0..4)],
        ) {
            let [one, other] = ends.map(|end| [&prefix[..], &end].concat());
            let name = Name::from(&one[..]);
            prop_assert_eq!(name.cmp(&other.clone().into()), one.cmp(&other));
            prop_assert_eq!(Vec::from(name), one);
        }
    }
}
