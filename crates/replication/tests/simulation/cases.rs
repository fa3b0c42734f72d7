//! Scripted cases: what a failover, a restart and a copy cost, and the order of copies.

use ringlane_cluster_types::term::NodeId;
use ringlane_replication::protocol::{Limits, Progress, Replica};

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
fn with_a_write_quorum_of_one_the_leader_does_not_outrun_all_followers() {
    let mut world = group(1, 3, Limits { backlog_bytes_max: 0, uncommitted_bytes_max: 40_000 });
    let (copies, mut executed) = (world.history.count_of("copy of all keys"), 0);
    while executed < 200 && world.request(0, &[Write::Add("l0", executed)]) {
        world.sync(0, usize::MAX);
        executed += 1;
    }
    assert!((5..200).contains(&executed) && world.waiting_requests() == 0, "{executed}");
    world.assert_whole();
    assert_eq!(world.history.count_of("copy of all keys"), copies);
}

#[test]
fn with_a_write_quorum_of_one_followers_copy_one_at_a_time() {
    let mut world = group(1, 3, Limits { backlog_bytes_max: 0, ..AMPLE });
    let copies = world.history.count_of("copy of all keys");
    world.isolate(0);
    write_and_run(&mut world, &[Write::Delete("n0")]);
    world.network.cuts.clear();
    while world.step() {
        assert!([1, 2].iter().any(|node| progress(&world, *node).data.is_some()));
    }
    world.assert_whole();
    assert_eq!(world.history.count_of("copy of all keys"), copies + 2);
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
fn copies_for_a_new_term_wait_for_the_leaders_disk_and_begin_with_the_shortest_log() {
    let mut world = group(3, 1, AMPLE);
    // Both followers get entries that the leader loses, and the leader needs no promise of theirs.
    assert!(world.request(0, &[Write::Flush]));
    world.drain(0, 2);
    assert!(world.request(0, &[Write::Flush]));
    world.drain(0, 1);
    world.crash(0);
    world.start(0);
    world.slow_disk = Some(0);
    world.run();
    assert_eq!(world.history.count_of("copy of all keys"), 0);
    world.slow_disk = None;
    let mut copying = vec![vec![]];
    while world.step() {
        copying.push(Vec::from_iter((1..3).filter(|node| progress(&world, *node).data.is_none())));
    }
    copying.dedup();
    assert_eq!(copying, [vec![], vec![2], vec![], vec![1], vec![]]);
    world.assert_whole();
}

#[test]
fn uncommitted_entries_stay_in_a_full_backlog() {
    let mut world = group(2, 2, Limits { backlog_bytes_max: 0, ..AMPLE });
    world.isolate(0);
    write_and_run(&mut world, &[Write::Add("n0", 1)]);
    assert!(bytes_to_heal(&mut world, 1) < 300);
}

#[test]
fn a_follower_acknowledges_only_what_it_has_synced() {
    let mut world = group(2, 2, AMPLE);
    world.isolate(2);
    world.slow_disk = Some(1);
    (0..2).for_each(|_| write_and_run(&mut world, &[Write::Add("n0", 1)]));
    world.sync(1, 1);
    world.run();
    assert_eq!(world.waiting_requests(), 1);
}

#[test]
fn a_follower_that_lost_unsynced_entries_does_not_count_until_it_has_them_again() {
    let mut world = World::new(1, members(0..3, 2, 2), AMPLE, false);
    world.isolate(2);
    world.slow_disk = Some(1);
    write_and_run(&mut world, &[Write::Add("n0", 1)]);
    assert_eq!(world.waiting_requests(), 0);
    world.crash(1);
    world.start(1);
    world.link(0, 1);
    world.drain(0, 1);
    world.drain(1, 0);
    let acceptance = world.network.receive(0, 1).expect("the leader has accepted");
    world.deliver(&acceptance);
    world.network.cuts.clear();
    world.isolate(0);
    world.elect(1);
    world.run();
    assert!(!world.request(1, &[]), "only the leader has the write");
    bytes_to_heal(&mut world, 1);
}

#[test]
fn a_read_of_a_deposed_leader_is_not_confirmed_when_it_leads_again() {
    let mut world = group(2, 2, AMPLE);
    world.isolate(0);
    world.elect(1);
    world.run();
    write_and_run(&mut world, &[Write::Add("n0", 1)]);
    assert!(world.request(0, &[]));
    world.elect(0);
    world.network.cuts.clear();
    world.announce(0, &world.term().clone());
    world.assert_whole();
    assert_eq!((world.leader(), world.history.count_of("unknown outcome")), (0, 1));
}

#[test]
fn new_members_do_not_serve_while_a_former_leader_could_confirm_its_own_reads() {
    let mut world = group(3, 1, AMPLE);
    world.isolate(0);
    world.decide(1, members([1, 2, 3], 3, 1));
    world.run();
    assert!(world.request(0, &[]) && !world.request(1, &[]));
    bytes_to_heal(&mut world, 1);
}

#[test]
fn a_leader_that_stays_replaces_a_dead_follower_with_a_read_quorum_of_one() {
    let mut world = group(3, 1, AMPLE);
    world.isolate(2);
    world.decide(0, members([0, 1, 3], 3, 1));
    world.run();
    assert!(world.request(0, &[]));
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

#[test]
fn a_restarted_leader_does_not_convince_a_follower_that_it_has_lost_nothing() {
    let mut world = World::new(1, members(0..4, 3, 2), AMPLE, false);
    world.isolate(3);
    assert!(world.request(0, &[Write::Add("n0", 1)]));
    for node in [1, 2] {
        world.drain(0, node);
        world.drain(node, 0);
    }
    assert_eq!(world.waiting_requests(), 0);
    world.crash(1);
    world.start(1);
    world.link(0, 1);
    world.drain(0, 1);
    world.crash(0);
    world.start(0);
    world.link(0, 1);
    world.retry(1);
    world.drain(1, 0);
    world.drain(0, 1);
    assert_eq!(progress(&world, 1).bound, None);
    bytes_to_heal(&mut world, 1);
    assert_eq!(world.history.count_of("loss"), 0);
}

#[test]
fn a_broken_link_does_not_let_a_second_follower_give_up_its_data() {
    let mut world = group(3, 1, AMPLE);
    assert!(world.request(0, &[Write::Flush]));
    (1..3).for_each(|node| world.drain(0, node));
    world.crash(0);
    world.start(0);
    while progress(&world, 1).data.is_some() {
        assert!(world.step());
    }
    world.isolate(1);
    world.run();
    world.network.cuts.clear();
    while world.step() {
        assert!(progress(&world, 1).data.or(progress(&world, 2).data).is_some());
    }
    world.assert_whole();
}

#[test]
fn a_full_follower_does_not_keep_the_others_from_forming_a_quorum() {
    let mut world = group(2, 2, AMPLE);
    world.isolate(0);
    write_and_run(&mut world, &[Write::Add("n0", 1)]);
    world.nodes[2].host.is_full = true;
    world.elect(1);
    world.run();
    world.network.cuts.clear();
    while world.history.count_of("copy of some keys") == 0 {
        world.retry(2);
        assert!((0..5).filter(|_| world.step()).count() > 0);
        assert!(world.history.count_of("full store") < 10);
    }
    world.run();
    write_and_run(&mut world, &[Write::Add("n0", 1)]);
    assert_eq!(world.waiting_requests(), 0);
}

#[test]
fn the_late_promise_of_an_earlier_process_does_not_stall_an_election() {
    let mut world = group(2, 2, AMPLE);
    assert!(world.request(0, &[Write::Add("n0", 1)]));
    world.drain(0, 2);
    world.crash(0);
    world.elect(1);
    world.announce(1, &world.term().clone());
    world.drain(1, 2);
    let late = world.network.receive(2, 1).expect("it has promised, with an unsynced entry");
    world.crash(2);
    world.start(2);
    world.link(1, 2);
    world.drain(1, 2);
    world.drain(2, 1);
    world.deliver(&late);
    world.run();
    assert!(world.request(1, &[]));
}

#[test]
fn a_learner_gets_the_log_but_counts_for_no_quorum() {
    let mut world = group(2, 2, AMPLE);
    world.add_learner(3);
    world.run();
    (1..3).for_each(|node| world.isolate(node));
    write_and_run(&mut world, &[]);
    write_and_run(&mut world, &[Write::Add("n0", 1)]);
    assert_eq!((progress(&world, 3), world.waiting_requests()), (progress(&world, 0), 2));
    world.decide(0, members([0, 1, 3], 2, 2));
    assert!(bytes_to_heal(&mut world, 3) < 600);
}

#[test]
fn a_learner_that_is_no_longer_wanted_drops_its_unfinished_copy() {
    let mut world = group(2, 2, AMPLE);
    world.wipe(3);
    world.start(3);
    let empty = world.nodes[3].host.store.digest();
    world.add_learner(3);
    while world.nodes[3].host.store.digest() == empty {
        assert!(world.step());
    }
    world.elect(0);
    world.run();
    assert_eq!(progress(&world, 3).data, None);
    let term = world.term().clone();
    world.call(3, |replica, effects| replica.retire(&term, effects));
    assert_eq!(world.nodes[3].host.store.digest(), empty);
}
