//! A core's part in data that outlives its process: what is saved with it, and what holds while it is compared.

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
    /// By the governor's last word, or as it was loaded.
    pub recovery_metadata: Option<Arc<RecoveryMetadata>>,
    /// The governor hears of flushes later than the cores.
    pub flushed: Flushed,
}

impl Coordinator {
    /// The store has been filled with data of this provenance. Comes before all notices.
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

    /// Has the store keep what members with old data must be told, as `view` is about to take effect.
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
