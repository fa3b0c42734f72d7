//! Settings of the write-ahead log: its location and its fsync policy.

use std::path::PathBuf;

use crate::size::Size;
use crate::{ConfigError, SnapshotConfig, require};

/// The least growth that is worth a snapshot.
const REWRITE_BYTES_MIN: u64 = 1 << 20;

/// When the log is synced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fsync {
    /// Before any reply that reveals a change is sent.
    Always,
    /// Once a second.
    #[default]
    EverySecond,
    /// When the kernel likes, and for snapshots.
    No,
}

impl Fsync {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Always, Self::EverySecond, Self::No];

    /// Its name, as in Redis.
    pub fn name(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::EverySecond => "everysec",
            Self::No => "no",
        }
    }
}

/// Settings of a node that logs its writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalConfig {
    /// Holds the segments.
    pub directory: PathBuf,
    /// When they are synced.
    pub fsync: Fsync,
    /// A snapshot is taken when the log has grown by this much, and by the size of the last one.
    pub rewrite_bytes: u64,
}

impl JournalConfig {
    /// The defaults, in this directory.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory, fsync: Fsync::default(), rewrite_bytes: 64 << 20 }
    }

    pub(crate) fn check(&self, snapshots: Option<&SnapshotConfig>) -> Result<(), ConfigError> {
        require(snapshots.is_some(), || {
            "--log-dir needs snapshots: give --snapshot-dir too".into()
        })?;
        require(snapshots.is_none_or(|it| !it.serves_while_loading), || {
            "--serve-while-loading would take writes that cannot be logged yet: leave it or --log-dir out".into()
        })?;
        require(snapshots.is_none_or(|it| it.age_max.is_none()), || {
            "--snapshot-max-age would drop items that the log keeps up to date: leave it or --log-dir out".into()
        })?;
        require(self.rewrite_bytes >= REWRITE_BYTES_MIN, || {
            format!("--log-rewrite-size is too small: use at least {}", Size(REWRITE_BYTES_MIN))
        })
    }

    /// In words.
    pub(crate) fn describe(&self) -> String {
        let directory = self.directory.display();
        let fsync = self.fsync.name();
        format!(
            "in {directory}, fsync {fsync}, rewritten after {} at least",
            Size(self.rewrite_bytes)
        )
    }
}
