//! Tests prefixes whose changes a sidecar follows.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ringlane_harness::cluster::Cluster;
use ringlane_harness::{Server, wait_for};
use ringlane_protocol::compact::audit::{AuditQuery, RowCopy};
use ringlane_protocol::compact::{Opcode, Status};
use ringlane_types::backing::WorkKind::{Load, Store};
use ringlane_types::backing::{BackingMode, FollowedPrefix, row_digest};

use super::sidecar::Sidecar;
use super::{assert_lines, assert_refused, assert_waits, begin, start};
use crate::compact_features::wire::{Pushed, connect, on, plain_client};
use crate::lifecycle::scratch;
use crate::snapshots::{converse, redis, stop, text};

/// A prefix that needs no confirmation during a test.
const ROWS: FollowedPrefix<'_> = FollowedPrefix {
    prefix: "f:",
    mode: BackingMode::Follow,
    lag_max_millis: 600_000,
    generation: 1,
    confirmed_at: 0,
    retained_wal_bytes: 0,
};

fn start_following() -> (Server, Sidecar) {
    let server = Server::listening(&["--cores", "2"]);
    let mut sidecar = Sidecar::of(&[server.address()]);
    sidecar.follow(ROWS).unwrap();
    (server, sidecar)
}

/// Reads a key that must be loaded.
#[track_caller]
fn load(address: SocketAddr, sidecar: &mut Sidecar, key: &str, row: &str) {
    let mut client = begin(address, &format!("GET {key}"));
    sidecar.load(key, Some(row));
    assert_lines(&mut client, &format!("${} {row}", row.len()));
}

