//! Replies of any type: numbers, strings, arrays, maps, nulls and errors, nested arbitrarily.
//!
//! A reply is kept in its RESP3 encoding. RESP3 clients get these bytes unchanged, RESP2 and
//! compact-protocol clients get an item-by-item translation, and cores and nodes pass the bytes on
//! without parsing them.
//!
//! Rejected alternative: a tree of values, which needs an allocation per value.

use crate::call::Arguments;
use crate::wire::{Reader, Writer};

/// A complete reply, encoded as RESP3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodedResp<'s>(pub &'s [u8]);

/// One item of a reply. A list, map or set is followed by its elements.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum DataItem<'s> {
    /// A null.
    Null,
    /// A whole number.
    Integer(i64),
    /// A floating-point number, as text.
    Double(&'s [u8]),
    /// A boolean.
    Boolean(bool),
    /// A simple string, such as OK.
    Word(&'s [u8]),
    /// An error: an upper-case code, a space and a sentence.
    Error(&'s [u8]),
    /// A byte string.
    Bytes(&'s [u8]),
    /// This many elements follow.
    List(usize),
    /// This many pairs of elements follow.
    Map(usize),
    /// This many elements follow, in no order and each once.
    Set(usize),
}

/// The ticket with which [`ContinueReply`](crate::call::KeyCommand::ContinueReply) fetches the next
/// part of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NextPart {
    /// The shard's ID for the pending reply; never 0.
    pub number: u64,
    /// The key of the node that holds the reply, if that is another node.
    pub holder: Option<u64>,
}

/// Length of an encoded ticket: its number, a flag for the holder, and the holder.
const TICKET_BYTES: usize = 17;

impl NextPart {
    /// Decodes a ticket from the arguments of `ContinueReply`.
    pub fn named_by(mut arguments: Arguments<'_>) -> Option<Self> {
        Self::read(arguments.next()?)
    }

    /// Encodes the ticket as the arguments of `ContinueReply`.
    pub fn arguments(self) -> Vec<u8> {
        let mut list = Vec::new();
        Arguments::push(&mut list, &Self::written(Some(self)));
        list
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let (number, is_held, holder) = (reader.u64().ok()?, reader.u8().ok()?, reader.u64().ok()?);
        (number > 0).then_some(Self { number, holder: (is_held == 1).then_some(holder) })
    }

    fn written(next: Option<Self>) -> Vec<u8> {
        let (mut bytes, holder) = (Vec::with_capacity(TICKET_BYTES), next.and_then(|it| it.holder));
        bytes.put_u64(next.map_or(0, |it| it.number));
        bytes.put_u8(holder.is_some().into());
        bytes.put_u64(holder.unwrap_or(0));
        bytes
    }
}

impl<'s> EncodedResp<'s> {
    /// If this is one part of a longer reply, returns its items and, unless it is the last part,
    /// the ticket for the next.
    pub fn part(self) -> Option<(EncodedResp<'s>, Option<NextPart>)> {
        let (ticket, items) = self.0.strip_prefix(b"@")?.split_at_checked(TICKET_BYTES)?;
        Some((EncodedResp(items), NextPart::read(ticket)))
    }

    /// Returns a copy whose ticket, if it has one, names `holder` as the node with the next part.
    pub fn held_by(self, holder: u64) -> Vec<u8> {
        let Some((items, next)) = self.part() else { return self.0.to_vec() };
        let next = next.map(|next| NextPart { holder: Some(holder), ..next });
        [b"@", &NextPart::written(next)[..], items.0].concat()
    }

    /// Whether it is an error.
    #[inline]
    pub fn is_error(&self) -> bool {
        self.0.starts_with(b"-")
    }
}

impl<'s> Iterator for EncodedResp<'s> {
    type Item = DataItem<'s>;

    #[inline(always)]
    fn next(&mut self) -> Option<DataItem<'s>> {
        if let [kind @ (b':' | b'*'), digit @ b'0'..=b'9', b'\r', b'\n', rest @ ..] = self.0 {
            self.0 = rest;
            return Some(match kind {
                b':' => DataItem::Integer((digit - b'0').into()),
                _ => DataItem::List((digit - b'0').into()),
            });
        }
        let mut strings = Arguments(self.0);
        if self.0.starts_with(b"$")
            && let Some(bytes) = strings.next()
        {
            self.0 = strings.0;
            return Some(DataItem::Bytes(bytes));
        }
        let (&kind, rest) = self.0.split_first()?;
        // Lines are too short for `memchr` to pay.
        let end = rest.iter().position(|&byte| byte == b'\r')?;
        let line = &rest[..end];
        let after = rest.get(end + 2..)?;
        let item =
            if kind == b',' { DataItem::Double(line) } else { DataItem::of_line(kind, line)? };
        self.0 = after;
        Some(item)
    }
}

impl<'s> DataItem<'s> {
    /// Decodes the rarer items, which are one line each.
    #[inline(never)]
    fn of_line(kind: u8, line: &'s [u8]) -> Option<Self> {
        let number = || crate::call::integer(line);
        let count = || number().and_then(|count| usize::try_from(count).ok());
        Some(match kind {
            b'_' => DataItem::Null,
            b':' => DataItem::Integer(number()?),
            b'#' => DataItem::Boolean(line == b"t"),
            b'+' => DataItem::Word(line),
            b'-' => DataItem::Error(line),
            b'*' => DataItem::List(count()?),
            b'%' => DataItem::Map(count()?),
            b'~' => DataItem::Set(count()?),
            _ => return None,
        })
    }
}

/// Encodes a reply as RESP3.
#[derive(Debug)]
pub struct DataWriter<'v>(pub &'v mut Vec<u8>);

