//! Tests the commands that compute on one value, one Redis 7 rule per test.
//! `tests/server/redis_protocol.rs` compares replies with those of Redis itself.

use super::*;
use ringlane_types::call::{Arguments, BitOperation};
use ringlane_types::request::{Chained, Span};

const NOW: Instant = Instant::from_millis(1_700_000_000_000);
const CONTEXT: CallContext = CallContext { now: NOW, value_bytes_max: 1000, default_ttl: None };

/// Returns a command's reply, and the value and expiry time that the command leaves.
fn ran(
    function: KeyCommand,
    arguments: &str,
    old: Option<(&str, Deadline)>,
) -> (String, Option<(String, Deadline)>) {
    let mut list = Vec::new();
    arguments.split_whitespace().for_each(|word| Arguments::push(&mut list, word.as_bytes()));
    let call = Call::new(function, Arguments(&list));
    let item = old.map(|(value, deadline)| Item {
        value_type: ValueType::String,
        value: Value::Whole(value.as_bytes()),
        flags: 5,
        deadline,
        frequency: None,
    });
    let mut scratch = Scratch::default();
    let change = run(&call, item.as_ref(), &CONTEXT, &mut scratch);
    let change = change.without_extension(item.as_ref(), &mut scratch);
    let new = String::from_utf8(new_value(&call, &scratch).to_vec()).expect("text");
    let there = old.map(|(value, deadline)| (value.to_owned(), deadline));
    let left = match change {
        Change::Nothing => there,
        Change::Remove => None,
        Change::Extend { .. } => unreachable!(),
        Change::Expire(deadline) => there.map(|(value, _)| (value, deadline)),
        Change::Replace { deadline, .. } => Some((new, deadline)),
        Change::Overwrite { at } => there.map(|(mut value, deadline)| {
            value.replace_range(at..at + new.len(), &new);
            (value, deadline)
        }),
    };
    let reply = String::from_utf8(scratch.reply).expect("text").replace("\r\n", " ");
    (reply.trim_end().to_owned(), left)
}

const NEVER: Deadline = Deadline::NEVER;
const SOON: Deadline = Deadline::from_millis(NOW.as_millis() + 1000);

fn replies(function: KeyCommand, old: Option<&str>, cases: &[(&str, &str)]) {
    for (arguments, expected) in cases {
        let reply = ran(function, arguments, old.map(|old| (old, NEVER))).0;
        assert_eq!(reply, *expected, "{function:?} {arguments} on {old:?}");
    }
}

#[test]
fn bits_beyond_512_mib_have_offsets_where_values_may_be_that_long() {
    let call = Call::new(KeyCommand::GetBit, Arguments(b"$10\r\n4294967296\r\n"));
    for (value_bytes_max, first) in [(512 << 20, b'-'), ((512 << 20) + 1, b':')] {
        let mut scratch = Scratch::default();
        run(&call, None, &CallContext { value_bytes_max, ..CONTEXT }, &mut scratch);
        assert_eq!(scratch.reply[0], first);
    }
}

#[test]
fn pfadd_without_elements_checks_only_the_header() {
    let cases = [("", ":0"), ("a", "-INVALIDOBJ Corrupted HLL object detected")];
    replies(KeyCommand::PfAdd, Some("HYLL\x01-----------junk"), &cases);
}

#[test]
fn set_keeps_its_conditions_and_returns_what_was_there() {
    let old = Some(("old", SOON));
    let kept = Some(("old".to_owned(), SOON));
    assert_eq!(ran(KeyCommand::Set, "new", old), ("+OK".into(), Some(("new".into(), NEVER))));
    assert_eq!(ran(KeyCommand::Set, "new KEEPTTL", old).1, Some(("new".into(), SOON)));
    assert_eq!(ran(KeyCommand::Set, "new NX GET", old), ("$3 old".into(), kept.clone()));
    assert_eq!(ran(KeyCommand::Set, "new XX GET", None), ("_".into(), None));
    assert_eq!(ran(KeyCommand::Set, "new IFEQ other", old), ("_".into(), kept));
    assert_eq!(
        ran(KeyCommand::Set, "new IFEQ old PXAT 7", old).1,
        Some(("new".into(), Deadline::from_millis(7)))
    );
    assert_eq!(ran(KeyCommand::Set, "new SOON", old).0, format!("-{SYNTAX}"));
}

