//! The view: a roster (the agreed membership) with its ring, and the ranges that this node is still
//! copying.
//!
//! When a roster assigns a node ranges that other nodes held before, the node becomes a replica of
//! them at once, but an incomplete one. Its replies would break the guarantee that every read
//! quorum sees every acknowledged write. Until the [`RangeTransfer`] of a range is done, each key
//! is therefore first requested from its holders under the previous roster. Enough holders are
//! asked that every write acknowledged there is seen, and that no quorum of the old set can act
//! independently of the new set (a holder that replies has left the old roster for good). The node
//! then counts as a full replica for that key.
//!
//! Nodes that join with the data of an earlier process may hold keys of any range. At a full
//! restart, and in a cluster without strict quorums, they may hold the only copies. The transfer is
//! then an *exchange*: every member copies all its ranges from those nodes.

use std::cmp::Reverse;
use std::sync::{Arc, OnceLock};

use arrayvec::ArrayVec;

use super::roster::{GroupTerm, Roster, RosterChange, RosterMember};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::term::NodeId;
use ringlane_ring::{
    ArcIndex, Arcs, NodeIndex, Point, REPLICAS_MAX, Ring, RingError, RingParameters,
};
use ringlane_types::key::{Database, Databases, Key};

mod departures;

/// A roster and the ring of its members. A [`NodeIndex`] of the ring is a position among the
/// members.
#[derive(Debug)]
pub struct View {
    roster: Arc<Roster>,
    ring: Ring,
    groups: ArcIndex,
    /// For each group, the nodes on which the ring places any of its keys. Few clusters need them.
    places: OnceLock<Vec<Vec<NodeIndex>>>,
}

impl View {
    /// The view of `roster`.
    pub fn new(roster: Arc<Roster>, parameters: RingParameters) -> Result<Self, RingError> {
        let ring = roster.ring(parameters)?;
        assert!(ring.point_count() > 0, "every key has a place");
        assert!(!roster.members().is_empty());
        let groups = ArcIndex::new(roster.groups().iter().map(|group| &group.arcs));
        Ok(Self { roster, ring, groups, places: OnceLock::new() })
    }

    /// The roster.
    pub fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    /// The ring.
    pub fn ring(&self) -> &Ring {
        &self.ring
    }

    /// The stamp of requests under this view.
    #[inline]
    pub fn stamp(&self) -> u64 {
        self.roster.digest()
    }

    /// The roster's epoch.
    #[inline]
    pub fn epoch(&self) -> u64 {
        self.roster.epoch
    }

    /// The member at a position of the ring.
    #[inline]
    pub fn member(&self, node: NodeIndex) -> &RosterMember {
        &self.roster.members()[node.0 as usize]
    }

    /// The position of this boot of a node.
    pub fn index_of(&self, key: NodeKey, boot: Boot) -> Option<NodeIndex> {
        let members = self.roster.members();
        let at = members.iter().position(|member| member.key == key && member.boot == boot)?;
        Some(NodeIndex(at as u16))
    }

    /// The process that is to lead the group of `point`, if the cluster has groups.
    #[inline]
    pub fn leader_at(&self, point: Point) -> Option<(NodeKey, Boot)> {
        self.group_at(point).map(|group| (group.term.leader.into(), group.leader_boot))
    }

    /// The group of `point`, if the roster has groups.
    #[inline]
    pub fn group_at(&self, point: Point) -> Option<&GroupTerm> {
        Some(&self.roster.groups()[self.groups.find(point)?])
    }

    /// The groups that have any point of `arcs`.
    #[doc(hidden)]
    pub fn groups_in(&self, arcs: &Arcs) -> impl Iterator<Item = &GroupTerm> {
        self.groups.overlapping(arcs).map(|at| &self.roster.groups()[at])
    }

    /// The groups of which the ring places any key on `node`. It need not be a member of them yet.
    pub fn groups_placed_on(&self, node: NodeIndex) -> impl Iterator<Item = &GroupTerm> {
        let groups = self.roster.groups().iter();
        let nodes_of = |group: &GroupTerm| {
            self.ring.divide(&group.arcs).flat_map(|(nodes, _)| nodes).collect()
        };
        let places = self.places.get_or_init(|| groups.clone().map(nodes_of).collect());
        groups.zip(places).filter(move |(_, nodes)| nodes.contains(&node)).map(|(group, _)| group)
    }

