//! The cluster driver, the I/O side of cluster membership: runs gossip, dials and accepts peer
//! connections, and drives the cluster manager (the membership logic). The driver runs on the
//! control executor, the thread for work outside the cores.
//!
//! Several tasks, each waiting for one thing (a datagram, a connection, the nearest deadline, a
//! wake-up from a core), share one state that is borrowed only between two awaits. The actions that
//! the cluster manager requests are executed at once. A datagram that does not fit into the socket
//! buffer is dropped, as on the network.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, mem};

use crate::server::control::tasks;
use crate::server::control::tasks::{TcpListener, TcpStream};
use async_channel::{Receiver, Sender};
use async_io::Async;
use log::Level;
use socket2::Socket;

use super::handshake_io::{self, EstablishError, Established};
use super::node_links::NodeLink;
use super::sockets::ClusterSockets;
use crate::server::control::control_mesh::ControlMesh;
use crate::server::control::tasks::take_turns;
use crate::server::core_message::{CoreCommand, CoreEvent, CoreMessage};
use crate::server::node::Node;
use ringlane_cluster::dialler::{Dial, Dialler, LinkId};
use ringlane_cluster::handshake::{Caller, HandshakeError, HandshakeRefusal, LinkSession, Party};
use ringlane_cluster::manager::{ClusterManager, LogLine, ManagerEffect, ManagerEvent};
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::{ClientEndpoint, NODE_CORE, Peer, PeerFacts};
use ringlane_config::ClusterConfig;
use ringlane_core::node::Dismissal;
use ringlane_core::node::condition::{ConditionWatch, REVIEW_EVERY};
use ringlane_core::node::members;
use ringlane_core::{NewLink, setup};
use ringlane_metrics::stats::GossipBytes;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::time::Instant;

pub(crate) mod discovery;
mod leaving;
pub(crate) mod names;
mod steering;

/// Longest accepted datagram; gossip stays below it.
const DATAGRAM_BYTES_MAX: usize = 2048;
/// Maximum connections being dialled at once; further ones wait.
const DIALS_MAX: u32 = 64;
/// Maximum incoming handshakes at once; further connections are closed.
const REPLIES_MAX: u32 = 256;
/// Maximum incoming handshakes per host, so that one host cannot take all slots.
const REPLIES_PER_HOST_MAX: u32 = 128;
/// Pause after a socket has failed.
const PAUSE: Duration = Duration::from_millis(200);
/// Longest interval between two checks of the deadlines.
const DEADLINE_POLL_MAX: Duration = Duration::from_secs(1);

/// The cluster driver.
pub(crate) struct ClusterDriver {
    pub(super) node: Arc<Node>,
    pub(super) mesh: Rc<ControlMesh>,
    party: RefCell<Arc<Party>>,
    gossip: Socket,
    state: RefCell<State>,
    /// Wakes the task that waits for the nearest deadline.
    deadline_moved_sender: Sender<()>,
    dialling: Cell<u32>,
    /// Incoming handshakes in progress, by host.
    replying: RefCell<HashMap<IpAddr, u32>>,
    queue_bytes_max: usize,
    /// An operator has yet to learn how the migration has ended.
    is_migration_awaited: Cell<bool>,
    /// Other nodes have copied everything they need from here.
    pub(super) handed_over: Cell<bool>,
}

struct State {
    manager: ClusterManager,
    effects: Vec<ManagerEffect>,
    dialler: Dialler,
    node_links: HashMap<NodeKey, NodeLink>,
    /// What each member announced in its last handshake.
    handshake_facts: HashMap<NodeKey, (PeerFacts, ClientEndpoint)>,
    gossip: GossipBytes,
    leaving: bool,
    /// The roster, a node's liveness or its client address has changed since [`discovery`] looked.
    have_nodes_changed: bool,
}

