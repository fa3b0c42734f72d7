//! Who belongs to a cluster, and why a node is not listened to.

use xxhash_rust::xxh3::xxh3_64;

use super::super::quorum::Replication;
use ringlane_ring::RingParameters;
use ringlane_types::key::Databases;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// What all members of a cluster must have in common, as digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    cluster: u64,
    parameters: u64,
}

impl Terms {
    /// The terms of the cluster called `name`, which places and replicates keys like this.
    pub fn new(name: &str, ring: RingParameters, replication: Replication) -> Self {
        let (write, read) = (replication.write_quorum(), replication.read_quorum());
        let RingParameters { hash, points_per_weight, replicas } = ring;
        let text = format!("{hash:?} {points_per_weight} {replicas} {write} {read}");
        Self { cluster: xxh3_64(name.as_bytes()), parameters: xxh3_64(text.as_bytes()) }
    }

    /// The same terms, of a cluster that keeps each of these databases whole on one preference list.
    #[must_use]
    pub fn pinning(self, databases: Databases) -> Self {
        Self { parameters: self.parameters ^ u64::from(databases.to_bits()), ..self }
    }

    /// Why a node with the terms `other` does not belong here; `None` if it does.
    pub fn refuse(&self, other: &Terms) -> Option<GossipRefusal> {
        if self.cluster != other.cluster {
            Some(GossipRefusal::Cluster)
        } else if self.parameters != other.parameters {
            Some(GossipRefusal::Parameters)
        } else {
            None
        }
    }

    /// Appends the terms to a message.
    pub fn write(&self, out: &mut impl Writer) {
        out.put_u64(self.cluster);
        out.put_u64(self.parameters);
    }

    /// Reads them from a message.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self { cluster: reader.u64()?, parameters: reader.u64()? })
    }
}

/// Why a node is not listened to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum GossipRefusal {
    /// It names another cluster.
    Cluster = 1,
    /// It places or replicates keys differently.
    Parameters = 2,
    /// It has no key or another one, or has one where none is configured.
    Key = 3,
    /// The message was recorded earlier, or the node's clock is far off.
    Replay = 4,
    /// Its id is not on the static list.
    NotListed = 5,
    /// Another process runs under its id, and is alive.
    IdInUse = 6,
    /// It speaks another version.
    Version = 7,
    /// Its cluster was bootstrapped separately.
    ClusterId = 8,
}

impl GossipRefusal {
    /// The reason for the log, about the refused node.
    pub const fn sentence(self) -> &'static str {
        match self {
            GossipRefusal::Cluster => "it belongs to another cluster",
            GossipRefusal::Parameters => {
                "its ring hash, points, replicas, quorums or pinned databases differ from this cluster's"
            }
            GossipRefusal::Key => "its cluster key is missing or differs",
            GossipRefusal::Replay => "its message was replayed, or its clock is far off",
            GossipRefusal::NotListed => "its node id is not on the static list",
            GossipRefusal::IdInUse => "another process runs under its node id",
            GossipRefusal::Version => "its protocol version differs",
            GossipRefusal::ClusterId => {
                "its cluster id differs: to move a node to another cluster, restart it with \
                 --join and without its data"
            }
        }
    }

    /// The reason with this number on the wire.
    pub(crate) fn from_wire(number: u8) -> Option<Self> {
        use GossipRefusal::*;
        let all = [Cluster, Parameters, Key, Replay, NotListed, IdInUse, Version, ClusterId];
        all.into_iter().find(|reason| *reason as u8 == number)
    }
}
