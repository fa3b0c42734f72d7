//! Tests chunked and JSON bodies, batches and ranges in the HTTP item API.

use ringlane_harness::http::{ask_json, batch};
use serde_json::{Value, json};

use super::*;

const ACCEPT: &str = "Accept: application/json";

/// A request with a body in chunks of this length.
pub fn in_chunks(line: &str, fields: &str, body: &[u8], chunk_bytes: usize) -> Vec<u8> {
    let head = format!("{line} HTTP/1.1\r\n{fields}Transfer-Encoding: chunked\r\n\r\n");
    let chunks = body.chunks(chunk_bytes);
    let chunks =
        chunks.flat_map(|it| [format!("{:X};a=b\r\n", it.len()).as_bytes(), it, b"\r\n"].concat());
    head.bytes().chain(chunks).chain(*b"0\r\nSum: 1\r\n\r\n").collect()
}

#[test]
fn a_value_comes_in_chunks_and_a_refused_one_is_dropped() {
    let (server, port) = start(&["-I", "2m"]);
    let (mut http, mut text, mut noise) = (connect(port), server.connect(), Noise::new(2));
    let sizes = [(0, 1), (500, 1), (70_000, 999), (1 << 20, 65_536)];
    for (key, (bytes, chunk_bytes)) in sizes.repeat(3).into_iter().enumerate() {
        let value = noise.bytes(bytes);
        http.send(&in_chunks(&format!("PUT /cache/{key}"), "", &value, chunk_bytes));
        assert_eq!(read_reply(&mut http, true).status, 204);
        assert!(text.fetch(&key.to_string()) == Some(value), "{key}");
    }
    // What is dropped looks like requests.
    let long = b"DELETE /cache/2 HTTP/1.1\r\n\r\n".repeat(80_000);
    for (line, chunk_bytes, status, is_kept) in [
        ("PUT /cache/1?by=1", 65_536, 400, true),
        ("PUT /cache/1", 65_536, 411, true),
        ("PUT /cache/1", long.len(), 413, false),
    ] {
        http.send(&in_chunks(line, "", &long, chunk_bytes));
        assert_eq!(read_reply(&mut http, true).status, status);
        assert_eq!(ask(&mut http, "HEAD /cache/2", "", b"").status, 200);
        assert_eq!(text.fetch("1").is_some(), is_kept, "{status}");
    }
}

#[test]
fn a_value_of_json_comes_back_as_what_it_was() {
    let (server, port) = start(&[]);
    let (mut http, mut text) = (connect(port), server.connect());
    let long = "\"é\n".repeat(30_000);
    let values = [json!("5"), json!(5), json!({ "a": [null, 1.5] }), json!(""), json!(long)];
    for (key, value) in values.iter().cycle().take(15).enumerate() {
        let item = json!({ "value": value, "ttl": 1000.0 });
        let written = ask_json(&mut http, &format!("PUT /cache/{key}"), &item).json();
        assert_eq!((&written["replicas"], &written["nodesUpdated"]), (&json!(1), &json!(1)));
        let reply = ask(&mut http, &format!("GET /cache/{key}"), ACCEPT, b"");
        let found = reply.json();
        assert!(found["value"] == *value && found["version"] == written["version"], "{key}");
        assert_eq!(reply.field("ETag"), Some(&*found["version"].to_string()));
        assert!(found["ttl"].as_u64().is_some_and(|left| (900..=1000).contains(&left)));
        let stored = value.as_str().map_or(value.to_string(), str::to_owned);
        assert!(text.fetch(&key.to_string()) == Some(stored.into()));
    }
    assert_eq!(ask(&mut http, "POST /cache/1/incr", ACCEPT, b"").json()["value"], 6);
    ask_json(&mut http, "PUT /cache/bytes", &json!({ "valueBase64": "AP8=" }));
    assert_eq!(text.fetch("bytes"), Some(vec![0, 255]));
    let found = ask(&mut http, "GET /cache/bytes", ACCEPT, b"").json();
    assert_eq!((&found["valueBase64"], found.get("ttl")), (&json!("AP8="), Some(&Value::Null)));
    assert_eq!(text.ask("set forged 16777216 0 6\r\n1,\"a\":"), "STORED");
    let found = ask(&mut http, "GET /cache/forged", ACCEPT, b"").json();
    assert_eq!((&found["value"], &found["flags"]), (&json!("1,\"a\":"), &json!(1 << 24)));
}

