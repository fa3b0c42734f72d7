//! The rosters, the leaders' logs, the nodes' pieces, and what clients have learnt.

use std::hash::{Hash, Hasher};

use super::{Bounds, Groups};
use crate::set::Set;

const ARCS_MAX: usize = 3;
const NODES_MAX: usize = 4;
const ENTRIES_MAX: usize = 3;

/// For each arc, the writes that its key reflects.
pub(super) type Keys = [Set; ARCS_MAX];

/// The place of an entry. Groups without a common arc can have the same positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Position {
    pub(super) term: u8,
    pub(super) index: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) data: Option<Position>,
    pub(super) bound: Option<Position>,
}

/// After a merge, the end of each source, at that source's first arc.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Ends(pub(super) [Option<Position>; ARCS_MAX]);

/// A group with its term, as the roster lists it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Group {
    pub(super) arcs: Set,
    pub(super) term: u8,
    pub(super) leader: u8,
    pub(super) members: Set,
    pub(super) former: Option<Set>,
    pub(super) ends: Ends,
}

impl Group {
    pub(super) fn leader(&self) -> usize {
        self.leader.into()
    }

    pub(super) fn fenced(&self) -> Set {
        self.former.unwrap_or(self.members)
    }

    pub(super) fn voters(&self) -> Set {
        Set(self.fenced().0 | self.members.0)
    }
}

/// The group of each arc.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Roster(pub(super) [Group; ARCS_MAX]);

impl Roster {
    pub(super) fn groups(&self) -> impl Iterator<Item = &Group> {
        self.0.iter().enumerate().filter(|(arc, it)| it.arcs.first() == *arc).map(|it| it.1)
    }

    pub(super) fn with(mut self, group: Group) -> Self {
        group.arcs.iter().for_each(|arc| self.0[arc] = group);
        self
    }
}

impl Hash for Roster {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.groups().for_each(|it| it.hash(hasher));
    }
}

/// All that the leader of one term has sent. Its first entry is the state that it has adopted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Log {
    pub(super) arcs: Set,
    pub(super) members: Set,
    /// `None` once it has stopped leading.
    pub(super) leader: Option<usize>,
    pub(super) is_settled: bool,
    pub(super) first: Position,
    pub(super) entries: [Keys; ENTRIES_MAX],
    pub(super) length: u8,
    /// For each entry, the members whose acknowledgement the leader has.
    pub(super) acknowledged: [Set; ENTRIES_MAX],
}

impl Log {
    pub(super) fn at(&self, entry: u8) -> Position {
        Position { index: self.first.index + entry, ..self.first }
    }

    pub(super) fn end(&self) -> Position {
        self.at(self.length - 1)
    }

    pub(super) fn is_of(&self, group: &Group) -> bool {
        (self.arcs, self.first.term) == (group.arcs, group.term)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    /// The piece has no replica.
    #[default]
    Stopped,
    Follower,
    Candidate,
    Leader,
}

/// Arcs for which a node stores one progress, with their replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) arcs: Set,
    pub(super) progress: Progress,
    pub(super) promise: u8,
    pub(super) role: Role,
    /// The term of a merge that this process has proposed, until it has promised as much; otherwise 0.
    pub(super) resumes_at: u8,
}

impl Piece {
    pub(super) fn runs(&self, arcs: Set) -> bool {
        self.arcs == arcs && self.role != Role::Stopped
    }

    pub(super) fn accepts(&self, arcs: Set, term: u8) -> bool {
        self.runs(arcs) && self.promise <= term
    }

    /// Takes `role` if the term is new to it.
    pub(super) fn promise(&mut self, term: u8, role: Role) {
        if term > self.promise {
            (self.promise, self.role) = (term, role);
        }
        if term >= self.resumes_at {
            self.resumes_at = 0;
        }
    }
}

