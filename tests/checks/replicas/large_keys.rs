//! Scripted cases of keys that are larger than a part of a copy, the backlog, or the longest entry.

use ringlane_protocol::resp::RedisReply::Number;
use ringlane_simulation::{Connection, Fault, OPERATION_TIMEOUT, Shape, Simulation};

use super::cases::{SECOND, form};
use super::group::Group;
use crate::commands::words;

const KILOBYTES: usize = 4000;

/// Nodes whose messages hold less than a large key, and that can pause without losing their links.
pub(super) fn shape() -> Shape {
    let mut shape = Group::shape(3, 1);
    shape.config.memory_bytes = 64 << 20;
    shape.config.cluster.as_mut().unwrap().rebalance_bytes_per_second = 1 << 20;
    shape.config.cluster.as_mut().unwrap().dead_after = 12 * SECOND;
    let limits = shape.replicated_log.as_mut().unwrap();
    (limits.entry_bytes_max, limits.replica.backlog_bytes_max) = (900_000, 300_000);
    limits.message_bytes_max = limits.entry_bytes_max;
    shape
}

/// Repeats a command with a long `TEXT`, and a growing `N`.
pub(super) fn grow(group: &mut Group, command: &str, numbers: std::ops::Range<usize>) {
    let add = |it| {
        words(&command.replace("TEXT", &format!("{it:01000}")).replace(" N", &format!(" {it}")))
    };
    Vec::from_iter(numbers.map(add)).chunks(50).for_each(|it| _ = group.call_all(it));
}

/// Restarts node 1, and pauses it when it has a part of the large key.
fn begin_copy(group: &mut Group) {
    group.simulation.crash(1);
    group.simulation.start(1);
    let copied = |it: &Simulation| it.nodes[1].as_ref().unwrap().log_status().unwrap().copied_bytes;
    group.simulation.wait_for("the copy begins", |it| copied(it) > 100_000).unwrap();
    assert!(copied(&group.simulation) < 1_000_000);
    group.simulation.inject(Fault::Pause, 1, 4 * SECOND);
}

#[track_caller]
fn assert_one_exact_copy(group: &mut Group) {
    group.await_health();
    assert_eq!((group.status(1).full_copies, group.status(1).store_failures), (1, 0));
    group.compare_replicas().unwrap();
}

#[test]
fn a_collection_is_copied_in_parts_while_clients_change_it() {
    let flushes = format!("MULTI; {}EXEC", "SET other x; FLUSHALL; ".repeat(40));
    for (add, changes) in [
        ("RPUSH key TEXT", &flushes[..]),
        ("RPUSH key TEXT", "RPOP key 20; LPOP key; LSET key 2000 x; EXPIRE key 1000"),
        ("RPUSH key TEXT", "LTRIM key 0 1; RPUSH key x"),
        ("RPUSH key TEXT", "RPOP key; DEL key; RPUSH key x"),
        ("RPUSH key TEXT", "RPOP key; FLUSHALL; RPUSH key x"),
        ("RPUSH key TEXT", "PEXPIRE key 1"),
        ("SADD key TEXT", "SPOP key 50; SWAPDB 0 1"),
        ("HSET key N TEXT", "HDEL key 5 2000; HEXPIRE key 1000 FIELDS 1 7; HSET key 9 x"),
        ("ZADD key N TEXT", "ZPOPMAX key 20; ZADD key 2000 x"),
        ("XADD key N f TEXT", "XDEL key 2000; XGROUP CREATE key g 0; XTRIM key MAXLEN 500"),
    ] {
        let mut group = form(shape());
        grow(&mut group, add, 1..KILOBYTES);
        begin_copy(&mut group);
        group.call(changes);
        assert_one_exact_copy(&mut group);
    }
}

#[test]
fn writes_beyond_the_backlog_wait_for_a_collection_if_they_are_slower_than_its_copy() {
    let mut group = form(shape());
    grow(&mut group, "RPUSH key TEXT", 0..KILOBYTES);
    begin_copy(&mut group);
    for _ in 0..20 {
        grow(&mut group, "RPUSH key TEXT", 0..50);
        group.simulation.pass(SECOND / 10);
    }
    assert!(group.status(1).is_copying);
    assert_one_exact_copy(&mut group);
}

