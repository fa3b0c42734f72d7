//! Checks the client history of a few hot keys for linearizability while nodes fail.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ringlane_harness::cluster::Cluster;
use ringlane_harness::{Noise, PATIENCE, wait_for};
use ringlane_testing::linearizability::{Action, Event, is_linearizable};

use crate::THREE_COPIES;

/// Even ones are set, odd ones counted.
const KEYS: u64 = 4;

/// What all clients share. The clock counts events.
#[derive(Default)]
struct Run {
    clock: AtomicU64,
    is_over: AtomicBool,
}

impl Run {
    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Waits until the clients have done some more.
    fn go_on(&self) {
        let from = self.tick();
        wait_for("further requests", || self.tick() > from + 3000);
    }

    /// The operations of one client of the node at `address`, by key.
    fn client(&self, address: SocketAddr, seed: u64) -> Vec<(u64, Event)> {
        let (mut noise, mut events, mut connection) = (Noise::new(seed), Vec::new(), None);
        while !self.is_over.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(1));
            connection =
                connection.or_else(|| TcpStream::connect(address).ok().map(BufReader::new));
            let Some(stream) = &mut connection else { continue };
            let (key, began) = (noise.below(KEYS), self.tick());
            let (asked, request) = match noise.below(10) {
                1.. => (Action::Get(0), format!("get {key}\r\n")),
                0 if key % 2 == 0 => {
                    (Action::Set(began), format!("set {key} 0 0 20\r\n{began:020}\r\n"))
                }
                0 => (Action::Increment(None), format!("ma {key} N0 J1 v\r\n")),
            };
            match (exchange(stream, &request), asked) {
                (Some(number), _) => {
                    let action = match asked {
                        Action::Get(_) => Action::Get(number),
                        Action::Increment(_) => Action::Increment(Some(number)),
                        set => set,
                    };
                    events.push((key, Event { action, began, ended: Some(self.tick()) }));
                    continue;
                }
                (None, Action::Get(_)) => {}
                (None, action) => events.push((key, Event { action, began, ended: None })),
            }
            connection = None;
            std::thread::sleep(Duration::from_millis(200));
        }
        events
    }
}

/// Sends a request and returns the number in its reply, or 0. Returns `None` after an error.
fn exchange(stream: &mut BufReader<TcpStream>, request: &str) -> Option<u64> {
    stream.get_ref().set_read_timeout(Some(PATIENCE)).ok()?;
    stream.get_mut().write_all(request.as_bytes()).ok()?;
    let mut lines = stream.lines().map_while(Result::ok);
    match lines.next()?.split(' ').next()? {
        "STORED" | "END" => Some(0),
        "VA" => lines.next()?.trim().parse().ok(),
        "VALUE" => lines.next()?.trim().parse().ok().filter(|_| lines.next().is_some()),
        _ => None,
    }
}

#[test]
fn each_key_has_a_linearizable_history_while_nodes_stop_die_and_come() {
    let leases = ["--hot-key-threshold", "10", "--hot-key-lease", "300ms"];
    let mut cluster = Cluster::form(4, &[&THREE_COPIES[..], &leases].concat());
    let (run, addresses) = (&Run::default(), cluster.addresses().repeat(2));
    let events: Vec<(u64, Event)> = std::thread::scope(|scope| {
        let clients =
            addresses.iter().zip(1..).map(|(&at, seed)| scope.spawn(move || run.client(at, seed)));
        let clients: Vec<_> = clients.collect();
        let faults = scope.spawn(|| {
            run.go_on();
            cluster.nodes[1].freeze();
            run.go_on();
            cluster.nodes[1].resume();
            cluster.wait_ready();
            cluster.nodes[2].kill();
            run.go_on();
            cluster.nodes[2].start();
            cluster.wait_ready();
            cluster.grow();
            cluster.wait_ready();
            run.go_on();
        });
        let faults = faults.join();
        run.is_over.store(true, Ordering::Relaxed);
        faults.expect("the faults were done");
        clients.into_iter().flat_map(|client| client.join().expect("no panic")).collect()
    });
    let leased: u64 = cluster.up().map(|node| node.stat("leased_reads")).sum();
    println!("{} operations, {leased} reads under a lease", events.len());
    assert!(leased > 0);
    for key in 0..KEYS {
        let of_key = events.iter().filter(|(of, _)| *of == key);
        let history: Vec<Event> = of_key.map(|(_, event)| *event).collect();
        assert!(is_linearizable(&history), "key {key}: {history:?}");
    }
}
