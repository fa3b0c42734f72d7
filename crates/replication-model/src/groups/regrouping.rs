//! Replaces groups by others on the same nodes: the steps that a split, a merge and a migration share.

use super::state::{ARCS, BOTH_ARCS, Group, Node, Set, State, Term, require};
use super::{Change, Groups, Rule};

impl Groups {
    /// The roster gives a source a term that is to be its last.
    pub(super) fn seal(&self, state: &mut State, arc: usize) -> Option<()> {
        let Term { group, members, leader, is_seal, .. } = state.latest(arc);
        require(!is_seal)?;
        if self.has_coordinators(group.generation) {
            return state.seal_coordinators(leader);
        }
        state.elect(Term { is_seal: true, ..Term::new(state.terms.len(), group, members, leader) })
    }

    /// The roster replaces the sources by their successors, whose first entries count as committed.
    pub(super) fn regroup(&self, state: &mut State, seals: [u8; 2]) -> Option<()> {
        let members = state.latest(0).members;
        assert_eq!(members, state.latest(1).members, "only groups on the same nodes merge");
        require(
            seals == ARCS.map(|arc| state.latest(arc).number) || !self.has(Rule::SealIsLatest),
        )?;

        let holders = |arcs| members.filter(|node| state.is_sealed(node, arcs, seals));
        let count = match self.has(Rule::CommonQuorum) {
            true => holders(BOTH_ARCS).count(),
            false => holders(Set(0b01)).count().min(holders(Set(0b10)).count()),
        };
        require(count >= self.quorums.write || !self.has(Rule::SealAtQuorum))?;

        let (leader, generation) = (holders(BOTH_ARCS).iter().next()?, state.generation() + 1);
        let is_split = self.next_change(state) == Some(Change::Split);
        let successors: &[Set] = if is_split { &[Set(0b01), Set(0b10)] } else { &[BOTH_ARCS] };
        for &arcs in successors {
            let mut term =
                Term::new(state.terms.len(), Group { generation, arcs }, members, leader);
            term.append(state.nodes[leader].keys.map(|it| it.without_tombstone()));
            state.terms.push(Term { committed: 1, ..term });
        }
        state.seals[usize::from(generation)] = seals;
        state.changes_done += 1;
        Some(())
    }

    /// A node once it has heard of a generation. It may have missed some, and later ones may exist.
    pub(super) fn learn(&self, state: &State, node: usize, generation: u8) -> Node {
        let before = state.nodes[node];
        if before.generation == generation {
            return before;
        }
        let keys = before.keys.map(|it| it.without_tombstone());
        let mut next = Node { keys, generation, ..Node::default() };
        if !self.has(Rule::RetireSources) {
            next.replicas = before.replicas;
        }
        next.replicas[usize::from(generation)] = Some(Default::default());
        for arc in ARCS {
            let has_arc = |it: &&Term| it.group.generation == generation && it.group.arcs.has(arc);
            let first = state.terms.iter().find(has_arc).expect("each arc has a successor");
            let arcs = first.group.arcs;
            let inherits = state.is_sealed(node, arcs, state.seals[usize::from(generation)])
                || first.members.has(node) && !self.has(Rule::InheritOnlySealed);
            next.set_position(first, arcs, inherits.then_some(first.at(0)));
        }
        next
    }
}

impl State {
    /// Whether a node has entered the seal of each of these arcs.
    fn is_sealed(&self, node: usize, arcs: Set, seals: [u8; 2]) -> bool {
        let mut seals = arcs.iter().map(|arc| self.term(seals[arc]));
        seals.all(|it| self.nodes[node].position(it.group) == Some(it.at(0)))
    }
}
