//! Samples the node's statistics every few seconds, for the web console's plots and for the
//! cluster-wide totals.

use super::Admin;
use crate::server::control::control_mesh::StatsRequest;
use crate::server::control::tasks;
use ringlane_cluster::manager::ManagerEvent;
use ringlane_metrics::stats::{Snapshot, history};

impl Admin {
    /// Takes a sample every few seconds, forever.
    pub(super) async fn keep_history(&self) {
        loop {
            tasks::sleep(history::PERIOD).await;
            let record = |snapshot: &Snapshot<'_>| self.history.borrow_mut().record(snapshot);
            // A core that is loading or stopping does not report, which leaves a gap.
            if let Ok(usage) = self.with_snapshot(StatsRequest::Totals, record).await
                && let Some(driver) = self.cluster.get()
            {
                driver.event(ManagerEvent::Usage(usage));
            }
        }
    }
}
