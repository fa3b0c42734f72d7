//! Tests of stream consumer groups: long commands, running out of memory, and forged group state in
//! a loaded stream.
//!
//! The first argument of each group command is the time.

use super::Bench;
use ringlane_types::ValueType;
use ringlane_types::call::KeyCommand::*;

fn stream() -> Bench {
    let mut bench = Bench::new(ValueType::Stream);
    (1..=200).for_each(|id| _ = bench.ask(XAdd, &format!("1 {id} field value")));
    bench.ask(XGroupCreate, "1 group 0");
    bench
}

#[test]
fn long_trims_and_large_groups_go_in_slices() {
    let (mut bench, name) = (stream(), "c".repeat(250));
    (201..=9000).for_each(|id| _ = bench.ask(XAdd, &format!("1 {id} field {id:0500}")));
    for group in ["first", "last"] {
        bench.ask(XGroupCreate, &format!("1 {group} 0"));
        bench.ask(XReadGroup, &format!("2 {group} other 3 >"));
    }
    (0..100).for_each(|_| _ = bench.ask(XReadGroup, &format!("2 group {name} 64 >")));
    for (function, arguments, reply) in [
        (XGroupDestroy, "3 group", ":1"),
        (XTrim, "MINID 4001", ":4000"),
        (XTrim, "MAXLEN 0", ":5000"),
    ] {
        assert_eq!(bench.ask(function, arguments), reply);
        assert!(bench.slices > 2, "{arguments}: {}", bench.slices);
    }
    bench.replies(&[(XLen, "", ":0"), (XLastId, "", "9000-0"), (XGroupDestroy, "3 group", ":0")]);
    bench.replies(&[(XAck, "4 first 1 2 3", ":3"), (XAck, "4 last 1 2 3", ":3")]);
}

#[test]
fn a_delivery_that_runs_out_of_memory_changes_nothing() {
    let (mut bench, mut nonfull) = (stream(), stream());
    for (function, arguments) in [
        (XReadGroup, "2 group first 64 >"),
        (XAutoClaim, &format!("3 group {} 0 0", "second".repeat(20))),
        (XReadGroup, "4 group first 64 >"),
    ] {
        let before = bench.ask(Dump, "");
        assert!(before.contains("group"));
        for blocks in 0.. {
            bench.memory.left = blocks;
            if !bench.ask(function, arguments).starts_with("-OOM") {
                assert!(blocks > 1, "it has never failed on its way");
                break;
            }
            assert_eq!(bench.ask(Dump, ""), before);
        }
        nonfull.ask(function, arguments);
        assert_eq!(bench.ask(Dump, ""), nonfull.ask(Dump, ""));
    }
}

#[test]
fn an_entry_that_is_named_twice_is_idle_once() {
    let mut bench = stream();
    bench.ask(XReadGroup, "2 group first 1 >");
    assert_eq!(bench.ask(XClaim, "100 group second 50 1 1 JUSTID"), "*1 1-0");
    assert_eq!(bench.ask(XClaim, "100 group third 0 1 1 JUSTID"), "*2 1-0 1-0");
    assert_eq!(bench.ask(XPending, "100 group"), "*4 :1 1-0 1-0 *1 *2 third 1");
}

#[test]
fn nothing_follows_the_count_of_a_full_description() {
    stream().replies(&[(XInfoStream, "1 FULL COUNT 1 more", "-ERR syntax error")]);
}

#[test]
fn a_group_before_the_first_entry_lags_by_the_length() {
    let mut bench = stream();
    bench.replies(&[(XGroupSetId, "2 group 1", "+OK"), (XDel, "1 2", ":2")]);
    assert!(bench.ask(XInfoGroups, "3").ends_with("lag :198"));
}

#[test]
fn a_forged_name_is_not_multiplied() {
    let id = "\0".repeat(16);
    let row = |words: &[&str]| {
        words.iter().fold(id.clone(), |row, word| format!("{row}${}\r\n{word}\r\n", word.len()))
    };
    let mut bench = Bench::new(ValueType::Stream);
    let pending = row(&["group", "\x03", "", &id, &"x".repeat(50_000)]);
    bench.ask(XLoad, &format!("{id} {} {pending}", row(&["group", "\x01", "", &id])));
    (0..9).for_each(|_| _ = bench.ask(XLoad, &row(&["group", "\x03", "again", &id])));
    let reply = bench.ask(XInfoStream, "1 FULL");
    assert!(reply.contains("pel-count :10") && reply.len() < 1000, "{reply:.1000}");
}

#[test]
fn ids_are_not_checked_without_a_stream_or_a_group() {
    let invalid = format!("-{}", ringlane_types::values::stream_id::INVALID_STREAM_ID);
    Bench::new(ValueType::Stream).replies(&[
        (XDel, "bad", ":0"),
        (XAck, "1 group bad", ":0"),
        (XGroupCreate, "1 group 0 MKSTREAM", "+OK"),
        (XAck, "1 other bad", ":0"),
        (XAck, "1 group bad", &invalid),
        (XDel, "bad", &invalid),
    ]);
}

#[test]
fn the_number_of_groups_follows_creation_and_destruction() {
    let mut bench = stream();
    let mut assert_groups = |function, arguments: &str, count: usize| {
        bench.ask(function, arguments);
        let reply = bench.ask(XInfoStream, "1");
        assert!(reply.contains(&format!(" groups :{count} ")), "{arguments}: {reply}");
    };
    (2..400).for_each(|count| assert_groups(XGroupCreate, &format!("1 group{count} 0"), count));
    assert_groups(XGroupCreate, "1 group 0", 399);
    assert_groups(XReadGroup, "2 group consumer 200 >", 399);
    assert_groups(XGroupDestroy, "3 missing", 399);
    assert_groups(XGroupDestroy, "3 group", 398);
    assert_groups(XGroupCreate, "4 group 0", 399);
}

#[test]
fn the_references_of_many_groups_are_listed_in_brief() {
    let mut stream = Bench::new(ValueType::Stream);
    (1..=9).for_each(|it| _ = stream.ask(XAdd, &format!("1 {it}-0 a b")));
    for number in 0..500 {
        let last = if number == 321 { 2 } else { 5 };
        stream.ask(XGroupCreate, &format!("1 g{number:03} {last}"));
    }
    (0..200).for_each(|it| _ = stream.ask(XGroupCreateConsumer, &format!("1 g321 c{it}")));
    for group in ["g000", "g250", "g499"] {
        stream.ask(XReadGroup, &format!("1 {group} c 3 >"));
    }
    let reply = stream.ask(XInfoGroups, "1 REFERENCES");
    let after = |field| {
        let words = reply.split(' ');
        words.clone().zip(words.skip(1)).filter(move |(word, _)| *word == field).map(|it| it.1)
    };
    assert!(after("name").eq(["g000", "g250", "g499"]), "{reply}");
    assert_eq!(after("last-delivered-id").min(), Some("2-0"));
    assert!(after("last-delivered-id").count() < 20, "{reply}");
}
