//! Persistence statistics: the status of a node's snapshots and write-ahead log.

use std::time::Duration;

use ringlane_types::time::Instant;

/// The state of a node's snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// The progress of loading, while a snapshot is being loaded.
    pub loading_percent: Option<u8>,
    /// Bytes loaded so far, and total bytes.
    pub loading_bytes: (u64, u64),
    /// The item counts of the snapshot loaded at startup.
    pub loaded: LoadTally,
    /// A snapshot has been requested but not started.
    pub is_scheduled: bool,
    /// When the snapshot in progress started.
    pub saving_since: Option<Instant>,
    /// When the newest snapshot that this process has written or loaded was completed.
    pub saved_at: Option<Instant>,
    /// The cores' change count at the start of the last snapshot that this process wrote.
    pub changes_saved: u64,
    /// Snapshots written by this process.
    pub saves: u64,
    /// How long the last snapshot took.
    pub last_duration: Option<Duration>,
    /// The size of the last snapshot.
    pub last_bytes: u64,
    /// Why the last attempt has failed, if it has.
    pub failure: Option<String>,
    /// The status of the write-ahead log, if there is one.
    pub journal: Option<JournalStatus>,
}

/// The state of a node's write-ahead log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalStatus {
    /// Total size of the log's segments.
    pub bytes: u64,
    /// Size of the snapshot that the log follows.
    pub base_bytes: u64,
    /// Bytes that wait for the writer.
    pub queued_bytes: u64,
    /// Bytes that this process has added.
    pub written_bytes: u64,
    /// Number of syncs.
    pub syncs: u64,
    /// Total time spent syncing.
    pub sync_time: Duration,
    /// How often a core has waited for space in the log's queue.
    pub delays: u64,
    /// How often the disk has begun to fail.
    pub failures: u64,
    /// The current write error, if any.
    pub failure: Option<String>,
}

/// The outcome of loading a snapshot's items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadTally {
    /// Items now in memory.
    pub items: u64,
    /// Items that had expired.
    pub expired: u64,
    /// Items that did not fit in memory.
    pub left_out: u64,
    /// Items evicted to make space for others.
    pub evicted: u64,
}
