//! Tests importing items: into a snapshot, by merging snapshots, or into a running node.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use ringlane_harness::{Client, Server, binary, free_port, reference, resp};

use crate::lifecycle::scratch;
use crate::snapshots::{converse, fill, generation, redis, run, start, stop, text, value};

mod assessing;
mod backups;
mod contents;
mod moving;
mod omissions;
mod verifying;

/// What a command prints that succeeds.
#[track_caller]
fn succeed(arguments: &[&str]) -> String {
    let (code, said) = run(arguments);
    assert_eq!(code, Some(0), "{said}");
    said
}

#[track_caller]
fn assert_refused(arguments: &[&str], sentence: &str) {
    let (code, said) = run(arguments);
    assert!(code == Some(1) && said.contains(sentence), "{said}");
}

fn import(directory: &Path, source: &[&str]) -> String {
    succeed(&[&["snapshot", "import", text(&directory.join("snapshots"))], source].concat())
}

fn warm(server: &Server, source: &[&str]) -> String {
    succeed(&[&["warm", "--address", &server.address().to_string()], source].concat())
}

fn plain_node() -> Server {
    Server::start(&["-m", "64", "-t", "1"])
}

/// Stores 13 items: each type in Redis' short and long encodings, with TTLs and in two databases.
fn store_every_type(client: &mut Client) {
    let long = |head: &str, element: fn(usize) -> String| {
        (0..3000).fold(head.to_owned(), |all, number| all + " " + &element(number))
    };
    for command in [
        "SET number -12345",
        &format!("SET repeated {}", "ab".repeat(50_000)),
        "SET brief x PXAT 3000000000000",
        "RPUSH list a -1 100000 b",
        &long("RPUSH long-list", |it| format!("{it:0100}")),
        "SADD numbers 1 70000 -3",
        "SADD set a b",
        &long("SADD long-set", |it| format!("m{it}")),
        "HSET hash field value count 7",
        "PEXPIREAT hash 3000000000000",
        &long("HSET long-hash", |it| format!("f{it} {it}")),
        "ZADD zset 0.1 a -inf b 3 c",
        &long("ZADD long-zset", |it| format!("{it}.5 m{it}")),
        "SELECT 5",
        "SET elsewhere 5",
    ] {
        assert!(!redis(client, command).starts_with('-'), "{}", &command[..8]);
    }
}

fn assert_every_type(server: &Server) {
    converse(
        server,
        &[
            ("GET number", "-12345"),
            ("TTL number", ":-1"),
            ("GET repeated", &"ab".repeat(50_000)),
            ("LINDEX list 1", "-1"),
            ("LINDEX list 2", "100000"),
            ("LLEN long-list", ":3000"),
            ("LINDEX long-list 2999", &format!("{:0100}", 2999)),
            ("SISMEMBER numbers 70000", ":1"),
            ("SCARD set", ":2"),
            ("SCARD long-set", ":3000"),
            ("HGET hash count", "7"),
            ("HGET long-hash f2999", "2999"),
            ("ZSCORE zset a", "0.1"),
            ("ZSCORE zset b", "-inf"),
            ("ZSCORE long-zset m2999", "2999.5"),
            ("ZCARD long-zset", ":3000"),
            ("SELECT 5", "+OK"),
            ("GET elsewhere", "5"),
        ],
    );
    for key in ["brief", "hash"] {
        let seconds = redis(&mut server.connect(), &format!("EXPIRETIME {key}"))[1..].parse();
        assert!(seconds.is_ok_and(|it: u64| it.abs_diff(3_000_000_000) < 60), "{key}");
    }
}

#[test]
fn items_of_redis_and_valkey_move_in_from_their_file_and_from_the_running_server() {
    for program in ["redis-server", "valkey-server"] {
        let directory = scratch(program);
        let flags = ["--dir", text(&directory)];
        let peer = if program == "valkey-server" { reference::valkey } else { reference::redis };
        let Some(peer) = peer(&flags) else { continue };
        let address = peer.address().to_string();
        let mut client = peer.connect();
        store_every_type(&mut client);
        assert_eq!(redis(&mut client, "XADD stream 1-1 a b"), "1-1");
        assert_eq!(redis(&mut client, "SAVE"), "+OK");
        let file = directory.join("dump.rdb");
        for source in [["--rdb", text(&file)], ["--peer", &address]] {
            let tally = "14 stored\n";
            assert!(import(&directory, &source).contains(tally), "{program} {source:?}");
            assert_every_type(&start(&directory, &["--snapshot-strict"]));
            let server = plain_node();
            assert!(warm(&server, &source).contains(tally), "{program} {source:?}");
            assert_every_type(&server);
        }
        let (sound, snapshots) =
            (fs::read(&file).expect("it was saved"), directory.join("snapshots"));
        let mut changed = sound.clone();
        changed[sound.len() / 2] ^= 1;
        for (bytes, fault) in [
            (&changed[..], "is damaged"),
            (&sound[..sound.len() - 1], "truncated"),
            (b"x", "not an RDB file"),
        ] {
            fs::write(&file, bytes).expect("it is ours");
            assert_refused(&["snapshot", "import", text(&snapshots), "--rdb", text(&file)], fault);
        }
        assert!(!generation(&directory, 3).exists() && !snapshots.join("unfinished").exists());
    }
}