    /// Whether this boot of a node is among the replicas of `point`.
    pub fn holds(&self, key: NodeKey, boot: Boot, point: Point) -> bool {
        self.index_of(key, boot).is_some_and(|node| self.ring.replicas(point).contains(&node))
    }
}

/// Progress of a transfer from one of the previous holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Not everything has arrived.
    Missing,
    /// Everything has arrived.
    Copied,
    /// The holder is permanently dead and will never reply.
    Gone,
}

/// The ranges assigned to this node by one roster, and how much of them has arrived.
#[derive(Clone, Debug)]
pub struct RangeTransfer {
    /// The previous view; in an exchange, one of all nodes that may have data.
    pub before: Arc<View>,
    /// The view that assigned the ranges.
    pub after: Arc<View>,
    /// Progress, by position among the previous members.
    pub sources: Vec<Source>,
    /// Whether the transfer is an exchange, which copies from all nodes with restored data.
    pub is_exchange: bool,
    /// Sources that have synced their records to the others, or that an operator has forgotten.
    optional: Vec<NodeIndex>,
    /// How often a sync has restarted the copying.
    pub pass: u16,
}

/// The previous holders of a key's point.
#[derive(Clone, Debug)]
pub struct Holders {
    /// Their positions in the previous view.
    pub nodes: ArrayVec<NodeIndex, REPLICAS_MAX>,
    /// How many of them must have been copied for the point to be complete.
    pub needed: usize,
    /// How many of them have been copied.
    pub copied: usize,
}

impl RangeTransfer {
    /// Creates a transfer of the ranges that `after` assigns to a node and `before` does not.
    pub fn new(before: Arc<View>, after: Arc<View>) -> Self {
        let sources = vec![Source::Missing; before.roster().members().len()];
        Self { before, after, sources, is_exchange: false, optional: Vec::new(), pass: 0 }
    }

    /// What this boot of `me` has to copy when `after` follows `before`, if anything.
    pub fn between(
        before: Option<Arc<View>>,
        after: &Arc<View>,
        me: NodeKey,
        boot: Boot,
        replication: Replication,
    ) -> Option<Self> {
        let former = before.as_ref().map(|before| &**before.roster());
        let restored: Vec<_> = after.roster().restored_after(former).map(|it| it.key).collect();
        let gains = before.clone().map(|before| Self::new(before, after.clone()));
        let gains = gains.filter(|transfer| transfer.share(me, boot) > 0.0);
        let is_needless = restored.is_empty() || before.is_some() && replication.is_strict();
        if is_needless || !after.roster().has(me, boot) {
            return gains;
        }
        let has_left = |member: &&RosterMember| after.roster().member(member.key).is_none();
        let left = former.map_or(&[][..], Roster::members).iter().filter(has_left);
        let left: Vec<_> = left.cloned().map(RosterChange::Add).collect();
        let all = after.roster().with(&left);
        let all = all.and_then(|all| View::new(Arc::new(all), after.ring().parameters()).ok());
        let all = all.map_or_else(|| after.clone(), Arc::new);
        let source = |member: &RosterMember| {
            let is_needed = gains.is_some() || restored.contains(&member.key);
            if is_needed && member.key != me { Source::Missing } else { Source::Copied }
        };
        let sources = all.roster().members().iter().map(source).collect();
        Some(Self { sources, is_exchange: true, ..Self::new(all, after.clone()) })
    }

    /// The epoch of the roster that assigned the ranges.
    pub fn epoch(&self) -> u64 {
        self.after.epoch()
    }

    /// Whether this roster assigned `point` to this node.
    pub fn concerns(&self, me: NodeKey, boot: Boot, point: Point) -> bool {
        self.after.holds(me, boot, point)
            && (self.is_exchange || !self.before.holds(me, boot, point))
    }

