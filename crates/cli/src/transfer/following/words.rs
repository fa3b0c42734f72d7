//! Holds the words of commands in one reusable buffer, so that a word needs no allocation.

use std::io::{self, BufRead, ErrorKind};

/// The capacity that a cleared buffer retains.
const RETAINED_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Words {
    bytes: Vec<u8>,
    /// Where each word ends.
    ends: Vec<usize>,
}

impl Words {
    pub(super) fn count(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn byte_count(&self) -> usize {
        self.bytes.len()
    }

    /// Panics if there is no such word.
    pub(super) fn at(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[index]]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.count()).map(|index| self.at(index))
    }

    pub(super) fn push(&mut self, word: &[u8]) {
        self.bytes.extend_from_slice(word);
        self.ends.push(self.bytes.len());
    }

    /// Adds the next `length` bytes as a word, in upper case if it is the first. Memory is taken as
    /// they arrive, not as it is announced.
    pub(super) fn read(&mut self, input: &mut impl BufRead, length: u64) -> io::Result<()> {
        let mut left = usize::try_from(length).map_err(|_| ErrorKind::InvalidData)?;
        while left > 0 {
            let arrived = input.fill_buf()?;
            let count = arrived.len().min(left);
            if count == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            self.bytes.extend_from_slice(&arrived[..count]);
            input.consume(count);
            left -= count;
        }
        if self.ends.is_empty() {
            self.bytes.make_ascii_uppercase();
        }
        self.ends.push(self.bytes.len());
        Ok(())
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_BYTES);
        self.ends.clear();
    }
}
