//! Decides which other nodes are worth sending requests to.
//!
//! Three sources are combined: gossip (alive or dead), the link (connected and passing its health
//! checks, or not) and the circuit breaker (replying or not). Any of them can be the first to
//! detect a failure. The result only selects which nodes to ask and which to store hints for; it
//! never counts towards a quorum.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use ringlane_cluster::hedge_delay::HedgeDelay;
use ringlane_cluster::silences::Silences;
use ringlane_cluster_types::breaker::{Breaker, BreakerSettings, BreakerState};
use ringlane_cluster_types::counters::BreakerCounters;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::Peer as PeerCore;
use ringlane_types::time::Instant;

/// A silent core is preferred again after this time, in case it no longer owes a reply.
const STALLED_MAX: Duration = Duration::from_secs(5);
/// Maximum breaker changes stored until they are read; older ones are only counted.
const CHANGES_MAX: usize = 64;

/// A breaker opened, or closed again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BreakerChange {
    /// The node.
    pub node: NodeKey,
    /// Whether the breaker opened.
    pub opened: bool,
}

/// The other nodes, as one core sees them.
#[derive(Debug, Default)]
pub struct Peers {
    settings: BreakerSettings,
    peers: HashMap<NodeKey, Peer, ahash::RandomState>,
    signs: HashMap<PeerCore, Signs, ahash::RandomState>,
    /// No core counts as stalled after this.
    stalled_until: Instant,
    silences: Silences,
    changes: VecDeque<BreakerChange>,
    counters: BreakerCounters,
}

/// The last signs of life of a core of another node.
#[derive(Clone, Copy, Debug, Default)]
struct Signs {
    /// When any message last arrived.
    heard: Instant,
    /// When a part of a long message last moved, in either direction.
    moved: Instant,
    /// When the core was found overdue, having been silent since the request.
    stalled: Instant,
    /// How long its node has been silent, as far as any core had seen at the last late request.
    silence: Duration,
}

#[derive(Debug)]
struct Peer {
    boot: Boot,
    alive: bool,
    /// When gossip last changed the node's liveness or boot.
    since: Instant,
    /// Whether the node has a link and is not excluded.
    connected: bool,
    is_linked: bool,
    is_excluded: bool,
    breaker: Breaker,
    hedge_delay: HedgeDelay,
}

impl Peers {
    /// Creates an empty set of peers.
    pub fn new(settings: BreakerSettings, hasher: ahash::RandomState) -> Self {
        Self {
            settings,
            peers: HashMap::with_hasher(hasher.clone()),
            signs: HashMap::with_hasher(hasher),
            stalled_until: Instant::default(),
            silences: Silences::default(),
            changes: VecDeque::new(),
            counters: BreakerCounters::default(),
        }
    }

    /// Records a message from a core of another node. `in_part` means that a long message is in
    /// transit.
    #[inline]
    pub fn heard(&mut self, from: PeerCore, in_part: bool, now: Instant) {
        let signs = self.signs.entry(from).or_default();
        debug_assert!(signs.heard <= now && signs.moved <= now, "time goes on");
        signs.heard = now;
        if in_part {
            signs.moved = now;
        }
    }

    /// Whether nothing at all has come from that core after `since`.
    pub fn is_silent(&self, peer: PeerCore, since: Instant) -> bool {
        self.signs.get(&peer).is_none_or(|signs| signs.heard <= since)
    }

    /// Whether a long message was in transit after `since`.
    pub(crate) fn is_moving(&self, peer: PeerCore, since: Instant) -> bool {
        self.signs.get(&peer).is_some_and(|signs| signs.moved > since)
    }

    /// How long a reply from `node` may take before the request is hedged to another node.
    pub(crate) fn hedge_after(&mut self, node: NodeKey) -> Duration {
        let Some(peer) = self.peers.get_mut(&node) else { return Duration::ZERO };
        peer.hedge_delay.in_window(peer.breaker.window().0)
    }

    /// Records that the reply from `peer` to a request sent at `since` is late.
    pub(crate) fn record_late(&mut self, peer: PeerCore, since: Instant, now: Instant) {
        if let Some(node) = self.peers.get_mut(&peer.node) {
            node.hedge_delay.record_late(node.breaker.window().1);
        }
        self.record_if_silent(peer, since, now);
    }

    /// Marks `peer` as stalled if it has sent nothing after `since`.
    pub(crate) fn record_if_silent(&mut self, peer: PeerCore, since: Instant, now: Instant) {
        if self.is_silent(peer, since) && !self.is_stalled(peer, now) {
            self.signs.entry(peer).or_default().stalled = now;
            self.stalled_until = now.after(STALLED_MAX);
        }
        self.review_stall(peer, now);
    }

    pub(crate) fn share_silences(&mut self, silences: Silences) {
        self.silences = silences;
    }

