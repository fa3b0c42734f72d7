//! With several groups, keeps a read in its zone if one replica is enough for it, and the leader is in another zone.
//! A node also keeps its clients' reads with the consistency `one`, so that those are spread over the replicas.
//!
//! The replica serves it as it would [without a leader](super::leaderless). If it cannot do so at once, the read goes to the leader.

use crate::records::Records;
use crate::state::operation::{Kind, Nearby, Operation, Origin, Step};
use crate::{Coordinator, Effects, Members, Turn};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_types::request::Consistency;

impl Coordinator {
    /// Tries a read at this node's replica, if that is known to be current. A client that has just written
    /// through the leader thus finds its value. `None` if the operation is for the leader.
    #[cold]
    pub(crate) fn read_own_replica<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Step> {
        let task = &mut operation.task;
        let leading = &self.topology.leading;
        let is_plain_read = matches!(
            (task.asked.origin, task.asked.kind),
            (Origin::Client(_), Kind::PlainGet | Kind::Read)
        );
        if !is_plain_read
            || task.nearby != Nearby::Untried
            || task.chain.predecessor.is_some()
            || leading.at(task.asked.point).is_some()
            || leading.readable.find(task.asked.point).is_none()
            || turn.store.is_backed(task.key.get())
        {
            return None;
        }
        task.nearby = Nearby::Asked;
        Some(self.inquire(operation, turn.now))
    }

    /// Tries a read at a replica in this node's zone. `None` if the operation is for its `leader`.
    pub(crate) fn read_nearby<S: Records, O: Effects>(
        &mut self,
        leader: NodeKey,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Step> {
        let task = &mut operation.task;
        let topology = &self.topology;
        let asked = task.asked;
        let is_relaxed = asked.consistency == Consistency::One;
        if !matches!(
            (asked.origin, asked.kind),
            (Origin::Client(_), Kind::PlainGet | Kind::Read | Kind::LeaseRead)
        ) || !is_relaxed
            && (self.settings.quorums().read_quorum() > 1 || !self.is_strict_read(task))
            || is_relaxed && asked.kind == Kind::LeaseRead
            || task.nearby != Nearby::Untried
            || task.chain.predecessor.is_some()
            || self.replica_selector.is_near(leader)
            || topology.leading.at(asked.point).is_some()
            || turn.store.is_backed(task.key.get())
        {
            return None;
        }
        if topology.leading.readable.find(asked.point).is_some() {
            task.nearby = Nearby::Asked;
            return Some(if is_relaxed {
                self.read_any_replica(operation, turn)
            } else {
                self.inquire(operation, turn.now)
            });
        }
        let is_usable = |node| {
            self.replica_selector.is_near(node)
                && !topology.is_stalled(node, task.key.get(), turn.now)
        };
        let near = topology
            .present_in_group(asked.point)
            .into_iter()
            .find(|(node, _)| is_usable(*node))?;
        task.nearby = Nearby::Asked;
        task.reads_any_replica = true;
        Some(self.forward(operation, &Members::from_iter([near]), turn))
    }
}
