//! Tests the RESP decoder on cases that a session with a server does not cover: split input,
//! malformed input and limits.
//!
//! The expected replies of commands are in `tests/data/redis`.

use super::{NOT_FIRST, NOT_LAST, RESP_COMMANDS, RespDecoder};
use crate::pieces::{NOW, asked};
use crate::{Context, Decoder, ImmediateReply, Limits, Step};
use bumpalo::Bump;
use ringlane_seeded::prelude::*;
use ringlane_types::call::Arguments;
use ringlane_types::hash::HashSecret;

fn limits() -> Limits {
    Limits {
        item_bytes_max: 4096,
        body_bytes_streamed: 512,
        multiget_line_bytes_max: 1 << 16,
        ..Limits::default()
    }
}

fn steps(input: &[u8], piece: usize) -> Vec<String> {
    asked(Decoder::Resp(RespDecoder::default()), &limits(), input, piece)
}

fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    words.iter().for_each(|word| Arguments::push(&mut bytes, word));
    bytes
}

fn only(words: &[&[u8]]) -> String {
    let steps = steps(&command(words), usize::MAX >> 1);
    assert_eq!(steps.len(), 1, "{steps:?}");
    steps.into_iter().next().expect("counted above")
}

#[test]
fn a_long_value_is_the_same_store_whether_it_is_streamed_or_not() {
    let input = command(&[b"set", b"key", &[b'v'; 3000]]);
    let whole = steps(&input, input.len());
    assert_eq!(whole.len(), 1);
    for piece in [1, 7, 100, 600] {
        assert_eq!(steps(&input, piece), whole, "{piece} bytes at a time");
    }
}

#[test]
fn so_is_one_with_options_before_or_behind_it() {
    let long = "v".repeat(3000);
    for (line, is_streamed) in [
        ("SET key V EX 10", true),
        ("set key V nx px 10", true),
        ("SET key V XX GET EX 10", true),
        ("SET key V IFEQ V", true),
        ("SET key V KEEPTTL", true),
        ("SET key V EX 0", true),
        ("SET key V what", true),
        ("SETEX key 10 V", true),
        ("PSETEX key 10 V", true),
        ("SETNX key V", true),
        ("APPEND key V", true),
        ("SETEX key never V", false),
        ("SETEX key V v", false),
        ("SETNX key V more", false),
        ("SET key v IFEQ V", false),
        ("SET V v EX 10", false),
    ] {
        let line = line.replace('V', &long);
        let input = command(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()).repeat(2);
        let whole = steps(&input, input.len());
        assert_eq!(whole.len(), 2);
        for piece in [1, 7, 600] {
            assert_eq!(steps(&input, piece), whole, "{piece} bytes at a time");
        }
        let (scratch, hash_secret, limits) = (&Bump::new(), &HashSecret::of_seed(1), &limits());
        let context = Context { limits, now: NOW, hash_secret, scratch };
        let step = RespDecoder::default().next(&input[..2000], &context);
        assert_eq!(
            matches!(step, Step::StoreHeader { .. }),
            is_streamed,
            "{}",
            line.replace(&long, "V")
        );
    }
}

#[test]
fn a_long_word_before_a_value_is_not_copied_while_that_arrives() {
    let input = command(&[b"SETEX", b"key", &[b'1'; 3000], &[b'v'; 3000]]);
    let (scratch, hash_secret, limits) = (&Bump::new(), &HashSecret::of_seed(1), &limits());
    let context = Context { limits, now: NOW, hash_secret, scratch };
    assert!(matches!(RespDecoder::default().next(&input[..4000], &context), Step::Incomplete));
    assert_eq!(scratch.allocated_bytes(), 0);
}

#[test]
fn a_value_too_long_to_be_stored_costs_only_its_command() {
    let mut input = command(&[b"SET", b"key", &[b'v'; 5000]]);
    input.extend(command(&[b"GET", b"key"]));
    for piece in [1, 300, 1 << 20] {
        let steps = steps(&input, piece);
        assert_eq!(steps.len(), 2, "{steps:?}");
        assert!(steps[0].contains("Refused(5000)"), "{}", steps[0]);
    }
}

#[test]
fn a_subscriber_is_refused_a_long_value_as_it_is_a_short_one() {
    let mut input = command(&[b"SET", b"key", &[b'v'; 3000]]);
    input.extend(command(&[b"PING"]));
    let steps = |piece| {
        let mut decoder = RespDecoder::default();
        decoder.record_subscriptions(true);
        asked(Decoder::Resp(decoder), &limits(), &input, piece)
    };
    let whole = steps(input.len());
    assert!(whole.len() == 2 && !whole[0].contains("Store"), "{whole:?}");
    assert_eq!(steps(100), whole);
}

