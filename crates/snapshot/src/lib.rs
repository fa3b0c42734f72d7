//! The snapshot file format: one record file per core, and a manifest that lists those files with
//! their checksums.
//!
//! Records hold an item's client-visible state and nothing about its memory location, so a node
//! with a different core count, memory limit or eviction policy can load them. Every byte is
//! covered by a checksum. A file that is truncated, modified, swapped or of a newer format is
//! rejected with a [`SnapshotFault`]. Numbers are little-endian.
//!
//! Rejected alternatives: an image of the shards' memory, which only the same binary with the same
//! settings could read; and Redis' RDB, which has no fields for client flags, marks and CAS tokens,
//! and only one checksum, at its very end.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

use std::{fmt, io};

use ringlane_types::wire::{CodecError, Reader};

mod batches;
#[cfg(test)]
mod golden_tests;
mod manifest;
mod memory;
mod merging;
mod record;
mod selection;
#[cfg(test)]
mod tests;

pub use batches::{BatchReader, BatchWriter, SnapshotCompression};
pub use manifest::{CoreFile, CoreSummary, SnapshotManifest, SnapshotOrigin};
pub use memory::{
    MEMORY_ALIGNMENT, MEMORY_HEADER_BYTES_MAX, MemoryCircumstances, MemoryHeader, MemoryRefusal,
    MemoryTerms, MemoryUse, RunMark,
};
pub use merging::{MergeChoice, RecordPlace};
pub use record::{SavedItem, SavedRecord, SavedRecords, put_element, saved_elements};
pub use selection::{LoadSelection, LoadVerdict};

/// The version of the format that is written. All versions have one layout. Version 3 adds the empty key, elements
/// above 512 KiB and the counters of streams, and version 4 JSON documents and Bloom filters.
pub const FORMAT_VERSION: u32 = 4;
/// The version that a cluster node writes until its upgrade from 0.2.0 or 0.3.0 is finalized.
pub const PREVIOUS_FORMAT_VERSION: u32 = 3;
/// The oldest version that is read. A cluster node writes it until its upgrade from 0.1.0 is finalized.
pub const FORMAT_VERSION_MIN: u32 = 2;

/// Why a file cannot be used. Its text continues a sentence that begins with the file's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotFault {
    /// The file is not a snapshot file of the expected kind.
    Foreign,
    /// The file has this unsupported format version.
    OtherVersion(u32),
    /// The file belongs to another snapshot, or to another core.
    Misplaced,
    /// The end of the file is missing.
    Truncated,
    /// A checksum is wrong, at or after this offset.
    Damaged(u64),
    /// The checksums match, but the data is invalid.
    Malformed,
    /// The file cannot be read, for this reason.
    Unreadable(String),
}

impl fmt::Display for SnapshotFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Foreign => write!(f, "is not a Ringlane snapshot file"),
            Self::OtherVersion(version) => {
                write!(
                    f,
                    "has format {version}, and this release reads formats up to {FORMAT_VERSION}"
                )
            }
            Self::Misplaced => write!(f, "is not the file that the manifest describes"),
            Self::Truncated => write!(f, "is truncated"),
            Self::Damaged(at) => {
                write!(f, "is damaged: checksum mismatch in the data that starts at byte {at}")
            }
            Self::Malformed => write!(f, "contains invalid data"),
            Self::Unreadable(why) => write!(f, "cannot be read ({why})"),
        }
    }
}

impl std::error::Error for SnapshotFault {}

impl From<io::Error> for SnapshotFault {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Truncated,
            _ => Self::Unreadable(error.to_string()),
        }
    }
}

impl From<CodecError> for SnapshotFault {
    fn from(_: CodecError) -> Self {
        Self::Malformed
    }
}

/// Checks the magic number and version, with which files of this and all later formats begin.
fn check_opening(reader: &mut Reader<'_>, magic: &[u8; 8]) -> Result<u32, SnapshotFault> {
    if reader.array().map_err(|_| SnapshotFault::Truncated)? != *magic {
        return Err(SnapshotFault::Foreign);
    }
    match reader.u32().map_err(|_| SnapshotFault::Truncated)? {
        version @ FORMAT_VERSION_MIN..=FORMAT_VERSION => Ok(version),
        other => Err(SnapshotFault::OtherVersion(other)),
    }
}
