//! Plays plans on real processes with a write-ahead log, which are paused, killed and added.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use ringlane_harness::cluster::{Cluster, Node, REPLICATED_LOG};
use ringlane_harness::{Server, loopback, scratch_dir};
use ringlane_simulation::Fault;

use super::plan::{Disturbance, Planner, Step};
use super::player::{Player, Target};
use crate::explore::{Case, Check, Random, Report};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Real {
    Node,
    Cluster,
    Log,
}

impl Check for Real {
    type Setup = ();
    type Step = Step;

    /// Real processes may fail in the ways that their simulation does.
    fn name(&self) -> String {
        format!("serializability: {self:?}")
    }

    fn case_count(&self) -> u64 {
        if *self == Self::Node { 2 } else { 1 }
    }

    fn is_repeatable(&self) -> bool {
        false
    }

    fn generate(&self, _: u64, random: &mut Random) -> Case<(), Step> {
        let is_cluster = *self != Self::Node;
        let planner = Planner {
            nodes: if is_cluster { 3 } else { 1 },
            waves: 12,
            wave_time: Duration::from_millis(if is_cluster { 500 } else { 100 }),
            groups_per_wave: 8,
            has_long_values: !is_cluster,
            faults: vec![Fault::Pause, Fault::Crash],
            changes_size: is_cluster,
        };
        Case { setup: (), steps: planner.plan(random) }
    }

    fn run(&self, (): &(), steps: &[Step], report: &mut Report) {
        Player::play(Processes::start(*self), steps, report);
    }
}

enum Servers {
    /// `None` while it is down.
    One(Option<Server>),
    Many(Cluster),
}

struct Processes {
    kind: Real,
    servers: Servers,
    directory: String,
    begun: Instant,
    /// The faulty nodes, each with its fault and the end of that.
    faults: Vec<(usize, Fault, Duration)>,
}

impl Processes {
    fn start(kind: Real) -> Self {
        let directory = scratch_dir(&format!("serializability-{kind:?}")).display().to_string();
        let servers = Servers::One(None);
        let mut processes =
            Self { kind, servers, directory, begun: Instant::now(), faults: Vec::new() };
        if kind == Real::Node {
            processes.restart(0);
        } else {
            let mut nodes = Vec::new();
            (0..3).for_each(|_| nodes.push(processes.next_node(&nodes)));
            processes.servers = Servers::Many(Cluster::of(nodes));
        }
        processes
    }

    fn next_node(&self, nodes: &[Node]) -> Node {
        let (id, mut flags) = (format!("n{}", nodes.len()), self.flags(nodes.len()));
        flags += " --replicas 3 --write-quorum 2 --read-quorum 2 --cpus {cpu},{cpu}";
        let prefix = if self.kind == Real::Log { &REPLICATED_LOG[..] } else { &[] };
        Node::new_at(loopback(), prefix, &id, nodes.first(), &Vec::from_iter(flags.split(' ')))
    }

    fn flags(&self, node: usize) -> String {
        format!("-t 2 -m 64 --consolidate off --fsync always --log-dir {}/{node}", self.directory)
    }

    fn restart(&mut self, node: usize) {
        let flags = self.flags(node);
        match &mut self.servers {
            Servers::One(server) => {
                *server = Some(Server::start(&Vec::from_iter(flags.split(' '))))
            }
            Servers::Many(cluster) => cluster.nodes[node].start(),
        }
    }

    fn end_faults(&mut self, now: Duration) {
        for (node, fault, _) in Vec::from_iter(self.faults.extract_if(.., |it| it.2 <= now)) {
            match (fault, &mut self.servers) {
                (Fault::Crash, _) => self.restart(node),
                (_, Servers::One(server)) => server.iter().for_each(|it| it.signal("CONT")),
                (_, Servers::Many(cluster)) => cluster.nodes[node].resume(),
            }
        }
    }
}

impl Target for Processes {
    type Socket = TcpStream;

    const REPLY_TIME_MAX: Duration = Duration::from_secs(8);

    fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    fn nodes(&self) -> Vec<usize> {
        match &self.servers {
            Servers::One(server) => server.iter().map(|_| 0).collect(),
            Servers::Many(it) => (0..it.nodes.len()).filter(|at| it.nodes[*at].is_up()).collect(),
        }
    }

    fn needs_hash_tags(&self) -> bool {
        self.kind == Real::Cluster
    }

    fn connect(&mut self, node: usize) -> Option<TcpStream> {
        let address = match &self.servers {
            Servers::One(server) => server.as_ref()?.address(),
            Servers::Many(cluster) => cluster.nodes[node].address(),
        };
        let socket = TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok()?;
        socket.set_nodelay(true).ok()?;
        // A paused node takes only a part of a long request.
        socket.set_write_timeout(Some(Duration::from_secs(1))).ok().map(|()| socket)
    }

    fn write(&mut self, mut socket: &TcpStream, bytes: &[u8]) {
        if socket.set_nonblocking(false).and_then(|()| socket.write_all(bytes)).is_err() {
            let _ = socket.shutdown(std::net::Shutdown::Both);
        }
    }

    fn read(&mut self, mut socket: &TcpStream) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        let outcome = socket.set_nonblocking(true).and_then(|()| socket.read_to_end(&mut bytes));
        let is_open = outcome.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        (is_open || !bytes.is_empty()).then_some(bytes)
    }

    fn close(&mut self, _: TcpStream) {}

    fn wait(&mut self, until: Duration, _: &[&TcpStream]) {
        std::thread::sleep(until.saturating_sub(self.now()).min(Duration::from_micros(500)));
        self.end_faults(self.now());
    }

    fn disturb(&mut self, disturbance: &Disturbance) -> bool {
        let Disturbance::Fault { fault, node, length } = *disturbance else {
            let Servers::Many(cluster) = &self.servers else { return false };
            if !matches!(disturbance, Disturbance::Join) || cluster.nodes.len() > 3 {
                return false;
            }
            let mut node = self.next_node(&cluster.nodes);
            node.start();
            let Servers::Many(cluster) = &mut self.servers else { unreachable!("matched above") };
            cluster.nodes.push(node);
            return true;
        };
        if self.faults.iter().any(|it| it.0 == node) {
            return false;
        }
        match (fault, &mut self.servers) {
            (Fault::Crash, Servers::One(server)) => *server = None,
            (Fault::Crash, Servers::Many(cluster)) => cluster.nodes[node].kill(),
            (_, Servers::One(server)) => server.iter().for_each(|it| it.signal("STOP")),
            (_, Servers::Many(cluster)) => cluster.nodes[node].freeze(),
        }
        println!("{:.1?}: {disturbance:?}", self.now());
        self.faults.push((node, fault, self.now() + length));
        true
    }

    fn recover(&mut self) -> Result<(), String> {
        self.end_faults(Duration::MAX);
        if let Servers::Many(cluster) = &self.servers {
            cluster.wait_ready();
            // The test runner shows them if the check fails.
            cluster.nodes.iter().for_each(|node| println!("--- {}\n{}", node.id, node.log()));
        }
        Ok(())
    }
}
