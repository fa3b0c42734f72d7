//! Formats the output of `lru_crawler metadump`, `lru_crawler mgdump` and `stats cachedump`: one
//! line per item, then a closing line.

use super::meta::base64;
use crate::Output;
use ringlane_types::key::MEMCACHED_KEY_BYTES_MAX;
use ringlane_types::request::{Hit, Marks};
use ringlane_types::time::{Deadline, Instant};

/// The ways to list items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dump {
    /// `lru_crawler metadump`: everything about an item except its value.
    Metadata,
    /// `lru_crawler mgdump`: requests that would fetch the items.
    Requests,
    /// `stats cachedump`: keys, lengths and expiry.
    Cache,
}

impl Dump {
    /// The text before the first item.
    pub const fn opening(self) -> &'static [u8] {
        match self {
            Dump::Metadata | Dump::Requests => b"OK\r\n",
            Dump::Cache => b"",
        }
    }

    /// The text after the last item.
    pub const fn closing(self) -> &'static [u8] {
        match self {
            Dump::Metadata | Dump::Cache => b"END\r\n",
            Dump::Requests => b"EN\r\n",
        }
    }

    /// Writes an item as found by a read that does not count as a use.
    pub fn item(self, hit: &Hit<'_>, now: Instant, out: &mut impl Output) {
        let mut line = Vec::with_capacity(hit.key.len() + 128);
        match self {
            Dump::Metadata => {
                line.extend_from_slice(b"key=");
                url_encode(hit.key, &mut line);
                let exp = unix_seconds(hit.deadline).map_or(-1, |seconds| seconds as i64);
                let la = now.as_secs().saturating_sub(hit.idle_seconds.into());
                let fetch = if hit.marks.has(Marks::FETCHED) { "yes" } else { "no" };
                let Hit { cas, class, item_bytes, flags, .. } = hit;
                let rest = format!(
                    " exp={exp} la={la} cas={cas} fetch={fetch} cls={class} size={item_bytes} \
                     flags={flags} \n"
                );
                line.extend_from_slice(rest.as_bytes());
            }
            Dump::Requests => {
                line.extend_from_slice(b"mg ");
                // A key from another protocol may contain bytes that would end a token.
                let is_encoded = hit.marks.has(Marks::BINARY_KEY) || !is_word(hit.key);
                let length = if is_encoded { hit.key.len().div_ceil(3) * 4 } else { hit.key.len() };
                if length > MEMCACHED_KEY_BYTES_MAX {
                    // The key is too long for any request of this protocol.
                    return;
                } else if is_encoded {
                    base64::encode(hit.key, |bytes| line.extend_from_slice(bytes));
                    line.extend_from_slice(b" b\r\n");
                } else {
                    line.extend_from_slice(hit.key);
                    line.extend_from_slice(b"\r\n");
                }
            }
            Dump::Cache => {
                line.extend_from_slice(b"ITEM ");
                append_word(hit.key, &mut line);
                let exp = unix_seconds(hit.deadline).unwrap_or(0);
                let rest = format!(" [{} b; {exp} s]\r\n", hit.value_bytes);
                line.extend_from_slice(rest.as_bytes());
            }
        }
        out.bytes(&line);
    }
}

/// Unix seconds of a deadline, `None` for never.
fn unix_seconds(deadline: Deadline) -> Option<u64> {
    (!deadline.is_never()).then(|| deadline.as_millis().div_ceil(1000))
}

fn is_word(key: &[u8]) -> bool {
    str::from_utf8(key).is_ok_and(|key| !key.contains(|it: char| it == ' ' || it.is_control()))
}

/// Appends a key as one printable word. Spaces, control characters and invalid UTF-8 become `%XX`.
/// So does a `%` that would read as such an escape, which keeps distinct keys distinct.
pub fn append_word(key: &[u8], line: &mut Vec<u8>) {
    let is_escape = |rest: &str| {
        let byte = rest.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok());
        byte.is_some_and(|byte| byte == b'%' || !byte.is_ascii_graphic())
    };
    for chunk in key.utf8_chunks() {
        let text = chunk.valid();
        for (at, letter) in text.char_indices() {
            let (bytes, rest) = text[at..].split_at(letter.len_utf8());
            if letter == ' ' || letter.is_control() || letter == '%' && is_escape(rest) {
                url_encode(bytes.as_bytes(), line);
            } else {
                line.extend_from_slice(bytes.as_bytes());
            }
        }
        url_encode(chunk.invalid(), line);
    }
}

