//! Recovery metadata: saved with a node's data, so that a later process can decide whether the data
//! is safe to use.
//!
//! Old values are harmless, since newer values override them. The danger is a deleted value whose
//! tombstone no node has any more. Two times therefore decide: the time up to which the data has
//! received all deletions, and the time since which its tombstones are complete. Data may be merged
//! with other data if it was still current when the other data's tombstones begin.
//!
//! Rejected alternative: the data's wall-clock age. The age says nothing about tombstones that were
//! dropped early, and would empty a cluster that was switched off for a night.

use std::sync::Arc;
use std::time::Duration;

use crate::flushed::Flushed;
use crate::link::{VERSION, VERSION_MIN, has_groups};
use crate::quorum::Replication;
use crate::version::{CLOCKS_DIFFER_MAX, Version};
use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// Begins what a replica of the log stores instead, and ends with the version of that format.
pub const CHECKPOINT_SIGNATURE: &[u8] = b"rl-log-1";

/// Data may hold versions that were issued this long after its recovery metadata was last written.
const UNRECORDED_MAX: Duration = Duration::from_secs(2);

/// The metadata that is saved with the data of a core or a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryMetadata {
    /// The lineage of the data's cluster.
    pub lineage: u64,
    /// The id of the node that held the data; empty if the data is incomplete.
    pub node: Arc<str>,
    /// The ids of all nodes that may have held acknowledged writes, sorted.
    pub members: Vec<Arc<str>>,
    /// The data may have missed deletions after this time.
    pub current_until: Instant,
    /// Tombstones that arrived before this time may be missing, here or anywhere in the cluster.
    pub horizon: Instant,
    /// The flushes that the node knew of.
    pub flushed: Flushed,
    /// The newest version that the node had issued or seen.
    pub newest: Version,
    /// The link version of the cluster's roster, with which a full restart continues.
    pub link_version: u16,
}

/// The tombstones that data lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TombstoneGap {
    /// Tombstones that arrived before this time may be missing.
    pub horizon: Instant,
    /// Up to when the data was current.
    pub ended: Instant,
}

impl RecoveryMetadata {
    /// The metadata of keys as of `time`, with which `node` begins the cluster `lineage`.
    pub fn of_founder(lineage: u64, node: &str, time: Instant) -> Self {
        Self {
            lineage,
            node: node.into(),
            members: vec![node.into()],
            current_until: time,
            horizon: Instant::default(),
            flushed: Flushed::NOTHING,
            newest: Version::NONE,
            link_version: VERSION,
        }
    }

    /// Whether the data is from a cluster that runs several groups.
    pub fn is_of_groups(&self) -> bool {
        has_groups(self.link_version)
    }

    /// Whether this data may hold keys that are deleted in `other`, and have no tombstones there.
    pub fn is_outdated_by(&self, other: &Self) -> bool {
        self.current_until < other.lost_tombstones_until()
    }

    /// A node that was cut off never had the tombstones of that period, so it lost none.
    pub fn lost_tombstones_until(&self) -> Instant {
        self.horizon.min(self.current_until)
    }

    /// Marks the data as incomplete, so that it does not count as its node's data in a full
    /// restart.
    pub fn mark_partial(&mut self) {
        self.node = Arc::default();
    }

    /// Records the loss of a core's data, given its newest tombstone. Other cores hold other keys
    /// and are unaffected, but other nodes may now hold keys that only this core knew as deleted.
    pub fn lose_core(&mut self, newest_tombstone: Version, replication: Replication) {
        self.mark_partial();
        // In a strict cluster others have the tombstones too, and are waited for.
        if !replication.is_strict() {
            self.horizon =
                self.horizon.max(newest_tombstone.instant().after(Duration::from_millis(1)));
        }
    }

    /// Combines the metadata of two data sets; `None` if they belong to different clusters.
    pub fn and(mut self, other: &Self) -> Option<Self> {
        if self.node != other.node {
            self.mark_partial();
        }
        self.members.extend_from_slice(&other.members);
        self.members.sort_unstable();
        self.members.dedup();
        self.current_until = self.current_until.min(other.current_until);
        self.horizon = self.horizon.max(other.horizon);
        self.flushed.add(&other.flushed);
        self.newest = self.newest.max(other.newest);
        self.link_version = self.link_version.max(other.link_version);
        (self.lineage == other.lineage).then_some(self)
    }

    /// An upper bound of the versions in the data.
    pub fn version_bound(&self) -> Version {
        Version::at(self.newest.max(self.flushed.newest()).instant().after(UNRECORDED_MAX))
    }