#[test]
fn ranges_have_inclusive_ends_that_may_count_from_behind() {
    replies(
        KeyCommand::GetRange,
        Some("This is a string"),
        &[
            ("0 3", "$4 This"),
            ("-3 -1", "$3 ing"),
            ("0 -1", "$16 This is a string"),
            ("10 100", "$6 string"),
            ("5 2", "$0"),
            ("-1 -5", "$0"),
            ("-100 3", "$4 This"),
            ("a 1", "-ERR value is not an integer or out of range"),
        ],
    );
    replies(KeyCommand::GetRange, None, &[("0 -1", "$0")]);
}

#[test]
fn set_range_pads_with_zeros_and_overwrites_in_place() {
    assert_eq!(
        ran(KeyCommand::SetRange, "6 Redis", Some(("Hello World", SOON))),
        (":11".into(), Some(("Hello Redis".into(), SOON)))
    );
    assert_eq!(
        ran(KeyCommand::SetRange, "2 x", None),
        (":3".into(), Some(("\0\0x".into(), NEVER)))
    );
    assert_eq!(
        ran(KeyCommand::SetRange, "3 xyz", Some(("Hello", SOON))).1,
        Some(("Helxyz".into(), SOON))
    );
    replies(
        KeyCommand::SetRange,
        Some("a"),
        &[
            ("-1 x", "-ERR offset is out of range"),
            ("999 xy", "-ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
        ],
    );
}

#[test]
fn numbers_are_signed_and_never_wrap() {
    replies(
        KeyCommand::IncrBy,
        Some("10"),
        &[("5", ":15"), ("-11", ":-1"), ("1x", "-ERR value is not an integer or out of range")],
    );
    replies(KeyCommand::IncrBy, None, &[("5", ":5")]);
    replies(
        KeyCommand::IncrBy,
        Some("9  "),
        &[("1", "-ERR value is not an integer or out of range")],
    );
    replies(
        KeyCommand::IncrBy,
        Some("9223372036854775807"),
        &[("1", "-ERR increment or decrement would overflow")],
    );
    for bad in ["", " 1", "+1", "01", "1.0", "-0", "99999999999999999999"] {
        replies(
            KeyCommand::IncrBy,
            Some(bad),
            &[("1", "-ERR value is not an integer or out of range")],
        );
    }
    assert_eq!(
        ran(KeyCommand::IncrByFloat, "0.1", Some(("10.50", SOON))),
        ("$4 10.6".into(), Some(("10.6".into(), SOON)))
    );
}

#[test]
fn a_number_grows_within_its_bounds() {
    // From the page of INCREX at redis.io.
    replies(KeyCommand::IncrEx, None, &[("", "*2 :1 :1"), ("BYINT 5 UBOUND 4", "*2 :0 :0")]);
    replies(
        KeyCommand::IncrEx,
        Some("99"),
        &[
            ("BYINT -10", "*2 :89 :-10"),
            ("BYINT 5 UBOUND 100", "*2 :99 :0"),
            ("BYINT 5 UBOUND 100 SATURATE", "*2 :100 :1"),
            ("BYINT -50 LBOUND 90 SATURATE", "*2 :90 :-9"),
            ("BYINT 9223372036854775807", "*2 :99 :0"),
            ("BYINT 9223372036854775807 SATURATE", "*2 :9223372036854775807 :9223372036854775708"),
            ("LBOUND 2 UBOUND 1", "-ERR LBOUND can't be greater than UBOUND"),
            ("BYINT 1.5", "-ERR value is not an integer or out of range"),
            ("BYFLOAT 0.5", "*2 ,99.5 ,0.5"),
            ("BYFLOAT 5 UBOUND 100.5", "*2 ,99 ,0"),
            ("BYFLOAT 5 UBOUND 100.5 SATURATE", "*2 ,100.5 ,1.5"),
            ("BYFLOAT -1e9 LBOUND -1 SATURATE", "*2 ,-1 ,-100"),
            ("BYFLOAT 1 LBOUND 2.5 UBOUND 2", "-ERR LBOUND can't be greater than UBOUND"),
            ("BYFLOAT x", "-ERR value is not a valid float"),
        ],
    );
    let least = Some("-9223372036854775808");
    let overflow = "-ERR increment or decrement would overflow";
    replies(KeyCommand::IncrEx, least, &[("LBOUND 5 SATURATE", overflow)]);
    replies(
        KeyCommand::IncrEx,
        Some("1.5"),
        &[("", "-ERR value is not an integer or out of range")],
    );
}

#[test]
fn the_time_of_a_number_is_set_with_it() {
    let soon = SOON.as_millis();
    let later = format!("PXAT {}", soon + 1);
    let left = |arguments: &str, old| ran(KeyCommand::IncrEx, arguments, old).1;
    let number = |number: &str, deadline| Some((number.to_owned(), deadline));
    let at = Deadline::from_millis(soon + 1);
    assert_eq!(left(&later, None), number("1", at));
    assert_eq!(left(&later, Some(("7", SOON))), number("8", at));
    assert_eq!(left(&format!("{later} ENX"), Some(("7", SOON))), number("8", SOON));
    assert_eq!(left(&format!("{later} ENX"), Some(("7", NEVER))), number("8", at));
    assert_eq!(left("PERSIST", Some(("7", SOON))), number("8", NEVER));
    assert_eq!(left("", Some(("7", SOON))), number("8", SOON));
    let refused = left(&format!("{later} UBOUND 7"), Some(("7", SOON)));
    assert_eq!(refused, number("7", SOON), "nothing changes");
    assert_eq!(left(&format!("{later} UBOUND 0"), None), None, "nothing is created");
}

#[test]
fn deadlines_change_on_conditions_and_a_past_one_removes() {
    let later = Deadline::from_millis(SOON.as_millis() + 5000);
    let millis =
        |deadline: Deadline, condition: &str| format!("{} {condition}", deadline.as_millis());
    for (old, condition, allowed) in [
        (NEVER, "", true),
        (NEVER, "NX", true),
        (NEVER, "XX", false),
        (NEVER, "GT", false),
        (NEVER, "LT", true),
        (SOON, "NX", false),
        (SOON, "XX", true),
        (SOON, "GT", true),
        (SOON, "LT", false),
        (SOON, "XX LT", false),
    ] {
        let (reply, left) = ran(KeyCommand::Expire, &millis(later, condition), Some(("v", old)));
        assert_eq!(reply, format!(":{}", u8::from(allowed)), "{old:?} {condition}");
        assert_eq!(left, Some(("v".into(), if allowed { later } else { old })));
    }
    assert_eq!(ran(KeyCommand::Expire, "5", Some(("v", NEVER))), (":1".into(), None));
    assert_eq!(ran(KeyCommand::Expire, "5", None).0, ":0");
    assert_eq!(
        ran(KeyCommand::Persist, "", Some(("v", SOON))),
        (":1".into(), Some(("v".into(), NEVER)))
    );
    assert_eq!(ran(KeyCommand::Persist, "", Some(("v", NEVER))).0, ":0");
}

#[test]
fn only_the_expected_value_is_removed() {
    assert_eq!(ran(KeyCommand::DelIfEq, "v", Some(("v", NEVER))), (":1".into(), None));
    assert_eq!(ran(KeyCommand::DelIfEq, "w", Some(("v", NEVER))).1, Some(("v".into(), NEVER)));
    assert_eq!(ran(KeyCommand::DelIfEq, "w", None).0, ":0");
}

#[test]
fn a_digest_is_that_of_redis() {
    // From the page of DIGEST at redis.io.
    replies(KeyCommand::Digest, Some("Hello world"), &[("", "$16 b6acb9d84a38ff74")]);
    replies(KeyCommand::Digest, None, &[("", "_")]);
}

#[test]
fn bits_are_counted_and_found_as_redis_does() {
    // "foobar" is 0x66 0x6f 0x6f 0x62 0x61 0x72.
    replies(
        KeyCommand::BitCount,
        Some("foobar"),
        &[
            ("", ":26"),
            ("0 0", ":4"),
            ("1 1", ":6"),
            ("1 1 BYTE", ":6"),
            ("5 30 BIT", ":17"),
            ("0 -5", ":10"),
            ("0", ":26"),
        ],
    );
    replies(
        KeyCommand::GetBit,
        Some("f"),
        &[
            ("0", ":0"),
            ("1", ":1"),
            ("7", ":0"),
            ("100", ":0"),
            ("-1", "-ERR bit offset is not an integer or out of range"),
        ],
    );
    assert_eq!(
        ran(KeyCommand::SetBit, "7 1", Some(("f", NEVER))),
        (":0".into(), Some(("g".into(), NEVER)))
    );
    assert_eq!(ran(KeyCommand::SetBit, "17 1", Some(("f", NEVER))).1, Some(("f\0@".into(), NEVER)));
    replies(
        KeyCommand::BitPos,
        Some("\0a"),
        &[
            ("1", ":9"),
            ("0", ":0"),
            ("1 2", ":-1"),
            ("1 0 0", ":-1"),
            ("1 7 15 BIT", ":9"),
            ("0 -3 -4", ":0"),
            ("2", "-ERR The bit argument must be 1 or 0."),
        ],
    );
    replies(KeyCommand::BitPos, None, &[("1", ":-1"), ("0", ":0")]);
}

#[test]
fn the_first_zero_of_a_value_full_of_ones_is_behind_it_unless_an_end_is_given() {
    let value = Value::Whole(&[0xff; 3]);
    let item =
        Item { value_type: ValueType::String, value, flags: 0, deadline: NEVER, frequency: None };
    for (arguments, expected) in [("0", ":24\r\n"), ("0 0 -1", ":-1\r\n"), ("0 5", ":-1\r\n")] {
        let mut list = Vec::new();
        arguments.split(' ').for_each(|word| Arguments::push(&mut list, word.as_bytes()));
        let mut scratch = Scratch::default();
        run(&Call::new(KeyCommand::BitPos, Arguments(&list)), Some(&item), &CONTEXT, &mut scratch);
        assert_eq!(scratch.reply, expected.as_bytes(), "{arguments}");
    }
}

#[test]
fn a_value_in_pieces_is_one_value() {
    let mut bytes = *b"..foo...bar.";
    let memory = ringlane_types::Memory::from_mut(&mut bytes);
    let spans = [Span { offset: 2, bytes: 3 }, Span { offset: 8, bytes: 3 }];
    let value = Value::Chained(Chained { memory, spans: &spans });
    for from in 0..7 {
        for to in 0..8 {
            let part: Vec<u8> = slice(&value, from, to).flatten().copied().collect();
            let expected = b"foobar".get(from..to.min(6)).unwrap_or(b"");
            assert_eq!(part, expected, "{from}..{to}");
        }
    }
}

#[test]
fn what_is_created_without_a_ttl_gets_the_default_one_and_what_is_there_keeps_its_own() {
    let context = CallContext { default_ttl: Some(Duration::from_secs(1)), ..CONTEXT };
    let there = Item {
        value_type: ValueType::String,
        value: Value::Whole(b"1"),
        flags: 5,
        deadline: NEVER,
        frequency: None,
    };
    for (function, arguments) in [
        (KeyCommand::IncrBy, &["100"][..]),
        (KeyCommand::IncrByFloat, &["1"]),
        (KeyCommand::SetRange, &["3", "x"]),
        (KeyCommand::SetBit, &["9", "1"]),
        (KeyCommand::Set, &["v", "KEEPTTL"]),
    ] {
        let mut list = Vec::new();
        arguments.iter().for_each(|word| Arguments::push(&mut list, word.as_bytes()));
        let call = Call::new(function, Arguments(&list));
        for (item, expected) in [(None, SOON), (Some(&there), NEVER)] {
            let scratch = &mut Scratch::default();
            let change = run(&call, item, &context, scratch).without_extension(item, scratch);
            let Change::Replace { deadline, .. } = change else {
                panic!("{function:?}: {change:?}")
            };
            assert_eq!(deadline, expected, "{function:?}");
        }
    }
}

#[test]
fn fields_of_any_width_are_read_and_written_as_redis_does() {
    let written = |old, arguments, expected, left: &str| {
        let (reply, new) = ran(KeyCommand::BitField, arguments, old);
        assert_eq!(reply, expected, "{arguments}");
        assert_eq!(new.map_or(String::new(), |(value, _)| value), left, "{arguments}");
    };
    written(None, "SET u8 0 65 GET u8 0 INCRBY u8 #1 66", "*3 :0 :65 :66", "AB");
    written(None, "GET u8 0", "*1 :0", "");
    written(None, "", "*0", "");
    // A field over the end of a byte, and the bits around it.
    written(Some(("AB", NEVER)), "INCRBY u4 6 -1 GET i10 6", "*2 :4 :258", "A\u{2}");
    written(Some(("A", NEVER)), "OVERFLOW FAIL INCRBY u2 0 3", "*1 _", "A");
    written(
        Some(("A", NEVER)),
        "OVERFLOW sat INCRBY i8 0 100 OVERFLOW WRAP INCRBY i8 0 150",
        "*2 :127 :21",
        "\u{15}",
    );
    for (arguments, refusal) in [
        ("GET u64 0", "-ERR Invalid bitfield type. Use something like i16 u8. Note that u64"),
        ("GET u8", "-ERR syntax error"),
        ("SET u8 0 x", "-ERR value is not an integer or out of range"),
        ("GET u8 -1", "-ERR bit offset is not an integer or out of range"),
        ("SET u8 0 1 OVERFLOW WHAT", "-ERR Invalid OVERFLOW type specified"),
        ("SET u8 8000 1", "-ERR string exceeds maximum allowed size"),
    ] {
        let (reply, new) = ran(KeyCommand::BitField, arguments, Some(("A", NEVER)));
        assert!(reply.starts_with(refusal), "{arguments}: {reply}");
        assert_eq!(new, Some(("A".to_owned(), NEVER)), "nothing has changed");
    }
    let refused = "-ERR BITFIELD_RO only supports the GET subcommand";
    replies(
        KeyCommand::BitFieldRead,
        Some("A"),
        &[("GET u8 0", "*1 :65"), ("SET u8 0 1", refused)],
    );
}

#[test]
fn bits_are_combined_as_if_all_values_were_as_long_as_the_longest() {
    let values = [b"\x0f\xff".to_vec(), b"\x3c".to_vec(), Vec::new()];
    let combined = |operation, count| {
        let mut combined = None;
        values[..count].iter().for_each(|value| combine_bits(operation, &mut combined, value));
        combined.unwrap_or_default()
    };
    assert_eq!(combined(BitOperation::And, 1), b"\x0f\xff");
    assert_eq!(combined(BitOperation::And, 2), b"\x0c\x00");
    assert_eq!(combined(BitOperation::And, 3), b"\x00\x00");
    assert_eq!(combined(BitOperation::Or, 3), b"\x3f\xff");
    assert_eq!(combined(BitOperation::Xor, 3), b"\x33\xff");
    assert_eq!(combined(BitOperation::Not, 1), b"\xf0\x00");
    assert_eq!(combined(BitOperation::Or, 0), b"");
}

#[test]
fn a_rate_limit_replies_as_in_redis_cell() {
    let (reply, left) = ran(KeyCommand::Throttle, "15 30 60", None);
    assert_eq!(reply, "*5 :0 :16 :15 :-1 :2");
    let (state, deadline) = left.expect("the request is counted");
    assert_eq!(deadline, Deadline::from_millis(NOW.as_millis() + 2000));
    let cases = [
        ("15 30 60 0", "*5 :0 :16 :15 :-1 :2"),
        ("15 30 60 15", "*5 :0 :16 :0 :-1 :32"),
        ("15 30 60 16", "*5 :1 :16 :15 :2 :2"),
        ("15 30 60 17", "*5 :1 :16 :15 :-1 :2"),
        ("0 1 9223372036854775807", "-ERR the limit would take more than 100 years to recover"),
        ("1 2000000000 1", "-ERR the rate is above 1000000000 a second"),
    ];
    replies(KeyCommand::Throttle, Some(&state), &cases);
    let refusal = "-WRONGTYPE the key holds a string that is no rate limit";
    replies(KeyCommand::Throttle, Some("text"), &[("15 30 60", refusal)]);
}

#[test]
fn a_rate_limit_is_exact_at_a_million_requests_a_second() {
    let arguments = b"$4\r\n1999\r\n$7\r\n1000000\r\n$1\r\n1\r\n";
    let call = Call::new(KeyCommand::Throttle, Arguments(arguments));
    let mut state = b"0".to_vec();
    let mut allowed = 0;
    for request in 0..100 * 3000 {
        let now = Instant::from_millis(NOW.as_millis() + request / 3000);
        let item = Item {
            value_type: ValueType::String,
            value: Value::Whole(&state),
            flags: 0,
            deadline: NEVER,
            frequency: None,
        };
        let mut scratch = Scratch::default();
        if run(&call, Some(&item), &CallContext { now, ..CONTEXT }, &mut scratch) != Change::Nothing
        {
            state = new_value(&call, &scratch).to_vec();
            allowed += 1;
        }
    }
    assert_eq!(allowed, 2000 + 99 * 1000, "the burst, and 1,000 in each later millisecond");
}
