//! Tests that a dirty record keeps its condition in every kind of storage, and on every replica.

use std::net::SocketAddr;
use std::path::Path;

use ringlane_harness::Server;
use ringlane_harness::cluster::Cluster;
use ringlane_types::backing::WorkKind::Store;

use super::conditions::cache;
use super::sidecar::{Sidecar, Work};
use super::{BACKED, assert_lines, begin};
use crate::lifecycle::scratch;
use crate::snapshots::{stop, text};

/// The first fills the largest chunk of a small shard, and a snapshot has the second in parts.
const LENGTHS: [usize; 2] = [32_720, 300_000];

/// Leaves dirty records of each kind. Returns the version of a write that a sidecar may have stored.
fn write(addresses: &[SocketAddr]) -> u64 {
    let (address, sidecar) = (addresses[0], &mut Sidecar::of(addresses));
    ["b:blind", "b:gone", "b:sum"].iter().for_each(|key| cache(address, sidecar, key, "5"));
    for (number, length) in LENGTHS.into_iter().enumerate() {
        cache(address, sidecar, &format!("b:text{number}"), &"x".repeat(length));
    }
    assert_lines(&mut begin(address, "INCR b:sum"), ":6");
    let taken = sidecar.expect(Store, "b:sum", "6").version;
    let writes = "INCR b:sum;EXPIRE b:sum 900;INCR b:blind;SET b:blind 1;GETDEL b:gone";
    assert_lines(&mut begin(address, writes), ":7 :1 :6 +OK $1 5");
    assert_lines(&mut begin(address, "APPEND b:text0 y;APPEND b:text1 y"), ":32721 :300001");
    taken
}

/// Checks what [`write`] has left.
fn check(addresses: &[SocketAddr], taken: u64) {
    let work = Sidecar::of(addresses).take_all(5);
    let [blind, gone, sum, texts @ ..] = &work[..] else { unreachable!() };
    let admitted =
        |work: &Work, version| ["5", "6", "500"].map(|it| work.admits(version, Some(it)));
    assert_eq!(blind.condition, None);
    assert_eq!(admitted(gone, 0), [true, false, false]);
    assert_eq!(admitted(sum, 0), [true, false, false]);
    assert_eq!(admitted(sum, taken), [false, true, false]);
    for (work, row) in texts.iter().zip(LENGTHS.map(|length| "x".repeat(length))) {
        assert!(work.admits(0, Some(&row)) && !work.admits(0, Some("500")), "{}", work.key);
        assert!(work.value == row + "y", "{}", work.key);
    }
}

fn start(flags: &[&str], cores: &str) -> Server {
    Server::start(&[&BACKED, &["-m", "16", "-t", cores], flags].concat())
}

#[test]
fn snapshots_logs_and_warm_memory_keep_conditions() {
    let directory = scratch("copied-conditions");
    let [snapshots, log] = ["snapshots", "log"].map(|it| directory.join(it));
    let memory = format!("/dev/shm/ringlane-test-{}-conditions", std::process::id());
    for flags in [
        &["--snapshot-dir", text(&snapshots)][..],
        &["--log-dir", text(&log), "--fsync", "always"],
        &["--memory-dir", &memory],
    ] {
        let mut server = start(flags, "1");
        let taken = write(&[server.address()]);
        if flags[0] == "--snapshot-dir" {
            assert_lines(&mut begin(server.address(), "SAVE"), "+OK");
        }
        // Two cores cannot use the warm memory of one in place.
        for (end, cores) in [(drop as fn(Server), "1"), (stop, "2")] {
            end(server);
            server = start(flags, cores);
            check(&[server.address()], taken);
        }
    }
    std::fs::remove_dir_all(memory).unwrap();
}

/// In these files, `b:n` was incremented from 5 to 6.
#[test]
fn stored_files_with_conditions_open() {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/conditions");
    for (name, flag) in [("snapshots", "--snapshot-dir"), ("log", "--log-dir")] {
        let directory = scratch(&format!("stored-conditions-{name}")).join(name);
        super::restarts::copy(&stored.join(name), &directory);
        let server = start(&[flag, text(&directory)], "1");
        let work = Sidecar::of(&[server.address()]).expect(Store, "b:n", "6");
        assert_eq!(["5", "500"].map(|it| work.admits(0, Some(it))), [true, false]);
        drop(server);
        let unbacked = Server::start(&["-m", "16", flag, text(&directory)]);
        assert_lines(&mut begin(unbacked.address(), "DBSIZE;GET b:n"), ":1 $1 6");
    }
}

#[test]
fn a_start_without_the_prefix_warns_and_keeps_conditions() {
    let directory = scratch("unbacked-conditions");
    let flags = ["--snapshot-dir", text(&directory)];
    let server = start(&flags, "1");
    let taken = write(&[server.address()]);
    assert_lines(&mut begin(server.address(), "SAVE"), "+OK");
    drop(server);
    let mut unbacked = Server::start(&[&["-m", "16", "-t", "1"], &flags[..]].concat());
    unbacked.wait_for_log("--backed no longer names");
    assert_lines(&mut begin(unbacked.address(), "SET plain 1;SAVE"), "+OK +OK");
    drop(unbacked);
    check(&[start(&flags, "1").address()], taken);
}

/// Restarts each node without its data, so that all dirty records are copies.
fn check_copies(mut cluster: Cluster) {
    let taken = write(&cluster.addresses());
    for at in 0..cluster.nodes.len() {
        cluster.nodes[at].kill();
        cluster.nodes[at].start();
        cluster.wait_ready();
    }
    check(&cluster.addresses(), taken);
}

#[test]
fn the_copy_of_a_group_has_conditions() {
    check_copies(Cluster::form(3, &[&BACKED[..], &super::cluster::THREE_COPIES].concat()));
}

#[test]
fn a_replica_of_a_cluster_that_is_not_strict_asks_for_conditions() {
    let quorums = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "1"];
    check_copies(Cluster::form(3, &[&BACKED[..], &quorums].concat()));
}
