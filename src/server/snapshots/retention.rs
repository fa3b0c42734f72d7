//! Decides which snapshots may be deleted.
//!
//! Only snapshots that the node has loaded or written completely, and their readable predecessors,
//! count toward `--snapshot-keep`. Any other snapshot is preserved in `set-aside/` for the operator
//! before it is deleted.

use std::path::Path;

use crate::server::node::Node;
use crate::server::stored_data;
use ringlane_sys::snapshot_directory::{Generation, SnapshotDirectory, generations};

/// The snapshots that the node's items are known to supersede.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The number of the newest such snapshot at startup.
    base: u64,
    /// The snapshots that this process has written and not yet deleted.
    written: Vec<Generation>,
}

impl Retention {
    /// Records that the node has started from the snapshot `number` or from later data.
    pub(super) fn trust_through(&mut self, number: u64) {
        self.base = number;
    }

    /// Records that the node has written the snapshot at `path`.
    pub(super) fn record_written(&mut self, path: &Path) {
        self.written.retain(|it| it.path.exists());
        self.written.extend(Generation::at(path.to_owned()));
    }

    /// Leaves only the newest `keep` snapshots that count.
    ///
    /// # Errors
    /// A sentence that says why others remain.
    pub(super) fn prune(
        &self,
        node: &Node,
        directory: &SnapshotDirectory,
        keep: usize,
    ) -> Result<(), String> {
        let remove = |old: &Generation| {
            directory
                .remove(old)
                .map_err(|it| format!("cannot remove {}: {it}", old.path.display()))
        };
        let all = generations(directory.path())?;
        all.iter().rev().filter(|it| self.counts(it)).skip(keep).try_for_each(remove)?;
        self.preserve_others(node, directory)?.iter().try_for_each(remove)
    }

    /// Sets aside the snapshots that do not count, and returns them.
    ///
    /// # Errors
    /// A sentence that says why that is impossible.
    pub(super) fn preserve_others(
        &self,
        node: &Node,
        directory: &SnapshotDirectory,
    ) -> Result<Vec<Generation>, String> {
        let mut others = generations(directory.path())?;
        others.retain(|it| !self.counts(it));
        for Generation { path, .. } in &others {
            let reason = format!("{} was not loaded whole", path.display());
            stored_data::preserve(directory.path(), std::slice::from_ref(path), None, &reason)?;
            node.stored.scan(&node.config);
        }
        Ok(others)
    }

    fn counts(&self, snapshot: &Generation) -> bool {
        self.written.contains(snapshot)
            || snapshot.number <= self.base && snapshot.manifest().is_ok()
    }
}
