//! Tests a cluster with write-ahead logs when all nodes lose power, or some disks are slow or fail.

use std::net::TcpStream;
use std::path::PathBuf;

use ringlane_harness::cluster::{CLUSTER_PORT, Cluster, Node};
use ringlane_harness::steered_disk::SteeredDisk;
use ringlane_harness::{Client, http, loopback, wait_for};

use crate::restarts::{KEYS, change, expect, expect_changed, set, strict};
use crate::scripting::run;
use crate::transactions::say;

/// Three nodes with three copies of all keys, and their disks.
fn cluster(name: &str, fsync: &str) -> (Cluster, Vec<SteeredDisk>) {
    let root = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("logs-{name}"));
    let _ = std::fs::remove_dir_all(&root);
    let disks: Vec<_> = (0..3).map(|at| SteeredDisk::new(root.join(at.to_string()))).collect();
    let all = [(); 3].map(|()| loopback());
    let join = all.map(|ip| format!("--join={ip}:{CLUSTER_PORT}"));
    let node = |at: usize| {
        let (data, prefix) =
            (format!("--log-dir={}", disks[at].data().display()), disks[at].prefix());
        let mut flags = strict(&["-m", "64", "-t", "1", "--fsync", fsync, &data]);
        flags.extend(["--scripts", "on"]);
        flags.extend(join.iter().map(String::as_str));
        Node::new_at(
            all[at],
            &prefix.each_ref().map(String::as_str),
            &format!("n{at}"),
            None,
            &flags,
        )
    };
    let cluster = Cluster::of((0..3).map(node).collect());
    set(&cluster.nodes[0], 0..KEYS, "old");
    (cluster, disks)
}

fn cut_power(cluster: &mut Cluster, disks: &[SteeredDisk]) {
    cluster.nodes.iter_mut().for_each(Node::kill);
    disks.iter().for_each(SteeredDisk::lose_unsynced);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
}

#[test]
fn a_cluster_that_loses_its_power_has_all_acknowledged_writes_deletions_and_flushes() {
    let (mut cluster, disks) = cluster("power", "always");
    // One has a snapshot of the old values.
    let mut client = cluster.nodes[1].client();
    client.send(b"*1\r\n$4\r\nSAVE\r\n");
    assert_eq!(client.line(), "+OK");
    change(&cluster.nodes[0]);
    assert_eq!(cluster.nodes[2].client().ask("ms chosen 1 E77\r\nx"), "HD");
    cut_power(&mut cluster, &disks);
    expect_changed(&cluster);
    assert_eq!(cluster.nodes[1].client().ask("mg chosen c"), "HD c77");

    cluster.up().for_each(|node| assert_eq!(say(&mut node.client(), &["SAVE"]), ["+OK"]));
    cut_power(&mut cluster, &disks);
    expect_changed(&cluster);
    assert_eq!(cluster.nodes[1].client().ask("mg chosen c"), "HD c77");

    assert_eq!(cluster.nodes[0].client().ask("flush_all"), "OK");
    set(&cluster.nodes[0], 0..10, "new");
    cut_power(&mut cluster, &disks);
    for node in cluster.up() {
        expect(node, 0..10, Some("new"));
        expect(node, 10..KEYS, None);
    }
}

#[test]
fn values_that_are_renamed_during_the_snapshots_of_all_nodes_outlast_a_power_cut() {
    let (mut cluster, disks) = cluster("renames", "always");
    let client = &mut cluster.nodes[0].client();
    let elements = vec!["e".repeat(1000); 100].join(" ");
    for tag in 0..20 {
        assert_eq!(say(client, &[&format!("RPUSH {{{tag}}}0 {elements}")]), [":100"]);
    }
    let savers = Vec::from_iter(cluster.nodes.iter().map(|node| {
        let mut client = node.client();
        std::thread::spawn(move || say(&mut client, &["SAVE"]))
    }));
    let mut round = 0;
    while round == 0 || !savers.iter().all(|it| it.is_finished()) {
        for tag in 0..20 {
            let rename = format!("RENAME {{{tag}}}{round} {{{tag}}}{}", round + 1);
            assert_eq!(say(client, &[&rename]), ["+OK"]);
        }
        round += 1;
    }
    savers.into_iter().for_each(|it| assert_eq!(it.join().unwrap(), ["+OK"]));
    cut_power(&mut cluster, &disks);
    for node in cluster.up() {
        for read in (0..20).map(|tag| format!("LLEN {{{tag}}}{round}")) {
            wait_for(&read, || say(&mut node.client(), &["READONLY", &read]) == [":100"]);
        }
    }
}

