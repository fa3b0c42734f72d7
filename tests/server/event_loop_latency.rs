//! Tests that no request blocks a core's event loop for long: each command runs with its worst-case
//! input, and the longest loop iteration is measured.
//!
//! The measurement is the CPU time of the core's thread. The minimum of a few tries is used, since
//! other work on the machine evicts the CPU caches. The bounds are for a test build, which is
//! several times slower than a release build. On a slower machine they grow by its measured
//! [`slowdown`], so that they allow the same work.

mod collections;
mod memcached;
mod programs;
mod redis;
mod scripts;

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use ringlane_harness::resp::command;
use ringlane_harness::{Client, Receive, Server, free_port, slowdown, wait_for};

const TRIES: usize = 6;

/// Rows with one of these parts take 10 to 17 ms in a test build, and nearly twice as much CPU time
/// on a busy machine. They get twice the default limit.
const HEAVY_ROWS: [&str; 3] = ["{names}", "GETSET long", "CLIENT TRACKING ON BCAST"];

/// The longest turn that a row may have: the time given in microseconds in `RINGLANE_TURN_MICROS`, for a
/// release build on an idle machine, or one that a build for tests keeps on a busy one.
fn limit() -> Duration {
    chosen_limit().unwrap_or(Duration::from_millis(20))
}

fn chosen_limit() -> Option<Duration> {
    let micros = std::env::var("RINGLANE_TURN_MICROS").ok()?;
    Some(Duration::from_micros(micros.parse().expect("microseconds")))
}

/// Prints a row of the table, and returns whether the row is within the limit.
fn is_short(row: &str, longest: Duration) -> bool {
    println!("{row:60} {:>8} us", longest.as_micros());
    if let Some(limit) = chosen_limit() {
        return longest <= limit;
    }
    let is_heavy = HEAVY_ROWS.iter().any(|part| row.contains(part));
    let limit = limit() * if is_heavy { 2 } else { 1 };
    longest <= limit || longest <= limit.mul_f64(slowdown())
}

/// Judges a row of the table.
fn judge(row: &str, longest: Duration) {
    assert!(is_short(row, longest), "{row}: {longest:?}");
}

/// A server whose turns are measured, with one core that does all the work.
fn measured(flags: &[&str]) -> Server {
    let server = Server::start(&[&["-t", "1"], flags].concat());
    assert_eq!(server.connect().ask("verbosity 2"), "OK");
    server
}

/// The longest turn while `work` is done, in the best of the tries.
fn longest_turn(server: &Server, mut work: impl FnMut(&mut Client)) -> Duration {
    let mut client = server.connect();
    longest_turn_after(server, || (), || work(&mut client))
}

/// The longest turn while `work` is done after something else, in the best of the tries. One that keeps the
/// limit is enough.
fn longest_turn_after(server: &Server, prepare: impl Fn(), mut work: impl FnMut()) -> Duration {
    let mut longest = Duration::MAX;
    for _ in 0..TRIES {
        prepare();
        let mut observer = server.connect();
        assert_eq!(observer.ask("stats reset"), "RESET");
        work();
        let micros =
            observer.stats_of("cores")["core:0:longest_turn_us"].parse().expect("a number");
        longest = longest.min(Duration::from_micros(micros));
        if longest <= limit() {
            break;
        }
    }
    assert!(longest > Duration::ZERO, "turns are measured");
    longest
}

/// Sends requests on a connection of their own, and reads until `last` or until the server closes.
fn converse(server: &Server, requests: &[u8], last: &[u8]) {
    converse_at(server.address(), requests, last);
}

