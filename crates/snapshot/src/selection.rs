//! Selects the snapshot records that a node loads: skips flushed records and, if the snapshot
//! exceeds the memory, keeps the dirty and the most recently used items.
//!
//! The manifest holds a histogram of bytes by idle time, so the cutoff is known before the first
//! record is read.
//!
//! Rejected alternative: leaving the choice to eviction, which would keep the items that happen to
//! be loaded last or, with `--eviction none`, first.

use ringlane_types::backing::is_dirty;
use ringlane_types::key::Database;
use ringlane_types::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::manifest::{IDLE_CLASSES, idle_class};
use crate::{SavedRecord, SnapshotManifest};

/// The share of a smaller memory to fill, below 1 because its pages are divided differently.
const FILLED: f64 = 0.9;

/// The decision on whether a record is loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadVerdict {
    /// The record is loaded into this database.
    Take(Database),
    /// The record was flushed.
    Void,
    /// The record, for this database, does not fit in memory, or the node has no database with this
    /// number.
    NoSpace(Database),
}

/// The choice among the records of one snapshot.
#[derive(Debug)]
pub struct LoadSelection<'m> {
    manifest: &'m SnapshotManifest,
    databases: u8,
    now: Instant,
    /// The first idle-time class that does not fit entirely, and the share that fits, in 2^64ths.
    line: (usize, u64),
}

impl<'m> LoadSelection<'m> {
    /// The choice of a node with this much memory and this many databases.
    pub fn new(
        manifest: &'m SnapshotManifest,
        memory_bytes: u64,
        databases: u8,
        now: Instant,
    ) -> Self {
        let needed = manifest.total(|file| file.summary.memory_bytes);
        let mut line = (IDLE_CLASSES, 0);
        if needed > memory_bytes {
            let bytes = |class: usize| manifest.total(|file| file.summary.idle_bytes[class]) as f64;
            let all: f64 = (0..IDLE_CLASSES).map(bytes).sum();
            let mut left = all * FILLED * memory_bytes as f64 / needed as f64;
            for class in 0..IDLE_CLASSES {
                if bytes(class) > left {
                    line = (class, (left / bytes(class) * u64::MAX as f64) as u64);
                    break;
                }
                left -= bytes(class);
            }
        }
        Self { manifest, databases, now, line }
    }

    /// Ignores delayed flushes, because a log will be replayed that records their outcome.
    pub fn before_log(self) -> Self {
        Self { now: Instant::default(), ..self }
    }

    /// Decides whether to load the record at index `number` in the file of `core`.
    #[inline]
    pub fn judge(&self, core: usize, number: u64, record: &SavedRecord<'_>) -> LoadVerdict {
        // Core 0's layout applies to all, so no `SWAPDB` is half done. It has the delayed flushes.
        let (first, stored) = (&self.manifest.files[0].summary, record.key.database.index());
        let database = first.shown[stored];
        if number < self.manifest.files[core].summary.flushed[stored]
            || first.flush_due[database.index()].is_past(self.now)
        {
            return LoadVerdict::Void;
        }
        // If the first part is skipped, later parts find no item to extend and are dropped.
        let fits =
            record.item.filter(|item| item.is_first && !is_dirty(item.marks)).is_none_or(|item| {
                let class = idle_class(item.idle_seconds);
                class < self.line.0
                    || class == self.line.0 && xxh3_64(record.key.bytes) < self.line.1
            });
        if fits && database.number() < self.databases {
            LoadVerdict::Take(database)
        } else {
            LoadVerdict::NoSpace(database)
        }
    }
}
