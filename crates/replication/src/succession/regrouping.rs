//! Splits and merges replica groups, so that they follow the ring.
//!
//! Each point of the ring has one log. A group is only a set of points that share their terms and
//! positions, so a split just lets its parts go on separately. A merge gives one new name to the last
//! positions of its sources. Neither copies a key. `docs/internals/groups.md` states the rules.

use std::sync::Arc;

use super::{Succession, TermFacts, node_of, unused_number};
use crate::protocol::{Progress, Replica};
use ringlane_cluster::roster::{GroupTerm, SourceEnd};
use ringlane_cluster::view::View;
use ringlane_cluster_types::term::{NodeId, Term};
use ringlane_ring::{Arcs, NodeIndex};
use ringlane_types::time::Instant;

/// Which keys share a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grouping {
    /// All do, as in a store.
    Single,
    /// Those with the same owner and replicas on the ring do. The owner leads them.
    ByRing,
}

/// The keys of a group that the ring places on the same nodes.
#[derive(Clone, Debug)]
pub(super) struct Part {
    /// The preferred node comes first.
    pub(super) nodes: Vec<NodeId>,
    arcs: Arcs,
}

impl Succession {
    /// The same knowledge of the nodes, for another group.
    #[must_use]
    pub fn for_arcs(&self, arcs: Arcs) -> Self {
        let mut other = Self { arcs, current: TermFacts::default(), ..self.clone() };
        other.locate();
        other
    }

    /// Takes a `view` with the same members and quorums, if it leaves this group as it is too.
    pub fn take_if_unaffected(&mut self, view: &Arc<View>) -> bool {
        let row = self.group().and_then(|group| group.place_in(view.roster().groups()));
        if row.is_some() {
            self.row = row;
            self.view = Some(view.clone());
        }
        row.is_some()
    }

    /// Finds the group in the current view.
    pub(super) fn locate(&mut self) {
        self.row = self.roster().and_then(|it| it.place_of_group(&self.arcs));
        self.parts = self.place();
    }

    fn place(&self) -> Vec<Part> {
        let Some(view) = &self.view else { return Vec::new() };
        let ring = view.ring();
        let part = |nodes: &[NodeIndex], arcs| Part {
            nodes: nodes.iter().map(|node| node_of(view.member(*node))).collect(),
            arcs,
        };
        if self.grouping == Grouping::Single {
            return vec![Part { nodes: self.place_all_keys(view), arcs: self.arcs.clone() }];
        }
        let mut parts =
            Vec::from_iter(ring.divide(&self.arcs).map(|(nodes, arcs)| part(&nodes, arcs)));
        parts.sort_by_key(|part| std::cmp::Reverse(part.arcs.len()));
        parts
    }

    /// Whether the roster has put these keys into other groups.
    pub fn is_regrouped(&self) -> bool {
        self.roster().is_some_and(|roster| !roster.groups().is_empty()) && self.group().is_none()
    }

    /// Whether the ring wants other replicas for some keys of the group than for the rest.
    pub(super) fn needs_split(&self) -> bool {
        self.parts.iter().flat_map(|part| &part.nodes).any(|it| !self.parts[0].nodes.contains(it))
    }

    /// Whether the ring has N nodes. With fewer, one is probably restarting, and any regrouping would
    /// make it copy its keys.
    pub(super) fn has_full_ring(&self) -> bool {
        self.parts
            .first()
            .is_some_and(|it| it.nodes.len() == usize::from(self.replication.replicas()))
    }

    /// The groups into which this leader should split its own, if any. Keys that differ only in their
    /// owner stay together until the ring `is_steady`, and all members follow the log.
    pub fn split(&self, replica: &Replica, is_steady: bool) -> Option<Vec<GroupTerm>> {
        let group = self.group().filter(|_| self.parts.len() > 1 && self.may_regroup(replica))?;
        let is_due =
            self.needs_split() && !self.awaits_return() || is_steady && self.is_in_place(replica);
        let current = self.members().iter().filter(|node| self.is_current(**node, replica));
        let can_drain =
            replica.is_drained() || current.count() >= group.term.members.write_quorum();
        (is_due && can_drain)
            .then(|| split_group(group, self.parts.iter().map(|part| part.arcs.clone())))
    }

