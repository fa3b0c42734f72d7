//! The machines of real nodes: each has a network namespace and a system clock of its own.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use ringlane_harness::cluster::{CLUSTER_PORT, Cluster, Node};
use ringlane_harness::network::Network;
use ringlane_harness::resp::command;
use ringlane_harness::{ShiftedClock, private_file, ringlane, wait_for};
use ringlane_simulation::Fault;

use super::NODES_MAX;

/// The `--memory` of a node.
pub const MEBIBYTES: usize = 8;
/// With these timeouts, some faults end before a failover and others after it.
const FLAGS: &str = "--eviction none --probe-period 300ms --dead-after 2s --operation-timeout 2s \
                     --leave-timeout 3s";

pub struct Hosts {
    network: Network,
    clocks: [ShiftedClock; NODES_MAX],
    key_flag: String,
}

impl Hosts {
    /// Runs `test` on a thread that is inside the network, if this machine can provide one.
    pub fn with(test: impl FnOnce(&Self) + Send) {
        let Some(network) = Network::of(NODES_MAX) else { return };
        let key =
            private_file("serializability.key", "the cluster key of the serializability check");
        let key_flag = format!("--cluster-key-file={}", key.display());
        let hosts = Self { network, key_flag, clocks: [0; NODES_MAX].map(ShiftedClock::ahead_by) };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                hosts.network.enter();
                test(&hosts);
            });
        });
    }

    /// A node that is not started yet, with the prefix that chooses its `protocol`.
    pub fn node(&self, host: usize, protocol: &[&str], id: &str, flags: &str) -> Node {
        let prefix = [self.network.inside(host), self.clocks[host].prefix().into()].concat();
        let prefix =
            Vec::from_iter(prefix.iter().map(String::as_str).chain(protocol.iter().copied()));
        let join = [0, 1, 2].map(|it| format!("--join={}:{CLUSTER_PORT}", Network::address(it)));
        let flags = format!("{flags} {FLAGS} {} {}", self.key_flag, join.join(" "));
        Node::new_at(Network::address(host), &prefix, id, None, &Vec::from_iter(flags.split(' ')))
    }

    /// Asks for a node to lead, in the background. It may refuse during a fault.
    pub fn promote(&self, node: &Node) {
        let mut command = ringlane();
        command.args([
            "cluster",
            "promote",
            &node.id,
            "--admin",
            &node.admin_address(),
            &self.key_flag,
        ]);
        std::thread::spawn(move || println!("{:?}", command.output()));
    }

    /// Gives the network and the clocks exactly these faults.
    pub fn apply(&self, faults: impl Iterator<Item = (usize, Fault)>) {
        let (mut cuts, mut shifts) = (Vec::new(), [0; NODES_MAX]);
        for (host, fault) in faults {
            match fault {
                Fault::Partition => cuts.extend((0..NODES_MAX).map(|other| [host, other])),
                Fault::Cut(other) => cuts.push([host, other]),
                Fault::ClockStep(seconds) => shifts[host] = seconds,
                _ => {}
            }
        }
        self.network.set_cuts(&cuts);
        self.clocks.iter().zip(shifts).for_each(|(clock, seconds)| clock.set_ahead_by(seconds));
    }
}

/// Fills another database until not even a short value fits, or flushes it. This takes place in the
/// background, and a fault may end it early.
pub fn set_ballast(node: SocketAddr, is_full: bool) {
    let mut requests = command(&["SELECT", "1"]);
    if is_full {
        let lengths = [vec![16 << 10; 64 * MEBIBYTES], vec![500; 1000], vec![1; 5000]].concat();
        for (key, length) in lengths.into_iter().enumerate() {
            requests.extend(command(&["SET", &key.to_string(), &"x".repeat(length)]));
        }
    } else {
        requests.extend(command(&["FLUSHDB"]));
    }
    std::thread::spawn(move || converse(node, &requests));
}

/// Waits until every node has accepted writes for longer than a handover takes.
pub fn await_service(cluster: &Cluster) {
    // Enough keys for each of several groups to have one.
    let request = format!("DEL{}\r\n", String::from_iter((0..100).map(|key| format!(" k{key}"))));
    let serves = |node: &Node| {
        converse(node.address(), request.as_bytes()).is_ok_and(|it| it[..] == *b":0\r\n+OK\r\n")
    };
    let mut successes = 0;
    wait_for("all nodes to serve", || {
        std::thread::sleep(Duration::from_millis(100));
        successes = if cluster.nodes.iter().all(serves) { successes + 1 } else { 0 };
        successes == 10
    });
}

fn converse(node: SocketAddr, requests: &[u8]) -> std::io::Result<Vec<u8>> {
    let (mut socket, mut replies) = (TcpStream::connect(node)?, Vec::new());
    socket.set_write_timeout(Some(Duration::from_secs(5)))?;
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    socket.write_all(&[requests, b"QUIT\r\n"].concat())?;
    socket.read_to_end(&mut replies).map(|_| replies)
}
