//! Encodes and decodes the numbers and byte strings in Ringlane's internal binary formats.
//!
//! Numbers are little-endian and strings are length-prefixed. Readers accept any bytes and never
//! read past the end.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::key::{Database, KEY_BYTES_MAX, Key, MEMCACHED_KEY_BYTES_MAX};

/// In place of a key's length: the length follows as a u16, because it is above
/// [`MEMCACHED_KEY_BYTES_MAX`], or because the database follows too.
const LONG_KEY: u8 = u8::MAX;

/// The byte that stands for the length of a key of `bytes`; see [`Writer::put_long_key_length`].
#[inline]
pub(crate) const fn key_length_byte(bytes: usize) -> u8 {
    if bytes > MEMCACHED_KEY_BYTES_MAX { LONG_KEY } else { bytes as u8 }
}

/// Bytes of the length of a long key that follow `key_length_byte`.
#[inline]
pub(crate) const fn long_key_length_bytes(bytes: usize) -> usize {
    if bytes > MEMCACHED_KEY_BYTES_MAX { 2 } else { 0 }
}

/// Why bytes are not a valid message. None of them was acted upon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CodecError {
    /// The message ends inside a field.
    Truncated,
    /// Bytes follow the end of the message.
    Trailing,
    /// A tag, option bit or field value that this build does not know.
    Unknown,
    /// A key that is longer than [`KEY_BYTES_MAX`].
    Key,
}

/// The rest of a message.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'b> {
    rest: &'b [u8],
}

impl<'b> Reader<'b> {
    /// Reads `bytes` from the beginning.
    pub fn new(bytes: &'b [u8]) -> Self {
        Self { rest: bytes }
    }

    /// The next `count` bytes.
    #[inline]
    pub fn take(&mut self, count: usize) -> Result<&'b [u8], CodecError> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(CodecError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    /// The next N bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], CodecError> {
        let (taken, rest) = self.rest.split_first_chunk::<N>().ok_or(CodecError::Truncated)?;
        self.rest = rest;
        Ok(*taken)
    }

    /// One byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, CodecError> {
        Ok(self.array::<1>()?[0])
    }

    /// Two bytes.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, CodecError> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    /// Four bytes.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, CodecError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    /// Eight bytes.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, CodecError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// A byte string with a one-byte length prefix.
    #[inline]
    pub fn short(&mut self) -> Result<&'b [u8], CodecError> {
        let count = self.u8()?;
        self.take(count as usize)
    }

    /// A byte string with a four-byte length prefix.
    #[inline]
    pub fn long(&mut self) -> Result<&'b [u8], CodecError> {
        let count = self.u32()?;
        self.take(count as usize)
    }

    /// Reads the rest as strings with four-byte length prefixes. Ends at the first truncated one.
    pub fn longs(mut self) -> impl Iterator<Item = Result<&'b [u8], CodecError>> {
        std::iter::from_fn(move || {
            (self.left() > 0).then(|| self.long().inspect_err(|_| _ = self.rest()))
        })
    }

    /// The length of a key that begins with `byte`, see `key_length_byte`. It may be 0.
    #[inline]
    pub(crate) fn key_length(&mut self, byte: u8) -> Result<usize, CodecError> {
        match byte {
            LONG_KEY => Some(self.u16()?.into()).filter(|bytes| *bytes > MEMCACHED_KEY_BYTES_MAX),
            _ => Some(byte.into()).filter(|bytes| *bytes <= MEMCACHED_KEY_BYTES_MAX),
        }
        .ok_or(CodecError::Key)
    }

    /// A key with its database, as [`Writer::put_key`] wrote it.
    #[inline]
    pub fn key(&mut self) -> Result<Key<'b>, CodecError> {
        let (database, length) = match self.u8()? {
            LONG_KEY => (Database::new(self.u8()?), self.u16()?.into()),
            byte => (Some(Database::FIRST), self.key_length(byte)?),
        };
        let database = database.ok_or(CodecError::Key)?;
        Ok(Key { database, bytes: self.take(length)? })
    }

    /// Non-empty text with a one-byte length prefix.
    pub fn text(&mut self) -> Result<&'b str, CodecError> {
        let text = core::str::from_utf8(self.short()?).map_err(|_| CodecError::Unknown)?;
        if text.is_empty() { Err(CodecError::Unknown) } else { Ok(text) }
    }

    /// An address.
    pub fn address(&mut self) -> Result<SocketAddr, CodecError> {
        let ip = match self.u8()? {
            4 => IpAddr::V4(Ipv4Addr::from(self.array::<4>()?)),
            6 => IpAddr::V6(Ipv6Addr::from(self.array::<16>()?)),
            _ => return Err(CodecError::Unknown),
        };
        Ok(SocketAddr::new(ip, self.u16()?))
    }

    /// The whole rest.
    #[inline]
    pub fn rest(&mut self) -> &'b [u8] {
        core::mem::take(&mut self.rest)
    }

    /// Number of remaining bytes.
    #[inline]
    pub fn left(&self) -> usize {
        self.rest.len()
    }

    /// Fails unless everything has been read.
    #[inline]
    pub fn end(self) -> Result<(), CodecError> {
        if self.rest.is_empty() { Ok(()) } else { Err(CodecError::Trailing) }
    }
}

