//! The group that takes over, with its log reduced to what [`ReplicatedLog`](crate::ReplicatedLog) shows.
//!
//! An election is one step, which any member with all committed entries can win. Earlier leaders then
//! commit nothing, but still execute and send entries. They confirm reads until a later term commits.

use super::state::{ARCS, BOTH_ARCS, Node, Position, Record, State, Term};
use super::{Migration, Rule};
use crate::require;
use crate::set::Set;

impl Migration {
    /// Whether the term's leader has begun to execute requests.
    pub(super) fn has_opened(&self, term: &Term) -> bool {
        term.committed > 0 && (term.is_of_group || !self.has(Rule::SealStopsService))
    }

    /// The members that have reached a position.
    fn holders(&self, state: &State, position: Position) -> Set {
        self.members().filter(|node| state.nodes[node].position() >= Some(position))
    }

    /// The roster replaces the latest seal by the group, whose first entry counts as committed.
    pub(super) fn create_group(&self, state: &mut State) -> Option<()> {
        let holders = self.holders(state, state.latest().at(0));
        require(holders.count() >= self.quorums.write || !self.has(Rule::SealAtQuorum))?;
        let mut term = state.next_term(holders.iter().next()?);
        term.append(state.nodes[term.leader].keys.map(Record::without_tombstone));
        state.terms.push(Term { is_of_group: true, committed: 1, ..term });
        Some(())
    }

    /// A node once it has heard of the group, if that exists.
    pub(super) fn learn(&self, state: &State, node: usize) -> Node {
        let before = state.nodes[node];
        let Some(origin) = state.origin().filter(|_| !before.runs_group) else { return before };
        let inherits = before.position() == Some(state.term(origin.term - 1).at(0))
            || !self.has(Rule::InheritOnlySealed);
        let keys = before.keys.map(Record::without_tombstone);
        let positions = [inherits.then_some(origin); 2];
        Node { keys, positions, promise: origin.term, runs_group: true, ..Node::default() }
    }

    /// A leader, which may be deposed, executes a write on its shards.
    pub(super) fn write(&self, state: &mut State, term: u8, arc: usize) -> Option<()> {
        let term = state.term(term);
        let leader = state.nodes[term.leader];
        require(self.has_opened(&term) && leader.accepts(&term))?;
        require(leader.position() == Some(term.at(term.length - 1)))?;
        state.nodes[term.leader].keys[arc] =
            state.next_record(leader.keys[arc]).without_tombstone();
        state.append(term.number);
        Some(())
    }

    /// Commits entries, and replies to clients, as early as the log allows.
    pub(super) fn commit(&self, state: &mut State) {
        let mut term = state.latest();
        while term.committed < term.length
            && self.holders(state, term.at(term.committed)).count() >= self.quorums.write
        {
            term.committed += 1;
        }
        state.terms[usize::from(term.number)] = term;
        if self.has_opened(&term) {
            let keys = state.entry(term.at(term.committed - 1));
            ARCS.into_iter().for_each(|arc| state.revealed[arc].0 |= keys[arc].writes.0);
        }
    }

    /// A member takes over: with another seal, or in the group with whatever its shards hold.
    pub(super) fn fail_over(&self, state: &mut State, node: usize) -> Option<()> {
        state.left.failovers -= 1;
        let Some(committed) = state.committed(true) else {
            state.seal(node);
            return Some(());
        };
        require(self.holders(state, committed).has(node))?;
        if !self.has(Rule::CollectOnce) {
            for other in state.nodes.into_iter().filter(|it| !it.runs_group) {
                let keys = &mut state.nodes[node].keys;
                *keys = ARCS.map(|arc| keys[arc].newer(other.keys[arc]));
            }
        }
        let term = Term { is_of_group: true, ..state.next_term(node) };
        state.terms.push(term);
        state.append(term.number);
        Some(())
    }

    /// A node restarts, and takes the roster's term.
    pub(super) fn restart(&self, state: &mut State, node: usize, keeps_data: bool) {
        let mut next = self.learn(state, node);
        (next.promise, next.collected) = (state.latest().number, Set(0));
        if !keeps_data {
            (next.keys, next.positions) = Default::default();
            next.is_incomplete = !next.runs_group;
        }
        if !next.runs_group && !self.has(Rule::FenceSurvivesRestart) {
            next.promise = 0;
        }
        state.nodes[node] = next;
        state.left.restarts -= 1;
        state.losses += u32::from(!keeps_data);
    }
}

impl State {
    /// Makes the leader's keys the term's next entry.
    pub(super) fn append(&mut self, term: u8) {
        let term = &mut self.terms[usize::from(term)];
        let leader = &mut self.nodes[term.leader];
        let position = term.append(leader.keys);
        leader.set_position(term, BOTH_ARCS, Some(position));
    }

    /// A member advances to an entry, by the log or by a copy.
    pub(super) fn follow(&mut self, node: usize, to: Position) -> Option<()> {
        let (term, keys, node) = (self.term(to.term), self.entry(to), &mut self.nodes[node]);
        require(node.position() < Some(to))?;
        node.keys = keys;
        node.set_position(&term, BOTH_ARCS, Some(to));
        Some(())
    }
}
