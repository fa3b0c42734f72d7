//! What decides how much of a value a read is sent: `If-None-Match`, `Range` and `If-Range` (RFC 9110, sections
//! 13 and 14).
//!
//! They are judged when the item is found, so they travel as the tail of the reply. A range is cut from the answer
//! to a plain read, so that it has the token, TTL and consistency of one.

use std::ops::Range;

use bumpalo::Bump;

use super::head::{Head, split, token};
use crate::numbers::digits;
use ringlane_types::request::Hit;

/// Longest field `Range` in bytes that is not ignored: enough for two numbers.
const RANGE_BYTES_MAX: usize = 48;

/// What is sent of a value.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Portion {
    Whole,
    /// Nothing: the client has it.
    Known,
    /// These bytes, at least one.
    Part(Range<u32>),
    /// Nothing: the range has none of its bytes.
    Beyond,
}

/// The conditions of a request, one a line, as far as they can have an effect.
#[inline]
pub(super) fn tail<'b>(head: &Head<'b>, scratch: &'b Bump) -> &'b [u8] {
    // Anything but one of our tags matches nothing.
    let known = head.if_none_match.filter(|tag| *tag == b"*" || token(tag).is_some());
    let may_match = || head.if_range.is_none_or(|tag| token(tag).is_some());
    match head.range {
        Some(range) if head.method == "GET" && range.len() <= RANGE_BYTES_MAX && may_match() => {
            let lines = [known.unwrap_or_default(), range, head.if_range.unwrap_or_default()];
            scratch.alloc_slice_copy(&lines.join(&b'\n'))
        }
        _ => known.unwrap_or_default(),
    }
}

impl Portion {
    /// What a request with this [`tail`] is sent of the item that it has found.
    pub(super) fn of(tail: &[u8], hit: &Hit<'_>) -> Self {
        let (known, rest) = split(tail, b'\n');
        let (range, if_range) = split(rest, b'\n');
        if known == b"*" || token(known) == Some(hit.cas) {
            return Portion::Known;
        }
        let is_same = if_range.is_empty() || token(if_range) == Some(hit.cas);
        Self::in_range(range, hit.value_bytes.into()).filter(|_| is_same).unwrap_or(Portion::Whole)
    }

    /// `None` for a field that is ignored: one that is invalid, or has several ranges.
    fn in_range(field: &[u8], length: u64) -> Option<Self> {
        let (unit, range) = split(field, b'=');
        if !unit.eq_ignore_ascii_case(b"bytes") || !range.contains(&b'-') {
            return None;
        }
        let (start, end) = match split(range, b'-') {
            // No Content-Range can describe the end of an empty value.
            (b"", _) if length == 0 => return None,
            (b"", count) => (length.saturating_sub(digits(count)?), length),
            (first, b"") => (digits(first)?, length),
            (first, last) => {
                let (first, last) = (digits(first)?, digits(last)?);
                (first <= last).then_some((first, last.saturating_add(1).min(length)))?
            }
        };
        Some(if start < end { Portion::Part(start as u32..end as u32) } else { Portion::Beyond })
    }
}

#[cfg(test)]
mod tests {
    use super::Portion::{self, Beyond, Part};

    #[test]
    fn a_range_is_cut_to_the_value_or_ignored() {
        for (field, length, expected) in [
            ("bytes=0-0", 10, Some(Part(0..1))),
            ("Bytes=2-18446744073709551615", 10, Some(Part(2..10))),
            ("bytes=9-", 10, Some(Part(9..10))),
            ("bytes=-3", 10, Some(Part(7..10))),
            ("bytes=-30", 10, Some(Part(0..10))),
            ("bytes=10-", 10, Some(Beyond)),
            ("bytes=4294967296-4294967297", 10, Some(Beyond)),
            ("bytes=-0", 10, Some(Beyond)),
            ("bytes=0-", 0, Some(Beyond)),
            ("bytes=-1", 0, None),
            ("bytes=3-2", 10, None),
            ("bytes=3", 10, None),
            ("bytes=-", 10, None),
            ("bytes=0-1,4-5", 10, None),
            ("items=0-1", 10, None),
        ] {
            assert_eq!(Portion::in_range(field.as_bytes(), length), expected, "{field}");
        }
    }
}
