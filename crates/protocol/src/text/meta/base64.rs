//! Base64 (RFC 4648, with padding) for the binary keys of memcached's meta commands.

use arrayvec::ArrayVec;
use base64ct::{Base64, Base64Unpadded, Encoding};

use ringlane_types::key::MEMCACHED_KEY_BYTES_MAX;

/// A decoded key.
pub(crate) type DecodedKey = ArrayVec<u8, MEMCACHED_KEY_BYTES_MAX>;

/// The length of the longest key in base64.
const TEXT_BYTES_MAX: usize = MEMCACHED_KEY_BYTES_MAX.div_ceil(3) * 4;

/// Decodes `text`; `None` if it is empty, not base64 or longer than a key.
pub(crate) fn decode(text: &[u8]) -> Option<DecodedKey> {
    let mut digits = ArrayVec::<u8, TEXT_BYTES_MAX>::try_from(text).ok()?;
    let ([.., last], []) = digits.as_chunks_mut::<4>() else { return None };
    // memcached ignores stray bits in the last digit. The crate does so only without padding.
    let padding = last.iter().rev().take(2).take_while(|&&digit| digit == b'=').count();
    last[4 - padding..].fill(b'A');
    let bytes = Base64Unpadded::decode_in_place(&mut digits).ok()?;
    bytes[..bytes.len() - padding].try_into().ok()
}

/// Appends `key` in base64.
pub(crate) fn encode(key: &[u8], mut push: impl FnMut(&[u8])) {
    for part in key.chunks(48) {
        push(Base64::encode(part, &mut [0; 64]).expect("48 bytes make 64 digits").as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_seeded::prelude::*;

    fn encoded(key: &[u8]) -> Vec<u8> {
        let mut text = Vec::new();
        encode(key, |bytes| text.extend_from_slice(bytes));
        text
    }

    #[test]
    fn the_vectors_of_the_standard_hold() {
        for (key, text) in [
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
            ("fooba", "Zm9vYmE="),
            ("foobar", "Zm9vYmFy"),
        ] {
            assert_eq!(encoded(key.as_bytes()), text.as_bytes());
            assert_eq!(decode(text.as_bytes()).unwrap().as_slice(), key.as_bytes());
        }
    }

    #[test]
    fn what_is_no_base64_is_refused() {
        for bad in ["", "Zm9", "Zm9v!", "Zm9=Zm9v", "Z===", "====", "Zm 9", "Zm9v="] {
            assert_eq!(decode(bad.as_bytes()), None, "{bad:?}");
        }
    }

    #[test]
    fn stray_bits_are_ignored_and_a_long_key_is_refused() {
        assert_eq!(decode(b"Zh==").unwrap().as_slice(), b"f");
        assert_eq!(decode(&encoded(&[0; MEMCACHED_KEY_BYTES_MAX + 1])), None);
    }

    proptest! {
        #[test]
        fn decoding_undoes_encoding(key in prop::collection::vec(any::<u8>(), 1..=250)) {
            let decoded = decode(&encoded(&key)).unwrap();
            prop_assert_eq!(decoded.as_slice(), &key[..]);
        }
    }
}
