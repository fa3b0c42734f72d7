//! Tests that real nodes on loopback discover each other, link core to core, and reconnect after a
//! node is killed.

use std::net::Ipv4Addr;

use ringlane_harness::cluster::{CLUSTER_PORT, Node};
use ringlane_harness::{loopback, private_file, wait_for};

/// Two cores with two cores, and the executors beside them.
const LINKS: usize = 5;

/// Starts the node `id` at `ip`. It looks for a member at `join`.
fn start(id: &str, ip: Ipv4Addr, join: Ipv4Addr, flags: &[&str]) -> Node {
    let join = format!("{join}:{CLUSTER_PORT}");
    let usual = ["-m", "64", "--cpus", "{cpu},{cpu}", "--log", "debug", "--join", &join];
    let mut node = Node::new_at(ip, &[], id, None, &[&usual, flags].concat());
    node.start();
    node
}

/// Waits until the node has logged `text` at least `count` times.
fn wait_for_log(node: &Node, text: &str, count: usize) {
    wait_for(&format!("{count} x {text:?}"), || node.log().matches(text).count() >= count);
}

/// Waits for `count` links with node `id`, of its cores and its executor.
fn wait_for_links(node: &Node, id: &str, count: usize) {
    wait_for_log(node, &format!("linked with node {id}: "), count);
}

#[test]
fn nodes_link_core_with_core_and_again_after_a_kill() {
    let key = private_file("cluster-links.key", "a secret of both of them\n");
    let flags = ["--cluster-key-file", key.to_str().expect("a path in UTF-8")];
    let ips = [(); 2].map(|()| loopback());
    let a = start("a", ips[0], ips[1], &flags);
    let b = start("b", ips[1], ips[0], &flags);
    wait_for_links(&a, "b", LINKS);
    wait_for_links(&b, "a", LINKS);
    // Its sockets may be held for a while after it has ended.
    drop(b);
    let b = start("b", ips[1], ips[0], &flags);
    wait_for_links(&a, "b", 2 * LINKS);
    wait_for_links(&b, "a", LINKS);
    drop(a);
    let a = start("a", ips[0], ips[1], &flags);
    wait_for_links(&b, "a", 2 * LINKS);
    wait_for_links(&a, "b", LINKS);
}

#[test]
fn a_node_with_another_key_or_name_is_refused_in_both_logs() {
    let one = private_file("cluster-links-one.key", "a secret of one node\n");
    let two = private_file("cluster-links-two.key", "a secret of another\n");
    let one = ["--cluster-key-file", one.to_str().expect("a path in UTF-8")];
    let two = ["--cluster-key-file", two.to_str().expect("a path in UTF-8")];
    let ips = [(); 3].map(|()| loopback());
    let c = start("c", ips[0], ips[1], &one);
    let d = start("d", ips[1], ips[0], &two);
    let e = start("e", ips[2], ips[0], &["--cluster-name", "another"]);
    for node in [&c, &d] {
        wait_for_log(node, "its cluster key is missing or differs", 1);
    }
    for node in [&c, &e] {
        wait_for_log(node, "it belongs to another cluster", 1);
    }
    for node in [&c, &d, &e] {
        assert!(!node.log().contains("linked with"));
    }
}
