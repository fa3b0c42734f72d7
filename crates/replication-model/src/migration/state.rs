//! The roster's terms with their logs, the nodes, and what clients have learnt.

use super::Bounds;
use crate::set::Set;

pub(super) const ARCS: [usize; 2] = [0, 1];
pub(super) const BOTH_ARCS: Set = Set(0b11);
const NODES_MAX: usize = 3;
const ENTRIES_MAX: usize = 3;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Content {
    #[default]
    Missing,
    Tombstone,
    Value,
}

/// The state of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Record {
    pub(super) content: Content,
    /// The writes that led here, which serve as the version. If the key is missing, only the invariants
    /// read them.
    pub(super) writes: Set,
}

impl Record {
    pub(super) const FIRST: Self = Self { content: Content::Value, writes: Set(1) };

    /// The record with the higher version. A missing key has none.
    pub(super) fn newer(self, other: Self) -> Self {
        let version = |it: Self| (it.content != Content::Missing).then_some(it.writes);
        if version(other) > version(self) { other } else { self }
    }

    pub(super) fn without_tombstone(self) -> Self {
        match self.content {
            Content::Tombstone => Self { content: Content::Missing, ..self },
            Content::Missing | Content::Value => self,
        }
    }
}

/// An entry of a term. Entry 0 is the state with which the term begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Position {
    pub(super) term: u8,
    pub(super) index: u8,
}

/// A decision of the roster, with all that its leader has sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Term {
    pub(super) number: u8,
    pub(super) leader: usize,
    /// False for a seal, and for the coordinators.
    pub(super) is_of_group: bool,
    /// The group's keys after each entry.
    pub(super) entries: [[Record; 2]; ENTRIES_MAX],
    /// The numbers of all entries, and of the committed ones.
    pub(super) length: u8,
    pub(super) committed: u8,
}

impl Term {
    pub(super) fn at(&self, index: u8) -> Position {
        Position { term: self.number, index }
    }

    pub(super) fn append(&mut self, keys: [Record; 2]) -> Position {
        self.entries[usize::from(self.length)] = keys;
        self.length += 1;
        self.at(self.length - 1)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) keys: [Record; 2],
    /// Where each key is. They differ only while it enters a seal.
    pub(super) positions: [Option<Position>; 2],
    pub(super) promise: u8,
    /// It has heard that the group exists.
    pub(super) runs_group: bool,
    /// It has lost records of the coordinators.
    pub(super) is_incomplete: bool,
    /// The nodes whose records it has collected for the seal that it has promised.
    pub(super) collected: Set,
}

impl Node {
    pub(super) fn position(&self) -> Option<Position> {
        self.positions[0].min(self.positions[1])
    }

    pub(super) fn accepts(&self, term: &Term) -> bool {
        self.runs_group == term.is_of_group && self.promise <= term.number
    }

    pub(super) fn promise(&mut self, term: &Term) {
        if std::mem::replace(&mut self.promise, term.number) != term.number {
            self.collected = Set(0);
        }
    }

    /// Promises the term, and records where the keys of these arcs are.
    pub(super) fn set_position(&mut self, term: &Term, arcs: Set, position: Option<Position>) {
        self.promise(term);
        arcs.iter().for_each(|arc| self.positions[arc] = position);
        self.is_incomplete &= self.position().is_none();
    }
}

/// A write of a coordinator, which stays in the network forever.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct CoordinatedWrite {
    pub(super) arc: usize,
    pub(super) record: Record,
    pub(super) acknowledged_by: Set,
}

/// The state of the cluster and its clients.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The terms, by their numbers. Coordinators count as term 0, without entries.
    pub(super) terms: Vec<Term>,
    pub(super) nodes: [Node; NODES_MAX],
    pub(super) coordinated: Vec<CoordinatedWrite>,
    pub(super) left: Bounds,
    last_write: usize,
    /// For each key, the writes that were acknowledged or read. Only the invariants read this.
    pub(super) revealed: [Set; 2],
    /// The restarts without data.
    pub(super) losses: u32,
}

impl State {
    /// Both keys exist on all members.
    pub(super) fn new(members: Set, left: Bounds) -> Self {
        let mut nodes = [Node::default(); NODES_MAX];
        members.iter().for_each(|node| nodes[node].keys = [Record::FIRST; 2]);
        let (coordinated, last_write, losses) = Default::default();
        let (terms, revealed) = (vec![Term::default()], [Record::FIRST.writes; 2]);
        Self { terms, nodes, coordinated, left, last_write, revealed, losses }
    }

    pub(super) fn term(&self, number: u8) -> Term {
        self.terms[usize::from(number)]
    }

    pub(super) fn latest(&self) -> Term {
        *self.terms.last().expect("term 0 stays")
    }

    pub(super) fn next_term(&self, leader: usize) -> Term {
        Term { number: self.terms.len() as u8, leader, ..Term::default() }
    }

    /// The group's first position, once it exists. The term before is the last seal.
    pub(super) fn origin(&self) -> Option<Position> {
        self.terms.iter().find(|it| it.is_of_group).map(|it| it.at(0))
    }

    /// The last committed entry of the group, or of the seals.
    pub(super) fn committed(&self, is_of_group: bool) -> Option<Position> {
        let term =
            self.terms.iter().rfind(|it| it.is_of_group == is_of_group && it.committed > 0)?;
        Some(term.at(term.committed - 1))
    }

    pub(super) fn entry(&self, position: Position) -> [Record; 2] {
        self.term(position.term).entries[usize::from(position.index)]
    }

    /// The result of a new write to a key that is `before`.
    pub(super) fn next_record(&mut self, before: Record) -> Record {
        (self.left.writes, self.last_write) = (self.left.writes - 1, self.last_write + 1);
        let content = match before.content {
            Content::Value => Content::Tombstone,
            Content::Missing | Content::Tombstone => Content::Value,
        };
        Record { content, writes: before.writes.with(self.last_write) }
    }
}