#[test]
fn a_batch_is_executed_in_order_on_all_cores_or_not_at_all() {
    let (server, port) = start(&["-I", "1k"]);
    let mut http = connect(port);
    let of_key = |number: usize| {
        let (key, value) = (format!("k\"/{number}{}", "x".repeat(number)), number.to_string());
        let op = |op| json!({ "op": op, "key": key });
        [op("get"), json!({ "op": "set", "key": key, "value": value }), op("get"), op("delete")]
    };
    let operations: Vec<_> = (0..250).flat_map(of_key).collect();
    let results = batch(&mut http, &operations);
    for (at, (operation, result)) in operations.iter().zip(&results).enumerate() {
        assert_eq!(result["key"], operation["key"]);
        assert_eq!(result["status"], [404, 200, 200, 200][at % 4], "{result}");
        assert_eq!(
            result["value"].as_str() == Some(&(at / 4).to_string()),
            at % 4 == 2,
            "{result}"
        );
    }
    assert_eq!(server.connect().stats_of("commands")["http:get:calls"], "500");
    let set = json!({ "op": "set", "key": "a", "value": "1" });
    let version = &batch(&mut http, std::slice::from_ref(&set))[0]["version"];
    let over = json!({ "op": "set", "key": "a", "value": "2", "version": version });
    let outdated = json!({ "op": "delete", "key": "a", "version": version });
    let long = json!({ "op": "set", "key": "b", "value": "x".repeat(1024) });
    let results = batch(&mut http, &[over.clone(), over, long, outdated]);
    assert_eq!(results.iter().map(|it| &it["status"]).collect::<Vec<_>>(), [200, 412, 413, 412]);
    for operations in [json!([set, { "op": "get" }]), json!(vec![set; 1001])] {
        let reply = ask_json(&mut http, "POST /cache/batch", &json!({ "operations": operations }));
        assert_eq!(reply.status, 400);
    }
    assert_eq!(server.connect().fetch("a"), Some(b"2".into()));
    assert!(batch(&mut http, &[]).is_empty());
    let allowed = ask(&mut http, "OPTIONS /cache/batch", "", b"");
    assert_eq!(allowed.field("Allow"), Some("GET, HEAD, PUT, DELETE, POST"));
}

#[test]
fn a_batch_ends_with_the_connection_where_there_are_no_chunks() {
    let (_server, port) = start(&[]);
    let body = json!({ "operations": vec![json!({ "op": "get", "key": "a" }); 100] }).to_string();
    for (version, wish) in [("1.0", "keep-alive"), ("1.1", "close")] {
        let (mut http, length) = (connect(port), body.len());
        let fields = format!(
            "Connection: {wish}\r\nContent-Type: application/json\r\nContent-Length: {length}"
        );
        http.send(format!("POST /cache/batch HTTP/{version}\r\n{fields}\r\n\r\n{body}").as_bytes());
        assert_eq!(read_reply(&mut http, false).field("Connection"), Some("close"));
        let page: Value = serde_json::from_slice(&http.rest()).expect("JSON and no more");
        assert_eq!(page["results"][99]["status"], 404);
    }
}

#[test]
fn values_of_a_batch_wait_in_their_shards_until_the_client_reads() {
    let (server, port) = start(&[]);
    let mut text = server.connect();
    for key in (0..4).map(|key| key.to_string()) {
        text.store(&key, &[b'v'; 250_000]);
        let (mut http, before) = (connect(port), server.stat("get_hits"));
        let body =
            json!({ "operations": vec![json!({ "op": "get", "key": key }); 1000] }).to_string();
        let fields = "Content-Type: application/json\r\n";
        http.send(&in_chunks("POST /cache/batch", fields, body.as_bytes(), 4096));
        assert_eq!(read_reply(&mut http, false).status, 200);
        // Each of these takes the cores through some turns.
        let read = (0..50).map(|_| server.stat("get_hits") - before).max();
        assert!(read < Some(12), "{read:?} values have been copied");
    }
    let results = batch(&mut connect(port), &vec![json!({ "op": "get", "key": "0" }); 20]);
    assert!(results.iter().all(|it| it["value"].as_str().map(str::len) == Some(250_000)));
}

#[test]
fn a_range_is_a_part_of_the_value_that_the_client_means() {
    let (_server, port) = start(&["-I", "4m"]);
    let (mut http, mut noise) = (connect(port), Noise::new(3));
    for (key, bytes) in [10, 70_000, 3 << 20].repeat(3).into_iter().enumerate() {
        let (value, get) = (noise.bytes(bytes), format!("GET /cache/{key}"));
        let stored = ask(&mut http, &format!("PUT /cache/{key}"), "", &value);
        let tag = stored.field("ETag").expect("a token");
        for (first, last) in [(0, 0), (3, bytes / 2), (bytes / 3, bytes - 1)] {
            let part = ask(
                &mut http,
                &get,
                &format!("Range: bytes={first}-{last}\r\nIf-Range: {tag}"),
                b"",
            );
            assert_eq!(
                part.field("Content-Range"),
                Some(&*format!("bytes {first}-{last}/{bytes}"))
            );
            assert!(part.status == 206 && part.body == value[first..=last]);
        }
        let changed = ask(&mut http, &get, "Range: bytes=1-\r\nIf-Range: \"987654321\"", b"");
        assert!(changed.status == 200 && changed.body == value);
        let beyond = ask(&mut http, &get, &format!("Range: bytes={bytes}-"), b"");
        assert_eq!(beyond.field("Content-Range"), Some(&*format!("bytes */{bytes}")));
    }
}