/// One word for each piece, because a check hashes every state that it reaches.
impl Hash for Piece {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { arcs, progress: Progress { data, bound }, promise, role, resumes_at } = *self;
        let bytes = |it: Option<Position>| it.map_or([u8::MAX; 2], |it| [it.term, it.index]);
        let ([a, b], [c, d]) = (bytes(data), bytes(bound));
        hasher.write_u64(u64::from_le_bytes([a, b, c, d, arcs.0, promise, role as u8, resumes_at]));
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Node {
    /// The shards, which all its replicas share.
    pub(super) keys: Keys,
    /// The piece of each arc.
    pub(super) pieces: [Piece; ARCS_MAX],
    /// The place of the oldest roster that it can still act on.
    pub(super) heard: u8,
}

impl Node {
    pub(super) fn update(&mut self, arcs: Set, change: impl Fn(&mut Piece)) {
        arcs.iter().for_each(|arc| change(&mut self.pieces[arc]));
    }

    /// What outlasts its process.
    pub(super) fn stored(&self) -> Self {
        let stored = |it: Piece| Piece { arcs: it.arcs, progress: it.progress, ..Piece::default() };
        Self { keys: self.keys, pieces: self.pieces.map(stored), heard: 0 }
    }
}

/// The state of the cluster and its clients.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The rosters that a node can still act on, the latest last.
    pub(super) rosters: Vec<Roster>,
    /// A merged group that a leader has proposed.
    pub(super) proposal: Option<Group>,
    /// The term of a merge that the roster has forgotten, or 0. The clock is above it.
    pub(super) forgotten: u8,
    pub(super) logs: Vec<Log>,
    pub(super) nodes: [Node; NODES_MAX],
    pub(super) backup: Option<(usize, Node)>,
    pub(super) changes_done: u8,
    pub(super) left: Bounds,
    /// The writes that were acknowledged or read. Only the invariants read this.
    pub(super) revealed: Keys,
    /// The restarts without all data.
    pub(super) losses: u32,
}

impl State {
    /// Node 0 leads all groups, and all members have entered their terms.
    pub(super) fn new(model: &Groups) -> Self {
        let (rosters, proposal, forgotten, logs, nodes, backup, changes_done, losses) =
            Default::default();
        let (left, revealed) = (model.bounds, [Set(1); ARCS_MAX]);
        let mut state = Self {
            rosters,
            proposal,
            forgotten,
            logs,
            nodes,
            backup,
            changes_done,
            left,
            revealed,
            losses,
        };
        let (members, mut roster) = (model.first_members(), Roster::default());
        for &(arcs, term) in model.first {
            let group = Group { arcs: Set(arcs), term, members, ..Group::default() };
            roster = roster.with(group);
            let progress = Progress { data: None, bound: Some(Position::default()) };
            let piece = Piece {
                arcs: group.arcs,
                progress,
                promise: term,
                role: Role::Follower,
                resumes_at: 0,
            };
            model
                .nodes()
                .iter()
                .for_each(|node| state.nodes[node].update(group.arcs, |it| *it = piece));
            let log = state.lead(&group, 0, revealed);
            members.iter().for_each(|node| state.follow(node, log, 0));
        }
        state.rosters.push(roster);
        state
    }

    /// The place of the latest roster.
    pub(super) fn last(&self) -> usize {
        self.rosters.len() - 1
    }

    pub(super) fn roster(&self) -> &Roster {
        &self.rosters[self.last()]
    }

    /// Records what a node has stored, for a later restart.
    pub(super) fn back_up(&mut self, node: usize) {
        self.backup = Some((node, self.nodes[node].stored()));
    }

    /// Drops the rosters and logs that no node can act on, so that states with one future are equal.
    pub(super) fn prune(&mut self, nodes: Set) {
        let passed = nodes.iter().map(|node| self.nodes[node].heard).min().unwrap_or(0);
        self.rosters.drain(..usize::from(passed));
        nodes.iter().for_each(|node| self.nodes[node].heard -= passed);
        self.logs.retain(|log| {
            let mut pieces =
                log.members.iter().map(|node| self.nodes[node].pieces[log.arcs.first()]);
            log.leader.is_some()
                || pieces
                    .any(|it| it.promise <= log.first.term && it.progress.data < Some(log.end()))
        });
        self.logs.sort_unstable_by_key(|it| (it.first, it.arcs));
    }
}
