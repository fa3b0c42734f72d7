//! Tests the HTTP decoder: routing, request framing, JSON bodies, credentials and split input.
use bumpalo::Bump;
use ringlane_seeded::prelude::*;

use super::head::{HEAD_BYTES_MAX, Head};
use crate::pieces::{NOW, asked};
use crate::{AdminCommand, Context, Decoder, ImmediateReply, Limits, Protocols, Step};
use ringlane_types::hash::HashSecret;

fn limits() -> Limits {
    Limits { item_bytes_max: 200, body_bytes_streamed: 16, ..Limits::default() }
}

fn steps(input: &str, piece: usize) -> Vec<String> {
    asked(Decoder::of(Protocols::Http, false), &limits(), input.as_bytes(), piece)
}

/// The next step, in a few words.
fn next(decoder: &mut Decoder, input: &str) -> String {
    let (scratch, hash_secret) = (&Bump::new(), &HashSecret::of_seed(1));
    let context = Context { limits: &limits(), now: NOW, hash_secret, scratch };
    match decoder.next(input.as_bytes(), &context) {
        Step::Request { request, reply_context, .. }
        | Step::StoreHeader { request, reply_context, .. } => {
            format!("{} {}", reply_context.form.command().name, request.key.escape_ascii())
        }
        Step::Reply { reply: ImmediateReply::Bytes(bytes), .. } => {
            bytes[9..12].escape_ascii().to_string()
        }
        Step::Admin { command: AdminCommand::LogIn { credentials: it, .. }, .. } => {
            format!("login {} {}", it.user.escape_ascii(), it.password.escape_ascii())
        }
        step => format!("{step:?}"),
    }
}

fn request(line: &str, fields: &str) -> String {
    let fields: String = fields.split_terminator('|').map(|field| format!("{field}\r\n")).collect();
    format!("{line} HTTP/1.1\r\n{fields}\r\n")
}

#[test]
fn a_request_stands_for_a_command_or_is_refused() {
    for (line, fields, expected) in [
        ("GET /cache/a/b%20%fF", "", "get a/b \\xff"),
        ("HEAD /cache/a?consistency=one", "", "get a"),
        ("PUT /cache/a?ttl=5", "", "set a"),
        ("PUT /cache/a", "If-None-Match: *", "add a"),
        ("PUT /cache/a", "if-match: *", "replace a"),
        ("PUT /cache/a", "If-Match: \"7\"", "cas a"),
        ("DELETE /cache/a/incr", "", "delete a/incr"),
        ("POST /cache/a/incr", "", "incr a"),
        ("POST /cache/a/incr?by=-2", "", "decr a"),
        ("GET http://node:80/cache/a", "", "get a"),
        ("PUT /cache/a", "Content-Length: 18446744073709551615", "set a"),
        ("POST /cache/a/incr", "If-Match: \"0\"", "412"),
        ("GET /cache/", "", "404"),
        ("GET /", "", "404"),
        ("GET /openapi.json", "", "200"),
        ("PUT /openapi.json", "", "405"),
        ("GET /cache/batch", "", "get batch"),
        ("POST /cache/batch", "", "415"),
        ("POST /cache/batch?ttl=1", "Content-Type: application/json", "400"),
        ("POST /cache/batch", "Content-Type: application/json|Content-Length: 262145", "413"),
        ("POST /cache/a", "", "405"),
        ("PATCH /cache/a", "", "405"),
        ("GET /cache/a%2", "", "400"),
        ("GET /cache/a?ttl=1", "", "400"),
        ("PUT /cache/a?ttl=4294967296", "", "400"),
        ("PUT /cache/a?by=1", "", "400"),
        ("GET /cache/a?consistency=most", "", "400"),
        ("GET /cache/a?other", "", "400"),
        ("GET /cache/a", "Content-Length: 1", "400"),
        ("PUT /cache/a", "If-Match: 7", "400"),
        ("DELETE /cache/a", "If-None-Match: *", "400"),
        ("POST /cache/a/incr", "Origin: http://a.example", "403"),
    ] {
        let mut decoder = Decoder::of(Protocols::Http, false);
        assert_eq!(next(&mut decoder, &request(line, fields)), expected, "{line} {fields}");
        assert!(!decoder.has_ended(), "{line} {fields}");
    }
}

