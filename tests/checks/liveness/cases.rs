//! Scripted cases of faults that last.

use ringlane_protocol::resp::RedisReply::Number;
use ringlane_simulation::{Fault, Simulation};
use ringlane_types::key::Key;

use super::clients::{Clients, PAUSE};
use super::{FOR_GOOD, GAP_MAX, Liveness, SECOND, Setup, Step, shape};
use crate::commands::{error_of, words};
use crate::explore::{Check, Report, tracer};
use crate::groups::cluster::Cluster;
use crate::replicas::group::Group;

/// A store of three nodes that node 0 leads.
fn store(cores: usize) -> Group {
    let mut group = Group::form(1, shape(3, cores, false));
    group.promote(0);
    group
}

#[track_caller]
fn assert_serves(nodes: &[usize], seconds: u32, simulation: &mut Simulation) {
    let mut clients = Clients::at(nodes, simulation);
    assert_eq!(clients.run(seconds * SECOND, simulation).longer_than(GAP_MAX), None);
}

#[test]
fn a_follower_replaces_a_leader_whose_disk_hangs() {
    let Group { simulation } = &mut store(1);
    simulation.inject(Fault::HungDisk, 0, FOR_GOOD);
    assert_serves(&[1, 2], 12, simulation);
    assert!(!simulation.leaders().contains(&0));
}

#[test]
fn no_node_may_stop_while_the_disk_of_a_follower_hangs() {
    let Group { simulation } = &mut store(1);
    simulation.inject(Fault::HungDisk, 1, 8 * SECOND);
    assert_serves(&[0], 7, simulation);
    for node in 0..3 {
        assert!(!simulation.node(node).is_safe_to_stop());
        let expected =
            "degraded: 3 of 3 alive; the disk of the write-ahead log does not answer on node n1";
        assert_eq!(simulation.node(node).summary().unwrap(), expected);
    }
    assert_serves(&[0], 6, simulation);
    assert!((0..3).all(|node| simulation.node(node).is_safe_to_stop()));
}

#[test]
fn an_idle_store_notices_that_the_disk_of_a_follower_hangs() {
    let Group { simulation } = &mut store(1);
    simulation.pass(5 * SECOND);
    simulation.inject(Fault::HungDisk, 1, 10 * SECOND);
    simulation.pass(7 * SECOND);
    assert!((0..3).all(|node| !simulation.node(node).is_safe_to_stop()));
    simulation.pass(6 * SECOND);
    assert!((0..3).all(|node| simulation.node(node).is_safe_to_stop()));
}

#[test]
fn an_idle_store_names_a_follower_whose_only_core_is_stuck() {
    let Group { simulation } = &mut store(1);
    simulation.inject(Fault::Stall, 1, 10 * SECOND);
    simulation.pass(6 * SECOND);
    for node in 0..3 {
        assert!(!simulation.node(node).is_safe_to_stop());
        let summary = simulation.node(node).summary().unwrap();
        assert!(summary.ends_with("a core does not respond on node n1"), "{summary}");
    }
    simulation.pass(8 * SECOND);
    assert!((0..3).all(|node| simulation.node(node).is_safe_to_stop()));
}

#[test]
fn a_node_that_restarts_beside_a_dead_one_brings_the_writes_that_the_survivor_has_missed() {
    let mut group = store(1);
    group.simulation.inject(Fault::Partition, 2, SECOND / 2);
    assert_eq!(group.call_at(0, &[words("INCR count")]), Ok(vec![Number(1)]));
    group.simulation.crash(0);
    group.simulation.inject(Fault::Crash, 1, SECOND);
    group.simulation.pass(SECOND + GAP_MAX);
    assert_eq!(group.call_at(2, &[words("INCR count")]), Ok(vec![Number(2)]));
    group.simulation.start(0);
    group.await_health();
    group.compare_replicas().unwrap();
}

