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

/// The state of a replica, which is stored with each change of its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The store holds exactly the log up to here. `None` during a copy, and without data.
    pub data: Option<Position>,
    /// The replica has acknowledged nothing beyond this. `None` if it cannot know.
    pub bound: Option<Position>,
}

impl Progress {
    /// An empty node that has never been a member of the group.
    pub const NEW: Self = Self { data: Some(Self::ORIGIN), bound: Some(Self::ORIGIN) };

    /// A node that has lost its data.
    pub const LOST: Self = Self { data: None, bound: None };

    const ORIGIN: Position = Position { term: 0, index: 0 };

    /// The state that was read from disk after a crash, if acknowledgements did not wait for a sync.
    /// It must replace the state on the disk before the node can stop gracefully.
    #[must_use]
    pub fn without_unsynced(self) -> Self {
        Self { bound: None, ..self }
    }
}
