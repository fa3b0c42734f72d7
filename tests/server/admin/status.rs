//! Tests the status, the weak settings and the faults that a standalone node reports.

use std::fs;

use ringlane_harness::steered_disk::SteeredDisk;
use ringlane_harness::{resp, ringlane, wait_for};

use super::*;
use crate::lifecycle::scratch;
use crate::snapshots::{redis, text};

impl Node {
    fn summary(&self) -> String {
        self.server.connect().stats_of("cluster")["summary"].clone()
    }

    fn faults(&self, kind: &str) -> f64 {
        let metrics = self.metrics();
        let [count, time] = ["faults_total", "last_fault_timestamp_seconds"]
            .map(|name| metrics[&format!("ringlane_{name}{{kind=\"{kind}\"}}")]);
        assert_eq!(count > 0.0, time > 0.0, "{kind}");
        count
    }
}

#[test]
fn check_names_each_weak_setting_and_no_other() {
    const CONSEQUENCES: [&str; 10] = [
        "a node that dies loses its keys",
        "is not strict",
        "the failure of one node can lose",
        "needs all",
        "when memory is full",
        "a power failure",
        "the database does not have yet",
        "can join the cluster",
        "read and change everything",
        "every local user",
    ];
    let [one, lax, single, all, evicts, no_log, behind, no_key, open, local] = CONSEQUENCES;
    let directory = scratch("weak-settings");
    let cases: [(&str, &[&str]); 17] = [
        ("", &[]),
        ("--snapshot-dir DIR", &[]),
        ("--log-dir DIR", &[evicts]),
        ("--log-dir DIR --eviction volatile-lru", &[evicts]),
        ("--log-dir DIR --eviction none --backed a=behind", &[]),
        ("--backed a=behind", &[behind]),
        ("-l 0.0.0.0 --allow-anonymous", &[open]),
        ("-s DIR/s --unix-mode 777", &[local]),
        ("CLUSTER", &[no_key]),
        ("CLUSTER --eviction none", &[one, no_key]),
        ("CLUSTER --replicas 3", &[lax, no_key]),
        ("CLUSTER QUORUMS --stand-ins", &[lax, no_key]),
        ("CLUSTER QUORUMS", &[evicts, no_key]),
        ("CLUSTER QUORUMS --eviction none", &[no_log, no_key]),
        ("CLUSTER QUORUMS --eviction none --log-dir DIR", &[no_key]),
        ("CLUSTER --replicas 3 --write-quorum 2 --read-quorum 3", &[evicts, no_key]),
        ("CLUSTER --replicas 2 --read-quorum 2", &[single, all, evicts, no_key]),
    ];
    for (flags, expected) in cases {
        let line = format!("check -m 64 -p {} {flags}", free_port())
            .replace("CLUSTER", &format!("--cluster-listen 127.0.0.1:{}", free_port()))
            .replace("QUORUMS", "--replicas 3 --write-quorum 2 --read-quorum 2");
        let words = line.split_whitespace().map(|word| word.replace("DIR", text(&directory)));
        let output = ringlane().args(words).output().expect("it runs");
        assert!(output.status.success(), "{flags}: {output:?}");
        let said = String::from_utf8(output.stdout).expect("text");
        let is_named =
            |part: &&str| said.lines().any(|it| it.starts_with("note:") && it.contains(part));
        assert_eq!(Vec::from_iter(CONSEQUENCES.into_iter().filter(is_named)), expected, "{said}");
    }
}

