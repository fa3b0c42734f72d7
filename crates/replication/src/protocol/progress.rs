//! What a replica reports about its log.

use ringlane_cluster_types::position::Position;

/// The state of a replica, which is stored with each change of its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The store holds exactly the log up to here. `None` during a copy, and without data.
    pub data: Option<Position>,
    /// The replica has acknowledged nothing beyond this. `None` if it cannot know.
    pub bound: Option<Position>,
    /// Without `data`, the store may still hold the keys of some moment near this position, such as a
    /// snapshot. No log continues from them, but a group that has lost its log can begin again with them.
    pub fallback: Option<Position>,
}

impl Progress {
    /// An empty node that has never been a member of the group.
    pub const NEW: Self =
        Self { data: Some(Self::ORIGIN), bound: Some(Self::ORIGIN), fallback: None };

    /// A node that has lost its data.
    pub const LOST: Self = Self { data: None, bound: None, fallback: None };

    const ORIGIN: Position = Position { term: 0, index: 0 };

    /// The state that was read from disk after a crash, if acknowledgements did not wait for a sync.
    /// It must replace the state on the disk before the node can stop gracefully.
    #[must_use]
    pub fn without_unsynced(self) -> Self {
        Self { bound: None, ..self }
    }

    /// The position at or near which the store's keys are; `None` if they are of no moment.
    pub fn keys(self) -> Option<Position> {
        self.data.or(self.fallback)
    }

    /// The state of a store whose keys may differ from the log's.
    #[must_use]
    pub fn as_fallback(self) -> Self {
        Self { data: None, fallback: self.keys(), ..self }
    }

    /// The state of a store that has only some of its keys, which is a fallback below every other.
    #[must_use]
    pub fn as_last_resort(self) -> Self {
        Self { data: None, fallback: self.keys().and(Some(Self::ORIGIN)), ..self }
    }

    /// The state of a store whose keys are of no moment.
    #[must_use]
    pub fn without_keys(self) -> Self {
        Self { bound: self.bound, ..Self::LOST }
    }
}
