//! Tests restarts from snapshots, and the handling of snapshots that a node cannot trust.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use crate::lifecycle::scratch;
use ringlane::server::users_file::hash_password;
use ringlane_harness::{Client, Server, free_port, http, resp, ringlane};

pub(super) fn text(path: &Path) -> &str {
    path.to_str().expect("a path of the tests")
}

/// A node that keeps its snapshots below `directory`, and its log beside them.
pub(super) fn start(directory: &Path, flags: &[&str]) -> Server {
    let snapshots = directory.join("snapshots");
    let flags = [&["-m", "64", "-t", "1", "--snapshot-dir", text(&snapshots)], flags].concat();
    let log = Stdio::from(fs::File::create(directory.join("log")).expect("it is writable"));
    Server::start_by(&[], &flags, log)
}

pub(super) fn stop(server: Server) {
    server.signal("TERM");
    assert_eq!(server.ended().code(), Some(0));
}

/// Two, where the machine has them.
pub(super) fn several_cores() -> &'static str {
    if std::thread::available_parallelism().is_ok_and(|count| count.get() > 1) { "2" } else { "1" }
}

pub(super) fn generation(directory: &Path, number: u32) -> PathBuf {
    directory.join(format!("snapshots/snapshot-{number:010}"))
}

/// Sends a Redis command and returns the reply: its line, or its bulk string.
pub(super) fn redis(client: &mut Client, command: &str) -> String {
    client.send(&resp::command(&command.split(' ').collect::<Vec<_>>()));
    let line = client.line();
    match line.strip_prefix('$').and_then(|bytes| bytes.parse::<usize>().ok()) {
        Some(bytes) => String::from_utf8_lossy(&client.take(bytes + 2)[..bytes]).into(),
        None => line,
    }
}

#[track_caller]
pub(super) fn converse(server: &Server, exchanges: &[(&str, &str)]) {
    let mut client = server.connect();
    for (command, reply) in exchanges {
        assert_eq!(redis(&mut client, command), *reply, "{command}");
    }
}

pub(super) fn value(number: usize, bytes: usize) -> Vec<u8> {
    ringlane_harness::repeated(&number.to_le_bytes(), bytes)
}

pub(super) fn fill(server: &Server, keys: std::ops::Range<usize>, bytes: usize) {
    let mut client = server.connect();
    for number in keys {
        let line = format!("set key{number} 0 0 {bytes} noreply\r\n");
        client.send(&[line.as_bytes(), &value(number, bytes), b"\r\n"].concat());
    }
    assert_eq!(client.ask("mn"), "MN");
}

