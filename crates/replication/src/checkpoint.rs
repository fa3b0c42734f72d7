//! What a replica stores beside its keys: after each change in its journal, in each snapshot,
//! and in its warm-restart memory.

use std::ops::Range;
use std::sync::Arc;

use crate::protocol::Progress;
use ringlane_cluster::message::behind_length;
use ringlane_cluster_types::flushed::DelayedFlushes;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::recovery_metadata::{CHECKPOINT_SIGNATURE, RecoveryMetadata};
use ringlane_cluster_types::term::NodeId;
use ringlane_config::Config;
use ringlane_journal::{JournalLayout, JournalRecord, JournalRecords, JournalReplay};
use ringlane_ring::{ArcIndex, Arcs, KeyPoints, KeySet};
use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};

mod placement;
pub(crate) mod provisional;

pub use provisional::ProvisionalWrites;

/// Where the keys of a standalone node stand: below every entry, and above keys that are incomplete.
pub(crate) const ADOPTED: Position = Position { term: 0, index: 1 };

/// Begins the delayed flushes, which may follow a checkpoint of several groups. Release 0.3.0 ignores them.
const FLUSHES_SIGNATURE: &[u8] = b"rl-flushes-1";

/// The optional parts of an encoded checkpoint.
const HAS_DEFINITIONS: u8 = 1;
const HAS_SEVERAL_GROUPS: u8 = 2;
const HAS_POINTS: u8 = 4;
const HAS_WRITE_QUORUM: u8 = 8;

/// How the cluster of a node with this `config` maps keys to points.
pub(crate) fn key_points(config: &Config) -> KeyPoints {
    let cluster = config.cluster.as_ref().expect("only a cluster replicates");
    KeyPoints { hash: cluster.ring().hash, pinned: config.databases_on_one_core() }
}

/// Where a replica's stored data stands.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    /// The cluster whose log the progress refers to.
    pub(crate) lineage: u64,
    /// They cover the ring, in the order of their arcs.
    pub(crate) groups: Vec<GroupCheckpoint>,
    /// Which keys those arcs have; `None` in a store.
    pub(crate) points: Option<KeyPoints>,
    /// The fewest nodes that may hold a committed entry. After a restart with a higher `--write-quorum`, this
    /// is the former one until all groups have settled.
    pub(crate) write_quorum: Option<u8>,
    /// The time of the log. Loading must expire no key that was alive then.
    pub time: Instant,
    /// `None` in the journal, which has records for these.
    pub definitions: Option<Definitions>,
    /// What the cluster manager needs after a restart.
    pub metadata: Option<RecoveryMetadata>,
    /// Those of a sharded store. A store has them in its definitions.
    pub(crate) delayed_flushes: DelayedFlushes,
    /// Those of a sharded store that syncs every write.
    pub(crate) provisional: ProvisionalWrites,
    /// The checkpoint before [`Self::place_again`]. It is the one that is stored until the node has joined the new
    /// cluster, so that a start with a wrong setting can be undone.
    pub(crate) former: Option<Arc<Self>>,
}

/// Where an encoded checkpoint has the parts that the write-ahead log patches.
pub(crate) struct Offsets {
    pub(crate) time: usize,
    /// The space for further provisional writes.
    pub(crate) free: Range<usize>,
}

/// Where the stored keys of one group stand.
#[derive(Clone, Debug)]
pub(crate) struct GroupCheckpoint {
    pub(crate) arcs: Arcs,
    /// What the data holds of the group's log.
    pub(crate) progress: Progress,
    /// The nodes that may hold entries, as far as the replica knew.
    pub(crate) holders: Vec<NodeId>,
}

impl GroupCheckpoint {
    /// That of a group of all keys, whose holders are unknown.
    pub(crate) fn whole(progress: Progress) -> Self {
        Self { arcs: Arcs::whole(), progress, holders: Vec::new() }
    }

    fn write_with(&self, put_progress: impl FnOnce(&Self, &mut Vec<u8>), out: &mut Vec<u8>) {
        put_progress(self, out);
        NodeId::write_list(&self.holders, out);
    }

    fn read(arcs: Arcs, reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self { arcs, progress: Progress::read(reader)?, holders: NodeId::read_list(reader)? })
    }
}

/// The state of a group apart from its keys, in a fixed size.
#[derive(Clone, Copy, Debug)]
pub struct Definitions {
    /// The database numbers and the delayed flushes.
    pub layout: JournalLayout,
    pub(crate) next_version: u64,
    /// Identifies the function libraries, which have a file of their own.
    pub(crate) library_digest: u64,
}

impl Default for Checkpoint {
    /// The checkpoint of a node without data, which may have had some before.
    fn default() -> Self {
        Self {
            lineage: 0,
            groups: vec![GroupCheckpoint::whole(Progress::LOST)],
            points: None,
            write_quorum: None,
            time: Instant::default(),
            definitions: None,
            metadata: None,
            delayed_flushes: DelayedFlushes::default(),
            provisional: ProvisionalWrites::new(),
            former: None,
        }
    }
}

