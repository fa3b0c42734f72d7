//! One node of the cluster simulation: its membership logic (the cluster manager), the replication
//! coordinator and store of each core, and the messages and replies that these produce.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;

use ringlane_cluster::frame::{Opener, Sealer};
use ringlane_cluster::manager::{self, ClusterManager, ManagerSettings};
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster::message::{
    Entry, LeaseMessage, Message, Messages, NodeMessage, OperationId, ReadOutcome,
    TransactionMessage,
};
use ringlane_cluster::view::View;
use ringlane_cluster_types::identity::{Boot, Identity, NodeKey};
use ringlane_cluster_types::link::{LinkEvent, NODE_CORE, Peer, PeerBuffer, PeerFacts};
use ringlane_cluster_types::settings::CoordinatorSettings;
use ringlane_coordinator::records::Records;
use ringlane_coordinator::{ClientRef, Coordinator, Effects, Turn};
use ringlane_shard::ShardConfig;
use ringlane_types::call::Arguments;
use ringlane_types::hash::HashSecret;
use ringlane_types::key::Database;
use ringlane_types::program::Program;
use ringlane_types::request::{Consistency, Marks, Response};
use ringlane_types::time::Instant;

use crate::clocks::Clocks;
use crate::options::Sabotage;
use crate::store::SimStore;

/// The reply that a client received, in owned form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Hit(Vec<u8>, u64),
    /// A hit that no quorum has confirmed.
    Stale,
    Miss,
    Stored,
    NotStored,
    Exists,
    NotFound,
    Deleted,
    Number(u64),
    /// Too few replicas, or the outcome is unknown.
    Unclear,
    /// Not executed, because the value has this many bytes, which exceeds the reply limit. The
    /// request is returned.
    Over(u32, Vec<u8>),
    Data(Vec<u8>),
    Other,
}

impl Reply {
    fn of(response: &Response<'_>) -> Self {
        match response {
            Response::Hit(hit) if hit.marks.has(Marks::UNCONFIRMED) => Reply::Stale,
            Response::Hit(hit) => Reply::Hit(hit.value.to_vec(), hit.cas),
            Response::Miss => Reply::Miss,
            Response::Stored { .. } => Reply::Stored,
            Response::NotStored => Reply::NotStored,
            Response::Exists => Reply::Exists,
            Response::NotFound => Reply::NotFound,
            Response::Deleted => Reply::Deleted,
            Response::Number(number) => Reply::Number(number.value),
            Response::QuorumNotReached { .. }
            | Response::Uncertain
            | Response::Busy
            | Response::Loading
            | Response::Unlogged
            | Response::Backing(_)
            | Response::Forbidden => Reply::Unclear,
            Response::ReplyTooLarge { value_bytes, request } => {
                Reply::Over(*value_bytes, request.to_vec())
            }
            Response::Data(data) => Reply::Data(data.0.to_vec()),
            _ => Reply::Other,
        }
    }
}

/// One core.
pub struct Core {
    pub coordinator: Coordinator,
    pub store: SimStore,
}

/// What a call into a node wants done.
#[derive(Default)]
pub struct Wants {
    /// From this core, to that one.
    pub frames: Vec<(u16, Peer, Vec<u8>)>,
    pub datagrams: Vec<(SocketAddr, Vec<u8>)>,
    pub replies: Vec<(ClientRef, Reply)>,
    /// Links that are wanted, or not any more.
    pub links: Vec<(NodeKey, Boot, bool)>,
    /// Nodes of which it is to be found out whether they listen.
    pub calls: Vec<(NodeKey, SocketAddr)>,
    pub log: Vec<String>,
    /// The node has dropped its records.
    pub is_redundant: bool,
}

/// One process.
pub struct Node {
    key: NodeKey,
    pub id: String,
    pub boot: Boot,
    pub address: SocketAddr,
    /// Milliseconds by which its clock is ahead, or behind.
    pub skew: i64,
    /// Its clocks, if it keeps cluster time. Otherwise `skew` never changes.
    pub clocks: Option<Clocks>,
    pub manager: ClusterManager,
    pub cores: Vec<Core>,
    pub hash_seed: u64,
    pub hash_secret: Arc<HashSecret>,
    /// Up to when it does nothing at all.
    pub stopped_until: Instant,
    pub running: bool,
    /// Frames for its cores are lost.
    pub is_deaf: bool,
    pub leaving: bool,
    /// It was ordered to leave, and may not have finished.
    pub asked_to_leave: bool,
    /// It is started again when it has left.
    pub returns: bool,
    pub handed_over: bool,
    /// Latest view, for checks.
    pub view: Option<Arc<View>>,
    /// Links that have no capacity for requests and long responses, by source core and destination
    /// peer.
    pub full: HashSet<(u16, Peer)>,
    /// Frames of one direction of a session: by own core, peer and its boot.
    sealers: HashMap<(u16, Peer, Boot), Sealer>,
    openers: HashMap<(Peer, Boot, u16), Opener>,
    pub sabotage: Option<Sabotage>,
    /// Requests that were forwarded, for [`Sabotage::TrustHedges`].
    forwarded: HashSet<(u16, OperationId)>,
}

