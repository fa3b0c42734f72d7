//! Scripted cases of clients that write more than a follower can take at once. It keeps its keys unless it hangs.

use std::time::Duration;

use ringlane_protocol::resp::RedisReply::Number;
use ringlane_simulation::{Connection, Fault, Shape};

use super::cases::{SECOND, form};
use super::group::Group;
use crate::commands::{Words, words};

/// Nodes with a short backlog, which wait one second for a follower, and keep their links for longer.
fn shape() -> Shape {
    let mut shape = Group::shape(3, 1);
    let cluster = shape.config.cluster.as_mut().unwrap();
    cluster.dead_after = 12 * SECOND;
    cluster.operation_timeout = 5 * SECOND;
    shape.replicated_log.as_mut().unwrap().replica.backlog_bytes_max = 300_000;
    shape
}

/// Commands that log this many `megabytes`, and keep little.
fn flood(key: &str, megabytes: usize) -> Vec<Words> {
    let round = [format!("DEL {key}"), format!("SETRANGE {key} 49999 x")].map(|it| words(&it));
    Vec::from_iter(round.iter().cycle().take(40 * megabytes).cloned())
}

fn copies(group: &mut Group) -> [u64; 3] {
    group.await_health();
    [0, 1, 2].map(|node| group.status(node).full_copies)
}

/// The time that a flood at `node` takes.
fn time_flood(group: &mut Group, node: usize) -> Duration {
    let begun = group.simulation.net.now();
    let replies = group.call_at(node, &flood("key", 4)).unwrap();
    assert_eq!(replies.last(), Some(&Number(50_000)));
    group.simulation.net.now() - begun
}

#[test]
fn clients_wait_for_a_follower_that_would_fall_behind_the_backlog() {
    for shape in [shape(), shape().with_groups()] {
        let mut group = form(shape);
        let before = copies(&mut group);
        for slow in 0..3 {
            group.simulation.inject(Fault::Pause, slow, SECOND * 3 / 4);
            time_flood(&mut group, (slow + 1) % 3);
            group.simulation.pass(SECOND);
            assert_eq!(copies(&mut group), before, "n{slow}");
        }
    }
}

#[test]
fn clients_wait_only_a_second_for_a_follower_that_hangs() {
    let mut group = form(shape());
    let before = copies(&mut group);
    group.simulation.inject(Fault::Pause, 2, 4 * SECOND);
    let time = time_flood(&mut group, 0);
    assert!((SECOND..2 * SECOND).contains(&time), "{time:?}");
    assert!(time_flood(&mut group, 0) < SECOND);
    group.simulation.pass(4 * SECOND);
    assert_eq!(copies(&mut group), [before[0], before[1], before[2] + 1]);
}

#[test]
fn short_waits_for_a_slow_follower_add_up() {
    let mut group = form(shape());
    let before = copies(&mut group);
    let client = Connection::open(&mut group.simulation, 0, 0).unwrap();
    client.send(&group.simulation, &flood("key", 40));
    // The follower catches up after each pause, which is shorter than the leader's patience.
    for _ in 0..6 {
        group.simulation.inject(Fault::Pause, 2, SECOND * 3 / 4);
        group.simulation.pass(SECOND * 3 / 4 + SECOND / 1000);
    }
    group.simulation.pass(4 * SECOND);
    assert!(copies(&mut group)[2] > before[2], "the clients have waited for every pause");
}

#[test]
fn a_busy_group_does_not_take_all_of_the_link_to_a_slow_follower() {
    let mut group = form(shape().with_groups());
    let before = copies(&mut group);
    for key in 0..8 {
        let client = Connection::open(&mut group.simulation, 0, 0).unwrap();
        client.send(&group.simulation, &flood(&format!("key{key}"), 4));
    }
    for _ in 0..12 {
        group.simulation.inject(Fault::Pause, 2, SECOND / 8);
        group.simulation.pass(SECOND / 8 + SECOND / 200);
    }
    group.simulation.pass(SECOND);
    assert_eq!(copies(&mut group), before);
}
