//! Places in the log, and what a replica's store holds of it.

/// The place of an entry. Two logs that have one position are equal up to there.
///
/// Positions are ordered by term first. A log has every committed entry of a log that ends lower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The term of the leader that appended the entry.
    pub term: u64,
    /// The number of entries up to here, of all terms.
    pub index: u64,
}
