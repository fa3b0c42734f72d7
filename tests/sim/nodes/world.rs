//! The scheduler of the whole-node simulation: runs cores, membership logic and clients in a seeded
//! order, and injects faults.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use ringlane_cluster::manager::ManagerEvent;
use ringlane_cluster::membership::Health;
use ringlane_cluster::store::ReplicaStore;
use ringlane_engine::store::ShardStore;
use ringlane_testing::network::{ConnectionId, MemoryNet};

use super::applications::Applications;
use super::backing::Backing;
use super::client::{Client, Request, encode};
use super::control::Delivery;
use super::node::{OPERATION_TIMEOUT, Shape, SimNode};
use super::workload::{Coverage, Phase, Role, Sabotage, Workload};
use crate::setting;

/// The resolution of the virtual clock, and so the least duration of a turn.
const TICK: Duration = Duration::from_micros(100);
/// The longest wait for anything that is bound to happen once the faults have ended.
const PATIENCE: Duration = Duration::from_secs(30);

pub struct World {
    pub net: MemoryNet,
    random: Xoshiro256PlusPlus,
    shape: Shape,
    /// `None` for a crashed node.
    pub nodes: Vec<Option<SimNode>>,
    /// For each end of a link between two managers, the number of its dial.
    pub manager_links: BTreeMap<(usize, usize), u64>,
    /// By arrival time and in the order of sending: the sender, the receiver and the contents.
    deliveries: BTreeMap<(Duration, u64), (usize, usize, Delivery)>,
    delivery_count: u64,
    /// Each connection with its node, and for a link with the other node.
    connections: Vec<(ConnectionId, usize, Option<usize>)>,
    pub cut_off: Option<usize>,
    /// Whether the nodes keep changing their number of threads.
    moves_cores: bool,
    clients: Vec<Client>,
    workload: Workload,
    /// The users of the client library.
    pub applications: Option<Applications>,
    /// The users of backed keys, with their sidecar and database.
    pub backing: Option<Backing>,
    is_traced: bool,
}

impl World {
    pub fn run(seed: u64, sabotage: Option<Sabotage>) -> Result<Coverage, String> {
        let mut world = Self::new(seed, sabotage);
        world.play().map_err(|why| format!("at {:?}: {why}", world.net.now()))?;
        Ok(world.workload.coverage)
    }

    /// A world whose nodes are ready, without the Redis clients.
    pub fn without_clients(seed: u64) -> Result<Self, String> {
        let mut world = Self { clients: Vec::new(), ..Self::new(seed, None) };
        world.form().map(|()| world)
    }

    /// Like [`Self::without_clients`], with backed prefixes.
    pub fn with_backed_keys(seed: u64) -> Result<Self, String> {
        let mut world = Self { clients: Vec::new(), ..Self::new(seed, None) };
        world.shape.is_backed = true;
        world.form().map(|()| world)
    }

