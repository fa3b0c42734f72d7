//! What programs did with the strict clusters of 0.2.0 works with a sharded store.
//!
//! `tests/checks/groups/promises.rs` has the cases that need a simulated clock or memory.

use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use ringlane_harness::cluster::{CLUSTER_PORT, Cluster, Node};
use ringlane_harness::{Client, http, loopback, wait_for};

use crate::node::scratch;

/// Three nodes at 3-2-`read_quorum` that sync their logs in `directory`.
fn nodes(hosts: [Ipv4Addr; 3], directory: &Path, read_quorum: u8, more: &str) -> Vec<Node> {
    let join = hosts.map(|host| format!("{host}:{CLUSTER_PORT}")).join(",");
    let node = |(at, host)| {
        let id = format!("n{at}");
        let data = directory.join(&id).display().to_string();
        let flags = format!(
            "-t 1 -m 64 --join {join} --replicas 3 --write-quorum 2 --read-quorum {read_quorum} \
             --leave-timeout 0s --fsync always {more} --log-dir"
        );
        let flags = Vec::from_iter(flags.split_whitespace().chain([&*data]));
        Node::new_at(host, &[], &id, None, &flags)
    };
    hosts.into_iter().enumerate().map(node).collect()
}

fn form(hosts: [Ipv4Addr; 3], directory: &Path, read_quorum: u8, more: &str) -> Cluster {
    let cluster = Cluster::of(nodes(hosts, directory, read_quorum, more));
    // The first election of a new cluster needs every node.
    wait_for("the first term", || cluster.nodes[0].client().ask("DEL absent") == ":0");
    cluster
}

#[test]
fn writes_and_messages_go_on_as_one_node_after_another_dies() {
    let mut cluster = form([(); 3].map(|()| loopback()), &scratch(), 3, "");
    assert!(cluster.nodes[0].log().contains("running with a read quorum of 2"));
    let mut client = cluster.nodes[0].client();
    cluster.nodes[2].kill();
    for key in 0..20 {
        wait_for("a write", || client.ask(&format!("set {key} 0 0 1\r\nx")) == "STORED");
    }

    cluster.nodes[1].kill();
    cluster.wait_state(1, "dead");
    assert_eq!(client.ask("consistency one"), "OK");
    wait_for("a write without a quorum", || client.ask("set count 0 0 1\r\n7") == "STORED");
    assert_eq!(cluster.nodes[0].client().ask("PUBLISH room:{7} hello"), ":0");

    cluster.nodes[0].kill();
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    wait_for("the write", || cluster.nodes[1].client().ask("STRLEN count") == ":1");
}

#[test]
fn nodes_that_have_all_keys_keep_them_when_a_database_is_pinned() {
    let (hosts, directory) = ([(); 3].map(|()| loopback()), scratch());
    let mut cluster = form(hosts, &directory, 2, "");
    let count_all = |node: &Node, expected: &str| {
        let mut client = node.client();
        assert_eq!(client.ask("SELECT 1"), "+OK");
        (0..50).for_each(|key| assert_eq!(client.ask(&format!("INCR {key}")), expected));
        client
    };
    drop(count_all(&cluster.nodes[0], ":1"));
    // This node misses the next writes.
    cluster.nodes[2].leave();
    drop(count_all(&cluster.nodes[0], ":2"));
    drop(cluster);
    // A start with a wrong setting changes nothing, as long as no cluster forms.
    let mut mistaken = nodes(hosts, &directory, 2, "--ring-hash xxh3").remove(0);
    mistaken.start();
    wait_for("the start", || mistaken.log().contains("begin a new cluster"));
    mistaken.leave();
    drop(mistaken);
    let cluster = form(hosts, &directory, 2, "--pinned-databases 1");
    assert_eq!(count_all(&cluster.nodes[2], ":3").ask("RENAME 1 2"), "+OK");
}

#[test]
fn each_node_executes_the_reads_of_its_readonly_clients() {
    let cluster = form([(); 3].map(|()| loopback()), &scratch(), 2, "");
    assert_eq!(cluster.nodes[0].client().ask("APPEND {shop}:key value"), ":5");
    for node in &cluster.nodes {
        let hits = || node.client().stats()["get_hits"].parse::<u64>().unwrap();
        let mut client = node.client();
        assert_eq!(client.ask("READONLY"), "+OK");
        wait_for("reads from the node's own replica", || {
            let before = hits();
            let is_found =
                |_: &u64| client.ask("GET {shop}:key") == "$5" && client.line() == "value";
            (0..20).filter(is_found).count() == 20 && hits() == before + 20
        });
    }
}

#[test]
fn a_joining_node_copies_at_its_own_rebalance_rate_and_a_save_waits_for_that() {
    let cluster = form([(); 3].map(|()| loopback()), &scratch(), 2, "");
    let mut client = cluster.nodes[0].client();
    (0..300).for_each(|key| client.store(&key.to_string(), &[b'v'; 40_000]));
    let flags = "-t 1 -m 64 --replicas 3 --write-quorum 2 --read-quorum 2 --leave-timeout 0s \
                 --rebalance-rate 1MiB --snapshot-dir";
    let snapshots = scratch().display().to_string();
    let flags = Vec::from_iter(flags.split(' ').chain([&*snapshots]));
    let mut joining = Node::new("n3", cluster.nodes.first(), &flags);
    let mut empty_at = Instant::now();
    joining.start();
    wait_for("5 MB of the copy", || {
        let asked_at = Instant::now();
        let bytes: u64 = joining.client().stats()["bytes"].parse().unwrap();
        if bytes == 0 {
            empty_at = asked_at;
        }
        bytes >= 5_000_000
    });
    assert!(empty_at.elapsed() >= Duration::from_secs(2), "{:?}", empty_at.elapsed());
    assert_eq!(joining.client().ask("SAVE"), "+OK");
}

#[test]
fn with_a_read_quorum_of_1_writes_resume_after_a_graceful_stop() {
    let flags =
        "--replicas 2 --write-quorum 2 --read-quorum 1 --leave-timeout 0s --forget-after 4s";
    let mut cluster = Cluster::form(3, &Vec::from_iter(flags.split(' ')));
    let mut client = cluster.nodes[0].client();
    (0..20).for_each(|key| client.store(&key.to_string(), b"1"));
    cluster.nodes[2].leave();
    for key in 0..20 {
        wait_for("a write", || client.ask(&format!("set {{{key}}}other 0 0 1\r\nx")) == "STORED");
        assert_eq!(cluster.nodes[1].client().ask(&format!("STRLEN {key}")), ":1");
    }
}

#[test]
fn strict_health_fails_while_a_member_is_dead() {
    let hosts = [(); 3].map(|()| loopback());
    let directory = scratch();
    let mut all = nodes(hosts, &directory, 2, "");
    all[0] = nodes(hosts, &directory, 2, "--strict-health").remove(0);
    let mut cluster = Cluster::of(all);
    let status = |node: &Node| {
        let mut client = Client::new(TcpStream::connect(node.admin_address()).unwrap());
        http::ask(&mut client, "GET /health", "", b"").status
    };
    wait_for("both checks to pass", || cluster.nodes.iter().all(|node| status(node) == 200));
    cluster.nodes[2].kill();
    wait_for("one check to fail", || [0, 1].map(|node| status(&cluster.nodes[node])) == [503, 200]);
}
