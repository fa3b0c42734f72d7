//! Routes a request: decides whether this core executes it or forwards it to another node.

use crate::records::Records;
use crate::state::operation::{Ending, Kind, Operation, Origin, Step};
use crate::state::phase::Phase;
use crate::{Coordinator, Effects, Turn};
use ringlane_cluster_types::mode::Mode;

impl Coordinator {
    /// Starts a client's request that no earlier request blocks.
    #[inline]
    pub(crate) fn begin<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &mut operation.task;
        task.is_hot =
            self.read_cache.count_leasable(task, &self.settings, &self.topology, turn.now);
        if task.is_hot && !self.mode().routes_by_group() && !self.is_migrating() {
            let is_locked = self.tag_lock.holds(task.asked.point);
            let shared = &mut shared!(self);
            if self.read_cache.reply_by_lease(task, is_locked, &mut self.clients, shared, turn) {
                return Step::End(Ending::Replied);
            }
        }
        self.route(operation, turn)
    }

    /// Starts an operation, or restarts it under the view in effect.
    pub(crate) fn route<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        assert!(!operation.task.replied, "what nobody waits for is not started again");
        operation.phase = Phase::Waiting;
        if self.topology.placement.is_none() {
            // Without a view no key can be located. A client's request waits a little, since a
            // starting node gets its first view within a second.
            return match operation.task.asked.origin {
                Origin::Client(_) => Step::Wait,
                Origin::Node(..) | Origin::Message(_) => Step::End(Ending::NotBegun),
            };
        }
        if operation.task.asked.kind == Kind::ContinueReply {
            return self.read_on(operation, turn);
        }
        if operation.task.is_bounded_for_another_node() && operation.task.has_begun_round() {
            // Promises of an earlier view may be lost, so its bound may no longer be older than all later writes.
            return Step::End(Ending::NotBegun);
        }
        match self.mode() {
            Mode::ShardedStore => self.route_to_leader(operation, turn),
            Mode::Cache | Mode::Legacy => {
                let is_paused = self.legacy.pauses(&operation.task);
                self.route_to_replicas(operation, is_paused, turn)
            }
            Mode::Single | Mode::Store => unreachable!("such a node has no coordinator"),
        }
    }
}
