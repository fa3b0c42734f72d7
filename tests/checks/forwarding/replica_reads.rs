//! Scripted cases of a minority: its replicas serve the reads that accept that, and refuse the others.

use ringlane_protocol::resp::RedisReply::{Nothing, Number};
use ringlane_simulation::{Connection, Fault};

use super::cases::{SECOND, form, form_with};
use crate::commands::{error_of, words};
use crate::replicas::group::Group;

/// Kills all nodes but one, after they have stored the log.
fn leave_only(group: &mut Group, survivor: usize) {
    assert_eq!(group.call("WAIT 2 0"), Number(2));
    (0..3).filter(|node| *node != survivor).for_each(|node| group.simulation.crash(node));
    group.simulation.pass(SECOND / 100);
}

#[test]
fn the_last_replica_serves_the_reads_that_accept_it_and_closes_no_connection() {
    for survivor in [0, 1] {
        let mut group = form();
        group.call("SET a 1; SET b 2; RPUSH list x y; SADD one 1 2; SADD other 2 3");
        let mut redis = group.client(survivor, "READONLY; GET a");
        let socket = group.simulation.connect_client(survivor).unwrap();
        leave_only(&mut group, survivor);
        group.simulation.pass(SECOND / 10);
        assert_eq!(group.ask(&mut redis, "PING").text(), "PONG");
        group.simulation.pass(SECOND);
        assert_eq!(group.ask(&mut redis, "MGET a none b").list()[2].text(), "2");
        assert_eq!(group.ask(&mut redis, "GET a; EXISTS a b; LLEN list"), Number(2));
        assert_eq!(group.ask(&mut redis, "SINTERCARD 2 one other"), Number(1));
        for refused in [
            "SET a 2",
            "DEL a b",
            "SINTERSTORE a one other",
            "MULTI; GET a; EXEC",
            "READWRITE; GET a",
        ] {
            let reply = group.ask(&mut redis, refused);
            let reply = error_of(&reply).expect(refused);
            assert!(
                reply.starts_with("NOREPLICAS") && reply.contains("needed 2, reached 1"),
                "{reply}"
            );
        }
        assert_eq!(
            group.text(&socket, "consistency stale\r\nmg a\r\nmg b\r\n"),
            "OK\r\nHD X\r\nHD X\r\n"
        );
        assert_eq!(
            group.text(&socket, "consistency one\r\nmg a\r\nmg b\r\n"),
            "OK\r\nHD\r\nHD\r\n"
        );
        assert_eq!(group.text(&socket, "get a b\r\n").matches("VALUE").count(), 2);
    }
}

#[test]
fn a_read_that_waits_for_a_hung_leader_is_taken_back() {
    let mut group = form_with(|shape| {
        let cluster = shape.config.cluster.as_mut().unwrap();
        (cluster.stale_reads, cluster.dead_after, cluster.operation_timeout) =
            (true, 60 * SECOND, 60 * SECOND);
    });
    group.call("SET a 1; WAIT 2 0");
    let socket = group.simulation.connect_client(1).unwrap();
    for _ in 0..40 {
        assert_eq!(group.text(&socket, "mg a\r\n"), "HD\r\n");
    }
    let mut writer = group.client(1, "GET a");
    group.simulation.inject(Fault::Pause, 0, 2 * SECOND);
    writer.send(&group.simulation, &[words("INCR a")]);
    assert_eq!(group.text(&socket, "mg a v\r\n"), "");
    group.simulation.pass(SECOND * 3 / 4);
    assert_eq!(group.text(&socket, ""), "VA 1 X\r\n1\r\n");
    group.simulation.pass(2 * SECOND);
    assert_eq!(group.output(&mut writer), Some(vec![Number(2)]));
    assert_eq!(group.text(&socket, "mg a v\r\n"), "VA 1\r\n2\r\n");
}

