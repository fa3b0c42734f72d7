//! Tests keys that a database backs, with a sidecar that is played by hand.

mod cluster;
mod conditions;
mod copied_conditions;
mod following;
mod replicated_log;
mod restarts;
mod sidecar;

use std::net::SocketAddr;
use std::time::Duration;

use ringlane_harness::{Client, PATIENCE, Server, free_port, http, resp, wait_for};
use ringlane_protocol::compact::Status;
use ringlane_types::backing::WorkKind::{Delete, Load, Store};
use sidecar::Sidecar;

use crate::compact_features::wire::{Pushed, connect, plain_client, set};
use crate::snapshots::{converse, fill, redis};

const BACKED: [&str; 4] = ["--backed", "b:=behind", "--backed", "t:=through"];

fn start(flags: &[&str]) -> (Server, Sidecar) {
    let cores: &[_] = if flags.contains(&"--cores") { &[] } else { &["--cores", "2"] };
    let server = Server::listening(&[&BACKED, cores, flags].concat());
    let sidecar = Sidecar::of(&[server.address()]);
    (server, sidecar)
}

/// A new client that has sent Redis commands, which `;` separates.
fn begin(address: SocketAddr, commands: &str) -> Client {
    let mut client = plain_client(address);
    let encode = |command: &str| resp::command(&command.split(' ').collect::<Vec<_>>());
    client.send(&commands.split(';').flat_map(encode).collect::<Vec<_>>());
    client
}

#[track_caller]
fn assert_lines(client: &mut Client, lines: &str) {
    lines.split(' ').for_each(|line| assert_eq!(client.line(), line));
}

#[track_caller]
fn assert_waits(client: &Client) {
    client.socket().set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    assert!(client.socket().peek(&mut [0]).is_err(), "a reply has arrived");
    client.socket().set_read_timeout(Some(PATIENCE)).unwrap();
}

#[track_caller]
fn assert_refused(reply: String, part: &str) {
    assert!(reply.starts_with('-') && reply.contains(part), "{reply}");
}

/// Writes at the first address, and reads at the second.
fn check_write_behind([first, second]: [SocketAddr; 2], sidecar: &mut Sidecar) {
    let (mut writer, mut reader) = (plain_client(first), plain_client(second));
    assert_lines(&mut begin(first, "SET b:1 1;INCR b:1;APPEND b:1 0;SET other 1"), "+OK :2 :2 +OK");
    assert_eq!(redis(&mut reader, "GET b:1"), "20");
    assert_eq!(redis(&mut reader, "TTL b:1"), ":-1");
    let older = sidecar.expect(Store, "b:1", "20");
    assert_eq!(redis(&mut writer, "SET b:1 new"), "+OK");
    assert_eq!(sidecar.commit(&older), Status::Exists);
    assert_refused(redis(&mut reader, "FLUSHALL"), "would lose writes");
    let newer = sidecar.expect(Store, "b:1", "new");
    assert!(newer.version > older.version && newer.version < 1 << 63);
    assert_eq!(sidecar.commit(&newer), Status::Ok);
    assert_eq!(redis(&mut reader, "GET b:1"), "new");

    let mut deleter = begin(first, "DEL b:uncached");
    sidecar.load("b:uncached", Some("row"));
    assert_lines(&mut deleter, ":1");
    assert_eq!(redis(&mut reader, "GET b:uncached"), "$-1");
    let deletion = sidecar.expect(Delete, "b:uncached", "");
    assert_eq!(sidecar.commit(&deletion), Status::Ok);
    wait_for("a flush", || redis(&mut reader, "FLUSHALL") == "+OK");
    assert_eq!(sidecar.take(), []);
}

fn check_write_through([first, second]: [SocketAddr; 2], sidecar: &mut Sidecar) {
    let mut writer = begin(first, "SET t:1 good");
    let work = sidecar.expect(Store, "t:1", "good");
    let mut reader = begin(second, "GET t:1");
    [&writer, &reader].into_iter().for_each(assert_waits);
    sidecar.commit(&work);
    assert_lines(&mut writer, "+OK");
    assert_lines(&mut reader, "$4 good");

    let mut writer = begin(first, "SET t:1 bad");
    let work = sidecar.expect(Store, "t:1", "bad");
    let mut reader = begin(second, "GET t:1");
    assert_waits(&reader);
    sidecar.reject(&work, "too short");
    assert_eq!(writer.line(), "-BACKED the database rejected the write: too short");
    sidecar.load("t:1", Some("good"));
    assert_lines(&mut reader, "$4 good");
}

