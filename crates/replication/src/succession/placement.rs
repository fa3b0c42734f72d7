//! Chooses the replicas of a store.
//!
//! Every replica has all keys, so moving them gains nothing, and costs a node its backups. The ring therefore
//! only fills vacancies. A replica yields its place to a node that spreads the replicas over more zones, and to
//! the replica for which it has stood in.
//!
//! Only the leader acts on who has stood in for whom, because the roster does not record that. The other nodes
//! learn of it from the term's learner.

use super::Succession;
use ringlane_cluster::view::{View, choose_replicas};
use ringlane_cluster_types::term::NodeId;
use ringlane_ring::REPLICAS_MAX;

/// The most nodes whose seniority is kept. Beyond that, the most senior absent one loses its claim.
const SENIORITY_MAX: usize = 2 * REPLICAS_MAX;

impl Succession {
    /// The nodes that should hold the keys.
    pub(super) fn place_all_keys(&self, view: &View) -> Vec<NodeId> {
        let Some(term) = self.term() else { return choose_replicas(view, &[]) };
        if term.leader == self.me {
            let by_seniority = choose_replicas(view, &self.seniority);
            // The next leader may know of no claim, and would hand the lead back.
            if by_seniority.contains(&self.me) {
                return by_seniority;
            }
        }
        let mut nodes = choose_replicas(view, &[&[term.leader], term.members.nodes()].concat());
        let learner = term.learner.filter(|it| term.leader != self.me && !nodes.contains(it));
        nodes.extend(learner);
        nodes
    }

    /// Records the members of the new roster, given those `before`. A member that is replaced while
    /// it is not on the ring keeps its seniority.
    pub(super) fn record_seniority(&mut self, before: &[NodeId]) {
        let Some(roster) = self.roster().cloned() else { return };
        let members = roster.term().map_or(&[][..], |it| it.term.members.nodes());
        let is_displaced = |node: &NodeId| {
            let is_on_ring = roster.member((*node).into()).is_some_and(|it| !it.is_replaced());
            is_on_ring && before.contains(node) && !members.contains(node)
        };
        self.seniority.retain(|node| !is_displaced(node));
        for member in members {
            if !self.seniority.contains(member) {
                self.seniority.push(*member);
            }
        }
        while self.seniority.len() > SENIORITY_MAX {
            let Some(absent) = self.seniority.iter().position(|it| !members.contains(it)) else {
                break;
            };
            self.seniority.remove(absent);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::succession::tests::member;
    use ringlane_cluster::roster::{Roster, RosterChange, RosterMember};
    use ringlane_cluster_types::identity::NodeKey;
    use ringlane_ring::{RingHash, RingParameters};

    /// The sorted ids of the replicas among the nodes a, b, c and so on, which have these `zones`.
    fn replicas(zones: &[&str], incumbents: &str) -> String {
        let node = |(id, zone): (char, &&str)| RosterMember {
            zone: (*zone).into(),
            ..member(&id.to_string(), 1)
        };
        let mut nodes = ('a'..).zip(zones).map(node);
        let founded = Roster::initial(nodes.next().unwrap(), 0);
        let roster = founded.with(&Vec::from_iter(nodes.map(RosterChange::Add))).unwrap();
        let ring = RingParameters { hash: RingHash::Md5, points_per_weight: 2, replicas: 3 };
        let view = View::new(Arc::new(roster), ring).unwrap();
        let key_of = |id: char| NodeId::from(NodeKey::of(&id.to_string()));
        let chosen = choose_replicas(&view, &Vec::from_iter(incumbents.chars().map(key_of)));
        ('a'..='z').filter(|id| chosen.contains(&key_of(*id))).collect()
    }

    #[test]
    fn any_three_replicas_stay() {
        for incumbents in ["abc", "abd", "acd", "bcd"] {
            assert_eq!(replicas(&[""; 5], incumbents), incumbents);
            assert_eq!(replicas(&["x"; 5], incumbents), incumbents);
        }
    }

    #[test]
    fn a_replica_yields_only_to_a_zone_that_has_fewer() {
        assert_eq!(replicas(&["x", "x", "y", "z"], "abc"), "acd");
        assert_eq!(replicas(&["x", "x", "y", "y"], "abc"), "abc");
        assert_eq!(replicas(&["x", "y", "z", "w"], "abc"), "abc");
    }
}
