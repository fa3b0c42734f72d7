//! SYNC returns one RDB file for a whole cluster, from any node, or an error.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use ringlane_harness::backup::{
    FILLERS, assert_one_moment, assert_whole_transactions, fetch, fetch_when_steady, fill, load,
    tools,
};
use ringlane_harness::cluster::{COORDINATORS, Cluster, Node};
use ringlane_harness::{reference, resp, scratch_dir, wait_for};

use crate::replica_restarts::LIBRARY;
use crate::restarts::strict;
use crate::routers::router_of;

const TWO_CORES: [&str; 4] = ["-m", "64", "--cpus", "{cpu},{cpu}"];

/// Waits until a backup through `node` succeeds, and returns the replies of a Redis that has loaded it.
fn ask_backup(
    node: SocketAddr,
    flag: &str,
    directory: &Path,
    commands: &[&str],
) -> Option<Vec<String>> {
    let tool = tools().into_iter().next()?;
    fetch_when_steady(&tool, node, flag, directory);
    let copy = load(reference::redis, directory)?;
    let mut client = copy.connect();
    Some(commands.iter().map(|command| client.ask(command)).collect())
}

#[track_caller]
fn assert_refused(node: SocketAddr, directory: &Path, error: &str) {
    for tool in tools().iter().take(1) {
        let said = fetch(tool, node, &["--rdb"], directory).unwrap_err();
        assert!(said.contains(error), "{said}");
    }
}

/// Checks databases, deadlines, flushes, a long element and functions, through the last node.
fn assert_contents(cluster: &Cluster, directory: &Path) {
    let (mut client, last) = (cluster.nodes[0].client(), *cluster.addresses().last().unwrap());
    assert_eq!([client.ask(&format!("FUNCTION LOAD {LIBRARY}")), client.line()], ["$1", "l"]);
    assert_eq!(client.ask("SELECT 3"), "+OK");
    fill(&mut client);
    assert_eq!(client.ask("FLUSHDB"), "+OK");
    client.send(&resp::command(&["SADD", "set", &"x".repeat(700_000)]));
    assert_eq!(client.line(), ":1");
    assert_eq!(client.ask("EXPIREAT set 4000000000"), ":1");
    let commands = ["SELECT 3", "DBSIZE", "SCARD set", "EXPIRETIME set", "FUNCTION LIST"];
    if let Some(replies) = ask_backup(last, "--rdb", directory, &commands) {
        assert_eq!(replies, ["+OK", ":1", ":1", ":4000000000", "*1"]);
        let replies = ask_backup(last, "--functions-rdb", directory, &commands).unwrap();
        assert_eq!(replies, ["+OK", ":0", ":0", ":-2", "*1"]);
    }
}

#[test]
fn with_a_leader_every_node_serves_one_moment() {
    let (mut cluster, directory) = (Cluster::form_log(4, &TWO_CORES), scratch_dir("sync-leader"));
    fill(&mut cluster.nodes[0].client());
    assert_one_moment(&cluster.addresses(), &directory);
    assert_contents(&cluster, &directory);
    let leader = cluster.leader();
    for node in (0..4).filter(|it| *it != (leader + 1) % 4) {
        cluster.nodes[node].kill();
    }
    let survivor = cluster.up().next().unwrap();
    wait_for("the outage", || survivor.client().ask("EXISTS a").starts_with('-'));
    assert_refused(survivor.address(), &directory, "failed: -");
}

#[test]
fn with_groups_every_node_and_router_serves_one_moment() {
    let (flags, directory) = (strict(&TWO_CORES), scratch_dir("sync-groups"));
    let mut cluster = Cluster::form(3, &flags);
    let router = router_of(&cluster, "router", &flags);
    fill(&mut cluster.nodes[0].client());
    assert_one_moment(&[&cluster.addresses()[..], &[router.address()]].concat(), &directory);
    assert_contents(&cluster, &directory);
    let count = |cluster: &Cluster| {
        ask_backup(cluster.nodes[0].address(), "--rdb", &directory, &["DBSIZE"])
    };
    let before = count(&cluster);
    cluster.nodes[2].kill();
    assert_eq!(count(&cluster), before);
    cluster.nodes[1].kill();
    assert_refused(cluster.nodes[0].address(), &directory, "TRYAGAIN");
}

