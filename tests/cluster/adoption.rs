//! A new cluster with a leader adopts the snapshot of a standalone node, or the merged snapshots of a
//! cluster with coordinators. Other clusters take stored data only if that keeps its meaning.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ringlane_harness::cluster::{COORDINATORS, Cluster, Node};
use ringlane_harness::{Server, loopback, wait_for};

use crate::admin::ringlane;
use crate::replica_restarts::{LIBRARY, LOSS, form, logs, nodes_at, start_all, stop_all};
use crate::restarts::{Disks, KEYS, change, expect, set, strict};
use crate::routers::router_of;
use crate::tombstones::churn;

const ADOPTED: &str = "starts from a snapshot that it has not written itself";
const LOGGED: [&str; 3] = ["--log-dir", "--fsync", "always"];

/// Runs `commands` on a standalone node in the directory of `id`, and ends it with `signal`.
fn run_alone(disks: &Disks, id: &str, commands: &[&str], signal: &str) {
    let flags = ["-m", "256", "-t", "1", "--fsync", "always", "--log-dir", &disks.of(id)];
    let mut server = Server::start_by(&[], &flags, Stdio::null());
    let mut client = server.connect();
    server.wait_for("the load", |it| it.connect().ask("EXISTS none") == ":0");
    for command in commands {
        assert!(client.ask(command).starts_with(['+', ':']), "{command}");
    }
    server.signal(signal);
    server.wait();
}

fn new_nodes(disks: &Disks, count: usize, flags: &[&str]) -> Vec<Node> {
    nodes_at(&Vec::from_iter((0..count).map(|_| loopback())), disks, flags)
}

fn assert_refused(node: &mut Node, reason: &str) {
    assert_eq!(node.spawn().wait().code(), Some(1));
    assert!(node.log().contains(reason), "{}", node.log());
}

