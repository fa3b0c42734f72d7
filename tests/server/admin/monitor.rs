//! Tests `watch` and MONITOR: their line formats, and the handling of a watcher that does not read.

use std::io::{BufRead, BufReader, Lines};
use std::net::TcpStream;

use ringlane_harness::{Client, resp};

use super::Node;

/// A connection that has said `command`, and the lines that it is sent.
fn watch(node: &Node, command: &[u8]) -> (Client, impl Iterator<Item = String> + use<>) {
    let mut client = node.server.connect();
    let mut lines: Lines<BufReader<TcpStream>> =
        BufReader::new(client.socket().try_clone().expect("open")).lines();
    client.send(command);
    assert!(lines.next().expect("open").expect("an answer").ends_with("OK"));
    (client, lines.map(|line| line.expect("a line")))
}

fn field<'l>(line: &'l str, name: &str) -> &'l str {
    let mut fields = line.split(' ').filter_map(|word| word.split_once('='));
    fields.find(|(it, _)| *it == name).unwrap_or_else(|| panic!("no {name} in {line}")).1
}

fn names(line: &str) -> String {
    line.split(' ').filter_map(|word| word.split('=').next()).collect::<Vec<_>>().join(" ")
}

#[test]
fn connections_and_evictions_are_told_with_memcacheds_fields() {
    let node = Node::start();
    let (_watcher, mut lines) = watch(&node, b"watch connevents evictions\r\n");
    let mut client = node.server.connect();
    let port = client.socket().local_addr().expect("connected").port().to_string();
    for number in 0..400 {
        client.store(&format!("k{number}"), &[b'v'; 200_000]);
    }
    let evictions: usize = client.stats()["evictions"].parse().expect("a number");
    drop(client);
    // The test's own look whether the node has started may end late.
    let is_own = |line: &String| !line.contains("rport") || field(line, "rport") == port;
    let lines: Vec<String> = lines.by_ref().filter(is_own).take(evictions + 2).collect();
    let (opened, evicted, closed) = (&lines[0], &lines[1], &lines[evictions + 1]);
    assert_eq!(names(opened), "ts gid type rip rport transport cfd");
    assert_eq!(["type", "rip"].map(|name| field(opened, name)), ["conn_new", "127.0.0.1"]);
    assert_eq!(names(evicted), "ts gid type key fetch ttl la clsid size");
    let facts = ["type", "fetch", "ttl", "size"].map(|name| field(evicted, name));
    assert_eq!(facts, ["eviction", "no", "-1", "200000"]);
    assert_eq!(names(closed), "ts gid type rip rport transport reason cfd");
    assert_eq!(["reason", "cfd"].map(|name| field(closed, name)), ["normal", field(opened, "cfd")]);
}

#[test]
fn commands_are_shown_once_and_word_for_word_until_reset() {
    let node = Node::start();
    let (mut monitor, mut lines) = watch(&node, &resp::command(&["MONITOR"]));
    let mut client = node.server.connect();
    let address = client.socket().local_addr().expect("connected");
    let keys: Vec<String> = (0..200).map(|number| format!("k{number}")).collect();
    let many = format!("MGET {}", keys.join(" "));
    let said = [&many, "GET a", "DUMP a", "MULTI", "DEL a b", "EXEC", "NOTHING", "SUBSCRIBE a get"];
    let mut bytes = resp::command(&[b"SET".as_slice(), b"a\"\n\xff", &[b'v'; 1030]]);
    bytes.extend(said.iter().flat_map(|it| resp::command(&it.split(' ').collect::<Vec<_>>())));
    client.send(&[&bytes[..], b"RESET\r\nSELECT 2\r\nmget 'x y' z\r\nget last\r\n"].concat());
    let quoted = |words: &str| format!("\"{}\"", words.replace(' ', "\" \""));
    let mut expected = vec![
        (0, format!(r#""SET" "a\"\n\xff" "{}... (6 more bytes)""#, "v".repeat(1024))),
        (0, quoted(&format!("MGET {}", keys[..127].join(" "))) + " \"... (73 more arguments)\""),
    ];
    let plain = said[1..].iter().chain(&["RESET"]).filter(|it| **it != "NOTHING");
    expected.extend(plain.map(|words| (0, quoted(words))));
    expected.extend(
        [quoted("SELECT 2"), r#""mget" "x y" "z""#.into(), quoted("get last")].map(|it| (2, it)),
    );
    for (database, words) in expected {
        let line = lines.next().expect("open");
        let (time, rest) = line.split_once(' ').expect("a time");
        assert!(time.len() == 18 && time[1..].parse::<f64>().is_ok(), "{line}");
        assert_eq!(rest, format!("[{database} {address}] {words}"));
    }
    monitor.send(&resp::command(&["RESET"]));
    assert_eq!(lines.next().as_deref(), Some("+RESET"));
    assert_eq!(node.server.stat("log_watchers"), 0);
}

#[test]
fn who_does_not_read_holds_up_nobody_and_is_told_what_it_has_missed() {
    let node = Node::start();
    let watchers = [b"watch\r\n".to_vec(), resp::command(&["MONITOR"])].map(|it| watch(&node, &it));
    let mut client = node.server.connect();
    let keys: Vec<String> = (0..100).map(|number| format!("{number:0250}")).collect();
    let request = format!("get {}", keys.join(" "));
    for _ in 0..200 {
        assert_eq!(client.ask(&request), "END");
    }
    let mut all_skipped = 0;
    for (_watcher, mut lines) in watchers {
        let (mut shown, mut skipped) = (0, 0);
        while shown + skipped < 20_000 {
            let line = lines.next().expect("open").replace("\" \"", "=");
            match line.split_once("skipped=") {
                Some((_, count)) => {
                    skipped += count.trim_end_matches('"').parse::<u64>().expect("a number")
                }
                None => shown += 1,
            }
        }
        assert!(shown > 1000 && skipped > 0 && shown + skipped == 20_000, "{shown} and {skipped}");
        all_skipped += skipped;
    }
    assert_eq!(node.server.stat("log_watcher_skipped"), all_skipped);
    node.server.wait_for("the watchers to be forgotten", |it| it.stat("log_watchers") == 0);
}

#[test]
fn unknown_words_and_a_watcher_too_many_are_refused() {
    let node = Node::start();
    let mut client = node.server.connect();
    for wrong in ["watch nothing", "watch match=", "watch user=a user=b"] {
        assert_eq!(client.ask(wrong), "ERROR");
    }
    let _watchers: Vec<_> = (0..16).map(|_| watch(&node, b"watch deletions\r\n")).collect();
    assert_eq!(client.ask("watch"), "WATCHER_TOO_MANY log watcher limit reached");
}

#[test]
fn the_commands_of_a_script_follow_the_script() {
    let node = Node::start();
    let (_monitor, mut lines) = watch(&node, &resp::command(&["MONITOR"]));
    let script = "redis.call('SET', 'a', 1) redis.call('SELECT', 2) return redis.call('GET', 'b')";
    let mut client = node.server.connect();
    client.send(&resp::command(&["EVAL", script, "0"]));
    assert!(lines.next().expect("a line").contains(r#""EVAL""#));
    for end in [r#"[0 lua] "SET" "a" "1""#, r#"[0 lua] "SELECT" "2""#, r#"[2 lua] "GET" "b""#] {
        let line = lines.next().expect("a line");
        assert!(line.ends_with(end), "{line}");
    }
}
