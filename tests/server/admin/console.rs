//! Tests the web console's files and the JSON endpoints on nodes without users.
//!
//! `tests/server/acl/console.rs` has the tests with users.

use std::time::Instant;

use ringlane_harness::{resp, ringlane};
use serde_json::{Value, json};

use super::*;

impl Node {
    /// A page of JSON, which must say which schema it has.
    fn json(&self, path: &str) -> Value {
        let (status, body) = self.page(path);
        assert_eq!(status, "HTTP/1.1 200 OK", "{path}: {body}");
        let page: Value = serde_json::from_str(&body).expect("JSON");
        assert_eq!(page["schema"], 1, "{path}");
        page
    }

    fn status(&self, path: &str) -> u16 {
        self.page(path).0[9..12].parse().expect("a number")
    }
}

fn rows(list: &Value) -> &[Value] {
    list.as_array().expect("a list")
}

#[test]
fn every_page_of_json_names_its_schema() {
    let node = Node::start();
    for path in "health ready whoami stats config hotkeys clients latency slowlog".split(' ') {
        node.json(&format!("/{path}"));
    }
}

#[test]
fn the_console_comes_with_rules_for_browsers() {
    let node = Node::start();
    for (path, media_type) in [("/", "text/html"), ("/console/main.js", "text/javascript")] {
        let reply = node.raw(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes());
        let (head, _) = reply.split_once("\r\n\r\n").expect("a head");
        for part in
            ["200 OK", media_type, "default-src 'none'", "frame-ancestors 'none'", "nosniff"]
        {
            assert!(head.contains(part), "no {part} in {head}");
        }
        assert!(!head.contains("unsafe-"), "{head}");
    }
    assert_eq!(node.status("/console/../console.rs"), 404);
}

#[test]
fn a_node_without_users_shows_no_keys_and_deletes_none() {
    let node = Node::start();
    node.server.connect().store("key", b"value");
    assert_eq!(node.json("/whoami")["user"], Value::Null);
    for line in ["GET /key?key=key", "DELETE /key?key=key", "GET /keys"] {
        let request = format!("{line} HTTP/1.0\r\nHost: localhost\r\nRinglane-Console: 1\r\n\r\n");
        let reply = node.raw(request.as_bytes());
        assert!(reply.starts_with("HTTP/1.1 403") && reply.contains("--auth-file"), "{reply}");
    }
    assert!(node.server.connect().fetch("key").is_some());
}

#[test]
fn a_flush_takes_what_it_names_and_is_not_for_web_pages() {
    let node = Node::start();
    let (mut first, mut second) = (node.server.connect(), node.server.connect());
    (0..8).for_each(|key| first.store(&key.to_string(), b"value"));
    let mut redis = |words: &[&str]| {
        second.send(&resp::command(words));
        second.line()
    };
    assert_eq!([redis(&["SELECT", "1"]), redis(&["SET", "a", "b"])], ["+OK"; 2]);
    let ask = |node: &Node, line: &str, fields: &str| {
        node.raw(format!("{line} HTTP/1.0\r\n{fields}\r\n").as_bytes())[9..12].to_owned()
    };
    for (line, fields, status) in [
        ("GET /flush", "", "405"),
        ("POST /flush", "Origin: http://localhost\r\nRinglane-Console: 1\r\n", "403"),
        ("POST /flush", "Content-Length: 4\r\n\r\ndb=2", "400"),
        ("POST /flush?database=2", "", "400"),
        ("POST /flush?db=99", "", "400"),
        ("POST /flush?db=2", "", "200"),
    ] {
        assert_eq!(ask(&node, line, fields), status, "{line} {fields}");
        assert!(first.fetch("0").is_some() && redis(&["EXISTS", "a"]) == ":1", "{line} {fields}");
    }
    assert_eq!(ask(&node, "POST /flush?db=0", ""), "200");
    assert!((0..8).all(|key| first.fetch(&key.to_string()).is_none()));
    assert_eq!(redis(&["EXISTS", "a"]), ":1");
    assert_eq!(ask(&node, "POST /flush", ""), "200");
    assert_eq!(redis(&["EXISTS", "a"]), ":0");
    assert_eq!(ask(&Node::start_with(&["--disable-flush-all"]), "POST /flush", ""), "403");
}

