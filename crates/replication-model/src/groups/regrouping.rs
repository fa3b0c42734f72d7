//! How a node brings its pieces in line with a roster: when it hears of one, and after a restart.

use super::state::{Group, Keys, Node, Piece, Position, Progress, Role, State};
use super::{Groups, Kept, Rule};
use crate::require;
use crate::set::Set;

/// The case by which a node derives a group's progress from its pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Derivation {
    AtEnds,
    Equal,
    Empty,
    Dropped,
    /// It has no progress, and starts no replica.
    Mixed,
}

impl Node {
    /// Whether the group differs from its pieces, and one of those has promised a later term.
    pub(super) fn is_beyond(&self, group: &Group) -> bool {
        let mut pieces = group.arcs.iter().map(|arc| self.pieces[arc]);
        pieces.any(|it| it.arcs != group.arcs && it.promise > group.term)
    }
}

impl Groups {
    /// A node acts on a roster. It may have missed some, and later ones may exist.
    pub(super) fn hear(&self, state: &mut State, node: usize, roster: usize) -> Option<()> {
        let own = &mut state.nodes[node];
        if usize::from(own.heard) < roster && !self.has(Rule::ResumeAboveOrigin) {
            own.update(self.arcs(), |it| it.resumes_at = 0);
        }
        own.heard = roster as u8;
        for group in state.rosters[roster].groups() {
            require(!own.is_beyond(group) || !self.has(Rule::SkipOlderRosters))?;
            self.join(
                own,
                group,
                if group.leader() == node { Role::Candidate } else { Role::Follower },
            );
        }
        Some(())
    }

    /// Promises the group's term, with a new replica if need be.
    pub(super) fn join(&self, node: &mut Node, group: &Group, role: Role) {
        let arcs = group.arcs;
        if !node.pieces[arcs.first()].runs(arcs) {
            let Some(progress) = self.derive(node, group) else {
                node.update(arcs, |it| {
                    (it.arcs, it.role) = (Set(it.arcs.0 & arcs.0), Role::Stopped)
                });
                return;
            };
            let mut piece = Piece { arcs, progress, role: Role::Follower, ..Piece::default() };
            for arc in arcs.iter() {
                piece.promise = piece.promise.max(node.pieces[arc].promise);
                piece.resumes_at = piece.resumes_at.max(node.pieces[arc].resumes_at);
                if progress.data.is_none() {
                    node.keys[arc] = Set(0);
                }
            }
            node.update(arcs, |it| *it = piece);
        }
        node.update(arcs, |it| it.promise(group.term, role));
    }

    pub(super) fn derivation(&self, node: &Node, group: &Group) -> Derivation {
        let pieces = || group.arcs.iter().map(|arc| node.pieces[arc]);
        let first = node.pieces[group.arcs.first()];
        let is_at_end = |it: Piece| match self.has(Rule::MatchOwnEnd) {
            _ if it.progress.data.is_none() => false,
            true => group.ends.0[it.arcs.first()] == it.progress.data,
            false => group.ends.0.contains(&it.progress.data),
        };
        if first.arcs != group.arcs && pieces().all(is_at_end) {
            Derivation::AtEnds
        } else if pieces().all(|it| it.progress == first.progress)
            || !self.has(Rule::InheritOnlyEqual)
        {
            Derivation::Equal
        } else if pieces().all(|it| it.progress.data.is_none()) {
            Derivation::Empty
        } else if group.former.is_none() || !self.has(Rule::DropOnlyIfSettled) {
            Derivation::Dropped
        } else {
            Derivation::Mixed
        }
    }

    fn derive(&self, node: &Node, group: &Group) -> Option<Progress> {
        let bounds = || group.arcs.iter().map(|arc| node.pieces[arc].progress.bound);
        let (data, bound) = match self.derivation(node, group) {
            Derivation::AtEnds => (self.origin(group), self.origin(group)),
            Derivation::Equal => return Some(node.pieces[group.arcs.first()].progress),
            Derivation::Empty | Derivation::Dropped => match self.has(Rule::KeepHighestBound) {
                true => (None, bounds().flatten().max()),
                false => (None, bounds().flatten().min()),
            },
            Derivation::Mixed => return None,
        };
        let is_known = bounds().all(|it| it.is_some()) || !self.has(Rule::KeepUnknownBound);
        Some(Progress { data, bound: bound.filter(|_| is_known) })
    }

    fn origin(&self, group: &Group) -> Option<Position> {
        let ends = || group.ends.0.into_iter().flatten();
        if !self.has(Rule::OriginCoversEnds) {
            return ends().min();
        }
        Some(Position { term: ends().max()?.term + 1, index: ends().map(|it| it.index).max()? })
    }

    /// A node restarts. It takes the roster's terms as its promises, and leads none of them.
    pub(super) fn restart(&self, state: &mut State, node: usize, kept: Kept) -> Option<()> {
        let mut next = match state.backup.take() {
            backup if kept == Kept::Backup => backup.filter(|it| it.0 == node)?.1,
            _ => state.nodes[node].stored(),
        };
        if matches!(kept, Kept::Bounds | Kept::Nothing) {
            next.keys = Keys::default();
            next.update(self.arcs(), |it| it.progress.data = None);
        }
        if matches!(kept, Kept::Backup | Kept::Nothing) {
            next.update(self.arcs(), |it| it.progress.bound = None);
        }
        let roster = match self.has(Rule::RosterListsProcess) {
            true => state.last(),
            false => state.nodes[node].heard.into(),
        };
        for group in state.rosters[roster].groups() {
            next.update(group.arcs, |it| it.promise = group.term);
        }
        state.nodes[node] = next;
        state.losses += u32::from(kept != Kept::All);
        self.hear(state, node, roster)
    }
}
