//! Tests backed keys in clusters.

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::wait_for;
use ringlane_types::backing::WorkKind::{Delete, Store};

use super::sidecar::Sidecar;
use super::{BACKED, assert_lines, begin};

const THREE_COPIES: [&str; 6] = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"];

fn check_all(count: usize, flags: &[&str]) {
    let cluster = Cluster::form(count, &[&BACKED, flags].concat());
    let addresses = cluster.addresses();
    let (pair, mut sidecar) = ([addresses[0], addresses[1]], Sidecar::of(&addresses));
    super::check_write_behind(pair, &mut sidecar);
    super::check_write_through(pair, &mut sidecar);
    super::check_read_through(&addresses, &mut sidecar);
}

#[test]
fn any_node_of_a_replicated_cluster_serves_backed_keys() {
    check_all(4, &THREE_COPIES);
}

#[test]
fn any_node_of_a_cluster_without_replicas_serves_backed_keys() {
    check_all(3, &["--replicas", "1"]);
}

#[test]
fn a_replica_hands_out_the_dirty_records_of_a_dead_node() {
    let mut cluster = Cluster::form(3, &[&BACKED[..], &THREE_COPIES].concat());
    let addresses = cluster.addresses();
    assert_lines(&mut begin(addresses[0], "SET b:1 1;DEL b:2"), "+OK :0");
    cluster.nodes[0].kill();
    let mut sidecar = Sidecar::of(&addresses[1..]);
    let taken = sidecar.take_all(2);
    assert_eq!([taken[0].kind, taken[1].kind], [Store, Delete]);
}

#[test]
fn a_new_node_receives_dirty_records() {
    let mut cluster = Cluster::form(1, &[&BACKED[..], &["--replicas", "1"]].concat());
    let mut client = cluster.nodes[0].client();
    (0..20).for_each(|number| client.store(&format!("b:{number}"), b"1"));
    cluster.grow();
    cluster.wait_ready();
    assert!(cluster.nodes[0].leave().0.success());
    Sidecar::of(&[cluster.nodes[1].address()]).take_all(20);
}

#[test]
fn a_node_with_other_prefixes_is_refused() {
    let cluster = Cluster::form(1, &BACKED);
    let mut other = Node::new("other", Some(&cluster.nodes[0]), &BACKED[..2]);
    other.spawn();
    wait_for("the refusal", || other.log().contains("--backed"));
}
