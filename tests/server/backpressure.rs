//! Tests backpressure on the real server when clients leave replies unread or requests unfinished.
//!
//! Memory must stay within its bounds, other clients must be served, and a client that resumes must
//! get all of its replies in order.

use std::net::TcpStream;
use std::time::Duration;

use ringlane_harness::resp::command;
use ringlane_harness::{Client, Server, THROUGH_THE_MESH, judges};
use socket2::{Domain, Socket, Type};

const MIB: u64 = 1 << 20;
/// What the process needs besides items and connections, with what the allocator keeps.
const SLACK: u64 = 40 * MIB;
const VALUE_BYTES: usize = 1_000_000;
const KEYS: usize = 8;

/// Two cores on one CPU where there is only one, so that requests cross in any case.
fn start(flags: &[&str]) -> Server {
    Server::start(&[&["--cpus", "0,0"], flags].concat())
}

/// A client whose socket takes little that it does not read.
fn narrow(server: &Server) -> Client {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_recv_buffer_size(4096).expect("SO_RCVBUF");
    socket.connect(&server.address().into()).expect("the server accepts");
    Client::new(TcpStream::from(socket))
}

fn value(key: usize, bytes: usize) -> Vec<u8> {
    let period = Vec::from_iter((0..26_000).map(|i| b'a' + ((i / 1000 + i + key) % 26) as u8));
    ringlane_harness::repeated(&period, bytes)
}

fn store_all(client: &mut Client) {
    (0..KEYS).for_each(|key| client.store(&format!("big{key}"), &value(key, VALUE_BYTES)));
}

/// Returns the sum of a statistic over all cores.
fn sum(server: &Server, stat: &str) -> u64 {
    let stats = server.connect().stats_of("cores");
    let ours = stats.iter().filter(|(name, _)| name.ends_with(&format!(":{stat}")));
    ours.map(|(_, value)| value.parse::<u64>().expect("a number")).sum()
}

#[test]
fn many_long_values_at_once_wait_for_each_other_and_are_all_stored() {
    const CLIENTS: usize = 150;
    let server = start(&["-m", "512"]);
    let all_there = std::sync::Barrier::new(CLIENTS);
    std::thread::scope(|scope| {
        for number in 0..CLIENTS {
            let (server, all_there) = (&server, &all_there);
            scope.spawn(move || {
                let mut client = server.connect();
                let value = value(number, VALUE_BYTES);
                all_there.wait();
                client.store(&format!("big{number}"), &value);
            });
        }
    });
}

#[test]
fn long_answers_that_nobody_reads_are_not_piled_up() {
    const CLIENTS: usize = 12;
    const REQUESTS: usize = 200;
    let mut server = start(&["-m", "64"]);
    let mut bystander = server.connect();
    store_all(&mut bystander);
    let before = server.rss_bytes();
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| narrow(&server)).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        // Many short replies come first, so that the server then dispatches many requests at once.
        client.send("get no1 no2 no3 no4\r\n".repeat(200).as_bytes());
        (0..200).for_each(|_| assert_eq!(client.line(), "END"));
        client.send(format!("get big{}\r\n", number % KEYS).repeat(REQUESTS).as_bytes());
    }
    for _ in 0..50 {
        assert_eq!(bystander.ask("get no1 no2 no3 no4"), "END");
        std::thread::sleep(Duration::from_millis(10));
        let now = server.rss_bytes();
        assert!(now < before.max(64 * MIB) + 64 * MIB + SLACK, "{now} bytes, from {before}");
    }
    server.assert_alive();
    // A client that eventually reads gets all of its replies.
    for (number, mut client) in clients.into_iter().enumerate().take(2) {
        let expected = value(number % KEYS, VALUE_BYTES);
        for request in 0..REQUESTS {
            assert_eq!(client.line(), format!("VALUE big{} 0 {VALUE_BYTES}", number % KEYS));
            assert!(client.take(VALUE_BYTES) == expected, "request {request}");
            assert_eq!((client.line(), client.line()), (String::new(), "END".into()));
        }
    }
    assert_eq!(sum(&server, "stalled_kicks"), 0, "nobody had to wait for them");
}

