//! Tests numbered databases in a cluster: the same key in several databases, through any node,
//! wherever the key is stored.

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::resp::command;
use ringlane_harness::{Client, wait_for};
use ringlane_protocol::compact::client::Frame;
use ringlane_protocol::compact::{Opcode, Status};

use crate::THREE_COPIES;
use crate::compact_protocol;

const KEYS: usize = 40;
/// The first, which memcached's protocols use, and others.
const DATABASES: [u8; 3] = [0, 5, 15];

const PINNED: [&str; 4] = ["--pinned-databases", "4-5", "--cpus", "{cpu},{cpu}"];

/// Sends a Redis command and returns the reply: its line, or its bulk string.
fn ask(client: &mut Client, words: &[&str]) -> String {
    client.send(&command(words));
    let head = client.line();
    match head.strip_prefix('$').map(|bytes| bytes.parse::<usize>()) {
        Some(Ok(bytes)) => {
            let value = client.take(bytes + 2);
            String::from_utf8_lossy(&value[..bytes]).into_owned()
        }
        _ => head,
    }
}

fn select(client: &mut Client, database: u8) {
    assert_eq!(ask(client, &["SELECT", &database.to_string()]), "+OK");
}

/// The keys, of which one is longer than memcached's protocols allow.
fn key(number: usize) -> String {
    if number == 0 { "long".repeat(10_000) } else { format!("key{number}") }
}

/// Each database has its own value of each key, whichever node is asked.
fn all_are_there(cluster: &Cluster, databases: &[u8]) {
    for node in cluster.up() {
        let mut client = node.client();
        for database in databases {
            select(&mut client, *database);
            for number in 0..KEYS {
                let value = ask(&mut client, &["GET", &key(number)]);
                assert_eq!(value, format!("{database}.{number}1"), "through {}", node.id);
            }
        }
    }
}

fn store(cluster: &Cluster) {
    for database in DATABASES {
        let mut clients: Vec<Client> = cluster.up().map(|node| node.client()).collect();
        clients.iter_mut().for_each(|client| select(client, database));
        let count = clients.len();
        for number in 0..KEYS {
            let value = format!("{database}.{number}");
            let set = ["SET", &key(number), &value];
            assert_eq!(ask(&mut clients[number % count], &set), "+OK");
            // Computed from what is there, by whichever node coordinates it.
            let longer = format!(":{}", value.len() + 1);
            let append = ["APPEND", &key(number), "1"];
            assert_eq!(ask(&mut clients[(number + 1) % count], &append), longer);
        }
    }
}

#[test]
fn every_database_works_through_every_node_and_a_flush_takes_one() {
    for flags in [&[][..], &THREE_COPIES, &PINNED] {
        let cluster = Cluster::form(3, flags);
        store(&cluster);
        all_are_there(&cluster, &DATABASES);
        let mut memcached = cluster.nodes[1].client();
        assert_eq!(memcached.fetch("key7").as_deref(), Some(&b"0.71"[..]));
        let mut client = cluster.nodes[2].client();
        select(&mut client, 5);
        assert_eq!(ask(&mut client, &["FLUSHDB"]), "+OK");
        for number in 0..KEYS {
            assert_eq!(ask(&mut client, &["GET", &key(number)]), "$-1");
        }
        for node in &cluster.nodes {
            let mut client = node.client();
            select(&mut client, 5);
            // Other nodes hear of it a moment later.
            wait_for("the flush", || {
                (0..KEYS).all(|number| ask(&mut client, &["GET", &key(number)]) == "$-1")
            });
        }
        all_are_there(&cluster, &[0, 15]);
        assert_eq!(ask(&mut client, &["FLUSHALL"]), "+OK");
        select(&mut client, 15);
        assert_eq!(ask(&mut client, &["GET", "key7"]), "$-1");
    }
}

#[test]
fn all_databases_move_to_nodes_that_join_and_from_nodes_that_leave_or_die() {
    let flags = ["--leave-timeout", "20s", "--pinned-databases", "15"];
    let mut cluster = Cluster::form(2, &flags);
    store(&cluster);
    cluster.grow();
    all_are_there(&cluster, &DATABASES);
    cluster.wait_ready();
    all_are_there(&cluster, &DATABASES);
    cluster.nodes[1].leave();
    cluster.wait_ready();
    all_are_there(&cluster, &DATABASES);

    let mut cluster = Cluster::form(3, &THREE_COPIES);
    cluster.nodes[1].kill();
    cluster.wait_state(1, "dead");
    // The third copies are hints until the node is back.
    store(&cluster);
    cluster.nodes[1].start();
    cluster.wait_ready();
    all_are_there(&cluster, &DATABASES);
}