#[test]
fn a_dump_of_valkey_9_is_read() {
    // `store_every_type` without the long values, saved by Valkey 9.1.
    let (directory, file) = (scratch("valkey-9"), "tests/data/valkey-9.rdb");
    assert!(import(&directory, &["--rdb", file]).contains(": 8 stored\n"));
    let replies = [
        ("LINDEX list 2", "100000"),
        ("SISMEMBER set b", ":1"),
        ("HGET hash count", "7"),
        ("PEXPIRETIME hash", ":3000000000000"),
        ("ZSCORE zset b", "-inf"),
        ("SELECT 5", "+OK"),
        ("GET elsewhere", "5"),
    ];
    converse(&start(&directory, &[]), &replies);
}

#[test]
fn items_of_memcached_move_in_with_flags_and_ttls() {
    let directory = scratch("from-memcached");
    let Some(peer) = reference::memcached(&[]) else { return };
    let address = peer.address().to_string();
    let mut client = peer.connect();
    (0..500).for_each(|number| client.store(&format!("key%{number}é"), &value(number, number * 7)));
    assert_eq!(client.ask("set marked 77 5000 1\r\nx"), "STORED");
    client.store("stale", b"old");
    assert_eq!(client.ask("md stale I"), "HD");
    let source = ["--memcached", &address];
    assert!(import(&directory, &source).contains("501 stored, 1 left out (it is stale"));
    let warmed = plain_node();
    assert!(warm(&warmed, &source).contains("501 stored"));
    for server in [start(&directory, &[]), warmed] {
        let mut client = server.connect();
        assert!((0..500).all(|it| client.fetch(&format!("key%{it}é")) == Some(value(it, it * 7))));
        let marked = client.ask("mg marked f t");
        let left = marked.strip_prefix("HD f77 t").and_then(|left| left.parse().ok());
        assert!(left.is_some_and(|left| (4000..=5000).contains(&left)), "{marked}");
        assert!(client.fetch("stale").is_none());
    }
}

#[test]
fn a_node_is_warmed_by_a_peer_at_a_rate_and_keeps_what_clients_wrote() {
    let (peer, server) = (plain_node(), plain_node());
    store_every_type(&mut peer.connect());
    fill(&peer, 0..300, 100);
    let mut client = peer.connect();
    assert_eq!(client.ask("ms marked 1 F77\r\nx"), "HD");
    assert_eq!(client.ask("ms taken 1 F77\r\nx"), "HD");
    // These collections exceed the size of one reply.
    let mut client = peer.connect();
    for number in 0..1500 {
        let (name, element) = (number.to_string(), "x".repeat(1000));
        client.send(&resp::command(&["HSET", "huge-hash", &name, &element]));
        client.send(&resp::command(&["RPUSH", "huge-list", &(element + &name)]));
        assert!(client.line().starts_with(':') && client.line().starts_with(':'));
    }
    converse(&peer, &[("RPUSH queue theirs", ":1")]);
    converse(&server, &[("MSET key7 mine taken mine", "+OK"), ("RPUSH queue mine", ":1")]);
    let begun = Instant::now();
    let said = warm(&server, &["--peer", &peer.address().to_string(), "--rate", "100"]);
    assert!(
        begun.elapsed() > Duration::from_millis(2500) && said.contains(" % of 318 keys"),
        "{said}"
    );
    assert!(said.contains("315 stored, 3 already there\n"), "{said}");
    assert_every_type(&server);
    let address = peer.address().to_string();
    let twice = import(&scratch("twice"), &["--peer", &address, "--peer", &address]);
    assert!(twice.contains("318 stored, 318 already there"), "{twice}");
    let last = "x".repeat(1000) + "1499";
    converse(&server, &[("GET key7", "mine"), ("GET taken", "mine"), ("LLEN queue", ":1")]);
    converse(&server, &[("HLEN huge-hash", ":1500"), ("LINDEX huge-list 1499", &last)]);
    assert_eq!(server.connect().ask("mg marked f"), "HD f77");
}

