//! Tests discovery, registration and the published map against a real etcd.

use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use ringlane_etcd::LEASE_TTL;
use ringlane_harness::authority::Authority;
use ringlane_harness::cluster::{CLUSTER_PORT, Cluster, Node};
use ringlane_harness::etcd::Etcd;
use ringlane_harness::{
    free_port, judges, loopback, private_file, require, ringlane, scratch_dir, wait_for,
};
use serde_json::{Value, json};

use crate::THREE_COPIES;
use crate::routers::PATIENT;

/// Longer than a lease, and than the wait of a node for others to register.
const BEYOND_A_LEASE: Duration = Duration::from_secs(13);
const BOOTSTRAP: &str = "bootstrapping a cluster";

fn node_at(ip: Ipv4Addr, url: &str, id: &str, flags: &[&str]) -> Node {
    Node::new_at(
        ip,
        &[],
        id,
        None,
        &[&["-m", "64", "-t", "1", "--etcd", url][..], &PATIENT, flags].concat(),
    )
}

fn node(etcd: &Etcd, id: &str, flags: &[&str]) -> Node {
    node_at(loopback(), etcd.url(), id, flags)
}

/// A cluster that forms without the wait: its first node names itself, and the others find it.
fn quick_cluster(etcd: &Etcd, ids: &[&str], flags: &[&str]) -> Cluster {
    let ip = loopback();
    let own = format!("{ip}:{CLUSTER_PORT}");
    let first = node_at(ip, etcd.url(), ids[0], &[flags, &["--join", &own]].concat());
    let others = ids[1..].iter().map(|id| node(etcd, id, flags));
    Cluster::of([first].into_iter().chain(others).collect())
}

fn read(etcd: &Etcd, key: &str) -> Value {
    serde_json::from_str(&etcd.get(key)).unwrap_or_default()
}

fn ids(list: &Value) -> Vec<&str> {
    let mut ids =
        Vec::from_iter(list.as_array().into_iter().flatten().flat_map(|it| it["id"].as_str()));
    ids.sort_unstable();
    ids
}

/// Waits for a map of exactly these nodes.
#[track_caller]
fn map_of(etcd: &Etcd, key: &str, nodes: &[&str]) -> Value {
    let mut map = Value::Null;
    wait_for(&format!("a map of {nodes:?}"), || {
        map = read(etcd, key);
        ids(&map["nodes"]) == nodes
    });
    map
}

#[track_caller]
fn wait_until_awaiting(node: &Node, reason: &str) {
    wait_for(reason, || node.view().get("awaits").is_some_and(|it| it.contains(reason)));
}

fn publisher(etcd: &Etcd, cluster: &Cluster) -> usize {
    let mut found = None;
    wait_for("a publisher", || {
        let id = etcd.get("/cache/publisher");
        found = cluster.nodes.iter().position(|node| node.id == id);
        found.is_some()
    });
    found.expect("the wait has ended")
}

fn bootstraps(cluster: &Cluster) -> usize {
    cluster.nodes.iter().map(|node| node.log().matches(BOOTSTRAP).count()).sum()
}