/// The exit code of the binary, and all that it has printed.
pub(super) fn run(arguments: &[&str]) -> (Option<i32>, String) {
    let output = ringlane().args(arguments).output().expect("it is built");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

/// What a node says that does not start.
pub(super) fn refusal(directory: &Path, flags: &[&str]) -> String {
    let (snapshots, port) = (directory.join("snapshots"), free_port().to_string());
    let usual =
        ["-m", "64", "-t", "1", "-p", &port, "--log", "off", "--snapshot-dir", text(&snapshots)];
    let (code, said) = run(&[&usual, flags].concat());
    assert_eq!((code, said.lines().count()), (Some(1), 1), "{said}");
    said
}

#[test]
fn items_survive_restarts_with_other_cores_memory_policy_and_compression() {
    let directory = scratch("survive");
    let server = start(&directory, &["-t", several_cores()]);
    fill(&server, 0..500, 100);
    fill(&server, 500..502, 700_000);
    let mut client = server.connect();
    assert_eq!(client.ask("ms marked 1 F77 T5000\r\nx"), "HD");
    let marked = client.ask("mg marked f c");
    converse(
        &server,
        &[
            ("RPUSH list a b c", ":3"),
            ("HSET hash field value", ":1"),
            ("SADD set member", ":1"),
            ("ZADD zset 0.1 member", ":1"),
            ("PEXPIREAT hash 3000000000000", ":1"),
            ("SELECT 3", "+OK"),
            ("SET elsewhere 1", "+OK"),
            ("SWAPDB 3 4", "+OK"),
            ("SET brief 1 PX 300", "+OK"),
        ],
    );
    stop(server);
    std::thread::sleep(Duration::from_millis(300));
    let others = ["-m", "32", "--eviction", "none", "--snapshot-compression", "lz4"];
    for flags in [&others[..], &["-t", several_cores(), "--snapshot-strict", "--default-ttl", "60"]]
    {
        let server = start(&directory, flags);
        let mut client = server.connect();
        for number in 0..502 {
            let bytes = if number < 500 { 100 } else { 700_000 };
            assert!(
                client.fetch(&format!("key{number}")) == Some(value(number, bytes)),
                "{number}"
            );
        }
        assert_eq!(client.ask("mg marked f c"), marked);
        let token: u64 = client.ask("ms new 1 c\r\nx")[4..].parse().expect("a CAS token");
        assert!(token > 1 << 60, "tokens of the last process are not given again");
        converse(
            &server,
            &[
                ("LINDEX list 2", "c"),
                ("TTL list", ":-1"),
                ("HGET hash field", "value"),
                ("SISMEMBER set member", ":1"),
                ("ZSCORE zset member", "0.1"),
                ("EXPIRETIME hash", ":3000000000"),
                ("DBSIZE", ":508"),
                ("SELECT 3", "+OK"),
                ("DBSIZE", ":0"),
                ("SELECT 4", "+OK"),
                ("GET elsewhere", "1"),
            ],
        );
        stop(server);
    }
    let snapshots = directory.join("snapshots");
    let (code, listed) = run(&["snapshot", "ls", text(&snapshots)]);
    assert_eq!((code, listed.matches("509 items").count()), (Some(0), 2), "two are kept: {listed}");
    assert!(!generation(&directory, 1).exists());
    assert!(
        fs::metadata(generation(&directory, 2).join("core-0")).expect("it is kept").len() < 100_000
    );
    let (_, inspected) = run(&["snapshot", "inspect", text(&generation(&directory, 2))]);
    let has_row = |row: [&str; 5]| inspected.lines().any(|line| line.split_whitespace().eq(row));
    assert!(
        has_row(["4", "string", "1", "0", "1"]) && has_row(["0", "hash", "1", "1", "18"]),
        "{inspected}"
    );
}

#[test]
fn of_a_faulty_snapshot_nothing_is_served_and_the_one_before_is_loaded() {
    let directory = scratch("faulty");
    let server = start(&directory, &[]);
    converse(&server, &[("SET which older", "+OK"), ("SAVE", "+OK"), ("SET which newer", "+OK")]);
    fill(&server, 0..2000, 1000);
    stop(server);
    let (snapshots, newest) = (directory.join("snapshots"), generation(&directory, 2));
    assert_eq!(run(&["snapshot", "verify", text(&snapshots)]).0, Some(0));
    let (file, manifest) = (newest.join("core-0"), newest.join("manifest"));
    let sound = fs::read(&file).expect("it was saved");
    let changed = |path: &Path, at: usize| {
        let mut bytes = fs::read(path).expect("it was saved");
        bytes[at] ^= 2;
        bytes
    };
    for (path, bytes, fault) in [
        (&file, changed(&file, sound.len() - 100), "is damaged"),
        (&file, sound[..sound.len() - 32].to_vec(), "is truncated"),
        (
            &file,
            fs::read(generation(&directory, 1).join("core-0")).expect("it is kept"),
            "is not the file",
        ),
        (&manifest, b"REDIS0011 and so on".to_vec(), "is not a Ringlane snapshot file"),
        (&manifest, changed(&manifest, 8), "has format 6"),
    ] {
        let (before, sentence) =
            (fs::read(path).expect("it was saved"), format!("{} {fault}", text(path)));
        fs::write(path, bytes).expect("it is ours");
        let flag = fault.contains("format").then_some("--allow-partial-load");
        let server = start(&directory, flag.as_slice());
        converse(&server, &[("GET which", "older"), ("DBSIZE", ":1")]);
        let log = || fs::read_to_string(directory.join("log")).expect("its log");
        server.wait_for(&sentence, |_| log().contains(&sentence));
        drop(server);
        assert!(refusal(&directory, &["--snapshot-strict"]).contains(&sentence));
        let (code, said) = run(&["snapshot", "verify", text(&snapshots)]);
        assert!(
            code == Some(1) && said.contains(&sentence) && said.contains("1 is sound"),
            "{said}"
        );
        fs::write(path, before).expect("it is ours");
    }
    converse(&start(&directory, &["--snapshot-max-age", "1ms"]), &[("DBSIZE", ":0")]);
    converse(&start(&directory, &[]), &[("GET which", "newer"), ("DBSIZE", ":2001")]);
}

#[test]
fn strings_beyond_memcacheds_item_size_survive_a_restart() {
    let directory = scratch("long-strings");
    let server = start(&directory, &["--eviction", "none"]);
    for key in 0..6 {
        converse(&server, &[(&format!("SETRANGE {key} 4999999 x"), ":5000000")]);
    }
    stop(server);
    let server = start(&directory, &["--eviction", "none"]);
    (0..6).for_each(|key| converse(&server, &[(&format!("STRLEN {key}"), ":5000000")]));
}

#[test]
fn a_node_that_stops_ends_the_long_command_that_it_has_begun() {
    let directory = scratch("half-changed");
    let server = start(&directory, &["--connection-memory", "512MiB"]);
    converse(&server, &[("SADD big keep", ":1")]);
    let members: Vec<_> = (0..8000).map(|number| format!("m{number}")).collect();
    let command =
        |name: &str| resp::command(&[&[name.to_owned(), "big".into()], &members[..]].concat());
    let commands = [command("SADD"), command("SREM")].concat();
    let mut clients: Vec<_> = (0..60).map(|_| server.connect()).collect();
    clients.iter_mut().for_each(|client| client.send(&commands));
    server.signal("TERM");
    // Their commands go on without them.
    drop(clients);
    assert_eq!(server.ended().code(), Some(0));
    converse(&start(&directory, &[]), &[("SISMEMBER big keep", ":1")]);
}

#[test]
fn a_snapshot_holds_the_keys_and_functions_of_the_moment_when_it_began() {
    let directory = scratch("meanwhile");
    let server = start(&directory, &["-t", several_cores(), "--snapshot-rate", "2MiB"]);
    fill(&server, 0..2000, 4000);
    let mut client = server.connect();
    let deletion = (0..2000).step_by(10).fold("DEL".to_owned(), |all, it| format!("{all} key{it}"));
    let spread = (0..200).fold("MSET".to_owned(), |all, it| format!("{all} other{it} 1"));
    let library = "#!lua name=kept\nredis.register_function('one', function() return 1 end)";
    assert_eq!(crate::scripting::ask(&mut client, &["FUNCTION", "LOAD", library]), "kept");
    converse(
        &server,
        &[("SELECT 1", "+OK"), (&spread, "+OK"), ("BGSAVE", "+Background saving started")],
    );
    let file = directory.join("snapshots/unfinished/core-0");
    server.wait_for("a first batch", |_| fs::metadata(&file).is_ok_and(|it| it.len() > 100_000));
    converse(&server, &[(&deletion, ":200"), ("SELECT 1", "+OK"), ("FLUSHDB", "+OK")]);
    for number in (1..2000).step_by(10) {
        assert_eq!(redis(&mut client, &format!("RENAME key{number} moved{number}")), "+OK");
    }
    converse(&server, &[("FUNCTION FLUSH", "+OK"), ("SWAPDB 0 2", "+OK")]);
    server.wait_for("its end", |_| {
        redis(&mut server.connect(), "INFO persistence").contains("rdb_saves:1")
    });
    drop(server);
    // A backup is the snapshot's own directory.
    fs::remove_file(directory.join("snapshots/libraries")).expect("it is written with a snapshot");
    let server = start(&directory, &[]);
    converse(&server, &[("DBSIZE", ":2000"), (&deletion, ":200"), ("EXISTS key1 moved11", ":1")]);
    converse(&server, &[("SELECT 1", "+OK"), ("DBSIZE", ":200"), ("FCALL one 0", ":1")]);
}

#[test]
fn a_delayed_flush_that_falls_due_while_a_snapshot_waits_is_not_lost() {
    let directory = scratch("flush-behind-snapshot");
    let server = start(&directory, &[]);
    fill(&server, 0..100, 8);
    assert_eq!(server.connect().ask("flush_all 1"), "OK");
    let mut slow = server.connect();
    let script = "local t = os.clock() while os.clock() - t < 2.2 do end";
    slow.send(&[resp::command(&["PING"]), resp::command(&["EVAL", script, "0"])].concat());
    assert_eq!(slow.line(), "+PONG");
    converse(&server, &[("SAVE", "+OK")]);
    drop(server);
    converse(&start(&directory, &[]), &[("DBSIZE", ":0")]);
}

#[test]
fn writes_that_outrun_a_snapshot_lift_its_rate_limit() {
    let directory = scratch("outrun");
    let server = start(&directory, &["-m", "256", "--snapshot-rate", "1MiB"]);
    fill(&server, 0..8000, 10_000);
    converse(&server, &[("BGSAVE", "+Background saving started")]);
    let file = directory.join("snapshots/unfinished/core-0");
    server.wait_for("a first batch", |_| fs::metadata(&file).is_ok_and(|it| it.len() > 100_000));
    fill(&server, 0..8000, 8);
    // At its rate, the snapshot would take 80 s.
    server.wait_for("its end", |_| {
        redis(&mut server.connect(), "INFO persistence").contains("rdb_saves:1")
    });
    drop(server);
    let server = start(&directory, &["-m", "256"]);
    let client = &mut server.connect();
    assert!((0..8000).all(|it| client.fetch(&format!("key{it}")) == Some(value(it, 10_000))));
}

#[test]
fn a_snapshot_under_way_is_lost_in_a_crash_and_overtaken_by_a_stop() {
    let directory = scratch("interrupted");
    for (is_killed, items) in [(true, ":0"), (false, ":2000")] {
        let server = start(&directory, &["--snapshot-rate", "1MiB"]);
        fill(&server, 0..2000, 16_000);
        server.signal("USR2");
        server.wait_for("its files", |_| directory.join("snapshots/unfinished/core-0").exists());
        if is_killed {
            drop(server)
        } else {
            stop(server)
        }
        converse(&start(&directory, &[]), &[("DBSIZE", items)]);
        assert!(!directory.join("snapshots/unfinished").exists());
    }
}

#[test]
fn a_smaller_memory_gets_what_was_used_last() {
    let directory = scratch("smaller");
    let server = start(&directory, &[]);
    fill(&server, 0..3000, 8000);
    std::thread::sleep(Duration::from_millis(2500));
    fill(&server, 3000..3100, 8000);
    stop(server);
    assert!(refusal(&directory, &["-m", "12", "--snapshot-strict"]).contains("exceed --memory"));
    let server = start(&directory, &["-m", "12", "--eviction", "none", "--allow-partial-load"]);
    assert!((1000..1600).contains(&server.stat("curr_items")), "{}", server.stat("curr_items"));
    let mut client = server.connect();
    assert!(
        (3000..3100)
            .all(|number| client.fetch(&format!("key{number}")) == Some(value(number, 8000)))
    );
}

#[test]
fn a_delayed_flush_takes_place_although_the_node_restarts() {
    let directory = scratch("delayed");
    for pause in [0, 2100] {
        let server = start(&directory, &[]);
        fill(&server, 0..3, 1);
        assert_eq!(server.connect().ask("flush_all 2"), "OK");
        stop(server);
        std::thread::sleep(Duration::from_millis(pause));
        let server = start(&directory, &[]);
        assert!(pause == 0 || server.connect().fetch("key0").is_none());
        server.wait_for("the flush", |server| server.connect().fetch("key0").is_none());
    }
}

/// A field of `INFO persistence`.
pub(super) fn persistence(server: &Server, name: &str) -> u64 {
    let info = redis(&mut server.connect(), "INFO persistence");
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("{name} in {info}"))
}

