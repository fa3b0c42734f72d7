//! Strict reads of a group whose leader does not serve.

use ringlane_config::ClusterConfig;
use ringlane_protocol::resp::RedisReply::Number;
use ringlane_simulation::{Fault, Shape};

use super::cluster::{Cluster, SECOND};
use crate::commands::error_of;

/// As many nodes as replicas, and a router. Each key has one byte.
fn form(quorums: [u32; 3]) -> Cluster {
    form_in_zones(quorums, 0)
}

fn form_in_zones([replicas, write, read]: [u32; 3], zones: usize) -> Cluster {
    let mut shape = Shape { routers: 1, zones, ..Cluster::shape(replicas as usize, 2) };
    let settings = shape.config.cluster.as_mut().unwrap();
    settings.replication = ClusterConfig::replication(replicas, write, read).unwrap();
    let mut cluster = Cluster::led_by_first(shape);
    cluster.expect_all(0, "APPEND {#} x", 1);
    cluster.simulation.pass(SECOND / 200);
    cluster
}

fn is_refused(cluster: &mut Cluster, node: usize, command: &str) -> bool {
    let replies = cluster.try_all(node, [command.into()]).unwrap();
    error_of(&replies[0]).is_some_and(|error| error.starts_with("NOREPLICAS"))
}

#[test]
fn a_read_quorum_serves_reads_without_a_write_quorum() {
    for (quorums, dead) in [([3, 3, 1], 1), ([3, 3, 1], 2), ([2, 2, 1], 1), ([3, 3, 2], 1)] {
        let mut cluster = form(quorums);
        (0..dead)
            .for_each(|node| assert!(cluster.simulation.inject(Fault::Crash, node, 9 * SECOND)));
        for _ in 0..2 {
            for node in dead..=quorums[0] as usize {
                cluster.expect_all(node, "STRLEN {#}", 1);
                assert_eq!(cluster.call(node, "EXISTS {1} {1}other"), Number(1));
                assert!(is_refused(&mut cluster, node, "APPEND {1} x"));
            }
            cluster.simulation.pass(2 * SECOND);
        }
    }
}

#[test]
fn reads_do_not_wait_for_the_failover_of_a_hung_leader() {
    for node in [1, 3] {
        let mut cluster = form([3, 2, 2]);
        let (begun, epoch) = (cluster.simulation.net.now(), cluster.simulation.epoch());
        cluster.simulation.inject(Fault::Pause, 0, 3 * SECOND);
        cluster.expect_all(node, "STRLEN {#}", 1);
        assert!(cluster.simulation.net.now() - begun < 3 * SECOND / 10);
        assert_eq!(cluster.simulation.epoch(), epoch);
    }
}

#[test]
fn only_the_keys_of_an_uncommitted_write_are_unreadable() {
    let mut cluster = form([3, 3, 1]);
    cluster.simulation.inject(Fault::Pause, 2, 9 * SECOND);
    let _client = cluster.send(0, &["SET doubtful x"]);
    cluster.simulation.pass(SECOND / 50);
    for node in [0, 0, 1] {
        if node == 1 {
            cluster.simulation.inject(Fault::Crash, 0, 9 * SECOND);
        }
        cluster.expect_all(node, "STRLEN {#}", 1);
        assert!(is_refused(&mut cluster, node, "GET doubtful"));
    }
}

#[test]
fn a_member_that_has_missed_a_write_does_not_serve_the_former_value() {
    let mut cluster = form([3, 2, 2]);
    cluster.simulation.inject(Fault::Cut(0), 1, 3 * SECOND);
    cluster.expect_all(0, "APPEND {#} x", 2);
    let replies = cluster.try_all(1, ["STRLEN {1}".into()]).unwrap();
    assert!(replies[0] == Number(2) || error_of(&replies[0]).is_some(), "{replies:?}");
}

#[test]
fn a_member_that_can_read_alone_is_not_replaced_without_its_promise() {
    let mut cluster = form([3, 3, 1]);
    cluster.simulation.inject(Fault::Partition, 2, 20 * SECOND);
    cluster.simulation.grow();
    cluster.simulation.pass(4 * SECOND);
    let replies = cluster.try_all(0, super::cases::for_all("APPEND {#} x")).unwrap();
    assert!(replies.iter().all(|reply| error_of(reply).is_some()), "{replies:?}");
    cluster.expect_all(2, "STRLEN {#}", 1);
}

