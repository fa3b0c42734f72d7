//! Tests on socketless engines that a client gets the same bytes in the same order, however input
//! is split and however many cores share the keys.

use ringlane_protocol::Limits;
use ringlane_seeded::prelude::*;
use ringlane_testing::node::{HASH_SEED, NOW, NodeSettings, TestNode};
use ringlane_types::hash::core_of;

/// Long values that have not wholly arrived are taken from this many bytes on.
fn streamed_from(body_bytes_streamed: u32) -> Limits {
    Limits { body_bytes_streamed, ..Limits::default() }
}

/// Returns a node's replies to `input`, which arrives in pieces, followed by the node's command
/// statistics.
fn replies(settings: NodeSettings, input: &[u8], cuts: &[usize], choices: &[usize]) -> Vec<u8> {
    let mut node = TestNode::new(settings);
    node.talk(input, cuts, choices);
    with_counts(node)
}

fn with_counts(node: TestNode) -> Vec<u8> {
    let mut bytes = node.out.bytes;
    let commands = node.engines[0].commands();
    for command in commands.commands() {
        bytes.extend(format!("{command:?}\n").bytes());
    }
    bytes.extend(format!("{:?}\n", commands.errors().collect::<Vec<_>>()).bytes());
    bytes
}

/// Generates commands whose replies contain no CAS token, because tokens are assigned per core.
fn command() -> impl Strategy<Value = String> {
    let key = || (0..12u32).prop_map(|n| format!("key{n}"));
    let keys = || prop::collection::vec(key(), 1..30).prop_map(|keys| keys.join(" "));
    let value = || "[a-z0-9]{0,40}";
    let number = || 0..1000u32;
    prop_oneof![
        3 => keys().prop_map(|keys| format!("get {keys}\r\n")),
        3 => (key(), value(), number())
            .prop_map(|(k, v, f)| format!("set {k} {f} 0 {}\r\n{v}\r\n", v.len())),
        1 => (key(), value())
            .prop_map(|(k, v)| format!("set {k} 0 0 {} noreply\r\n{v}\r\n", v.len())),
        1 => (key(), value()).prop_map(|(k, v)| format!("append {k} 0 0 {}\r\n{v}\r\n", v.len())),
        1 => (key(), number()).prop_map(|(k, n)| format!("add {k} 0 0 {}\r\n{n}\r\n", n.to_string().len())),
        1 => (key(), number()).prop_map(|(k, n)| format!("incr {k} {n}\r\n")),
        1 => key().prop_map(|k| format!("delete {k}\r\n")),
        1 => (key(), number()).prop_map(|(k, n)| format!("mg {k} v f t s O{n} k\r\n")),
        1 => key().prop_map(|k| format!("mg {k} v q\r\n")),
        1 => (key(), value()).prop_map(|(k, v)| format!("ms {k} {} T60\r\n{v}\r\n", v.len())),
        1 => Just("mn\r\n".to_string()),
        1 => Just("nonsense\r\n".to_string()),
        1 => Just("set k 0 0 2\r\nxxx\r\n".to_string()),
        1 => Just(format!("get {}\r\n", "k".repeat(251))),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(32, 128)))]

    #[test]
    fn any_number_of_cores_and_any_cut_give_the_same_answers(
        commands in prop::collection::vec(command(), 1..60),
        cuts in prop::collection::vec(1usize..200, 0..40),
        choices in prop::collection::vec(0usize..1000, 1..20),
        core_count in 2u32..6,
        quantum in 1u32..40,
        streamed in 1u32..40,
    ) {
        let input = commands.concat().into_bytes();
        let one = NodeSettings { limits: streamed_from(streamed), ..NodeSettings::default() };
        let whole = replies(one.clone(), &input, &[], &[0]);
        let cut = replies(one.clone(), &input, &cuts, &[0]);
        prop_assert_eq!(String::from_utf8_lossy(&cut), String::from_utf8_lossy(&whole));
        let several = NodeSettings { core_count, ..one };
        let shared = replies(several.clone(), &input, &cuts, &choices);
        prop_assert_eq!(String::from_utf8_lossy(&shared), String::from_utf8_lossy(&whole));
        let sliced = replies(NodeSettings { quantum, ..several }, &input, &cuts, &choices);
        prop_assert_eq!(String::from_utf8_lossy(&sliced), String::from_utf8_lossy(&whole));
    }
}