#[test]
fn changes_are_counted_and_enough_of_them_make_a_snapshot_due() {
    let directory = scratch("changes");
    let server = start(&directory, &["-t", several_cores(), "--snapshot-every", "1 100 3600 1"]);
    let (mut client, mut all) = (server.connect(), 0);
    for (command, changes) in [
        ("SET a 1", 1),
        ("SET a 2 NX", 0),
        ("INCR a", 1),
        ("APPEND a 1", 1),
        ("GET a", 0),
        ("PERSIST a", 0),
        ("EXPIRE a 1000", 1),
        ("GETEX a PERSIST", 1),
        ("GETEX a PERSIST", 0),
        ("EXPIRE a -1", 1),
        ("DEL a", 0),
        ("SETBIT b 0 0", 1),
        ("SETBIT b 0 0", 0),
        ("SETBIT b 0 1", 1),
        ("SETBIT b 90 0", 1),
        ("CONFIG RESETSTAT", 0),
        ("DEL b", 1),
        ("SADD s x", 1),
        ("SADD s x", 0),
        ("SREM s y", 0),
        ("SREM s x", 1),
        ("MSET c 1 d 1", 2),
        ("FLUSHALL", 2),
    ] {
        assert!(!redis(&mut client, command).starts_with('-'), "{command}");
        all += changes;
        assert_eq!(persistence(&server, "rdb_changes_since_last_save"), all, "{command}");
    }
    std::thread::sleep(Duration::from_millis(1400));
    assert_eq!(persistence(&server, "rdb_saves"), 0);
    fill(&server, 0..100 - all as usize, 1);
    server.wait_for("a snapshot", |server| persistence(server, "rdb_saves") == 1);
    assert_eq!(persistence(&server, "rdb_changes_since_last_save"), 0);
    stop(server);
    assert_eq!(persistence(&start(&directory, &[]), "rdb_changes_since_last_save"), 0);
}