impl ClusterDriver {
    /// Starts the driver on the calling executor. Other nodes reach this one at `advertised`.
    ///
    /// # Errors
    /// If the process has no descriptors left.
    pub(crate) fn start(
        node: Arc<Node>,
        mesh: Rc<ControlMesh>,
        config: &ClusterConfig,
        advertised: SocketAddr,
        sockets: ClusterSockets,
        hash_seed: u64,
    ) -> io::Result<Rc<Self>> {
        let party = Arc::new(setup::party(&node, advertised, hash_seed));
        let mut manager = setup::manager(&node, advertised);
        let dialler = Dialler::new(NodeKey::of(&party.id), party.core_count, node.host.random());
        match node.recovered.take() {
            Some(recovery_metadata) => manager.restore(recovery_metadata),
            None => node.scripts.iter().for_each(|scripts| scripts.forget_history()),
        }
        let (deadline_moved_sender, deadline_moves) = async_channel::bounded(1);
        let driver = Rc::new(Self {
            node,
            mesh,
            party: RefCell::new(party),
            gossip: sockets.gossip.try_clone()?,
            state: RefCell::new(State {
                manager,
                effects: Vec::new(),
                dialler,
                node_links: HashMap::new(),
                handshake_facts: HashMap::new(),
                gossip: GossipBytes::default(),
                leaving: false,
                have_nodes_changed: true,
            }),
            deadline_moved_sender,
            dialling: Cell::new(0),
            replying: RefCell::new(HashMap::new()),
            queue_bytes_max: config.link_queue_bytes_max as usize,
            is_migration_awaited: Cell::new(false),
            handed_over: Cell::new(false),
        });
        tasks::spawn(driver.clone().receive_gossip(Async::new(sockets.gossip.into())?)).detach();
        let listener = TcpListener::new(sockets.listener.into())?;
        tasks::spawn(driver.clone().accept_links(listener)).detach();
        tasks::spawn(driver.clone().run_deadlines(deadline_moves)).detach();
        tasks::spawn(driver.clone().report_condition()).detach();
        if !config.etcd.endpoints.is_empty() {
            discovery::report(&driver, &Default::default());
        }
        driver.event(ManagerEvent::Start);
        if !config.join_names().is_empty() {
            tasks::spawn(names::resolve(driver.clone())).detach();
        }
        Ok(driver)
    }

    /// Handles a wake-up of the control executor: cores may have sent events, or the node is
    /// stopping.
    pub(crate) fn on_wake(self: &Rc<Self>) {
        let now = self.node.clock.now();
        while let Some(event) = self.mesh.next_event() {
            match event {
                CoreEvent::Lost { link, serial } => {
                    self.state.borrow_mut().dialler.lost(link, serial, now);
                    self.deadline_moved();
                }
                event => event.for_manager().into_iter().for_each(|event| self.event(event)),
            }
        }
        self.node.manager_reports.take().iter().for_each(|report| self.event(report.event()));
        if self.node.is_leaving() {
            self.leave();
        }
    }

    /// Leaves the cluster, once.
    fn leave(self: &Rc<Self>) {
        if mem::replace(&mut self.state.borrow_mut().leaving, true) {
            return;
        }
        tasks::spawn(leaving::leave(self.clone())).detach();
    }

    /// Returns the host names used to discover peers, and whether this node is in a cluster.
    pub(super) fn join_names(&self) -> (Vec<String>, bool) {
        let state = self.state.borrow();
        let names = state.manager.join_names().map(str::to_owned).collect();
        (names, state.manager.view().is_some())
    }

    /// Whether `party` is still current: this node has the same boot.
    fn is_current(&self, party: &Arc<Party>) -> bool {
        party.boot == self.party.borrow().boot
    }

    fn party(&self) -> Arc<Party> {
        let affiliation = self.state.borrow().manager.affiliation();
        Arc::new(Party { affiliation, ..Party::clone(&self.party.borrow()) })
    }

    /// Passes an event to the cluster manager and executes the resulting effects.
    pub(crate) fn event(self: &Rc<Self>, event: ManagerEvent<'_>) {
        let clocks = self.node.clock.reading();
        let now = clocks.time;
        let mut effects = {
            let mut state = self.state.borrow_mut();
            let mut effects = mem::take(&mut state.effects);
            let before = state.manager.next_deadline();
            state.manager.set_clocks(clocks);
            state.manager.handle(event, now, &mut effects);
            self.node.exchange_changes(&state.manager, &mut effects);
            self.node.live_limits.review(&self.node.state, state.manager.roster().is_some());
            if state.manager.next_deadline() < before || before.is_none() {
                self.deadline_moved();
            }
            effects
        };
        for effect in effects.drain(..) {
            self.execute(effect, now);
        }
        self.state.borrow_mut().effects = effects;
    }

