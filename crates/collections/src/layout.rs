//! The byte layout of collection elements: stored consecutively, with each string prefixed by its
//! length.

use std::cmp::Ordering;
use std::ops::Range;

use ringlane_types::time::Instant;

/// The encoding and ordering of elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// A list element: a string followed by its length again, so lists can be read from both ends.
    Listed,
    /// A set member: one string, placed by its hash.
    Member,
    /// A hash field: name and value, placed by the hash of the name.
    Field,
    /// A score and a string, ordered by both.
    Ranked,
    /// A string or its [hash](stored_hash), and its score. It is placed by that hash.
    Scored,
    /// A sorted integer of this many bytes; only in the packed form.
    Integer(u8),
}

/// Marks a string with a two-byte length, up to 64 KiB.
const LONG: u8 = 0xfe;
/// Marks a longer string. Three length bytes follow, then a byte with [`TIMED`] and the length's
/// highest bits.
const LONGEST: u8 = 0xff;
/// Marks the six bytes of a hash that stands for a long member. A string of that length has a shorter prefix.
const ABBREVIATION: [u8; 3] = [LONG, 6, 0];
/// The string is the value of a field, and begins with its deadline.
const TIMED: u8 = 1;
/// Bytes of the longest prefix, which a string with a deadline always has.
const PREFIX_BYTES_MAX: usize = 5;
/// Bytes of a deadline.
pub(crate) const DEADLINE_BYTES: usize = 6;
/// Maximum size of the packed form of a list or stream, and of any that is sent to another node.
pub(crate) const PACKED_BYTES_MAX: usize = 2000;
/// Maximum size of any other packed form.
pub(crate) const WIDE_PACKED_BYTES_MAX: usize = 4000;
/// Size of the packed form's header, which holds the element count and the encoding.
pub(crate) const COUNT_BYTES: usize = 2;
/// Bytes of a score.
pub(crate) const SCORE_BYTES: usize = 8;

impl Layout {
    /// Whether elements are found by the hash of their first string.
    pub(crate) fn is_hashed(self) -> bool {
        matches!(self, Self::Member | Self::Field | Self::Scored)
    }

    /// Maximum size of the packed form. Lists change too often to be copied at the larger size.
    pub(crate) fn packed_bytes_max(self, is_replicated: bool) -> usize {
        if is_replicated || self == Self::Listed { PACKED_BYTES_MAX } else { WIDE_PACKED_BYTES_MAX }
    }

    /// Length of the element with which `bytes` begin.
    #[inline(always)]
    pub(crate) fn element_bytes(self, bytes: &[u8]) -> usize {
        match self {
            Self::Integer(width) => width.into(),
            _ => self.end_after(self.name_start() + string(&bytes[self.name_start()..]).1, bytes),
        }
    }

    /// The offset of an element's first string, which is its name.
    #[inline(always)]
    fn name_start(self) -> usize {
        if self == Self::Ranked { SCORE_BYTES } else { 0 }
    }

    /// Length of the element with which `bytes` begin, and whose first string ends at `end`.
    #[inline(always)]
    fn end_after(self, end: usize, bytes: &[u8]) -> usize {
        end + match self {
            Self::Listed if end < LONG as usize => 1,
            Self::Listed => 5,
            Self::Field => string(&bytes[end..]).1,
            Self::Scored => SCORE_BYTES,
            Self::Member | Self::Ranked | Self::Integer(_) => 0,
        }
    }

    /// Finds the element called `name` among those that make up `bytes`.
    #[inline(always)]
    pub(crate) fn search(self, bytes: &[u8], name: &[u8]) -> Option<Range<usize>> {
        let start = self.name_start();
        let at = match *name {
            _ if name.len() >= LONG as usize || name.is_empty() => {
                self.pass(bytes, |_, element| text(&element[start..]) != name).1
            }
            [.., a, b, c, d] => self.search_by_end(bytes, name, [a, b, c, d]),
            [a, b, c] => self.search_by_end(bytes, name, [3, a, b, c]),
            _ => self.search_by_end(bytes, name, [name[name.len() - 1]]),
        };
        (at < bytes.len()).then(|| at..at + self.element_bytes(&bytes[at..]))
    }