/// Merges the newest snapshots of the nodes `ids`, and returns the report.
fn merge(into: &str, disks: &Disks, ids: &[&str]) -> String {
    let sources = Vec::from_iter(ids.iter().map(|id| disks.of(id)));
    let mut words = vec!["snapshot", "merge", into];
    words.extend(sources.iter().map(String::as_str));
    let output = ringlane(&words);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_standalone_node_becomes_the_first_of_a_cluster() {
    let disks = Disks::in_memory("adopt-standalone");
    let nodes = new_nodes(&disks, 3, &LOGGED);
    let commands = ["SET other 1", "SWAPDB 0 1", "RPUSH list a b", "EXPIREAT list 4000000000"];
    run_alone(&disks, "n2", &commands, "TERM");
    let mut cluster = Cluster::of(nodes);
    for length in 3..6 {
        let mut client = cluster.nodes[cluster.leader()].client();
        assert_eq!(client.ask("RPUSH list c"), format!(":{length}"));
        assert_eq!(client.ask("EXPIRETIME list"), ":4000000000");
        assert_eq!(["SELECT 1", "EXISTS other list"].map(|it| client.ask(it)), ["+OK", ":1"]);
        if length == 3 {
            cluster.nodes.iter_mut().for_each(Node::kill);
            cluster.nodes.iter_mut().for_each(Node::start);
            cluster.wait_ready();
        } else if length == 4 {
            cluster.nodes[2].kill();
        }
    }
    assert_eq!(logs(&cluster).matches(ADOPTED).count(), 1);
    assert!(!logs(&cluster).contains(LOSS));
}

#[test]
fn a_node_with_only_its_adopted_snapshot_waits_for_the_members_that_have_joined_since() {
    let disks = Disks::in_memory("adopt-holders");
    run_alone(&disks, "n0", &["SET key 1"], "TERM");
    let mut cluster = Cluster::of(new_nodes(&disks, 3, &["--snapshot-dir"]));
    let members = format!("{}/members", disks.of("n0"));
    wait_for("the file", || std::fs::read_to_string(&members).is_ok_and(|it| it.contains("n2")));
    // Two nodes begin an election only if both have data that was current after the cluster formed.
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(cluster.nodes[1].client().ask("SAVE"), "+OK");
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    let started = Instant::now();
    wait_for("the election", || {
        logs(&cluster).contains("waits for n2") || started.elapsed() > Duration::from_secs(35)
    });
    assert!(!logs(&cluster).contains(LOSS));
    cluster.nodes[2].start();
    cluster.wait_ready();
    assert_eq!(cluster.nodes[0].client().ask("INCR key"), ":2");
}

#[test]
fn a_merge_of_a_replica_applies_the_delayed_flush_that_has_become_due() {
    let disks = Disks::in_memory("adopt-delayed-flush");
    let mut cluster = form(&disks, &["--snapshot-dir"]);
    let follower = (cluster.leader() + 1) % 3;
    assert_eq!(cluster.nodes[0].client().ask("flush_all 10"), "OK");
    let due = Instant::now() + Duration::from_secs(11);
    assert_eq!(cluster.nodes[0].client().ask("WAIT 2 0"), ":2");
    assert!(cluster.nodes[follower].leave().0.success());
    let id = format!("n{follower}");
    let report = merge(&disks.of("early"), &disks, &[&id]);
    assert!(report.starts_with(&format!("merged {KEYS} items")), "{report}");
    std::thread::sleep(due.saturating_duration_since(Instant::now()));
    let report = merge(&disks.of("late"), &disks, &[&id]);
    assert!(report.starts_with("merged 0 items"), "{report}");
}

#[test]
fn a_snapshot_is_refused_if_its_log_has_later_changes_or_it_cannot_be_loaded_whole() {
    let disks = Disks::new("adopt-refused");
    let mut nodes = new_nodes(&disks, 3, &["--log-dir", "--eviction", "none"]);
    run_alone(&disks, "n0", &["SET key 1", "SAVE", "SET key 2"], "KILL");
    run_alone(&disks, "n1", &["SET key 1", "SAVE", "SWAPDB 0 1"], "KILL");
    nodes[..2].iter_mut().for_each(|node| assert_refused(node, "stop it with SIGTERM"));
    assert!(merge(&disks.of("merged"), &disks, &["n0"]).contains("only in the log"));

    run_alone(&disks, "large", &["SETRANGE key 40000000 x"], "TERM");
    merge(&disks.of("n2"), &disks, &["large"]);
    assert_refused(&mut nodes[2], "raise that limit");

    let snapshot = std::fs::read_dir(format!("{}/snapshot-0000000001", disks.of("n2"))).unwrap();
    let largest = snapshot.flatten().max_by_key(|it| it.metadata().unwrap().len()).unwrap();
    std::fs::write(largest.path(), "damaged").unwrap();
    assert_refused(&mut nodes[2], "restore a backup");
}

#[test]
fn keys_that_a_standalone_node_has_changed_do_not_enter_a_running_cluster() {
    let disks = Disks::in_memory("adopt-running");
    let mut cluster = form(&disks, &LOGGED);
    cluster.nodes[0].kill();
    run_alone(&disks, "n0", &["SET stray 1"], "KILL");
    assert_refused(&mut cluster.nodes[0], "not written by the replicated log");

    run_alone(&disks, "n0", &[], "TERM");
    cluster.nodes[0].start();
    wait_for("the refusal", || cluster.nodes[0].log().contains("refuses this node"));
    assert_eq!(cluster.nodes[1].client().ask("EXISTS stray"), ":0");
    stop_all(&mut cluster);
    run_alone(&disks, "n0", &["RENAME stray kept"], "KILL");
    assert!(merge(&disks.of("merged"), &disks, &["n1", "n2"]).contains("use only the newest"));
}

#[test]
fn the_merged_snapshots_of_coordinators_begin_a_cluster_with_a_leader() {
    let (old, new) = (Disks::in_memory("adopt-old"), Disks::in_memory("adopt-new"));
    let mut cluster = old.cluster(4, &strict(&["--log-dir", "--leave-timeout", "0s"]));
    change(&cluster.nodes[0]);
    assert_eq!(cluster.nodes[0].client().ask(&format!("FUNCTION LOAD {LIBRARY}")), "$1");
    // A node records that it has all its keys at the first probe after the rebalancing.
    cluster.wait_ready();
    std::thread::sleep(Duration::from_secs(1));
    stop_all(&mut cluster);
    assert!(merge(&old.of("part"), &old, &["n0", "n1", "n2"]).contains("the member n3"));

    cluster.nodes = new_nodes(&new, 4, &["--snapshot-dir"]);
    let report = merge(&new.of("n1"), &old, &["n0", "n1", "n2", "n3"]);
    assert!(report.starts_with("merged 500 items") && !report.contains("warning"), "{report}");
    let copy = ["-a", &format!("{}/.", new.of("n1")), &new.of("n3")];
    assert!(Command::new("cp").args(copy).status().unwrap().success());
    start_all(&mut cluster);
}

#[test]
fn a_merge_applies_the_flushes_that_a_node_has_missed_and_warns_of_lost_tombstones() {
    let disks = Disks::in_memory("adopt-stale");
    let flags = ["--snapshot-dir", "--leave-timeout", "0s", "--tombstone-memory", "256KiB"];
    let mut cluster = disks.cluster_by(&COORDINATORS, 3, &strict(&flags));
    assert_eq!(cluster.nodes[2].client().ask("SAVE"), "+OK");
    assert_eq!(cluster.nodes[0].client().ask("FLUSHALL"), "+OK");
    set(&cluster.nodes[0], 0..3, "new");
    churn(&mut cluster.nodes[0].client(), 2000);
    wait_for("the warning", || {
        assert_eq!(cluster.nodes[0].client().ask("SAVE"), "+OK");
        merge(&disks.of("early"), &disks, &["n0", "n2"]).contains("older than the tombstones")
    });
    cluster.nodes.pop().unwrap().kill();
    stop_all(&mut cluster);
    let report = merge(&disks.of("merged"), &disks, &["n0", "n1", "n2"]);
    assert!(report.starts_with("merged 3 items"), "{report}");
    assert_eq!(report.matches("taken while its node served").count(), 1);
}

#[test]
fn a_merge_takes_each_group_from_its_most_advanced_snapshot() {
    let disks = Disks::in_memory("adopt-groups");
    let flags = ["--snapshot-dir", "--leave-timeout", "0s", "--tombstone-memory", "256KiB"];
    let mut cluster = disks.cluster(4, &strict(&flags));
    assert_eq!(cluster.nodes[3].client().ask("SAVE"), "+OK");
    change(&cluster.nodes[0]);
    assert_eq!(cluster.nodes[0].client().ask(&format!("FUNCTION LOAD {LIBRARY}")), "$1");
    churn(&mut cluster.nodes[0].client(), 6000);
    cluster.nodes.pop().unwrap().kill();
    stop_all(&mut cluster);
    let report = merge(&disks.of("merged"), &disks, &["n0", "n1", "n2", "n3"]);
    assert!(report.starts_with("merged 500 items") && !report.contains("deleted keys"), "{report}");
    assert!(report.contains("the function libraries differ"), "{report}");
}

#[test]
fn stored_keys_are_refused_under_settings_that_place_them_on_other_nodes() {
    for storage in ["--log-dir", "--memory-dir"] {
        let (disks, hosts) = (Disks::in_memory("placement"), [(); 4].map(|()| loopback()));
        let node = |at: usize, more: &[&str]| {
            let flags = strict(&[&[storage, "-m", "10", "--leave-timeout", "0s"], more].concat());
            disks.node(&format!("n{at}"), hosts[at], &hosts, &flags)
        };
        let form = |more| Cluster::of((0..hosts.len()).map(|at| node(at, more)).collect());
        let mut cluster = form(&[]);
        set(&cluster.nodes[0], 0..KEYS, "old");
        let mut client = cluster.nodes[0].client();
        assert_eq!([client.ask("MOVE key:0 1"), client.ask("WAIT 2 0")], [":1", ":2"]);
        drop(client);
        stop_all(&mut cluster);
        assert_refused(&mut node(0, &["--ring-hash", "xxh3"]), "--ring-hash md5");
        if storage == "--log-dir" {
            assert_refused(&mut node(0, &["--pinned-databases", "1"]), "database 1 not in");
            expect(&form(&["--pinned-databases", "2"]).nodes[0], 1..KEYS, Some("old"));
        }
    }
}

#[test]
fn a_router_does_not_flush_a_restored_backup() {
    let disks = Disks::in_memory("router-flush");
    let mut cluster = disks.cluster(3, &strict(&["--snapshot-dir"]));
    let router = router_of(&cluster, "r", &strict(&[]));
    cluster.up().for_each(|node| assert_eq!(node.client().ask("SAVE"), "+OK"));
    assert_eq!(router.client().ask("FLUSHALL"), "+OK");
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    wait_for("the router", || router.client().ask("EXISTS key:0").starts_with(':'));
    // The router reports its flushes with each status.
    std::thread::sleep(Duration::from_secs(2));
    expect(&router, 0..KEYS, Some("old"));
}
