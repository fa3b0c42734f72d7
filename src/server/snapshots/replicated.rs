//! What a node of the replicated log does differently with its snapshots and its write-ahead log.
//!
//! Its replicator writes that log, with a checkpoint after each change. A snapshot only shortens the
//! log: it has no position of its own.

use std::sync::mpsc::RecvTimeoutError;

use super::{LOOK_EVERY, SnapshotWriter};
use crate::server::node::Node;
use ringlane_core::Checkpoint;
use ringlane_journal::{JournalLayout, JournalRecovery};
use ringlane_snapshot::SnapshotManifest;

impl SnapshotWriter {
    /// Reads the time of the last checkpoint, at which the cores are to load the data. A key that has
    /// expired since may be kept alive by an entry that this node has missed.
    pub(super) fn find_log_time(&self, node: &Node) -> Result<(), String> {
        let (Some(shared), Some(directory)) = (&node.replication, &self.journal_directory) else {
            return Ok(());
        };
        let replay = JournalRecovery::plan(directory, None)
            .and_then(|it| it.replay(directory, Default::default(), |_| true, |_| ()))
            .map_err(|error| directory.refusal(&error))?;
        shared.set_log_time(Checkpoint::of(&replay).unwrap_or_default().time);
        Ok(())
    }
}

/// Makes a snapshot's keys load under the database numbers that the log's records have. The log says
/// how clients see those, and the leader when a delayed flush is due.
pub(super) fn keep_database_numbers(manifest: &mut SnapshotManifest) {
    for summary in manifest.files.iter_mut().map(|file| &mut file.summary) {
        JournalLayout { shown: summary.shown, flush_due: summary.flush_due } = Default::default();
    }
}

/// How often the node's data has left the log's order. No snapshot may span such a moment.
pub(super) fn discontinuities(node: &Node) -> u64 {
    let status = node.replication.as_ref().map(|it| it.status().clone()).unwrap_or_default();
    status.full_copies + status.partial_copies + status.store_failures
}

/// Waits until the replicator has handed all changes so far to the write-ahead log, with a checkpoint.
/// False if the node stops first.
pub(super) fn await_checkpoint(node: &Node) -> bool {
    let Some(shared) = &node.replication else { return true };
    let written = shared.request_checkpoint(&node.host);
    while !node.is_stopping() {
        if written.recv_timeout(LOOK_EVERY) != Err(RecvTimeoutError::Timeout) {
            return !node.is_stopping();
        }
    }
    false
}