    /// The offset of the element called `name`, or else the length of `bytes`. Names often share a
    /// prefix, so the `last` bytes of the stored string are compared first.
    #[inline(always)]
    fn search_by_end<const N: usize>(self, bytes: &[u8], name: &[u8], last: [u8; N]) -> usize {
        let start = self.name_start();
        let end = start + 1 + name.len();
        let mut rest = bytes;
        while let Some(front) = rest.get(..end) {
            if usize::from(front[start]) != name.len() {
                rest = &rest[self.element_bytes(rest)..];
            } else if front.last_chunk() == Some(&last) && front[start + 1..] == *name {
                return bytes.len() - rest.len();
            } else {
                // Ids often have equal lengths, so the CPU need not wait for a length to find the next.
                rest = &rest[self.end_after(end, rest)..];
            }
        }
        bytes.len()
    }

    /// Skips leading elements while `passes`, which gets each element's index and the bytes from
    /// its start. Returns the count and total length of the skipped elements.
    #[inline(always)]
    pub(crate) fn pass(
        self,
        bytes: &[u8],
        passes: impl Fn(usize, &[u8]) -> bool,
    ) -> (usize, usize) {
        let (mut count, mut rest) = (0, bytes);
        // Ids often have equal lengths, so the CPU need not wait for a length to find the next.
        let stride = if bytes.is_empty() { 0 } else { self.element_bytes(bytes) };
        while !rest.is_empty() && self.element_bytes(rest) == stride && passes(count, rest) {
            (count, rest) = (count + 1, &rest[stride..]);
        }
        while !rest.is_empty() && passes(count, rest) {
            (count, rest) = (count + 1, &rest[self.element_bytes(rest)..]);
        }
        (count, bytes.len() - rest.len())
    }

    /// Length of the first `count` elements of `bytes`.
    pub(crate) fn skip(self, bytes: &[u8], count: usize) -> usize {
        let is_before = |number, _: &[u8]| number < count;
        // Specialize the loop for the layouts that are accessed by index.
        let (_, length) = match self {
            Self::Listed => Self::Listed.pass(bytes, is_before),
            Self::Ranked => Self::Ranked.pass(bytes, is_before),
            _ => self.pass(bytes, is_before),
        };
        length
    }

    /// The elements that make up `bytes`.
    pub(crate) fn elements(self, mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
        std::iter::from_fn(move || {
            let length = (!bytes.is_empty()).then(|| self.element_bytes(bytes))?;
            bytes.split_off(..length)
        })
    }

    /// The sort key of a block that begins with `bytes`; 0 unless the layout is `Ranked`.
    pub(crate) fn order(self, bytes: &[u8]) -> u64 {
        if self == Self::Ranked { score_order(score(bytes)) } else { 0 }
    }
}

/// The start and end offsets of the first string in `bytes`.
#[inline(always)]
pub(crate) fn string(bytes: &[u8]) -> (usize, usize) {
    if bytes[0] < LONG { (1, 1 + bytes[0] as usize) } else { long_string(bytes) }
}

#[cold]
fn long_string(bytes: &[u8]) -> (usize, usize) {
    let long = |digits: &[u8]| digits.iter().rev().fold(0, |sum, byte| sum << 8 | *byte as usize);
    match bytes[0] {
        LONG => (3, 3 + long(&bytes[1..3])),
        _ => (5, 5 + (long(&bytes[1..4]) | usize::from(bytes[4] >> 1) << 24)),
    }
}

/// Adds the prefix of a string in the longest form.
fn push_longest(to: &mut Vec<u8>, length: usize, flag: u8) {
    let [a, b, c, highest] = (length as u32).to_le_bytes();
    to.extend_from_slice(&[LONGEST, a, b, c, highest << 1 | flag]);
}

/// The string with which `bytes` begin.
#[inline]
pub(crate) fn text(bytes: &[u8]) -> &[u8] {
    let (start, end) = string(bytes);
    &bytes[start..end]
}

