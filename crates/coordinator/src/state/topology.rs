//! A core's knowledge of the cluster: the current view (membership and hash ring), the other nodes,
//! and the links to them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::leading::LedGroups;
use super::minority::Minority;
use super::operation::Task;
use super::peers::Peers;
use super::settings::Settings;
use crate::{HISTORY_MAX, Members};
use ringlane_cluster::roster::{GroupTerm, MemberData};
use ringlane_cluster::view::{Placement, RangeTransfer, View};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::{Peer, PeerFacts};
use ringlane_cluster_types::mode::Mode;
use ringlane_cluster_types::quorum::Replication;
use ringlane_ring::{KeyPoints, Point};
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// How another node can be reached.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reach {
    pub facts: PeerFacts,
    /// How many of its cores have a link with this one.
    links: u16,
}

/// The nodes of a cluster, as one core sees them.
#[derive(Debug)]
pub(crate) struct Topology {
    pub me: NodeKey,
    pub boot: Boot,
    /// The [mode](Settings::mode) and the [copies](Settings::copies) of the settings in effect.
    pub mode: Mode,
    pub copies: Replication,
    pub points: KeyPoints,
    pub placement: Option<Placement>,
    /// Whether this boot is on the roster in effect.
    pub is_member: bool,
    pub minority: Minority,
    pub leading: LedGroups,
    /// The latest views; the last one is in effect.
    history: VecDeque<Arc<View>>,
    pub peers: Peers,
    reach: HashMap<NodeKey, Reach, ahash::RandomState>,
}

/// What a new link says about the node it reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meeting {
    /// The node is unchanged.
    Known,
    /// The node was not linked before.
    New,
    /// The node has restarted: requests sent to its previous boot will get no reply.
    Restarted,
}

impl Topology {
    /// Creates the topology of the node `me` in `boot`, with no known peers yet.
    pub(crate) fn new(
        me: NodeKey,
        boot: Boot,
        settings: &Settings,
        peers: Peers,
        hasher: ahash::RandomState,
    ) -> Self {
        Self {
            me,
            boot,
            mode: settings.mode(),
            copies: settings.copies(),
            points: KeyPoints { hash: settings.ring_hash, pinned: settings.pinned },
            placement: None,
            is_member: false,
            minority: Minority::default(),
            leading: LedGroups::default(),
            history: VecDeque::new(),
            peers,
            reach: HashMap::with_hasher(hasher),
        }
    }

    /// The same links and peers, seen by the next `boot` of this node, which has no view.
    pub(crate) fn restarted(mut self, boot: Boot) -> Self {
        assert!(boot > self.boot, "boots only grow");
        self.leading.iter_mut().for_each(|group| group.quorums = None);
        Self {
            boot,
            placement: None,
            is_member: false,
            history: VecDeque::new(),
            minority: Minority::default(),
            ..self
        }
    }

    /// Places each key on its leader alone, as the `settings` now say.
    pub(crate) fn adopt_groups(&mut self, settings: &Settings) {
        self.mode = settings.mode();
        self.copies = settings.copies();
        self.placement.iter_mut().for_each(|placement| placement.transfers.clear());
    }

    /// The view in effect.
    #[inline]
    pub(crate) fn view(&self) -> Option<&Arc<View>> {
        self.placement.as_ref().map(|placement| &placement.view)
    }

    /// The groups of the view in effect, if there is one.
    pub(crate) fn groups(&self) -> &[GroupTerm] {
        self.view().map_or(&[], |view| view.roster().groups())
    }

    /// Digest of the view in effect, which requests carry; 0 without one.
    pub(crate) fn stamp(&self) -> u64 {
        self.view().map_or(0, |view| view.stamp())
    }