fn converse_at(address: SocketAddr, requests: &[u8], last: &[u8]) {
    let socket = TcpStream::connect(address).expect("it accepts");
    socket.set_read_timeout(Some(Duration::from_secs(30))).expect("a timeout");
    let mut reader =
        BufReader::with_capacity(1 << 20, socket.try_clone().expect("a second handle"));
    std::thread::scope(|scope| {
        scope.spawn(move || {
            // A write error is ignored: closing the connection counts as the server's reply.
            let _ = (&socket).write_all(requests);
        });
        // Pushes may follow.
        let mut tail = Vec::new();
        while memchr::memmem::find(&tail, last).is_none() {
            tail.drain(..tail.len().saturating_sub(last.len()));
            let bytes = match reader.fill_buf() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("no answer"),
                bytes => bytes.unwrap_or_default(),
            };
            if bytes.is_empty() {
                break;
            }
            tail.extend_from_slice(bytes);
            let count = bytes.len();
            reader.consume(count);
        }
    });
}

/// Sends complete lines and waits for the reply to the last line.
fn flood(client: &mut Client, line: &str, bytes: usize) {
    let lines = line.repeat(bytes / line.len());
    client.send(lines.as_bytes());
    client.send(b"delete nothing\r\n");
    while client.line() != "NOT_FOUND" {}
}

#[test]
fn a_multiget_of_eight_mebibytes_is_many_short_turns() {
    let server = measured(&["-m", "64"]);
    let longest = longest_turn(&server, |client| {
        let line = format!("get {}\r\n", "a ".repeat(4_190_000));
        client.send(line.as_bytes());
        assert_eq!(client.line(), "END");
    });
    judge("get of 8 MiB of keys", longest);
    let longest = longest_turn(&server, |client| {
        let line = format!("get{}a\r\n", " ".repeat(8_380_000));
        client.send(line.as_bytes());
        assert_eq!(client.line(), "END");
    });
    judge("get of 8 MiB of spaces", longest);
}

#[test]
fn floods_of_small_commands_are_many_short_turns() {
    let server = measured(&["-m", "64"]);
    for line in
        ["mg a q\r\n", "get a\r\n", "xx\r\n", "set a 0 0 1 noreply\r\nx\r\n", "touch a 0\r\n"]
    {
        let longest = longest_turn(&server, |client| {
            // The pieces are small enough that their replies reach a client that does not read
            // while it sends.
            (0..40).for_each(|_| flood(client, line, 64 << 10));
        });
        judge(&format!("flood of {line:?}"), longest);
    }
}

/// Sends commands and waits for the reply to the last command.
fn ask_redis(client: &mut Client, commands: &[u8]) {
    client.send(commands);
    client.send(&command(&["PING"]));
    while client.line() != "+PONG" {}
}

#[test]
fn few_bytes_of_redis_commands_that_ask_for_much_are_many_short_turns() {
    let server = measured(&["-m", "256"]);
    let mut subscriber = server.connect();
    // Each nearly matches, wherever a comparison begins.
    let patterns: Vec<String> =
        (0..270).map(|number| format!("*{}{number}", "a*".repeat(60))).collect();
    let words = ["PSUBSCRIBE"].into_iter().chain(patterns.iter().map(String::as_str));
    subscriber.send(&command(&words.collect::<Vec<_>>()));
    (0..patterns.len() * 6).for_each(|_| drop(subscriber.line()));
    let mut client = server.connect();
    ask_redis(&mut client, &command(&["SETRANGE", "long", "900000", "x"]));
    let bits: Vec<&str> = (0..2000).flat_map(|_| ["INCRBY", "i63", "7100000", "7"]).collect();
    let mut created = 0;
    let mut create = || {
        created += 1;
        command(&["SETBIT", &format!("new{created}"), "8000000", "1"])
    };
    let rows: [(&str, &mut dyn FnMut() -> Vec<u8>); 4] = [
        ("PUBLISH beside 270 patterns", &mut || {
            command(&["PUBLISH", &"a".repeat(500), "x"]).repeat(1000)
        }),
        ("DIGEST of a megabyte", &mut || command(&["DIGEST", "long"]).repeat(500)),
        ("BITFIELD of 2000 numbers", &mut || {
            command(&[&["BITFIELD", "long"], &bits[..]].concat()).repeat(10)
        }),
        ("SETBIT that creates a megabyte", &mut || (0..50).flat_map(|_| create()).collect()),
    ];
    for (row, commands) in rows {
        judge(row, longest_turn(&server, |client| ask_redis(client, &commands())));
    }
}

