//! Scripted cases of large values that get another key without being replicated again.

use ringlane_protocol::resp::RedisReply::Number;
use ringlane_simulation::{Connection, Fault, Shape, Simulation};
use ringlane_types::key::Key;

use super::cases::{SECOND, form};
use super::group::Group;
use super::large_keys::grow;
use crate::commands::{error_of, words};

fn shape() -> Shape {
    Group::shape(3, 3).with_memory(64 << 20)
}

/// Keys of one core of node 0. The other nodes divide them among their cores.
fn neighbours(group: &mut Group, count: usize) -> Vec<String> {
    let engine = group.simulation.node(0).core_mut(0).engine();
    let keys = (0..).map(|number| format!("key{number}"));
    keys.filter(|key| engine.core_of(Key::from(key.as_bytes())) == 1).take(count).collect()
}

#[track_caller]
fn assert_equal_without_failures(group: &mut Group) {
    group.await_health();
    assert_eq!([0, 1, 2].map(|node| group.status(node).store_failures), [0; 3]);
    group.compare_replicas().unwrap();
}

#[test]
fn followers_get_the_rename_and_not_the_value() {
    for (add, change) in [
        ("RPUSH KEY TEXT", "RPOP KEY 20; EXPIRE KEY 1000"),
        ("SADD KEY TEXT", "SPOP KEY 5"),
        ("HSET KEY N TEXT", "HEXPIRE KEY 1000 FIELDS 1 7"),
        ("ZADD KEY N TEXT", "ZPOPMAX KEY"),
        ("XADD KEY N f TEXT", "XTRIM KEY MAXLEN 500"),
        ("APPEND KEY TEXT", "SETRANGE KEY 7 x"),
    ] {
        let mut group = form(shape());
        let keys = neighbours(&mut group, 8);
        grow(&mut group, &add.replace("KEY", &keys[0]), 1..900);
        keys[1..].iter().for_each(|key| _ = group.call(&format!("SET {key} old")));
        group.simulation.pass(SECOND / 10);
        let before = group.simulation.link_bytes();
        for (number, [from, to]) in keys.array_windows().enumerate() {
            let (first, second) = (change.replace("KEY", from), change.replace("KEY", to));
            let commands = format!("{first}; RENAME {from} {to}; {second}");
            group.call(&if number % 2 == 0 {
                commands
            } else {
                format!("MULTI; {commands}; EXEC")
            });
        }
        assert_eq!(group.call(&format!("MOVE {} 1", keys[7])), Number(1));
        let bytes = group.simulation.link_bytes() - before;
        assert!(bytes < 400_000, "{add}: {bytes}");
        assert_equal_without_failures(&mut group);
    }
}

#[test]
fn a_store_renames_a_value_that_fills_most_of_its_memory_if_no_follower_has_to_move_it() {
    let mut group = form(shape().with_memory(24 << 20));
    let keys = neighbours(&mut group, 2);
    grow(&mut group, &format!("RPUSH {} TEXT", keys[0]), 0..18_000);
    let replies = group.call_at(0, &[words(&format!("RENAME {} {}", keys[0], keys[1]))]).unwrap();
    assert!(error_of(&replies[0]).is_some_and(|it| it.starts_with("OOM")), "{replies:?}");
    group.call(&format!("RENAME {0} {{{0}}}new", keys[0]));
    assert_equal_without_failures(&mut group);
}

#[test]
fn full_followers_move_many_values_that_share_their_pages() {
    let mut group = form(shape().with_memory(48 << 20));
    let keys = neighbours(&mut group, 17);
    let sources = Vec::from_iter((0..32).map(|number| format!("{{{}}}{number}", keys[0])));
    let elements = format!(" {:01000}", 0).repeat(8);
    let pushes = Vec::from_iter(sources.iter().map(|key| words(&format!("RPUSH {key}{elements}"))));
    (0..170).for_each(|_| _ = group.call_all(&pushes));
    let pairs = sources.iter().step_by(2).zip(&keys[1..]);
    group.call_all(&Vec::from_iter(pairs.map(|(from, to)| words(&format!("RENAME {from} {to}")))));
    assert_equal_without_failures(&mut group);
}

#[test]
fn a_rename_that_is_rolled_back_leaves_the_followers_their_values() {
    let mut group = form(shape().with_memory(16 << 20));
    let keys = neighbours(&mut group, 3);
    keys[..2].iter().for_each(|key| grow(&mut group, &format!("RPUSH {key} TEXT"), 0..100));
    let script = "redis.call('RPOP',KEYS[1]);redis.call('RPOP',KEYS[2]);redis.call('RENAME',KEYS[1],KEYS[2]);\
        redis.call('RENAME',KEYS[2],KEYS[3]);\
        for i=1,99 do redis.call('RPUSH',KEYS[3],('x'):rep(500000))end";
    let command =
        ["EVAL", script, "3", &keys[0], &keys[1], &keys[2]].map(|it| it.as_bytes().to_vec());
    let replies = group.call_at(0, &[command.into()]).unwrap();
    assert!(error_of(&replies[0]).is_some_and(|it| it.contains("OOM")), "{replies:?}");
    assert_eq!(group.call(&format!("LLEN {}", keys[0])), Number(100));
    group.await_health();
    group.compare_replicas().unwrap();
}

#[test]
fn a_follower_that_copies_the_keys_gets_those_that_are_renamed_meanwhile() {
    let mut shape = shape();
    shape.config.cluster.as_mut().unwrap().rebalance_bytes_per_second = 1 << 20;
    let mut group = form(shape);
    let keys = neighbours(&mut group, 80);
    let (sources, targets) = keys.split_at(40);
    sources.iter().for_each(|key| grow(&mut group, &format!("RPUSH {key} TEXT"), 0..50));
    group.simulation.crash(1);
    group.simulation.start(1);
    let copied = |it: &Simulation| it.nodes[1].as_ref().unwrap().log_status().unwrap().copied_bytes;
    group.simulation.wait_for("half is copied", |it| copied(it) > 1_000_000).unwrap();
    let renames =
        sources.iter().zip(targets).map(|(from, to)| words(&format!("RENAME {from} {to}")));
    group.call_all(&Vec::from_iter(renames));
    assert_equal_without_failures(&mut group);
}

#[test]
fn a_deposed_leader_gets_a_key_that_it_takes_back_and_that_its_successor_has_renamed() {
    let mut group = form(shape());
    grow(&mut group, "RPUSH {t}source TEXT", 0..100);
    group.simulation.inject(Fault::Partition, 0, 8 * SECOND);
    let client = Connection::open(&mut group.simulation, 0, 0).unwrap();
    client.send(&group.simulation, &[words("RPUSH {t}source lost")]);
    group.simulation.pass(5 * SECOND);
    group.call("RENAME {t}source {t}target");
    group.promote(0);
    assert_eq!(group.call("LLEN {t}target"), Number(100));
    assert_eq!(group.status(0).divergences, 0);
    group.compare_replicas().unwrap();
}
