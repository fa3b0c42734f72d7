//! Tests `--pinned-databases`, which keeps all keys of a numbered database on one shard.
//!
//! Keys must be found after a restart, whichever databases were pinned when the keys were saved.

use ringlane_harness::{Server, free_port};

use crate::lifecycle::scratch;
use crate::snapshots::{converse, redis, run, stop, text};

const KEYS: usize = 50;

fn start(flags: &[&str], pinned: &str) -> Server {
    Server::start(&[flags, &["--cpus", "0,0,0", "-m", "96", "--pinned-databases", pinned]].concat())
}

/// Gives a command for each key of databases 1 and 2.
fn for_all_keys(server: &Server, command: &str, reply: &str) {
    let mut client = server.connect();
    for database in 1..=2 {
        assert_eq!(redis(&mut client, &format!("SELECT {database}")), "+OK");
        for key in 0..KEYS {
            assert_eq!(redis(&mut client, &command.replace("KEY", &key.to_string())), reply);
        }
        assert_eq!(redis(&mut client, "DBSIZE"), format!(":{KEYS}"));
    }
}

#[test]
fn snapshots_the_log_and_lasting_memory_are_sorted_anew() {
    let directory = scratch("pinning");
    let [alone, snapshots, log] = ["alone", "snapshots", "log"].map(|name| directory.join(name));
    let memory = format!("/dev/shm/ringlane-pinning-{}", std::process::id());
    for flags in [
        &["--snapshot-dir", text(&alone)][..],
        &["--snapshot-dir", text(&snapshots), "--log-dir", text(&log)],
        &["--memory-dir", &memory],
    ] {
        for (length, pinned) in (1..).zip(["1", "2", "2"]) {
            let server = start(flags, pinned);
            for_all_keys(&server, "RPUSH KEY element", &format!(":{length}"));
            stop(server);
        }
    }
    std::fs::remove_dir_all(memory).expect("the node has left it");
}

#[test]
fn keys_leave_and_enter_a_pinned_database_which_itself_stays_in_its_place() {
    let directory = scratch("pinned-swap");
    let [snapshots, log] = ["snapshots", "log"].map(|name| directory.join(name));
    let flags = ["--snapshot-dir", text(&snapshots), "--log-dir", text(&log), "--fsync", "always"];
    let server = start(&flags, "1");
    for_all_keys(&server, "SET KEY value", "+OK");
    let refusal = "-ERR a pinned database cannot be swapped: see --pinned-databases";
    converse(&server, &[("SWAPDB 0 1", refusal), ("SWAPDB 2 3", "+OK"), ("SELECT 1", "+OK")]);
    let mut client = server.connect();
    for key in 0..KEYS {
        for (command, reply) in [
            ("SELECT 1".into(), "+OK"),
            (format!("MOVE {key} 2"), ":1"),
            ("SELECT 2".into(), "+OK"),
            (format!("COPY {key} {key} DB 1"), ":1"),
        ] {
            assert_eq!(redis(&mut client, &command), reply);
        }
    }
    for_all_keys(&server, "STRLEN KEY", ":5");
    // A last snapshot would hold each database under the number that clients know.
    server.signal("KILL");
    server.ended();
    let port = free_port().to_string();
    let (code, said) = run(&[&flags[..], &["-p", &port, "--pinned-databases", "3"]].concat());
    assert!(code == Some(1) && said.contains("database 3 cannot be pinned"), "{said}");
}