    /// Applies a new view, and adds a transfer for the ranges that it assigns to this node.
    pub(crate) fn set_view(&mut self, view: Arc<View>) {
        if let Some(former) = self.history.back() {
            assert!(view.epoch() > former.epoch(), "views come in order");
        }
        self.is_member = view.roster().has(self.me, self.boot);
        self.copies = self.copies.as_agreed(view.roster().quorums);
        self.history.push_back(view.clone());
        if self.history.len() > HISTORY_MAX {
            self.history.pop_front();
        }
        let (before, transfers) =
            self.placement.take().map(|former| (former.view, former.transfers)).unzip();
        let mut transfers = transfers.unwrap_or_default();
        if !self.mode.runs_log() {
            let transfer = RangeTransfer::between(before, &view, self.me, self.boot, self.copies);
            transfers.extend(transfer.map(Arc::new));
        }
        assert!(transfers.is_sorted_by_key(|transfer| transfer.epoch()), "the oldest comes first");
        let latest = transfers.last().map_or(0, |transfer| transfer.epoch());
        assert!(latest <= view.epoch(), "nothing is copied for a view to come");
        self.placement = Some(Placement { view, transfers });
        assert!(self.history.len() <= HISTORY_MAX);
        assert!(self.view().map(|view| view.epoch()) == self.history.back().map(|v| v.epoch()));
    }

    /// The remembered views, oldest first.
    pub(crate) fn views(&self) -> impl Iterator<Item = &Arc<View>> {
        self.history.iter()
    }

    /// The view of `epoch` and the one before it, if both are remembered.
    pub(crate) fn change_of(&self, epoch: u64) -> Option<(&View, &View)> {
        let after = self.history.iter().position(|view| view.epoch() == epoch)?;
        let before = after.checked_sub(1)?;
        debug_assert!(self.history.iter().is_sorted_by_key(|view| view.epoch()));
        Some((&self.history[before], &self.history[after]))
    }

    /// If `node` joined in `epoch` with restored data: since when that may have missed deletions.
    pub(crate) fn restored_with(&self, epoch: u64, node: NodeKey) -> Option<Instant> {
        let (before, after) = self.change_of(epoch)?;
        let member = after.roster().member(node)?;
        let MemberData::Restored(since) = member.data else { return None };
        (!before.roster().has(node, member.boot)).then_some(since)
    }

    /// Whether the data that `node` restored in `epoch` predates the store's tombstone `horizon`.
    /// If so, nothing is exchanged: the node will soon learn of that horizon and drop its data.
    pub(crate) fn has_outlived(&self, epoch: u64, node: NodeKey, horizon: Instant) -> bool {
        self.restored_with(epoch, node).is_some_and(|since| since < horizon)
    }

    /// Whether `node` may copy records from here for the roster of `epoch`. A node that is not on this
    /// node's roster of that epoch has bootstrapped a rival cluster, which must not start to serve.
    pub(crate) fn serves_transfer(&self, epoch: u64, node: NodeKey, horizon: Instant) -> bool {
        let view = self.history.iter().find(|view| view.epoch() == epoch);
        view.is_none_or(|view| view.roster().member(node).is_some())
            && !self.has_outlived(epoch, node, horizon)
    }

    /// Whether this node alone holds the keys at `point`, and all of them have been copied.
    #[inline]
    pub(crate) fn is_sole_replica(&self, point: Point) -> bool {
        let Some(placement) = &self.placement else { return false };
        if self.copies.replicas() != 1 || !placement.transfers.is_empty() || self.mode.runs_log() {
            return false;
        }
        let view = &placement.view;
        let member = view.member(view.ring().owner(point));
        member.key == self.me && member.boot == self.boot
    }

