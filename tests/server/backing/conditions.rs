//! Tests that no write that was computed from an outdated row replaces a committed one.

use std::net::SocketAddr;

use ringlane_harness::cluster::Cluster;
use ringlane_harness::{Server, wait_for};
use ringlane_protocol::compact::client::Frame;
use ringlane_protocol::compact::{Opcode, Status};
use ringlane_types::backing::WorkKind::{Delete, Load, Store};
use ringlane_types::backing::{RowState, row_digest};

use super::sidecar::Sidecar;
use super::{BACKED, assert_lines, assert_refused, assert_waits, begin, start};
use crate::compact_features::wire::plain_client;
use crate::lifecycle::scratch;
use crate::snapshots::{converse, redis, text};

/// Caches a row.
pub fn cache(address: SocketAddr, sidecar: &mut Sidecar, key: &str, row: &str) {
    let mut client = begin(address, &format!("STRLEN {key}"));
    sidecar.load(key, Some(row));
    assert_lines(&mut client, &format!(":{}", row.len()));
}

/// Lets two increments of a write-through key meet a row that another program has changed.
fn check_repetition([first, second]: [SocketAddr; 2], sidecar: &mut Sidecar) {
    cache(first, sidecar, "t:n", "5");
    let mut one = begin(first, "INCR t:n");
    let older = sidecar.expect(Store, "t:n", "6");
    let mut other = begin(second, "INCR t:n");
    assert!(older.admits(0, Some("5")) && !older.admits(0, Some("500")));
    let newer = sidecar.expect(Store, "t:n", "7");
    assert!(!newer.admits(0, Some("500")));
    assert!(newer.admits(0, Some("5")) && newer.admits(older.version, Some("6")));
    assert!(!newer.admits(0, Some("6")), "another program has added 1");
    assert!(!newer.admits(older.version, Some("5")), "another program has subtracted 1");

    assert_eq!(sidecar.conflict(&older, 0), Status::Exists);
    assert_waits(&one);
    assert_eq!(sidecar.conflict(&newer, 0), Status::Ok);
    sidecar.load("t:n", Some("500"));
    wait_for("both increments", || {
        let last = sidecar.take().into_iter().find(|work| work.value == "502");
        last.is_some_and(|work| work.admits(0, Some("500")) && sidecar.commit(&work) == Status::Ok)
    });
    let mut replies = [one.line(), other.line()];
    replies.sort();
    assert_eq!(replies, [":501", ":502"]);
}

#[test]
fn a_write_through_executes_again_if_its_row_has_changed() {
    let (server, mut sidecar) = start(&[]);
    check_repetition([server.address(); 2], &mut sidecar);
}

#[test]
fn it_does_so_on_any_node_of_a_cluster() {
    let cluster = Cluster::form(3, &[&BACKED[..], &super::cluster::THREE_COPIES].concat());
    let addresses = cluster.addresses();
    check_repetition([addresses[0], addresses[1]], &mut Sidecar::of(&addresses));
}

#[test]
fn a_write_that_may_be_committed_is_not_executed_again() {
    let (server, mut sidecar) = start(&[]);
    cache(server.address(), &mut sidecar, "t:n", "5");
    let mut client = begin(server.address(), "INCR t:n");
    let work = sidecar.expect(Store, "t:n", "6");
    sidecar.conflict(&work, u64::MAX);
    assert_refused(client.line(), "outcome unknown");
    assert_eq!(sidecar.take(), []);
}

#[test]
fn nor_is_a_write_that_another_delivery_can_still_store() {
    let (server, mut sidecar) = start(&[]);
    cache(server.address(), &mut sidecar, "t:n", "5");
    let mut one = begin(server.address(), "INCR t:n");
    sidecar.expect(Store, "t:n", "6");
    let _other = begin(server.address(), "INCR t:n");
    let newer = sidecar.expect(Store, "t:n", "7");
    assert!(newer.is_repeated);
    sidecar.conflict(&newer, 0);
    assert_refused(one.line(), "outcome unknown");
}

#[test]
fn merged_writes_admit_only_what_the_row_can_hold() {
    let (server, mut sidecar) = start(&[]);
    cache(server.address(), &mut sidecar, "b:n", "5");
    converse(&server, &[("INCR b:n", ":6"), ("INCR b:n", ":7")]);
    let first = sidecar.expect(Store, "b:n", "7");
    assert!(first.admits(0, Some("5")) && !first.admits(0, Some("6")) && !first.is_repeated);

    // A transaction that is rolled back leaves the condition as it was.
    let mut client = begin(server.address(), "MULTI;SET b:n 0;INCR b:cold;EXEC;INCR b:n");
    assert_lines(&mut client, "+OK +QUEUED +QUEUED");
    assert_refused(client.line(), "read it first");
    assert_lines(&mut client, ":8");
    let digest = &row_digest(Some(b"7.0")).to_le_bytes();
    sidecar.send(&first, Frame { value: digest, ..Frame::new(Opcode::WorkDone, 1) });
    let second = sidecar.expect(Store, "b:n", "8");
    let rows = ["5", "7", "7.0"].map(|row| second.admits(first.version, Some(row)));
    assert_eq!(rows, [false, false, true]);
    assert!(!second.is_repeated);

    converse(&server, &[("SET b:n 1", "+OK"), ("INCR b:n", ":2")]);
    sidecar.commit(&second);
    let blind = sidecar.expect(Store, "b:n", "2");
    assert_eq!(blind.condition, None);
    converse(&server, &[("GETDEL b:n", "2")]);
    sidecar.commit(&blind);
    let deletion = sidecar.expect(Delete, "b:n", "");
    assert!(
        deletion.admits(blind.version, Some("2")) && !deletion.admits(blind.version, Some("3"))
    );
}

