//! Scripted cases of large values that get another key without being replicated again.

use std::collections::BTreeSet;

use rand::{RngExt, SeedableRng};
use ringlane_protocol::resp::RedisReply::{self, Number};
use ringlane_simulation::{Connection, Fault, Shape, Simulation, TICK};

use super::cases::form;
use super::cluster::{Cluster, SECOND};
use crate::commands::{error_of, pick, words};
use crate::explore::Random;

/// For each type, a command that adds 1,000 bytes, one that changes the value, and one that reads it.
const TYPES: [[&str; 3]; 6] = [
    ["RPUSH KEY TEXT", "RPOP KEY 20", "LRANGE KEY 0 -1"],
    ["SADD KEY TEXT", "SPOP KEY 5", "SCARD KEY"],
    ["HSET KEY NUMBER TEXT", "HINCRBY KEY counter 1", "HMGET KEY 7 counter"],
    ["ZADD KEY NUMBER TEXT", "ZPOPMAX KEY", "ZRANGE KEY 0 -1"],
    ["XADD KEY NUMBER f TEXT", "XTRIM KEY MAXLEN 500", "XRANGE KEY - +"],
    ["APPEND KEY TEXT", "SETRANGE KEY 7 x", "GET KEY"],
];

fn shape() -> Shape {
    Cluster::shape(3, 2).with_memory(32 << 20).with_disk()
}

fn grow(cluster: &mut Cluster, add: &str, key: &str, count: usize) {
    let add = add.replace("KEY", key);
    let add = |it| add.replace("TEXT", &format!("{it:01000}")).replace("NUMBER", &format!("{it}"));
    Vec::from_iter((1..=count).map(add))
        .chunks(50)
        .for_each(|it| _ = cluster.call_all(0, it.to_vec()));
}

/// Checks that every node and every disk gives the leader's replies to `commands`.
#[track_caller]
fn assert_replicated(cluster: &mut Cluster, commands: &[String]) {
    let expected = cluster.call_all(0, commands.to_vec());
    cluster.settle();
    assert_eq!(cluster.each(|it| it.store_failures), [0; 3]);
    assert!(!cluster.has_different_replicas());
    let items = cluster.items();
    assert_eq!(items, [items[0]; 3]);
    cluster.cut_power();
    for node in 0..3 {
        cluster.simulation.promote(node);
        cluster.settle();
        assert!(cluster.call_all(node, commands.to_vec()) == expected, "{commands:?} at {node}");
    }
    assert_eq!(cluster.items(), items);
}

#[test]
fn followers_get_the_rename_and_not_the_value() {
    let mut cluster = form(shape());
    let mut reads = Vec::new();
    for (tag, [add, change, read]) in TYPES.into_iter().enumerate() {
        let key = |number: usize| format!("{{{tag}}}{}", "longer".repeat(number * 4));
        grow(&mut cluster, add, &key(0), 700);
        cluster.call(0, &format!("SET {} old", key(2)));
        cluster.simulation.pass(SECOND / 10);
        let before = cluster.simulation.link_bytes();
        for number in 0..4 {
            let [from, to] = [key(number), key(number + 1)];
            let rename = format!("RENAME {from} {to}");
            let mut commands =
                vec![change.replace("KEY", &from), rename, change.replace("KEY", &to)];
            if number % 2 == 1 && !add.starts_with("APPEND") {
                commands = [vec!["MULTI".into()], commands, vec!["EXEC".into()]].concat();
            }
            cluster.call_all(0, commands);
        }
        let bytes = cluster.simulation.link_bytes() - before;
        assert!(bytes < 500_000, "{add}: {bytes}");
        assert_eq!(cluster.call(0, &format!("EXISTS {} {}", key(0), key(3))), Number(0));
        reads.push(read.replace("KEY", &key(4)));
    }
    assert_replicated(&mut cluster, &reads);
}

#[test]
fn a_rollback_gives_every_value_its_former_key() {
    let mut cluster = form(shape());
    grow(&mut cluster, TYPES[0][0], "{t}list", 100);
    grow(&mut cluster, TYPES[3][0], "{t}sorted", 100);
    grow(&mut cluster, TYPES[5][0], "{t}string", 600);
    cluster.call(0, "SET {t}short old");
    let reads = ["LRANGE {t}list 0 -1", "ZRANGE {t}sorted 0 -1", "GET {t}string", "GET {t}short"];
    let reads =
        Vec::from_iter(reads.iter().chain(&["PTTL {t}string", "DBSIZE"]).map(|it| it.to_string()));
    let before = cluster.call_all(0, reads.clone());
    let long = "n".repeat(200);
    for steps in [
        "RENAME list new",
        "RENAME string short; APPEND short x; EXPIRE short 100; SET string other",
        "RPOP list; RENAME list LONG; RPOP LONG; RENAME LONG short; RPUSH list other",
        "RENAME list new; RENAME sorted list; RENAME new sorted; ZPOPMAX list",
        "RENAME string new; RENAME new string; RENAME list string",
        "SETRANGE string 7 x; RENAME string sorted",
        "COPY list new; DEL list; RENAME new list; RENAME list sorted",
    ] {
        let call = |step: &str| {
            let is_key =
                |word: &str| ["list", "sorted", "string", "short", "new", "LONG"].contains(&word);
            let quoted = |word: &str| format!("'{}{word}'", if is_key(word) { "{t}" } else { "" });
            format!("redis.call({});", Vec::from_iter(step.split(' ').map(quoted)).join(","))
        };
        let script = String::from_iter(steps.split("; ").map(call)).replace("LONG", &long)
            + "redis.call('GET','{other}')";
        let command = ["EVAL", &script, "1", "{t}list"].map(|it| it.as_bytes().to_vec());
        let mut client = Connection::open(&mut cluster.simulation, 0, 0).unwrap();
        let replies = client.call(&mut cluster.simulation, &[command.into()]).unwrap();
        assert!(error_of(&replies[0]).is_some_and(|it| it.contains("CROSSSLOT")), "{replies:?}");
        assert!(cluster.call_all(0, reads.clone()) == before, "{steps}");
    }
    assert_replicated(&mut cluster, &reads);
}