/// The value of a field.
#[inline]
pub(crate) fn value(element: &[u8]) -> &[u8] {
    let rest = &element[string(element).1..];
    &text(rest)[if is_timed(rest) { DEADLINE_BYTES } else { 0 }..]
}

/// The length of a field's value. The [head](has_head) of the element suffices.
pub(crate) fn value_bytes(element: &[u8]) -> usize {
    let rest = &element[string(element).1..];
    let (start, end) = string(rest);
    end - start - if is_timed(rest) { DEADLINE_BYTES } else { 0 }
}

/// When a field expires, in milliseconds since 1970. The [head](has_head) of the element suffices.
#[inline]
pub(crate) fn deadline(element: &[u8]) -> Option<u64> {
    let rest = &element[string(element).1..];
    is_timed(rest)
        .then(|| read_deadline(rest[PREFIX_BYTES_MAX..].first_chunk().expect("it is timed")))
}

/// Whether the `beginning` of an element has its *head*: its name, and the length and deadline of a value.
pub(crate) fn has_head(beginning: &[u8]) -> bool {
    string(beginning).1 + PREFIX_BYTES_MAX + DEADLINE_BYTES <= beginning.len()
}

/// Whether the string with which `bytes` begin is `sought`. If its length differs, its beginning suffices.
#[inline]
pub(crate) fn has_text(bytes: &[u8], sought: &[u8]) -> bool {
    let (start, end) = string(bytes);
    end - start == sought.len() && bytes[start..end] == *sought
}

/// Whether a field has not expired.
#[inline]
pub(crate) fn is_live(element: &[u8], now: Instant) -> bool {
    deadline(element).is_none_or(|deadline| deadline > now.as_millis())
}

/// The member name of a `Ranked` element.
pub(crate) fn member(element: &[u8]) -> &[u8] {
    text(&element[SCORE_BYTES..])
}

/// Whether the value with which `bytes` begin has a deadline.
#[inline]
pub(crate) fn is_timed(bytes: &[u8]) -> bool {
    bytes[0] == LONGEST && bytes[4] & TIMED != 0
}

pub(crate) fn read_deadline(&[a, b, c, d, e, f]: &[u8; DEADLINE_BYTES]) -> u64 {
    u64::from_le_bytes([a, b, c, d, e, f, 0, 0])
}

/// Adds the value of a field.
#[inline]
pub(crate) fn push_value(to: &mut Vec<u8>, value: &[u8], deadline: Option<u64>) {
    let Some(deadline) = deadline else { return push_string(to, value) };
    push_longest(to, DEADLINE_BYTES + value.len(), TIMED);
    to.extend_from_slice(&deadline.to_le_bytes()[..DEADLINE_BYTES]);
    to.extend_from_slice(value);
}

/// Appends a 48-bit `hash` in place of its name.
pub(crate) fn push_abbreviation(to: &mut Vec<u8>, hash: u64) {
    to.extend_from_slice(&ABBREVIATION);
    to.extend_from_slice(&hash.to_le_bytes()[..6]);
}

/// The hash with which `bytes` begin, unless they begin with a name.
#[inline]
pub(crate) fn stored_hash(bytes: &[u8]) -> Option<u64> {
    let &[a, b, c, d, e, f] = bytes.strip_prefix(&ABBREVIATION)?.first_chunk()?;
    Some(u64::from_le_bytes([a, b, c, d, e, f, 0, 0]))
}

/// Skips the leading `Ranked` elements that have a short member and a score below `bound`. Returns their count and
/// total length.
#[inline]
pub(crate) fn pass_lower(bytes: &[u8], bound: f64) -> (usize, usize) {
    const RUN: usize = 8;
    let Some(&first) = bytes.get(SCORE_BYTES).filter(|it| **it < LONG) else { return (0, 0) };
    let mut passed = (0, 0);
    // Ids often have equal lengths, so the CPU need not wait for a length to find the next.
    pass_runs::<RUN>(bytes, bound, &mut passed, |length| (length == first).then_some(first));
    pass_runs::<RUN>(bytes, bound, &mut passed, |length| (length < LONG).then_some(length));
    pass_runs::<1>(bytes, bound, &mut passed, |length| (length < LONG).then_some(length));
    passed
}

