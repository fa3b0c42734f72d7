//! Scripted cases of forwarding: what a follower's clients see of each fault and each limit.

use std::time::Duration;

use ringlane_protocol::resp::RedisReply::{self, List, Nothing, Number};
use ringlane_simulation::{Connection, Fault, Shape, TICK};

use super::receive;
use crate::commands::{error_of, words};
use crate::replicas::group::Group;

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// Three nodes, of which node 0 leads.
pub(super) fn form_with(change: impl FnOnce(&mut Shape)) -> Group {
    let mut shape = Group::shape(3, 2);
    change(&mut shape);
    let mut group = Group::form(1, shape);
    group.promote(0);
    group
}

pub(super) fn form() -> Group {
    form_with(|_| {})
}

impl Group {
    /// A connection to `node` that has sent these commands, which are separated by semicolons.
    pub(super) fn client(&mut self, node: usize, commands: &str) -> Connection {
        let mut client = Connection::open(&mut self.simulation, node, 1).unwrap();
        client.send(&self.simulation, &Vec::from_iter(commands.split("; ").map(words)));
        assert_eq!(self.output(&mut client).unwrap().iter().find_map(error_of), None);
        client
    }

    /// The last reply to some commands.
    #[track_caller]
    pub(super) fn ask(&mut self, client: &mut Connection, commands: &str) -> RedisReply {
        let pipeline = Vec::from_iter(commands.split("; ").map(words));
        client.call(&mut self.simulation, &pipeline).unwrap().pop().unwrap()
    }

    /// What arrives shortly; `None` if the connection is closed.
    pub(super) fn output(&mut self, client: &mut Connection) -> Option<Vec<RedisReply>> {
        self.simulation.pass(SECOND / 20);
        client.receive(&self.simulation)
    }
}

#[test]
fn without_a_leader_keys_and_channels_are_refused() {
    let mut group = form();
    let mut client = group.client(1, "GET a");
    [0, 2].into_iter().for_each(|node| group.simulation.crash(node));
    group.simulation.pass(SECOND / 10);
    let commands = "GET a;SET a 1;MGET a b;DEL a b;EVAL return(1) 0;BLPOP a 0;KEYS *;DBSIZE;\
        FLUSHALL;WATCH a;PUBLISH c m;SUBSCRIBE c;SUBSCRIBE +c;CLIENT TRACKING ON;PUBSUB NUMPAT;WAIT 1 0";
    for command in commands.split(';') {
        let reply = group.ask(&mut client, command);
        assert!(
            error_of(&reply).is_some_and(|it| it.starts_with("NOREPLICAS")),
            "{command}: {reply:?}"
        );
    }
    assert_eq!(group.ask(&mut client, "PING").text(), "PONG");

    let (socket, mut text) = (group.simulation.connect_client(1).unwrap(), Vec::new());
    group.simulation.net.write(&socket, b"get a\r\nflush_all\r\nlru_crawler metadump all\r\n");
    receive(&mut group.simulation, &socket, 2 * SECOND, &mut text);
    let text = String::from_utf8(text).unwrap();
    assert_eq!(text.matches("SERVER_ERROR").count(), 3, "{text}");
}

#[test]
fn a_failover_keeps_idle_connections_and_closes_those_that_would_miss_something() {
    for fault in [Fault::Crash, Fault::Pause] {
        let mut group = form();
        let mut idle = [1, 2].map(|node| group.client(node, "SELECT 1; INCR n; MULTI; INCR n"));
        let waiting = ["BLPOP list 0", "SUBSCRIBE news", "HELLO 3; CLIENT TRACKING ON; GET a"]
            .map(|commands| group.client(1, commands));
        let mut sentinel = group.client(1, "SUBSCRIBE +switch-master");
        group.simulation.inject(fault, 0, 20 * SECOND);
        group.simulation.pass(5 * SECOND);
        for mut client in waiting {
            assert_eq!(group.output(&mut client), None);
        }
        assert!(group.output(&mut sentinel).is_some());
        for (client, count) in idle.iter_mut().zip(3..) {
            assert_eq!(group.ask(client, "EXEC"), List(vec![Number(count)]));
        }
    }
}

#[test]
fn exec_fails_if_the_leader_has_changed_since_watch() {
    let mut group = form();
    let clients = [0, 1, 2].map(|node| group.client(node, "WATCH key"));
    group.promote(1);
    group.call("SET key changed; DEL key");
    for mut client in clients {
        assert_eq!(group.ask(&mut client, "WATCH other; MULTI; SET key stale; EXEC"), Nothing);
        assert_eq!(group.ask(&mut client, "WATCH key; MULTI; GET key; EXEC"), List(vec![Nothing]));
    }
}

#[test]
fn messages_invalidations_and_elements_reach_a_followers_clients() {
    let mut group = form();
    let clients = ["SUBSCRIBE +news", "CLIENT TRACKING ON; GET list; HELLO 3", "BLPOP list 0"]
        .map(|commands| group.client(1, commands));
    // No place in a key's queue expires meanwhile.
    group.simulation.pass(10 * SECOND);
    group.client(2, "PUBLISH +news text; RPUSH list element");
    for (mut client, first) in clients.into_iter().zip(["message", "invalidate", "list"]) {
        assert_eq!(group.output(&mut client).unwrap()[0].list()[0].text(), first);
    }
}

