//! Tests the statistics of memory use and command outcomes, as each protocol and endpoint reports
//! them.

use std::collections::HashMap;

use ringlane_harness::{Client, free_port, resp};
use serde_json::{Value, json};

use super::Node;
use super::latency::{json, redis};

/// Stores `count` short values below a prefix.
fn fill(client: &mut Client, prefix: &str, count: usize) {
    let stores = (0..count).map(|i| format!("set {prefix}{i:05} 0 0 5 noreply\r\nvalue\r\n"));
    client.send(stores.collect::<String>().as_bytes());
    assert_eq!(client.ask("mn"), "MN");
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is no number"))
}

#[test]
fn the_largest_keys_of_each_type_are_found_among_many() {
    let node = Node::start();
    let (mut text, mut client) = (node.server.connect(), node.server.connect());
    fill(&mut text, "small:", 5000);
    text.store("long%", &vec![b'v'; 700_000]);
    let elements: Vec<_> = (0..3000).map(|i| format!("element{i}")).collect();
    assert_eq!(redis(&mut client, &format!("RPUSH queue {}", elements.join(" "))), 3000);
    assert_eq!(redis(&mut client, &format!("SET gone {} PX 1", "v".repeat(800_000))), "+OK");
    node.server.wait_for("its end", |_| redis(&mut node.server.connect(), "EXISTS gone") == 0);
    for command in ["SELECT 3", "HSET 007 name Bond licence yes", "SWAPDB 3 5", "SELECT 0"] {
        redis(&mut client, command);
    }

    let page = json(&node, "/bigkeys");
    let keys = page["keys"].as_array().expect("a list");
    let facts = |big: &Value| ["key", "database", "type", "elements"].map(|it| big[it].clone());
    let first: Vec<_> = keys[..3].iter().map(facts).collect();
    let wanted =
        json!([["long%25", 0, "string", 1], ["queue", 0, "list", 3000], ["007", 5, "hash", 2]]);
    assert_eq!((json!(first), keys.len(), &page["items"]), (wanted, 16 + 2, &json!(5003)));
    assert_eq!(keys[0]["bytes"], redis(&mut client, "MEMORY USAGE long%"));
    assert_eq!(keys[1]["bytes"], redis(&mut client, "MEMORY USAGE queue"));
    assert!(node.page("/stats/bigkeys").1.contains("\n2:elements 3000\n"));

    // Without another page in between: this command drives a walk of its own.
    text.store("longer", &vec![b'v'; 900_000]);
    let is_first =
        |lines: HashMap<String, String>| lines["1:key"] == "longer" && lines["3:type"] == "list";
    node.server.wait_for("a new walk", |_| is_first(node.server.connect().stats_of("bigkeys")));
}

#[test]
fn prefixes_have_their_memory_and_their_hit_ratio() {
    let node = Node::start_with(&["-D", "/"]);
    let mut client = node.server.connect();
    fill(&mut client, "cart/", 2000);
    fill(&mut client, "plain:", 10);
    (0..40).for_each(|i| client.store(&format!("one{i}/x"), b"v"));
    for key in ["cart/00001", "cart/00002", "cart/00003", "cart/none", "absent/1"] {
        client.fetch(key);
    }
    let mut page = json(&node, "/prefixes");
    assert_eq!(page["prefixes"][0]["5m"], json!({ "reads": 4, "hit_ratio": 0.75 }));
    for row in page["prefixes"].as_array_mut().expect("a list") {
        row.as_object_mut()
            .expect("a row")
            .retain(|name, _| !["10s", "1m", "5m"].contains(&&**name));
    }
    let bytes = 2000 * number(&redis(&mut node.server.connect(), "MEMORY USAGE cart/00001"));
    let cart =
        json!({ "prefix": "cart", "items": 2000, "bytes": bytes, "reads": 4, "hit_ratio": 0.75 });
    let absent =
        json!({ "prefix": "absent", "items": 0, "bytes": 0, "reads": 1, "hit_ratio": 0.0 });
    assert_eq!((&page["prefixes"][0], &page["prefixes"][32]), (&cart, &absent));
    assert_eq!([&page["unprefixed"]["items"], &page["others"]["items"]], [10, 40 - 31]);
    assert_eq!(client.stats_of("prefixes")["prefixes:33:hit_ratio"], "0.0");
}

#[test]
fn no_key_is_named_where_keys_are_not_listed() {
    let node = Node::start_with(&["--disable-dumping"]);
    for topic in ["bigkeys", "prefixes"] {
        assert!(node.server.connect().ask(&format!("stats {topic}")).starts_with("CLIENT_ERROR"));
        for path in [format!("/{topic}"), format!("/stats/{topic}")] {
            assert_eq!(node.page(&path).0, "HTTP/1.1 403 Forbidden");
        }
    }
}