#[test]
fn where_the_end_of_a_request_is_in_doubt_the_connection_ends() {
    let long = format!("X: {}", "x".repeat(HEAD_BYTES_MAX));
    for (fields, expected) in [
        ("Content-Length: 1|Content-Length: 1", "400"),
        ("Content-Length: +1", "400"),
        ("Content-Length: 1, 1", "400"),
        ("Content-Length : 1", "400"),
        ("Content-Length: 18446744073709551616", "400"),
        ("X: a| Content-Length: 1", "400"),
        ("Content-Length: 1|Transfer-Encoding: chunked", "400"),
        ("Transfer-Encoding: chunked|Transfer-Encoding: chunked", "400"),
        ("Transfer-Encoding: gzip, chunked", "501"),
        ("Transfer-Encoding: chunked|Expect: 100-continue|If-Match: 1", "400"),
        ("Content-Length: 1000|Expect: 100-continue", "set a"),
        ("Content-Length: 1|Expect: 100-continue|If-Match: 1", "400"),
        (&long, "431"),
        (&"X: a|".repeat(65), "431"),
    ] {
        let mut decoder = Decoder::of(Protocols::Http, false);
        assert_eq!(next(&mut decoder, &request("PUT /cache/a", fields)), expected, "{fields}");
        assert_eq!(next(&mut decoder, &request("GET /cache/a", "")), "Close", "{fields}");
    }
}

#[test]
fn chunks_that_a_proxy_could_read_otherwise_end_the_connection() {
    let (long, many) = (format!("1;{}\r\n", "x".repeat(1024)), "A: b\r\n".repeat(11_000));
    for body in [
        "\r\n",
        "1\na",
        "1;a\nb\r\n",
        "1;\rb\r\n",
        "+1\r\n",
        "0x1\r\n",
        "1\r\nab\r\n",
        "100000000\r\n",
        "0\r\n\n",
        "0\r\nGET /cache/a:b HTTP/1.1\r\n\r\n",
        &long,
        &format!("0\r\n{many}"),
    ] {
        let mut decoder = Decoder::of(Protocols::Http, false);
        let upload = request("PUT /cache/a", "Transfer-Encoding: chunked") + body;
        assert_eq!([(); 2].map(|()| next(&mut decoder, &upload)), ["400", "Close"], "{body:?}");
    }
    let old = "PUT /cache/a HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n";
    assert_eq!(next(&mut Decoder::of(Protocols::Http, false), old), "400");
}

fn with_json(line: &str, body: &str) -> String {
    let fields = format!("Content-Type: Application/JSON; a=b|Content-Length: {}", body.len());
    request(line, &fields) + body
}