#[test]
fn a_blocked_client_that_has_gone_takes_no_element() {
    let mut group = form();
    for commands in ["BLPOP list 0", "BLPOP list 0; CLIENT ID"] {
        group.client(1, commands).close(&group.simulation);
    }
    let _of_dead_node = group.client(2, "BLPOP list 0");
    group.simulation.crash(2);
    group.simulation.pass(SECOND / 10);
    assert_eq!(group.call("RPUSH list element; LLEN list"), Number(1));
}

#[test]
fn a_reply_of_the_follower_waits_for_the_commit_of_a_silent_write() {
    let mut group = form_with(|shape| {
        let replication = ringlane_config::ClusterConfig::replication(3, 3, 1).unwrap();
        shape.config.cluster.as_mut().unwrap().replication = replication;
    });
    group.simulation.inject(Fault::Pause, 2, SECOND / 5);
    let mut client = group.client(1, "CLIENT REPLY SKIP; SET key value");
    client.send(&group.simulation, &[words("PING")]);
    assert_eq!(group.output(&mut client), Some(vec![]));
    group.simulation.pass(SECOND / 5);
    assert_eq!(group.output(&mut client).unwrap()[0].text(), "PONG");
}

#[test]
fn a_stopping_leader_fails_no_request_of_the_other_nodes() {
    let mut group = form();
    let (mut clients, mut replies) = ([1, 2].map(|node| group.client(node, "PING")), Vec::new());
    for round in 0..2000 {
        assert!(round != 100 || group.simulation.leave(0));
        for client in &mut clients {
            client.send(&group.simulation, &[words("INCR count")]);
            replies.extend(client.receive(&group.simulation).unwrap());
        }
        group.simulation.pass(TICK);
    }
    group.simulation.wait_for("the node stops", |it| it.nodes[0].is_none()).unwrap();
    clients.iter_mut().for_each(|client| replies.extend(group.output(client).unwrap()));
    assert_eq!((replies.len(), replies.iter().find_map(error_of)), (4000, None));
    assert_eq!(group.call("GET count").text(), "4000");
}

#[test]
fn a_client_that_does_not_read_is_sent_little_and_delays_no_other() {
    let mut group = form();
    group.call("SETRANGE long 999999 x");
    let before = group.simulation.link_bytes();
    let mut slow = Connection::open(&mut group.simulation, 1, 1).unwrap();
    slow.send(&group.simulation, &vec![words("GET long"); 20]);
    group.simulation.pass(SECOND / 2);
    assert!(group.simulation.link_bytes() - before < 5 << 20);
    let mut other = group.client(1, "PING");
    assert_eq!(group.ask(&mut other, "INCR count"), Number(1));
    let replies = slow.call(&mut group.simulation, &vec![words("PING"); 20]).unwrap();
    assert!(replies[..20].iter().all(|it| it.bytes().len() == 1_000_000));
}

#[test]
fn clients_wait_while_the_link_to_the_leader_is_full() {
    let mut group =
        form_with(|it| it.config.cluster.as_mut().unwrap().link_queue_bytes_max = 64 << 10);
    let mut clients = Vec::from_iter((0..30).map(|_| group.client(1, "GET key")));
    group.simulation.inject(Fault::Pause, 0, SECOND / 10);
    let set = [words(&format!("RPUSH list {}", "x".repeat(200_000)))];
    clients.iter().for_each(|client| client.send(&group.simulation, &set));
    for client in &mut clients {
        assert!(matches!(
            client.call(&mut group.simulation, &[words("PING")]).unwrap()[0],
            Number(_)
        ));
    }
    assert_eq!(group.call("LLEN list"), Number(30));
}

#[test]
fn remote_clients_count_against_the_leaders_connection_limit() {
    let mut group = form_with(|shape| shape.config.connections_max = 2);
    let [first, _second] = [0, 1].map(|_| group.client(1, "GET key"));
    assert!(group.call_at(2, &[words("INCR count")]).is_err());
    first.close(&group.simulation);
    group.simulation.pass(SECOND / 10);
    assert_eq!(group.call_at(2, &[words("INCR count")]).unwrap(), [Number(1)]);
}

#[test]
fn what_a_tunnel_cannot_carry_is_an_error() {
    let mut group = form();
    for commands in ["SUBSCRIBE +sdown; SUBSCRIBE news", "HELLO 3; SUBSCRIBE +sdown; MONITOR"] {
        let mut client = group.client(1, "PING");
        let reply = group.ask(&mut client, commands);
        assert!(error_of(&reply).is_some_and(|it| it.contains(" need ")), "{commands}: {reply:?}");
    }
}