#[test]
fn connections_that_read_none_of_their_pages_keep_no_health_check_out() {
    let node = Node::start();
    let pages = "POST /flush HTTP/1.1\r\n\r\nGET /cluster/distribution HTTP/1.1\r\n\r\n".to_owned()
        + &"GET /console/main.js HTTP/1.1\r\n\r\n".repeat(100);
    let mut held = Vec::new();
    for _ in 0..3 {
        for mut stream in (0..32).map(|_| node.connect()) {
            stream.write_all(pages.as_bytes()).expect("it takes requests");
            // It has its place, and leaves the rest unread.
            stream.read_exact(&mut [0; 1]).expect("an answer begins");
            held.push(stream);
        }
        assert_eq!(["/health", "/ready"].map(|path| node.status(path)), [200; 2]);
    }
}

#[test]
fn stats_has_the_topics_that_are_asked_for() {
    let node = Node::start();
    assert!(node.json("/stats")["conns"].is_object());
    let page = node.json("/stats?topics=cores,general");
    let names: Vec<_> = page.as_object().expect("an object").keys().collect();
    assert_eq!(names, ["cores", "general", "hitRate", "schema"]);
    for wrong in ["", "reset", "general,nothing"] {
        assert_eq!(node.status(&format!("/stats?topics={wrong}")), 400, "{wrong}");
    }
}

#[test]
fn settings_are_the_present_ones_and_their_flags_exist() {
    let node = Node::start();
    assert_eq!(node.server.connect().ask("cache_memlimit 32"), "OK");
    let page = node.json("/config");
    let memory = rows(&page["settings"]).iter().find(|it| it["name"] == "memory").expect("it");
    assert_eq!(memory["value"], "32MiB, 16MiB per core");
    assert_eq!(memory["flags"], json!(["--memory"]));
    assert!(rows(&page["settings"]).iter().all(|it| it["meaning"] != ""), "{page}");
    let help = ringlane().arg("--help").output().expect("it runs");
    let help = String::from_utf8(help.stdout).expect("text");
    let known: Vec<_> = help.split([' ', '[', '.', '\n']).collect();
    for flag in ringlane::config::settings::Setting::all().map(|it| format!("--{}", it.name)) {
        assert!(known.contains(&flag.as_str()), "{flag} is no flag");
    }
}

#[test]
fn a_hot_key_of_digits_is_text_and_one_of_any_bytes_is_encoded() {
    let node = Node::start();
    let mut client = node.server.connect();
    for _ in 0..200 {
        let gets = [resp::command(&["GET", "123"]), resp::command(&["GET", "a \"%\n"])];
        client.send(&[gets[0].repeat(67), gets[1].repeat(34)].concat());
        (0..101).for_each(|_| assert_eq!(client.line(), "$-1"));
    }
    let page = node.json("/hotkeys");
    let keys: Vec<_> = rows(&page["keys"]).iter().map(|it| &it["key"]).collect();
    assert_eq!(keys, ["123", "a%20\"%25%0A"]);
    assert!(page["keys"][0]["per_second"].as_f64() > Some(0.0), "{page}");
}

#[test]
fn clients_of_all_cores_are_listed_beyond_one_slice() {
    let node = Node::start();
    let mut clients: Vec<_> = (0..200).map(|_| node.server.connect()).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client.send(&resp::command(&["CLIENT", "SETNAME", &format!("\"n={number}")]));
        assert_eq!(client.line(), "+OK");
    }
    let page = node.json("/clients");
    for number in 0..200 {
        let is_it = |client: &&Value| client["name"] == format!("\"n={number}");
        assert_eq!(rows(&page["clients"]).iter().filter(is_it).count(), 1, "{number}");
    }
    assert!(page["connections"].as_u64() >= Some(200), "{}", page["connections"]);
}

