//! What a replica stores beside its keys: after each change in its write-ahead log, in each snapshot,
//! and in its warm-restart memory.

use std::sync::Arc;

use ringlane_cluster::identity::NodeKey;
use ringlane_cluster::message::behind_length;
use ringlane_cluster::recovery_metadata::{CHECKPOINT_SIGNATURE, RecoveryMetadata};
use ringlane_journal::{JournalLayout, JournalRecord, JournalRecords, JournalReplay};
use ringlane_replication::{NodeId, Position, Progress};
use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// Where the keys of a standalone node stand: below every entry, and above keys that are incomplete.
pub(crate) const ADOPTED: Position = Position { term: 0, index: 1 };

/// Where a replica's stored data stands.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    /// The cluster whose log the progress refers to.
    pub(crate) lineage: u64,
    /// What the data holds of that log.
    pub progress: Progress,
    /// The nodes that may hold entries, as far as the replica knew.
    pub(crate) holders: Vec<NodeId>,
    /// The time of the log. Loading must expire no key that was alive then.
    pub time: Instant,
    /// `None` in the write-ahead log, which has records for these.
    pub definitions: Option<Definitions>,
    /// What the cluster manager needs after a restart.
    pub metadata: Option<RecoveryMetadata>,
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
        let (lineage, holders, time, definitions, metadata) = Default::default();
        Self { lineage, progress: Progress::LOST, holders, time, definitions, metadata }
    }
}

impl Checkpoint {
    /// Why a node refuses to start with keys that have no checkpoint.
    pub const MISSING: &str = "the stored data was not written by the replicated log, which a cluster \
        with a leader runs: start it with its former settings and snapshots, stop it with SIGTERM, and \
        remove its warm-restart memory; then use the snapshot of a standalone node as it is, or \
        combine those of a cluster with `ringlane snapshot merge`";

    /// Why a node of another kind of cluster refuses to start with keys that have one.
    pub const UNEXPECTED: &str = "the stored data belongs to a cluster with a leader: start the node \
        with --pinned-databases all and its former quorums, or move the data away";

    /// The checkpoint with which a new cluster adopts the keys of a standalone node.
    pub fn adopting(metadata: RecoveryMetadata, layout: JournalLayout, next_version: u64) -> Self {
        Self {
            lineage: metadata.lineage,
            progress: Progress { fallback: Some(ADOPTED), ..Progress::LOST },
            holders: Vec::new(),
            time: metadata.current_until,
            definitions: Some(Definitions { layout, next_version, library_digest: 0 }),
            metadata: Some(metadata),
        }
    }

    /// Records the ids of the cluster's members from after this checkpoint. Each may have become a replica.
    pub fn add_holders(&mut self, ids: &[Arc<str>]) {
        self.holders.extend(ids.iter().map(|id| NodeId::from(NodeKey::of(id))));
        self.holders.sort_unstable();
        self.holders.dedup();
    }

    /// Whether the keys are still those that were [adopted](Self::adopting).
    pub fn is_adopted(&self) -> bool {
        self.progress.fallback == Some(ADOPTED)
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
        self.write_as(self.progress, self.definitions.as_ref(), &mut bytes);
        bytes
    }

    /// Appends the checkpoint with two of its fields replaced.
    pub(crate) fn write_as(
        &self,
        progress: Progress,
        definitions: Option<&Definitions>,
        out: &mut Vec<u8>,
    ) {
        out.put(CHECKPOINT_SIGNATURE);
        out.put_u64(self.lineage);
        progress.write(out);
        NodeId::write_list(&self.holders, out);
        out.put_u64(self.time.as_millis());
        out.put_u8(definitions.is_some().into());
        definitions.into_iter().for_each(|definitions| definitions.write(out));
        self.metadata.iter().for_each(|metadata| metadata.write(out));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self {
            lineage: reader.u64()?,
            progress: Progress::read(reader)?,
            holders: NodeId::read_list(reader)?,
            time: Instant::from_millis(reader.u64()?),
            definitions: (reader.u8()? != 0).then(|| Definitions::read(reader)).transpose()?,
            metadata: (reader.left() > 0).then(|| RecoveryMetadata::read(reader)).transpose()?,
        })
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