#[test]
fn the_rebalancing_rate_does_not_keep_entries_waiting_behind_a_collection() {
    let mut group = form(shape());
    grow(&mut group, "RPUSH key TEXT", 0..KILOBYTES);
    begin_copy(&mut group);
    group.simulation.pass(4 * SECOND);
    for _ in 0..20 {
        grow(&mut group, "SET other TEXT", 0..400);
        group.simulation.pass(SECOND / 20);
    }
    assert_one_exact_copy(&mut group);
}

#[test]
fn faster_writes_make_the_copy_begin_again() {
    let mut group = form(shape());
    grow(&mut group, "RPUSH key TEXT", 0..KILOBYTES);
    begin_copy(&mut group);
    grow(&mut group, "RPUSH key TEXT", 0..KILOBYTES);
    group.await_health();
    assert!(group.status(1).full_copies > 1);
    group.compare_replicas().unwrap();
}

#[test]
fn a_collection_does_not_expire_during_its_copy_if_a_waiting_entry_prolongs_it() {
    let mut group = form(shape());
    grow(&mut group, "RPUSH key TEXT", 0..KILOBYTES);
    group.call("PEXPIRE key 2000");
    begin_copy(&mut group);
    assert_eq!(group.call("PERSIST key"), Number(1));
    for _ in 0..30 {
        group.call("INCR count");
        group.simulation.pass(SECOND / 10);
    }
    assert_one_exact_copy(&mut group);
}

#[test]
fn a_deleted_collection_is_freed_when_the_node_that_copies_it_dies() {
    let mut group = form(shape());
    grow(&mut group, "RPUSH key TEXT", 0..KILOBYTES);
    begin_copy(&mut group);
    group.call("DEL key");
    let pinned = |group: &mut Group| {
        group.simulation.pass(SECOND / 2);
        group
            .simulation
            .node(0)
            .core_mut(0)
            .engine()
            .shard()
            .class_stats(Default::default())
            .iter()
            .map(|it| it.used_chunks)
            .sum::<u64>()
    };
    assert!(pinned(&mut group) > 100);
    group.simulation.crash(1);
    assert_eq!(pinned(&mut group), 0);
}

#[test]
fn long_strings_that_together_exceed_the_longest_entry_are_copied() {
    let mut group = form(shape());
    (0..8).for_each(|key| _ = group.call(&format!("SETRANGE {key} 850000 x")));
    group.simulation.crash(1);
    group.simulation.start(1);
    assert_one_exact_copy(&mut group);
}

#[test]
fn a_follower_that_is_two_long_values_behind_copies_nothing() {
    let mut shape = shape();
    shape.replicated_log.as_mut().unwrap().message_bytes_max = 8 << 20;
    let mut group = form(shape);
    group.simulation.inject(Fault::Pause, 1, SECOND / 4);
    ["a", "b"].into_iter().for_each(|key| _ = group.call(&format!("SETRANGE {key} 3000000 x")));
    assert!(group.simulation.has_faults());
    assert_one_exact_copy(&mut group);
}

#[test]
fn a_long_value_has_more_time_for_its_commit() {
    let mut shape = shape();
    shape.replicated_log.as_mut().unwrap().message_bytes_max = 32 << 20;
    shape.config.redis_limits.value_bytes_max = 16 << 20;
    let mut group = form(shape);
    let mut client = Connection::open(&mut group.simulation, 0, 0).unwrap();
    (1..3).for_each(|it| {
        _ = group.simulation.inject(Fault::Pause, it, OPERATION_TIMEOUT + SECOND / 2)
    });
    let reply = client.call(&mut group.simulation, &[words("SETRANGE key 8999999 x")]);
    assert_eq!(reply, Ok(vec![Number(9_000_000)]));
}

#[test]
fn a_busy_leader_is_replaced_only_if_its_core_stays_silent_for_several_seconds() {
    for (seconds, stays) in [(3, true), (5, false)] {
        let mut group = form(Group::shape(3, 1));
        let epoch = group.simulation.epoch();
        group.simulation.inject(Fault::Stall, 0, seconds * SECOND);
        let reply = group.call_at(1, &[words("INCR count")]);
        group.simulation.pass(SECOND / 2);
        assert_eq!((reply.is_ok(), group.simulation.epoch() == epoch), (stays, stays));
    }
}
