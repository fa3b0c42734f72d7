//! Property tests of the text decoder: it accepts any bytes, and splitting the input does not
//! change the result.

use super::*;
use ringlane_seeded::prelude::*;

const SHORT_WORDS: &[&str] = &[
    "get", "gets", "gat", "gats", "set", "add", "replace", "append", "prepend", "cas", "delete",
    "incr", "decr", "touch", "mg", "ms", "md", "ma", "me", "mn", "version", "stats", "slabs",
    "watch", "shutdown", " ", " ", " ", " ", " ", "  ", "\r\n", "\r\n", "\r\n", "\r\n", "\n", "\r",
    "0", "1", "2", "10", "12", "-1", "key", "k", "v", "t", "T30", "N30", "q", "k", "O1", "b",
    "Zm9v", "c", "noreply", "xx", "\t", "2000", "HTTP/1.1", "me", "dump", "\0",
];
const LONG_WORDS: &[&str] = &[
    "verbosity",
    "flush_all",
    "lru_crawler",
    "cache_memlimit",
    "0123456789",
    "999999999999",
    "detail on",
];

/// Pieces that make up plausible and implausible input.
fn fragments() -> impl Strategy<Value = Vec<u8>> {
    let words = prop::sample::select([SHORT_WORDS, LONG_WORDS].concat());
    let word = prop_oneof![
        12 => words.prop_map(|word| word.as_bytes().to_vec()),
        1 => prop::collection::vec(any::<u8>(), 0..12),
        1 => (1usize..300).prop_map(|n| vec![b'k'; n]),
    ];
    prop::collection::vec(word, 0..60).prop_map(|words| words.concat())
}

/// Whole requests, one after the other.
fn requests() -> impl Strategy<Value = Vec<u8>> {
    let key = "[a-z\t]{1,12}";
    let request = prop_oneof![
        key.prop_map(|key| format!("get {key}\r\n")),
        prop::collection::vec(key, 1..6).prop_map(|keys| format!("gets {}\n", keys.join("  "))),
        (key, 0usize..30, any::<bool>()).prop_map(|(key, bytes, bad)| {
            let ending = if bad { "XX" } else { "\r\n" };
            format!("set {key} 0 0 {bytes}\r\n{}{ending}", "\n".repeat(bytes))
        }),
        (key, 0usize..30).prop_map(|(key, bytes)| {
            format!("ms {key} {bytes} c O123 k\r\n{}\r\n", "v".repeat(bytes))
        }),
        (key, 2000usize..2100).prop_map(|(key, bytes)| {
            format!("set {key} 0 0 {bytes}\r\n{}\r\n", "\n".repeat(bytes))
        }),
        key.prop_map(|key| format!("mg {key} v q k\r\n")),
        Just("stats settings\r\n".to_owned()),
    ];
    prop::collection::vec(request, 1..8).prop_map(|requests| requests.concat().into_bytes())
}

proptest! {
    #[test]
    fn input_split_anywhere_parses_like_whole(
        input in prop_oneof![fragments(), requests()],
        cuts in prop::collection::vec(any::<usize>(), 0..12),
    ) {
        // A long line is only refused for its length while it has no end, so splitting may show.
        let driver = Driver { limits: Limits { line_bytes_max: usize::MAX, ..limits() } };
        prop_assert_eq!(driver.run(&input, &cuts), driver.run(&input, &[]));
    }

    #[test]
    fn a_long_get_is_judged_alike_however_it_arrives(
        tokens in prop::collection::vec((1usize..60, 0usize..4), 1..30),
        long in prop::option::of((any::<prop::sample::Index>(), 249usize..253)),
        end in prop_oneof![Just(" "), Just("\r"), Just(" \r"), Just("\r\r"), Just("")],
        cuts in prop::collection::vec(any::<usize>(), 0..40),
    ) {
        let mut tokens = tokens;
        if let Some((index, bytes)) = long {
            let at = index.index(tokens.len());
            tokens[at].0 = bytes;
        }
        let keys: String = tokens
            .iter()
            .map(|&(bytes, spaces)| format!("{}{}", "k".repeat(bytes), " ".repeat(1 + spaces)))
            .collect();
        let input = format!("gets {}{end}\nget a\r\n", keys.trim_end());
        let driver = Driver { limits: Limits { line_bytes_max: 64, ..limits() } };
        prop_assert_eq!(driver.run(input.as_bytes(), &cuts), driver.run(input.as_bytes(), &[]));
    }

    #[test]
    fn byte_by_byte_parses_like_whole(input in requests()) {
        let driver = Driver { limits: limits() };
        let cuts: Vec<_> = (0..input.len()).collect();
        prop_assert_eq!(driver.run(&input, &cuts), driver.run(&input, &[]));
    }

    #[test]
    fn any_bytes_are_accepted(mut input in prop::collection::vec(any::<u8>(), 0..400)) {
        if let Some(first) = input.first_mut() {
            *first &= 0x7f;
        }
        Driver { limits: limits() }.run(&input, &[]);
    }
}