#[test]
fn snapshots_are_taken_by_time_and_over_http_and_failures_are_told() {
    let directory = scratch("occasions");
    let address = format!("127.0.0.1:{}", free_port());
    let server = start(&directory, &["--snapshot-every", "1s", "--snapshot-keep", "1"]);
    server.wait_for("a second one", |_| generation(&directory, 2).exists());
    drop(server);
    let server = start(&directory, &["--admin", &address]);
    let mut admin = Client::new(TcpStream::connect(&address).expect("it listens"));
    assert_eq!(http::ask(&mut admin, "POST /snapshot", "Origin: http://page", b"").status, 403);
    let reply = http::ask(&mut admin, "POST /snapshot", "", b"");
    let page: serde_json::Value = serde_json::from_slice(&reply.body).expect("JSON");
    assert_eq!((reply.status, page["saves"].as_u64()), (200, Some(1)));
    let mut client = server.connect();
    let seconds = page["saved_at_ms"].as_u64().expect("a time") / 1000;
    assert_eq!(redis(&mut client, "LASTSAVE"), format!(":{seconds}"));
    assert!(refusal(&directory, &[]).contains("another process keeps its snapshots"));

    fs::rename(directory.join("snapshots"), directory.join("gone")).expect("it is ours");
    assert!(redis(&mut client, "SAVE").starts_with("-ERR no snapshot was saved in"));
    assert!(redis(&mut client, "INFO persistence").contains("rdb_last_bgsave_status:err"));
    assert_eq!(http::ask(&mut admin, "POST /snapshot", "", b"").status, 503);
    server.signal("TERM");
    assert_eq!(server.ended().code(), Some(1));
}