    /// If this leader could merge its group, the nodes of the groups with which it could.
    pub fn merges_with(&self, replica: &Replica) -> Option<&[NodeId]> {
        let [Part { nodes, .. }] = &self.parts[..] else { return None };
        let is_ready = self.may_regroup(replica) && self.is_in_place(replica);
        (is_ready && nodes[0] == self.me).then_some(nodes)
    }

    /// A stalled leader could not finish a regrouping, and has to be replaced instead.
    fn may_regroup(&self, replica: &Replica) -> bool {
        replica.is_serving() && !self.is_stalled
    }

    /// Whether the group has the members and quorums that it should have, and all follow the log.
    fn is_in_place(&self, replica: &Replica) -> bool {
        self.has_full_ring()
            && !self.is_leaving
            && self.term().map(|it| &it.members) == self.members_of(self.wanted_members()).as_ref()
            && self.members().iter().all(|node| self.is_current(*node, replica))
            && !self.members().iter().any(|node| self.troubles.stalled.contains(node))
    }

    /// Whether each member that is reachable and stores the log has acknowledged all entries.
    pub fn is_drained(&self, replica: &Replica) -> bool {
        let is_done = |node: &NodeId| {
            replica.is_matched_by(*node)
                || self.reachable_boot(*node).is_none()
                || replica.has_dropped_out(*node)
                || self.troubles.stalled.contains(node)
        };
        replica.is_drained() && self.members().iter().all(is_done)
    }
}

/// The same `group` in a later term, which is numbered above `least` and above any forgotten term.
#[must_use]
pub fn renumbered(group: &GroupTerm, least: u64, now: Instant) -> GroupTerm {
    let number = unused_number(least.max(group.term.number) + 1, now);
    GroupTerm { term: Term { number, ..group.term.clone() }, ..group.clone() }
}

/// The groups that continue `group` with these `parts` of its arcs.
pub fn split_group(group: &GroupTerm, parts: impl Iterator<Item = Arcs>) -> Vec<GroupTerm> {
    let term = Term { number: group.term.number + 1, learner: None, ..group.term.clone() };
    let leader_boot = group.leader_boot;
    parts
        .map(|arcs| GroupTerm { term: term.clone(), leader_boot, arcs, ends: Vec::new() })
        .collect()
}

/// The group that continues the `sources`, each with its leader's replica. That must execute nothing
/// more in a lower term: a member could take the origin from a roster that then forgets it.
pub fn merge_groups(sources: &[(&GroupTerm, &Replica)]) -> GroupTerm {
    let (GroupTerm { term, leader_boot, .. }, _) = sources[0];
    let end = |source: &GroupTerm, replica: &Replica| {
        assert!(
            source.term.members == term.members && source.term.former.is_none(),
            "MergeEqualReplicas: the sources have the same settled members"
        );
        assert!(
            term.members.nodes().iter().all(|node| replica.is_matched_by(*node)),
            "MergeEqualReplicas: each member has the whole log"
        );
        let position = replica.progress().data.expect("a leader has the whole log");
        SourceEnd { first: source.arcs.first(), position }
    };
    // The number in between is that of the origin.
    let number = sources.iter().map(|(source, _)| source.term.number).fold(0, u64::max) + 2;
    let former = Some(term.members.clone());
    GroupTerm {
        term: Term { number, former, learner: None, ..term.clone() },
        leader_boot: *leader_boot,
        arcs: Arcs::union(sources.iter().map(|(source, _)| &source.arcs)),
        ends: sources.iter().map(|(source, replica)| end(source, replica)).collect(),
    }
}

