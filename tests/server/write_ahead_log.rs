//! Tests a node with a write-ahead log under kills, power cuts, and a disk that is slow, full or
//! failing.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ringlane_harness::steered_disk::SteeredDisk;
use ringlane_harness::{Client, Server, free_port, http, resp};

use crate::lifecycle::scratch;
use crate::snapshots::{converse, fill, redis, run, several_cores, stop, text, value};
use crate::stored_data::refusal;

mod full_disk;
mod renames;
mod transactions;

/// A node's disk, and what it has said.
struct Scene(SteeredDisk);

impl Scene {
    fn new(name: &str) -> Self {
        Self(SteeredDisk::new(scratch(name)))
    }

    fn start(&self, fsync: &str, flags: &[&str]) -> Server {
        let (data, prefix) = (self.0.data(), self.0.prefix());
        let usual = ["-m", "64", "-t", several_cores(), "--log-dir", text(&data), "--fsync", fsync];
        let log = Stdio::from(fs::File::create(self.file("said")).expect("it is writable"));
        Server::start_by(&prefix.each_ref().map(String::as_str), &[&usual, flags].concat(), log)
    }

    fn cut_power(&self, server: Server) {
        drop(server);
        self.0.lose_unsynced();
    }

    fn said(&self) -> String {
        fs::read_to_string(self.file("said")).expect("it was created")
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.0.join(name)
    }
}

fn info(server: &Server, name: &str) -> String {
    let text = redis(&mut server.connect(), "INFO persistence");
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {name} in {text}")).into()
}

fn connect(port: u16) -> Client {
    Client::new(std::net::TcpStream::connect(("127.0.0.1", port)).expect("it listens"))
}

fn send(client: &mut Client, commands: &[&str]) -> bool {
    let words = |command: &&str| resp::command(&command.split(' ').collect::<Vec<_>>());
    client.try_send(&commands.iter().flat_map(words).collect::<Vec<_>>())
}

#[test]
fn a_library_reaches_the_disk_after_the_earlier_writes() {
    let scene = Scene::new("log-library");
    let server = scene.start("no", &[]);
    let library = "#!lua name=a\nredis.register_function('f', function() return 7 end)";
    let mut client = server.connect();
    let commands = [&["SET", "before", "1"][..], &["FUNCTION", "LOAD", library]];
    client.send(&commands.map(resp::command).concat());
    assert_eq!([client.line(), client.line(), client.line()], ["+OK", "$1", "a"]);
    scene.cut_power(server);
    converse(&scene.start("no", &[]), &[("FCALL f 0", ":7"), ("EXISTS before", ":1")]);
}

/// Sends a transaction that loads the library `name`, whose function does `work`, among two writes.
fn load_among_writes(client: &mut Client, name: &str, work: &str) {
    let library =
        format!("#!lua name={name}\nredis.register_function('{name}', function() {work} end)");
    let commands = [
        &["MULTI"][..],
        &["INCR", "before"],
        &["FUNCTION", "LOAD", &library],
        &["FCALL", name, "0"],
        &["INCR", "after"],
    ];
    commands
        .iter()
        .for_each(|words| assert!(crate::scripting::ask(client, words).starts_with('+')));
    send(client, &["EXEC"]);
}

#[test]
fn a_transaction_on_libraries_and_keys_is_recovered_whole_or_not_at_all() {
    let scene = Scene::new("log-library-multi");
    let flags = ["--script-busy-after", "300ms", "--script-time-limit", "10m"];
    let flags = [&flags[..], &["--script-instructions", "9000000000000"]].concat();
    for (round, name) in (1..).zip(["first", "second"]) {
        let server = scene.start("no", &flags);
        let client = &mut server.connect();
        load_among_writes(client, name, "return 7");
        assert_eq!(crate::scripting::reply(client), format!(":{round} {name} :7 :{round}"));
        load_among_writes(client, "endless", "while true do end");
        server.wait_for("BUSY", |server| redis(&mut server.connect(), "PING").starts_with("-BUSY"));
        scene.cut_power(server);
        // The crash may also come before the file of the libraries is written.
        fs::remove_file(scene.0.data().join("libraries")).expect("it was written");
        let (server, count) = (scene.start("no", &flags), round.to_string());
        converse(
            &server,
            &[("GET before", &count), ("GET after", &count), ("FCALL first 0", ":7")],
        );
        converse(&server, &[("FCALL endless 0", "-ERR Function not found")]);
        scene.cut_power(server);
    }
    let server = scene.start("no", &flags);
    converse(&server, &[("FCALL second 0", ":7"), ("FUNCTION DELETE second", "+OK")]);
    scene.cut_power(server);
    let server = scene.start("no", &flags);
    converse(&server, &[("FCALL first 0", ":7"), ("FCALL second 0", "-ERR Function not found")]);
}

