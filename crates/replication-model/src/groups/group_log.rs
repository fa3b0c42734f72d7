//! The log of one group, reduced to what [`ReplicatedLog`](crate::ReplicatedLog) shows of it.
//!
//! An election is one step, which any member with all committed entries can win. Earlier leaders then
//! commit nothing, but still execute and send entries. They confirm reads until a later term commits.
//! None of this reaches from one group to another.

use super::state::{ARCS, BOTH_ARCS, Position, Record, Set, State, Term, require};
use super::{Change, Groups, Rule};

impl Groups {
    /// Whether the term's leader has begun to execute requests.
    pub(super) fn has_opened(&self, term: &Term) -> bool {
        term.committed > 0 && !(term.is_seal && self.has(Rule::SealStopsService))
    }

    /// A leader, which may be deposed, executes a write on its shards.
    pub(super) fn write(&self, state: &mut State, term: u8, arc: usize) -> Option<()> {
        let term = state.term(term);
        let leader = state.nodes[term.leader];
        require(self.has_opened(&term) && leader.accepts(&term))?;
        require(leader.position(term.group) == Some(term.at(term.length - 1)))?;
        require(term.group.arcs.has(arc) || !self.has(Rule::ServeOwnArcs))?;
        state.nodes[term.leader].keys[arc] =
            state.next_record(leader.keys[arc]).without_tombstone();
        state.append(term.number);
        Some(())
    }

    /// Commits entries, and replies to clients, as early as the log allows.
    pub(super) fn commit(&self, state: &mut State) {
        for number in 0..state.terms.len() {
            let mut term = state.terms[number];
            while term.committed < term.length
                && state.terms_of(term.group).all(|it| it.number <= term.number)
                && state.holders(&term, term.at(term.committed)).count() >= self.quorums.write
            {
                term.committed += 1;
                state.terms[number] = term;
            }
            if self.has_opened(&term) {
                let keys = state.entry(term.at(term.committed - 1));
                ARCS.into_iter().for_each(|arc| state.revealed[arc].0 |= keys[arc].writes.0);
            }
        }
    }

    /// A member takes over. That cancels a seal, except that of the coordinators.
    pub(super) fn fail_over(&self, state: &mut State, node: usize, arc: usize) -> Option<()> {
        let last = state.latest(arc);
        state.left.failovers -= 1;
        if self.has_coordinators(last.group.generation) {
            return state.seal_coordinators(node);
        }
        if !self.has(Rule::CollectOnce) {
            let nodes = state.nodes;
            for other in nodes.iter().filter(|it| self.has_coordinators(it.generation)) {
                state.nodes[node].keys[arc] = state.nodes[node].keys[arc].newer(other.keys[arc]);
            }
        }
        state.elect(Term::new(state.terms.len(), last.group, last.members, node))
    }

    /// A learner, which has copied the group, replaces a member.
    pub(super) fn change_members(&self, state: &mut State) -> Option<()> {
        let Some(Change::Move(arc)) = self.next_change(state) else { return None };
        let last = state.latest(arc);
        let members = Set(last.members.0 ^ Set(1).with(self.quorums.replicas as usize).0);
        let learner = members.iter().find(|it| !last.members.has(*it))?;
        let holders = state.holders(&last, state.committed(last.group)?);
        let leader = holders.iter().find(|it| members.has(*it))?;
        let term = Term::new(state.terms.len(), last.group, members, leader);
        require(last.committed > 0 && state.nodes[learner].accepts(&term))?;
        state.changes_done += 1;
        state.elect(term)?;
        state.follow(learner, term.at(0))
    }

    /// A former member hears of a settled term without it, and drops the keys.
    pub(super) fn discard(&self, state: &mut State, node: usize, term: u8) -> Option<()> {
        let (term, node) = (state.term(term), &mut state.nodes[node]);
        let has_keys = term.group.arcs.iter().any(|arc| node.keys[arc] != Record::default());
        require(term.committed > 0 && has_keys)?;
        let arcs = if self.has(Rule::DropOwnArcs) { term.group.arcs } else { BOTH_ARCS };
        arcs.iter().for_each(|arc| node.keys[arc] = Record::default());
        node.set_position(&term, term.group.arcs, None);
        Some(())
    }

    /// A node restarts, and takes the roster's groups and terms.
    pub(super) fn restart(&self, state: &mut State, node: usize, keeps_data: bool) -> Option<()> {
        let mut next = self.learn(state, node, state.generation());
        let has_coordinators = self.has_coordinators(next.generation);
        for term in ARCS.map(|arc| state.latest(arc)) {
            next.promise(&term);
            if !keeps_data {
                next.set_position(&term, term.group.arcs, None);
                (next.keys, next.is_incomplete) = (Default::default(), has_coordinators);
            }
        }
        if has_coordinators && !self.has(Rule::FenceSurvivesRestart) {
            next.promise(&state.term(0));
        }
        next.collected = Set(0);
        state.nodes[node] = next;
        state.left.restarts -= 1;
        state.losses += u32::from(!keeps_data);
        Some(())
    }
}

impl State {
    /// The term's members that have reached a position.
    fn holders(&self, term: &Term, position: Position) -> Set {
        term.members.filter(|node| self.nodes[node].position(term.group) >= Some(position))
    }

    /// Begins a term with whatever its leader's shards hold. The entries that it lacks are lost.
    pub(super) fn elect(&mut self, term: Term) -> Option<()> {
        require(self.holders(&term, self.committed(term.group)?).has(term.leader))?;
        self.terms.push(term);
        self.append(term.number);
        Some(())
    }

    /// Makes the leader's keys the term's next entry.
    pub(super) fn append(&mut self, term: u8) {
        let term = &mut self.terms[usize::from(term)];
        let leader = &mut self.nodes[term.leader];
        let position = term.append(leader.keys);
        leader.set_position(term, term.group.arcs, Some(position));
    }

    /// A member advances to an entry, by the log or by a copy.
    pub(super) fn follow(&mut self, node: usize, to: Position) -> Option<()> {
        let (term, keys, node) = (self.term(to.term), self.entry(to), &mut self.nodes[node]);
        require(node.position(term.group) < Some(to))?;
        term.group.arcs.iter().for_each(|arc| node.keys[arc] = keys[arc]);
        node.set_position(&term, term.group.arcs, Some(to));
        Some(())
    }
}
