//! Tests what CLIENT and INFO report about connections and their errors.

use ringlane_harness::resp::command;
use ringlane_harness::{Client, Server, wait_for};

use crate::rollback::run;
use crate::scripting::start;

fn id(client: &mut Client) -> u64 {
    run(client, "CLIENT ID")[1..].parse().expect("an integer")
}

/// The names of the clients that `filter` selects, sorted.
fn names(client: &mut Client, filter: &str) -> String {
    client.send(format!("CLIENT LIST {filter}\r\n").as_bytes());
    let length: usize = client.line()[1..].parse().expect("a string");
    let list = String::from_utf8(client.take(length + 2)).expect("text");
    let mut names = Vec::from_iter(list.split(' ').filter_map(|it| it.strip_prefix("name=")));
    names.sort_unstable();
    names.concat()
}

fn named(server: &Server, name: &str, commands: &[&str]) -> Client {
    let mut client = server.connect();
    assert_eq!(run(&mut client, &format!("CLIENT SETNAME {name}")), "+OK");
    commands.iter().for_each(|it| assert_eq!(run(&mut client, it), "+OK"));
    client
}

#[test]
fn each_connection_has_a_greater_id_than_those_before_it() {
    let server = start(&[]);
    let mut kept = Vec::new();
    let ids = Vec::from_iter((0..20).map(|number| {
        let mut client = server.connect();
        let id = id(&mut client);
        kept.extend((number % 3 == 0).then_some(client));
        id
    }));
    assert!(ids.is_sorted_by(|earlier, later| earlier < later), "{ids:?}");
}

#[test]
fn filters_select_clients_by_what_they_have_done() {
    let server = start(&[]);
    let me = &mut named(&server, "a", &[]);
    let _b =
        named(&server, "b", &["SELECT 2", "CLIENT SETINFO LIB-NAME lib", "CLIENT CAPA redirect"]);
    let _c = named(&server, "c", &["CLIENT SETINFO LIB-VER 7", "CLIENT NO-EVICT on", "MULTI"]);
    let blocked = &mut named(&server, "d", &["SELECT 2"]);
    blocked.send(&command(&["BLPOP", "never", "0"]));
    wait_for("the client to block", || names(me, "FLAGS b") == "d");
    let not_me = format!("NOT-ID {} 1", id(me));
    for (filter, expected) in [
        ("NAME b", "b"),
        ("DB 2", "bd"),
        ("DB 2 NOT-LIB-NAME lib", "d"),
        ("LIB-VER 7", "c"),
        ("LIB-VER ''", ""),
        ("CAPA r", "b"),
        ("FLAGS ex", "c"),
        ("FLAGS bx", ""),
        ("NOT-FLAGS N", "cd"),
        ("IP 127.0.0.1 NOT-NAME a NOT-DB 2", "c"),
        ("NOT-IP 127.0.0.1", ""),
        ("IDLE 1000", ""),
        (&not_me, "bcd"),
    ] {
        assert_eq!(names(me, filter), expected, "{filter}");
    }
    assert_eq!(run(me, "CLIENT LIST NOT-USER nobody"), "-ERR No such user 'nobody'");
    assert_eq!(run(me, "CLIENT KILL DB 2 NOT-FLAGS b"), ":1");
    assert_eq!(names(me, "SKIPME yes"), "cd");
}

#[test]
fn a_redirect_to_a_closed_connection_is_reported_as_broken() {
    let server = start(&[]);
    let (client, mut target) = (&mut server.connect(), server.connect());
    assert_eq!(
        run(client, &format!("CLIENT TRACKING on BCAST REDIRECT {}", id(&mut target))),
        "+OK"
    );
    assert!(run(client, "CLIENT TRACKINGINFO").starts_with("flags on bcast redirect"));
    drop(target);
    wait_for("an invalidation to fail", || {
        run(client, "INCR key");
        run(client, "CLIENT TRACKINGINFO").starts_with("flags on bcast broken_redirect redirect")
    });
    assert_eq!(run(client, "CLIENT TRACKING off"), "+OK");
    assert!(run(client, "CLIENT TRACKINGINFO").starts_with("flags off redirect"));
}

#[test]
fn errorstats_names_each_code_once() {
    let server = start(&[]);
    let client = &mut server.connect();
    assert_eq!(run(client, "XGROUP CREATE s g $ MKSTREAM"), "+OK");
    let failing = [
        ("BUSYGROUP", "XGROUP CREATE s g $"),
        ("NOGROUP", "XREADGROUP GROUP none c STREAMS s >"),
        ("NOSCRIPT", "EVALSHA 0000000000000000000000000000000000000000 0"),
        ("WRONGPASS", "AUTH nobody secret"),
        ("MINE", "EVAL return{err='MINE'} 0"),
    ];
    failing.iter().for_each(|(code, it)| assert!(run(client, it).starts_with(&format!("-{code}"))));
    let info = client.info("errorstats");
    for (code, _) in failing {
        assert!(info.lines().any(|it| it == format!("errorstat_{code}:count=1")), "{code}: {info}");
    }
    assert!(!info.contains("other"), "{info}");
}

#[test]
fn an_http_request_line_closes_the_connection() {
    let server = start(&[]);
    for line in ["GET / HTTP/1.0\r\n", "HEAD /health HTTP/1.1\r\n"] {
        let client = &mut server.connect();
        client.send(line.as_bytes());
        assert_eq!(client.rest(), b"");
    }
    assert_eq!(server.connect().ask("SET protocol HTTP/1.1"), "+OK");
}
