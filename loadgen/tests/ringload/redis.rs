//! Tests `ringload` against Debian's Redis, standalone and as a cluster that redirects.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Command;

use ringlane_harness::{Server, free_port, reference, scratch_dir, wait_for};

use crate::{SHORT, fault, measured, ringload, words};

/// Runs a command with `redis-cli` and returns its output.
fn ask(redis: &Server, command: &str) -> String {
    let mut cli = Command::new("redis-cli");
    cli.args(["-p", &redis.address().port().to_string()]).args(command.split(' '));
    words(&cli.output().expect("redis-cli comes with the server"))
}

/// Two masters with half of the slots each.
fn cluster() -> Option<[Server; 2]> {
    let start = |slots: &str| {
        let bus = free_port().to_string();
        let directory = scratch_dir(&format!("redis-{bus}")).display().to_string();
        let node = reference::redis(&[
            "--cluster-enabled",
            "yes",
            "--cluster-port",
            &bus,
            "--dir",
            &directory,
        ])?;
        ask(&node, &format!("CLUSTER ADDSLOTSRANGE {slots}"));
        Some((node, bus))
    };
    let ((first, _), (second, bus)) = (start("0 8191")?, start("8192 16383")?);
    ask(&first, &format!("CLUSTER MEET 127.0.0.1 {} {bus}", second.address().port()));
    let nodes = [first, second];
    let is_ready = |node| ask(node, "CLUSTER INFO").contains("cluster_state:ok");
    wait_for("the cluster of Redis", || nodes.iter().all(is_ready));
    Some(nodes)
}

/// Returns the address of a mock server that reports once, wrongly, that `node` has all slots.
fn outdated_map(node: &Server) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let map =
        format!("*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n+127.0.0.1\r\n:{}\r\n", node.address().port());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("the tool asks");
        let _ = stream.read(&mut [0; 64]);
        stream.write_all(map.as_bytes()).expect("it waits for that");
    });
    address
}

#[test]
fn redis_passes_with_every_command_in_both_versions() {
    let Some(redis) = reference::redis(&["--user", "load", "on", ">secret", "~*", "+@all"]) else {
        return;
    };
    let (address, login) =
        (redis.address().to_string(), ["--user", "load", "--password", "secret"]);
    let mix = "get=4,set,delete,incr,multiget,exists,expire,multiset,transaction";
    for (protocol, login) in [("redis", &login[..]), ("redis3", &[]), ("redis3", &login)] {
        let flags = ["run", "--address", &address, "--protocol", protocol, "--mix", mix];
        let more = ["--keys-each", "5", "--closed", "--pipeline", "16", "--ttl", "0:1,900:1"];
        let run = &measured("redis", &[&flags[..], &more, login, &SHORT].concat())["runs"][0];
        assert_eq!(run["faults"].as_array().map(Vec::len), Some(0), "{run}");
        let classes = run["classes"].as_array().expect("a list");
        for class in ["get hit", "get miss", "exists hit", "expire hit", "multiset", "transaction"]
        {
            assert!(classes.iter().any(|entry| entry["name"] == class), "{class}: {classes:?}");
        }
    }
    for (flags, said) in [
        (&["--mix", "exists"][..], "exists needs --protocol redis"),
        (&["--redis-cluster"], "--redis-cluster needs --protocol redis"),
        (&["--redis-cluster", "--protocol", "redis"], "names no nodes"),
    ] {
        let output = ringload(&[&["run", "--address", &address], flags, &SHORT].concat());
        assert!(output.status.code() == Some(1) && words(&output).contains(said), "{output:?}");
    }
}

#[test]
fn slots_are_learnt_and_redirections_followed() {
    let Some(nodes) = cluster() else { return };
    let run = |command, address: &str, more: &[&str]| {
        let flags = [command, "--address", address, "--protocol", "redis3", "--populate=no"];
        let flags = [&flags[..], &["--keys", "500", "--warmup", "0", "--seconds", "1"], more];
        measured("slots", &flags.concat())["runs"][0].clone()
    };
    let written = run("populate", &outdated_map(&nodes[0]), &["--redis-cluster"]);
    assert!(fault(&written, "redirected") > 0, "{written}");
    let read = run("verify", &nodes[1].address().to_string(), &["--redis-cluster", "--complete"]);
    assert_eq!(read["faults"].as_array().map(Vec::len), Some(0), "{read}");
    for pace in [&["--closed"][..], &["--rate", "1000"]] {
        let run = run("run", &outdated_map(&nodes[1]), &[pace, &["--redis-cluster"]].concat());
        assert!(fault(&run, "redirected") > 0 && fault(&run, "error answer") == 0, "{run}");
        assert_eq!(run["hit_ratio"], 1.0, "{run}");
    }
    let unaware = run("run", &nodes[0].address().to_string(), &["--closed"]);
    assert!(fault(&unaware, "error answer") > 0, "{unaware}");
}