/// Adds runs of `RUN` elements to the count and length that have been `passed`, while their scores are below `bound`
/// and `length_of` accepts their prefixes. Only the last score of a run has to be read.
#[inline(always)]
fn pass_runs<const RUN: usize>(
    bytes: &[u8],
    bound: f64,
    passed: &mut (usize, usize),
    length_of: impl Fn(u8) -> Option<u8>,
) {
    let prefixes = &bytes[SCORE_BYTES..];
    let (count, end) = passed;
    loop {
        let mut last = *end;
        let mut next = *end;
        for _ in 0..RUN {
            let Some(length) = prefixes.get(next).and_then(|it| length_of(*it)) else { return };
            last = next;
            next += SCORE_BYTES + 1 + usize::from(length);
        }
        if score(&bytes[last..]) >= bound {
            return;
        }
        *count += RUN;
        *end = next;
    }
}

/// Skips the leading `Ranked` elements for which `is_before` holds. Returns their count and total length. Skipping costs
/// less than comparing, so a long run, such as members of one score, is compared only here and there.
#[inline]
pub(crate) fn pass_ranked(bytes: &[u8], is_before: impl Fn(&[u8]) -> bool) -> (usize, usize) {
    const STEP_MAX: usize = 8;
    let mut count = 0;
    let mut at = 0;
    let mut step = 1;
    let mut may_widen = true;
    loop {
        // The last element of the next step.
        let (skipped, length) = Layout::Ranked.pass(&bytes[at..], |number, _| number + 1 < step);
        let last = &bytes[at + length..];
        if !last.is_empty() && is_before(last) {
            count += skipped + 1;
            at += length + Layout::Ranked.element_bytes(last);
            step = if may_widen { STEP_MAX.min(2 * step) } else { step };
        } else if step > 1 {
            may_widen = false;
            step /= 2;
        } else {
            return (count, at);
        }
    }
}

/// The length of the `Scored` elements before the first that `is_sought`, which no other stored `hash` is.
#[inline]
pub(crate) fn pass_others(bytes: &[u8], hash: u64, is_sought: impl Fn(&[u8]) -> bool) -> usize {
    const ENTRY_BYTES: usize = ABBREVIATION.len() + 6 + SCORE_BYTES;
    let mut rest = bytes;
    loop {
        while let Some((entry, tail)) = rest.split_first_chunk::<ENTRY_BYTES>()
            && stored_hash(entry).is_some_and(|other| other != hash)
        {
            rest = tail;
        }
        if rest.is_empty() || is_sought(rest) {
            return bytes.len() - rest.len();
        }
        rest = &rest[Layout::Scored.element_bytes(rest)..];
    }
}

/// Appends a `Ranked` element.
pub(crate) fn push_ranked(to: &mut Vec<u8>, score: f64, name: &[u8]) {
    to.extend_from_slice(&score.to_le_bytes());
    push_string(to, name);
}

/// Compares two strings. Names often share a prefix, so the last bytes go first, inline.
#[inline(always)]
pub(crate) fn are_equal(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len()
        && match (one.last_chunk::<4>(), other.last_chunk::<4>()) {
            (Some(last), Some(other_last)) => last == other_last,
            _ => one.last() == other.last(),
        }
        && one == other
}

/// Adds the element of a list.
pub(crate) fn push_listed(to: &mut Vec<u8>, string: &[u8]) {
    let start = to.len();
    push_string(to, string);
    let length = to.len() - start;
    if length >= LONG as usize {
        to.extend_from_slice(&(length as u32).to_le_bytes());
    }
    to.push(length.min(LONG as usize) as u8);
}

/// Returns the start of the list element that ends at `end`.
#[inline]
pub(crate) fn listed_before(bytes: &[u8], end: usize) -> usize {
    match bytes[end - 1] {
        LONG => {
            let length = bytes[end - 5..end - 1].try_into().expect("four bytes");
            end - 5 - u32::from_le_bytes(length) as usize
        }
        length => end - 1 - length as usize,
    }
}

