//! Scripted cases of the clients that name a number of replicas, on the leader and through a follower.

use std::os::fd::OwnedFd;

use ringlane_config::ClusterConfig;
use ringlane_protocol::resp::RedisReply::{List, Number};
use ringlane_simulation::{Fault, OPERATION_TIMEOUT};

use super::cases::{SECOND, form, form_with};
use super::receive;
use crate::commands::{error_of, words};
use crate::replicas::group::Group;

impl Group {
    /// Sends text, and returns what arrives shortly.
    pub fn text(&mut self, socket: &OwnedFd, requests: &str) -> String {
        let mut replies = Vec::new();
        if !requests.is_empty() {
            self.simulation.net.write(socket, requests.as_bytes());
        }
        receive(&mut self.simulation, socket, SECOND / 20, &mut replies);
        String::from_utf8(replies).unwrap()
    }
}

#[test]
fn wait_counts_the_replicas_that_hold_the_write() {
    for node in [0, 1] {
        let mut group = form();
        let mut client = group.client(node, "PING");
        for wait in ["WAIT 2 0", "SET key 1; WAIT 2 0", "DEL key; WAIT 9 0"] {
            assert_eq!(group.ask(&mut client, wait), Number(2));
        }
        group.simulation.inject(Fault::Pause, 2, SECOND / 4);
        for wait in ["SET key 2; WAIT 1 0", "WAIT 0 0", "WAIT 2 20"] {
            assert_eq!(group.ask(&mut client, wait), Number(1));
        }
        client.send(&group.simulation, &[words("WAIT 2 0")]);
        assert_eq!(group.output(&mut client), Some(vec![]));
        group.simulation.pass(SECOND / 4);
        assert_eq!(group.output(&mut client), Some(vec![Number(2)]));
        group.simulation.crash(2);
        group.simulation.pass(SECOND / 20);
        assert_eq!(group.ask(&mut client, "WAIT 2 20"), Number(1));
    }
}

#[test]
fn the_consistency_all_waits_for_every_replica_and_delays_no_other_client() {
    let long = format!("set k 0 0 300000\r\n{}\r\n", "v".repeat(300_000));
    for node in [0, 1] {
        for (write, reply) in [
            ("set k 0 0 1\r\nv\r\n", "STORED\r\n"),
            ("set k 0 0 1 noreply\r\nv\r\n", ""),
            (&long, "STORED\r\n"),
        ] {
            let mut group = form();
            let socket = group.simulation.connect_client(node).unwrap();
            assert_eq!(group.text(&socket, "consistency all\r\n"), "OK\r\n");
            group.simulation.inject(Fault::Pause, 2, SECOND / 3);
            assert_eq!(group.text(&socket, write), "");
            assert_eq!(group.call("EXISTS k"), Number(1));
            assert_eq!(group.text(&socket, "mn\r\n"), "");
            group.simulation.pass(SECOND / 3);
            assert_eq!(group.text(&socket, ""), format!("{reply}MN\r\n"));

            group.simulation.crash(2);
            group.simulation.pass(SECOND / 20);
            assert!(group.text(&socket, "delete k\r\n").ends_with("needed 3, reached 2\r\n"));
            assert_eq!(
                group.text(&socket, "consistency quorum\r\ndelete k\r\n"),
                "OK\r\nDELETED\r\n"
            );
        }
    }
}

#[test]
fn a_write_that_never_gets_its_replicas_is_not_acknowledged() {
    for (node, hands_over) in [(0, false), (1, false), (0, true), (1, true)] {
        let mut group = form();
        let socket = group.simulation.connect_client(node).unwrap();
        assert_eq!(group.text(&socket, "consistency all\r\n"), "OK\r\n");
        group.simulation.inject(Fault::Pause, 2, 3 * SECOND);
        assert_eq!(group.text(&socket, "set k 0 0 1\r\nv\r\n"), "");
        if hands_over {
            group.simulation.promote(1);
        }
        group.simulation.pass(5 * SECOND);
        assert_eq!(group.simulation.net.read(&socket), None, "its connection has closed");
    }
}

#[test]
fn without_a_write_quorum_writes_are_refused_and_reads_go_on() {
    let mut group = form_with(|shape| {
        shape.config.cluster.as_mut().unwrap().replication =
            ClusterConfig::replication(3, 3, 1).unwrap();
    });
    let clients = [0, 1].map(|node| group.client(node, "SET a 1; RPUSH list x"));
    group.simulation.crash(2);
    group.simulation.pass(SECOND / 20);
    let writes =
        "SET a 2,DEL a b,RENAME a b,EVAL return(1) 0,BLPOP list 0,FLUSHALL,MULTI; DEL a; EXEC";
    for mut client in clients {
        for write in writes.split(',') {
            let reply = group.ask(&mut client, write);
            assert!(
                error_of(&reply).is_some_and(|it| it.starts_with("NOREPLICAS")),
                "{write}: {reply:?}"
            );
        }
        assert_eq!(group.ask(&mut client, "MGET a b").list()[0].text(), "1");
        assert_eq!(group.ask(&mut client, "MULTI; LLEN list; EXEC"), List(vec![Number(2)]));
    }
}

#[test]
fn commands_fail_in_time_if_a_raised_write_quorum_is_never_reached() {
    for node in [0, 1] {
        let mut group = form();
        let mut client = group.client(node, "SET key 1");
        group.simulation.crash(2);
        group.simulation.set_quorums(0, 3, 2);
        group.simulation.pass(SECOND / 4);
        client.send(&group.simulation, &[words("INCR key")]);
        group.simulation.pass(3 * OPERATION_TIMEOUT);
        assert!(group.simulation.leaders().is_empty());
        let reply =
            group.output(&mut client).unwrap_or_else(|| panic!("n{node} has closed it")).remove(0);
        assert!(error_of(&reply).is_some_and(|it| it.starts_with("NOREPLICAS")), "{reply:?}");
        group.simulation.set_quorums(0, 2, 2);
        assert_eq!(group.call("INCR key"), Number(2));
    }
}