    fn new(seed: u64, sabotage: Option<Sabotage>) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let is_cluster = seed.is_multiple_of(2);
        let shape = Shape {
            nodes: if is_cluster { random.random_range(3..=4) } else { 1 },
            cores: if is_cluster { 2 } else { random.random_range(2..=4) },
            buffer_bytes: if !is_cluster && random.random_bool(0.3) { 23 } else { 16 << 10 },
            is_backed: false,
        };
        let world = Self {
            net: MemoryNet::new(seed),
            workload: Workload::new(random.random(), is_cluster, sabotage),
            random,
            shape,
            nodes: (0..shape.nodes).map(|_| None).collect(),
            manager_links: BTreeMap::new(),
            deliveries: BTreeMap::new(),
            delivery_count: 0,
            connections: Vec::new(),
            cut_off: None,
            moves_cores: seed % 5 >= 2,
            clients: Role::ALL.map(Client::new).into(),
            applications: None,
            backing: None,
            is_traced: setting("RINGLANE_SIM_TRACE").is_some(),
        };
        world.trace(|| format!("{shape:?}"));
        world
    }

    fn form(&mut self) -> Result<(), String> {
        (0..self.shape.nodes).for_each(|at| self.start(at));
        self.wait_for("the cluster forms", Self::is_healthy)
    }

    fn play(&mut self) -> Result<(), String> {
        self.form()?;
        self.workload.phase = Phase::Setup;
        self.wait_for("the keys are created", |world| world.workload.phase == Phase::Load)?;
        for _ in 0..if self.shape.nodes > 1 { 2 } else { 12 } {
            self.pass_up_to(30)?;
            self.fault()?;
        }
        self.pass_up_to(30)?;
        // Consumers now block without a timeout, so a lost wake-up leaves a job behind.
        self.workload.phase = Phase::Drain;
        self.wait_for("the queues drain", |world| world.workload.phase == Phase::Done)?;
        self.wait_for("a stale cached value is invalidated", |world| {
            world.workload.is_caught_up()
        })?;
        // A pop whose reply was lost with a link reports its unknown outcome only at its timeout.
        self.wait_for("the operations end", |world| !world.has_operations())?;
        let until = self.net.now() + Duration::from_millis(100);
        self.wait_for("the last jobs arrive", |world| world.net.now() >= until)?;
        self.workload.check_jobs()?;
        let cores = self.nodes.iter().flatten().flat_map(SimNode::cores);
        if cores.filter_map(|it| it.engine().coordinator()).any(|it| it.counters().batched > 0) {
            self.workload.coverage.count("batch");
        }
        (0..self.clients.len()).for_each(|client| self.disconnect(client));
        self.wait_for("connections, locks and operations end", Self::is_idle)
    }

    fn fault(&mut self) -> Result<(), String> {
        let at = self.random.random_range(0..self.shape.nodes);
        let kinds = ["stall", "disconnect", "reset", "pause", "partition", "crash"];
        let kind = kinds[self.random.random_range(0..if self.shape.nodes > 1 { 6 } else { 2 })];
        self.inject(kind, at)
    }

    /// Causes a fault at a node, and waits until the cluster has recovered.
    pub fn inject(&mut self, kind: &str, at: usize) -> Result<(), String> {
        let millis_max =
            if self.shape.nodes > 1 { 2 * OPERATION_TIMEOUT.as_millis() as u64 } else { 20 };
        let length = Duration::from_millis(self.random.random_range(1..millis_max));
        self.trace(|| format!("{kind} at n{at} for {length:?}"));
        self.workload.coverage.count(kind);
        let until = self.net.now() + length;
        match kind {
            "stall" => {
                let core = self.random.random_range(0..self.shape.cores);
                self.node(at).threads[core].stalled_until = until;
            }
            "disconnect" => {
                let client = self.random.random_range(0..self.clients.len());
                self.disconnect(client);
                return Ok(());
            }
            "reset" => {
                self.links_of(at).into_iter().for_each(|link| self.net.reset(link));
                return Ok(());
            }
            "pause" => self.node(at).paused_until = until,
            "partition" => self.set_cut_off(at, true),
            _ => self.crash(at),
        }
        self.wait_for("time passes", |world| world.net.now() >= until)?;
        self.set_cut_off(at, false);
        if self.nodes[at].is_none() {
            self.start(at);
        }
        self.wait_for("the cluster recovers", Self::is_healthy)
    }

    pub fn start(&mut self, at: usize) {
        let ahead = Duration::from_millis(self.random.random_range(0..50));
        self.nodes[at] = Some(SimNode::start(at, self.shape, ahead, &self.net));
        if self.shape.nodes > 1 {
            self.manage(at, ManagerEvent::Start);
        }
    }

    pub fn crash(&mut self, at: usize) {
        (0..self.shape.nodes).for_each(|other| self.end_manager_link(at, other));
        let is_own = |(_, node, other): &mut (_, usize, _)| *node == at || *other == Some(at);
        self.connections
            .extract_if(.., is_own)
            .for_each(|(connection, ..)| self.net.reset(connection));
        self.deliveries.retain(|_, (_, to, _)| *to != at);
        self.nodes[at] = None;
        self.workload.crashed_at = Some(self.net.now());
        // A boot is named by its start time, and the next one's clock may be less far ahead.
        self.net.advance(Duration::from_millis(60));
    }

    fn links_of(&self, at: usize) -> Vec<ConnectionId> {
        let links = self
            .connections
            .iter()
            .filter(|(_, node, other)| other.is_some_and(|it| it == at || *node == at));
        links.map(|(connection, ..)| *connection).collect()
    }

    fn set_cut_off(&mut self, at: usize, is_cut: bool) {
        self.cut_off = is_cut.then_some(at);
        self.links_of(at).into_iter().for_each(|link| self.net.set_cut(link, is_cut));
    }

    pub fn reaches(&self, from: usize, to: usize) -> bool {
        self.cut_off.is_none_or(|at| at != from && at != to)
    }

    pub fn node(&mut self, at: usize) -> &mut SimNode {
        self.nodes[at].as_mut().expect("the node runs")
    }

    /// A connection between node `at` and another node, or a client.
    pub fn connect(&mut self, at: usize, other: Option<usize>) -> [OwnedFd; 2] {
        let sockets = self.net.connect();
        let connection = self.net.connection_of(&sockets[0]);
        self.net.set_latency(connection, TICK * self.random.random_range(0..10));
        self.connections.push((connection, at, other));
        sockets
    }

    /// A client's socket, unless node `at` is down.
    pub fn connect_client(&mut self, at: usize) -> Option<OwnedFd> {
        self.nodes[at].as_ref()?;
        let [socket, accepted] = self.connect(at, None);
        let core = self.random.random_range(0..self.shape.cores);
        self.node(at).accept(core, accepted);
        Some(socket)
    }

    pub fn post(&mut self, from: usize, to: usize, delivery: Delivery) {
        let is_lost = matches!(delivery, Delivery::Datagram(_)) && !self.reaches(from, to);
        if self.nodes[to].is_some() && !is_lost {
            self.delivery_count += 1;
            self.deliveries
                .insert((self.net.now() + 5 * TICK, self.delivery_count), (from, to, delivery));
        }
    }

    fn is_healthy(&self) -> bool {
        self.nodes.iter().flatten().filter_map(|node| node.control.as_ref()).all(|control| {
            let Some(roster) = control.manager.roster() else { return false };
            let members = control.manager.members();
            roster.members().len() == self.shape.nodes
                && members.iter().all(|it| {
                    it.health == Health::Alive
                        && it.settled >= roster.epoch
                        && roster.has(it.key, it.boot)
                })
        })
    }

    fn has_operations(&self) -> bool {
        let mut cores = self.nodes.iter().flatten().flat_map(SimNode::cores);
        cores.any(|it| it.engine().coordinator().is_some_and(|it| it.operations() > 0))
    }

    fn is_idle(&self) -> bool {
        let is_idle = |node: &SimNode| {
            node.state.connections.load(Relaxed) == 0
                && node.cores().all(|it| !it.engine().has_locks())
        };
        self.nodes.iter().flatten().all(is_idle) && !self.has_operations()
    }

    pub fn pass_up_to(&mut self, millis: u64) -> Result<(), String> {
        let until = self.net.now() + Duration::from_millis(self.random.random_range(1..=millis));
        self.wait_for("time passes", |world| world.net.now() >= until)
    }

    pub fn wait_for(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), String> {
        let limit = self.net.now() + PATIENCE;
        while !holds(self) {
            if self.net.now() > limit {
                return Err(format!("waited in vain until {what}"));
            }
            self.step()?;
        }
        Ok(())
    }

    /// Advances the clock to the next moment with work, and does that work.
    fn step(&mut self) -> Result<(), String> {
        let before = self.net.now();
        let nodes = self.nodes.iter().flatten();
        let turns = nodes
            .clone()
            .flat_map(|node| (0..node.threads.len()).filter_map(|core| node.turn_at(core)));
        let clients = self.clients.iter().flat_map(|client| {
            let sends_at = client.request.is_none().then_some(client.next_at);
            client.socket.iter().filter_map(|socket| self.net.readable_at(socket)).chain(sends_at)
        });
        let deliveries = self.deliveries.keys().next().map(|(at, _)| *at);
        let next = turns
            .chain(nodes.filter_map(|node| node.control_at(before)))
            .chain(clients)
            .chain(self.applications.as_ref().and_then(|it| it.due(&self.net)))
            .chain(self.backing.as_ref().map(|it| it.next_at))
            .chain(deliveries);
        let wait = next.min().unwrap_or(before).saturating_sub(before);
        self.net.advance(TICK * (wait.as_micros().div_ceil(TICK.as_micros()) as u32).max(1));
        let now = self.net.now();
        while let Some(entry) = self.deliveries.first_entry().filter(|entry| entry.key().0 <= now) {
            let ((_, number), (from, to, delivery)) = entry.remove_entry();
            if self.node(to).paused_until > now || !self.reaches(from, to) {
                // One retry time for all keeps them in order.
                let retry_at = Duration::from_millis((now.as_millis() as u64 / 50 + 1) * 50);
                self.deliveries.insert((retry_at, number), (from, to, delivery));
            } else {
                self.deliver(from, to, delivery);
            }
        }
        for at in 0..self.nodes.len() {
            let Some(node) = self.nodes[at].as_mut().filter(|node| node.paused_until <= now) else {
                continue;
            };
            if self.moves_cores && self.random.random_bool(0.02) {
                node.state.set_thread_count(self.random.random_range(1..=self.shape.cores));
            }
            let first = self.random.random_range(0..self.shape.cores);
            for core in (first..self.shape.cores).chain(0..first) {
                if node.turn_at(core).is_some_and(|at| at <= now) && self.random.random_bool(0.9) {
                    (0..node.turn(core, now)).for_each(|_| self.workload.coverage.count("move"));
                }
            }
            if node.control.is_some() {
                self.run_control(at);
            }
        }
        if let Some(mut applications) = self.applications.take() {
            applications.run(self)?;
            self.applications = Some(applications);
        }
        if let Some(mut backing) = self.backing.take_if(|it| it.next_at <= now) {
            backing.run(self)?;
            self.backing = Some(backing);
        }
        (0..self.clients.len()).try_for_each(|client| self.run_client(client))
    }

    fn run_client(&mut self, number: usize) -> Result<(), String> {
        let (now, client) = (self.net.now(), &mut self.clients[number]);
        let Some(bytes) = client.socket.as_ref().map_or(Some(Vec::new()), |it| self.net.read(it))
        else {
            self.disconnect(number);
            return if self.shape.nodes > 1 {
                Ok(())
            } else {
                Err("the server closed a connection".into())
            };
        };
        for (message, is_push) in client.receive(&bytes) {
            self.trace(|| format!("client {number} gets {:.200}", format!("{message:?}")));
            if is_push && message.list()[0].bytes() != b"subscribe" {
                self.workload.pushed(number, &message)?;
                continue;
            }
            let client = &mut self.clients[number];
            let request = client.request.as_mut().ok_or("a reply without a request")?;
            request.replies.push(message);
            if let Some(request) =
                client.request.take_if(|it| it.replies.len() == it.commands.len())
            {
                let nodes = &mut self.nodes;
                let copies = |key: &str, value| {
                    nodes
                        .iter_mut()
                        .flatten()
                        .map(|it| holds(it, key, value))
                        .filter(|it| *it)
                        .count()
                };
                (self.workload.replied(number, &request, now, copies)).map_err(|why| {
                    format!(
                        "{:?}: {why}: {:?} got {:?}",
                        request.step, request.commands, request.replies
                    )
                })?;
            }
        }
        if self.clients[number].request.is_none() && self.clients[number].next_at <= now {
            self.send(number);
        }
        Ok(())
    }

    fn send(&mut self, number: usize) {
        let (now, role) = (self.net.now(), self.clients[number].role);
        // A cluster's faults last longer, so its clients are slower.
        let pause_max = if self.shape.nodes > 1 { 1200 } else { 100 };
        self.clients[number].next_at = now + TICK * self.random.random_range(0..pause_max);
        let is_new = self.clients[number].socket.is_none();
        let at = self.random.random_range(0..self.shape.nodes);
        if is_new && self.nodes[at].is_none() {
            return;
        }
        let Some((step, commands)) = self.workload.next(number, role, is_new) else { return };
        if is_new {
            self.clients[number].socket = self.connect_client(at);
            self.trace(|| format!("client {number} connects to n{at}"));
        }
        self.trace(|| format!("client {number} sends {:.200}", commands.join("; ")));
        let client = &mut self.clients[number];
        self.net.write(client.socket.as_ref().expect("it is connected"), &encode(&commands));
        client.request = Some(Request { step, commands, replies: Vec::new(), sent_at: now });
    }

    fn disconnect(&mut self, number: usize) {
        let (socket, request) = self.clients[number].disconnect();
        self.trace(|| format!("client {number} is disconnected"));
        socket.into_iter().for_each(|socket| self.net.close(socket));
        self.workload.disconnected(number, request.map(|it| it.step));
    }

    pub fn trace(&self, line: impl FnOnce() -> String) {
        if self.is_traced {
            println!("{:>9.1} {}", self.net.now().as_secs_f64() * 1000.0, line());
        }
    }
}

/// Whether a shard of `node` holds `value`, or a later number, under `key`. A standalone node does.
fn holds(node: &mut SimNode, key: &str, value: u64) -> bool {
    node.control.is_none()
        || (0..node.threads.len()).any(|core| {
            let core = node.core_mut(core);
            let now = core.now();
            let mut store = ShardStore::new(core.engine_mut().shard_mut());
            let record = store.read(key.as_bytes().into(), now);
            let held = record.and_then(|record| Some(record.visible(now)?.value.to_vec()));
            held.is_some_and(|held| {
                String::from_utf8_lossy(&held).parse().is_ok_and(|it: u64| it >= value)
            })
        })
}