#[test]
fn the_parts_of_the_memory_make_up_the_limit_and_types_follow_their_keys() {
    let node = Node::start();
    let (mut text, mut client) = (node.server.connect(), node.server.connect());
    (0..20).for_each(|i| text.store(&format!("long{i}"), &vec![b'v'; 1_000_000]));
    for command in
        ["SADD set a b", "ZADD zset 1 a", "RPUSH list a", "EXPIRE set 999", "SET list ab"]
    {
        redis(&mut client, command);
    }
    let page = json(&node, "/memory");
    let parts = ["item", "slack", "free_chunk", "index", "unassigned"];
    assert_eq!(parts.map(|it| number(&page[format!("{it}_bytes")])).iter().sum::<u64>(), 64 << 20);
    assert!(number(&page["resident_bytes"]) > 20_000_000, "{page}");
    let items = ["string", "list", "set", "hash", "zset"].map(|it| &page["types"][it]["items"]);
    assert_eq!(items, [21, 0, 1, 0, 1]);
    assert_eq!(page["types"]["set"]["bytes"], redis(&mut client, "MEMORY USAGE set"));
    assert_eq!(text.stats_of("memory")["item_bytes"], text.stats()["bytes"]);
    assert_eq!(node.metrics()["ringlane_type_items{type=\"zset\"}"], 1.0);

    let stats = redis(&mut client, "MEMORY STATS");
    let pairs = stats.as_array().expect("a list").chunks(2);
    let stats: HashMap<_, _> = pairs.map(|it| (it[0].as_str().expect("a name"), &it[1])).collect();
    assert_eq!([stats["keys.count"], stats["dataset.bytes"]], [&json!(23), &page["item_bytes"]]);
    assert_eq!(stats["db.0"][1], page["index_bytes"]);
}

#[test]
fn the_doctor_finds_nothing_until_stores_are_refused() {
    let node = Node::start_with(&["--eviction", "none"]);
    let (mut text, mut client) = (node.server.connect(), node.server.connect());
    let mut doctor = || redis(&mut client, "MEMORY DOCTOR").to_string();
    assert!(!doctor().contains("--memory,"));
    let value = "v".repeat(1_000_000);
    let mut store = |i| text.ask(&format!("set k{i} 0 0 {}\r\n{value}", value.len()));
    assert!((0..100).any(|i| store(i) != "STORED"));
    assert!(doctor().contains("1 so far. Raise --memory, give keys a TTL"), "{}", doctor());
    assert!(json(&node, "/memory")["advice"].to_string().contains("Writes were refused"));
}

#[test]
fn hits_are_counted_by_protocol_and_errors_by_code_alone_and_in_a_cluster() {
    let link = format!("127.0.0.1:{}", free_port());
    for flags in [&[][..], &["--cluster-listen", &link]] {
        let node = Node::start_with(flags);
        node.server.wait_for("health", |_| node.page("/health").0.ends_with("OK"));
        let (mut text, mut client) = (node.server.connect(), node.server.connect());
        fill(&mut text, "k", 30);
        (0..40).for_each(|i| drop(text.fetch(&format!("k{i:05}"))));
        let keys: Vec<_> = (20..60).map(|i| format!("k{i:05}")).collect();
        redis(&mut client, &format!("MGET {}", keys.join(" ")));
        for command in
            ["MULTI", "GET k00001", "EXEC", "GETDEL none", "TTL none", "DEL a b", "INCR k00001"]
        {
            redis(&mut client, command);
        }
        assert_eq!(text.ask("nonsense"), "ERROR");

        let page = json(&node, "/rates");
        let protocols = json!({
            "text": { "reads": 40, "misses": 10, "hit_ratio": 0.75 },
            "redis": { "reads": 42, "misses": 31, "hit_ratio": 0.2619 },
        });
        for window in [&page["5m"], &page["total"]] {
            assert_eq!((&window["protocols"], &window["hit_ratio"]), (&protocols, &json!(0.5)));
            assert_eq!(["ERR", "ERROR"].map(|code| &window["codes"][code]["count"]), [1, 1]);
        }
        assert_eq!(node.metrics()["ringlane_protocol_misses_total{protocol=\"redis\"}"], 31.0);
        assert_eq!(text.stats_of("rates")["5m:errors:count"], "2");
        assert_eq!(text.ask("stats reset"), "RESET");
        assert_eq!(text.stats_of("rates")["5m:reads"], "0");
    }
}

#[test]
fn a_read_of_another_type_is_an_error_whichever_core_has_the_key() {
    let node = Node::start();
    let mut client = node.server.connect();
    for i in 0..20 {
        redis(&mut client, &format!("SADD set{i} a"));
        redis(&mut client, &format!("GET set{i}"));
    }
    assert_eq!(json(&node, "/rates")["total"]["codes"]["WRONGTYPE"]["count"], 20);
}

#[test]
fn errors_of_commands_on_several_keys_and_on_the_node_are_counted_once() {
    let node = Node::start();
    let mut client = node.server.connect();
    for failing in ["RENAME no b", "CONFIG SET x y", "SELECT 99"] {
        client.send(&resp::command(&failing.split(' ').collect::<Vec<_>>()));
        assert!(client.line().starts_with("-ERR"));
    }
    assert_eq!(json(&node, "/rates")["total"]["codes"]["ERR"]["count"], 3);
}

#[test]
fn the_frequency_of_a_key_rises_with_its_reads_and_not_by_asking_for_it() {
    for (policy, range) in [("lfu", 8..=24), ("s3fifo", 3..=3)] {
        let node = Node::start_with(&["--eviction", policy]);
        let mut client = node.server.connect();
        redis(&mut client, "MSET hot v cold v");
        redis(&mut client, &format!("MGET{}", " hot".repeat(1000)));
        let frequency = number(&redis(&mut client, "OBJECT FREQ hot"));
        assert!(range.contains(&frequency), "{policy}: {frequency}");
        (0..3).for_each(|_| assert_eq!(redis(&mut client, "OBJECT FREQ cold"), 0));
    }
}
