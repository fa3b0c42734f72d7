//! Tests multi-key commands on replicated collections, with keys that share a hash tag and with
//! keys that do not.

use ringlane_harness::cluster::Cluster;
use ringlane_harness::{Client, wait_for};

use crate::THREE_COPIES;
use crate::transactions::say;

fn ask(client: &mut Client, command: &str) -> Vec<String> {
    say(client, &[command])
}

fn add(client: &mut Client, command: &str, numbers: std::ops::Range<usize>) {
    for some in Vec::from_iter(numbers.map(|it| format!(" m{it}"))).chunks(500) {
        assert!(ask(client, &format!("{command}{}", some.concat()))[0].starts_with(':'));
    }
}

#[test]
fn on_keys_of_several_tags_one_replica_answers_a_client_that_says_readonly() {
    let mut cluster = Cluster::form(3, &THREE_COPIES);
    let mut client = cluster.nodes[0].client();
    assert_eq!(say(&mut client, &["SADD a 1 2", "SADD b 2 3", "WAIT 2 0"]), [":2"]);
    cluster.nodes[1..].iter_mut().for_each(|node| node.kill());
    assert!(ask(&mut client, "SINTERCARD 2 a b")[0].starts_with('-'));
    wait_for("its own copies", || say(&mut client, &["READONLY", "SINTERCARD 2 a b"]) == [":1"]);
}

#[test]
fn on_keys_of_one_tag_they_are_replicated_and_lose_nothing() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let mut clients: Vec<_> = cluster.up().map(|node| node.client()).collect();
    add(&mut clients[0], "RPUSH {q}todo", 0..600);
    std::thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| {
                for _ in 0..50 {
                    let reported = ask(client, "LMOVE {q}todo {q}done LEFT RIGHT");
                    assert!(!reported[0].starts_with('-'), "{reported:?}");
                }
            });
        }
    });
    add(&mut clients[1], "SADD {q}set", 0..700);
    assert_eq!(ask(&mut clients[2], "ZUNIONSTORE {q}twice 2 {q}set {q}set"), [":700"]);
    assert_eq!(ask(&mut clients[0], "MSET {q}w:m1 1 {q}w:m2 -1"), ["+OK"]);
    let sort = "SORT {q}done BY {q}w:* DESC LIMIT 0 1 STORE {q}best";
    let reported = say(&mut clients[1], &["MULTI", sort, "SMOVE {q}set {q}other m5", "EXEC"]);
    assert!(reported.ends_with(&[":1".into(), ":1".into()]), "{reported:?}");
    let reads = ["LRANGE {q}done 0 -1", "LLEN {q}todo", "ZCOUNT {q}twice 2 2", "LINDEX {q}best 0"];
    let expected = reads.map(|read| ask(&mut clients[0], read));
    let done = expected[0].iter().filter(|line| line.starts_with('m'));
    assert!(done.cloned().eq((0..150).map(|it| format!("m{it}"))), "{expected:?}");
    assert_eq!([&expected[1][0], &expected[2][0]], [":450", ":700"]);
    assert_eq!(expected[3].last().expect("an answer"), "m1");
    for client in &mut clients {
        ask(client, "READONLY");
        wait_for("a copy", || reads.map(|read| ask(client, read)) == expected);
    }
}

#[test]
fn across_tags_they_read_and_do_not_write() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let mut client = cluster.up().next().expect("a node").client();
    add(&mut client, "SADD a", 0..1000);
    add(&mut client, "SADD b", 998..2000);
    assert_eq!(ask(&mut client, "SET w:m0 7"), ["+OK"]);
    for node in cluster.up() {
        let mut client = node.client();
        assert_eq!(ask(&mut client, "SINTERCARD 2 a b"), [":2"]);
        assert_eq!(ask(&mut client, "ZUNION 2 a b").len(), 2000);
        let first = ask(&mut client, "SORT a ALPHA LIMIT 0 1 GET w:*");
        assert_eq!(first.last().expect("an answer"), "7");
    }
    for command in ["SUNIONSTORE c a b", "SMOVE a b m1", "SORT a BY w:* STORE {a}c"] {
        assert!(ask(&mut client, command)[0].starts_with("-CROSSSLOT"), "{command}");
    }
    assert!(say(&mut client, &["MULTI", "SINTER a b", "EXEC"]).concat().contains("-CROSSSLOT"));
}