#[test]
fn computed_answers_that_nobody_reads_are_not_piled_up_either() {
    const CLIENTS: usize = 150;
    const NAMES: usize = 60_000;
    let mut server = start(&["-m", "64", "--connection-memory", "8MiB"]);
    let mut bystander = server.connect();
    store_all(&mut bystander);
    let mut redis = server.connect();
    let name = |number| format!("$30\r\n{number:030}\r\n$1\r\nv\r\n");
    let names: String = (0..NAMES).map(name).collect();
    redis.send(format!("*{}\r\n$4\r\nMSET\r\n{names}", 1 + 2 * NAMES).as_bytes());
    assert_eq!(redis.line(), "+OK");
    let range = "*4\r\n$8\r\nGETRANGE\r\n$4\r\nbig1\r\n$1\r\n0\r\n$2\r\n-2\r\n".repeat(20);
    for request in [&range, "*2\r\n$4\r\nKEYS\r\n$1\r\n*\r\n"] {
        let before = server.rss_bytes();
        let clients: Vec<Client> = (0..CLIENTS)
            .map(|_| {
                let mut client = narrow(&server);
                client.send(request.as_bytes());
                client
            })
            .collect();
        for _ in 0..30 {
            assert_eq!(bystander.ask("get no1"), "END");
            std::thread::sleep(Duration::from_millis(10));
            // The bound is the total connection memory plus one reply per core.
            let now = server.rss_bytes();
            let most = before + (8 + 2) * MIB + SLACK;
            assert!(now < most, "{now} bytes, from {before}: {}", &request[..20]);
        }
        drop(clients);
        server.wait_for("all to be gone", |server| server.stat("curr_connections") == 3);
    }
    server.assert_alive();
}

#[test]
fn a_deferred_read_sees_what_was_there_when_it_came() {
    let server = start(&["-m", "64"]);
    let mut client = server.connect();
    for round in 0..20 {
        let mut session = Vec::new();
        for key in 0..KEYS {
            let (old, new) = (value(key, 300_000), value(key + 1, 10));
            client.store(&format!("k{key}"), &old);
            session.extend(format!("get k{key}\r\nset k{key} 0 0 10\r\n").bytes());
            session.extend(&new);
            session.extend(format!("\r\nget k{key}\r\ndelete k{key}\r\nget k{key}\r\n").bytes());
        }
        client.send(&session);
        for key in 0..KEYS {
            for (bytes, seed) in [(300_000, key), (10, key + 1)] {
                assert_eq!(client.line(), format!("VALUE k{key} 0 {bytes}"), "round {round}");
                assert!(client.take(bytes) == value(seed, bytes), "round {round}, {key}");
                assert_eq!((client.line(), client.line()), (String::new(), "END".into()));
                if bytes > 10 {
                    assert_eq!(client.line(), "STORED");
                }
            }
            assert_eq!((client.line(), client.line()), ("DELETED".into(), "END".into()));
        }
    }
}

#[test]
fn clients_that_stall_are_closed_when_others_want_what_they_hold() {
    let server =
        start(&[&["-m", "64", "--connection-memory", "2MiB"], &THROUGH_THE_MESH[..]].concat());
    let mut bystander = server.connect();
    store_all(&mut bystander);
    let deaf: Vec<Client> = (0..8)
        .map(|_| {
            let mut client = narrow(&server);
            let all: String = (0..KEYS).map(|key| format!("get big{key}\r\n")).collect();
            client.send(all.repeat(10).as_bytes());
            client
        })
        .collect();
    for round in 0..3 {
        for key in 0..KEYS {
            let found = bystander.fetch(&format!("big{key}")).expect("it is there");
            assert!(found == value(key, VALUE_BYTES), "round {round}, {key}");
        }
    }
    server.wait_for("somebody to be closed", |server| sum(server, "stalled_kicks") > 0);
    drop(deaf);
    server.wait_for("all to be gone", |server| server.stat("curr_connections") == 2);
    server.wait_for("nothing to be held", |server| sum(server, "connection_bytes") == 0);
}

#[test]
fn clients_that_never_read_cannot_pin_all_that_may_be_pinned() {
    const VALUES: usize = 20;
    let server = Server::start(&["-t", "1", "-m", "32"]);
    let mut bystander = server.connect();
    (0..VALUES).for_each(|key| bystander.store(&format!("big{key}"), &value(key, VALUE_BYTES)));
    let mut deaf: Vec<Client> = (0..VALUES).map(|_| narrow(&server)).collect();
    for (key, client) in deaf.iter_mut().enumerate() {
        client.send(format!("get big{key}\r\n").as_bytes());
    }
    server.wait_for("somebody to be closed", |server| sum(server, "stalled_kicks") > 0);
    assert!(bystander.fetch("big0") == Some(value(0, VALUE_BYTES)));
    assert!(sum(&server, "stalled_kicks") < VALUES as u64, "no more than necessary");
}

