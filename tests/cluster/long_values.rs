//! Tests many concurrent long values between nodes that are healthy, slow or hung.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{Client, wait_for};
use socket2::{Domain, Socket, Type};

use crate::{LONG_TIMEOUTS, THREE_COPIES};

/// A value just below the default limit of items.
const LONG: usize = (1 << 20) - 200;

fn value(key: &str) -> Vec<u8> {
    let mut value = key.as_bytes().repeat(LONG.div_ceil(key.len()));
    value.truncate(LONG);
    value
}

/// Returns the reply to `get`: the value, or the line that was sent instead.
fn get(client: &mut Client, key: &str) -> Vec<u8> {
    client.send(format!("get {key}\r\n").as_bytes());
    let head = client.line();
    let Some(bytes) = head.strip_prefix("VALUE ").and_then(|rest| rest.split(' ').nth(2)) else {
        return head.into_bytes();
    };
    let mut value = client.take(bytes.parse::<usize>().expect("a length") + 2);
    value.truncate(value.len() - 2);
    assert_eq!(client.line(), "END");
    value
}

/// Keys that `node` keeps alone, found through another one.
fn keys_of(cluster: &Cluster, node: usize, count: usize) -> Vec<String> {
    let (mut client, mut replica) = (cluster.nodes[0].client(), cluster.nodes[node].client());
    let mut items = || replica.stats()["curr_items"].clone();
    let mut before = items();
    let mut keys = Vec::new();
    for number in 0.. {
        if keys.len() == count {
            break;
        }
        let key = format!("key{number}");
        assert_eq!(client.try_store(&key, b"short"), "STORED");
        let after = items();
        if after != before {
            keys.push(key);
        }
        before = after;
    }
    keys
}

/// Sends requests to `node` on this many connections at once, and returns the replies.
fn at_once<T: Send>(
    node: &Node,
    count: usize,
    ask: impl Fn(&mut Client, usize) -> T + Sync,
) -> Vec<T> {
    let start = Barrier::new(count);
    let (start, ask) = (&start, &ask);
    let clients: Vec<Client> = (0..count).map(|_| node.client()).collect();
    std::thread::scope(|scope| {
        let asking = clients.into_iter().enumerate().map(|(number, mut client)| {
            scope.spawn(move || {
                start.wait();
                ask(&mut client, number)
            })
        });
        let asking: Vec<_> = asking.collect();
        asking.into_iter().map(|one| one.join().expect("it does not panic")).collect()
    })
}

/// Requests a short value from `node` repeatedly until stopped. The latency is printed but not
/// checked, because a busy machine may delay any client.
struct Bystander {
    ends: Arc<AtomicBool>,
    thread: std::thread::JoinHandle<Vec<Duration>>,
}

impl Bystander {
    fn start(node: &Node, key: &str) -> Self {
        let ends = Arc::new(AtomicBool::new(false));
        let (mut client, key, reported) = (node.client(), key.to_owned(), ends.clone());
        let thread = std::thread::spawn(move || {
            let mut waits = Vec::new();
            while !reported.load(Ordering::Relaxed) {
                let begun = Instant::now();
                assert_eq!(get(&mut client, &key), b"short");
                waits.push(begun.elapsed());
                std::thread::sleep(Duration::from_millis(1));
            }
            waits
        });
        Self { ends, thread }
    }

    fn end(self, beside: &str) {
        self.ends.store(true, Ordering::Relaxed);
        let mut waits = self.thread.join().expect("it was answered right");
        waits.sort();
        let (count, median) = (waits.len(), waits.get(waits.len() / 2));
        println!("{beside}: {count} others waited {median:?}, at most {:?}", waits.last());
    }
}

#[test]
fn a_burst_of_long_values_is_answered_and_each_comes_once() {
    let cluster = Cluster::form(3, &[&["-m", "256"][..], &LONG_TIMEOUTS].concat());
    let keys = keys_of(&cluster, 1, 25);
    let (short, long) = keys.split_last().expect("some keys");
    let mut client = cluster.nodes[1].client();
    for key in long {
        assert_eq!(client.try_store(key, &value(key)), "STORED");
    }
    let received = || cluster.nodes[0].stat("link_bytes_received") as usize;
    let before = received();
    for count in [12, 24] {
        let bystander = Bystander::start(&cluster.nodes[0], short);
        let replies = at_once(&cluster.nodes[0], count, |client, at| get(client, &long[at]));
        bystander.end(&format!("{count} long values"));
        for (at, reply) in replies.iter().enumerate() {
            assert!(*reply == value(&long[at]), "{at} of {count}");
        }
    }
    // Cores publish their statistics periodically.
    wait_for("the bytes to be counted", || received() - before > 36 * LONG);
    // A read may be put off and made again, but what is lost would come again as a whole.
    assert!(received() - before < 36 * LONG + LONG / 2, "{} bytes", received() - before);
    let view = cluster.nodes[0].view();
    for stat in ["breakers_opened", "uncertain", "busy", "operations", "operation_bytes"] {
        assert_eq!(view[stat], "0", "{stat}");
    }
}

