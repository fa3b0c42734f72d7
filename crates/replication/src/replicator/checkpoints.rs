//! Gives a checkpoint to each copy of a node's shards that has no journal behind it: its
//! snapshots, and its warm-restart memory.

use std::sync::mpsc::Sender;

use super::groups::Groups;
use super::storage::ledger::Ledger;
use crate::checkpoint::{Checkpoint, GroupCheckpoint};
use crate::shared::SharedReplication;
use ringlane_shard::Shard;

/// The receivers of checkpoints.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// A snapshot that waits for the end of the running round.
    pub(crate) snapshot: Option<Sender<Checkpoint>>,
    encoded: Vec<u8>,
    /// The ledger's revision that was last encoded.
    revision: Option<u64>,
}

impl Checkpoints {
    /// Passes the current checkpoint to warm-restart memory, to a waiting snapshot and to a stopping
    /// node. This must precede the orders of a round, and the acknowledgement of its entries.
    pub(crate) fn publish(
        &mut self,
        groups: &Groups,
        ledger: &Ledger,
        shard: &mut Shard,
        is_stopping: bool,
        shared: &SharedReplication,
    ) {
        if !shard.is_persistent() && !is_stopping && self.snapshot.is_none() {
            return;
        }
        if self.revision.replace(ledger.revision) != Some(ledger.revision) {
            let definitions =
                groups.iter().map(|it| it.store().definitions()).max_by_key(|it| it.next_version);
            self.encoded.clear();
            let held = |row: &GroupCheckpoint, out: &mut _| {
                groups.get(row.arcs.first()).in_shards(row.progress).write(out)
            };
            ledger.checkpoint().write_as(held, definitions.as_ref(), &mut self.encoded);
            shard.keep_recovery_metadata(&self.encoded);
        }
        // A peer can have put the log so near the highest index that it has grown beyond that since.
        let checkpoint = || Checkpoint::decode(&self.encoded).unwrap_or_default();
        if let Some(snapshot) =
            self.snapshot.take_if(|_| !groups.iter().any(|it| it.store().is_amid_round()))
        {
            // Without a receiver, the node is stopping.
            let _ = snapshot.send(checkpoint());
        }
        if is_stopping {
            shared.set_last_checkpoint(checkpoint());
        }
    }
}