#[test]
fn a_weak_setting_is_logged_and_is_listed_until_it_is_changed() {
    let data = scratch("weak-eviction");
    let node = Node::start_with(&["--log-dir", text(&data)]);
    let warning = || node.server.connect().stats_of("cluster").remove("warning:eviction:text");
    let listed = warning().expect("the policy evicts");
    wait_for("the log line", || node.server.log().contains(&listed));
    assert!(node.page("/cluster/status").1.contains(r#""warnings":[{"id":"eviction","text":"#));
    assert_eq!(redis(&mut node.server.connect(), "CONFIG SET maxmemory-policy noeviction"), "+OK");
    assert_eq!(warning(), None);
}

#[test]
fn every_write_that_is_refused_for_memory_counts_and_ends_the_state_healthy() {
    let node = Node::start_with(&["--eviction", "none"]);
    let (mut client, refused) =
        (node.server.connect(), || node.metrics()["ringlane_refused_writes_total"]);
    let (value, mut count) = ("v".repeat(500_000), 0.0);
    assert_eq!(node.summary(), "healthy");
    for number in 0..200 {
        let reply = client.try_store(&format!("key:{number}"), value.as_bytes());
        count += f64::from(reply.contains("out of memory"));
    }
    assert!(count > 0.0);
    assert_eq!(refused(), count);
    assert_eq!(node.summary(), "degraded: writes are refused for lack of memory");
    assert_eq!(node.metrics()["ringlane_state{state=\"degraded\"}"], 1.0);
    assert!(node.page("/health").1.starts_with(HEALTHY), "load balancers keep the node");

    let (mut client, value) = (node.server.connect(), value.repeat(4));
    for words in [
        &["SET", "a", &value][..],
        &["RPUSH", "a", &value],
        &["HSET", "a", "b", &value],
        &["MSET", "a", &value, "b", &value],
        &["EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", "1", "a", &value],
    ] {
        client.send(&resp::command(words));
        let reply = client.line();
        assert!(reply.starts_with("-OOM"), "{}: {reply}", words[0]);
        assert!(refused() > count, "{} is not counted", words[0]);
        count = refused();
    }
    assert!(redis(&mut client, "INCR key:0").starts_with("-ERR"));
    assert_eq!(refused(), count);
}

#[test]
fn a_full_node_stays_degraded_after_its_clients_have_given_up() {
    let node = Node::start_with(&["--eviction", "none"]);
    let (mut client, value) = (node.server.connect(), "v".repeat(20_000));
    let mut keys = (0..100_000).map(|number| format!("key:{number}"));
    assert!(keys.any(|key| client.try_store(&key, value.as_bytes()).contains("out of memory")));
    // The refusal leaves the window of 10 s.
    std::thread::sleep(std::time::Duration::from_secs(12));
    assert_eq!(node.summary(), "degraded: writes are refused for lack of memory");
    assert_eq!(redis(&mut node.server.connect(), "FLUSHALL"), "+OK");
    wait_for("the state to end", || node.summary() == "healthy");
}

#[test]
fn a_failed_snapshot_shows_until_one_succeeds() {
    let home = scratch("status-snapshots");
    let (data, away) = (home.join("data"), home.join("away"));
    let node = Node::start_with(&["--snapshot-dir", text(&data)]);
    let save = || redis(&mut node.server.connect(), "SAVE");
    let gauge = |name: &str| node.metrics()[&format!("ringlane_snapshot_{name}")];
    fs::rename(&data, &away).and_then(|()| fs::write(&data, "")).expect("they are ours");
    assert!(save().starts_with('-'));
    assert_eq!(node.summary(), "degraded: snapshots fail");
    assert_eq!((gauge("failing"), gauge("last_success_timestamp_seconds")), (1.0, 0.0));
    assert_eq!(node.faults("snapshot"), 1.0);
    fs::remove_file(&data).and_then(|()| fs::rename(&away, &data)).expect("they are ours");
    assert_eq!(save(), "+OK");
    assert_eq!((node.summary().as_str(), gauge("failing")), ("healthy", 0.0));
    assert!(gauge("last_success_timestamp_seconds") > 0.0);
}

#[test]
fn a_failing_log_shows_until_it_can_be_written() {
    let disk = SteeredDisk::new(scratch("status-log"));
    let (data, prefix, admin) = (disk.data(), disk.prefix(), free_port());
    let address = format!("127.0.0.1:{admin}");
    let flags = ["-m", "64", "-t", "1", "--log-dir", text(&data), "--admin", &address];
    let prefix = prefix.each_ref().map(String::as_str);
    let node =
        Node { server: Server::start_by(&prefix, &flags, std::process::Stdio::piped()), admin };
    disk.steer("full", true);
    wait_for("a refusal", || redis(&mut node.server.connect(), "SET a 1").contains("MISCONF"));
    assert!(node.summary().starts_with("degraded: the write-ahead log fails"));
    assert_eq!(node.metrics()["ringlane_log_failing"], 1.0);
    disk.steer("full", false);
    wait_for("the recovery", || !node.summary().contains("log"));
}

#[test]
fn unusable_memory_and_functions_are_faults_of_the_start() {
    let memory = format!("/dev/shm/ringlane-test-{}-faults", std::process::id());
    let faults_of_a_start = || {
        let node = Node::start_with(&["--memory-dir", &memory, "--allow-partial-load"]);
        node.server.connect().store("key", b"value");
        let faults = ["warm-restart", "functions"].map(|kind| node.faults(kind));
        node.server.signal("TERM");
        node.server.ended();
        faults
    };
    let (first, warm) = (faults_of_a_start(), faults_of_a_start());
    for name in ["memory", "libraries"] {
        fs::write(format!("{memory}/{name}"), [b'x'; 8192]).expect("it is ours");
    }
    let damaged = faults_of_a_start();
    fs::remove_dir_all(&memory).expect("it is ours");
    assert_eq!([first, warm, damaged], [[0.0; 2], [0.0; 2], [1.0; 2]]);
}
