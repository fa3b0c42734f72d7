//! A compact encoding for small collections whose elements all have the same lengths, such as ids
//! and digests. The lengths are stored only once.
//!
//! Commands never see this encoding: they work on a copy of a small collection anyway, and the copy
//! has the per-element lengths restored.
//!
//! ```text
//! form:4 | bytes of each value of a hash:6 | bytes of each first string:6 | the strings
//! ```
//!
//! A sorted set uses the same header for [narrow scores](super::narrow_scores).

use ringlane_types::PackedForm;

use crate::layout::{COUNT_BYTES, Layout};

/// Maximum string length, and the size of one copy step. Longer strings would save little.
pub(crate) const STEP: usize = 32;

/// The lengths of the strings of each element.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Even {
    pub(crate) first: usize,
    pub(crate) second: usize,
}

impl Even {
    /// Returns the lengths in the header of `packed`, if it uses this encoding.
    #[inline]
    pub(crate) fn of(packed: &[u8]) -> Option<Self> {
        let (form, number) = PackedForm::of(packed)?;
        (form == PackedForm::Even).then_some(Self { first: number & 63, second: number >> 6 })
    }

    pub(crate) fn header(self) -> [u8; COUNT_BYTES] {
        PackedForm::Even.header(self.second << 6 | self.first)
    }

    /// Whether `packed` consists of whole elements of `layout`, and its plain form also fits.
    pub(crate) fn is_sound(self, layout: Layout, packed: &[u8]) -> bool {
        let has_parts = layout == Layout::Field
            || matches!(layout, Layout::Listed | Layout::Member) && self.second == 0;
        has_parts
            && (1..=STEP).contains(&self.first)
            && self.second <= STEP
            && (packed.len() - COUNT_BYTES).is_multiple_of(self.first + self.second)
            && self.count(packed) * self.stride(layout) <= layout.packed_bytes_max(false)
    }

    pub(crate) fn count(self, packed: &[u8]) -> usize {
        if self.first == 0 {
            return count_prefixed(self, packed);
        }
        (packed.len() - COUNT_BYTES) / (self.first + self.second)
    }

    /// The size of an element in the plain form, including its lengths.
    fn stride(self, layout: Layout) -> usize {
        self.first + self.second + if layout == Layout::Member { 1 } else { 2 }
    }

    /// Writes the plain form of `packed`.
    pub(crate) fn expand(self, layout: Layout, packed: &[u8], plain: &mut Vec<u8>) {
        let Self { first, second } = self;
        let count = self.count(packed);
        let stride = self.stride(layout);
        let mut from = COUNT_BYTES;
        let mut to = COUNT_BYTES;
        plain.resize(COUNT_BYTES + count * stride + STEP, 0);
        plain[..COUNT_BYTES].copy_from_slice(&PackedForm::Plain.header(count));
        for _ in 0..count {
            plain[to] = first as u8;
            copy(&packed[from..], &mut plain[to + 1..], first);
            // A list element ends with its own size, including the length prefix.
            plain[to + 1 + first] = if layout == Layout::Field { second } else { first + 1 } as u8;
            if second > 0 {
                copy(&packed[from + first..], &mut plain[to + first + 2..], second);
            }
            from = from + first + second;
            to += stride;
        }
        plain.truncate(to);
    }

    /// Writes the fixed-width form of `plain`. Returns false if there is none.
    pub(crate) fn compact(layout: Layout, plain: &[u8], packed: &mut Vec<u8>) -> bool {
        let Some(even) = Self::lengths_of(layout, plain) else { return false };
        let Self { first, second } = even;
        let mut to = COUNT_BYTES;
        packed.resize(plain.len() + STEP, 0);
        packed[..COUNT_BYTES].copy_from_slice(&even.header());
        for from in (COUNT_BYTES..plain.len()).step_by(even.stride(layout)) {
            if usize::from(plain[from]) != first
                || layout == Layout::Field && usize::from(plain[from + 1 + first]) != second
            {
                return false;
            }
            copy(&plain[from + 1..], &mut packed[to..], first);
            if second > 0 {
                copy(&plain[from + first + 2..], &mut packed[to + first..], second);
            }
            to += first + second;
        }
        packed.truncate(to);
        true
    }

    /// Returns the first element's lengths, if the total size allows all elements to match them.
    fn lengths_of(layout: Layout, plain: &[u8]) -> Option<Self> {
        let (form, count) = PackedForm::of(plain)?;
        if form != PackedForm::Plain || layout == Layout::Ranked || count < 2 {
            return None;
        }
        let first = Some(usize::from(plain[COUNT_BYTES])).filter(|it| (1..=STEP).contains(it))?;
        let second =
            if layout == Layout::Field { plain[COUNT_BYTES + 1 + first].into() } else { 0 };
        let even = Self { first, second };
        (second <= STEP && COUNT_BYTES + count * even.stride(layout) == plain.len()).then_some(even)
    }
}

/// Copies at least `bytes` bytes: a fixed-size copy needs no call and no loop.
#[inline]
fn copy(from: &[u8], to: &mut [u8], bytes: usize) {
    match from.first_chunk::<STEP>() {
        Some(step) => to[..STEP].copy_from_slice(step),
        None => to[..bytes].copy_from_slice(&from[..bytes]),
    }
}

/// The number of members of a form in which each has a prefix.
fn count_prefixed(widths: Even, packed: &[u8]) -> usize {
    let next = |at: &usize| Some(at + widths.second + 1 + usize::from(packed[at + widths.second]));
    let next = |at: &usize| next(at).filter(|end| *end < packed.len());
    std::iter::successors(Some(COUNT_BYTES), next).count()
}
