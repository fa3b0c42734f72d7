//! Tests `ringlane verify`.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringlane_harness::cluster::Cluster;
use ringlane_harness::{Server, reference};

use super::contents::{LIBRARY, call, run_all, store_everything};
use super::omissions::{limited_user, redis_cluster};
use super::{plain_node, succeed, warm};
use crate::snapshots::{fill, run};

fn address(server: &Server) -> String {
    server.address().to_string()
}

/// Runs the command, which must exit with `code` and print each of `texts`.
#[track_caller]
fn verify(node: &str, flags: &[&str], code: i32, texts: &[&str]) -> String {
    let (found, said) = run(&[&["verify", "--address", node], flags].concat());
    assert_eq!(found, Some(code), "{said}");
    texts.iter().for_each(|text| assert!(said.contains(text), "no {text:?} in {said}"));
    said
}

#[test]
fn a_copy_equals_its_source_whatever_the_representation() {
    let cluster = Cluster::form(2, &[]);
    for peer in [reference::redis(&[]), reference::valkey_9(&[]), Some(plain_node())] {
        let (Some(peer), server) = (peer, plain_node()) else { continue };
        store_everything(&peer);
        let source = ["--peer", &address(&peer)];
        warm(&server, &source);
        // Redis now caches the count. The node gets its own encodings, orders and score texts.
        run_all(&mut peer.connect(), &["PFCOUNT visitors", "ZADD zero 0 a 1e3 b"]);
        let again =
            ["DEL visitors set", "PFADD visitors c b a", "SADD set b a", "ZADD zero 1000 b -0 a"];
        run_all(&mut server.connect(), &again);
        verify(
            &address(&server),
            &source,
            0,
            &["equals the source: 23 keys and 1 libraries equal\n"],
        );
        run_all(&mut cluster.nodes[0].client(), &["FLUSHALL"]);
        let [first, second] = [0, 1].map(|at| cluster.addresses()[at].to_string());
        succeed(&[&["warm", "--address", &first], &source[..]].concat());
        verify(&second, &source, 0, &["23 keys"]);
        verify(&address(&server), &["--peer", &second], 0, &["23 keys"]);
    }
}

/// A write to the node, and the line that reports it.
const DIFFERENCES: [(&str, &str); 19] = [
    ("DEL number", "key number of database 0: missing on the node"),
    ("SET %\n 1", "key %25%0A of database 0: only on the node"),
    (
        "DEL set,RPUSH set a b",
        "set of database 0: different type (set on the source, list on the node)",
    ),
    ("SETRANGE repeated 70000 x", "repeated of database 0: different value"),
    ("PFADD visitors d", "visitors of database 0: different value"),
    ("LMOVE list list LEFT RIGHT", "key list of database 0: different value"),
    ("SREM long-set m7,SADD long-set n7", "long-set of database 0: different value"),
    ("ZINCRBY zset 1e-16 a", "key zset of database 0: different value"),
    ("HSET hash field other", "key hash of database 0: different value"),
    (
        "HPEXPIREAT long-hash 2900000050000 FIELDS 1 f7",
        "long-hash of database 0: different field TTLs",
    ),
    ("PERSIST brief", "brief of database 0: different TTL"),
    ("EXPIRE numbers 1000", "numbers of database 0: different TTL (none on the source, "),
    ("PEXPIREAT drained 3000000060000", "drained of database 0: different TTL"),
    ("XDEL wide 125-0", "wide of database 0: different value"),
    ("XSETID disputed 99999-0", "disputed of database 0: different value"),
    ("XCLAIM log workers adam 0 19980-0", "log of database 0: different consumer groups"),
    ("XGROUP SETID unused group 7-7", "unused of database 0: different consumer groups"),
    ("SELECT 5,MOVE elsewhere 15", "elsewhere of database 5: missing on the node"),
    ("FUNCTION DELETE lib", "library lib: missing on the node"),
];

