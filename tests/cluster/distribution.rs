//! A cluster node without a leader refuses the data of a standalone node, and the commands that it names
//! bring that data into the cluster.

use std::process::Stdio;

use ringlane_harness::cluster::Cluster;
use ringlane_harness::{Server, loopback};

use crate::admin::ringlane;
use crate::replica_restarts::LIBRARY;
use crate::restarts::{Disks, strict};

fn succeed(words: &[&str]) -> String {
    let output = ringlane(words);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Starts the node `id` on the data in its directory, and returns the commands in its refusal.
fn refusal(disks: &Disks, id: &str, storage: &[&str]) -> [String; 2] {
    let ip = loopback();
    let mut node = disks.node(id, ip, &[ip], &strict(storage));
    assert_eq!(node.spawn().wait().code(), Some(1), "{id}");
    let log = node.log();
    let commands = log.split('`').filter_map(|it| it.strip_prefix("ringlane ").map(String::from));
    Vec::from_iter(commands).try_into().expect(&log)
}

#[test]
fn standalone_data_is_refused_with_the_commands_that_distribute_it() {
    let disks = Disks::in_memory("distribution");
    let cluster = Cluster::form(3, &strict(&["--eviction", "none"]));
    let [entry, other] = [0, 1].map(|at| cluster.addresses()[at].to_string());
    for (id, storage, signal) in [
        ("snapshot", &["--snapshot-dir"][..], "TERM"),
        ("import", &["--log-dir"], "TERM"),
        ("log", &["--log-dir"], "KILL"),
        ("memory", &["--memory-dir"], "TERM"),
        ("saved-memory", &["--memory-dir", "--snapshot-dir"], "TERM"),
        ("unsaved-memory", &["--memory-dir", "--snapshot-dir"], "KILL"),
    ] {
        // This creates the directory.
        drop(disks.node(id, loopback(), &[], &[]));
        let (directory, mut flags) = (disks.of(id), vec!["-m", "32", "-t", "1"]);
        if id != "import" {
            flags.extend(storage.iter().flat_map(|flag| [*flag, directory.as_str()]));
        }
        flags.extend(["--fsync", "always"].iter().filter(|_| id == "log"));
        let alone = Server::start_by(&[], &flags, Stdio::null());
        let mut client = alone.connect();
        assert_eq!(client.ask("MSET a 1 b 2 c 3"), "+OK");
        assert_eq!(["SELECT 9", "RPUSH list x y"].map(|it| client.ask(it)), ["+OK", ":2"]);
        assert_eq!(client.ask(&format!("FUNCTION LOAD {LIBRARY}")), "$1");
        if id == "import" {
            succeed(&["snapshot", "import", &directory, "--peer", &alone.address().to_string()]);
        } else if id == "unsaved-memory" {
            alone.wait_for("the library", |_| {
                std::fs::exists(format!("{directory}/libraries")).unwrap()
            });
        }
        alone.signal(signal);
        alone.ended();

        let [serve, warm] = refusal(&disks, id, storage);
        let words = Vec::from_iter(serve.split(' '));
        let ["--port", port, flags @ ..] = &words[..] else { panic!("{serve}") };
        let server = Server::start_by(&[], flags, Stdio::null());
        let source = server.address().to_string();
        let warm = warm.replace(&format!("127.0.0.1:{port}"), &source).replace("NODE", &entry);
        succeed(&Vec::from_iter(warm.split(' ')));
        let said = succeed(&["verify", "--address", &other, "--peer", &source]);
        assert!(said.contains("4 keys and 1 libraries equal"), "{id}: {said}");
        let mut client = cluster.nodes[0].client();
        assert_eq!(["FLUSHALL", "FUNCTION FLUSH"].map(|it| client.ask(it)), ["+OK"; 2]);
    }
}