/// A client whose socket takes little that it does not read.
fn narrow(node: &Node) -> Client {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_recv_buffer_size(4096).expect("SO_RCVBUF");
    socket.connect(&node.address().into()).expect("the node takes clients");
    Client::new(TcpStream::from(socket))
}

/// Clients of node 0 that ask for this many long values of others and read nothing; then two of them
/// read all.
fn leave_unread(cluster: &mut Cluster, keys: &[String]) {
    const CLIENTS: usize = 8;
    const REQUESTS: usize = 1000;
    let mut client = cluster.nodes[0].client();
    for key in keys {
        assert_eq!(client.try_store(key, &value(key)), "STORED");
    }
    assert_eq!(client.try_store("short", b"short"), "STORED");
    let peaks = |cluster: &mut Cluster| -> Vec<u64> {
        cluster.nodes.iter_mut().map(peak_mebibytes).collect()
    };
    let before = peaks(cluster);
    let bystander = Bystander::start(&cluster.nodes[0], "short");
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| narrow(&cluster.nodes[0])).collect();
    let key_of = |number: usize, request: usize| &keys[(number + request) % keys.len()];
    for (number, client) in clients.iter_mut().enumerate() {
        // Many short replies come first, so that the server then dispatches many requests at once.
        client.send("get no1 no2 no3 no4\r\n".repeat(200).as_bytes());
        (0..200).for_each(|_| assert_eq!(client.line(), "END"));
        let asked = (0..REQUESTS).map(|request| format!("get {}\r\n", key_of(number, request)));
        client.send(asked.collect::<String>().as_bytes());
    }
    std::thread::sleep(Duration::from_secs(2));
    bystander.end("values that nobody reads");
    let after = peaks(cluster);
    println!("peaks before and after, MiB: {before:?} {after:?}");
    for (before, after) in before.iter().zip(&after) {
        // Memory for connections, of which all have their part; what links hold in both
        // directions, and what allocators keep.
        assert!(after - before < 32 + 3 * 4 + 40, "{before} MiB became {after}");
    }
    for (number, mut client) in clients.into_iter().enumerate().take(2) {
        for request in 0..60 {
            let key = key_of(number, request);
            assert_eq!(client.line(), format!("VALUE {key} 0 {LONG}"), "request {request}");
            assert!(client.take(LONG) == value(key), "request {request}");
            assert_eq!((client.line(), client.line()), (String::new(), "END".into()));
        }
    }
}

#[test]
fn long_values_of_another_node_that_nobody_reads_are_not_piled_up() {
    let flags = ["-m", "64", "--connection-memory", "32MiB", "--link-queue", "4MiB"];
    let mut cluster = Cluster::form(2, &[&flags[..], &LONG_TIMEOUTS].concat());
    let keys = keys_of(&cluster, 1, 8);
    leave_unread(&mut cluster, &keys);
}

#[test]
fn replicated_long_values_that_nobody_reads_are_not_piled_up() {
    let flags = ["-m", "64", "--connection-memory", "32MiB", "--link-queue", "4MiB"];
    let mut cluster = Cluster::form(3, &[&THREE_COPIES[..], &flags, &LONG_TIMEOUTS].concat());
    let keys: Vec<String> = (0..8).map(|number| format!("long{number}")).collect();
    leave_unread(&mut cluster, &keys);
}

#[test]
fn long_values_set_at_once_are_all_stored_on_three_nodes() {
    let cluster = Cluster::form(3, &[&THREE_COPIES[..], &["-m", "256"], &LONG_TIMEOUTS].concat());
    for count in [12, 48] {
        let keys: Vec<String> = (0..count).map(|number| format!("long{number}")).collect();
        let replies = at_once(&cluster.nodes[0], count, |client, at| {
            client.try_store(&keys[at], &value(&keys[at]))
        });
        assert!(replies.iter().all(|reply| reply == "STORED"), "{replies:?}");
        for node in &cluster.nodes {
            let mut client = node.client();
            for key in &keys {
                assert!(get(&mut client, key) == value(key), "{key} through {}", node.id);
            }
        }
    }
    assert_eq!(cluster.nodes[0].stat("breakers_opened"), 0);
}

