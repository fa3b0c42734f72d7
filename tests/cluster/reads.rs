//! Tests read routing and consistency: zones, hot keys, and per-connection consistency levels.

use crate::THREE_COPIES;
use crate::admin::shown;
use crate::topology::hello;
use ringlane_harness::cluster::{BOTH_PROTOCOLS, Cluster, Node};
use ringlane_harness::{Client, http, resp, wait_for};
use ringlane_protocol::compact::Topology;

/// The replicas of `key` as `node` shows them.
fn replicas(node: &Node, key: &str) -> Vec<String> {
    shown(node, &["ring", key]).split_whitespace().skip(2).map(str::to_owned).collect()
}

/// How many requests each node serves for others while node `through` reads `key` 300 times.
fn served(cluster: &Cluster, through: usize, key: &str) -> Vec<u64> {
    let counts = || cluster.up().map(|node| node.stat("served")).collect::<Vec<_>>();
    let (before, mut client) = (counts(), cluster.nodes[through].client());
    (0..300).for_each(|_| assert_eq!(client.fetch(key).as_deref(), Some(&b"x"[..])));
    counts().iter().zip(before).map(|(after, before)| after - before).collect()
}

#[test]
fn replicas_are_in_different_zones_and_reads_stay_in_their_own() {
    let mut nodes: Vec<Node> = Vec::new();
    for (id, zone) in [("e0", "east"), ("e1", "east"), ("w0", "west"), ("w1", "west")] {
        let flags =
            ["-t", "1", "-m", "64", "--replicas", "2", "--write-quorum", "2", "--zone", zone];
        nodes.push(Node::new(id, nodes.first(), &flags));
    }
    let cluster = Cluster::of(nodes);
    let east = &cluster.nodes[0];
    assert_eq!(shown(east, &["status"]).lines().filter(|line| line.ends_with(" west")).count(), 2);
    let mut redis = east.client();
    redis.send(&[&["HELLO"][..], &["INFO", "server"], &["QUIT"]].map(resp::command).concat());
    let reported = String::from_utf8(redis.rest()).expect("text");
    assert!(
        reported.contains("availability_zone\r\n$4\r\neast") && reported.contains("zone:east"),
        "{reported}"
    );
    let placed: Vec<_> = (0..20).map(|key| (key, replicas(east, &key.to_string()))).collect();
    assert!(placed.iter().all(|(_, nodes)| nodes[0][..1] != nodes[1][..1]), "{placed:?}");
    let (key, _) = placed.iter().find(|(_, nodes)| nodes[1] == "e1").expect("a quarter of them");
    east.client().store(&key.to_string(), b"x");
    // With several groups, the leader serves a key that has just changed.
    served(&cluster, 0, &key.to_string());
    let served = served(&cluster, 0, &key.to_string());
    assert!(served[1] >= 250 && served[2] + served[3] <= 50, "{served:?}");
}

#[test]
fn reads_through_a_node_without_a_copy_are_spread_over_the_replicas() {
    for protocol in BOTH_PROTOCOLS {
        let cluster = Cluster::form_by(protocol, 4, &THREE_COPIES);
        let holders = replicas(&cluster.nodes[0], "key");
        let other = cluster.nodes.iter().position(|node| !holders.contains(&node.id)).expect("one");
        cluster.nodes[other].client().store("key", b"x");
        let served = served(&cluster, other, "key");
        // A leader confirms a read by its lease, while any other replica would have to ask a second one.
        let expected = if cluster.nodes[0].has_groups() { 1 } else { 3 };
        assert_eq!(served.iter().filter(|count| **count >= 50).count(), expected, "{served:?}");
    }
}

/// Reads `key` a thousand times in one go, and demands `value`.
fn read_often(client: &mut Client, key: &str, value: u32) {
    client.send(format!("get {key}\r\n").repeat(1000).as_bytes());
    let expected = format!("VALUE {key} 0 4\r\n{value:04}\r\nEND\r\n");
    let replies = client.take(1000 * expected.len());
    let right =
        replies.chunks(expected.len()).take_while(|reply| *reply == expected.as_bytes()).count();
    let rest = replies[right * expected.len()..].escape_ascii().to_string();
    assert!(right == 1000, "read {right} does not show {value}: {rest:.200}");
}

