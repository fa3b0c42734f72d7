//! Tests replicated lists, sets, hashes and sorted sets through any node, and while nodes die, join
//! and restart.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use ringlane_harness::cluster::{BOTH_PROTOCOLS, Cluster, Node};
use ringlane_harness::{Client, resp, wait_for};

use crate::restarts::{Disks, strict};
use crate::transactions::{Ending, say};
use crate::{LONG_TIMEOUTS, THREE_COPIES};

const KINDS: [&str; 4] = ["list", "set", "hash", "zset"];

fn ask(client: &mut Client, command: &str) -> Vec<String> {
    say(client, &[command])
}

/// Adds these numbers to the collection `{name}kind` of each kind, a hundred at a time.
fn fill(client: &mut Client, name: &str, numbers: std::ops::Range<usize>) {
    for some in Vec::from_iter(numbers).chunks(100) {
        let words = |each: fn(&usize) -> String| Vec::from_iter(some.iter().map(each)).join(" ");
        let (one, two) = (words(|it| format!("element-{it}")), words(|it| format!("{it} m{it}")));
        for (verb, kind, words) in
            [("RPUSH", 0, &one), ("SADD", 1, &one), ("HSET", 2, &two), ("ZADD", 3, &two)]
        {
            let reported = ask(client, &format!("{verb} {{{name}}}{} {words}", KINDS[kind]));
            assert!(reported[0].starts_with(':'), "{reported:?}");
        }
    }
}

/// Changes each of them by commands that draw by chance, depend on what is there, or set a deadline.
fn stir(client: &mut Client, name: &str) {
    let commands = [
        "LPOP {}list 3",
        "LINSERT {}list BEFORE element-7 new",
        "SPOP {}set 3",
        "HINCRBYFLOAT {}hash sum 0.1",
        "ZPOPMIN {}zset",
        "PEXPIRE {}hash 900000",
    ];
    let commands = commands.map(|it| it.replace("{}", &format!("{{{name}}}")));
    let commands = Vec::from_iter(commands.iter().map(String::as_str));
    commands.iter().for_each(|it| assert!(!ask(client, it)[0].starts_with('-'), "{it}"));
    let reported = say(client, &[&["MULTI"], &commands[..], &commands[..], &["EXEC"]].concat());
    assert!(reported.len() > 12 && !reported[0].starts_with('-'), "{reported:?}");
}

/// All that they hold, and whether the hash expires.
fn contents(client: &mut Client, name: &str) -> Vec<Vec<String>> {
    let commands =
        ["LRANGE {}list 0 -1", "SMEMBERS {}set", "HGETALL {}hash", "ZRANGE {}zset 0 -1 WITHSCORES"];
    let mut all =
        commands.map(|it| ask(client, &it.replace("{}", &format!("{{{name}}}")))).to_vec();
    all[1..3].iter_mut().for_each(|unordered| unordered.sort());
    all.push(vec![(ask(client, &format!("TTL {{{name}}}hash")) == [":-1"]).to_string()]);
    all
}

/// Waits until each node by itself has these contents.
fn await_copies(cluster: &Cluster, name: &str, expected: &[Vec<String>]) {
    for node in cluster.up() {
        let mut client = node.client();
        ask(&mut client, "READONLY");
        wait_for("a copy", || contents(&mut client, name) == expected);
    }
}

fn copied(cluster: &Cluster) -> u64 {
    cluster.up().map(|node| node.stat("collections_copied")).sum()
}