    /// Whether any core of this node has found the node of `peer` silent since `peer` was last heard.
    pub(crate) fn is_known_silent(&self, peer: PeerCore, now: Instant) -> bool {
        let heard = self.signs.get(&peer).map(|signs| signs.heard).unwrap_or_default();
        self.silences.is_known(peer.node, heard, now)
    }

    /// Whether `peer` is stalled, and this core or another one has waited `time` for its node.
    pub(crate) fn is_hung_for(&self, peer: PeerCore, time: Duration, now: Instant) -> bool {
        self.is_stalled_for(peer, time, now)
            || self.is_stalled(peer, now) && self.signs[&peer].silence >= time
    }

    /// Shares how long a stalled `peer` has been silent with the other cores, and learns it from them.
    pub(crate) fn review_stall(&mut self, peer: PeerCore, now: Instant) {
        if self.has_stalled(now) && self.is_stalled(peer, now) {
            let signs = self.signs.entry(peer).or_default();
            signs.silence = self.silences.record(peer.node, signs.heard, signs.stalled, now);
        }
    }

    /// Whether there may be a core for which [`Peers::is_stalled`] holds.
    #[inline]
    pub(crate) fn has_stalled(&self, now: Instant) -> bool {
        now < self.stalled_until
    }

    /// Whether `peer` owes replies and has sent nothing since it became late.
    pub(crate) fn is_stalled(&self, peer: PeerCore, now: Instant) -> bool {
        self.is_stalled_for(peer, Duration::ZERO, now)
    }

    /// Whether `peer` has been stalled for at least `time`.
    pub(crate) fn is_stalled_for(&self, peer: PeerCore, time: Duration, now: Instant) -> bool {
        self.signs.get(&peer).is_some_and(|signs| {
            let since = now.since(signs.stalled);
            signs.stalled > signs.heard && (time..STALLED_MAX).contains(&since)
        })
    }

    /// The next unread breaker change, oldest first.
    pub fn next_change(&mut self) -> Option<BreakerChange> {
        self.changes.pop_front()
    }

    /// How often breakers have opened and closed.
    pub fn counters(&self) -> BreakerCounters {
        self.counters
    }

    fn changed(&mut self, node: NodeKey, opened: bool) {
        *if opened { &mut self.counters.opened } else { &mut self.counters.closed } += 1;
        if self.changes.len() == CHANGES_MAX {
            self.changes.pop_front();
        }
        self.changes.push_back(BreakerChange { node, opened });
        assert!(self.changes.len() <= CHANGES_MAX);
        assert!(self.counters.closed <= self.counters.opened, "what closes was open");
    }

    /// Gossip reports this boot of a node as alive or dead.
    pub fn liveness(&mut self, node: NodeKey, boot: Boot, alive: bool, now: Instant) {
        let peer = self.peer(node, now);
        let closes = alive && (!peer.alive || peer.boot != boot) && peer.breaker.reset(now);
        if (peer.alive, peer.boot) != (alive, boot) {
            peer.since = now;
        }
        peer.alive = alive;
        peer.boot = boot;
        assert!(peer.since <= now, "what gossip reports has happened");
        if closes {
            self.changed(node, false);
        }
    }

    /// Records a new link to a node, or the loss of its last link. Each new link closes the breaker:
    /// links return one by one, and requests for a core without one have counted as failures.
    pub fn link(&mut self, node: NodeKey, connected: bool, now: Instant) {
        let peer = self.peer(node, now);
        let closes = connected && peer.breaker.reset(now);
        peer.is_linked = connected;
        peer.connected = connected && !peer.is_excluded;
        if closes {
            self.changed(node, false);
        }
    }

    /// Treats a node that fails its health checks like one without a link, or ends that.
    pub(crate) fn set_excluded(&mut self, node: NodeKey, is_excluded: bool, now: Instant) {
        let peer = self.peer(node, now);
        peer.is_excluded = is_excluded;
        peer.connected = peer.is_linked && !is_excluded;
        if !is_excluded && peer.breaker.reset(now) {
            self.changed(node, false);
        }
    }

    /// Records that a request admitted by [`Peers::admits`] was not sent, for lack of space.
    pub(crate) fn not_sent(&mut self, node: NodeKey, now: Instant) {
        let peer = self.peers.get_mut(&node);
        peer.expect("only a known node admits requests").breaker.not_sent(now);
    }

    /// Whether a request to `node` could be sent now: like [`Peers::admits`], without the
    /// obligation to send one.
    pub(crate) fn may_be_asked(&self, node: NodeKey, now: Instant) -> bool {
        let open = |peer: &Peer| peer.breaker.state(now) == BreakerState::Open;
        self.peers.get(&node).is_some_and(|peer| peer.alive && peer.connected && !open(peer))
    }

    /// Whether a request to `node` may be sent now. If so, it must be sent and its outcome
    /// reported.
    #[inline]
    pub fn admits(&mut self, node: NodeKey, now: Instant) -> bool {
        let peer = self.peers.get_mut(&node);
        peer.is_some_and(|peer| peer.alive && peer.connected && peer.breaker.admits(now))
    }

