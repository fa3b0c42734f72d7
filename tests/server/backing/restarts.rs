//! Tests that dirty records outlive their process.

use std::fs;
use std::path::Path;

use ringlane_harness::Server;
use ringlane_types::backing::WorkKind::{Delete, Store};

use super::sidecar::Sidecar;
use crate::lifecycle::scratch;
use crate::snapshots::{converse, redis, run, stop, text};

fn start(flags: &[&str]) -> (Server, Sidecar) {
    let server = Server::start(&[&super::BACKED, &["-m", "16", "-t", "1"], flags].concat());
    let sidecar = Sidecar::of(&[server.address()]);
    (server, sidecar)
}

fn write(server: &Server, sidecar: &mut Sidecar) {
    converse(server, &[("SET b:clean 1", "+OK")]);
    let work = sidecar.expect(Store, "b:clean", "1");
    sidecar.commit(&work);
    converse(server, &[("SET b:gone 0", "+OK"), ("DEL b:gone", ":1")]);
    converse(server, &[("SET b:brief 2 PX 1", "+OK"), ("SET b:kept 3", "+OK")]);
}

/// Checks what [`write`] has left.
fn check(server: &Server, sidecar: &mut Sidecar) {
    let taken = sidecar.take_all(3);
    let rows = Vec::from_iter(taken.iter().map(|it| (it.kind, &*it.key, &*it.value)));
    assert_eq!(rows, [(Store, "b:brief", "2"), (Delete, "b:gone", ""), (Store, "b:kept", "3")]);
    taken.iter().for_each(|work| _ = sidecar.commit(work));
    // Either row may have changed while the node was down.
    for (command, key, row, reply) in
        [("GET", "b:clean", "9", "$1 9"), ("INCR", "b:kept", "3", ":4")]
    {
        let mut client = super::begin(server.address(), &format!("{command} {key}"));
        sidecar.load(key, Some(row));
        super::assert_lines(&mut client, reply);
    }
    assert!(sidecar.expect(Store, "b:kept", "4").version > taken[2].version);
}

#[test]
fn snapshots_logs_and_warm_memory_keep_dirty_records() {
    let directory = scratch("backed-restarts");
    let [snapshots, log] = ["snapshots", "log"].map(|it| directory.join(it));
    let memory = format!("/dev/shm/ringlane-test-{}-backed", std::process::id());
    for flags in [
        &["--snapshot-dir", text(&snapshots)][..],
        &["--log-dir", text(&log), "--fsync", "always"],
        &["--memory-dir", &memory],
    ] {
        let (server, mut sidecar) = start(flags);
        write(&server, &mut sidecar);
        if flags[0] == "--log-dir" {
            drop(server)
        } else {
            stop(server)
        }
        let (server, mut sidecar) = start(flags);
        check(&server, &mut sidecar);
    }
    fs::remove_dir_all(memory).unwrap();
}

#[test]
fn versions_rise_across_a_restart_without_data() {
    let [first, second] = [(); 2].map(|()| {
        let (server, mut sidecar) = start(&[]);
        converse(&server, &[("SET b:1 1", "+OK")]);
        sidecar.expect(Store, "b:1", "1").version
    });
    assert!(first < second);
}

pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().flatten() {
        match entry.path().is_dir() {
            true => copy(&entry.path(), &to.join(entry.file_name())),
            false => _ = fs::copy(entry.path(), to.join(entry.file_name())).unwrap(),
        }
    }
}

/// The files have snapshot format 3 and log format 2, and hold what [`write`] leaves.
#[test]
fn stored_files_with_dirty_records_open() {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/dirty");
    for (name, flag) in [("snapshots", "--snapshot-dir"), ("log", "--log-dir")] {
        let directory = scratch(&format!("backed-stored-{name}")).join(name);
        copy(&stored.join(name), &directory);
        let (server, mut sidecar) = start(&[flag, text(&directory)]);
        check(&server, &mut sidecar);
    }
}

#[test]
fn a_stopping_node_serves_its_sidecar_until_no_record_is_dirty() {
    let (mut server, mut sidecar) = start(&[]);
    assert_eq!(sidecar.take(), []);
    let mut client = super::begin(server.address(), "SET b:1 1");
    super::assert_lines(&mut client, "+OK");
    server.signal("TERM");
    assert_eq!(client.socket().peek(&mut [0]).ok(), Some(0), "other clients are disconnected");
    let work = sidecar.expect(Store, "b:1", "1");
    sidecar.commit(&work);
    assert_eq!(server.wait().code(), Some(0));
    assert!(!server.log().contains("dirty"), "{}", server.log());
}

#[test]
fn a_node_that_stops_without_a_sidecar_counts_its_dirty_items() {
    let (mut server, _) = start(&[]);
    converse(&server, &[("SET b:1 1", "+OK"), ("SET b:2 2", "+OK")]);
    server.signal("TERM");
    server.wait_for_log("stops with 2 dirty items");
}

#[test]
fn an_exported_dirty_item_has_its_own_ttl() {
    let directory = scratch("backed-export");
    let [snapshots, file] = ["snapshots", "dump.rdb"].map(|it| directory.join(it));
    let (server, _) = start(&["--snapshot-dir", text(&snapshots)]);
    converse(&server, &[("SET b:1 1 EX 600", "+OK"), ("SAVE", "+OK")]);
    let (code, output) = run(&["snapshot", "export", text(&snapshots), "--rdb", text(&file)]);
    assert!(code == Some(0) && output.contains("1 writes of backed keys"), "{output}");
    let other = Server::start(&["-m", "16", "-t", "1"]);
    let (code, output) =
        run(&["warm", "--rdb", text(&file), "--address", &other.address().to_string()]);
    assert_eq!(code, Some(0), "{output}");
    let ttl = redis(&mut other.connect(), "TTL b:1");
    assert!((400..=600).contains(&ttl[1..].parse().unwrap_or(0)), "{ttl}");
}

#[test]
fn a_backup_warns_of_dirty_items() {
    let (mut server, _) = start(&[]);
    let mut client = server.connect();
    assert_eq!(redis(&mut client, "SET b:1 1"), "+OK");
    client.send(b"SYNC\r\n");
    server.wait_for_log("1 writes of backed keys");
}