/// What a node holds of a `group`, given what it holds of the `pieces` of its arcs. `None` if the group
/// has to be split along the pieces, because its election may need their keys.
pub fn inherit(group: &GroupTerm, pieces: &[(Arcs, Progress)]) -> Option<Progress> {
    let all = || pieces.iter().map(|(_, progress)| *progress);
    let is_at_end = |arcs: &Arcs, progress: &Progress| {
        group.ends.iter().any(|it| it.first == arcs.first() && Some(it.position) == progress.data)
    };
    let bound = all().map(|it| it.bound).reduce(|one, other| Some(one?.max(other?)))?;
    if pieces.len() == group.ends.len()
        && pieces.iter().all(|(arcs, progress)| is_at_end(arcs, progress))
    {
        let origin = group.origin();
        Some(Progress { data: origin, bound: bound.and(bound.max(origin)), fallback: None })
    } else if all().all(|it| it == pieces[0].1) {
        all().next()
    } else {
        let is_needless = group.term.former.is_none() || all().all(|it| it.keys().is_none());
        is_needless.then_some(Progress { bound, ..Progress::LOST })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_cluster::roster::{Roster, RosterChange, RosterMember};
    use ringlane_cluster_types::identity::Boot;
    use ringlane_cluster_types::position::Position;
    use ringlane_cluster_types::term::Members;
    use ringlane_ring::{Ring, RingNode};
    use ringlane_types::wire::Reader;

    fn halves() -> [Arcs; 2] {
        let ring =
            Ring::new(1, Default::default(), ["a", "b"].map(|id| RingNode::new(id, 1))).unwrap();
        Vec::from_iter(ring.divide(&Arcs::whole()).map(|(_, arcs)| arcs)).try_into().unwrap()
    }

    fn at(term: u64, index: u64) -> Progress {
        let position = Some(Position { term, index });
        Progress { data: position, bound: position, fallback: None }
    }

    /// The unsettled merge of the halves, whose logs have ended at the entries 7 and 9 of term 3.
    fn merged() -> GroupTerm {
        let (leader, members) = (NodeId(1), Members::new(vec![NodeId(1)], 1, 1).unwrap());
        let former = Some(members.clone());
        let term =
            Term { number: 5, leader, members, former, forgotten: Vec::new(), learner: None };
        let end = |(arcs, index): (Arcs, u64)| SourceEnd {
            first: arcs.first(),
            position: Position { term: 3, index },
        };
        let ends = halves().into_iter().zip([7, 9]).map(end).collect();
        GroupTerm { term, leader_boot: Boot(1), arcs: Arcs::whole(), ends }
    }

    #[test]
    fn a_node_inherits_only_what_is_true_of_each_piece() {
        let mut group = merged();
        let of = |group: &GroupTerm, held: [Progress; 2]| {
            inherit(group, &Vec::from_iter(halves().into_iter().zip(held)))
        };
        assert_eq!(of(&group, [at(3, 7), at(3, 9)]), Some(at(4, 9)));
        assert_eq!(
            of(&group, [at(3, 7), at(3, 9).without_unsynced()]),
            Some(at(4, 9).without_unsynced())
        );
        assert_eq!(of(&group, [at(3, 7), at(3, 7)]), Some(at(3, 7)));
        assert_eq!(of(&group, [at(3, 7), at(3, 8)]), None);
        assert_eq!(of(&group, [at(3, 7).without_keys(), Progress::LOST]), Some(Progress::LOST));
        group.term.former = None;
        assert_eq!(of(&group, [at(3, 7), at(3, 8)]), Some(at(3, 8).without_keys()));
    }

    #[test]
    fn the_roster_takes_only_terms_that_cover_the_groups_that_their_proposer_has_seen() {
        let terms = |roster: &Roster, groups: &[GroupTerm]| RosterChange::Terms {
            parent: roster.digest(),
            groups: groups.to_vec(),
        };
        let empty = Roster::initial(RosterMember::new("a", Boot(1), ([127, 0, 0, 1], 1).into()), 1);
        let parts = split_group(&merged(), halves().into_iter());
        assert_eq!(empty.with([&terms(&empty, &parts[..1])]), None);
        let split = empty.with([&terms(&empty, &parts)]).unwrap();
        let failover = [renumbered(&parts[1], 0, Instant::default())];
        let rivals = [terms(&split, &failover), terms(&split, &[merged()])];
        assert_eq!(split.with(&rivals).unwrap().group(&parts[1].arcs), failover.first());
        let whole = split.with(rivals.iter().rev()).unwrap();
        assert_eq!(whole.groups(), [merged()]);
        let mut bytes = Vec::new();
        whole.write(&mut bytes);
        assert_eq!(Roster::read(&mut Reader::new(&bytes)), Ok(whole));
    }
}