/// What a node is made of.
pub struct Parts {
    pub id: String,
    pub boot: Boot,
    pub address: SocketAddr,
    pub skew: i64,
    pub core_count: u16,
    pub manager: ManagerSettings,
    pub coordinator: CoordinatorSettings,
    pub seed: u64,
    pub sabotage: Option<Sabotage>,
    /// The memory of its stores, if they are real shards.
    pub shards: Option<u64>,
}

/// The world outside of one core, during one call.
pub struct TurnEffects<'h> {
    core: u16,
    linked: &'h dyn Fn(Peer) -> bool,
    full: &'h HashSet<(u16, Peer)>,
    frames: Vec<(Peer, Vec<u8>)>,
    replies: &'h mut Vec<(ClientRef, Reply)>,
    settled: Option<u64>,
    sabotage: Option<Sabotage>,
    forwarded: &'h mut HashSet<(u16, OperationId)>,
}

impl Effects for TurnEffects<'_> {
    fn buffer_for(&mut self, to: Peer) -> Option<&mut Vec<u8>> {
        if !(self.linked)(to) {
            return None;
        }
        let at = self.frames.iter().position(|(peer, _)| *peer == to).unwrap_or_else(|| {
            self.frames.push((to, Vec::new()));
            self.frames.len() - 1
        });
        Some(&mut self.frames[at].1)
    }

    fn request_buffer(&mut self, to: Peer, _bytes: usize) -> PeerBuffer<'_> {
        if (self.linked)(to) && self.full.contains(&(self.core, to)) {
            return PeerBuffer::Full;
        }
        self.buffer_for(to).map_or(PeerBuffer::Unlinked, PeerBuffer::Open)
    }

    fn takes_long_reply(&mut self, to: Peer) -> bool {
        !(self.linked)(to) || !self.full.contains(&(self.core, to))
    }

    fn script(&mut self, step: Arguments<'_>, database: Database) -> Option<Box<dyn Program>> {
        Some(crate::slices::script(step, database))
    }

    fn reply(&mut self, requester: ClientRef, response: &Response<'_>) {
        self.replies.push((requester, Reply::of(response)));
    }

    fn ranges_complete(&mut self, epoch: u64) {
        self.settled = Some(epoch);
    }
}

impl TurnEffects<'_> {
    /// The frames, without what the sabotage holds back.
    fn sealed(self) -> Vec<(u16, Peer, Vec<u8>)> {
        let Self { sabotage, forwarded, core, .. } = self;
        let mut keep = |body: Vec<u8>| {
            let mut kept = Vec::new();
            for message in Messages::new(&body).flatten() {
                match (sabotage, Message::read(message)) {
                    (Some(Sabotage::SkipRepair), Ok(Message::Merge { .. })) => {}
                    (Some(Sabotage::TrustHedges), Ok(Message::Forward(mut forward))) => {
                        if !forward.is_fixed && !forwarded.insert((core, forward.operation)) {
                            forward.consistency = Consistency::One;
                        }
                        Message::Forward(forward).write(&mut kept);
                    }
                    (Some(Sabotage::UnfixVersions), Ok(Message::Forward(mut forward))) => {
                        forward.is_fixed = false;
                        Message::Forward(forward).write(&mut kept);
                    }
                    _ if sabotage == Some(Sabotage::ShortenGrants)
                        && let Ok(LeaseMessage::Lease { ticket, stamp, known, key, .. }) =
                            LeaseMessage::read(message) =>
                    {
                        let duration = std::time::Duration::ZERO;
                        LeaseMessage::Lease { ticket, stamp, duration, known, key }
                            .write(&mut kept);
                    }
                    (Some(Sabotage::DenyCopies), Ok(Message::ReadReply { operation, .. })) => {
                        let outcome = ReadOutcome::Nothing;
                        Message::ReadReply { operation, outcome }.write(&mut kept);
                    }
                    _ if sabotage == Some(Sabotage::SendNoCopies)
                        && let Ok(NodeMessage::Pulled { epoch, cursor, next, .. }) =
                            NodeMessage::read(message) =>
                    {
                        NodeMessage::Pulled { epoch, cursor, next, expected_bytes: 0, merges: &[] }
                            .write(&mut kept);
                    }
                    _ if sabotage == Some(Sabotage::SendHalfTransactions)
                        && write_half(message, &mut kept) => {}
                    _ => {
                        kept.extend_from_slice(&(message.len() as u32).to_le_bytes());
                        kept.extend_from_slice(message);
                    }
                }
            }
            kept
        };
        let mut keep = |body| if sabotage.is_some() { keep(body) } else { body };
        self.frames
            .into_iter()
            .map(|(peer, body)| (core, peer, keep(body)))
            .filter(|(_, _, body)| !body.is_empty())
            .collect()
    }
}

