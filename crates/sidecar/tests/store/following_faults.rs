//! Other programs change followed rows at random, while nodes, sidecars and PostgreSQL are killed.
//!
//! Each kind of fault happens once. `RINGLANE_FAULT_SECONDS` repeats them for that long.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use ringlane_client::blocking::Client;
use ringlane_harness::cluster::Cluster;
use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{Noise, PATIENCE, Process, Server, free_port, require, wait_for};
use ringlane_seeded::{seed, setting};

use crate::followed::{Program, STALE, sections};
use crate::setup::File;

const ROWS: u64 = 40;
const WRITERS: u64 = 2;
const FLAGS: [&str; 4] = ["--follow", "items:", "-m", "64"];

#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    Node,
    Sidecar,
    Database,
}

enum Nodes {
    Standalone { port: u16, server: Option<Server> },
    Cluster(Cluster),
}

impl Nodes {
    fn addresses(&self) -> Vec<SocketAddr> {
        match self {
            Self::Standalone { port, .. } => vec![([127, 0, 0, 1], *port).into()],
            Self::Cluster(cluster) => cluster.addresses(),
        }
    }

    fn kill(&mut self, at: usize) {
        match self {
            Self::Standalone { server, .. } => *server = None,
            Self::Cluster(cluster) => cluster.nodes[at].kill(),
        }
    }

    fn start(&mut self, at: usize) {
        match self {
            Self::Standalone { port, server } => {
                let address = ("127.0.0.1", *port);
                wait_for("the port to close", || std::net::TcpStream::connect(address).is_err());
                *server = Some(Server::listening_on(*port, &FLAGS));
            }
            Self::Cluster(cluster) => {
                cluster.nodes[at].start();
                cluster.wait_ready();
            }
        }
    }
}

/// What the writers and readers share. Each write of a row gives it a higher number.
#[derive(Default)]
struct Load {
    is_over: AtomicBool,
    last_number: AtomicU64,
    writes: AtomicU64,
    reads: AtomicU64,
    /// The highest number that any reader has had from each row.
    seen: Mutex<BTreeMap<u64, u64>>,
}

/// Ends the load, also when the test fails.
struct End<'l>(&'l Load);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, SeqCst);
    }
}

