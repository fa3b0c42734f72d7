//! Tests `ringlane assess` and `ringlane init --from` with real servers.

use std::fs;
use std::path::Path;

use ringlane_harness::{Server, free_port, reference, resp, ringlane};
use serde_json::Value;

use super::{assert_refused, plain_node, succeed, warm};
use crate::lifecycle::scratch;
use crate::snapshots::{converse, redis, run, stop, text};

/// The exit code and the report.
fn assess(arguments: &[&str]) -> (i32, Value) {
    let output = ringlane().args(["assess", "--json"]).args(arguments).output().unwrap();
    let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    (output.status.code().unwrap(), report)
}

fn url(server: &Server) -> String {
    format!("redis://{}", server.address())
}

/// The topic and the name of each finding in a list.
fn findings(list: &Value) -> Vec<String> {
    let name = |it: &Value| format!("{} {}", it["topic"], it["name"]).replace('"', "");
    list.as_array().unwrap().iter().map(name).collect()
}

/// Runs `body` in Lua for each `i` up to `count`.
fn repeat(server: &Server, count: usize, body: &str) {
    let mut client = server.connect();
    let script = format!("local c = redis.call for i = 1, {count} do {body} end return 1");
    client.send(&resp::command(&["EVAL", &script, "0"]));
    assert_eq!(client.line(), ":1", "{body}");
}

fn info(server: &Server, name: &str) -> String {
    let info = redis(&mut server.connect(), "INFO");
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).expect(name).into()
}

#[test]
fn an_ordinary_server_passes_and_is_not_changed() {
    let starts = [reference::redis, reference::redis_8, reference::valkey_9];
    for peer in starts.iter().filter_map(|start| start(&[])) {
        super::store_every_type(&mut peer.connect());
        let changes = info(&peer, "rdb_changes_since_last_save");
        // The second run also sees the commands of the first.
        let said = succeed(&["assess", &url(&peer)]);
        assert!(said.contains("Nothing blocks") && said.contains("--memory 64MiB"), "{said}");
        let (code, report) = assess(&[&url(&peer)]);
        assert_eq!(code, 0, "{report}");
        assert!(report["keys"] == 13 && report["types"]["zset"] == 2, "{report}");
        assert!(report["settings"].as_u64() > Some(150), "{report}");
        assert_eq!(report["set_up"]["name"], "single");
        assert_eq!(info(&peer, "rdb_changes_since_last_save"), changes);
    }
}

#[test]
fn commands_types_keys_and_settings_that_ringlane_lacks_block() {
    let flags = ["--databases", "32", "--enable-debug-command", "yes"];
    let Some(peer) = reference::redis_8(&flags) else { return };
    converse(
        &peer,
        &[
            ("ARSET array 0 x", ":1"),
            ("DEBUG SLEEP 0", "+OK"),
            ("ACL SETUSER app on >hunter (+get)", "+OK"),
            (&format!("SET {} x", "k".repeat(65_536)), "+OK"),
            ("SELECT 16", "+OK"),
            ("SET far x", "+OK"),
            ("CONFIG SET requirepass hunter", "+OK"),
        ],
    );
    let (code, report) = assess(&[&format!("redis://:hunter@{}", peer.address())]);
    let expected = [
        "command arset",
        "type array",
        "keys database",
        "keys name",
        "setting databases",
        "setting user",
    ];
    assert_eq!(findings(&report["blocking"]), expected);
    assert!(findings(&report["differences"]).contains(&"command debug".into()), "{report}");
    assert!(code == 1 && !report.to_string().contains("hunter"), "{report}");
}

#[test]
fn the_estimate_is_near_the_memory_of_a_copy() {
    let Some(peer) = reference::redis(&[]) else { return };
    // A few large keys among many small ones, and each way of reading a key.
    for (count, body) in [
        (20_000, "c('SET', 'key:' .. i, string.rep('v', i % 300), 'EX', 9999)"),
        (12, "c('SET', 'long:' .. i, string.rep('v', i * 50000))"),
        (40_000, "c('HSET', 'hash:' .. i % 3000, 'field' .. i, string.rep('v', 50))"),
        (40_000, "c('HSET', 'hash', 'field' .. i, string.rep('v', 50))"),
        (40_000, "c('SADD', 'set', string.rep('m', 60) .. i)"),
        (40_000, "c('ZADD', 'zset', i * 7919 % 10007, string.rep('m', 20) .. i)"),
        (40_000, "c('ZADD', 'zset', i, string.rep('m', 60) .. i)"),
        (40_000, "c('RPUSH', 'list', string.rep('e', 1 + i / 250))"),
        (40_000, "c('XADD', 'stream', '*', 'field', string.rep('v', 60))"),
    ] {
        converse(&peer, &[("FLUSHALL", "+OK")]);
        repeat(&peer, count, body);
        let estimate = assess(&[&url(&peer)]).1["data_bytes"].as_f64().unwrap();
        let node = plain_node();
        warm(&node, &["--peer", &peer.address().to_string(), "--rate", "1000000", "--strict"]);
        // Without the index, whose whole pages would be much for so few keys.
        let ratio = estimate / info(&node, "used_memory_dataset").parse::<f64>().unwrap();
        assert!((0.93..1.07).contains(&ratio), "{body}: {ratio}");
    }
}

