//! Tests commands on large collections through any node: reads, searches and removals that exceed
//! one event-loop iteration or one message between nodes.

use std::io::Read;

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::resp::command;
use ringlane_harness::{Client, wait_for};

use crate::THREE_COPIES;
use crate::restarts::{Disks, strict};
use crate::transactions::say;

/// With [`element`] this makes 2 MB, twice the longest reply that is built in one piece.
const COUNT: usize = 4000;

fn ask(client: &mut Client, command: &str) -> Vec<String> {
    say(client, &[command])
}

fn element(number: usize) -> String {
    format!("{number:0500}")
}

fn fill(client: &mut Client, start: &str, count: usize, words: impl Fn(usize) -> String) {
    for first in (0..count).step_by(500) {
        let words = Vec::from_iter((first..count.min(first + 500)).map(&words));
        let reported = ask(client, &format!("{start} {}", words.join(" ")));
        assert!(reported[0].starts_with(':'), "{reported:?}");
    }
}

fn sorted(mut all: Vec<String>) -> Vec<String> {
    all.sort();
    all
}

/// One copy on three nodes, and three on four: some node has no copy, and some core not the key.
fn clusters() -> impl Iterator<Item = Cluster> {
    let flags = |copies: &[&'static str]| [copies, &["--cpus", "{cpu},{cpu}"]].concat();
    let kinds = [(3, flags(&[])), (4, flags(&THREE_COPIES))];
    kinds.into_iter().map(|(count, flags)| Cluster::form(count, &flags))
}

#[test]
fn long_trims_of_a_stream_reach_every_replica() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let mut client = cluster.nodes[0].client();
    for id in 1..=COUNT {
        ask(&mut client, &format!("XADD log {id} field {}", element(id)));
    }
    ask(&mut client, "XGROUP CREATE log g 0");
    while ask(&mut client, &format!("XREADGROUP GROUP g {:0250} STREAMS log >", 0)).len() > 1 {}
    assert_eq!(ask(&mut client, "XGROUP DESTROY log g"), [":1"]);
    assert_eq!(ask(&mut client, "XTRIM log MAXLEN 1"), [format!(":{}", COUNT - 1)]);
    let left = [format!("{COUNT}-0"), "field".to_owned(), element(COUNT)];
    for mut client in cluster.up().map(Node::client) {
        wait_for("its copy is trimmed", || {
            say(&mut client, &["READONLY", "XRANGE log - +"]) == left
        });
        assert!(ask(&mut client, "XINFO GROUPS log").is_empty());
    }
}

#[test]
fn collections_of_any_size_are_answered_through_every_node() {
    for cluster in clusters() {
        let mut client = cluster.nodes[0].client();
        fill(&mut client, "RPUSH list", COUNT, element);
        fill(&mut client, "SADD set", COUNT, element);
        fill(&mut client, "HSET hash", COUNT, |it| format!("{0} {0}", element(it)));
        fill(&mut client, "ZADD ranking", COUNT, |it| format!("{it} {}", element(it)));
        let all = Vec::from_iter((0..COUNT).map(element));
        let scored = (0..COUNT).rev().flat_map(|it| [element(it), it.to_string()]);
        let (twice, scored) = (sorted([&all[..], &all].concat()), Vec::from_iter(scored));
        for mut client in cluster.up().map(Node::client) {
            assert!(ask(&mut client, "LRANGE list 3 -2") == all[3..COUNT - 1]);
            assert!(sorted(ask(&mut client, "SMEMBERS set")) == all);
            assert!(sorted(ask(&mut client, "HGETALL hash")) == twice);
            assert!(ask(&mut client, "ZREVRANGE ranking 0 -1 WITHSCORES") == scored);
            // Long commands keep their order in a pipeline, even if their reply is skipped.
            client.send(&command(&["CLIENT", "REPLY", "SKIP"]));
            client.send(&command(&["HVALS", "hash"]));
            let mixed = ["HKEYS hash", "LLEN list", "LRANGE list 0 -1", "LINDEX list 7"];
            assert_eq!(say(&mut client, &mixed), [element(7)]);
        }
    }
}