#[test]
fn a_node_is_warmed_from_a_list_of_keys_by_a_url_or_a_command() {
    let (directory, port) = (scratch("listed"), free_port().to_string());
    let origin = Server::start(&["-m", "16", "-t", "1", "--http-port", &port]);
    converse(&origin, &[("MSET a/b?c 1 mine 2 $(x);y 3", "+OK")]);
    let list = directory.join("keys");
    fs::write(&list, "a/b%3Fc\r\nmine\n\nmissing\n$(x);y\n").expect("it is ours");
    let url = format!("http://127.0.0.1:{port}/cache/{{key}}");
    let get = format!("'{}' get --address {} \"$1\"", binary(), origin.address());
    for loader in [["--loader-url", &url], ["--loader-command", &get]] {
        let server = plain_node();
        converse(&server, &[("SET mine new", "+OK")]);
        let said = warm(&server, &[&["--keys", text(&list), "--ttl", "1h"][..], &loader].concat());
        assert!(said.contains("2 stored, 1 already there, 1 expired or missing\n"), "{said}");
        converse(
            &server,
            &[
                ("GET a/b?c", "1"),
                ("GET mine", "new"),
                ("GET $(x);y", "3"),
                ("PERSIST a/b?c", ":1"),
            ],
        );
    }
    // A client writes the key while its value is being computed.
    let server = plain_node();
    let address = server.address().to_string();
    let racing = format!("'{}' set --address {address} \"$1\" client", binary());
    assert!(
        warm(&server, &["--keys", text(&list), "--loader-command", &racing])
            .contains("0 stored, 4 already")
    );
    converse(&server, &[("GET missing", "client"), ("FLUSHALL", "+OK")]);
    let listed = ["warm", "--address", &address, "--keys", text(&list)];
    assert_refused(
        &[&listed[..], &["--loader-command", "echo half; exit 1"]].concat(),
        "failed for 4 keys",
    );
    assert_refused(&listed, "--loader-url");
    assert_refused(&["warm"], "--peer");
    converse(&server, &[("DBSIZE", ":0")]);
}

#[test]
fn snapshots_are_taken_by_the_command_line_and_merged() {
    let (older, newer, merged) = (scratch("older"), scratch("newer"), scratch("merged"));
    let admin = format!("127.0.0.1:{}", free_port());
    let server = start(&older, &["--admin", &admin]);
    store_every_type(&mut server.connect());
    converse(&server, &[("SET both older", "+OK"), ("RPUSH queue 1 2 3", ":3")]);
    assert_eq!(
        succeed(&["snapshot", "save", "--address", &server.address().to_string()]),
        "saved\n"
    );
    assert_eq!(succeed(&["snapshot", "save", "--admin", &admin, "--json"]), "{\"saved\":true}\n");
    let other = start(&newer, &[]);
    converse(
        &other,
        &[
            ("SELECT 2", "+OK"),
            ("SET both newer", "+OK"),
            ("RPUSH queue 4", ":1"),
            ("SWAPDB 0 2", "+OK"),
        ],
    );
    stop(other);
    let [into, newer] = [&merged, &newer].map(|directory| directory.join("snapshots"));
    let said =
        succeed(&["snapshot", "merge", text(&into), text(&newer), text(&generation(&older, 2))]);
    assert!(said.starts_with("merged 15 items of 2 snapshots"), "{said}");
    let node = start(&merged, &["--snapshot-strict"]);
    assert_every_type(&node);
    converse(&node, &[("GET both", "newer"), ("LLEN queue", ":1")]);
    assert_refused(&["snapshot", "merge", text(&into), text(&newer)], "another process keeps");
    let without = plain_node();
    assert_refused(
        &["snapshot", "save", "--address", &without.address().to_string()],
        "--snapshot-dir",
    );
}

#[test]
fn an_rdb_file_with_absurd_lengths_is_refused_in_a_sentence() {
    let directory = scratch("forged-rdb");
    let (file, snapshots) = (directory.join("dump.rdb"), directory.join("snapshots"));
    // A key of each type, whose value claims to have 2^32 - 1 of whatever it has, or begins with nonsense.
    for value in [&b"\x80\xff\xff\xff\xff"[..], b"\x0b\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xf5"]
    {
        for encoding in [1, 2, 4, 5, 10, 11, 14, 16, 18, 20] {
            let end = b"\xff\0\0\0\0\0\0\0\0";
            let bytes = [&b"REDIS0011"[..], &[encoding], b"\x01k", value, end].concat();
            fs::write(&file, bytes).expect("it is ours");
            let arguments = ["snapshot", "import", text(&snapshots), "--rdb", text(&file)];
            assert_refused(&arguments, "cannot use");
        }
    }
    assert!(!generation(&directory, 1).exists() && !snapshots.join("unfinished").exists());
}