#[test]
fn keys_that_are_large_for_the_memory_are_allowed_for() {
    let Some(peer) = reference::redis(&[]) else { return };
    repeat(&peer, 20, "c('RPUSH', 'list', string.rep('e', 2^20))");
    converse(&peer, &[("SETRANGE string 52428799 x", ":52428800")]);
    let report = assess(&[&url(&peer)]).1;
    assert_eq!(report["memory_bytes"], 100 << 20);
    assert!(findings(&report["differences"]).contains(&"keys collections".into()), "{report}");
}

#[test]
fn a_sample_is_extrapolated_and_says_so() {
    let Some(peer) = reference::redis(&[]) else { return };
    repeat(&peer, 10_000, "c('SET', 'key:' .. i, string.rep('v', 100))");
    let whole = assess(&[&url(&peer)]).1;
    let (code, part) = assess(&[&url(&peer), "--sample", "1000"]);
    assert!(code == 2 && part["keys"].as_u64() < Some(2000), "{part}");
    assert_eq!(findings(&part["not_checked"]), ["keys unscanned"]);
    let ratio = part["data_bytes"].as_f64().unwrap() / whole["data_bytes"].as_f64().unwrap();
    assert!((0.95..1.05).contains(&ratio), "{ratio}");
}

#[test]
fn what_the_user_may_not_read_is_not_checked() {
    let Some(peer) = reference::redis(&["--requirepass", "hunter"]) else { return };
    converse(&peer, &[("AUTH hunter", "+OK"), ("SET a x", "+OK"), ("SADD b x", ":1")]);
    let without_info = "command all,keys unseen,set-up all,setting all,setting users";
    for (rules, unchecked, has_size, is_lower_bound) in [
        ("~* +@read +select +info +config|get +acl|list", "", true, false),
        ("~* +@all -dump", "", true, false),
        ("~* +@all -config -acl", "setting all,setting users", true, false),
        ("~* +@all -@dangerous", without_info, true, true),
        ("~a +@all", "keys types", true, true),
        ("~* +@all -memory", "keys sizes", false, true),
        ("~* +@all -dump -srandmember", "keys sizes", true, true),
        ("~* +@all -scan", "keys unseen", false, true),
    ] {
        let user = format!("ACL SETUSER reader reset on >s@cret {rules}");
        converse(&peer, &[("AUTH hunter", "+OK"), (&user, "+OK")]);
        let (code, report) = assess(&[&format!("redis://reader:s%40cret@{}", peer.address())]);
        assert_eq!(findings(&report["not_checked"]).join(","), unchecked, "{rules}");
        assert_eq!(code, if unchecked.is_empty() { 0 } else { 2 }, "{rules}: {report}");
        assert_eq!(report["memory_bytes"].is_u64(), has_size, "{rules}");
        assert_eq!(report["is_lower_bound"], is_lower_bound, "{rules}");
    }
    for login in ["", "reader:wrong@"] {
        assert_refused(&["assess", &format!("redis://{login}{}", peer.address())], "valid login");
    }
}

#[test]
fn a_replica_asks_for_a_store_and_a_cluster_for_all_its_primaries() {
    let directory = scratch("assessed-cluster");
    let start = |name: &str| {
        let bus = free_port().to_string();
        let flags = ["--cluster-enabled", "yes", "--cluster-port", &bus, "--cluster-config-file"];
        let server = reference::redis(&[&flags[..], &[name, "--dir", text(&directory)]].concat());
        server.map(|server| (server, bus))
    };
    let Some(((a, _), (b, bus))) = start("a").zip(start("b")) else { return };
    converse(&b, &[("CLUSTER ADDSLOTSRANGE 8192 16383", "+OK")]);
    let meet = format!("CLUSTER MEET 127.0.0.1 {} {bus}", b.address().port());
    converse(&a, &[("CLUSTER ADDSLOTSRANGE 0 8191", "+OK"), (&meet, "+OK")]);
    for (server, write) in [(&a, "SET b 1"), (&b, "SET a 1")] {
        server.wait_for("the cluster", |it| redis(&mut it.connect(), write) == "+OK");
    }
    let (code, part) = assess(&[&url(&a)]);
    assert!(code == 2 && part["not_checked"].to_string().contains(&url(&b)), "{part}");
    let (code, whole) = assess(&[&url(&a), &url(&b)]);
    assert!(code == 0 && whole["keys"] == 2, "{whole}");
    assert_eq!(whole["set_up"]["name"], "sharded store");
    assert!(whole["set_up"]["command"].to_string().contains("init sharded-store"), "{whole}");
    converse(&a, &[("CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru", "+OK")]);
    let cache = assess(&[&url(&a), &url(&b)]).1;
    assert_eq!(cache["set_up"]["name"], "cache");
    assert!(findings(&cache["differences"]).contains(&"setting maxmemory".into()), "{cache}");
    assert_refused(&["assess", &url(&a), &url(&a)], "has the same keys");

    let nowhere = free_port().to_string();
    let Some(replica) = reference::redis(&["--replicaof", "127.0.0.1", &nowhere]) else { return };
    let (code, report) = assess(&[&url(&replica)]);
    assert!(code == 2 && report["set_up"]["name"] == "store", "{report}");
    assert_refused(&["assess", &url(&a), &url(&replica)], "each server by itself");
}