impl DataWriter<'_> {
    /// Writes a null.
    pub fn null(&mut self) {
        self.line(b'_', b"");
    }

    /// A whole number.
    #[inline(always)]
    pub fn integer(&mut self, number: i64) {
        self.number(b':', number);
    }

    /// Writes a floating-point number, given as text.
    pub fn double(&mut self, number: &str) {
        self.line(b',', number.as_bytes());
    }

    /// Writes a boolean.
    pub fn boolean(&mut self, yes: bool) {
        self.line(b'#', if yes { b"t" } else { b"f" });
    }

    /// Writes a simple string, which must not contain line breaks.
    pub fn word(&mut self, word: &str) {
        self.line(b'+', word.as_bytes());
    }

    /// An error: an upper-case code, a space and a sentence, without line breaks.
    pub fn error(&mut self, error: &str) {
        self.line(b'-', error.as_bytes());
    }

    /// A byte string.
    #[inline]
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.begin_bytes(bytes.len());
        self.0.extend_from_slice(bytes);
        self.0.extend_from_slice(b"\r\n");
    }

    /// A byte string of `length` bytes in several parts.
    pub fn bytes_of<'p>(&mut self, length: usize, parts: impl Iterator<Item = &'p [u8]>) {
        self.begin_bytes(length);
        parts.for_each(|part| self.0.extend_from_slice(part));
        self.0.extend_from_slice(b"\r\n");
    }

    /// Writes the header of a string of `length` bytes. The caller appends the bytes and `\r\n`.
    #[inline]
    pub fn begin_bytes(&mut self, length: usize) {
        self.number(b'$', length as i64);
    }

    /// A list of the next `count` items.
    pub fn list(&mut self, count: usize) {
        self.number(b'*', count as i64);
    }

    /// A list of byte strings, which is also the form of a command.
    pub fn strings(&mut self, strings: &[&[u8]]) {
        self.list(strings.len());
        strings.iter().for_each(|string| self.bytes(string));
    }

    /// A map of the next `count` pairs of items.
    pub fn map(&mut self, count: usize) {
        self.number(b'%', count as i64);
    }

    /// A set of the next `count` items.
    pub fn set(&mut self, count: usize) {
        self.number(b'~', count as i64);
    }

    /// Makes what has been written a [part](EncodedResp::part).
    pub fn make_part(&mut self, next: Option<u64>) {
        let next = next.map(|number| NextPart { number, holder: None });
        self.0.splice(..0, std::iter::once(b'@').chain(NextPart::written(next)));
    }

    /// Writes a line with a number. Most are lengths or counts of one or two digits.
    #[inline(always)]
    fn number(&mut self, kind: u8, number: i64) {
        let low = number as u8;
        match number {
            0..10 => self.0.extend_from_slice(&[kind, b'0' + low, b'\r', b'\n']),
            10..100 => {
                self.0.extend_from_slice(&[kind, b'0' + low / 10, b'0' + low % 10, b'\r', b'\n']);
            }
            _ => self.any_number(kind, number),
        }
    }

    #[inline(never)]
    fn any_number(&mut self, kind: u8, number: i64) {
        if let Ok(number @ 100..1000) = u16::try_from(number) {
            let digit = |unit: u16| b'0' + (number / unit % 10) as u8;
            return self.0.extend_from_slice(&[
                kind,
                digit(100),
                digit(10),
                digit(1),
                b'\r',
                b'\n',
            ]);
        }
        self.line(kind, itoa::Buffer::new().format(number).as_bytes());
    }

    #[inline]
    fn line(&mut self, kind: u8, text: &[u8]) {
        debug_assert!(!text.contains(&b'\r') && !text.contains(&b'\n'), "one line only");
        self.0.push(kind);
        self.0.extend_from_slice(text);
        self.0.extend_from_slice(b"\r\n");
    }
}

