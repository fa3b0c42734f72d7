//! What R members can show about their log without its leader.
//!
//! Every committed entry is on one of them. So if one member's log includes those of the others, it has all. Its keys are then
//! current, except those that it has changed after the last position which is known to be committed.

use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::Term;

/// Where the log of a complete member stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Testimony {
    /// The highest term that it has promised.
    pub term: u64,
    /// The end of its log.
    pub end: Position,
    /// How much of that is durable.
    pub stored: Position,
}

impl Testimony {
    /// How many members a read in `term` needs.
    pub fn needed_in(term: &Term) -> usize {
        term.former.iter().fold(term.members.read_quorum(), |most, it| most.max(it.read_quorum()))
    }

    /// The last position that the testimonies of distinct members show to be committed in `term`, if any.
    pub fn committed_in(term: &Term, testimonies: &[Self]) -> Option<Position> {
        let stored = testimonies.iter().map(|it| it.stored);
        let mut stored =
            Vec::from_iter(stored.filter(|it| it.term == term.number && term.former.is_none()));
        stored.sort_unstable();
        stored.into_iter().nth_back(term.members.write_quorum() - 1)
    }
}