#[test]
fn an_unfinished_transaction_keeps_its_library_out_of_the_file() {
    let scene = Scene::new("log-library-open");
    let flags = ["--script-busy-after", "500ms", "--script-instructions", "9000000000000"];
    let server = scene.start("always", &flags);
    let client = &mut server.connect();
    load_among_writes(client, "endless", "while true do end");
    std::thread::sleep(Duration::from_secs(1));
    scene.cut_power(server);
    let server = scene.start("always", &[]);
    converse(&server, &[("DBSIZE", ":0"), ("FUNCTION DELETE endless", "-ERR Library not found")]);
}

#[test]
fn library_changes_within_and_outside_transactions_do_not_wait_for_each_other_for_ever() {
    let scene = Scene::new("log-library-many");
    let server = scene.start("everysec", &[]);
    std::thread::scope(|scope| {
        for number in 0..6 {
            let mut client = server.connect();
            scope.spawn(move || {
                for name in (0..15).map(|round| format!("f{number}_{round}")) {
                    load_among_writes(&mut client, &name, "return 7");
                    assert!(crate::scripting::reply(&mut client).contains(" :7 "));
                    if !name.ends_with("_14") {
                        assert_eq!(redis(&mut client, &format!("FUNCTION DELETE {name}")), "+OK");
                    }
                }
            });
        }
    });
    scene.cut_power(server);
    let server = scene.start("everysec", &[]);
    converse(&server, &[("GET after", "90"), ("FCALL f0_13 0", "-ERR Function not found")]);
    (0..6).for_each(|number| converse(&server, &[(&format!("FCALL f{number}_14 0"), ":7")]));
}

#[test]
fn a_restart_keeps_the_order_that_raised_thresholds_promise() {
    let (scene, flags) = (Scene::new("log-order"), ["--hash-max-listpack-value", "512"]);
    let fields = Vec::from_iter((0..100).map(|number| format!("field{number}")));
    let server = scene.start("always", &flags);
    for field in &fields {
        converse(&server, &[(&format!("HSET hash {field} {}", "v".repeat(500)), ":1")]);
    }
    scene.cut_power(server);
    let server = scene.start("always", &flags);
    assert_eq!(crate::scripting::ask(&mut server.connect(), &["HKEYS", "hash"]), fields.join(" "));
}

#[test]
fn a_long_string_is_logged_in_parts_and_outlives_its_first_deadline() {
    use crate::rollback::run;
    let (scene, admin) = (Scene::new("log-long-string"), free_port());
    let address = format!("127.0.0.1:{admin}");
    let server = scene.start("always", &["--admin", &address]);
    let (client, mut value) = (&mut server.connect(), "v".repeat(100_000));
    for key in ["saved", "logged", "expired"] {
        assert_eq!(run(client, &format!("SET {key} {value} PX 3000")), "+OK");
        if key == "saved" {
            assert_eq!(run(client, "SAVE") + &run(client, "EXPIRE saved 1000"), "+OK:1");
        }
    }
    let begun = std::time::Instant::now();
    let before = metric(admin, "ringlane_log_written_bytes_total");
    for key in ["saved", "logged", "expired"] {
        assert_eq!(run(client, &format!("APPEND {key} tail")), ":100004");
        assert_eq!(run(client, &format!("SETRANGE {key} 100002 ---")), ":100005");
        assert_eq!(run(client, &format!("SETBIT {key} 7 1")), ":0");
    }
    assert_eq!(run(client, "EXPIRE saved 2000") + &run(client, "PERSIST logged"), ":1:1");
    assert!(metric(admin, "ringlane_log_written_bytes_total") - before < 50_000.0);
    scene.cut_power(server);
    std::thread::sleep(Duration::from_millis(3001).saturating_sub(begun.elapsed()));

    let server = scene.start("always", &[]);
    let client = &mut server.connect();
    value = format!("w{}ta---", &value[1..]);
    assert!(run(client, "MGET saved logged expired") == format!("{value} {value} $-1"));
    assert_eq!(run(client, "TTL logged"), ":-1");
    assert!((1900..=2000).contains(&run(client, "TTL saved")[1..].parse().unwrap()));
}