    fn execute(self: &Rc<Self>, effect: ManagerEffect, now: Instant) {
        match effect {
            _ if self.node.stored.refusal().is_some() => self.node.stop(),
            ManagerEffect::DataRejected(why) => {
                self.node.stored.preserve_rejected(&self.node.config, &why);
                self.node.scripts.iter().for_each(|scripts| scripts.forget_history());
            }
            ManagerEffect::Datagram { to, bytes } => {
                self.state.borrow_mut().gossip.sent += bytes.len() as u64;
                let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
                if let Err(error) = self.gossip.send_to_with_flags(&bytes, &to.into(), flags) {
                    self.node.log(
                        Level::Warn,
                        LogKind::Gossip,
                        to,
                        format_args!("cannot send gossip to {to}: {error}"),
                    );
                }
            }
            ManagerEffect::Send { to, bytes } => {
                if let Some(link) = self.state.borrow_mut().node_links.get_mut(&to) {
                    link.send(&bytes);
                }
            }
            ManagerEffect::LiveChanges { .. } => unreachable!("the node has taken these"),
            ManagerEffect::AdjustClock(adjustment) => self.node.clock.adjust(adjustment),
            ManagerEffect::ProbeListener { node, address } => self.probe_listener(node, address),
            ManagerEffect::Link { node, address, wanted: true, .. } => {
                self.state.borrow_mut().dialler.want(node, address, now);
                self.deadline_moved();
            }
            ManagerEffect::Link { node, boot, wanted: false, .. } => {
                let mut state = self.state.borrow_mut();
                state.dialler.unwant(node);
                if state.node_links.get(&node).is_some_and(|link| link.boot <= boot) {
                    state.node_links.remove(&node);
                }
                drop(state);
                self.send_to_cores(|| CoreCommand::Unlink(node, boot));
            }
            ManagerEffect::Notice(notice) => {
                if let ManagerNotice::Restarted { boot, .. } = notice {
                    // Links of the previous incarnation would identify this node by its old boot.
                    let party = Party { boot, ..Party::clone(&self.party()) };
                    *self.party.borrow_mut() = Arc::new(party);
                    self.state.borrow_mut().node_links.clear();
                }
                if let ManagerNotice::ViewChanged(view) = &notice {
                    self.node.record_quorums(view.roster().quorums);
                }
                self.state.borrow_mut().have_nodes_changed |= discovery::is_affected_by(&notice);
                self.send_to_cores(|| CoreCommand::Notice(notice.clone()));
                self.mesh.notify();
            }
            ManagerEffect::HandedOver => {
                self.handed_over.set(true);
                self.mesh.notify();
            }
            ManagerEffect::Log(LogLine { warning, kind, source, text }) => {
                let level = if warning { Level::Warn } else { Level::Info };
                self.node.log(level, kind, source, format_args!("{text}"));
            }
            ManagerEffect::Superseded { by } => self.node.stop_for(Dismissal::Superseded(by)),
            ManagerEffect::ClockSetBack => self.node.stop_for(Dismissal::ClockSetBack),
        }
    }

    fn send_to_cores(&self, command: impl Fn() -> CoreCommand) {
        for core in 0..self.node.config.core_count() {
            self.send_to_core(core, command());
        }
    }

    fn send_to_core(&self, core: usize, command: CoreCommand) {
        self.mesh.send(core, CoreMessage::Command(command));
    }

    fn deadline_moved(&self) {
        // A full channel already holds a signal.
        let _ = self.deadline_moved_sender.try_send(());
    }

    async fn receive_gossip(self: Rc<Self>, socket: Async<UdpSocket>) {
        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        loop {
            match socket.recv_from(&mut buffer).await {
                Ok((bytes, from)) => {
                    let bytes = &buffer[..bytes];
                    self.state.borrow_mut().gossip.received += bytes.len() as u64;
                    self.event(ManagerEvent::Datagram { from, bytes });
                    // Receiving does not yield while datagrams are available.
                    take_turns().await;
                }
                Err(error) => {
                    self.node.log(
                        Level::Warn,
                        LogKind::Gossip,
                        0,
                        format_args!("pausing before receiving more gossip: {error}"),
                    );
                    tasks::sleep(PAUSE).await;
                }
            }
        }
    }