#[test]
fn with_groups_no_file_holds_a_part_of_a_flush() {
    const KEYS: usize = 60;
    let cluster = Cluster::form(3, &strict(&["-m", "64", "-t", "1"]));
    let (mut client, mut files) = (cluster.nodes[0].client(), 0);
    for round in 0..100 {
        (0..KEYS)
            .for_each(|key| client.send(&resp::command(&["SET", &format!("part:{key}"), "v"])));
        (0..KEYS).for_each(|_| assert_eq!(client.line(), "+OK"));
        let mut backup = TcpStream::connect(cluster.nodes[1].address()).unwrap();
        backup.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        backup.write_all(&resp::command(&["SYNC"])).unwrap();
        std::thread::sleep(Duration::from_millis(round % 5));
        let is_flushed = client.ask("FLUSHALL") == "+OK";
        // The node closes after a file, and QUIT closes after a refusal.
        let _ = backup.write_all(&resp::command(&["QUIT"]));
        let mut reply = Vec::new();
        let is_file =
            backup.read_to_end(&mut reply).is_ok() && reply.trim_ascii().starts_with(b"$");
        if is_file && is_flushed {
            let keys = reply.windows(5).filter(|it| it == b"part:").count();
            assert!(keys == 0 || keys == KEYS, "round {round}: {keys} keys");
            files += 1;
        }
    }
    assert!(files > 0);
}

#[test]
fn with_one_copy_of_each_key_a_backup_needs_every_node() {
    let (mut cluster, directory) = (Cluster::form(3, &TWO_CORES), scratch_dir("sync-one-copy"));
    fill(&mut cluster.nodes[0].client());
    assert_whole_transactions(&cluster.addresses(), &directory);
    cluster.nodes[2].freeze();
    assert_refused(cluster.nodes[0].address(), &directory, "TRYAGAIN");
    cluster.nodes[2].resume();
    if let Some(replies) =
        ask_backup(cluster.nodes[1].address(), "--rdb", &directory, &["EXISTS filler:0"])
    {
        assert_eq!(replies, [":1"]);
    }
    cluster.nodes[2].kill();
    assert_refused(cluster.nodes[0].address(), &directory, "TRYAGAIN");
    cluster.wait_state(2, "dead");
    assert_refused(cluster.nodes[0].address(), &directory, "TRYAGAIN");
}

#[test]
fn without_strict_quorums_each_key_comes_from_one_replica() {
    let quorums = ["--replicas", "2", "--write-quorum", "1", "--read-quorum", "1"];
    let mut cluster = Cluster::form(3, &[&TWO_CORES[..], &quorums].concat());
    let directory = scratch_dir("sync-sloppy");
    fill(&mut cluster.nodes[0].client());
    assert_contents(&cluster, &directory);
    for node in cluster.addresses() {
        let Some(replies) = ask_backup(node, "--rdb", &directory, &["DBSIZE"]) else { return };
        assert_eq!(replies, [format!(":{FILLERS}")]);
    }
    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    assert_refused(cluster.nodes[0].address(), &directory, "TRYAGAIN");
}

#[test]
fn without_strict_quorums_no_file_lacks_what_one_replica_has_missed() {
    let flags = ["-m", "64", "-t", "1", "--replicas", "3", "--hint-memory", "1KiB"];
    let (mut cluster, directory) = (Cluster::form(3, &flags), scratch_dir("sync-missed"));
    let Some(tool) = tools().pop() else { return };
    cluster.nodes[2].freeze();
    cluster.wait_state(2, "dead");
    // Their names take several rounds of anti-entropy.
    let mut client = cluster.nodes[0].client();
    (0..200).for_each(|key| assert_eq!(client.ask(&format!("SET {key:08000} v")), "+OK"));
    cluster.nodes[2].resume();
    cluster.wait_ready();
    wait_for("the comparison", || {
        let refusal = fetch(&tool, cluster.nodes[2].address(), &["--rdb"], &directory).unwrap_err();
        refusal.contains("the replicas differ")
    });
}

#[test]
fn evictions_excuse_no_difference_between_replicas() {
    let flags = |memory| ["-m", memory, "-t", "1", "--replicas", "2", "--write-quorum", "1"];
    let large = Node::new("large", None, &flags("64"));
    let small = Node::new("small", Some(&large), &flags("8"));
    let (cluster, directory) = (Cluster::of(vec![large, small]), scratch_dir("sync-evicted"));
    let Some(tool) = tools().pop() else { return };
    let mut client = cluster.nodes[0].client();
    (0..300).for_each(|key| client.store(&format!("{key}"), &vec![b'v'; 40_000]));
    let mut client = cluster.nodes[0].client();
    wait_for("the count", || !client.info("all").contains("evicted_elsewhere:0"));
    let refusal = fetch(&tool, cluster.nodes[0].address(), &["--rdb"], &directory).unwrap_err();
    assert!(refusal.contains("the replicas differ"), "{refusal}");
}

#[test]
fn without_strict_quorums_writes_in_flight_neither_refuse_nor_tear_a_file() {
    let cluster = Cluster::form(3, &["-m", "64", "-t", "1", "--replicas", "2"]);
    fill(&mut cluster.nodes[0].client());
    assert_whole_transactions(&cluster.addresses()[..2], &scratch_dir("sync-in-flight"));
}

#[test]
fn a_strict_cluster_has_to_be_finalized_first() {
    let cluster = Cluster::form_by(&COORDINATORS, 3, &strict(&["-m", "64", "-t", "1"]));
    assert_refused(
        cluster.nodes[0].address(),
        &scratch_dir("sync-coordinators"),
        "cluster finalize",
    );
}