#[test]
fn large_collections_of_every_type_are_renamed_and_copied_through_the_log() {
    use crate::rollback::run;
    let scene = Scene::new("log-renamed");
    let server = scene.start("always", &[]);
    let client = &mut server.connect();
    let words = |word: fn(usize) -> String| Vec::from_iter((0..9000).map(word)).join(" ");
    run(client, &format!("ZADD zset {}", words(|it| format!("{it} member:{it:09}"))));
    run(client, &format!("HSET hash {}", words(|it| format!("field:{it} value:{it:09}"))));
    run(client, &format!("HEXPIRE hash 9000 FIELDS 9000 {}", words(|it| format!("field:{it}"))));
    run(client, &format!("RPUSH list {}", words(|it| format!("element:{it:09}"))));
    (1..400).for_each(|it| _ = run(client, &format!("XADD stream {it}-1 name {it:0400}")));
    let queries = [
        ("zset", "ZREM zset+ member:000000007", "ZRANGE zset+ 0 -1 WITHSCORES"),
        ("hash", "HDEL hash+ field:7", "HMGET hash+ field:7 field:8 field:8999"),
        ("list", "LREM list+ 1 element:000000007", "LRANGE list+ 0 -1"),
        ("stream", "XDEL stream+ 7-1", "XRANGE stream+ - +"),
    ];
    let expected = queries.map(|(key, change, query)| {
        assert_eq!(run(client, &format!("COPY {key} copy REPLACE")), ":1");
        assert_eq!(run(client, &format!("RENAME copy {key}+")), "+OK");
        assert_eq!([change.replace('+', ""), change.into()].map(|it| run(client, &it)), [":1"; 2]);
        let original = run(client, &query.replacen('+', "", 1));
        assert!(original.len() > 20 && run(client, query) == original, "{key}");
        original
    });
    scene.cut_power(server);
    let server = scene.start("always", &[]);
    let client = &mut server.connect();
    assert!(queries.map(|(_, _, query)| run(client, query)) == expected);
    assert!(run(client, "HTTL hash+ FIELDS 1 field:8")[1..].parse::<u32>().unwrap() > 8000);
}

#[test]
fn strings_that_expired_during_one_stop_take_no_memory_in_the_next_replay() {
    let (scene, value) = (Scene::new("log-overdue"), "v".repeat(20_000));
    let flags = ["--eviction", "none", "--log-rewrite-size", "1GiB"];
    for (prefix, ttl) in [("old", "PX 4000"), ("new", "EX 1000")] {
        let server = scene.start("always", &flags);
        converse(&server, &[("DBSIZE", ":0")]);
        let writes = Vec::from_iter((0..2400).map(|it| format!("SET {prefix}{it} {value} {ttl}")));
        let mut client = server.connect();
        for batch in writes.chunks(100) {
            assert!(send(&mut client, &Vec::from_iter(batch.iter().map(String::as_str))));
            batch.iter().for_each(|_| assert_eq!(client.line(), "+OK"));
        }
        scene.cut_power(server);
        std::thread::sleep(Duration::from_secs(if prefix == "old" { 4 } else { 0 }));
    }
    converse(&scene.start("always", &flags), &[("DBSIZE", ":2400")]);
}

#[test]
fn a_long_value_that_is_stale_and_has_a_binary_key_keeps_its_later_changes() {
    let scene = Scene::new("log-stale");
    let server = scene.start("always", &[]);
    let mut client = server.connect();
    assert_eq!(client.ask(&format!("ms YQ== 5000 b T100\r\n{}", "v".repeat(5000))), "HD");
    for command in ["md YQ== b I", "mg YQ== b", "mg YQ== b T5000"] {
        assert!(client.ask(command).starts_with("HD"), "{command}");
    }
    converse(&server, &[("EXPIRE a 9000", ":1"), ("APPEND a tail", ":5004")]);
    scene.cut_power(server);
    converse(&scene.start("always", &[]), &[("STRLEN a", ":5004"), ("EXPIRE a 8000 LT", ":1")]);
}

#[test]
fn an_emptied_segment_is_reported() {
    let scene = Scene::new("log-emptied");
    converse(&scene.start("always", &[]), &[("SET lost 1", "+OK")]);
    assert!(!scene.said().contains("has no header"));
    let files = fs::read_dir(scene.0.data()).unwrap().map(|entry| entry.unwrap().path());
    let newest = files.filter(|path| text(path).contains("/log-0")).max().unwrap();
    fs::write(newest, "").unwrap();
    converse(&scene.start("always", &[]), &[("EXISTS lost", ":0")]);
    assert!(scene.said().contains("has no header"), "{}", scene.said());
}

#[test]
fn a_range_of_names_among_several_scores_is_replayed_as_it_was_removed() {
    let scene = Scene::new("log-lex");
    let server = scene.start("always", &[]);
    let members: String =
        (0..3000).map(|number| format!(" {} m{number}", number * 7919 % 3001)).collect();
    converse(&server, &[(&format!("ZADD z{members}"), ":3000"), ("SAVE", "+OK")]);
    let mut client = server.connect();
    for range in ["[m1 [m3", "[m4 [m6", "(m7 +"] {
        redis(&mut client, &format!("ZREMRANGEBYLEX z {range}"));
    }
    let left = redis(&mut client, "ZCARD z");
    scene.cut_power(server);
    converse(&scene.start("always", &[]), &[("ZCARD z", &left)]);
}

