//! Chooses which replica lists a key for SCAN, KEYS, DBSIZE and RANDOMKEY, so that a cluster lists
//! each key once.
//!
//! The client's core picks the *listers*: the members that are reachable and have their data. A key
//! is listed by the first lister in its preference list, or by the leader of its group.

use super::Coordinator;
use crate::roster::GroupTerm;
use ringlane_ring::{NodeIndex, Point};
use ringlane_types::key::Key;

/// The members that list keys for one command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Listers {
    /// The stamp of the view that the positions refer to.
    pub stamp: u64,
    /// The members' positions in the view, in ascending order.
    pub nodes: Vec<NodeIndex>,
}

impl Coordinator {
    /// Whether this core shares the view of `listers`, and holds every key that it has to list.
    pub fn can_list(&self, listers: &Listers) -> bool {
        let topology = &self.topology;
        let Some(placement) = &topology.placement else { return false };
        if self.settings.has_groups() {
            let is_ready = |group: &GroupTerm| {
                group.term.leader != topology.me.into()
                    || topology.leading.serves(group.arcs.first())
// Each member has every acknowledged write then.
|| group.term.members.read_quorum() == 1 && topology.leading.readable.find(group.arcs.first()).is_some()
            };
            return topology.stamp() == listers.stamp
                && placement.view.roster().groups().iter().all(is_ready);
        }
        let is_missing =
            |point| topology.pending_transfer(point, 0).is_some() && self.lists_at(listers, point);
        topology.stamp() == listers.stamp
            && !placement.transfers.iter().any(|transfer| transfer.points().any(is_missing))
    }

    /// Whether this node lists `key`.
    pub fn lists(&self, listers: &Listers, key: Key<'_>) -> bool {
        if self.settings.has_groups() {
            let leader = self.view().and_then(|view| view.leader_at(self.point_of(key)));
            return leader.is_some_and(|(node, _)| node == self.topology.me);
        }
        listers.nodes.len() == 1 || self.lists_at(listers, self.point_of(key))
    }

    fn lists_at(&self, listers: &Listers, point: Point) -> bool {
        self.view().is_some_and(|view| {
            let first = view.ring().walk(point).find(|it| listers.nodes.binary_search(it).is_ok());
            first.is_some_and(|node| view.member(node).key == self.topology.me)
        })
    }
}
