//! The containers that pack many short entries into one string: listpacks, and the older ziplists,
//! zipmaps and integer sets.
//!
//! Entries are read front to back. The offsets and counts that serve other walks are not used.

use crate::fault::{Outcome, RdbFault, require};

const END: u8 = 0xff;
const LISTPACK_HEAD_BYTES: usize = 6;
const ZIPLIST_HEAD_BYTES: usize = 10;

/// The kind of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Container {
    Listpack,
    Ziplist,
    Zipmap,
    Integers,
}

/// An entry of a container.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Entry<'b> {
    Number(i64),
    Text(&'b [u8]),
}

impl Entry<'_> {
    /// Calls `visit` with the entry as a client sees it.
    pub(crate) fn with_text<T>(self, visit: impl FnOnce(&[u8]) -> T) -> T {
        match self {
            Self::Number(number) => visit(itoa::Buffer::new().format(number).as_bytes()),
            Self::Text(text) => visit(text),
        }
    }
}

/// The unread entries of a container.
#[derive(Clone, Debug)]
pub(crate) struct Entries<'b> {
    container: Container,
    rest: &'b [u8],
    /// The size of each entry of an integer set.
    width: usize,
    /// The next entry of a zipmap is a value.
    is_value: bool,
}

impl<'b> Entries<'b> {
    pub(crate) fn new(container: Container, bytes: &'b [u8]) -> Outcome<Self> {
        let mut all = Self { container, rest: bytes, width: 0, is_value: false };
        if container == Container::Integers {
            let (width, count) = (all.size()?, all.size()?);
            require(matches!(width, 2 | 4 | 8) && all.rest.len() == width * count)?;
            return Ok(Self { width, ..all });
        }
        require(all.rest.split_off_last() == Some(&END))?;
        if container == Container::Zipmap {
            all.take(1)?;
        } else {
            require(all.size()? == bytes.len())?;
            let is_listpack = container == Container::Listpack;
            all.take(if is_listpack { LISTPACK_HEAD_BYTES } else { ZIPLIST_HEAD_BYTES } - 4)?;
        }
        Ok(all)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// The next entry, which must exist.
    pub(crate) fn entry(&mut self) -> Outcome<Entry<'b>> {
        match self.container {
            Container::Listpack => self.listpack_entry(),
            Container::Ziplist => self.ziplist_entry(),
            Container::Zipmap => self.zipmap_entry(),
            Container::Integers => self.signed(self.width),
        }
    }

    /// The next entry, which must be a number.
    pub(crate) fn number(&mut self) -> Outcome<i64> {
        match self.entry()? {
            Entry::Number(number) => Ok(number),
            Entry::Text(_) => Err(RdbFault::Malformed),
        }
    }