fn check_read_through(addresses: &[SocketAddr], sidecar: &mut Sidecar) {
    let all =
        |command| Vec::from_iter(addresses.repeat(4).into_iter().map(|it| begin(it, command)));
    let mut readers = all("GET b:row");
    let work = sidecar.expect(Load, "b:row", "");
    assert_waits(&readers[0]);
    assert_eq!(sidecar.take(), []);
    sidecar.fill(&work, Some("row"));
    readers.iter_mut().for_each(|it| assert_lines(it, "$3 row"));

    let mut reader = begin(addresses[0], "GET b:absent");
    sidecar.load("b:absent", None);
    assert_lines(&mut reader, "$-1");

    let mut reader = begin(addresses[0], "GET b:broken");
    let work = sidecar.expect(Load, "b:broken", "");
    sidecar.reject(&work, "no such table");
    assert_refused(reader.line(), "could not be loaded: no such table");

    let mut counters = all("INCR b:count");
    sidecar.load("b:count", Some("100"));
    let mut sums = Vec::from_iter(counters.iter_mut().map(Client::line));
    sums.sort();
    assert_eq!(sums, Vec::from_iter((1..=sums.len()).map(|it| format!(":{}", 100 + it))));
}

#[test]
fn writes_behind_coalesce_and_stay_dirty_until_their_version_is_committed() {
    let (server, mut sidecar) = start(&[]);
    check_write_behind([server.address(); 2], &mut sidecar);
}

#[test]
fn a_write_through_and_its_readers_wait_for_the_database() {
    let (server, mut sidecar) = start(&[]);
    check_write_through([server.address(); 2], &mut sidecar);
}

#[test]
fn a_row_is_loaded_once() {
    let (server, mut sidecar) = start(&[]);
    check_read_through(&[server.address(); 2], &mut sidecar);
}

#[test]
fn a_deletion_counts_rows_and_is_accepted_although_their_load_fails() {
    let (server, mut sidecar) = start(&[]);
    let mut client = begin(server.address(), "DEL b:1 b:2 b:3 t:4");
    let loads = sidecar.take_all(4);
    assert!(loads.iter().all(|work| work.kind == Load));
    sidecar.fill(&loads[0], Some("row"));
    sidecar.fill(&loads[1], None);
    sidecar.reject(&loads[2], "the database is unavailable");
    sidecar.fill(&loads[3], Some("row"));
    for work in sidecar.take_all(4) {
        assert_eq!((work.kind, sidecar.commit(&work)), (Delete, Status::Ok));
    }
    assert_lines(&mut client, ":2");
}

#[test]
fn deletions_stop_waiting_for_a_silent_sidecar_until_it_reports() {
    let (server, mut sidecar) = start(&["--cores", "1"]);
    converse(&server, &[("DEL b:1", ":0")]);
    let first = sidecar.expect(Delete, "b:1", "");
    // Only a load counts as a miss.
    converse(&server, &[("DEL b:2", ":0")]);
    assert_eq!(server.stat("get_misses"), 1);
    sidecar.commit(&first);
    let second = sidecar.expect(Delete, "b:2", "");
    sidecar.commit(&second);
    let mut client = begin(server.address(), "DEL b:3");
    sidecar.load("b:3", Some("row"));
    assert_lines(&mut client, ":1");
}

#[test]
fn failed_loads_and_rejected_writes_have_metrics_of_their_own() {
    let admin = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let (server, mut sidecar) = start(&["--admin", &admin.to_string()]);
    let assert_counts = |failures: u32, rejected: u32| {
        let page = http::ask(&mut plain_client(admin), "GET /metrics", "", b"").body;
        let page = String::from_utf8(page).expect("text");
        for (name, count) in [("backing_failures", failures), ("dirty_rejected", rejected)] {
            assert!(page.contains(&format!("\nringlane_{name}_total {count}\n")), "{name}: {page}");
        }
    };
    let mut reader = begin(server.address(), "GET b:1");
    let load = sidecar.expect(Load, "b:1", "");
    sidecar.reject(&load, "the database is unavailable");
    assert_refused(reader.line(), "could not be loaded");
    assert_counts(1, 0);
    assert_lines(&mut begin(server.address(), "SET b:2 x"), "+OK");
    let write = sidecar.expect(Store, "b:2", "x");
    sidecar.reject(&write, "violates a constraint");
    assert_counts(1, 1);
}

