//! Chooses which replica lists a key for SCAN, KEYS, DBSIZE and RANDOMKEY, so that a cluster lists
//! each key once.
//!
//! The client's core picks the *listers*: the members that are reachable and have their data. A key
//! is listed by the first lister in its preference list, or by [that of its group](Listers::of_group).

use std::sync::Arc;
use std::time::Duration;

use crate::state::leading::{GroupQuorums, ListingOutcome, ReadRequest, Reader, Waiter};
use crate::state::topology::Topology;
use crate::{CHECK_EVERY, Coordinator};
use ringlane_cluster::roster::GroupTerm;
use ringlane_cluster::view::View;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::version::Version;
use ringlane_ring::{KeyPoints, NodeIndex, Point};
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// The members that list keys for one command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Listers {
    /// The stamp of the view that the positions refer to.
    pub stamp: u64,
    /// The members' positions in the view, in ascending order.
    pub nodes: Vec<NodeIndex>,
}

impl Listers {
    /// The one that lists a `group`: its leader or, if each member has every acknowledged write, another member.
    pub fn of_group(&self, group: &GroupTerm, view: &View) -> Option<NodeIndex> {
        let nodes = self.nodes.iter().copied();
        let members = &group.term.members;
        let leader = view.index_of(group.term.leader.into(), group.leader_boot);
        let can_list = |node: &NodeIndex| {
            members.read_quorum() == 1 && members.nodes().contains(&view.member(*node).key.into())
        };
        // A leader that has restarted may be empty.
        let has_restarted = |node: &NodeIndex| view.member(*node).key == group.term.leader.into();
        leader
            .filter(|node| self.nodes.contains(node))
            .or_else(|| nodes.filter(can_list).min_by_key(has_restarted))
    }

    /// Whether `node` lists the keys at `point`.
    fn assign(&self, point: Point, node: NodeKey, view: &View) -> bool {
        let first = match view.group_at(point) {
            Some(group) => self.of_group(group, view),
            None => view.ring().walk(point).find(|index| self.nodes.binary_search(index).is_ok()),
        };
        first.is_some_and(|first| view.member(first).key == node)
    }
}

/// The keys that one node lists, whatever its later views are.
#[derive(Debug)]
pub struct ListedKeys {
    listers: Arc<Listers>,
    view: Arc<View>,
    node: NodeKey,
    points: KeyPoints,
}

impl ListedKeys {
    /// Whether the node lists `key`.
    pub fn contains(&self, key: Key<'_>) -> bool {
        self.listers.assign(self.points.of(key), self.node, &self.view)
    }

    /// The digest of a record that the node holds, and its weight. Without groups, the weights on all nodes add
    /// up to zero if the key's lister and all its replicas have the record.
    pub fn weigh(&self, key: Key<'_>, version: Version) -> (u64, i32) {
        let point = self.points.of(key);
        let replicas = self.view.ring().replicas(point);
        let is_replica = replicas.iter().any(|index| self.view.member(*index).key == self.node);
        let is_lister = self.listers.assign(point, self.node, &self.view);
        let weight = i32::from(is_lister) * replicas.len() as i32 - i32::from(is_replica);
        (crate::local_replica::digest(key, version), weight)
    }
}