#[test]
fn what_many_are_being_sent_is_changed_in_short_turns() {
    // Each client pins a version of its own until it is read, and half of the memory may be pinned.
    let server = measured(&["-m", "512"]);
    server.connect().store("long", &vec![b'v'; 900_000]);
    let requests =
        [&["GET", "long"][..], &["SETBIT", "long", "3", "1"], &["ECHO", "end"]].map(command);
    let longest = longest_turn(&server, |_| {
        let mut clients: Vec<Client> = (0..200).map(|_| server.connect()).collect();
        clients.iter_mut().for_each(|client| client.send(&requests.concat()));
        for client in &clients {
            read_to(client, b"end\r\n");
        }
    });
    judge("GET and SETBIT of 900 kB by 200 clients", longest);
}

fn fill(client: &mut Client, items: usize) {
    for first in (0..items).step_by(1000) {
        let sets: String =
            (first..first + 1000).map(|n| format!("set key:{n} 0 0 1 noreply\r\nx\r\n")).collect();
        client.send(sets.as_bytes());
        assert_eq!(client.ask("mn"), "MN");
    }
}

#[test]
fn room_for_a_long_value_among_small_items_is_made_in_many_short_turns() {
    let server = measured(&["-m", "64", "-I", "30m"]);
    let value = vec![b'v'; 25 << 20];
    let longest = longest_turn(&server, |client| {
        fill(client, 1_200_000);
        client.store("long", &value);
    });
    judge("set of 25 MiB among small items", longest);
}

#[test]
fn what_is_long_is_replaced_joined_and_deleted_in_short_turns() {
    let server = measured(&["-m", "256", "-I", "100m"]);
    let value = vec![b'v'; 80 << 20];
    let longest = longest_turn(&server, |client| {
        client.store("long", &value);
        client.store("long", &value);
        client.send(b"append long 0 0 1\r\nx\r\nprepend long 0 0 1\r\nx\r\n");
        assert_eq!((client.line(), client.line()), ("STORED".into(), "STORED".into()));
        assert_eq!(client.ask("delete long"), "DELETED");
    });
    judge("replace, append to, prepend to and delete 80 MiB", longest);
}

/// Reads up to and with `last`, which nothing follows. Returns how many bytes came before it.
fn read_to(client: &Client, last: &[u8]) -> usize {
    let (mut socket, mut buffer, mut tail) = (client.socket(), vec![0; 64 << 10], Vec::new());
    let mut received = 0;
    while !tail.ends_with(last) {
        let count = socket.receive(&mut buffer).expect("an answer");
        assert!(count > 0, "the answer ends with {last:?}");
        received += count;
        tail.extend_from_slice(&buffer[..count]);
        tail.drain(..tail.len().saturating_sub(last.len()));
    }
    received - last.len()
}

#[test]
fn what_lists_or_changes_the_whole_node_is_short_turns() {
    let server = measured(&["-m", "256"]);
    fill(&mut server.connect(), 200_000);
    for (command, last) in [
        ("stats", "END"),
        ("stats settings", "END"),
        ("stats items", "END"),
        ("stats slabs", "END"),
        ("stats sizes", "END"),
        ("stats conns", "END"),
        ("stats cores", "END"),
        ("lru_crawler metadump all", "END"),
        ("lru_crawler mgdump all", "EN"),
        // Of a class that has nothing: all is looked at, and nothing is listed.
        ("stats cachedump 30 0", "END"),
        ("lru_crawler crawl all", "OK"),
        ("slabs reassign -1 8", "OK"),
        ("flush_all 1", "OK"),
        ("flush_all", "OK"),
    ] {
        let longest = longest_turn(&server, |client| {
            client.send(format!("{command}\r\n").as_bytes());
            if command.starts_with("slabs") {
                client.line();
            } else {
                read_to(client, format!("{last}\r\n").as_bytes());
            }
        });
        judge(command, longest);
    }
}

