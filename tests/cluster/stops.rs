//! Tests graceful shutdown while key ranges move between nodes, `ringlane cluster forget`, and the
//! replies of `/safe-to-stop`, `/health`, `/ready` and `/live` while nodes are down.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{Client, http, ringlane, wait_for};

use crate::THREE_COPIES;
use crate::admin::shown;
use crate::load::{Load, Plan};
use crate::restarts::Disks;

fn request(node: &Node, line: &str, body: &str) -> (u16, String) {
    let stream = TcpStream::connect(node.admin_address()).expect("the admin port accepts");
    let headers = "Content-Type: application/json";
    let reply = http::ask(&mut Client::new(stream), line, headers, body.as_bytes());
    (reply.status, String::from_utf8(reply.body).expect("JSON"))
}

fn wait_for_safety(node: &Node, code: u16, status: &str) {
    wait_for(status, || {
        let (found, body) = request(node, "GET /safe-to-stop", "");
        found == code && body.contains(&format!("\"status\":\"{status}\""))
    });
}

fn raise_rate(node: &Node) {
    let (code, body) = request(node, "PATCH /config", r#"{"rebalance-rate":"1GiB"}"#);
    assert_eq!(code, 200, "{body}");
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn five_nodes_become_three_and_five_again_with_every_key_readable() {
    let flags = ["--rebalance-rate", "1MiB", "--leave-timeout", "1ms", "--dead-after", "30s"];
    let flags = [&THREE_COPIES[..], &flags, &["--cpus", "{cpu},{cpu}", "-m", "128"]].concat();
    let mut cluster = Cluster::form(5, &flags);
    let (mut client, value) = (cluster.nodes[0].client(), vec![b'v'; 30_000]);
    (0..1000).for_each(|number| client.store(&format!("large-{number}"), &value));
    let mut read_every_key = || {
        for number in 0..1000 {
            assert!(client.fetch(&format!("large-{number}")).is_some_and(|it| it == value));
        }
    };
    let plan = Plan { clients: 2, keys: 60, may_miss: false };
    let load = Load::start("stops", &cluster.addresses()[..3], plan);
    for node in &mut cluster.nodes[3..] {
        let (status, took) = node.leave();
        println!("{} stopped after {took:?}", node.id);
        assert!(status.success() && node.log().contains("keep copying"), "{}", node.log());
    }
    wait_for_safety(&cluster.nodes[0], 503, "rebalancing");
    read_every_key();
    cluster.nodes[3..].iter_mut().for_each(Node::start);
    cluster.nodes.iter().for_each(raise_rate);
    cluster.nodes.iter().for_each(|node| wait_for_safety(node, 200, "ok"));
    read_every_key();
    let outcome = load.stop();
    println!("errors: {:?}", outcome.errors);
    outcome.assert_truthful();
    for address in cluster.addresses() {
        outcome.account(address, false);
    }
}

#[test]
fn no_node_is_safe_to_stop_until_a_stopped_replica_is_back() {
    let mut cluster = Cluster::form(3, &THREE_COPIES);
    wait_for_safety(&cluster.nodes[0], 200, "ok");
    cluster.nodes[2].leave();
    wait_for_safety(&cluster.nodes[0], 503, "degraded");
    for line in ["GET /ready", "GET /live"] {
        assert_eq!(request(&cluster.nodes[0], line, "").0, 200, "{line}");
    }
    cluster.nodes[2].start();
    cluster.nodes.iter().for_each(|node| wait_for_safety(node, 200, "ok"));
}

/// Load balancers that were set up for 0.1.0 ask `/health`.
#[test]
fn health_passes_with_a_dead_member_and_fails_without_a_quorum() {
    let mut cluster = Cluster::form(3, &THREE_COPIES);
    cluster.nodes.iter().for_each(|node| wait_for_safety(node, 200, "ok"));
    let may_stop = |node: &Node| {
        let arguments = ["health", "cluster", "--admin", &node.admin_address().to_string()];
        ringlane().args(arguments).output().expect("it runs").status.success()
    };
    assert!(may_stop(&cluster.nodes[0]));
    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    for node in &cluster.nodes[..2] {
        wait_for_safety(node, 503, "degraded");
        let (code, body) = request(node, "GET /health", "");
        assert!(code == 200 && body.contains(r#""status":"degraded""#), "{code} {body}");
        assert!(!may_stop(node));
    }
    cluster.nodes[1].kill();
    wait_for_safety(&cluster.nodes[0], 503, "no quorum");
    assert_eq!(request(&cluster.nodes[0], "GET /health", "").0, 503);
}

#[test]
fn reads_work_after_forget_with_a_read_quorum_of_one() {
    let flags = ["--replicas", "2", "--write-quorum", "2", "--read-quorum", "1"];
    let mut cluster = Cluster::form(3, &flags);
    let mut client = cluster.nodes[1].client();
    (0..30).for_each(|number| client.store(&format!("key-{number}"), b"value"));
    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    wait_for_safety(&cluster.nodes[1], 503, "degraded");
    shown(&cluster.nodes[0], &["forget", "n2", "--yes"]);
    wait_for("the transfers", || {
        let is_safe = request(&cluster.nodes[1], "GET /safe-to-stop", "").0 == 200;
        assert!((0..30).all(|number| client.fetch(&format!("key-{number}")).is_some()));
        is_safe
    });
}

#[test]
fn clients_that_reconnect_to_a_stopping_node_get_no_error() {
    let mut cluster = Cluster::form(3, &THREE_COPIES);
    cluster.nodes[0].client().store("key", b"value");
    let (address, has_stopped) = (cluster.addresses()[2], AtomicBool::new(false));
    let reads = AtomicU32::new(0);
    let read = || {
        let mut replies = BTreeSet::new();
        while !has_stopped.load(Relaxed) {
            let Ok(mut stream) = TcpStream::connect(address) else { continue };
            let mut reply = [0; 11];
            while stream.write_all(b"*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n").is_ok()
                && stream.read_exact(&mut reply).is_ok()
            {
                reads.fetch_add(1, Relaxed);
                replies.insert(String::from_utf8_lossy(&reply).into_owned());
                std::thread::sleep(Duration::from_millis(2));
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        replies
    };
    std::thread::scope(|scope| {
        let readers = [(); 6].map(|()| scope.spawn(read));
        wait_for("the readers", || reads.load(Relaxed) > 60);
        cluster.nodes[2].leave();
        has_stopped.store(true, Relaxed);
        for reader in readers {
            assert!(reader.join().unwrap().iter().all(|reply| reply == "$5\r\nvalue\r\n"));
        }
    });
}

#[test]
fn a_replacement_gets_ready_while_its_dead_predecessor_is_still_a_member() {
    let flags = [&THREE_COPIES[..], &["-t", "1", "-m", "16", "--replace-after", "9m"]].concat();
    let node = |id: &str, join: Option<&Node>| Node::new(id, join, &flags);
    let first = node("n0", None);
    let [second, third, mut replacement] = ["n1", "n2", "n3"].map(|id| node(id, Some(&first)));
    let mut cluster = Cluster::of(vec![first, second, third]);
    cluster.nodes[0].client().store("key", b"value");
    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    replacement.start();
    wait_for("its admin port", || TcpStream::connect(replacement.admin_address()).is_ok());
    wait_for("it to be ready", || request(&replacement, "GET /ready", "").0 == 200);
    assert_eq!(replacement.client().fetch("key").as_deref(), Some(&b"value"[..]));
    assert_eq!(request(&replacement, "GET /safe-to-stop", "").0, 503);
}

#[test]
fn nodes_stay_ready_while_only_some_keys_lack_a_quorum() {
    let disks = Disks::new("partial");
    let mut cluster = disks.cluster(5, &THREE_COPIES);
    cluster.nodes[3..].iter_mut().for_each(Node::kill);
    for node in cluster.up() {
        wait_for("the outage", || {
            request(node, "GET /health", "").1.contains("some keys are unavailable")
        });
        assert_eq!(request(node, "GET /ready", "").0, 200);
        assert_eq!(request(node, "GET /safe-to-stop", "").0, 503);
    }
}

#[test]
fn writes_without_a_quorum_reach_the_log_before_their_node_stops() {
    let flags = ["-t", "1", "-m", "64", "--replicas", "2", "--write-quorum", "2"];
    let first = Node::new("n0", None, &flags);
    let second = Node::new("n1", Some(&first), &flags);
    let mut cluster = Cluster::of(vec![first, second]);
    cluster.nodes[1].kill();
    cluster.wait_state(1, "dead");
    let (mut client, value) = (cluster.nodes[0].client(), vec![b'x'; 300_000]);
    client.ask("consistency one");
    (0..60).for_each(|key| client.store(&key.to_string(), &value));
    cluster.nodes[1].start();
    wait_for("a safe stop", || request(&cluster.nodes[0], "GET /safe-to-stop", "").0 == 200);
    assert_eq!(cluster.nodes[0].stat("hints"), 0);
    cluster.nodes[0].kill();
    let mut client = cluster.nodes[1].client();
    client.ask("consistency one");
    (0..60).for_each(|key| assert_eq!(client.ask(&format!("mg {key} s")), "HD s300000"));
    client.store("late", b"x");
    cluster.nodes[1].process().signal("TERM");
    wait_for("the departure", || cluster.nodes[1].log().contains("leaving the cluster"));
    cluster.nodes[1].leave();
    assert!(cluster.nodes[1].log().contains("1 writes with the consistency one are lost"));
}
