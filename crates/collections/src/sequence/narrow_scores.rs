//! A compact encoding for a small sorted set. Scores that are all whole numbers take only the bytes
//! that the widest needs, and members of equal length lose their prefixes.
//!
//! As with the [fixed-width form](super::fixed_width), whose header this uses, commands see only the
//! plain form. Nodes of link version 18 cannot read it, so a replicated shard does not use it.
//!
//! ```text
//! form:4 | bytes of each score:6 | bytes of each member, or 0 if each has a prefix:6 | score, member ...
//! ```
//!
//! A score of eight bytes is a double, and a shorter one a little-endian signed integer. The widths stay
//! while every new element fits them.

use std::ops::Range;

use ringlane_types::PackedForm;

use super::fixed_width::{Even, STEP};
use crate::layout::{COUNT_BYTES, Layout, SCORE_BYTES, WIDE_PACKED_BYTES_MAX, member, score};

/// Longest member whose prefix is a single byte.
const PREFIXED_BYTES_MAX: usize = 253;
/// The score and the prefix of such a member in the plain form.
const HEAD_BYTES: usize = SCORE_BYTES + 1;
/// The bytes that an element with a short member is copied in, with whatever follows it.
const WINDOW_BYTES: usize = HEAD_BYTES + STEP;

/// The integer that a score stands for, if it is a whole number below 2^51. A cast would saturate, which
/// takes several times as long.
#[inline(always)]
fn rounded(score: f64) -> i64 {
    /// Between this and its neighbouring powers of two, doubles are one apart.
    const SHIFT: f64 = (3_u64 << 51) as f64;
    (score + SHIFT).to_bits().wrapping_sub(SHIFT.to_bits()).cast_signed()
}

/// Chooses the widths for the elements of `plain`. `None` if they would save nothing.
#[inline(never)]
fn widths_of(elements: &[u8]) -> Option<Even> {
    let length = member(elements).len();
    let mut magnitudes = 0;
    // The bits in which some score differs from its integer, and some length from the first.
    let mut inexact = 0;
    let mut uneven = 0;
    let mut rest = elements;
    while let Some((head, tail)) = rest.split_first_chunk::<HEAD_BYTES>() {
        let score = score(head);
        let bytes = usize::from(head[SCORE_BYTES]);
        let whole = rounded(score);
        // The comparison of bits keeps a negative zero.
        inexact |= (whole as f64).to_bits() ^ score.to_bits();
        magnitudes |= whole ^ whole >> 63;
        uneven |= bytes ^ length;
        if bytes > PREFIXED_BYTES_MAX {
            return None;
        }
        rest = &tail[bytes..];
    }
    let needed = (i64::BITS - magnitudes.leading_zeros()) as usize / 8 + 1;
    let second = if inexact == 0 { needed.min(SCORE_BYTES) } else { SCORE_BYTES };
    let are_even = uneven == 0 && (1..=STEP).contains(&length);
    (are_even || second < SCORE_BYTES)
        .then_some(Even { first: if are_even { length } else { 0 }, second })
}

/// Writes the narrow form of a sorted set's `plain` form. Returns false if there is none.
pub(crate) fn compact(plain: &[u8], packed: &mut Vec<u8>) -> bool {
    let elements = &plain[COUNT_BYTES..];
    let Some(widths) = Some(elements).filter(|it| !it.is_empty()).and_then(widths_of) else {
        return false;
    };
    packed.resize(plain.len() + WINDOW_BYTES, 0);
    packed[..COUNT_BYTES].copy_from_slice(&widths.header());
    let unused = write(elements, widths, &mut packed[COUNT_BYTES..]);
    packed.truncate(packed.len() - unused);
    true
}

/// Writes `elements` to `out`, which is longer by a window. Returns the number of unused bytes.
fn write(elements: &[u8], widths: Even, out: &mut [u8]) -> usize {
    match widths.second {
        SCORE_BYTES => narrow(elements, widths, f64::to_bits, out),
        _ => narrow(elements, widths, |score| rounded(score).cast_unsigned(), out),
    }
}

#[inline(never)]
fn narrow(
    mut elements: &[u8],
    Even { first, second }: Even,
    bits_of: impl Fn(f64) -> u64,
    mut out: &mut [u8],
) -> usize {
    let second = second.min(SCORE_BYTES);
    let start = second + usize::from(first == 0);
    while let Some((head, tail)) = elements.split_first_chunk::<HEAD_BYTES>() {
        let length = usize::from(head[SCORE_BYTES]);
        let window = out.first_chunk_mut::<WINDOW_BYTES>().expect("it has one to spare");
        window[..SCORE_BYTES].copy_from_slice(&bits_of(score(head)).to_le_bytes());
        // Without prefixes, the member takes this place.
        window[second] = head[SCORE_BYTES];
        match tail.first_chunk::<STEP>() {
            Some(chunk) if length <= STEP => window[start..start + STEP].copy_from_slice(chunk),
            _ => out[start..start + length].copy_from_slice(&tail[..length]),
        }
        out = &mut out[start + length..];
        elements = &tail[length..];
    }
    out.len()
}

