//! Tests routers: nodes that forward requests, but hold no keys and have no vote.

use std::net::TcpStream;

use ringlane_client::blocking;
use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{Client, Process, http, loopback, wait_for};
use ringlane_protocol::compact::client::Frame;
use ringlane_protocol::compact::{Status, Topology};

use crate::admin::{key_file, refused, ringlane, shown};
use crate::scripting::run;
use crate::topology::hello;
use crate::transactions::say;
use crate::{THREE_COPIES, compact_protocol};

const KEYS: usize = 60;
/// Flags with which a busy machine causes no timeout and no false death. A killed node is still
/// detected at once, by its closed port.
pub const PATIENT: [&str; 6] = [
    "--operation-timeout=60s",
    "--health-timeout=60s",
    "--dead-after",
    "60s",
    "--probe-period",
    "250ms",
];

/// Starts `count` data nodes with the flags [`PATIENT`].
pub fn form(count: usize, flags: &[&str]) -> Cluster {
    Cluster::form(count, &[&PATIENT, flags].concat())
}

/// Starts a router that joins `seed`. It is [`PATIENT`] unless the flags set timers.
fn start(id: &str, seed: &Node, flags: &[&str]) -> Node {
    let cores: &[&str] = if flags.contains(&"--cpus") { &[] } else { &["-t", "1"] };
    let timers: &[&str] = if flags.contains(&"--dead-after") { &[] } else { &PATIENT };
    let flags = [&["--role", "router", "-m", "64"], cores, timers, flags].concat();
    let mut router = Node::new(id, Some(seed), &flags);
    router.start();
    router
}

/// Starts a router, and waits until it reaches all nodes.
pub fn router_of(cluster: &Cluster, id: &str, flags: &[&str]) -> Node {
    let router = start(id, &cluster.nodes[0], flags);
    wait_until_current(&router, cluster);
    router
}

fn wait_until_current(router: &Node, cluster: &Cluster) {
    let member = cluster.up().next().expect("a node runs");
    wait_for("the router to have the roster", || {
        let (own, theirs) = (router.view(), member.view());
        let agrees = |node: &Node| {
            let (boot, clients) =
                (format!("member:{}:boot", node.id), format!("member:{}:clients", node.id));
            own.get(&boot) == theirs.get(&boot) && own.contains_key(&clients)
        };
        own.get("epoch") == theirs.get("epoch") && cluster.up().all(agrees)
    });
    // A walk needs the links to all cores.
    wait_for("the router's links", || say(&mut router.client(), &["DBSIZE"])[0].starts_with(':'));
}

fn store_all(client: &mut Client, value: &str) {
    for key in 0..KEYS {
        wait_for("a write", || {
            client.try_store(&format!("key{key}"), value.as_bytes()) == "STORED"
        });
    }
}

fn expect_all(client: &mut Client, value: &str) {
    for key in 0..KEYS {
        assert_eq!(client.fetch(&format!("key{key}")).as_deref(), Some(value.as_bytes()), "{key}");
    }
}

fn health(node: &Node) -> Option<String> {
    let mut admin = Client::new(TcpStream::connect(node.admin_address()).ok()?);
    Some(http::ask(&mut admin, "GET /health", "", b"").json()["status"].as_str()?.to_owned())
}

#[test]
fn the_example_of_the_manual_works() {
    let page = include_str!("../../docs/cluster.md");
    let section = page.split_once("\n## Routers\n").expect("a section on routers").1;
    let example = section.split("```").nth(1).expect("an example").trim_start_matches("sh\n");
    let (node, router) = (loopback(), loopback());
    let local = |word: &str| match word.split_at_checked(9) {
        Some(("127.0.0.1", port)) => format!("{node}{port}"),
        Some(("127.0.0.2", port)) => format!("{router}{port}"),
        _ => word.into(),
    };
    let mut processes = Vec::new();
    for line in example.lines() {
        let mut command = ringlane_harness::ringlane();
        command.args(line.trim_end_matches(" &").split(' ').skip(1).map(local));
        if line.ends_with('&') {
            processes.push(Process::spawn(&mut command));
            continue;
        }
        wait_for("the status", || {
            let text = String::from_utf8(command.output().expect("it runs").stdout).expect("UTF-8");
            text.contains("healthy: 1 of 1 alive") && text.contains(" router ")
        });
    }
    let [mut node, mut router] =
        [node, router].map(|ip| Client::new(TcpStream::connect((ip, 11211)).expect("it listens")));
    store_all(&mut router, "routed");
    expect_all(&mut node, "routed");
}