#[test]
fn the_log_has_long_scripts_whole_and_nothing_of_their_trials() {
    let (mut cluster, disks) = cluster("scripts", "always");
    // It makes up keys, so each call is tried and undone before it counts.
    let script = "local n = redis.call('incr', KEYS[1])
        for i = 1, 700 do redis.call('rpush', KEYS[1] .. 'list', i) end
        redis.call('set', KEYS[1] .. n, redis.call('lpop', KEYS[1] .. 'list'))";
    let client = &mut cluster.nodes[0].client();
    (0..4).for_each(|_| assert_eq!(run(client, "EVAL", script, "1 {s}"), ["$-1"]));
    cut_power(&mut cluster, &disks);
    for node in cluster.up() {
        for (read, expected) in [("LLEN {s}list", ":2796"), ("GET {s}4", "4"), ("GET {s}", "4")] {
            wait_for(read, || say(&mut node.client(), &["READONLY", read]) == [expected]);
        }
    }
}

#[test]
fn a_replica_whose_queue_is_full_receives_nothing_until_its_disk_goes_on() {
    let (cluster, disks) = cluster("queue", "everysec");
    disks[2].steer("slow", true);
    wait_for("its sync", || disks[2].0.join("waiting").exists());
    let queued = || {
        let mut admin = Client::new(TcpStream::connect(cluster.nodes[2].admin_address()).unwrap());
        let page = String::from_utf8(http::ask(&mut admin, "GET /metrics", "", b"").body).unwrap();
        let value = page.lines().find_map(|line| line.strip_prefix("ringlane_log_queued_bytes "));
        value.expect("it has a log").parse::<u64>().expect("a number")
    };
    let mut client = cluster.nodes[0].client();
    let mut store = || (0..5).for_each(|_| _ = client.try_store("long", &[7; 500_000]));
    wait_for("a full queue", || {
        store();
        queued() > 32 << 20
    });
    (0..6).for_each(|_| store());
    assert!(queued() < 40 << 20, "{}", queued());
    disks[2].steer("slow", false);
    wait_for("its links", || cluster.nodes[2].client().ask("set key:0 0 0 3\r\nnew") == "STORED");
    drop(cluster);
    disks.iter().for_each(|disk| std::fs::remove_dir_all(disk.data()).expect("it is large"));
}

#[test]
fn a_replica_acknowledges_only_what_is_synced_and_stops_when_its_disk_fails() {
    let (mut cluster, disks) = cluster("disks", "always");
    let try_set = |node: &Node| node.client().ask("set key:0 0 0 3\r\nnew");
    disks[1..].iter().for_each(|disk| disk.steer("slow", true));
    assert!(try_set(&cluster.nodes[0]).starts_with("SERVER_ERROR"), "only one node has synced it");
    disks[1].steer("slow", false);
    wait_for("a quorum", || try_set(&cluster.nodes[0]) == "STORED");

    disks[2].steer("failing", true);
    disks[2].steer("slow", false);
    wait_for("it to stop", || cluster.nodes[2].exit_code() == Some(1));
    wait_for("the reason", || cluster.nodes[2].log().contains("could not be written"));
    wait_for("the others", || try_set(&cluster.nodes[0]) == "STORED");
}

#[test]
fn an_idle_replica_stops_when_its_disk_fails() {
    let (mut cluster, disks) = cluster("idle", "always");
    // The node syncs its last records within this time.
    std::thread::sleep(std::time::Duration::from_secs(2));
    disks[2].steer("failing", true);
    wait_for("it to stop", || cluster.nodes[2].exit_code() == Some(1));
    wait_for("the reason", || cluster.nodes[2].log().contains("could not be written"));
}

#[test]
fn a_replica_that_starts_on_a_full_disk_joins_when_space_returns() {
    let (mut cluster, disks) = cluster("full", "always");
    cluster.nodes[2].kill();
    disks[2].steer("full", true);
    cluster.nodes[2].start();
    wait_for("the reason", || cluster.nodes[2].log().contains("when space is freed"));
    disks[2].steer("full", false);
    cluster.wait_ready();
    expect(&cluster.nodes[2], 0..KEYS, Some("old"));
}