#[test]
fn each_kind_of_difference_is_named() {
    let Some(peer) = reference::valkey_9(&[]) else { return };
    store_everything(&peer);
    let (server, source) = (plain_node(), address(&peer));
    warm(&server, &["--peer", &source]);
    let client = &mut server.connect();
    DIFFERENCES.iter().for_each(|(it, _)| run_all(client, &Vec::from_iter(it.split(','))));
    assert_eq!(server.connect().ask("ms blank 0 F7\r\n"), "HD");
    let flags = ["--peer", &source, "--tolerance", "400ms"];
    let said = verify(&address(&server), &flags, 1, &DIFFERENCES.map(|it| it.1));
    assert!(said.contains("elsewhere of database 15: only on the node"), "{said}");
    assert!(said.contains("blank of database 0: different client flags (0 on"), "{said}");
    assert_eq!(said.lines().filter(|it| it.contains(" of database ")).count(), 20, "{said}");

    call(client, &["FUNCTION", "LOAD", &LIBRARY.replace('1', "2")]);
    fill(&server, 0..150, 1);
    let texts = ["library lib: different code", "only counted", "152 only on the node"];
    verify(&address(&server), &flags, 1, &texts);
    verify(&source, &flags, 1, &["is the node itself"]);
}

#[test]
fn keys_that_change_are_compared_again_and_never_pass_unseen() {
    let (peer, server, is_done) = (plain_node(), plain_node(), AtomicBool::new(false));
    let (node, source) = (address(&server), address(&peer));
    let (of_peer, of_node) = (&mut peer.connect(), &mut server.connect());
    run_all(of_peer, &["SET late new", "SET fading 1"]);
    run_all(of_node, &["SET late old", "SET deleted 1"]);
    std::thread::scope(|scope| {
        let flags = ["--peer", &source, "--tolerance", "4s"];
        let node = &node;
        let texts = ["% of 2 keys of the source", "1 keys and 0 libraries equal, 1 gone meanwhile"];
        let run = scope.spawn(move || verify(node, &flags, 0, &texts));
        let has_read = |it: &Server| {
            call(&mut it.connect(), &["INFO", "commandstats"])[0].contains("cmdstat_dump:calls=2")
        };
        server.wait_for("the first comparison", has_read);
        run_all(of_peer, &["PEXPIRE fading 1"]);
        run_all(of_node, &["SET late new", "DEL deleted"]);
        run.join().unwrap();
    });
    run_all(of_peer, &["INCR hot"]);
    let (code, said) = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                run_all(of_peer, &["INCR hot"]);
                std::thread::sleep(std::time::Duration::from_millis(2));
            }
        });
        let outcome = run(&["verify", "--address", &node, "--peer", &source, "--tolerance", "1s"]);
        is_done.store(true, Relaxed);
        outcome
    });
    let line = "key hot of database 0: not compared: it keeps changing";
    assert!(code == Some(2) && said.contains(line), "{said}");
}

#[test]
fn what_the_user_may_not_read_is_not_equal() {
    let Some(peer) = reference::valkey_9(&[]) else { return };
    store_everything(&peer);
    let (server, source) = (plain_node(), address(&peer));
    warm(&server, &["--peer", &source]);
    for (rules, text) in [
        ("-select", "refuses SELECT of database 5"),
        ("-function", "library *: not compared"),
        ("-dump", "key log of database 0: not compared: on the source, a stream needs DUMP"),
        ("resetkeys ~[a-m]*", "key number of database 0: not compared: on the source, NOPERM"),
    ] {
        let login = limited_user(&peer, "verify-login", rules);
        let flags = ["--peer", &source, "--peer-login-file", &login, "--tolerance", "400ms"];
        let said = verify(&address(&server), &flags, 2, &[text, "the comparison is incomplete"]);
        assert!(!said.contains("different"), "{said}");
    }
}

#[test]
fn a_redis_cluster_is_compared_with_all_its_shards() {
    let Some(shards) = redis_cluster("verify-shards") else { return };
    let (server, [one, other]) = (plain_node(), shards.each_ref().map(address));
    let (node, flags) = (address(&server), ["--peer", &one, "--peer", &other]);
    warm(&server, &flags);
    verify(&node, &flags, 0, &["2 keys"]);
    verify(&node, &flags[..2], 1, &[&format!("add --peer {other}")]);
    run_all(&mut server.connect(), &["MSET {a}2 1 {b}2 1", "SELECT 1", "SET a 1"]);
    let flags = [&flags[..], &["--tolerance", "200ms"]].concat();
    verify(&node, &flags, 1, &["2 keys and 0 libraries equal, 3 only on the node\n"]);
}
