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
//! A score of eight bytes is a double, and a shorter one a little-endian signed integer.

use ringlane_types::PackedForm;

use super::fixed_width::{Even, STEP};
use crate::layout::{COUNT_BYTES, SCORE_BYTES, WIDE_PACKED_BYTES_MAX, member, score};

/// Longest member whose prefix is a single byte.
const PREFIXED_BYTES_MAX: usize = 253;
/// The score and the prefix of such a member in the plain form.
const HEAD_BYTES: usize = SCORE_BYTES + 1;

/// Chooses the widths for the elements of `plain`. `None` if they would save nothing.
fn widths_of(elements: &[u8]) -> Option<Even> {
    let length = member(elements).len();
    let mut magnitudes = 0;
    let mut are_whole = true;
    let mut are_even = (1..=STEP).contains(&length);
    let mut rest = elements;
    while let Some((head, tail)) = rest.split_first_chunk::<HEAD_BYTES>() {
        let score = score(head);
        let bytes = usize::from(head[SCORE_BYTES]);
        let whole = score as i64;
        // The comparison of bits keeps a negative zero.
        are_whole &= (whole as f64).to_bits() == score.to_bits();
        magnitudes |= whole ^ whole >> 63;
        are_even &= bytes == length;
        if bytes > PREFIXED_BYTES_MAX {
            return None;
        }
        rest = &tail[bytes..];
    }
    let needed = (i64::BITS - magnitudes.leading_zeros()) as usize / 8 + 1;
    let second = if are_whole { needed.min(SCORE_BYTES) } else { SCORE_BYTES };
    (are_even || second < SCORE_BYTES)
        .then_some(Even { first: if are_even { length } else { 0 }, second })
}

/// Writes the narrow form of a sorted set's `plain` form. Returns false if there is none.
pub(crate) fn compact(plain: &[u8], packed: &mut Vec<u8>) -> bool {
    let elements = &plain[COUNT_BYTES..];
    let Some(widths) = Some(elements).filter(|it| !it.is_empty()).and_then(widths_of) else {
        return false;
    };
    let Even { first, second } = widths;
    packed.clear();
    packed.extend_from_slice(&widths.header());
    let mut rest = elements;
    while let Some((head, tail)) = rest.split_first_chunk::<HEAD_BYTES>() {
        let score = score(head);
        let bits = if second == SCORE_BYTES { score.to_bits() } else { score as i64 as u64 };
        let length = head[SCORE_BYTES];
        append::<SCORE_BYTES>(packed, &bits.to_le_bytes(), second);
        if first == 0 {
            packed.push(length);
        }
        append::<STEP>(packed, tail, length.into());
        rest = &tail[length.into()..];
    }
    true
}

/// Appends the first `bytes` of `from`. Up to `N` of them take one copy of a fixed size, which needs no call.
#[inline(always)]
fn append<const N: usize>(to: &mut Vec<u8>, from: &[u8], bytes: usize) {
    let end = to.len() + bytes;
    match from.first_chunk::<N>() {
        Some(chunk) if bytes <= N => to.extend_from_slice(chunk),
        _ => to.extend_from_slice(&from[..bytes]),
    }
    to.truncate(end);
}

/// Writes the plain form of `packed`. `None` if it is malformed.
pub(crate) fn expand(packed: &[u8], plain: &mut Vec<u8>) -> Option<()> {
    let Even { first, second } = Even::of(packed)?;
    ((1..=SCORE_BYTES).contains(&second) && first <= STEP).then_some(())?;
    let mut rest = &packed[COUNT_BYTES..];
    let mut count = 0;
    let unused_bits = 64 - 8 * second;
    plain.clear();
    plain.extend_from_slice(&[0; COUNT_BYTES]);
    while !rest.is_empty() {
        let bits = match rest.first_chunk() {
            Some(word) => u64::from_le_bytes(*word),
            None => rest.iter().rfold(0, |sum, it| sum << 8 | u64::from(*it)),
        };
        rest = rest.get(second..)?;
        let whole = (bits << unused_bits).cast_signed() >> unused_bits;
        let bits = if second == SCORE_BYTES { bits } else { (whole as f64).to_bits() };
        let length = if first > 0 { first as u8 } else { *rest.split_off_first()? };
        plain.extend_from_slice(&bits.to_le_bytes());
        plain.push(length);
        let behind = rest.get(length.into()..)?;
        append::<STEP>(plain, rest, length.into());
        rest = behind;
        count += 1;
    }
    (plain.len() <= WIDE_PACKED_BYTES_MAX).then_some(())?;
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
        assert_eq!(bytes_of(&[(0.5, 3), (1.0, 4)]), None);
        assert_eq!(bytes_of(&[(1.0, 254)]), None);
    }

    proptest! {
        #[test]
        fn what_was_compacted_expands_to_the_same_bytes(
            members in prop::collection::vec((any::<i64>(), 0..64, 0..300usize), 1..12),
            divisor in prop::sample::select(&[1.0, 1.0, 2.0, 0.0][..]),
            length in prop::option::of(0..40usize),
        ) {
            let member = |(bits, shift, bytes): &(i64, i32, usize)| {
                ((bits >> shift | 1) as f64 / divisor, length.unwrap_or(*bytes))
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