#[test]
fn a_follower_that_copies_the_keys_gets_those_that_are_renamed_meanwhile() {
    let mut shape = Cluster::shape(3, 2).with_memory(32 << 20);
    shape.config.cluster.as_mut().unwrap().rebalance_bytes_per_second = 1 << 20;
    let mut cluster = form(shape);
    (0..40).for_each(|tag| grow(&mut cluster, TYPES[0][0], &format!("{{{tag}}}source"), 50));
    cluster.crash_and_start(1);
    let copied = |it: &Simulation| {
        it.nodes[1].as_ref().unwrap().log_status().map_or(0, |it| it.copied_bytes)
    };
    cluster.simulation.wait_for("half is copied", |it| copied(it) > 1_000_000).unwrap();
    cluster.call_all(0, (0..40).map(|tag| format!("RENAME {{{tag}}}source {{{tag}}}target")));
    cluster.settle();
    assert_eq!(cluster.each(|it| it.store_failures), [0; 3]);
    assert_eq!(cluster.items(), [40; 3]);
    assert!(!cluster.has_different_replicas());
}

#[test]
fn a_long_value_has_the_events_of_a_short_one() {
    let mut cluster = form(shape());
    cluster.call(0, "CONFIG SET notify-keyspace-events KAn");
    let [short, long] = [1, 100].map(|count| {
        cluster.call(0, "DEL {t}target");
        grow(&mut cluster, TYPES[0][0], "{t}source", count);
        cluster.simulation.pass(SECOND);
        let mut subscriber = Connection::open(&mut cluster.simulation, 0, 1).unwrap();
        subscriber.call(&mut cluster.simulation, &[words("PSUBSCRIBE __keyspace@0__:*")]).unwrap();
        cluster.simulation.pass(SECOND);
        cluster.call(0, "RENAME {t}source {t}target");
        cluster.simulation.pass(SECOND);
        let messages = subscriber.receive(&cluster.simulation).unwrap();
        BTreeSet::from_iter(messages.iter().map(|it| format!("{it:?}")))
    });
    assert_eq!(short.len(), 3);
    assert_eq!(short, long);
}

#[test]
fn every_node_invalidates_both_keys() {
    let mut cluster = form(shape());
    grow(&mut cluster, TYPES[0][0], "{t}source", 100);
    let mut clients = [0, 1, 2].map(|node| {
        let mut client = Connection::open(&mut cluster.simulation, node, 0).unwrap();
        let commands = ["HELLO 3", "CLIENT TRACKING ON", "LLEN {t}source", "LLEN {t}target"];
        client.call(&mut cluster.simulation, &commands.map(words)).unwrap();
        client
    });
    cluster.simulation.pass(SECOND);
    cluster.call(0, "RENAME {t}source {t}target");
    cluster.simulation.pass(SECOND);
    for client in &mut clients {
        let pushed: Vec<RedisReply> = client.receive(&cluster.simulation).unwrap();
        for key in ["{t}source", "{t}target"] {
            let key = RedisReply::Bytes(key.into());
            assert!(pushed.iter().any(|it| it.list()[1].list().contains(&key)), "{pushed:?}");
        }
    }
}

#[test]
fn each_value_keeps_exactly_one_key_through_faults_and_regroupings() {
    const TAGS: usize = 8;
    let mut random = Random::seed_from_u64(ringlane_seeded::seed());
    let mut cluster = form(Cluster::shape(3, 2).with_memory(32 << 20).with_disk());
    (0..TAGS).for_each(|tag| grow(&mut cluster, TYPES[0][0], &format!("{{{tag}}}a"), 40));
    for round in 0..8 {
        let fault = pick(&[Fault::Crash, Fault::Partition, Fault::Pause], &mut random);
        let node = random.random_range(0..3);
        let [from, to] = if round % 2 == 0 { ["a", "b"] } else { ["b", "a"] };
        let renames = Vec::from_iter((0..TAGS).flat_map(|tag| {
            [
                format!("RPOPLPUSH {{{tag}}}{from} {{{tag}}}{from}"),
                format!("RENAME {{{tag}}}{from} {{{tag}}}{to}"),
            ]
        }));
        let client =
            cluster.send((node + 1) % 3, &Vec::from_iter(renames.iter().map(String::as_str)));
        cluster.simulation.pass(TICK * random.random_range(0..30));
        cluster.simulation.inject(fault, node, SECOND.mul_f64(random.random_range(0.0..3.0)));
        if round == 3 {
            cluster.simulation.grow();
        }
        cluster.simulation.pass(4 * SECOND);
        client.close(&cluster.simulation);
        cluster.settle();
    }
    cluster.cut_power();
    for tag in 0..TAGS {
        let mut lengths = cluster.call_all(0, ["a", "b"].map(|key| format!("LLEN {{{tag}}}{key}")));
        lengths.retain(|it| *it != Number(0));
        assert_eq!(lengths, [Number(40)], "{tag}");
    }
    assert!(!cluster.has_different_replicas());
}
