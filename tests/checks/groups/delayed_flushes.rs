//! Scripted cases of `flush_all` with a delay.

use ringlane_protocol::resp::RedisReply::Number;
use ringlane_simulation::Fault;

use super::cases::{KEYS, for_all, form};
use super::cluster::{Cluster, SECOND};
use crate::forwarding::receive;

/// Three nodes whose lists each have the element `old`.
fn filled() -> Cluster {
    let mut cluster = form(Cluster::shape(3, 2).with_disk());
    cluster.expect_all(0, "RPUSH # old", 1);
    cluster
}

fn flush_after(seconds: u32, node: usize, cluster: &mut Cluster) {
    let socket = cluster.simulation.connect_client(node).unwrap();
    cluster.simulation.net.write(&socket, format!("flush_all {seconds}\r\n").as_bytes());
    let mut reply = Vec::new();
    for _ in 0..2000 {
        if reply.is_empty() {
            receive(&mut cluster.simulation, &socket, ringlane_simulation::TICK, &mut reply);
        }
    }
    assert_eq!(reply, b"OK\r\n");
}

#[test]
fn it_outlasts_the_node_that_has_received_it() {
    for fault in [Fault::Restart, Fault::Crash] {
        let mut cluster = filled();
        flush_after(8, 0, &mut cluster);
        assert!(cluster.simulation.inject(fault, 0, SECOND));
        cluster.simulation.pass(5 * SECOND);
        assert_eq!(cluster.call(1, "DBSIZE"), Number(KEYS as i64));
        cluster.simulation.pass(4 * SECOND);
        assert_eq!(cluster.call(1, "DBSIZE"), Number(0));
    }
}

#[test]
fn it_spares_no_list_that_is_being_changed() {
    let mut cluster = filled();
    let copies = cluster.each(|it| it.full_copies + it.partial_copies);
    flush_after(1, 0, &mut cluster);
    let until = cluster.simulation.net.now() + SECOND * 3 / 2;
    let pushes = Vec::from_iter(for_all("RPUSH # new"));
    let mut clients = [0, 1, 2].map(|node| cluster.send(node, &[]));
    while cluster.simulation.net.now() < until {
        for client in &mut clients {
            client
                .call(
                    &mut cluster.simulation,
                    &Vec::from_iter(pushes.iter().map(|it| crate::commands::words(it))),
                )
                .unwrap();
        }
    }
    assert!(cluster.call_all(0, for_all("LINDEX # 0")).iter().all(|it| it.text() == "new"));
    assert_eq!(cluster.each(|it| it.full_copies + it.partial_copies), copies);
}

#[test]
fn a_node_that_has_missed_its_cancellation_does_not_execute_it() {
    for (fault, origin) in
        [(Fault::Pause, 0), (Fault::Partition, 0), (Fault::Pause, 2), (Fault::Partition, 2)]
    {
        let mut cluster = filled();
        flush_after(8, origin, &mut cluster);
        assert!(cluster.simulation.inject(fault, 2, 10 * SECOND));
        cluster.simulation.pass(5 * SECOND);
        cluster.call(1, "FLUSHALL");
        cluster.expect_all(1, "RPUSH # new", 1);
        cluster.simulation.pass(6 * SECOND);
        cluster.settle();
        cluster.expect_all(2, "LLEN #", 1);
    }
}

#[test]
fn it_outlasts_a_power_cut() {
    for pause in [SECOND, 10 * SECOND] {
        let mut cluster = filled();
        flush_after(8, 0, &mut cluster);
        (0..3).for_each(|node| assert!(cluster.simulation.inject(Fault::Crash, node, pause)));
        cluster.simulation.pass(pause + 8 * SECOND);
        assert_eq!(cluster.call(1, "DBSIZE"), Number(0));
        cluster.expect_all(1, "RPUSH # new", 1);
        cluster.cut_power();
        cluster.expect_all(2, "LLEN #", 1);
    }
}

#[test]
fn no_leader_serves_before_a_flush_that_became_due_during_a_power_cut() {
    let mut cluster = filled();
    (0..3).for_each(|node| _ = cluster.simulation.inject(Fault::SlowDisk(50), node, SECOND));
    flush_after(2, 0, &mut cluster);
    (0..3).for_each(|node| assert!(cluster.simulation.inject(Fault::Crash, node, 3 * SECOND)));
    cluster.simulation.pass(3 * SECOND + SECOND / 100);
    for _ in 0..3000 {
        let replies = cluster.try_all(0, for_all("LLEN #")).unwrap();
        assert!(!replies.contains(&Number(1)));
        if replies.iter().all(|length| *length == Number(0)) {
            return;
        }
        cluster.simulation.pass(SECOND / 500);
    }
    panic!("the cluster does not serve");
}