/// Begins to read a list of 32 MB, which is more than sockets hold, through each node.
fn begin_reading(cluster: &Cluster) -> (Vec<Client>, usize) {
    let (mut writer, value) = (cluster.nodes[0].client(), "v".repeat(100_000));
    (0..320).for_each(|_| {
        assert!(ask(&mut writer, &format!("RPUSH list {value}"))[0].starts_with(':'))
    });
    let mut clients = Vec::from_iter(cluster.up().map(Node::client));
    for client in &mut clients {
        client.send(&command(&["LRANGE", "list", "0", "-1"]));
        assert_eq!(client.line(), "*320");
    }
    (clients, 320 * ("$100000\r\n\r\n".len() + value.len()))
}

#[test]
fn a_client_that_does_not_read_holds_up_nobody_and_gets_what_was_there() {
    let flags = [&THREE_COPIES[..], &["-m", "256"]].concat();
    let cluster = Cluster::form(4, &flags);
    let (clients, bytes) = begin_reading(&cluster);
    let mut writer = cluster.nodes[1].client();
    for change in ["LSET list -1 new", "LTRIM list 0 299", "RPUSH list new", "DEL list"] {
        assert!(!ask(&mut writer, change)[0].starts_with('-'), "{change}");
    }
    for mut client in clients {
        assert!(!client.take(bytes).contains(&b'n'));
        assert_eq!(ask(&mut client, "LLEN list"), [":0"]);
    }
}

#[test]
fn a_client_is_closed_in_the_middle_of_an_answer_whose_node_dies() {
    let mut cluster = Cluster::form(2, &["-m", "256"]);
    let (mut clients, bytes) = begin_reading(&cluster);
    let has_it = |node: &Node| ask(&mut node.client(), "DBSIZE") == [":1"];
    let holder = cluster.nodes.iter().position(has_it).expect("one has the key");
    cluster.nodes[holder].kill();
    let (other, mut rest) = (clients.remove(1 - holder), Vec::new());
    let end = other.socket().read_to_end(&mut rest).map(drop).map_err(|error| error.kind());
    assert!(matches!(end, Ok(()) | Err(std::io::ErrorKind::ConnectionReset)), "{end:?}");
    assert!(rest.len() < bytes && !rest.contains(&b'-'), "no error is taken for an element");
    assert_eq!(ask(&mut cluster.nodes[1 - holder].client(), "PING"), ["+PONG"]);
}

/// More than a command may remove, or with [`element`] search, in one turn.
const MANY: usize = 18_000;

/// Fills a list and a sorted set, and takes most of it away again through the nodes of `clients`.
fn search_and_remove(clients: &mut [Client]) {
    fill(&mut clients[0], "RPUSH list", MANY, |it| element(it % 20 / 19 * it));
    fill(&mut clients[0], "ZADD ranking", MANY + 1000, |it| format!("{it} m{it}"));
    fill(&mut clients[0], "RPUSH same", 5000, |_| "x".into());
    let steps = [
        (format!("LPOS list {}", element(MANY - 1)), format!(":{}", MANY - 1)),
        ("LPOS list absent".into(), "$-1".into()),
        (format!("LINSERT list BEFORE {} new", element(MANY - 1)), format!(":{}", MANY + 1)),
        ("LINSERT list BEFORE absent new".into(), ":-1".into()),
        (format!("LREM list 0 {}", element(0)), format!(":{}", MANY / 20 * 19)),
        ("LTRIM list -3 -1".into(), "+OK".into()),
        (format!("ZREMRANGEBYSCORE ranking 2 {}", MANY + 1), format!(":{MANY}")),
        ("ZREMRANGEBYRANK ranking 1 -2".into(), ":998".into()),
        ("LREM same 0 x".into(), ":5000".into()),
        ("EXISTS same".into(), ":0".into()),
        ("RPUSH list last".into(), ":4".into()),
    ];
    for (number, (command, expected)) in steps.into_iter().enumerate() {
        let reported = ask(&mut clients[number % clients.len()], &command);
        assert_eq!(reported, [expected], "{command:.30}");
    }
}

