//! Faults and changes of size. None of them blocks, so they can overlap.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rand::RngExt;
use ringlane_testing::network::ConnectionId;
use ringlane_testing::power_cuts::{Chance, FaultyDisk};

use super::Simulation;
use crate::SimNode;

/// Something that happens to one node for some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// One thread gets no CPU.
    Stall,
    /// The whole process gets no CPU.
    Pause,
    /// The host is short of CPU time: after each turn, a thread waits for up to this many milliseconds.
    Overload(u64),
    /// All links to other nodes break once.
    Reset,
    /// Nothing travels between the node and any other node. Clients still reach it.
    Partition,
    /// Nothing travels between the node and this one.
    Cut(usize),
    /// Nothing travels from the node to this one. Connections stall, and datagrams arrive one way.
    OneWay(usize),
    /// The disk completes no sync.
    HungDisk,
    /// Each sync takes this many milliseconds.
    SlowDisk(u64),
    /// The log of a cluster node cannot be written. The node exits, and starts again when the disk has space.
    FullDisk,
    /// The power fails, and the node restarts with what its disk has kept, if it has one.
    Crash,
    /// A member gets `SIGTERM`, and starts again once it has exited.
    Restart,
    /// The system clock is ahead by this many seconds. A restart corrects it.
    ClockStep(i64),
}

/// The disks of all nodes at one moment.
pub struct Backup(Vec<FaultyDisk>);

/// A fault that has yet to end.
#[derive(Clone, Copy, Debug)]
pub(super) struct ActiveFault {
    fault: Fault,
    node: usize,
    until: Duration,
}

impl ActiveFault {
    /// When it ends, unless that depends on a node's exit.
    pub(super) fn end(&self, nodes: &[Option<SimNode>]) -> Option<Duration> {
        let awaits_exit = matches!(self.fault, Fault::Restart | Fault::FullDisk);
        (!awaits_exit || nodes[self.node].is_none()).then_some(self.until)
    }
}

impl Simulation {
    /// Begins a fault, which ends by itself after `length`. Returns false, without an effect, if
    /// the node is down, would crash while it leaves, or cannot be stopped.
    pub fn inject(&mut self, fault: Fault, at: usize, length: Duration) -> bool {
        if self.nodes[at].as_ref().is_none_or(|node| fault == Fault::Crash && node.is_leaving())
            || fault == Fault::Restart && !self.stop(at, true)
        {
            return false;
        }
        self.trace(|| format!("{fault:?} at n{at} for {length:?}"));
        let until = self.net.now() + length;
        self.faults.push(ActiveFault { fault, node: at, until });
        match fault {
            Fault::Stall => {
                let thread = self.random.random_range(0..self.shape.cores_of(at));
                self.node(at).stall(thread, until);
            }
            Fault::Pause => self.node(at).paused_until = until,
            Fault::Reset => self.links_of(at).into_iter().for_each(|link| self.net.reset(link)),
            Fault::Partition | Fault::Cut(_) | Fault::OneWay(_) => self.apply_cuts(),
            Fault::HungDisk => self.node(at).delay_syncs(length, until),
            Fault::SlowDisk(millis) => {
                self.node(at).delay_syncs(Duration::from_millis(millis), until)
            }
            Fault::FullDisk => {
                self.node(at).delay_syncs(length, until);
                self.node(at).control().leaves_at = Some(self.net.now());
                let node = &self.node(at).state;
                node.journal.as_ref().expect("it has a disk").is_failing.store(true, Relaxed);
                node.stop();
            }
            Fault::Crash => self.crash(at),
            Fault::Restart | Fault::Overload(_) => {}
            Fault::ClockStep(seconds) => self.shift_clock(at, seconds),
        }
        true
    }

    /// Whether a fault has yet to end, or a node has yet to leave.
    pub fn has_faults(&self) -> bool {
        !self.faults.is_empty() || self.nodes.iter().flatten().any(|it| it.is_leaving())
    }

    /// Whether all other nodes are unreachable for this one.
    pub fn is_partitioned(&self, at: usize) -> bool {
        self.faults.iter().any(|it| it.fault == Fault::Partition && it.node == at)
    }

