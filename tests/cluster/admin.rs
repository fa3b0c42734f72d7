//! Tests the `ringlane cluster` subcommands on real nodes: the status reports, and the commands
//! that promote, drain, forget and reweight a node.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Output, Stdio};

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{require, wait_for};

use crate::THREE_COPIES;

pub fn ringlane(words: &[&str]) -> Output {
    let mut command = ringlane_harness::ringlane();
    let output = command.args(words).stdin(Stdio::null()).output();
    output.expect("the binary is built by cargo")
}

/// `ringlane cluster` with these words, by the admin port of `node`.
fn asked(node: &Node, words: &[&str]) -> Output {
    ringlane(&[&["cluster"], words, &["--admin", &node.admin_address()]].concat())
}

/// Writes a key file, and returns its path.
pub fn key_file(name: &str, secret: &str) -> String {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name).with_extension("key");
    fs::write(&path, secret).expect("the directory is writable");
    fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("it is ours");
    path.display().to_string()
}

/// What it prints.
pub fn shown(node: &Node, words: &[&str]) -> String {
    let output = asked(node, words);
    assert!(output.status.success(), "{words:?}: {output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Why it changes nothing.
pub fn refused(node: &Node, words: &[&str]) -> String {
    let output = asked(node, words);
    assert_eq!(output.status.code(), Some(1), "{words:?}: {output:?}");
    String::from_utf8(output.stderr).expect("UTF-8")
}

#[test]
fn a_promoted_node_is_first_for_all_its_keys_and_none_moves() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    keys.iter().for_each(|key| cluster.nodes[0].client().store(key, b"x"));
    for node in &cluster.nodes[1..] {
        assert!(shown(node, &["promote", &node.id]).starts_with(&node.id));
        wait_for("the promotion", || {
            let places = shown(&cluster.nodes[0], &[&["ring"], &keys[..]].concat());
            places.lines().all(|line| line.split_whitespace().nth(2) == Some(&node.id))
        });
        cluster.wait_ready();
        assert!(keys.iter().all(|key| node.client().fetch(key).is_some()));
    }
}

#[test]
fn a_node_shows_its_cluster_on_its_admin_port_and_to_clients_that_need_no_login() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let node = &cluster.nodes[1];
    let status = shown(node, &["status"]);
    assert!(status.contains("\ncluster ringlane, seen from n1: epoch "), "{status}");
    for id in ["n0", "n1", "n2"] {
        assert!(
            status.lines().any(|line| line.starts_with(&format!("{id}    alive "))),
            "{status}"
        );
    }
    let (address, placed) = (node.address().to_string(), shown(node, &["ring", "a", "b"]));
    let output = ringlane(&["cluster", "ring", "a", "b", "--address", &address]);
    assert_eq!(String::from_utf8(output.stdout).as_deref(), Ok(&*placed));
    assert!(shown(node, &["status", "--json"]).contains("\"nodes\":[{\"id\":\"n0\","));
}

#[test]
fn the_distribution_counts_the_items_of_all_nodes() {
    let cluster = Cluster::form(3, &["--replicas", "2"]);
    let node = &cluster.nodes[1];
    let mut client = node.client();
    (0..300).for_each(|number| client.store(&format!("key-{number}"), b"value"));
    let items = || -> u64 {
        let output =
            ringlane(&["cluster", "distribution", "--address", &node.address().to_string()]);
        let table = String::from_utf8(output.stdout).expect("UTF-8");
        let of_one =
            |line: &str| line.split_whitespace().nth(5).and_then(|n| n.parse::<u64>().ok());
        table.lines().filter(|line| line.starts_with('n')).filter_map(of_one).sum()
    };
    wait_for("two copies of each key", || items() == 600);
    let admins: Vec<String> = cluster.nodes.iter().map(Node::admin_address).collect();
    let output = ringlane(&["cluster", "distribution", "--json", "--admin", &admins.join(",")]);
    let json = String::from_utf8(output.stdout).expect("UTF-8");
    assert_eq!(json.matches("\"items\":").count(), 3, "{json}");
}

#[test]
fn a_hot_key_is_known_even_where_it_is_kept() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    for node in &cluster.nodes[..2] {
        let mut client = node.client();
        client.store("popular", b"value");
        (0..3000).for_each(|_| assert!(client.fetch("popular").is_some()));
    }
    let address = cluster.nodes[2].address().to_string();
    wait_for("the key to be hot at n0 and n1", || {
        let output = ringlane(&["cluster", "hotkeys", "--address", &address]);
        let table = String::from_utf8(output.stdout).expect("UTF-8");
        let row = table.lines().nth(1).unwrap_or_default();
        assert!(!row.contains("n2 "), "nobody has asked it: {table}");
        row.starts_with("popular ") && row.contains("n0 ") && row.contains("n1 ")
    });
}

#[test]
fn a_watch_goes_on_until_nobody_looks() {
    let cluster = Cluster::form(2, &[]);
    let words =
        ["cluster", "watch", "--every", "100ms", "--admin", &cluster.nodes[0].admin_address()];
    let mut watch = ringlane_harness::ringlane();
    let mut watch = watch.args(words).stdout(Stdio::piped()).spawn().expect("it starts");
    let lines = BufReader::new(watch.stdout.take().expect("it is piped")).lines();
    let rates = lines.map_while(Result::ok).filter(|line| line.starts_with("per second: "));
    assert_eq!(rates.take(3).count(), 3);
    assert!(watch.wait().expect("a child can be waited for").success());
}

