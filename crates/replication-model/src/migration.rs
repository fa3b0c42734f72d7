//! A model of the migration from coordinators to a group.
//!
//! `docs/internals/groups.md` states the protocol, which the server does not implement yet. The ring has
//! two arcs with one key each, and all nodes are replicas of both.
//!
//! The network is implicit, as in [`ReplicatedLog`](crate::ReplicatedLog).

mod coordinators;
mod group_log;
mod invariants;
mod state;
#[cfg(test)]
mod tests;

use stateright::{Model, Property};

use crate::Quorums;
use crate::set::Set;
pub use state::State;
use state::{ARCS, Position};

/// A rule of the protocol, which a test can remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The leader of a seal executes nothing.
    SealStopsService,
    /// The roster creates the group only when W members have entered the seal.
    SealAtQuorum,
    /// A node's keys count for the group only if it has entered that seal.
    InheritOnlySealed,
    /// A replica that has promised a seal refuses the coordinators.
    FenceCoordinators,
    /// That promise holds after a restart.
    FenceSurvivesRestart,
    /// The leader collects the records of R replicas.
    CollectReadQuorum,
    /// A replica that has lost records is not one of them.
    CollectCompleteReplicas,
    /// A member keeps each record until the leader's replaces it.
    ReplaceInPlace,
    /// The leader's record replaces even a newer one.
    ReplaceNewerRecords,
    /// The seal includes the tombstones.
    KeepTombstones,
    /// No leader of the group collects records.
    CollectOnce,
}

/// How often each kind of event can happen in one behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Writes. Each deletes its key if that exists, and sets it otherwise.
    pub writes: u8,
    /// Terms beyond one seal and the group's first.
    pub failovers: u8,
    /// Restarts, with or without the data.
    pub restarts: u8,
}

/// A step. A `term` is a term's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the method that takes each step describes it")]
pub enum Action {
    Write { term: u8, arc: usize },
    Follow { node: usize, term: u8, index: u8 },
    FailOver { node: usize },
    Restart { node: usize, keeps_data: bool },
    Seal,
    CreateGroup,
    Learn { node: usize },
    Coordinate { arc: usize },
    Deliver { node: usize, write: usize },
    Collect { node: usize, term: u8 },
    Replace { node: usize, term: u8, arc: usize },
}

/// The protocol, with the bounds of one check.
#[derive(Clone, Copy, Debug)]
pub struct Migration {
    /// The quorums, for at most three replicas.
    pub quorums: Quorums,
    /// The bounds.
    pub bounds: Bounds,
    /// The rule that is removed, if any.
    pub without: Option<Rule>,
}

impl Migration {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn members(&self) -> Set {
        Set((1 << self.quorums.replicas) - 1)
    }
}

impl Model for Migration {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self.members(), self.bounds)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        use Action::*;
        for node in self.members().iter() {
            for it in state.terms[1..].iter().filter(|it| state.nodes[node].accepts(it)) {
                let term = it.number;
                if it.is_of_group {
                    actions.extend((0..it.length).map(|index| Follow { node, term, index }));
                } else if it.length > 0 {
                    actions.extend(ARCS.map(|arc| Replace { node, term, arc }));
                } else {
                    actions.push(Collect { node, term });
                }
            }
            if !state.nodes[node].runs_group {
                actions.extend(state.origin().map(|_| Learn { node }));
                actions.extend((0..state.coordinated.len()).map(|write| Deliver { node, write }));
            }
            actions.extend((state.left.failovers > 0).then_some(FailOver { node }));
            if state.left.restarts > 0 {
                actions.extend([false, true].map(|keeps_data| Restart { node, keeps_data }));
            }
        }
        // The arcs are symmetric, so the first write needs only one.
        let skips_one = state.left.writes == self.bounds.writes;
        for arc in ARCS.into_iter().skip(skips_one.into()).filter(|_| state.left.writes > 0) {
            actions.push(Coordinate { arc });
            actions.extend(state.terms.iter().map(|it| Write { term: it.number, arc }));
        }
        if state.origin().is_none() {
            actions.push(if state.terms.len() == 1 { Seal } else { CreateGroup });
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let state = &mut next;
        match action {
            Action::Write { term, arc } => self.write(state, term, arc)?,
            Action::Follow { node, term, index } => state.follow(node, Position { term, index })?,
            Action::FailOver { node } => self.fail_over(state, node)?,
            Action::Restart { node, keeps_data } => self.restart(state, node, keeps_data),
            Action::Seal => state.seal(0),
            Action::CreateGroup => self.create_group(state)?,
            Action::Learn { node } => state.nodes[node] = self.learn(state, node),
            Action::Coordinate { arc } => state.coordinate(arc),
            Action::Deliver { node, write } => self.deliver(state, node, write)?,
            Action::Collect { node, term } => self.collect(state, node, term)?,
            Action::Replace { node, term, arc } => self.replace(state, node, term, arc),
        }
        self.commit(state);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        invariants::properties()
    }
}