/// Appends `key` with everything but letters, digits and `-._~` as `%XX`.
pub fn url_encode(key: &[u8], line: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    for &byte in key {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            line.push(byte);
        } else {
            let (high, low) = (usize::from(byte >> 4), usize::from(byte & 15));
            line.extend_from_slice(&[b'%', DIGITS[high], DIGITS[low]]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_types::request::Value;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);

    fn lines(dump: Dump, key: &[u8], deadline: Deadline, binary_key: bool) -> Vec<u8> {
        let hit = Hit {
            item: None,
            key,
            value: Value::Whole(b"abc"),
            value_bytes: 3,
            flags: 7,
            cas: 9,
            deadline,
            deadline_before: deadline,
            idle_seconds: 5,
            marks: Marks::default().with(Marks::BINARY_KEY, binary_key),
            class: 2,
            item_bytes: 70,
        };
        let mut out = dump.opening().to_vec();
        dump.item(&hit, NOW, &mut out);
        out.extend_from_slice(dump.closing());
        out
    }

    #[test]
    fn metadump_lines_end_in_a_space_and_a_bare_newline() {
        assert_eq!(
            lines(Dump::Metadata, b"a b%\xff-._~Z", Deadline::NEVER, false),
            b"OK\r\nkey=a%20b%25%FF-._~Z exp=-1 la=1699999995 cas=9 fetch=no cls=2 size=70 \
              flags=7 \nEND\r\n"
        );
        let text = lines(Dump::Metadata, b"k", Deadline::from_exptime(30, NOW), false);
        assert!(String::from_utf8(text).unwrap().contains(" exp=1700000030 "));
    }

    #[test]
    fn mgdump_lines_are_requests_that_fetch_the_item() {
        assert_eq!(
            lines(Dump::Requests, b"foo", Deadline::NEVER, false),
            b"OK\r\nmg foo\r\nEN\r\n"
        );
        let encoded = b"OK\r\nmg Zm9v b\r\nEN\r\n";
        assert_eq!(lines(Dump::Requests, b"foo", Deadline::NEVER, true), encoded);
        let spaced = lines(Dump::Requests, b"a b", Deadline::NEVER, false);
        assert_eq!(spaced, b"OK\r\nmg YSBi b\r\nEN\r\n");
    }

    #[test]
    fn cachedump_lines_show_length_and_expiry() {
        assert_eq!(
            lines(Dump::Cache, b"a\r\nEND", Deadline::NEVER, false),
            b"ITEM a%0D%0AEND [3 b; 0 s]\r\nEND\r\n"
        );
        assert_eq!(
            lines(Dump::Cache, b"k", Deadline::NEVER, false),
            b"ITEM k [3 b; 0 s]\r\nEND\r\n"
        );
        assert_eq!(
            lines(Dump::Cache, b"k", Deadline::from_exptime(30, NOW), false),
            b"ITEM k [3 b; 1700000030 s]\r\nEND\r\n"
        );
    }

    #[test]
    fn listed_keys_are_printable_distinct_and_fetchable() {
        let word = |key: &[u8]| {
            let mut line = Vec::new();
            append_word(key, &mut line);
            String::from_utf8(line).unwrap()
        };
        assert_eq!(
            [word(b"a b"), word(b"a%20b"), word(b"a%2520b")],
            ["a%20b", "a%2520b", "a%252520b"]
        );
        assert_eq!(word(b"\x1b[\xc2\x9b\xff"), "%1B[%C2%9B%FF");
        assert_eq!(word("50%é%3A".as_bytes()), "50%é%3A");
        let listed = |key: &[u8]| lines(Dump::Requests, key, Deadline::NEVER, false);
        assert_eq!(listed(b"\x1b"), b"OK\r\nmg Gw== b\r\nEN\r\n");
        assert_eq!([listed(&[b'k'; 251]), listed(&[b' '; 187])], [b"OK\r\nEN\r\n"; 2]);
    }
}
