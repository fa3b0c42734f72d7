//! Faults and changes of size. None of them blocks, so they can overlap.

use std::time::Duration;

use rand::RngExt;
use ringlane_testing::network::ConnectionId;
use ringlane_testing::power_cuts::Chance;

use super::Simulation;

/// Something that happens to one node for some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// One thread gets no CPU.
    Stall,
    /// The whole process gets no CPU.
    Pause,
    /// All links to other nodes break once.
    Reset,
    /// Nothing travels between the node and any other node. Clients still reach it.
    Partition,
    /// Nothing travels between the node and this one.
    Cut(usize),
    /// The power fails, and the node restarts with what its disk has kept, if it has one.
    Crash,
}

/// A fault that has yet to end.
#[derive(Clone, Copy, Debug)]
pub(super) struct ActiveFault {
    fault: Fault,
    node: usize,
    pub(super) until: Duration,
}

impl Simulation {
    /// Begins a fault, which ends by itself after `length`. Returns false, without an effect, if
    /// the node is down, or would crash while it leaves.
    pub fn inject(&mut self, fault: Fault, at: usize, length: Duration) -> bool {
        if self.nodes[at].as_ref().is_none_or(|node| fault == Fault::Crash && node.is_leaving()) {
            return false;
        }
        self.trace(|| format!("{fault:?} at n{at} for {length:?}"));
        let until = self.net.now() + length;
        self.faults.push(ActiveFault { fault, node: at, until });
        match fault {
            Fault::Stall => {
                let thread = self.random.random_range(0..self.shape.cores());
                self.node(at).stall(thread, until);
            }
            Fault::Pause => self.node(at).paused_until = until,
            Fault::Reset => self.links_of(at).into_iter().for_each(|link| self.net.reset(link)),
            Fault::Partition | Fault::Cut(_) => self.apply_cuts(),
            Fault::Crash => self.crash(at),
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

    pub(super) fn end_due_faults(&mut self) {
        let now = self.net.now();
        for ended in Vec::from_iter(self.faults.extract_if(.., |it| it.until <= now)) {
            self.trace(|| format!("{:?} at n{} ends", ended.fault, ended.node));
            match ended.fault {
                Fault::Crash => self.start(ended.node),
                Fault::Partition | Fault::Cut(_) => self.apply_cuts(),
                Fault::Stall | Fault::Pause | Fault::Reset => {}
            }
        }
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        !self.faults.iter().any(|it| match it.fault {
            Fault::Partition => it.node == from || it.node == to,
            Fault::Cut(other) => [(from, to), (to, from)].contains(&(it.node, other)),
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
