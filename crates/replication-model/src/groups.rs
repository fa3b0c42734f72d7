//! A model of groups that split and merge, under a roster that can forget.
//!
//! `docs/internals/groups.md` states the protocol. The ring has two or three arcs with one key each. A
//! node stores each key once, whichever groups it runs.
//!
//! The network is implicit, as in [`ReplicatedLog`](crate::ReplicatedLog). Routing is too: a request
//! for any key may reach any leader, however old.

mod decisions;
mod group_log;
mod invariants;
mod regrouping;
mod state;
#[cfg(test)]
mod tests;

use stateright::{Model, Property};

use crate::Quorums;
use crate::set::Set;
use state::Role;
pub use state::State;

/// A rule of the protocol, which a test can remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A leader executes only requests for the arcs of its group.
    ServeOwnArcs,
    /// A replica drops only the keys of its group.
    DropOwnArcs,
    /// A replica takes only messages that name exactly its arcs.
    NameTheGroup,
    /// The parts of an unsettled group are unsettled, with the same former members.
    SplitKeepsFormer,
    /// A leader that has proposed a merge executes nothing in the sources.
    MergeStopsService,
    /// The proposal is void once the roster has changed a source. Here a merge has all arcs, so any decision does.
    MergeNamesRoster,
    /// Even then, that leader executes only in terms above the origin's.
    ResumeAboveOrigin,
    /// A merged group begins unsettled.
    MergeIsUnsettled,
    /// Its origin is below no end.
    OriginCoversEnds,
    /// A node does not change its pieces for a term below one of their promises.
    SkipOlderRosters,
    /// It ends the replicas of the pieces that it changes.
    RetireSources,
    /// A piece counts for the origin only at the end of its own source.
    MatchOwnEnd,
    /// Otherwise, pieces keep their position only if it is the same for all.
    InheritOnlyEqual,
    /// Unequal pieces lose their keys only to a settled term.
    DropOnlyIfSettled,
    /// A group without data has the highest bound of its pieces.
    KeepHighestBound,
    /// A group has no bound if one of its pieces has none.
    KeepUnknownBound,
    /// A node acts only on a roster that lists its current process.
    RosterListsProcess,
    /// The first terms after a full restart are numbered above all earlier ones.
    FirstTermsAreHighest,
    /// Their former members are all nodes.
    FirstTermsFenceAll,
}

/// A change of the roster, which can happen at any time after the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// This arc leaves its group for one of its own.
    Split(usize),
    /// All arcs get one group.
    Merge,
    /// One follower hears of a merge, which the roster then forgets.
    ForgottenMerge,
    /// Each leader gets a term above all that a node has heard of.
    Renew,
    /// In the group of this arc, the spare node replaces the last member, or the reverse.
    Move(usize),
    /// This node restarts.
    Restart(usize, Kept),
    /// All nodes restart with their data. The roster forgets everything, and this node proposes terms.
    FullRestart(usize),
}

/// What a node has after its restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
    /// All that it has stored.
    All,
    /// Its pieces and bounds without any keys, as in the middle of a copy.
    Bounds,
    /// The pieces and keys of an earlier moment without bounds, as after the loss of unsynced data.
    Backup,
    /// No keys and no bounds.
    Nothing,
}

/// How often each kind of event can happen in one behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Writes.
    pub writes: u8,
    /// Terms in which the next member takes over.
    pub failovers: u8,
    /// Restarts of any one node, at any time.
    pub restarts: u8,
}

/// A step. An `arc` also names its group. `log` and `roster` are places in the lists of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the method that takes each step describes it")]
pub enum Action {
    Elect { roster: usize, arc: usize, voters: u8 },
    Write { log: usize, arc: usize },
    Follow { node: usize, log: usize, entry: u8 },
    Discard { node: usize, roster: usize, arc: usize },
    Hear { node: usize, roster: usize },
    BackUp { node: usize },
    Restart { node: usize, kept: Kept },
    Settle { log: usize },
    FailOver { arc: usize },
    Refine { node: usize, arc: usize },
    ProposeMerge,
    Decide(Change),
}

/// The protocol, with the bounds of one check.
#[derive(Clone, Copy, Debug)]
pub struct Groups {
    /// The quorums, for at most three replicas.
    pub quorums: Quorums,
    /// The first groups: the arcs of each as bits, and its term.
    pub first: &'static [(u8, u8)],
    /// The changes, in their order.
    pub changes: &'static [Change],
    /// The bounds.
    pub bounds: Bounds,
    /// The kinds of restarts.
    pub kept: &'static [Kept],
    /// The rule that is removed, if any.
    pub without: Option<Rule>,
}