    /// The latest time that the data mentions.
    pub fn latest_time(&self) -> Instant {
        let newest = self.newest.max(self.flushed.newest()).instant().after(UNRECORDED_MAX);
        newest.max(self.current_until).max(self.horizon)
    }

    /// Whether the data is so far ahead of `now` that no node would accept its versions.
    pub fn is_ahead_of(&self, now: Instant) -> bool {
        self.latest_time() > now.after(CLOCKS_DIFFER_MAX)
    }

    /// Appends the metadata to a message or a file.
    pub fn write(&self, out: &mut impl Writer) {
        let times = [self.current_until, self.horizon].map(Instant::as_millis);
        [self.lineage, times[0], times[1], self.newest.0].into_iter().for_each(|n| out.put_u64(n));
        self.flushed.write(out);
        out.put_short(self.node.as_bytes());
        out.put_u16(self.members.len() as u16);
        self.members.iter().for_each(|id| out.put_short(id.as_bytes()));
        // Only snapshot 3, log 2 and memory 3 have this field, and only after link version 17.
        if self.link_version > VERSION_MIN {
            out.put_u16(self.link_version);
        }
    }

    /// Reads what [`RecoveryMetadata::write`] has written. Nothing may follow it.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let lineage = reader.u64()?;
        let [current_until, horizon] = [reader.u64()?, reader.u64()?].map(Instant::from_millis);
        let newest = Version(reader.u64()?);
        let flushed = Flushed::read(reader)?;
        let node = str::from_utf8(reader.short()?).map_err(|_| CodecError::Unknown)?.into();
        let members = (0..reader.u16()?).map(|_| reader.text().map(Arc::from));
        let members = members.collect::<Result<_, _>>()?;
        let link_version = if reader.left() == 0 { VERSION_MIN } else { reader.u16()? };
        if link_version < VERSION_MIN {
            return Err(CodecError::Unknown);
        }
        Ok(Self { lineage, node, members, current_until, horizon, flushed, newest, link_version })
    }
}

#[cfg(test)]
mod tests {
    use ringlane_seeded::prelude::*;

    use super::*;
    use ringlane_types::key::Databases;

    /// That of `node` among `members`, at these seconds.
    fn recovery_metadata(
        node: &str,
        members: &[&str],
        horizon: u64,
        until: u64,
    ) -> RecoveryMetadata {
        let [horizon, current_until] = [horizon, until].map(|s| Instant::from_millis(s * 1000));
        RecoveryMetadata {
            lineage: 7,
            node: node.into(),
            members: members.iter().map(|id| Arc::from(*id)).collect(),
            current_until,
            horizon,
            flushed: Flushed::of(Databases::ALL, Version::at(horizon)),
            newest: Version::at(current_until),
            link_version: crate::link::VERSION,
        }
    }

    #[test]
    fn data_of_several_cores_is_as_old_as_the_oldest_and_knows_what_any_knew() {
        let (one, other) = (
            recovery_metadata("a", &["a", "c"], 10, 90),
            recovery_metadata("a", &["a", "b"], 20, 100),
        );
        let both = RecoveryMetadata {
            newest: other.newest,
            ..recovery_metadata("a", &["a", "b", "c"], 20, 90)
        };
        assert_eq!(one.clone().and(&other), Some(both));
        assert_eq!(one.and(&RecoveryMetadata { lineage: 8, ..other }), None);
    }

    #[test]
    fn data_from_the_future_is_recognized() {
        let data = recovery_metadata("a", &["a"], 0, 100);
        assert!(data.version_bound() > data.newest);
        assert!(!data.is_ahead_of(Instant::from_millis(90_000)));
        assert!(data.is_ahead_of(Instant::from_millis(60_000)));
        let endless = RecoveryMetadata { newest: Version(u64::MAX), ..data };
        assert!(endless.is_ahead_of(Instant::from_millis(90_000)));
    }

    #[test]
    fn it_survives_its_bytes() {
        for (node, link_version) in [("a", 17), ("a", 18), ("", 18)] {
            let (data, mut bytes) = (recovery_metadata(node, &["a", "größe"], 10, 90), Vec::new());
            let data = RecoveryMetadata { link_version, ..data };
            data.write(&mut bytes);
            assert_eq!(RecoveryMetadata::read(&mut Reader::new(&bytes)), Ok(data));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_taken_without_panic(bytes: Vec<u8>) {
            let _ = RecoveryMetadata::read(&mut Reader::new(&bytes)).map(|it| it.version_bound());
        }
    }
}