#[test]
fn all_replicas_hold_the_same_and_none_is_sent_a_large_collection() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let mut clients: Vec<_> = cluster.up().map(Node::client).collect();
    for (name, count) in [("small", 20), ("large", 1500)] {
        fill(&mut clients[0], name, 0..count);
        await_copies(&cluster, name, &contents(&mut clients[0], name));
        let copied_before = copied(&cluster);
        stir(&mut clients[1], name);
        let expected = contents(&mut clients[2], name);
        assert_eq!((expected[0].len(), expected[1].len()), (count - 9 + 3, count - 9));
        await_copies(&cluster, name, &expected);
        assert_eq!(copied(&cluster), copied_before);
    }
    for name in ["small", "large"] {
        let expected = contents(&mut clients[0], name);
        for (from, to) in [("hash", "other"), ("other", "hash")] {
            let renamed = ask(&mut clients[1], &format!("RENAME {{{name}}}{from} {{{name}}}{to}"));
            assert_eq!(renamed, ["+OK"]);
        }
        await_copies(&cluster, name, &expected);
        assert!(ask(&mut clients[0], &format!("GET {{{name}}}set"))[0].starts_with("-WRONGTYPE"));
        KINDS.iter().for_each(|kind| _ = ask(&mut clients[2], &format!("DEL {{{name}}}{kind}")));
        await_copies(&cluster, name, &contents(&mut clients[0], "never"));
    }
}

#[test]
fn an_element_of_many_times_the_link_queue_reaches_every_replica() {
    let cluster = Cluster::form(3, &[&THREE_COPIES[..], &LONG_TIMEOUTS, &["-m", "1024"]].concat());
    let element = "x".repeat(48 << 20);
    let mut client = cluster.nodes[0].client();
    client.send(&resp::command(&["RPUSH", "list", &element]));
    assert_eq!(client.line(), ":1");
    for node in cluster.up() {
        let mut client = node.client();
        ask(&mut client, "READONLY");
        wait_for("a copy", || ask(&mut client, "LLEN list") == [":1"]);
    }
}