#[test]
fn a_hot_key_is_leased_never_stale_and_told_to_clients() {
    let leases = ["--hot-key-threshold", "20", "--hot-key-lease", "1s"];
    let cluster = Cluster::form(4, &[&THREE_COPIES[..], &leases].concat());
    let mut clients: Vec<Client> = cluster.up().map(Node::client).collect();
    let mut value = 0;
    wait_for("leases on all nodes", || {
        value += 1;
        clients[value as usize % 4].store("hot", format!("{value:04}").as_bytes());
        let begun = std::time::Instant::now();
        while begun.elapsed().as_millis() < 1200 {
            clients.iter_mut().for_each(|client| read_often(client, "hot", value));
        }
        value > 2 && cluster.up().all(|node| node.stat("leased_reads") > 0)
    });
    // The leases of a leader last only milliseconds.
    wait_for("a write to revoke a lease", || {
        for (reader, writer) in [(0, 1), (1, 2), (2, 3), (3, 0)] {
            read_often(&mut clients[reader], "hot", value);
            value += 1;
            clients[writer].store("hot", format!("{value:04}").as_bytes());
        }
        cluster.up().any(|node| node.stat("leases_revoked") > 0)
    });
    let before = cluster.nodes[0].stat("leased_reads");
    wait_for("a meta get under a lease", || {
        (0..50).for_each(|_| assert_eq!(clients[0].ask("mg hot s"), "HD s4"));
        cluster.nodes[0].stat("leased_reads") > before
    });
    wait_for("one list of the cluster", || {
        let keys = clients[1].stats_of("hotkeys");
        let rate = |name: &str| keys.get(name).map_or(0.0, |rate| rate.parse().expect("a number"));
        rate("cluster:hotkey:0:per_second") > 2.0 * rate("hotkey:0:per_second")
    });
    wait_for("a route of the key through a node that nobody asks for it", || {
        read_often(&mut clients[0], "hot", value);
        let list = hello(&cluster.nodes[3]);
        let routes = Topology::from_bytes(&list).expect("a list of tags").hot_keys;
        matches!(routes[..], [route] if route.readers == 6)
    });
}

#[test]
fn a_connection_chooses_its_consistency_and_a_minority_marks_what_is_stale() {
    let mut cluster = Cluster::form(3, &THREE_COPIES);
    let mut client = cluster.nodes[0].client();
    assert!(client.ask("consistency most").starts_with("CLIENT_ERROR use one, quorum"));
    assert_eq!(client.ask("consistency all"), "OK");
    client.store("key", b"x");
    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    assert_eq!(client.ask("mg key"), "SERVER_ERROR quorum not reached: needed 3, reached 2");
    assert_eq!(client.ask("consistency stale noreply\r\nmg key"), "HD");
    cluster.nodes[1].kill();
    cluster.wait_state(1, "dead");
    assert_eq!(client.ask("mg key"), "HD X");
    assert_eq!(client.fetch("key").as_deref(), Some(&b"x"[..]));
    assert!(client.try_store("key", b"y").starts_with("SERVER_ERROR quorum not reached"));
    assert!(client.ask("consistency default noreply\r\nmg key").starts_with("SERVER_ERROR quorum"));
    assert_eq!(client.ask("consistency one noreply\r\nmg key"), "HD");

    let mut redis = cluster.nodes[0].client();
    let mut ask = |words: &[&str]| {
        redis.send(&resp::command(words));
        redis.line()
    };
    for undo in ["READWRITE", "RESET"] {
        assert_eq!((ask(&["READONLY"]), ask(&["EXISTS", "key"])), ("+OK".into(), ":1".into()));
        assert!(ask(&["SET", "key", "y"]).starts_with('-'), "writes still need their quorum");
        assert!(ask(&[undo]).starts_with('+') && ask(&["EXISTS", "key"]).starts_with('-'));
    }
}

#[test]
fn a_stale_read_finds_the_one_replica_that_runs() {
    let patient = [&THREE_COPIES[..], &["--stale-reads", "--dead-after", "60s"]].concat();
    let mut cluster = Cluster::form(4, &patient);
    let mut client = cluster.nodes[0].client();
    client.ask("consistency all");
    (0..20).for_each(|key| client.store(&key.to_string(), b"x"));
    client.ask("consistency default");
    cluster.nodes[2..].iter_mut().for_each(Node::freeze);
    (0..20).for_each(|key| assert!(client.ask(&format!("mg {key}")).starts_with("HD"), "{key}"));
}

