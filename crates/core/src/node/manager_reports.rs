//! Reports of the cores to the cluster manager that [`CoreEvent`](crate::core_message::CoreEvent)
//! cannot carry, because that type is released and takes no new variant.

use std::sync::Mutex;

use super::shared_journal::POISON;
use ringlane_cluster::manager::ManagerEvent;
use ringlane_cluster::message::MigrationStage;
use ringlane_cluster::roster::RosterChange;
use ringlane_cluster_types::flushed::DelayedFlushes;
use ringlane_cluster_types::identity::NodeKey;

/// A report to the cluster manager.
#[derive(Debug, PartialEq, Eq)]
pub enum ManagerReport {
    /// This core of a stopping node has finished the writes that it had begun.
    Drained(usize),
    /// The replicated log wants this term, instead of any that it has proposed before.
    Proposal(RosterChange),
    /// This leader has fallen silent, and may be busy or hung.
    Silent(NodeKey),
    /// The cluster is to go on without this absent member.
    Forget(NodeKey),
    /// Clients have asked a sharded store to flush later.
    DelayFlushes(DelayedFlushes),
    /// There are [changes](super::live_changes) for the other nodes. Any event sends them.
    LiveChanges,
    /// See [`ManagerEvent::Migrated`].
    #[expect(missing_docs, reason = "the fields are those of the event")]
    Migrated { core: usize, stamp: u64, stage: MigrationStage },
}

/// The reports that wait for the control executor. None is there twice.
#[derive(Debug, Default)]
pub struct ManagerReports(Mutex<Vec<ManagerReport>>);

impl ManagerReport {
    /// The event for the cluster manager.
    pub fn event(&self) -> ManagerEvent<'_> {
        match self {
            Self::Drained(core) => ManagerEvent::Drained(*core),
            Self::Proposal(change) => ManagerEvent::Propose(change),
            &Self::Migrated { core, stamp, stage } => ManagerEvent::Migrated { core, stamp, stage },
            Self::DelayFlushes(flushes) => ManagerEvent::DelayFlushes(flushes),
            Self::LiveChanges => ManagerEvent::Tick,
            Self::Forget(node) => ManagerEvent::Forget(*node),
            Self::Silent(node) => ManagerEvent::CheckHealth(*node),
        }
    }
}

impl ManagerReports {
    pub(crate) fn push(&self, mut report: ManagerReport) {
        let mut reports = self.0.lock().expect(POISON);
        reports.retain(|earlier| match (earlier, &mut report) {
            (ManagerReport::DelayFlushes(earlier), ManagerReport::DelayFlushes(later)) => {
                later.add(earlier);
                false
            }
            (ManagerReport::Proposal(_), ManagerReport::Proposal(_)) => false,
            (earlier, report) => earlier != report,
        });
        reports.push(report);
    }

    /// Takes the reports, the oldest first.
    pub fn take(&self) -> Vec<ManagerReport> {
        std::mem::take(&mut self.0.lock().expect(POISON))
    }
}