#[test]
fn long_answers_of_redis_about_the_whole_node_are_many_short_turns() {
    let server = measured(&["-m", "256"]);
    fill(&mut server.connect(), 200_000);
    let _subscribers: Vec<Client> = (0..6)
        .map(|subscriber| {
            let mut client = server.connect();
            for hundred in 0..100 {
                let names = (0..100).map(|n| format!("channel:{subscriber}:{hundred}:{n}"));
                let words: Vec<String> = ["SUBSCRIBE".into()].into_iter().chain(names).collect();
                let words: Vec<&str> = words.iter().map(String::as_str).collect();
                client.send(&command(&words));
                (0..6 * 100).for_each(|_| drop(client.line()));
            }
            client
        })
        .collect();
    for (words, count) in [(["KEYS", "*"], 200_000), (["PUBSUB", "CHANNELS"], 60_000)] {
        let longest = longest_turn(&server, |client| {
            client.send(&command(&words));
            assert_eq!(client.line(), format!("*{count}"));
            (0..2 * count).for_each(|_| drop(client.line()));
        });
        judge(&format!("{words:?} of {count}"), longest);
    }
}

/// How many connections this process and the server can have: ten thousand, unless files are few.
fn connections_max() -> usize {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("up to the limit");
    maximum.map_or(10_000, |files| files.saturating_sub(1000).min(10_000) as usize)
}

#[test]
fn ten_thousand_connections_open_close_and_are_listed_in_short_turns() {
    let count = connections_max();
    let admin = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let (limit, pages) = ((count + 100).to_string(), admin.to_string());
    let server = measured(&["-m", "64", "-c", &limit, "--admin", &pages]);
    let connect = || -> Vec<TcpStream> {
        (0..count).map(|_| TcpStream::connect(server.address()).expect("it accepts")).collect()
    };
    let longest = longest_turn(&server, |_| {
        drop(connect());
        // The connection that asks, the idle client and the observer remain.
        server.wait_for("all to be closed", |it| it.stat("curr_connections") == 3);
    });
    judge("10,000 connections that open, and close at once", longest);
    let _connections = connect();
    // The connections of the previous try may still be closing.
    let settle = |client: &mut Client| {
        let open = (count + 2).to_string();
        wait_for("the others to be closed", || client.stats()["curr_connections"] == open);
    };
    let longest = longest_turn(&server, |client| {
        settle(client);
        let listed = client.stats_of("conns");
        let addresses = listed.keys().filter(|name| name.ends_with(":listen_addr")).count();
        assert_eq!(addresses, count + 2);
    });
    judge("stats conns of 10,000 connections", longest);
    let longest = longest_turn(&server, |client| {
        settle(client);
        let mut text = String::new();
        // The page gives a core one second for its report, which a busy machine may not grant.
        wait_for("a report of the core", || {
            let mut page = TcpStream::connect(admin).expect("it accepts");
            page.write_all(b"GET /stats HTTP/1.0\r\n\r\n").expect("a request");
            text.clear();
            page.read_to_string(&mut text).expect("an answer");
            !text.contains("did not report in time")
        });
        assert_eq!(text.matches(":listen_addr").count(), count + 2, "{text:.300}");
    });
    judge("GET /stats with 10,000 connections", longest);
    let longest = longest_turn(&server, |_| {
        let mut redis = TcpStream::connect(server.address()).expect("it accepts");
        redis.write_all(b"*2\r\n$6\r\nCLIENT\r\n$4\r\nLIST\r\n").expect("a request");
        let (mut reply, mut length) = (BufReader::new(redis), String::new());
        reply.read_line(&mut length).expect("an answer");
        let mut text = vec![0; length[1..].trim_end().parse().expect("a number of bytes")];
        reply.read_exact(&mut text).expect("as much as was said");
        assert!(text.iter().filter(|byte| **byte == b'\n').count() >= count);
    });
    judge("CLIENT LIST of 10,000 connections", longest);
}