/// Generates commands on a few keys with values of very different lengths, so that a value above
/// the reply limit is read between changes of the same key.
fn long_command() -> impl Strategy<Value = String> {
    let key = || (0..4u32).prop_map(|n| format!("key{n}"));
    let keys = || prop::collection::vec(key(), 1..8).prop_map(|keys| keys.join(" "));
    let length = || prop_oneof![2 => 0usize..100, 2 => 1000..9000usize, 1 => 9000..60_000usize];
    prop_oneof![
        4 => keys().prop_map(|keys| format!("get {keys}\r\n")),
        1 => keys().prop_map(|keys| format!("gat 100 {keys}\r\n")),
        2 => key().prop_map(|k| format!("mg {k} t s v T50\r\n")),
        1 => key().prop_map(|k| format!("mg {k} t s N30\r\n")),
        3 => (key(), length(), any::<char>())
            .prop_map(|(k, n, c)| format!("set {k} 0 0 {n}\r\n{}\r\n", letter(c).repeat(n))),
        1 => (key(), length())
            .prop_map(|(k, n)| format!("append {k} 0 0 {n}\r\n{}\r\n", "+".repeat(n))),
        1 => key().prop_map(|k| format!("set {k} 0 0 2 noreply\r\n41\r\n")),
        1 => key().prop_map(|k| format!("incr {k} 1\r\n")),
        1 => key().prop_map(|k| format!("touch {k} 70\r\n")),
        1 => key().prop_map(|k| format!("mg {k} s f k q\r\n")),
        1 => key().prop_map(|k| format!("mg {k} s t T90\r\n")),
        1 => key().prop_map(|k| format!("delete {k}\r\n")),
    ]
}

