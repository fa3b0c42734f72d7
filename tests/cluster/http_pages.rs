//! Tests the cluster's pages on the HTTP port, and the field `repaired`.

use std::net::TcpStream;

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::http::ask;
use ringlane_harness::{Client, wait_for};
use serde_json::{Value, json};

use crate::LONG_TIMEOUTS;
use crate::routers::form;

const HTTP_PORT: u16 = 8312;

fn connect(node: &Node) -> Client {
    Client::new(TcpStream::connect((node.address().ip(), HTTP_PORT)).expect("it listens"))
}

fn get(client: &mut Client, target: &str) -> Value {
    ask(client, &format!("GET {target}"), "Accept: application/json", b"").json()
}

#[test]
fn the_pages_count_nodes_and_sample_keys() {
    let mut cluster = form(2, &["--http-port", &HTTP_PORT.to_string()]);
    let mut http = connect(&cluster.nodes[0]);
    assert_eq!(get(&mut http, "/cluster/distribution")["nodes"].as_array().map(Vec::len), Some(2));
    cluster.grow();
    cluster.wait_ready();
    let page = get(&mut http, "/cluster/distribution");
    let nodes = page["nodes"].as_array().expect("a list");
    assert_eq!(nodes.len(), 3, "the page follows the ring");
    let sampled = |node: &Value| node["sampled"].as_u64().expect("a count");
    assert_eq!(
        (&page["sampleSize"], nodes.iter().map(sampled).sum()),
        (&json!(10_000), 10_000_u64)
    );
    for node in nodes {
        let share = node["keys"].as_f64().expect("a share");
        assert!((sampled(node) as f64 / 10_000.0 - share).abs() < 0.03, "{node}");
    }
    let mut counts = || {
        let page = get(&mut http, "/cluster/status");
        json!([page["totalNodes"], page["healthyNodes"]])
    };
    wait_for("three healthy nodes", || counts() == json!([3, 3]));
    cluster.nodes[2].kill();
    wait_for("two healthy nodes", || counts() == json!([3, 2]));
}

#[test]
fn only_a_read_that_updates_a_replica_is_marked_as_repaired() {
    let port = HTTP_PORT.to_string();
    let node = |id, join, memory| {
        let flags = ["--replicas", "2", "-t", "1", "-m", memory, "--http-port", &port];
        Node::new(id, join, &[&flags[..], &LONG_TIMEOUTS].concat())
    };
    let first = node("a", None, "128");
    let (second, small) = (node("b", Some(&first), "128"), node("small", Some(&first), "16"));
    let cluster = Cluster::of(vec![first, second, small]);
    let mut clients = Vec::from_iter(cluster.nodes.iter().map(connect));
    let put = |client: &mut Client, key: usize| {
        let line = format!("PUT /cache/{key}?consistency=all");
        assert_eq!(ask(client, &line, "", &[b'v'; 50_000]).status, 204);
    };
    let is_repaired = |client: &mut Client, key: usize| {
        let found = get(client, &format!("/cache/{key}?consistency=all"));
        found["repaired"].as_bool().unwrap_or_else(|| panic!("{key}: {found}"))
    };
    for key in 0..12 {
        put(&mut clients[0], key);
        assert!(!is_repaired(&mut clients[key % 3], key), "both replicas are current");
    }
    // The small node evicts most of its copies.
    (12..1200).for_each(|key| put(&mut clients[0], key));
    for (number, client) in clients.iter_mut().enumerate() {
        let keys = (100 + number..400).step_by(3);
        let outcomes = Vec::from_iter(keys.map(|key| [(); 2].map(|()| is_repaired(client, key))));
        assert!(outcomes.contains(&[true, false]), "through node {number}: {outcomes:?}");
        assert!(outcomes.contains(&[false, false]), "a third of the keys is on the large nodes");
        assert!(!outcomes.contains(&[false, true]), "through node {number}: {outcomes:?}");
    }
}