#[test]
fn prefixes_counted_apart_are_listed_in_a_short_turn() {
    let server = measured(&["-m", "64"]);
    let mut client = server.connect();
    assert_eq!(client.ask("stats detail on"), "OK");
    let longest = longest_turn(&server, |client| {
        let sets = (0..2000).map(|prefix| format!("set {prefix}:key 0 0 1 noreply\r\nx\r\n"));
        client.send(sets.collect::<String>().as_bytes());
        assert_eq!(client.ask("mn"), "MN");
        client.send(b"stats detail dump\r\n");
        read_to(client, b"END\r\n");
    });
    judge("stats detail dump", longest);
}

#[test]
fn many_items_that_expire_at_once_go_in_short_turns() {
    let server = measured(&["-m", "256"]);
    let longest = longest_turn(&server, |client| {
        for first in (0..200_000).step_by(1000) {
            let sets: String = (first..first + 1000)
                .map(|n| format!("set key:{n} 0 1 1 noreply\r\nx\r\n"))
                .collect();
            client.send(sets.as_bytes());
            assert_eq!(client.ask("mn"), "MN");
        }
        server.wait_for("all items to have expired", |server| server.stat("curr_items") == 0);
    });
    judge("expiry of 200,000 items", longest);
}

#[test]
fn floods_of_sets_of_any_length_into_a_full_node_are_short_turns() {
    let server = measured(&["-m", "64"]);
    fill(&mut server.connect(), 1_200_000);
    for value_bytes in [1, 300, 700, 2000, 5000, 20_000, 60_000, 300_000] {
        let longest = longest_turn(&server, |client| {
            let value = "v".repeat(value_bytes);
            for number in 0..(10 << 20) / (value_bytes + 200) {
                let line = format!("set s{value_bytes}:{number} 0 0 {value_bytes} noreply\r\n");
                client.send((line + &value + "\r\n").as_bytes());
            }
            assert_eq!(client.ask("mn"), "MN");
        });
        judge(&format!("sets of {value_bytes} bytes into a full node"), longest);
    }
}

#[test]
fn short_sets_beside_a_long_value_that_goes_are_short_turns() {
    let server = measured(&["-m", "512", "-I", "220m"]);
    let value = vec![b'v'; 200 << 20];
    let mut round = 0;
    let longest = longest_turn(&server, |client| {
        client.store("long", &value);
        // Until it is the oldest item, and gone. Asking in this way does not count as a use.
        while client.ask("me long") != "EN" {
            round += 1;
            let set = |n| format!("set {round}:{n} 0 0 600 noreply\r\n{}\r\n", "v".repeat(600));
            client.send((0..10_000).map(set).collect::<String>().as_bytes());
            assert_eq!(client.ask("mn"), "MN");
        }
    });
    assert!(round > 1, "it was there at first");
    judge("sets of 600 bytes that evict 200 MiB", longest);
    let longest = longest_turn(&server, |client| {
        client.store("long", &value);
        client.store("long", &value);
    });
    judge("replace of 200 MiB", longest);
}

#[test]
fn a_lower_memory_limit_is_reached_in_short_turns() {
    let server = measured(&["-m", "256"]);
    let longest = longest_turn(&server, |client| {
        assert_eq!(client.ask("cache_memlimit 256"), "OK");
        fill(client, 1_000_000);
        assert_eq!(client.ask("cache_memlimit 32"), "OK");
        (0..100).for_each(|_| assert_eq!(client.ask("mn"), "MN"));
    });
    judge("cache_memlimit", longest);
}