impl Coordinator {
    /// Has the groups that this core may have listed confirm the keys that it has just listed. Returns how many cannot do
    /// that at once. Each of those yields an [outcome](Self::next_listing_outcome).
    pub fn confirm_listing(&mut self, ticket: usize, now: Instant, uptime: Duration) -> usize {
        let can_commit = |GroupQuorums { replication, storing, .. }| {
            replication.read_quorum() > 1 || storing >= replication.write_quorum()
        };
        let mut awaited = 0;
        for group in self.topology.leading.iter_mut() {
            if group.quorums.is_some_and(can_commit) && !group.confirms_reads(|| uptime) {
                group.push(Some(group.arcs.first()), Waiter::Listing(ticket));
                awaited += 1;
            }
        }
        // With R = 1, any member lists its keys while nothing can be committed. Its log must then have no
        // write that a failover could take back.
        let topology = &self.topology;
        for group in topology.groups().iter().filter(|it| it.term.members.read_quorum() == 1) {
            let point = group.arcs.first();
            let leader = NodeKey::from(group.term.leader);
            let is_committing = match leader == topology.me {
                true => {
                    topology.leading.at(point).and_then(|it| it.quorums).is_some_and(can_commit)
                }
                false => topology.is_present(leader, group.leader_boot),
            };
            if !is_committing && topology.leading.readable.find(point).is_some() {
                let until = now.after(4 * CHECK_EVERY);
                self.read_requests.push(ReadRequest {
                    reader: Reader::Listing(ticket),
                    point,
                    until,
                });
                awaited += 1;
            }
        }
        awaited
    }

    /// Takes an outcome of [`Self::confirm_listing`].
    pub fn next_listing_outcome(&mut self) -> Option<ListingOutcome> {
        self.topology.leading.listings.pop()
    }

    /// Whether this core shares the view of `listers`, and holds every key that it has to list.
    pub fn can_list(&self, listers: &Listers) -> bool {
        let topology = &self.topology;
        let Some(placement) = &topology.placement else { return false };
        if self.mode().routes_by_group() {
            let is_ready = |group: &GroupTerm| {
                let point = group.arcs.first();
                !self.lists_at(listers, point)
                    || topology.leading.serves(point)
                    || group.term.members.read_quorum() == 1
                        && topology.leading.readable.find(point).is_some()
            };
            return topology.stamp() == listers.stamp
                && placement.view.roster().groups().iter().all(is_ready);
        }
        let is_missing =
            |point| topology.pending_transfer(point, 0).is_some() && self.lists_at(listers, point);
        topology.stamp() == listers.stamp
            && !placement.transfers.iter().any(|transfer| transfer.points().any(is_missing))
    }

    /// Whether this node has yet to copy the keys at any of these `points`, for which clients that follow the ring already ask it.
    pub fn lacks_any(&self, mut points: impl Iterator<Item = Point>) -> bool {
        let Topology { me, boot, leading, placement, .. } = &self.topology;
        let Some(placement) = placement else { return false };
        if !self.mode().routes_by_group() {
            return !placement.transfers.is_empty()
                && points.any(|point| self.topology.pending_transfer(point, 0).is_some());
        }
        let Some(node) = placement.view.index_of(*me, *boot) else { return false };
        let is_missing = |point| !leading.serves(point) && leading.readable.find(point).is_none();
        placement.view.groups_placed_on(node).any(|group| is_missing(group.arcs.first()))
            && points.any(|point| is_missing(point) && placement.view.holds(*me, *boot, point))
    }

    /// The keys that this node lists. `None` unless this core [can list](Self::can_list) them and, with
    /// several groups, executes their requests.
    pub fn listed_keys(&self, listers: Arc<Listers>) -> Option<ListedKeys> {
        let view = self.view().filter(|_| self.can_list(&listers))?.clone();
        let mut points = view.roster().groups().iter().map(|group| group.arcs.first());
        let leads_all = points
            .all(|point| !self.lists_at(&listers, point) || self.topology.leading.serves(point));
        let node = self.topology.me;
        let points = self.key_points();
        leads_all.then_some(ListedKeys { listers, view, node, points })
    }

    /// Whether this node lists `key`.
    pub fn lists(&self, listers: &Listers, key: Key<'_>) -> bool {
        listers.nodes.len() == 1 || self.lists_at(listers, self.point_of(key))
    }

    fn lists_at(&self, listers: &Listers, point: Point) -> bool {
        self.view().is_some_and(|view| listers.assign(point, self.topology.me, view))
    }
}
