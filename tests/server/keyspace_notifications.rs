//! Tests that keyspace notifications report every change, whatever its cause and at any rate.

use std::collections::HashMap;
use std::io::Write;
use std::time::{Duration, Instant};

use ringlane_harness::resp::command;
use ringlane_harness::{Client, Noise, Receive, Server};

use crate::rollback::run;

/// The next message for a subscriber in version 2 of the protocol: its words.
fn message(client: &mut Client) -> Vec<String> {
    let count = client.line();
    let count = count.strip_prefix('*').unwrap_or_else(|| panic!("a message, not {count}"));
    let words = 0..count.parse::<usize>().expect("a number");
    words
        .map(|_| {
            let line = client.line();
            let length = match line.strip_prefix('$') {
                Some(length) => length.parse::<usize>().expect("a length"),
                None => return line,
            };
            let text = client.take(length + 2);
            String::from_utf8_lossy(&text[..length]).into_owned()
        })
        .collect()
}

fn subscriber(server: &Server, channels: &[&str]) -> Client {
    let mut client = server.connect();
    for channel in channels {
        client.send(&command(&["PSUBSCRIBE", channel]));
        assert_eq!(message(&mut client)[0], "psubscribe");
    }
    client
}

/// One of the messages below.
const MESSAGE: &[u8] = b"*4\r\n$8\r\npmessage\r\n$16\r\n__keyevent@0__:*\r\n$18\r\n__keyevent@0__:set\r\n$6\r\n0:1234\r\n";

#[test]
fn every_change_of_a_flood_is_told() {
    // The queue holds all messages, because a busy machine may delay the subscriber for a long
    // time.
    let capacity = ["--subscriber-queue", "100MiB", "--connection-memory", "1GiB"];
    let flags = ["-t", "2", "-m", "64", "--notify-keyspace-events", "E$g"];
    let server = Server::start(&[&flags[..], &capacity].concat());
    let reported = subscriber(&server, &["__keyevent@0__:*"]);
    let writers = 3u64;
    let each = ringlane_seeded::cases(40_000u64, 200_000);
    std::thread::scope(|scope| {
        for writer in 0..writers {
            let server = &server;
            scope.spawn(move || {
                let mut random = Noise::new(writer + 1);
                let mut client = server.connect();
                let mut socket = client.socket().try_clone().expect("another descriptor");
                let sender = scope.spawn(move || {
                    for _ in 0..each / 100 {
                        let batch: Vec<u8> = (0..100)
                            .flat_map(|_| {
                                let key = format!("{writer}:{:04}", random.below(5000));
                                command(&["SET", &key, "some value"])
                            })
                            .collect();
                        socket.write_all(&batch).expect("the server reads");
                    }
                });
                (0..each).for_each(|_| assert_eq!(client.line(), "+OK"));
                sender.join().expect("it has not failed");
            });
        }
        // Messages are read as fast as they arrive, because a slow subscriber is disconnected.
        let (mut socket, mut bytes) = (reported.socket(), Vec::new());
        let expected_bytes = (each * writers) as usize * MESSAGE.len();
        let mut buffer = vec![0; 1 << 20];
        while bytes.len() < expected_bytes {
            match socket.receive(&mut buffer).expect("messages go on") {
                0 => panic!("closed after {} of {expected_bytes} bytes", bytes.len()),
                count => bytes.extend_from_slice(&buffer[..count]),
            }
        }
        let mut counts = HashMap::<u8, u64>::new();
        for message in bytes.chunks(MESSAGE.len()) {
            assert!(message.starts_with(&MESSAGE[..MESSAGE.len() - 10]), "{message:?}");
            *counts.entry(message[MESSAGE.len() - 8]).or_default() += 1;
        }
        assert!(counts.len() == writers as usize && counts.values().all(|count| *count == each));
    });
}

#[test]
fn changes_of_all_protocols_are_published_in_json() {
    let flags = ["-t", "2", "--change-channel", "changes"];
    let server = Server::start(&flags);
    let mut reported = subscriber(&server, &["changes"]);
    let mut redis = server.connect();
    let mut memcached = server.connect();
    let since = Instant::now();
    let commands: [&[&str]; 6] = [
        &["SET", "a", "1"],
        &["EXPIRE", "a", "100"],
        &["SELECT", "1"],
        &["SET", "b", "2"],
        &["DEL", "b"],
        &["SET", "b", "3", "PX", "50"],
    ];
    for words in commands {
        redis.send(&command(words));
        redis.line();
    }
    memcached.store("c", b"x");
    assert_eq!(memcached.ask("touch c 100"), "TOUCHED");
    assert_eq!(memcached.ask("flush_all"), "OK");
    let mut heard = Vec::new();
    while heard.len() < 9 {
        let text = message(&mut reported).pop().expect("a message");
        let (text, rest) = text.split_once(",\"timestamp\":").expect("a time");
        assert!(rest.strip_suffix('}').is_some_and(|time| time.parse::<u64>().is_ok()), "{rest}");
        heard.push(text.to_owned());
    }
    assert!(since.elapsed() < Duration::from_secs(20));
    let json = |key: &str, action: &str, database: u8| {
        format!("{{\"key\":{key},\"action\":\"{action}\",\"database\":{database}")
    };
    let mut expected = [
        json("\"a\"", "set", 0),
        json("\"a\"", "touch", 0),
        json("\"b\"", "set", 1),
        json("\"b\"", "delete", 1),
        json("\"b\"", "set", 1),
        json("\"b\"", "expire", 1),
        json("\"c\"", "set", 0),
        json("\"c\"", "touch", 0),
        json("null", "flush", 0),
    ];
    heard.sort_unstable();
    expected.sort_unstable();
    assert_eq!(heard, expected);
}