#[test]
fn uploads_that_stand_still_give_way_to_those_that_move_and_to_answers() {
    const UPLOADS: usize = 120;
    let server = start(&["-m", "256", "--connection-memory", "16MiB"]);
    let mut bystander = server.connect();
    let modest = value(3, 9000);
    (0..8).for_each(|key| bystander.store(&format!("modest{key}"), &modest));
    let half = value(0, VALUE_BYTES / 2);
    let _standing: Vec<Client> = (0..UPLOADS)
        .map(|number| {
            let mut client = server.connect();
            client.send(format!("set up{number} 0 0 {VALUE_BYTES}\r\n").as_bytes());
            client.send(&half);
            client
        })
        .collect();
    server.wait_for("uploads to fill the room", |server| sum(server, "uploads_refused") > 0);
    std::thread::sleep(Duration::from_millis(300));
    store_all(&mut bystander);
    for key in 0..8 {
        assert_eq!(bystander.fetch(&format!("modest{key}")), Some(modest.clone()));
    }
    for key in 0..KEYS {
        let found = bystander.fetch(&format!("big{key}")).expect("it is there");
        assert!(found == value(key, VALUE_BYTES), "{key}");
    }
}

#[test]
fn unfinished_values_are_bounded_and_answered_in_the_protocols_words() {
    const UPLOADS: usize = 120;
    let server = start(&["-m", "64", "--connection-memory", "8MiB"]);
    let mut bystander = server.connect();
    let before = server.rss_bytes();
    let mut clients: Vec<Client> = (0..UPLOADS).map(|_| server.connect()).collect();
    let value = value(0, VALUE_BYTES);
    let (most, rest) = value.split_at(VALUE_BYTES - 10);
    for (number, client) in clients.iter_mut().enumerate() {
        client.send(format!("set up{number} 0 0 {VALUE_BYTES}\r\n").as_bytes());
        client.send(most);
    }
    let now = server.rss_bytes();
    assert!(now < before + (64 + 8) * MIB + SLACK, "{now} bytes, from {before}");
    bystander.store("short", b"value");
    let mut replies = [0, 0];
    for (number, client) in clients.iter_mut().enumerate() {
        // One that moved nothing for long while others waited may be closed.
        if !client.try_send(rest) || !client.try_send(b"\r\nget up\r\n") {
            continue;
        }
        let reply = match client.line_if_open() {
            Some(line) => line,
            None => continue,
        };
        match reply.as_str() {
            "STORED" => replies[0] += 1,
            "SERVER_ERROR out of memory storing object" => replies[1] += 1,
            other => panic!("upload {number}: {other}"),
        }
        assert_eq!(client.line(), "END", "the connection goes on");
    }
    assert!(replies[0] > 0, "{replies:?} stored and refused");
    drop(clients);
    server.wait_for("nothing to be held", |server| sum(server, "connection_bytes") == 0);
    bystander.store("long", &value);
    assert!(bystander.fetch("long") == Some(value));
}

#[test]
fn a_long_command_waits_for_room_instead_of_being_refused() {
    let server = Server::start(&["-t", "1", "-m", "128", "--connection-memory", "8MiB"]);
    // Open transactions hold the memory, and one command may exceed it, but does not end.
    let value = value(0, 61_000);
    let open = [command(&["MULTI"]), command(&[b"SET", &b"a"[..], &value])].concat();
    let _holders: Vec<Client> = (0..160)
        .map(|_| {
            let mut client = server.connect();
            client.send(&open);
            assert_eq!((client.line().as_str(), client.line().as_str()), ("+OK", "+QUEUED"));
            client
        })
        .collect();
    let mut unfinished = server.connect();
    unfinished.send(b"*3\r\n$4\r\nMSET\r\n$1\r\nk\r\n$900000\r\n");
    unfinished.send(&[b'v'; 80_000]);
    for number in 0..10 {
        let mut client = server.connect();
        let key = format!("key{number}");
        client.send(&command(&[b"SETEX", key.as_bytes(), b"60", &[b'x'; 300_000]]));
        assert_eq!(client.line(), "+OK");
    }
}

