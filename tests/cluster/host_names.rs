//! Tests nodes that address each other, and themselves, by host names that resolve only later.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use ringlane_harness::cluster::{CLUSTER_PORT, Cluster, Node};
use ringlane_harness::{loopback, require, wait_for};

/// Runs the rest of the command with a hosts file of its own.
const WITH_HOSTS: &str = "mount --bind \"$0\" /etc/hosts && exec \"$@\"";

/// A hosts file without a host; `None` where a process cannot have one of its own.
fn hosts_file(name: &str) -> Option<PathBuf> {
    let path = std::env::temp_dir().join(format!("ringlane-{name}-{}", std::process::id()));
    fs::write(&path, "").expect("a temporary file");
    let mut tried = Command::new("unshare");
    tried.args(["-m", "sh", "-c", WITH_HOSTS]).arg(&path).arg("true");
    let is_possible = tried.output().is_ok_and(|output| output.status.success());
    require!(is_possible, "permission to create a mount namespace");
    Some(path)
}

#[test]
fn nodes_wait_for_their_own_names_and_for_those_of_listed_members() {
    let Some(hosts) = hosts_file("hosts") else { return };
    let prefix = ["unshare", "-m", "sh", "-c", WITH_HOSTS, hosts.to_str().expect("a plain path")];
    let ips = [loopback(), loopback()];
    let names = [0, 1].map(|number| format!("node-{number}.ringlane.test:{CLUSTER_PORT}"));
    let members = format!("n0={},n1={}", names[0], names[1]);
    let mut nodes: Vec<Node> = Vec::new();
    for (number, ip) in ips.into_iter().enumerate() {
        let flags = ["--members", &members, "--cluster-advertise", &names[number], "-m", "64"];
        nodes.push(Node::new_at(ip, &prefix, &format!("n{number}"), None, &flags));
    }
    nodes.iter_mut().for_each(Node::start);
    for (node, name) in nodes.iter().zip(&names) {
        let waits = format!("no cluster yet: waiting for this node's own name, {name}");
        wait_for("a word about the name", || node.log().contains(&waits));
        let reply = node.client().try_store("key", b"too early");
        assert!(reply.starts_with("SERVER_ERROR"), "{reply}");
    }
    // A node can shut down although no other node has ever known it.
    assert_eq!(nodes[1].leave().0.code(), Some(0), "{}", nodes[1].log());
    nodes[1].start();
    let lines = ips.iter().enumerate().map(|(at, ip)| format!("{ip} node-{at}.ringlane.test\n"));
    fs::write(&hosts, lines.collect::<String>()).expect("it was written before");
    let cluster = Cluster::joined(nodes);
    cluster.nodes[0].client().store("key", b"value");
    assert_eq!(cluster.nodes[1].client().fetch("key").as_deref(), Some(&b"value"[..]));
    assert!(cluster.nodes[0].view().contains_key("member:n1:state"));
    let mut compact = cluster.nodes[0].client();
    compact.send(&[0x82, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    let header = compact.take(12);
    let list = compact.take(u16::from_le_bytes([header[4], header[5]]).into());
    let topology = ringlane_protocol::compact::Topology::from_bytes(&list).expect("a list");
    assert_eq!(
        topology.host_names,
        [("n0", "node-0.ringlane.test"), ("n1", "node-1.ringlane.test")]
    );
    fs::remove_file(hosts).expect("it is still there");
}

#[test]
fn a_strict_cluster_forms_despite_a_stale_name_and_addresses_of_the_other_family() {
    let Some(hosts) = hosts_file("stale-hosts") else { return };
    let prefix = ["unshare", "-m", "sh", "-c", WITH_HOSTS, hosts.to_str().expect("a plain path")];
    let publish = |ips: &[_]| {
        let lines = ips
            .iter()
            .enumerate()
            .map(|(at, ip)| format!("{ip} node-{at}.ringlane.test\n{ip} all.ringlane.test\n"));
        let text = lines.collect::<String>() + "::1 all.ringlane.test\n";
        fs::write(&hosts, text).expect("it was written before");
    };
    let ips = [loopback(), loopback(), loopback()];
    publish(&[ips[0], ips[1], loopback()]);
    let join = format!("all.ringlane.test:{CLUSTER_PORT}");
    let mut nodes: Vec<Node> = Vec::new();
    for (number, ip) in ips.into_iter().enumerate() {
        let name = format!("node-{number}.ringlane.test:{CLUSTER_PORT}");
        let flags = [&["--join", &join, "--cluster-advertise", &name], &crate::THREE_COPIES[..]];
        nodes.push(Node::new_at(ip, &prefix, &format!("n{number}"), None, &flags.concat()));
    }
    nodes.iter_mut().for_each(Node::start);
    wait_for("a word about the name", || nodes[2].log().contains("this node's address instead of"));
    publish(&ips);
    let cluster = Cluster::joined(nodes);
    cluster.nodes[2].client().store("key", b"value");
    assert_eq!(cluster.nodes[0].client().fetch("key").as_deref(), Some(&b"value"[..]));
    fs::remove_file(hosts).expect("it is still there");
}
