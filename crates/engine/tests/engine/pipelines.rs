//! Tests that a Redis client's requests keep their order across cores, step by step.

use ringlane_coordinator::ClientRef;
use ringlane_engine::{Sequencer, WaitAttempt};
use ringlane_shard::{Eviction, PersistentMemory, Shard, ShardConfig};
use ringlane_testing::node::{NOW, NodeSettings, TestNode};
use ringlane_types::Budget;
use ringlane_types::call::KeyCommand;
use ringlane_types::hash::HashSecret;
use ringlane_types::key::{Databases, Key};
use ringlane_types::request::{Get, Operation, Request, Response, Store};

/// A node of two cores, and a key of each. The connection belongs to core 0.
fn node() -> (TestNode, [String; 2]) {
    node_with(NodeSettings::default().pipeline_bytes_max)
}

fn node_with(pipeline_bytes_max: usize) -> (TestNode, [String; 2]) {
    let mut settings = NodeSettings { core_count: 2, unread_max: usize::MAX, ..Default::default() };
    settings.shard.item_bytes_max = 256 << 10;
    (settings.limits.isolates_multi_key, settings.pipeline_bytes_max) = (true, pipeline_bytes_max);
    let node = TestNode::new(settings);
    let of_core = |core| {
        let mut keys = (0..).map(|number| format!("key{number}"));
        keys.find(|key| node.engines[0].core_of(Key::from(key.as_bytes())) == core).unwrap()
    };
    let keys = [of_core(0), of_core(1)];
    (node, keys)
}

/// Executes an operation on a key's shard, as another client would. Returns whether it is a hit.
fn execute(node: &mut TestNode, key: &str, operation: Operation<'_>) -> bool {
    let full_key = Key::from(key.as_bytes());
    let core = node.engines[0].core_of(full_key) as usize;
    let engine = &mut node.engines[core];
    let request = Request { key: key.as_bytes(), hash: engine.stored_hash(full_key), operation };
    matches!(engine.shard_mut().execute(&request, NOW), Response::Hit(_))
}

fn exists(node: &mut TestNode, key: &str) -> bool {
    execute(node, key, Operation::Get(Get::INSPECT))
}

fn set(node: &mut TestNode, key: &str, value: &str) {
    execute(node, key, Operation::Store(Store::set(value.as_bytes())));
}

fn send(node: &mut TestNode, commands: &str) {
    node.arrive(format!("{}\r\n", commands.replace("; ", "\r\n")).as_bytes(), 0);
}

fn finish(node: &mut TestNode) -> String {
    node.talk(b"", &[], &[0]);
    String::from_utf8(std::mem::take(&mut node.out.bytes)).unwrap()
}

#[test]
fn a_local_write_does_not_overtake_a_forwarded_one() {
    let (mut node, [here, there]) = node();
    send(&mut node, &format!("SET {there} 1; SET {here} 1"));
    assert!(!exists(&mut node, &here), "it must take its place in the node's order");
    assert_eq!(finish(&mut node), "+OK\r\n+OK\r\n");
    assert!(exists(&mut node, &here) && exists(&mut node, &there));
}

#[test]
fn reads_after_a_read_that_was_put_off_are_repeated() {
    // The later read returns before the one that is put off, or after it.
    for first in [1, 0] {
        let (mut node, [data, pointer]) = node();
        let version = |number: &str| number.repeat(100_000);
        set(&mut node, &data, "1");
        set(&mut node, &pointer, &version("1"));
        send(&mut node, &format!("GET {pointer}; GET {data}"));
        node.deliver_to(first, 1);
        node.deliver_to(1 - first, 1);
        set(&mut node, &data, "2");
        set(&mut node, &pointer, &version("2"));
        let replies = finish(&mut node);
        assert!(replies.contains(&version("2")), "the long value is read again");
        assert!(replies.ends_with("\r\n$1\r\n2\r\n"), "the new pointer comes with the new data");
    }
}

#[test]
fn a_write_waits_for_a_read_that_may_be_put_off_until_the_pipeline_is_known_to_be_mixed() {
    let (mut node, [here, there]) = node();
    send(&mut node, &format!("GET {there}; SET {here} 1"));
    assert!(node.session.pipeline.has_deferred() && !node.has_requests_for(0));
    finish(&mut node);
    for _ in 0..30 {
        send(&mut node, &format!("GET {there}; SET {here} 1"));
        assert_eq!(finish(&mut node), "$-1\r\n+OK\r\n");
    }
    send(&mut node, &format!("GET {there}; SET {here} 1"));
    assert!(!node.session.pipeline.has_deferred() && node.has_requests_for(0));
}

