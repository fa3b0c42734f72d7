//! Owns the nodes and the network, and runs threads, membership logic and disks in a seeded order.

mod faults;
mod membership;

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use ringlane_cluster::manager::ManagerEvent;
use ringlane_testing::network::{ConnectionId, MemoryNet};

use crate::control::Control;
use crate::node::{Host, SimNode};
use crate::shape::Shape;
use faults::ActiveFault;
pub use faults::{Backup, Fault};
use membership::Delivery;

/// The resolution of the virtual clock, and so the least duration of a turn.
pub const TICK: Duration = Duration::from_micros(100);
/// The longest wait for anything that is bound to happen once the faults have ended.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// A standalone node or a cluster.
pub struct Simulation {
    /// The clock and the sockets.
    pub net: MemoryNet,
    /// What the simulation started with.
    pub shape: Shape,
    /// By number. `None` for a node that is down or has left.
    pub nodes: Vec<Option<SimNode>>,
    /// How often a core has moved to another thread.
    pub core_moves: u64,
    /// The turns that all threads have run.
    pub turns: u64,
    /// Prints each event of a test's interest.
    pub tracer: Option<fn(&str)>,
    random: Xoshiro256PlusPlus,
    hosts: Vec<Host>,
    member_count: usize,
    /// For each end of a link between two managers, the number of its dial.
    manager_links: BTreeMap<(usize, usize), u64>,
    /// By arrival time, and in the order of sending.
    deliveries: BTreeMap<(Duration, u64), Parcel>,
    delivery_count: u64,
    routes: Vec<Route>,
    faults: Vec<ActiveFault>,
}

/// A delivery with its sender and receiver.
struct Parcel {
    from: usize,
    to: usize,
    delivery: Delivery,
}

/// The ends of a connection.
struct Route {
    connection: ConnectionId,
    node: usize,
    /// `None` for a client.
    other: Option<usize>,
}

impl Simulation {
    /// Starts the nodes, and runs until they serve.
    ///
    /// # Errors
    /// If the server would reject the settings, or the cluster does not form.
    pub fn form(seed: u64, shape: Shape, tracer: Option<fn(&str)>) -> Result<Self, String> {
        shape.config_of(0).check().map_err(|error| error.to_string())?;
        let mut simulation = Self {
            net: MemoryNet::new(seed),
            shape,
            nodes: Vec::new(),
            core_moves: 0,
            turns: 0,
            tracer,
            random: Xoshiro256PlusPlus::seed_from_u64(seed),
            hosts: Vec::new(),
            member_count: 0,
            manager_links: BTreeMap::new(),
            deliveries: BTreeMap::new(),
            delivery_count: 0,
            routes: Vec::new(),
            faults: Vec::new(),
        };
        let count = simulation.shape.nodes + simulation.shape.routers;
        (0..count).for_each(|_| _ = simulation.add_host());
        (0..count).for_each(|at| simulation.start(at));
        simulation.wait_for("the cluster forms", Self::is_healthy).map(|()| simulation)
    }

    /// Starts one more node, which joins the cluster. Returns its number.
    pub fn grow(&mut self) -> usize {
        let at = self.add_host();
        self.trace(|| format!("n{at} joins"));
        self.start(at);
        at
    }

    fn add_host(&mut self) -> usize {
        let at = self.hosts.len();
        let millis_ahead = self.random.random_range(0..50_u64).cast_signed();
        self.hosts.push(Host { millis_ahead, disk: Default::default(), is_drained: false });
        self.nodes.push(None);
        self.member_count += usize::from(!self.shape.is_router(at));
        at
    }

    /// Starts a node that is down.
    pub fn start(&mut self, at: usize) {
        assert!(self.nodes[at].is_none(), "n{at} runs already");
        // A boot is named by its start time in milliseconds.
        self.hosts[at].millis_ahead += 1;
        self.hosts[at].is_drained = false;
        self.nodes[at] = Some(SimNode::start(at, &self.shape, &self.hosts[at], &self.net));
        if self.shape.is_cluster() {
            self.manage(at, ManagerEvent::Start);
        }
    }