/// The reply of BLPOP and related commands, given the `data` returned by the key command that pops
/// from `key`. `None` if there was no element.
pub fn popped(key: &[u8], data: EncodedResp<'_>) -> Option<Vec<u8>> {
    let mut reply = Vec::new();
    write_popped(key, data, &mut reply).then_some(reply)
}

/// Like [`popped`], into `reply`. Returns false, and writes nothing, if there was no element.
pub fn write_popped(key: &[u8], data: EncodedResp<'_>, reply: &mut Vec<u8>) -> bool {
    let mut writer = DataWriter(reply);
    let mut rest = data;
    match rest.next() {
        None | Some(DataItem::Null | DataItem::List(0)) => return false,
        Some(DataItem::Error(_)) => rest = data,
        // A member and its score.
        Some(DataItem::List(_)) => {
            writer.list(3);
            writer.bytes(key);
        }
        Some(_) => {
            writer.list(2);
            writer.bytes(key);
            rest = data;
        }
    }
    reply.extend_from_slice(rest.0);
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_seeded::prelude::*;

    #[test]
    fn each_kind_of_item_reads_back() {
        let mut bytes = Vec::new();
        let mut data = DataWriter(&mut bytes);
        data.map(1);
        data.bytes(b"a\r\nb");
        data.list(7);
        data.null();
        data.integer(i64::MIN);
        data.double("0.1");
        data.boolean(true);
        data.word("OK");
        data.error("ERR no");
        data.set(0);
        let items: Vec<_> = EncodedResp(&bytes).collect();
        assert_eq!(
            items,
            [
                DataItem::Map(1),
                DataItem::Bytes(b"a\r\nb"),
                DataItem::List(7),
                DataItem::Null,
                DataItem::Integer(i64::MIN),
                DataItem::Double(b"0.1"),
                DataItem::Boolean(true),
                DataItem::Word(b"OK"),
                DataItem::Error(b"ERR no"),
                DataItem::Set(0),
            ]
        );
    }

    proptest! {
        #[test]
        fn no_bytes_upset_the_reader(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            prop_assert!(EncodedResp(&bytes).count() <= bytes.len());
        }
    }
}