#[test]
fn watches_that_wait_for_each_other_are_all_answered() {
    let server = start(&["-m", "64", "--connection-memory", "8MiB"]);
    let keys = (0..4000).map(|key| format!("watched{key:08}"));
    let words: Vec<String> = std::iter::once("WATCH".into()).chain(keys).collect();
    let session = [command(&words), command(&["UNWATCH"])].concat();
    std::thread::scope(|scope| {
        for _ in 0..100 {
            scope.spawn(|| {
                let mut client = server.connect();
                client.send(&session);
                let watched = client.line();
                assert!(
                    watched == "+OK" || watched.starts_with("-OOM connection memory"),
                    "{watched}"
                );
                assert_eq!(client.line(), "+OK");
            });
        }
    });
}

#[test]
fn clients_that_fall_silent_keep_no_others_waiting() {
    let half = [&b"*3\r\n$6\r\nAPPEND\r\n$1\r\na\r\n$60100\r\n"[..], &[b'x'; 60_000]].concat();
    let keys = (0..4000).map(|key| format!("w{key:08}"));
    let watch = command(&std::iter::once("WATCH".into()).chain(keys).collect::<Vec<String>>());
    for beginning in [half, watch] {
        let server = start(&["-m", "64", "--connection-memory", "8MiB"]);
        let _silent: Vec<Client> = (0..240)
            .map(|_| {
                let mut client = server.connect();
                client.try_send(&beginning);
                client
            })
            .collect();
        let mut bystander = server.connect();
        for key in ["one", "another"] {
            bystander.send(&command(&[b"SETEX", key.as_bytes(), b"60", &[b'x'; 100_000]]));
            assert_eq!(bystander.line(), "+OK");
        }
    }
}

#[test]
fn whoever_comes_last_is_not_behind_all_who_never_read() {
    let server = start(&["-m", "64", "--connection-memory", "8MiB"]);
    let mut bystander = server.connect();
    store_all(&mut bystander);
    let _silent: Vec<Client> = (0..400)
        .map(|number| {
            let mut client = narrow(&server);
            client.send(format!("get big{}\r\n", number % KEYS).as_bytes());
            client
        })
        .collect();
    // Half of them are on another core, and each of the others keeps memory for a second.
    for key in 0..KEYS {
        assert!(bystander.ask(&format!("get big{key}")).starts_with("VALUE "));
        bystander.take(VALUE_BYTES + 2);
        assert_eq!(bystander.line(), "END");
    }
}

#[test]
fn many_who_never_read_the_same_values_do_not_block_long_reads() {
    let server = Server::start(&["-m", "16", "-t", "1"]);
    let (mut bystander, value) = (server.connect(), vec![b'v'; 1_000_000]);
    (0..11).for_each(|key| bystander.store(&format!("big{key}"), &value));
    let _silent: Vec<Client> = (0..800)
        .map(|number| {
            let mut client = narrow(&server);
            client.send(format!("get big{}\r\n", number % 10).repeat(20).as_bytes());
            client
        })
        .collect();
    (0..3).for_each(|_| assert!(bystander.fetch("big10").is_some()));
}

#[test]
fn long_options_behind_long_values_wait_for_each_other() {
    const CLIENTS: usize = 20;
    let server = start(&["-m", "128", "--connection-memory", "8MiB"]);
    let (new, other) = (value(0, 40_000), vec![b'o'; 7 * VALUE_BYTES]);
    let all_there = std::sync::Barrier::new(CLIENTS);
    std::thread::scope(|scope| {
        for number in 0..CLIENTS {
            let request = command(&[b"SET", number.to_string().as_bytes(), &new, b"IFEQ", &other]);
            let (mut client, all_there) = (server.connect(), &all_there);
            scope.spawn(move || {
                all_there.wait();
                client.send(&request);
                assert_eq!(client.line(), "$-1");
            });
        }
    });
}

#[test]
fn the_ttl_of_a_long_value_of_redis_begins_when_it_has_arrived() {
    let server = start(&["-m", "64"]);
    let mut client = server.connect();
    let request = command(&[&b"PSETEX"[..], b"key", b"1000000", &value(0, 40_000)]);
    client.send(&request[..100]);
    std::thread::sleep(Duration::from_millis(500));
    let sent = std::time::Instant::now();
    client.send(&[&request[100..], &command(&["PTTL", "key"])].concat());
    assert_eq!(client.line(), "+OK");
    let left: u128 = client.line()[1..].parse().expect("a number");
    // The node's clock is read once in a turn.
    assert!(left + sent.elapsed().as_millis() > 1_000_000 - 400, "{left} ms are left");
}