#[test]
fn a_survivor_that_has_been_replaced_unawares_does_not_take_over() {
    let mut shape = shape(3, 1, false);
    shape.config.cluster.as_mut().unwrap().replace_after = 2 * SECOND;
    let mut group = Group::form(1, shape);
    group.promote(0);
    let spare = group.simulation.grow();
    group.await_health();
    group.simulation.inject(Fault::Partition, 1, 13 * SECOND);
    group.simulation.pass(12 * SECOND);
    group.simulation.inject(Fault::Pause, 2, SECOND);
    assert_eq!(group.call_at(0, &[words("INCR count")]), Ok(vec![Number(1)]));
    group.simulation.crash(0);
    group.simulation.inject(Fault::Crash, 2, SECOND);
    group.simulation.inject(Fault::Crash, spare, SECOND);
    group.simulation.pass(15 * SECOND);
    assert!(error_of(&group.call_at(1, &[words("GET count")]).unwrap()[0]).is_some());
    // A full restart waits 20 s for the last member.
    group.simulation.pass(12 * SECOND);
    assert_eq!(group.call_at(1, &[words("INCR count")]), Ok(vec![Number(2)]));
    group.simulation.start(0);
    group.await_health();
    assert_eq!(group.call("INCR count"), Number(3));
}

#[test]
fn a_survivor_with_an_obsolete_roster_loses_no_write_when_all_others_restart() {
    for seed in 0..4 {
        let mut shape = shape(4, 1, true);
        shape.config.cluster.as_mut().unwrap().replace_after = 2 * SECOND;
        let mut cluster = Cluster::form(seed, shape);
        cluster.simulation.inject(Fault::Partition, 1, 13 * SECOND);
        cluster.simulation.pass(12 * SECOND);
        let coordinator = cluster.simulation.node(3).core_mut(0).engine().coordinator().unwrap();
        let is_led = |key: &String| coordinator.leads(Key::from(key.as_bytes()));
        let keys = Vec::from_iter((0..60).map(|key| key.to_string()).filter(|key| !is_led(key)));
        cluster.simulation.inject(Fault::Pause, 3, SECOND);
        cluster.call_all(0, keys.iter().map(|key| format!("INCR {key}")));
        for node in [0, 2, 3] {
            cluster.simulation.inject(Fault::Crash, node, SECOND);
        }
        cluster.settle();
        let counts = cluster.call_all(1, keys.iter().map(|key| format!("INCR {key}")));
        assert!(counts.iter().all(|count| *count == Number(2)), "seed {seed}: {counts:?}");
    }
}

#[test]
fn a_node_that_may_have_lost_writes_does_not_stand_for_a_dead_one() {
    let mut shape = shape(3, 1, false);
    shape.config.journal.as_mut().unwrap().fsync = ringlane_config::Fsync::EverySecond;
    let mut group = Group::form(1, shape);
    group.promote(0);
    group.simulation.crash(2);
    group.simulation.inject(Fault::Crash, 1, SECOND);
    group.simulation.pass(15 * SECOND);
    assert!(error_of(&group.call_at(0, &[words("INCR count")]).unwrap()[0]).is_some());
}

#[test]
fn a_restarted_node_lets_only_one_side_of_a_broken_link_decide() {
    let mut group = store(1);
    group.call("INCR count");
    let before = [0, 2].map(|node| group.status(node).full_copies);
    group.simulation.crash(1);
    group.simulation.inject(Fault::Cut(2), 0, 15 * SECOND);
    group.simulation.pass(8 * SECOND);
    group.simulation.start(1);
    group.await_health();
    assert_eq!(group.call("INCR count"), Number(2));
    // Either side may win, and only the other copies the keys.
    let after = [0, 2].map(|node| group.status(node).full_copies);
    assert!(after[0] + after[1] <= before[0] + before[1] + 1, "from {before:?} to {after:?}");
    assert!(group.status(1).full_copies <= 1);
}