/// Waits until each node, with a copy by itself, shows what is left of that.
fn await_what_is_left(cluster: &Cluster) {
    let list = [element(MANY - 21), "new".into(), element(MANY - 1), "last".into()];
    for mut client in cluster.up().map(Node::client) {
        ask(&mut client, "READONLY");
        wait_for("a copy", || {
            ask(&mut client, "LRANGE list 0 -1") == list
                && ask(&mut client, "ZRANGE ranking 0 -1") == ["m0", &format!("m{}", MANY + 999)]
                && ask(&mut client, "EXISTS same") == [":0"]
        });
    }
}

#[test]
fn searches_and_removals_have_no_limit() {
    for cluster in clusters() {
        search_and_remove(&mut Vec::from_iter(cluster.up().map(Node::client)));
        await_what_is_left(&cluster);
    }
}

#[test]
fn long_removals_take_place_or_are_undone_with_their_transaction_or_script() {
    // An unoptimised build on a busy host takes seconds.
    let flags = [&THREE_COPIES[..], &["-I", "1m", "--operation-timeout", "60s"]].concat();
    let cluster = Cluster::form(3, &flags);
    let mut client = cluster.nodes[0].client();
    fill(&mut client, "ZADD {a}ranking", MANY + 2, |it| format!("{it} m{it}"));
    fill(&mut client, "RPUSH {a}same", MANY, |_| "x".into());
    fill(&mut client, "RPUSH {a}long", COUNT, element);
    let removals = ["MULTI", "ZREMRANGEBYRANK {a}ranking 1 -2", "LREM {a}same 0 x"];
    let too_long = ["LRANGE {a}long 0 1500"; 8];
    let reported = say(&mut client, &[&removals[..], &too_long, &["EXEC"]].concat());
    assert!(reported[0].contains("nothing was performed"), "{:.80}", reported[0]);
    let reported = say(&mut client, &[&removals[..], &["RPUSH {a}same y", "EXEC"]].concat());
    assert_eq!(reported, [format!(":{MANY}"), format!(":{MANY}"), ":1".into()]);
    let script = "return{redis.call('LREM',KEYS[1],0,ARGV[1]),redis.call('LPOS',KEYS[1],ARGV[2])}";
    let script = format!("EVAL {script} 1 {{a}}long {} {}", element(7), element(COUNT - 1));
    assert_eq!(ask(&mut client, &script), [":1".into(), format!(":{}", COUNT - 2)]);
    for mut client in cluster.up().map(Node::client) {
        ask(&mut client, "READONLY");
        wait_for("a copy", || {
            ask(&mut client, "ZCARD {a}ranking") == [":2"]
                && ask(&mut client, "LRANGE {a}same 0 -1") == ["y"]
                && ask(&mut client, "LINDEX {a}long 7") == [element(8)]
        });
    }
}

#[test]
fn long_removals_are_replayed_from_the_log() {
    let disks = Disks::new("removals");
    let mut cluster = disks.cluster(3, &strict(&["--log-dir", "--fsync", "always"]));
    search_and_remove(&mut Vec::from_iter(cluster.up().map(Node::client)));
    await_what_is_left(&cluster);
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    await_what_is_left(&cluster);
}

#[test]
fn nobody_sees_a_part_of_a_long_removal() {
    for cluster in clusters() {
        let mut clients = Vec::from_iter(cluster.up().map(Node::client));
        fill(&mut clients[0], "ZADD ranking", 6000, |it| format!("{it} m{it}"));
        let mut remover = cluster.nodes[0].client();
        remover.send(&command(&["ZREMRANGEBYRANK", "ranking", "0", "4999"]));
        let mut added = 0;
        wait_for("the removal", || {
            let client = added % clients.len();
            added += 1;
            let client = &mut clients[client];
            assert_eq!(ask(client, &format!("ZADD ranking inf new{added}")), [":1"]);
            let left = ask(client, "ZCOUNT ranking 0 6000");
            assert!(left == [":6000"] || left == [":1000"], "{left:?}");
            left == [":1000"]
        });
        assert_eq!(remover.line(), ":5000");
        assert_eq!(ask(&mut remover, "ZCARD ranking"), [format!(":{}", 1000 + added)]);
    }
}