    /// The previous holders of `point`.
    pub fn holders(&self, point: Point, replication: Replication) -> Holders {
        assert!(self.sources.len() == self.before.roster().members().len(), "one for each member");
        let ring = self.before.ring();
        let nodes: ArrayVec<_, REPLICAS_MAX> = match self.is_exchange {
            // A node that has replaced or stood in for a replica closely follows it on the ring.
            true => ring.walk(point).take(self.sources.len().min(REPLICAS_MAX)).collect(),
            false => ring.replicas(point).iter().copied().collect(),
        };
        let count = |state| {
            let is = |node: &&NodeIndex| self.sources[node.0 as usize] == state;
            nodes.iter().filter(is).count()
        };
        let copied = count(Source::Copied);
        let gone = count(Source::Gone);
        let wanted = if replication.is_strict() && !self.is_exchange {
            replication.copies_needed(nodes.len()).max(1)
        } else {
            nodes.len()
        };
        // Permanently lost holders cannot be waited for: more was lost than the guarantee covers.
        assert!(copied + gone <= nodes.len() && wanted <= nodes.len());
        let needed = wanted.min(nodes.len() - gone);
        Holders { nodes, needed, copied }
    }

    /// Whether the transfer is complete on the whole ring.
    pub fn is_complete(&self, me: NodeKey, boot: Boot, replication: Replication) -> bool {
        if self.is_exchange {
            return !self.sources.contains(&Source::Missing);
        }
        self.incomplete_ranges(me, boot, replication).next().is_none()
    }

    /// One point of every range in which neither list of replicas changes.
    pub fn points(&self) -> impl Iterator<Item = Point> {
        [&self.before, &self.after]
            .into_iter()
            .flat_map(|view| (0..view.ring().point_count()).map(|point| view.ring().point(point).0))
    }

    /// The share of the ring assigned to this node, whether or not it has arrived.
    pub fn share(&self, me: NodeKey, boot: Boot) -> f64 {
        let mut points: Vec<Point> = self.points().collect();
        points.sort_unstable();
        let Some(last) = points.last() else { return 0.0 };
        let mut from = last.0 as i64 - (1 << 32);
        let mut gained = 0;
        for point in points {
            if self.concerns(me, boot, point) {
                gained += point.0 as i64 - from;
            }
            from = point.0 as i64;
        }
        assert!((0..=1 << 32).contains(&gained), "a part of the ring");
        gained as f64 / (1u64 << 32) as f64
    }
}

/// The placement of keys as known to one core: an immutable value, replaced as a whole.
#[derive(Clone, Debug)]
pub struct Placement {
    /// The view in effect.
    pub view: Arc<View>,
    /// Incomplete transfers, oldest first.
    pub transfers: Vec<Arc<RangeTransfer>>,
}

impl Placement {
    /// The oldest transfer after `epoch` that `point` waits for; `None` if this node is a full
    /// replica of it, or not a replica.
    #[inline]
    pub fn pending_transfer(
        &self,
        me: NodeKey,
        boot: Boot,
        point: Point,
        after_epoch: u64,
        replication: Replication,
    ) -> Option<&Arc<RangeTransfer>> {
        if self.transfers.is_empty() {
            return None;
        }
        self.transfers.iter().find(|transfer| {
            let holders = transfer.holders(point, replication);
            transfer.epoch() > after_epoch
                && holders.copied < holders.needed
                && transfer.concerns(me, boot, point)
        })
    }
}

const _: () = assert!(REPLICAS_MAX <= 8, "per-replica states are arrays of eight");

/// The replicas of a cluster with a leader in `view`, the preferred leader first. The `incumbents` stay
/// if they can, the first ones rather than the last.
pub fn choose_replicas(view: &View, incumbents: &[NodeId]) -> Vec<NodeId> {
    let ring = view.ring();
    let key = Key { database: Database::FIRST, bytes: b"" };
    let point = ring.point_of(key.placed_as(Databases::ALL));
    let count = ring.replicas(point).len();
    let mut candidates = Vec::from_iter(ring.walk(point).map(|it| view.member(it)).enumerate());
    candidates.sort_by_key(|(_, member)| {
        let seniority = incumbents.iter().position(|it| *it == NodeId::from(member.key));
        seniority.unwrap_or(usize::MAX)
    });
    // As on the ring, a zone gets a further replica only when the others have as many.
    let mut chosen: Vec<(usize, &RosterMember)> = Vec::new();
    for round in 0..count {
        for &(place, member) in &candidates {
            let is_near =
                |other: &RosterMember| !other.zone.is_empty() && other.zone == member.zone;
            let has_space = chosen.iter().filter(|it| is_near(it.1)).count() <= round;
            if chosen.len() < count && has_space && chosen.iter().all(|it| it.0 != place) {
                chosen.push((place, member));
            }
        }
    }
    assert!(chosen.len() == count, "the ring has as many nodes");
    chosen.sort_by_key(|(place, member)| (Reverse(member.rank), *place));
    chosen.into_iter().map(|(_, member)| NodeId::from(member.key)).collect()
}