#[test]
fn a_delayed_flush_of_the_snapshot_counts_as_the_log_has_left_it() {
    let scene = Scene::new("log-flush");
    let server = scene.start("always", &[]);
    let mut client = server.connect();
    client.store("key", b"v");
    assert_eq!(client.ask("flush_all 3"), "OK");
    converse(&server, &[("SAVE", "+OK")]);
    assert_eq!(client.ask("flush_all 1000"), "OK");
    // On a very slow machine the first one has come.
    let expected = client.fetch("key");
    scene.cut_power(server);
    std::thread::sleep(Duration::from_millis(3100));
    let server = scene.start("always", &[]);
    let mut client = server.connect();
    assert_eq!(client.fetch("key"), expected);

    assert_eq!(client.ask("flush_all 2"), "OK");
    converse(&server, &[("SAVE", "+OK")]);
    scene.cut_power(server);
    std::thread::sleep(Duration::from_millis(2100));
    let server = scene.start("always", &[]);
    assert_eq!(server.connect().fetch("key"), None);
}

#[test]
fn a_client_chooses_no_version_for_a_collection() {
    let server = Server::start(&["-m", "64"]);
    converse(&server, &[("RPUSH list a", ":1")]);
    let mut client = server.connect();
    assert_eq!(client.ask("md list I E77"), "HD");
    assert_eq!(client.ask("md list C77"), "EX");
}

#[test]
fn a_full_node_that_evicts_nothing_has_room_for_its_own_items_again() {
    let scene = Scene::new("log-full-memory");
    let flags = ["--eviction", "none", "--snapshot-strict"];
    let server = scene.start("always", &flags);
    fill_until_refused(&server);
    let items = server.stat("curr_items");
    scene.cut_power(server);
    let server = scene.start("always", &flags);
    assert_eq!(server.stat("curr_items"), items);
    stop(server);
    let (data, dump) = (scene.0.data(), "tests/data/valkey-9.rdb");
    let (code, said) = run(&["snapshot", "import", text(&data), "--rdb", dump]);
    assert!(code == Some(1) && said.contains("has a write-ahead log"), "{said}");
}

/// Fills every core of a node of 64 MiB.
fn fill_until_refused(server: &Server) {
    let mut client = server.connect();
    let replies: Vec<_> =
        (0..1500).map(|key| client.try_store(&format!("key{key}"), &[b'v'; 60_000])).collect();
    assert!(replies[1400..].iter().all(|reply| reply.starts_with("SERVER_ERROR")));
}

#[test]
fn writes_of_every_kind_survive_power_cuts_with_other_cores_and_with_snapshots() {
    let scene = Scene::new("log-kinds");
    let web = free_port();
    let server = scene.start("always", &["--http-port", &web.to_string()]);
    converse(&server, &[("SET flushed 1", "+OK"), ("FLUSHALL", "+OK")]);
    fill(&server, 0..100, 100);
    fill(&server, 100..102, 700_000);
    let mut client = server.connect();
    assert_eq!(client.ask("ms marked 1 F77 T5000\r\nx"), "HD");
    assert_eq!(client.ask("touch marked 0"), "TOUCHED");
    assert_eq!(client.ask("md marked I"), "HD");
    assert!(client.ask("mg marked").ends_with(" W"));
    let marked = client.ask("mg marked f c t");
    assert_eq!(http::ask(&mut connect(web), "PUT /cache/web", "", b"page").status / 100, 2);
    let members: String = (0..5000).map(|number| format!(" m{number}")).collect();
    converse(
        &server,
        &[
            (&format!("SADD set{members}"), ":5000"),
            ("RPUSH list a b c", ":3"),
            ("ZADD zset 0.1 member", ":1"),
            ("HSET hash field value", ":1"),
            ("SELECT 3", "+OK"),
            ("SET elsewhere 1", "+OK"),
            ("SWAPDB 3 4", "+OK"),
        ],
    );
    let before: u64 = info(&server, "aof_current_size").parse().expect("a number");
    let popped = redis(&mut server.connect(), "SPOP set");
    let after: u64 = info(&server, "aof_current_size").parse().expect("a number");
    assert!((1..200).contains(&(after - before)), "the set is not logged whole: {before}, {after}");
    converse(&server, &[("RENAME set renamed", "+OK"), ("LPOP list", "a"), ("DEL key7", ":1")]);
    scene.cut_power(server);
    for (round, cores) in ["1", several_cores(), "1"].into_iter().enumerate() {
        let server = scene.start("always", &["-t", cores]);
        let mut client = server.connect();
        for number in 0..102 {
            let expected =
                (number != 7).then(|| value(number, if number < 100 { 100 } else { 700_000 }));
            assert!(client.fetch(&format!("key{number}")) == expected, "{number}");
        }
        assert_eq!(client.ask("mg marked f c t"), marked);
        converse(
            &server,
            &[
                ("GET web", "page"),
                ("SCARD renamed", ":4999"),
                (&format!("SISMEMBER renamed {popped}"), ":0"),
                ("ZSCORE zset member", "0.1"),
                ("DBSIZE", ":107"),
                ("RPUSH list more", &format!(":{}", 3 + round)),
                ("SAVE", "+OK"),
                ("HINCRBY hash count 1", &format!(":{}", 1 + round)),
                (&format!("SELECT {}", 4 + round), "+OK"),
                ("INCR elsewhere", &format!(":{}", 2 + round)),
                (&format!("SWAPDB {} {}", 4 + round, 5 + round), "+OK"),
            ],
        );
        scene.cut_power(server);
    }
}

