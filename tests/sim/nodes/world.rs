//! Runs the clients of the whole-node simulation beside its nodes, and injects one fault at a time.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use ringlane_simulation::{Fault, OPERATION_TIMEOUT, PATIENCE, Shape, SimNode, Simulation, TICK};
use ringlane_types::request::{Get, Operation, Request as ShardRequest, Response};

use super::applications::Applications;
use super::backing::Backing;
use super::client::{Client, Request, encode};
use super::protocol::Protocol;
use super::workload::{Coverage, Phase, Role, Sabotage, Workload};
use crate::setting;

/// Simulated nodes with their clients. It dereferences to the nodes' [`Simulation`].
pub struct World {
    simulation: Simulation,
    random: Xoshiro256PlusPlus,
    clients: Vec<Client>,
    workload: Workload,
    /// The users of the client library.
    pub applications: Option<Applications>,
    /// The users of backed keys, with their sidecar and database.
    pub backing: Option<Backing>,
}

impl Deref for World {
    type Target = Simulation;

    fn deref(&self) -> &Simulation {
        &self.simulation
    }
}

impl DerefMut for World {
    fn deref_mut(&mut self) -> &mut Simulation {
        &mut self.simulation
    }
}

impl World {
    pub fn run(seed: u64, sabotage: Option<Sabotage>) -> Result<Coverage, String> {
        Self::form(seed, sabotage, |shape| shape)?.finish()
    }

    /// Like [`Self::run`], but every seed is a cluster.
    pub fn run_cluster(seed: u64, protocol: Protocol) -> Result<Coverage, String> {
        Self::form(2 * seed, None, |shape| protocol.apply(shape))?.finish()
    }

    fn finish(mut self) -> Result<Coverage, String> {
        self.play().map_err(|why| format!("at {:?}: {why}", self.net.now()))?;
        Ok(self.workload.coverage)
    }

    /// A world whose nodes are ready, without the Redis clients.
    pub fn without_clients(seed: u64) -> Result<Self, String> {
        Ok(Self { clients: Vec::new(), ..Self::form(seed, None, |shape| shape)? })
    }

    /// Like [`Self::without_clients`], with a write-behind and a write-through prefix.
    pub fn with_backed_keys(seed: u64, adapt: fn(Shape) -> Shape) -> Result<Self, String> {
        let back_keys = |mut shape: Shape| {
            shape.config.backed =
                ["b:=behind", "t:=through"].map(|it| it.parse().expect("valid")).into();
            adapt(shape)
        };
        Ok(Self { clients: Vec::new(), ..Self::form(seed, None, back_keys)? })
    }

    fn form(
        seed: u64,
        sabotage: Option<Sabotage>,
        adapt: impl FnOnce(Shape) -> Shape,
    ) -> Result<Self, String> {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let is_cluster = seed.is_multiple_of(2);
        let mut shape = match is_cluster {
            true => Shape::new(random.random_range(3..=4), 2),
            false => Shape::new(1, random.random_range(2..=4)),
        };
        if !is_cluster && random.random_bool(0.3) {
            shape.buffer_bytes = 23;
        }
        shape.moves_cores = seed % 5 >= 2;
        let print: fn(&str) = |line| println!("{line}");
        let tracer = setting("RINGLANE_SIM_TRACE").map(|_| print);
        Ok(Self {
            simulation: Simulation::form(random.random(), adapt(shape), tracer)?,
            workload: Workload::new(random.random(), is_cluster, sabotage),
            random,
            clients: Role::ALL.map(Client::new).into(),
            applications: None,
            backing: None,
        })
    }

    fn play(&mut self) -> Result<(), String> {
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
        (0..self.core_moves).for_each(|_| self.workload.coverage.count("move"));
        (0..self.clients.len()).for_each(|client| self.disconnect(client));
        self.wait_for("connections, locks and operations end", |world| world.is_idle())
    }

    fn fault(&mut self) -> Result<(), String> {
        let at = self.random.random_range(0..self.simulation.shape.nodes);
        let kinds = ["stall", "disconnect", "reset", "pause", "partition", "crash"];
        let kind =
            kinds[self.random.random_range(0..if self.simulation.shape.nodes > 1 { 6 } else { 2 })];
        self.inject(kind, at)
    }

    /// Causes a fault at a node, and waits until the cluster has recovered.
    pub fn inject(&mut self, kind: &str, at: usize) -> Result<(), String> {
        let millis_max =
            if self.shape.nodes > 1 { 2 * OPERATION_TIMEOUT.as_millis() as u64 } else { 20 };
        let length = Duration::from_millis(self.random.random_range(1..millis_max));
        self.workload.coverage.count(kind);
        let fault = match kind {
            "disconnect" => {
                let client = self.random.random_range(0..self.clients.len());
                self.disconnect(client);
                return Ok(());
            }
            "reset" => {
                self.simulation.inject(Fault::Reset, at, Duration::ZERO);
                return Ok(());
            }
            "stall" => Fault::Stall,
            "pause" => Fault::Pause,
            "partition" => Fault::Partition,
            _ => {
                self.workload.crashed_at = Some(self.net.now());
                Fault::Crash
            }
        };
        self.simulation.inject(fault, at, length);
        self.wait_for("the cluster recovers", |world| world.is_healthy())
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
        let clients = self.clients.iter().flat_map(|client| {
            let sends_at = client.request.is_none().then_some(client.next_at);
            client.socket.iter().filter_map(|socket| self.net.readable_at(socket)).chain(sends_at)
        });
        let due = clients
            .chain(self.applications.as_ref().and_then(|it| it.due(&self.net)))
            .chain(self.backing.as_ref().map(|it| it.next_at))
            .min();
        self.simulation.step(due);
        let now = self.net.now();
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
        let Some(bytes) =
            client.socket.as_ref().map_or(Some(Vec::new()), |it| self.simulation.net.read(it))
        else {
            self.disconnect(number);
            return if self.shape.nodes > 1 {
                Ok(())
            } else {
                Err("the server closed a connection".into())
            };
        };
        for (message, is_push) in client.reader.receive(&bytes) {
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
                let nodes = &mut self.simulation.nodes;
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
                if request.is_refused_subscription() {
                    self.disconnect(number);
                    return Ok(());
                }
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
        let at = self.random.random_range(0..self.simulation.shape.nodes);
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
        self.simulation
            .net
            .write(client.socket.as_ref().expect("it is connected"), &encode(&commands));
        client.request = Some(Request { step, commands, replies: Vec::new(), sent_at: now });
    }

    fn disconnect(&mut self, number: usize) {
        let (socket, request) = self.clients[number].disconnect();
        self.trace(|| format!("client {number} is disconnected"));
        socket.into_iter().for_each(|socket| self.net.close(socket));
        self.workload.disconnected(number, request.map(|it| it.step));
    }
}

/// Whether a shard of `node` holds `value` under `key`. A standalone node does.
fn holds(node: &mut SimNode, key: &str, value: u64) -> bool {
    node.state.config.cluster.is_none()
        || (0..node.state.config.core_count()).any(|core| {
            let core = node.core_mut(core);
            let now = core.now();
            let shard = core.engine_mut().shard_mut();
            let key = key.as_bytes();
            let hash = shard.hash_key(key);
            let get = ShardRequest { key, hash, operation: Operation::Get(Get::default()) };
            let Response::Hit(hit) = shard.execute_unseen(&get, now) else { return false };
            String::from_utf8_lossy(&hit.value.to_vec())
                .parse()
                .is_ok_and(|held: u64| held == value)
        })
}
