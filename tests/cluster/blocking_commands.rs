//! Tests blocking commands through any node: each element reaches exactly one blocked client,
//! whichever node dies.

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::resp::command;
use ringlane_harness::{Client, wait_for};

use crate::THREE_COPIES;

/// Returns the strings and numbers of the next reply, flattened.
fn reply(client: &mut Client) -> Vec<String> {
    let line = client.line();
    match (line.as_bytes()[0], line[1..].parse::<usize>()) {
        (b'*', Ok(count)) => (0..count).flat_map(|_| reply(client)).collect(),
        (b'$', Ok(_)) => vec![client.line()],
        (b'*' | b'$', _) => Vec::new(),
        _ => vec![line],
    }
}

fn send(client: &mut Client, words: &str) {
    client.send(&command(&words.split(' ').collect::<Vec<_>>()));
}

fn ask(client: &mut Client, words: &str) -> Vec<String> {
    send(client, words);
    reply(client)
}

fn blocked(node: &Node) -> usize {
    let mut client = node.client();
    send(&mut client, "INFO clients");
    let count = |line: String| line.strip_prefix("blocked_clients:")?.parse().ok();
    std::iter::repeat_with(|| client.line()).find_map(count).expect("it has no end")
}

/// A client that has begun to wait.
fn waiter(node: &Node, words: &str) -> Client {
    let (before, mut client) = (blocked(node), node.client());
    send(&mut client, words);
    wait_for("a client that waits", || blocked(node) > before);
    client
}

#[test]
fn every_kind_of_wait_is_ended_through_any_node() {
    for flags in [&["--cpus", "{cpu},{cpu}"][..], &THREE_COPIES] {
        let cluster = Cluster::form(3, flags);
        let mut producer = cluster.nodes[0].client();
        for (wait, write, expected) in [
            ("BLPOP a b c 0", "RPUSH c x", "c x"),
            ("BZPOPMAX y z 0", "ZADD z 1 x", "z x 1"),
            ("BLMOVE {t}a {t}b LEFT LEFT 0", "RPUSH {t}a x", "x"),
            ("BLMPOP 0 2 {t}c {t}d LEFT COUNT 2", "RPUSH {t}d x y", "{t}d x y"),
            ("BZMPOP 0 1 z MIN", "ZADD z 1 x", "z x 1"),
            ("XREAD BLOCK 0 STREAMS r s $ 0", "XADD s 1 f v", "s 1-0 f v"),
        ] {
            for node in cluster.up() {
                let mut client = waiter(node, wait);
                ask(&mut producer, write);
                assert_eq!(reply(&mut client).join(" "), expected, "{wait}");
                ask(&mut producer, "DEL s");
            }
        }
        assert!(ask(&mut producer, "BLPOP a b c 0.05").is_empty());
        let refusal = ask(&mut producer, "BLMOVE a b LEFT LEFT 0").remove(0);
        assert!(refusal.starts_with("-CROSSSLOT"), "{refusal}");
        assert!(refusal.ends_with("one {tag}, or see --pinned-databases"), "{refusal}");
    }
}

#[test]
fn workers_at_all_nodes_get_each_job_once() {
    const JOBS: usize = 300;
    let cluster = Cluster::form(3, &THREE_COPIES);
    let work = |(number, mut client): (usize, Client)| {
        let take = ["BLPOP none {q}jobs 0", "BLMOVE {q}jobs {q}taken LEFT LEFT 0"][number % 2];
        std::thread::spawn(move || {
            let jobs = std::iter::repeat_with(|| ask(&mut client, take).pop().expect("a job"));
            let jobs = jobs.take_while(|job| job != "end").map(|job| job.parse().expect(&job));
            jobs.collect::<Vec<usize>>()
        })
    };
    let clients = cluster.up().flat_map(|node| [node.client(), node.client()]);
    let workers: Vec<_> = clients.enumerate().map(work).collect();
    let mut producers: Vec<Client> = cluster.up().map(Node::client).collect();
    let jobs = (0..JOBS).map(|job| job.to_string()).chain(workers.iter().map(|_| "end".into()));
    for (number, job) in jobs.enumerate() {
        let length = ask(&mut producers[number % 3], &format!("RPUSH {{q}}jobs {job}"));
        assert!(length[0].starts_with(':'), "{length:?}");
    }
    let done = workers.into_iter().map(|worker| worker.join().expect("no error"));
    let mut done: Vec<usize> = done.inspect(|own| assert!(own.is_sorted())).flatten().collect();
    done.sort_unstable();
    assert_eq!(done, Vec::from_iter(0..JOBS));
}

#[test]
fn clients_that_have_left_and_nodes_that_have_died_give_up_their_places() {
    let mut cluster = Cluster::form(3, &THREE_COPIES);
    // So many that each node lists some.
    let keys: Vec<String> = (0..12).map(|number| format!("jobs{number}")).collect();
    let wait = |node: usize, key| waiter(&cluster.nodes[node], &format!("BLPOP {key} 0"));
    let [left, _doomed, patient] =
        [2, 1, 0].map(|node| keys.iter().map(|key| wait(node, key)).collect::<Vec<_>>());
    drop(left);
    wait_for("the clients to be missed", || blocked(&cluster.nodes[2]) == 0);
    cluster.nodes[1].kill();
    cluster.wait_state(1, "dead");
    let mut producer = cluster.nodes[2].client();
    for key in &keys {
        assert_eq!(ask(&mut producer, &format!("RPUSH {key} job")), [":1"]);
    }
    for (key, mut client) in keys.iter().zip(patient) {
        assert_eq!(reply(&mut client), [key, "job"]);
    }
}

