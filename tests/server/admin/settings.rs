//! Tests each way of changing settings at runtime.
//!
//! `tests/server/acl/admin.rs` has the tests with users.

use std::fs::{self, File};
use std::path::Path;

use ringlane_harness::{Client, http, resp};
use serde_json::{Value, json};

use super::*;

impl Node {
    fn patch_with(&self, field: &str, body: &[u8]) -> (u16, String) {
        let reply = http::ask(&mut Client::new(self.connect()), "PATCH /config", field, body);
        (reply.status, String::from_utf8(reply.body).expect("text"))
    }

    /// Changes settings, and returns which have changed.
    pub(super) fn patch(&self, settings: Value) -> Value {
        let (status, body) = self.patch_with("", settings.to_string().as_bytes());
        assert_eq!(status, 200, "{body}");
        let page: Value = serde_json::from_str(&body).expect("JSON");
        assert_eq!(page["schema"], 1);
        page["changed"].clone()
    }

    fn setting(&self, name: &str) -> String {
        self.server.connect().stats_of("settings")[name].clone()
    }
}

fn redis(client: &mut Client, line: &str) -> String {
    client.send(&resp::command(&line.split(' ').collect::<Vec<_>>()));
    client.line()
}

#[test]
fn a_patch_tells_what_has_changed_and_it_holds_at_once() {
    let node = Node::start_with(&["-c", "2"]);
    let changed =
        node.patch(json!({ "default-ttl": 100, "max-connections": "40", "memory": "64MiB" }));
    let expected = json!([
        { "name": "default-ttl", "old": "none", "new": "100" },
        { "name": "max-connections", "old": "2", "new": "40" },
    ]);
    assert_eq!(changed, expected);
    let mut clients: Vec<_> = (0..30).map(|_| node.server.connect()).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client.store(&format!("k{number}"), b"v");
        let ttl = client.ask(&format!("mg k{number} t"));
        assert!(ttl.strip_prefix("HD t").is_some_and(|it| it.parse::<u8>().is_ok()), "{ttl}");
    }
    node.patch(json!({ "default-ttl": null, "busy-poll": 0 }));
    clients[0].store("k", b"v");
    assert_eq!(clients[0].ask("mg k t"), "HD t-1");
    assert_eq!(node.setting("busy_poll_us"), "0");

    let page: Value = serde_json::from_str(&node.page("/config").1).expect("JSON");
    let rows = page["settings"].as_array().expect("a list");
    let row = |name| rows.iter().find(|row| row["name"] == name).expect(name);
    assert_eq!(row("max connections")["live_values"], json!({ "max-connections": "40" }));
    assert_eq!(row("keyspace events")["live_values"], json!({ "notify-keyspace-events": "" }));
    assert_eq!((&row("memory")["live"], &row("listen")["live"]), (&json!(true), &json!(false)));
}