#[test]
fn a_subscriber_has_reset_nothing_until_its_subscriptions_have_ended() {
    let mut decoder = RespDecoder::default();
    decoder.record_subscriptions(true);
    // The test never ends the subscriptions, as happens when the client must first read its output.
    let twice = command(&[b"RESET"]).repeat(2);
    let steps = asked(Decoder::Resp(decoder), &limits(), &twice, twice.len());
    assert!(steps.len() == 2 && steps.iter().all(|step| step.contains("Forget")), "{steps:?}");
}

#[test]
fn many_keys_become_a_request_each_with_one_answer() {
    let steps = steps(&command(&[b"DEL", b"a", b"b", b"c"]), 1 << 20);
    assert_eq!(steps.len(), 3);
    for (step, marks) in steps.iter().zip([NOT_LAST, NOT_FIRST | NOT_LAST, NOT_FIRST]) {
        assert!(step.contains(&format!("marks: {marks},")), "{step}");
    }
    assert!(only(&[b"DEL", b"a"]).contains("marks: 0,"));
    assert!(only(&[b"MGET", b"a"]).contains("list: 1"));
}

#[test]
fn a_key_of_impossible_length_spoils_only_its_command_wherever_it_stands() {
    let long = vec![b'k'; 1 << 16];
    for words in [
        [&b"DEL"[..], &long, b"b", b"c"],
        [b"MGET", b"a", &long, b"c"],
        [b"EXISTS", b"a", b"b", &long],
        [b"MSET", &long, b"1", b"c"],
    ] {
        let mut input = command(&words);
        input.extend(command(&[b"MSET", b"a", b"", b"c", b""]));
        let steps = steps(&input, 1 << 20);
        assert_eq!(steps.len(), 3, "{steps:?}");
    }
}

#[test]
fn a_timeout_must_end_within_the_range_of_the_clock() {
    let step = only(&[b"XREAD", b"BLOCK", b"9223372036854775807", b"STREAMS", b"s", b"0"]);
    assert_eq!(step, reply("-ERR timeout is out of range"));
}

#[test]
fn what_a_connection_keeps_of_its_client_is_short() {
    for words in [&[&b"CLIENT"[..], b"SETNAME"][..], &[b"HELLO", b"3", b"SETNAME"]] {
        let ask = |bytes| only(&[words, &[&vec![b'n'; bytes][..]]].concat());
        let refused = |reply: &str| reply.contains(&format!("{:?}", b"-ERR Client")[..40]);
        assert!(refused(&ask(251)) && !refused(&ask(250)), "{}", ask(251));
    }
}

#[test]
fn nobody_asks_for_the_same_description_a_million_times() {
    for words in [
        &[&b"COMMAND"[..], b"INFO"][..],
        &[b"COMMAND", b"DOCS"],
        &[b"COMMAND", b"GETKEYS", b"DEL"],
        &[b"CONFIG", b"GET"],
    ] {
        let ask = |count| only(&[words, &vec![&b"get"[..]; count]].concat());
        assert!(ask(2000).contains(&format!("{:?}", b"-ERR more than")[1..30]), "{}", ask(2000));
        assert!(!ask(100).contains(&format!("{:?}", b"-ERR")[1..15]), "{}", ask(100));
    }
}

