//! The write-ahead log, which the code calls the *journal* to distinguish it from the server's log.
//!
//! ```text
//! shard -> records -> JournalQueue -> JournalWriter -> segments -> JournalRecovery -> JournalReplay -> shards
//! ```
//!
//! In each turn (event-loop iteration), a core writes its shard's records into its own lane of a
//! queue, and the writer merges the lanes into segment files. One sync therefore serves all cores,
//! and a crash cuts off all cores at the same point. A position in the log is *whole* if it splits
//! no transaction; replay ends at the last whole position that has reached the disk.
//!
//! Each snapshot starts a new segment. Replay starts with the segment of the loaded snapshot, which
//! may already contain some of that segment's changes. This is safe because a record either holds a
//! complete item or names the version that it applies to. A rename does neither for its target, so the
//! [`RenameGate`] keeps it out of that part of the log.
//!
//! Rejected alternatives: a file per core needs a sync per file, and
//! after a crash a search through all files for cut points that tear no transaction. A command log
//! is not deterministic: a command's effect depends on the time, on random choices and on
//! evictions.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

use std::io::{self, Read, Seek};

mod fault;
mod flushes;
pub mod full_disk;
mod placement;
mod queue;
mod record;
mod recovery;
mod rename_gate;
mod replay;
mod segment;
mod writer;

pub use fault::JournalFault;
pub use flushes::FlushCounts;
pub use placement::{Destination, Placement};
pub use queue::{JournalIntake, JournalLane, JournalQueue, JournalTurn};
pub use record::{
    Delta, JournalItem, JournalLayout, JournalRecord, JournalRecords, KeyState, Rename,
};
pub use recovery::{JournalBase, JournalRecovery, ends_at_snapshot};
pub use rename_gate::{RenameGate, RenameGuard};
pub use replay::JournalReplay;
pub use segment::OPENING_BYTES;
pub use writer::{JournalWriter, SegmentOrigin};

/// The version of the format that is written. All versions have one layout. Version 2
/// adds the contents of snapshot format 3 and commands such as HSETEX, version 3 the deltas of strings
/// and the function libraries, and version 4 renames and the contents of snapshot format 4.
pub const FORMAT_VERSION: u32 = 4;
/// The version that a store or sharded store writes until its upgrade is finalized.
pub const REPLICA_FORMAT_VERSION: u32 = 3;
/// The version that a cache writes until its upgrade is finalized.
pub const CLUSTER_FORMAT_VERSION: u32 = 2;
/// The oldest version that is read. A cluster node writes it until its upgrade is finalized.
pub const FORMAT_VERSION_MIN: u32 = 1;

/// Storage for numbered segments. Only synced data survives a power cut.
pub trait JournalDisk {
    /// The numbers of all segments, in ascending order.
    fn segments(&self) -> io::Result<Vec<u64>>;

    /// The number of the last segment that was created, if the disk records it apart from the segment.
    fn newest(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// Opens a segment for reading.
    fn open(&self, segment: u64) -> io::Result<impl Read + Seek>;

    /// Creates an empty segment, replacing any with that number, and syncs its directory entry.
    fn create(&mut self, segment: u64) -> io::Result<()>;

    /// Writes `bytes` at an offset. After an error any part of them may have been written.
    fn write(&mut self, segment: u64, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Syncs a segment. After an error, what was written since the last success has to be written again.
    fn sync(&mut self, segment: u64) -> io::Result<()>;

    /// Waits as a write to this segment would, and changes nothing.
    fn probe(&mut self, _segment: u64) -> io::Result<()> {
        Ok(())
    }

    /// Removes a segment.
    fn remove(&mut self, segment: u64) -> io::Result<()>;
}
