//! Tests client-side caching with CLIENT TRACKING: a client never keeps a value that has changed.

use std::collections::HashMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use ringlane_harness::cluster::Cluster;
use ringlane_harness::resp::command;
use ringlane_harness::{Client, Noise, Receive, Server, judges};

/// Keys that are read and written.
const KEYS: u64 = 300;
/// Silence after which nothing more is on its way.
const SILENCE: Duration = Duration::from_millis(500);

/// A reply or a push message.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Value {
    Null,
    Text(Vec<u8>),
    List(Vec<Value>),
    Push(Vec<Value>),
}

/// A client with a cache of its own.
struct CachingClient {
    socket: TcpStream,
    input: Vec<u8>,
    /// Keys that it has asked for, in order.
    asked: Vec<Vec<u8>>,
    kept: HashMap<Vec<u8>, Value>,
    reported: u64,
}

fn value(input: &[u8], at: &mut usize) -> Option<Value> {
    let end = *at + input[*at..].windows(2).position(|pair| pair == b"\r\n")?;
    let (kind, line) = (input[*at], &input[*at + 1..end]);
    let count = || std::str::from_utf8(line).expect("text").parse::<usize>().expect("a number");
    *at = end + 2;
    Some(match kind {
        b'_' => Value::Null,
        b'$' => {
            let text = input.get(*at..*at + count())?.to_vec();
            *at += count() + 2;
            (*at <= input.len()).then_some(Value::Text(text))?
        }
        b'*' => Value::List((0..count()).map(|_| value(input, at)).collect::<Option<_>>()?),
        b'>' => Value::Push((0..count()).map(|_| value(input, at)).collect::<Option<_>>()?),
        b'+' | b':' => Value::Text(line.to_vec()),
        _ => panic!("{:?}", String::from_utf8_lossy(&input[..input.len().min(200)])),
    })
}

impl CachingClient {
    fn new(server: SocketAddr, tracking: &str) -> Self {
        let mut socket = TcpStream::connect(server).expect("it accepts");
        socket.write_all(&command(&["HELLO", "3"])).expect("open");
        std::thread::sleep(Duration::from_millis(20));
        let mut greeting = [0; 4096];
        assert!(socket.receive(&mut greeting).expect("a greeting") > 0);
        let words: Vec<&str> = tracking.split(' ').collect();
        socket.write_all(&command(&words)).expect("open");
        socket.read_exact(&mut greeting[..5]).expect("an answer");
        assert_eq!(&greeting[..5], b"+OK\r\n");
        Self { socket, input: Vec::new(), asked: Vec::new(), kept: HashMap::new(), reported: 0 }
    }

    /// Asks for a few keys that it does not keep.
    fn ask(&mut self, random: &mut Noise) {
        let keys: Vec<Vec<u8>> = (0..1 + random.below(8))
            .map(|_| format!("key:{}", random.below(KEYS)).into_bytes())
            .filter(|key| !self.kept.contains_key(key))
            .collect();
        self.ask_for(keys);
    }

    fn ask_for(&mut self, keys: Vec<Vec<u8>>) {
        let requests: Vec<u8> =
            keys.iter().flat_map(|key| command(&[b"GET".as_slice(), key])).collect();
        self.socket.write_all(&requests).expect("open");
        self.asked.extend(keys);
    }

    /// Waits for all replies, and for the invalidations that the server had pending before.
    fn catch_up(&mut self) {
        // A core sends invalidations at the end of a turn, after the replies of that turn.
        for _ in 0..3 {
            while !self.asked.is_empty() {
                assert!(self.listen(Duration::from_secs(5)), "it is answered");
            }
            self.ask_for(vec![b"nothing".to_vec()]);
        }
    }

