//! A model of groups that split and merge, and of the migration from coordinators.
//!
//! `docs/internals/groups.md` states the protocol, which the server does not implement yet. The ring has
//! two arcs with one key each. A node stores each key once, whichever groups it runs.
//!
//! The network is implicit, as in [`ReplicatedLog`](crate::ReplicatedLog). Routing is too: a request
//! for any key may reach the leader of any term, however old.

mod group_log;
mod invariants;
mod migration;
mod regrouping;
mod state;
#[cfg(test)]
mod tests;

use stateright::{Model, Property};

use crate::Quorums;
pub use state::State;
use state::{ARCS, Position};

/// A rule of the protocol, which a test can remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A leader executes only requests for the arcs of its group.
    ServeOwnArcs,
    /// A replica drops only the keys of its group.
    DropOwnArcs,
    /// The leader of a seal executes nothing.
    SealStopsService,
    /// The roster regroups only when W members have entered each seal.
    SealAtQuorum,
    /// They are the same W members for all sources.
    CommonQuorum,
    /// Each seal is still the latest term of its source.
    SealIsLatest,
    /// A node's keys count for a successor only if all of them are at their seals.
    InheritOnlySealed,
    /// A node ends its replicas of the sources before it starts one of a successor.
    RetireSources,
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
    /// No leader of a successor collects records.
    CollectOnce,
}

/// A change that the roster works towards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A group takes over both arcs from the coordinators. This can only come first.
    Migrate,
    /// Each arc gets a group of its own.
    Split,
    /// In the group of this arc, the spare node replaces node 0, or the reverse.
    Move(usize),
    /// Both arcs get one group.
    Merge,
}

/// How often each kind of event can happen in one behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Writes. Each deletes its key if that exists, and sets it otherwise.
    pub writes: u8,
    /// Terms that no change needs.
    pub failovers: u8,
    /// Restarts, with or without the data.
    pub restarts: u8,
}

/// A step. A `term` is a term's number, and an `arc` also names its current group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the method that takes each step describes it")]
pub enum Action {
    Write { term: u8, arc: usize },
    Follow { node: usize, term: u8, index: u8 },
    Discard { node: usize, term: u8 },
    FailOver { node: usize, arc: usize },
    Restart { node: usize, keeps_data: bool },
    Move,
    Seal { arc: usize },
    Regroup { seals: [u8; 2] },
    Learn { node: usize, generation: u8 },
    Coordinate { arc: usize },
    Deliver { node: usize, write: usize },
    Collect { node: usize, term: u8 },
    Replace { node: usize, term: u8, arc: usize },
}

/// The protocol, with the bounds of one check.
#[derive(Clone, Copy, Debug)]
pub struct Groups {
    /// The quorums, for at most three replicas.
    pub quorums: Quorums,
    /// The changes, in their order. At first, both arcs are together.
    pub changes: &'static [Change],
    /// The bounds.
    pub bounds: Bounds,
    /// The rule that is removed, if any.
    pub without: Option<Rule>,
}

impl Groups {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn next_change(&self, state: &State) -> Option<Change> {
        self.changes.get(state.changes_done).copied()
    }

    fn has_coordinators(&self, generation: u8) -> bool {
        generation == 0 && self.changes.first() == Some(&Change::Migrate)
    }
}

impl Model for Groups {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self.quorums.replicas, self.bounds, self.has_coordinators(0))]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        use Action::*;
        let has_spare = self.changes.iter().any(|it| matches!(it, Change::Move(_)));
        for node in 0..self.quorums.replicas as usize + usize::from(has_spare) {
            for it in state.terms.iter().filter(|it| state.nodes[node].accepts(it)) {
                let term = it.number;
                if !it.members.has(node) {
                    actions.push(Discard { node, term });
                } else if !self.has_coordinators(it.group.generation) {
                    actions.extend((0..it.length).map(|index| Follow { node, term, index }));
                } else if it.length > 0 {
                    actions.extend(ARCS.map(|arc| Replace { node, term, arc }));
                } else if it.is_seal {
                    actions.push(Collect { node, term });
                }
            }
            let later = state.nodes[node].generation + 1..=state.generation();
            actions.extend(later.map(|generation| Learn { node, generation }));
            actions.extend((0..state.coordinated.len()).map(|write| Deliver { node, write }));
            if state.left.failovers > 0 {
                actions.extend(ARCS.map(|arc| FailOver { node, arc }));
            }
            if state.left.restarts > 0 {
                actions.extend([false, true].map(|keeps_data| Restart { node, keeps_data }));
            }
        }
        // Unless one of them moves, the arcs are symmetric, so the first write needs only one.
        let skips_one = !has_spare && state.left.writes == self.bounds.writes;
        for arc in ARCS.into_iter().skip(skips_one.into()).filter(|_| state.left.writes > 0) {
            actions.extend(self.has_coordinators(0).then_some(Coordinate { arc }));
            actions.extend(state.terms.iter().map(|it| Write { term: it.number, arc }));
        }
        match self.next_change(state) {
            Some(Change::Move(_)) => actions.push(Move),
            Some(Change::Migrate | Change::Split | Change::Merge) => {
                actions.extend(ARCS.map(|arc| Seal { arc }));
                let seals = |arc| state.terms_of(state.latest(arc).group).filter(|it| it.is_seal);
                for first in seals(0) {
                    actions.extend(seals(1).map(|it| Regroup { seals: [first.number, it.number] }));
                }
            }
            None => {}
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let state = &mut next;
        match action {
            Action::Write { term, arc } => self.write(state, term, arc),
            Action::Follow { node, term, index } => state.follow(node, Position { term, index }),
            Action::Discard { node, term } => self.discard(state, node, term),
            Action::FailOver { node, arc } => self.fail_over(state, node, arc),
            Action::Restart { node, keeps_data } => self.restart(state, node, keeps_data),
            Action::Move => self.change_members(state),
            Action::Seal { arc } => self.seal(state, arc),
            Action::Regroup { seals } => self.regroup(state, seals),
            Action::Learn { node, generation } => {
                state.nodes[node] = self.learn(state, node, generation);
                Some(())
            }
            Action::Coordinate { arc } => state.coordinate(arc),
            Action::Deliver { node, write } => self.deliver(state, node, write),
            Action::Collect { node, term } => self.collect(state, node, term),
            Action::Replace { node, term, arc } => self.replace(state, node, term, arc),
        }?;
        self.commit(state);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        invariants::properties()
    }
}