#[test]
fn who_hears_of_a_flush_finds_nothing_on_any_core() {
    let server =
        Server::start(&["--cpus", "0,0,0,0,0,0,0,0", "-m", "128", "--change-channel", "c"]);
    let keys = Vec::from_iter((0..48).map(|key| key.to_string()));
    let exists = Vec::from_iter(["EXISTS"].into_iter().chain(keys.iter().map(String::as_str)));
    let (mut writer, mut readers) = (server.connect(), [(); 4].map(|()| server.connect()));
    for round in 0..40 {
        keys.iter().for_each(|key| writer.store(key, b"old"));
        let mut reported = subscriber(&server, &["c"]);
        writer.send(b"flush_all\r\n");
        while !message(&mut reported)[3].contains("\"flush\"") {}
        readers[round % 4].send(&command(&exists));
        assert_eq!(readers[round % 4].line(), ":0");
        assert_eq!(writer.line(), "OK");
    }
}

#[test]
fn each_eviction_is_told_on_both_kinds_of_channels() {
    let flags =
        ["-t", "2", "-m", "16", "--change-channel", "changes", "--notify-keyspace-events", "Ee"];
    let server = Server::start(&flags);
    let mut events = subscriber(&server, &["__keyevent@0__:evicted"]);
    let (mut changes, mut writer) = (subscriber(&server, &["changes"]), server.connect());
    (0..3000).for_each(|key| writer.store(&key.to_string(), &[b'x'; 10_000]));
    let evictions = server.stat("evictions") as usize;
    let mut by_event: Vec<String> =
        (0..evictions).map(|_| message(&mut events).remove(3)).collect();
    let in_json = std::iter::repeat_with(|| message(&mut changes).remove(3));
    let evicted = in_json.filter(|text| text.contains("\"action\":\"evict\"")).take(evictions);
    let mut in_json: Vec<String> =
        evicted.map(|text| text.split('"').nth(3).expect("a key").to_owned()).collect();
    by_event.sort_unstable();
    in_json.sort_unstable();
    assert!(evictions > 1000 && by_event == in_json, "{evictions}");
    assert!(by_event.iter().all(|key| writer.fetch(key).is_none()));
}

#[test]
fn commands_are_told_by_what_they_have_done() {
    let server = Server::start(&["-t", "2", "--notify-keyspace-events", "Khtlzg"]);
    let (mut reported, mut client) = (subscriber(&server, &["__keyspace@0__:*"]), server.connect());
    for (line, events) in [
        ("HSET hash a 1 b 2", "hset"),
        ("HPEXPIRE hash 900000 FIELDS 1 a", "hexpire"),
        ("HPEXPIRE hash 0 FIELDS 1 a", "hexpired"),
        ("HDEL hash b", "hdel del"),
        ("RPUSH list 1", "rpush"),
        ("BLPOP list 0", "lpop del"),
        ("ZADD ranks 1 incr", "zadd"),
        ("ZADD ranks XX INCR 1 incr", "zincr"),
        ("ZREMRANGEBYRANK ranks 0 -1", "zremrangebyrank del"),
        ("XGROUP CREATE log g 0 MKSTREAM", "xgroup-create"),
        ("XREADGROUP GROUP g ann STREAMS log >", "xgroup-createconsumer"),
        ("XADD log 1 a b", "xadd"),
        ("XREADGROUP GROUP g ann STREAMS log >", ""),
        ("XACK log g 1", ""),
        ("XGROUP DESTROY log g", "xgroup-destroy"),
    ] {
        client.send(&command(&Vec::from_iter(line.split(' '))));
        for event in events.split_whitespace() {
            assert_eq!(message(&mut reported)[3], event, "{line}");
        }
    }
}

/// The events of `key` that `line` causes.
fn events_of(line: &str, client: &mut Client, reported: &mut Client) -> String {
    assert!(!run(client, line).starts_with('-'), "{line:.40}");
    run(client, "PUBLISH __keyspace@0__:key end");
    let events = std::iter::repeat_with(|| message(reported).remove(3));
    Vec::from_iter(events.take_while(|event| event != "end")).join(" ")
}