    async fn accept_links(self: Rc<Self>, listener: TcpListener) {
        loop {
            take_turns().await;
            match listener.accept().await {
                Ok((stream, from)) => {
                    if self.begin_reply(from.ip()) {
                        tasks::spawn(self.clone().reply(stream, from.ip())).detach();
                    }
                }
                Err(error) => {
                    self.node.log(
                        Level::Warn,
                        LogKind::AcceptNode,
                        0,
                        format_args!("pausing before accepting more links: {error}"),
                    );
                    tasks::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Counts an incoming connection of `host`; false at the limit.
    fn begin_reply(&self, host: IpAddr) -> bool {
        let mut replying = self.replying.borrow_mut();
        let all: u32 = replying.values().sum();
        let of_host = replying.get(&host).copied().unwrap_or(0);
        if all >= REPLIES_MAX || of_host >= REPLIES_PER_HOST_MAX {
            return false;
        }
        replying.insert(host, of_host + 1);
        true
    }

    /// Runs the handshake on an incoming connection from `host`.
    async fn reply(self: Rc<Self>, stream: TcpStream, host: IpAddr) {
        let party = self.party();
        // The key is not enough, because several clusters may share it.
        let admits = |caller: Caller| {
            let Caller { node, boot, pass } = caller;
            self.state.borrow().manager.admits_link(node, boot, pass)
        };
        let outcome = handshake_io::reply(party.clone(), stream, admits).await;
        match self.replying.borrow_mut().entry(host) {
            Entry::Occupied(last) if *last.get() <= 1 => drop(last.remove()),
            entry => drop(entry.and_modify(|count| *count -= 1)),
        }
        match outcome {
            Ok((socket, session)) if self.is_current(&party) => self.met(socket, session, 0),
            Ok(_) => {}
            Err(error) => {
                // Ports change with each attempt; the problem concerns the host.
                self.warn_once(host, &error, format_args!("no link with {host}: {error}"));
            }
        }
    }

    /// Publishes the members to the cores.
    fn publish_members(&self) {
        let mut state = self.state.borrow_mut();
        let State { manager, handshake_facts, gossip, .. } = &mut *state;
        members::publish(&self.node, manager, &self.party.borrow(), handshake_facts, *gossip);
    }

    /// Passes the node's condition to the cluster manager.
    async fn report_condition(self: Rc<Self>) {
        let mut watch = ConditionWatch::default();
        loop {
            let condition = watch.review(&self.node, &self.state.borrow().manager);
            condition.into_iter().for_each(|it| self.event(ManagerEvent::Condition(it)));
            tasks::sleep(REVIEW_EVERY).await;
        }
    }

    /// Ticks the cluster manager and dials peers when their deadlines are due.
    async fn run_deadlines(self: Rc<Self>, deadline_moves: Receiver<()>) {
        loop {
            self.publish_members();
            let now = self.node.clock.now();
            let deadline = {
                let state = self.state.borrow();
                let may_dial = self.dialling.get() < DIALS_MAX;
                let dialler = may_dial.then(|| state.dialler.next_deadline()).flatten();
                [state.manager.next_deadline(), dialler].into_iter().flatten().min()
            };
            let wait =
                deadline.map_or(DEADLINE_POLL_MAX, |at| at.since(now)).min(DEADLINE_POLL_MAX);
            if !wait.is_zero() {
                tasks::within(wait, deadline_moves.recv()).await;
            }
            let now = self.node.clock.now();
            let due = self.state.borrow().manager.next_deadline().is_some_and(|at| at <= now);
            if due {
                self.event(ManagerEvent::Tick);
            }
            self.start_dials(now);
        }
    }

    /// Checks whether a node still listens. Not counted as a dial: there are a few checks per lost
    /// link, and they end soon.
    fn probe_listener(self: &Rc<Self>, node: NodeKey, address: SocketAddr) {
        let driver = self.clone();
        tasks::spawn(async move {
            if handshake_io::is_connection_refused(address).await {
                driver.event(ManagerEvent::ConnectionRefused { node, address });
            }
        })
        .detach();
    }

    fn start_dials(self: &Rc<Self>, now: Instant) {
        while self.dialling.get() < DIALS_MAX {
            let Some(dial) = self.state.borrow_mut().dialler.next(now) else { return };
            self.dialling.set(self.dialling.get() + 1);
            let driver = self.clone();
            let task = async move {
                let link_version = driver.state.borrow().manager.link_version_with(dial.address);
                let party = Arc::new(Party { link_version, ..Party::clone(&driver.party()) });
                let pass = driver.state.borrow().manager.pass_to(dial.address);
                let outcome = handshake_io::dial(party.clone(), &dial, pass).await;
                driver.dialling.set(driver.dialling.get() - 1);
                driver.dialled(&dial, &party, outcome);
            };
            tasks::spawn(task).detach();
        }
    }

    fn dialled(
        self: &Rc<Self>,
        dial: &Dial,
        party: &Arc<Party>,
        outcome: Result<Established, EstablishError>,
    ) {
        let now = self.node.clock.now();
        match outcome {
            Ok(_) if !self.is_current(party) => {
                self.state.borrow_mut().dialler.failed(dial, now);
            }
            Ok((socket, session)) => {
                let core_count = session.facts.core_count;
                let wanted = self.state.borrow_mut().dialler.succeeded(dial, core_count, now);
                if wanted {
                    self.met(socket, session, dial.serial);
                }
            }
            Err(error) => {
                self.state.borrow_mut().dialler.failed(dial, now);
                let text = format_args!("no link with {} yet: {error}", dial.address);
                self.warn_once(dial.address.ip(), &error, text);
                if error.is_refusal() {
                    let node = dial.link.peer.node;
                    let address = dial.address;
                    self.event(ManagerEvent::ConnectionRefused { node, address });
                }
            }
        }
        self.deadline_moved();
    }

    /// Passes an established connection to its core or node link.
    fn met(self: &Rc<Self>, socket: OwnedFd, session: Box<LinkSession>, serial: u64) {
        let peer = session.peer;
        let core = session.core;
        log::debug!(kind = "link"; "linked with node {}: core {core} with core {}", session.id, peer.core);
        if core != NODE_CORE {
            let link = NewLink { socket, session, serial };
            self.send_to_core(usize::from(core), CoreCommand::Link(link));
            return;
        }
        let boot = session.facts.boot;
        let known = self.state.borrow().node_links.get(&peer.node).map(|link| link.boot);
        if known.is_some_and(|known| known > boot) {
            return self.lost_node_link(peer, serial);
        }
        let handshake_facts = (session.facts, session.clients);
        self.state.borrow_mut().handshake_facts.insert(peer.node, handshake_facts);
        self.state.borrow_mut().have_nodes_changed = true;
        // Tasks of the link hold the driver only weakly, else neither would ever be freed.
        let deliver_to = Rc::downgrade(self);
        let lose_from = Rc::downgrade(self);
        let link = NodeLink::start(
            socket,
            *session,
            self.queue_bytes_max,
            self.party().frame_bytes_max as usize,
            move |from, bytes| {
                if let Some(driver) = deliver_to.upgrade() {
                    driver.event(ManagerEvent::Message { from, bytes });
                }
            },
            move || {
                if let Some(driver) = lose_from.upgrade() {
                    driver.node_link_ended(peer, serial);
                }
            },
        );
        match link {
            Ok(link) => {
                self.state.borrow_mut().node_links.insert(peer.node, link);
            }
            Err(error) => {
                self.node.log(
                    Level::Warn,
                    LogKind::Link,
                    peer.node,
                    format_args!("no link with node {:016x}: {error}", peer.node.0),
                );
                self.lost_node_link(peer, serial);
            }
        }
    }

    /// Handles the loss of a node link. Called by the link's tasks, which end if it is replaced.
    fn node_link_ended(self: &Rc<Self>, peer: Peer, serial: u64) {
        self.state.borrow_mut().node_links.remove(&peer.node);
        self.lost_node_link(peer, serial);
        self.event(ManagerEvent::LinkLost { node: peer.node });
    }

    fn lost_node_link(&self, peer: Peer, serial: u64) {
        let now = self.node.clock.now();
        let mut state = self.state.borrow_mut();
        state.dialler.lost(LinkId { core: NODE_CORE, peer }, serial, now);
        drop(state);
        self.deadline_moved();
    }

    /// Logs why a link was not established: refusals as warnings for the operator.
    fn warn_once(&self, with: IpAddr, error: &EstablishError, text: fmt::Arguments<'_>) {
        let level = match error {
            // Resolves itself once gossip has arrived, and otherwise needs no attention.
            EstablishError::Handshake(
                HandshakeError::RefusedBy(HandshakeRefusal::Unknown)
                | HandshakeError::Refused(HandshakeRefusal::Unknown),
            ) => Level::Debug,
            EstablishError::Handshake(_) => Level::Warn,
            _ => Level::Debug,
        };
        self.node.log(level, LogKind::Link, with, text);
    }
}
