//! Tests the cost of tombstones, and the behaviour when there are too many.

use std::thread::sleep;
use std::time::{Duration, Instant};

use ringlane_harness::cluster::{BOTH_PROTOCOLS, COORDINATORS, Cluster};
use ringlane_harness::{Client, wait_for};

use crate::THREE_COPIES;

/// Sends one request for each number, and checks that each gets `reply`.
pub fn each(client: &mut Client, count: u32, request: impl Fn(u32) -> String, reply: &str) {
    for first in (0..count).step_by(200) {
        let numbers = first..count.min(first + 200);
        client.send(numbers.clone().map(&request).collect::<String>().as_bytes());
        let replies = client.take(reply.len() * numbers.len());
        assert_eq!(String::from_utf8_lossy(&replies), reply.repeat(numbers.len()));
    }
}

pub fn churn(client: &mut Client, count: u32) {
    let pair = |job| format!("set job:{job:0200} 0 0 1\r\nx\r\ndelete job:{job:0200}\r\n");
    each(client, count, pair, "STORED\r\nDELETED\r\n");
}

#[test]
fn deletions_evict_nothing_and_are_no_items() {
    let cluster = Cluster::form(3, &[&THREE_COPIES[..], &["-m", "4"]].concat());
    let mut client = cluster.nodes[0].client();
    each(
        &mut client,
        2000,
        |key| format!("set live:{key} 0 0 200\r\n{key:0200}\r\n"),
        "STORED\r\n",
    );
    churn(&mut client, 20_000);
    each(&mut client, 2000, |key| format!("mg live:{key}\r\n"), "HD\r\n");
    assert!(cluster.nodes[0].stat("tombstones_dropped") > 0);
    let classes = client.stats_of("items");
    let numbers = classes.iter().filter(|(name, _)| name.ends_with(":number"));
    let listed: u64 = numbers.map(|(_, count)| count.parse::<u64>().expect("a number")).sum();
    assert_eq!(listed.to_string(), client.stats()["curr_items"]);
}

#[test]
fn a_node_that_has_missed_more_deletions_than_are_kept_restores_no_key() {
    for protocol in BOTH_PROTOCOLS {
        let little = ["--tombstone-memory", "256KiB", "--hint-memory", "1KiB"];
        let mut cluster = Cluster::form_by(protocol, 3, &[&THREE_COPIES[..], &little].concat());
        let mut client = cluster.nodes[0].client();
        client.ask("consistency all");
        each(&mut client, 400, |key| format!("set key:{key} 0 0 1\r\nx\r\n"), "STORED\r\n");
        client.ask("consistency default");
        cluster.nodes[2].freeze();
        cluster.wait_state(2, "dead");
        each(&mut client, 200, |key| format!("delete key:{key}\r\n"), "DELETED\r\n");
        churn(&mut client, 6000);
        // The log needs no tombstones.
        let has_groups = cluster.nodes[0].has_groups();
        wait_for("it to be forgotten", || {
            has_groups || cluster.up().all(|node| node.view()["member:n2:roster"] == "none")
        });
        cluster.nodes[2].resume();
        cluster.wait_ready();
        assert_eq!(cluster.nodes[2].log().contains("rejoining without data"), !has_groups);
        client.ask("consistency all");
        each(&mut client, 200, |key| format!("mg key:{key}\r\n"), "EN\r\n");
        each(&mut client, 200, |key| format!("mg key:{}\r\n", key + 200), "HD\r\n");
    }
}

#[test]
#[ignore = "takes six minutes: .ci/run tombstones"]
fn tombstones_of_a_calm_cluster_go_early_and_stay_away() {
    // They live for 215 s then, and the cluster has been calm for long enough after 275 s.
    let flags = [&THREE_COPIES[..], &["--hint-age", "90s"]].concat();
    // Groups do not report when all writes have reached all replicas.
    let cluster = Cluster::form_by(&COORDINATORS, 3, &flags);
    let tombstones = || cluster.up().map(|node| node.stat("tombstones")).sum::<u64>();
    sleep(Duration::from_secs(150));
    let deleted = Instant::now();
    churn(&mut cluster.nodes[0].client(), 1000);
    sleep(Duration::from_secs(100));
    assert_eq!(tombstones(), 3000, "they outlast messages that are on their way");
    while tombstones() > 0 {
        assert!(deleted.elapsed() < Duration::from_secs(180), "{} are left", tombstones());
        sleep(Duration::from_secs(1));
    }
    println!("gone after {} s", deleted.elapsed().as_secs());
    while deleted.elapsed() < Duration::from_secs(210) {
        assert_eq!(tombstones(), 0, "they have come back");
        sleep(Duration::from_secs(1));
    }
}

#[test]
fn no_delete_fails_because_one_of_three_nodes_is_dead() {
    let mut cluster = Cluster::form(3, &THREE_COPIES);
    // A new cluster looks ready for a moment before its first term, which needs all of its members.
    churn(&mut cluster.nodes[0].client(), 1);
    cluster.wait_ready();
    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    churn(&mut cluster.nodes[0].client(), 5000);
}

#[test]
fn a_token_that_a_client_has_chosen_is_the_same_through_every_node() {
    let cluster = Cluster::form(4, &THREE_COPIES);
    assert_eq!(cluster.nodes[0].client().ask("ms key 1 E1000 c\r\nx"), "HD c1000");
    for (node, token) in cluster.up().zip(1000..) {
        let (mut client, next) = (node.client(), token + 1);
        assert_eq!(client.ask("mg key c"), format!("HD c{token}"));
        assert_eq!(client.ask("ms key 1 C999 E5\r\ny"), "EX");
        assert_eq!(client.ask(&format!("ms key 1 C{token} E{next} c\r\ny")), format!("HD c{next}"));
    }
}

#[test]
fn no_delete_waits_for_a_stopped_coordinator_or_takes_place_when_that_wakes() {
    let patient = ["--dead-after", "60s", "--operation-timeout", "20s"];
    let mut cluster = Cluster::form(3, &[&crate::THREE_COPIES[..], &patient].concat());
    let (mut client, keys) = (cluster.nodes[0].client(), (0..60).map(|key| key.to_string()));
    keys.clone().step_by(2).for_each(|key| client.store(&key, b"old"));
    cluster.nodes[1].freeze();
    // All at once, so that a third of them is sent to the stopped node.
    client.send(keys.clone().map(|key| format!("delete {key}\r\n")).collect::<String>().as_bytes());
    (0..60).for_each(|key| assert_eq!(client.line(), ["DELETED", "NOT_FOUND"][key % 2], "{key}"));
    keys.clone().for_each(|key| client.store(&key, b"new"));
    cluster.nodes[1].resume();
    let mut woken = cluster.nodes[1].client();
    for key in keys.clone().chain(keys) {
        assert_eq!(woken.fetch(&key).as_deref(), Some(&b"new"[..]), "{key}");
    }
}
