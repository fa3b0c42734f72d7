//! Decides when a change to a long string is logged as a delta, instead of with the whole value.
//!
//! Replay drops a string whose deadline has passed, so a delta that postpones a deadline needs a base
//! that replay keeps. A long string is therefore logged without its deadline, which follows as a
//! delta. A snapshot has the real deadline, so after one the value is logged once more.

use std::collections::HashSet;
use std::ops::Range;

use ringlane_journal::{Delta, JournalItem, JournalRecord, KeyState};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::request::Value;
use ringlane_types::time::Deadline;

/// The length from which a string is long.
pub(crate) const LONG_BYTES: usize = 4 << 10;
/// Maximum keys whose deadline can be postponed by a delta. Others are logged whole.
const POSTPONABLE_MAX: usize = 64 << 10;
/// About what a further delta costs, apart from its key. Changed bytes that are closer share one.
pub(super) const DELTA_BYTES: usize = 128;
/// An overwritten string is compared with its new bytes in pieces of this length.
const COMPARED_BYTES: usize = 32;

/// The long strings that replay keeps whatever their deadline is.
#[derive(Default)]
pub(super) struct LongStrings {
    postponable: HashSet<KeyHash, ahash::RandomState>,
}

/// What a request has changed in a string that existed before it.
pub(super) struct PartialChange<'w> {
    pub(super) version: u64,
    pub(super) deadline: Deadline,
    /// The bytes that were written; none if only the metadata has changed.
    pub(super) written: &'w [Range<usize>],
}

/// A long string after a request.
pub(super) struct LongString<'s> {
    pub(super) key: Key<'s>,
    pub(super) hash: KeyHash,
    pub(super) item: JournalItem,
    pub(super) value: Value<'s>,
}

impl LongStrings {
    /// Records that the latest base of every key may have a deadline.
    pub(super) fn forget_all(&mut self) {
        self.postponable.clear();
    }

    /// Records that the latest base of a key may have a deadline.
    #[inline]
    pub(super) fn forget(&mut self, hash: KeyHash) {
        if !self.postponable.is_empty() {
            self.postponable.remove(&hash);
        }
    }

    /// Appends the records of a change. While a snapshot `is_saving`, it may yet capture the deadline.
    pub(super) fn put(
        &mut self,
        LongString { key, hash, item, value }: LongString<'_>,
        change: Option<PartialChange<'_>>,
        is_saving: bool,
        out: &mut Vec<u8>,
    ) {
        let JournalItem { version: after, deadline, marks, .. } = item;
        let put_delta = |before, call: Option<Call<'_>>, out: &mut Vec<u8>| {
            let delta = Delta { before: Some(before), after, deadline, marks, call };
            JournalRecord::Key(key, KeyState::Amended(delta)).put(out);
        };
        let change = change.filter(|it| {
            it.written.iter().map(Range::len).sum::<usize>() <= value.len() / 2
                && (deadline <= it.deadline || self.postponable.contains(&hash))
        });
        let mut keep = || {
            let has_space = self.postponable.len() < POSTPONABLE_MAX;
            let is_kept = !deadline.is_never() && !is_saving && has_space;
            _ = if is_kept {
                self.postponable.insert(hash)
            } else {
                self.postponable.remove(&hash)
            };
            is_kept
        };
        if let Some(PartialChange { version, deadline: former, written }) = change {
            if former.is_never() {
                keep();
            }
            let mut ranges = written.iter().filter(|range| !range.is_empty()).peekable();
            if ranges.peek().is_none() {
                put_delta(version, None, out);
            }
            let mut before = version;
            for range in ranges {
                let arguments = range_arguments(value, range.clone());
                put_delta(
                    before,
                    Some(Call::new(KeyCommand::SetRange, Arguments(&arguments))),
                    out,
                );
                before = after;
            }
            return;
        }
        let is_kept = keep();
        let base =
            JournalItem { deadline: if is_kept { Deadline::NEVER } else { deadline }, ..item };
        base.put(key, out, |out| value.parts().for_each(|it| out.extend_from_slice(it)));
        if is_kept {
            put_delta(after, None, out);
        }
    }
}

/// Appends the ranges in which `new` differs from the bytes of `old` from offset `at` on, and at least an
/// empty one. PFADD and BITFIELD change a few bytes that can be far apart.
pub(super) fn push_changed_ranges(
    old: Value<'_>,
    at: usize,
    new: &[u8],
    gap_bytes: usize,
    ranges: &mut Vec<Range<usize>>,
) {
    ranges.push(at..at);
    let mut start = 0;
    for part in old.parts() {
        let within = |offset: usize| offset.saturating_sub(start).min(part.len());
        let mut offset = start.max(at);
        for piece in part[within(at)..within(at + new.len())].chunks(COMPARED_BYTES) {
            let end = offset + piece.len();
            if *piece != new[offset - at..end - at] {
                match ranges.last_mut() {
                    Some(last) if offset <= last.end + gap_bytes => last.end = end,
                    _ => ranges.push(offset..end),
                }
            }
            offset = end;
        }
        start += part.len();
    }
}

/// The arguments of the SETRANGE that writes this range of `value`.
fn range_arguments(value: Value<'_>, range: Range<usize>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(range.len());
    let mut start = 0;
    for part in value.parts() {
        let within = |at: usize| at.saturating_sub(start).min(part.len());
        bytes.extend_from_slice(&part[within(range.start)..within(range.end)]);
        start += part.len();
    }
    let mut arguments = Vec::with_capacity(range.len() + 32);
    Arguments::push(&mut arguments, range.start.to_string().as_bytes());
    Arguments::push(&mut arguments, &bytes);
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_types::ValueType;
    use ringlane_types::key::Database;

    /// Logs a string with this deadline, which a change may have postponed. Returns the bytes.
    fn logged(strings: &mut LongStrings, key: usize, former: Option<u64>, millis: u64) -> usize {
        let (deadline, mut out) = (Deadline::from_millis(millis), Vec::new());
        let (value_type, marks, flags, token) = (ValueType::String, 0, 0, None);
        let string = LongString {
            key: Key { database: Database::FIRST, bytes: b"key" },
            hash: KeyHash::from_bits(key as u64),
            item: JournalItem {
                is_first: true,
                value_type,
                marks,
                flags,
                version: 1,
                deadline,
                token,
            },
            value: Value::Whole(&[0; LONG_BYTES]),
        };
        let change =
            |it| PartialChange { version: 1, deadline: Deadline::from_millis(it), written: &[] };
        strings.put(string, former.map(change), false, &mut out);
        out.len()
    }

    #[test]
    fn beyond_the_limit_a_postponed_deadline_logs_the_whole_string() {
        let strings = &mut LongStrings::default();
        (0..=POSTPONABLE_MAX).for_each(|key| _ = logged(strings, key, None, 1000));
        assert!(logged(strings, POSTPONABLE_MAX - 1, Some(1000), 2000) < 100);
        assert!(logged(strings, POSTPONABLE_MAX, Some(1000), 2000) > LONG_BYTES);
        assert_eq!(strings.postponable.len(), POSTPONABLE_MAX);
    }
}