#[test]
fn the_log_cannot_end_between_the_writes_of_a_pipeline() {
    let (mut node, [here, there]) = node();
    let opened = |node: &mut TestNode| {
        let mut opened = 0;
        node.engines[0].end_journal_turn(NOW, |turn| opened = turn.opened);
        opened
    };
    node.engines[0].begin_journal(false, Databases::NONE);
    send(&mut node, &format!("SET {there} 1"));
    assert_eq!(opened(&mut node), 0);
    send(&mut node, &format!("SET {here} 1"));
    assert_eq!(opened(&mut node), 1);
    finish(&mut node);
    for (sequence, change) in [(1, 0), (0, -1)] {
        node.engines[0].record_response(|_| ClientRef { sequence, ..ClientRef::default() });
        assert_eq!(opened(&mut node), change);
    }

    node.engines[0].heed_journal(false, true);
    send(&mut node, &format!("SET {there} 2; SET {here} 2"));
    assert!(opened(&mut node) == 0 && !node.has_requests_for(0), "the log waits for its end");
}

#[test]
fn memory_that_is_left_between_the_writes_of_a_pipeline_says_so() {
    for (responses, is_amid) in [(0, true), (1, true), (2, false)] {
        let (mut node, [here, there]) = node();
        let bytes = node.engines[0].config().shard.memory_bytes;
        let regions = PersistentMemory::sizes(bytes, bytes, None).map(|it| vec![0; it].into());
        let memory = PersistentMemory::new(regions).unwrap();
        node.engines[0].shard_mut().move_into(memory, false, NOW, |_| ()).unwrap();
        send(&mut node, &format!("SET {there} 1; SET {here} 1"));
        for sequence in 0..responses {
            node.engines[0].record_response(|_| ClientRef { sequence, ..ClientRef::default() });
        }
        let other = Shard::new(&ShardConfig::tiny(), HashSecret::of_seed(1), 0, 1);
        let memory = std::mem::replace(node.engines[0].shard_mut(), other).into_memory().unwrap();
        assert_eq!(memory.was_amid_pipeline(), is_amid, "after {responses} responses");
    }
}

/// Like `node`, with the order of tickets that commands on several keys need.
fn ordered_node() -> (TestNode, [String; 2]) {
    let ((mut node, keys), sequencer) = (node_with(1 << 20), Sequencer::new(2));
    node.engines.iter_mut().for_each(|engine| engine.share_sequencer(sequencer.clone()));
    (node, keys)
}

#[test]
fn commands_on_several_keys_leave_in_one_turn_without_a_transaction() {
    let (mut node, [here, there]) = ordered_node();
    let keys = format!("{here} {there} missing");
    send(
        &mut node,
        &format!("MSET {here} 1 {there} 2; EXISTS {keys}; DEL {here} missing; MGET {keys}"),
    );
    assert!(!exists(&mut node, &here), "the first key must not be written before the others");
    assert!(!node.session.has_transaction() && !node.session.pipeline.has_deferred());
    assert_eq!(node.session.pipeline.len(), 4 + 10, "no command waits for the one before it");
    assert_eq!(finish(&mut node), "+OK\r\n:2\r\n:1\r\n*3\r\n$-1\r\n$1\r\n2\r\n$-1\r\n");
}

#[test]
fn all_reads_of_a_command_are_repeated_if_one_is_put_off() {
    // The short value is before the long one or after it, and returns first or last.
    for (first, is_long_last) in [(0, true), (1, true), (0, false), (1, false)] {
        let (mut node, [short, long]) = ordered_node();
        let version = |number: &str| number.repeat(100_000);
        set(&mut node, &short, "1");
        set(&mut node, &long, &version("1"));
        let keys = if is_long_last { [&short, &long] } else { [&long, &short] };
        send(&mut node, &format!("MGET {} {}; EXISTS {short} new", keys[0], keys[1]));
        node.deliver_to(first, 1);
        node.deliver_to(1 - first, 1);
        assert!(node.out.bytes.is_empty(), "no part of the reply is written yet");
        set(&mut node, &short, "2");
        set(&mut node, &long, &version("2"));
        set(&mut node, "new", "2");
        let replies = finish(&mut node).replace(&version("2"), "long");
        let [short, long] = ["$1\r\n2\r\n", "$100000\r\nlong\r\n"];
        let values = if is_long_last { [short, long] } else { [long, short] }.concat();
        assert_eq!(replies, format!("*2\r\n{values}:2\r\n"));
    }
}

