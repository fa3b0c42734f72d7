//! Computes the longest common subsequence of two values, for LCS.
//!
//! Let `L(i, j)` be the LCS length of the first `i` bytes of one value and the first `j` bytes of
//! the other. From one `j` to the next, `L` grows by 0 or 1, so a row needs one bit per byte and is
//! computed a machine word at a time (Hyyrö, *Bit-parallel LCS-length computation revisited*,
//! 2004). All rows are kept for the backtracking that recovers the bytes. Among equally long
//! subsequences, the result is the one that Redis returns.
//!
//! Rejected alternative: the table of integers that Redis computes, which takes thirty times as
//! long.

use ringlane_types::call::CommonForm;
use ringlane_types::data::DataWriter;

/// Maximum [steps](common_steps) of one comparison: enough for two values of 15,000 bytes, which
/// Redis refuses. That blocks a core for a few milliseconds.
pub const COMMON_STEPS_MAX: usize = 4_000_000;

/// Redis' error message for values that are too long; Redis has a different limit.
pub const COMMON_TOO_LONG: &str = "ERR String too long for LCS";

/// The cost of comparing values of these lengths: words of rows plus bytes examined.
pub fn common_steps(first: usize, second: usize) -> usize {
    first.saturating_mul(second.div_ceil(ROW_BITS)).saturating_add(first).saturating_add(second)
}

const ROW_BITS: usize = u64::BITS as usize;

/// A run of bytes that both values share, and that belongs to the subsequence.
#[derive(Clone, Copy)]
struct Match {
    /// Where it begins in each value.
    starts: [usize; 2],
    bytes: usize,
}

/// Replies with the longest common subsequence of two values, in the requested `form`.
///
/// # Panics
/// If the values take more than [`COMMON_STEPS_MAX`] steps.
pub fn common_subsequence(
    form: CommonForm,
    [first, second]: [&[u8]; 2],
    reply: &mut DataWriter<'_>,
) {
    assert!(common_steps(first.len(), second.len()) <= COMMON_STEPS_MAX, "too long to be compared");
    let rows = Rows::new(first, second);
    let length = rows.length();
    let CommonForm::Matches { bytes_min, with_lengths } = form else {
        if form == CommonForm::Length {
            return reply.integer(length as i64);
        }
        let mut parts: Vec<&[u8]> = Vec::new();
        walk_back(&rows, [first, second], |Match { starts: [start, _], bytes }| {
            parts.push(&first[start..start + bytes]);
        });
        return reply.bytes_of(length, parts.into_iter().rev());
    };
    let mut matches = Vec::new();
    walk_back(&rows, [first, second], |found| {
        if found.bytes >= bytes_min as usize {
            matches.push(found);
        }
    });
    reply.map(2);
    reply.bytes(b"matches");
    reply.list(matches.len());
    for Match { starts, bytes } in matches {
        reply.list(2 + usize::from(with_lengths));
        for start in starts {
            reply.list(2);
            reply.integer(start as i64);
            reply.integer((start + bytes - 1) as i64);
        }
        if with_lengths {
            reply.integer(bytes as i64);
        }
    }
    reply.bytes(b"len");
    reply.integer(length as i64);
}

/// For each byte of the first value a row: bit `j - 1` says whether `L(i, j)` is greater than `L(i, j - 1)`.
struct Rows {
    words: Vec<u64>,
    words_per_row: usize,
}

impl Rows {
    fn new(first: &[u8], second: &[u8]) -> Self {
        let words_per_row = second.len().div_ceil(ROW_BITS);
        let places = places(first, second, words_per_row);
        let mut words = vec![0; first.len() * words_per_row];
        let mut above = &vec![0; words_per_row][..];
        let mut rest = &mut words[..];
        for &byte in first {
            let (row, below) = rest.split_at_mut(words_per_row);
            let mut carry = 0;
            for ((new, &above), &places) in
                row.iter_mut().zip(above).zip(&places[usize::from(byte)])
            {
                // Each set bit moves to the first match after the previous set bit, if any.
                let flat = !above;
                let sum = u128::from(flat) + u128::from(flat & places) + carry;
                carry = sum >> ROW_BITS;
                *new = !(sum as u64 | flat & !places);
            }
            (above, rest) = (row, below);
        }
        Self { words, words_per_row }
    }

