//! What DUMP returns and RESTORE takes: a value, and behind it what else belongs to the item.
//!
//! ```text
//! Hello world:rl1:00000007:0123456789abcdef
//!             |   |        XXH3 of everything before its colon
//!             |   client flags of memcached
//!             version of this form
//! ```
//!
//! As text, so that it survives wherever the value does.

use ringlane_types::request::Value;
use xxhash_rust::xxh3::Xxh3Default;

/// Longest value that is dumped, in bytes: its hash is computed at once, which holds up a core.
pub(super) const DUMPED_BYTES_MAX: usize = 4 << 20;
/// By how much a dumped value is longer than the value.
pub(super) const TAIL_BYTES: usize = ":rl1:00000007:0123456789abcdef".len();

/// What follows a value.
pub(super) fn tail(value: &Value<'_>, flags: u32) -> String {
    let head = format!(":rl1:{flags:08x}");
    let mut hash = Xxh3Default::new();
    value.parts().chain([head.as_bytes()]).for_each(|part| hash.update(part));
    format!("{head}:{:016x}", hash.digest())
}

/// What DUMP returns of a value with these client flags.
pub fn dumped(value: &[u8], flags: u32) -> Vec<u8> {
    [value, tail(&Value::Whole(value), flags).as_bytes()].concat()
}

/// The value and client flags that were dumped as `payload`. `None` if nobody dumped it like this.
pub fn restored(payload: &[u8]) -> Option<(&[u8], u32)> {
    let at = payload.len().checked_sub(TAIL_BYTES).filter(|bytes| *bytes <= DUMPED_BYTES_MAX)?;
    let (value, found) = payload.split_at(at);
    let flags = std::str::from_utf8(found.get(5..13)?).ok()?;
    let flags = u32::from_str_radix(flags, 16).ok()?;
    (tail(&Value::Whole(value), flags).as_bytes() == found).then_some((value, flags))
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
