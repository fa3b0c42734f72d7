//! Persistence statistics: the status of a node's snapshots and write-ahead log.

use std::time::Duration;

use ringlane_types::time::Instant;

/// The state of a node's snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// While one is loaded: how much of it has been read.
    pub loading_percent: Option<u8>,
    /// The same in bytes, and how many it has.
    pub loading_bytes: (u64, u64),
    /// What the start has found in the one that it loaded.
    pub loaded: LoadTally,
    /// One has been asked for, and not begun.
    pub is_scheduled: bool,
    /// While one is written: since when.
    pub saving_since: Option<Instant>,
    /// When the newest one that this process has written or loaded was complete.
    pub saved_at: Option<Instant>,
    /// The changes that the cores had counted when the last one was begun that this process has written.
    pub changes_saved: u64,
    /// How many this process has written.
    pub saves: u64,
    /// How long the last of them took.
    pub last_duration: Option<Duration>,
    /// Its bytes.
    pub last_bytes: u64,
    /// Why the last attempt has failed, if it has.
    pub failure: Option<String>,
    /// The log that follows them, if there is one.
    pub journal: Option<JournalStatus>,
}

/// The state of a node's write-ahead log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalStatus {
    /// Bytes of its segments.
    pub bytes: u64,
    /// Bytes of the snapshot that it follows.
    pub base_bytes: u64,
    /// Bytes that wait for the writer.
    pub queued_bytes: u64,
    /// Bytes that this process has added.
    pub written_bytes: u64,
    /// How often it was synced.
    pub syncs: u64,
    /// How long that took.
    pub sync_time: Duration,
    /// How often a core has waited for space in the log's queue.
    pub delays: u64,
    /// How often the disk has begun to fail.
    pub failures: u64,
    /// Why it cannot be written, while it cannot.
    pub failure: Option<String>,
}

/// What has become of the items of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadTally {
    /// They are in memory.
    pub items: u64,
    /// Their deadline had passed.
    pub expired: u64,
    /// Items that did not fit in memory.
    pub left_out: u64,
    /// They have given way to others, by the policy of eviction.
    pub evicted: u64,
}
