//! The append-only log of writes. The code calls it the *journal*, since a log is where messages go.
//!
//! ```text
//! shard -> records -> JournalQueue -> JournalWriter -> segments -> JournalRecovery -> JournalReplay -> shards
//!          of a turn  a lane per core batches          on a JournalDisk
//! ```
//!
//! Each core writes the records of its own shard into a lane of its own, and the writer merges the lanes. So one sync
//! serves all cores, and a crash cuts all of them at the same point. A position at which no transaction is half
//! logged is *whole*; replay ends at the last whole position that has reached the disk.
//!
//! Each snapshot begins a segment. Replay starts with the segment of the snapshot that was loaded, which may hold
//! some of its changes already: records either say all of an item, or name the version that they apply to.
//!
//! Refused: a file for each core, which takes a sync each (`benches/journal.py --files`), and after a crash a search
//! for points in all of them that tear no transaction; a log of commands, whose effect depends on the time, on chance
//! and on what was evicted.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

use std::io::{self, Read, Seek};

mod fault;
mod queue;
mod record;
mod recovery;
mod replay;
mod segment;
mod writer;

pub use fault::JournalFault;
pub use queue::{JournalIntake, JournalLane, JournalQueue, JournalTurn};
pub use record::{Delta, JournalItem, JournalLayout, JournalRecord, JournalRecords, KeyState};
pub use recovery::{JournalBase, JournalRecovery};
pub use replay::JournalReplay;
pub use segment::OPENING_BYTES;
pub use writer::{JournalWriter, SegmentOrigin};

/// The version of the format that is written, and the only one that is read.
const FORMAT_VERSION: u32 = 1;

/// Where segments are kept, by their numbers. Only what has been synced outlasts a power cut.
pub trait JournalDisk {
    /// The numbers of all segments, in ascending order.
    fn segments(&self) -> io::Result<Vec<u64>>;

    /// The bytes of a segment.
    fn open(&self, segment: u64) -> io::Result<impl Read + Seek>;

    /// Creates an empty segment, in the place of one with that number, and syncs its name.
    fn create(&mut self, segment: u64) -> io::Result<()>;

    /// Writes `bytes` at an offset. After an error any part of them may have been written.
    fn write(&mut self, segment: u64, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Syncs a segment. After an error, what was written since the last success has to be written again.
    fn sync(&mut self, segment: u64) -> io::Result<()>;

    /// Removes a segment.
    fn remove(&mut self, segment: u64) -> io::Result<()>;
}