#[test]
fn urgent_work_is_pushed() {
    let (server, mut sidecar) = start(&["--cores", "1"]);
    for command in ["SET t:1 1", "GET b:1"] {
        sidecar.take();
        let _client = begin(server.address(), command);
        assert_eq!(sidecar.0[0].push(), Pushed::Work);
    }
}

#[test]
fn waits_end_with_errors_and_lost_work_is_handed_out_again() {
    let (server, mut sidecar) = start(&[]);
    let mut writer = begin(server.address(), "SET t:1 1");
    let work = sidecar.expect(Store, "t:1", "1");
    let [mut reader, mut counter] = ["GET t:1", "INCR b:1"].map(|it| begin(server.address(), it));
    assert_refused(writer.line(), "outcome unknown");
    assert_refused(reader.line(), "still awaits the database");
    assert_refused(counter.line(), "not loaded in time");
    assert_eq!(sidecar.take_all(2)[1], sidecar::Work { is_repeated: true, ..work });
}

#[test]
fn dirty_items_are_neither_evicted_nor_expired_and_clean_ones_delete_no_row() {
    let (server, mut sidecar) = start(&["-m", "16"]);
    let value = "v".repeat(3000);
    converse(&server, &[(&format!("SET b:1 {value}"), "+OK"), ("SET b:2 brief PX 1", "+OK")]);
    fill(&server, 0..12_000, 3000);
    assert!(server.stat("evictions") > 0);
    converse(&server, &[("GET b:1", &value), ("GET b:2", "brief")]);
    for work in sidecar.take_all(2) {
        assert_eq!((work.kind, sidecar.commit(&work)), (Store, Status::Ok));
    }
    // An expired item is served until the end of the millisecond of its commit.
    std::thread::sleep(Duration::from_millis(20));
    converse(&server, &[("EXPIRE b:1 0", ":1")]);
    for key in ["b:1", "b:2"] {
        let mut reader = begin(server.address(), &format!("GET {key}"));
        sidecar.load(key, Some("row"));
        assert_lines(&mut reader, "$3 row");
    }
}

#[test]
fn dirty_items_take_at_most_a_quarter_of_the_memory() {
    let admin = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let (server, mut sidecar) = start(&["-m", "16", "--cores", "1", "--admin", &admin.to_string()]);
    let (mut client, value) = (server.connect(), [b'v'; 100_000]);
    let mut replies = (0..50).map(|number| client.try_store(&format!("b:{number}"), &value));
    let count = replies.position(|it| it.contains("too many writes wait")).expect("a refusal");
    assert!((32..=42).contains(&count), "{count}");
    client.store("other", &value);
    let metrics = http::ask(&mut plain_client(admin), "GET /metrics", "", b"").body;
    let metrics = String::from_utf8(metrics).unwrap();
    assert!(metrics.contains(&format!("\nringlane_dirty_items {count}\n")));
    assert!(!metrics.contains("\nringlane_dirty_bytes 0\n"));
    assert!(metrics.contains("\nringlane_dirty_age_seconds "));
    sidecar.take_all(count).iter().for_each(|work| _ = sidecar.commit(work));
    client.store("b:again", &value);
}

#[test]
fn long_values_are_written_and_loaded() {
    let (server, mut sidecar) = start(&["-m", "64", "-I", "4m"]);
    let (mut client, value) = (server.connect(), "0123456789".repeat(300_000));
    client.store("b:long", value.as_bytes());
    converse(&server, &[(&format!("SET b:redis {value}"), "+OK")]);
    for work in sidecar.take_all(2) {
        assert!(work.value == value && sidecar.commit(&work) == Status::Ok);
    }
    let mut reader = begin(server.address(), "GET b:row");
    sidecar.load("b:row", Some(&value));
    assert!(reader.line() == "$3000000" && reader.take(value.len()) == value.as_bytes());
    let mut reader = begin(server.address(), "GET b:longer");
    let work = sidecar.expect(Load, "b:longer", "");
    sidecar.fill(&work, Some(&value.repeat(2)));
    assert_refused(reader.line(), "--max-item-size");
}

