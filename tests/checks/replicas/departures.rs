//! Scripted cases of members that are gone for good.

use ringlane_config::ClusterConfig;
use ringlane_simulation::{Fault, Shape};
use ringlane_types::scan_cursor::KeyCursor;

use super::cases::{SECOND, form};
use super::group::Group;
use super::learners::{filled, grow_into_second_zone};

fn drain(group: &mut Group, node: usize) {
    assert!(group.simulation.leave(node));
    group.simulation.wait_for("the node exits", |it| it.nodes[node].is_none()).unwrap();
    group.simulation.pass(2 * SECOND);
}

fn summaries(group: &Group) -> Vec<String> {
    group.simulation.nodes.iter().flatten().map(|node| node.summary().unwrap()).collect()
}

#[test]
fn no_election_waits_for_a_drained_member() {
    let mut group = form(Group::shape(3, 1));
    group.call("SET key value");
    drain(&mut group, 2);
    group.simulation.inject(Fault::Crash, 0, SECOND);
    group.await_health();
    assert_eq!(group.call("GET key").text(), "value");
}

#[test]
fn a_leader_names_the_departed_member_that_it_waits_for_until_that_is_forgotten() {
    let mut shape = Group::shape(3, 1).with_disk();
    shape.config.cluster.as_mut().unwrap().replication =
        ClusterConfig::replication(3, 3, 1).unwrap();
    let mut group = form(shape);
    group.call("SET key value");
    // It dies as it leaves, and so cannot announce that it serves no more reads.
    let epoch = group.simulation.epoch();
    assert!(group.simulation.leave(2));
    group.simulation.wait_for("the node has left the roster", |it| it.epoch() > epoch).unwrap();
    group.simulation.crash(2);
    group.simulation.pass(2 * SECOND);
    group.simulation.inject(Fault::Crash, 0, SECOND);
    group.simulation.pass(5 * SECOND);
    group.simulation.grow();
    group.simulation.pass(10 * SECOND);
    let shown = summaries(&group);
    assert!(shown.iter().all(|it| it.starts_with("unavailable: 3 of 3 alive")), "{shown:?}");
    assert!(
        shown.iter().any(|it| it.contains("waits for") && it.contains("forget --force")),
        "{shown:?}"
    );

    assert!(group.simulation.forget(2) && !group.simulation.forget(1));
    assert_eq!(group.call("APPEND key s; GET key").text(), "values");
    group.simulation.pass(2 * SECOND);
    assert_eq!(summaries(&group), ["healthy: 3 of 3 alive; one more failure stops writes"; 3]);
}

#[test]
fn a_restarted_survivor_continues_with_new_nodes_once_the_others_are_forgotten() {
    let mut group = form(Group::shape(3, 1).with_disk());
    group.call("SET key value");
    group.simulation.pass(2 * SECOND);
    (0..3).for_each(|node| group.simulation.crash(node));
    group.simulation.start(0);
    group.simulation.pass(2 * SECOND);
    assert!(group.simulation.forget(1) && group.simulation.forget(2));
    group.simulation.pass(2 * SECOND);
    group.simulation.grow();
    assert_eq!(group.call("GET key").text(), "value");
}

#[test]
fn a_node_that_dies_while_its_join_waits_for_a_majority_is_not_admitted() {
    let mut group = form(Group::shape(3, 1));
    assert!([1, 2].iter().all(|node| group.simulation.inject(Fault::Pause, *node, 6 * SECOND)));
    let new = group.simulation.grow();
    group.simulation.pass(3 * SECOND);
    group.simulation.crash(new);
    group.simulation.pass(10 * SECOND);
    assert_eq!(summaries(&group), ["healthy: 3 of 3 alive"; 3]);
}

#[test]
fn a_full_restart_waits_for_a_member_that_has_returned_while_the_stale_one_was_down() {
    let mut group = form(Group::shape(3, 1).with_disk());
    drain(&mut group, 2);
    drain(&mut group, 1);
    group.simulation.start(2);
    group.call("SET key value");
    [0, 2].into_iter().for_each(|node| group.simulation.crash(node));
    group.simulation.wipe(0);
    [0, 1].into_iter().for_each(|node| group.simulation.start(node));
    group.simulation.pass(40 * SECOND);
    assert!(group.simulation.epoch() > 0 && group.simulation.leaders().is_empty());
    group.simulation.start(2);
    assert_eq!(group.call("GET key").text(), "value");
}

#[test]
fn a_stale_node_of_a_short_group_does_not_win_a_full_restart() {
    let mut shape = Group::shape(2, 1).with_disk();
    shape.config.cluster.as_mut().unwrap().leave_timeout = SECOND;
    let mut group = Group::form(1, shape);
    group.promote(1);
    drain(&mut group, 0);
    let new = group.simulation.grow();
    group.call("SET key value");
    drain(&mut group, new);
    group.simulation.crash(1);
    [0, 1].into_iter().for_each(|node| group.simulation.start(node));
    group.simulation.pass(30 * SECOND);
    assert_eq!(group.call("GET key").text(), "value");
}

#[test]
fn a_term_that_the_roster_has_forgotten_keeps_its_writes_and_its_number() {
    let mut group = form(Shape { zones: 1, ..Group::shape(3, 1).with_disk() });
    group.simulation.pass(SECOND);
    let term_at = |group: &mut Group, node| group.status(node).position.unwrap().term;
    let known = term_at(&mut group, 0);
    group.simulation.inject(Fault::Partition, 0, 5 * SECOND);
    group.simulation.pass(3 * SECOND);
    group.call("SET key value");
    group.simulation.pass(SECOND);
    let forgotten = term_at(&mut group, 1);
    assert!(forgotten > known + 1000, "the former leader counts on from {known}");
    assert_eq!(KeyCursor::tag_of(forgotten), KeyCursor::tag_of(known + 1));
    assert!([1, 2].iter().all(|node| group.simulation.inject(Fault::Crash, *node, 3 * SECOND)));
    grow_into_second_zone(&mut group);
    group.await_health();
    assert_eq!(group.call("GET key").text(), "value");
}

#[test]
fn a_dead_member_that_may_have_the_only_copy_of_a_write_is_forgotten_only_by_force() {
    let mut group = form(Group::shape(3, 1));
    group.call("SET key value");
    group.simulation.crash(2);
    group.simulation.pass(3 * SECOND);
    assert!([0, 1].iter().all(|at| group.simulation.may_forget(*at, 2, false)));

    let mut group = filled();
    group.simulation.inject(Fault::Crash, 1, SECOND / 10);
    group.simulation.pass(3 * SECOND);
    assert!(group.status(1).is_copying);
    group.simulation.crash(0);
    group.simulation.pass(2 * SECOND);
    assert!(group.simulation.leaders().is_empty());
    for at in [1, 2] {
        let may_forget = |is_forced| group.simulation.may_forget(at, 0, is_forced);
        assert_eq!([false, true].map(may_forget), [false, true], "n{at}");
    }
}

#[test]
fn two_synced_replicas_and_a_spare_serve_after_a_crash_of_all_nodes() {
    let mut group = Group::form(1, Group::shape(4, 1).with_disk());
    group.call("SET key value");
    group.simulation.pass(2 * SECOND);
    let lost = (0..4).find(|node| !group.status(*node).is_spare()).unwrap();
    (0..4).for_each(|node| group.simulation.crash(node));
    (0..4).filter(|node| *node != lost).for_each(|node| group.simulation.start(node));
    assert_eq!(group.call("GET key").text(), "value");
}
