//! The reasons why RDB input cannot be used.

use std::{fmt, io};

/// Why a file or a payload cannot be read. The text is a clause about it.
#[derive(Debug)]
pub enum RdbFault {
    /// The input does not begin like an RDB file.
    Foreign,
    /// The end is missing.
    Truncated,
    /// The checksum is wrong.
    Checksum,
    /// The input contradicts the format.
    Malformed,
    /// This number of an encoding or a record is unknown, and so is its length.
    UnknownType(u8),
    /// A value expands beyond the reader's limit.
    TooLong,
    /// A sound value that Ringlane cannot store, for this reason. The input is past the value.
    Unsupported(String),
    /// The input has failed.
    Io(io::Error),
}

pub(crate) type Outcome<T = ()> = Result<T, RdbFault>;

impl From<io::Error> for RdbFault {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::Truncated } else { Self::Io(error) }
    }
}

impl fmt::Display for RdbFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Foreign => f.write_str("it is not an RDB file of Redis or Valkey"),
            Self::Truncated => f.write_str("it is damaged or truncated"),
            Self::Checksum => f.write_str("it is damaged: its checksum is wrong"),
            Self::Malformed => f.write_str("it is damaged: a value is malformed"),
            Self::UnknownType(code) => {
                write!(f, "it is damaged, or of a newer release: the type {code} is unknown")
            }
            Self::TooLong => f.write_str("it is damaged, or has a value that is too long"),
            Self::Unsupported(why) => f.write_str(why),
            Self::Io(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for RdbFault {}

/// Fails unless a rule of the format holds.
pub(crate) fn require(holds: bool) -> Outcome {
    if holds { Ok(()) } else { Err(RdbFault::Malformed) }
}