    /// The nodes that hold the keys at `point`. Without strict quorums, the next nodes on the ring
    /// substitute for unreachable ones (sloppy quorum). With groups, only the leader counts.
    pub(crate) fn members(&self, point: Point) -> Members {
        let Some(placement) = &self.placement else { return Members::new() };
        let view = &placement.view;
        if self.mode.routes_by_group() {
            let me = self.leading.serves(point).then_some((self.me, self.boot));
            return Members::from_iter(me.or_else(|| view.leader_at(point)));
        }
        let named = |node| {
            let member = view.member(node);
            (member.key, member.boot)
        };
        let replicas = view.ring().replicas(point);
        let listed: Members = replicas.iter().map(|node| named(*node)).collect();
        debug_assert!(!listed.is_empty() && listed.len() <= self.copies.replicas() as usize);
        let here = |(node, boot): &(NodeKey, Boot)| {
            (*node, *boot) == (self.me, self.boot) || self.peers.is_alive(*node, *boot)
        };
        if self.mode.relies_on_quorums() || listed.iter().all(here) {
            return listed;
        }
        assert!(self.mode.prefers_availability(), "strict clusters have no stand-ins");
        let standing: Members =
            view.ring().walk(point).map(named).filter(here).take(replicas.len()).collect();
        if standing.is_empty() { listed } else { standing }
    }

    /// The members of the group of `point` that can be asked, this node included.
    pub(crate) fn present_in_group(&self, point: Point) -> Members {
        let group = self.view().and_then(|view| view.group_at(point));
        let nodes = group
            .iter()
            .flat_map(|group| group.term.members.nodes())
            .map(|node| NodeKey::from(*node));
        let present = |node| match node == self.me {
            true => Some((node, self.boot)),
            false => self
                .facts(node)
                .filter(|_| self.peers.is_present(node))
                .map(|facts| (node, facts.boot)),
        };
        nodes.filter_map(present).take(ringlane_ring::REPLICAS_MAX).collect()
    }

    /// The nodes that have copies of the keys at `point`, whatever copies them.
    pub(crate) fn holders(&self, point: Point) -> Members {
        if self.mode.routes_by_group() { self.present_in_group(point) } else { self.members(point) }
    }

    /// Whether this node is among `members`.
    pub(crate) fn is_among(&self, members: &Members) -> bool {
        members.contains(&(self.me, self.boot))
    }

    /// Whether another node is the first reachable one of `members`. A scan's cursor is valid only
    /// there.
    pub(crate) fn is_first_elsewhere(&self, members: &Members) -> bool {
        let me = (self.me, self.boot);
        let here =
            |member: &&(NodeKey, Boot)| **member == me || self.is_present(member.0, member.1);
        members.iter().find(here).is_some_and(|first| *first != me)
    }

    /// Whether another node is the first of `members` that responds, and so coordinates the writes
    /// of the task's key. If two nodes write a key at once, one write is refused.
    pub(crate) fn is_writer_elsewhere(
        &self,
        members: &Members,
        task: &Task,
        patience: Duration,
        now: Instant,
    ) -> bool {
        let mut earlier = members.iter().take_while(|member| **member != (self.me, self.boot));
        earlier.any(|&(node, boot)| {
            self.is_present(node, boot)
                && self.peers.may_be_asked(node, now)
                && !self.is_hung_for(node, task.key.get(), patience, now)
                && task.declined_by != Some(node)
        })
    }

    /// How many of `members` can be asked, this node included.
    pub(crate) fn present(&self, members: &Members) -> usize {
        let here =
            |member: &&(NodeKey, Boot)| member.0 == self.me || self.is_present(member.0, member.1);
        members.iter().filter(here).count()
    }

    /// The oldest transfer after `epoch` that `point` waits for.
    pub(crate) fn pending_transfer(&self, point: Point, epoch: u64) -> Option<&Arc<RangeTransfer>> {
        let replication = self.copies;
        self.placement.as_ref()?.pending_transfer(self.me, self.boot, point, epoch, replication)
    }

    /// What is known of `node` since it was linked.
    pub(crate) fn facts(&self, node: NodeKey) -> Option<&PeerFacts> {
        self.reach.get(&node).map(|reach| &reach.facts)
    }

    /// All nodes that have been linked.
    pub(crate) fn linked(&self) -> impl Iterator<Item = (NodeKey, &PeerFacts)> {
        self.reach.iter().map(|(node, reach)| (*node, &reach.facts))
    }

    /// Whether `node` is not on the roster: a router, or a node that is joining or leaving. It
    /// serves no keys, but has clients.
    pub(crate) fn is_outsider(&self, node: NodeKey) -> bool {
        self.view().is_some_and(|view| view.roster().member(node).is_none())
    }

