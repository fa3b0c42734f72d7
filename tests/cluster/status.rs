//! Tests that the status of one node shows what is wrong with the others, and the faults of replicas.

use std::fs;
use std::net::TcpStream;

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{Client, http, resp, wait_for};

use crate::THREE_COPIES;
use crate::admin::shown;
use crate::restarts::Disks;

fn ask_admin(node: &Node, line: &str) -> http::HttpResponse {
    let stream = TcpStream::connect(node.admin_address()).expect("the admin port accepts");
    http::ask(&mut Client::new(stream), line, "", b"")
}

fn summary(node: &Node) -> String {
    node.view().remove("summary").unwrap_or_default()
}

#[track_caller]
fn wait_for_summary(node: &Node, expected: &str) {
    wait_for(expected, || summary(node) == expected);
}

fn wait_for_fault(nodes: &[Node], kind: &str) {
    let none = format!("\nringlane_faults_total{{kind=\"{kind}\"}} 0\n");
    wait_for(kind, || {
        let pages = nodes.iter().filter(|it| it.is_up()).map(|it| ask_admin(it, "GET /metrics"));
        let mut pages = pages.filter(|page| page.status == 200);
        pages.any(|page| !String::from_utf8_lossy(&page.body).contains(&none))
    });
}

fn fill(node: &Node, bytes: usize) {
    let mut client = node.client();
    (0..bytes / 20_000).for_each(|number| client.store(&format!("key:{number}"), &[b'v'; 20_000]));
}

#[test]
fn three_replicas_without_quorums_are_called_weak() {
    let cluster = Cluster::form(1, &["--replicas", "3"]);
    let warning = "this 3-1-1 cluster is not strict, so reads can return old values";
    let status = shown(&cluster.nodes[0], &["status"]);
    assert!(status.contains(&format!("\nwarning: {warning}")), "{status}");
    assert!(cluster.nodes[0].log().contains(warning));
}

#[test]
fn failing_snapshots_of_one_member_show_on_the_others_and_fail_no_health_check() {
    let disks = Disks::new("status");
    let cluster = disks.cluster(3, &[&THREE_COPIES[..], &["--snapshot-dir"]].concat());
    let (watcher, failing) = (&cluster.nodes[0], &cluster.nodes[2]);
    let (data, away) = (disks.of(&failing.id), disks.of("away"));
    fs::rename(&data, &away).and_then(|()| fs::write(&data, "")).expect("they are ours");
    assert_eq!(ask_admin(failing, "POST /snapshot").status, 503);
    let degraded = format!("degraded: 3 of 3 alive; snapshots fail on node {}", failing.id);
    wait_for_summary(watcher, &degraded);
    for path in ["/health", "/ready", "/safe-to-stop"] {
        wait_for(path, || ask_admin(failing, &format!("GET {path}")).status == 200);
    }
    wait_for("one summary", || ask_admin(watcher, "GET /health").json()["summary"] == degraded);
    fs::remove_file(&data).and_then(|()| fs::rename(&away, &data)).expect("they are ours");
    assert_eq!(ask_admin(failing, "POST /snapshot").status, 200);
    wait_for_summary(watcher, "healthy: 3 of 3 alive");
}

#[test]
fn refused_writes_show_on_the_other_members() {
    let flags = [&THREE_COPIES[..], &["-m", "8", "--eviction", "none"]].concat();
    let cluster = Cluster::form(3, &flags);
    let (mut client, value, mut number) = (cluster.nodes[1].client(), "v".repeat(200_000), 0);
    wait_for("the status", || {
        number += 1;
        client.send(&resp::command(&["SET", &format!("key:{number}"), &value]));
        client.line();
        summary(&cluster.nodes[0])
            == "degraded: 3 of 3 alive; writes are refused for lack of memory on node n1"
    });
}

/// Waits until the first node shows an estimate for the last, whose share is about `share_bytes`.
fn assert_progress(cluster: &Cluster, share_bytes: u64) {
    let (watcher, copying) = (&cluster.nodes[0], cluster.nodes.last().expect("a node"));
    let clause = format!("; node {} is copying its ranges, ", copying.id);
    wait_for("an estimate", || {
        let line = summary(watcher);
        line.starts_with("rebalancing") && line.contains(&clause) && line.ends_with(" s left")
    });
    let percent = || watcher.stat(&format!("member:{}:copy_percent", copying.id));
    let (first, left) = (percent(), copying.stat("transfer_bytes_left"));
    let total = left + copying.stat("filled_bytes");
    assert!(
        left > 0 && (share_bytes * 2 / 3..share_bytes * 3 / 2).contains(&total),
        "{left} of {total}"
    );
    wait_for("progress", || percent() > first && copying.stat("transfer_bytes_left") < left);
}

const SLOWLY: [&str; 2] = ["--rebalance-rate", "1MiB"];

#[test]
fn a_restarted_replica_of_the_log_shows_how_much_it_has_copied() {
    let mut cluster = Cluster::form(3, &[&THREE_COPIES[..], &SLOWLY].concat());
    fill(&cluster.nodes[0], 40_000_000);
    cluster.nodes[2].kill();
    cluster.nodes[2].start();
    assert_progress(&cluster, 40_000_000);
}

#[test]
fn a_node_that_joins_coordinators_shows_how_much_it_has_copied() {
    let mut cluster = Cluster::form(1, &SLOWLY);
    fill(&cluster.nodes[0], 40_000_000);
    cluster.grow();
    assert_progress(&cluster, 20_000_000);
}

#[test]
fn a_replica_without_memory_for_its_keys_counts_a_fault() {
    let flags =
        |memory| [&THREE_COPIES[..], &["-t", "1", "-m", memory, "--eviction", "none"]].concat();
    let mut cluster = Cluster::form(2, &flags("64"));
    fill(&cluster.nodes[0], 20_000_000);
    let mut small = Node::new("small", cluster.nodes.first(), &flags("8"));
    small.start();
    cluster.nodes.push(small);
    wait_for_fault(&cluster.nodes[2..], "not-stored");
    assert!(!summary(&cluster.nodes[0]).starts_with("healthy"));
}

#[test]
fn the_loss_of_two_replicas_counts_a_fault() {
    let mut cluster = Cluster::form(3, &THREE_COPIES);
    cluster.nodes[0].client().store("key", b"value");
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    cluster.nodes[1..].iter_mut().for_each(Node::start);
    wait_for_fault(&cluster.nodes, "data-loss");
}
