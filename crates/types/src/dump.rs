//! The payload format of DUMP and RESTORE: the value, followed by the item's metadata.
//!
//! ```text
//! Hello world:rl1:00000007:0123456789abcdef
//!             |   |        XXH3 of everything before its colon
//!             |   client flags of memcached, or the type of a collection
//!             rl1 for a string, rl3 for a stream, rl4 for JSON or a Bloom filter, rl2 for another collection
//! ```
//!
//! The trailer is text, so it survives wherever the value does. The value of a collection is the
//! [arguments](crate::call::Arguments) of the command that adds its elements, so a forged payload
//! can do no more than that command. An `rl2` stream lacks the counters that XINFO reports.

use crate::ValueType;
use crate::call::{Arguments, integer};
use crate::data::DataWriter;
use xxhash_rust::xxh3::Xxh3Default;

/// Length of the trailer that DUMP appends to a value.
pub const TAIL_BYTES: usize = ":rl1:00000007:0123456789abcdef".len();

/// What a dumped value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dumped {
    /// A string with these client flags.
    String(u32),
    /// The elements of a collection.
    Collection(ValueType),
}

/// Builds the trailer that follows a value.
fn tail<'v>(parts: impl Iterator<Item = &'v [u8]>, kind: Dumped) -> String {
    let head = match kind {
        Dumped::Collection(ValueType::Stream) => format!(":rl3:{:08x}", ValueType::Stream as u8),
        Dumped::String(flags) => format!(":rl1:{flags:08x}"),
        Dumped::Collection(it) if it.is_of_module() => format!(":rl4:{:08x}", it as u8),
        Dumped::Collection(value_type) => format!(":rl2:{:08x}", value_type as u8),
    };
    with_checksum(parts, &head)
}

fn with_checksum<'v>(parts: impl Iterator<Item = &'v [u8]>, head: &str) -> String {
    let mut hash = Xxh3Default::new();
    parts.for_each(|part| hash.update(part));
    hash.update(head.as_bytes());
    format!("{head}:{:016x}", hash.digest())
}

/// Writes the DUMP reply for the value that consists of `parts`.
pub fn write<'v>(parts: impl Iterator<Item = &'v [u8]>, kind: Dumped, reply: &mut DataWriter<'_>) {
    let parts: Vec<_> = parts.collect();
    let tail = tail(parts.iter().copied(), kind);
    let length = parts.iter().map(|part| part.len()).sum::<usize>() + tail.len();
    reply.bytes_of(length, parts.iter().copied().chain([tail.as_bytes()]));
}

/// Returns the DUMP payload of a string with these client flags.
pub fn dumped(value: &[u8], flags: u32) -> Vec<u8> {
    [value, tail([value].into_iter(), Dumped::String(flags)).as_bytes()].concat()
}

/// Whether `payload` claims to be the dump of a string.
pub fn is_string(payload: &[u8]) -> bool {
    payload.last_chunk::<TAIL_BYTES>().is_some_and(|tail| tail.starts_with(b":rl1"))
}

/// Whether `payload` claims to be the dump of [a module's type](ValueType::is_of_module), from Ringlane or from Redis.
pub fn is_of_module(payload: &[u8]) -> bool {
    const REDIS_MODULE: u8 = 7;
    match payload.last_chunk::<TAIL_BYTES>().map(|tail| &tail[..]) {
        Some([b':', b'r', b'l', version, ..]) if payload.iter().nth_back(8) != Some(&0) => {
            *version == b'4'
        }
        _ => payload.first() == Some(&REDIS_MODULE),
    }
}

/// Returns the value in `payload`; `None` if `payload` is not a valid dump.
pub fn read(payload: &[u8]) -> Option<(&[u8], Dumped)> {
    let at = payload.len().checked_sub(TAIL_BYTES)?;
    let (value, found) = payload.split_at(at);
    let number = u32::from_str_radix(std::str::from_utf8(found.get(5..13)?).ok()?, 16).ok()?;
    let kind = match is_string(payload) {
        true => Dumped::String(number),
        false => Dumped::Collection(*ValueType::ALL.get(number as usize).filter(|_| number > 0)?),
    };
    let expected = match kind == Dumped::Collection(ValueType::Stream) && found.starts_with(b":rl2")
    {
        true => with_checksum([value].into_iter(), &format!(":rl2:{number:08x}")),
        false => tail([value].into_iter(), kind),
    };
    (expected.as_bytes() == found).then_some((value, kind))
}

/// Returns the string in `payload` and its client flags; `None` if it is no valid string dump.
pub fn restored(payload: &[u8]) -> Option<(&[u8], u32)> {
    let (value, Dumped::String(flags)) = read(payload)? else { return None };
    Some((value, flags))
}

/// How a key was used before it was dumped: the option `IDLETIME` or `FREQ` of RESTORE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// The time since the last use.
    IdleSeconds(u64),
    /// The counter of an LFU policy.
    Frequency(u8),
}

impl Usage {
    /// Parses the first two arguments.
    pub fn read(mut arguments: Arguments<'_>) -> Option<Self> {
        let (name, number) = (arguments.next()?, integer(arguments.next()?)?);
        if name.eq_ignore_ascii_case(b"IDLETIME") {
            return number.try_into().ok().map(Self::IdleSeconds);
        }
        number.try_into().ok().filter(|_| name.eq_ignore_ascii_case(b"FREQ")).map(Self::Frequency)
    }
}

/// Skips RESTORE's options up to its [`Usage`]; `None` if it has none.
pub fn usage_option(mut options: Arguments<'_>) -> Option<Arguments<'_>> {
    while Usage::read(options).is_none() {
        options.next()?;
    }
    Some(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_dumped_is_restored_and_nothing_else() {
        for (value, flags) in [(&b""[..], 0), (b"Hello world", 7), (&[0xff; 300], u32::MAX)] {
            let payload = dumped(value, flags);
            assert_eq!(payload.len(), value.len() + TAIL_BYTES);
            assert_eq!(restored(&payload), Some((value, flags)));
            for at in 0..payload.len() {
                let mut other = payload.clone();
                other[at] ^= 0x20;
                assert_eq!(restored(&other), None, "byte {at} differs");
                assert_eq!(restored(&payload[..at]), None);
                assert_eq!(restored(&payload[at + 1..]), None);
            }
        }
    }
}
