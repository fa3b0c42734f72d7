//! The simulated world: nodes, network and clients on one virtual clock.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashSet};
use std::net::SocketAddr;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use ringlane_cluster::manager::ManagerEvent;
use ringlane_cluster::message::Messages;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::{LinkEvent, NODE_CORE, Peer};
use ringlane_coordinator::ClientRef;
use ringlane_types::call::KeyCommand;
use ringlane_types::codec;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{Consistency, NEEDS_SLICES, ReplyLimit, Request};
use ringlane_types::time::Instant;

use crate::network::{Network, describe};
use crate::node::{Node, Reply, Wants};
use crate::options::{Options, Stats};
use crate::timeline::{Due, Happening};
use crate::workload::{Kind, Workload};

mod clocks;
mod copies;
mod faults;
mod outages;
mod partitions;
mod parts;
mod restarts;
mod reused_addresses;
mod routers;
mod size;
mod starting;
mod state;
mod stops;

const START: Instant = Instant::from_millis(1_700_000_000_000);
/// Faults and clients end after this.
const SAFETY: Duration = Duration::from_secs(60);
/// By then everything must be equal everywhere.
const LIVENESS: Duration = Duration::from_secs(90);
/// A client gives up waiting after this.
const PATIENCE: Duration = Duration::from_secs(15);

pub struct World {
    now: Instant,
    options: Options,
    random: Xoshiro256PlusPlus,
    network: Network,
    deployment: starting::Deployment,
    nodes: Vec<Node>,
    /// For each node, the nodes it has links with, and their boots.
    links: Vec<HashSet<(NodeKey, Boot)>>,
    wake_at: Vec<Option<Instant>>,
    queue: BinaryHeap<Reverse<Due>>,
    number: u64,
    workload: Workload,
    requests: u32,
    /// Request number of each client's question.
    asked: Vec<(u32, usize)>,
    /// Those that were made again with time, by client and request number.
    following: std::collections::BTreeMap<(usize, u32), parts::Following>,
    fault_at: Instant,
    stats: Stats,
    broken: Option<String>,
    /// The last reply to a request from `copies`, with the number of that request.
    sought: Option<(u32, Reply)>,
    /// Keys that were found there.
    found: u32,
    /// That of all requests.
    consistency: Consistency,
}

impl World {
    pub fn run(seed: u64, options: Options) -> Result<Stats, String> {
        let mut world = Self::new(seed, options);
        world.play()?;
        Ok(world.stats)
    }

