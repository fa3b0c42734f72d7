//! Tracks how much of the next RESP command has arrived.
//!
//! The scan position in an incomplete command is remembered, so that a long command is scanned only
//! once.

use crate::Limits;
use crate::resp::options::{Refusal, integer};
use ringlane_types::call::bulk_length;
use ringlane_types::key::KEY_BYTES_MAX;

/// Longest line, as in Redis.
pub(super) const LINE_BYTES_MAX: usize = 64 << 10;
/// Longest length line, such as `*3` or `$5`.
const LENGTH_LINE_BYTES_MAX: usize = 16;

/// The scan progress in the command at the start of the input.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Arrival {
    /// The offset of the first word not known to be complete; 0 before the first scan.
    pub(super) scanned: u32,
    /// The number of arguments from that position on. To save space per connection, the highest
    /// bits hold [`Words::unfit`] for the earlier arguments.
    words_left: u32,
}

/// No node accepts a longer value, so it is a protocol error rather than skipped.
const WORD_BYTES_MAX: usize = 1 << 30;

/// The bit position of [`Words::unfit`] in `words_left`.
const UNFIT_SHIFT: u32 = 30;
const _: () = assert!(Limits::WORDS_MOST < 1 << UNFIT_SHIFT);

/// A summary of a complete command's words, which saves scanning them again.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Words {
    /// The number of words, including the name.
    pub(super) count: usize,
    /// Marks arguments whose length is invalid for a key: bit 0 if one is at an even index, bit 1
    /// if one is at an odd index. The name has index 0.
    pub(super) unfit: u8,
}

impl Words {
    /// Records the next word, of `bytes` bytes.
    #[inline]
    pub(super) fn add(&mut self, bytes: usize) {
        if self.count > 0 && bytes > KEY_BYTES_MAX {
            self.unfit |= 1 << (self.count % 2);
        }
        self.count += 1;
    }
}

/// The result of scanning the command at the start of the input.
pub(super) enum Scanned {
    /// The command is incomplete.
    Incomplete,
    /// The command is complete. Its first word begins at `first`, and it ends at `end`.
    Whole { words: Words, first: usize, end: usize },
}

impl Arrival {
    /// The state of an inline command with no line ending in its first `scanned` bytes.
    pub(super) fn of_line(scanned: usize) -> Self {
        Self { scanned: scanned as u32, ..Self::default() }
    }

    /// The number of words not known to be complete.
    pub(super) fn words_left(self) -> u32 {
        self.words_left & !(u32::MAX << UNFIT_SHIFT)
    }

    /// Resumes scanning the next command where the last call stopped. With `streams`, the value of
    /// a plain SET is exempt from the command size limit.
    pub(super) fn scan(
        &mut self,
        input: &[u8],
        streams: bool,
        limits: &Limits,
    ) -> Result<Scanned, Refusal> {
        let bytes_max = limits.query_bytes_max();
        debug_assert!(input.first().is_none_or(|&kind| kind == b'*'), "lines are no arrays");
        let Some((count, first)) = word_count(input, limits.words_max)? else {
            return Ok(Scanned::Incomplete);
        };
        let (mut at, mut left) = match self.scanned {
            0 => (first, count),
            at => (at as usize, self.words_left() as usize),
        };
        let mut words =
            Words { count: count - left, unfit: (self.words_left >> UNFIT_SHIFT) as u8 };
        // Fast loop over complete, valid words, which does not save the position after each.
        while left > 0
            && let Some((bytes, line)) = input.get(at..).and_then(bulk_length)
            && at + line + bytes + 2 <= input.len().min(bytes_max)
        {
            words.add(bytes);
            at += line + bytes + 2;
            left -= 1;
        }
        while left > 0 {
            let unfit = u32::from(words.unfit) << UNFIT_SHIFT;
            *self = Self { scanned: at as u32, words_left: left as u32 | unfit };
            let is_unbounded = streams && is_set_value(input, left);
            let end_max = if is_unbounded { usize::MAX } else { bytes_max };
            let Some((bytes, end)) = word_end(input, at, end_max)? else {
                return Ok(Scanned::Incomplete);
            };
            words.add(bytes);
            at = end;
            left -= 1;
        }
        Ok(Scanned::Whole { words, first, end: at })
    }
}

