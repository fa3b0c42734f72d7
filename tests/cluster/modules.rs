//! Tests JSON documents, Bloom filters, rate limits and deletion by pattern in each kind of cluster.

use ringlane_harness::cluster::Cluster;
use ringlane_harness::wait_for;

use crate::THREE_COPIES;
use crate::admin::ringlane;
use crate::routers::router_of;
use crate::transactions::say;

const KEYS: usize = 40;

/// Writes and deletes through a router and every node.
fn write_and_delete(cluster: &Cluster, flags: &[&str]) {
    let router = router_of(cluster, "router", flags);
    for (round, node) in cluster.nodes.iter().chain([&router]).enumerate() {
        let client = &mut node.client();
        for key in 0..KEYS {
            say(client, &[&format!(r#"JSON.SET d{key} $ {{"n":0}} NX"#)]);
            let sum = say(client, &[&format!("JSON.NUMINCRBY d{key} .n 1")]);
            assert_eq!(sum, [(round + 1).to_string()]);
            assert_eq!(say(client, &[&format!("BF.ADD f{key} item{round}")]), [":1"]);
            assert_eq!(say(client, &[&format!("CL.THROTTLE old:{key} 0 1 9999")])[0], ":0");
        }
        let address = node.address().to_string();
        let delete = |flags: &[&str]| {
            let words = [&["delete", "--match", "old:*", "--address", &address], flags].concat();
            String::from_utf8(ringlane(&words).stdout).expect("text")
        };
        let listed = delete(&["--dry-run"]);
        assert!(listed.contains("old:7\n") && listed.ends_with("would delete 40 keys\n"));
        assert_eq!(delete(&[]), "deleted 40 keys\n");
        assert_eq!(delete(&[]), "deleted 0 keys\n");
    }
}

fn survive_a_failure(mut cluster: Cluster, victim: usize) {
    cluster.nodes[victim].kill();
    let client = &mut cluster.nodes[(victim + 1) % 3].client();
    for key in 0..KEYS {
        wait_for("the document", || say(client, &[&format!("JSON.GET d{key} .n")]) == ["4"]);
        let command = format!("BF.MEXISTS f{key} item0 item1 item2 item3");
        assert_eq!(say(client, &[&command]), [":1"; 4]);
    }
}

#[test]
fn a_cache_has_them_at_every_node() {
    write_and_delete(&Cluster::form(3, &[]), &[]);
}

#[test]
fn a_store_keeps_them_when_its_leader_fails() {
    let cluster = Cluster::form_log(3, &[]);
    write_and_delete(&cluster, &[&THREE_COPIES[..], &["--pinned-databases", "all"]].concat());
    let leader = cluster.leader();
    survive_a_failure(cluster, leader);
}

#[test]
fn a_sharded_store_keeps_them_when_a_node_fails() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    write_and_delete(&cluster, &THREE_COPIES);
    survive_a_failure(cluster, 0);
}