impl Checkpoint {
    /// Why a node refuses to start with keys that have no checkpoint.
    pub const MISSING: &str = "the stored data was not written by the replicated log of a cluster \
        with a leader: start it with its former settings and snapshots, stop it with SIGTERM, and \
        remove its warm-restart memory; then use the snapshot of a standalone node as it is, or \
        combine those of a cluster with `ringlane snapshot merge`";

    /// Why a node of another kind of cluster refuses to start with keys that have one.
    pub const UNEXPECTED: &str = "the stored data belongs to a cluster with a leader or with \
        several groups: start the node with its former quorums and, for a leader, \
        --pinned-databases all, or move the data away";

    /// The checkpoint with which a new cluster adopts the keys of a standalone node.
    pub fn adopting(metadata: RecoveryMetadata, layout: JournalLayout, next_version: u64) -> Self {
        Self {
            lineage: metadata.lineage,
            groups: vec![GroupCheckpoint::whole(Progress {
                fallback: Some(ADOPTED),
                ..Progress::LOST
            })],
            points: None,
            write_quorum: None,
            time: metadata.current_until,
            definitions: Some(Definitions { layout, next_version, library_digest: 0 }),
            metadata: Some(metadata),
            delayed_flushes: DelayedFlushes::default(),
            provisional: ProvisionalWrites::new(),
            former: None,
        }
    }

    /// Records the ids of the cluster's members from after this checkpoint. Each may have become a replica.
    pub fn add_holders(&mut self, ids: &[Arc<str>]) {
        for GroupCheckpoint { holders, .. } in &mut self.groups {
            holders.extend(ids.iter().map(|id| NodeId::from(NodeKey::of(id))));
            holders.sort_unstable();
            holders.dedup();
        }
    }

    /// Whether it is from a cluster with several groups, and not from one with a leader.
    pub fn is_of_groups(&self) -> bool {
        self.metadata.as_ref().is_some_and(RecoveryMetadata::is_of_groups)
    }

