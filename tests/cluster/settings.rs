//! Tests runtime changes to the settings of one member and of the whole cluster.

use std::net::TcpStream;

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{Client, http, resp, wait_for};

fn patch(node: &Node, settings: &str) -> (u16, String) {
    let mut client = Client::new(TcpStream::connect(node.admin_address()).expect("it listens"));
    let reply = http::ask(&mut client, "PATCH /config", "", settings.as_bytes());
    (reply.status, String::from_utf8(reply.body).expect("text"))
}

#[test]
fn the_members_agree_on_higher_quorums_and_take_them_back() {
    let flags = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"];
    let mut cluster = Cluster::form(3, &flags);
    let agreed = |cluster: &Cluster, write: u64| {
        wait_for("all to know", || cluster.up().all(|node| node.stat("write_quorum") == write));
    };
    assert_eq!(patch(&cluster.nodes[0], r#"{"write-quorum": 1}"#).0, 400);
    assert_eq!(patch(&cluster.nodes[0], r#"{"write-quorum": 3, "memory": "x"}"#).0, 400);
    let mut client = cluster.nodes[1].client();
    client.send(&resp::command(&["CONFIG", "SET", "write-quorum", "3"]));
    assert!(client.line().contains("use PATCH /config"));
    let mut client = cluster.nodes[1].client();
    assert_eq!(cluster.nodes[0].stat("write_quorum"), 2);

    wait_for("an agreement", || patch(&cluster.nodes[0], r#"{"write-quorum": 3}"#).0 == 200);
    agreed(&cluster, 3);
    cluster.nodes[2].kill();
    // The kernel closes the listeners of a ring some time after its process has ended.
    wait_for("its port to close", || TcpStream::connect(cluster.nodes[2].address()).is_err());
    cluster.nodes[2].start();
    cluster.wait_ready();
    agreed(&cluster, 3);
    wait_for("a write on all three", || client.try_store("key", b"1") == "STORED");

    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    assert!(client.try_store("other", b"2").starts_with("SERVER_ERROR"));
    assert_eq!(client.fetch("key").as_deref(), Some(&b"1"[..]));
    let master = |cluster: &Cluster| cluster.nodes[1].client().ask("SENTINEL MASTERS");
    wait_for("Sentinel to name no master", || master(&cluster) == "*0");
    let (status, why) = patch(&cluster.nodes[1], r#"{"write-quorum": 2, "read-quorum": 3}"#);
    assert!(status == 409 && why.contains("2 of 3 are alive"), "{why}");
    wait_for("an agreement", || patch(&cluster.nodes[1], r#"{"write-quorum": 2}"#).0 == 200);
    agreed(&cluster, 2);
    wait_for("a write on two", || client.try_store("other", b"2") == "STORED");
    wait_for("Sentinel to name a master", || master(&cluster) != "*0");
}

#[test]
fn a_key_is_hot_by_the_threshold_of_the_moment() {
    let cluster = Cluster::form(2, &["--hot-key-threshold", "1000000"]);
    let (node, mut client) = (&cluster.nodes[0], cluster.nodes[0].client());
    let keys: Vec<_> = (0..20).map(|number| format!("k{number}")).collect();
    keys.iter().for_each(|key| client.store(key, b"v"));
    let mut forwarded = || {
        let before = node.stat("forwarded");
        keys.iter().for_each(|key| (0..30).for_each(|_| assert!(client.fetch(key).is_some())));
        node.stat("forwarded") - before
    };
    let without_copies = forwarded();
    let (status, body) = patch(node, r#"{"hot-key-threshold": 3, "rebalance-rate": "2MiB"}"#);
    assert!(status == 200 && body.contains("32MiB"), "{body}");
    wait_for("copies to answer", || forwarded() < without_copies / 2);
}