/// Output for messages.
pub trait Writer {
    /// Appends bytes.
    fn put(&mut self, bytes: &[u8]);

    /// One byte.
    #[inline]
    fn put_u8(&mut self, number: u8) {
        self.put(&[number]);
    }

    /// Two bytes.
    #[inline]
    fn put_u16(&mut self, number: u16) {
        self.put(&number.to_le_bytes());
    }

    /// Four bytes.
    #[inline]
    fn put_u32(&mut self, number: u32) {
        self.put(&number.to_le_bytes());
    }

    /// Eight bytes.
    #[inline]
    fn put_u64(&mut self, number: u64) {
        self.put(&number.to_le_bytes());
    }

    /// A byte string of at most 255 bytes, with its length prefix.
    #[inline]
    fn put_short(&mut self, bytes: &[u8]) {
        self.put_u8(u8::try_from(bytes.len()).expect("a short string has at most 255 bytes"));
        self.put(bytes);
    }

    /// A byte string with a four-byte length prefix.
    #[inline]
    fn put_long(&mut self, bytes: &[u8]) {
        self.put_u32(u32::try_from(bytes.len()).expect("a string has less than 4 GiB"));
        self.put(bytes);
    }

    /// What follows the `key_length_byte` of a key of `bytes`: nothing, unless it is long.
    #[inline]
    fn put_long_key_length(&mut self, bytes: usize) {
        if bytes > MEMCACHED_KEY_BYTES_MAX {
            self.put_u16(u16::try_from(bytes).expect("no key is longer than KEY_BYTES_MAX"));
        }
    }

    /// Writes a key with its database: `length u8 | key` in database 0 for keys up to
    /// [`MEMCACHED_KEY_BYTES_MAX`], otherwise `255 u8 | database u8 | length u16 | key`.
    #[inline]
    fn put_key(&mut self, key: Key<'_>) {
        debug_assert!(key.len() <= KEY_BYTES_MAX);
        if key.database == Database::FIRST && key.len() <= MEMCACHED_KEY_BYTES_MAX {
            self.put_u8(key.len() as u8);
        } else {
            self.put(&[LONG_KEY, key.database.number()]);
            self.put_u16(u16::try_from(key.len()).expect("no key is longer than KEY_BYTES_MAX"));
        }
        self.put(key.bytes);
    }

    /// An address.
    fn put_address(&mut self, address: SocketAddr) {
        match address.ip() {
            IpAddr::V4(ip) => {
                self.put_u8(4);
                self.put(&ip.octets());
            }
            IpAddr::V6(ip) => {
                self.put_u8(6);
                self.put(&ip.octets());
            }
        }
        self.put_u16(address.port());
    }
}