    /// Cuts the power of a node. It stays down until [`Self::start`].
    pub fn crash(&mut self, at: usize) {
        (0..self.nodes.len()).for_each(|other| self.end_manager_link(at, other));
        let ended = self.routes.extract_if(.., |it| it.node == at || it.other == Some(at));
        ended.for_each(|route| self.net.reset(route.connection));
        self.deliveries.retain(|_, parcel| parcel.to != at);
        self.nodes[at] = None;
        let host = &mut self.hosts[at];
        host.disk = host.disk.after_power_cut(&mut Chance(self.random.random()));
    }

    /// Starts a node that is down with a system clock that is ahead for this long.
    pub fn start_ahead(&mut self, at: usize, seconds: i64, length: Duration) {
        self.hosts[at].millis_ahead += 1000 * seconds;
        self.start(at);
        self.hosts[at].millis_ahead -= 1000 * seconds;
        self.inject(Fault::ClockStep(seconds), at, length);
    }

    /// Erases the disk of a node that is down.
    pub fn wipe(&mut self, at: usize) {
        assert!(self.nodes[at].is_none(), "n{at} runs");
        self.hosts[at].disk = Default::default();
    }

    /// Copies the disks of all nodes, as snapshots of their volumes would.
    pub fn back_up(&mut self) -> Backup {
        let copy =
            |host: &crate::node::Host| host.disk.after_power_cut(&mut Chance(self.random.random()));
        Backup(self.hosts.iter().map(copy).collect())
    }

    /// Cuts the power of all nodes, and starts them with the disks of a `backup`.
    pub fn restore(&mut self, backup: Backup) {
        (0..self.nodes.len()).for_each(|node| self.crash(node));
        self.pass(Duration::from_secs(1));
        for (node, disk) in backup.0.into_iter().enumerate() {
            self.hosts[node].disk = disk;
            self.start(node);
        }
    }

    pub(super) fn end_due_faults(&mut self) {
        let now = self.net.now();
        let is_due = |it: &mut ActiveFault| it.end(&self.nodes).is_some_and(|end| end <= now);
        for ended in Vec::from_iter(self.faults.extract_if(.., is_due)) {
            self.trace(|| format!("{:?} at n{} ends", ended.fault, ended.node));
            match ended.fault {
                Fault::Crash | Fault::Restart | Fault::FullDisk => self.start(ended.node),
                Fault::ClockStep(_) => self.shift_clock(ended.node, 0),
                Fault::Partition | Fault::Cut(_) | Fault::OneWay(_) => self.apply_cuts(),
                Fault::Stall | Fault::Pause | Fault::Reset => {}
                Fault::HungDisk | Fault::SlowDisk(_) | Fault::Overload(_) => {}
            }
        }
    }

    /// The longest wait of a node's threads for a CPU, if its host is overloaded.
    pub(super) fn overload_of(&self, at: usize) -> Option<Duration> {
        self.faults.iter().find_map(|it| match it.fault {
            Fault::Overload(millis) if it.node == at => Some(Duration::from_millis(millis)),
            _ => None,
        })
    }

    fn shift_clock(&self, at: usize, seconds: i64) {
        let millis = self.hosts[at].millis_ahead + 1000 * seconds;
        self.nodes[at].iter().for_each(|node| node.millis_ahead.store(millis, Relaxed));
    }

    /// Whether a connection between two nodes carries data, which needs both directions.
    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        self.carries_datagrams(from, to) && self.carries_datagrams(to, from)
    }

    pub(super) fn carries_datagrams(&self, from: usize, to: usize) -> bool {
        !self.faults.iter().any(|it| match it.fault {
            Fault::Partition => it.node == from || it.node == to,
            Fault::Cut(other) => [(from, to), (to, from)].contains(&(it.node, other)),
            Fault::OneWay(other) => it.node == from && other == to,
            _ => false,
        })
    }

    fn links_of(&self, at: usize) -> Vec<ConnectionId> {
        let routes = self.routes.iter();
        let links = routes.filter(|it| it.other.is_some_and(|other| other == at || it.node == at));
        links.map(|it| it.connection).collect()
    }

    fn apply_cuts(&self) {
        for route in &self.routes {
            let is_cut = route.other.is_some_and(|other| !self.reaches(route.node, other));
            self.net.set_cut(route.connection, is_cut);
        }
    }
}
