//! Tests concurrent commands on several collections whose keys are on different cores.

use std::collections::BTreeMap;

use ringlane_snapshot::{SavedRecords, saved_elements};

use super::{CORES, NOW, Node, Value, executed, transaction};

const ELEMENTS: i64 = 12;

/// A client that sends each round's commands and checks their replies.
fn client(
    mut rounds: u64,
    commands: impl Fn(u64) -> Vec<String>,
    check: impl Fn(Vec<Value>),
) -> impl FnMut(Vec<Value>) -> Vec<String> {
    move |replies| {
        if !replies.is_empty() {
            check(replies);
        }
        let Some(round) = rounds.checked_sub(1) else { return Vec::new() };
        rounds = round;
        commands(round)
    }
}

fn prepared(seed: u64, command: impl Fn(u64) -> String + 'static) -> Node {
    let mut node = Node::new(seed);
    node.add(client(ELEMENTS as u64, move |number| vec![command(number)], drop));
    node.run();
    node
}

fn sum(replies: Vec<Value>) -> i64 {
    executed(replies).expect("nothing is watched").iter().map(Value::number).sum()
}

#[test]
fn an_element_that_is_moved_is_always_in_one_list() {
    for seed in 0..20 {
        let mut node = prepared(seed, |number| format!("RPUSH list{} {number}", number % 5));
        for step in 1..4 {
            let way =
                move |round| format!("LMOVE list{} list{} LEFT RIGHT", round % 5, round * step % 5);
            node.add(client(30, move |round| vec![way(round)], drop));
            node.add(client(
                15,
                move |round| transaction(&[way(round + seed), way(round + 2)]),
                drop,
            ));
        }
        let lengths = |_| transaction(&[0, 1, 2, 3, 4].map(|at| format!("LLEN list{at}")));
        node.add(client(40, lengths, |replies| assert_eq!(sum(replies), ELEMENTS)));
        node.run();
    }
}

#[test]
fn a_union_sees_every_member_that_is_moved_and_is_stored_at_once() {
    const SETS: &str = "set0 set1 set2 set3";
    for seed in 0..20 {
        let mut node = prepared(seed, |number| format!("SADD set{} {number}", number % 4));
        for step in 1..4 {
            let way =
                move |it| vec![format!("SMOVE set{} set{} {}", it % 4, it * step / 2 % 4, it % 12)];
            node.add(client(40, way, drop));
        }
        let is_all = |replies| assert_eq!(replies, [Value::Number(ELEMENTS)]);
        node.add(client(20, |_| vec![format!("SUNIONSTORE all {SETS}")], is_all));
        let is_whole = |replies: Vec<Value>| assert_eq!(replies[0].number() % ELEMENTS, 0);
        node.add(client(60, |_| vec!["SCARD all".into()], is_whole));
        node.run();
    }
}

#[test]
fn keys_that_patterns_make_do_not_change_while_they_are_read() {
    for seed in 0..20 {
        let mut node = prepared(seed, |number| format!("RPUSH list {number}"));
        for _ in 0..2 {
            let pay =
                |it| [format!("DECR account{}", it % 12), format!("INCR account{}", it * 5 % 11)];
            node.add(client(30, move |round| transaction(&pay(round)), drop));
            let is_even = |replies| assert_eq!(sum(replies), 0);
            node.add(client(10, |_| vec!["SORT list GET account*".into()], is_even));
        }
        node.run();
    }
}

#[test]
fn there_is_room_for_what_a_later_command_reads_of_a_result() {
    let members = |from: u64| (from..from + 200).map(|it| format!(" m{it}")).collect::<String>();
    let mut node = prepared(0, move |it| format!("SADD set{}{}", it % 2, members(200 * it)));
    let commands =
        ["ZUNIONSTORE all 2 set0 set1", "ZRANGE all 0 -1 WITHSCORES", "ZDIFF 2 all set0"];
    let check = |replies| {
        let lists = executed(replies).expect("nothing is watched").into_iter().skip(1);
        assert_eq!(Vec::from_iter(lists.map(|list| list.list().len())), [4800, 1200]);
    };
    node.add(client(1, move |_| transaction(&commands.map(String::from)), check));
    node.run();
}

/// Stops the cores. Returns the keys that they save, with the numbers of their elements.
fn saved(node: &mut Node) -> BTreeMap<String, usize> {
    let (mut records, mut counts) = (Vec::new(), BTreeMap::new());
    for engine in &mut node.engines {
        engine.begin_last_save(NOW);
        while engine.save_slice(&mut records, NOW) {}
        engine.end_save();
    }
    for record in SavedRecords::new(&records).flatten().filter(|record| record.item.is_some()) {
        let key = record.key.bytes.escape_ascii().to_string();
        *counts.entry(key).or_default() += saved_elements(record.content).count();
    }
    counts
}

#[test]
fn a_snapshot_has_no_part_of_what_a_command_stores_or_takes() {
    for command in ["SORT list BY nosort STORE list", "LMPOP 2 none list LEFT COUNT 1200"] {
        for turns in 1.. {
            let mut node = prepared(0, |_| format!("RPUSH list{}", " element".repeat(100)));
            node.add(client(1, move |_| vec![command.into()], drop));
            let last = node.clients.len() - 1;
            for _ in 0..turns {
                node.feed(last);
                (0..node.lanes.len()).for_each(|lane| node.deliver(lane));
                (0..CORES).for_each(|core| node.advance(core));
            }
            let saved = Vec::from_iter(saved(&mut node));
            let is_popped = command.starts_with("LMPOP") && saved.is_empty();
            assert!(is_popped || saved == [("list".into(), 1200)], "{command}: {saved:?}");
            if node.clients[last].is_done {
                assert_eq!(is_popped, command.starts_with("LMPOP"));
                break;
            }
        }
    }
}