#[test]
fn a_replica_hides_what_has_expired_and_keeps_it_for_the_log() {
    let mut group = form();
    group.call(
        "RPUSH list a; PEXPIRE list 500; HSET hash f v g v; HPEXPIRE hash 500 FIELDS 1 f; WAIT 2 0",
    );
    let mut reader = group.client(1, "READONLY");
    let before = group.status(1).full_copies;
    group.simulation.inject(Fault::Partition, 1, 2 * SECOND);
    assert_eq!(group.call("HPERSIST hash FIELDS 1 f; PERSIST list"), Number(1));
    group.simulation.pass(SECOND);
    assert_eq!(group.ask(&mut reader, "LLEN list"), Number(0));
    assert_eq!(group.ask(&mut reader, "HGET hash f"), Nothing);
    assert_eq!(group.ask(&mut reader, "HGET hash g").text(), "v");
    group.promote(1);
    assert_eq!([group.call("LLEN list"), group.call("HLEN hash")], [Number(1), Number(2)]);
    assert_eq!((group.status(1).store_failures, group.status(1).full_copies), (0, before));
}

#[test]
fn a_node_without_a_whole_replica_serves_no_read() {
    let mut group = form_with(|shape| shape.routers = 1);
    group
        .simulation
        .node(1)
        .state
        .change_own_settings(&[("memory".into(), "4MiB".into())], "a test")
        .unwrap();
    (0..8).for_each(|key| _ = group.call(&format!("SETRANGE key{key} 999999 x")));
    group.simulation.pass(SECOND / 10);
    assert!(group.status(1).store_failures > 0);
    [0, 2].into_iter().for_each(|node| group.simulation.crash(node));
    group.simulation.pass(2 * SECOND);
    for node in [1, 3] {
        let replies = group.call_at(node, &["READONLY", "EXISTS key7"].map(words)).unwrap();
        assert!(error_of(&replies[1]).is_some_and(|it| it.starts_with("NOREPLICAS")));
    }
}

#[test]
fn a_reader_that_has_stalled_does_not_keep_a_replica_from_its_log() {
    let mut group = form();
    let push = words(&format!("RPUSH list {}", vec!["x".repeat(1000); 500].join(" ")));
    group.call_all(&vec![push; 16]);
    group.call("WAIT 2 0");
    group.simulation.inject(Fault::Partition, 1, 2 * SECOND);
    group.simulation.pass(SECOND);
    let stalled = Connection::open(&mut group.simulation, 1, 0).unwrap();
    stalled.send(&group.simulation, &["READONLY", "LRANGE list 0 -1"].map(words));
    group.call("LTRIM list 0 9");
    group.promote(1);
    assert_eq!((group.call("LLEN list"), group.status(1).store_failures), (Number(10), 0));
}

#[test]
fn a_leader_that_briefly_loses_its_links_keeps_its_subscribers() {
    let mut group = form();
    let mut subscriber = group.client(0, "SUBSCRIBE news");
    group.simulation.inject(Fault::Reset, 0, std::time::Duration::ZERO);
    group.simulation.pass(2 * SECOND);
    assert_eq!(group.call("PUBLISH news text"), Number(1));
    assert_eq!(group.output(&mut subscriber).unwrap().len(), 1);
}

#[test]
fn a_leader_that_is_cut_off_sends_no_reply_that_has_waited_behind_another() {
    let mut group = form();
    group.call("SET key old; SETRANGE long 299999 x");
    let mut slow = Connection::open(&mut group.simulation, 0, 0).unwrap();
    slow.send(&group.simulation, &[words("GET long")]);
    group.simulation.pass(SECOND / 10);
    group.simulation.inject(Fault::Partition, 0, 20 * SECOND);
    group.simulation.pass(SECOND / 10);
    slow.send(&group.simulation, &[words("GET key")]);
    group.simulation.pass(3 * SECOND);
    let mut replies = Vec::new();
    for _ in 0..100 {
        replies.extend(group.output(&mut slow).into_iter().flatten());
    }
    assert!(replies.iter().all(|reply| reply.bytes() != b"old"));
    assert_eq!(group.output(&mut slow), None);
}

#[test]
fn a_restarted_replica_serves_no_read_before_it_has_caught_up() {
    let mut group = form_with(|shape| *shape = shape.clone().with_disk());
    group.call("SET key old; WAIT 2 0");
    group.simulation.crash(1);
    group.call("DEL key");
    // Node 2 admits it to the roster, but it cannot reach the leader.
    group.simulation.inject(Fault::Cut(1), 0, 20 * SECOND);
    group.simulation.start(1);
    for _ in 0..50 {
        let replies = group.call_at(1, &["READONLY", "GET key"].map(words)).unwrap();
        assert!(replies[1] == Nothing || error_of(&replies[1]).is_some(), "{replies:?}");
        group.simulation.pass(SECOND / 10);
    }
}