#[test]
fn a_command_on_several_keys_is_repeated_only_once() {
    let (mut node, [here, there]) = ordered_node();
    set(&mut node, &here, "1");
    set(&mut node, &there, &"1".repeat(100_000));
    send(&mut node, &format!("MGET {here} {there}"));
    [0, 1].into_iter().for_each(|core| node.deliver_to(core, 1));
    assert!(node.has_requests_for(0) && node.has_requests_for(1), "it has been sent again");
    set(&mut node, &here, &"2".repeat(100_000));
    [0, 1].into_iter().for_each(|core| node.deliver_to(core, 1));
    assert!(node.session.pipeline.is_empty() && node.out.bytes.len() > 200_000);
}

#[test]
fn a_write_of_several_keys_is_a_transaction_if_the_log_could_refuse_a_part() {
    for has_log in [false, true] {
        let (mut node, [_, there]) = ordered_node();
        if has_log {
            node.engines.iter_mut().for_each(|it| it.begin_journal(false, Databases::NONE));
        }
        send(&mut node, &format!("MSET {there} 1 {there} 2"));
        assert_eq!(node.session.has_transaction(), has_log);
    }
}

#[test]
fn a_transaction_does_not_come_between_the_keys_of_a_later_command() {
    let ((mut node, [here, _]), sequencer) = (node(), Sequencer::new(2));
    let engine = &mut node.engines[0];
    engine.share_sequencer(sequencer.clone());
    let pop = WaitAttempt::Function(KeyCommand::LPop, Key::from(here.as_bytes()));
    let (_, transaction) = engine.attempt((ClientRef::default(), 1), pop, (1024, 1024));
    engine.accept(transaction);
    sequencer.issue([0].into_iter(), true, |_, _| ());
    engine.record_served_tickets(0, true);
    let has_more = engine.advance_transactions(NOW, &mut { Budget::UNLIMITED }, |_, _| {
        panic!("it has executed");
    });
    let mut claims = Vec::new();
    engine.send_claims(NOW, |core, _| claims.push(core));
    assert!(has_more && claims == [0], "it takes a ticket of its own");
}

#[test]
fn a_long_value_does_not_come_between_the_keys_of_a_later_command() {
    let value = "v".repeat(100_000);
    for head in ["*3\r\n$3\r\nSET\r\n$4\r\nKEY\r\n$100000\r\n", "set KEY 0 0 100000\r\n"] {
        let ((mut node, [here, _]), sequencer) = (node(), Sequencer::new(2));
        node.engines[0].share_sequencer(sequencer.clone());
        node.arrive(format!("{}v", head.replace("KEY", &here)).as_bytes(), 0);
        while node.feed() {}
        sequencer.issue([0].into_iter(), true, |_, _| ());
        node.engines[0].record_served_tickets(0, true);
        node.arrive(format!("{}\r\n", &value[1..]).as_bytes(), 0);
        // Redis' store waits for the first ticket, and then finds the second one begun.
        if head.starts_with('*') {
            sequencer.issue([0].into_iter(), true, |_, _| ());
            node.engines[0].record_served_tickets(1, true);
            node.feed();
        }
        assert!(!exists(&mut node, &here) && node.has_requests_for(0), "{head}");
    }
}

#[test]
fn a_long_append_does_not_evict_its_own_key() {
    let mut settings = NodeSettings { unread_max: usize::MAX, ..Default::default() };
    settings.shard.eviction = Eviction::Fifo;
    let (mut node, value) = (TestNode::new(settings), "v".repeat(20_000));
    for number in 0..1000 {
        set(&mut node, &format!("{number:04}"), &value);
    }
    for _ in 0..20 {
        let mut keys = (0..1000).map(|number| format!("{number:04}"));
        let oldest = keys.find(|key| exists(&mut node, key)).expect("some are left");
        node.arrive(format!("*3\r\n$6\r\nAPPEND\r\n$4\r\n{oldest}\r\n$20000\r\nv").as_bytes(), 0);
        while node.feed() {}
        node.arrive(format!("{}\r\n", &value[1..]).as_bytes(), 0);
        assert_eq!(finish(&mut node), ":40000\r\n");
        send(&mut node, &format!("DEL {oldest}"));
        finish(&mut node);
        set(&mut node, &format!("x{}", &oldest[1..]), &value);
        set(&mut node, &format!("y{}", &oldest[1..]), &value);
    }
}
