//! Scripted cases of a node that copies the keys in order to take the place of a replica.

use ringlane_protocol::resp::RedisReply::Number;
use ringlane_simulation::{Fault, Shape};

use super::cases::{SECOND, form};
use super::group::Group;

const KEYS: i64 = 120;

/// Three nodes of one zone, led by the first, whose keys take six seconds to copy.
pub(super) fn filled() -> Group {
    filled_as(Group::shape(3, 1))
}

fn filled_as(shape: Shape) -> Group {
    let mut shape = Shape { zones: 1, ..shape.with_memory(32 << 20) };
    let cluster = shape.config.cluster.as_mut().unwrap();
    (cluster.rebalance_bytes_per_second, cluster.leave_timeout) = (1 << 20, 60 * SECOND);
    let mut group = form(shape);
    (0..KEYS).for_each(|key| _ = group.call(&format!("SETRANGE {key} 50000 x")));
    group
}

/// Starts a fourth node in a second zone, so that it displaces a replica.
pub(super) fn grow_into_second_zone(group: &mut Group) -> usize {
    group.simulation.shape.zones = 2;
    let new = group.simulation.grow();
    group.simulation.shape.zones = 1;
    new
}

/// Starts a node that is to displace a replica, and lets it copy some keys.
fn add_learner(group: &mut Group) -> usize {
    let new = grow_into_second_zone(group);
    let copies = |it: &ringlane_simulation::Simulation| {
        it.nodes[new].as_ref().and_then(|it| it.log_status()).is_some_and(|it| it.copied_bytes > 0)
    };
    group.simulation.wait_for("the copy begins", copies).unwrap();
    group.simulation.pass(SECOND);
    assert!(group.status(new).is_copying);
    new
}

#[test]
fn any_replica_can_die_while_a_new_node_copies_the_keys() {
    for victim in 0..3 {
        let mut group = filled();
        add_learner(&mut group);
        group.simulation.crash(victim);
        let crashed_at = group.simulation.net.now();
        assert_eq!(group.call("SET new 1; DBSIZE"), Number(KEYS + 1));
        assert!(group.simulation.net.now() - crashed_at < 2 * SECOND, "n{victim}");
    }
}

#[test]
fn a_replica_drops_its_keys_only_when_the_new_node_has_them() {
    let mut group = filled();
    let new = add_learner(&mut group);
    let holders =
        |group: &mut Group| (0..3).filter(|it| group.status(*it).position.is_some()).count();
    assert_eq!(holders(&mut group), 3);
    group.promote(new);
    group.simulation.pass(SECOND);
    assert_eq!((holders(&mut group), group.status(new).full_copies), (2, 1));
    assert_eq!(group.call("DBSIZE"), Number(KEYS));
}

#[test]
fn a_node_that_lacks_the_memory_displaces_no_replica_and_can_leave() {
    let mut group = filled();
    group.simulation.shape = group.simulation.shape.clone().with_memory(2 << 20);
    let new = add_learner(&mut group);
    group.simulation.pass(10 * SECOND);
    let summary = group.simulation.node(0).summary().unwrap();
    assert_eq!(summary, "rebalancing: 4 of 4 alive; node n3 is copying its ranges");
    assert!(group.status(new).store_failures > 0 && group.simulation.leave(new));
    group.simulation.pass(5 * SECOND);
    assert!(group.simulation.nodes[new].is_none() && group.simulation.is_healthy());
    assert_eq!(group.call("SET new 1; WAIT 2 0"), Number(2));
}

#[test]
fn a_replica_that_stalls_during_the_copy_keeps_its_place_and_its_keys() {
    for stalled in 1..3 {
        let mut group = filled();
        let new = add_learner(&mut group);
        group.simulation.inject(Fault::Pause, stalled, 2 * SECOND);
        group.simulation.pass(3 * SECOND);
        assert!(group.status(new).is_copying && group.status(stalled).position.is_some());
        group.simulation.crash(0);
        assert_eq!(group.call("SET new 1; DBSIZE"), Number(KEYS + 1));
    }
}

#[test]
fn a_restart_of_all_nodes_during_the_copy_displaces_no_replica() {
    let mut group = filled_as(Group::shape(3, 1).with_disk());
    let new = add_learner(&mut group);
    (0..=new).for_each(|node| group.simulation.crash(node));
    for node in 0..=new {
        group.simulation.shape.zones = if node == new { 2 } else { 1 };
        group.simulation.start(node);
    }
    group.leader();
    group.simulation.pass(2 * SECOND);
    assert!(group.status(new).is_copying);
    assert!((0..3).all(|node| group.status(node).position.is_some()));
}

#[test]
fn no_election_waits_for_a_member_that_has_exited_while_a_learner_copies() {
    let mut group = filled();
    let new = add_learner(&mut group);
    assert!(group.simulation.leave(2));
    group.simulation.pass(SECOND / 2);
    group.simulation.crash(2);
    group.simulation.pass(SECOND);
    assert!(group.status(new).is_copying);
    group.simulation.inject(Fault::Crash, 0, SECOND / 10);
    assert_eq!(group.call("SET new 1; DBSIZE"), Number(KEYS + 1));
}

#[test]
fn new_nodes_become_spares_and_a_replica_takes_its_place_back() {
    let mut group = form(Group::shape(3, 1));
    group.call("SET key value");
    let are_in_place = |it: &ringlane_simulation::Simulation| {
        let is_spare = |node: usize| {
            let node = it.nodes[node].as_ref()?;
            node.summary()?.starts_with("healthy: 6 of 6").then_some(node.log_status()?.is_spare())
        };
        (0..6).all(|node| is_spare(node) == Some(node >= 3))
    };
    for weight in [1, 100, 1] {
        group.simulation.shape.config.cluster.as_mut().unwrap().weight = weight;
        group.simulation.grow();
    }
    group.simulation.wait_for("the new nodes are the spares", are_in_place).unwrap();
    assert!((3..6).all(|node| group.status(node).full_copies == 0));
    for node in 0..3 {
        assert!(group.simulation.leave(node));
        group.simulation.wait_for("the node stops", |it| it.nodes[node].is_none()).unwrap();
        group.simulation.start(node);
        group.simulation.wait_for("the stand-in is a spare again", are_in_place).unwrap();
    }
    assert_eq!(group.call("GET key").text(), "value");
}