#[test]
fn a_standalone_node_is_ready_and_has_no_ring() {
    let node = Node::start();
    assert_eq!(node.json("/ready")["status"], "ok");
    assert_eq!(node.json("/cluster/status")["cluster_enabled"], 0);
    assert_eq!(
        ["/cluster/distribution", "/cluster/ring?key=a"].map(|it| node.status(it)),
        [409; 2]
    );
}

#[test]
fn the_ring_names_the_node_that_holds_a_key() {
    let links = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let second =
        Node::start_with(&["--cluster-listen", &links[1], "--join", &links[0], "--weight", "3"]);
    assert_eq!(second.status("/ready"), 503, "there is nobody to join yet");
    assert_eq!(second.status("/live"), 200);
    let first = Node::start_with(&["--cluster-listen", &links[0], "--node-id", "1"]);
    let is_settled = |node: &Node| {
        let page = node.json("/cluster/status");
        let is_done = |it: &&Value| it["roster"] == "member" && it["settled"] == page["epoch"];
        rows(&page["members"]).iter().filter(is_done).count() == 2
    };
    first.server.wait_for("a cluster", |_| is_settled(&first) && is_settled(&second));
    assert_eq!(second.json("/ready")["status"], "ok");
    let members = &first.json("/cluster/status")["members"];
    assert_eq!((&members[0]["id"], &members[1]["id"]), (&json!("1"), &json!(links[1])));
    let spread = first.json("/cluster/distribution");
    assert_eq!(spread["nodes"][1]["fair"], 0.75);
    let owned = rows(&spread["owners"]).iter().filter(|owner| **owner == 1).count() as f64 / 720.0;
    assert!(
        (owned - spread["nodes"][1]["keys"].as_f64().expect("a share")).abs() < 0.1,
        "{spread}"
    );
    let (mut client, mut held) = (second.server.connect(), 0);
    for key in (0..40).map(|number| format!("key:{number}")) {
        client.store(&key, b"value");
        let place = second.json(&format!("/cluster/ring?key={key}"));
        held += u64::from(place["replicas"] == json!(["1"]));
        assert_eq!(first.server.stat("curr_items"), held, "{place}");
    }
    assert_eq!(first.status("/cluster/ring"), 400);
}

#[test]
fn a_node_that_is_being_filled_is_not_ready_until_a_higher_rate_has_ended_that() {
    let links = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let first = Node::start_with(&["--cluster-listen", &links[0]]);
    first.server.wait_for("a cluster", |_| first.status("/ready") == 200);
    let mut client = first.server.connect();
    (0..4000).for_each(|number| client.store(&format!("key:{number}"), &[b'v'; 10_000]));
    let slowly = ["--cluster-listen", &links[1], "--join", &links[0], "--rebalance-rate", "1MiB"];
    let second = Node::start_with(&slowly);
    let is_copying = || second.json("/cluster/status")["arriving_share"].as_f64() > Some(0.0);
    second.server.wait_for("the transfer", |_| is_copying());
    // The node's share takes 20 s at this rate. By the second MB, the cluster manager knows
    // everything that the cores have reported as settled.
    let filled = || second.json("/cluster/status")["filled_bytes"].as_u64();
    second.server.wait_for("2 MB", |_| filled() > Some(2_000_000));
    let (status, body) = second.page("/ready");
    assert!(status.contains("503") && body.contains("copying"), "{status} {body}");
    assert_eq!(first.status("/ready"), 200);
    let checks = ["/safe-to-stop", "/health", "/live"];
    assert_eq!(checks.map(|path| second.status(path)), [503, 503, 200]);
    first.server.wait_for("the status", |_| first.page("/health").1.contains("rebalancing"));
    assert_eq!(checks.map(|path| first.status(path)), [503, 200, 200]);

    let (raised, left) = (Instant::now(), 18_000_000 - filled().expect("a number"));
    second.patch(json!({ "rebalance-rate": "1GiB" }));
    second.server.wait_for("the end of the transfer", |_| second.status("/ready") == 200);
    assert!(raised.elapsed().as_secs() < left >> 20, "no faster than at the old rate");
    first
        .server
        .wait_for("health", |_| [&first, &second].map(|it| it.status("/safe-to-stop")) == [200; 2]);
}
