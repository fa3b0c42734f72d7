//! Tests the server's command latency statistics, as each protocol and endpoint reports them.

use std::time::{Duration, Instant};

use ringlane_harness::{Client, resp};
use serde_json::Value;

use super::Node;

/// Sends a Redis command and reads its reply as JSON. Integer replies become numbers, and strings
/// stay strings.
pub fn redis(client: &mut Client, command: &str) -> Value {
    client.send(&resp::command(&command.split(' ').collect::<Vec<_>>()));
    redis_reply(client)
}

pub fn redis_reply(client: &mut Client) -> Value {
    let line = client.line();
    match (&line[..1], line[1..].parse::<i64>()) {
        ("$", Ok(-1)) => Value::Null,
        ("$", Ok(bytes)) => {
            String::from_utf8_lossy(&client.take(bytes as usize + 2)[..bytes as usize]).into()
        }
        ("*", Ok(count)) => (0..count).map(|_| redis_reply(client)).collect(),
        (":", Ok(number)) => number.into(),
        _ => line.into(),
    }
}

pub fn json(node: &Node, path: &str) -> Value {
    let (status, body) = node.page(path);
    assert_eq!(status, "HTTP/1.1 200 OK");
    serde_json::from_str(&body).expect("JSON")
}

fn stat(node: &Node, name: &str) -> u64 {
    let stats = node.server.connect().stats_of("latency");
    stats.get(name).unwrap_or_else(|| panic!("no {name} in {stats:?}")).parse().expect("a number")
}

#[test]
fn every_call_is_timed_once_whichever_core_has_its_key() {
    let node = Node::start();
    let (mut text, mut other) = (node.server.connect(), node.server.connect());
    let mixed = (0..100)
        .map(|i| format!("set k{i} 0 0 1 noreply\r\nv\r\ndelete k{i}\r\nget k{i} x{i}\r\n"));
    text.send(mixed.collect::<String>().as_bytes());
    (0..100).for_each(|_| assert_eq!([text.line(), text.line()], ["DELETED", "END"]));
    text.store("long", &vec![b'v'; 300_000]);
    let keys: Vec<String> = (0..60).map(|i| format!("k{i}")).collect();
    for command in
        ["PING", &format!("MGET {}", keys.join(" ")), "MULTI", "INCR n", "EXEC", "DBSIZE"]
    {
        redis(&mut other, command);
    }
    assert_eq!(redis(&mut other, "BLPOP nothing 0.01"), Value::Array(Vec::new()));
    let calls = |command: &str| stat(&node, &format!("{command}:calls"));
    assert_eq!(["text:set", "text:delete", "text:get"].map(calls), [101, 100, 200]);
    assert_eq!(["redis:ping", "redis:mget", "redis:exec", "redis:dbsize"].map(calls), [1; 4]);
    assert!(calls("5m") >= 405 && stat(&node, "untimed_calls") == 0);
    assert!(!text.stats_of("latency").contains_key("redis:blpop:calls"), "it is meant to wait");

    let metrics = node.metrics();
    let series = "ringlane_request_duration_seconds";
    assert_eq!(metrics[&format!("{series}_count{{protocol=\"text\",command=\"get\"}}")], 200.0);
    assert_eq!(
        metrics[&format!("{series}_bucket{{protocol=\"redis\",command=\"mget\",le=\"+Inf\"}}")],
        1.0
    );
    let page = json(&node, "/latency");
    let commands = page["commands"].as_array().expect("a list");
    assert!(commands.iter().any(|it| it["command"] == "delete" && it["calls"] == 100), "{page}");
    assert!(page["windows"]["5m"]["calls"].as_u64() >= Some(405), "{page}");

    assert_eq!(text.ask("stats reset"), "RESET");
    assert!(!text.stats_of("latency").contains_key("text:get:calls"));
}

/// Has a command wait at a paused node for 100 ms or more. Returns the microseconds that all of it took.
pub fn hold_up(node: &Node, client: &mut Client, command: &str) -> u64 {
    let mut operator = node.server.connect();
    assert_eq!(redis(&mut operator, "PING"), "+PONG");
    let received = || node.metrics()["ringlane_bytes_read_total"];
    // Every core confirms the pause, so the turn that finds the command begins after this.
    let begun = Instant::now();
    assert_eq!(redis(&mut operator, "CLIENT PAUSE 10000"), "+OK");
    let before = received();
    client.send(&resp::command(&command.split(' ').collect::<Vec<_>>()));
    node.server.wait_for("the command to arrive", |_| received() > before);
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(redis(&mut operator, "CLIENT UNPAUSE"), "+OK");
    redis_reply(client);
    begun.elapsed().as_micros() as u64
}

#[test]
fn a_call_that_waits_takes_that_long_and_no_longer_than_its_client_saw() {
    let node = Node::start();
    let mut client = node.server.connect();
    let seen = hold_up(&node, &mut client, "GET key");
    let took = stat(&node, "redis:get:max_us");
    assert!((100_000..=seen + 1).contains(&took), "{took} µs of {seen}");
    let bound = (took + 1).next_power_of_two();
    let histogram = serde_json::json!(["get", ["calls", 1, "histogram_usec", [bound, 1]]]);
    assert_eq!(redis(&mut client, "LATENCY HISTOGRAM GET nothing"), histogram);
    assert_eq!(redis(&mut client, "LATENCY HISTOGRAM client")[0], "client|pause");
    let info = redis(&mut client, "INFO latencystats");
    let line =
        format!("latency_percentiles_usec_get:p50={took}.000,p99={took}.000,p99.9={took}.000");
    assert!(info.as_str().is_some_and(|info| info.lines().any(|it| it == line)), "{info}");
}

#[test]
fn the_time_in_which_a_client_sends_a_value_is_not_the_nodes() {
    let node = Node::start();
    let mut client = node.server.connect();
    client.send(&[b"set long 0 0 100000\r\n".as_slice(), &[b'v'; 50_000]].concat());
    let calls = "ringlane_command_calls_total{protocol=\"text\",command=\"set\"}";
    node.server.wait_for("the store to begin", |_| node.metrics().contains_key(calls));
    std::thread::sleep(Duration::from_millis(100));
    // Every core responds to the metrics request, so the turn that reads the last bytes begins
    // after this point.
    let resumed = Instant::now();
    node.metrics();
    client.send(&[&[b'v'; 50_000], b"\r\n".as_slice()].concat());
    assert_eq!(client.line(), "STORED");
    let most = resumed.elapsed().as_micros() as u64 + 1;
    assert!(stat(&node, "text:set:max_us") <= most);
}
