//! The known nodes, and the choice of a node and a core for each attempt.
//!
//! Placement comes from [`Routes`]. This module adds what only a client knows: the health of each
//! node, the nodes that a request has tried, and the seeds, which remain the last resort.

use std::collections::VecDeque;
use std::time::Duration;

use ringlane_protocol::compact::{NodeState, Topology, features};

use super::health::Health;
use super::message::Operation;
use super::slots::Key;
use super::{Event, Machine, StepRef, Target};
use crate::address::Address;
use crate::discovery::{self, CorePaths};
use crate::error::{Error, ErrorKind, Result};
use crate::routes::Routes;

/// The interval of HELLO in a cluster that pushes no changes, and of name resolution.
const PERIOD: Duration = Duration::from_secs(1);
/// The interval of HELLO in a cluster that pushes changes, in case a push is lost.
const PERIOD_WITH_PUSHES: Duration = Duration::from_secs(30);
/// The most connections that one description can ask for.
const ENDPOINTS_MAX: usize = 1 << 16;

/// A node as the client sees it.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct NodeInfo {
    /// Its id; empty for a standalone node.
    pub id: String,
    /// Its address; `None` if it is dead or takes no clients.
    pub address: Option<Address>,
    /// The name that its TLS certificate must have.
    pub tls_name: String,
    /// Its zone; empty for none.
    pub zone: String,
    /// The number of cores that requests are routed to.
    pub cores: usize,
    /// The number of open connections.
    pub connections: usize,
    /// Whether its circuit breaker is open.
    pub is_breaker_open: bool,
}

#[derive(Debug, Default)]
pub(super) struct Node {
    /// `None` for a seed.
    id: Option<String>,
    /// Whether it is among the current seeds or members. Otherwise its entry can be reused.
    is_current: bool,
    is_suspect: bool,
    /// Whether it has ever sent its description, which shows that the client can reach it.
    has_responded: bool,
    /// The address of each core.
    pub(super) endpoints: Vec<Address>,
    pub(super) name: String,
    pub(super) health: Health,
    /// The multiplexed connections: Redis' protocol first, then the cores.
    pub(super) shared: Vec<Option<Key>>,
    pub(super) pool: Vec<Key>,
    /// The calls that wait for the pool.
    pub(super) waiters: VecDeque<Key>,
    pub(super) connections: usize,
}

impl Node {
    pub(super) fn is_seed(&self) -> bool {
        self.id.is_none()
    }
}

#[derive(Debug, Default)]
pub(super) struct Nodes {
    pub(super) all: Vec<Node>,
    seeds: Vec<usize>,
    /// The position in `all` of each node of the layout.
    members: Vec<usize>,
    routes: Option<Routes>,
    pub(super) epoch: u64,
    /// From this time on, the next request is accompanied by HELLO.
    pub(super) refresh_at: Duration,
    resolve_at: Duration,
    turn: usize,
}

impl Nodes {
    pub(super) fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Finds or adds an entry, and marks it as current.
    fn entry(&mut self, is_it: impl Fn(&Node) -> bool, keep: &[usize]) -> usize {
        let is_free = |at: &usize| {
            let node = &self.all[*at];
            !node.is_current && node.connections + node.waiters.len() == 0 && !keep.contains(at)
        };
        let free = (0..self.all.len()).find(is_free);
        let at = self.all.iter().position(is_it).unwrap_or_else(|| match free {
            Some(at) => {
                self.all[at] = Node::default();
                at
            }
            None => {
                self.all.push(Node::default());
                self.all.len() - 1
            }
        });
        self.all[at].is_current = true;
        at
    }

    /// The seeds that are not an address of a member.
    fn other_seeds(&self) -> impl Iterator<Item = usize> + '_ {
        let known = self.routes.as_ref().map_or(&[][..], Routes::endpoints);
        self.seeds.iter().copied().filter(|&seed| !known.contains(&self.all[seed].endpoints[0]))
    }

    /// The name in a member's certificate: the name that the user gave for its address, its own
    /// host name, the first name that the user gave, or its IP address.
    fn name_of(&self, address: &Address, own: Option<&str>) -> String {
        let seeds = || self.seeds.iter().map(|&seed| &self.all[seed]);
        let given = seeds().find(|seed| seed.endpoints[0] == *address);
        let any = seeds().find(|seed| seed.name.parse::<std::net::IpAddr>().is_err());
        let name = given.map(|seed| &*seed.name).or(own).or(any.map(|seed| &*seed.name));
        let ip = || address.socket().as_socket().map(|at| at.ip().to_string());
        name.map(Into::into).or_else(ip).unwrap_or_default()
    }
}