/// Returns the length of the word at offset `at`, and the offset of the next word; `None` if it is
/// incomplete. A word that ends after `end_max` is an error.
pub(super) fn word_end(
    input: &[u8],
    at: usize,
    end_max: usize,
) -> Result<Option<(usize, usize)>, Refusal> {
    let Some(&kind) = input.get(at) else { return Ok(None) };
    if kind != b'$' {
        return Err(format!("ERR Protocol error: expected '$', got '{}'", kind as char).into());
    }
    let Some((bytes, line)) = word_length(&input[at..])? else { return Ok(None) };
    let end = at + line + bytes;
    if end > end_max {
        return Err("ERR Protocol error: too big query".into());
    }
    Ok((end + 2 <= input.len()).then_some((bytes, end + 2)))
}

/// Whether the last of `left` words is the value of a plain SET.
pub(super) fn is_set_value(input: &[u8], left: usize) -> bool {
    left == 1
        && input.starts_with(b"*3\r\n$3\r\n")
        && input[8..].get(..3).is_some_and(|name| name.eq_ignore_ascii_case(b"SET"))
}

/// The number of words that the first line of `input` announces, and the line's length. `None` if it has
/// not wholly arrived.
pub(super) fn word_count(input: &[u8], most: usize) -> Result<Option<(usize, usize)>, Refusal> {
    const INVALID: Refusal = Refusal::Borrowed("ERR Protocol error: invalid multibulk length");
    if let [_, digit @ b'0'..=b'9', b'\r', b'\n', ..] = input {
        return Ok(Some((usize::from(digit - b'0'), 4)));
    }
    let line = &input[..input.len().min(LENGTH_LINE_BYTES_MAX)];
    let Some(end) = memchr::memchr(b'\n', line) else {
        return without_length(input, INVALID, "ERR Protocol error: too big mbulk count string");
    };
    let count = line[1..end].strip_suffix(b"\r").ok_or(INVALID)?;
    // A negative count, like 0, is an empty command.
    let words = usize::try_from(integer(count).map_err(|_| INVALID)?).unwrap_or(0);
    if words > most { Err(INVALID) } else { Ok(Some((words, end + 1))) }
}

/// Returns the length of the word at the start of `input`, and of its length line; `None` if the
/// line is incomplete. Rejects whatever [`Arguments`](ringlane_types::call::Arguments) cannot
/// parse, since it parses the words again.
#[inline]
pub(super) fn word_length(input: &[u8]) -> Result<Option<(usize, usize)>, Refusal> {
    const INVALID: Refusal = Refusal::Borrowed("ERR Protocol error: invalid bulk length");
    match bulk_length(input) {
        Some(length @ (..=WORD_BYTES_MAX, _)) => Ok(Some(length)),
        _ => without_length(input, INVALID, "ERR Protocol error: too big bulk count string"),
    }
}

/// Handles input that lacks a valid length line. As in Redis, the error waits until the line ends
/// or is too long: a client that is disconnected while writing would not see the error.
#[cold]
fn without_length(
    input: &[u8],
    invalid: Refusal,
    too_big: &'static str,
) -> Result<Option<(usize, usize)>, Refusal> {
    match memchr::memchr(b'\n', &input[..input.len().min(LINE_BYTES_MAX + 1)]) {
        Some(_) => Err(invalid),
        None if input.len() > LINE_BYTES_MAX => Err(too_big.into()),
        None => Ok(None),
    }
}

/// Whether `input` begins with a line that is too long to be a length line.
pub(super) fn is_overlong(input: &[u8]) -> bool {
    input.first_chunk::<LENGTH_LINE_BYTES_MAX>().is_some_and(|line| !line.contains(&b'\n'))
}