#[test]
fn all_reads_may_be_stale_where_the_node_is_told_so() {
    let flags = ["--replicas", "2", "--write-quorum", "2", "--read-quorum", "2", "--stale-reads"];
    let mut cluster = Cluster::form(2, &flags);
    let mut client = cluster.nodes[0].client();
    client.store("key", b"x");
    cluster.nodes[1].freeze();
    assert_eq!(client.ask("mg key"), "HD X");
    assert_eq!(cluster.nodes[0].stat("stale_reads"), 1);
}

#[test]
fn a_batch_of_http_is_replicated_and_tells_of_each_operation() {
    use ringlane_harness::http::{ask, ask_json, batch};
    use serde_json::json;
    let flags = [&THREE_COPIES[..], &["--http-port", "8311"]].concat();
    let mut cluster = Cluster::form(4, &flags);
    let [mut one, mut other] = [0, 1].map(|node| {
        let socket = std::net::TcpStream::connect((cluster.nodes[node].address().ip(), 8311));
        Client::new(socket.expect("it listens"))
    });
    let value = |key: usize| format!("{key:02}").repeat(1 + key * 100);
    let op = |op, key: usize| json!({ "op": op, "key": key.to_string() });
    let set = |key: usize| json!({ "op": "set", "key": key.to_string(), "value": value(key) });
    let written = batch(&mut one, &(0..40).map(set).collect::<Vec<_>>());
    assert_eq!(ask(&mut other, "GET /cache/39", "Range: bytes=-3", b"").body, b"939");
    let uses = (0..40).flat_map(|key| ["get", "delete", "get"].map(|it| op(it, key)));
    for (key, reported) in batch(&mut other, &uses.collect::<Vec<_>>()).chunks(3).enumerate() {
        assert_eq!(
            [&written[key]["nodesUpdated"], &reported[0]["replicas"], &reported[1]["nodesUpdated"]],
            [2; 3]
        );
        assert!(
            reported[0]["value"] == value(key) && reported[0]["version"] == written[key]["version"]
        );
        assert_eq!(reported[2]["status"], 404);
    }
    cluster.nodes[3].kill();
    cluster.wait_state(3, "dead");
    let body = json!({ "operations": (0..40).map(set).collect::<Vec<_>>() });
    let page = ask_json(&mut one, "POST /cache/batch?consistency=all", &body).json();
    let results = page["results"].as_array().expect("a list");
    let count = |field: &str, value: u16| results.iter().filter(|it| it[field] == value).count();
    let (done, failed) = (count("nodesUpdated", 3), count("status", 503));
    assert!(done > 0 && failed > 0 && done + failed == 40, "{page}");
}

#[test]
fn a_request_of_http_chooses_its_consistency_and_hears_of_replicas() {
    let flags = [&THREE_COPIES[..], &["--http-port", "8310"]].concat();
    let mut cluster = Cluster::form(3, &flags);
    let socket = std::net::TcpStream::connect((cluster.nodes[0].address().ip(), 8310));
    let mut client = Client::new(socket.expect("it listens"));
    let mut ask = |method: &str, consistency: &str| {
        let line = format!("{method} /cache/key?consistency={consistency}");
        let reply = http::ask(&mut client, &line, "", b"");
        (reply.status, reply.number("Ringlane-Replicas"), reply.field("Ringlane-Stale").is_some())
    };
    assert_eq!(ask("PUT", "all"), (204, Some(3), false));
    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    assert_eq!(ask("GET", "all"), (503, None, false));
    assert_eq!(ask("GET", "stale"), (200, Some(2), false));
    cluster.nodes[1].kill();
    cluster.wait_state(1, "dead");
    assert_eq!(ask("GET", "default"), (503, None, false));
    assert_eq!(ask("GET", "stale"), (200, Some(1), true));
    assert_eq!(ask("GET", "one"), (200, Some(1), false));
    assert_eq!(ask("DELETE", "stale"), (503, None, false));
}
