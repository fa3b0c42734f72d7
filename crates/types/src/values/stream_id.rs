//! The ids of Redis stream entries: `MILLISECONDS-SEQUENCE`.

use std::fmt;

/// The error for an argument that is not a valid stream id.
pub const INVALID_STREAM_ID: &str = "ERR Invalid stream ID specified as stream command argument";

/// A time in milliseconds in the upper half, and a sequence number within that in the lower one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u128);

impl StreamId {
    /// The greatest possible id.
    pub const MAX: Self = Self(u128::MAX);

    /// Creates an id from its time and sequence number.
    pub fn new(millis: u64, sequence: u64) -> Self {
        Self(u128::from(millis) << 64 | u128::from(sequence))
    }

    /// Reads `MILLIS-SEQUENCE`, or `MILLIS` alone, which gets this `sequence`.
    pub fn parse(word: &[u8], sequence: u64) -> Option<Self> {
        let text = std::str::from_utf8(word).ok()?;
        Some(match text.split_once('-') {
            Some((millis, sequence)) => Self::new(millis.parse().ok()?, sequence.parse().ok()?),
            None => Self::new(text.parse().ok()?, sequence),
        })
    }

    /// Its time.
    pub fn millis(self) -> u64 {
        (self.0 >> 64) as u64
    }

    /// Returns the next id; `None` after the greatest.
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis(), self.0 as u64)
    }
}