#[test]
fn keys_expire_while_another_group_has_no_quorum() {
    let mut group = Group::form(1, shape(5, 1, true));
    group.simulation.pass(5 * SECOND);
    group.await_health();
    (3..5).for_each(|node| group.simulation.crash(node));
    group.simulation.pass(5 * SECOND);
    let replies = (0..20).map(|tag| group.call_at(0, &[words(&format!("SET {tag} x PX 200"))]));
    let stored =
        replies.filter(|replies| error_of(&replies.as_ref().unwrap()[0]).is_none()).count();
    assert!((1..20).contains(&stored), "{stored} writes have a quorum");
    group.simulation.pass(3 * SECOND);
    for node in 0..3 {
        assert_eq!(group.simulation.node(node).core_mut(0).engine().shard().gauges().items, 0);
    }
}

#[test]
fn a_follower_keeps_the_fields_of_a_group_that_it_has_left_behind() {
    let mut group = Group::form(1, shape(5, 1, true));
    group.simulation.pass(5 * SECOND);
    group.await_health();
    let for_key = |command: &str, key: u32| [words(&command.replace("KEY", &key.to_string()))];
    for key in 0..40 {
        group.call_at(1, &for_key("HSET KEY kept 1", key)).unwrap();
        group.call_at(1, &for_key("HSETEX KEY PX 8000 FIELDS 1 field 1", key)).unwrap();
    }
    // Node 0 misses the next writes, and then their groups stand still beyond the TTL.
    (1..3).for_each(|other| _ = group.simulation.inject(Fault::Cut(other), 0, 14 * SECOND));
    let coordinator = group.simulation.node(1).core_mut(0).engine().coordinator().unwrap();
    let is_led = |key: &u32| coordinator.leads(Key::from(key.to_string().as_bytes()));
    let led = Vec::from_iter((0..40).filter(is_led));
    assert!(!led.is_empty());
    for key in &led {
        group.call_at(1, &for_key("HPERSIST KEY FIELDS 1 field", *key)).unwrap();
    }
    (1..3).for_each(|node| _ = group.simulation.inject(Fault::Pause, node, 14 * SECOND));
    group.simulation.pass(15 * SECOND);
    group.await_health();
    group.simulation.promote(0);
    group.simulation.pass(3 * SECOND);
    for key in led {
        assert_eq!(group.call_at(0, &for_key("HLEN KEY", key)), Ok(vec![Number(2)]));
    }
}

#[test]
fn an_idle_node_hardly_writes_to_its_disk() {
    for has_groups in [false, true] {
        let mut simulation = Simulation::form(1, shape(3, 1, has_groups), tracer()).unwrap();
        let written_after = |seconds: u32, simulation: &mut Simulation| {
            simulation.pass(seconds * SECOND);
            simulation.node(0).state.journal.as_ref().unwrap().status().written_bytes
        };
        let settled = written_after(20, &mut simulation);
        assert_eq!(written_after(30, &mut simulation), settled);
    }
}

#[test]
fn a_node_joins_soon_after_its_clock_has_been_corrected() {
    let mut group = store(1);
    group.simulation.crash(2);
    group.simulation.start_ahead(2, 600, 5 * SECOND);
    group.simulation.pass(4 * SECOND);
    let awaits = group.simulation.node(2).state.members().unwrap().awaits.clone().unwrap();
    assert!(awaits.contains("its clock is far off"), "{awaits}");
    group.simulation.pass(SECOND + GAP_MAX);
    assert!(group.simulation.is_healthy());
}

/// Four nodes of a sharded store with 200 keys, which replace a stopped member after eight seconds.
fn four_with_keys() -> Cluster {
    let mut shape = shape(4, 1, true);
    shape.config.cluster.as_mut().unwrap().replace_after = 8 * SECOND;
    let mut cluster = Cluster::form(1, shape);
    cluster.call_all(0, (0..200).map(|key| format!("SET {key} x")));
    cluster.settle();
    cluster
}

#[test]
fn a_graceful_restart_copies_nothing() {
    let mut cluster = four_with_keys();
    let items = cluster.items();
    let copies = cluster.each(|it| it.full_copies);
    cluster.simulation.inject(Fault::Restart, 3, 5 * SECOND);
    assert_serves(&[0, 1, 2], 4, &mut cluster.simulation);
    cluster.simulation.pass(2 * SECOND);
    cluster.settle();
    assert_eq!(cluster.each(|it| it.full_copies), [&copies[..3], &[0]].concat());
    assert!(cluster.items()[3] >= items[3]);
}

