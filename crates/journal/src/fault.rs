//! Faults that startup can find in the segments of the write-ahead log.

use std::fmt;

use crate::FORMAT_VERSION;

/// Why changes are missing. Its text continues a sentence that begins with the journal's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalFault {
    /// A segment has lost bytes that were synced.
    Damaged {
        /// The segment's number.
        segment: u64,
        /// The segment is valid before this offset.
        at: u64,
    },
    /// A segment is of another format.
    OtherFormat {
        /// The segment's number.
        segment: u64,
        /// The segment's format version.
        format: u32,
    },
    /// The segment of this number is missing.
    Missing(u64),
    /// The snapshot is older than the journal, or belongs to another node.
    Gap,
}

impl fmt::Display for JournalFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged { segment, at } => {
                write!(f, "is damaged at byte {at} of segment {segment}")
            }
            Self::OtherFormat { segment, format } => write!(
                f,
                "has format {format} in segment {segment}, and this release reads formats up to {FORMAT_VERSION}"
            ),
            Self::Missing(segment) => write!(f, "lacks segment {segment}"),
            Self::Gap => write!(f, "does not reach back to the snapshot"),
        }
    }
}