#[test]
fn keyspace_events_that_a_followers_client_has_enabled_outlast_the_restart_of_each_node() {
    let mut group = form();
    let mut client = group.client(1, "CONFIG SET notify-keyspace-events K$");
    assert_eq!(group.ask(&mut client, "CONFIG GET notify-keyspace-events").list()[1].text(), "$K");
    for node in 0..3 {
        group.simulation.inject(Fault::Crash, node, SECOND);
        group.promote(node);
        let mut subscriber = group.client(1, "SUBSCRIBE __keyspace@0__:key");
        group.call("SET key value");
        assert_eq!(group.output(&mut subscriber).unwrap()[0].list()[2].text(), "set");
    }
}

#[test]
fn keyspace_events_reach_all_nodes_even_if_the_leader_was_started_with_them() {
    let mut group = form();
    group.simulation.shape.config.notifications.keyspace_events = "K$".parse().unwrap();
    group.simulation.inject(Fault::Crash, 1, SECOND);
    let events_at = |group: &mut Group, leader| {
        group.promote(leader);
        group.call("CONFIG GET notify-keyspace-events").list()[1].text()
    };
    assert_eq!([2, 1].map(|leader| events_at(&mut group, leader)), ["", "$K"]);
    group.call("CONFIG SET notify-keyspace-events K$");
    assert_eq!(events_at(&mut group, 2), "$K");
}

#[test]
fn the_handshake_of_redis_py_keeps_resp3_on_a_follower() {
    let mut group = form();
    let mut client = group.client(1, "HELLO 3; CLIENT MAINT_NOTIFICATIONS ON");
    assert!(group.ask(&mut client, "CLIENT INFO").text().contains(" resp=3 "));
}

#[test]
fn a_handover_waits_for_an_upload_but_not_for_one_that_has_stalled() {
    let mut group = form();
    let [finishing, stalled] = [1, 1].map(|node| group.simulation.connect_client(node).unwrap());
    let set = format!("set key 0 0 300000\r\n{}\r\n", "x".repeat(300_000));
    let (first, rest) = set.as_bytes().split_at(100_000);
    [&finishing, &stalled].into_iter().for_each(|it| group.simulation.net.write(it, first));
    group.simulation.pass(SECOND / 10);
    group.simulation.promote(2);
    group.simulation.pass(SECOND / 10);
    group.simulation.net.write(&finishing, rest);
    let mut replies = Vec::new();
    assert!(receive(&mut group.simulation, &finishing, SECOND, &mut replies));
    assert!(!receive(&mut group.simulation, &stalled, SECOND, &mut replies));
    assert_eq!((&replies[..], group.leader()), (&b"STORED\r\n"[..], 2));
    assert_eq!(group.call("STRLEN key"), Number(300_000));
}

#[test]
fn a_slow_reader_gets_the_rest_of_a_former_leaders_reply() {
    let mut group = form();
    group.call("SETRANGE long 7999999 x");
    let mut client = group.client(1, "GET long");
    group.promote(2);
    let promoted = group.simulation.net.now();
    let reply = (0..2000).find_map(|_| {
        group.simulation.pass(SECOND / 10);
        client.receive(&group.simulation).unwrap().pop()
    });
    assert_eq!(reply.unwrap().bytes().len(), 8_000_000);
    assert!(group.simulation.net.now() - promoted > 2 * ringlane_simulation::OPERATION_TIMEOUT);
}

#[test]
fn a_router_learns_of_a_leader_that_follows_soon_after_the_last() {
    for pause in [0, 20, 50] {
        let mut group = form_with(|shape| shape.routers = 1);
        let mut client = group.client(3, "INCR count");
        group.simulation.promote(1);
        group.simulation.wait_for("node 1 leads", |it| it.leaders() == [1]).unwrap();
        group.simulation.pass(Duration::from_millis(pause));
        group.simulation.crash(1);
        let killed = group.simulation.net.now();
        group.simulation.pass(SECOND / 50);
        assert_eq!(group.ask(&mut client, "INCR count"), Number(2));
        let gap = group.simulation.net.now() - killed;
        assert!(gap < Duration::from_millis(300), "{gap:?} after {pause} ms");
    }
}

#[test]
fn a_router_follows_the_leader_and_holds_no_key() {
    let mut group = form_with(|shape| shape.routers = 1);
    let mut client = group.client(3, "INCR count");
    group.promote(1);
    assert_eq!(group.ask(&mut client, "INCR count"), Number(2));
    group.simulation.crash(1);
    group.simulation.pass(SECOND / 50);
    assert_eq!(group.ask(&mut client, "INCR count"), Number(3));
    assert!(group.simulation.node(3).cores().all(|it| it.engine().shard().record_count() == 0));
}

#[test]
fn a_write_that_the_leader_has_paused_executes_on_its_successor() {
    let mut group = form();
    group.call("CLIENT PAUSE 60000 WRITE");
    let mut client = group.client(1, "PING");
    client.send(&group.simulation, &[words("INCR n")]);
    assert_eq!(group.output(&mut client), Some(vec![]));
    group.promote(2);
    assert_eq!(group.output(&mut client), Some(vec![RedisReply::Number(1)]));
}