impl Load {
    /// Each writer has its own rows.
    fn write(&self, url: &str, writer: u64, mut noise: Noise) {
        let mut program = Program::connect(url).ok();
        while !self.is_over.load(SeqCst) {
            let [id, other] = [(); 2].map(|()| noise.below(ROWS / WRITERS) * WRITERS + writer);
            let n = self.last_number.fetch_add(1, SeqCst) + 1;
            let upsert = |id| {
                format!(
                    "INSERT INTO items VALUES ({id}, {n}) ON CONFLICT (id) DO UPDATE SET n = {n};"
                )
            };
            let delete = format!("DELETE FROM items WHERE id = {id};");
            let sql = match noise.below(10) {
                0 => delete,
                1 => format!("{delete} UPDATE items SET id = {id}, n = {n} WHERE id = {other}"),
                2 => upsert(id) + &upsert(other),
                _ => upsert(id),
            };
            match program.as_ref().map(|program| program.execute(&sql)) {
                Some(Ok(())) => _ = self.writes.fetch_add(1, SeqCst),
                _ => program = Program::connect(url).ok(),
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Returns a row's number, and checks that no earlier read had a higher one.
    fn read(&self, client: &Client, id: u64) -> ringlane_client::Result<Option<u64>> {
        let floor = self.seen.lock().unwrap().get(&id).copied().unwrap_or(0);
        let row: Option<String> = client.get(format!("items:{id}")).execute()?;
        self.reads.fetch_add(1, SeqCst);
        Ok(row.map(|row| {
            let number = row.strip_prefix(&format!(r#"{{"id":{id},"n":"#)).expect(&row);
            let number: u64 = number.trim_end_matches('}').parse().expect(&row);
            assert!(number >= floor, "row {id} went back from {floor} to {number}");
            self.seen
                .lock()
                .unwrap()
                .entry(id)
                .and_modify(|it| *it = number.max(*it))
                .or_insert(number);
            number
        }))
    }

    fn keep_reading(&self, client: &Client, mut noise: Noise) {
        while !self.is_over.load(SeqCst) {
            // A fault may fail a read.
            let _ = self.read(client, noise.below(ROWS));
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn progress(&self, count: &AtomicU64, more: u64) {
        let goal = count.load(SeqCst) + more;
        wait_for("the load", || count.load(SeqCst) >= goal);
    }
}

struct World {
    sidecar: Process,
    file: File,
    nodes: Nodes,
    database: Postgresql,
    clients: Vec<Client>,
    noise: Noise,
}

impl World {
    fn round(&mut self, load: &Load, fault: Fault) {
        let (url, victim) =
            (self.database.url(), self.noise.below(self.clients.len() as u64) as usize);
        load.is_over.store(false, SeqCst);
        std::thread::scope(|scope| {
            let (_end, url) = (End(load), &url);
            for writer in 0..WRITERS {
                let noise = Noise::new(self.noise.next());
                scope.spawn(move || load.write(url, writer, noise));
            }
            for client in self.clients.iter().chain(&self.clients[..1]) {
                let noise = Noise::new(self.noise.next());
                scope.spawn(move || load.keep_reading(client, noise));
            }
            load.progress(&load.reads, 2 * ROWS);
            load.progress(&load.writes, ROWS + self.noise.below(100));
            match fault {
                Fault::None => {}
                Fault::Node => {
                    self.nodes.kill(victim);
                    load.progress(&load.writes, 1 + self.noise.below(100));
                    self.nodes.start(victim);
                }
                Fault::Sidecar => {
                    self.sidecar.signal("KILL");
                    load.progress(&load.writes, 1 + self.noise.below(100));
                    self.sidecar = self.file.serve(&[]);
                }
                Fault::Database => self.database.restart(),
            }
            // Later writes must leave some rows alone, or they would hide a lost invalidation.
            load.progress(&load.writes, self.noise.below(ROWS));
        });
        self.compare(load, fault);
        assert!(!self.sidecar.log().contains(STALE), "after {fault:?}, the audit had to step in");
    }

    /// Rows are cached for an hour, so one whose invalidation was lost stays wrong.
    fn compare(&self, load: &Load, fault: Fault) {
        let rows = self.database.query("SELECT id, n FROM items");
        let parse = |(id, n): (&str, &str)| (id.parse().unwrap(), n.parse().unwrap());
        let rows: BTreeMap<u64, u64> =
            rows.lines().filter_map(|it| it.split_once('|')).map(parse).collect();
        let began = Instant::now();
        for (client, id) in self.clients.iter().flat_map(|it| (0..ROWS).map(move |id| (it, id))) {
            let expected = rows.get(&id).copied();
            loop {
                let found = load.read(client, id);
                if found.as_ref().is_ok_and(|found| *found == expected) {
                    break;
                }
                assert!(
                    began.elapsed() < PATIENCE,
                    "after {fault:?}, row {id} is {found:?}, not {expected:?}"
                );
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }
}

/// A client of one node, which waits for slow loads.
fn connect(address: &str) -> Client {
    let mut config: ringlane_client::Config = address.parse().unwrap();
    config.attempt_timeout = config.timeout;
    Client::connect(config).unwrap()
}

fn run(name: &str, database: Postgresql, nodes: Nodes) {
    database.query("CREATE TABLE items (id int PRIMARY KEY, n bigint)");
    let addresses: Vec<_> = nodes.addresses().iter().map(ToString::to_string).collect();
    let file = File::new(name, addresses.join(","), &database.url(), &sections(&["items"]));
    let mut sidecar = file.serve(&[]);
    sidecar.wait_for_log("following");
    let clients = addresses.iter().map(|address| connect(address)).collect();
    let mut world =
        World { sidecar, file, nodes, database, clients, noise: Noise::new(seed().max(1)) };
    let (load, seconds) = (Load::default(), setting("RINGLANE_FAULT_SECONDS").unwrap_or(0));
    let end = Instant::now() + Duration::from_secs(seconds);
    loop {
        // Each fault drops the cache, so only the last round shows that single keys are invalidated.
        for fault in [Fault::Node, Fault::Sidecar, Fault::Database, Fault::None] {
            world.round(&load, fault);
        }
        if Instant::now() >= end {
            break;
        }
    }
    assert_eq!(load.seen.lock().unwrap().len() as u64, ROWS, "each row was read");
}

#[test]
fn a_standalone_node_agrees_with_the_table_and_no_row_goes_back() {
    let database = require!(Postgresql::start_logical(), "PostgreSQL");
    let mut nodes = Nodes::Standalone { port: free_port(), server: None };
    nodes.start(0);
    run("faults-standalone", database, nodes);
}

#[test]
fn three_nodes_agree_with_the_table_and_no_row_goes_back() {
    let database = require!(Postgresql::start_logical(), "PostgreSQL");
    let cores = ["--cpus", "{cpu},{cpu}"];
    let quorums = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"];
    let cluster = Cluster::form(3, &[&FLAGS[..], &cores, &quorums].concat());
    run("faults-cluster", database, Nodes::Cluster(cluster));
}