    /// Whether gossip and link consider `node` present, regardless of the breaker.
    pub fn is_present(&self, node: NodeKey) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.alive && peer.connected)
    }

    /// Whether gossip considers this boot of `node` alive.
    pub(crate) fn is_alive(&self, node: NodeKey, boot: Boot) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.alive && peer.boot == boot)
    }

    /// Returns since when gossip considers this boot of `node` dead; `None` while it is alive. A
    /// superseded boot counts as dead since time zero. An unknown boot may just be cut off, so it
    /// counts from `listening_since`.
    pub(crate) fn dead_since(
        &self,
        node: NodeKey,
        boot: Boot,
        listening_since: Instant,
    ) -> Option<Instant> {
        match self.peers.get(&node) {
            Some(peer) if peer.boot == boot => (!peer.alive).then_some(peer.since),
            Some(peer) if peer.boot > boot => Some(Instant::default()),
            _ => Some(listening_since),
        }
    }

    /// Records that `node` replied to a request.
    #[inline]
    pub fn succeeded(&mut self, node: NodeKey, now: Instant) {
        if let Some(peer) = self.peers.get_mut(&node)
            && peer.breaker.succeeded(now)
        {
            self.changed(node, false);
        }
    }

    /// Records that a request to `node` got no reply, or that its link was lost.
    pub fn failed(&mut self, node: NodeKey, now: Instant) {
        if let Some(peer) = self.peers.get_mut(&node)
            && peer.breaker.failed(now)
        {
            self.changed(node, true);
        }
    }

    /// The breaker's state, for display.
    pub fn breaker(&self, node: NodeKey, now: Instant) -> Option<BreakerState> {
        self.peers.get(&node).map(|peer| peer.breaker.state(now))
    }

    fn peer(&mut self, node: NodeKey, now: Instant) -> &mut Peer {
        let settings = self.settings;
        self.peers.entry(node).or_insert_with(|| Peer {
            boot: Boot::default(),
            alive: false,
            since: now,
            connected: true,
            is_linked: true,
            is_excluded: false,
            breaker: Breaker::new(settings, now),
            hedge_delay: HedgeDelay::default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_types::hash::HashSecret;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);
    const NODE: NodeKey = NodeKey(7);

    #[test]
    fn a_peer_is_asked_while_gossip_link_and_breaker_agree() {
        let mut peers =
            Peers::new(BreakerSettings::default(), HashSecret::of_seed(1).table_hasher());
        assert!(!peers.admits(NODE, NOW), "unknown");
        peers.liveness(NODE, Boot(1), true, NOW);
        assert!(peers.admits(NODE, NOW) && peers.dead_since(NODE, Boot(1), NOW).is_none());
        peers.link(NODE, false, NOW);
        assert!(!peers.admits(NODE, NOW));
        peers.link(NODE, true, NOW);
        assert!(peers.admits(NODE, NOW));
        (0..10).for_each(|_| peers.failed(NODE, NOW));
        assert!(!peers.admits(NODE, NOW) && peers.is_present(NODE));
        let later = NOW.after(std::time::Duration::from_secs(1));
        peers.liveness(NODE, Boot(1), false, later);
        peers.liveness(NODE, Boot(1), false, later.after(std::time::Duration::from_secs(1)));
        assert!(!peers.is_present(NODE));
        assert_eq!(peers.dead_since(NODE, Boot(1), NOW), Some(later));
        assert_eq!(peers.dead_since(NODE, Boot(0), NOW), Some(Instant::default()), "a former boot");
        assert_eq!(peers.dead_since(NODE, Boot(2), NOW), Some(NOW), "not heard of yet");
        assert_eq!(peers.dead_since(NodeKey::of("unheard"), Boot(1), NOW), Some(NOW));
    }

    #[test]
    fn a_peer_that_comes_back_is_asked_at_once() {
        let mut peers =
            Peers::new(BreakerSettings::default(), HashSecret::of_seed(1).table_hasher());
        peers.liveness(NODE, Boot(1), true, NOW);
        (0..10).for_each(|_| peers.failed(NODE, NOW));
        peers.liveness(NODE, Boot(2), true, NOW);
        assert!(peers.admits(NODE, NOW));
        (0..10).for_each(|_| peers.failed(NODE, NOW));
        peers.link(NODE, false, NOW);
        peers.link(NODE, true, NOW);
        assert!(peers.admits(NODE, NOW));
    }

    #[test]
    fn failures_between_the_first_and_the_last_link_do_not_outlast_the_last() {
        let mut peers =
            Peers::new(BreakerSettings::default(), HashSecret::of_seed(1).table_hasher());
        peers.liveness(NODE, Boot(1), true, NOW);
        peers.link(NODE, true, NOW);
        (0..10).for_each(|_| peers.failed(NODE, NOW));
        assert!(!peers.admits(NODE, NOW));
        peers.link(NODE, true, NOW);
        assert!(peers.admits(NODE, NOW));
    }
}