    /// The reachable outsiders with their numbers of cores, in the order of their keys.
    pub(crate) fn outsiders(&self) -> Vec<(NodeKey, u16)> {
        let present = self.linked().filter(|(node, _)| self.peers.is_present(*node));
        let outside = present.filter(|(node, _)| self.is_outsider(*node));
        let mut nodes = Vec::from_iter(outside.map(|(node, facts)| (node, facts.core_count)));
        nodes.sort_unstable();
        nodes
    }

    /// All cores of the nodes that have been linked.
    pub(crate) fn linked_cores(&self) -> impl Iterator<Item = Peer> {
        self.linked()
            .flat_map(|(node, facts)| (0..facts.core_count).map(move |core| Peer { node, core }))
    }

    /// Whether a view is in effect whose members all speak at least this link version.
    pub(crate) fn has_link_version(&self, version: u16) -> bool {
        self.view().is_some_and(|view| view.roster().link_version() >= version)
    }

    /// The position of `key` on the ring.
    #[inline]
    pub(crate) fn point_of(&self, key: Key<'_>) -> Point {
        self.points.of(key)
    }

    /// The core of `node` that owns `key`.
    #[inline]
    pub(crate) fn peer(&self, node: NodeKey, key: Key<'_>) -> Option<Peer> {
        Some(Peer { node, core: self.facts(node)?.core_of(self.placed_as(key)) })
    }

    /// The bytes of `key` that determine its nodes and cores.
    #[inline]
    pub(crate) fn placed_as<'k>(&self, key: Key<'k>) -> &'k [u8] {
        key.placed_as(self.points.pinned)
    }

    /// Whether this boot of a node can be reached, whatever its circuit breaker says.
    pub(crate) fn is_present(&self, node: NodeKey, boot: Boot) -> bool {
        self.peers.is_present(node) && self.facts(node).is_some_and(|facts| facts.boot == boot)
    }

    /// Whether the core of `node` that owns `key` owes replies and is silent.
    #[inline]
    pub(crate) fn is_stalled(&self, node: NodeKey, key: Key<'_>, now: Instant) -> bool {
        self.is_hung_for(node, key, Duration::ZERO, now)
    }

    /// Whether that core is stalled, and its node has been silent for at least `time`.
    #[inline]
    pub(crate) fn is_hung_for(
        &self,
        node: NodeKey,
        key: Key<'_>,
        time: Duration,
        now: Instant,
    ) -> bool {
        let is_stalled = |peer| self.peers.is_hung_for(peer, time, now);
        self.peers.has_stalled(now) && self.peer(node, key).is_some_and(is_stalled)
    }

    /// Records the `facts` of `node` from a new link. [`Topology::link_up`] must be called next.
    pub(crate) fn meet(&mut self, node: NodeKey, facts: PeerFacts) -> Meeting {
        let known = self.facts(node).copied();
        if known == Some(facts) {
            return Meeting::Known;
        }
        assert!(node != self.me, "a node has no link with itself");
        assert!(facts.core_count > 0, "a node has a core");
        self.reach.insert(node, Reach { facts, links: 0 });
        if known.is_some() { Meeting::Restarted } else { Meeting::New }
    }

    /// Counts a link with a core of `node`.
    pub(crate) fn link_up(&mut self, node: NodeKey) {
        let reach = self.reach.get_mut(&node).expect("it was met");
        reach.links = reach.links.saturating_add(1);
        assert!(reach.links > 0);
    }

    /// Records a closed link with this boot of `node`, and returns how many remain. `None` for a
    /// link of another boot, which may close after the first link of the next boot has opened.
    pub(crate) fn link_down(&mut self, node: NodeKey, boot: Boot) -> Option<u16> {
        let reach = self.reach.get_mut(&node).filter(|reach| reach.facts.boot == boot)?;
        reach.links = reach.links.saturating_sub(1);
        Some(reach.links)
    }
}
