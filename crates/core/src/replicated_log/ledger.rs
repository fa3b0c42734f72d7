//! Keeps a node's checkpoint, and writes it to the write-ahead log after the changes of any group.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use crate::checkpoint::{Checkpoint, GroupCheckpoint};
use crate::node::SharedNode;
use crate::shared_journal::SharedJournal;
use crate::shared_replication::{GroupKey, REPLICATOR_CORE, SharedReplication};
use ringlane_config::Fsync;
use ringlane_journal::{JournalLane, JournalRecord, JournalTurn};
use ringlane_replication::Progress;
use ringlane_types::time::Instant;

/// What the stores of all groups share.
pub(super) struct Ledger {
    /// As of the last change that has been applied.
    checkpoint: Checkpoint,
    /// Grows with each change of the checkpoint, and of what the shards may hold beyond it.
    pub(super) revision: u64,
    /// A snapshot is about to begin, so the cores get no further round.
    pub(super) is_paused: bool,
    disk: Option<Disk>,
}

struct Disk {
    journal: Arc<SharedJournal>,
    lane: JournalLane,
    shared: Arc<SharedReplication>,
}

impl Ledger {
    pub(super) fn new(
        checkpoint: Checkpoint,
        node: &SharedNode,
        shared: &Arc<SharedReplication>,
    ) -> Self {
        let disk = |journal| Disk { journal, lane: Default::default(), shared: shared.clone() };
        Self { checkpoint, revision: 0, is_paused: false, disk: node.journal.clone().map(disk) }
    }

    pub(super) fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    pub(super) fn group(&self, key: GroupKey) -> &GroupCheckpoint {
        &self.checkpoint.groups[self.row_of(key)]
    }

    fn row_of(&self, key: GroupKey) -> usize {
        let found = self.checkpoint.groups.binary_search_by_key(&key, |it| it.arcs.first());
        found.expect("each group has a row")
    }

    /// Changes what is stored beside the data.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut Checkpoint)) {
        change(&mut self.checkpoint);
        self.persist(Vec::new());
    }

    /// Like [`Self::change`], for one group.
    pub(super) fn change_group(
        &mut self,
        key: GroupKey,
        change: impl FnOnce(&mut GroupCheckpoint),
    ) {
        let row = self.row_of(key);
        self.change(|it| change(&mut it.groups[row]));
    }

    /// Records that the shards hold this `progress` of a group. Its records have to be persisted next.
    pub(super) fn advance(&mut self, key: GroupKey, progress: Progress, time: Instant) {
        let row = self.row_of(key);
        (self.checkpoint.groups[row].progress, self.checkpoint.time) = (progress, time);
    }

    /// Hands records and the checkpoint to the write-ahead log. Returns the position to wait for.
    pub(super) fn persist(&mut self, mut records: Vec<u8>) -> u64 {
        self.revision += 1;
        let Some(Disk { journal, lane, shared }) = &mut self.disk else { return 0 };
        let (syncs, is_doubtful) =
            (journal.config.fsync == Fsync::Always, shared.needs_snapshot.load(SeqCst));
        let on_disk = |&GroupCheckpoint { progress, .. }: &GroupCheckpoint| {
            let progress = if syncs { progress } else { progress.without_unsynced() };
            if is_doubtful { progress.as_fallback() } else { progress }
        };
        let mut mark = Vec::new();
        self.checkpoint.write_as(on_disk, None, &mut mark);
        JournalRecord::Mark(&mark).put(&mut records);
        journal.append(lane, &JournalTurn { records: &records, ..JournalTurn::default() });
        if syncs { journal.queue.handed() } else { 0 }
    }

    /// Whether the disk does not keep up.
    pub(super) fn is_full(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.journal.is_full())
    }

    /// The position up to which the write-ahead log is synced. The core is woken for the next.
    pub(super) fn await_sync(&self) -> u64 {
        self.disk.as_ref().map_or(0, |disk| disk.journal.await_sync(REPLICATOR_CORE as usize))
    }
}
