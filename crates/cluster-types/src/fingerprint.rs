//! The cluster fingerprint: digests of the cluster name and of the ring and quorum settings, which
//! all members must share. The module also defines the reasons for refusing a node's gossip.

use xxhash_rust::xxh3::xxh3_64;

use crate::quorum::Replication;
use ringlane_ring::{REPLICAS_MAX, RingHash, RingParameters};
use ringlane_types::backing::BackedPrefix;
use ringlane_types::key::Databases;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// The highest `--vnodes` that [`ClusterFingerprint::differences`] recognises.
const POINTS_SEARCHED: u32 = 4096;
/// The bit of the parameters that `--stand-ins` flips, above those of the pinned databases.
const STAND_INS: u64 = 1 << 16;
/// The bit of a cluster with a leader, whose nodes could not replicate with any others.
const LEADER: u64 = 1 << 17;
/// The bits of the parameters that the digest of `--backed` flips.
const BACKED: u64 = 0xff_ffff << 20;

/// What all members of a cluster must have in common, as digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterFingerprint {
    cluster: u64,
    parameters: u64,
}

impl ClusterFingerprint {
    /// The fingerprint of the cluster called `name`, with these ring and replication settings.
    pub fn new(name: &str, ring: RingParameters, replication: Replication) -> Self {
        let write = replication.write_quorum();
        let read = replication.read_quorum();
        let stand_ins = if replication.waives_strictness() { STAND_INS } else { 0 };
        Self {
            cluster: xxh3_64(name.as_bytes()),
            parameters: digest(ring, write, read) ^ stand_ins,
        }
    }

    /// Adds the pinned databases, each of which is stored whole on one preference list.
    #[must_use]
    pub fn pinning(self, databases: Databases) -> Self {
        Self { parameters: self.parameters ^ u64::from(databases.to_bits()), ..self }
    }

    /// Adds whether the cluster has a leader.
    #[must_use]
    pub fn leading(self, has_leader: bool) -> Self {
        Self { parameters: self.parameters ^ if has_leader { LEADER } else { 0 }, ..self }
    }

    /// Adds the prefixes of backed keys, in any order.
    #[must_use]
    pub fn backing(self, prefixes: &[BackedPrefix]) -> Self {
        let digest = |it: &BackedPrefix| xxh3_64(it.to_string().as_bytes());
        let sum = prefixes.iter().map(digest).fold(0, u64::wrapping_add);
        Self { parameters: self.parameters ^ sum & BACKED, ..self }
    }

    /// Returns why a node with the fingerprint `other` is refused; `None` if it matches.
    pub fn refuse(&self, other: &ClusterFingerprint) -> Option<GossipRefusal> {
        if self.cluster != other.cluster {
            Some(GossipRefusal::Cluster)
        } else if self.parameters != other.parameters {
            Some(GossipRefusal::Parameters)
        } else {
            None
        }
    }

    /// The flags whose values differ in `theirs`, where `self` has `ring` and `replication`.
    ///
    /// Every link version sends only digests, so the values are found by search. `None` if that
    /// fails, as it does when `--vnodes` and another value differ.
    pub fn differences(
        &self,
        theirs: &ClusterFingerprint,
        ring: RingParameters,
        replication: Replication,
    ) -> Option<String> {
        let own = (ring, replication.write_quorum(), replication.read_quorum());
        let rings = RingHash::NAMES.into_iter().flat_map(|(_, hash)| {
            (1..=REPLICAS_MAX as u8).map(move |replicas| RingParameters { hash, replicas, ..ring })
        });
        let quorums = rings.flat_map(|it| {
            (1..=it.replicas).flat_map(move |w| (1..=it.replicas).map(move |r| (it, w, r)))
        });
        let points = (1..=POINTS_SEARCHED)
            .map(|points_per_weight| (RingParameters { points_per_weight, ..ring }, own.1, own.2));
        let values = |terms: &ClusterFingerprint, (ring, write, read): (RingParameters, u8, u8)| {
            let rest = terms.parameters ^ digest(ring, write, read);
            let pinned = u16::try_from(rest & !(STAND_INS | LEADER | BACKED)).ok()?;
            let backed = Some((rest & BACKED) >> BACKED.trailing_zeros()).filter(|it| *it != 0);
            let pinned = Some(Databases::from_bits(pinned)).filter(|it| *it != Databases::NONE);
            Some([
                ("replicas", ring.replicas.to_string()),
                ("write-quorum", write.to_string()),
                ("read-quorum", read.to_string()),
                ("ring-hash", ring.hash.name().into()),
                ("vnodes", ring.points_per_weight.to_string()),
                ("pinned-databases", pinned.map_or("none".into(), |it| it.to_string())),
                ("stand-ins", if rest & STAND_INS == 0 { "off" } else { "on" }.into()),
                (
                    "backed",
                    backed.map_or("none".into(), |it| format!("a list with digest {it:06x}")),
                ),
            ])
        };
        let there = quorums.chain(points).find_map(|candidate| values(theirs, candidate))?;
        let pairs = values(self, own)?.into_iter().zip(there).filter(|(here, there)| here != there);
        let sentences = pairs.map(|((flag, here), (_, there))| {
            format!("--{flag} is {here} here and {there} in the cluster")
        });
        Some(Vec::from_iter(sentences).join("; ")).filter(|text| !text.is_empty())
    }

