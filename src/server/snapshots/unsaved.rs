//! The ways in which an attempt to take a snapshot can end without one.

use std::io;

/// Why there is no new snapshot.
pub(super) enum Unsaved {
    /// The node is stopping, and the final snapshot supersedes this one.
    Overtaken,
    /// Keys have changed faster than their records could be written.
    Overrun,
    /// The replica has begun to copy or drop keys meanwhile.
    Interrupted,
    /// The node has no copy of its cluster's keys. That is no fault of the disk.
    NoCopy,
    /// Saving failed, for the given reason.
    Failed(String),
}

impl From<io::Error> for Unsaved {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}