    /// The number of nodes that hold keys and have not been asked to leave.
    pub fn member_count(&self) -> usize {
        self.member_count
    }

    /// A node that runs.
    pub fn node(&mut self, at: usize) -> &mut SimNode {
        self.nodes[at].as_mut().expect("the node runs")
    }

    /// A client's socket, connected to a random core. `None` if the node is down.
    pub fn connect_client(&mut self, at: usize) -> Option<OwnedFd> {
        let core = self.random.random_range(0..self.shape.cores_of(at));
        self.connect_to_core(at, core)
    }

    /// Connects a client to one core of a node. `None` if the node is down.
    pub fn connect_to_core(&mut self, at: usize, core: usize) -> Option<OwnedFd> {
        self.nodes.get(at)?.as_ref()?;
        let [socket, accepted] = self.connect(at, None);
        self.node(at).accept(core, accepted);
        Some(socket)
    }

    /// A connection between `node` and another node, or a client.
    fn connect(&mut self, node: usize, other: Option<usize>) -> [OwnedFd; 2] {
        let sockets = self.net.connect();
        let connection = self.net.connection_of(&sockets[0]);
        self.net.set_latency(connection, TICK * self.random.random_range(0..10));
        self.routes.push(Route { connection, node, other });
        sockets
    }

    fn post(&mut self, from: usize, to: usize, delivery: Delivery) {
        let is_lost =
            matches!(delivery, Delivery::Datagram(_)) && !self.carries_datagrams(from, to);
        if self.nodes[to].is_some() && !is_lost {
            self.delivery_count += 1;
            let key = (self.net.now() + 5 * TICK, self.delivery_count);
            self.deliveries.insert(key, Parcel { from, to, delivery });
        }
    }

    /// Whether no fault is active, and every node knows that all members are alive and have their data.
    pub fn is_healthy(&self) -> bool {
        let mut controls = self.nodes.iter().flatten().filter_map(|node| node.control.as_ref());
        !self.has_faults()
            && controls.all(|control| control.sees_complete(self.member_count))
            && (self.nodes.iter().flatten().all(|it| it.state.running_log().is_none())
                || self.is_served())
    }

    /// Whether the nodes together serve as many points as the ring has.
    fn is_served(&self) -> bool {
        let statuses = self.nodes.iter().flatten().filter_map(SimNode::log_status);
        statuses.map(|it| it.served_points).sum::<u64>() == 1 << u32::BITS
    }

    /// The nodes that serve as the leader of the replicated log. One that is deposed may not know it yet.
    pub fn leaders(&self) -> Vec<usize> {
        let status = |at: &usize| self.nodes[*at].as_ref()?.log_status();
        (0..self.nodes.len()).filter(|at| status(at).is_some_and(|it| it.is_serving)).collect()
    }

    /// Whether no node sees a majority of its members alive.
    pub fn lacks_majority(&self) -> bool {
        let mut controls = self.nodes.iter().flatten().filter_map(|node| node.control.as_ref());
        !controls.any(Control::sees_majority)
    }

    /// The bytes that the links between cores have carried. The managers' messages are not counted.
    pub fn link_bytes(&self) -> u64 {
        let links = self.routes.iter().filter(|route| route.other.is_some());
        links.map(|route| self.net.carried_bytes(route.connection)).sum()
    }

    /// Whether a coordinator is working on a request.
    pub fn has_operations(&self) -> bool {
        let mut cores = self.nodes.iter().flatten().flat_map(SimNode::cores);
        cores.any(|it| it.engine().coordinator().is_some_and(|it| it.operations() > 0))
    }

