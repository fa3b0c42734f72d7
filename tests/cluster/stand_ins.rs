//! Tests two replicas with a write quorum of 2 and a read quorum of 1, with and without
//! `--stand-ins`.

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::wait_for;

use crate::admin::shown;
use crate::routers::{PATIENT, form};
use crate::transactions::say;

const TWO_COPIES: [&str; 6] = ["--replicas", "2", "--write-quorum", "2", "--read-quorum", "1"];
const KEYS: usize = 300;

fn with_stand_ins(timers: &[&str]) -> Cluster {
    let cluster = Cluster::form(3, &[&TWO_COPIES[..], &["--stand-ins"], timers].concat());
    assert_eq!(failed_writes(&cluster.nodes[0], "first"), 0);
    cluster
}

fn failed_writes(node: &Node, value: &str) -> usize {
    let mut client = node.client();
    (0..KEYS)
        .filter(|key| client.try_store(&format!("key{key}"), value.as_bytes()) != "STORED")
        .count()
}

fn all_have(node: &Node, value: &str) -> bool {
    let mut client = node.client();
    (0..KEYS).all(|key| client.fetch(&format!("key{key}")).as_deref() == Some(value.as_bytes()))
}

#[test]
fn without_stand_ins_a_dead_node_blocks_writes_until_it_is_forgotten() {
    let mut cluster = form(3, &TWO_COPIES);
    assert_eq!(failed_writes(&cluster.nodes[0], "first"), 0);
    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    let node = &cluster.nodes[0];
    assert!(all_have(node, "first"));
    let failed = failed_writes(node, "first");
    assert!((KEYS / 2..KEYS).contains(&failed), "{failed} writes failed");
    shown(node, &["forget", "n2", "--yes"]);
    cluster.wait_ready();
    assert!(cluster.up().all(|node| all_have(node, "first")));
    assert_eq!(failed_writes(node, "second"), 0);
}

#[test]
fn the_next_node_stands_in_for_a_killed_one_until_it_returns() {
    let mut cluster = with_stand_ins(&PATIENT);
    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    assert!(cluster.up().all(|node| all_have(node, "first")), "an empty stand-in causes no miss");
    assert_eq!(failed_writes(&cluster.nodes[1], "second"), 0);
    assert!(cluster.up().all(|node| all_have(node, "second")));
    cluster.nodes[2].start();
    cluster.wait_ready();
    assert!(cluster.up().all(|node| all_have(node, "second")));
    assert_eq!(failed_writes(&cluster.nodes[2], "third"), 0);
    assert!(cluster.up().all(|node| all_have(node, "third")));
}

#[test]
fn a_paused_node_returns_to_the_writes_of_its_stand_ins() {
    let timers = "--operation-timeout 60s --probe-period 250ms --dead-after 10s";
    let mut cluster = with_stand_ins(&Vec::from_iter(timers.split(' ')));
    let increment_all = |node: &Node, expected: u32| {
        let client = &mut node.client();
        for key in 0..30 {
            assert_eq!(say(client, &[&format!("INCR counter{key}")]), [format!(":{expected}")]);
        }
    };
    increment_all(&cluster.nodes[0], 1);
    cluster.nodes[2].freeze();
    cluster.wait_state(2, "dead");
    assert_eq!(failed_writes(&cluster.nodes[0], "second"), 0);
    increment_all(&cluster.nodes[1], 2);
    cluster.nodes[2].resume();
    cluster.wait_ready();
    for node in cluster.up() {
        let client = &mut node.client();
        wait_for("the links", || {
            (0..30).all(|key| client.try_store(&format!("probe{key}"), b"") == "STORED")
        });
    }
    increment_all(&cluster.nodes[2], 3);
    wait_for("anti-entropy", || cluster.up().all(|node| all_have(node, "second")));
}

#[test]
fn all_nodes_must_agree_on_stand_ins() {
    let cluster = Cluster::form(1, &TWO_COPIES);
    let flags = [&TWO_COPIES[..], &["--stand-ins", "-m", "64", "-t", "1"]].concat();
    let mut other = Node::new("other", cluster.nodes.first(), &flags);
    other.spawn().wait_for_log("--stand-ins is on here and off in the cluster");
}
