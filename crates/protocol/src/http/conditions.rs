//! Conditional and range reads over HTTP: `If-Match`, `If-None-Match`, `Range` and `If-Range` (RFC
//! 9110, sections 13 and 14).
//!
//! The conditions are evaluated once the item is found, so they are stored in the request's
//! `ReplyContext`. A range is cut from the response to a plain read, and so has the same CAS token,
//! TTL and consistency.

use std::ops::Range;

use bumpalo::Bump;

use super::head::{Head, split, token, tokens};
use crate::numbers::digits;
use ringlane_types::request::Hit;

/// Longest `Range` header in bytes that is not ignored: enough for two numbers.
const RANGE_BYTES_MAX: usize = 48;
/// Maximum entity tags of a list that are compared.
const TAGS_MAX: usize = 10;

/// The part of a value to send.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Portion {
    Whole,
    /// Nothing: the client's copy is current.
    Known,
    /// Nothing: `If-Match` names other versions.
    Mismatched,
    /// These bytes, at least one.
    Part(Range<u32>),
    /// Nothing: the range is not satisfiable.
    Beyond,
}

/// Serializes the conditional and range headers that can have an effect, one per line. For a JSON
/// reply, a zero byte and the key follow.
#[inline]
pub(super) fn tail<'b>(head: &Head<'b>, key: &[u8], scratch: &'b Bump) -> &'b [u8] {
    let is_plain = head.if_match.or(head.if_none_match).or(head.range).is_none();
    let is_plain = is_plain || !matches!(head.method, "GET" | "HEAD");
    let conditions = if is_plain { b"" } else { conditions(head, scratch) };
    if head.framing.is_json { with_key(conditions, key, scratch) } else { conditions }
}

#[inline(never)]
fn with_key<'b>(conditions: &[u8], key: &[u8], scratch: &'b Bump) -> &'b [u8] {
    let tail = scratch.alloc_slice_fill_copy(conditions.len() + 1 + key.len(), 0);
    tail[..conditions.len()].copy_from_slice(conditions);
    tail[conditions.len() + 1..].copy_from_slice(key);
    tail
}

/// Splits the [`tail`] of a request for JSON into its conditions and its key. No header contains a
/// zero byte.
pub(super) fn conditions_and_key(tail: &[u8]) -> (&[u8], &[u8]) {
    split(tail, 0)
}

#[cold]
fn conditions<'b>(head: &Head<'b>, scratch: &'b Bump) -> &'b [u8] {
    // A list is reduced to our own tags, which bounds the tail.
    let reduced = |list: Option<&[u8]>, is_weak_enough| match list {
        None => String::new(),
        Some(b"*") => "*".into(),
        Some(list) => tokens(list, is_weak_enough)
            .take(TAGS_MAX)
            .fold("-".into(), |all, it| format!("{all},\"{it}\"")),
    };
    let (wanted, known) = (reduced(head.if_match, false), reduced(head.if_none_match, true));
    let may_match = head.method == "GET" && head.if_range.is_none_or(|tag| token(tag).is_some());
    let range = head.range.filter(|range| may_match && range.len() <= RANGE_BYTES_MAX);
    let (range, if_range) =
        (range.unwrap_or_default(), range.and(head.if_range).unwrap_or_default());
    scratch.alloc_slice_copy(&[wanted.as_bytes(), known.as_bytes(), range, if_range].join(&b'\n'))
}

impl Portion {
    /// Evaluates the conditions in a request's [`tail`] against the item found.
    pub(super) fn of(tail: &[u8], hit: &Hit<'_>) -> Self {
        let (wanted, rest) = split(tail, b'\n');
        let (known, rest) = split(rest, b'\n');
        let (range, if_range) = split(rest, b'\n');
        let matches = |list: &[u8]| list == b"*" || tokens(list, false).any(|it| it == hit.cas);
        if !wanted.is_empty() && !matches(wanted) {
            return Portion::Mismatched;
        } else if matches(known) {
            return Portion::Known;
        }
        let is_same = if_range.is_empty() || token(if_range) == Some(hit.cas);
        Self::in_range(range, hit.value_bytes.into()).filter(|_| is_same).unwrap_or(Portion::Whole)
    }

    /// Parses a `Range` header. `None` if it is ignored: it is invalid, or has several ranges.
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