#[test]
fn a_long_stream_is_read_in_parts_from_a_node_that_has_missed_it() {
    const ENTRIES: usize = 400;
    let mut cluster = Cluster::form(3, &THREE_COPIES);
    cluster.nodes[2].kill();
    cluster.wait_state(2, "dead");
    let (mut writer, value) = (cluster.nodes[0].client(), "v".repeat(4000));
    let add = format!("XADD events MAXLEN 300 * field {value}");
    let ids: Vec<String> = (0..ENTRIES).map(|_| ask(&mut writer, &add).remove(0)).collect();
    cluster.nodes[2].start();
    cluster.wait_ready();
    cluster.nodes[0].kill();
    cluster.wait_state(0, "dead");
    let (mut reader, mut read) = (cluster.nodes[2].client(), vec!["0".to_owned()]);
    while read.last() != ids.last() {
        let last = read.last().expect("it is never empty");
        let words = ask(&mut reader, &format!("XREAD BLOCK 0 STREAMS events {last}"));
        assert_eq!(words[0], "events");
        read.extend(words.into_iter().skip(1).step_by(3));
    }
    assert_eq!(read[1..], ids[ENTRIES - 300..]);
}

#[test]
fn entries_are_removed_with_regard_to_their_groups_through_any_node() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let mut clients: Vec<Client> = cluster.up().map(Node::client).collect();
    for id in 1..=4 {
        ask(&mut clients[0], &format!("XADD jobs {id} job {}", "v".repeat(2000)));
    }
    let steps = [
        ("XGROUP CREATE jobs g 4", "+OK"),
        ("XCLAIM jobs g c 0 1 2 3 FORCE JUSTID", "1-0 2-0 3-0"),
        ("XACKDEL jobs g ACKED IDS 2 2 4", ":1 :-1"),
        ("XDELEX jobs ACKED IDS 1 1", ":2"),
        ("XADD jobs MAXLEN 0 ACKED 5 job last", "5-0"),
        ("XLEN jobs", ":3"),
        ("XTRIM jobs MAXLEN 2 DELREF", ":1"),
        ("XPENDING jobs g", ":1 3-0 3-0 c 1"),
    ];
    for (number, (line, expected)) in steps.into_iter().enumerate() {
        assert_eq!(ask(&mut clients[number % 3], line).join(" "), expected, "{line}");
    }
}

#[test]
fn a_group_delivers_each_entry_once_and_outlives_a_node() {
    const ENTRIES: usize = 120;
    let mut cluster = Cluster::form(3, &THREE_COPIES);
    let mut clients: Vec<Client> = cluster.up().map(Node::client).collect();
    assert_eq!(ask(&mut clients[0], "XGROUP CREATE jobs g 0 MKSTREAM"), ["+OK"]);
    let mut early =
        waiter(&cluster.nodes[1], "XREADGROUP GROUP g early COUNT 1 BLOCK 0 STREAMS jobs >");
    ask(&mut clients[2], "XADD jobs 0-1 job first");
    assert_eq!(reply(&mut early), ["jobs", "0-1", "job", "first"]);
    for number in 1..=ENTRIES {
        let (id, value) = (format!("{number}-0"), "v".repeat(200));
        ask(&mut clients[number % 3], &format!("XADD jobs {id} job {value}"));
        let read = format!("XREADGROUP GROUP g worker{} STREAMS jobs >", number % 2);
        assert_eq!(ask(&mut clients[(number + 1) % 3], &read), ["jobs", &id, "job", &value]);
        if number % 2 == 0 {
            assert_eq!(ask(&mut clients[(number + 2) % 3], &format!("XACK jobs g {id}")), [":1"]);
        }
    }
    cluster.nodes[0].kill();
    cluster.wait_state(0, "dead");
    let client = &mut clients[1];
    assert_eq!(ask(client, "XPENDING jobs g").join(" "), ":61 0-1 119-0 early 1 worker1 60");
    assert_eq!(ask(client, "XAUTOCLAIM jobs g heir 0 0 COUNT 2 JUSTID"), ["3-0", "0-1", "1-0"]);
    let ids = Vec::from_iter((60..400).map(|id| id.to_string())).join(" ");
    assert_eq!(ask(client, &format!("XACK jobs g {ids}")), [":30"]);
    for line in ["MULTI", "XADD jobs 500 job last", "XREADGROUP GROUP g worker1 STREAMS jobs >"] {
        ask(client, line);
    }
    assert_eq!(ask(client, "EXEC"), ["500-0", "jobs", "500-0", "job", "last"]);
    assert_eq!(ask(client, "XGROUP DELCONSUMER jobs g worker1"), [":30"]);
}
