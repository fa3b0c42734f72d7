//! Scripted cases: what a failover, a restart and a copy cost, and the order of copies.

use ringlane_replication::{Limits, NodeId, Progress, Replica};

use crate::store::{KEYS, Write};
use crate::world::{World, members};

const AMPLE: Limits = Limits { backlog_bytes_max: 1 << 20, uncommitted_bytes_max: 1 << 20 };

/// Three members that hold about 100 kB.
fn group(write: usize, read: usize, limits: Limits) -> World {
    let mut world = World::new(1, members(0..3, write, read), limits, true);
    for number in 0..30 {
        write_and_run(&mut world, &KEYS.map(|key| Write::Add(key, number)));
    }
    world
}

fn write_and_run(world: &mut World, writes: &[Write]) {
    assert!(world.request(world.leader(), writes));
    world.run();
}

fn progress(world: &World, node: usize) -> Progress {
    world.nodes[node].replica.as_ref().map(Replica::progress).expect("the node runs")
}

/// Ends all cuts, and returns the bytes that `node` gets until nothing is left to do.
fn bytes_to_heal(world: &mut World, node: usize) -> usize {
    world.network.cuts.clear();
    world.network.bytes_to.clear();
    world.run();
    let bytes = world.network.bytes_to[&node];
    world.assert_whole();
    bytes
}

#[test]
fn a_restarted_follower_gets_only_what_it_has_missed() {
    let mut world = group(2, 2, AMPLE);
    world.crash(2);
    write_and_run(&mut world, &[Write::Add("n0", 1), Write::Delete("l0")]);
    world.start(2);
    assert!(bytes_to_heal(&mut world, 2) < 300);
    world.wipe(2);
    world.start(2);
    assert!(bytes_to_heal(&mut world, 2) > 50_000);
}

#[test]
fn a_deposed_leader_copies_only_the_keys_of_its_lost_writes() {
    let mut world = group(2, 2, AMPLE);
    world.isolate(0);
    write_and_run(&mut world, &[Write::Add("n1", 5), Write::Delete("n2")]);
    world.elect(1);
    world.run();
    write_and_run(&mut world, &[Write::Add("n1", 7)]);
    assert!(bytes_to_heal(&mut world, 0) < 600);
    let count = |what| world.history.count_of(what);
    assert_eq!(["copy of some keys", "copy of all keys", "unknown outcome"].map(count), [1, 0, 1]);
}

#[test]
fn a_leader_that_is_cut_off_confirms_no_read_and_stops_at_its_limit() {
    let mut world = group(2, 2, Limits { uncommitted_bytes_max: 20_000, ..AMPLE });
    world.isolate(0);
    assert!(world.request(0, &[]));
    let executed = (0..100).take_while(|it| world.request(0, &[Write::Add("l0", *it)])).count();
    world.run();
    assert!((1..20).contains(&executed) && world.waiting_requests() == executed + 1);
    bytes_to_heal(&mut world, 1);
    assert_eq!(world.history.count_of("unknown outcome"), 0);
}

#[test]
fn with_a_read_quorum_of_one_a_read_sends_nothing() {
    let mut world = group(3, 1, AMPLE);
    world.network.bytes_to.clear();
    assert!(world.request(0, &[]));
    assert!(world.waiting_requests() == 0 && world.network.bytes_to.is_empty());
}

#[test]
fn a_handover_and_a_change_of_members_leave_no_outcome_unknown() {
    let mut world = group(2, 2, AMPLE);
    assert!(world.request(0, &[Write::Add("n0", 1)]) && world.request(0, &[]));
    world.decide(0, members([0, 1, 3], 2, 2));
    world.announce(0, &world.term().clone());
    world.assert_whole();
    assert_eq!(world.history.count_of("reply in a later term"), 2);

    assert!(world.request(0, &[Write::Add("n0", 1)]));
    while !world.nodes[0].replica.as_ref().is_some_and(Replica::is_drained) {
        assert!(world.step());
    }
    world.stop(0);
    world.decide(1, members([1, 3, 4], 2, 2));
    world.assert_whole();
    assert_eq!(world.history.count_of("reply"), 30 + 2 + 2 + 1 + 2);
}

#[test]
fn the_leader_can_die_while_a_follower_that_fell_behind_is_copying() {
    let mut world = group(2, 2, Limits { backlog_bytes_max: 0, ..AMPLE });
    world.isolate(2);
    write_and_run(&mut world, &[Write::Delete("l0")]);
    world.network.cuts.clear();
    while progress(&world, 2).data.is_some() {
        assert!(world.step());
    }
    world.wipe(0);
    world.elect(2);
    world.run();
    assert_eq!(world.history.count_of("leader gives way"), 1);
    write_and_run(&mut world, &[]);
    assert_eq!((world.waiting_requests(), world.history.count_of("loss")), (0, 0));
}

#[test]
fn two_followers_never_give_up_their_data_at_once_for_a_new_term() {
    let mut world = group(3, 1, AMPLE);
    // Both followers get an entry that the leader loses, and the leader needs no promise of theirs.
    assert!(world.request(0, &[Write::Flush]));
    for to in [1, 2] {
        let entry = world.network.receive(0, to).expect("the entry is in flight");
        world.deliver(&entry);
    }
    world.crash(0);
    world.start(0);
    while world.step() {
        assert!(progress(&world, 1).data.or(progress(&world, 2).data).is_some());
    }
    assert_eq!(world.history.count_of("copy of all keys"), 2);
    world.assert_whole();
}

#[test]
fn after_two_losses_the_group_waits_for_the_dead_member_until_it_is_forgotten() {
    let mut world = group(2, 2, AMPLE);
    world.wipe(0);
    world.wipe(1);
    world.start(1);
    world.elect(2);
    world.run();
    assert!(!world.request(2, &[]));
    world.decide(2, members([1, 2, 3], 2, 2));
    world.terms.last_mut().expect("it was just decided").forgotten.push(NodeId(0));
    world.assert_whole();
    assert_eq!(world.history.count_of("loss"), 1);
}
