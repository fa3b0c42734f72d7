//! Tests that WAIT counts the replicas that really hold a connection's writes.

use std::time::{Duration, Instant};

use ringlane_harness::cluster::Cluster;
use ringlane_harness::resp::command;
use ringlane_harness::wait_for;

use crate::THREE_COPIES;
use crate::transactions::say;

const ONE_OF_THREE: [&str; 6] = ["--replicas", "3", "--write-quorum", "1", "--read-quorum", "1"];

#[test]
fn all_replicas_are_counted_after_writes_of_any_kind_through_any_node() {
    let flags = [&THREE_COPIES[..], &["--cpus", "{cpu},{cpu}"]].concat();
    let cluster = Cluster::form(4, &flags);
    let long = format!("SET long {}", "x".repeat(300_000));
    let writes: [&[&str]; 7] = [
        &[],
        &["SET a 1"],
        &["MSET a 1 b 2 c 3 d 4"],
        &["INCR a", "DEL b", "DEL missing", "SETNX a 5"],
        &["MULTI", "SET {t}a 1", "INCR {t}b", "EXEC", "RENAME {t}a {t}c"],
        &["SET brief 1 PX 1"],
        &[&long],
    ];
    for node in cluster.up() {
        for written in writes {
            // More than there are is not waited for.
            for wait in ["WAIT 2 0", "WAIT 100 0"] {
                assert_eq!(say(&mut node.client(), &[written, &[wait]].concat()), [":2"]);
            }
        }
    }
    let too_long = format!("SET {} 1", "k".repeat(2000));
    assert!(say(&mut cluster.nodes[0].client(), &[&too_long, "WAIT 1 0"])[0].starts_with("-ERR"));
}

#[test]
fn all_keys_that_pops_programs_and_scripts_have_changed_are_asked_about() {
    let flags = [&THREE_COPIES[..], &["--scripts", "on"]].concat();
    let cluster = Cluster::form(3, &flags);
    // A key that is too long for WAIT shows that it is covered, without a replica that lags.
    let long = format!("{{t}}{}", "k".repeat(2000));
    for write in [
        "BLPOP {t}none LONG 0",
        "BLMPOP 0 2 {t}none LONG LEFT",
        "MSET {t}LONG 1 {t}after 1",
        "LMPOP 2 {t}none LONG LEFT",
        "LMOVE LONG {t}short LEFT LEFT",
        "LMOVE {t}short LONG LEFT LEFT",
        "EVAL return(redis.call('lpop',KEYS[2])) 2 {t}none LONG",
    ] {
        say(&mut cluster.nodes[0].client(), &[&format!("RPUSH {long} 1")]);
        let reported =
            say(&mut cluster.nodes[0].client(), &[&write.replace("LONG", &long), "WAIT 2 0"]);
        assert!(reported[0].starts_with("-ERR WAIT"), "{write}: {reported:?}");
    }
}

#[test]
fn a_replica_that_lacks_the_write_is_not_counted_but_waited_for() {
    for flags in [THREE_COPIES, ONE_OF_THREE] {
        let mut cluster = Cluster::form(3, &flags);
        let (mut client, mut other) = (cluster.nodes[0].client(), cluster.nodes[0].client());
        let id = say(&mut client, &["CLIENT ID"]).remove(0);
        assert_eq!(say(&mut client, &["SET key 1", "WAIT 2 0"]), [":2"]);
        cluster.nodes[2].freeze();
        assert_eq!(say(&mut client, &["SET key 2", "WAIT 1 0"]), [":1"], "{flags:?}");
        let begun = Instant::now();
        assert_eq!(say(&mut client, &["WAIT 2 400"]), [":1"], "{flags:?}");
        assert!(begun.elapsed() >= Duration::from_millis(399));
        let within = say(&mut client, &["MULTI", "WAIT 2 0", "PING", "EXEC"]);
        assert_eq!(within, [":1", "+PONG"], "{flags:?}");

        client.send(&command(&["WAIT", "2", "0"]));
        let unblock = format!("CLIENT UNBLOCK {} ERROR", &id[1..]);
        wait_for("the wait ends", || say(&mut other, &[&unblock]) == [":1"]);
        assert!(client.line().starts_with("-UNBLOCKED"));

        client.send(&command(&["WAIT", "2", "0"]));
        cluster.nodes[2].resume();
        assert_eq!(client.line(), ":2", "{flags:?}");
        assert_eq!(say(&mut cluster.nodes[2].client(), &["READONLY", "GET key"]), ["2"]);
    }
}
