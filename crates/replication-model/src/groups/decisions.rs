//! The roster's decisions. Only a merge is proposed in a step of its own.

use super::regrouping::Derivation;
use super::state::{Group, Role, Roster, State};
use super::{Change, Groups, Rule};
use crate::require;
use crate::set::Set;

/// How far the clock advances with each change. No scenario has as many terms.
const TERMS_PER_CHANGE: u8 = 32;

impl Groups {
    fn publish(&self, state: &mut State, groups: impl IntoIterator<Item = Group>) {
        state.rosters.push(groups.into_iter().fold(*state.roster(), Roster::with));
        state.proposal.take_if(|_| self.has(Rule::MergeNamesRoster));
    }

    /// Makes the next change.
    pub(super) fn decide(&self, state: &mut State, change: Change) -> Option<()> {
        let roster = *state.roster();
        state.changes_done += 1;
        match change {
            Change::Split(arc) => {
                let rest = roster.0[arc].arcs.filter(|it| it != arc);
                require(rest.count() > 0)?;
                self.split(state, roster.0[arc], [Set(0).with(arc), rest]);
            }
            Change::Merge => {
                let merged = state.proposal.take()?;
                self.publish(state, [merged]);
            }
            Change::ForgottenMerge => {
                let merged = state.proposal.take()?;
                let node = merged.members.iter().find(|it| *it != merged.leader())?;
                self.join(&mut state.nodes[node], &merged, Role::Follower);
                state.forgotten = merged.term;
                self.publish(state, []);
            }
            Change::Renew => {
                let term = roster.groups().map(|it| it.term).max()?.max(state.forgotten) + 1;
                self.publish(state, roster.groups().map(|it| Group { term, ..*it }));
            }
            Change::Move(arc) => {
                let last = roster.0[arc];
                let (members, former) = (self.swap_spare(last.members), Some(last.members));
                require(last.former.is_none() && members.has(last.leader()))?;
                self.publish(state, [Group { term: last.term + 1, members, former, ..last }]);
            }
            Change::Restart(node, kept) => self.restart(state, node, kept)?,
            Change::FullRestart(node) => self.restart_all(state, node),
        }
        Some(())
    }

    fn swap_spare(&self, members: Set) -> Set {
        Set(members.0 ^ (0b11 << (self.quorums.replicas - 1)))
    }

    fn split(&self, state: &mut State, parent: Group, parts: impl IntoIterator<Item = Set>) {
        let former = parent.former.filter(|_| self.has(Rule::SplitKeepsFormer));
        let child = Group { term: parent.term + 1, former, ends: Default::default(), ..parent };
        self.publish(state, parts.into_iter().map(|arcs| Group { arcs, ..child }));
    }

    /// A node that can start no replica of a group splits it along its own pieces.
    pub(super) fn refine(&self, state: &mut State, node: usize, arc: usize) -> Option<()> {
        self.hear(state, node, state.last())?;
        let (group, node) = (state.roster().0[arc], state.nodes[node]);
        require(self.derivation(&node, &group) == Derivation::Mixed)?;
        self.split(state, group, group.arcs.iter().map(|arc| node.pieces[arc].arcs));
        Some(())
    }

    /// The leader of all groups, whose members have acknowledged all entries, proposes to merge them.
    pub(super) fn propose_merge(&self, state: &mut State) -> Option<()> {
        let Group { leader, members, .. } = state.roster().0[0];
        let former = self.has(Rule::MergeIsUnsettled).then_some(members);
        let mut merged = Group { arcs: self.arcs(), leader, members, former, ..Group::default() };
        for source in state.roster().groups() {
            require(source.arcs != merged.arcs && source.former.is_none())?;
            require((source.leader, source.members) == (leader, members))?;
            let log = state.logs.iter().find(|it| it.is_of(source))?;
            require(log.acknowledged[usize::from(log.length - 1)] == members)?;
            merged.ends.0[source.arcs.first()] = Some(log.end());
            merged.term = merged.term.max(source.term + 2);
        }
        self.hear(state, merged.leader(), state.last())?;
        state.nodes[merged.leader()].update(merged.arcs, |it| it.resumes_at = merged.term);
        state.proposal = Some(merged);
        Some(())
    }

    /// The roster records that W members have entered a group's latest term.
    pub(super) fn settle(&self, state: &mut State, log: usize) -> Option<()> {
        let group = *state.roster().groups().find(|it| state.logs[log].is_of(it))?;
        state.logs[log].is_settled = true;
        self.publish(state, [Group { former: None, ..group }]);
        self.hear(state, group.leader(), state.last())
    }

    /// The next member takes over, with the lowest number that the clock can give.
    pub(super) fn fail_over(&self, state: &mut State, arc: usize) {
        let last = state.roster().0[arc];
        let next = last.members.iter().find(|it| *it > last.leader());
        let leader = next.unwrap_or(last.members.first()) as u8;
        let term = last.term.max(state.forgotten) + 1;
        state.left.failovers -= 1;
        self.publish(state, [Group { term, leader, ..last }]);
    }

    /// All nodes restart, and `node` proposes to lead its stored pieces. It knows of no move.
    fn restart_all(&self, state: &mut State, node: usize) {
        state.nodes = state.nodes.map(|it| it.stored());
        let members = self.first_members();
        let members = if members.has(node) { members } else { self.swap_spare(members) };
        let former = Some(if self.has(Rule::FirstTermsFenceAll) { self.nodes() } else { members });
        let groups = state.nodes[node].pieces.map(|piece| {
            let term = match self.has(Rule::FirstTermsAreHighest) {
                true => state.changes_done * TERMS_PER_CHANGE,
                false => piece.progress.bound.unwrap_or_default().term + 1,
            };
            Group {
                arcs: piece.arcs,
                term,
                leader: node as u8,
                members,
                former,
                ..Group::default()
            }
        });
        state.rosters = vec![groups.into_iter().fold(Roster::default(), Roster::with)];
        (state.proposal, state.forgotten, state.logs) = Default::default();
    }
}