/// Writes the first key of a transaction's write only. False if `message` is something else.
fn write_half(message: &[u8], out: &mut Vec<u8>) -> bool {
    let mut half = Vec::new();
    let Ok(mut message) = TransactionMessage::read(message) else { return false };
    let TransactionMessage::Write { entries, .. } = &mut message else { return false };
    Entry::all(entries).take(1).for_each(|entry| entry.write(&mut half));
    *entries = &half;
    message.write(out);
    true
}

impl Node {
    pub fn new(parts: Parts) -> Self {
        let Parts { id, boot, address, skew, core_count, manager, coordinator, seed, .. } = parts;
        let Parts { sabotage, shards, .. } = parts;
        let identity = Identity::new(&id, boot, address, address);
        let key = identity.key;
        let secret = coordinator.hash_secret.clone();
        let cores = (0..core_count)
            .map(|core| {
                let settings = CoordinatorSettings { core, ..coordinator.clone() };
                let shard = shards.map(|memory_bytes| {
                    let item_bytes_max = (memory_bytes / 16) as u32;
                    let config =
                        ShardConfig { memory_bytes, item_bytes_max, ..ShardConfig::tiny() };
                    (config, secret.clone(), core, core_count)
                });
                let store = SimStore::new(shard, sabotage);
                Core { coordinator: Coordinator::new(key, boot, settings), store }
            })
            .collect();
        Self {
            manager: ClusterManager::new(identity, manager, seed),
            key,
            id,
            boot,
            address,
            skew,
            clocks: None,
            cores,
            hash_seed: seed,
            hash_secret: secret,
            stopped_until: Instant::default(),
            running: true,
            is_deaf: false,
            leaving: false,
            asked_to_leave: false,
            returns: false,
            handed_over: false,
            view: None,
            full: HashSet::new(),
            sealers: HashMap::new(),
            openers: HashMap::new(),
            sabotage,
            forwarded: HashSet::new(),
        }
    }

    pub fn key(&self) -> NodeKey {
        self.key
    }

    pub fn facts(&self) -> PeerFacts {
        PeerFacts {
            boot: self.boot,
            core_count: self.cores.len() as u16,
            hash_seed: self.hash_seed,
        }
    }

    /// The node's own time.
    pub fn time(&self, now: Instant) -> Instant {
        let skewed = Instant::from_millis(now.as_millis().saturating_add_signed(self.skew));
        self.clocks.as_ref().map_or(skewed, |clocks| clocks.read(now).time)
    }

    /// When it wants to be woken, in the world's time.
    pub fn next_deadline(&self) -> Option<Instant> {
        let cores = self.cores.iter().filter_map(|core| core.coordinator.next_deadline());
        let own = cores.chain(self.manager.next_deadline()).min()?;
        Some(Instant::from_millis(own.as_millis().saturating_add_signed(-self.skew)))
    }

    /// Calls a core.
    pub fn on_core(
        &mut self,
        core: u16,
        now: Instant,
        linked: &dyn Fn(Peer) -> bool,
        wants: &mut Wants,
        call: impl FnOnce(&mut Coordinator, &mut Turn<'_, SimStore, TurnEffects<'_>>),
    ) {
        let time = self.time(now);
        let mut effects = TurnEffects {
            core,
            linked,
            full: &self.full,
            frames: Vec::new(),
            replies: &mut wants.replies,
            settled: None,
            sabotage: self.sabotage,
            forwarded: &mut self.forwarded,
        };
        let Core { coordinator, store } = &mut self.cores[core as usize];
        let mut turn = Turn { now: time, store, effects: &mut effects };
        call(coordinator, &mut turn);
        store.end_turn(time);
        let settled = effects.settled;
        wants.frames.extend(effects.sealed());
        if let Some(epoch) = settled {
            let event = manager::ManagerEvent::Settled { core: core as usize, epoch };
            self.on_manager(event, now, linked, wants);
        }
    }

