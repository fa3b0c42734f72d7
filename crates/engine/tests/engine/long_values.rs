//! Tests that Redis writes such as SET behave the same whether their value arrives in pieces or
//! whole.

use ringlane_protocol::Limits;
use ringlane_seeded::prelude::*;
use ringlane_testing::node::{HASH_SEED, NOW, NodeSettings, TestNode};
use ringlane_types::call::Arguments;
use ringlane_types::hash::core_of;
use ringlane_types::request::{Get, Operation, Request, Response};

/// `K` is a key, `A` and `B` are long values.
const LINES: [&str; 19] = [
    "SET K A",
    "SET K B EX 100",
    "SET K A NX PX 5000",
    "SET K B XX",
    "SET K A GET",
    "SET K B GET EX 7",
    "SET K B IFEQ A",
    "SET K A KEEPTTL",
    "SET K A EXAT 1",
    "SET K A EX 0",
    "SET K B NX XX",
    "SETEX K 9 A",
    "SETNX K B",
    "APPEND K A",
    "GET K",
    "PTTL K",
    "DEL K",
    "LPUSH K a",
    "CLIENT REPLY SKIP",
];

fn settings() -> NodeSettings {
    let limits = Limits { body_bytes_streamed: 256, ..Limits::default() };
    NodeSettings { core_count: 2, limits, ..NodeSettings::default() }
}

fn command(line: &str, core: u32) -> Vec<u8> {
    let mut keys = (0..).map(|number: u32| format!("key:{number}").into_bytes());
    let key = keys.find(|key| core_of(key, HASH_SEED, 2) == core).expect("half of them");
    let mut bytes = format!("*{}\r\n", line.split(' ').count()).into_bytes();
    for word in line.split(' ') {
        let word = match word {
            "K" => &key[..],
            "A" => &[b'a'; 1000],
            "B" => &[b'b'; 9000],
            word => word.as_bytes(),
        };
        Arguments::push(&mut bytes, word);
    }
    bytes
}

fn reported(node: &TestNode) -> String {
    node.out.bytes.escape_ascii().to_string()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(48, 256)))]

    #[test]
    fn options_behind_a_value_mean_the_same_however_it_arrives(
        lines in prop::collection::vec((prop::sample::select(&LINES[..]), 0..2u32), 1..12),
        cuts in prop::collection::vec(prop_oneof![1..12usize, 900..1100usize, 1..9100usize], 0..60),
        choices in prop::collection::vec(0..5000usize, 1..9),
    ) {
        let last = [("PING", 0), ("GET K", 0), ("PTTL K", 0), ("GET K", 1), ("PTTL K", 1)];
        let commands: Vec<_> = lines.into_iter().chain(last).map(|(line, core)| command(line, core)).collect();
        let (mut whole, mut cut) = (TestNode::new(settings()), TestNode::new(settings()));
        commands.iter().for_each(|command| whole.talk(command, &[], &[1]));
        cut.talk(&commands.concat(), &cuts, &choices);
        prop_assert_eq!(reported(&cut), reported(&whole));
    }
}

#[test]
fn input_goes_on_behind_a_deferred_write_without_a_reply() {
    let mut node = TestNode::new(settings());
    let lines =
        [("SET K B", 1), ("SET K A GET", 1), ("CLIENT REPLY SKIP", 0), ("SET K A", 0), ("PING", 0)];
    node.talk(&lines.map(|(line, core)| command(line, core)).concat(), &[1, 900], &[0]);
    assert!(reported(&node).ends_with(r"bb\r\n+PONG\r\n"));
}

#[test]
fn a_value_with_a_ttl_behind_it_is_received_into_its_item() {
    let mut node = TestNode::new(settings());
    let input = command("SET K B EX 100", 0);
    node.arrive(&input[..100], 1);
    let [span] = *node.session.item_mut().expect("it has an item").spans() else {
        panic!("it has several pieces")
    };
    node.talk(&input[100..], &[], &[5000]);
    let shard = node.engines[0].shard_mut();
    let place = shard.memory()[span.range()].as_ptr_range();
    let key = input.split(|byte| *byte == b'\r').nth(4).expect("a key")[1..].to_vec();
    let operation = Operation::Get(Get::default());
    let request = Request { key: &key, hash: shard.hash_key(&key[..]), operation };
    let Response::Hit(hit) = shard.execute(&request, NOW) else { panic!("the value is stored") };
    // A copy would be somewhere else.
    assert_eq!(Vec::from_iter(hit.value.parts().map(<[u8]>::as_ptr_range)), [place]);
    node.talk(&[command("GETRANGE K 0 1", 0), command("TTL K", 0)].concat(), &[], &[1]);
    assert_eq!(reported(&node), r"+OK\r\n$2\r\nbb\r\n:100\r\n");
}

#[test]
fn the_options_of_a_value_without_memory_are_dropped_with_it() {
    let mut node = TestNode::new(NodeSettings { value_bytes_max: 2000, ..settings() });
    node.talk(&[command("SET K B EX 100", 1), command("PING", 0)].concat(), &[100, 8935, 3], &[1]);
    let reported = reported(&node);
    assert!(reported.starts_with("-OOM") && reported.ends_with(r".\r\n+PONG\r\n"), "{reported}");
}

#[test]
fn what_is_no_word_behind_a_value_ends_the_connection_and_stores_nothing() {
    let mut node = TestNode::new(settings());
    let mut input = command("SET K A NX", 0);
    let at = input.len() - "$2\r\nNX\r\n".len();
    input[at] = b'*';
    node.talk(&input, &[100], &[1]);
    assert_eq!(reported(&node), r"-ERR Protocol error: expected \'$\', got \'*\'\r\n");
    assert!(node.is_closed);
    assert_eq!(node.engines[0].shard().counters().total_items, 0);
}