#[test]
fn snapshots_are_refused_without_a_directory_and_to_those_without_the_right() {
    let directory = scratch("refused");
    assert!(run(&["--snapshot-every", "1m"]).1.contains("give --snapshot-dir too"));
    assert!(run(&["snapshot", "ls"]).1.contains("<DIRECTORY> is missing"));
    let refused = "-ERR this node takes no snapshots: start it with --snapshot-dir";
    converse(&Server::start(&["-m", "16", "-t", "1"]), &[("BGSAVE", refused), ("SAVE", refused)]);

    let (users, address) = (directory.join("users.toml"), format!("127.0.0.1:{}", free_port()));
    let hash = hash_password(b"secret").expect("random numbers");
    let user = |name, rules| {
        format!("users.{name} = {{ passwords = ['{hash}'], rules = '~* +@all {rules}' }}\n")
    };
    fs::write(&users, user("alice", "") + &user("bob", "-save")).expect("it is ours");
    fs::set_permissions(&users, fs::Permissions::from_mode(0o600)).expect("it is ours");
    let server = start(&directory, &["--admin", &address, "--auth-file", text(&users)]);
    let mut admin = Client::new(TcpStream::connect(&address).expect("it listens"));
    for (login, status) in [("nobody:x", 401), ("bob:secret", 403), ("alice:secret", 200)] {
        let field = format!("Authorization: Bearer {login}");
        assert_eq!(http::ask(&mut admin, "POST /snapshot", &field, b"").status, status, "{login}");
    }
    let mut client = server.connect();
    assert_eq!(redis(&mut client, "AUTH bob secret"), "+OK");
    assert!(redis(&mut client, "SAVE").starts_with("-NOPERM"));
}