    /// Delivers an event to the cluster manager and applies its effects inside the node.
    pub fn on_manager(
        &mut self,
        event: manager::ManagerEvent<'_>,
        now: Instant,
        linked: &dyn Fn(Peer) -> bool,
        wants: &mut Wants,
    ) {
        let mut effects = Vec::new();
        self.clocks.iter().for_each(|clocks| self.manager.set_clocks(clocks.read(now)));
        self.skew = self.time(now).millis_after(now);
        self.manager.handle(event, self.time(now), &mut effects);
        for effect in effects {
            match effect {
                manager::ManagerEffect::LiveChanges { .. } => {
                    panic!("these nodes have no users or settings")
                }
                manager::ManagerEffect::Datagram { to, bytes } => wants.datagrams.push((to, bytes)),
                manager::ManagerEffect::Send { to, bytes } => {
                    wants.frames.push((NODE_CORE, Peer { node: to, core: NODE_CORE }, bytes));
                }
                manager::ManagerEffect::Link { node, boot, wanted, .. } => {
                    wants.links.push((node, boot, wanted));
                }
                manager::ManagerEffect::ProbeListener { node, address } => {
                    wants.calls.push((node, address))
                }
                manager::ManagerEffect::Notice(notice) => {
                    match &notice {
                        ManagerNotice::ViewChanged(view) => self.view = Some(view.clone()),
                        ManagerNotice::Restarted { boot, kept } => {
                            (self.boot, self.view) = (*boot, None);
                            self.full.clear();
                            // New links count their frames from the start.
                            self.openers.clear();
                            if kept.is_none() {
                                self.cores.iter_mut().for_each(|core| core.store.clear());
                            }
                        }
                        ManagerNotice::Redundant => wants.is_redundant = true,
                        _ => {}
                    }
                    for core in 0..self.cores.len() as u16 {
                        let notice = notice.clone();
                        self.on_core(core, now, linked, wants, |coordinator, turn| {
                            coordinator.notice(notice, turn);
                            let horizon = turn.store.tombstone_horizon();
                            turn.store.mark(coordinator.recovery_metadata(horizon));
                        });
                    }
                }
                manager::ManagerEffect::AdjustClock(adjustment) => {
                    let step =
                        self.clocks.as_mut().expect("they were read").adjust(adjustment, now);
                    self.cores.iter_mut().for_each(|core| core.coordinator.clock_skipped(step));
                    self.skew = self.time(now).millis_after(now);
                }
                manager::ManagerEffect::Superseded { .. }
                | manager::ManagerEffect::ClockSetBack => {
                    self.running = false;
                }
                manager::ManagerEffect::DataRejected(_) => {}
                manager::ManagerEffect::HandedOver => self.handed_over = true,
                manager::ManagerEffect::Log(line) => wants.log.push(line.text),
            }
        }
    }

    /// Delivers a link event to all cores.
    pub fn link(
        &mut self,
        event: LinkEvent,
        now: Instant,
        linked: &dyn Fn(Peer) -> bool,
        wants: &mut Wants,
    ) {
        for core in 0..self.cores.len() as u16 {
            self.on_core(core, now, linked, wants, |c, turn| c.link(event, turn));
        }
    }

    pub fn seal(&mut self, core: u16, to: Peer, boot: Boot, body: &[u8]) -> Vec<u8> {
        let sealer = self.sealers.entry((core, to, boot)).or_insert_with(|| Sealer::new(None));
        let mut frame = Vec::new();
        let start = sealer.begin(&mut frame);
        frame.extend_from_slice(body);
        sealer.end(start, &mut frame);
        frame
    }

    pub fn open(&mut self, from: Peer, boot: Boot, core: u16, frame: &[u8]) -> Option<Vec<u8>> {
        use ringlane_cluster::frame::Opened;
        let opener = self.openers.entry((from, boot, core)).or_insert_with(|| Opener::new(None));
        match opener.open(frame, &mut Vec::new()) {
            Ok(Opened::Frame { body, .. }) => Some(body.to_vec()),
            _ => None,
        }
    }
}