#[test]
fn deadlines_that_were_put_off_and_delayed_flushes_survive() {
    let scene = Scene::new("log-deadlines");
    let server = scene.start("always", &[]);
    let mut client = server.connect();
    // The snapshot has a deadline that passes, unless the machine is so slow that it has passed before.
    converse(
        &server,
        &[("HSET session a b", ":1"), ("PEXPIRE session 1000", ":1"), ("SAVE", "+OK")],
    );
    let is_kept = redis(&mut client, "EXPIRE session 5000");
    converse(&server, &[("RPUSH brief a", ":1"), ("PEXPIRE brief 500", ":1")]);
    scene.cut_power(server);
    std::thread::sleep(Duration::from_secs(1));
    let server = scene.start("always", &[]);
    converse(&server, &[("HLEN session", &is_kept), ("EXISTS brief", ":0"), ("SET old 1", "+OK")]);
    assert_eq!(server.connect().ask("flush_all 1"), "OK");
    scene.cut_power(server);
    std::thread::sleep(Duration::from_secs(1));
    let server = scene.start("always", &[]);
    server.wait_for("the flush", |server| server.connect().fetch("old").is_none());
    converse(&server, &[("SET new 1", "+OK")]);
    scene.cut_power(server);
    converse(&scene.start("always", &[]), &[("EXISTS old", ":0"), ("EXISTS new", ":1")]);
}

/// Adds to eight counters and a list in each transaction until the node is gone, and counts those acknowledged.
fn transact(mut client: Client, name: usize, acknowledged: &AtomicU64) {
    let counters = (0..8).map(|key| format!("INCR counter{name}:{key}"));
    let others = [format!("RPUSH list{name} x"), format!("SET ballast{name} {}", "b".repeat(8000))];
    let commands =
        [vec!["MULTI".into()], counters.collect(), others.into(), vec!["EXEC".into()]].concat();
    let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
    while send(&mut client, &commands) && (0..22).all(|_| client.line_if_open().is_some()) {
        acknowledged.fetch_add(1, Relaxed);
    }
}

#[test]
fn transactions_under_load_and_rewrites_are_whole_after_a_cut_and_there_if_acknowledged() {
    for fsync in ["always", "everysec", "no"] {
        let scene = Scene::new(&format!("log-load-{fsync}"));
        let (flags, counts) = (["--log-rewrite-size", "1MiB"], [const { AtomicU64::new(0) }; 4]);
        for round in 0..4 {
            let server = scene.start(fsync, &flags);
            for (name, acknowledged) in counts.iter().enumerate() {
                let mut client = server.connect();
                let length = redis(&mut client, &format!("LLEN list{name}"))[1..].to_owned();
                for key in 0..8 {
                    let count = redis(&mut client, &format!("GET counter{name}:{key}"));
                    assert_eq!(count.replace("$-1", "0"), length, "{fsync}");
                }
                let length: u64 = length.parse().expect("a number");
                let acknowledged = acknowledged.swap(length, Relaxed);
                assert!(
                    length <= acknowledged + 1 && (length >= acknowledged || fsync != "always")
                );
            }
            std::thread::scope(|scope| {
                let sum = || counts.iter().map(|count| count.load(Relaxed)).sum::<u64>();
                let enough = sum() + 100 + 50 * round;
                for (name, acknowledged) in counts.iter().enumerate() {
                    let client = server.connect();
                    scope.spawn(move || transact(client, name, acknowledged));
                }
                server.wait_for("transactions", |_| sum() >= enough);
                if round == 2 {
                    server.wait_for("rewrites", |it| {
                        info(it, "aof_rewrites").parse::<u32>().is_ok_and(|it| it > 2)
                    });
                    assert_ne!(scene.0.segments()[0], "log-0000000001");
                }
                if round == 1 { drop(server) } else { scene.cut_power(server) }
            });
            assert!(!scene.said().contains("damaged"), "{}", scene.said());
        }
    }
}

