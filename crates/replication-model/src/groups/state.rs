//! The roster's terms with their logs, the nodes, and what clients have learnt.

use super::Bounds;

pub(super) const ARCS: [usize; 2] = [0, 1];
pub(super) const BOTH_ARCS: Set = Set(0b11);
const NODES_MAX: usize = 4;
const GENERATIONS_MAX: usize = 4;
const ENTRIES_MAX: usize = 3;

/// Ends a step that is not possible.
pub(super) fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

/// A set of nodes, arcs or writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Set(pub(super) u8);

impl Set {
    pub(super) fn has(self, element: usize) -> bool {
        self.0 & 1 << element != 0
    }

    pub(super) fn with(self, element: usize) -> Self {
        Self(self.0 | 1 << element)
    }

    pub(super) fn includes(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub(super) fn count(self) -> u32 {
        self.0.count_ones()
    }

    pub(super) fn iter(self) -> impl Iterator<Item = usize> {
        (0..(u8::BITS - self.0.leading_zeros()) as usize).filter(move |it| self.has(*it))
    }

    pub(super) fn filter(self, keeps: impl Fn(usize) -> bool) -> Self {
        self.iter().filter(|it| keeps(*it)).fold(Self(0), Self::with)
    }
}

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

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Group {
    /// The number of regroupings that led to it.
    pub(super) generation: u8,
    pub(super) arcs: Set,
}

/// An entry of a term. Entry 0 is the state with which the term begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Position {
    pub(super) term: u8,
    pub(super) index: u8,
}

/// A decision of the roster, with all that its leader has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Term {
    pub(super) number: u8,
    pub(super) group: Group,
    pub(super) members: Set,
    pub(super) leader: usize,
    pub(super) is_seal: bool,
    /// The group's keys after each entry.
    pub(super) entries: [[Record; 2]; ENTRIES_MAX],
    /// The numbers of all entries, and of the committed ones.
    pub(super) length: u8,
    pub(super) committed: u8,
}

impl Term {
    pub(super) fn new(number: usize, group: Group, members: Set, leader: usize) -> Self {
        let (is_seal, entries, length, committed) = Default::default();
        Self { number: number as u8, group, members, leader, is_seal, entries, length, committed }
    }

    pub(super) fn at(&self, index: u8) -> Position {
        Position { term: self.number, index }
    }

    pub(super) fn append(&mut self, keys: [Record; 2]) -> Position {
        for arc in self.group.arcs.iter() {
            self.entries[usize::from(self.length)][arc] = keys[arc];
        }
        self.length += 1;
        self.at(self.length - 1)
    }
}

/// A replica, as far as one arc is concerned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Replica {
    pub(super) promise: u8,
    pub(super) position: Option<Position>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Node {
    /// The shards, which all its replicas share.
    pub(super) keys: [Record; 2],
    /// The latest generation that it has heard of.
    pub(super) generation: u8,
    /// The running replicas of each generation.
    pub(super) replicas: [Option<[Replica; 2]>; GENERATIONS_MAX],
    /// It has lost records of the coordinators.
    pub(super) is_incomplete: bool,
    /// The nodes whose records it has collected for the seal that it has promised.
    pub(super) collected: Set,
}

impl Node {
    pub(super) fn replica(&self, generation: u8, arc: usize) -> Option<Replica> {
        Some(self.replicas[usize::from(generation)]?[arc])
    }

    /// The lowest position of the group's arcs. They differ only during a migration.
    pub(super) fn position(&self, group: Group) -> Option<Position> {
        group.arcs.iter().map(|arc| self.replica(group.generation, arc)?.position).min()?
    }

    /// Whether it runs the term's group, and has promised no later term.
    pub(super) fn accepts(&self, term: &Term) -> bool {
        let mut replicas =
            term.group.arcs.iter().map(|arc| self.replica(term.group.generation, arc));
        replicas.all(|it| it.is_some_and(|it| it.promise <= term.number))
    }

    pub(super) fn promise(&mut self, term: &Term) {
        for arc in term.group.arcs.iter() {
            let promise = &mut self.replica_mut(term, arc).promise;
            if std::mem::replace(promise, term.number) != term.number {
                self.collected = Set(0);
            }
        }
    }

    /// Promises the term, and records where the keys of these arcs are.
    pub(super) fn set_position(&mut self, term: &Term, arcs: Set, position: Option<Position>) {
        self.promise(term);
        arcs.iter().for_each(|arc| self.replica_mut(term, arc).position = position);
        self.is_incomplete &= self.position(term.group).is_none();
    }

    fn replica_mut(&mut self, term: &Term, arc: usize) -> &mut Replica {
        &mut self.replicas[usize::from(term.group.generation)].as_mut().expect("it runs")[arc]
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
    /// The terms of all groups, by their numbers. Coordinators count as term 0, without entries.
    pub(super) terms: Vec<Term>,
    /// For each generation after the first, the seal from which each arc continues.
    pub(super) seals: [[u8; 2]; GENERATIONS_MAX],
    pub(super) nodes: [Node; NODES_MAX],
    pub(super) coordinated: Vec<CoordinatedWrite>,
    pub(super) changes_done: usize,
    pub(super) left: Bounds,
    last_write: usize,
    /// For each key, the writes that were acknowledged or read. Only the invariants read this.
    pub(super) revealed: [Set; 2],
    /// The restarts without data.
    pub(super) losses: u32,
}

impl State {
    /// Both keys exist on the first nodes.
    pub(super) fn new(replicas: u32, left: Bounds, has_coordinators: bool) -> Self {
        let (group, keys) = (Group { generation: 0, arcs: BOTH_ARCS }, [Record::FIRST; 2]);
        let mut term = Term::new(0, group, Set((1 << replicas) - 1), 0);
        let position = (!has_coordinators).then(|| term.append(keys));
        term.committed = term.length;
        let mut nodes = [Node::default(); NODES_MAX];
        nodes.iter_mut().for_each(|it| it.replicas[0] = Some(Default::default()));
        for node in term.members.iter() {
            nodes[node].keys = keys;
            nodes[node].set_position(&term, BOTH_ARCS, position);
        }
        let (seals, coordinated, changes_done, last_write, losses) = Default::default();
        let (terms, revealed) = (vec![term], keys.map(|it| it.writes));
        Self { terms, seals, nodes, coordinated, changes_done, left, last_write, revealed, losses }
    }

    pub(super) fn term(&self, number: u8) -> Term {
        self.terms[usize::from(number)]
    }

    pub(super) fn terms_of(&self, group: Group) -> impl DoubleEndedIterator<Item = &Term> {
        self.terms.iter().filter(move |it| it.group == group)
    }

    /// The latest term of the arc's current group.
    pub(super) fn latest(&self, arc: usize) -> Term {
        *self.terms.iter().rfind(|it| it.group.arcs.has(arc)).expect("term 0 has both arcs")
    }

    pub(super) fn generation(&self) -> u8 {
        self.latest(0).group.generation
    }

    /// The group's last committed entry.
    pub(super) fn committed(&self, group: Group) -> Option<Position> {
        self.terms_of(group).rfind(|it| it.committed > 0).map(|it| it.at(it.committed - 1))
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
