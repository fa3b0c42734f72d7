//! The state of the roster, the replicas and the leaders, and the invariants over it.

use crate::observer::Observer;
use crate::streams::{Log, Position};
use crate::{Bounds, ReplicatedLog};

/// Three replicas, and the node that replaces one.
pub(crate) const NODES: usize = 4;
pub(crate) const TERMS_MAX: usize = 4;

/// A set of nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Nodes(u8);

impl Nodes {
    pub(crate) fn contains(self, node: u8) -> bool {
        self.0 >> node & 1 == 1
    }

    pub(crate) fn with(self, node: u8) -> Self {
        Self(self.0 | 1 << node)
    }

    pub(crate) fn without(self, node: u8) -> Self {
        Self(self.0 & !(1 << node))
    }

    pub(crate) fn count(self) -> u32 {
        self.0.count_ones()
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = u8> {
        (0..NODES as u8).filter(move |node| self.contains(*node))
    }
}

/// What a node stores for the group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Replica {
    /// The highest term that it has heard of.
    pub(crate) promised: u8,
    pub(crate) data: TermLog,
    pub(crate) progress: Progress,
}

/// A log, and the term whose leader it came from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct TermLog {
    pub(crate) term: u8,
    pub(crate) log: Log,
}

/// Whether a replica has all that it has ever acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Progress {
    Complete,
    /// It is new, or has lost or dropped data.
    #[default]
    Incomplete,
    /// It is complete once it has this position of this term.
    CatchingUp {
        term: u8,
        target: Position,
    },
}

/// A decision of the roster, and what the leader that it names has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Term {
    pub(crate) leader: u8,
    pub(crate) members: Nodes,
    /// The members before a change that has not settled.
    pub(crate) former: Option<Nodes>,
    pub(crate) role: Role,
    /// The end of the log that the leader has adopted, once it has.
    pub(crate) start: Option<Position>,
    /// All that the leader has sent. Any part of it can still arrive, even if the leader is gone.
    pub(crate) log: Log,
}

/// The memory of a term's leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    /// It collects promises, and the logs of complete replicas.
    Fencing { promised: Nodes, complete: Nodes, best: TermLog },
    /// It has the position that each replica has acknowledged in this term.
    Leading { acknowledged: [Option<Position>; NODES] },
    /// It has restarted, or heard of a higher term.
    #[default]
    Gone,
}

/// A read of all keys that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Read {
    pub(crate) term: u8,
    pub(crate) is_at_leader: bool,
    /// What the leader or the first replica has returned.
    pub(crate) result: Option<Log>,
    pub(crate) confirmed: Nodes,
    /// For the invariant: what was revealed when the read began.
    pub(crate) expected: Log,
}

/// One state of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub(crate) replicas: [Replica; NODES],
    /// The roster's decisions up to `current`. A node can act on any of them.
    pub(crate) terms: [Term; TERMS_MAX],
    pub(crate) current: u8,
    pub(crate) read: Option<Read>,
    pub(crate) observer: Observer,
    /// The events that may still happen.
    pub(crate) left: Bounds,
}

impl State {
    /// An empty group, whose first node leads term 0.
    pub(crate) fn new(model: &ReplicatedLog) -> Self {
        let members = (0..model.quorums.replicas as u8).fold(Nodes::default(), Nodes::with);
        let (mut replicas, mut acknowledged) = ([Replica::default(); NODES], [None; NODES]);
        for node in members.iter().map(usize::from) {
            (replicas[node].progress, acknowledged[node]) = (Progress::Complete, Some([0, 0]));
        }
        let (mut terms, role) = ([Term::default(); TERMS_MAX], Role::Leading { acknowledged });
        terms[0] = Term { members, role, start: Some([0, 0]), ..Term::default() };
        let observer = Observer::default();
        Self { replicas, terms, current: 0, read: None, observer, left: model.bounds }
    }

    pub(crate) fn term(&mut self, number: u8) -> &mut Term {
        &mut self.terms[usize::from(number)]
    }

    pub(crate) fn replica(&mut self, node: u8) -> &mut Replica {
        &mut self.replicas[usize::from(node)]
    }

    fn served_log(&self) -> Log {
        self.terms[usize::from(self.observer.served_term)].log
    }

    /// Whether all replies fit one log, which the latest leader that has served clients continues.
    pub(crate) fn keeps_what_was_revealed(&self) -> bool {
        !self.observer.has_diverged && self.observer.revealed.is_prefix_of(self.served_log())
    }

    /// Whether that leader has each transaction with all its parts and inputs, or not at all.
    pub(crate) fn serves_whole_log(&self) -> bool {
        self.observer.is_whole(self.served_log())
    }
}
