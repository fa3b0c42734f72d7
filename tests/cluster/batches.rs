//! Tests writes of one key that queue up, and are therefore replicated in batches.

use std::collections::BTreeSet;

use ringlane_harness::cluster::{BOTH_PROTOCOLS, Cluster};
use ringlane_harness::{Client, wait_for};

use crate::{LONG_TIMEOUTS, THREE_COPIES};

fn form(protocol: &'static [&str], flags: &[&str]) -> Cluster {
    Cluster::form_by(protocol, 3, &[&THREE_COPIES[..], &LONG_TIMEOUTS, flags].concat())
}

/// Sends the commands at once, and returns the first line of each reply.
fn pipeline(client: &mut Client, commands: &[&str]) -> Vec<String> {
    client.send((commands.join("\r\n") + "\r\n").as_bytes());
    commands.iter().map(|_| client.line()).collect()
}

#[test]
fn each_write_of_a_batch_counts_once_and_in_its_connections_order() {
    for protocol in BOTH_PROTOCOLS {
        let mut cluster = form(protocol, &["-t", "2"]);
        let commands =
            ["INCR counter", "RPUSH list an-element-of-some-length", "HINCRBY hash field 1"];
        let write = |mut client: Client, command: &str| {
            let replies = (0..10).flat_map(|_| pipeline(&mut client, &[command; 30]));
            let number = |reply: String| reply[1..].parse().unwrap_or_else(|_| panic!("{reply}"));
            Vec::<u64>::from_iter(replies.map(number))
        };
        for command in commands {
            let counts = std::thread::scope(|scope| {
                let clients = cluster.nodes.iter().flat_map(|node| [node.client(), node.client()]);
                let clients = Vec::from_iter(clients.map(|it| scope.spawn(|| write(it, command))));
                Vec::from_iter(clients.into_iter().map(|it| it.join().expect("no write fails")))
            });
            assert!(counts.iter().all(|counts| counts.is_sorted()), "{command}");
            assert_eq!(BTreeSet::from_iter(counts.concat()), (1..=1800).collect(), "{command}");
        }
        // The log gathers all writes into entries, and needs no batches.
        assert!(
            cluster.nodes.iter().all(|node| node.has_groups() || node.stat("batched_writes") > 900)
        );
        cluster.nodes[0].kill();
        let mut client = cluster.nodes[1].client();
        wait_for("the other nodes to serve the counts", || {
            let counts = ["INCRBY counter 0", "LLEN list", "HINCRBY hash field 0"];
            pipeline(&mut client, &counts) == [":1800"; 3]
        });
    }
}

#[test]
fn an_error_in_a_batch_affects_only_its_own_write() {
    for protocol in BOTH_PROTOCOLS {
        let cluster = form(protocol, &[]);
        for (number, node) in cluster.nodes.iter().enumerate() {
            let overflow = format!("INCRBY key {}", i64::MAX);
            let commands = [
                "INCR key",
                "INCR key",
                "LPUSH key a",
                &overflow,
                "INCR key",
                "EXPIRE key 0",
                "INCR key",
            ];
            let replies = pipeline(&mut node.client(), &commands);
            let words = Vec::from_iter(replies.iter().map(|it| it.split(' ').next().unwrap()));
            assert_eq!(
                words,
                [":1", ":2", "-WRONGTYPE", "-ERR", ":3", ":1", ":1"],
                "node {number}"
            );
            assert!(node.has_groups() || node.stat("batched_writes") > 0);
            assert_eq!(node.client().ask("DEL key"), ":1");
        }
    }
}

#[test]
fn a_batch_of_pushes_wakes_every_blocked_client() {
    for protocol in BOTH_PROTOCOLS {
        let cluster = form(protocol, &[]);
        let mut blocked = Vec::from_iter(cluster.nodes.iter().map(|node| node.client()));
        blocked.iter_mut().for_each(|client| client.send(b"BLPOP queue 0\r\n"));
        wait_for("the clients to block", || {
            cluster.nodes.iter().all(|it| it.client().info("clients").contains("blocked_clients:1"))
        });
        pipeline(
            &mut cluster.nodes[0].client(),
            &["RPUSH queue a", "RPUSH queue b", "RPUSH queue c"],
        );
        let job = |client: &mut Client| (0..5).map(|_| client.line()).last().unwrap();
        assert_eq!(
            Vec::from_iter(BTreeSet::from_iter(blocked.iter_mut().map(job))),
            ["a", "b", "c"]
        );
    }
}

#[test]
fn writes_that_free_memory_succeed_beside_refused_ones() {
    for protocol in BOTH_PROTOCOLS {
        let cluster = form(protocol, &["-m", "16", "-t", "1", "--eviction", "none"]);
        let mut client = cluster.nodes[0].client();
        let value = "v".repeat(1000);
        let mut stored = 0;
        for round in 0.. {
            let commands =
                Vec::from_iter((0..50).map(|it| format!("HSET hash {round}-{it} {value}")));
            let replies =
                pipeline(&mut client, &Vec::from_iter(commands.iter().map(String::as_str)));
            stored += replies.iter().filter(|reply| *reply == ":1").count();
            if replies.iter().any(|reply| reply != ":1") {
                assert!(
                    replies.iter().all(|it| it == ":1" || it.starts_with("-OOM")),
                    "{replies:?}"
                );
                break;
            }
        }
        assert_eq!(client.ask("HLEN hash"), format!(":{stored}"));
        let set = format!("HSET hash another {value}");
        let replies = pipeline(&mut client, &[&set, &set, "HDEL hash 0-0", &set, "HDEL hash 0-1"]);
        assert_eq!([&replies[2], &replies[4]], [":1", ":1"], "{replies:?}");
    }
}

#[test]
fn each_pipelined_write_has_its_keyspace_event() {
    for protocol in BOTH_PROTOCOLS {
        let cluster = form(protocol, &["--notify-keyspace-events", "KA"]);
        let mut subscriber = cluster.nodes[0].client();
        subscriber.send(b"SUBSCRIBE __keyspace@0__:key\r\n");
        assert_eq!((0..6).map(|_| subscriber.line()).last().unwrap(), ":1");
        let commands = ["INCR key", "INCR key", "INCR key", "EXPIRE key 0", "INCR key"];
        pipeline(&mut cluster.nodes[0].client(), &commands);
        let events = commands.map(|_| (0..7).map(|_| subscriber.line()).last().unwrap());
        // The node that executes a write names its command, and the other replicas its effect.
        let is_removal = events.map(|event| event == "del" || event == "expired");
        assert_eq!(is_removal, [false, false, false, true, false]);
    }
}
