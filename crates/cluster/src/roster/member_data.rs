//! Records in the agreed membership whether a member's data is persistent, and whether the member
//! joined with data from before a restart, so that all members agree on both.

use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// How a member's data relates to its process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberData {
    /// The data is lost when the process exits.
    Volatile,
    /// A later process may restore the data.
    Kept,
    /// This process has restored data, which may have missed deletions since this time.
    Restored(Instant),
}

impl MemberData {
    /// The state of the founders in a full restart: no data is newer than their combined data.
    pub(crate) const BOOTSTRAP: Self = Self::Restored(Instant::from_millis(u64::MAX));

    pub(super) fn write(self, out: &mut impl Writer) {
        match self {
            Self::Volatile => out.put_u8(0),
            Self::Kept => out.put_u8(1),
            Self::Restored(since) => {
                out.put_u8(2);
                out.put_u64(since.as_millis());
            }
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        match reader.u8()? {
            0 => Ok(Self::Volatile),
            1 => Ok(Self::Kept),
            2 => Ok(Self::Restored(Instant::from_millis(reader.u64()?))),
            _ => Err(CodecError::Unknown),
        }
    }
}
