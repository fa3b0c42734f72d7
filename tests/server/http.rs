//! Tests the HTTP item API of the real server, with raw requests and with curl.

mod bodies;
mod description;
mod pages;

use std::net::TcpStream;
use std::process::Command;

use ringlane_harness::http::{HttpResponse, ask, read_reply};
use ringlane_harness::{Client, Noise, Server, free_port, require};

/// A node of two cores, and its port for HTTP.
fn start(flags: &[&str]) -> (Server, u16) {
    let port = free_port();
    let own = ["--cpus", "0,0", "-m", "64", "--http-port", &port.to_string()];
    (Server::start(&[&own, flags].concat()), port)
}

fn connect(port: u16) -> Client {
    Client::new(TcpStream::connect(("127.0.0.1", port)).expect("the server accepts"))
}

#[test]
fn values_of_any_length_and_core_pass_between_http_and_memcached() {
    let (server, port) = start(&["-I", "4m"]);
    let (mut http, mut text, mut noise) = (connect(port), server.connect(), Noise::new(1));
    for (number, bytes) in [0, 10, 9000, 16_384, 70_000, 3 << 20].repeat(3).into_iter().enumerate()
    {
        let (one, other) = (noise.bytes(bytes), noise.bytes(bytes));
        let (key, path) = (format!("a/%{number}"), format!("/cache/a/%25{number}"));
        assert_eq!(ask(&mut http, &format!("PUT {path}?ttl=1000"), "", &one).status, 204);
        assert!(text.fetch(&key) == Some(one));
        let head = ask(&mut http, &format!("HEAD {path}"), "", b"");
        assert_eq!(head.number("Content-Length"), Some(bytes));
        assert!(head.number("Ringlane-TTL").is_some_and(|left| (900..=1000).contains(&left)));
        text.store(&key, &other);
        let found = ask(&mut http, &format!("GET {path}"), "", b"");
        assert!(found.body == other && found.field("Ringlane-TTL").is_none());
        let statuses = ["DELETE", "DELETE", "HEAD", "GET"]
            .map(|method| ask(&mut http, &format!("{method} {path}"), "", b"").status);
        assert_eq!(statuses, [204, 404, 404, 404]);
    }
    assert_eq!(text.stats_of("commands")["http:delete:calls"], "36");
}

#[test]
fn conditions_are_those_of_cas_tokens() {
    let (server, port) = start(&[]);
    let mut http = connect(port);
    let mut put = |condition: &str| ask(&mut http, "PUT /cache/a", condition, b"1");
    assert_eq!([put("If-Match: *").status, put("If-Match: \"1\"").status], [412, 412]);
    let first = put("If-None-Match: *").field("ETag").expect("a token").to_owned();
    assert_eq!(server.connect().ask("mg a c"), format!("HD c{}", first.trim_matches('"')));
    assert_eq!(put("If-None-Match: *").status, 412);
    let second = put(&format!("If-Match: {first}")).field("ETag").expect("a token").to_owned();
    for (line, condition, tag, status) in [
        ("PUT /cache/a", "If-Match", &first, 412),
        ("POST /cache/a/incr", "If-Match", &first, 412),
        ("DELETE /cache/a", "If-Match", &first, 412),
        ("GET /cache/a", "If-None-Match", &first, 200),
        ("GET /cache/a", "If-None-Match", &second, 304),
        ("DELETE /cache/a", "If-Match", &second, 204),
    ] {
        assert_eq!(
            ask(&mut http, line, &format!("{condition}: {tag}"), b"").status,
            status,
            "{line}"
        );
    }
}

#[test]
fn counters_begin_at_zero_and_answers_keep_their_order() {
    let (_server, port) = start(&[]);
    let mut http = connect(port);
    let count =
        |n| format!("POST /cache/{}/incr?by=5 HTTP/1.1\r\n\r\nGET / HTTP/1.1\r\n\r\n", n % 7);
    http.send((0..140).map(count).collect::<String>().as_bytes());
    for n in 0..140 {
        assert_eq!(read_reply(&mut http, true).body, format!("{}\n", 5 * (n / 7 + 1)).as_bytes());
        assert_eq!(read_reply(&mut http, true).status, 404);
    }
    assert_eq!(ask(&mut http, "POST /cache/0/incr?by=-1000", "", b"").body, b"0\n");
    ask(&mut http, "PUT /cache/0", "", b"word");
    assert_eq!(ask(&mut http, "POST /cache/0/incr", "", b"").status, 409);
}

#[test]
fn the_server_closes_behind_the_last_answer() {
    let (_server, port) = start(&[]);
    for (bytes, status) in [(0, 204), (100, 204), (500_000, 204), (2 << 20, 413)] {
        for key in 0..4 {
            let mut http = connect(port);
            let line = format!("PUT /cache/{key}");
            let HttpResponse { status: reported, .. } =
                ask(&mut http, &line, "Connection: close", &vec![7; bytes]);
            assert_eq!((reported, http.rest()), (status, vec![]), "{bytes}");
        }
    }
    let mut http = connect(port);
    http.send(format!("PUT /cache/0 HTTP/1.1\r\nContent-Length: {}\r\n\r\nx", u64::MAX).as_bytes());
    assert_eq!(read_reply(&mut http, true).status, 413);
    let mut http = connect(port);
    http.send(b"GET /cache/0 HTTP/1.0\r\n\r\nGET /cache/1 HTTP/1.0\r\n\r\n");
    assert_eq!(read_reply(&mut http, true).status, 404, "a refused value takes the old one along");
    assert_eq!(http.rest(), b"");
}

#[test]
fn curl_uploads_and_downloads() {
    let (_server, port) = start(&["-I", "4m"]);
    let (file, value) =
        (format!("{}/http-{port}", env!("CARGO_TARGET_TMPDIR")), Noise::new(1).bytes(3 << 20));
    std::fs::write(&file, &value).expect("a file of the test");
    let url = format!("http://127.0.0.1:{port}/cache/file");
    let curl = |flags: &[&str]| {
        Command::new("curl").args(["-sSf", "--noproxy", "*", &url]).args(flags).output()
    };
    // It would send the body after that time even without being asked for it.
    let upload = curl(&["-T", &file, "--expect100-timeout", "60", "--max-time", "30"]);
    let upload = require!(upload, "curl");
    std::fs::remove_file(file).expect("it was written");
    assert!(upload.status.success(), "{upload:?}");
    assert!(curl(&[]).expect("it has run before").stdout == value);
    assert!(curl(&["-r", "1000000-"]).expect("as above").stdout == value[1_000_000..]);
    let chunked = ["-XPUT", "-HTransfer-Encoding: chunked", "--json", r#"{"value": "a"}"#];
    assert!(curl(&chunked).expect("as above").status.success());
    assert_eq!(curl(&[]).expect("as above").stdout, b"a");
}
