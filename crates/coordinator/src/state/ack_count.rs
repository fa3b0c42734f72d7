//! Ack counts for Redis' WAIT: counts the replicas that hold a previously acknowledged write.
//!
//! A write is acknowledged once its quorum has it. Later acknowledgements are not counted, because
//! that would add a cost to every write. Instead the replicas are queried again, as for a read, and
//! lagging replicas are repaired. A replica counts if its record is not older than the *floor*, a
//! version that includes the write.
//!
//! Among replicas that intersect every write quorum, the newest record is such a floor. If the
//! write quorum is a minority, too few replicas may be alive for that, so the core then remembers
//! the versions of the latest writes.

use super::operation::Task;
use ringlane_cluster_types::version::Version;
use ringlane_ring::REPLICAS_MAX;
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::request::{Operation as Command, Response};

/// Latest writes whose versions a core remembers, at most.
const WRITES_KEPT: usize = 4096;

/// An ack count request, or its result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AckCount {
    /// A version that includes the write; [`Version::NONE`] if none is known. A retry passes the
    /// floor of the previous result, so that later writes by other clients do not raise it.
    pub floor: Version,
    /// How many replicas are enough, or how many hold the write.
    pub replicas: u8,
}

impl AckCount {
    pub(crate) fn to_bytes(self) -> [u8; 9] {
        let mut bytes = [self.replicas; 9];
        bytes[..8].copy_from_slice(&self.floor.0.to_le_bytes());
        bytes
    }

    /// Decodes an ack count. Malformed input from another node yields the default.
    fn from_bytes(bytes: &[u8]) -> Self {
        match bytes.split_first_chunk() {
            Some((floor, &[replicas])) if usize::from(replicas) <= REPLICAS_MAX => {
                Self { floor: Version(u64::from_le_bytes(*floor)), replicas }
            }
            _ => Self::default(),
        }
    }

    /// Decodes a coordinator's response. If the ack count failed, no replica is known to hold the
    /// write.
    pub fn replied_by(response: &Response<'_>) -> Self {
        match response {
            Response::Data(EncodedResp(bytes)) => Self::from_bytes(bytes),
            _ => Self::default(),
        }
    }

    pub(crate) fn asked_by(task: &Task) -> Self {
        match codec::decode_request(&task.request).map(|request| request.operation) {
            Ok(Command::Call(call)) => Self::from_bytes(call.arguments.0),
            _ => unreachable!("its kind says what it is"),
        }
    }
}

/// The versions of the latest writes of this node's clients, by the hash of their key. A later
/// write overwrites an earlier one in the same slot.
#[derive(Debug, Default)]
pub(crate) struct LatestWrites(Vec<(u64, Version)>);

impl LatestWrites {
    pub(crate) fn record(&mut self, hash: u64, version: Version) {
        self.0.resize(WRITES_KEPT, (0, Version::NONE));
        let (held, newest) = &mut self.0[Self::place(hash)];
        *newest = if *held == hash { version.max(*newest) } else { version };
        *held = hash;
    }

    pub(crate) fn version(&self, hash: u64) -> Version {
        let found = self.0.get(Self::place(hash)).filter(|(held, _)| *held == hash);
        found.map_or(Version::NONE, |(_, version)| *version)
    }

    fn place(hash: u64) -> usize {
        (hash >> 16) as usize % WRITES_KEPT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_census_counts_no_replica() {
        let ack_count = AckCount { floor: Version(0x0102_0304_0506_0708), replicas: 3 };
        assert_eq!(
            AckCount::replied_by(&Response::Data(EncodedResp(&ack_count.to_bytes()))),
            ack_count
        );
        let too_many = AckCount { replicas: 200, ..ack_count }.to_bytes();
        for wrong in [&b""[..], b"-ERR something\r\n", &too_many] {
            assert_eq!(AckCount::replied_by(&Response::Data(EncodedResp(wrong))).replicas, 0);
        }
        assert_eq!(AckCount::replied_by(&Response::Uncertain).replicas, 0);
    }

    #[test]
    fn a_version_is_never_told_of_another_key_nor_replaced_by_an_older_one() {
        let mut writes = LatestWrites::default();
        assert_eq!(writes.version(1), Version::NONE);
        writes.record(1, Version(7));
        writes.record(1, Version(5));
        assert_eq!((writes.version(1), writes.version(2)), (Version(7), Version::NONE));
        writes.record(2, Version(6));
        assert_eq!((writes.version(1), writes.version(2)), (Version::NONE, Version(6)));
    }
}