/// Repeats in the narrow form `packed` that a `range` of its plain `elements` becomes `new`, which is one
/// element or none. `None`, without a change, if that does not fit the widths.
pub(crate) fn splice(
    elements: &[u8],
    range: Range<usize>,
    new: &[u8],
    packed: &mut Vec<u8>,
) -> Option<()> {
    let widths = Even::of(packed)?;
    let start = widths.second + usize::from(widths.first == 0);
    let mut element = [0; 2 * WINDOW_BYTES + PREFIXED_BYTES_MAX];
    let mut element_bytes = 0;
    if !new.is_empty() {
        let needed = widths_of(new)?;
        let fits = needed.second <= widths.second && [0, needed.first].contains(&widths.first);
        fits.then_some(())?;
        element_bytes = element.len() - write(new, widths, &mut element);
    }
    let narrowed = |bytes: &[u8]| {
        let count = match widths.first {
            0 => count_short(bytes),
            length => bytes.len() / (HEAD_BYTES + length),
        };
        bytes.len() - count * (HEAD_BYTES - start)
    };
    // An element that is appended needs no walk.
    let from = match range.start == elements.len() {
        true => packed.len(),
        false => COUNT_BYTES + narrowed(&elements[..range.start]),
    };
    let to = from + narrowed(&elements[range]);
    super::splice_bytes(packed, from..to, &element[..element_bytes]);
    Some(())
}

/// The number of plain elements, none of which has a long prefix.
fn count_short(elements: &[u8]) -> usize {
    debug_assert!(
        Layout::Ranked.elements(elements).all(|it| member(it).len() <= PREFIXED_BYTES_MAX)
    );
    let mut count = 0;
    let mut prefix = SCORE_BYTES;
    while let Some(length) = elements.get(prefix) {
        prefix += HEAD_BYTES + usize::from(*length);
        count += 1;
    }
    count
}