    fn new(seed: u64, options: Options) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut stream = || Xoshiro256PlusPlus::seed_from_u64(random.random());
        let mut network = Network::new(stream());
        let mut workload = Workload::new(stream(), START);
        let mut random = stream();
        if options.faults {
            network.lost_per_mille = [0, 0, 5, 50][random.random_range(0..4)];
            network.duplicated_per_mille = [0, 10, 50][random.random_range(0..3)];
            network.delay_max = random.random_range(1..30);
        }
        if options.contention {
            network.delay_max = 100;
            workload.contend();
        }
        if options.transfers {
            workload.transfer();
        }
        workload.has_transactions = options.transactions;
        (workload.has_collections, workload.databases) = (options.collections, options.databases);
        (workload.shapes, workload.has_long_elements) = (options.shapes, options.long_elements);
        if options.leases && !options.transfers {
            workload.read_mostly();
        }
        let world = Self {
            now: START,
            fault_at: START.after(Duration::from_secs(13)),
            asked: vec![(0, 0); workload.clients.len()],
            options,
            random,
            network,
            deployment: <_>::default(),
            nodes: Vec::new(),
            links: Vec::new(),
            wake_at: Vec::new(),
            queue: BinaryHeap::new(),
            number: 0,
            workload,
            requests: 0,
            following: <_>::default(),
            stats: Stats::default(),
            broken: None,
            sought: None,
            found: 0,
            consistency: Consistency::Configured,
        };
        world.trace(|| format!("{:?}", world.options));
        world
    }

    fn play(&mut self) -> Result<(), String> {
        for _ in 0..self.options.nodes {
            self.start_node(self.nodes.len());
        }
        let end = START.after(SAFETY);
        while self.now < end {
            self.step(end)?;
        }
        self.workload.active = false;
        self.network.calm();
        self.fault_at = Instant::from_millis(u64::MAX);
        for node in 0..self.nodes.len() {
            self.nodes[node].stopped_until = self.now;
            if !self.nodes[node].running && !self.nodes[node].leaving {
                self.start_node(node);
            }
        }
        let liveness = if self.options.stops_early { stops::TRANSFER_TIME } else { LIVENESS };
        let limit = self.now.after(liveness);
        let mut why = String::new();
        while self.now < limit {
            let until = self.now.after(Duration::from_secs(2));
            while self.now < until {
                self.step(until)?;
            }
            self.forget_departed_nodes();
            match self.differences() {
                None => {
                    self.gather();
                    return self.check_collections();
                }
                Some(difference) => why = difference,
            }
        }
        Err(format!("{} s after the last fault: {why}", liveness.as_secs()))
    }

    fn step(&mut self, end: Instant) -> Result<(), String> {
        let next = self.queue.peek().map(|Reverse(due)| due.at);
        self.workload.burst_at =
            self.fault_at.before(Duration::from_millis(4 * self.network.delay_max));
        let client = self.workload.next_at();
        let at = [next, client, Some(self.fault_at), Some(end)].into_iter().flatten().min();
        self.now = at.expect("there is an end").max(self.now);
        if self.now >= end && next.is_none_or(|at| at > self.now) {
            return self.verdict();
        }
        self.stats.events += 1;
        if next.is_some_and(|at| at <= self.now) {
            let Reverse(due) = self.queue.pop().expect("just looked at");
            self.happen(due);
        } else if client.is_some_and(|at| at <= self.now) {
            self.ask();
        } else if self.fault_at <= self.now {
            self.fault();
        }
        self.give_up_waiting()?;
        self.verdict()
    }

    fn verdict(&mut self) -> Result<(), String> {
        match self.broken.take() {
            Some(why) => Err(format!("at {} ms: {why}", self.now.since(START).as_millis())),
            None => Ok(()),
        }
    }

    /// Delivers an event to the cluster manager of node `at`.
    fn report(&mut self, at: usize, event: ManagerEvent<'_>) {
        self.on(at, |node, now, linked, wants| node.on_manager(event, now, linked, wants));
    }

    /// Calls a node and does what it wants.
    fn on(
        &mut self,
        at: usize,
        call: impl FnOnce(&mut Node, Instant, &dyn Fn(Peer) -> bool, &mut Wants),
    ) {
        let mut wants = Wants::default();
        let links = &self.links[at];
        let linked = |peer: Peer| links.iter().any(|(node, _)| *node == peer.node);
        call(&mut self.nodes[at], self.now, &linked, &mut wants);
        for line in std::mem::take(&mut wants.log) {
            self.trace(|| format!("n{at}: {line}"));
        }
        self.stats.redundant += u64::from(wants.is_redundant);
        for (node, boot, wanted) in wants.links {
            self.want_link(at, node, boot, wanted);
        }
        for (node, address) in wants.calls {
            self.call(at, node, address);
        }
        self.gossip(at, wants.datagrams);
        for (core, to, body) in wants.frames {
            self.post(at, core, to, &body);
        }
        for (requester, reply) in wants.replies {
            self.replied(requester, &reply);
        }
        if std::mem::take(&mut self.nodes[at].handed_over) || self.is_released(at) {
            self.trace(|| format!("n{at} has handed over"));
            self.stats.leaves += 1;
            let mut goodbye = Wants::default();
            let now = self.now;
            self.nodes[at].on_manager(ManagerEvent::Shutdown, now, &|_| false, &mut goodbye);
            self.gossip(at, goodbye.datagrams);
            self.nodes[at].leaving = !self.nodes[at].returns;
            self.end(at);
        }
        self.wake(at);
    }

    fn gossip(&mut self, at: usize, datagrams: Vec<(SocketAddr, Vec<u8>)>) {
        let from = self.nodes[at].address;
        for (to, bytes) in datagrams {
            self.stats.manager_bytes += bytes.len() as u64;
            let Some(to) = self.nodes.iter().position(|node| node.address == to) else { continue };
            for delay in self.network.send(at, to) {
                self.schedule(to, delay, Happening::Datagram { from, bytes: bytes.clone() });
            }
        }
    }

    fn post(&mut self, at: usize, core: u16, to: Peer, body: &[u8]) {
        let Some(target) = self.nodes.iter().position(|node| node.key() == to.node) else { return };
        let boot = self.nodes[target].boot;
        if self.options.trace && core != NODE_CORE {
            for message in Messages::new(body).flatten() {
                let shown = describe(message);
                self.trace(|| format!("n{at}.{core} -> n{target}.{}: {shown}", to.core));
            }
        }
        let congested = self.options.congested_per_mille;
        if core != NODE_CORE
            && congested > 0
            && self.workload.active
            && self.random.random_range(0..1000) < congested
            && self.nodes[at].full.insert((core, to))
        {
            let delay = Duration::from_millis(self.random.random_range(1..500));
            self.schedule(at, delay, Happening::PeerBuffer { core, peer: to });
        }
        let bytes = self.nodes[at].seal(core, to, boot, body);
        self.stats.manager_bytes += if core == NODE_CORE { bytes.len() as u64 } else { 0 };
        let (from, from_boot) = (Peer { node: self.nodes[at].key(), core }, self.nodes[at].boot);
        for delay in self.network.send(at, target) {
            let bytes = bytes.clone();
            self.schedule(
                target,
                delay,
                Happening::Frame { from, from_boot, core: to.core, bytes },
            );
        }
    }

    fn want_link(&mut self, at: usize, node: NodeKey, boot: Boot, wanted: bool) {
        if wanted {
            let delay = Duration::from_millis(self.random.random_range(5..100));
            self.schedule(at, delay, Happening::LinkUp { node, boot });
        } else if self.links[at].remove(&(node, boot)) {
            self.schedule(at, Duration::ZERO, Happening::LinkDown { node, boot, lost: false });
        }
    }

    /// Notifies node `at` if another node refuses connections, because that node's process is gone
    /// or a firewall in between refuses them.
    fn call(&mut self, at: usize, node: NodeKey, address: SocketAddr) {
        let Some(to) = self.nodes.iter().position(|other| other.address == address) else { return };
        let reaches = self.network.reaches(at, to) && self.network.reaches(to, at);
        if if reaches { !self.nodes[to].running } else { self.network.refusing } {
            self.stats.refused += 1;
            let delay = Duration::from_millis(self.random.random_range(1..20));
            self.schedule(at, delay, Happening::Refused { node, address });
        }
    }

    fn schedule(&mut self, node: usize, after: Duration, what: Happening) {
        self.number += 1;
        let boot = self.nodes[node].boot;
        let due = Due { at: self.now.after(after), number: self.number, node, boot, what };
        self.queue.push(Reverse(due));
    }

    fn wake(&mut self, at: usize) {
        if !self.nodes[at].running {
            return;
        }
        let Some(deadline) = self.nodes[at].next_deadline() else { return };
        // What is overdue is done in the next millisecond, so that time goes on.
        let deadline = deadline.max(self.now.after(Duration::from_millis(1)));
        if self.wake_at[at].is_none_or(|known| deadline < known || known <= self.now) {
            self.wake_at[at] = Some(deadline);
            self.schedule(at, deadline.since(self.now), Happening::Wake);
        }
    }

    fn happen(&mut self, due: Due) {
        let Due { node: at, boot, what, at: due_at, .. } = due;
        if matches!(what, Happening::Restart) {
            if !self.nodes[at].running && !self.nodes[at].leaving {
                self.start_node(at);
            }
            return;
        }
        if matches!(what, Happening::TimeUp) && self.nodes[at].returns {
            return self.restart(at, 1000);
        }
        if !self.nodes[at].running || self.nodes[at].boot != boot {
            return;
        }
        if matches!(what, Happening::Wake) && self.wake_at[at] != Some(due_at) {
            // An earlier one has come since, and has seen to the next.
            return;
        }
        if self.nodes[at].stopped_until > self.now {
            let wait = self.nodes[at].stopped_until.since(self.now);
            if matches!(what, Happening::Wake) {
                self.wake_at[at] = Some(self.nodes[at].stopped_until);
            }
            return self.schedule(at, wait, what);
        }
        match what {
            Happening::Datagram { from, bytes } => self.on(at, |node, now, linked, wants| {
                let event = ManagerEvent::Datagram { from, bytes: &bytes };
                node.on_manager(event, now, linked, wants);
            }),
            Happening::Frame { from, from_boot, core, bytes } => {
                self.frame(at, from, from_boot, core, &bytes);
            }
            Happening::LinkUp { node, boot } => self.link_up(at, node, boot),
            Happening::ContinueReply { requester, next } => self.read_on(at, requester, next),
            Happening::PeerBuffer { core, peer } => {
                self.nodes[at].full.remove(&(core, peer));
                self.on(at, |this, now, linked, wants| {
                    this.on_core(core, now, linked, wants, |c, turn| {
                        c.on_buffer_available(peer, turn)
                    });
                });
            }
            Happening::Refused { node, address } => self.on(at, |this, now, linked, wants| {
                let event = ManagerEvent::ConnectionRefused { node, address };
                this.on_manager(event, now, linked, wants);
            }),
            Happening::LinkDown { node, boot, lost } => self.link_down(at, node, boot, lost),
            Happening::Wake => {
                self.wake_at[at] = None;
                self.on(at, |node, now, linked, wants| {
                    node.on_manager(ManagerEvent::Tick, now, linked, wants);
                    for core in 0..node.cores.len() as u16 {
                        node.on_core(core, now, linked, wants, |c, turn| c.tick(turn));
                    }
                });
            }
            Happening::Restart => unreachable!("handled above"),
            Happening::TimeUp => unreachable!("its node was told to return"),
        }
    }

    /// Delivers a frame to a core of node `at`, or to its cluster manager.
    fn frame(&mut self, at: usize, from: Peer, from_boot: Boot, core: u16, bytes: &[u8]) {
        let Some(body) = self.nodes[at].open(from, from_boot, core, bytes) else { return };
        if core == NODE_CORE {
            return self.on(at, |node, now, linked, wants| {
                let event = ManagerEvent::Message { from: from.node, bytes: &body };
                node.on_manager(event, now, linked, wants);
            });
        }
        if !self.links[at].contains(&(from.node, from_boot)) || self.nodes[at].is_deaf {
            return;
        }
        self.on(at, |node, now, linked, wants| {
            node.on_core(core, now, linked, wants, |coordinator, turn| {
                coordinator.heard(from, false, turn.now);
                for message in Messages::new(&body).flatten() {
                    coordinator.message(from, message, turn);
                }
            });
        });
    }

    /// Node `at` is linked with this boot of `node`, as soon as the network allows it.
    fn link_up(&mut self, at: usize, node: NodeKey, boot: Boot) {
        let runs = |other: &Node| other.running && other.key() == node && other.boot == boot;
        let Some(other) = self.nodes.iter().position(runs) else { return };
        if !self.network.reaches(at, other) || !self.network.reaches(other, at) {
            let again = Happening::LinkUp { node, boot };
            return self.schedule(at, Duration::from_millis(300), again);
        }
        let facts = self.nodes[other].facts();
        if self.links[at].insert((node, boot)) {
            self.on(at, |this, now, linked, wants| {
                for core in 0..facts.core_count {
                    let peer = Peer { node, core };
                    this.link(LinkEvent::Up { peer, facts }, now, linked, wants);
                }
            });
        }
    }

    /// The links of node `at` with this boot of `node` are gone; `lost`: not by its own decision.
    fn link_down(&mut self, at: usize, node: NodeKey, boot: Boot, lost: bool) {
        let cores = self.options.cores;
        self.on(at, |this, now, linked, wants| {
            for core in 0..cores {
                let peer = Peer { node, core };
                this.link(LinkEvent::Down { peer, boot }, now, linked, wants);
            }
            if lost {
                this.on_manager(ManagerEvent::LinkLost { node }, now, linked, wants);
            }
        });
        // A link that was made again meanwhile came after this one was seen to be gone.
        if self.links[at].remove(&(node, boot)) {
            self.schedule(at, Duration::ZERO, Happening::LinkUp { node, boot });
        }
    }

    fn ask(&mut self) {
        let now = self.now;
        let due = |at: &usize| {
            let client = &self.workload.clients[*at];
            client.waiting.is_none() && client.next_at <= now
        };
        let Some(client) = (0..self.workload.clients.len()).find(due) else { return };
        let able: Vec<usize> = (0..self.nodes.len())
            .filter(|at| self.nodes[*at].running && self.nodes[*at].stopped_until <= now)
            .collect();
        if able.is_empty() {
            self.workload.clients[client].next_at = now.after(Duration::from_millis(100));
            return;
        }
        let at = able[self.random.random_range(0..able.len())];
        let mut owned = self.workload.ask(client, now);
        if let Kind::Transaction(number, token) = owned.kind {
            owned.value = owned.steps(number, token, self.options.databases);
        }
        self.requests += 1;
        self.asked[client] = (self.requests, at);
        let requester = ClientRef {
            core: 0,
            connection: client as u32,
            generation: self.requests,
            sequence: 0,
        };
        self.trace(|| format!("client {client} asks n{at}: {:?} {}", owned.kind, owned.key));
        let limited = self.options.limited_reads && self.requests.is_multiple_of(2);
        let usual = if self.options.long_elements { ReplyLimit(1 << 20) } else { ReplyLimit::FULL };
        let reply_limit = if limited { ReplyLimit(0) } else { usual };
        let secret = self.nodes[at].hash_secret.clone();
        let key = owned.place(self.options.databases);
        if self.options.slice_work.is_some()
            && matches!(owned.kind, Kind::Call(KeyCommand::Transaction))
        {
            crate::slices::add_detour(key.get(), self.requests / 2, &mut owned.value);
        }
        self.hand(at, requester, &owned.request(&key, &secret).with_reply_limit(reply_limit));
    }

    /// Passes a client's request to a node.
    fn hand(&mut self, at: usize, requester: ClientRef, request: &Request<'_>) {
        let (consistency, pinned) = (self.consistency, self.options.pinned);
        self.on(at, |node, now, linked, wants| {
            let core = node.facts().core_of(request.full_key().placed_as(pinned));
            node.on_core(core, now, linked, wants, |coordinator, turn| {
                let place = coordinator.point_of(request.full_key());
                coordinator.request(requester, consistency, place, request, turn);
            });
        });
    }

    /// Retries a deferred read with a reply limit that fits the value's last known size.
    fn make_again(&mut self, requester: ClientRef, value_bytes: u32, request: &[u8]) {
        let at = self.asked[requester.connection as usize].1;
        let request = match codec::decode_request(request) {
            Ok(request) => request,
            Err(error) => {
                let why = format!("a read came back as {error:?}");
                self.broken.get_or_insert(why);
                return;
            }
        };
        if request.hash != KeyHash::of_key(request.full_key(), &self.nodes[at].hash_secret) {
            self.broken.get_or_insert("a read came back with another hash".into());
        }
        self.stats.put_off += 1;
        let mut reply_limit = ReplyLimit(value_bytes);
        if value_bytes >= NEEDS_SLICES {
            let asked = (requester.connection as usize, requester.generation);
            self.following.insert(asked, (request.full_key().into(), None));
            reply_limit = ReplyLimit::IN_PARTS;
        }
        if self.nodes[at].running {
            self.hand(at, requester, &request.with_reply_limit(reply_limit));
        }
    }

    fn replied(&mut self, requester: ClientRef, reply: &Reply) {
        if requester.core == copies::SEEKER {
            self.sought = Some((requester.generation, reply.clone()));
            return;
        }
        let client = requester.connection as usize;
        if self.asked[client].0 != requester.generation {
            return;
        }
        self.trace(|| format!("client {client} is told {reply:?}"));
        if let Reply::Over(value_bytes, request) = reply {
            return self.make_again(requester, *value_bytes, request);
        }
        let Some(reply) = &self.gather_parts(requester, reply) else { return };
        self.asked[client].0 = 0;
        if let Err(why) = self.workload.replied(client, reply, self.now) {
            self.broken.get_or_insert(why);
        }
    }

    fn give_up_waiting(&mut self) -> Result<(), String> {
        for client in 0..self.workload.clients.len() {
            let Some((_, began)) = &self.workload.clients[client].waiting else { continue };
            let alive = self.nodes[self.asked[client].1].running;
            if !alive || self.now.since(*began) > PATIENCE {
                self.asked[client].0 = 0;
                self.workload.replied(client, &Reply::Unclear, self.now)?;
            }
        }
        Ok(())
    }

    fn trace(&self, line: impl FnOnce() -> String) {
        if self.options.trace {
            println!("{:>6} {}", self.now.since(START).as_millis(), line());
        }
    }
}