#[test]
fn with_always_no_core_tells_of_a_write_before_it_is_synced() {
    let scene = Scene::new("log-slow");
    let server = scene.start("always", &[]);
    // Most likely each core has some of the keys.
    for key in 0..8 {
        let mut client = server.connect();
        scene.0.steer("slow", true);
        client.send(format!("set key{key} 0 0 1\r\nx\r\n").as_bytes());
        server.wait_for("the sync", |_| scene.file("waiting").exists());
        std::thread::sleep(Duration::from_millis(40));
        assert!(is_waiting(&mut client));
        scene.0.steer("slow", false);
        assert_eq!(client.line(), "STORED");
        scene.0.steer("waiting", false);
    }
}

/// Whether a client has been sent nothing.
fn is_waiting(client: &mut Client) -> bool {
    client.socket().set_nonblocking(true).expect("it is open");
    let peeked = client.socket().peek(&mut [0]).map_err(|it| it.kind());
    client.socket().set_nonblocking(false).expect("it is open");
    peeked == Err(ErrorKind::WouldBlock)
}

/// Returns a metric from the admin port. The request needs a turn of every core.
fn metric(admin: u16, name: &str) -> f64 {
    // On a busy machine a turn that logs long values can outlast the patience of that port.
    let mut replies = (0..30).map(|_| http::ask(&mut connect(admin), "GET /metrics", "", b""));
    let body = replies.find(|reply| reply.status == 200).expect("all cores take turns").body;
    let text = String::from_utf8_lossy(&body);
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.and_then(|it| it.parse().ok()).unwrap_or_else(|| panic!("no {name} in {text}"))
}

#[test]
fn cores_go_on_during_a_sync_and_hold_all_answers_in_their_order() {
    let (scene, admin) = (Scene::new("log-going-on"), free_port());
    let flags = ["--admin", &format!("127.0.0.1:{admin}"), "--idle-timeout", "2"];
    let server = scene.start("always", &flags);
    converse(&server, &[("SET first 1", "+OK")]);
    scene.0.steer("slow", true);
    // There are more replies than one turn sends at once. Each client writes again while its first
    // reply is held back.
    let mut clients = Vec::new();
    for round in 1..3 {
        for number in 0..200 {
            clients.extend((round == 1).then(|| server.connect()));
            assert!(send(
                &mut clients[number],
                &[&format!("SET key{round}:{number} v"), &format!("INCR n{number}")]
            ));
        }
        server.wait_for("the writes", |_| {
            metric(admin, "ringlane_items") == f64::from(201 + 200 * round)
        });
    }
    let mut reader = server.connect();
    assert!(send(&mut reader, &["GET key2:199"]));
    // They are not idle.
    std::thread::sleep(Duration::from_millis(3500));
    assert!(is_waiting(&mut reader) && clients.iter_mut().all(is_waiting));
    scene.0.steer("slow", false);
    for client in &mut clients {
        assert_eq!([(); 4].map(|()| client.line()), ["+OK", ":1", "+OK", ":2"]);
    }
    assert_eq!([reader.line(), reader.line()], ["$1", "v"]);
    scene.cut_power(server);
    converse(&scene.start("always", &[]), &[("DBSIZE", ":601")]);
}

#[test]
fn everysec_syncs_by_itself_and_a_slow_disk_holds_clients_back() {
    let (scene, admin) = (Scene::new("log-pressure"), free_port());
    let flags = ["--log-rewrite-size", "1GiB", "--admin", &format!("127.0.0.1:{admin}")];
    let server = scene.start("everysec", &flags);
    scene.0.steer("slow", true);
    let (mut client, stored) = (server.connect(), AtomicU64::new(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..150 {
                client.store("long", &[7; 1_000_000]);
                stored.fetch_add(1, Relaxed);
            }
        });
        server
            .wait_for("the sync", |_| scene.file("waiting").exists() && stored.load(Relaxed) > 30);
        // The cores go on with their turns.
        server.wait_for("a full queue", |_| metric(admin, "ringlane_log_delays_total") > 0.0);
        std::thread::sleep(Duration::from_secs(1));
        let count = stored.load(Relaxed);
        scene.0.steer("slow", false);
        assert!(count < 100, "{count} MB wait in memory");
    });
    converse(&server, &[("SET last 1", "+OK")]);
    let segment = fs::File::open(scene.0.data().join("log-0000000001")).expect("it is there");
    server.wait_for("the last sync", |_| {
        let synced = scene.0.synced("log-0000000001");
        let mut tail = [0; 40];
        segment.read_exact_at(&mut tail, synced - 40).is_ok()
            && tail.windows(4).any(|it| it == b"last")
    });
    scene.cut_power(server);
    converse(&scene.start("no", &[]), &[("GET last", "1"), ("STRLEN long", ":1000000")]);
    fs::remove_dir_all(scene.0.data()).expect("it is large");
}