#[test]
fn nodes_that_start_together_form_one_cluster_and_publish_its_map() {
    let etcd = require!(Etcd::start(), "etcd");
    etcd.ctl(&["put", "/cache/nodes/junk", "{\"role\": \"data\", \"cluster_id\": \"1\"}"]);
    let flags = [&THREE_COPIES[..], &["--ring-hash", "slots"]].concat();
    let mut router = node(&etcd, "r", &[&flags[..], &["--role", "router"]].concat());
    router.start();
    let mut cluster = Cluster::of(["a", "b", "c"].map(|id| node(&etcd, id, &flags)).into());
    assert_eq!(bootstraps(&cluster), 1);

    let map = map_of(&etcd, "/cache/config", &["a", "b", "c", "r"]);
    let is_current = || read(&etcd, "/cache/config")["version"] == cluster.nodes[0].stat("epoch");
    wait_for("the epoch as the version", is_current);
    assert_eq!(ids(&map["partitions"]), ["a", "b", "c"]);
    let ranges = map["partitions"].as_array().unwrap().iter().flat_map(|it| it["slots"].as_array());
    let slots = ranges.flatten().map(|it| it[1].as_u64().unwrap() - it[0].as_u64().unwrap() + 1);
    assert_eq!(slots.sum::<u64>(), 16_384);
    for (node, role) in cluster.nodes.iter().map(|it| (it, "data")).chain([(&router, "router")]) {
        let expected = json!([node.address().ip().to_string(), node.address().port(), role]);
        let shows_it = |it: &Value| json!([it["host"], it["port"], it["role"]]) == expected;
        wait_for("the node's address", || {
            let own = read(&etcd, &format!("/cache/nodes/{}", node.id));
            let is_mapped =
                read(&etcd, "/cache/config")["nodes"].as_array().unwrap().iter().any(shows_it);
            is_mapped && shows_it(&own) && own["cluster_id"] == map["cluster_id"]
        });
    }
    cluster.nodes[0].client().store("key", b"value");
    wait_for("the router", || router.client().ask("mg key v") == "VA 5");

    cluster.nodes.push(node(&etcd, "d", &flags));
    cluster.nodes[3].start();
    cluster.wait_ready();
    assert!(cluster.nodes[0].leave().0.success());
    let later = map_of(&etcd, "/cache/config", &["b", "c", "d", "r"]);
    assert!(later["version"].as_u64() > map["version"].as_u64());
    assert_eq!((&later["cluster_id"], bootstraps(&cluster)), (&map["cluster_id"], 1));
    wait_for("the key of the stopped node to go", || etcd.get("/cache/nodes/a").is_empty());
    router.kill();
    map_of(&etcd, "/cache/config", &["b", "c", "d"]);
}

#[test]
fn tls_a_login_and_a_prefix_work_and_no_log_shows_the_password() {
    let authority = Authority::new();
    let mut etcd = require!(Etcd::start_with_tls(&authority), "etcd");
    etcd.require_login("cache", "hunter2", "/shop/");
    let (ca, cert) = (authority.file(), authority.issue_unnamed("node"));
    let [right, wrong] = [("right", "cache:hunter2\n"), ("wrong", "cache:hunter3\n")]
        .map(|(name, login)| authority.write(name, login));
    let flags = |login| {
        let tls = ["--etcd-ca", &ca, "--etcd-cert", &cert, "--etcd-prefix", "/shop/"];
        [&tls[..], &["--etcd-login-file", login, "--log", "trace"]].concat()
    };
    let mut cluster = quick_cluster(&etcd, &["a", "b"], &flags(&right));
    map_of(&etcd, "/shop/config", &["a", "b"]);

    cluster.nodes.push(node(&etcd, "c", &flags(&wrong)));
    cluster.nodes[2].spawn().wait_for_log("authentication failed");
    authority.write("wrong", "cache:hunter2\n");
    map_of(&etcd, "/shop/config", &["a", "b", "c"]);
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("hunter")));
    assert_eq!(etcd.keys("/cache"), [""; 0]);
}

#[test]
fn unusable_settings_stop_the_start() {
    let listen = format!("127.0.0.1:{}", free_port());
    for (flags, complaint) in [
        (&["--etcd", "http://me:hunter2@127.0.0.1:1"][..], "--etcd-login-file"),
        (&["--etcd", "127.0.0.1:1"], "is not a URL"),
        (&["--etcd", "https://127.0.0.1:1"], "needs --etcd-ca"),
        (&["--etcd", "http://127.0.0.1:1", "--etcd-login-file", "/nonexistent"], "/nonexistent"),
        (&["--etcd-prefix", "/shop"], "without --etcd URL"),
    ] {
        let output = ringlane().args(["check", "--cluster-listen", &listen]).args(flags).output();
        let output = output.expect("the binary runs");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success() && text.contains(complaint), "{flags:?}: {text}");
        assert!(!text.contains("hunter2"), "{text}");
    }
}