#[test]
fn every_protocol_is_backed() {
    let port = free_port();
    let (server, mut sidecar) = start(&["--http-port", &port.to_string()]);
    let mut text = server.connect();
    for (command, row, lines) in [
        ("add b:1 0 0 1\r\nx", Some("1"), &["NOT_STORED"][..]),
        ("get b:2", Some("2"), &["VALUE b:2 0 1", "2", "END"]),
        ("mg b:3 v", Some("3"), &["VA 1", "3"]),
        ("mg b:4 v", None, &["EN"]),
        ("incr b:5 1", None, &["NOT_FOUND"]),
    ] {
        text.send(format!("{command}\r\n").as_bytes());
        sidecar.load(command.split(' ').nth(1).unwrap(), row);
        lines.iter().for_each(|line| assert_eq!(text.line(), *line, "{command}"));
    }
    text.send(b"set t:text 0 0 1\r\nx\r\n");
    let mut compact = connect(server.address());
    compact.send(&[set("t:compact", "x")]);
    let mut web = plain_client(([127, 0, 0, 1], port).into());
    let web = std::thread::spawn(move || http::ask(&mut web, "PUT /cache/t:web", "", b"x").status);
    let (mut binary, mut header) = (server.connect(), [0; 32]);
    (header[0], header[1], header[3], header[4], header[11]) = (0x80, 1, 8, 8, 17);
    binary.send(&[&header[..], b"t:binaryx"].concat());
    sidecar.take_all(4).iter().for_each(|work| _ = sidecar.reject(work, "no"));
    assert_eq!(text.line(), "SERVER_ERROR the database rejected the write: no");
    assert_eq!(compact.reply().status, Status::Invalid);
    assert_eq!(web.join().unwrap(), 422);
    assert_ne!(binary.take(24)[6..8], [0, 0]);
}

#[test]
fn atomic_commands_give_the_right_result_or_name_a_remedy() {
    let (server, mut sidecar) = start(&[]);
    let (address, mut client) = (server.address(), server.connect());
    for (command, part) in [("INCR b:cold", "read it first"), ("SET t:1 1", "of its own")] {
        let mut other = begin(address, &format!("MULTI;SET plain 1;SET b:1 1;{command};EXEC"));
        assert_lines(&mut other, "+OK +QUEUED +QUEUED +QUEUED");
        assert_refused(other.line(), part);
    }
    for (command, part) in [
        ("EVAL return(redis.call('INCR',KEYS[1])) 1 b:cold", "read it first"),
        ("RENAME b:cold plain", "read it first"),
        ("LPUSH b:list 1", "strings only"),
        ("MSETNX b:1 1 b:2 2", "SET with NX"),
        ("SWAPDB 0 1", "cannot be swapped"),
    ] {
        assert_refused(redis(&mut client, command), part);
    }
    converse(&server, &[("GET plain", "$-1"), ("FLUSHALL", "+OK")]);

    let mut other = begin(address, "MSET b:1 1 b:2 2;MULTI;INCR b:1;RENAME b:2 b:3;EXEC");
    assert_lines(&mut other, "+OK +OK +QUEUED +QUEUED *2 :2 +OK");
    let taken = sidecar.take_all(3);
    let rows = Vec::from_iter(taken.iter().map(|it| (it.kind, &*it.value)));
    assert_eq!(rows, [(Store, "2"), (Delete, ""), (Store, "2")]);
    taken.iter().for_each(|work| _ = sidecar.commit(work));

    let mut reader = begin(address, "MGET b:1 b:cold plain");
    sidecar.load("b:cold", Some("7"));
    assert_lines(&mut reader, "*3 $1 2 $1 7 $-1");
    let mut writer = begin(address, "MSET t:1 1 t:2 2");
    sidecar.take_all(2).iter().for_each(|work| _ = sidecar.commit(work));
    assert_lines(&mut writer, "+OK");
    converse(&server, &[("MOVE b:cold 1", ":1")]);
    sidecar.expect(Delete, "b:cold", "");
}