#[test]
fn json_that_is_not_as_described_is_refused() {
    let asked =
        |line, body: &str| next(&mut Decoder::of(Protocols::Http, false), &with_json(line, body));
    assert_eq!(asked("PUT /cache/a", r#" {"value": [], "ttl": null}"#), "set a");
    for body in [
        "",
        r#"["a", null, null]"#,
        r#"{"name": "a"}"#,
        r#"{"value": null}"#,
        r#"{"value": "\ud800"}"#,
        r#"{"value": 1} 2"#,
        r#"{"value": 1, "ttl": -1}"#,
        r#"{"value": 1, "ttl": 0.5}"#,
        r#"{"value": 1, "valueBase64": ""}"#,
        r#"{"valueBase64": "A"}"#,
    ] {
        assert_eq!(asked("PUT /cache/a", body), "400", "{body}");
    }
    for (operation, expected) in [
        (r#"{"op": "set", "key": "\u00e9", "value": 1, "version": "7"}"#, "cas \\xc3\\xa9"),
        (r#"{"op": "set", "key": "a", "value": 1, "version": "0"}"#, "400"),
        (r#"{"op": "set", "key": "a"}"#, "400"),
        (r#"{"op": "get", "key": ""}"#, "400"),
        (r#"{"op": "get", "key": "a", "version": "7"}"#, "400"),
        (r#"{"op": "delete", "key": "a", "ttl": 1}"#, "400"),
        (r#"{"op": "incr", "key": "a"}"#, "400"),
        (r#"["get", "a", null, null, null, null]"#, "400"),
    ] {
        let body = format!(r#"{{"operations": [{operation}]}}"#);
        assert_eq!(asked("POST /cache/batch", &body), expected, "{operation}");
    }
}

#[test]
fn json_is_sent_to_who_prefers_it() {
    for (accept, is_json) in [
        ("*/*", false),
        ("application/json", true),
        ("text/plain, Application/JSON ; q=0.5, */*", true),
        ("application/json;q=0", false),
        ("application/json, application/octet-stream", false),
        ("application/json, application/octet-stream;q=0.9", true),
        ("application/json-seq", false),
    ] {
        let text = request("GET /cache/a", &format!("Accept: {accept}"));
        let head = Head::parse(text.as_bytes()).expect("valid").expect("whole");
        assert_eq!(head.framing.is_json, is_json, "{accept}");
    }
}

#[test]
fn the_last_request_of_a_connection_can_be_taken_back() {
    let mut decoder = Decoder::of(Protocols::Http, false);
    let upload =
        request("PUT /cache/a", "Content-Length: 20|Connection: close|Expect: 100-continue");
    assert_eq!([(); 2].map(|()| next(&mut decoder, &upload)), ["100", "set a"]);
    decoder.undo_step();
    assert_eq!([(); 2].map(|()| next(&mut decoder, &upload)), ["set a", "Close"]);
}

#[test]
fn each_request_says_who_makes_it() {
    let mut decoder = Decoder::of(Protocols::Http, true);
    let by = |field| request("GET /cache/a", field);
    let (alice, bob) = (by("Authorization: Basic YWxpY2U6YTpi"), by("Authorization: bearer bob:c"));
    assert_eq!(next(&mut decoder, &by("")), "401");
    assert_eq!(next(&mut decoder, &by("Authorization: Basic ?")), "401");
    assert_eq!(next(&mut decoder, &alice), "login alice a:b");
    decoder.undo_step();
    assert_eq!(next(&mut decoder, &alice), "login alice a:b");
    assert!(decoder.is_unauthenticated());
    let Decoder::Http(http) = &mut decoder else { panic!("it has not changed") };
    http.admit();
    assert_eq!(next(&mut decoder, &alice), "get a");
    assert_eq!([(); 2].map(|()| next(&mut decoder, &bob)), ["login bob c", "401"]);
    assert_eq!(next(&mut decoder, &by("")), "401");
    assert_eq!(next(&mut decoder, &alice), "get a");
    let Decoder::Http(http) = &mut decoder else { panic!("it has not changed") };
    http.forget_password();
    assert_eq!(next(&mut decoder, &alice), "login alice a:b");
    let Decoder::Http(http) = &mut decoder else { panic!("it has not changed") };
    http.refuse_for_quota();
    assert_eq!(next(&mut decoder, &alice), "429");
}

fn any_request() -> impl Strategy<Value = String> {
    let line =
        "(GET|HEAD|PUT|DELETE|POST|get) /(cache/)?[a%41/]{0,4}(/incr)?(\\?(ttl|by)=-?[0-9])?";
    let fields = "(Connection: close\\||If-Match: \"1\"\\||If-None-Match: \\*\\||[a: \n]{3}\\|)?";
    let plain =
        (line, fields, prop_oneof![Just(0usize), 0..300usize]).prop_map(|(line, fields, bytes)| {
            request(&line, &format!("{fields}Content-Length: {bytes}")) + &"v".repeat(bytes)
        });
    let line = prop_oneof![Just("PUT /cache/a".to_owned()), line];
    let chunked = (line, fields, prop::collection::vec("[v0\r\n]{1,90}", 0..5)).prop_map(
        |(line, fields, chunks)| {
            let chunks: String =
                chunks.iter().map(|it| format!("{:x}\r\n{it}\r\n", it.len())).collect();
            request(&line, &format!("{fields}Transfer-Encoding: chunked")) + &chunks + "0\r\n\r\n"
        },
    );
    let operation = r#"\{"key":"[ab]{1,3}","op":("get"|"delete"|"set","value":"v{0,200}")\}"#;
    let batch = prop::collection::vec(operation, 0..5).prop_map(|operations| {
        with_json("POST /cache/batch", &format!(r#"{{"operations":[{}]}}"#, operations.join(",")))
    });
    prop_oneof![2 => plain, 1 => chunked, 1 => batch]
}

proptest! {
    #[test]
    fn split_input_asks_the_same(requests in prop::collection::vec(any_request(), 1..6), piece in 1..40usize) {
        // A decoder is shown no end of its input.
        let input = requests.concat() + "\r\n";
        prop_assert_eq!(steps(&input, piece), steps(&input, input.len()));
    }
}
