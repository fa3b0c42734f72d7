//! Tests transactions on replicated keys, through any node and while nodes die and join.

use std::sync::atomic::{AtomicBool, Ordering};

use ringlane_harness::cluster::Cluster;
use ringlane_harness::resp::command;
use ringlane_harness::{Client, wait_for};

use crate::{LONG_TIMEOUTS, THREE_COPIES};

const BANKS: usize = 8;

/// Sends commands with space-separated arguments, and returns the lines of the last reply, without
/// length lines.
pub fn say(client: &mut Client, commands: &[&str]) -> Vec<String> {
    let encoded = |line: &&str| command(&line.split(' ').collect::<Vec<_>>());
    client.send(&commands.iter().map(encoded).collect::<Vec<_>>().concat());
    commands.iter().map(|_| reply(client)).last().expect("there is a command")
}

fn reply(client: &mut Client) -> Vec<String> {
    let line = client.line();
    match (line.as_bytes()[0], line[1..].parse::<usize>()) {
        (b'*', Ok(count)) => (0..count).flat_map(|_| reply(client)).collect(),
        (b'$', Ok(_)) => vec![client.line()],
        _ => vec![line],
    }
}

/// Moves a coin between the two accounts of a bank. Returns the new balances, if the reply has
/// them.
fn transfer(client: &mut Client, bank: usize) -> Option<(i64, i64)> {
    let (take, give) = (format!("DECR {{{bank}}}from"), format!("INCR {{{bank}}}to"));
    let reported = say(client, &["MULTI", &take, &give, "EXEC"]);
    let number = |at: usize| reported.get(at)?.strip_prefix(':')?.parse().ok();
    number(0).zip(number(1))
}

#[test]
fn clients_of_all_nodes_see_each_transaction_whole_and_lose_none() {
    let flags = [&THREE_COPIES[..], &["--cpus", "{cpu},{cpu}"]].concat();
    let cluster = Cluster::form(4, &flags);
    let clients: Vec<Client> = cluster.up().map(|node| node.client()).collect();
    let count = |mut client: Client| {
        let moved = (0..200).filter_map(|round| transfer(&mut client, round % BANKS));
        moved.inspect(|(from, to)| assert_eq!(-from, *to)).count() as i64
    };
    let acknowledged: i64 = std::thread::scope(|scope| {
        let running: Vec<_> =
            clients.into_iter().map(|it| scope.spawn(move || count(it))).collect();
        running.into_iter().map(|it| it.join().expect("it has not failed")).sum()
    });
    let mut client = cluster.nodes[0].client();
    let held = |bank| say(&mut client, &[&format!("GET {{{bank}}}to")])[0].parse::<i64>().unwrap();
    let moved: i64 = (0..BANKS).map(held).sum();
    assert!(acknowledged > 700 && (acknowledged..=800).contains(&moved), "{acknowledged}, {moved}");
}

#[test]
fn a_write_through_another_node_spoils_a_watched_transaction() {
    let cluster = Cluster::form(4, &THREE_COPIES);
    let (mut watcher, mut other) = (cluster.nodes[0].client(), cluster.nodes[3].client());
    for tag in 0..20 {
        let (key, beside) = (format!("{{{tag}}}key"), format!("{{{tag}}}beside"));
        assert_eq!(say(&mut watcher, &[&format!("WATCH {key}")]), ["+OK"]);
        if tag % 2 == 1 {
            cluster.nodes[2].client().store(&key, b"by memcached");
        }
        let reported = say(&mut watcher, &["MULTI", &format!("SET {beside} mine"), "EXEC"]);
        assert_eq!(reported, [["+OK"], ["*-1"]][tag % 2]);
        let renamed = say(&mut other, &[&format!("RENAME {beside} {key}")]);
        assert_eq!(renamed, [["+OK"], ["-ERR no such key"]][tag % 2]);
        let found = say(&mut watcher, &[&format!("MGET {key} {beside}")]);
        assert_eq!(found, [["mine", "by memcached"][tag % 2], "$-1"]);
    }
}

#[test]
fn acknowledged_transactions_outlive_a_death_and_a_join() {
    let mut cluster = Cluster::form(4, &THREE_COPIES);
    let (mut client, is_over) = (cluster.nodes[0].client(), AtomicBool::new(false));
    let work = || {
        let mut last = [(0, 0); BANKS];
        for bank in (0..BANKS).cycle().take_while(|_| !is_over.load(Ordering::Relaxed)) {
            if let Some((from, to)) = transfer(&mut client, bank) {
                assert!(from < last[bank].0 && to > last[bank].1, "{from}, {to} after {last:?}");
                last[bank] = (from, to);
            }
        }
        assert!(last.iter().all(|(_, to)| *to > 0), "{last:?}");
    };
    std::thread::scope(|scope| {
        scope.spawn(work);
        // Also if this thread fails.
        let _end = Ending(&is_over);
        cluster.grow();
        cluster.wait_ready();
        cluster.nodes[1].kill();
        cluster.wait_state(1, "dead");
        let mut other = cluster.nodes[4].client();
        (0..BANKS).for_each(|bank| wait_for("a transfer", || transfer(&mut other, bank).is_some()));
    });
}

