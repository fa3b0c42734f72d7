//! Tests availability with a read quorum of one: every node finds a key as long as some replica
//! holds the key, whichever node dies, returns, joins or leaves.

use std::time::{Duration, Instant};

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{Client, wait_for};

const KEYS: usize = 400;

fn key(number: usize) -> String {
    format!("copied-{number}")
}

/// Whether the node finds the key. Retries until the reply is not an error.
fn has(client: &mut Client, number: usize) -> bool {
    let mut reply = String::new();
    wait_for("an answer that is no error", || {
        reply = client.ask(&format!("get {}", key(number)));
        !reply.starts_with("SERVER_ERROR")
    });
    if reply == "END" {
        return false;
    }
    assert!(reply.starts_with("VALUE "), "{reply}");
    let value = client.line();
    assert_eq!((value, client.line()), (number.to_string(), "END".into()));
    true
}

/// Stores all keys, and waits until each is on `replicas` nodes.
fn store_all(cluster: &Cluster, replicas: usize) {
    let mut client = cluster.nodes[0].client();
    (0..KEYS).for_each(|number| client.store(&key(number), number.to_string().as_bytes()));
    wait_for_copies(cluster, replicas);
}

/// Waits until as many nodes have each key.
fn wait_for_copies(cluster: &Cluster, replicas: usize) {
    let items =
        |node: &Node| node.client().stats()["curr_items"].parse::<usize>().expect("a number");
    let all = || cluster.up().map(items).sum::<usize>() == replicas * KEYS;
    wait_for(&format!("{replicas} copies"), all);
}

/// Every node that runs is asked for every key.
fn all_are_found(cluster: &Cluster, when: &str) {
    for node in cluster.up() {
        let mut client = node.client();
        let missed = (0..KEYS).filter(|number| !has(&mut client, *number)).count();
        assert_eq!(missed, 0, "of {KEYS} keys are missed through {} {when}", node.id);
    }
}

#[test]
fn a_key_with_a_copy_is_found_through_every_node() {
    for replicas in ["2", "3"] {
        let flags = ["--replicas", replicas, "--write-quorum", "1", "--read-quorum", "1"];
        let mut cluster = Cluster::form(4, &flags);
        store_all(&cluster, replicas.parse().expect("a number"));

        cluster.nodes[3].kill();
        cluster.wait_state(3, "dead");
        all_are_found(&cluster, "without one");
        cluster.nodes[3].start();
        all_are_found(&cluster, "while one returns");
        cluster.wait_ready();
        all_are_found(&cluster, "with all again");
        cluster.grow();
        all_are_found(&cluster, "while one joins");
        cluster.wait_ready();
        cluster.nodes[1].leave();
        all_are_found(&cluster, "after one has left");
    }
}

#[test]
fn copies_of_a_dead_node_are_made_again_and_given_up_when_it_returns() {
    let quorums = ["--replicas", "2", "--write-quorum", "1", "--read-quorum", "1"];
    let flags = [&quorums[..], &["--replace-after", "1s"]].concat();
    let mut cluster = Cluster::form(4, &flags);
    store_all(&cluster, 2);
    cluster.nodes[3].freeze();
    wait_for_copies(&cluster, 2);
    cluster.nodes[3].resume();
    cluster.wait_ready();
    wait_for_copies(&cluster, 2);
    // Each of the next two has the only other copy of some keys of the one before.
    cluster.nodes[3].kill();
    wait_for_copies(&cluster, 2);
    cluster.nodes[2].kill();
    all_are_found(&cluster, "after two have died one after the other");
}

#[test]
fn no_read_waits_for_a_replica_that_has_stopped() {
    for (nodes, quorums) in [(3, ["2", "1", "1"]), (4, ["3", "2", "2"])] {
        // A busy machine also delays healthy replicas, so only the simulation bounds this count.
        assert!(hedged_reads_beside_a_stopped_node(nodes, quorums) > 0, "no read was hedged");
    }
}

/// Reads every key through every running node, and checks that no read waits for the stopped one.
fn hedged_reads_beside_a_stopped_node(nodes: usize, [replicas, write, read]: [&str; 3]) -> u64 {
    // The node is not declared dead meanwhile, and a read that waits for it takes the whole timeout.
    let patience = ["--dead-after", "60s", "--operation-timeout", "20s"];
    let quorums = ["--replicas", replicas, "--write-quorum", write, "--read-quorum", read];
    let mut cluster = Cluster::form(nodes, &[&quorums[..], &patience].concat());
    store_all(&cluster, replicas.parse().expect("a number"));
    cluster.nodes[nodes - 1].freeze();
    let starved = || cluster.up().map(|node| node.process().waited_for_cpu("")).sum::<Duration>();
    let (mut slowest, starved_before) = (Duration::ZERO, starved());
    for node in cluster.up() {
        let mut client = node.client();
        for number in 0..KEYS {
            let begun = Instant::now();
            assert!(client.ask(&format!("get {}", key(number))).starts_with("VALUE "));
            assert_eq!((client.line(), client.line()), (number.to_string(), "END".into()));
            assert!(client.ask(&format!("mg {} v", key(number))).starts_with("VA "));
            client.line();
            slowest = slowest.max(begun.elapsed());
        }
    }
    println!("{replicas} replicas: the slowest of {KEYS} reads took {slowest:?}");
    // Time for which a busy machine kept the nodes off the CPU does not count, up to a limit
    // that keeps the bound well below the operation timeout.
    let starved = starved().saturating_sub(starved_before).min(Duration::from_secs(7));
    assert!(slowest < Duration::from_secs(3) + starved, "a read took {slowest:?}");
    let hedged = cluster.up().map(|node| node.stat("hedged")).sum();
    cluster.nodes[nodes - 1].resume();
    hedged
}