#[test]
fn a_scan_shows_each_member_whichever_node_each_step_is_sent_to() {
    let cluster = Cluster::form(4, &THREE_COPIES);
    let mut clients: Vec<_> = cluster.up().map(Node::client).collect();
    fill(&mut clients[0], "a", 0..2000);
    let (mut cursor, mut found) = (String::from("0"), std::collections::BTreeSet::new());
    for step in 0..10_000 {
        let mut reported = ask(&mut clients[step % 4], &format!("SSCAN {{a}}set {cursor}"));
        cursor = reported.remove(0);
        found.extend(reported);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!((&*cursor, found.len()), ("0", 2000));
}

#[test]
fn a_transaction_that_is_refused_leaves_large_collections_as_they_were() {
    let flags = [&THREE_COPIES[..], &["--max-item-size", "128k", "--link-queue", "1m"]].concat();
    let cluster = Cluster::form(3, &flags);
    let mut client = cluster.nodes[0].client();
    fill(&mut client, "a", 0..2000);
    let expected = contents(&mut client, "a");
    let changes =
        ["MULTI", "LTRIM {a}list 500 900", "DEL {a}set", "SET {a}zset x", "EXPIRE {a}hash 9"];
    let reported = say(&mut client, &[&changes[..], &["HGETALL {a}hash"; 40], &["EXEC"]].concat());
    assert!(reported[0].contains("nothing was performed"), "{:?}", reported[0]);
    await_copies(&cluster, "a", &expected);
    stir(&mut client, "a");
    await_copies(&cluster, "a", &contents(&mut client, "a"));
}

/// Pushes and pops until `is_over` is set. Returns the expected contents of the queue, in order,
/// and how many of these elements may have been taken by pops that got no reply.
fn work(client: &mut Client, first: usize, is_over: &AtomicBool) -> (VecDeque<String>, usize) {
    let mut held: VecDeque<_> = (0..first).map(|it| format!("element-{it}")).collect();
    let (mut unknown_pushes, mut unknown_pops) = (Vec::new(), 0);
    for number in (first..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let element = format!("element-{number}");
        match ask(client, &format!("RPUSH {{q}}list {element}"))[0].starts_with(':') {
            true => held.push_back(element),
            false => unknown_pushes.push(element),
        }
        let popped = ask(client, "LPOP {q}list").remove(0);
        if popped.starts_with('-') {
            unknown_pops += 1;
        } else if !unknown_pushes.contains(&popped) {
            let skipped = held.iter().position(|it| *it == popped).expect("it is popped once");
            unknown_pops = usize::checked_sub(unknown_pops, skipped).expect("none is lost");
            held.drain(..=skipped);
        }
    }
    (held, unknown_pops)
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn a_busy_queue_moves_to_new_nodes_and_outlives_all_that_had_it() {
    const LENGTH: usize = 10_000;
    for protocol in BOTH_PROTOCOLS {
        let mut cluster = Cluster::form_by(protocol, 3, &THREE_COPIES);
        let (mut client, is_over) = (cluster.nodes[0].client(), AtomicBool::new(false));
        fill(&mut client, "q", 0..LENGTH);
        let others = contents(&mut client, "q").split_off(1);
        let (held, unknown_pops) = std::thread::scope(|scope| {
            let working = scope.spawn(|| work(&mut client, LENGTH, &is_over));
            let end = Ending(&is_over);
            for at in [1, 2] {
                cluster.nodes[at].kill();
                cluster.nodes[at].start();
                cluster.wait_ready();
                let node = &cluster.nodes[at];
                assert!(if node.has_groups() {
                    node.log().contains("copying all keys")
                } else {
                    node.stat("collections_copied") >= 4
                });
            }
            cluster.grow();
            cluster.wait_ready();
            drop(end);
            working.join().expect("it has not failed")
        });
        cluster.nodes[0].kill();
        cluster.wait_state(0, "dead");
        let mut client = cluster.nodes[3].client();
        wait_for("a quorum", || contents(&mut client, "q")[1..] == others);
        let mut list = ask(&mut client, "LRANGE {q}list 0 -1");
        let known: std::collections::HashSet<_> = held.iter().collect();
        list.retain(|element| known.contains(element));
        assert!(held.len() - list.len() <= unknown_pops, "{} of {}", list.len(), held.len());
        assert!(held.iter().skip(held.len() - list.len()).eq(&list));
    }
}

#[test]
fn what_programs_and_scripts_do_to_large_collections_is_on_all_replicas_and_in_their_copies() {
    let flags = [&THREE_COPIES[..], &["--scripts", "on"]].concat();
    let mut cluster = Cluster::form(3, &flags);
    let mut client = cluster.nodes[0].client();
    fill(&mut client, "a", 0..1000);
    let numbers = Vec::from_iter((0..500).map(|it| (it * 100_000).to_string())).join(" ");
    let change = |client: &mut Client, round: usize| {
        for command in [
            "LMOVE {a}list {a}list LEFT RIGHT".into(),
            "SMOVE {a}set {a}other element-5".into(),
            "ZUNIONSTORE {a}union 2 {a}zset {a}set".into(),
            format!("SADD {{a}}numbers {numbers}"),
            format!("HEXPIREAT {{a}}hash 4000000000 FIELDS 1 {round}"),
            format!("XADD {{a}}stream * field {}", "x".repeat(1500)),
            // It comes upon a key after it has changed a large collection, and so is undone once.
            "EVAL return(redis.call('SET','{a}'..redis.call('LPOP',KEYS[1]),1)) 1 {a}list".into(),
        ] {
            let reported = ask(client, &command);
            assert!(!reported[0].starts_with('-'), "{command}: {reported:?}");
        }
    };
    let all = |client: &mut Client| {
        let reads = [
            "ZRANGE {a}union 0 -1 WITHSCORES",
            "SCARD {a}numbers",
            "HEXPIRETIME {a}hash FIELDS 4 0 1 2 3",
            "XRANGE {a}stream - +",
        ];
        [contents(client, "a"), reads.map(|read| ask(client, read)).to_vec()].concat()
    };
    for round in 0..3 {
        change(&mut client, round);
        if round == 1 {
            cluster.nodes[2].kill();
            cluster.nodes[2].start();
            cluster.wait_ready();
        }
        let expected = all(&mut client);
        assert_eq!(expected[0].len(), 999 - round);
        for mut own in cluster.up().map(Node::client) {
            ask(&mut own, "READONLY");
            wait_for("a copy", || all(&mut own) == expected);
        }
    }
}

#[test]
fn a_replica_that_was_stopped_has_the_commands_that_it_missed() {
    let mut cluster = Cluster::form(3, &THREE_COPIES);
    let mut client = cluster.nodes[0].client();
    fill(&mut client, "a", 0..1000);
    await_copies(&cluster, "a", &contents(&mut client, "a"));
    let copied_before = copied(&cluster);
    cluster.nodes[2].freeze();
    cluster.wait_state(2, "dead");
    fill(&mut client, "a", 1000..1500);
    stir(&mut client, "a");
    cluster.nodes[2].resume();
    cluster.wait_ready();
    await_copies(&cluster, "a", &contents(&mut client, "a"));
    assert_eq!(copied(&cluster), copied_before);
}

#[test]
fn collections_outlive_the_end_of_all_nodes_by_a_log_or_in_memory() {
    let logged = strict(&["--log-dir", "--fsync", "always"]);
    for (disks, flags) in [
        (Disks::new("collections"), logged),
        (Disks::in_memory("collections"), strict(&["--memory-dir"])),
    ] {
        let mut cluster = disks.cluster(3, &flags);
        let mut client = cluster.nodes[0].client();
        let mut expected = Vec::new();
        for (name, count) in [("small", 30), ("large", 1000)] {
            fill(&mut client, name, 0..count);
            stir(&mut client, name);
            ask(&mut client, "SAVE");
            stir(&mut client, name);
            expected.push((name, contents(&mut client, name)));
        }
        expected.iter().for_each(|(name, expected)| await_copies(&cluster, name, expected));
        match flags.contains(&"--log-dir") {
            true => cluster.nodes.iter_mut().for_each(Node::kill),
            false => cluster.nodes.iter_mut().for_each(|node| _ = node.leave()),
        }
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_ready();
        expected.iter().for_each(|(name, expected)| await_copies(&cluster, name, expected));
    }
}

#[test]
fn the_only_copy_of_a_collection_moves_to_a_node_that_joins_and_back() {
    let mut cluster = Cluster::form(1, &["--leave-timeout", "1m"]);
    let mut client = cluster.nodes[0].client();
    let names = Vec::from_iter((0..24).map(|it| it.to_string()));
    names
        .iter()
        .for_each(|name| fill(&mut client, name, 0..if name.len() == 1 { 20 } else { 400 }));
    let all = |client: &mut Client| Vec::from_iter(names.iter().map(|it| contents(client, it)));
    let expected = all(&mut client);
    cluster.grow();
    cluster.wait_ready();
    assert!(all(&mut cluster.nodes[1].client()) == expected);
    names.iter().for_each(|name| stir(&mut client, name));
    let expected = all(&mut client);
    assert!(cluster.nodes[1].leave().0.success());
    assert!(all(&mut client) == expected);
}

#[test]
fn fields_expire_on_all_replicas() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let mut clients: Vec<_> = cluster.up().map(Node::client).collect();
    for (name, count) in [("small", 20), ("large", 1500)] {
        fill(&mut clients[0], name, 0..count);
        let hash = format!("{{{name}}}hash");
        for (command, reply) in [
            (format!("HEXPIREAT {hash} 4000000000 FIELDS 2 1 2"), ":1"),
            (format!("HPERSIST {hash} FIELDS 1 2"), ":1"),
            (format!("HPEXPIRE {hash} 1 FIELDS 2 3 4"), ":1"),
        ] {
            assert_eq!(ask(&mut clients[1], &command).last().expect("an answer"), reply);
        }
        wait_for("its end", || ask(&mut clients[2], &format!("HEXISTS {hash} 3")) == [":0"]);
        wait_for("a new field", || ask(&mut clients[2], &format!("HSETNX {hash} 3 new")) == [":1"]);
        let fields = Vec::from_iter((0..count).map(|it| it.to_string())).join(" ");
        let mut readers: Vec<_> = cluster.up().map(Node::client).collect();
        for reader in &mut readers {
            ask(reader, "READONLY");
            let asked = format!("HEXPIRETIME {hash} FIELDS 4 1 2 3 4");
            let expected = [":4000000000", ":-1", ":-1", ":-2"].map(String::from);
            wait_for("a copy", || ask(reader, &asked).ends_with(&expected));
        }
        ask(&mut clients[0], &format!("HPEXPIRE {hash} 1 FIELDS {count} {fields}"));
        for reader in &mut readers {
            wait_for("a sweep", || ask(reader, &format!("EXISTS {hash}")) == [":0"]);
        }
    }
}