/// The size of a string of `length` bytes with its prefix.
pub(crate) fn stored_bytes(length: usize) -> usize {
    match length {
        _ if length < LONG as usize => 1 + length,
        _ if length <= u16::MAX as usize => 3 + length,
        _ => 5 + length,
    }
}

/// Adds a string.
#[inline]
pub(crate) fn push_string(to: &mut Vec<u8>, string: &[u8]) {
    match string.len() {
        length if length < LONG as usize => to.push(length as u8),
        length => push_long_prefix(to, length),
    }
    to.extend_from_slice(string);
}

#[inline(never)]
fn push_long_prefix(to: &mut Vec<u8>, length: usize) {
    let Ok(length) = u16::try_from(length) else { return push_longest(to, length, 0) };
    to.push(LONG);
    to.extend_from_slice(&length.to_le_bytes());
}

/// The score with which `bytes` begin.
#[inline]
pub(crate) fn score(bytes: &[u8]) -> f64 {
    f64::from_le_bytes(bytes[..SCORE_BYTES].try_into().expect("eight bytes"))
}

/// Maps a score to an integer that sorts in the same order. Both zeros are equal.
#[inline]
pub fn score_order(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// Compares elements of a sorted set.
#[inline]
pub(crate) fn compare(one: (f64, &[u8]), other: (f64, &[u8])) -> Ordering {
    score_order(one.0).cmp(&score_order(other.0)).then_with(|| one.1.cmp(other.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_of_all_lengths_read_back() {
        for length in [0, 1, 253, 254, 255, 65_535, 65_536, 100_000] {
            let mut bytes = Vec::new();
            push_string(&mut bytes, &vec![7; length]);
            bytes.push(9);
            assert_eq!(text(&bytes).len(), length);
            assert_eq!(Layout::Member.element_bytes(&bytes), bytes.len() - 1);
            let mut list = vec![9];
            push_listed(&mut list, &vec![7; length]);
            assert_eq!(Layout::Listed.element_bytes(&list[1..]), list.len() - 1);
            assert_eq!(listed_before(&list, list.len()), 1);
        }
    }

    #[test]
    fn a_search_finds_whole_names_of_every_length() {
        let names = [0, 1, 2, 3, 4, 5, 253, 254, 300].map(|length| vec![3; length]);
        for layout in [Layout::Member, Layout::Field, Layout::Ranked, Layout::Scored] {
            let mut bytes = Vec::new();
            let mut places = Vec::new();
            for name in &names {
                assert_eq!(layout.search(&bytes, name), None);
                let start = bytes.len();
                bytes.resize(start + layout.name_start(), 3);
                push_string(&mut bytes, name);
                match layout {
                    Layout::Field => push_string(&mut bytes, &[3; 6]),
                    Layout::Scored => bytes.extend([3; SCORE_BYTES]),
                    _ => {}
                }
                places.push(Some(start..bytes.len()));
            }
            assert_eq!(Vec::from_iter(names.iter().map(|it| layout.search(&bytes, it))), places);
            assert_eq!(layout.search(&bytes, &[3; 6]), None);
            assert_eq!(layout.search(&bytes, &[4, 3, 3, 3, 3]), None);
        }
    }

    #[test]
    fn lower_scores_are_passed_up_to_a_long_member() {
        for (odd, length) in (0..30).flat_map(|odd| [0, 5, 253, 254].map(|it| (odd, it))) {
            let mut bytes = Vec::new();
            let mut starts = vec![0];
            for number in 0..30 {
                let member = vec![5; if number == odd { length } else { 5 }];
                push_ranked(&mut bytes, number as f64, &member);
                starts.push(bytes.len());
            }
            for bound in 0..=30 {
                let count = if length < LONG.into() { bound } else { bound.min(odd) };
                assert_eq!(pass_lower(&bytes, bound as f64), (count, starts[count]));
            }
        }
    }

    #[test]
    fn scores_keep_their_order() {
        let scores = [f64::NEG_INFINITY, -1e300, -1.5, -1e-300, 0.0, 1e-300, 2.0, f64::INFINITY];
        assert!(scores.is_sorted_by_key(|score| score_order(*score)));
        assert_eq!(score_order(-0.0), score_order(0.0));
    }
}
