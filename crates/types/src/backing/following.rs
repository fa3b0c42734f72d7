//! Prefixes whose rows a sidecar invalidates when other programs change them.

use super::{DIRTY, WriteMode};
use crate::request::Marks;

/// The client flags with which a followed row is stored. No client is shown them.
pub const FOLLOWED_FLAGS: u32 = 0xf011_03ed;

/// Whether a string with these stored marks and client flags is a row of the mode `follow`.
#[inline]
pub const fn is_followed_row(marks: u8, flags: u32) -> bool {
    flags == FOLLOWED_FLAGS && marks & DIRTY == Marks::STALE_BIT
}

/// How a database backs a key. It extends the released [`WriteMode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum BackingMode {
    /// A write is acknowledged after the database has committed it.
    Through = 1,
    /// A write is acknowledged once it is in the cache.
    Behind = 2,
    /// The rows are only read.
    Follow = 3,
}

impl BackingMode {
    /// The mode with this code.
    pub fn from_code(code: u8) -> Option<Self> {
        [Self::Through, Self::Behind, Self::Follow].into_iter().find(|it| *it as u8 == code)
    }

    /// When writes are acknowledged; `None` if they are refused.
    pub const fn for_writes(self) -> Option<WriteMode> {
        match self {
            Self::Through => Some(WriteMode::Through),
            Self::Behind => Some(WriteMode::Behind),
            Self::Follow => None,
        }
    }
}

impl From<WriteMode> for BackingMode {
    fn from(mode: WriteMode) -> Self {
        match mode {
            WriteMode::Through => Self::Through,
            WriteMode::Behind => Self::Behind,
        }
    }
}

/// What a sidecar declares of a prefix whose changes it follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowedPrefix<'b> {
    /// The prefix.
    pub prefix: &'b str,
    /// Its mode.
    pub mode: BackingMode,
    /// How long a core serves its rows after the last confirmation.
    pub lag_max_millis: u32,
    /// Changes whenever any row may have changed without an invalidation; 0 if unknown.
    pub generation: u64,
    /// The time of the core up to which all changes are invalidated, in milliseconds; 0 if unknown.
    pub confirmed_at: u64,
    /// The bytes of write-ahead log that the database keeps for the sidecar.
    pub retained_wal_bytes: u64,
}

impl FollowedPrefix<'_> {
    /// The lowest `lag_max_millis`.
    pub const LAG_MILLIS_MIN: u32 = 100;
}

/// The arguments of [`KeyCommand::Lease`](crate::call::KeyCommand::Lease). An invalidation has no
/// command of its own, which a node of release 0.2.0 could not decode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRequest {
    /// Takes the lease unless the row is cached.
    Take {
        /// A clean item up to this version does not count, because another replica has dropped it.
        outdated: u64,
    },
    /// Ends the lease, or drops the clean item, because the row has changed.
    Invalidate,
}

impl LeaseRequest {
    /// The encoding of [`Self::Invalidate`]. That of [`Self::Take`] is its version, or nothing.
    pub const INVALIDATE: &'static [u8] = &[0];

    /// Decodes the arguments.
    pub fn read(bytes: &[u8]) -> Self {
        if bytes == Self::INVALIDATE {
            return Self::Invalidate;
        }
        Self::Take { outdated: bytes.first_chunk().map_or(0, |it| u64::from_le_bytes(*it)) }
    }
}
