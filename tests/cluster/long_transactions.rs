//! Tests transactions, multi-collection commands and Lua scripts that run for many event-loop
//! iterations: their effects must be atomic at the coordinator and at the replicas.

use std::sync::atomic::{AtomicBool, Ordering};

use ringlane_harness::cluster::{BOTH_PROTOCOLS, Cluster, Node};
use ringlane_harness::{Client, wait_for};

use crate::scripting::run;
use crate::transactions::{Ending, say};
use crate::{LONG_TIMEOUTS, THREE_COPIES};

/// However slow the machine is, nothing here is to fail for its time.
const FLAGS: [&str; 6] = ["--scripts", "on", "--script-time-limit", "60s", "-m", "256"];
const ONE_COPY: [&str; 2] = ["--replicas", "1"];

fn form(copies: &[&str]) -> Cluster {
    Cluster::form(3, &[copies, &FLAGS, &LONG_TIMEOUTS].concat())
}

fn ask(client: &mut Client, command: &str) -> String {
    say(client, &[command]).join(" ")
}

fn wait_for_copies(cluster: &Cluster, read: &str, expected: &str) {
    for node in cluster.up() {
        wait_for(read, || say(&mut node.client(), &["READONLY", read]).join(" ") == expected);
    }
}

#[test]
fn results_and_copies_are_larger_than_any_message() {
    let cluster = form(&THREE_COPIES);
    let client = &mut cluster.nodes[0].client();
    let filling =
        "for i = 1, ARGV[2] do redis.call(ARGV[1], KEYS[1], i .. string.rep('.', ARGV[3])) end";
    run(client, "EVAL", filling, "1 {a}set SADD 20000 8");
    run(client, "EVAL", filling, "1 {a}list RPUSH 3000 4000");
    for (command, reply) in [
        ("SUNIONSTORE {a}union {a}set {a}none", ":20000"),
        ("ZUNIONSTORE {a}scores 2 {a}set {a}union", ":20000"),
        ("SORT {a}set ALPHA STORE {a}sorted", ":20000"),
        ("EXPIRE {a}list 100000", ":1"),
        ("COPY {a}list {a}copy", ":1"),
        ("COPY {a}list {a}copy", ":0"),
        ("RENAME {a}copy {a}union", "+OK"),
    ] {
        assert_eq!(ask(client, command), reply, "{command}");
    }
    wait_for_copies(&cluster, "ZCOUNT {a}scores 2 2", ":20000");
    wait_for_copies(&cluster, "LINDEX {a}sorted 19999", "9999........");
    wait_for_copies(&cluster, "LINDEX {a}union 2999", &format!("3000{:.<4000}", ""));
    wait_for_copies(&cluster, "EXISTS {a}copy", ":0");
    assert_eq!(ask(client, "PERSIST {a}union"), ":1");
}

/// Scripts make a counter odd, write a thousand keys, and make it even again. Others read and write meanwhile.
fn nobody_sees_a_part(copies: &[&str]) {
    let cluster = form(copies);
    let script = "local n = redis.call('incr', KEYS[1])
        for i = 1, 1000 do redis.call('set', KEYS[1] .. i, n + 1) redis.call('rpush', KEYS[2], i) end
        return redis.call('incr', KEYS[1])";
    // A `READONLY` miss asks the other replicas. If the first one replies late, the next write goes
    // to a second coordinator, and a conflict between the two can leave an outcome unknown. With
    // the keys on every replica from the start, one node coordinates however slow the machine is.
    let push = "RPUSH {n}log 0 1 2 3 4 5 6 7 8 9";
    let others = if copies == ONE_COPY { ":0" } else { ":2" };
    assert_eq!(say(&mut cluster.nodes[0].client(), &["INCRBY {n} 0", push, "WAIT 2 0"]), [others]);
    let is_over = AtomicBool::new(false);
    let look = |node: &Node| {
        let (mut client, mut pushed) = (node.client(), 0);
        ask(&mut client, "READONLY");
        while !is_over.load(Ordering::Relaxed) {
            let seen = ask(&mut client, "GET {n}");
            assert!(seen.parse::<u32>().is_ok_and(|it| it.is_multiple_of(2)), "{seen}");
            assert!(ask(&mut client, "LLEN {n}log").ends_with('0'));
            let length = ask(&mut node.client(), push);
            assert!(length.ends_with('0'), "{length}");
            pushed += 10;
        }
        pushed
    };
    let pushed: usize = std::thread::scope(|scope| {
        let looking: Vec<_> = cluster.up().map(|node| scope.spawn(|| look(node))).collect();
        let end = Ending(&is_over);
        for round in 1..=6 {
            let client = &mut cluster.nodes[round % 3].client();
            assert_eq!(run(client, "EVAL", script, "2 {n} {n}log"), [format!(":{}", 2 * round)]);
        }
        drop(end);
        looking.into_iter().map(|it| it.join().expect("it has seen no part")).sum()
    });
    wait_for_copies(&cluster, "LLEN {n}log", &format!(":{}", 6010 + pushed));
    wait_for_copies(&cluster, "GET {n}1000", "12");
    assert!(cluster.up().map(|node| node.stat("transactions_sliced")).sum::<u64>() >= 6);
}