/// Follows a prefix on nodes that were started without one.
fn check_following(addresses: &[SocketAddr]) {
    let (first, last) = (addresses[0], addresses[addresses.len() - 1]);
    assert_lines(&mut begin(first, "SET f:1 former;HSET f:2 a b"), "+OK :1");
    let sidecar = &mut Sidecar::of(addresses);
    assert_ne!(sidecar.invalidate("f:3"), Status::Ok);
    sidecar.follow(ROWS).unwrap();
    // Neither a read nor a change of its row discards what a client has written.
    assert_eq!(sidecar.invalidate("f:1"), Status::Ok);
    for read in ["GET f:1", "HGET f:2 a"] {
        assert_refused(begin(first, read).line(), "before its prefix was followed");
    }
    assert_lines(&mut begin(first, "DEL f:1;DEL f:2"), ":1 :1");
    load(first, sidecar, "f:1", r#"{"n":1}"#);
    load(last, sidecar, "f:2", "{}");
    for &address in addresses {
        let mut client = begin(address, "GET f:1;HGETALL f:1;SET f:1 x");
        assert_lines(&mut client, r#"$7 {"n":1} *2 $1 n $1 1"#);
        assert_refused(client.line(), "read-only");
    }

    // The first load may have read the row before the second change.
    assert_eq!(sidecar.invalidate("f:1"), Status::Ok);
    let mut reader = begin(last, "HGET f:1 n");
    let overtaken = sidecar.expect(Load, "f:1", "");
    assert_eq!(sidecar.invalidate("f:1"), Status::Ok);
    assert_ne!(sidecar.fill(&overtaken, Some(r#"{"n":2}"#)), Status::Ok);
    let overtaken = sidecar.expect(Load, "f:1", "");
    sidecar.follow(FollowedPrefix { generation: 2, ..ROWS }).unwrap();
    assert_ne!(sidecar.fill(&overtaken, Some(r#"{"n":3}"#)), Status::Ok);
    sidecar.load("f:1", Some(r#"{"n":4}"#));
    assert_lines(&mut reader, "$1 4");

    load(first, sidecar, "f:2", "[]");
    assert_lines(&mut begin(last, "DEL f:2;DEL f:2"), ":1 :0");
    assert_eq!(sidecar.take(), []);
    load(first, sidecar, "f:2", "{}");
    check_audit(first, sidecar);
}

/// An audit finds the copy of `f:2`, but only for as long as reads do.
fn check_audit(address: SocketAddr, sidecar: &mut Sidecar) {
    let sample = AuditQuery::Sample { prefix: b"f:", count: 100 };
    let mut found = None;
    wait_for("the row's turn", || {
        found = sidecar.audit(sample).into_iter().find(|copy| copy.0 == b"f:2");
        found.is_some()
    });
    let (key, version, digest) = found.unwrap();
    assert_eq!(digest, row_digest(Some(b"{}")));
    let convict = AuditQuery::Convict(RowCopy { key: &key, version, digest });
    assert_ne!(sidecar.audit(convict), []);
    assert_eq!(sidecar.invalidate("f:2"), Status::Ok);
    load(address, sidecar, "f:2", "{}");
    assert_eq!(sidecar.audit(convict), [], "an equal row is another copy");
    sidecar.follow(FollowedPrefix { generation: 3, ..ROWS }).unwrap();
    assert_eq!(sidecar.audit(sample), []);
}

#[test]
fn a_standalone_node_follows_a_prefix_without_a_restart() {
    check_following(&[Server::listening(&["--cores", "2"]).address()]);
}

#[test]
fn so_does_a_cluster_with_groups() {
    check_following(&Cluster::form(4, &super::cluster::THREE_COPIES).addresses());
}

#[test]
fn so_does_a_cluster_with_a_leader() {
    check_following(&Cluster::form_log(3, &[]).addresses());
}

#[test]
fn so_does_a_cluster_that_is_not_strict() {
    let flags = ["--replicas", "2", "--write-quorum", "1", "--read-quorum", "1"];
    check_following(&Cluster::form(3, &flags).addresses());
}

#[test]
fn an_invalidation_that_a_replica_lacks_is_not_confirmed() {
    let flags = ["--replicas", "2", "--write-quorum", "1", "--read-quorum", "1"];
    let cluster = Cluster::form(2, &[&flags[..], &["--operation-timeout", "300ms"]].concat());
    let mut sidecar = Sidecar::of(&cluster.addresses());
    sidecar.follow(ROWS).unwrap();
    assert_eq!(sidecar.invalidate("f:1"), Status::Ok);
    cluster.nodes[1].process().signal("STOP");
    assert_ne!(sidecar.invalidate("f:1"), Status::Ok);
}

#[test]
fn a_row_reads_as_a_string_and_as_a_hash() {
    let (server, mut sidecar) = start_following();
    let row =
        r#"{"id":9007199254740993,"a\"b":"\u00e9\t\ud83d\ude00","no":null,"j":{"k":[1,"],"]}}"#;
    load(server.address(), &mut sidecar, "f:1", row);
    converse(
        &server,
        &[
            ("HGET f:1 id", "9007199254740993"),
            ("HGET f:1 a\"b", "é\t😀"),
            ("HGET f:1 j", r#"{"k":[1,"],"]}"#),
            ("HGET f:1 no", "$-1"),
            ("HEXISTS f:1 no", ":0"),
            ("HLEN f:1", ":3"),
            ("HSTRLEN f:1 id", ":16"),
        ],
    );
    let mut client = begin(server.address(), "HKEYS f:1;HMGET f:1 x id;MULTI;HLEN f:1;EXEC");
    assert_lines(&mut client, "*3 $2 id $3 a\"b $1 j *2 $-1 $16 9007199254740993");
    assert_lines(&mut client, "+OK +QUEUED *1 :3");
    let mut memcached = plain_client(server.address());
    memcached.send(b"get f:1\r\nmg f:1 f\r\n");
    let lines = [format!("VALUE f:1 0 {}", row.len()), row.into(), "END".into(), "HD f0".into()];
    lines.iter().for_each(|line| assert_eq!(memcached.line(), *line));

    let mut client = begin(server.address(), "HGETALL f:absent");
    sidecar.load("f:absent", None);
    assert_lines(&mut client, "*0");
    load(server.address(), &mut sidecar, "f:text", "{\"a\":[}");
    let mut client = plain_client(server.address());
    assert_refused(redis(&mut client, "HLEN f:text"), "not a JSON object");
    for write in ["INCR f:1", "HSET f:1 a b", "EXPIRE f:1 9", "GETDEL f:1", "MSET a 1 f:1 2"] {
        assert_refused(redis(&mut client, write), "read-only");
    }
    assert_eq!(sidecar.take(), []);
}

#[test]
fn tracking_clients_hear_of_changes_and_of_drops() {
    let (server, mut sidecar) = start_following();
    load(server.address(), &mut sidecar, "f:1", "{}");
    let mut tracker = connect(server.address());
    tracker.demand(Status::Ok, on(Opcode::TrackedGet, "f:1"));
    sidecar.invalidate("f:1");
    while tracker.push() != Pushed::Key(b"f:1".into()) {}
    load(server.address(), &mut sidecar, "f:1", "{}");
    let mut tracker = connect(server.address());
    tracker.demand(Status::Ok, on(Opcode::TrackedGet, "f:1"));
    sidecar.follow(FollowedPrefix { generation: 2, ..ROWS }).unwrap();
    assert_eq!(tracker.push(), Pushed::AllKeys);
}

#[test]
fn rows_are_served_only_while_confirmations_are_recent() {
    let (server, mut sidecar) = start_following();
    load(server.address(), &mut sidecar, "f:1", "{}");
    let mut client = plain_client(server.address());
    let (mut rows, began) = (FollowedPrefix { lag_max_millis: 1000, ..ROWS }, Instant::now());
    rows.confirmed_at = sidecar.follow(ROWS).unwrap();
    wait_for("confirmations to outlast the limit", || {
        rows.confirmed_at = sidecar.follow(rows).unwrap();
        assert_eq!(redis(&mut client, "GET f:1"), "{}");
        began.elapsed() > Duration::from_millis(1200)
    });
    // A sidecar that lags keeps naming the same time.
    let mut readers = Vec::new();
    wait_for("the row to be loaded again", || {
        sidecar.follow(rows).unwrap();
        readers = vec![begin(server.address(), "GET f:1")];
        !sidecar.take().is_empty()
    });
}

#[test]
fn a_restarted_node_serves_no_stored_row() {
    let directory = scratch("followed-restarts").join("snapshots");
    let flags = ["-m", "16", "--snapshot-dir", text(&directory)];
    let server = Server::start(&flags);
    let mut sidecar = Sidecar::of(&[server.address()]);
    sidecar.follow(ROWS).unwrap();
    ["f:1", "f:2"].iter().for_each(|key| load(server.address(), &mut sidecar, key, "{}"));
    drop(sidecar);
    stop(server);

    let server = Server::start(&flags);
    converse(&server, &[("DBSIZE", ":2"), ("GET f:1", "$-1"), ("APPEND f:2 x", ":1")]);
    stop(server);
    let server = Server::start(&[&flags[..], &["--follow", "f:"]].concat());
    assert_refused(redis(&mut plain_client(server.address()), "SET f:1 x"), "read-only");
    assert_refused(begin(server.address(), "GET f:2").line(), "before its prefix was followed");
    converse(&server, &[("DEL f:2", ":1")]);
    let mut sidecar = Sidecar::of(&[server.address()]);
    ["f:1", "f:2"].iter().for_each(|key| load(server.address(), &mut sidecar, key, "[]"));
}

#[test]
fn an_invalidation_spares_a_dirty_item_until_its_commit() {
    let (server, mut sidecar) = start(&[]);
    let written = FollowedPrefix { prefix: "b:", mode: BackingMode::Behind, ..ROWS };
    sidecar.follow(written).unwrap();
    converse(&server, &[("SET b:1 mine", "+OK")]);
    let work = sidecar.expect(Store, "b:1", "mine");
    assert_eq!(sidecar.invalidate("b:1"), Status::Ok);
    sidecar.follow(FollowedPrefix { generation: 2, ..written }).unwrap();
    converse(&server, &[("GET b:1", "mine"), ("SET b:1 again", "+OK")]);
    sidecar.commit(&work);
    let work = sidecar.expect(Store, "b:1", "again");
    sidecar.commit(&work);
    load(server.address(), &mut sidecar, "b:1", "theirs");
    assert_eq!(sidecar.invalidate("b:1"), Status::Ok);
    assert_waits(&begin(server.address(), "GET b:1"));
}

#[test]
fn declarations_that_do_not_fit_are_refused() {
    let (_server, mut sidecar) = start(&[]);
    for misfit in [
        FollowedPrefix { prefix: "b:", ..ROWS },
        FollowedPrefix { prefix: "b:inner:", ..ROWS },
        FollowedPrefix { prefix: "b:", mode: BackingMode::Through, ..ROWS },
        FollowedPrefix { mode: BackingMode::Behind, ..ROWS },
        FollowedPrefix { prefix: "", ..ROWS },
        FollowedPrefix { lag_max_millis: 0, ..ROWS },
    ] {
        assert_eq!(sidecar.follow(misfit), Err(Status::Invalid), "{misfit:?}");
    }
    let fits =
        |at: &u32| sidecar.follow(FollowedPrefix { prefix: &format!("{at}:"), ..ROWS }).is_ok();
    assert_eq!((0..70).filter(fits).count(), 62);
}

#[test]
fn a_part_of_a_written_prefix_can_be_followed() {
    let (server, mut sidecar) = start(&[]);
    sidecar.follow(FollowedPrefix { prefix: "b:new:", mode: BackingMode::Behind, ..ROWS }).unwrap();
    load(server.address(), &mut sidecar, "b:new:1", "old");
    assert_eq!(sidecar.invalidate("b:new:1"), Status::Ok);
    load(server.address(), &mut sidecar, "b:new:1", "new");
    assert_ne!(sidecar.invalidate("b:1"), Status::Ok);
}

#[test]
fn a_backup_leaves_followed_rows_out() {
    let (server, mut sidecar) = start_following();
    load(server.address(), &mut sidecar, "f:row", "{}");
    let mut client = begin(server.address(), "SET plain 1;SYNC");
    assert_lines(&mut client, "+OK");
    let header = client.line();
    let length = header.trim().strip_prefix('$').expect(&header).parse().unwrap();
    let file = String::from_utf8_lossy(&client.take(length)).into_owned();
    assert!(file.contains("plain") && !file.contains("f:row"));
}