/// Writes the plain form of `packed`. `None` if it is malformed.
pub(crate) fn expand(packed: &[u8], plain: &mut Vec<u8>) -> Option<()> {
    let Even { first, second } = Even::of(packed)?;
    ((1..=SCORE_BYTES).contains(&second) && first <= STEP).then_some(())?;
    let start = second + usize::from(first == 0);
    let unused_bits = 64 - 8 * second;
    let head_of = |window: &[u8; WINDOW_BYTES]| {
        let bits = u64::from_le_bytes(*window.first_chunk().expect("it is longer"));
        let whole = (bits << unused_bits).cast_signed() >> unused_bits;
        let bits = if second == SCORE_BYTES { bits } else { (whole as f64).to_bits() };
        (bits.to_le_bytes(), if first > 0 { first as u8 } else { window[second] })
    };
    let mut rest = &packed[COUNT_BYTES..];
    let mut count = 0;
    let mut end = COUNT_BYTES;
    while !rest.is_empty() {
        plain.resize(plain.len().max(end + 2 * rest.len() + WINDOW_BYTES), 0);
        // Short members are copied with a fixed size, which needs no call.
        let mut out = &mut plain[end..];
        while let (Some(from), Some(to)) =
            (rest.first_chunk(), out.first_chunk_mut::<WINDOW_BYTES>())
            && let (score, length) = head_of(from)
            && usize::from(length) <= STEP
        {
            to[..SCORE_BYTES].copy_from_slice(&score);
            to[SCORE_BYTES] = length;
            to[HEAD_BYTES..].copy_from_slice(&from[start..start + STEP]);
            out = &mut out[HEAD_BYTES + usize::from(length)..];
            rest = &rest[start + usize::from(length)..];
            count += 1;
        }
        let unused = out.len();
        end = plain.len() - unused;
        if rest.is_empty() {
            break;
        }
        let mut window = [0; WINDOW_BYTES];
        window[..start].copy_from_slice(rest.get(..start)?);
        let (score, length) = head_of(&window);
        let (member, behind) = rest[start..].split_at_checked(length.into())?;
        plain.resize(plain.len().max(end + HEAD_BYTES + member.len()), 0);
        plain[end..end + SCORE_BYTES].copy_from_slice(&score);
        plain[end + SCORE_BYTES] = length;
        plain[end + HEAD_BYTES..][..member.len()].copy_from_slice(member);
        end += HEAD_BYTES + member.len();
        rest = behind;
        count += 1;
    }
    plain.resize(end, 0);
    (end <= WIDE_PACKED_BYTES_MAX).then_some(())?;
    plain[..COUNT_BYTES].copy_from_slice(&PackedForm::Plain.header(count));
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::push_ranked;
    use ringlane_seeded::prelude::*;

    fn plain_of(members: &[(f64, usize)]) -> Vec<u8> {
        let mut plain = PackedForm::Plain.header(members.len()).to_vec();
        members.iter().for_each(|(score, bytes)| push_ranked(&mut plain, *score, &vec![7; *bytes]));
        plain
    }

    #[test]
    fn scores_take_the_bytes_that_the_widest_needs() {
        let bytes_of = |members: &[(f64, usize)]| {
            let mut packed = Vec::new();
            compact(&plain_of(members), &mut packed).then(|| packed.len() - COUNT_BYTES)
        };
        assert_eq!(bytes_of(&[(-128.0, 4), (127.0, 4)]), Some(2 * 5));
        assert_eq!(bytes_of(&[(0.0, 4), (128.0, 4)]), Some(2 * 6));
        assert_eq!(bytes_of(&[(1.0, 0), (1.8e12, 4)]), Some(2 * 7 + 4));
        assert_eq!(bytes_of(&[(-0.0, 4), (1.0, 4)]), Some(2 * 12));
        assert_eq!(bytes_of(&[(-1.8e15, 4), (1.8e15, 4)]), Some(2 * 11));
        assert_eq!(bytes_of(&[(f64::INFINITY, 4), (1.8e18, 4)]), Some(2 * 12));
        assert_eq!(bytes_of(&[(0.5, 3), (1.0, 4)]), None);
        assert_eq!(bytes_of(&[(1.0, 254)]), None);
    }

    #[test]
    fn many_tiny_members_expand_into_a_used_buffer() {
        let plain = plain_of(&[(1.0, 1); 300]);
        let (mut packed, mut expanded) = (vec![9; 5000], vec![9; 10]);
        assert!(compact(&plain, &mut packed));
        assert_eq!((expand(&packed, &mut expanded), expanded), (Some(()), plain));
    }

    proptest! {
        #[test]
        fn a_splice_of_the_narrow_form_equals_that_of_the_plain_form(
            mut members in prop::collection::vec((-70_000..70_000, 3..5usize), 1..8),
            new in prop::option::of((-70_000..70_000, prop::sample::select(&[3, 4, 253, 254][..]))),
            divisor in prop::sample::select(&[1.0, 1.0, 1000.0][..]),
            first in 0..8usize,
            removed in 0..3usize,
        ) {
            let plain_with = |members: &[(i32, usize)]| {
                plain_of(&Vec::from_iter(members.iter().map(|it| (f64::from(it.0) / divisor, it.1))))
            };
            let elements_of = |members: &[(i32, usize)]| plain_with(members).split_off(COUNT_BYTES);
            let first = first.min(members.len());
            let end = members.len().min(first + removed);
            let range = elements_of(&members[..first]).len()..elements_of(&members[..end]).len();
            let mut packed = Vec::new();
            if compact(&plain_with(&members), &mut packed) {
                let added = elements_of(new.as_slice());
                match splice(&elements_of(&members), range, &added, &mut packed) {
                    Some(()) => _ = members.splice(first..end, new),
                    None => prop_assert!(new.is_some(), "a removal always fits"),
                }
                let mut expanded = Vec::new();
                prop_assert_eq!(expand(&packed, &mut expanded), Some(()));
                prop_assert_eq!(expanded, plain_with(&members));
            }
        }

        #[test]
        fn what_was_compacted_expands_to_the_same_bytes(
            members in prop::collection::vec((any::<i64>(), 0..64, 0..300usize), 1..12),
            bytes_max in prop::sample::select(&[3, 40, 300][..]),
            divisor in prop::sample::select(&[1.0, 1.0, 2.0, 0.0][..]),
            length in prop::option::of(0..40usize),
        ) {
            let member = |(bits, shift, bytes): &(i64, i32, usize)| {
                ((bits >> shift | 1) as f64 / divisor, length.unwrap_or(bytes % bytes_max))
            };
            let plain = plain_of(&Vec::from_iter(members.iter().map(member)));
            let (mut packed, mut expanded) = (Vec::new(), Vec::new());
            if compact(&plain, &mut packed) {
                prop_assert_eq!((expand(&packed, &mut expanded), expanded), (Some(()), plain));
                prop_assert_eq!(crate::Collection::packed_count(&packed), members.len());
            }
        }
    }
}