#[test]
fn a_cluster_without_a_write_quorum_lists_its_keys_and_refuses_a_flush() {
    let mut cluster = form([3, 3, 1]);
    cluster.simulation.inject(Fault::Crash, 0, 20 * SECOND);
    cluster.simulation.pass(5 * SECOND);
    assert!(is_refused(&mut cluster, 1, "FLUSHALL"));
    assert_eq!(cluster.call(2, "DBSIZE"), Number(super::cases::KEYS as i64));
    assert_eq!(cluster.each(|it| it.outage)[..2], [None, None]);
}

#[test]
fn no_member_lists_a_deletion_that_a_failover_could_take_back() {
    for lost in [2, 0] {
        let mut cluster = form([3, 3, 1]);
        cluster.simulation.inject(Fault::Partition, 2, 30 * SECOND);
        let _writer = cluster.send(0, &["DEL {1}"]);
        cluster.simulation.pass(SECOND / 10);
        cluster.simulation.inject(Fault::Crash, lost, 30 * SECOND);
        cluster.simulation.pass(5 * SECOND);
        for command in ["DBSIZE", "KEYS *"] {
            let reply = cluster.try_all(1, [command.into()]).unwrap().remove(0);
            let is_refused = error_of(&reply).is_some_and(|it| it.starts_with("TRYAGAIN"));
            assert!(is_refused, "{command} without n{lost}: {reply:?}");
        }
    }
}

#[test]
fn one_of_two_nodes_lists_the_keys_of_its_dead_leader() {
    let mut cluster = form([2, 2, 1]);
    cluster.simulation.inject(Fault::Crash, 0, 20 * SECOND);
    cluster.simulation.pass(5 * SECOND);
    for node in [1, 2] {
        assert_eq!(cluster.call(node, "DBSIZE"), Number(super::cases::KEYS as i64));
        assert_eq!(cluster.call(node, "KEYS *").list().len(), super::cases::KEYS);
    }
}

#[test]
fn a_follower_serves_the_reads_of_its_zone_apart_from_recent_changes() {
    let mut cluster = form_in_zones([2, 2, 1], 2);
    let served_by_leader = |cluster: &mut Cluster| -> u64 {
        cluster
            .simulation
            .node(0)
            .cores()
            .map(|it| it.engine().coordinator().unwrap().counters().served)
            .sum()
    };
    cluster.expect_all(1, "STRLEN {#}", 1);
    cluster.simulation.pass(SECOND / 10);
    let before = served_by_leader(&mut cluster);
    for length in 1..=10 {
        assert_eq!(cluster.call(0, "APPEND changing x"), Number(length));
        assert_eq!(cluster.call(1, "STRLEN changing"), Number(length));
        cluster.expect_all(1, "STRLEN {#}", 1);
    }
    assert_eq!(served_by_leader(&mut cluster) - before, 10);
}

#[test]
fn no_message_needs_a_write_quorum() {
    let mut cluster = form([3, 3, 1]);
    cluster.simulation.crash(0);
    let _subscriber = cluster.send(1, &["SUBSCRIBE {1}news news"]);
    cluster.simulation.pass(SECOND);
    assert_eq!(cluster.call(2, "PUBLISH news x"), Number(1));
    assert_eq!(cluster.call(2, "PUBLISH {1}news x"), Number(1));
}

#[test]
fn a_flush_waits_for_the_successor_of_a_hung_leader() {
    let mut shape = Cluster::shape(3, 1);
    let settings = shape.config.cluster.as_mut().unwrap();
    (settings.operation_timeout, settings.dead_after) = (5 * SECOND, 3 * SECOND);
    let mut cluster = Cluster::led_by_first(shape);
    cluster.expect_all(0, "INCR #", 1);
    cluster.simulation.inject(Fault::Pause, 0, 6 * SECOND);
    cluster.call(1, "FLUSHALL");
    cluster.settle();
    cluster.expect_all(0, "INCR #", 1);
}

#[test]
fn a_node_hands_over_although_it_has_left_the_roster_before_its_replicas_started() {
    let mut shape = Cluster::shape(3, 1).with_disk();
    shape.config.cluster.as_mut().unwrap().replication =
        ClusterConfig::replication(2, 2, 1).unwrap();
    let mut cluster = Cluster::form(ringlane_seeded::seed(), shape);
    cluster.expect_all(0, "INCR #", 1);
    cluster.crash_and_start(2);
    assert!(cluster.simulation.inject(Fault::Stall, 2, 3 * SECOND));
    cluster.simulation.pass(2 * SECOND);
    assert!(cluster.simulation.inject(Fault::Restart, 2, SECOND));
    cluster.settle();
    cluster.expect_all(0, "INCR #", 2);
}