#[test]
fn the_events_of_a_command_do_not_depend_on_the_size_of_its_collection() {
    let server = Server::start(&["-t", "2", "--notify-keyspace-events", "KAn"]);
    let reported = &mut subscriber(&server, &["__keyspace@0__:key"]);
    let client = &mut server.connect();
    for size in [1, 128, 129, 300, 5000] {
        let list = |form: &str| {
            let element = |number: usize| form.replace('#', &format!("member{number:06}"));
            Vec::from_iter((0..size).map(element)).join(" ")
        };
        let expand = |line: &str| {
            let line = line.replace("SCORED", &list("0 #")).replace("PAIRS", &list("# v"));
            line.replace("NAMES", &list("#")).replace("SIZE", &size.to_string())
        };
        for (fill, line, events) in [
            ("SADD key NAMES", "SPOP key SIZE", "spop del"),
            ("SADD key NAMES", "SREM key NAMES", "srem del"),
            ("SADD key NAMES", "SREM key NAMES NAMES", "srem del"),
            ("SADD key NAMES", "SUNIONSTORE key key other", "sunionstore"),
            ("SADD key NAMES", "SDIFFSTORE key key key", "del"),
            ("ZADD key SCORED", "ZPOPMIN key SIZE", "zpopmin del"),
            ("ZADD key SCORED", "ZMPOP 1 key MAX COUNT SIZE", "zpopmax del"),
            ("ZADD key SCORED", "ZREM key NAMES", "zrem del"),
            ("ZADD key SCORED", "ZREMRANGEBYSCORE key 0 0", "zremrangebyscore del"),
            ("ZADD key SCORED", "ZRANGESTORE key key 0 -1", "zrangestore"),
            ("HSET key PAIRS", "HDEL key NAMES", "hdel del"),
            ("HSET key PAIRS", "HGETDEL key FIELDS SIZE NAMES", "hdel del"),
            ("RPUSH key NAMES", "LPOP key SIZE", "lpop del"),
            ("RPUSH key NAMES", "LTRIM key 1 0", "ltrim del"),
            ("RPUSH key NAMES", "SORT key ALPHA STORE key", "sortstore"),
        ] {
            let created = format!("new {}", fill[..fill.find(' ').unwrap()].to_lowercase());
            assert_eq!(events_of(&expand(fill), client, reported), created, "{fill}: {size}");
            assert_eq!(events_of(&expand(line), client, reported), events, "{line}: {size}");
            events_of("DEL key", client, reported);
        }
    }
}

#[test]
fn a_result_that_replaces_its_target_announces_the_default_ttl() {
    let flags = ["-t", "2", "--notify-keyspace-events", "KAn", "--default-ttl", "100"];
    let server = Server::start(&flags);
    let reported = &mut subscriber(&server, &["__keyspace@0__:key"]);
    let client = &mut server.connect();
    run(client, "SADD other a");
    assert_eq!(events_of("SUNIONSTORE key other", client, reported), "new sunionstore expire");
    assert_eq!(events_of("SUNIONSTORE key other", client, reported), "sunionstore expire");
}

#[test]
fn a_key_expires_before_the_write_that_finds_it_expired() {
    let server = Server::start(&["-t", "2", "--notify-keyspace-events", "K$x"]);
    let reported = &mut subscriber(&server, &["__keyspace@0__:key"]);
    let client = &mut server.connect();
    for (line, events) in [("INCR key", "set expired incrby"), ("SET key 2", "set expired set")] {
        run(client, "SET key 1 PX 20");
        std::thread::sleep(Duration::from_millis(25));
        assert_eq!(events_of(line, client, reported), events);
    }
}

#[test]
fn an_event_names_the_database_that_its_key_had_before_a_swap() {
    let server = Server::start(&["-t", "1", "--notify-keyspace-events", "K$"]);
    let reported = &mut subscriber(&server, &["__keyspace@0__:key"]);
    let script = "EVAL redis.call('SET','key',1)redis.call('SWAPDB',0,1)redis.call('INCR','key') 0";
    assert_eq!(events_of(script, &mut server.connect(), reported), "set incrby");
}

#[test]
fn swaps_flushes_and_repeated_keys_leave_the_events_of_a_transaction_as_they_are() {
    for threads in ["1", "2"] {
        let server = Server::start(&["-t", threads, "--notify-keyspace-events", "KA"]);
        let reported = &mut subscriber(&server, &["__keyspace@0__:key"]);
        let client = &mut server.connect();
        for (commands, events) in [
            ("SET key 1; SWAPDB 0 2; INCR key; RENAME key other", "set incrby rename_from"),
            ("SWAPDB 0 1; SET key 1; SWAPDB 0 2; SWAPDB 1 2; INCR key", "set incrby"),
            ("SET key 1; SET key 2; FLUSHDB", "set set"),
            ("MSETEX 2 key 1 key 2 EX 1000", "set expire set expire"),
        ] {
            run(client, "MULTI");
            commands.split("; ").for_each(|command| _ = run(client, command));
            assert_eq!(events_of("EXEC", client, reported), events, "{commands}");
        }
    }
}