/// Keys that the first node does not keep, in a cluster with two copies of each.
fn keys_elsewhere(cluster: &Cluster, count: usize) -> Vec<String> {
    let keys: Vec<String> = (0..6 * count).map(|number| format!("key{number}")).collect();
    let mut client = cluster.nodes[0].client();
    for key in &keys {
        assert_eq!(client.try_store(key, b"short"), "STORED");
    }
    let items =
        |node: &Node| node.client().stats()["curr_items"].parse::<usize>().expect("a number");
    wait_for("both copies of all", || {
        cluster.nodes.iter().map(items).sum::<usize>() == 2 * keys.len()
    });
    client.send(b"lru_crawler mgdump all\r\n");
    assert_eq!(client.line(), "OK");
    let lines = std::iter::from_fn(|| Some(client.line()).filter(|line| line != "EN"));
    let key_in = |line: String| line.strip_prefix("mg ").expect("an item").to_owned();
    let own: BTreeSet<String> = lines.map(key_in).collect();
    let elsewhere: Vec<String> =
        keys.into_iter().filter(|key| !own.contains(key)).take(count).collect();
    assert_eq!(elsewhere.len(), count);
    elsewhere
}

#[test]
fn bursts_of_long_values_with_two_copies_are_stored_and_answered() {
    let replication = ["--replicas", "2", "--write-quorum", "1", "--read-quorum", "1"];
    let cluster = Cluster::form(3, &[&replication[..], &["-m", "256"]].concat());
    let keys = keys_elsewhere(&cluster, 24);
    for count in [12, 24] {
        let replies = at_once(&cluster.nodes[0], count, |client, at| {
            client.try_store(&keys[at], &value(&keys[at]))
        });
        assert!(replies.iter().all(|reply| reply == "STORED"), "{replies:?}");
        // One replica is enough for a reply, so the other replica may still hold the short value.
        for node in &cluster.nodes[1..] {
            let mut client = node.client();
            for key in &keys[..count] {
                wait_for("the other copy", || get(&mut client, key) == value(key));
            }
        }
        let replies = at_once(&cluster.nodes[0], count, |client, at| get(client, &keys[at]));
        for (at, reply) in replies.iter().enumerate() {
            assert!(*reply == value(&keys[at]), "{at} of {count}");
        }
    }
    let view = cluster.nodes[0].view();
    for stat in ["breakers_opened", "uncertain", "busy", "operations", "operation_bytes"] {
        assert_eq!(view[stat], "0", "{stat}");
    }
}

/// Most memory that the process has used, in MiB.
fn peak_mebibytes(node: &mut Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).expect("it runs");
    let line = status.lines().find(|line| line.starts_with("VmHWM")).expect("the kernel tells");
    let kibibytes = line.split_whitespace().nth(1).expect("a figure");
    kibibytes.parse::<u64>().expect("a number") >> 10
}

#[test]
fn a_hung_node_costs_bounded_memory_and_its_own_keys_only() {
    // The node is not declared dead during the test.
    let patience = ["--probe-period", "5s", "--dead-after", "60s", "--operation-timeout", "2s"];
    let bounds = ["--operation-memory", "16MiB", "--link-queue", "4MiB", "-m", "256"];
    let mut cluster = Cluster::form(3, &[&patience[..], &bounds].concat());
    let keys = keys_of(&cluster, 1, 40);
    let others = keys_of(&cluster, 2, 1);
    let before = peak_mebibytes(&mut cluster.nodes[0]);
    cluster.nodes[1].freeze();
    let bystander = Bystander::start(&cluster.nodes[0], &others[0]);
    let mut reported = BTreeMap::<String, u32>::new();
    for _ in 0..3 {
        let replies = at_once(&cluster.nodes[0], keys.len(), |client, at| {
            client.try_store(&keys[at], &value(&keys[at]))
        });
        replies.into_iter().for_each(|reply| *reported.entry(reply).or_default() += 1);
    }
    bystander.end("a hung node");
    let grown = peak_mebibytes(&mut cluster.nodes[0]) - before;
    println!("{reported:?}, {grown} MiB more");
    assert!(reported.keys().all(|reply| reply.starts_with("SERVER_ERROR ")), "{reported:?}");
    assert!(reported.keys().any(|reply| reply.contains("not performed")), "{reported:?}");
    // What 40 connections send and hold besides, and buffers that grow by doubling.
    assert!(grown < 40 + 2 * (16 + 3 * 4) + 40, "{grown} MiB");
    cluster.nodes[1].resume();
    wait_for("the node to be asked again", || {
        cluster.nodes[0].client().try_store(&keys[0], b"short") == "STORED"
    });
}

