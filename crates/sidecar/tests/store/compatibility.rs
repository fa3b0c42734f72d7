//! Opens what each release of the sidecar left behind: its file, its tables, and the dirty items of
//! a node. `docs/internals/compatibility.md` describes the records.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{
    Server, ShiftedClock, free_port, repository, require, ringlane_by, scratch_dir, skip_unless,
};

use crate::setup::{File, drain, redis, wait_for_rows};

/// A past Unix time, because the sidecar rejects writes to a row whose version is in the future.
const RECORDED_AT: u64 = 1_700_000_000;
/// The prefixes of each release's `input/store.toml`.
const BACKED: &str = "--backed t:=through --backed b:=behind --backed own:=through";
const BINARY: &[u8] = b"\0\xff\r\n";

fn releases() -> PathBuf {
    repository().join("tests/data/compat")
}

fn start_node(clock_prefix: &[impl AsRef<str>], data: &Path) -> Server {
    let (mut command, port) = (ringlane_by(clock_prefix), free_port());
    command.args(["-l", "127.0.0.1", "-p", &port.to_string(), "-t", "1", "-m", "32"]);
    command.args(BACKED.split(' ')).args(["--snapshot-strict", "--snapshot-dir"]).arg(data);
    let node = Server::spawn(&mut command, port);
    node.await_loading();
    node
}

fn file_of(release: &Path, node: &Server, database: &Postgresql) -> File {
    let rest = fs::read_to_string(release.join("input/store.toml")).unwrap();
    File::new("compatibility", node.address(), &database.url(), &rest)
}

/// Copies a directory, with the modes that a node gives its files.
fn copy(source: &Path, target: &Path) {
    DirBuilder::new().recursive(true).mode(0o700).create(target).unwrap();
    for entry in fs::read_dir(source).unwrap().map(Result::unwrap) {
        let target = target.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), &target).unwrap();
            fs::set_permissions(target, Permissions::from_mode(0o600)).unwrap();
        }
    }
}

/// The tables and their rows as SQL, without the dump's comments and session settings.
fn dump(database: &Postgresql) -> String {
    let flags = ["--column-inserts", "--no-owner", &database.url()];
    let output = Command::new("pg_dump").args(flags).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let is_noise = |line: &str| {
        line.is_empty() || ["--", "\\", "SET ", "SELECT "].iter().any(|it| line.starts_with(it))
    };
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().filter(|line| !is_noise(line)).flat_map(|line| [line, "\n"]).collect()
}

#[test]
#[ignore = "writes the records of a release"]
fn record() {
    let name = skip_unless!(std::env::var("RINGLANE_RECORD").ok(), "RINGLANE_RECORD");
    let (release, data) = (releases().join(name), scratch_dir("store-record").join("data"));
    let (database, clock) = (Postgresql::start().unwrap(), ShiftedClock::at(RECORDED_AT));
    database.query("CREATE TABLE stock (id integer PRIMARY KEY, amount integer, version bigint)");
    let node = start_node(&clock.prefix(), &data);
    let mut sidecar = file_of(&release, &node, &database).create_tables().serve(&[]);
    database.query("ALTER TABLE through ADD CHECK (value <> 'bad')");
    let (mut client, mut memcached) = (node.connect(), node.connect());
    for line in ["SET t:text héllo", "SET t:gone 1", "SET b:old 1", "SET b:gone 1", "SET own:7 42"]
    {
        assert_eq!(client.ask(line), "+OK", "{line}");
    }
    assert_eq!(redis(&mut client, &[b"SET", b"b:\xff", BINARY]), b"+OK");
    assert_eq!(memcached.ask("set t:flags 4294967295 0 1\r\nf"), "STORED");
    assert_eq!(client.ask("DEL t:gone"), ":1");
    assert!(client.ask("SET t:rejected bad").starts_with("-BACKED"));
    wait_for_rows(&database, "SELECT count(*) FROM refused", "1");
    drain(&node);
    assert_eq!(redis(&mut client, &[b"GET", b"b:gone"]), b"1");
    sidecar.signal("TERM");
    sidecar.wait();

    // Without a sidecar these writes stay dirty, so only the node's snapshot has them.
    for (line, reply) in [("SET b:old 2", "+OK"), ("SET b:new 3", "+OK"), ("DEL b:gone", ":1")] {
        assert_eq!(client.ask(line), reply, "{line}");
    }
    assert_eq!(client.ask("SAVE"), "+OK");
    let stored = release.join("stored/store");
    fs::create_dir_all(release.join("stored")).unwrap();
    fs::create_dir(&stored).expect("a record is never overwritten");
    copy(&data, &stored.join("node"));
    fs::write(stored.join("tables.sql"), dump(&database)).unwrap();
}

fn open(release: &Path, database: &Postgresql) {
    database.query(&fs::read_to_string(release.join("stored/store/tables.sql")).unwrap());
    let data = scratch_dir("store-compatibility").join("data");
    copy(&release.join("stored/store/node"), &data);
    let node = start_node(&[""; 0], &data);
    let file = file_of(release, &node, database);
    assert!(file.spawn(&["--check"]).wait().success());
    let _sidecar = file.serve(&[]);
    drain(&node);

    // The cache is empty now, so each value comes from its table.
    let (mut client, mut memcached) = (node.connect(), node.connect());
    let texts = [("t:text", "héllo"), ("own:7", "42"), ("b:old", "2"), ("b:new", "3")];
    let absent = ["t:gone", "t:rejected", "b:gone"].map(|key| (key, "$-1"));
    for (key, value) in texts.into_iter().chain(absent) {
        assert_eq!(redis(&mut client, &[b"GET", key.as_bytes()]), value.as_bytes(), "{key}");
    }
    assert_eq!(redis(&mut client, &[b"GET", b"b:\xff"]), BINARY);
    assert_eq!(memcached.ask("get t:flags"), "VALUE t:flags 4294967295 1");

    // New versions supersede the recorded ones, and the table of rejects takes new rows.
    for line in ["SET t:text newer", "SET t:gone newer", "SET own:7 43"] {
        assert_eq!(client.ask(line), "+OK", "{line}");
    }
    assert_eq!(database.query("SELECT count(*) FROM through WHERE value = 'newer'"), "2");
    assert_eq!(database.query("SELECT amount FROM stock"), "43");
    assert!(client.ask("SET t:rejected bad").starts_with("-BACKED"));
    wait_for_rows(database, "SELECT count(*) FROM refused", "2");
}

#[test]
fn the_tables_and_dirty_items_of_each_release_open_whole() {
    let all = fs::read_dir(releases()).unwrap().map(|entry| entry.unwrap().path());
    let with_sidecar: Vec<_> = all.filter(|it| it.join("input/store.toml").exists()).collect();
    for name in ["28ad6141", "b0aa4f13"] {
        assert!(with_sidecar.iter().any(|release| release.ends_with(name)), "{name}");
    }
    for release in with_sidecar {
        open(&release, &require!(Postgresql::start(), "PostgreSQL"));
    }
}