/// Each protocol refuses writes, and reads go on.
fn assert_refusals(server: &Server, web: u16) {
    let (words, misconf) = (
        "the log cannot be written, not performed",
        "-MISCONF Errors writing to the AOF file: not performed",
    );
    let mut client = server.connect();
    for line in
        ["set kept 0 0 1\r\nx", "delete kept", "touch kept 1", "gat 1 kept", "md kept", "flush_all"]
    {
        let mut client = server.connect();
        assert_eq!(client.ask(line), format!("SERVER_ERROR {words}"), "{line}");
    }
    assert_eq!(client.try_store("kept", &[0; 500_000]), format!("SERVER_ERROR {words}"));
    assert_eq!(client.ask("mg kept s"), "HD s3");
    let many = format!("RPUSH list{}", " x".repeat(3000));
    for command in [
        "SET kept x",
        "MSET a 1 b 2",
        "DEL kept a",
        "RENAME kept a",
        "FLUSHDB",
        "SWAPDB 0 1",
        "BLPOP queue 1",
        &many,
    ] {
        converse(server, &[(command, misconf), ("GET kept", "old")]);
    }
    converse(
        server,
        &[("MULTI", "+OK"), ("GET a", "+QUEUED"), ("DEL kept", "+QUEUED"), ("EXEC", misconf)],
    );
    converse(server, &[("MULTI", "+OK"), ("EXISTS kept", "+QUEUED"), ("EXEC", "*1")]);
    converse(
        server,
        &[
            ("MULTI", "+OK"),
            ("RENAME kept a", "+QUEUED"),
            ("FLUSHDB", "+QUEUED"),
            ("EXEC", misconf),
        ],
    );
    assert_eq!(http::ask(&mut connect(web), "PUT /cache/kept", "", b"x").status, 507);
    // DELETE of memcached's binary protocol: a temporary failure.
    let mut client = server.connect();
    client.send(&[&[0x80, 4, 0, 4, 0, 0, 0, 0, 0, 0, 0, 4][..], &[0; 12], b"kept"].concat());
    assert_eq!(client.take(8)[6..], [0, 0x86]);
}

#[test]
fn a_full_or_failing_disk_refuses_writes_until_it_is_mended() {
    for (fsync, fault) in
        [("always", "full"), ("always", "failing"), ("everysec", "failing"), ("no", "full")]
    {
        let (scene, admin) = (Scene::new(&format!("log-{fsync}-{fault}")), free_port());
        let web = free_port();
        let server = scene.start(
            fsync,
            &["--admin", &format!("127.0.0.1:{admin}"), "--http-port", &web.to_string()],
        );
        // On a full disk, a flush that leaves no items would be executed.
        converse(&server, &[("SELECT 1", "+OK"), ("SET other 1", "+OK")]);
        converse(&server, &[("RPUSH queue a", ":1"), ("SET kept old", "+OK")]);
        scene.0.steer(fault, true);
        let mut client = server.connect();
        assert!(send(&mut client, &["SET unsure 1"]));
        let reply = client.line_if_open();
        assert!(
            fsync != "always" || reply.is_none_or(|it| it.starts_with("-MISCONF")),
            "acknowledged"
        );
        server.wait_for("the failure", |server| {
            let mut client = server.connect();
            send(&mut client, &["DEL nothing"])
                && client.line_if_open().is_some_and(|it| it != ":0")
        });
        // All cores take part in this reply, so all cores have noticed.
        assert_eq!(info(&server, "aof_last_write_status"), "err");
        assert_refusals(&server, web);
        assert!(
            fault == "full" || redis(&mut server.connect(), "FLUSHALL").starts_with("-MISCONF")
        );
        let metrics = http::ask(&mut connect(admin), "GET /metrics", "", b"").body;
        assert!(String::from_utf8_lossy(&metrics).contains("\nringlane_log_failing 1\n"));
        assert!(redis(&mut server.connect(), "SAVE").contains("cannot be written"));
        scene.0.steer(fault, false);
        server.wait_for("the disk", |server| redis(&mut server.connect(), "SET kept new") == "+OK");
        if fsync == "always" {
            scene.cut_power(server)
        } else {
            stop(server)
        }
        converse(&scene.start(fsync, &[]), &[("GET kept", "new")]);
    }
}