#[test]
fn long_requests_wait_for_memory_at_their_coordinator_and_are_sent_once() {
    const COUNT: usize = 24;
    let flags = ["--replicas", "2", "--write-quorum", "2", "--read-quorum", "1", "-m", "256"];
    let flags = [&flags[..], &["-t", "1"]].concat();
    let first = Node::new("n0", None, &flags);
    let narrow = [&flags[..], &["--operation-memory", "1MiB"]].concat();
    let second = Node::new("n1", Some(&first), &narrow);
    let cluster = Cluster::of(vec![first, second]);
    let (ours, before) = (&cluster.nodes[0], cluster.nodes[0].stat("link_bytes_sent"));
    // The first replica coordinates these, and holds them until the other one has them.
    let replies = at_once(ours, COUNT, |client, at| {
        let key = format!("added{at}");
        client.send(format!("add {key} 0 0 {LONG}\r\n").as_bytes());
        client.send(&value(&key));
        client.send(b"\r\n");
        client.line()
    });
    assert!(replies.iter().all(|reply| reply == "STORED"), "{replies:?}");
    // Cores publish their statistics periodically. Each value is sent to the other node at its full
    // size.
    let sent = || ours.stat("link_bytes_sent") - before;
    wait_for("the bytes to be counted", || sent() > (COUNT * LONG) as u64);
    let sent = sent();
    println!("{} forwarded, {sent} bytes sent", ours.stat("forwarded"));
    assert!(ours.stat("forwarded") > 4, "some are the other node's to coordinate");
    assert!(sent < (COUNT * LONG + (1 << 20)) as u64, "{sent} bytes for {COUNT} values");
}

#[test]
fn a_set_waits_for_slow_replicas_as_long_as_it_is_told_to() {
    let quorums = ["--replicas", "2", "--write-quorum", "2", "--read-quorum", "1"];
    let patience = ["--probe-period", "5s", "--dead-after", "60s", "--operation-timeout", "20s"];
    let mut cluster = Cluster::form(2, &[&quorums[..], &patience].concat());
    cluster.nodes[1].freeze();
    let (pid, woken) = (cluster.nodes[1].pid(), AtomicBool::new(false));
    let woken = &woken;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_secs(6));
            woken.store(true, Ordering::SeqCst);
            ringlane_harness::signal(pid, "CONT");
        });
        // Enough of them to open the circuit breaker.
        let replies = at_once(&cluster.nodes[0], 20, |client, at| {
            let reply = client.try_store(&format!("key{at}"), b"value");
            (reply, woken.load(Ordering::SeqCst))
        });
        assert!(replies.iter().all(|(reply, _)| reply == "STORED"), "{replies:?}");
        assert!(replies.iter().all(|(_, after)| *after), "not before the other node had it");
    });
    cluster.nodes[1].resume();
}

#[test]
fn a_frozen_node_is_not_asked_for_a_while_and_asked_again_when_it_answers() {
    let patience = ["--probe-period", "5s", "--dead-after", "60s", "--operation-timeout", "2s"];
    let mut cluster = Cluster::form(2, &patience);
    let keys = keys_of(&cluster, 1, 20);
    cluster.nodes[1].freeze();
    let replies = at_once(&cluster.nodes[0], keys.len(), |client, at| {
        String::from_utf8(get(client, &keys[at])).expect("text")
    });
    assert!(replies.iter().all(|reply| reply.starts_with("SERVER_ERROR ")), "{replies:?}");
    assert_eq!(cluster.nodes[0].stat("breakers_opened"), 1);
    wait_for("the opening to be logged", || cluster.nodes[0].log().contains("pauses requests to"));
    // With the breaker open, requests are not forwarded to the frozen node, so no client waits for
    // it.
    let before = cluster.nodes[0].stat("forwarded");
    let mut client = cluster.nodes[0].client();
    for key in &keys {
        let reply = String::from_utf8(get(&mut client, key)).expect("text");
        assert!(reply.starts_with("SERVER_ERROR "), "{reply}");
    }
    assert_eq!(cluster.nodes[0].stat("forwarded"), before);
    assert_eq!(cluster.nodes[0].view()["member:n1:breaker"], "open");
    cluster.nodes[1].resume();
    // The resumed node responds to the earlier requests, which is enough to close the breaker.
    wait_for("the breaker to close", || cluster.nodes[0].stat("breakers_closed") == 1);
    wait_for("the closing to be logged", || cluster.nodes[0].log().contains("resumes requests to"));
    for key in &keys {
        assert_eq!(get(&mut client, key), b"short");
    }
}

#[test]
fn nothing_overtakes_a_long_value_on_its_way_to_the_only_copy() {
    let cluster = Cluster::form(2, &[]);
    let (mut client, value) = (cluster.nodes[0].client(), "v".repeat(100_000));
    for key in 0..40 {
        let long = format!("ms {key} 100000\r\n{value}\r\n");
        client.send(format!("mg {key}\r\n{long}mg {key} s\r\n{long}md {key}\r\n").as_bytes());
        assert_eq!([(); 5].map(|()| client.line()), ["EN", "HD", "HD s100000", "HD", "HD"]);
        assert_eq!(client.ask(&format!("mg {key}")), "EN");
    }
}