#[test]
fn a_busy_write_behind_key_recovers_from_a_conflict() {
    let (server, mut sidecar) = start(&[]);
    cache(server.address(), &mut sidecar, "b:n", "5");
    converse(&server, &[("INCR b:n", ":6")]);
    let older = sidecar.expect(Store, "b:n", "6");
    converse(&server, &[("INCR b:n", ":7")]);
    sidecar.conflict(&older, 0);
    let mut client = begin(server.address(), "INCR b:n");
    assert_waits(&client);
    let newer = sidecar.expect(Store, "b:n", "7");
    assert!(!newer.admits(0, Some("500")));
    assert!(!newer.admits(0, Some("5")), "it includes a rejected write");
    sidecar.conflict(&newer, 0);
    sidecar.load("b:n", Some("500"));
    assert_lines(&mut client, ":501");
}

#[test]
fn a_commit_limits_the_ttl_and_drops_a_value_that_the_row_lacks() {
    let (server, mut sidecar) = start(&[]);
    let done = Frame { ttl_millis: Some(100_000), ..Frame::new(Opcode::WorkDone, 1) };
    for (write, ttl) in
        [("SET b:1 v", ":100"), ("SET b:1 v EX 900", ":100"), ("SET b:1 v EX 50", ":50")]
    {
        converse(&server, &[(write, "+OK")]);
        let work = sidecar.expect(Store, "b:1", "v");
        sidecar.send(&work, done);
        converse(&server, &[("TTL b:1", ttl), ("GET b:1", "v")]);
    }
    converse(&server, &[("SET b:1 1.5", "+OK")]);
    let work = sidecar.expect(Store, "b:1", "1.5");
    sidecar.send(&work, Frame { value: &row_digest(Some(b"1.50")).to_le_bytes(), ..done });
    let _reader = begin(server.address(), "GET b:1");
    sidecar.expect(Load, "b:1", "");
}

#[test]
fn a_restored_write_keeps_its_condition() {
    let log = scratch("backed-conditions").join("log");
    let flags = [&BACKED[..], &["-m", "16", "--log-dir", text(&log), "--fsync", "always"]].concat();
    let server = Server::start(&flags);
    cache(server.address(), &mut Sidecar::of(&[server.address()]), "b:n", "5");
    converse(&server, &[("INCR b:n", ":6"), ("SET b:blind 1", "+OK")]);
    drop(server);

    let server = Server::start(&flags);
    let mut sidecar = Sidecar::of(&[server.address()]);
    let [blind, sum] = &sidecar.take_all(2)[..] else { unreachable!() };
    assert!(sum.is_repeated && sum.admits(0, Some("5")) && !sum.admits(0, Some("500")));
    assert_eq!(blind.condition, None);
    // The row may hold a later write, which the stored data lacks.
    converse(&server, &[("INCR b:blind", ":2")]);
    sidecar.reject(blind, "timeout");
    let later = sidecar.expect(Store, "b:blind", "2");
    assert!(
        later.admits(blind.version, Some("1")) && !later.admits(later.version - 1, Some("105"))
    );
}

#[test]
fn the_next_leader_checks_a_row_that_an_earlier_write_through_has_stored() {
    let mut cluster = Cluster::form_log(3, &BACKED);
    let (leader, mut sidecar) = (cluster.leader(), Sidecar::of(&cluster.addresses()));
    let address = cluster.nodes[leader].address();
    cache(address, &mut sidecar, "t:n", "5");
    let _one = begin(address, "INCR t:n");
    let older = sidecar.expect(Store, "t:n", "6");
    let _other = begin(address, "INCR t:n");
    sidecar.expect(Store, "t:n", "7");

    cluster.nodes[leader].kill();
    let work = Sidecar::of(&cluster.addresses()).expect(Store, "t:n", "7");
    assert!(work.admits(older.version, Some("6")) && !work.admits(older.version, Some("500")));
}