impl Writer for Vec<u8> {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// Fills a slice from its front: for a message whose length was computed before it is written.
#[derive(Debug)]
pub struct SliceWriter<'o> {
    out: &'o mut [u8],
}

impl<'o> SliceWriter<'o> {
    /// Fills `out`, which is exactly as long as the message.
    #[inline]
    pub fn new(out: &'o mut [u8]) -> Self {
        Self { out }
    }

    /// Checks that the whole slice has been filled.
    ///
    /// # Panics
    /// If bytes are left over.
    #[inline]
    pub fn finish(self) {
        assert!(self.out.is_empty(), "{} bytes left over in the slot", self.out.len());
    }
}

impl Writer for SliceWriter<'_> {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        let (front, rest) = std::mem::take(&mut self.out).split_at_mut(bytes.len());
        front.copy_from_slice(bytes);
        self.out = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_read() {
        let addresses: [SocketAddr; 2] =
            ["127.0.0.2:7".parse().unwrap(), "[::1]:65535".parse().unwrap()];
        let mut bytes = Vec::new();
        bytes.put_u8(1);
        bytes.put_u16(2);
        bytes.put_u32(3);
        bytes.put_u64(4);
        bytes.put_short(b"short");
        bytes.put_long(b"long");
        addresses.iter().for_each(|&address| bytes.put_address(address));
        bytes.put_short("größe".as_bytes());
        let mut reader = Reader::new(&bytes);
        assert_eq!((reader.u8(), reader.u16(), reader.u32(), reader.u64()), {
            (Ok(1), Ok(2), Ok(3), Ok(4))
        });
        assert_eq!((reader.short(), reader.long()), (Ok(&b"short"[..]), Ok(&b"long"[..])));
        assert_eq!(addresses.map(|_| reader.address().unwrap()), addresses);
        assert_eq!(reader.text(), Ok("größe"));
        assert_eq!(reader.end(), Ok(()));
    }

    #[test]
    fn keys_of_all_lengths_and_databases_are_read_and_most_cost_one_byte_more() {
        let last = Database::new(15).expect("there are 16");
        let long = [7; KEY_BYTES_MAX];
        for (database, length, cost) in [
            (Database::FIRST, 1, 1),
            (Database::FIRST, 250, 1),
            (Database::FIRST, 251, 4),
            (Database::FIRST, KEY_BYTES_MAX, 4),
            (last, 1, 4),
            (last, KEY_BYTES_MAX, 4),
        ] {
            let key = Key { database, bytes: &long[..length] };
            let mut bytes = Vec::new();
            bytes.put_key(key);
            assert_eq!(bytes.len(), length + cost);
            assert_eq!(Reader::new(&bytes).key(), Ok(key));
            assert_eq!(Reader::new(&bytes[..length]).key(), Err(CodecError::Truncated));
        }
        for none in [&[251; 300][..], &[LONG_KEY, 16, 1, 0, 7]] {
            assert_eq!(Reader::new(none).key(), Err(CodecError::Key));
        }
    }

    #[test]
    fn a_length_beyond_the_end_is_malformed() {
        assert_eq!(Reader::new(&[5, 1, 2]).short(), Err(CodecError::Truncated));
        assert_eq!(Reader::new(&[0xff; 8]).long(), Err(CodecError::Truncated));
        assert_eq!(Reader::new(&[0]).text(), Err(CodecError::Unknown));
        assert_eq!(Reader::new(&[1, 0xff]).text(), Err(CodecError::Unknown));
        assert_eq!(Reader::new(&[5, 0, 0, 0, 0, 0, 0]).address(), Err(CodecError::Unknown));
        assert_eq!(Reader::new(&[0]).end(), Err(CodecError::Trailing));
    }
}