#[test]
fn a_stopped_node_that_does_not_return_is_replaced() {
    let mut cluster = four_with_keys();
    cluster.simulation.inject(Fault::Restart, 3, FOR_GOOD);
    cluster.simulation.pass(6 * SECOND);
    assert!(cluster.items().iter().all(|items| *items < 200));
    assert!(!cluster.simulation.node(0).is_safe_to_stop());
    cluster.simulation.pass(6 * SECOND);
    assert_eq!(cluster.items(), [200; 3]);
}

/// A sharded store of three nodes, each of which leads a group.
fn sharded_store(seed: u64) -> Group {
    let mut group = Group::form(seed, shape(3, 1, true));
    group.simulation.pass(5 * SECOND);
    group.await_health();
    group
}

#[test]
fn a_node_joins_beside_a_hung_disk() {
    for delay in 0..5 {
        let mut shape = shape(3, 1, true);
        // The queue of the log does not fill.
        shape.replicated_log.as_mut().unwrap().journal_bytes_max = 32 << 20;
        let Group { simulation } = &mut Group::form(delay.into(), shape);
        let mut clients = Clients::at(&[1, 2, 1, 2], simulation);
        clients.run(6 * SECOND, simulation);
        simulation.inject(Fault::HungDisk, 0, FOR_GOOD);
        clients.run(delay * SECOND, simulation);
        simulation.grow();
        let gap = clients.run(20 * SECOND, simulation).longer_than(GAP_MAX);
        assert_eq!((gap, clients.loss()), (None, None), "{delay} s after the hang");
    }
}

#[test]
fn the_clients_at_both_ends_of_a_broken_link_are_served() {
    for (seed, fault) in (0..3).flat_map(|it| [(it, Fault::Cut(1)), (it, Fault::OneWay(1))]) {
        let Group { simulation } = &mut sharded_store(seed);
        let mut clients = Clients::at(&[0, 1, 2, 0, 1], simulation);
        clients.run(SECOND, simulation);
        simulation.inject(fault, 0, FOR_GOOD);
        let gap = clients.run(30 * SECOND, simulation).longer_than(GAP_MAX);
        assert_eq!((gap, clients.loss()), (None, None), "{fault:?}, seed {seed}");
    }
}

#[test]
fn a_leader_hands_over_a_group_whose_clients_are_behind_its_broken_link_after_a_join() {
    let setup = Setup {
        seed: 10_738_203_658_430_963_100,
        cores: 1,
        has_groups: true,
        fault: Fault::Cut(2),
        victim: 2,
        restart: Fault::Restart,
        join_after: Some(SECOND),
        period: PAUSE,
    };
    assert_endures(&setup, &[Step::Restart(1)]);
}

#[test]
fn a_spare_is_served_after_the_lead_has_returned_to_the_node_that_it_cannot_reach() {
    let setup = Setup {
        seed: 15_270_508_766_792_270_297,
        cores: 2,
        has_groups: false,
        fault: Fault::OneWay(1),
        victim: 0,
        restart: Fault::Restart,
        join_after: None,
        period: PAUSE,
    };
    assert_endures(&setup, &[Step::Join, Step::Promote(1)]);
}

#[track_caller]
fn assert_endures(setup: &Setup, steps: &[Step]) {
    let mut report = Report::default();
    Liveness.run(setup, steps, &mut report);
    assert!(report.failures.is_empty(), "{:?}", report.failures);
}

#[test]
fn no_node_may_stop_soon_after_the_link_between_two_followers_breaks() {
    let Group { simulation } = &mut store(1);
    simulation.inject(Fault::Cut(2), 1, FOR_GOOD);
    // The next health check begins within five seconds.
    simulation.pass(8 * SECOND);
    assert!((0..3).all(|node| !simulation.node(node).is_safe_to_stop()));
}

