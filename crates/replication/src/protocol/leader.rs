//! What a leader knows of its members: which entries are committed, and which reads are confirmed.

use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::{NodeId, Term};

/// The replies of one member, in this term.
#[derive(Clone, Copy, Debug, Default)]
struct Replies {
    /// The index of the last entry of this term that it has stored; 0 if there is none.
    stored: u64,
    /// The last round that it has confirmed.
    confirmed: u64,
}

/// What a member has acknowledged to its leader.
#[derive(Clone, Copy, Debug)]
pub struct Acknowledged {
    /// The member.
    pub node: NodeId,
    /// The index of the last entry that it has stored.
    pub stored: u64,
    /// The last round of reads that it has confirmed.
    pub confirmed: u64,
}

/// The leader of a term.
#[derive(Debug)]
pub(crate) struct Leader {
    term: Term,
    /// In the order of the members. The leader is among them.
    replies: Vec<Replies>,
    /// What the quorums have reached, by those replies.
    reached: Replies,
    /// The learner has stored an entry of this term.
    has_learner_entered: bool,
}

impl Leader {
    /// The commit of the term's first entry confirms the `inherited_round`, the last one before this term.
    pub(crate) fn new(term: Term, inherited_round: u64) -> Self {
        assert!(
            term.members.nodes().contains(&term.leader),
            "LeaderIsElected: a leader is a member"
        );
        let replies = vec![Replies::default(); term.members.nodes().len()];
        let reached = Replies { stored: 0, confirmed: inherited_round };
        Self { term, replies, reached, has_learner_entered: false }
    }

    pub(crate) fn term(&self) -> &Term {
        &self.term
    }

    /// The other members.
    pub(crate) fn followers(&self) -> impl Iterator<Item = NodeId> {
        self.term.members.nodes().iter().copied().filter(|node| *node != self.term.leader)
    }

    /// The nodes that get the log: the followers and the learner.
    pub(crate) fn subscribers(&self) -> impl Iterator<Item = NodeId> {
        self.followers().chain(self.term.learner)
    }

    /// Records that the roster has settled this term.
    pub(crate) fn on_settled(&mut self) {
        self.term.former = None;
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.term.former.is_none()
    }

    fn place_of(&self, node: NodeId) -> Option<usize> {
        self.term.members.nodes().binary_search(&node).ok()
    }

    /// Only an entry of this term counts. One of an earlier term can be on W members and still lose
    /// against a log of a term in between.
    pub(crate) fn on_stored(&mut self, node: NodeId, position: Position) {
        if position.term != self.term.number {
            return;
        }
        self.has_learner_entered |= self.term.learner == Some(node);
        if let Some(place) = self.place_of(node) {
            self.replies[place].stored = self.replies[place].stored.max(position.index);
            self.reached.stored = self.reached_by(self.term.members.write_quorum(), |it| it.stored);
        }
    }

    pub(crate) fn on_confirmed(&mut self, node: NodeId, round: u64) {
        if let Some(place) = self.place_of(node) {
            self.replies[place].confirmed = self.replies[place].confirmed.max(round);
            let reached = self.reached_by(self.term.members.read_quorum(), |it| it.confirmed);
            self.reached.confirmed = self.reached.confirmed.max(reached);
        }
    }

    /// Records that `node` has dropped its keys.
    pub(crate) fn on_failed(&mut self, node: NodeId) {
        self.has_learner_entered &= self.term.learner != Some(node);
    }

    /// Whether a member or the learner has stored the whole log that this term began with.
    pub(crate) fn has_entered(&self, node: NodeId) -> bool {
        self.place_of(node).is_some_and(|place| self.replies[place].stored > 0)
            || self.has_learner_entered && self.term.learner == Some(node)
    }

    pub(crate) fn acknowledged(&self) -> impl Iterator<Item = Acknowledged> + Clone {
        let members = self.term.members.nodes().iter().zip(&self.replies);
        members.map(|(&node, &Replies { stored, confirmed })| Acknowledged {
            node,
            stored,
            confirmed,
        })
    }

    /// The index up to which W members have stored the log; 0 until they have entered the term.
    pub(crate) fn committed(&self) -> u64 {
        self.reached.stored
    }

    /// The last round that R members have confirmed.
    pub(crate) fn confirmed(&self) -> u64 {
        self.reached.confirmed
    }

    /// The highest value that at least `quorum` members have reached.
    fn reached_by(&self, quorum: usize, value: impl Fn(&Replies) -> u64) -> u64 {
        let values = || self.replies.iter().map(&value);
        let has_quorum = |least: &u64| values().filter(|it| it >= least).count() >= quorum;
        values().filter(has_quorum).max().expect("a quorum is at most all members")
    }
}