#[test]
fn nobody_sees_a_part_of_a_long_script_at_any_replica() {
    nobody_sees_a_part(&THREE_COPIES);
}

#[test]
fn nobody_sees_a_part_of_a_long_script_where_keys_have_one_copy() {
    nobody_sees_a_part(&ONE_COPY);
}

#[test]
fn other_tags_are_served_while_a_script_runs() {
    let cluster = form(&THREE_COPIES);
    let holds = |node: &&Node| node.stat("transactions_sliced") > 0;
    std::thread::scope(|scope| {
        let endless = || run(&mut cluster.nodes[0].client(), "EVAL", "while true do end", "1 {s}");
        let script = scope.spawn(endless);
        wait_for("its second slice", || cluster.up().any(|node| holds(&node)));
        let client = &mut cluster.up().find(holds).expect("it was found").client();
        for key in 0..50 {
            assert_eq!(ask(client, &format!("INCR other{key}")), ":1");
        }
        wait_for("its end", || ask(client, "SCRIPT KILL") == "+OK");
        assert!(script.join().expect("it is answered")[0].contains("killed"));
    });
}

#[test]
fn a_script_that_never_settles_on_its_keys_times_out_where_one_replica_is_a_read_quorum() {
    for protocol in BOTH_PROTOCOLS {
        let flags =
            "--replicas 2 --write-quorum 2 --read-quorum 1 --scripts on --operation-timeout 3s";
        let cluster = Cluster::form_by(protocol, 2, &Vec::from_iter(flags.split(' ')));
        let client = &mut cluster.nodes[0].client();
        let members = Vec::from_iter((0..100).map(|it| it.to_string())).join(" ");
        wait_for("the set", || ask(client, &format!("SADD {{r}} {members}")).starts_with(':'));
        let script = "return redis.call('incr', '{r}' .. table.concat(redis.call('srandmember', KEYS[1], -9)))";
        // A leader has all keys, and runs the script only once.
        let (reply, keys) = if cluster.nodes[0].has_groups() { (":1", ":2") } else { ("-", ":1") };
        assert!(run(client, "EVAL", script, "1 {r}")[0].starts_with(reply));
        for node in &cluster.nodes {
            assert_eq!(ask(&mut node.client(), "DBSIZE"), keys);
        }
    }
}

#[test]
fn a_collection_that_expires_under_a_step_is_no_lack_of_memory() {
    let cluster = form(&THREE_COPIES);
    let client = &mut cluster.nodes[0].client();
    let filling = format!("RPUSH {{e}} {}", ["x"; 5000].join(" "));
    for step in ["COPY {e} {e}copy REPLACE", "LREM {e} 0 x"] {
        (0..10).for_each(|_| assert!(ask(client, &filling).starts_with(':')));
        ask(client, "PEXPIRE {e} 15");
        let reported = say(client, &["MULTI", step, "EXEC"]).join(" ");
        assert!([":0", ":1", ":50000"].contains(&&*reported), "{step}: {reported}");
        ask(client, "DEL {e}");
    }
}

#[test]
fn what_needs_too_many_keys_or_too_much_memory_is_undone() {
    for protocol in BOTH_PROTOCOLS {
        let cluster = Cluster::form_by(
            protocol,
            3,
            &[&THREE_COPIES[..], &["--link-queue", "1m", "-I", "1m"], &FLAGS, &LONG_TIMEOUTS]
                .concat(),
        );
        let client = &mut cluster.nodes[0].client();
        run(client, "EVAL", "for i = 1, 2000 do redis.call('rpush', KEYS[1], i) end", "1 {u}");
        // An entry of the log need not fit into the queue of a link.
        let limits = if cluster.nodes[0].has_groups() { 1 } else { 2 };
        for rest in [
            "for i = 1, 20000 do redis.call('get', KEYS[1] .. i) end",
            "for i = 1, 20 do redis.call('set', KEYS[1] .. i, string.rep('x', 100000)) end",
        ]
        .into_iter()
        .take(limits)
        {
            let reported =
                run(client, "EVAL", &format!("redis.call('ltrim', KEYS[1], 5, 9) {rest}"), "1 {u}");
            assert!(reported[0].contains("too much: nothing was performed"), "{reported:?}");
            assert_eq!([ask(client, "LLEN {u}"), ask(client, "EXISTS {u}1")], [":2000", ":0"]);
        }
    }
}