#[test]
fn a_patch_with_a_fault_changes_nothing() {
    let node = Node::start();
    for (rest, part) in [
        (r#""port": 1}"#, "port cannot change while the node runs"),
        (r#""memory": "1k"}"#, "too little for 2 cores"),
        (r#""memory": "2GiB"}"#, "exceeds --memory-max, which is 1GiB"),
        (r#""eviction": ["lru"]}"#, "needs a string"),
        (r#""max-connections": 8000000}"#, "open files are needed"),
        ("", "send a JSON object"),
    ] {
        let (status, why) =
            node.patch_with("", format!(r#"{{"default-ttl": 5, {rest}"#).as_bytes());
        assert!(status == 400 && why.contains(part) && why.lines().count() == 1, "{why}");
    }
    assert_eq!(node.patch_with("Origin: http://a", br#"{"default-ttl": 5}"#).0, 403);
    let long = node.raw(b"PATCH /config HTTP/1.1\r\nContent-Length: 99999999\r\n\r\n");
    assert!(long.starts_with("HTTP/1.1 400"), "{long}");
    assert_eq!(node.setting("default_ttl"), "0");
}

#[test]
fn memory_rises_above_the_start_and_goes_back_to_the_kernel() {
    let node = Node::start();
    let (server, value) = (&node.server, vec![b'v'; 20_000]);
    let mut client = server.connect();
    let empty = server.rss_bytes();
    for _ in 0..2 {
        assert_eq!(client.ask("cache_memlimit 160"), "OK");
        let evicted = server.stat("evictions");
        (0..6000).for_each(|number| client.store(&format!("k{number}"), &value));
        assert_eq!(server.stat("evictions"), evicted);
        let full = server.rss_bytes();
        assert!(full > empty + (110 << 20), "{empty} and {full}");
        node.patch(json!({ "memory": 16 }));
        server.wait_for("memory to go back", |it| it.rss_bytes() < full - (90 << 20));
        let kept: Vec<_> = (0..6000).filter_map(|it| client.fetch(&format!("k{it}"))).collect();
        assert!(kept.len() > 500 && kept.iter().all(|it| *it == value), "{}", kept.len());
    }
}

#[test]
fn redis_clients_limit_the_items_and_choose_the_policy() {
    let node = Node::start_with(&["--max-entries", "101"]);
    let (mut client, mut other) = (node.server.connect(), node.server.connect());
    (0..500).for_each(|number| other.store(&format!("k{number}"), b"v"));
    assert_eq!(node.server.stat("curr_items"), 101);
    assert_eq!(redis(&mut client, "CONFIG SET maxmemory-policy noeviction"), "+OK");
    assert!(redis(&mut client, "SET further v").starts_with("-OOM"));
    let refusal = redis(&mut client, "CONFIG SET maxmemory-policy volatile-fifo");
    assert!(refusal.contains("must be one of the following: volatile-lru"), "{refusal}");
    for policy in ["volatile-lru", "volatile-lfu", "volatile-random"] {
        assert_eq!(redis(&mut client, &format!("CONFIG SET maxmemory-policy {policy}")), "+OK");
        assert_eq!(node.setting("eviction_policy"), policy);
        assert!(redis(&mut client, "SET further v").starts_with("-OOM"), "no key has a TTL");
    }
    let line = "CONFIG SET maxmemory-policy allkeys-lfu lfu-log-factor 3 max-entries 20";
    assert_eq!(redis(&mut client, line), "+OK");
    node.server.wait_for("items to go", |server| server.stat("curr_items") == 20);
    assert_eq!(node.setting("eviction_policy"), "lfu");
    assert_eq!(redis(&mut client, "CONFIG GET lfu-log-*"), "*2");
    assert_eq!([(); 4].map(|()| client.line())[3], "3");
}

#[test]
fn sighup_applies_what_has_changed_in_the_file() {
    let path =
        |name| Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}.{name}", free_port()));
    let (file, log) = (path("toml"), path("log"));
    fs::write(&file, "memory = 64\nidle-timeout = 500\n").expect("a file");
    let flags = ["--config", file.to_str().expect("text"), "--busy-poll", "7", "--log", "info"];
    let server = Server::start_by(&[], &flags, File::create(&log).expect("a file"));
    let reload = |text: &str, line: &str| {
        fs::write(&file, text).expect("a file");
        server.signal("HUP");
        server.wait_for(line, |_| fs::read_to_string(&log).expect("a log").contains(line));
        server.connect().stats_of("settings")
    };
    assert_eq!(server.connect().ask("cache_memlimit 32"), "OK");
    let now = reload(
        "memory = 64\ndefault-ttl = 9\neviction = \"oldest\"",
        "keeping the previous settings",
    );
    assert_eq!((&*now["default_ttl"], &*now["idle_timeout"]), ("0", "500"));
    let now = reload(
        "memory = 64\ndefault-ttl = 9\nbusy-poll = 1\ndatabases = 2",
        "requires a restart: databases",
    );
    assert_eq!((&*now["default_ttl"], &*now["idle_timeout"]), ("9", "0"));
    assert_eq!(now["busy_poll_us"], "7", "flags win");
    assert_eq!(now["maxbytes"], (32 << 20).to_string(), "the file says nothing new of it");
    reload("memory = 64\ndefault-ttl = 9\nbacklog = 5", "requires a restart: backlog\n");
    assert_eq!(redis(&mut server.connect(), "CONFIG SET loglevel warning"), "+OK");
    for line in [
        "cache_memlimit has changed memory from 64MiB to 32MiB",
        "SIGHUP has changed default-ttl from none to 9, idle-timeout from 500 to none",
        "CONFIG SET has changed log from info to warn",
    ] {
        server.wait_for(line, |_| fs::read_to_string(&log).expect("a log").contains(line));
    }
}