    /// With several groups, the keys of which the data of `others` has a later state.
    pub fn superseded_by<'c>(&self, others: impl Iterator<Item = &'c Self>) -> Option<KeySet> {
        let points = self.points?;
        let mut parts = Vec::new();
        let index = ArcIndex::new(self.groups.iter().map(|group| &group.arcs));
        for other in others.filter(|it| it.lineage == self.lineage).flat_map(|it| &it.groups) {
            let behind = index
                .overlapping(&other.arcs)
                .map(|at| &self.groups[at])
                .filter(|own| own.progress.keys() < other.progress.keys());
            parts.extend(behind.map(|own| own.arcs.intersection(&other.arcs)));
        }
        Some(KeySet { points, arcs: Arcs::union(&parts) })
    }

    /// Whether the keys of any group are at a position of its log.
    pub fn has_position(&self) -> bool {
        self.groups.iter().any(|group| group.progress.data.is_some())
    }

    /// Whether the keys of any group are of one moment, at a position or as a fallback.
    pub fn has_keys(&self) -> bool {
        self.groups.iter().any(|group| group.progress.keys().is_some())
    }

    /// Changes what the data holds of each group's log.
    pub fn change_progress(&mut self, change: impl Fn(Progress) -> Progress) {
        self.groups.iter_mut().for_each(|group| group.progress = change(group.progress));
    }

    /// Drops the delayed flushes and the provisional writes. A backup must not change itself when it is restored.
    pub fn drop_pending_changes(&mut self) {
        self.provisional.clear();
        self.delayed_flushes = DelayedFlushes::default();
    }

    /// Whether the keys are still those that were [adopted](Self::adopting).
    pub fn is_adopted(&self) -> bool {
        self.groups.iter().all(|group| group.progress.fallback == Some(ADOPTED))
    }

    /// The last checkpoint of a replayed log, or else that of its snapshot.
    pub fn of(replay: &JournalReplay) -> Option<Self> {
        Self::decode(replay.marks.get(&0)?)
    }

    /// Whether stored metadata is that of a node without the replicated log.
    pub fn is_foreign(metadata: &[u8]) -> bool {
        !metadata.is_empty() && !metadata.starts_with(CHECKPOINT_SIGNATURE)
    }

    /// Decodes stored metadata, if it is a checkpoint.
    pub fn decode(metadata: &[u8]) -> Option<Self> {
        Self::read(&mut Reader::new(metadata.strip_prefix(CHECKPOINT_SIGNATURE)?)).ok()
    }

    /// The bytes to store.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write_as(
            |group, out| group.progress.write(out),
            self.definitions.as_ref(),
            &mut bytes,
        );
        bytes
    }

    /// Appends the checkpoint, with another progress for each group and with other definitions.
    pub(crate) fn write_as(
        &self,
        put_progress: impl FnMut(&GroupCheckpoint, &mut Vec<u8>),
        definitions: Option<&Definitions>,
        out: &mut Vec<u8>,
    ) -> Offsets {
        match &self.former {
            Some(former) => former.write(|group, out| group.progress.write(out), definitions, out),
            None => self.write(put_progress, definitions, out),
        }
    }

    fn write(
        &self,
        mut put_progress: impl FnMut(&GroupCheckpoint, &mut Vec<u8>),
        definitions: Option<&Definitions>,
        out: &mut Vec<u8>,
    ) -> Offsets {
        let (first, others) = self.groups.split_first().expect("the groups cover the ring");
        out.put(CHECKPOINT_SIGNATURE);
        out.put_u64(self.lineage);
        first.write_with(&mut put_progress, out);
        let time_offset = out.len();
        out.put_u64(self.time.as_millis());
        let several = if others.is_empty() { 0 } else { HAS_SEVERAL_GROUPS };
        out.put_u8(
            definitions.map_or(0, |_| HAS_DEFINITIONS)
                | several
                | self.points.map_or(0, |_| HAS_POINTS)
                | self.write_quorum.map_or(0, |_| HAS_WRITE_QUORUM),
        );
        if !others.is_empty() {
            first.arcs.write(out);
            out.put_u32(others.len() as u32);
        }
        for group in others {
            group.arcs.write(out);
            group.write_with(&mut put_progress, out);
        }
        self.points.into_iter().for_each(|points| points.write(out));
        out.extend(self.write_quorum);
        definitions.into_iter().for_each(|definitions| definitions.write(out));
        self.metadata.iter().for_each(|metadata| metadata.write(out));
        let free = match self.is_of_groups() {
            true => provisional::put_section(&self.provisional, out),
            false => 0..0,
        };
        if self.is_of_groups() && self.delayed_flushes.next_due().is_some() {
            out.put(FLUSHES_SIGNATURE);
            self.delayed_flushes.write(out);
        }
        Offsets { time: time_offset, free }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let lineage = reader.u64()?;
        let mut groups = vec![GroupCheckpoint::read(Arcs::whole(), reader)?];
        let time = Instant::from_millis(reader.u64()?);
        let parts = reader.u8()?;
        if parts & HAS_SEVERAL_GROUPS != 0 {
            groups[0].arcs = Arcs::read(reader)?;
            for _ in 0..reader.u32()? {
                groups.push(GroupCheckpoint::read(Arcs::read(reader)?, reader)?);
            }
        }
        let arcs = groups.iter().map(|group| &group.arcs);
        if !arcs.clone().is_sorted() || !Arcs::whole().is_divided_into(arcs) {
            return Err(CodecError::Unknown);
        }
        let mut checkpoint = Self {
            lineage,
            groups,
            time,
            points: (parts & HAS_POINTS != 0).then(|| KeyPoints::read(reader)).transpose()?,
            write_quorum: (parts & HAS_WRITE_QUORUM != 0).then(|| reader.u8()).transpose()?,
            definitions: (parts & HAS_DEFINITIONS != 0)
                .then(|| Definitions::read(reader))
                .transpose()?,
            metadata: (reader.left() > 0).then(|| RecoveryMetadata::read(reader)).transpose()?,
            ..Self::default()
        };
        let mut rest = reader.rest();
        checkpoint.provisional = provisional::take_section(&mut rest)?;
        if let Some(bytes) = rest.strip_prefix(FLUSHES_SIGNATURE) {
            checkpoint.delayed_flushes = DelayedFlushes::read(&mut Reader::new(bytes))?;
        }
        Ok(checkpoint)
    }
}

impl Definitions {
    fn write(&self, out: &mut Vec<u8>) {
        behind_length(out, |out| JournalRecord::Layout(self.layout).put(out));
        out.put_u64(self.next_version);
        out.put_u64(self.library_digest);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let Some(Ok(JournalRecord::Layout(layout))) = JournalRecords::new(reader.long()?).next()
        else {
            return Err(CodecError::Unknown);
        };
        Ok(Self { layout, next_version: reader.u64()?, library_digest: reader.u64()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_cluster_types::link::GROUPS_VERSION;
    use ringlane_cluster_types::version::Version;
    use ringlane_types::key::{Database, Databases};

    /// Database 0, issued at version 7 and due after 9 ms. These bytes never change.
    const FLUSHES_1: &[u8] = b"rl-flushes-1\0\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0";

    #[test]
    fn delayed_flushes_follow_an_unchanged_checkpoint() {
        let founder = RecoveryMetadata::of_founder(1, "a", Instant::default());
        let metadata = Some(RecoveryMetadata { link_version: GROUPS_VERSION, ..founder });
        let stored =
            [&Checkpoint { metadata, ..Checkpoint::default() }.encode(), FLUSHES_1].concat();
        let checkpoint = Checkpoint::decode(&stored).unwrap();
        let expected = DelayedFlushes::of(
            Databases::only(Database::FIRST),
            Version(7),
            Instant::from_millis(9),
        );
        assert_eq!(checkpoint.delayed_flushes, expected);
        assert_eq!(checkpoint.encode(), stored);
    }
}