#[test]
fn whoever_leaves_while_its_value_waits_gives_up_its_place() {
    let server = start(&["-m", "128", "--connection-memory", "8MiB", "-I", "8m"]);
    let idle = server.stat("curr_connections");
    let begin = |number: usize| {
        let mut client = server.connect();
        let head = format!("set big{number} 0 0 3000000\r\n");
        client.send(&[head.as_bytes(), &[b'v'; 9000]].concat());
        client
    };
    // The first are admitted and go on slowly; all others wait.
    let mut clients: Vec<Client> = (0..50).map(begin).collect();
    drop(clients.split_off(10));
    let is_noticed = (0..60).any(|_| {
        std::thread::sleep(Duration::from_millis(50));
        clients.iter_mut().for_each(|client| client.send(&[b'v'; 20_000]));
        server.stat("curr_connections") <= idle + 12
    });
    assert!(is_noticed, "{} of {idle} connections", server.stat("curr_connections"));
}

#[test]
fn watched_keys_are_bounded() {
    let server = start(&["-m", "128", "--connection-memory", "8MiB"]);
    let mut client = server.connect();
    let before = server.rss_bytes();
    for number in 0..2000 {
        let keys: Vec<Vec<u8>> =
            (0..10).map(|key| format!("{number}:{key}{:0>2000}", 0).into_bytes()).collect();
        let words: Vec<&[u8]> =
            [&b"WATCH"[..]].into_iter().chain(keys.iter().map(Vec::as_slice)).collect();
        client.send(&command(&words));
        client.line();
    }
    assert!(!judges() || server.rss_bytes() < before + SLACK, "{} of {before}", server.rss_bytes());
    client.send(&command(&["MULTI"]));
    client.send(&command(&["EXEC"]));
    client.line();
    assert!(client.line().starts_with("-EXECABORT"), "it cannot tell whether they have changed");
}

#[test]
fn statistics_for_many_at_once_take_memory_for_a_few() {
    let server = start(&["-m", "64"]);
    let mut clients: Vec<Client> = (0..1000).map(|_| server.connect()).collect();
    clients.iter_mut().for_each(|client| assert_eq!(client.ask("mn"), "MN"));
    let before = server.rss_bytes();
    server.forget_peak();
    clients.iter_mut().for_each(|client| client.send(b"stats\r\nmn\r\n"));
    for client in &mut clients {
        while client.line() != "MN" {}
    }
    let most = server.peak_rss_bytes();
    assert!(most < before + 24 * MIB || !judges(), "{most} bytes, from {before}");
}

#[test]
fn lists_for_many_at_once_share_what_memory_there_is() {
    let server = start(&["-m", "64", "--connection-memory", "8m"]);
    let mut client = server.connect();
    (0..3000).for_each(|key| client.store(&format!("{key:0>250}"), b"x"));
    let mut clients: Vec<Client> = (0..800).map(|_| narrow(&server)).collect();
    let before = server.rss_bytes();
    server.forget_peak();
    clients.iter_mut().for_each(|client| client.send(&command(&["SCAN", "0", "COUNT", "100000"])));
    // Some clients read, and get as many keys as their reply announces, unless they are too late.
    for client in clients.iter_mut().rev().take(40) {
        let Some(begin) = client.line_if_open() else { continue };
        assert_eq!(begin, "*2");
        client.line();
        client.line();
        let count: usize = client.line()[1..].parse().expect("a number of keys");
        assert!(count > 0, "however little memory there is");
        (0..count).for_each(|_| assert_eq!([client.line(), client.line()][1].len(), 250));
    }
    let most = server.peak_rss_bytes();
    assert!(most < before + (8 + 16) * MIB + SLACK || !judges(), "{most} bytes, from {before}");
}

#[test]
fn a_core_that_gathers_requests_answers_them_however_few_follow() {
    let server = Server::start(&["-t", "1", "-m", "64", "--gather", "500"]);
    let mut clients: Vec<Client> = (0..50).map(|_| server.connect()).collect();
    let begun = std::time::Instant::now();
    while begun.elapsed() < Duration::from_secs(2) {
        // All, so that the core expects several, and then one alone.
        for count in [50, 1] {
            clients[..count].iter_mut().for_each(|client| client.send(b"mn\r\n"));
            clients[..count].iter_mut().for_each(|client| assert_eq!(client.line(), "MN"));
        }
    }
}