fn letter(seed: char) -> String {
    char::from(b'a' + (seed as u32 % 26) as u8).to_string()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn values_of_any_length_give_the_same_answers_and_are_not_piled_up(
        commands in prop::collection::vec(long_command(), 1..60),
        cuts in prop::collection::vec(1usize..5000, 0..40),
        choices in prop::collection::vec(0usize..1000, 1..20),
        core_count in 1u32..5,
        streamed in prop_oneof![1u32..9000, 9000..60_000u32],
    ) {
        const BATCH: usize = 24;
        const COPIED: usize = 8 << 10;
        let input = commands.concat().into_bytes();
        let whole = replies(NodeSettings::default(), &input, &[], &[0]);
        let limits = streamed_from(streamed);
        let mut node = TestNode::new(NodeSettings { core_count, limits, ..NodeSettings::default() });
        node.talk(&input, &cuts, &choices);
        let held = node.held_max;
        let shared = with_counts(node);
        prop_assert!(shared == whole, "{} bytes and {}", shared.len(), whole.len());
        // The pipeline's own bound, what one batch may copy beyond it, and what it puts off.
        let longest = 64 << 10;
        prop_assert!(held <= (8 << 10) + BATCH * COPIED + longest, "{held} bytes held");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Without connection memory for it, a long value of another core is refused, the old one goes,
    /// and the client stays in step; values of this core need none.
    #[test]
    fn a_value_without_memory_is_refused_and_only_that(
        lengths in prop::collection::vec((0u32..6, 0usize..3000), 1..40),
        piece in 1usize..200,
        choices in prop::collection::vec(0usize..1000, 1..20),
    ) {
        const STREAMED: u32 = 400;
        const ADMITTED: usize = 1500;
        let limits = streamed_from(STREAMED);
        let (core_count, value_bytes_max) = (2, ADMITTED);
        let settings = NodeSettings { core_count, limits, value_bytes_max, ..Default::default() };
        let mut node = TestNode::new(settings);
        for (number, bytes) in lengths {
            let key = format!("key{number}");
            let value = "v".repeat(bytes);
            // Each by itself: a value that has arrived whole before it is looked at needs no memory.
            let input = format!("set {key} 0 0 {bytes}\r\n{value}\r\nget {key}\r\n");
            node.out.bytes.clear();
            node.talk(input.as_bytes(), &vec![piece; input.len() / piece], &choices);
            let is_elsewhere = core_of(key.as_bytes(), HASH_SEED, core_count) == 1;
            let expected = match is_elsewhere && bytes > ADMITTED {
                true => "SERVER_ERROR out of memory storing object\r\nEND\r\n".to_string(),
                false => format!("STORED\r\nVALUE {key} 0 {bytes}\r\n{value}\r\nEND\r\n"),
            };
            prop_assert!(node.out.bytes == expected.as_bytes(), "{bytes} bytes of {key}");
        }
    }

    #[test]
    fn a_connection_that_ends_within_a_value_leaves_nothing_behind(
        core_count in 1u32..3,
        bytes in 1usize..60_000,
        part in 0.0..1.0,
        choice in 0usize..100_000,
    ) {
        let line = format!("set key 0 0 {bytes}\r\n");
        let there = line.len() + (part * (bytes + 1) as f64) as usize;
        let input = line + &"v".repeat(bytes) + "\r\n";
        let limits = streamed_from(1);
        let mut node = TestNode::new(NodeSettings { core_count, limits, ..NodeSettings::default() });
        node.talk(&input.as_bytes()[..there], &[20, 700], &[choice]);
        prop_assert!(node.session.is_receiving_value());
        node.engines[0].close(&mut node.session);
        prop_assert!(!node.session.is_receiving_value());
        for engine in &node.engines {
            engine.shard().check_invariants();
            prop_assert_eq!(engine.shard().gauges().chunk_bytes, 0);
        }
    }
}

#[test]
#[should_panic(expected = "received into")]
fn a_value_is_not_fed_while_its_memory_is_lent() {
    let mut node = TestNode::new(NodeSettings::default());
    node.talk(b"set key 0 0 50000\r\nbeginning", &[], &[0]);
    assert!(node.session.lend_target(1..=100).is_some());
    node.feed();
}

#[test]
fn a_long_copy_of_a_value_waits_for_connection_memory() {
    let value = "v".repeat(10_000);
    for question in ["GETRANGE key 0 -1", "GETSET key new", "SET key new GET"] {
        let mut node = TestNode::new(NodeSettings { unread_max: 20_000, ..Default::default() });
        node.talk(
            format!("*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$10000\r\n{value}\r\n").as_bytes(),
            &[],
            &[0],
        );
        node.out.bytes.clear();
        node.admit_replies(9_999);
        node.arrive(format!("{question}\r\nSTRLEN key\r\n").as_bytes(), 0);
        assert_eq!(node.out.bytes, b"", "{question}");
        node.admit_replies(usize::MAX);
        node.talk(b"", &[], &[0]);
        let reply = format!("$10000\r\n{value}\r\n:");
        assert!(node.out.bytes.starts_with(reply.as_bytes()), "{question}");
    }
}

#[test]
fn no_more_is_taken_at_once_than_the_quantum() {
    const QUANTUM: usize = 30;
    let keys = "get a b c d e f g h i j k l m n o p\r\n";
    for (line, requests) in [("get a\r\n", 1), (keys, 16), ("mn\r\n", 1), ("nonsense\r\n", 1)] {
        let quantum = QUANTUM as u32;
        let mut node = TestNode::new(NodeSettings { quantum, ..NodeSettings::default() });
        let total = 20 * QUANTUM * requests;
        node.pending.extend_from_slice(line.repeat(20 * QUANTUM).as_bytes());
        let mut turns = 0;
        while !node.pending.is_empty() {
            node.out.unread = 0;
            node.feed();
            turns += 1;
        }
        assert!(turns >= total / QUANTUM, "{turns} turns for {total} requests of {line:?}");
        assert!(turns <= total / QUANTUM * 2, "{turns} turns for {total} requests of {line:?}");
    }
}

#[test]
fn each_command_is_counted_once_whoever_answers_it() {
    let conversations: [(&[u8], &str); 4] = [
        (
            b"version\r\nmn\r\nget a b\r\nset a 0 0 x\r\nset a 0 0 1\r\nx\r\nincr a 1\r\nwhat\r\n",
            "get 2 0 0, set 1 1 0, incr 1 0 1, mn 1 0 0, version 1 0 0; ERROR 1, CLIENT_ERROR 2",
        ),
        (
            b"*1\r\n$4\r\nPING\r\n*1\r\n$3\r\nGET\r\n*3\r\n$4\r\nMGET\r\n$1\r\na\r\n$1\r\nb\r\n",
            "GET 0 1 0, MGET 1 0 0, PING 1 0 0; ERR 1",
        ),
        (
            &[&[0x80, 0x0a][..], &[0; 22], &[0x80, 0x00], &[0; 22]].concat(),
            "get 0 1 0, noop 1 0 0; CLIENT_ERROR 1",
        ),
        (
            &[&[0x83][..], &[0; 11], &[0x88], &[0; 11]].concat(),
            "NOOP 1 0 0, GET 0 1 0; CLIENT_ERROR 1",
        ),
    ];
    for (input, expected) in conversations {
        let mut node = TestNode::new(NodeSettings { core_count: 3, ..NodeSettings::default() });
        node.talk(input, &[], &[0]);
        let commands = node.engines[0].commands();
        let counted = commands.commands().into_iter().map(|command| {
            format!("{} {} {} {}", command.name, command.calls, command.rejected, command.failed)
        });
        let errors = commands.errors().map(|(code, count)| format!("{code} {count}"));
        let lists = [counted.collect::<Vec<_>>().join(", "), errors.collect::<Vec<_>>().join(", ")];
        assert_eq!(lists.join("; "), expected);
    }
}

#[test]
fn quit_answers_what_came_before_and_ignores_what_comes_after() {
    let input = b"set a 0 0 1\r\n1\r\nget a\r\nquit\r\nget a\r\n";
    let mut node = TestNode::new(NodeSettings::default());
    node.pending.extend_from_slice(input);
    node.feed();
    assert!(node.is_closed);
    assert_eq!(node.out.bytes, b"STORED\r\nVALUE a 0 1\r\n1\r\nEND\r\n");
}

#[test]
fn a_key_that_is_asked_for_often_is_known_whichever_core_keeps_it() {
    for core_count in [1, 2, 3] {
        let mut node = TestNode::new(NodeSettings { core_count, ..NodeSettings::default() });
        // In a rhythm, and with one request in a packet and many.
        let round = |n: u32| format!("get a{n}\r\nget hot\r\nget b{n}\r\nget c{n}\r\n");
        let input: String = (0..4000).map(round).collect();
        let cuts = [vec![9; 1000], vec![input.len()]].concat();
        node.talk(input.as_bytes(), &cuts, &[0]);
        let keys = node.engines[0].asked_keys().list(NOW);
        assert_eq!(keys[0].key.bytes, b"hot", "{core_count}");
        assert!((2500..5500).contains(&keys[0].requests), "{core_count}: {keys:?}");
        assert!(keys.len() == 1 || keys[1].requests < 1000, "{core_count}: {keys:?}");
    }
}
