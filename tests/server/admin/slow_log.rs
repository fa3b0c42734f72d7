//! Tests the slow log, as each protocol and endpoint reports it.

use serde_json::{Value, json};

use super::Node;
use super::latency::{self, hold_up, redis};

/// The entries of a command on the page, the latest first.
fn entries_of(node: &Node, command: &str) -> Vec<Value> {
    let page = latency::json(node, "/slowlog");
    let entries = page["entries"].as_array().expect("a list").iter();
    entries.filter(|entry| entry["command"] == command).cloned().collect()
}

#[test]
fn a_slow_call_is_logged_with_its_key_its_client_and_where_it_waited() {
    let node = Node::start();
    let mut client = node.server.connect();
    assert_eq!(redis(&mut client, "CLIENT SETNAME shop"), "+OK");
    let seen = hold_up(&node, &mut client, &format!("SET {} secret", "k".repeat(70)));
    let [entry] = &entries_of(&node, "set")[..] else { panic!("one entry") };
    let number = |name: &str| entry[name].as_u64().unwrap_or_else(|| panic!("no {name}: {entry}"));
    assert!(number("queued_us") >= 100_000 && number("us") <= seen + 1, "{entry}");
    assert_eq!(number("us"), number("queued_us") + number("waited_us") + number("turn_us"));
    assert_eq!(["key_bytes", "received_bytes", "sent_bytes"].map(number), [70, 102, 5]);

    let address = client.socket().local_addr().expect("an address").to_string();
    let words = json!(["SET", format!("{}... (6 more bytes)", "k".repeat(64))]);
    let wanted = json!([entry["id"], entry["time"], entry["us"], words, address, "shop"]);
    let all = redis(&mut client, "SLOWLOG GET -1");
    assert!(all.as_array().expect("a list").contains(&wanted), "no {wanted} in {all}");
    let lines = node.server.connect().stats_of("slowlog");
    assert_eq!(lines[&format!("{}:client", entry["id"])], address);
    assert!(node.metrics()["ringlane_slow_calls_total"] >= 1.0);
}

#[test]
fn threshold_and_length_change_while_the_node_runs() {
    let node = Node::start_with(&["--slowlog-log-slower-than", "-1", "--slowlog-max-len", "5"]);
    let mut client = node.server.connect();
    let settings = json!(["slowlog-log-slower-than", "-1", "slowlog-max-len", "5"]);
    assert_eq!(redis(&mut client, "CONFIG GET slowlog-*"), settings);
    hold_up(&node, &mut client, "GET key");
    assert_eq!(redis(&mut client, "SLOWLOG LEN"), 0);

    assert_eq!(redis(&mut client, "CONFIG SET slowlog-log-slower-than 0"), "+OK");
    (0..20).for_each(|number| drop(redis(&mut client, &format!("GET k{number}"))));
    let keys: Vec<Value> = entries_of(&node, "get").iter().map(|it| it["key"].clone()).collect();
    assert_eq!(keys, ["k19", "k18", "k17", "k16", "k15"]);
    let latest = redis(&mut client, "SLOWLOG GET 1");
    assert_eq!((&latest[0][0], &latest[1]), (&json!(20), &Value::Null), "{latest}");

    let refusal = redis(&mut client, "CONFIG SET slowlog-max-len 1025");
    assert!(refusal.as_str().is_some_and(|it| it.ends_with("between 0 and 1024 inclusive")));
    redis(&mut client, "CONFIG SET slowlog-max-len 2 slowlog-log-slower-than -1");
    assert_eq!(redis(&mut client, "SLOWLOG LEN"), 2);
    assert_eq!(redis(&mut client, "COMMANDLOG GET -1 slow"), redis(&mut client, "SLOWLOG GET"));
    assert_eq!(redis(&mut client, "SLOWLOG RESET"), "+OK");
    assert_eq!(redis(&mut client, "SLOWLOG GET"), json!([]));
}

#[test]
fn a_call_for_another_core_waits_for_its_answer() {
    let node = Node::start_with(
        &[
            &["--slowlog-log-slower-than", "0", "--consolidate", "off"],
            &ringlane_harness::THROUGH_THE_MESH[..],
        ]
        .concat(),
    );
    let mut client = node.server.connect();
    (0..60).for_each(|number| assert_eq!(client.fetch(&format!("k{number}")), None));
    let entries = entries_of(&node, "get");
    let count = |reason: &str| entries.iter().filter(|it| it["waited_for"] == reason).count();
    let metrics = node.metrics();
    let of_cores = metrics.iter().filter(|(name, _)| name.starts_with("ringlane_core_forwarded"));
    let forwarded = of_cores.map(|(_, count)| *count as usize).sum::<usize>();
    // A response can arrive within the turn that sent its request.
    assert!((1..=forwarded).contains(&count("answer")), "{entries:?}");
    assert_eq!(entries.len(), 60);
}

#[test]
fn no_value_and_no_password_is_logged_and_no_key_where_keys_are_not_listed() {
    for (flags, has_keys) in [(&[][..], true), (&["--disable-dumping"], false)] {
        let node = Node::start_with(&[&["--slowlog-log-slower-than", "0"], flags].concat());
        node.server.connect().store("name", b"secret");
        let mut client = node.server.connect();
        for command in [
            "SET name secret",
            "HSET names secret secret",
            "ECHO secret",
            "PUBLISH channel secret",
            "AUTH secret",
            "HELLO 2 AUTH alice secret",
            "ACL SETUSER bob >secret",
        ] {
            redis(&mut client, command);
        }
        assert_eq!(entries_of(&node, "set").len(), 2);
        for shown in [
            node.page("/slowlog").1,
            node.page("/stats/slowlog").1,
            redis(&mut client, "SLOWLOG GET -1").to_string(),
        ] {
            assert!(!shown.contains("secret"), "{shown}");
            assert_eq!(shown.contains("names"), has_keys, "{shown}");
        }
    }
}
