//! The mark that follows each change in the write-ahead log of a replica.

use ringlane_cluster::recovery_metadata::RecoveryMetadata;
use ringlane_journal::JournalReplay;
use ringlane_replication::{NodeId, Progress};
use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// Distinguishes a checkpoint from the marks of other nodes.
const SIGNATURE: &[u8] = b"rl-log-0";

/// Where a replica's stored data stands.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    /// The cluster whose log the progress refers to.
    pub(super) lineage: u64,
    pub(super) progress: Progress,
    /// The nodes of the last term that the replica knew.
    pub(super) holders: Vec<NodeId>,
    /// The time of the log. A replay must expire no key that was alive then.
    pub time: Instant,
    /// What the cluster manager needs after a restart.
    pub metadata: Option<RecoveryMetadata>,
}

impl Default for Checkpoint {
    /// The checkpoint of a node without data, which may have had some before.
    fn default() -> Self {
        let (lineage, holders, time, metadata) = Default::default();
        Self { lineage, progress: Progress::LOST, holders, time, metadata }
    }
}

impl Checkpoint {
    /// The last checkpoint of a replayed log.
    pub fn of(replay: &JournalReplay) -> Option<Self> {
        Self::read(&mut Reader::new(replay.marks.get(&0)?.strip_prefix(SIGNATURE)?)).ok()
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.put(SIGNATURE);
        out.put_u64(self.lineage);
        self.progress.write(out);
        NodeId::write_list(&self.holders, out);
        out.put_u64(self.time.as_millis());
        self.metadata.iter().for_each(|metadata| metadata.write(out));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self {
            lineage: reader.u64()?,
            progress: Progress::read(reader)?,
            holders: NodeId::read_list(reader)?,
            time: Instant::from_millis(reader.u64()?),
            metadata: (reader.left() > 0).then(|| RecoveryMetadata::read(reader)).transpose()?,
        })
    }
}