#[test]
fn the_log_makes_up_for_a_faulty_snapshot_and_nothing_older_than_a_hole_is_served() {
    let scene = Scene::new("log-damage");
    let server = scene.start("always", &[]);
    converse(
        &server,
        &[("SET a 1", "+OK"), ("SAVE", "+OK"), ("SET a 2", "+OK"), ("SET b 1", "+OK")],
    );
    converse(&server, &[("BGREWRITEAOF", "+Background append only file rewriting started")]);
    server.wait_for("the rewrite", |server| info(server, "aof_rewrites") == "2");
    converse(&server, &[("SET c 1", "+OK")]);
    let mut client = server.connect();
    assert!(send(&mut client, &["CONFIG GET append*"]));
    let lines: Vec<_> = (0..9).map(|_| client.line()).skip(2).step_by(2).collect();
    assert_eq!(lines, ["appendonly", "yes", "appendfsync", "always"]);
    scene.cut_power(server);
    assert_eq!(scene.0.segments(), ["log-0000000002", "log-0000000003"]);
    fs::remove_file(scene.0.data().join("snapshot-0000000002/core-0")).expect("it was saved");
    let server = scene.start("always", &[]);
    converse(&server, &[("GET a", "2"), ("GET b", "1"), ("GET c", "1")]);
    scene.cut_power(server);
    let (data, port) = (scene.0.data(), free_port().to_string());
    let mut bytes = fs::read(data.join("log-0000000002")).expect("it is kept");
    bytes[110] ^= 1;
    fs::write(data.join("log-0000000002"), bytes).expect("it is writable");
    fs::remove_dir_all(data.join("snapshot-0000000002")).expect("it is there");
    let strict = [
        "-m",
        "64",
        "-t",
        "1",
        "-p",
        &port,
        "--log",
        "off",
        "--snapshot-strict",
        "--log-dir",
        text(&data),
    ];
    let (code, said) = run(&strict);
    assert!(code == Some(1) && said.contains("is damaged at byte 61 of segment 2"), "{said}");
    assert!(refusal(&[&["--log-dir", text(&data)]]).contains("of segment 2: restore a backup"));
    let server = scene.start("always", &["--allow-partial-load"]);
    converse(&server, &[("EXISTS a b", ":0"), ("GET c", "1")]);
    server.wait_for("the warning", |_| scene.said().contains("is damaged at byte 61 of segment 2"));
    let (code, said) = run(&strict);
    assert!(
        code == Some(1) && said.contains("another process keeps its write-ahead log in"),
        "{said}"
    );
}

#[test]
fn a_key_that_was_left_out_and_deleted_does_not_come_back() {
    let scene = Scene::new("log-left-out");
    let server = scene.start("always", &[]);
    fill(&server, 0..1, 100_000);
    scene.cut_power(server);
    let server = scene.start("always", &["--max-item-size", "10KiB", "--allow-partial-load"]);
    converse(&server, &[("DEL key0", ":0")]);
    scene.cut_power(server);
    converse(&scene.start("always", &[]), &[("EXISTS key0", ":0")]);
}

#[test]
fn settings_of_the_log_that_make_no_sense_are_refused() {
    for (flags, words) in [
        (&["--fsync", "always"][..], "give --log-dir too"),
        (&["--log-dir", "/nowhere", "--fsync", "often"], "use always, everysec or no"),
        (&["--log-dir", "/nowhere", "--log-rewrite-size", "1KiB"], "use at least 1MiB"),
        (&["--log-dir", "/nowhere", "--serve-while-loading"], "leave it or --log-dir out"),
        (&["--log-dir", "/proc/nowhere"], "give --log-dir a directory"),
    ] {
        let port = free_port().to_string();
        let (code, said) = run(&[&["-m", "64", "-t", "1", "-p", &port], flags].concat());
        assert!(code == Some(1) && said.contains(words), "{said}");
    }
}

#[test]
fn databases_beyond_a_lowered_limit_are_not_replayed() {
    let scene = Scene::new("log-databases");
    let server = scene.start("always", &[]);
    let kept = [("SELECT 9", "+OK"), ("SET kept 1", "+OK"), ("SWAPDB 9 1", "+OK")];
    converse(&server, &[&kept[..], &[("SET surplus 1", "+OK")]].concat());
    scene.cut_power(server);
    let server = scene.start("always", &["--databases", "2", "--allow-partial-load"]);
    assert!(scene.said().contains("; 1 did not fit"), "{}", scene.said());
    converse(&server, &[("SELECT 1", "+OK"), ("GET kept", "1")]);
    scene.cut_power(server);
    converse(&scene.start("always", &[]), &[("SELECT 9", "+OK"), ("EXISTS surplus", ":0")]);
}
