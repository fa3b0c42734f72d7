//! Tests warm restart: a node takes over the memory of the previous process, however that process
//! ended, unless the memory must not be used.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use ringlane_harness::requirements::run_script;
use ringlane_harness::{Server, binary, free_port, require, strace};

use crate::lifecycle::scratch;
use crate::snapshots::{converse, fill, redis, run, several_cores, stop, text, value};
use crate::stored_data::{self, ALL_ITEMS, LOWER_LIMITS, first_set, store_items};

mod crashes;

/// A directory for memory, which is removed in the end, and one for all else.
struct Home {
    memory: PathBuf,
    other: PathBuf,
}

impl Home {
    fn new(name: &str) -> Self {
        let memory = format!("/dev/shm/ringlane-test-{}-{name}", std::process::id()).into();
        Self { memory, other: scratch(&format!("warm-{name}")) }
    }

    fn start(&self, flags: &[&str]) -> Server {
        self.start_without(&[&["--memory-dir", text(&self.memory)], flags].concat())
    }

    fn start_without(&self, flags: &[&str]) -> Server {
        let usual = ["-m", "8", "-t", several_cores(), "--log", "info"];
        let log = Stdio::from(fs::File::create(self.other.join("log")).expect("it is writable"));
        Server::start_by(&[], &[&usual, flags].concat(), log)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.other.join("log")).expect("it was created")
    }

    #[track_caller]
    fn await_line(&self, server: &Server, part: &str) {
        server.wait_for(part, |_| self.log().contains(part));
    }

    /// Kills a node that has nothing to do.
    fn kill(&self, server: Server) {
        // Each core serves this request between the maintenance of two turns, neither of which
        // finds work.
        server.stat("curr_items");
        server.signal("KILL");
        server.ended();
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.memory);
    }
}

fn has_items(server: &Server, keys: std::ops::Range<usize>, bytes: usize) -> bool {
    let mut client = server.connect();
    keys.into_iter()
        .all(|number| client.fetch(&format!("key{number}")) == Some(value(number, bytes)))
}

