//! Tests atomicity with job queues and bank transfers on three durable nodes that are paused,
//! killed and cut off.
//!
//! Each kind of fault happens once. `RINGLANE_FAULT_SECONDS` repeats them for that long.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ringlane_harness::cluster::{CLUSTER_PORT, Cluster, Node};
use ringlane_harness::network::Network;
use ringlane_harness::resp::command;
use ringlane_harness::wait_for;

use crate::THREE_COPIES;
use crate::transactions::Ending;

const FLAGS: &str = "--probe-period 250ms --dead-after 750ms --operation-timeout 2s -m 64 -t 2 \
                     --cluster-insecure --eviction none --scripts on --fsync always";
const TAGS: usize = 12;
/// Every third tag has large lists, which replicate as commands instead of values.
const JOBS: [usize; 3] = [10, 10, 200];
const TRANSFER: &str = "redis.call('decr',KEYS[1])return(redis.call('incr',KEYS[2]))";
/// How long a fault lasts: longer than the other nodes take to declare a node dead.
const FAULT: Duration = Duration::from_millis(1800);

/// A connection that expects its node to fail.
struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(address: SocketAddr) -> Option<Self> {
        let stream = TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
        Some(Self(BufReader::new(stream)))
    }

    /// Sends commands in which `@` stands for the tag, and returns the values of the last reply.
    fn call(&mut self, tag: usize, commands: &[&str]) -> Option<Vec<String>> {
        let tag = format!("{{{tag}}}");
        let encode = |line: &&str| command(&Vec::from_iter(line.replace('@', &tag).split(' ')));
        self.0.get_mut().write_all(&Vec::from_iter(commands.iter().flat_map(encode))).ok()?;
        commands.iter().try_fold(Vec::new(), |_, _| self.reply())
    }

    fn reply(&mut self) -> Option<Vec<String>> {
        let line = self.line()?;
        match (&line[..1], line[1..].parse::<usize>()) {
            ("*", Ok(count)) => {
                Some((0..count).map(|_| self.reply()).collect::<Option<Vec<_>>>()?.concat())
            }
            ("$", Ok(_)) => Some(vec![self.line()?]),
            _ => Some(vec![line]),
        }
    }

    fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        self.0.read_line(&mut line).ok()?;
        line.strip_suffix("\r\n").map(str::to_owned)
    }
}

fn jobs_of(tag: usize) -> Vec<String> {
    (0..JOBS[tag % 3]).map(|number| format!("job-{number:016}")).collect()
}

/// Changes the keys of a tag through one node. The tag's own node moves jobs and money; the others
/// write single keys, which can overwrite half of a transaction.
fn work(connection: &mut Connection, tag: usize, moves: bool, paid: &AtomicU64) -> Option<()> {
    if !moves {
        std::thread::sleep(Duration::from_millis(200));
        let commands = ["RPUSH @taken done", "LREM @taken 0 done", "INCRBY @credit 0"];
        return connection.call(tag, &commands).map(drop);
    }
    connection.call(tag, &["LMOVE @waiting @taken LEFT RIGHT"])?;
    connection.call(tag, &["LMOVE @taken @waiting LEFT RIGHT"])?;
    let reply = connection.call(tag, &[&format!("EVAL {TRANSFER} 2 @debit @credit")])?;
    paid.fetch_add(reply[0].starts_with(':').into(), Ordering::Relaxed);
    reply[0].starts_with(':').then_some(())
}

/// Waits until a node can read all keys of a tag, and checks the invariants.
fn audit(address: SocketAddr, tag: usize, paid: &AtomicU64, after: &str) {
    let reads = ["GET @credit", "GET @debit", "LRANGE @waiting 0 -1", "LRANGE @taken 0 -1"];
    let commands = [&["MULTI"][..], &reads, &["EXEC"]].concat();
    let (acknowledged, mut values) = (paid.load(Ordering::Relaxed), Vec::new());
    wait_for(&format!("tag {tag} to be readable after {after}"), || {
        let reply = Connection::open(address).and_then(|mut it| it.call(tag, &commands));
        values = reply.unwrap_or_default();
        values.len() > 1
    });
    let mut jobs = values.split_off(2);
    let [credit, debit] = [0, 1].map(|at| values[at].parse::<i64>().expect("a balance"));
    assert_eq!(credit + debit, 0, "the total of tag {tag} after {after}");
    assert!(credit as u64 >= acknowledged, "{credit} of {acknowledged} transfers after {after}");
    jobs.retain(|job| job != "done");
    jobs.sort();
    assert_eq!(jobs, jobs_of(tag), "the jobs of tag {tag} after {after}");
}

