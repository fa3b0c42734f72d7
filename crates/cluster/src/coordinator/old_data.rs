//! Per-core handling of persisted data in a cluster: the recovery metadata saved with the data, and
//! the tombstones kept while restored data is reconciled.

use std::sync::Arc;

use super::super::flushed::Flushed;
use super::super::recovery_metadata::RecoveryMetadata;
use super::super::roster::MemberData;
use super::super::store::ReplicaStore;
use super::super::view::View;
use super::{Coordinator, Effects, Turn};
use ringlane_types::time::Instant;

/// What a core knows of the origin of its records.
#[derive(Debug, Default)]
pub(super) struct FreshnessWatermark {
    /// The latest metadata from the cluster manager, or the metadata loaded with the data.
    pub recovery_metadata: Option<Arc<RecoveryMetadata>>,
    /// The cluster manager learns of flushes later than the cores do.
    pub flushed: Flushed,
}

impl Coordinator {
    /// Applies the recovery metadata of the data just loaded into the store. Must be called before
    /// any notice.
    pub fn restore<S: ReplicaStore, O: Effects>(
        &mut self,
        recovery_metadata: &RecoveryMetadata,
        turn: &mut Turn<'_, S, O>,
    ) {
        assert!(self.view().is_none(), "data is loaded before the node is a member");
        self.clock.pass(recovery_metadata.version_bound());
        for (databases, version) in recovery_metadata.flushed.iter() {
            turn.store.flush(databases, version);
        }
        turn.store.hold_tombstones(Some(turn.now));
        self.watermark.recovery_metadata = Some(Arc::new(recovery_metadata.clone()));
        self.load_intents(turn);
    }

    /// What is to be saved with the records of a store that lacks tombstones before `horizon`. `None` if this node
    /// keeps no data, or has none.
    pub fn recovery_metadata(&self, horizon: Instant) -> Option<RecoveryMetadata> {
        let mut recovery_metadata =
            RecoveryMetadata::clone(self.watermark.recovery_metadata.as_ref()?);
        recovery_metadata.horizon = recovery_metadata.horizon.max(horizon);
        recovery_metadata.flushed.add(&self.watermark.flushed);
        recovery_metadata.newest = recovery_metadata.newest.max(self.clock.newest());
        Some(recovery_metadata)
    }

    /// Makes the store keep the tombstones that members with old data will need. Called just before
    /// `view` takes effect.
    pub(super) fn expect_old_data<S: ReplicaStore, O: Effects>(
        &self,
        view: &View,
        turn: &mut Turn<'_, S, O>,
    ) {
        let roster = view.roster();
        // Without quorums, a key that is not found may be with a node that is away.
        let may_return = roster.members().iter().any(|member| member.data != MemberData::Volatile);
        if may_return && !self.settings.replication.is_strict() {
            turn.store.bury_missing_keys();
        }
    }
}