#[cfg(test)]
mod tests {
    use super::super::roster::RosterChange;
    use super::super::roster::tests::member;
    use super::*;

    const THREE: RingParameters =
        RingParameters { hash: ringlane_ring::RingHash::Md5, points_per_weight: 20, replicas: 3 };

    fn views(first: &[&str], then: &str, boot: u64) -> (Arc<View>, Arc<View>) {
        let mut roster = Roster::initial(member(first[0], 1), 0);
        for id in &first[1..] {
            roster = roster.with(&[RosterChange::Add(member(id, 1))]).unwrap();
        }
        let next = roster.with(&[RosterChange::Add(member(then, boot))]).unwrap();
        let view = |roster| Arc::new(View::new(Arc::new(roster), THREE).unwrap());
        (view(roster), view(next))
    }

    fn quorums(write: u8, read: u8) -> Replication {
        Replication::new(3, write, read).unwrap()
    }

    #[test]
    fn a_newcomer_lacks_what_it_gained_until_enough_holders_were_copied() {
        let (before, after) = views(&["a", "b", "c", "e"], "d", 1);
        let (me, boot) = (NodeKey::of("d"), Boot(1));
        let mut transfer = RangeTransfer::new(before, after);
        let gained: Vec<Point> =
            transfer.points().filter(|p| transfer.concerns(me, boot, *p)).collect();
        assert!(!gained.is_empty());
        let share = transfer.share(me, boot);
        assert!((0.45..0.75).contains(&share), "three fifths of the circle, not {share}");
        assert!(!transfer.is_complete(me, boot, quorums(2, 2)));
        let point = gained[0];
        let holders = transfer.holders(point, quorums(2, 2));
        assert_eq!((holders.needed, holders.copied), (2, 0));
        transfer.sources[holders.nodes[0].0 as usize] = Source::Copied;
        transfer.sources[holders.nodes[2].0 as usize] = Source::Copied;
        let placement =
            Placement { view: transfer.after.clone(), transfers: vec![Arc::new(transfer)] };
        assert!(placement.pending_transfer(me, boot, point, 0, quorums(2, 2)).is_none());
        assert!(placement.pending_transfer(me, boot, point, 0, quorums(1, 3)).is_some());
    }

    #[test]
    fn a_restarted_node_lacks_everything_it_held() {
        let (before, after) = views(&["a", "b", "c"], "b", 2);
        let transfer = RangeTransfer::new(before, after);
        assert!(transfer.points().all(|point| transfer.concerns(NodeKey::of("b"), Boot(2), point)));
        assert!(transfer.points().all(|point| !transfer.concerns(
            NodeKey::of("a"),
            Boot(1),
            point
        )));
    }

    #[test]
    fn holders_that_are_gone_for_good_are_not_waited_for() {
        let (before, after) = views(&["a", "b", "c"], "b", 2);
        let mut transfer = RangeTransfer::new(before, after);
        let (me, boot) = (NodeKey::of("b"), Boot(2));
        // Our own earlier boot is gone; both others are still needed for two of three.
        transfer.sources[1] = Source::Gone;
        assert_eq!(transfer.holders(Point(0), quorums(2, 2)).needed, 2);
        transfer.sources[2] = Source::Gone;
        assert_eq!(transfer.holders(Point(0), quorums(2, 2)).needed, 1);
        assert!(!transfer.is_complete(me, boot, quorums(2, 2)));
        transfer.sources[0] = Source::Copied;
        assert!(transfer.is_complete(me, boot, quorums(2, 2)));
        transfer.sources[0] = Source::Gone;
        assert!(transfer.is_complete(me, boot, quorums(2, 2)), "nobody is left to wait for");
    }
}