#[test]
fn a_router_forwards_every_protocol_and_holds_nothing() {
    let cluster = form(4, &THREE_COPIES);
    let epoch = cluster.nodes[0].stat("epoch");
    let more = ["--cpus", "{cpu},{cpu}", "--http-port", "8312"];
    let router = router_of(&cluster, "r", &[&THREE_COPIES[..], &more].concat());
    let (mut client, mut direct) = (router.client(), cluster.nodes[1].client());
    store_all(&mut client, "text");
    expect_all(&mut direct, "text");
    let long = vec![b'x'; 600_000];
    client.store("long", &long);
    assert_eq!(client.fetch("long"), Some(long));
    assert_eq!(client.ask("delete long"), "DELETED");

    let mut compact = compact_protocol::Client::of(&router);
    compact.demand(Status::Ok, Frame::set(b"key0", b"compact", 1));
    let mut web = Client::new(TcpStream::connect((router.address().ip(), 8312)).expect("HTTP"));
    assert_eq!(http::ask(&mut web, "GET /cache/key0", "", b"").body, b"compact");
    http::ask(&mut web, "PUT /cache/key0", "", b"web");
    assert_eq!(direct.fetch("key0").as_deref(), Some(&b"web"[..]));

    let redis = &mut router.client();
    assert_eq!(say(redis, &["DBSIZE"]), [format!(":{KEYS}")]);
    let (mut cursor, mut keys) = ("0".to_owned(), std::collections::BTreeSet::new());
    loop {
        let mut reply = say(redis, &[&format!("SCAN {cursor}")]);
        cursor = reply.remove(0);
        keys.extend(reply);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(keys.len(), KEYS);
    assert_eq!(say(redis, &["MGET key1 key2"]), ["text", "text"]);
    let transaction = ["WATCH {t}a", "MULTI", "INCR {t}a", "RPUSH {t}b x y", "EXEC"];
    assert_eq!(say(redis, &transaction), [":1", ":2"]);
    assert_eq!(run(redis, "EVAL", "return redis.call('incr', KEYS[1])", "1 {t}a"), [":2"]);
    assert_eq!(say(redis, &["WAIT 2 0"]), [":2"]);
    let sha = run(&mut cluster.nodes[2].client(), "SCRIPT LOAD", "return 7", "").remove(0);
    assert_eq!(say(redis, &[&format!("EVALSHA {sha} 1 a")]), [":7"]);

    assert_eq!(router.client().stats()["curr_items"], "0");
    assert_eq!(say(redis, &["FLUSHALL"]), ["+OK"]);
    assert_eq!(direct.fetch("key1"), None);
    assert_eq!(cluster.nodes[0].stat("epoch"), epoch, "the roster is unchanged");
}

#[test]
fn messages_wake_ups_and_invalidations_reach_the_clients_of_routers() {
    let key = key_file("routers", "a secret of routers and members");
    let flags = ["--cluster-key-file", &key];
    let cluster = form(2, &flags);
    let routers = ["r0", "r1"].map(|id| router_of(&cluster, id, &flags));
    let mut subscriber = routers[0].client();
    say(&mut subscriber, &["SUBSCRIBE news"]);
    for node in [&cluster.nodes[1], &routers[1], &routers[0]] {
        let client = &mut node.client();
        wait_for("the subscriber", || say(client, &["PUBSUB NUMSUB news"]) == ["news", ":1"]);
        assert_eq!(say(client, &[&format!("PUBLISH news {}", node.id)]), [":1"]);
        while subscriber.line() != node.id {}
    }

    let (mut waiter, writer) = (routers[0].client(), &mut routers[1].client());
    waiter.send(b"BLPOP jobs 0\r\n");
    wait_for("the wait", || routers[0].client().info("clients").contains("blocked_clients:1"));
    assert_eq!(say(writer, &["RPUSH jobs job"]), [":1"]);
    while waiter.line() != "job" {}

    let mut tracker = routers[0].client();
    tracker.send(b"HELLO 3\r\nCLIENT TRACKING ON BCAST\r\n");
    while tracker.line() != "+OK" {}
    // The subscription reaches the members in the background.
    wait_for("an invalidation", || {
        assert_eq!(say(writer, &["SET tracked 1"]), ["+OK"]);
        tracker.send(b"PING\r\n");
        let lines = std::iter::repeat_with(|| tracker.line()).take_while(|line| line != "+PONG");
        lines.filter(|line| line == "tracked").count() > 0
    });

    let near = format!("ringlane://{}?near_cache=true", routers[0].address());
    wait_for("a client that needs only this address", || {
        let Ok(cache) = blocking::Client::connect(near.as_str()) else { return false };
        cache.set("smart", "value").execute().is_ok()
            && cache.get("smart").execute().ok() == Some(Some("value".to_owned()))
            && cache.nodes().len() == 2
    });
    assert_eq!(say(writer, &["GET smart"]), ["value"]);
}

#[test]
fn a_router_follows_joins_failures_and_a_restart_of_the_cluster() {
    let mut cluster = form(3, &THREE_COPIES);
    let router = router_of(&cluster, "r", &THREE_COPIES);
    let client = &mut router.client();
    store_all(client, "first");
    cluster.grow();
    cluster.wait_ready();
    wait_until_current(&router, &cluster);
    assert_eq!(Topology::from_bytes(&hello(&router)).expect("tags").nodes.len(), 4);
    expect_all(client, "first");
    cluster.nodes[1].kill();
    cluster.wait_state(1, "dead");
    expect_all(client, "first");
    store_all(client, "second");
    wait_for("a load balancer to keep the router", || health(&router).as_deref() == Some("ok"));

    [0, 2, 3].into_iter().for_each(|at| cluster.nodes[at].kill());
    wait_for("no quorum", || health(&router).as_deref() == Some("no quorum"));
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    wait_until_current(&router, &cluster);
    store_all(client, "third");
    expect_all(&mut cluster.nodes[3].client(), "third");
}

#[test]
fn routers_neither_bootstrap_nor_count_for_the_members() {
    let seed = Node::new("n0", None, &[&["-m", "64", "-t", "1"][..], &PATIENT].concat());
    let mut routers = ["r0", "r1"].map(|id| start(id, &seed, &[]));
    wait_for("the log", || routers[0].log().contains("this router waits for a member"));
    assert_eq!(health(&routers[0]).as_deref(), Some("forming"));
    let mut cluster = Cluster::of(vec![seed]);
    routers.iter().for_each(|router| wait_until_current(router, &cluster));
    let member = &cluster.nodes[0];
    wait_for("the member's health", || health(member).as_deref() == Some("ok"));
    wait_for("both routers in the status", || {
        let status = shown(member, &["status"]);
        status.starts_with("healthy: 1 of 1 alive") && status.matches(" router ").count() == 2
    });
    assert!(refused(member, &["forget", "r0", "--yes"]).contains("it is a router"));
    assert!(refused(member, &["drain", "n0", "--yes"]).contains("no other member"));
    assert!(refused(&routers[0], &["reweight", "r0", "2"]).contains("r0 is a router"));
    assert!(refused(&routers[0], &["finalize", "--yes"]).contains("a data node"));

    routers[0].kill();
    assert!(routers[1].leave().0.success());
    assert_eq!(member.stat("epoch"), 1);
    cluster.grow();
    cluster.wait_ready();
    wait_for("the member's health", || health(&cluster.nodes[0]).as_deref() == Some("ok"));
    routers[0].start();
    wait_until_current(&routers[0], &cluster);
    assert!(shown(&routers[0], &["drain", "r0", "--yes"]).starts_with("r0 is drained"));
    assert_eq!(cluster.nodes[0].stat("epoch"), 2);
}

#[test]
fn a_router_copies_hot_keys() {
    let cluster = form(1, &[]);
    let router = router_of(&cluster, "r", &["--hot-key-threshold=50", "--hot-key-window=30m"]);
    let client = &mut router.client();
    client.store("hot", b"old");
    let before = router.stat("forwarded");
    (0..49).for_each(|_| assert!(client.fetch("hot").is_some()));
    assert_eq!(router.stat("forwarded") - before, 49, "the key is not hot yet");
    wait_for("reads of the copy", || {
        let before = router.stat("forwarded");
        (0..10).for_each(|_| assert!(client.fetch("hot").is_some()));
        router.stat("forwarded") - before < 5
    });
    cluster.nodes[0].client().store("hot", b"new");
    wait_for("the copy to expire", || client.fetch("hot").as_deref() == Some(b"new"));
}

#[test]
fn a_router_leases_hot_keys_of_a_strict_cluster() {
    let flags =
        [&THREE_COPIES[..], &["--hot-key-threshold", "10", "--hot-key-lease", "1s"]].concat();
    let cluster = form(3, &flags);
    let router = router_of(&cluster, "r", &flags);
    let (client, direct) = (&mut router.client(), &mut cluster.nodes[0].client());
    direct.store("hot", b"old");
    let read_by_lease = |client: &mut Client| {
        let before = router.stat("leased_reads");
        wait_for("a lease", || {
            (0..20).all(|_| client.fetch("hot").is_some()) && router.stat("leased_reads") > before
        });
    };
    read_by_lease(client);
    direct.store("hot", b"new");
    assert_eq!(client.fetch("hot").as_deref(), Some(&b"new"[..]));
    read_by_lease(client);
    assert_eq!(direct.ask("flush_all"), "OK");
    assert_eq!(client.fetch("hot"), None);
}

#[test]
fn a_router_gives_redis_cluster_clients_the_slots_of_the_members() {
    let flags = ["--redis-port", "6312", "--redis-cluster"];
    let cluster = form(2, &flags);
    let router = router_of(&cluster, "r", &flags);
    let connect =
        |node: &Node| Client::new(TcpStream::connect((node.address().ip(), 6312)).expect("Redis"));
    let (client, direct) = (&mut connect(&router), &mut connect(&cluster.nodes[0]));
    wait_for("the slots", || say(client, &["CLUSTER SLOTS"]) == say(direct, &["CLUSTER SLOTS"]));
    assert_eq!(say(client, &["SET a 1", "GET a"]), ["1"]);
    client.send(b"CLUSTER NODES\r\n");
    let length: usize = client.line()[1..].parse().expect("a length");
    let nodes = String::from_utf8(client.take(length)).expect("UTF-8");
    let own = nodes.lines().find(|line| line.contains("myself")).expect("the router lists itself");
    assert!(own.ends_with(" connected") && nodes.lines().count() == 3, "{nodes}");
}

#[test]
fn clusterscan_lists_the_keys_of_all_members_through_any_node() {
    let flags = ["--redis-port", "6313", "--redis-cluster"];
    let cluster = form(4, &flags);
    let router = router_of(&cluster, "r", &flags);
    let connect =
        |node: &Node| Client::new(TcpStream::connect((node.address().ip(), 6313)).expect("Redis"));
    let mut clients = [&router, &cluster.nodes[0], &cluster.nodes[1]].map(connect);
    let mut keys = Vec::from_iter((0..200).map(|it| format!("{{{}}}{it}", it % 50)));
    keys.sort();
    for key in &keys {
        assert_eq!(say(&mut clients[1], &[&format!("SET {key} 1")]), ["+OK"]);
    }
    let mut scan = |options: &str| {
        let (mut cursor, mut found) = ("0".to_owned(), std::collections::BTreeSet::new());
        for call in 0.. {
            let line = format!("CLUSTERSCAN {cursor} {options}");
            let mut reply = say(&mut clients[call % 3], &[&line]);
            cursor = reply.remove(0);
            found.extend(reply);
            if !cursor.contains('{') {
                break;
            }
        }
        Vec::from_iter(found)
    };
    wait_for("all keys", || scan("COUNT 20") == keys);
    // The slot of the tag `7`.
    assert_eq!(scan("SLOT 1716"), ["{7}107", "{7}157", "{7}57", "{7}7"]);
}

#[test]
fn a_redis_cluster_port_lists_its_slots_only_from_their_leaders() {
    let flags = [&THREE_COPIES[..], &["--redis-port", "6314", "--redis-cluster"]].concat();
    let mut cluster = form(3, &flags);
    let connect =
        |node: &Node| Client::new(TcpStream::connect((node.address().ip(), 6314)).expect("Redis"));
    let mut clients = Vec::from_iter(cluster.nodes.iter().map(connect));
    let keys = Vec::from_iter((100..200).map(|it| it.to_string()));
    for key in &keys {
        assert_eq!(say(&mut clients[0], &[&format!("SET {key} 1")]), ["+OK"]);
    }
    for is_promoted in [false, true] {
        if is_promoted {
            shown(&cluster.nodes[0], &["promote", &cluster.nodes[0].id]);
        }
        wait_for("each key once", || {
            let mut listed = Vec::from_iter(clients.iter_mut().flat_map(|it| say(it, &["KEYS *"])));
            listed.sort();
            listed == keys
        });
    }
    // The last node still has all keys, but cannot know that they are current.
    cluster.nodes[..2].iter_mut().for_each(Node::kill);
    wait_for("its slots", || {
        !say(&mut clients[2], &["CLUSTER SLOTS"])
            .contains(&cluster.nodes[0].address().ip().to_string())
    });
    let reply = say(&mut clients[2], &["SCAN 0"]);
    assert!(reply[0].starts_with("-TRYAGAIN"), "{reply:?}");
}

#[test]
fn settings_without_sense_on_a_router_are_refused() {
    let router = "--cluster-listen 127.0.0.1:7000 --role router";
    for (flags, error) in [
        ("--role router".to_owned(), "give --cluster-listen"),
        ("--cluster-listen 127.0.0.1:7000 --role proxy".into(), "is not a role"),
        (router.into(), "--join"),
        (
            format!("{router} --join 127.0.0.2:7000 --weight 2"),
            "--weight has no effect on a router",
        ),
        (
            format!("{router} --join 127.0.0.2:7000 --log-dir data"),
            "--log-dir has no effect on a router",
        ),
        ("--cluster-listen 127.0.0.1:7000 --breaker-threshold 101".into(), "use 1 to 100"),
        ("--cluster-listen 127.0.0.1:7000 --health-interval 0s".into(), "health check interval"),
    ] {
        let output = ringlane(&Vec::from_iter(["check"].into_iter().chain(flags.split(' '))));
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && text.contains(error), "{flags}: {text}");
    }
}
