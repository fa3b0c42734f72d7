//! What programs have relied on with the coordinators of 0.2.0 also works with groups.

use std::time::Duration;

use ringlane_config::{ClusterConfig, Fsync};
use ringlane_protocol::resp::RedisReply::{self, Number};
use ringlane_simulation::{Fault, Simulation};

use super::cluster::{Cluster, SECOND};
use crate::commands::error_of;

#[test]
fn a_message_for_a_channel_with_a_hash_tag_needs_no_quorum() {
    let mut cluster = Cluster::form(1, Cluster::shape(3, 2));
    let mut subscriber = cluster.send(0, &["SUBSCRIBE room:{7}"]);
    (1..3).for_each(|node| cluster.simulation.crash(node));
    cluster.simulation.pass(3 * SECOND);
    assert_eq!(cluster.call(0, "PUBLISH room:{7} hello"), Number(1));
    cluster.simulation.pass(SECOND / 10);
    assert_eq!(subscriber.receive(&cluster.simulation).unwrap()[1].list()[2].text(), "hello");
}

#[test]
fn reads_after_readonly_are_spread_over_the_replicas_and_find_the_clients_own_writes() {
    let mut cluster = Cluster::form(1, Cluster::shape(3, 1));
    let hits = |cluster: &mut Cluster, node| {
        cluster.simulation.node(node).core_mut(0).engine().shard().counters().get_hits
    };
    for node in 0..3 {
        let mut client = cluster.send(node, &["READONLY"]);
        cluster.simulation.pass(SECOND / 10);
        client.receive(&cluster.simulation).unwrap();
        let mut call = |cluster: &mut Cluster, command: &str| {
            client
                .call(&mut cluster.simulation, &[crate::commands::words(command)])
                .unwrap()
                .remove(0)
        };
        for value in 0..20 {
            call(&mut cluster, &format!("SET {{shop}}:key {value}"));
            assert_eq!(call(&mut cluster, "GET {shop}:key").text(), value.to_string());
        }
        cluster.simulation.pass(3 * SECOND);
        let before = hits(&mut cluster, node);
        (0..20).for_each(|_| assert_eq!(call(&mut cluster, "GET {shop}:key").text(), "19"));
        assert_eq!(hits(&mut cluster, node) - before, 20, "at node {node}");
    }
}

#[test]
fn the_rebalance_rate_of_a_joining_node_limits_its_copy() {
    let seconds_at = |rate: Option<u64>| {
        let mut cluster = Cluster::form(1, Cluster::shape(3, 1).with_memory(64 << 20));
        cluster.call_all(0, (0..600).map(|key| format!("SETRANGE {key} 40000 x")));
        let config = cluster.simulation.shape.config.cluster.as_mut().unwrap();
        config.rebalance_bytes_per_second = rate.unwrap_or(config.rebalance_bytes_per_second);
        let began = cluster.simulation.net.now();
        cluster.simulation.grow();
        cluster.settle();
        (cluster.simulation.net.now() - began).as_secs()
    };
    let [fast, slow] = [None, Some(1 << 20)].map(seconds_at);
    assert!(slow >= fast + 3, "{fast} s at the default, and {slow} s at 1 MiB a second");
}

#[test]
fn a_joining_node_keeps_to_its_rate_while_the_new_groups_wait_for_their_disks() {
    let mut cluster = Cluster::form(1, Cluster::shape(3, 1).with_memory(64 << 20).with_disk());
    cluster.call_all(0, (0..600).map(|key| format!("SETRANGE {key} 40000 x")));
    cluster.simulation.shape.config.cluster.as_mut().unwrap().rebalance_bytes_per_second = 1 << 20;
    (0..3).for_each(|node| _ = cluster.simulation.inject(Fault::SlowDisk(150), node, 60 * SECOND));
    cluster.simulation.grow();
    let copied = |it: &Simulation| Some(it.nodes[3].as_ref()?.log_status()?.copied_bytes);
    cluster.simulation.wait_for("the copy begins", |it| copied(it) > Some(0)).unwrap();
    cluster.simulation.pass(SECOND);
    // The first part of each group leaves at once.
    assert!(copied(&cluster.simulation) < Some(4 << 20), "{:?}", copied(&cluster.simulation));
}

