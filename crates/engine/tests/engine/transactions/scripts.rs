//! Tests transactions whose commands depend on earlier commands' results on other cores.

use std::cell::RefCell;
use std::rc::Rc;

use ringlane_seeded::prelude::*;
use ringlane_types::Budget;

use super::{
    CORES, GUESTS, Mail, NOW, Node, PLACES, Value, counter_of_guests, executed, mover_of_guests,
    transaction,
};

/// A client that sends the `commands` of each of its `rounds` as a transaction, and checks the
/// replies.
fn rounds(
    mut rounds: u64,
    mut commands: impl FnMut(u64) -> Vec<String>,
    mut check: impl FnMut(Vec<Value>),
) -> impl FnMut(Vec<Value>) -> Vec<String> {
    move |replies| {
        executed(replies).map(&mut check);
        let Some(round) = rounds.checked_sub(1) else { return Vec::new() };
        rounds = round;
        transaction(&commands(round))
    }
}

/// Returns the replies that a single client gets when it sends these commands one at a time.
fn reported(node: &mut Node, commands: Vec<String>) -> Vec<Value> {
    let all = Rc::new(RefCell::new(Vec::new()));
    let (mut commands, kept) = (commands.into_iter(), all.clone());
    node.add(move |replies| {
        kept.borrow_mut().extend(replies);
        commands.next().into_iter().collect()
    });
    node.run();
    all.take()
}

#[test]
fn keys_that_change_places_by_three_renamings_are_never_seen_on_their_way() {
    for seed in 0..20 {
        let mut node = Node::new(seed);
        reported(&mut node, (0..GUESTS).map(|at| format!("SET place{at} {}", at + 1)).collect());
        for client in 0..3 {
            let exchange = move |round: u64| {
                let [one, other] = [round + client, round * 5 + seed].map(|at| at % PLACES);
                let ways = [("place", one, "hall", 0), ("place", other, "place", one)];
                let ways = ways.into_iter().chain([("hall", 0, "place", other)]);
                ways.map(|(from, a, to, b)| format!("RENAME {from}{a} {to}{b}")).collect()
            };
            node.add(rounds(30, exchange, drop));
            node.add(mover_of_guests(seed * 10 + client, 30));
            node.add(counter_of_guests(30));
        }
        let count = |replies| assert_eq!(replies, [Value::Number(GUESTS as i64)]);
        node.add(rounds(30, |_| vec!["DBSIZE".into()], count));
        node.run();
    }
}

#[test]
fn keys_that_are_flushed_and_stored_again_are_never_missing() {
    const KEYS: u64 = 6;
    let stores = |round| (0..KEYS).map(move |key| format!("SET key{key} {}", round + 1));
    for seed in 0..20 {
        let mut node = Node::new(seed);
        reported(&mut node, stores(0).collect());
        for first in ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"] {
            let refill = move |round| [first.into()].into_iter().chain(stores(round)).collect();
            node.add(rounds(20, refill, drop));
            let count = |replies| assert_eq!(replies, [Value::Number(KEYS as i64)]);
            node.add(rounds(20, |_| vec!["DBSIZE".into()], count));
            let all = |_| (0..KEYS).map(|key| format!("GET key{key}")).collect();
            node.add(rounds(20, all, |replies| {
                assert!(
                    replies.iter().all(|it| *it == replies[0] && it.number() > 0),
                    "{replies:?}"
                );
            }));
        }
        node.run();
    }
}

#[test]
fn a_plain_read_waits_for_a_transaction_that_has_all_keys() {
    for seed in 0..20 {
        let mut node = Node::new(seed);
        reported(&mut node, vec!["SET kept 1".into()]);
        node.add(rounds(30, |_| ["FLUSHALL", "SET kept 1"].map(String::from).into(), drop));
        for _ in 0..3 {
            let mut reads = 0..100;
            node.add(move |replies| {
                assert!(!replies.contains(&Value::Nothing));
                reads.next().map(|_| "GET kept".into()).into_iter().collect()
            });
        }
        node.run();
    }
}

#[test]
fn between_two_transactions_that_have_all_keys_a_turn_is_for_others() {
    let mut node = Node::new(0);
    for client in 0..2 {
        node.add(rounds(1, |_| vec!["DBSIZE".into()], drop));
        (0..20).for_each(|_| node.feed(client));
    }
    let mut is_locked = Vec::new();
    for _ in 0..100 {
        (0..node.lanes.len()).for_each(|lane| node.deliver(lane));
        for core in 0..CORES {
            let mut mail = Vec::new();
            let pass_on = |to, transaction| mail.push((to, Mail::Transaction(transaction)));
            node.engines[core as usize].advance_transactions(NOW, &mut Budget::new(1000), pass_on);
            node.post(core, mail);
        }
        is_locked.push(node.engines[0].has_locks());
    }
    is_locked.dedup();
    assert_eq!(is_locked, [true, false, true, false]);
}

/// Builds a command from random inputs. Values are either numbers, so that replies distinguish
/// them, or long.
fn command((kind, key, other, number): (u8, u8, u8, usize)) -> String {
    let (key, other, database) = (format!("key{key}"), format!("key{other}"), number % 3);
    match kind {
        0..3 => format!("SET {key} {number}"),
        3 => format!("SET {key} {}", "v".repeat(500 * number)),
        4..7 => format!("GET {key}"),
        7 => format!("STRLEN {key}"),
        8 => format!("APPEND {key} {number}"),
        9 => format!("EXPIRE {key} {number}"),
        10 => format!("TTL {key}"),
        11 => format!("RENAME {key} {other}"),
        12 => format!("RENAMENX {key} {other}"),
        13 => format!("COPY {key} to{other} DB {database} REPLACE"),
        14 => format!("RENAME to{key} {other}"),
        15 => format!("MSETNX {key} {number} {other} 7"),
        16 => format!("BITOP OR {key} {other} to{key}"),
        17 => format!("SELECT {database}"),
        18 => format!("SWAPDB {database} {}", number / 3 % 3),
        _ => "FLUSHDB".into(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn commands_do_within_a_transaction_what_they_do_one_after_the_other(
        drawn in prop::collection::vec((0..20u8, 0..4u8, 0..4u8, 1..60usize), 1..60),
        before in 0..20usize,
    ) {
        let commands: Vec<String> = drawn.into_iter().map(command).collect();
        let (before, within) = commands.split_at(before.min(commands.len()));
        let look = |database| [format!("SELECT {database}"), "MGET key0 key1 key2 key3".into()];
        let behind: Vec<String> = (0..3).flat_map(look).collect();
        let expected = reported(&mut Node::new(1), [before, within, &behind].concat());
        let mut replies = reported(&mut Node::new(2), [before, &transaction(within), &behind].concat());
        let queued = before.len()..before.len() + within.len() + 2;
        let executed = replies[queued.end - 1].clone().list();
        replies.splice(queued, executed);
        prop_assert_eq!(replies, expected);
    }
}
