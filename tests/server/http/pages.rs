//! Tests the admin port's pages on the HTTP port, and the fields of JSON replies.

use std::time::{SystemTime, UNIX_EPOCH};

use ringlane_harness::http::ask_json;
use serde_json::{Value, json};

use super::*;

fn json_of(http: &mut Client, line: &str) -> Value {
    ask(http, line, "Accept: application/json", b"").json()
}

#[test]
fn pages_keep_their_place_between_pipelined_requests_without_an_admin_port() {
    let (_server, port) = start(&[]);
    let mut http = connect(port);
    let lines = ["GET /health", "GET /metrics", "HEAD /stats", "GET /stats", "GET /cluster/status"];
    let pair =
        |(n, line)| format!("POST /cache/{}/incr HTTP/1.1\r\n\r\n{line} HTTP/1.1\r\n\r\n", n % 4);
    http.send(lines.repeat(8).iter().enumerate().map(pair).collect::<String>().as_bytes());
    for (n, line) in lines.repeat(8).into_iter().enumerate() {
        assert_eq!(read_reply(&mut http, true).body, format!("{}\n", n / 4 + 1).as_bytes());
        let page = read_reply(&mut http, !line.starts_with("HEAD"));
        assert_eq!(page.status, 200, "{line}");
        let sign = match line {
            "GET /health" => "\"status\":\"ok\"",
            "GET /metrics" => "ringlane_get_hits_total",
            "GET /stats" => "\"general\"",
            "GET /cluster/status" => "\"healthyNodes\":1,",
            _ => "",
        };
        assert!(String::from_utf8_lossy(&page.body).contains(sign), "{line}");
    }
    let last = ask(&mut http, "GET /metrics", "Connection: close", b"");
    assert_eq!((last.status, http.rest()), (200, vec![]));
}

#[test]
fn a_client_may_leave_before_its_page_arrives_or_read_it_late() {
    let (server, port) = start(&[]);
    let request = b"GET /metrics HTTP/1.1\r\n\r\n";
    (0..50).for_each(|_| connect(port).send(request));
    let mut http = connect(port);
    http.send(&request.repeat(150));
    server.wait_for("the others to be closed", |server| server.stat("curr_connections") == 2);
    assert!((0..150).all(|_| read_reply(&mut http, true).status == 200));
}

#[test]
fn other_pages_and_commands_stay_on_the_admin_port() {
    let (_server, port) = start(&[]);
    let mut http = connect(port);
    for (line, field, body, status) in [
        ("GET /config", "", "", 404),
        ("GET /stats/settings", "", "", 404),
        ("POST /flush", "", "", 404),
        ("POST /cluster/drain/a", "", "", 404),
        ("POST /stats", "", "", 405),
        ("GET /stats", "", "body", 400),
        ("GET /stats?topics=none", "", "", 400),
        ("GET /stats", "Origin: null", "", 403),
        ("GET /health", "Host: rebound.example", "", 403),
        ("GET /cluster/distribution", "", "", 409),
        ("GET http://localhost/health", "", "", 200),
    ] {
        assert_eq!(ask(&mut http, line, field, body.as_bytes()).status, status, "{line}");
    }
}

#[test]
fn health_has_the_time_and_stats_the_hit_rate() {
    let (_server, port) = start(&[]);
    let mut http = connect(port);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let timestamp = json_of(&mut http, "GET /health")["timestamp"].as_u64().expect("a number");
    assert!(timestamp.abs_diff(now) < 60_000, "{timestamp} at {now}");
    assert_eq!(json_of(&mut http, "GET /stats")["hitRate"], 0.0);
    ask(&mut http, "PUT /cache/a", "", b"1");
    for key in ["a", "b", "a", "a"] {
        ask(&mut http, &format!("GET /cache/{key}"), "", b"");
    }
    assert_eq!(json_of(&mut http, "GET /stats?topics=general")["hitRate"], 0.75);
}

#[test]
fn json_replies_name_the_key_and_the_effect() {
    let (_server, port) = start(&[]);
    let mut http = connect(port);
    // Some of these keys belong to the other core, and one is longer than memcached's keys.
    for start in ["a", "b", "c", "d", "e", &"long".repeat(200)] {
        let (path, key) = (format!("/cache/{start}%22%00%0A%C3%A9"), format!("{start}\"\0\né"));
        let written = ask_json(&mut http, &format!("PUT {path}"), &json!({ "value": "1" }));
        let (status, written) = (written.status, written.json());
        assert_eq!(json!([status, written["key"], written["stored"]]), json!([200, key, true]));
        let fields = "Accept: application/json\r\nIf-None-Match: \"987654321\"";
        let found = ask(&mut http, &format!("GET {path}"), fields, b"").json();
        assert_eq!(json!([found["key"], found["repaired"]]), json!([key, false]));
        assert_eq!(json_of(&mut http, &format!("POST {path}/incr"))["key"], key);
        for (status, deleted) in [(200, true), (404, false)] {
            let reply = json_of(&mut http, &format!("DELETE {path}"));
            let fields = json!([reply["key"], reply["status"], reply["deleted"], reply["stored"]]);
            assert_eq!(fields, json!([key, status, deleted, null]));
        }
    }
    let long = ask(&mut http, "PUT /cache/streamed", "Accept: application/json", &[7; 500_000]);
    assert_eq!(long.json()["key"], "streamed");
    assert_eq!(json_of(&mut http, "GET /cache/%FF").get("key"), None, "it is not UTF-8");
}

#[test]
fn a_batch_reads_a_list_of_keys() {
    let (_server, port) = start(&[]);
    let mut http = connect(port);
    ask(&mut http, "PUT /cache/a", "", b"1");
    let mut batch = |body: Value| ask_json(&mut http, "POST /cache/batch", &body);
    let results = batch(json!({ "keys": ["a", "b", "a"] })).json()["results"].take();
    let results = results.as_array().expect("a list").iter();
    let brief: Value = results.map(|it| json!([it["key"], it["status"], it["value"]])).collect();
    assert_eq!(brief, json!([["a", 200, "1"], ["b", 404, null], ["a", 200, "1"]]));
    assert_eq!(batch(json!({ "keys": [] })).json(), json!({ "results": [] }));
    let most = batch(json!({ "keys": vec!["a"; 1000] })).json();
    assert_eq!(most["results"].as_array().map(Vec::len), Some(1000));
    for (body, complaint) in [
        (json!({ "keys": vec!["a"; 1001] }), "at most 1000"),
        (json!({ "keys": ["a", 1] }), "keys[1]: a key is a string"),
        (json!({ "keys": [""] }), "keys[0]: a key has 1 to"),
        (json!({ "keys": "a" }), "a list"),
        (json!({ "keys": ["a"], "operations": [] }), "either"),
        (json!({}), "either"),
    ] {
        let reply = batch(body);
        let error = reply.json()["error"].to_string();
        assert!(reply.status == 400 && error.contains(complaint), "{error}");
    }
}