#[test]
fn items_survive_stops_and_kills_and_other_cores_memory_and_policy() {
    let home = Home::new("survive");
    let mut server = home.start(&[]);
    fill(&server, 0..500, 100);
    fill(&server, 500..502, 200_000);
    let mut client = server.connect();
    assert_eq!(client.ask("ms marked 1 F77 T5000\r\nx"), "HD");
    let marked = client.ask("mg marked f c");
    let (mut client, element) = (server.connect(), "e".repeat(300));
    for number in 0..100 {
        redis(&mut client, &format!("RPUSH list {number}{element}"));
        redis(&mut client, &format!("ZADD zset {number} {number}{element}"));
    }
    let before = [
        ("PEXPIREAT list 3000000000000", ":1"),
        ("DEL key0", ":1"),
        ("SELECT 3", "+OK"),
        ("SET elsewhere 1", "+OK"),
        ("SWAPDB 3 4", "+OK"),
    ];
    converse(&server, &before);
    let steps: [(bool, &[&str], &str); 5] = [
        (true, &[], "took over 505 items"),
        (false, &[], "took over 505 items"),
        (false, &["--eviction", "s3fifo"], "took over 505 items"),
        (false, &["-t", "1", "-m", "6"], "converted 505 items"),
        (true, &["--eviction", "none"], "converted 505 items"),
    ];
    for (is_graceful, flags, line) in steps {
        if is_graceful {
            stop(server)
        } else {
            home.kill(server)
        }
        server = home.start(flags);
        home.await_line(&server, line);
        if line.starts_with("took") {
            home.await_line(&server, "core 0 has verified");
        }
        assert!(has_items(&server, 1..500, 100) && has_items(&server, 500..502, 200_000));
        assert_eq!(server.connect().ask("mg marked f c"), marked);
        converse(
            &server,
            &[
                ("EXISTS key0", ":0"),
                ("LINDEX list 57", &format!("57{element}")),
                (&format!("ZRANK zset 57{element}"), ":57"),
                ("PEXPIRETIME list", ":3000000000000"),
                ("SELECT 4", "+OK"),
                ("GET elsewhere", "1"),
            ],
        );
    }
    let mode = fs::metadata(home.memory.join("memory")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn deadlines_and_delayed_flushes_take_effect_while_no_process_runs() {
    let home = Home::new("time");
    let server = home.start(&[]);
    fill(&server, 0..50, 10);
    converse(
        &server,
        &[("SELECT 1", "+OK"), ("SET brief 1 PX 1000", "+OK"), ("SET lasting 1", "+OK")],
    );
    assert_eq!(server.connect().ask("flush_all 1"), "OK");
    stop(server);
    std::thread::sleep(Duration::from_millis(2100));
    let server = home.start(&[]);
    home.await_line(&server, "took over");
    let mut client = server.connect();
    assert!((0..50).all(|number| client.fetch(&format!("key{number}")).is_none()));
    converse(&server, &[("SELECT 1", "+OK"), ("EXISTS brief", ":0")]);
}

#[test]
fn memory_that_is_stale_old_or_of_another_format_gives_way_to_the_snapshot() {
    let home = Home::new("stale");
    let snapshots = home.other.join("snapshots");
    let saving = ["--snapshot-dir", text(&snapshots)];
    let server = home.start(&saving);
    converse(&server, &[("MSET a 1 b 1", "+OK"), ("SAVE", "+OK"), ("SET a 2", "+OK")]);
    home.kill(server);
    let server = home.start(&saving);
    converse(&server, &[("GET a", "2")]);
    stop(server);

    let server = home.start_without(&saving);
    converse(&server, &[("DEL b", ":1")]);
    stop(server);
    let gives_way = |flags: &[&str], line: &str| {
        let server = home.start(&[&saving, flags].concat());
        home.await_line(&server, line);
        converse(&server, &[("GET a", "2"), ("EXISTS b", ":0"), ("SET a 3", "+OK")]);
        home.kill(server);
    };
    gives_way(&[], "is stale");
    std::thread::sleep(Duration::from_millis(1100));
    gives_way(&["--memory-max-age", "1s"], "more than --memory-max-age");
    let file = || fs::File::options().write(true).open(home.memory.join("memory")).unwrap();
    file().write_all_at(&[99], 8).unwrap();
    gives_way(&["--allow-partial-load"], "has format 99");
    file().set_len(3 << 20).unwrap();
    gives_way(&["--allow-partial-load"], "is damaged");
    // Overwrites the first word of each core's restart metadata. A core has 2 MiB for the metadata,
    // and its items follow.
    let cores: u64 = several_cores().parse().unwrap();
    let stride = (file().metadata().unwrap().len() - (2 << 20)) / cores;
    (0..cores).for_each(|core| file().write_all_at(&[0], (2 << 20) + core * stride).unwrap());
    gives_way(&[], "in the middle of a write");
}

#[test]
fn the_only_copy_survives_starts_that_cannot_use_it() {
    let home = Home::new("only-copy");
    let here = ["--memory-dir", text(&home.memory)];
    let server = stored_data::start(&[&here]);
    store_items(&server);
    stop(server);
    let refusal = |flags: &[&str], words| {
        let said = stored_data::refusal(&[&here, flags]);
        assert!(said.contains(words), "{said}");
    };
    LOWER_LIMITS.iter().for_each(|limit| refusal(limit, "items that exceed --memory"));
    refusal(&["--log-dir", text(&home.other)], "once with --snapshot-dir");
    refusal(&["--eviction", "none", "--memory-max-age", "1ms"], "raise that limit");
    let file = fs::File::options().read(true).write(true).open(home.memory.join("memory")).unwrap();
    for (offset, words) in [(8, "has format 99"), (0, "is damaged")] {
        let mut original = [0];
        file.read_exact_at(&mut original, offset).unwrap();
        file.write_all_at(&[99], offset).unwrap();
        refusal(&[], words);
        file.write_all_at(&original, offset).unwrap();
    }
    stop(stored_data::start(&[&here, &LOWER_LIMITS[0], &["--allow-partial-load"]]));
    converse(&stored_data::start(&[&["--memory-dir", text(&first_set(&home.memory))]]), ALL_ITEMS);
}

#[test]
fn with_a_log_memory_is_taken_after_a_graceful_stop_and_the_log_stays_whole() {
    let home = Home::new("log");
    let directory = home.other.join("writes");
    let logging = ["--log-dir", text(&directory), "--fsync", "always"];
    let server = home.start(&logging);
    converse(&server, &[("MSET a 1 b 1", "+OK"), ("RPUSH list 1", ":1"), ("SWAPDB 0 1", "+OK")]);
    stop(server);
    let server = home.start(&logging);
    home.await_line(&server, "took over 3 items");
    converse(
        &server,
        &[
            ("SET c 1", "+OK"),
            ("SELECT 1", "+OK"),
            ("DEL b", ":1"),
            ("RPUSH list 2", ":2"),
            ("EXPIRE list 1000", ":1"),
        ],
    );
    assert!(!home.log().contains("replayed"));
    home.kill(server);
    let kept = [
        ("GET c", "1"),
        ("SELECT 1", "+OK"),
        ("GET a", "1"),
        ("EXISTS b", ":0"),
        ("LLEN list", ":2"),
    ];
    let server = home.start(&logging);
    home.await_line(&server, "may be out of sync with the write-ahead log");
    converse(&server, &kept);
    stop(server);
    let server = home.start(&logging);
    home.await_line(&server, "took over 3 items");
    converse(&server, &kept);
}

#[test]
fn the_header_stays_while_a_process_takes_over_so_that_a_kill_does_not_void_the_memory() {
    let home = Home::new("header");
    let server = home.start(&[]);
    fill(&server, 0..100, 10);
    stop(server);
    let file = fs::File::open(home.memory.join("memory")).unwrap();
    std::thread::scope(|scope| {
        let starting = scope.spawn(|| assert!(has_items(&home.start(&[]), 0..100, 10)));
        let mut first = [0];
        while !starting.is_finished() {
            file.read_exact_at(&mut first, 0).unwrap();
            assert_ne!(first, [0]);
        }
    });
}

#[test]
fn a_core_that_has_panicked_between_two_changes_keeps_its_items() {
    let home = Home::new("panic");
    let server = home.start(&["-t", "1"]);
    fill(&server, 0..100, 10);
    let fault = ["-e", "inject=io_uring_enter,epoll_pwait:error=EBADF"];
    let Some(_strace) = strace::attach(&server.threads("core-0"), &fault) else { return };
    assert_eq!(server.ended().code(), Some(101));
    assert!(has_items(&home.start(&["-t", "1"]), 0..100, 10));
}

#[test]
fn a_lower_limit_gives_the_pages_of_the_file_back() {
    let home = Home::new("lower");
    let server = home.start(&["-t", "1", "-m", "24"]);
    fill(&server, 0..2000, 10_000);
    let held = || fs::metadata(home.memory.join("memory")).unwrap().blocks() * 512;
    assert!(held() > 18 << 20);
    assert_eq!(server.connect().ask("cache_memlimit 8"), "OK");
    server.wait_for("the file to shrink", |_| held() < 16 << 20);
}

#[test]
fn a_place_that_cannot_keep_memory_is_refused_in_a_sentence() {
    let home = Home::new("refused");
    let refusal = |flags: &[&str]| {
        let port = free_port().to_string();
        let (code, said) =
            run(&[&["-m", "8", "-t", "1", "-p", &port, "--log", "off"], flags].concat());
        assert_eq!((code, said.lines().count()), (Some(1), 1), "{said}");
        said
    };
    assert!(refusal(&["--memory-dir", "/proc"]).contains("tmpfs or hugetlbfs"));
    assert!(refusal(&["--memory-max-age", "1m"]).contains("no effect alone"));
    let here = ["--memory-dir", text(&home.memory)];
    let server = home.start(&[]);
    assert!(refusal(&here).contains("another process"));
    stop(server);
    fs::set_permissions(&home.memory, fs::Permissions::from_mode(0o777)).unwrap();
    assert!(refusal(&here).contains("other users could put items"));
}

#[test]
fn the_file_descriptor_store_holds_the_memory() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/lifecycle/warm/fd_store.py");
    let mut python = std::process::Command::new("python3");
    python.arg(script).arg(binary()).arg(free_port().to_string());
    require!(run_script(&mut python), "python3");
}

#[test]
fn function_libraries_survive_a_crash_with_the_items() {
    use crate::scripting::ask;
    const LIBRARY: &str = "#!lua name=kept\nredis.register_function('f', function() return 7 end)";
    let home = Home::new("libraries");
    let snapshots = home.other.join("snapshots");
    for flags in [&[][..], &["--snapshot-dir", text(&snapshots)]] {
        let server = home.start(flags);
        assert_eq!(ask(&mut server.connect(), &["FUNCTION", "LOAD", LIBRARY]), "kept");
        drop(server);
        let server = home.start(flags);
        assert_eq!(ask(&mut server.connect(), &["FCALL", "f", "0"]), ":7", "{flags:?}");
        assert_eq!(ask(&mut server.connect(), &["FUNCTION", "DELETE", "kept"]), "+OK");
        drop(server);
        assert!(ask(&mut home.start(flags).connect(), &["FCALL", "f", "0"]).starts_with("-ERR"));
    }
}

#[test]
fn values_that_were_renamed_in_place_survive_a_crash() {
    let (home, long) = (Home::new("renamed"), "n".repeat(300));
    let rename_all = |server: &Server, command: &str| {
        for key in ["{a}list", "{a}ranks", "{a}text"] {
            converse(server, &[(&command.replace('%', &long).replace('#', key), "+OK")]);
        }
    };
    let server = home.start(&[]);
    crate::renaming::fill(&mut server.connect());
    let before = crate::renaming::contents(&mut server.connect());
    rename_all(&server, "RENAME # #%");
    home.kill(server);
    let server = home.start(&[]);
    rename_all(&server, "RENAME #% #");
    assert!(crate::renaming::contents(&mut server.connect()) == before);
}
