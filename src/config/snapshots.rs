//! Where snapshots are kept, when they are taken, and what a start demands of them.

use std::path::PathBuf;
use std::time::Duration;

use super::size::Size;
use super::{ConfigError, require};
use ringlane_snapshot::SnapshotCompression;

/// The least rate: below it a batch would take seconds.
const RATE_MIN: u64 = 1 << 20;

/// Settings of a node that takes snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotConfig {
    /// Holds a directory for each snapshot.
    pub directory: PathBuf,
    /// From the end of one to the beginning of the next; `None` for none but by command and at shutdown.
    pub every: Option<Duration>,
    /// How many are kept.
    pub keep: u32,
    /// Bytes that are written in a second while the node serves.
    pub bytes_per_second: u64,
    /// How records are stored.
    pub compression: SnapshotCompression,
    /// One that was begun longer ago is not loaded.
    pub age_max: Option<Duration>,
    /// The node does not start if the newest one is faulty, too old or too large.
    pub is_strict: bool,
}

impl SnapshotConfig {
    /// The defaults, in this directory.
    pub fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            every: None,
            keep: 2,
            bytes_per_second: 512 << 20,
            compression: SnapshotCompression::None,
            age_max: None,
            is_strict: false,
        }
    }

    pub(super) fn check(&self, is_in_cluster: bool) -> Result<(), ConfigError> {
        require(!is_in_cluster, || {
            "a node of a cluster cannot use --snapshot-dir, since it would bring back what the others have \
             changed or deleted meanwhile: leave it out, and the node copies its items from them"
                .into()
        })?;
        require(self.every.is_none_or(|every| every >= Duration::from_secs(1)), || {
            "--snapshot-every is too short: use at least 1s".into()
        })?;
        require(self.bytes_per_second >= RATE_MIN, || {
            format!("--snapshot-rate is too low: use at least {}", Size(RATE_MIN))
        })
    }

    /// In words.
    pub(super) fn describe(&self) -> String {
        let every = self.every.map(|every| format!(" and every {} s", every.as_secs()));
        let age = self.age_max.map(|age| format!(", none older than {} s loaded", age.as_secs()));
        format!(
            "{} in {}, at shutdown{}, {} a second, compression {}{}{}",
            self.keep,
            self.directory.display(),
            every.unwrap_or_default(),
            Size(self.bytes_per_second),
            self.compression.name(),
            age.unwrap_or_default(),
            if self.is_strict { ", strict" } else { "" },
        )
    }
}
