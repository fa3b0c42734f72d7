//! Tests that every transaction executes entirely before or entirely after a concurrent flush or
//! SWAPDB.

use std::cell::Cell;
use std::rc::Rc;

use super::{Node, Value, executed, transaction};

const PLACES: u32 = 6;

/// Sets a key to ever greater numbers and passes each on to another key, by RENAME or COPY. `newest` is the
/// last that was set.
fn passer(
    name: u64,
    mut rounds: i64,
    newest: Rc<Cell<i64>>,
) -> impl FnMut(Vec<Value>) -> Vec<String> {
    let mut number = 0;
    move |replies| {
        if let [Value::Word] = replies[..]
            && newest.get() < number
        {
            newest.set(number);
            let command = ["RENAME", "COPY"][number as usize % 2];
            let from = number as u32 % PLACES;
            let to = (from + 1 + number as u32 / PLACES % (PLACES - 1)) % PLACES;
            return vec![format!("{command} place{name}:{from} place{name}:{to}")];
        }
        if rounds == 0 {
            return Vec::new();
        }
        (rounds, number) = (rounds - 1, number + 1);
        vec![format!("SET place{name}:{} {number}", number as u32 % PLACES)]
    }
}

/// Flushes, and looks for numbers that were there before.
fn flusher(
    name: u64,
    mut rounds: u32,
    newest: Rc<Cell<i64>>,
) -> impl FnMut(Vec<Value>) -> Vec<String> {
    let mut flushed = None;
    move |replies| {
        if replies == [Value::Word] {
            let places = (0..PLACES).map(|place| format!(" place{name}:{place}"));
            return transaction(&[format!("MGET{}", places.collect::<String>())]);
        }
        if let (Some(flushed), Some(replies)) = (flushed, executed(replies)) {
            for value in replies.into_iter().flat_map(Value::list) {
                assert!(value == Value::Nothing || value.number() > flushed, "{value:?}");
            }
        }
        if rounds == 0 {
            return Vec::new();
        }
        rounds -= 1;
        flushed = Some(newest.get());
        vec!["FLUSHDB".to_owned()]
    }
}

/// Gives `count` keys the same number in one transaction, and reads them in another: all have it, or none.
fn writer(name: u64, count: usize, mut rounds: u32) -> impl FnMut(Vec<Value>) -> Vec<String> {
    let mut is_written = false;
    move |replies| {
        is_written = !is_written;
        if !is_written {
            let keys = (0..count).map(|key| format!(" key{name}:{key}"));
            return transaction(&[format!("MGET{}", keys.collect::<String>())]);
        }
        if let Some(replies) = executed(replies) {
            let numbers = replies.into_iter().flat_map(Value::list).collect::<Vec<_>>();
            assert!(numbers.iter().all(|number| *number == numbers[0]), "{numbers:?}");
        }
        if rounds == 0 {
            return Vec::new();
        }
        rounds -= 1;
        let sets = (0..count).map(|key| format!("SET key{name}:{key} {rounds}"));
        transaction(&sets.collect::<Vec<_>>())
    }
}

#[test]
fn nothing_survives_a_flush_by_a_transfer() {
    for seed in 0..30 {
        let mut node = Node::new(seed);
        for name in 0..3 {
            let newest = Rc::new(Cell::new(0));
            node.add(passer(name, 80, newest.clone()));
            node.add(flusher(name, 20, newest));
        }
        node.run();
    }
}

#[test]
fn a_flush_takes_all_of_a_transaction_or_nothing() {
    for seed in 0..30 {
        let mut node = Node::new(seed);
        for name in 0..6 {
            node.add(writer(name, 2, 60));
        }
        node.add(flusher(0, 60, Rc::default()));
        node.run();
    }
}

/// Exchanges two databases.
fn swapper(mut rounds: u32) -> impl FnMut(Vec<Value>) -> Vec<String> {
    move |_| {
        if rounds == 0 {
            return Vec::new();
        }
        rounds -= 1;
        vec!["SWAPDB 1 0".to_owned()]
    }
}

#[test]
fn databases_change_places_before_a_transaction_or_behind_it() {
    for seed in 0..30 {
        let mut node = Node::new(seed);
        for name in 0..4 {
            node.add(writer(name, 3, 60));
        }
        node.add(swapper(101));
        node.add(swapper(100));
        node.run();
        assert!(node.engines.iter().all(|engine| !engine.databases().is_identity()));
    }
}