    fn take(&mut self, count: usize) -> Outcome<&'b [u8]> {
        self.rest.split_off(..count).ok_or(RdbFault::Malformed)
    }

    fn byte(&mut self) -> Outcome<u8> {
        Ok(self.take(1)?[0])
    }

    /// A little-endian u32.
    fn size(&mut self) -> Outcome<usize> {
        Ok(self.take(4)?.iter().rfold(0, |size, byte| size << 8 | usize::from(*byte)))
    }

    fn text(&mut self, length: usize) -> Outcome<Entry<'b>> {
        self.take(length).map(Entry::Text)
    }

    /// A little-endian number of `width` bytes.
    fn signed(&mut self, width: usize) -> Outcome<Entry<'b>> {
        let mut bytes = [0; 8];
        bytes[8 - width..].copy_from_slice(self.take(width)?);
        Ok(Entry::Number(i64::from_le_bytes(bytes) >> (64 - 8 * width)))
    }

    fn listpack_entry(&mut self) -> Outcome<Entry<'b>> {
        let (before, first) = (self.rest.len(), self.byte()?);
        let entry = match first {
            0..0x80 => Entry::Number(first.into()),
            0x80..0xc0 => self.text((first & 0x3f).into())?,
            0xc0..0xe0 => {
                Entry::Number((i16::from_be_bytes([first, self.byte()?]) << 3 >> 3).into())
            }
            0xe0..0xf0 => {
                let length = u16::from_be_bytes([first & 0x0f, self.byte()?]);
                self.text(length.into())?
            }
            0xf0 => self.size().and_then(|length| self.text(length))?,
            0xf1..=0xf3 => self.signed(usize::from(first - 0xf1) + 2)?,
            0xf4 => self.signed(8)?,
            _ => return Err(RdbFault::Malformed),
        };
        // The entry's length follows in digits of seven bits, at some lengths after a leading zero.
        let digits = (before - self.rest.len()).ilog2() as usize / 7 + 1;
        self.take(digits + usize::from(self.rest.first() == Some(&0)))?;
        Ok(entry)
    }

    fn ziplist_entry(&mut self) -> Outcome<Entry<'b>> {
        // The length of the previous entry.
        if self.byte()? == 0xfe {
            self.take(4)?;
        }
        match self.byte()? {
            first @ 0..0x40 => self.text(first.into()),
            first @ 0x40..0x80 => {
                let length = u16::from_be_bytes([first & 0x3f, self.byte()?]);
                self.text(length.into())
            }
            0x80 => self.size().and_then(|it| self.text((it as u32).swap_bytes() as usize)),
            0xc0 => self.signed(2),
            0xd0 => self.signed(4),
            0xe0 => self.signed(8),
            0xf0 => self.signed(3),
            first @ 0xf1..=0xfd => Ok(Entry::Number((first - 0xf1).into())),
            0xfe => self.signed(1),
            _ => Err(RdbFault::Malformed),
        }
    }

    fn zipmap_entry(&mut self) -> Outcome<Entry<'b>> {
        let length = match self.byte()? {
            0xfe => self.size()?,
            short => short.into(),
        };
        let unused = if self.is_value { self.byte()? } else { 0 };
        self.is_value = !self.is_value;
        let entry = self.text(length)?;
        self.take(unused.into()).map(|_| entry)
    }
}

/// A listpack that is being written.
#[derive(Debug, Default)]
pub(crate) struct Listpack {
    entries: Vec<u8>,
    count: usize,
    /// A length that fills two or more digits gets a leading zero, as older servers expect.
    is_padded: bool,
}

/// Whether a string of this many bytes has an entry whose form depends on the server's release.
pub(crate) fn is_disputed(bytes: usize) -> bool {
    [14, 21, 28].into_iter().any(|bits| bytes + 5 == (1 << bits) - 1)
}

impl Listpack {
    pub(crate) fn new(is_padded: bool) -> Self {
        Self { is_padded, ..Self::default() }
    }

    pub(crate) fn number(&mut self, number: i64) {
        match (number, i16::try_from(number)) {
            (0..0x80, _) => self.push(&[number as u8], &[]),
            (_, Ok(short)) => self.push(&[0xf1], &short.to_le_bytes()),
            _ => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub(crate) fn text(&mut self, text: &[u8]) {
        let [a, b, c, d] = (text.len() as u32).to_le_bytes();
        match text.len() {
            0..0x40 => self.push(&[0x80 | a], text),
            0x40..0x1000 => self.push(&[0xe0 | b, a], text),
            _ => self.push(&[0xf0, a, b, c, d], text),
        }
    }

    fn push(&mut self, head: &[u8], body: &[u8]) {
        self.entries.extend_from_slice(head);
        self.entries.extend_from_slice(body);
        let length = head.len() + body.len();
        let digits = length.ilog2() / 7 + 1 + u32::from(self.is_padded && is_disputed(body.len()));
        for digit in (0..digits).rev() {
            let mark = if digit + 1 == digits { 0 } else { 0x80 };
            self.entries.push((length >> (7 * digit)) as u8 & 0x7f | mark);
        }
        self.count += 1;
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        let bytes = (LISTPACK_HEAD_BYTES + self.entries.len() + 1) as u32;
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [&bytes.to_le_bytes()[..], &count.to_le_bytes(), &self.entries, &[END]].concat()
    }
}