#[test]
fn a_majority_goes_on_after_a_crash_of_all_nodes_only_with_a_restart_wait() {
    for wait in [None, Some(25 * SECOND)] {
        let mut shape = Cluster::shape(3, 1).with_disk();
        shape.config.journal.as_mut().unwrap().fsync = Fsync::EverySecond;
        shape.later.restart_wait = wait;
        let mut cluster = Cluster::form(1, shape);
        cluster.call_all(0, (0..20).map(|key| format!("INCR {key}")));
        cluster.simulation.pass(3 * SECOND);
        cluster.simulation.crash(2);
        (0..2).for_each(|node| _ = cluster.simulation.inject(Fault::Crash, node, SECOND));
        cluster.simulation.pass(22 * SECOND);
        assert!(error_of(&cluster.try_all(0, ["GET 0".into()]).unwrap()[0]).is_some());
        cluster.simulation.pass(15 * SECOND);
        for node in (0..2).filter(|_| wait.is_none()) {
            let summary = cluster.simulation.node(node).summary().unwrap();
            assert!(summary.contains("for n2: start each"), "{summary}");
        }
        for key in 0..if wait.is_some() { 20 } else { 1 } {
            let reply = cluster.try_all(1, [format!("INCR {key}")]).unwrap().remove(0);
            assert_eq!(reply == Number(2), wait.is_some(), "{reply:?}");
        }
    }
}

#[test]
fn the_followers_keep_the_keys_that_are_read_on_the_leader() {
    let mut shape = Cluster::shape(3, 1).with_memory(8 << 20);
    shape.config.eviction = ringlane_shard::Eviction::Lru;
    let mut cluster = Cluster::form(1, shape);
    let hot = || (0..20).map(|key| format!("GET hot{key}"));
    let count_hits = |cluster: &mut Cluster| {
        cluster.call_all(1, hot()).iter().filter(|it| **it != RedisReply::Nothing).count()
    };
    for round in 0..60 {
        if round == 20 {
            cluster.call_all(0, (0..20).map(|key| format!("SETRANGE hot{key} 9999 x")));
        }
        cluster.call_all(1, hot().cycle().take(400));
        cluster.simulation.pass(SECOND);
        cluster.call_all(0, (0..40).map(|key| format!("SETRANGE {round}:{key} 9999 x")));
    }
    assert_eq!(count_hits(&mut cluster), 20);
    cluster.simulation.crash(0);
    cluster.simulation.pass(3 * SECOND);
    assert_eq!(count_hits(&mut cluster), 20);
}

#[test]
fn with_a_read_quorum_of_1_only_a_member_that_has_stopped_gracefully_is_replaced_by_itself() {
    for (fault, is_replaced) in [(Fault::Restart, true), (Fault::Partition, false)] {
        let mut shape = Cluster::shape(4, 1).with_disk();
        let config = shape.config.cluster.as_mut().unwrap();
        config.replication = ClusterConfig::replication(2, 2, 1).unwrap();
        config.leave_timeout = Duration::ZERO;
        config.forget_after = 15 * SECOND;
        let mut cluster = Cluster::form(1, shape);
        let counts = || (0..20).map(|key| format!("INCR {key}"));
        cluster.call_all(0, counts());
        cluster.simulation.inject(fault, 2, 3600 * SECOND);
        // The news of the stop outlasts a restart of each other node.
        for node in [0, 1, 3].into_iter().filter(|_| is_replaced) {
            cluster.simulation.pass(4 * SECOND);
            cluster.simulation.inject(Fault::Crash, node, SECOND / 2);
        }
        cluster.simulation.pass(25 * SECOND);
        let replies = Vec::from_iter(counts().flat_map(|it| cluster.try_all(0, [it]).unwrap()));
        assert_eq!(
            replies.iter().all(|it| *it == Number(2)),
            is_replaced,
            "{fault:?}: {replies:?}"
        );
    }
}