#[test]
fn a_watch_in_json_prints_an_object_for_each_interval_and_for_each_error() {
    let mut cluster = Cluster::form(1, &[]);
    let admin = cluster.nodes[0].admin_address();
    let mut watch = ringlane_harness::ringlane();
    watch.args(["cluster", "watch", "--json", "--every", "100ms", "--admin", &admin]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().expect("it starts");
    let lines = BufReader::new(watch.stdout.take().expect("it is piped")).lines();
    let mut objects =
        lines.map(|line| serde_json::from_str::<serde_json::Value>(&line.unwrap()).unwrap());
    let [first, second] = [(); 2].map(|()| objects.next().expect("a line"));
    assert!(first["nodes"][0]["id"] == "n0" && first["per_second"].is_null(), "{first}");
    assert!(second["per_second"]["forwarded"].is_number(), "{second}");
    cluster.nodes[0].kill();
    assert!(objects.take(100).any(|it| it["error"].is_string()));
    assert!(watch.wait().expect("a child can be waited for").success());
}

#[test]
fn a_drained_node_takes_the_time_that_its_items_need() {
    let flags = ["--rebalance-rate", "1MiB", "--leave-timeout", "1s"];
    let mut cluster = Cluster::form(2, &flags);
    let value = vec![b'v'; 100_000];
    let mut client = cluster.nodes[0].client();
    (0..60).for_each(|number| client.store(&format!("large-{number}"), &value));
    let [other, node] = &cluster.nodes[..] else { unreachable!("two nodes") };
    assert!(refused(node, &["drain", "n1"]).contains("Give --yes to confirm"));
    assert!(refused(other, &["drain", "n1", "--yes"]).contains("ask the admin port of n1 itself"));
    let drained = shown(node, &["drain", "n1", "--yes"]);
    assert!(drained.starts_with("n1 is drained: 1 of 1 nodes are in sync, "), "{drained}");
    let ended = &mut cluster.nodes[1];
    wait_for("the process to end", || ended.exit_code() == Some(0));
    let mut client = cluster.nodes[0].client();
    assert!((0..60).all(|number| client.fetch(&format!("large-{number}")).is_some()));
    let last = refused(&cluster.nodes[0], &["drain", "n0", "--yes"]);
    assert!(last.contains("no other member is alive"), "{last}");
}

#[test]
fn on_a_terminal_a_drain_shows_its_progress() {
    let cluster = Cluster::form(2, &["--rebalance-rate", "1MiB"]);
    let mut client = cluster.nodes[0].client();
    (0..300).for_each(|number| client.store(&number.to_string(), &[b'v'; 20_000]));
    let (binary, admin) = (ringlane_harness::binary(), cluster.nodes[1].admin_address());
    let drain = format!("{binary} cluster drain n1 --yes --admin {admin}");
    let terminal =
        std::process::Command::new("script").args(["-qec", &drain, "/dev/null"]).output();
    let terminal = require!(terminal, "script (util-linux)");
    let screen = String::from_utf8_lossy(&terminal.stdout);
    let filled: Vec<_> = screen.split('\r').map(|line| line.matches('#').count()).collect();
    assert!(terminal.status.success() && filled.iter().any(|it| (3..17).contains(it)), "{screen}");
}

#[test]
fn a_dead_node_is_forgotten_at_once_and_a_living_one_never() {
    let mut cluster = Cluster::form(3, &THREE_COPIES);
    let alive = refused(&cluster.nodes[0], &["forget", "n2", "--yes", "--force"]);
    assert!(alive.contains("it is alive"), "{alive}");
    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    assert_eq!(shown(&cluster.nodes[0], &["forget", "n2", "--yes"]), "n2 is forgotten\n");
    wait_for("all to know", || cluster.up().all(|node| node.view()["member:n2:roster"] == "none"));
    assert!(shown(&cluster.nodes[1], &["status"]).contains("\nn2    gone "));
}

#[test]
fn a_node_with_more_weight_gets_more_keys_and_only_who_has_the_key_gives_it() {
    let key = ["--cluster-key-file", &key_file("steering", "a secret that all nodes share")];
    let cluster = Cluster::form(2, &key);
    let node = &cluster.nodes[1];
    let reweight = ["reweight", "n1", "4"];
    let unauthenticated = refused(node, &reweight);
    assert!(unauthenticated.contains("--cluster-key-file"), "{unauthenticated}");
    let reported = shown(node, &[&reweight[..], &key].concat());
    assert!(reported.starts_with("n1 has weight 4"), "{reported}");
    let share = || cluster.nodes[0].view()["member:n1:share"].parse::<f64>().expect("a number");
    wait_for("the other node to know", || share() > 0.7);
    cluster.wait_ready();
}

#[test]
fn status_leads_with_the_margin_and_has_the_usage_of_all_members() {
    let mut cluster = Cluster::form(3, &THREE_COPIES);
    cluster.nodes[0].client().store("key", b"value");
    wait_for("the usage of all", || {
        let view = cluster.nodes[0].view();
        view.iter().filter(|(name, value)| name.ends_with(":items") && *value == "1").count() == 3
    });
    assert!(shown(&cluster.nodes[0], &["status"]).starts_with("healthy: 3 of 3 alive\n"));
    cluster.nodes[2].kill();
    let degraded = "degraded: 2 of 3 alive; one more failure stops writes\n";
    wait_for(degraded, || shown(&cluster.nodes[0], &["status"]).starts_with(degraded));
}

#[test]
fn a_node_with_other_quorums_says_which_value_differs() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let mut node = Node::new("late", Some(&cluster.nodes[0]), &[]);
    let difference = "--replicas is 1 here and 3 in the cluster";
    node.spawn().wait_for_log(difference);
    wait_for(difference, || shown(&node, &["status"]).contains(difference));
}
