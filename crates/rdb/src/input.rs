//! The primitives of the format: lengths, times, and strings that are plain, numeric or compressed.
//!
//! ```text
//! 00xxxxxx | 01xxxxxx + 1 byte | 0x80 + 4 bytes | 0x81 + 8 bytes     a length, big-endian
//! 0xc0, 0xc1, 0xc2 + 1, 2, 4 bytes                                   a string that is a number
//! 0xc3 + stored length + length + LZF                                a compressed string
//! ```

use std::io::Read;

use crate::fault::{Outcome, RdbFault, require};

/// The most memory that is taken for a string before its bytes have arrived.
const AHEAD_BYTES: usize = 64 << 10;

/// A source of primitives.
pub(crate) struct Input<'r> {
    pub(crate) bytes: &'r mut dyn Read,
    /// The longest string or value.
    pub(crate) bytes_max: usize,
}

impl Input<'_> {
    pub(crate) fn array<const N: usize>(&mut self) -> Outcome<[u8; N]> {
        let mut array = [0; N];
        self.bytes.read_exact(&mut array)?;
        Ok(array)
    }

    pub(crate) fn byte(&mut self) -> Outcome<u8> {
        Ok(self.array::<1>()?[0])
    }

    /// A time in milliseconds.
    pub(crate) fn time(&mut self) -> Outcome<i64> {
        self.array().map(i64::from_le_bytes)
    }

    pub(crate) fn length(&mut self) -> Outcome<u64> {
        let first = self.byte()?;
        self.length_from(first)
    }

    fn length_from(&mut self, first: u8) -> Outcome<u64> {
        Ok(match first {
            0..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return Err(RdbFault::Malformed),
        })
    }

    pub(crate) fn skip_lengths(&mut self, count: usize) -> Outcome {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    pub(crate) fn string(&mut self) -> Outcome<Vec<u8>> {
        let number: i32 = match self.byte()? {
            0xc0 => i8::from_le_bytes(self.array()?).into(),
            0xc1 => i16::from_le_bytes(self.array()?).into(),
            0xc2 => i32::from_le_bytes(self.array()?),
            0xc3 => {
                let (stored, length) = (self.length()?, self.length()?);
                let length = self.admitted(length)?;
                return decompress(&self.take(stored)?, length).ok_or(RdbFault::Malformed);
            }
            first => return self.length_from(first).and_then(|length| self.take(length)),
        };
        Ok(itoa::Buffer::new().format(number).into())
    }

    fn admitted(&self, length: u64) -> Outcome<usize> {
        usize::try_from(length).ok().filter(|it| *it <= self.bytes_max).ok_or(RdbFault::TooLong)
    }

    pub(crate) fn take(&mut self, length: u64) -> Outcome<Vec<u8>> {
        let (length, mut bytes) = (self.admitted(length)?, Vec::new());
        while bytes.len() < length {
            let start = bytes.len();
            bytes.resize(length.min(start + AHEAD_BYTES), 0);
            self.bytes.read_exact(&mut bytes[start..])?;
        }
        Ok(bytes)
    }

    /// Passes over what a module has saved: tagged numbers and strings, up to the tag 0. Returns
    /// whether any is neither zero nor empty. An unused module may save a count of zero.
    pub(crate) fn skip_module_data(&mut self) -> Outcome<bool> {
        let mut has_content = false;
        loop {
            has_content |= match self.length()? {
                0 => return Ok(has_content),
                1 | 2 => self.length()? != 0,
                3 => self.array()? != [0; 4],
                4 => self.array()? != [0; 8],
                tag => !require(tag == 5).and_then(|()| self.string())?.is_empty(),
            };
        }
    }

    /// Passes over what modules have attached to the next key. Returns whether that has any content.
    pub(crate) fn skip_key_metadata(&mut self) -> Outcome<bool> {
        (0..self.length()?).try_fold(false, |has_content, _| {
            self.array::<4>()?;
            Ok(has_content | self.skip_module_data()?)
        })
    }
}

/// Expands LZF: runs of literal bytes, and references to earlier output.
fn decompress(mut stored: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(length.min(AHEAD_BYTES));
    while let Some(control) = stored.split_off_first().map(|it| usize::from(*it)) {
        if control < 32 {
            out.extend_from_slice(stored.split_off(..=control)?);
        } else {
            let mut count = (control >> 5) + 2;
            if control >> 5 == 7 {
                count += usize::from(*stored.split_off_first()?);
            }
            let distance = ((control & 31) << 8) + usize::from(*stored.split_off_first()?) + 1;
            let start = out.len().checked_sub(distance)?;
            // A reference may overlap its own output, which then repeats.
            while count > 0 {
                let part = count.min(out.len() - start);
                out.extend_from_within(start..start + part);
                count -= part;
            }
        }
        (out.len() <= length).then_some(())?;
    }
    (out.len() == length).then_some(out)
}
