//! Selects the replica that a read asks first.
//!
//! A replica in this node's zone is preferred. Among several candidates, the less busy of two
//! random picks wins (Mitzenmacher, "The power of two choices in randomized load balancing", 2001).
//!
//! Rejected alternative: always the least busy replica. All cores of all nodes would choose it at
//! the same moment.

use std::collections::HashSet;
use std::time::Duration;

use crate::Members;
use ringlane_cluster::view::View;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_ring::Point;
use ringlane_types::time::Instant;

/// Slots in each table. A collision of nodes or keys only makes a choice less accurate.
const SLOTS: usize = 256;
/// For this long after a write, reads of its key go to the same replica.
const FOLLOW_WRITES_FOR: Duration = Duration::from_secs(1);

/// One core's estimate of the distance and load of other nodes.
#[derive(Debug)]
pub(crate) struct ReplicaSelector {
    me: NodeKey,
    has_zone: bool,
    /// The other members in this node's zone.
    near: HashSet<NodeKey, ahash::RandomState>,
    /// Operations that wait for a node.
    loads: Box<[u32; SLOTS]>,
    /// Keys that were written lately, and when.
    written: Box<[(Point, Instant); SLOTS]>,
    random: u64,
}

impl ReplicaSelector {
    pub(crate) fn new(me: NodeKey, hasher: ahash::RandomState) -> Self {
        Self {
            me,
            has_zone: false,
            near: HashSet::with_hasher(hasher),
            loads: Box::new([0; SLOTS]),
            written: Box::new([(Point(0), Instant::default()); SLOTS]),
            random: me.0,
        }
    }

    /// Learns the zones of a new view, which does not name the zone of a router.
    pub(crate) fn on_view(&mut self, view: &View, router_zone: Option<&str>) {
        let own = view.roster().member(self.me).map_or("", |member| &member.zone);
        let own = router_zone.unwrap_or(own);
        let members = view.roster().members().iter();
        let near = members
            .filter(|member| !own.is_empty() && *member.zone == *own && member.key != self.me);
        self.has_zone = !own.is_empty();
        self.near.clear();
        self.near.extend(near.map(|member| member.key));
    }

    #[inline]
    pub(crate) fn has_zone(&self) -> bool {
        self.has_zone
    }

    /// Whether `node` is another member in this node's zone.
    pub(crate) fn is_near(&self, node: NodeKey) -> bool {
        self.near.contains(&node)
    }

    /// Moves an operation's load from the node in `counted` to `awaited`. Either may be `None`.
    #[inline]
    pub(crate) fn recount(&mut self, counted: &mut Option<NodeKey>, awaited: Option<NodeKey>) {
        if let Some(node) = std::mem::replace(counted, awaited) {
            let load = &mut self.loads[node.0 as usize % SLOTS];
            *load = load.checked_sub(1).expect("it was counted");
        }
        if let Some(node) = awaited {
            self.loads[node.0 as usize % SLOTS] += 1;
        }
    }

    /// Records a write, which goes to the first replica of `point`. If quorums need not intersect,
    /// another replica may not have the write yet when its client reads the key.
    pub(crate) fn record_write(&mut self, point: Point, now: Instant) {
        self.written[slot_of(point)] = (point, now);
    }

    /// `members` in the order in which a read of a key at `point` asks them.
    pub(crate) fn order(&mut self, members: &Members, point: Point, now: Instant) -> Members {
        let mut order = members.clone();
        let (written, at) = self.written[slot_of(point)];
        if written == point && now.since(at) < FOLLOW_WRITES_FOR {
            return order;
        }
        let is_near = |node| !self.near.is_empty() && self.near.contains(&node);
        order.sort_by_key(|(node, _)| (*node == self.me, !is_near(*node)));
        let choices = match order.iter().take_while(|(node, _)| is_near(*node)).count() {
            0 => order.iter().take_while(|(node, _)| *node != self.me).count(),
            near => near,
        };
        if choices > 1 {
            let one = self.below(choices);
            let other = (one + 1 + self.below(choices - 1)) % choices;
            let load = |at: usize| self.loads[order[at].0.0 as usize % SLOTS];
            let chosen = if load(other) < load(one) { other } else { one };
            order.swap(0, chosen);
        }
        order
    }

    fn below(&mut self, bound: usize) -> usize {
        // Knuth's linear congruential generator, whose upper bits are the most random.
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (((self.random >> 32) * bound as u64) >> 32) as usize
    }
}

/// Uses the upper bits, because the points of Redis hash slots differ only in those.
fn slot_of(point: Point) -> usize {
    (point.0 >> 24) as usize % SLOTS
}