#[test]
fn a_node_restarts_beside_a_dead_one_that_the_newest_member_has_never_met() {
    let mut group = store(1);
    group.simulation.crash(1);
    group.simulation.pass(GAP_MAX);
    group.simulation.grow();
    group.simulation.pass(GAP_MAX);
    group.simulation.inject(Fault::Crash, 0, SECOND);
    group.simulation.pass(SECOND + GAP_MAX);
    assert_eq!(group.call_at(2, &[words("INCR count")]), Ok(vec![Number(1)]));
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced_although_a_join_wants_its_group_split() {
    let setup = Setup {
        seed: 7_941_299_151_205_878_724,
        cores: 2,
        has_groups: true,
        fault: Fault::HungDisk,
        victim: 0,
        restart: Fault::Crash,
        join_after: Some(SECOND),
        period: PAUSE,
    };
    assert_endures(&setup, &[Step::Finalize(1), Step::Promote(3)]);
}

#[test]
fn a_split_after_a_failover_does_not_wait_for_the_stuck_former_leader() {
    let setup = Setup {
        seed: 1_564_159_863_667_085_410,
        cores: 2,
        has_groups: true,
        fault: Fault::Stall,
        victim: 0,
        restart: Fault::Crash,
        join_after: Some(2 * SECOND),
        period: PAUSE,
    };
    assert_endures(&setup, &[]);
}

#[test]
fn a_removed_node_gives_up_a_roster_whose_members_have_all_restarted() {
    let mut cluster = Cluster::form(1, Cluster::shape(3, 1).with_disk());
    cluster.call_all(0, ["INCR count".into()]);
    let simulation = &mut cluster.simulation;
    // While node 1 stops, it does without node 0 for the sake of the restarted node 2.
    simulation.inject(Fault::Partition, 0, 2 * SECOND);
    simulation.inject(Fault::Crash, 2, SECOND / 4);
    simulation.pass(SECOND * 3 / 4);
    simulation.inject(Fault::Restart, 1, SECOND);
    let is_orphaned = |it: &Simulation| {
        let view = it.nodes[0].as_ref().unwrap().state.members().unwrap();
        view.ring_nodes.len() == 1 && &*view.ring_nodes[0].id == "n2"
    };
    simulation.wait_for("node 0 has a roster of an ended process", is_orphaned).unwrap();
    cluster.settle();
    assert_eq!(cluster.call_all(0, ["INCR count".into()]), [Number(2)]);
}

#[test]
fn followers_soon_replace_a_leader_that_cannot_store_the_split_that_it_has_proposed() {
    for delay in (0..1500).step_by(100).map(std::time::Duration::from_millis) {
        let mut shape = shape(3, 1, true);
        // The queue of the log does not fill.
        shape.replicated_log.as_mut().unwrap().journal_bytes_max = 32 << 20;
        let Group { simulation } = &mut Group::form(1, shape);
        simulation.pass(3 * SECOND);
        let mut clients = Clients::at(&[1, 2], simulation);
        simulation.grow();
        clients.run(delay, simulation);
        simulation.inject(Fault::HungDisk, 0, FOR_GOOD);
        let gap = clients.run(6 * SECOND, simulation).longer_than(4 * SECOND);
        assert_eq!(gap, None, "{delay:?} after the join");
    }
}

#[test]
fn a_restarted_node_joins_although_a_member_that_it_has_met_dies_meanwhile() {
    for has_groups in [false, true] {
        let mut group = Group::form(1, shape(3, 1, has_groups));
        assert_eq!(group.call_at(0, &[words("INCR count")]), Ok(vec![Number(1)]));
        group.simulation.pass(3 * SECOND);
        group.simulation.crash(1);
        group.simulation.pass(SECOND);
        // A clock that is ahead delays the join.
        group.simulation.start_ahead(1, 3, FOR_GOOD);
        group.simulation.pass(SECOND * 3 / 2);
        assert_eq!(group.simulation.node(1).summary(), None);
        group.simulation.crash(2);
        group.simulation.pass(GAP_MAX);
        assert_eq!(group.call_at(0, &[words("INCR count")]), Ok(vec![Number(2)]));
    }
}
