//! The encoding of a small set of integers, like Redis' intset: sorted, with every member as wide
//! as the widest.
//!
//! Visitors receive the integers as decimal strings, like any other members.

use super::{COUNT_BYTES, Cursor, Found, Sequence};
use crate::blocks::Place;
use crate::layout::{Layout, WIDE_PACKED_BYTES_MAX};
use ringlane_types::call::integer;

impl Sequence {
    /// The position of a number, or where it belongs.
    fn search(&self, number: i64, width: usize) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.packed_count);
        while low < high {
            let middle = low.midpoint(high);
            match read(&self.packed[COUNT_BYTES + middle * width..][..width]) {
                found if found == number => return Ok(middle),
                found if found < number => low = middle + 1,
                _ => high = middle,
            }
        }
        Err(low)
    }

    pub(super) fn find_integer(&self, name: &[u8], width: usize) -> Option<Found> {
        let at = self.search(integer(name)?, width).ok()? * width;
        Some(Found { cursor: Cursor { place: Place::default(), at }, bytes: width })
    }

    /// Adds a new number to an integer set or an empty set. False if the set is neither, or full.
    pub(crate) fn insert_integer(&mut self, number: i64) -> bool {
        let narrow = match self.layout {
            Layout::Integer(width) => usize::from(width),
            _ if self.is_packed() && self.packed_count == 0 => 2,
            _ => return false,
        };
        let bytes = number.to_le_bytes();
        let fits = |width: &usize| *width >= narrow && read(&bytes[..*width]) == number;
        let width = [2, 4].into_iter().find(fits).unwrap_or(8);
        if (self.packed_count + 1) * width > WIDE_PACKED_BYTES_MAX {
            return false;
        }
        if width > narrow {
            for old in self.packed.split_off(COUNT_BYTES).chunks(narrow) {
                self.packed.extend_from_slice(&read(old).to_le_bytes()[..width]);
            }
        }
        self.layout = Layout::Integer(width as u8);
        let at = self.search(number, width).expect_err("it is new") * width;
        self.splice_packed(at..at, &bytes[..width]);
        self.packed_count += 1;
        true
    }
}

/// Visits integers of `width` bytes as decimal strings, until `visit` returns false.
pub(crate) fn visit_integers(numbers: &[u8], width: usize, visit: &mut dyn FnMut(&[u8]) -> bool) {
    let (mut digits, mut element) = (itoa::Buffer::new(), [0; 21]);
    numbers.chunks(width).all(|number| {
        let text = digits.format(read(number)).as_bytes();
        element[0] = text.len() as u8;
        element[1..=text.len()].copy_from_slice(text);
        visit(&element[..=text.len()])
    });
}

/// Whether these are `count` numbers of `width` bytes that ascend.
pub(crate) fn are_integers(numbers: &[u8], width: usize, count: usize) -> bool {
    numbers.len() == count * width
        && numbers.len() <= WIDE_PACKED_BYTES_MAX
        && numbers.chunks(width).map(read).is_sorted_by(|one, next| one < next)
}

#[inline]
fn read(number: &[u8]) -> i64 {
    match *number {
        [a, b] => i16::from_le_bytes([a, b]).into(),
        [a, b, c, d] => i32::from_le_bytes([a, b, c, d]).into(),
        _ => i64::from_le_bytes(number.try_into().expect("eight bytes")),
    }
}
