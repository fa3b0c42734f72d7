//! Resolves Redis-style indexes and ranges, in which negative numbers count from the end.

use std::ops::Range;

/// The position that `index` means among `count` elements; -1 is the last one.
pub(crate) fn position(index: i64, count: usize) -> Option<usize> {
    let index = if index < 0 { index.checked_add(count as i64)? } else { index };
    usize::try_from(index).ok().filter(|index| *index < count)
}

/// The positions from `first` to `last` among `count` elements; empty if there are none.
pub fn positions(first: i64, last: i64, count: usize) -> Range<usize> {
    let from_start =
        |index: i64| if index < 0 { index.saturating_add(count as i64) } else { index };
    let (first, last) = (from_start(first).max(0), from_start(last).min(count as i64 - 1));
    if first > last { 0..0 } else { first as usize..last as usize + 1 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_count_from_either_end() {
        for (first, last, expected) in [
            (0, -1, 0..5),
            (1, 2, 1..3),
            (-2, -1, 3..5),
            (-100, 100, 0..5),
            (3, 1, 0..0),
            (5, 9, 0..0),
            (0, -6, 0..0),
            (i64::MIN, i64::MAX, 0..5),
        ] {
            assert_eq!(positions(first, last, 5), expected, "{first} to {last}");
        }
        assert_eq!(positions(0, -1, 0), 0..0);
        assert_eq!(
            [0, 4, 5, -1, -5, -6].map(|index| position(index, 5)),
            [Some(0), Some(4), None, Some(4), Some(0), None]
        );
    }
}