    /// Whether `L(i, j)` is greater than `L(i, j - 1)`.
    fn grows(&self, i: usize, j: usize) -> bool {
        let word = self.words[(i - 1) * self.words_per_row + (j - 1) / ROW_BITS];
        word >> ((j - 1) % ROW_BITS) & 1 != 0
    }

    /// The length of the whole subsequence.
    fn length(&self) -> usize {
        // Bits past the end of the value are never set.
        let last = &self.words[self.words.len().saturating_sub(self.words_per_row)..];
        last.iter().map(|word| word.count_ones() as usize).sum()
    }
}

/// For each byte value in `first`, a bitmap of its positions in `second`.
fn places(first: &[u8], second: &[u8], words: usize) -> [Vec<u64>; 256] {
    let mut places = [const { Vec::new() }; 256];
    for &byte in first {
        places[usize::from(byte)].resize(words, 0);
    }
    for (at, &byte) in second.iter().enumerate() {
        if let Some(word) = places[usize::from(byte)].get_mut(at / ROW_BITS) {
            *word |= 1 << (at % ROW_BITS);
        }
    }
    places
}

/// Finds the matches, the last one first.
fn walk_back(rows: &Rows, [first, second]: [&[u8]; 2], mut find: impl FnMut(Match)) {
    let (mut i, mut j) = (first.len(), second.len());
    while i > 0 && j > 0 {
        let bytes = first[..i].iter().rev().zip(second[..j].iter().rev());
        let bytes = bytes.take_while(|(one, other)| one == other).count();
        if bytes > 0 {
            (i, j) = (i - bytes, j - bytes);
            find(Match { starts: [i, j], bytes });
        } else if rows.grows(i, j) {
            i -= 1;
        } else {
            j -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_seeded::prelude::*;
    use ringlane_types::data::{DataItem, EncodedResp};

    /// The reply of LCS as Redis computes it: a table of lengths, then backtracking.
    fn naive(first: &[u8], second: &[u8]) -> Vec<u8> {
        let mut table = vec![vec![0; second.len() + 1]; first.len() + 1];
        for (i, one) in first.iter().enumerate() {
            for (j, other) in second.iter().enumerate() {
                table[i + 1][j + 1] = match one == other {
                    true => table[i][j] + 1,
                    false => table[i][j + 1].max(table[i + 1][j]),
                };
            }
        }
        let (mut i, mut j, mut found) = (first.len(), second.len(), Vec::new());
        while i > 0 && j > 0 {
            if first[i - 1] == second[j - 1] {
                found.push(first[i - 1]);
                (i, j) = (i - 1, j - 1);
            } else if table[i - 1][j] > table[i][j - 1] {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        found.reverse();
        found
    }

    fn reply(form: CommonForm, values: [&[u8]; 2]) -> Vec<u8> {
        let mut reply = Vec::new();
        common_subsequence(form, values, &mut DataWriter(&mut reply));
        reply
    }

    proptest! {
        #[test]
        fn it_is_the_one_that_redis_finds(
            first in prop::collection::vec(b'a'..b'e', 0..200),
            second in prop::collection::vec(b'a'..b'e', 0..200),
        ) {
            let expected = naive(&first, &second);
            let bytes = reply(CommonForm::Bytes, [&first, &second]);
            prop_assert_eq!(EncodedResp(&bytes).next(), Some(DataItem::Bytes(&expected)));
            let length = reply(CommonForm::Length, [&first, &second]);
            prop_assert_eq!(EncodedResp(&length).next(), Some(DataItem::Integer(expected.len() as i64)));
            let form = CommonForm::Matches { bytes_min: 0, with_lengths: true };
            let matches = reply(form, [&first, &second]);
            let last = EncodedResp(&matches).last();
            prop_assert_eq!(last, Some(DataItem::Integer(expected.len() as i64)));
        }
    }

    #[test]
    fn values_can_be_compared_that_have_a_few_thousand_bytes() {
        let (first, second) = (vec![b'a'; 2000], vec![b'b'; 2000]);
        assert_eq!(reply(CommonForm::Length, [&first, &second]), b":0\r\n");
        assert!(common_steps(16_000, 16_000) > COMMON_STEPS_MAX);
        assert!(common_steps(1, 4 << 20) > COMMON_STEPS_MAX, "each byte is looked at");
        assert!(common_steps(usize::MAX, usize::MAX) > COMMON_STEPS_MAX);
    }
}
