//! Plays plans on real processes with a write-ahead log, which are paused, killed and added. Those of
//! the replicated log are also stopped, cut off, filled, and given wrong clocks.

mod hosts;

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use ringlane_harness::cluster::{COORDINATORS, Cluster, Node, REPLICATED_LOG};
use ringlane_harness::{Server, loopback, scratch_dir, wait_for};
use ringlane_simulation::Fault;

use super::plan::{Disturbance, Planner, Step};
use super::player::{Player, Target};
use crate::explore::{Case, Check, Random, Report};
pub use hosts::Hosts;

/// The nodes of a cluster after a join.
const NODES_MAX: usize = 4;

#[derive(Clone, Copy)]
pub enum Real<'h> {
    Node,
    Cluster,
    Log(&'h Hosts),
    Groups(&'h Hosts),
}

impl<'h> Real<'h> {
    fn hosts(self) -> Option<&'h Hosts> {
        match self {
            Self::Log(hosts) | Self::Groups(hosts) => Some(hosts),
            Self::Node | Self::Cluster => None,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Node => "Node",
            Self::Cluster => "Cluster",
            Self::Log(_) => "Log",
            Self::Groups(_) => "Groups",
        }
    }
}

impl Check for Real<'_> {
    type Setup = ();
    type Step = Step;

    /// Real processes may fail in the ways that their simulation does.
    fn name(&self) -> String {
        format!("serializability: {}", self.label())
    }

    fn case_count(&self) -> u64 {
        if matches!(self, Self::Node) { 2 } else { 1 }
    }

    fn is_repeatable(&self) -> bool {
        false
    }

    fn generate(&self, _: u64, random: &mut Random) -> Case<(), Step> {
        let is_cluster = !matches!(self, Self::Node);
        let mut planner = Planner {
            nodes: if is_cluster { 3 } else { 1 },
            waves: 12,
            wave_time: Duration::from_millis(if is_cluster { 500 } else { 100 }),
            groups_per_wave: 8,
            has_long_values: !is_cluster,
            faults: vec![Fault::Pause, Fault::Crash],
            changes_size: is_cluster,
            has_log: self.hosts().is_some(),
        };
        if planner.has_log {
            planner.faults.extend([
                Fault::Partition,
                Fault::Cut(0),
                Fault::Restart,
                Fault::ClockStep(0),
            ]);
            (planner.waves, planner.wave_time) = (24, Duration::from_millis(1500));
        }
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

struct Processes<'h> {
    kind: Real<'h>,
    servers: Servers,
    directory: String,
    begun: Instant,
    /// The faulty nodes, each with its fault and the end of that.
    faults: Vec<(usize, Fault, Duration)>,
    is_full: bool,
}