/// Raises a flag when it is dropped.
pub struct Ending<'f>(pub &'f AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn keys_of_several_tags_are_executed_tag_by_tag_where_that_is_allowed() {
    let flags = [&THREE_COPIES[..], &["--cpus", "{cpu},{cpu}", "--split-transactions"]].concat();
    let cluster = Cluster::form(4, &flags);
    let mut client = cluster.nodes[0].client();
    let value = |key: usize| key.to_string().repeat(if key % 100 == 7 { 50_000 } else { 1 });
    let both = |key| [format!("SET key{key} {}", value(key)), format!("GET key{key}")];
    let commands: Vec<String> = (0..500).flat_map(both).collect();
    let commands = ["MULTI"].into_iter().chain(commands.iter().map(|it| &it[..])).chain(["EXEC"]);
    let reported = say(&mut client, &commands.collect::<Vec<_>>());
    assert!(reported == (0..500).flat_map(|key| ["+OK".into(), value(key)]).collect::<Vec<_>>());
    let reported = say(&mut client, &["WATCH a", "MULTI", "SET b 1", "EXEC"]);
    assert!(reported[0].starts_with("-CROSSSLOT "), "{reported:?}");
}

#[test]
fn a_value_of_the_largest_size_reaches_all_nodes_alone_and_in_a_transaction() {
    let cluster = Cluster::form(4, &[&THREE_COPIES[..], &["-I", "1m"]].concat());
    let (key, value) = ("k".repeat(200), "v".repeat(1 << 20));
    let (set, get) = (format!("SET {key} {value}"), format!("GET {key}"));
    let mut client = cluster.nodes[0].client();
    for commands in [&[&set[..]][..], &[&format!("DEL {key}"), "MULTI", &set, "EXEC"]] {
        assert_eq!(say(&mut client, commands), ["+OK"]);
        for node in cluster.up() {
            assert!(say(&mut node.client(), &[&get]) == [&value[..]]);
        }
    }
    assert!(say(&mut client, &[&format!("{set}v")])[0].starts_with("-ERR string exceeds"));
}

#[test]
fn a_watched_key_that_comes_and_goes_through_another_node_has_changed() {
    let cluster = Cluster::form(4, &THREE_COPIES);
    let (mut watcher, mut other) = (cluster.nodes[0].client(), cluster.nodes[3].client());
    for round in 0..24 {
        let key = format!("{{{}}}key", round / 4);
        assert_eq!(say(&mut watcher, &[&format!("WATCH {key}")]), ["+OK"]);
        if round % 2 == 1 {
            assert_eq!(say(&mut other, &[&format!("SET {key} 1")]), ["+OK"]);
            assert_eq!(say(&mut other, &[&format!("DEL {key}")]), [":1"]);
        }
        let reported = say(&mut watcher, &["MULTI", &format!("SET {key}:beside mine"), "EXEC"]);
        assert_eq!(reported, [["+OK"], ["*-1"]][round % 2]);
    }
}

#[test]
fn mset_and_del_on_one_tag_are_atomic() {
    let cluster = Cluster::form(4, &[&THREE_COPIES[..], &LONG_TIMEOUTS, &["-I", "1m"]].concat());
    let keys = Vec::from_iter((0..40).map(|number| format!("{{t}}{number}")));
    let work = |mut client: Client, value: usize| {
        let pairs = Vec::from_iter(keys.iter().map(|key| format!("{key} {value}")));
        for _ in 0..50 {
            say(&mut client, &[&format!("MSET {}", pairs.join(" "))]);
            let values = say(&mut client, &["MULTI", &format!("MGET {}", keys.join(" ")), "EXEC"]);
            assert!(values.iter().all(|it| *it == values[0]), "{values:?}");
            let deleted = say(&mut client, &[&format!("DEL {}", keys.join(" "))]);
            assert!(deleted == [":0"] || deleted == [":40"], "{deleted:?}");
        }
    };
    std::thread::scope(|scope| {
        for (value, client) in cluster.up().map(|node| node.client()).enumerate() {
            scope.spawn(move || work(client, value));
        }
    });
    let client = &mut cluster.nodes[0].client();
    let too_long = format!("MSET {{t}}a 1 {{t}}b {}", "x".repeat((1 << 20) + 1));
    assert!(say(client, &[&too_long])[0].starts_with("-ERR"));
    assert_eq!(say(client, &["EXISTS {t}a"]), [":0"]);
    let nested = ["MULTI", "MSET {t}a 1 {t}b 2", "UNLINK {t}a {t}b {t}a", "EXEC"];
    assert_eq!(say(client, &nested), ["+OK", ":2"]);
}

#[test]
fn del_of_more_data_than_a_transaction_holds_deletes_key_by_key() {
    let flags = [&THREE_COPIES[..], &LONG_TIMEOUTS, &["--operation-memory", "16MiB"]].concat();
    let cluster = Cluster::form(3, &[&flags[..], &["-I", "1m"]].concat());
    let client = &mut cluster.nodes[0].client();
    let keys = Vec::from_iter((0..120).map(|number| format!("{{t}}{number}")));
    for key in &keys {
        assert_eq!(say(client, &[&format!("SET {key} {}", "x".repeat(100_000))]), ["+OK"]);
    }
    let delete = format!("DEL {}", keys.join(" "));
    assert!(say(client, &["MULTI", &delete, "EXEC"])[0].ends_with("nothing was performed"));
    assert_eq!(say(client, &[&delete]), [":120"]);
}