#[test]
fn the_compact_protocol_selects_databases_of_a_cluster() {
    let cluster = Cluster::form(3, &[]);
    let mut clients: Vec<compact_protocol::Client> =
        cluster.up().map(compact_protocol::Client::of).collect();
    for database in DATABASES {
        let select = Frame { value: &[database], ..Frame::new(Opcode::Select, 1) };
        for client in &mut clients {
            client.demand(Status::Ok, select);
        }
        for number in 0..KEYS as u8 {
            let (key, value) = ([b'k', number], [database, number]);
            let set = Frame { key: &key, value: &value, ..Frame::new(Opcode::Set, 2) };
            clients[0].demand(Status::Ok, set);
            let get = Frame { key: &key, ..Frame::new(Opcode::Get, 3) };
            for client in &mut clients {
                assert_eq!(client.demand(Status::Ok, get).value, value);
            }
        }
    }
}

#[test]
fn a_pinned_database_is_on_one_node_and_takes_transactions_on_any_keys() {
    let cluster = Cluster::form(3, &PINNED);
    store(&cluster);
    let mut sizes = Vec::new();
    for node in cluster.up() {
        let mut client = node.client();
        select(&mut client, 5);
        assert_eq!(ask(&mut client, &["MULTI"]), "+OK");
        for number in 1..KEYS {
            assert_eq!(ask(&mut client, &["STRLEN", &key(number)]), "+QUEUED");
        }
        assert_eq!(ask(&mut client, &["EXEC"]), format!("*{}", KEYS - 1));
        (1..KEYS).for_each(|number| assert_eq!(client.line(), [":4", ":5"][number.min(10) / 10]));
        assert_eq!(ask(&mut client, &["RENAME", "key1", "other"]), "+OK");
        assert_eq!(ask(&mut client, &["RENAME", "other", "key1"]), "+OK");
        assert!(ask(&mut client, &["MOVE", "key1", "1"]).starts_with("-CROSSSLOT"));
        assert_eq!(ask(&mut client, &["DBSIZE"]), format!(":{KEYS}"));
        sizes.push(client.info("keyspace").contains(&format!(":keys={KEYS},")));
    }
    sizes.sort();
    assert_eq!(sizes, [false, false, true], "one node has the keys");

    let mut other = Node::new("other", Some(&cluster.nodes[0]), &["--pinned-databases", "5"]);
    other.start();
    wait_for("the refusal", || cluster.nodes[0].log().contains("pinned databases or backed"));
}

#[test]
fn with_all_databases_pinned_every_protocol_and_script_uses_any_key_of_database_0() {
    use_any_key_of_database_0("all", true);
}

#[test]
fn pinning_only_database_0_gives_a_strict_cluster_a_leader_too() {
    use_any_key_of_database_0("0", true);
}

#[test]
fn pinning_only_database_0_allows_the_same_without_a_leader() {
    use_any_key_of_database_0("0", false);
}

fn use_any_key_of_database_0(pinned: &str, is_strict: bool) {
    let mut flags = vec!["--pinned-databases", pinned, "--cpus", "{cpu},{cpu}"];
    flags.extend((!is_strict).then_some("--stand-ins"));
    let mut cluster = Cluster::form(4, &[&THREE_COPIES[..], &flags].concat());
    let long = vec![b'v'; 300_000];
    cluster.nodes[0].client().store("long", &long);
    (1..KEYS).for_each(|number| cluster.nodes[number % 4].client().store(&key(number), b"1"));
    let script = "for _, key in ipairs(redis.call('KEYS', 'key*')) do redis.call('INCR', key) end \
                  return redis.call('GET', 'key7')";
    for (node, expected) in cluster.up().zip(2..) {
        assert_eq!(ask(&mut node.client(), &["EVAL", script, "0"]), expected.to_string());
    }

    let holders = Vec::from_iter(
        cluster.up().filter(|it| it.client().stats()["curr_items"] != "0").map(|it| &*it.id),
    );
    assert_eq!(holders.len(), 3);
    let shown = crate::admin::shown(&cluster.nodes[0], &["ring", "a", "b", "c", "d"]);
    for line in shown.lines() {
        let mut named = Vec::from_iter(line.split_whitespace().skip(2));
        named.sort_unstable();
        assert_eq!(named, holders, "{shown}");
    }

    let first = shown.split_whitespace().nth(2).expect("the first replica").to_owned();
    let status = crate::admin::shown(&cluster.nodes[0], &["status"]);
    assert_eq!(status.contains(&format!("leader: {first}")), is_strict, "{status}");
    for spare in cluster.up().filter(|it| is_strict && !holders.contains(&&*it.id)) {
        assert_eq!(spare.view()[&format!("member:{}:share", spare.id)], "0.0000");
        assert!(crate::admin::refused(spare, &["promote", &spare.id]).contains("holds no keys"));
    }
    cluster.nodes.iter_mut().find(|it| it.id == first).expect("a node").kill();
    for node in cluster.up() {
        wait_for("the failover", || ask(&mut node.client(), &["GET", "key1"]) == "5");
        assert!(node.client().fetch("long").is_some_and(|it| it == long));
    }
}
