//! The coordinators as a source: their writes, and the seal that makes their replicas equal.

use super::state::{ARCS, BOTH_ARCS, CoordinatedWrite, Record, State};
use super::{Migration, Rule};
use crate::require;
use crate::set::Set;

impl Migration {
    pub(super) fn serves_coordinators(&self, state: &State, node: usize) -> bool {
        let node = state.nodes[node];
        !node.runs_group && (node.promise == 0 || !self.has(Rule::FenceCoordinators))
    }

    /// A coordinator's record reaches a replica: as a write, a hint or a repair.
    pub(super) fn deliver(&self, state: &mut State, node: usize, write: usize) -> Option<()> {
        require(self.serves_coordinators(state, node))?;
        let write = &mut state.coordinated[write];
        let key = &mut state.nodes[node].keys[write.arc];
        (*key, write.acknowledged_by) = (key.newer(write.record), write.acknowledged_by.with(node));
        if write.acknowledged_by.count() >= self.quorums.write {
            state.revealed[write.arc].0 |= write.record.writes.0;
        }
        Some(())
    }

    /// A replica promises the seal, and the leader stores those of its records that are newer.
    pub(super) fn collect(&self, state: &mut State, node: usize, term: u8) -> Option<()> {
        let (term, source) = (state.term(term), state.nodes[node]);
        require(state.nodes[term.leader].accepts(&term))?;
        require(!source.is_incomplete || !self.has(Rule::CollectCompleteReplicas))?;
        state.nodes[node].promise(&term);
        let leader = &mut state.nodes[term.leader];
        leader.set_position(&term, BOTH_ARCS, None);
        leader.keys = ARCS.map(|arc| leader.keys[arc].newer(source.keys[arc]));
        leader.collected = leader.collected.with(node);
        if leader.collected.count() >= self.quorums.read || !self.has(Rule::CollectReadQuorum) {
            if !self.has(Rule::KeepTombstones) {
                leader.keys = leader.keys.map(Record::without_tombstone);
            }
            leader.collected = Set(0);
            state.append(term.number);
        }
        Some(())
    }

    /// A member takes the leader's record of one key. With the last, it has entered the seal.
    pub(super) fn replace(&self, state: &mut State, node: usize, term: u8, arc: usize) {
        let (term, node) = (state.term(term), &mut state.nodes[node]);
        let (record, position) = (term.entries[0][arc], Some(term.at(0)));
        let has_begun = node.positions.contains(&position);
        if !has_begun {
            node.set_position(&term, BOTH_ARCS, None);
            if !self.has(Rule::ReplaceInPlace) {
                (node.keys, node.is_incomplete) = (Default::default(), true);
            }
        }
        node.keys[arc] = match self.has(Rule::ReplaceNewerRecords) {
            true => record,
            false => record.newer(node.keys[arc]),
        };
        node.set_position(&term, Set(0).with(arc), position);
    }
}

impl State {
    /// A coordinator, which may not have heard of the migration, begins a write with a new version.
    pub(super) fn coordinate(&mut self, arc: usize) {
        let last = self.coordinated.iter().rfind(|it| it.arc == arc);
        let record = self.next_record(last.map_or(Record::FIRST, |it| it.record));
        self.coordinated.push(CoordinatedWrite { arc, record, acknowledged_by: Set(0) });
    }

    /// The roster names a leader to collect the records. No node knows that yet.
    pub(super) fn seal(&mut self, leader: usize) {
        self.terms.push(self.next_term(leader));
    }
}