impl Groups {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn next_change(&self, state: &State) -> Option<Change> {
        self.changes.get(usize::from(state.changes_done)).copied()
    }

    fn arcs(&self) -> Set {
        Set(self.first.iter().map(|it| it.0).sum())
    }

    fn first_members(&self) -> Set {
        Set((1 << self.quorums.replicas) - 1)
    }

    fn nodes(&self) -> Set {
        let has_spare = self.changes.iter().any(|it| matches!(it, Change::Move(_)));
        Set((1 << (self.quorums.replicas + u32::from(has_spare))) - 1)
    }

    /// A roster that changes no piece only makes a node refuse more, so it hears that one only to act.
    fn list_node_actions(&self, state: &State, node: usize, actions: &mut Vec<Action>) {
        use Action::*;
        let own = &state.nodes[node];
        for roster in usize::from(own.heard)..state.rosters.len() {
            let mut is_news = false;
            for group in state.rosters[roster].groups() {
                let (arc, piece) = (group.arcs.first(), own.pieces[group.arcs.first()]);
                is_news |= !piece.runs(group.arcs) || piece.resumes_at > 0;
                let is_due = piece.promise < group.term || piece.role == Role::Candidate;
                if group.leader() == node && is_due {
                    let sets = (0..=group.voters().0).map(Set);
                    let sets = sets.filter(|it| it.has(node) && self.can_fence(state, group, *it));
                    actions.extend(sets.map(|it| Elect { roster, arc, voters: it.0 }));
                }
                if !group.members.has(node) && piece.progress.data.is_some() {
                    actions.push(Discard { node, roster, arc });
                }
                if piece.role == Role::Stopped && usize::from(own.heard) == state.last() {
                    actions.push(Refine { node, arc });
                }
            }
            actions.extend(is_news.then_some(Hear { node, roster }));
        }
        for (log, it) in state.logs.iter().enumerate() {
            let entries = (0..it.length).filter(|entry| self.can_follow(state, node, it, *entry));
            actions.extend(entries.map(|entry| Follow { node, log, entry }));
        }
        if state.left.restarts > 0 {
            let backs_up = state.backup.is_none() && self.kept.contains(&Kept::Backup);
            actions.extend(backs_up.then_some(BackUp { node }));
            actions.extend(self.kept.iter().map(|&kept| Restart { node, kept }));
        }
    }
}

impl Model for Groups {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        use Action::*;
        self.nodes().iter().for_each(|node| self.list_node_actions(state, node, actions));
        for (log, it) in state.logs.iter().enumerate().filter(|it| self.committed(it.1) > 0) {
            if !it.is_settled {
                actions.push(Settle { log });
            } else if state.left.writes > 0 {
                actions.extend(self.arcs().iter().map(|arc| Write { log, arc }));
            }
        }
        if state.left.failovers > 0 {
            actions.extend(state.roster().groups().map(|it| FailOver { arc: it.arcs.first() }));
        }
        match self.next_change(state) {
            Some(Change::Merge | Change::ForgottenMerge) if state.proposal.is_none() => {
                actions.push(ProposeMerge);
            }
            change => actions.extend(change.map(Decide)),
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let state = &mut next;
        match action {
            Action::Elect { roster, arc, voters } => self.elect(state, roster, arc, Set(voters))?,
            Action::Write { log, arc } => self.write(state, log, arc)?,
            Action::Follow { node, log, entry } => state.follow(node, log, entry),
            Action::Discard { node, roster, arc } => self.discard(state, node, roster, arc)?,
            Action::Hear { node, roster } => self.hear(state, node, roster)?,
            Action::BackUp { node } => state.back_up(node),
            Action::Restart { node, kept } => {
                state.left.restarts -= 1;
                self.restart(state, node, kept)?;
            }
            Action::Settle { log } => self.settle(state, log)?,
            Action::FailOver { arc } => self.fail_over(state, arc),
            Action::Refine { node, arc } => self.refine(state, node, arc)?,
            Action::ProposeMerge => self.propose_merge(state)?,
            Action::Decide(change) => self.decide(state, change)?,
        }
        self.reply(state);
        state.prune(self.nodes());
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        invariants::properties()
    }
}
