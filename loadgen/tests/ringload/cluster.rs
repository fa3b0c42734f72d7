//! Tests `ringload` against a cluster of real nodes: one address is enough to send each key to its
//! owner.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use ringlane_harness::cluster::Cluster;
use serde_json::Value;

use crate::words;

/// Three nodes of two cores each.
fn three(flags: &[&str]) -> Cluster {
    Cluster::form(3, &[&["-m", "128", "--cpus", "0,0", "--shard-ports", "21000"], flags].concat())
}

fn ringload(address: SocketAddr, protocol: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new("timeout");
    command
        .args(["60", env!("CARGO_BIN_EXE_ringload")])
        .args(arguments)
        .args(["--address", &address.to_string(), "--protocol", protocol, "--quiet"])
        .args(["--keys", "3000", "--connections", "12"]);
    command
}

#[test]
fn one_address_is_enough_and_no_request_is_forwarded() {
    let nodes = three(&[]).nodes;
    let flags = ["run", "--closed", "--seconds", "2", "--warmup", "0"];
    for more in [&["--pipeline", "8"][..], &["--no-shard-ports"], &["--mix", "multiget=1,set=1"]] {
        let before: Vec<u64> = nodes.iter().map(|node| node.stat("forwarded")).collect();
        let output = ringload(nodes[1].address(), "binary", &[&flags[..], more].concat()).output();
        let output = output.expect("timeout is part of coreutils");
        assert!(output.status.success(), "{}", words(&output));
        let ports = if more == ["--no-shard-ports"] { 3 } else { 6 };
        let said = format!("each key goes to its owner: 3 of 3 nodes, {ports} ports");
        assert!(words(&output).contains(&said), "{}", words(&output));
        let after: Vec<u64> = nodes.iter().map(|node| node.stat("forwarded")).collect();
        assert_eq!(before, after, "{more:?}: {}", words(&output));
    }
}

#[test]
fn a_client_of_redis_is_served_by_any_node_and_spares_the_hop_if_it_knows_the_slots() {
    let nodes = three(&["--redis-port", "16379", "--redis-cluster"]).nodes;
    let forwarded = || nodes.iter().map(|node| node.stat("forwarded")).sum::<u64>();
    let single = "get=4,set,delete,incr,exists,expire";
    let many =
        ["--mix", "multiget,multiset,transaction", "--keys-each", "5", "--key-prefix", "{a}"];
    for (protocol, more) in [
        ("redis", &["--redis-cluster", "--mix", single][..]),
        ("redis3", &[&many[..], &["--redis-cluster"]].concat()),
        ("redis3", &["--mix", single]),
    ] {
        let flags = ["run", "--rate", "300", "--seconds", "1.5", "--warmup", "0"];
        let (address, before) = ((nodes[1].address().ip(), 16379).into(), forwarded());
        let output = ringload(address, protocol, &[&flags[..], more].concat()).output();
        let output = output.expect("timeout is part of coreutils");
        assert!(output.status.success(), "{}", words(&output));
        assert!(!words(&output).contains("error answer"), "{}", words(&output));
        assert_eq!(forwarded() == before, more.contains(&"--redis-cluster"), "{more:?}");
    }
}

#[test]
fn a_node_that_dies_is_not_asked_any_more_once_the_others_know() {
    let mut nodes = three(&["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"]).nodes;
    let path = std::env::temp_dir().join(format!("ringload-dies-{}.json", std::process::id()));
    let json = path.to_str().expect("plain");
    // Replicas may return the old or the new value for a read that is concurrent with a write.
    let flags = ["run", "--rate", "2000", "--seconds", "12", "--warmup", "0", "--json", json];
    let flags = [&flags[..], &["--verify", "content", "--timeout", "1s"]].concat();
    let mut run = ringload(nodes[0].address(), "binary", &flags);
    let run = run.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("a process");
    std::thread::sleep(Duration::from_secs(4));
    nodes[2].kill();
    let output = run.wait_with_output().expect("it ends");
    assert!(output.status.success(), "{}", words(&output));
    let text = std::fs::read_to_string(&path).expect("it was written");
    std::fs::remove_file(&path).expect("it is there");
    let document: Value = serde_json::from_str(&text).expect("valid JSON");
    let timeline = document["runs"][0]["timeline"].as_array().expect("a list").clone();
    assert!(timeline.len() >= 11, "{timeline:?}");
    let faults = |second: &Value| second["faults"].as_u64().expect("a count");
    assert!(timeline.iter().any(|second| faults(second) > 0), "nobody noticed: {timeline:?}");
    let last = &timeline[timeline.len() - 2..];
    assert!(last.iter().all(|second| faults(second) == 0), "{timeline:?}");
}