/// Stops etcd for `outage`, first by a pause and then by a kill, while clients write and read.
fn requests_outlast(outage: Duration) {
    let mut etcd = require!(Etcd::start(), "etcd");
    let mut cluster = quick_cluster(&etcd, &["a", "b", "c"], &THREE_COPIES);
    let before = map_of(&etcd, "/cache/config", &["a", "b", "c"]);
    let mut clients = Vec::from_iter(cluster.nodes.iter().map(Node::client));
    let mut count = 0;
    let mut run_requests = |span: Duration| {
        let begun = Instant::now();
        while begun.elapsed() < span {
            count += 1;
            let (key, value) = (format!("key{}", count % 100), count.to_string().into_bytes());
            clients[count % 3].store(&key, &value);
            assert_eq!(clients[(count + 1) % 3].fetch(&key), Some(value));
            sleep(Duration::from_millis(5));
        }
    };
    let mut newcomer = node(&etcd, "d", &THREE_COPIES);
    etcd.signal("STOP");
    newcomer.start();
    run_requests(outage / 2);
    etcd.kill();
    run_requests(outage / 2);
    wait_until_awaiting(&newcomer, "unreachable");
    wait_for("a warning", || cluster.nodes[0].log().contains("etcd is unreachable"));

    etcd.restart();
    // etcd restores the leases, so only keys that outlast one show that the nodes are back.
    run_requests(BEYOND_A_LEASE);
    cluster.nodes.push(newcomer);
    cluster.wait_ready();
    let after = map_of(&etcd, "/cache/config", &["a", "b", "c", "d"]);
    let keys = ["a", "b", "c", "d"].map(|id| format!("/cache/nodes/{id}"));
    wait_for("all registrations", || etcd.keys("/cache/nodes/") == keys);
    assert_eq!((&after["cluster_id"], bootstraps(&cluster)), (&before["cluster_id"], 1));
    println!("{count} writes and reads, none failed");
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn no_request_fails_while_etcd_is_down_for_longer_than_a_lease() {
    requests_outlast(BEYOND_A_LEASE);
}

#[test]
#[ignore = "takes more than a minute"]
fn no_request_fails_while_etcd_is_down_for_a_minute() {
    requests_outlast(Duration::from_secs(60));
}

#[test]
fn a_wiped_etcd_causes_no_second_bootstrap_and_no_lower_version() {
    let mut etcd = require!(Etcd::start(), "etcd");
    etcd.ctl(&["put", "/cache/config", r#"{"cluster_id": "former", "version": 500}"#]);
    let mut cluster = quick_cluster(&etcd, &["a", "b"], &[]);
    let before = map_of(&etcd, "/cache/config", &["a", "b"]);
    assert!(before["version"].as_u64() > Some(500), "{before}");

    // The newcomer finds etcd empty, because the members are slow to register again.
    let first = publisher(&etcd, &cluster);
    cluster.nodes.iter_mut().for_each(Node::freeze);
    etcd.wipe();
    cluster.nodes.push(node(&etcd, "c", &[]));
    cluster.nodes[2].start();
    wait_until_awaiting(&cluster.nodes[2], "for other nodes to register");
    // Its wait must not end while a busy machine delays the members.
    cluster.nodes[2].freeze();
    // Only the publisher is sure to have seen the last map.
    cluster.nodes[first].resume();
    map_of(&etcd, "/cache/config", &["a", "b"]);
    [1 - first, 2].into_iter().for_each(|at| cluster.nodes[at].resume());
    cluster.wait_ready();
    let after = map_of(&etcd, "/cache/config", &["a", "b", "c"]);
    assert_eq!((&after["cluster_id"], bootstraps(&cluster)), (&before["cluster_id"], 1));
    assert!(after["version"].as_u64() > before["version"].as_u64(), "{after}");
    wait_for("all registrations", || etcd.keys("/cache/nodes/").len() == 3);
}

#[test]
fn after_a_wipe_new_nodes_wait_for_a_member_that_cannot_register() {
    let mut etcd = require!(Etcd::start(), "etcd");
    let directories = ["a", "b"].map(|id| scratch_dir(&format!("etcd-wiped-{id}")));
    let [of_a, of_b] = directories.each_ref().map(|it| ["--snapshot-dir", it.to_str().unwrap()]);
    let mut cluster = quick_cluster(&etcd, &["a"], &of_a);
    cluster.nodes[0].client().store("key", b"written");
    map_of(&etcd, "/cache/config", &["a"]);
    cluster.nodes[0].freeze();

    // One node has seen the cluster in etcd. Another, which is persistent, finds it empty.
    let mut witness = node(&etcd, "witness", &[]);
    witness.start();
    wait_for("the witness", || !etcd.get("/cache/nodes/witness").is_empty());
    etcd.wipe();
    wait_until_awaiting(&witness, "etcd has lost its data: waiting for a at");
    cluster.nodes.extend([node(&etcd, "b", &of_b), witness]);
    cluster.nodes[1].start();
    wait_until_awaiting(&cluster.nodes[1], "waiting 30s for other nodes");
    cluster.nodes[1].freeze();
    assert_eq!(bootstraps(&cluster), 1);

    [0, 1].into_iter().for_each(|at| cluster.nodes[at].resume());
    cluster.wait_ready();
    assert_eq!(bootstraps(&cluster), 1);
    for node in &cluster.nodes {
        assert_eq!(node.client().fetch("key").as_deref(), Some(&b"written"[..]));
    }
}

#[test]
fn with_join_only_no_wait_ends_in_a_second_cluster_and_stored_data_still_restarts_the_first() {
    let mut etcd = require!(Etcd::start(), "etcd");
    let directories = ["a", "b"].map(|id| scratch_dir(&format!("etcd-join-only-{id}")));
    let [of_a, of_b] = directories.each_ref().map(|it| ["--log-dir", it.to_str().unwrap()]);
    let mut cluster = quick_cluster(&etcd, &["a"], &of_a);
    cluster.nodes[0].client().store("key", b"written");
    cluster.nodes[0].freeze();
    etcd.wipe();
    // Like the first node, it names itself, so that nothing else delays a bootstrap.
    let ip = loopback();
    let own = format!("{ip}:{CLUSTER_PORT}");
    let flags = [&of_b[..], &["--join-only", "--join", &own]].concat();
    cluster.nodes.push(node_at(ip, etcd.url(), "b", &flags));
    cluster.nodes[1].start();
    wait_until_awaiting(&cluster.nodes[1], "omit --join-only");
    cluster.nodes[0].resume();
    cluster.wait_ready();
    assert_eq!(bootstraps(&cluster), 1);
    assert_eq!(cluster.nodes[1].client().fetch("key").as_deref(), Some(&b"written"[..]));

    assert!(cluster.nodes[0].leave().0.success());
    assert!(cluster.nodes[1].leave().0.success());
    cluster.nodes[1].start();
    wait_for("a bootstrap from stored data", || cluster.nodes[1].log().contains(BOOTSTRAP));
}

#[test]
fn a_gateway_that_is_off_is_named() {
    let etcd = require!(Etcd::start_with(&["--enable-grpc-gateway=false"]), "etcd");
    node(&etcd, "a", &[]).spawn().wait_for_log("set `enable-grpc-gateway: true`");
}

#[test]
fn a_certificate_without_the_usage_for_clients_is_named() {
    let authority = Authority::new();
    let (ca, for_server) = (authority.file(), authority.issue_for_server("server"));
    let etcd = require!(Etcd::start_with_certificate(&authority, &for_server), "etcd");
    for (cert, cause) in [
        (
            &authority.issue("node"),
            "etcd's own certificate needs the extended key usage clientAuth",
        ),
        (&for_server, "another --etcd-cert: one of its trusted CA, with the extended key usage"),
    ] {
        node(&etcd, "a", &["--etcd-ca", &ca, "--etcd-cert", cert]).spawn().wait_for_log(cause);
    }
}

#[test]
fn a_wrong_password_is_sent_less_and_less_often() {
    let mut etcd = require!(Etcd::start(), "etcd");
    etcd.require_login("cache", "right", "/cache/");
    let login = private_file("etcd-wrong-login", "cache:wrong\n");
    let mut node = node(&etcd, "a", &["--etcd-login-file", login.to_str().unwrap()]);
    let begun = Instant::now();
    node.spawn().wait_for_log("correct --etcd-login-file");
    // Two threads can make the first attempt together, so four need pauses of 1 s and 2 s.
    let attempts = || etcd.log().lines().filter(|it| it.contains("invalid password")).count();
    wait_for("four attempts", || attempts() >= 4);
    assert!(begun.elapsed() >= Duration::from_secs(3), "{}", etcd.log());
}

#[test]
fn a_registered_member_that_is_silent_prevents_a_bootstrap() {
    let etcd = require!(Etcd::start(), "etcd");
    let ip = loopback();
    let member = json!({
        "id": "far", "role": "data", "host": ip.to_string(), "boot": 1, "cluster_id": "1",
        "cluster_address": format!("{ip}:{CLUSTER_PORT}"),
    });
    etcd.ctl(&["put", "/cache/nodes/far", &member.to_string()]);
    let mut alone = node(&etcd, "a", &[]);
    alone.spawn().wait_for_log("waiting for far");
    sleep(BEYOND_A_LEASE);
    assert!(!alone.log().contains(BOOTSTRAP));
    etcd.ctl(&["del", "/cache/nodes/far"]);
    map_of(&etcd, "/cache/config", &["a"]);
}

#[test]
fn a_killed_publisher_has_a_successor_when_its_lease_of_10_seconds_ends() {
    let etcd = require!(Etcd::start(), "etcd");
    let mut cluster = quick_cluster(&etcd, &["a", "b", "c"], &[]);
    let before = map_of(&etcd, "/cache/config", &["a", "b", "c"]);
    let leases = etcd.ctl(&["lease", "list"]);
    let describe = |id| etcd.ctl(&["lease", "timetolive", "--keys", id]);
    let lease = leases.lines().skip(1).map(describe).find(|it| it.contains("/cache/publisher"));
    assert!(lease.as_ref().is_some_and(|it| it.contains("granted with TTL(10s)")), "{lease:?}");

    let first = publisher(&etcd, &cluster);
    cluster.nodes[first].kill();
    let processes = || cluster.up().map(Node::process).chain([&*etcd]);
    let starved = || processes().map(|it| it.waited_for_cpu("")).sum::<Duration>();
    let (killed, starved_before, mut waited) = (Instant::now(), starved(), Duration::ZERO);
    wait_for("a successor", || {
        sleep(Duration::from_millis(100));
        let asked = killed.elapsed();
        let has_successor =
            !["", &cluster.nodes[first].id].contains(&&*etcd.get("/cache/publisher"));
        // Only a poll that finds no successor proves a delay.
        waited = if has_successor { waited } else { asked };
        has_successor
    });
    println!("no successor for {waited:?}");
    // The bound of 12 s follows from the periods, and is checked when the election is compiled.
    let limit = 2 * LEASE_TTL + starved().saturating_sub(starved_before);
    assert!(waited < limit || !judges(), "{waited:?}");
    etcd.ctl(&["del", "/cache/config"]);
    let after = map_of(&etcd, "/cache/config", &["a", "b", "c"]);
    assert!(after["version"].as_u64() >= before["version"].as_u64());
}

#[test]
fn a_node_that_lags_behind_the_map_stops_publishing() {
    let etcd = require!(Etcd::start(), "etcd");
    let _cluster = quick_cluster(&etcd, &["a"], &[]);
    let mut map = map_of(&etcd, "/cache/config", &["a"]);
    (map["epoch"], map["version"]) = (json!(100), json!(100));
    etcd.ctl(&["put", "/cache/config", &map.to_string()]);
    wait_for("the publisher to resign", || etcd.get("/cache/publisher").is_empty());
    assert_eq!(read(&etcd, "/cache/config"), map);
}

#[test]
fn a_registered_member_warns_if_it_may_not_watch_or_campaign() {
    let mut etcd = require!(Etcd::start(), "etcd");
    etcd.require_login("cache", "secret", "/cache/nodes/");
    let login = private_file("etcd-narrow-login", "cache:secret\n");
    let login = ["--etcd-login-file", login.to_str().expect("UTF-8")];
    let cluster = quick_cluster(&etcd, &["a"], &login);
    let is_logged = |what| cluster.nodes[0].log().contains(&format!("{what}: etcd refuses"));
    wait_for("the watch to fail", || is_logged("cannot read the keys below /cache/"));
    etcd.ctl(&["role", "grant-permission", "--prefix", "cache", "read", "/cache/"]);
    wait_for("the election to fail", || is_logged("cannot campaign for /cache/publisher"));
}

#[test]
fn a_router_follows_the_map_to_another_cluster() {
    let etcd = require!(Etcd::start(), "etcd");
    // These clusters do not use etcd, so only the map leads to them.
    let [mut first, second] = ["first", "second"].map(|value| {
        let cluster = Cluster::of(vec![Node::new(value, None, &["-m", "64", "-t", "1"])]);
        cluster.nodes[0].client().store("key", value.as_bytes());
        cluster
    });
    let publish = |cluster: &Cluster| {
        let (id, address) = (&cluster.nodes[0].id, cluster.nodes[0].cluster_address());
        let (host, address) = (address.ip().to_string(), address.to_string());
        let node = json!({ "id": id, "role": "data", "host": host, "cluster_address": address, "boot": 1 });
        etcd.ctl(&["put", "/cache/config", &json!({ "nodes": [node] }).to_string()]);
    };
    publish(&first);
    let mut router = node(&etcd, "r", &["--role", "router"]);
    router.start();
    wait_for("the first cluster", || router.client().ask("mg key v") == "VA 5");

    first.nodes[0].kill();
    publish(&second);
    wait_for("the second cluster", || router.client().ask("mg key v") == "VA 6");
}
