//! Tests cluster identity: separate clusters stay apart, and a minority waits for the majority or
//! for the operator.

use std::net::IpAddr;

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::loopback;

use crate::admin::{refused, shown};
use crate::restarts::{Disks, KEYS, expect, set, strict, wait_until_said};

const DURABLE: [&str; 7] =
    ["--log-dir", "--fsync", "always", "--dead-after", "3s", "--forget-after", "4s"];

#[test]
fn a_node_with_data_of_another_cluster_is_refused_and_keeps_the_data() {
    let (disks, flags) = (Disks::new("foreign"), ["--snapshot-dir"]);
    let mut former = disks.cluster(1, &flags);
    assert!(former.nodes[0].leave().0.success());
    let ip = loopback();
    let other = Cluster::of(vec![disks.node("first", ip, &[], &flags)]);
    let mut stray = disks.node("n0", loopback(), &[ip], &flags);
    stray.start();
    wait_until_said(&stray, "its cluster id differs");
    expect(&other.nodes[0], 0..KEYS, None);
    assert!(stray.leave().0.success());
    former.nodes[0].start();
    former.wait_ready();
    expect(&former.nodes[0], 0..KEYS, Some("old"));
}

#[test]
fn clusters_stay_apart_when_a_node_gets_the_address_of_a_dead_stranger() {
    let (disks, flags) = (["ours", "theirs"].map(Disks::new), strict(&["--log-dir"]));
    let [mut ours, mut theirs] = disks.each_ref().map(|disks| disks.cluster(3, &flags));
    set(&theirs.nodes[0], 0..KEYS, "new");
    let ip = |node: &Node| match node.address().ip() {
        IpAddr::V4(ip) => ip,
        IpAddr::V6(_) => unreachable!("test nodes use IPv4"),
    };
    ours.nodes[2].kill();
    ours.wait_state(2, "dead");
    assert!(theirs.nodes[2].leave().0.success());
    theirs.nodes[2] = disks[1].node("n2", ip(&ours.nodes[2]), &[ip(&theirs.nodes[0])], &flags);
    theirs.nodes[2].start();
    wait_until_said(&theirs.nodes[2], "its cluster id differs");
    theirs.wait_ready();
    ours.up().for_each(|node| expect(node, 0..KEYS, Some("old")));
    theirs.up().for_each(|node| expect(node, 0..KEYS, Some("new")));
}

#[test]
fn a_minority_neither_writes_nor_bootstraps_and_the_majority_keeps_its_data() {
    let disks = Disks::new("minority");
    let mut cluster = disks.cluster(5, &strict(&DURABLE));
    cluster.nodes[2..].iter_mut().for_each(Node::freeze);
    // The list of members may have dropped the first dead node before the last one is noticed.
    for node in cluster.up() {
        (2..5).for_each(|at| wait_until_said(node, &format!("node n{at} is dead")));
        wait_until_said(node, "no majority without");
    }
    let mut client = cluster.nodes[0].client();
    for key in 0..30 {
        let reply = client.try_store(&format!("minority:{key}"), b"new");
        assert!(reply.starts_with("SERVER_ERROR"), "{reply}");
    }
    cluster.nodes[..2].iter_mut().for_each(Node::kill);
    cluster.nodes[..2].iter_mut().for_each(Node::start);
    wait_until_said(&cluster.nodes[0], "n2, n3, n4, which held data");
    cluster.nodes[2..].iter_mut().for_each(Node::resume);
    cluster.wait_ready();
    expect(&cluster.nodes[4], 0..KEYS, Some("old"));
}

#[test]
fn the_operator_bootstraps_a_minority_whose_majority_is_lost() {
    let disks = Disks::new("survivor");
    let flags = [&DURABLE[..], &["--replicas", "3", "--write-quorum", "3", "--read-quorum", "1"]];
    let mut cluster = disks.cluster(3, &flags.concat());
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    wait_until_said(&cluster.nodes[0], "no majority without");
    assert!(cluster.nodes[0].leave().0.success());
    cluster.nodes[0].start();
    let survivor = &cluster.nodes[0];
    wait_until_said(survivor, "n1, n2, which held data");
    assert!(refused(survivor, &["forget", "n1", "--yes"]).contains("--force"));
    assert!(shown(survivor, &["forget", "n1", "--yes", "--force"]).contains("waiting for n2"));
    shown(survivor, &["forget", "n2", "--yes", "--force"]);
    cluster.wait_ready();
    expect(survivor, 0..KEYS, Some("old"));
}