#[test]
fn what_is_no_redis_is_refused() {
    let node = plain_node();
    assert_refused(&["assess", &url(&node)], "is a Ringlane node");
    assert_refused(&["assess", &format!("redis://127.0.0.1:{}", free_port())], "refused");
    assert_refused(&["assess", &format!("rediss://{}", node.address())], "--peer-tls-ca");
    assert_refused(&["assess"], "is missing");
}

/// Runs `init --from` for `redis.conf` in `directory`.
fn init(directory: &Path, flags: &[&str]) -> (Option<i32>, String) {
    let [from, into] = ["redis.conf", "node"].map(|name| directory.join(name));
    run(&[&["init", "--from", text(&from), "--dir", text(&into)], flags].concat())
}

#[test]
fn a_translated_node_has_the_users_the_persistence_and_the_policy_of_redis() {
    let (directory, port) = (scratch("translated"), free_port());
    let conf = format!(
        "PORT {port}\r\nbind 127.0.0.1\r\nMaxMemory 64mb\r\nappendonly yes\r\ninclude 'the users'\r\n"
    );
    fs::write(directory.join("redis.conf"), conf).unwrap();
    let users = "requirepass \"hunter\\x32\"\nuser app on >hunter3 ~app:* +get\n";
    fs::write(directory.join("the users"), users).unwrap();
    let (code, said) = init(&directory, &[]);
    assert!(code == Some(0) && !said.contains("hunter"), "{said}");
    let config = directory.join("node/ringlane.toml");
    let start = || Server::spawn(ringlane().args(["-t", "1", "--config", text(&config)]), port);
    let node = start();
    assert!(redis(&mut node.connect(), "GET app:1").starts_with("-NOAUTH"));
    let ask = |node: &Server, login: &str, command: &str| {
        let mut client = node.connect();
        assert_eq!(redis(&mut client, login), "+OK");
        redis(&mut client, command)
    };
    node.wait_for("the load", |node| ask(node, "AUTH hunter2", "SET app:1 kept") == "+OK");
    let memory = ask(&node, "AUTH hunter2", "INFO memory");
    assert!(memory.contains("maxmemory:67108864") && memory.contains("noeviction"), "{memory}");
    stop(node);
    let node = start();
    node.wait_for("the load", |node| ask(node, "AUTH app hunter3", "GET app:1") == "kept");
    assert!(ask(&node, "AUTH app hunter3", "GET other").starts_with("-NOPERM"));
    assert!(init(&directory, &[]).1.contains("exists already"));
}

#[test]
fn nothing_is_written_until_the_blocking_directives_are_accepted() {
    let directory = scratch("blocked");
    let conf = format!("port {}\nloadmodule a.so\nslaveof 127.0.0.1 1\n", free_port());
    fs::write(directory.join("redis.conf"), conf).unwrap();
    for flags in [&[][..], &["--accept", "slaveof"]] {
        let (code, said) = init(&directory, flags);
        assert!(code == Some(1) && said.contains("--accept loadmodule,slaveof"), "{said}");
        assert!(said.contains("redis.conf:2") && fs::read_dir(&directory).unwrap().count() == 1);
    }
    assert_eq!(init(&directory, &["--accept", "loadmodule,slaveof"]).0, Some(0));
    let written = fs::read_to_string(directory.join("node/ringlane.toml")).unwrap();
    assert!(written.contains("# loadmodule: JSON, Bloom filters and"), "{written}");
}

#[test]
fn the_stock_file_of_redis_8_is_translated() {
    let stock = ringlane_harness::repository().join("target/ci/redis/etc/redis.conf");
    ringlane_harness::require!(stock.exists(), "redis-server 8");
    let directory = scratch("stock");
    fs::copy(stock, directory.join("redis.conf")).unwrap();
    let (code, said) = init(&directory, &[]);
    assert!(code == Some(0) && said.contains("eviction = \"none\""), "{said}");
}