#[test]
fn a_snapshot_is_in_progress_from_the_reply_to_bgsave_on() {
    let directory = scratch("in-progress");
    let server = Server::start(&["-t", "1", "--snapshot-dir", text(&directory)]);
    let client = &mut server.connect();
    for saves in 1..=10 {
        client.send(b"BGSAVE\r\nINFO persistence\r\n");
        assert_eq!(crate::scripting::reply(client), "+Background saving started");
        let (info, saved) = (crate::scripting::reply(client), format!("rdb_saves:{saves}\r"));
        assert!(info.contains("rdb_bgsave_in_progress:1") || info.contains(&saved), "{info}");
        server.wait_for("the snapshot", |it| it.connect().info("persistence").contains(&saved));
    }
}

#[test]
fn a_flush_makes_space_at_once_on_a_node_that_a_snapshot_has_overfilled() {
    let directory = scratch("snapshot-flush-full");
    let flags = ["-m", "16", "--eviction", "none"];
    let server = start(&directory, &flags);
    let client = &mut server.connect();
    let mut keys = 0..;
    for bytes in [200_000, 20_000, 2000, 200, 10] {
        let value = "x".repeat(bytes);
        keys.find(|key| redis(client, &format!("SET f{key} {value}")) != "+OK");
    }
    stop(server);
    let server = start(&directory, &flags);
    let client = &mut server.connect();
    client.send(format!("FLUSHALL\r\nSET key {}\r\n", "x".repeat(500)).as_bytes());
    assert_eq!([client.line(), client.line()], ["+OK"; 2]);
}