impl<'h> Processes<'h> {
    fn start(kind: Real<'h>) -> Self {
        let directory =
            scratch_dir(&format!("serializability-{}", kind.label())).display().to_string();
        let servers = Servers::One(None);
        let mut processes = Self {
            kind,
            servers,
            directory,
            begun: Instant::now(),
            faults: Vec::new(),
            is_full: false,
        };
        if kind.hosts().is_some() {
            // A failed case leaves its faults behind.
            processes.apply_to_hosts();
        }
        if matches!(kind, Real::Node) {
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
        match self.kind {
            Real::Log(hosts) => hosts.node(nodes.len(), &REPLICATED_LOG, &id, &flags),
            Real::Groups(hosts) => hosts.node(nodes.len(), &[], &id, &flags),
            _ => {
                let flags = Vec::from_iter(flags.split(' '));
                Node::new_at(loopback(), &COORDINATORS, &id, nodes.first(), &flags)
            }
        }
    }

    fn flags(&self, node: usize) -> String {
        let memory = if self.kind.hosts().is_some() { hosts::MEBIBYTES } else { 64 };
        format!(
            "-t 2 -m {memory} --consolidate off --fsync always --log-dir {}/{node}",
            self.directory
        )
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

    fn begin_fault(&mut self, fault: Fault, node: usize, length: Duration) -> bool {
        if self.faults.iter().any(|it| it.0 == node) {
            return false;
        }
        self.faults.push((node, fault, self.now() + length));
        match (fault, &mut self.servers) {
            (Fault::Crash, Servers::One(server)) => *server = None,
            (_, Servers::One(server)) => server.iter().for_each(|it| it.signal("STOP")),
            (Fault::Crash, Servers::Many(cluster)) => cluster.nodes[node].kill(),
            (Fault::Pause, Servers::Many(cluster)) => cluster.nodes[node].freeze(),
            (Fault::Restart, Servers::Many(cluster)) => {
                cluster.nodes[node].process().signal("TERM")
            }
            _ => self.apply_to_hosts(),
        }
        true
    }

    fn end_faults(&mut self, now: Duration) {
        for (node, fault, end) in Vec::from_iter(self.faults.extract_if(.., |it| it.2 <= now)) {
            match (fault, &mut self.servers) {
                (Fault::Crash, _) => self.restart(node),
                (_, Servers::One(server)) => server.iter().for_each(|it| it.signal("CONT")),
                (Fault::Pause, Servers::Many(cluster)) => cluster.nodes[node].resume(),
                (Fault::Restart, Servers::Many(cluster)) => match cluster.nodes[node].exit_code() {
                    None => self.faults.push((node, fault, end)),
                    Some(0) => self.restart(node),
                    Some(code) => panic!("n{node} has stopped with exit code {code}"),
                },
                _ => self.apply_to_hosts(),
            }
        }
    }

    fn hosts(&self) -> &Hosts {
        self.kind.hosts().expect("the other plans need none")
    }

    fn apply_to_hosts(&self) {
        self.hosts().apply(self.faults.iter().map(|&(node, fault, _)| (node, fault)));
    }

    fn grow(&mut self) -> bool {
        let Servers::Many(cluster) = &self.servers else { return false };
        if cluster.nodes.len() == NODES_MAX {
            return false;
        }
        let mut node = self.next_node(&cluster.nodes);
        node.start();
        let Servers::Many(cluster) = &mut self.servers else { unreachable!("matched above") };
        cluster.nodes.push(node);
        true
    }
}

impl Target for Processes<'_> {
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
        matches!(self.kind, Real::Cluster | Real::Groups(_))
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
        let is_sound = |node: &usize| self.faults.iter().all(|it| it.0 != *node);
        let has_begun = match (disturbance, &self.servers) {
            // A node that starts with a wrong clock waits until the cluster has reached its time.
            (Disturbance::Fault { fault: Fault::ClockStep(_), node, .. }, Servers::Many(it))
                if !is_sound(node) || !knows_a_term(&it.nodes[*node]) =>
            {
                false
            }
            (&Disturbance::Fault { fault, node, length }, _) => {
                self.begin_fault(fault, node, length)
            }
            (Disturbance::Join, _) => self.grow(),
            (Disturbance::Promote { node }, Servers::Many(cluster)) if is_sound(node) => {
                self.hosts().promote(&cluster.nodes[*node]);
                true
            }
            (Disturbance::FillMemory, Servers::Many(cluster)) => {
                let node = (0..cluster.nodes.len()).find(is_sound);
                self.is_full ^= node.is_some();
                node.inspect(|it| hosts::set_ballast(cluster.nodes[*it].address(), self.is_full))
                    .is_some()
            }
            _ => false,
        };
        if has_begun {
            println!("{:.1?}: {disturbance:?}", self.now());
        }
        has_begun
    }

    fn recover(&mut self, _: &mut Report) -> Result<(), String> {
        let mut flush_at = Duration::ZERO;
        wait_for("the stopped nodes to exit", || {
            self.end_faults(Duration::MAX);
            // Nodes rightly wait while the others cannot store their keys. They have to say so, and a flush has to help.
            if let Servers::Many(cluster) = &self.servers
                && self.now() >= flush_at
                && self.faults.iter().any(|it| {
                    cluster.nodes[it.0].process().log().contains("other nodes have no memory")
                })
                && let Some(node) =
                    (0..cluster.nodes.len()).find(|node| self.faults.iter().all(|it| it.0 != *node))
            {
                hosts::set_ballast(cluster.nodes[node].address(), false);
                (self.is_full, flush_at) = (false, self.now() + Duration::from_secs(5));
            }
            self.faults.is_empty()
        });
        if let Servers::Many(cluster) = &self.servers {
            if self.kind.hosts().is_some() {
                hosts::await_service(cluster);
            }
            cluster.wait_ready();
            // The test runner shows them if the check fails.
            cluster.nodes.iter().for_each(|node| println!("--- {}\n{}", node.id, node.log()));
        }
        Ok(())
    }
}

fn knows_a_term(node: &Node) -> bool {
    node.process().log().lines().any(|line| line.contains("; led by ") || line.ends_with(" groups"))
}