#[test]
fn the_next_leader_keeps_a_condition_and_a_ttl() {
    let mut cluster = Cluster::form_log(3, &BACKED);
    let (leader, mut sidecar) = (cluster.leader(), Sidecar::of(&cluster.addresses()));
    let address = cluster.nodes[leader].address();
    assert_lines(&mut begin(address, "SET b:clean 1"), "+OK");
    let work = sidecar.expect(Store, "b:clean", "1");
    sidecar.send(&work, Frame { ttl_millis: Some(900_000), ..Frame::new(Opcode::WorkDone, 1) });
    cache(address, &mut sidecar, "b:n", "5");
    assert_lines(&mut begin(address, "INCR b:n"), ":6");

    cluster.nodes[leader].kill();
    let work = Sidecar::of(&cluster.addresses()).expect(Store, "b:n", "6");
    assert!(work.admits(0, Some("5")) && !work.admits(0, Some("500")));
    let ttl = redis(&mut plain_client(cluster.addresses()[0]), "TTL b:clean");
    assert!((800..=900).contains(&ttl[1..].parse().unwrap_or(0)), "{ttl}");
}

#[test]
fn a_commit_confirms_no_write_that_it_does_not_include() {
    let (server, mut sidecar) = start(&[]);
    cache(server.address(), &mut sidecar, "t:n", "5");
    let mut client = begin(server.address(), "INCR t:n");
    let mut work = sidecar.expect(Store, "t:n", "6");
    // What a node sees if it has missed the conflict of this write, and the load after it.
    work.version += 1000;
    let value = &[RowState::ANY, work.version].map(u64::to_le_bytes).concat();
    sidecar.send(&work, Frame { value, ..Frame::new(Opcode::WorkDone, 1) });
    assert_refused(client.line(), "outcome unknown");
}

/// Runs transactions on a cached row with the value 5, each on a key of its own.
fn check_transactions(addresses: &[SocketAddr]) {
    let (address, sidecar) = (addresses[0], &mut Sidecar::of(addresses));
    let add = "EVAL return(redis.call('SET',KEYS[1],redis.call('GET',KEYS[1])+1)) 1 #";
    let cases = [
        ("WATCH #;GET #;MULTI;SET # 6;EXEC", "+OK $1 5 +OK +QUEUED *1 +OK", true),
        ("WATCH #;MULTI;DEL #;EXEC", "+OK +OK +QUEUED *1 :1", true),
        ("MULTI;GET #;SET # 6;EXEC", "+OK +QUEUED +QUEUED *2 $1 5 +OK", true),
        (add, "+OK", true),
        ("BITOP NOT # #", ":1", true),
        ("RENAME # plain#", "+OK", true),
        ("GET #;SET # 6", "$1 5 +OK", false),
        ("MULTI;GET #;EXEC;MSET # 6 plain# 1", "+OK +QUEUED *1 $1 5 +OK", false),
        ("MULTI;SET # 6;GET #;SET # 7;EXEC", "+OK +QUEUED +QUEUED +QUEUED *3 +OK $1 6 +OK", false),
        ("MULTI;SET # 6;EVAL return(1) 1 #;EXEC", "+OK +QUEUED +QUEUED *2 +OK :1", false),
        ("EVAL return(redis.call('SET',KEYS[1],6)) 1 #", "+OK", false),
    ];
    for (number, (commands, replies, is_checked)) in cases.into_iter().enumerate() {
        let key = &format!("b:{{{number}}}");
        cache(address, sidecar, key, "5");
        assert_lines(&mut begin(address, &commands.replace('#', key)), replies);
        let work = sidecar.take_all(1).remove(0);
        assert_eq!(
            ["5", "500"].map(|it| work.admits(0, Some(it))),
            [true, !is_checked],
            "{commands}"
        );
        sidecar.commit(&work);
    }

    cache(address, sidecar, "b:{n}", "5");
    let mut client = begin(address, "INCR b:{n};MULTI;SET b:{n} 0;SET b:{n} 1;INCR b:{n}cold;EXEC");
    assert_lines(&mut client, ":6 +OK +QUEUED +QUEUED +QUEUED");
    assert_refused(client.line(), "read it first");
    let restored = sidecar.expect(Store, "b:{n}", "6");
    assert_eq!(["5", "500"].map(|it| restored.admits(0, Some(it))), [true, false]);
}

#[test]
fn a_transaction_that_has_read_a_key_is_checked_against_its_row() {
    for cores in ["1", "2"] {
        check_transactions(&[start(&["--cores", cores]).0.address()]);
    }
}

#[test]
fn a_watched_key_that_is_not_cached_cannot_be_written() {
    let flags = [&BACKED[..], &["-m", "16", "-t", "1"]].concat();
    let strict = Cluster::form(3, &[&BACKED[..], &super::cluster::THREE_COPIES].concat());
    let (loose, (server, _)) = (Cluster::form(2, &flags), start(&[]));
    for address in [server.address(), loose.addresses()[0], strict.addresses()[0]] {
        let mut client = begin(address, "WATCH b:n;MULTI;SET b:n 6;EXEC");
        assert_lines(&mut client, "+OK +OK +QUEUED");
        assert_refused(client.line(), "read it first");
        assert_lines(&mut begin(address, "MULTI;SET b:n 6;EXEC"), "+OK +QUEUED *1 +OK");
    }
}

#[test]
fn so_it_is_in_a_cluster() {
    let cluster = Cluster::form(3, &[&BACKED[..], &super::cluster::THREE_COPIES].concat());
    check_transactions(&cluster.addresses());
}