/// Causes fault `number` and ends it again. Returns its name.
fn cause_fault(number: usize, network: &Network, cluster: &mut Cluster) -> &'static str {
    let at = number % 3;
    let others = [(at + 1) % 3, (at + 2) % 3];
    match number % 5 {
        0 => {
            cluster.nodes[at].freeze();
            std::thread::sleep(FAULT);
            cluster.nodes[at].resume();
            "a pause"
        }
        kind @ (1 | 2) => {
            others.into_iter().for_each(|other| network.drop_packets(at, other));
            if kind == 1 {
                others.into_iter().for_each(|other| network.drop_packets(other, at));
            }
            std::thread::sleep(2 * FAULT);
            network.heal();
            "a partition"
        }
        3 => {
            cluster.nodes[at].kill();
            std::thread::sleep(FAULT);
            cluster.nodes[at].start();
            "a crash"
        }
        _ => {
            cluster.nodes.iter_mut().for_each(Node::kill);
            cluster.nodes.iter_mut().for_each(Node::start);
            "a crash of all nodes"
        }
    }
}

fn durable_cluster(network: &Network) -> Cluster {
    let root = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("atomicity");
    let _ = std::fs::remove_dir_all(&root);
    let join = [0, 1, 2].map(|host| format!("--join={}:{CLUSTER_PORT}", Network::address(host)));
    let node = |host: usize| {
        let (prefix, data) = (network.inside(host), format!("--log-dir={}/{host}", root.display()));
        let prefix = Vec::from_iter(prefix.iter().map(String::as_str));
        let own = join.iter().chain([&data]).map(String::as_str);
        let flags = Vec::from_iter(FLAGS.split_whitespace().chain(THREE_COPIES).chain(own));
        Node::new_at(Network::address(host), &prefix, &format!("n{host}"), None, &flags)
    };
    Cluster::of((0..3).map(node).collect())
}

fn run(network: &Network, duration: Duration) {
    let mut cluster = durable_cluster(network);
    let (addresses, is_over) = (cluster.addresses(), &AtomicBool::new(false));
    let paid = &[const { AtomicU64::new(0) }; TAGS];
    let mut connection = Connection::open(addresses[0]).expect("the node is up");
    for tag in 0..TAGS {
        let fill = format!("RPUSH @waiting {}", jobs_of(tag).join(" "));
        let commands = ["MULTI", "DEL @waiting", "SET @debit 0", "SET @credit 0", &fill, "EXEC"];
        wait_for("the jobs", || connection.call(tag, &commands).is_some_and(|it| it.len() == 4));
    }
    std::thread::scope(|scope| {
        let _end = Ending(is_over);
        for (tag, host) in (0..TAGS).flat_map(|tag| (0..3).map(move |host| (tag, host))) {
            let (address, moves, mut connection) = (addresses[host], tag / 3 % 3 == host, None);
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    connection = connection.or_else(|| Connection::open(address));
                    if connection.as_mut().and_then(|it| work(it, tag, moves, &paid[tag])).is_none()
                    {
                        connection = None;
                        std::thread::sleep(Duration::from_millis(100));
                    }
                }
            });
        }
        let total = || paid.iter().map(|it| it.load(Ordering::Relaxed)).sum::<u64>();
        let (began, mut faults) = (Instant::now(), 0);
        while faults < 5 || began.elapsed() < duration {
            let before = total();
            wait_for("transfers", || total() > before + 2 * TAGS as u64);
            let fault = cause_fault(faults, network, &mut cluster);
            cluster.wait_ready();
            for tag in 0..TAGS {
                audit(addresses[(tag + faults) % 3], tag, &paid[tag], fault);
            }
            faults += 1;
        }
        println!("{faults} faults, {} transfers in {:?}", total(), began.elapsed());
    });
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn no_fault_loses_or_duplicates_a_job_or_changes_a_total() {
    let seconds = std::env::var("RINGLANE_FAULT_SECONDS").map_or(0, |it| it.parse().unwrap());
    let Some(network) = Network::of(3) else { return };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            network.enter();
            run(&network, Duration::from_secs(seconds));
        });
    });
}
