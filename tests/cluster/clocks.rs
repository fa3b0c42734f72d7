//! Tests nodes whose system clocks are wrong, differ or change.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use ringlane_harness::cluster::{CLUSTER_PORT, Cluster, Node};
use ringlane_harness::{Client, ShiftedClock, http, loopback, ringlane, scratch_dir, wait_for};

use crate::restarts::{expect, set, strict};
use crate::transactions::say;

/// Three nodes with a write-ahead log, which are not started yet.
fn nodes(name: &str, clocks: [&ShiftedClock; 3]) -> Vec<Node> {
    let all = [(); 3].map(|()| loopback());
    let join = all.map(|ip| format!("--join={ip}:{CLUSTER_PORT}"));
    let node = |at: usize| {
        let data = format!("--log-dir={}", scratch_dir(&format!("clocks-{name}-{at}")).display());
        let mut flags = strict(&["-m", "64", "-t", "1", "--fsync", "always", &data]);
        flags.extend(join.iter().map(String::as_str));
        let prefix = clocks[at].prefix();
        Node::new_at(
            all[at],
            &prefix.each_ref().map(String::as_str),
            &format!("n{at}"),
            None,
            &flags,
        )
    };
    (0..3).map(node).collect()
}

/// The skew of member `id` as `node` reports it.
fn skew_millis(node: &Node, id: &str) -> Option<i64> {
    node.view().get(&format!("member:{id}:clock_skew_ms"))?.parse().ok()
}

/// Takes locks through every node, and tries to take them again through every node.
fn expect_exclusive_locks(cluster: &Cluster, name: &str) {
    let mut clients = Vec::from_iter(cluster.up().map(Node::client));
    for lock in 0..12 {
        let (take, taken) = (format!("SET {name}{lock} 1 NX PX 8000"), Instant::now());
        assert_eq!(say(&mut clients[lock % 3], &[&take]), ["+OK"]);
        for client in &mut clients {
            let ttl: i64 = say(client, &[&format!("PTTL {name}{lock}")])[0][1..].parse().unwrap();
            let least = 7000 - taken.elapsed().as_millis() as i64;
            assert!((least..9000).contains(&ttl), "lock {lock} has {ttl} ms left");
            let is_granted = say(client, &[&take]) == ["+OK"];
            assert!(!is_granted || taken.elapsed() > Duration::from_secs(7), "granted twice");
        }
    }
}

#[test]
fn a_lock_is_granted_once_under_ten_seconds_of_skew_which_is_reported() {
    let (right, wrong) = (ShiftedClock::ahead_by(0), ShiftedClock::ahead_by(0));
    let mut cluster = Cluster::of(nodes("skew", [&right, &right, &wrong]));
    // The clock of a running node steps back. Then the node restarts with a clock that is ahead.
    for seconds in [-10, 10] {
        wrong.set_ahead_by(seconds);
        if seconds > 0 {
            wait_for("a warning", || cluster.nodes[2].log().contains("s behind the cluster time"));
            cluster.nodes[2].kill();
            cluster.nodes[2].start();
            cluster.wait_ready();
        }
        expect_exclusive_locks(&cluster, &format!("lock{seconds}:"));
        wait_for("the reported skew", || {
            skew_millis(&cluster.nodes[0], "n2").is_some_and(|it| it.abs_diff(seconds * 1000) < 500)
        });
    }
    let mut admin = Client::new(TcpStream::connect(cluster.nodes[0].admin_address()).unwrap());
    let metrics = http::ask(&mut admin, "GET /metrics", "", b"").body;
    let metric = "ringlane_cluster_clock_skew_seconds{node=\"n2\"}";
    assert!(String::from_utf8_lossy(&metrics).contains(metric));
    let address = cluster.nodes[0].address().to_string();
    let status = ringlane().args(["cluster", "status", "--address", &address]).output().unwrap();
    assert!(String::from_utf8_lossy(&status.stdout).contains("the system clock of n2 is +"));
}

#[test]
fn a_node_that_starts_far_behind_joins_when_its_clock_is_corrected() {
    let (right, wrong) = (ShiftedClock::ahead_by(0), ShiftedClock::ahead_by(-3600));
    let mut nodes = nodes("corrected", [&right, &right, &wrong]);
    nodes.iter_mut().for_each(Node::start);
    wait_for("a refusal", || nodes[2].log().contains("its clock is far off"));
    wrong.set_ahead_by(0);
    expect_exclusive_locks(&Cluster::joined(nodes), "lock");
}

#[test]
fn a_start_with_clocks_that_are_behind_erases_nothing() {
    let clock = ShiftedClock::ahead_by(0);
    let mut cluster = Cluster::of(nodes("behind", [&clock; 3]));
    set(&cluster.nodes[0], 0..100, "old");
    cluster.nodes.iter_mut().for_each(Node::kill);
    clock.set_ahead_by(-600);
    for node in &mut cluster.nodes {
        node.spawn();
        wait_for("the refusal", || node.exit_code() == Some(1));
        assert!(node.log().contains("correct the system clock"), "{}", node.log());
    }
    // This much is tolerated.
    clock.set_ahead_by(-20);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    expect(&cluster.nodes[1], 0..100, Some("old"));
    set(&cluster.nodes[2], 0..100, "new");
    expect(&cluster.nodes[0], 0..100, Some("new"));
}
