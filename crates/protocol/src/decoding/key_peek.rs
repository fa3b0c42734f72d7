//! Guesses the key of the next command before decoding, for prefetching.

use crate::text::first_low;
use ringlane_types::call::Arguments;
use ringlane_types::key::MEMCACHED_KEY_BYTES_MAX;

/// Guesses the first key of a memcached text or Redis command at the start of `input`: the second
/// word. The guess may be wrong, so use it only for prefetching. At most 250 bytes long.
#[inline]
pub fn probable_key(input: &[u8]) -> Option<&[u8]> {
    let key = match input {
        [b'*', _, b'\r', b'\n', words @ ..] => Arguments(words).nth(1)?,
        [b'g' | b's', b'e', b't', b' ', rest @ ..] | [b'm', _, b' ', rest @ ..] => {
            &rest[..first_low(&rest[..rest.len().min(MEMCACHED_KEY_BYTES_MAX + 1)])?]
        }
        _ => return None,
    };
    (key.len() <= MEMCACHED_KEY_BYTES_MAX).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_word_is_taken_for_the_key() {
        for input in [
            "get key\r\n",
            "set key 0 0 1\r\nv",
            "mg key v\r\n",
            "*2\r\n$4\r\nINCR\r\n$3\r\nkey\r\n",
        ] {
            assert_eq!(probable_key(input.as_bytes()), Some(&b"key"[..]), "{input}");
        }
    }

    #[test]
    fn what_has_not_arrived_or_is_too_long_is_no_key() {
        let long = "k".repeat(MEMCACHED_KEY_BYTES_MAX + 1);
        let (text, redis) =
            (format!("get {long}\r\n"), format!("*2\r\n$3\r\nGET\r\n$251\r\n{long}\r\n"));
        for input in ["", "get ", "get ke", "stats\r\n", "*1\r\n$4\r\nPING\r\n", &text, &redis] {
            assert_eq!(probable_key(input.as_bytes()), None, "{input}");
        }
    }
}
