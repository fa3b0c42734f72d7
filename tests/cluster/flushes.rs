//! Tests that a cluster-wide flush removes all earlier writes and no later write, on nodes with two
//! cores.

use ringlane_harness::cluster::Cluster;
use ringlane_harness::{Client, resp, wait_for};

use crate::restarts::strict;

const TWO_CORES: [&str; 4] = ["--cpus", "{cpu},{cpu}", "--busy-poll", "0"];
const KEYS: usize = 12;

/// Pipelines `first` and a `SET` of every key with `prefix`.
fn set_all(client: &mut Client, first: Option<&str>, prefix: &str) {
    let sets = (0..KEYS).map(|key| resp::command(&["SET", &format!("{prefix}:{key}"), "1"]));
    let commands = Vec::from_iter(first.map(|it| resp::command(&[it])).into_iter().chain(sets));
    client.send(&commands.concat());
    commands.iter().for_each(|_| assert_eq!(client.line(), "+OK"));
}

fn count(client: &mut Client, prefix: &str) -> usize {
    let exists = (0..KEYS).flat_map(|key| resp::command(&["EXISTS", &format!("{prefix}:{key}")]));
    client.send(&Vec::from_iter(exists));
    (0..KEYS).filter(|_| client.line() == ":1").count()
}

fn flush_between_writes(cluster: &Cluster, rounds: usize) {
    let mut clients = Vec::from_iter(cluster.up().map(|node| node.client()));
    let nodes = clients.len();
    for round in 0..rounds {
        let (flusher, writer) = (round % nodes, round / nodes % nodes);
        let flush = ["FLUSHALL", "FLUSHDB"][round % 2];
        let (old, new) = (format!("old{round}"), format!("new{round}"));
        set_all(&mut clients[writer], None, &old);
        if flusher != writer {
            clients[flusher].send(&resp::command(&[flush]));
            assert_eq!(clients[flusher].line(), "+OK");
        }
        set_all(&mut clients[writer], (flusher == writer).then_some(flush), &new);
        assert_eq!(count(&mut clients[flusher], &old), 0, "round {round}");
        assert_eq!(count(&mut clients[flusher], &new), KEYS, "round {round}");
    }
}

#[test]
fn a_flush_removes_all_earlier_writes_and_no_later_one() {
    let mut cluster = Cluster::form(3, &strict(&TWO_CORES));
    flush_between_writes(&cluster, 150);
    cluster.nodes[2].freeze();
    flush_between_writes(&cluster, 2);
}

#[test]
fn a_flush_is_ordered_with_the_writes_of_sole_replicas() {
    flush_between_writes(&Cluster::form(2, &TWO_CORES), 150);
}

#[test]
fn a_delayed_flush_that_executes_late_spares_the_writes_after_its_time() {
    let mut cluster = Cluster::form(3, &strict(&TWO_CORES));
    let mut client = cluster.nodes[1].client();
    client.store("old", b"1");
    assert_eq!(cluster.nodes[0].client().ask("flush_all 1"), "OK");
    assert_eq!(client.ask("set timer 0 1 1\r\n1"), "STORED");
    cluster.nodes[0].freeze();
    wait_for("the time of the flush", || client.fetch("timer").is_none());
    client.store("new", b"1");
    cluster.nodes[0].resume();
    wait_for("the flush", || client.fetch("old").is_none());
    assert!(client.fetch("new").is_some());
}