#[test]
fn what_is_no_array_of_strings_ends_the_connection_with_a_reason() {
    for (input, reason) in [
        (&b"*x\r\n"[..], "invalid multibulk length"),
        (b"*2000000\r\n", "invalid multibulk length"),
        (b"*1\r\n:1\r\n", "expected '$', got ':'"),
        (b"*1\r\n$-5\r\n", "invalid bulk length"),
        (b"*1\r\n$abc\r\n", "invalid bulk length"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$2000000000\r\n", "invalid bulk length"),
        (b"*2\r\n$3\r\nGET\r\n$+1\r\na\r\n", "invalid bulk length"),
        (b"*2\r\n$3\r\nGET\r\n$00000000001\r\na\r\n", "invalid bulk length"),
        (b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$99999999999\r\n", "invalid bulk length"),
        (b"*+1\r\n$4\r\nPING\r\n", "invalid multibulk length"),
        (b"*2\r\n$3\r\nGET\r\n$99999999\r\n", "too big query"),
        (b"*1\r\n$4\r\nPING\r\nGET \"a\r\n", "unbalanced quotes in request"),
        (b"GET 'a'b\r\n", "unbalanced quotes in request"),
    ] {
        assert_eq!(steps(input, 1), steps(input, 1 << 20));
        let steps = steps(input, 1 << 20);
        let [.., error, close] = &steps[..] else { panic!("{steps:?}") };
        let said: Vec<u8> = reason.bytes().collect();
        assert!(error.contains(&format!("{said:?}")[1..said.len()]), "{input:?}: {error}");
        assert_eq!(close, "close");
    }
    assert_eq!(steps(b"*0\r\n*-1\r\n", 1 << 20).len(), 2);
}

#[test]
fn a_length_without_an_end_is_awaited_as_long_as_a_line_but_not_from_a_stranger() {
    for start in [&b"*"[..], b"*1\r\n$"] {
        let closes = |decoder, bytes| {
            let input = [start, &vec![b'7'; bytes]].concat();
            asked(Decoder::Resp(decoder), &limits(), &input, 1000).contains(&"close".into())
        };
        assert!(!closes(RespDecoder::default(), 65_000) && closes(RespDecoder::default(), 66_000));
        assert!(closes(RespDecoder::guarded(), 20));
    }
}

#[test]
fn an_array_has_as_many_words_as_the_limit_allows() {
    let limits = Limits { words_max: 20, ..limits() };
    let closes = |words| {
        let input = command(&vec![&b"DEL"[..]; words]);
        asked(Decoder::Resp(RespDecoder::default()), &limits, &input, 7).contains(&"close".into())
    };
    assert!(!closes(20) && closes(21));
    let line = ["DEL ".repeat(21), "\n".into()].concat();
    let steps = asked(Decoder::Resp(RespDecoder::default()), &limits, line.as_bytes(), 7);
    assert_eq!(steps.last().expect("an error"), "close");
}

#[test]
fn a_line_asks_what_an_array_of_its_words_does() {
    let cases: [(&str, &[&[u8]]); 8] = [
        ("get key\r", &[b"get", b"key"]),
        ("  SET\tkey  value ", &[b"SET", b"key", b"value"]),
        (r#"SET "a key" "\x41\n\"'\q""#, &[b"SET", b"a key", b"A\n\"'q"]),
        (r#"SET 'a\'s key' '\n"'"#, &[b"SET", b"a's key", b"\\n\""]),
        (r#"SET pre"fix"  "" "#, &[b"SET", b"prefix", b""]),
        ("MGET a 'b c' d \r", &[b"MGET", b"a", b"b c", b"d"]),
        ("MSET a 1 b 2\r", &[b"MSET", b"a", b"1", b"b", b"2"]),
        ("DEL a '' b\r", &[b"DEL", b"a", b"", b"b"]),
    ];
    for (line, words) in cases {
        let line = format!("{line}\nPING\r\n");
        let mut array = command(words);
        array.extend(command(&[b"PING"]));
        for piece in [1, 4, line.len()] {
            let asked = steps(line.as_bytes(), piece);
            assert_eq!(asked, steps(&array, array.len()), "{line:?}, {piece} bytes at a time");
        }
    }
}

#[test]
fn a_line_has_a_longest_length_however_it_arrives() {
    for (bytes, said) in [(65_000, "Get"), (66_000, "close")] {
        let line = format!("GET {}\r\n", "k".repeat(bytes));
        for piece in [1000, line.len()] {
            let steps = steps(line.as_bytes(), piece);
            assert!(steps.last().expect("an answer").contains(said), "{bytes}: {}", steps.len());
        }
    }
}

/// The only step of a command whose words are separated by spaces. A reply is shown as text.
fn only_of(line: &str) -> String {
    let step = only(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
    let Some(list) = step.strip_prefix("Bytes([").and_then(|it| it.strip_suffix("])")) else {
        return step;
    };
    list.split(", ").map(|byte| char::from(byte.parse::<u8>().expect("a byte"))).collect()
}

#[test]
fn the_command_log_is_the_slow_log_and_has_no_other_type() {
    for (line, expected) in [
        ("COMMANDLOG GET 3 slow", "SlowLog(Get(3))"),
        ("COMMANDLOG GET -1 SLOW", &format!("SlowLog(Get({}))", usize::MAX)),
        ("COMMANDLOG LEN slow", "SlowLog(Length)"),
        ("COMMANDLOG RESET slow", "SlowLog(Reset)"),
        ("COMMANDLOG GET -2 other", "-ERR count should be greater than or equal to -1"),
        ("COMMANDLOG GET 1 large-reply", "-ERR this server logs no large requests"),
        ("COMMANDLOG RESET large-request", "-ERR this server logs no large requests"),
        ("COMMANDLOG LEN other", "-ERR type should be one of the following"),
        ("COMMANDLOG HELP", "+RESET SLOW"),
    ] {
        assert!(only_of(line).contains(expected), "{line}: {}", only_of(line));
    }
}

#[test]
fn clusterscan_takes_its_own_cursors_and_one_slot() {
    for (line, expected) in [
        ("0", "cursor: 0, pattern: None, value_type: None, count: 10 }, None)"),
        ("0 slot 9 COUNT 5", "cursor: 0, pattern: None, value_type: None, count: 5 }, Some(9))"),
        ("9-{06S}-77 SLOT 9", "cursor: 77, pattern: None, value_type: None, count: 10 }, Some(9))"),
        ("0-{06S}-77 SLOT 9", "-ERR Cursor slot mismatch with SLOT argument"),
        ("5", "-ERR Invalid cursor"),
        ("0-{06S}-x", "-ERR Invalid cursor"),
        ("0 SLOT 16384", "-ERR Invalid or out of range slot"),
        ("0 SLOT 1 SLOT 2", "-ERR SLOT option can only be specified once"),
        ("0 SLOT", "-ERR syntax error"),
        ("x COUNT 0", "-ERR syntax error"),
    ] {
        let step = only_of(&format!("CLUSTERSCAN {line}"));
        assert!(step.contains(expected), "{line}: {step}");
    }
    assert!(only_of("SCAN 0 SLOT 1").contains("-ERR syntax error"));
}

#[test]
fn each_row_of_the_table_is_decoded() {
    for row in RESP_COMMANDS {
        for more in 0..3 {
            let mut words: Vec<&[u8]> = row.command.name.split('|').map(str::as_bytes).collect();
            words.resize(usize::from(row.arity.unsigned_abs()) + more, b"1");
            assert!(!steps(&command(&words), usize::MAX >> 1).is_empty(), "{}", row.command.name);
        }
    }
}

fn word() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        prop::sample::select(vec![
            "SET", "get", "DEL", "MGET", "MSET", "EX", "10", "k", "EXPIRE", "HELLO", "3"
        ])
        .prop_map(|word| word.as_bytes().to_vec()),
        prop::collection::vec(any::<u8>(), 0..20),
        (0usize..5000).prop_map(|bytes| vec![b'x'; bytes]),
    ]
}

proptest! {
    #[test]
    fn input_in_pieces_asks_the_same(
        commands in prop::collection::vec(prop::collection::vec(word(), 0..6), 1..6),
        piece in 1usize..2000,
    ) {
        let mut input = Vec::new();
        for words in &commands {
            input.extend(command(&words.iter().map(|word| &word[..]).collect::<Vec<_>>()));
        }
        prop_assert_eq!(steps(&input, piece), steps(&input, input.len()));
    }

    #[test]
    fn no_bytes_upset_the_decoder(
        input in prop::collection::vec(prop::sample::select(b"*$0123:\r\nGETSabc- \"'\\".to_vec()), 0..80),
        piece in 1usize..80,
    ) {
        steps(&input, piece);
    }
}

fn reply(line: &str) -> String {
    format!("{:?}", ImmediateReply::Bytes(format!("{line}\r\n").as_bytes()))
}

#[test]
fn a_transaction_is_collected_as_it_came() {
    let input = [
        command(&[b"MULTI"]),
        command(&[b"set", b"key", &[b'v'; 3000]]),
        command(&[b"GET", b"\r\n"]),
        command(&[b"EXEC"]),
    ]
    .concat();
    for piece in [1, 7, 600, input.len()] {
        let steps = steps(&input, piece);
        let queued = steps.iter().filter(|step| **step == reply("+QUEUED")).count();
        assert_eq!((steps.len(), queued), (4, 2), "{steps:?}");
        assert!(steps[3].starts_with("Execute"));
    }
}

#[test]
fn a_transaction_has_a_limit() {
    let limits = Limits { transaction_bytes_max: 2000, ..limits() };
    let set = command(&[b"SET", b"key", &[b'v'; 900]]);
    let input = [command(&[b"MULTI"]), set.repeat(4), command(&[b"EXEC"])].concat();
    let steps = asked(Decoder::Resp(RespDecoder::default()), &limits, &input, input.len());
    let refused = reply("-OOM the transaction is too long, and is discarded");
    assert_eq!(steps.iter().filter(|step| **step == refused).count(), 2, "{steps:?}");
    let aborted = "-EXECABORT Transaction discarded because of previous errors.";
    assert_eq!(steps[5], reply(aborted));
}

#[test]
fn what_takes_long_is_followed_by_a_pause() {
    let input = command(&[b"DUMP", b"a"]).repeat(2);
    let steps = steps(&input, input.len());
    assert!(steps[0].contains("Dump") && steps[2].contains("Dump"), "{steps:?}");
    assert!(!steps[1].contains("Dump"), "{steps:?}");
}