impl Machine {
    /// Replaces the seeds, unless `seeds` is empty.
    pub fn set_seeds(&mut self, seeds: Vec<Target>) {
        if seeds.is_empty() {
            return;
        }
        let former = std::mem::take(&mut self.nodes.seeds);
        former.iter().for_each(|&at| self.nodes.all[at].is_current = false);
        for Target { address, name } in seeds {
            let is_it = |node: &Node| node.is_seed() && node.endpoints.first() == Some(&address);
            let at = self.nodes.entry(is_it, &former);
            (self.nodes.all[at].endpoints, self.nodes.all[at].name) = (vec![address], name);
            self.nodes.seeds.push(at);
        }
    }

    /// The members of the cluster; empty before the first handshake.
    pub fn nodes(&self) -> Vec<NodeInfo> {
        let laid = self.nodes.routes.iter().flat_map(|routes| &routes.layout().nodes);
        let infos = laid.zip(&self.nodes.members).map(|(laid, &at)| NodeInfo {
            id: laid.id.clone(),
            address: laid.endpoints.first().cloned(),
            tls_name: self.nodes.all[at].name.clone(),
            zone: laid.zone.clone(),
            cores: laid.endpoints.len(),
            connections: self.nodes.all[at].connections,
            is_breaker_open: self.nodes.all[at].health.is_open(),
        });
        infos.collect()
    }

    pub(super) fn ask_for_seeds(&mut self) {
        if self.now >= self.nodes.resolve_at {
            self.nodes.resolve_at = self.now + PERIOD;
            self.events.push_back(Event::Resolve);
        }
    }

    /// The node and core for a step's next attempt; `None` if all breakers are open.
    #[inline]
    pub(super) fn route(&mut self, at: StepRef) -> Option<(usize, usize)> {
        let (call, nodes) = (&self.calls[at.call], &mut self.nodes);
        let step = &call.steps[at.at];
        if let Some(routes) = nodes.routes.as_ref().filter(|_| step.tried.is_empty()) {
            let key = step.request.key();
            // Leases and invalidations are the owner's business.
            let spreads = call.spreads_reads
                && step.near_mark.is_none()
                && matches!(step.request.operation, Operation::Get | Operation::Exists);
            let reader = match spreads {
                true => routes.reader(key, self.config.zone.as_deref(), &mut nodes.turn),
                false => None,
            };
            let place = reader.unwrap_or_else(|| routes.owner(key));
            let node = &nodes.all[nodes.members[place]];
            if node.health.is_good() && !node.is_suspect && !node.endpoints.is_empty() {
                return Some((nodes.members[place], routes.core(place, key)));
            }
        }
        self.route_around(at)
    }

    /// Prefers healthy nodes to resting ones, and those to the ones that the step has tried. A retry
    /// prefers a node that is known to respond, since the client may reach only its seed.
    #[cold]
    fn route_around(&mut self, at: StepRef) -> Option<(usize, usize)> {
        let (step, nodes, now) = (&self.calls[at.call].steps[at.at], &self.nodes, self.now);
        let key = step.request.key();
        let members = nodes.routes.iter().flat_map(|routes| {
            routes.candidates(key).map(move |place| (nodes.members[place], routes.core(place, key)))
        });
        let is_good =
            |at: usize| nodes.all[at].health.is_good() && !nodes.all[at].endpoints.is_empty();
        let is_outage = !nodes.members.iter().copied().chain(nodes.other_seeds()).any(is_good);
        let mut best: Option<(usize, (usize, usize))> = None;
        for (index, core) in members.chain(nodes.other_seeds().map(|seed| (seed, 0))) {
            let node = &nodes.all[index];
            if node.endpoints.is_empty() || !node.health.allows(at.call, now, is_outage) {
                continue;
            }
            let tries = step.tried.iter().filter(|&&tried| tried as usize == index).count();
            let is_doubtful = node.is_suspect || !node.health.is_rested(at.call, now);
            let is_spare = node.is_seed() && nodes.routes.is_some();
            let is_safe = step.tried.is_empty() || node.has_responded && node.health.is_good();
            let cost = 4 * tries + 2 * usize::from(is_doubtful || is_spare) + usize::from(!is_safe);
            if best.is_none_or(|(least, _)| cost < least) {
                best = Some((cost, (index, core)));
            }
            if cost == 0 {
                break;
            }
        }
        let (_, (node, core)) = best?;
        self.nodes.all[node].health.begin_trial(at.call, now, self.config.timeout);
        Some((node, core))
    }

