//! The request and the response of WORK_AUDIT.
//!
//! ```text
//! request  1 | most copies u16 | prefix
//!          2 | copy
//! copy     version u64 | digest u64 | key length u16 | key
//! ```

use ringlane_types::wire::{Reader, Writer};

const SAMPLE: u8 = 1;
const CONVICT: u8 = 2;
/// A sample leaves out longer keys, which would not fit into a request.
pub const KEY_BYTES_MAX: usize = 16_000;

/// A cached copy of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowCopy<'b> {
    /// Its key.
    pub key: &'b [u8],
    /// Changes whenever the row is loaded.
    pub version: u64,
    /// The [digest](ringlane_types::backing::row_digest) of its value.
    pub digest: u64,
}

impl<'b> RowCopy<'b> {
    /// Appends the copy. Its key has at most [`KEY_BYTES_MAX`].
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(self.version);
        out.put_u64(self.digest);
        out.put_u16(self.key.len() as u16);
        out.put(self.key);
    }

    /// Decodes the value of a response; `None` unless copies fill it exactly.
    pub fn read_all(value: &'b [u8]) -> Option<Vec<Self>> {
        let mut reader = Reader::new(value);
        let mut copies = Vec::new();
        while reader.left() > 0 {
            let version = reader.u64().ok()?;
            let digest = reader.u64().ok()?;
            let key_bytes = reader.u16().ok()?;
            copies.push(Self { key: reader.take(key_bytes.into()).ok()?, version, digest });
        }
        Some(copies)
    }
}

/// The value of a WORK_AUDIT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditQuery<'b> {
    /// Asks for the next copies of a followed prefix.
    Sample {
        /// The prefix.
        prefix: &'b [u8],
        /// About how many.
        count: u16,
    },
    /// Names a copy that has differed from its row for too long. The response has that copy if the
    /// core still serves it.
    Convict(RowCopy<'b>),
}

impl<'b> AuditQuery<'b> {
    /// Encodes the query.
    pub fn to_bytes(self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Sample { prefix, count } => {
                out.put_u8(SAMPLE);
                out.put_u16(count);
                out.put(prefix);
            }
            Self::Convict(copy) => {
                out.put_u8(CONVICT);
                copy.write(&mut out);
            }
        }
        out
    }

    /// Decodes a query; `None` if it is malformed.
    pub fn from_bytes(value: &'b [u8]) -> Option<Self> {
        match value {
            [SAMPLE, low, high, prefix @ ..] => {
                Some(Self::Sample { prefix, count: u16::from_le_bytes([*low, *high]) })
            }
            [CONVICT, copy @ ..] => match RowCopy::read_all(copy)?[..] {
                [copy] => Some(Self::Convict(copy)),
                _ => None,
            },
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_read_only_if_it_is_whole() {
        let convict = AuditQuery::Convict(RowCopy { key: b"key", version: 7, digest: 9 });
        for query in [convict, AuditQuery::Sample { prefix: b"", count: 300 }] {
            let bytes = query.to_bytes();
            assert_eq!(AuditQuery::from_bytes(&bytes), Some(query));
            assert!((0..bytes.len()).all(|cut| AuditQuery::from_bytes(&bytes[..cut]).is_none()));
        }
    }
}
