//! Prevents deleted keys from reappearing when a node rejoins late in a cluster that is not strict,
//! that is, whose read and write quorums need not intersect.
//!
//! Such a cluster serves persisted data before all nodes are back. A late joiner may have lost the
//! tombstones of keys in that data, and then anti-entropy would never remove those keys.
//!
//! Each node therefore reports which tombstones were missing from the data that it started with. If
//! another node's data predates that gap, and was not reconciled before the reporting node stopped,
//! that other node flushes the cluster up to the versions of its data, since any member may have
//! copies by then. A strict cluster needs none of this, since the nodes that restart it know of
//! every deletion.

use std::sync::Arc;

use crate::manager::log_lines::log;
use crate::manager::{ClusterManager, ManagerEffect};
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::recovery_metadata::{RecoveryMetadata, TombstoneGap};
use ringlane_cluster_types::version::Version;
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// The data that this process has started with.
#[derive(Debug)]
pub(crate) struct Brought {
    recovery_metadata: RecoveryMetadata,
    /// When the data was last being reconciled; `None` unless it was kept.
    compared_until: Option<Instant>,
}

impl Brought {
    pub(crate) fn new(recovery_metadata: RecoveryMetadata) -> Self {
        Self { recovery_metadata, compared_until: None }
    }

    /// The members of the cluster that has written the data.
    pub(crate) fn members(&self) -> &[Arc<str>] {
        &self.recovery_metadata.members
    }

    pub(crate) fn record_comparing(&mut self, now: Instant) {
        self.compared_until = Some(now);
    }

    /// Returns the version up to which the data may hold keys whose tombstones were in `gap`. Each
    /// period is handled only once.
    fn take_doubt(&mut self, gap: TombstoneGap) -> Option<Version> {
        let is_doubted =
            self.compared_until? >= gap.ended && self.recovery_metadata.current_until < gap.horizon;
        is_doubted.then(|| {
            self.recovery_metadata.current_until = gap.horizon;
            self.recovery_metadata.version_bound().min(Version::at(gap.horizon))
        })
    }
}

impl ClusterManager {
    /// Returns the tombstone gap in the data that this process restored for cluster `lineage`.
    pub(crate) fn own_gap(&self, lineage: u64) -> TombstoneGap {
        let brought = self.returning.brought.as_ref().map(|it| &it.recovery_metadata);
        let matters = self.settings.mode.prefers_availability();
        let brought = brought.filter(|it| matters && it.lineage == lineage);
        brought.map_or_else(TombstoneGap::default, |it| TombstoneGap {
            horizon: it.horizon,
            ended: it.current_until,
        })
    }

    /// Handles a report that a member of cluster `lineage` restored data with this tombstone gap.
    pub(crate) fn gap_reported(
        &mut self,
        lineage: u64,
        gap: TombstoneGap,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let is_ahead = gap.horizon > now.after(self.settings.membership.clocks_differ_max);
        let brought = self.returning.brought.as_mut();
        let brought = brought.filter(|it| !is_ahead && it.recovery_metadata.lineage == lineage);
        if let Some(version) = brought.and_then(|it| it.take_doubt(gap)) {
            let text = "flushing all items as old as the loaded data: a returning node lacks \
                tombstones for some later deletions";
            log(effects, true, self.identity().key.0, text.into());
            self.flush(&Flushed::of(Databases::ALL, version), effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manager::full_restart::tests::recovery_metadata;

    #[test]
    fn only_kept_data_from_before_a_gap_that_it_has_not_met_is_doubted() {
        let at = |seconds: u64| Instant::from_millis(seconds * 1000);
        let gap = |horizon, ended| TombstoneGap { horizon: at(horizon), ended: at(ended) };
        let mut brought = Brought::new(recovery_metadata("a", &["a", "b"], 0, 100));
        assert_eq!(brought.take_doubt(gap(150, 200)), None, "it was not kept");
        brought.record_comparing(at(300));
        assert_eq!(brought.take_doubt(gap(100, 200)), None, "it has seen those deletions");
        assert_eq!(brought.take_doubt(gap(350, 400)), None, "the two were compared");
        assert_eq!(brought.take_doubt(gap(150, 200)), Some(Version::at(at(102))));
        assert_eq!(brought.take_doubt(gap(150, 200)), None, "once is enough");
    }
}