    pub(super) fn record_failure(&mut self, node: usize) {
        let opened = self.nodes.all[node].health.record_failure(&self.config.breaker, self.now);
        self.counters.breakers_opened += u64::from(opened);
        self.counters.connections_failed += 1;
        self.nodes.refresh_at = self.now;
    }

    /// Records a late reply. The request may be waiting for a database or another node, so the
    /// breaker ignores it. If the node itself has stopped, the next handshake fails.
    pub(super) fn record_delay(&mut self, node: usize) {
        self.nodes.all[node].health.rest(&self.config.breaker, self.now);
        self.counters.connections_failed += 1;
        self.nodes.refresh_at = self.now;
    }

    /// Whether HELLO must be repeated now. The caller then sends it.
    #[inline]
    pub(super) fn take_refresh(&mut self) -> bool {
        let is_due = self.now >= self.nodes.refresh_at;
        if is_due {
            self.nodes.refresh_at = self.now + PERIOD;
        }
        is_due
    }

    /// Adopts the description that arrived on `connection`, unless it is old or a minority's, and
    /// other nodes are connected.
    pub(super) fn apply_hello(&mut self, connection: Key, topology: &Topology<'_>) -> Result<()> {
        let link = &self.connections[connection];
        let has_others = |&at: &usize| {
            let node = &self.nodes.all[at];
            node.connections > 0 && node.id.as_deref() != Some(topology.this_node)
        };
        let alive = topology.nodes.iter().filter(|node| node.state == NodeState::Alive).count();
        // A node that is cut off reports all others as dead.
        let is_doubtful = topology.epoch < self.nodes.epoch
            || topology.epoch == self.nodes.epoch && 2 * alive <= topology.nodes.len();
        if is_doubtful && self.nodes.members.iter().any(has_others) {
            return Ok(());
        }
        let paths = CorePaths {
            moves: topology.features & features::CORE != 0,
            shard_ports: self.config.tls.is_none(),
            same_port: self.config.tls.is_some(),
        };
        let malformed = |message| Error::new(ErrorKind::Protocol, message);
        let layout = discovery::lay_out(&link.address, topology, paths, ENDPOINTS_MAX);
        let layout = layout.map_err(malformed)?;
        if self.nodes.routes.as_ref().is_none_or(|routes| *routes.layout() != layout) {
            self.nodes.routes = Some(Routes::new(layout).map_err(malformed)?);
            self.counters.topology_changes += 1;
        }
        let is_new_epoch =
            std::mem::replace(&mut self.nodes.epoch, topology.epoch) != topology.epoch;
        if let Some(near) = self.near.as_mut().filter(|_| is_new_epoch) {
            near.expire_all(self.now);
        }
        self.nodes.refresh_at = match topology.ring {
            None if topology.this_node.is_empty() => Duration::MAX,
            Some(_) if topology.features & features::TOPOLOGY_PUSH != 0 => {
                self.now + PERIOD_WITH_PUSHES
            }
            _ => self.now + PERIOD,
        };
        self.update_members(topology);
        Ok(())
    }

    fn update_members(&mut self, topology: &Topology<'_>) {
        let nodes = &mut self.nodes;
        let former = std::mem::take(&mut nodes.members);
        former.iter().for_each(|&at| nodes.all[at].is_current = false);
        let laid = nodes.routes.as_ref().map(|routes| routes.layout().nodes.clone());
        for laid in laid.unwrap_or_default() {
            let at = nodes.entry(|node| node.id.as_ref() == Some(&laid.id), &former);
            let own = topology.host_name_of(&laid.id);
            let name = laid.endpoints.first().map(|address| nodes.name_of(address, own));
            let described = topology.nodes.iter().find(|node| node.id == laid.id);
            let node = &mut nodes.all[at];
            node.has_responded |= laid.id == topology.this_node;
            node.is_suspect = laid.id != topology.this_node
                && described.is_some_and(|node| node.state != NodeState::Alive);
            (node.id, node.name) = (Some(laid.id), name.unwrap_or_default());
            node.endpoints = laid.endpoints;
            nodes.members.push(at);
        }
        for key in self.connections.keys() {
            let connection = &self.connections[key];
            let node = &self.nodes.all[connection.node];
            if !node.is_seed() && (!node.is_current || connection.core >= node.endpoints.len()) {
                self.retire(key);
            }
        }
    }
}