    /// Takes what has arrived. False if that is nothing for a while.
    fn listen(&mut self, patience: Duration) -> bool {
        self.socket.set_read_timeout(Some(patience)).expect("above zero");
        let mut bytes = [0; 16 << 10];
        match self.socket.receive(&mut bytes) {
            Ok(0) => panic!("closed"),
            Ok(count) => self.input.extend_from_slice(&bytes[..count]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
            Err(error) => panic!("{error}"),
        }
        let mut at = 0;
        loop {
            let mut end = at;
            let Some(next) =
                (at < self.input.len()).then(|| value(&self.input, &mut end)).flatten()
            else {
                break;
            };
            at = end;
            match next {
                Value::Push(parts) => self.forget(&parts),
                reply => {
                    let key = self.asked.remove(0);
                    self.kept.insert(key, reply);
                }
            }
        }
        self.input.drain(..at);
        true
    }

    fn forget(&mut self, parts: &[Value]) {
        assert_eq!(parts[0], Value::Text(b"invalidate".to_vec()));
        self.reported += 1;
        match &parts[1] {
            Value::Null => self.kept.clear(),
            Value::List(keys) => {
                for key in keys {
                    let Value::Text(key) = key else { panic!("{key:?}") };
                    self.kept.remove(key);
                }
            }
            other => panic!("{other:?}"),
        }
    }
}

/// Changes keys in all ways, by both protocols.
fn write_for(server: SocketAddr, seed: u64, span: Duration) {
    let mut random = Noise::new(seed);
    let connect = || Client::new(TcpStream::connect(server).expect("it accepts"));
    let (mut redis, mut memcached) = (connect(), connect());
    let begun = Instant::now();
    while begun.elapsed() < span {
        let key = format!("key:{}", random.below(KEYS));
        let text = format!("{}", random.below(1_000_000));
        match random.below(200) {
            0 => {
                redis.send(&command(&["FLUSHALL"]));
                redis.line();
            }
            1 => {
                redis.send(&command(&["SWAPDB", "0", "1"]));
                redis.line();
            }
            2..=20 => drop(memcached.ask(&format!("delete {key}"))),
            21..=60 => {
                redis.send(&command(&["SET", &key, &text, "PX", "50"]));
                redis.line();
            }
            61..=70 => {
                let other = format!("key:{}", random.below(KEYS));
                let commands = [
                    command(&["MULTI"]),
                    command(&["SET", &key, &text]),
                    command(&["SET", &other, &text]),
                    command(&["EXEC"]),
                ];
                redis.send(&commands.concat());
                // A cluster refuses most of them.
                if (0..4).map(|_| redis.line()).last().is_some_and(|line| line == "*2") {
                    (0..2).for_each(|_| drop(redis.line()));
                }
            }
            _ => memcached.store(&key, text.as_bytes()),
        }
    }
}

fn check(flags: &[&str], tracking: &str) {
    check_nodes(&[Server::start(flags).address()], tracking);
}

/// Has clients of all `nodes` keep values while others change them, and compares all when that has ended.
fn check_nodes(nodes: &[SocketAddr], tracking: &str) {
    let span = Duration::from_secs(if judges() { 3 } else { 1 });
    let mut reported = 0;
    std::thread::scope(|scope| {
        for seed in 0..2 {
            let server = nodes[seed as usize % nodes.len()];
            scope.spawn(move || write_for(server, 100 + seed, span));
        }
        let clients: Vec<_> = (0..8)
            .map(|seed| {
                let server = nodes[seed as usize % nodes.len()];
                scope.spawn(move || {
                    let mut client = CachingClient::new(server, tracking);
                    let (mut random, begun) = (Noise::new(seed + 1), Instant::now());
                    while begun.elapsed() < span {
                        client.ask(&mut random);
                        client.listen(Duration::from_millis(1));
                    }
                    std::thread::sleep(SILENCE);
                    while client.listen(SILENCE) {}
                    assert!(client.asked.is_empty(), "everything is answered");
                    client
                })
            })
            .collect();
        let clients: Vec<CachingClient> =
            clients.into_iter().map(|client| client.join().expect("it has not failed")).collect();
        let mut fresh = CachingClient::new(nodes[0], "CLIENT TRACKING OFF");
        let keys: Vec<Vec<u8>> = (0..KEYS).map(|n| format!("key:{n}").into_bytes()).collect();
        for key in &keys {
            fresh.socket.write_all(&command(&[b"GET".as_slice(), key])).expect("open");
            fresh.asked.push(key.clone());
            while !fresh.asked.is_empty() {
                assert!(fresh.listen(Duration::from_secs(5)), "it is answered");
            }
        }
        for client in clients {
            reported += client.reported;
            for (key, kept) in &client.kept {
                let key_text = String::from_utf8_lossy(key);
                assert_eq!(kept, &fresh.kept[key], "{key_text} of a client, and the server's");
            }
        }
    });
    assert!(reported > 100, "clients are told of {reported} changes only");
}

#[test]
fn no_client_keeps_what_has_changed() {
    check(&["-t", "2"], "CLIENT TRACKING ON");
}

#[test]
fn no_client_keeps_what_was_flushed_though_cores_are_flushed_one_after_the_other() {
    let server = Server::start(&["-t", "2"]);
    let mut clients: Vec<CachingClient> =
        (0..8).map(|_| CachingClient::new(server.address(), "CLIENT TRACKING ON")).collect();
    let keys: Vec<Vec<u8>> = (0..40).map(|n| format!("key:{n}").into_bytes()).collect();
    let mut other = server.connect();
    for round in 0..100 {
        for key in &keys {
            other.store(str::from_utf8(key).expect("text"), b"old");
        }
        clients.iter_mut().for_each(|client| client.ask_for(keys.clone()));
        other.send(b"flush_all\r\n");
        for _ in 0..3 {
            clients.iter_mut().for_each(|client| client.ask_for(keys.clone()));
        }
        assert_eq!(other.line(), "OK");
        for client in &mut clients {
            client.catch_up();
            let stale = client.kept.values().filter(|kept| **kept != Value::Null).count();
            assert_eq!(stale, 0, "old values in round {round}");
        }
    }
}

#[test]
fn no_client_keeps_what_has_changed_if_the_table_is_too_small() {
    check(&["-t", "2", "--tracking-memory", "64KiB"], "CLIENT TRACKING ON");
}

#[test]
fn no_client_keeps_what_has_changed_under_its_prefix() {
    check(&["-t", "2"], "CLIENT TRACKING ON BCAST PREFIX key:");
}

#[test]
fn what_scripts_and_waits_have_read_is_not_kept_either() {
    let server = Server::start(&["-t", "2", "--scripts", "on"]);
    let mut other = server.connect();
    for read in ["EVAL return(redis.call('xlen',KEYS[1])) 1 log", "XREAD BLOCK 1 STREAMS log $"] {
        let mut client = CachingClient::new(server.address(), "CLIENT TRACKING ON");
        client.socket.write_all(&command(&Vec::from_iter(read.split(' ')))).expect("open");
        client.asked.push(b"log".to_vec());
        client.catch_up();
        other.send(&command(&["XADD", "log", "*", "a", "b"]));
        while client.kept.contains_key(b"log".as_slice()) {
            assert!(client.listen(Duration::from_secs(20)), "it keeps the answer of {read}");
        }
    }
}

#[test]
fn a_client_that_waits_for_an_element_is_told_meanwhile() {
    let server = Server::start(&["-t", "2"]);
    let mut client = CachingClient::new(server.address(), "CLIENT TRACKING ON");
    client.ask_for(vec![b"key".to_vec()]);
    client.socket.write_all(&command(&["BLPOP", "queue", "0"])).expect("open");
    let mut other = server.connect();
    server.wait_for("it waits", |server| {
        let mut requester = server.connect();
        requester.send(&[command(&["INFO", "clients"]), command(&["QUIT"])].concat());
        String::from_utf8_lossy(&requester.rest()).contains("blocked_clients:1")
    });
    other.store("key", b"new");
    while client.reported == 0 {
        assert!(client.listen(Duration::from_secs(20)), "it is told");
    }
    client.asked.push(b"queue".to_vec());
    let mut producer = server.connect();
    producer.send(&command(&["RPUSH", "queue", "job"]));
    client.catch_up();
    let popped = [&b"queue"[..], b"job"].map(|word| Value::Text(word.to_vec()));
    assert_eq!(client.kept[b"queue".as_slice()], Value::List(popped.to_vec()));
}

/// Four nodes of two cores: each lacks some keys, whatever the copies and quorums are.
fn cluster([copies, writes, reads]: [&str; 3]) -> Cluster {
    let quorums = ["--replicas", copies, "--write-quorum", writes, "--read-quorum", reads];
    Cluster::form(4, &[&quorums[..], &["--cpus", "0,0"]].concat())
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn no_client_of_a_cluster_keeps_what_has_changed() {
    for replication in [["3", "2", "2"], ["1", "1", "1"]] {
        let cluster = cluster(replication);
        check_nodes(&cluster.addresses(), "CLIENT TRACKING ON");
    }
}

#[test]
fn a_client_hears_of_each_key_that_changes_on_other_nodes_and_forgets_all_when_one_dies() {
    let mut cluster = cluster(["1", "1", "1"]);
    let mut caching = CachingClient::new(cluster.nodes[0].address(), "CLIENT TRACKING ON");
    let keys: Vec<Vec<u8>> = (0..40).map(|n| format!("key:{n}").into_bytes()).collect();
    // When the other nodes begin to send invalidations, they first invalidate the client's whole
    // cache.
    let keep_all = |caching: &mut CachingClient| {
        while caching.listen(SILENCE) || !keys.iter().all(|key| caching.kept.contains_key(key)) {
            if caching.asked.is_empty() && caching.kept.len() < keys.len() {
                caching.ask_for(keys.clone());
            }
        }
    };
    keep_all(&mut caching);
    for (number, key) in keys.iter().enumerate() {
        cluster.nodes[number % 4].client().store(str::from_utf8(key).expect("text"), b"new");
        while caching.kept.contains_key(key) {
            assert!(caching.listen(Duration::from_secs(10)), "it is not told of key {number}");
        }
        assert_eq!(caching.kept.len(), keys.len() - number - 1, "it keeps the others");
    }
    keep_all(&mut caching);
    cluster.nodes[2].kill();
    while !caching.kept.is_empty() {
        assert!(caching.listen(Duration::from_secs(20)), "it keeps values of a dead node");
    }
}
