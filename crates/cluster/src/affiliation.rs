//! A node's cluster id, which its gossip datagrams and handshakes carry so that separate clusters
//! do not merge by accident.
//!
//! The id is a random number from the cluster's first bootstrap. The roster (the agreed membership)
//! holds the id as its `lineage`, and nodes store the id with their data.

use ringlane_types::wire::{CodecError, Reader, Writer};

/// A node's cluster id, and whether the node may ever give it up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Affiliation {
    /// The node has neither a cluster nor data, or speaks link version 17.
    #[default]
    None,
    /// The node has bootstrapped alone and has promised nothing. It may be a restarted seed node,
    /// so it yields to a cluster that remembers it.
    Provisional(u64),
    /// The cluster is neither strict nor persistent. Two such clusters merge by discarding one, if
    /// their nodes name each other.
    Disposable(u64),
    /// The cluster never merges with another.
    Permanent(u64),
}

impl Affiliation {
    /// The encoded length.
    pub(crate) const BYTES: usize = 9;

    /// The cluster id.
    pub fn id(self) -> Option<u64> {
        match self {
            Self::None => None,
            Self::Provisional(id) | Self::Disposable(id) | Self::Permanent(id) => Some(id),
        }
    }

    /// Whether two nodes must stay apart, whatever their addresses and names.
    pub(crate) fn excludes(self, other: Self) -> bool {
        match (self, other) {
            (Self::Permanent(one), Self::Permanent(other) | Self::Disposable(other))
            | (Self::Disposable(one), Self::Permanent(other)) => one != other,
            _ => false,
        }
    }

    pub(crate) fn write(self, out: &mut impl Writer) {
        out.put_u8(match self {
            Self::None => 0,
            Self::Provisional(_) => 1,
            Self::Disposable(_) => 2,
            Self::Permanent(_) => 3,
        });
        out.put_u64(self.id().unwrap_or(0));
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        match (reader.u8()?, reader.u64()?) {
            (0, 0) => Ok(Self::None),
            (1, id) => Ok(Self::Provisional(id)),
            (2, id) => Ok(Self::Disposable(id)),
            (3, id) => Ok(Self::Permanent(id)),
            _ => Err(CodecError::Unknown),
        }
    }
}
