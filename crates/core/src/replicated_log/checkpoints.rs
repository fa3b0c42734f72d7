//! Gives a checkpoint to each copy of a node's shards that has no write-ahead log behind it: its
//! snapshots, and its warm-restart memory.

use std::sync::mpsc::Sender;

use super::store::{Activity, Store};
use crate::checkpoint::Checkpoint;
use crate::context::CoreContext;
use crate::shared_journal::POISON;
use crate::shared_replication::SharedReplication;

/// The receivers of checkpoints.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// A snapshot that waits for the end of the running round.
    pub(super) snapshot: Option<Sender<Checkpoint>>,
    encoded: Vec<u8>,
    /// The store's revision that was last encoded, and what the node did then.
    revision: Option<(u64, Activity)>,
}

impl Checkpoints {
    /// Passes the current checkpoint to warm-restart memory, to a waiting snapshot and to a stopping
    /// node. This must precede the orders of a round, and the acknowledgement of its entries.
    pub(super) fn publish(
        &mut self,
        store: &Store,
        activity: Activity,
        cx: &mut CoreContext<'_>,
        shared: &SharedReplication,
    ) {
        let (shard, is_stopping) = (cx.engine.shard_mut(), cx.node.is_stopping());
        if !shard.is_persistent() && !is_stopping && self.snapshot.is_none() {
            return;
        }
        let revision = (store.revision(), activity);
        if self.revision.replace(revision) != Some(revision) {
            self.encoded.clear();
            store.describe(activity, &mut self.encoded);
            shard.keep_recovery_metadata(&self.encoded);
        }
        let checkpoint = || Checkpoint::decode(&self.encoded).expect("the store has encoded it");
        if let Some(snapshot) = self.snapshot.take_if(|_| !store.is_amid_round()) {
            // Without a receiver, the node is stopping.
            let _ = snapshot.send(checkpoint());
        }
        if is_stopping {
            *shared.last_checkpoint.lock().expect(POISON) = checkpoint();
        }
    }
}
