//! Sends deletions and expiring records to the former replicas of a key, while ranges are being copied.
//!
//! A node that has lost a range keeps its records until all members have settled, and hands them to
//! the new replicas. If the tombstones overflow meanwhile, nothing shows that such a record was
//! deleted, or replaced by one that has expired. So the former holder applies such writes too. It
//! counts for no quorum.

use crate::records::Records;
use crate::state::operation::Task;
use crate::{Coordinator, Effects, Turn};
use ringlane_cluster_types::record::Content;

impl Coordinator {
    /// Passes on the deletions and expiring records of a write that has just reached its quorum.
    #[cold]
    pub(crate) fn update_former_holders<S: Records, O: Effects>(
        &mut self,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) {
        if self.mode().runs_log() {
            return;
        }
        let holders = self.transfers.former_holders(task.asked.point, &self.topology);
        for (key, &node) in
            task.written_keys().flat_map(|key| holders.iter().map(move |node| (key, node)))
        {
            let ends_key = turn.store.read(key, turn.now).is_some_and(|record| {
                record.version == task.version
                    && !matches!(record.content, Content::Live(live) if live.deadline.is_never())
            });
            if ends_key && !shared!(self).send_record(node, key, turn) {
                self.handoff.keep_hint(node, key, &mut shared!(self), turn);
            }
        }
    }
}