    /// Appends the fingerprint to a message.
    pub fn write(&self, out: &mut impl Writer) {
        out.put_u64(self.cluster);
        out.put_u64(self.parameters);
    }

    /// Decodes a fingerprint from a message.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self { cluster: reader.u64()?, parameters: reader.u64()? })
    }
}

fn digest(ring: RingParameters, write: u8, read: u8) -> u64 {
    let RingParameters { hash, points_per_weight, replicas } = ring;
    xxh3_64(format!("{hash:?} {points_per_weight} {replicas} {write} {read}").as_bytes())
}

/// Why a node's gossip is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum GossipRefusal {
    /// The node has another cluster name.
    Cluster = 1,
    /// The node places or replicates keys differently.
    Parameters = 2,
    /// The node has no key or a different key, or has a key although none is configured.
    Key = 3,
    /// The message is a replay, or the node's clock is far off.
    Replay = 4,
    /// The node's id is not on the static list.
    NotListed = 5,
    /// Another live process uses the node's id.
    IdInUse = 6,
    /// The node speaks an unsupported version.
    Version = 7,
    /// The node's cluster was bootstrapped separately.
    ClusterId = 8,
    /// One of the nodes is a router, and the other's cluster speaks link version 17.
    Router = 9,
}

impl GossipRefusal {
    /// The reason for the log, about the refused node.
    pub const fn sentence(self) -> &'static str {
        match self {
            GossipRefusal::Cluster => "it belongs to another cluster",
            GossipRefusal::Parameters => {
                "its ring hash, points, replicas, quorums, pinned databases or backed keys differ from this cluster's"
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
            GossipRefusal::Router => {
                "routers need link version 18: upgrade all members and run `ringlane cluster \
                 finalize`"
            }
        }
    }

    /// The reason with this number on the wire.
    pub fn from_wire(number: u8) -> Option<Self> {
        use GossipRefusal::*;
        let all =
            [Cluster, Parameters, Key, Replay, NotListed, IdInUse, Version, ClusterId, Router];
        all.into_iter().find(|reason| *reason as u8 == number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_values_that_differ_are_recovered_from_the_digests() {
        let (ring, alone) = (RingParameters::default(), Replication::default());
        let reported =
            |theirs| ClusterFingerprint::new("a", ring, alone).differences(&theirs, ring, alone);
        let two = ClusterFingerprint::new(
            "a",
            RingParameters { replicas: 2, ..ring },
            Replication::new(2, 2, 1).unwrap(),
        );
        assert_eq!(
            reported(two).unwrap(),
            "--replicas is 1 here and 2 in the cluster; --write-quorum is 1 here and 2 in the cluster"
        );
        let points =
            ClusterFingerprint::new("a", RingParameters { points_per_weight: 7, ..ring }, alone);
        let text = reported(points.pinning(Databases::from_bits(2))).unwrap();
        assert!(
            text.ends_with(
                "7 in the cluster; --pinned-databases is none here and 1 in the cluster"
            ),
            "{text}"
        );
    }
}