    /// Whether no connection, lock or operation is left.
    pub fn is_idle(&self) -> bool {
        let is_idle = |node: &SimNode| {
            node.state.connections.load(Relaxed) == 0
                && node.cores().all(|it| !it.engine().has_locks())
        };
        self.nodes.iter().flatten().all(is_idle) && !self.has_operations()
    }

    /// Runs until `holds` is true.
    ///
    /// # Errors
    /// If that takes longer than [`PATIENCE`].
    pub fn wait_for(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), String> {
        let limit = self.net.now() + PATIENCE;
        while !holds(self) {
            if self.net.now() > limit {
                return Err(format!("waited in vain until {what}"));
            }
            self.step(None);
        }
        Ok(())
    }

    /// Runs for `time`.
    pub fn pass(&mut self, time: Duration) {
        let until = self.net.now() + time;
        while self.net.now() < until {
            self.step(Some(until));
        }
    }

    /// Advances the clock to the next moment with work, but not beyond `due`, and does that work.
    pub fn step(&mut self, due: Option<Duration>) {
        let before = self.net.now();
        let next = (self.nodes.iter().flatten().filter_map(|node| node.due(before)))
            .chain(self.deliveries.keys().next().map(|(at, _)| *at))
            .chain(self.faults.iter().filter_map(|fault| fault.end(&self.nodes)))
            .chain(due);
        let wait = next.min().unwrap_or(before).saturating_sub(before);
        self.net.advance(TICK * (wait.as_micros().div_ceil(TICK.as_micros()) as u32).max(1));
        self.end_due_faults();
        self.deliver_due();
        (0..self.nodes.len()).for_each(|at| self.run_node(at));
    }

    fn deliver_due(&mut self) {
        let now = self.net.now();
        while let Some(entry) = self.deliveries.first_entry().filter(|entry| entry.key().0 <= now) {
            let ((_, number), parcel) = entry.remove_entry();
            let is_carried = match parcel.delivery {
                Delivery::Datagram(_) => self.carries_datagrams(parcel.from, parcel.to),
                _ => self.reaches(parcel.from, parcel.to),
            };
            if self.node(parcel.to).paused_until > now || !is_carried {
                // One retry time for all keeps them in order.
                let retry_at = Duration::from_millis((now.as_millis() as u64 / 50 + 1) * 50);
                self.deliveries.insert((retry_at, number), parcel);
            } else {
                self.deliver(parcel.from, parcel.to, parcel.delivery);
            }
        }
    }

    fn run_node(&mut self, at: usize) {
        let (now, threads) = (self.net.now(), self.shape.cores_of(at));
        let overload = self.overload_of(at);
        let Some(node) = self.nodes[at].as_mut().filter(|node| node.paused_until <= now) else {
            return;
        };
        if self.shape.moves_cores && self.random.random_bool(0.02) {
            node.state.set_thread_count(self.random.random_range(1..=threads));
        }
        let first = self.random.random_range(0..threads);
        for thread in (first..threads).chain(0..first) {
            if node.turn_at(thread).is_some_and(|at| at <= now)
                && self.random.random_bool(self.shape.turn_chance)
            {
                self.turns += 1;
                // The other threads stand for those that are amid a turn.
                let lends = |other: &usize| {
                    *other != thread
                        && (!self.shape.is_cluster() || self.shape.has_leader())
                        && self.random.random_bool(self.shape.lending_chance)
                };
                let lenders = Vec::from_iter((0..threads).filter(lends));
                self.core_moves += node.turn(thread, &lenders, now) as u64;
                if let Some(wait_max) = overload {
                    node.stall(thread, now + wait_max.mul_f64(self.random.random()));
                }
            }
        }
        node.run_disk(now);
        if node.control.is_some() {
            self.run_control(at);
        }
    }

    /// Passes a line with the time to the tracer, if there is one.
    pub fn trace(&self, line: impl FnOnce() -> String) {
        if let Some(tracer) = self.tracer {
            tracer(&format!("{:>9.1} {}", self.net.now().as_secs_f64() * 1000.0, line()));
        }
    }
}
