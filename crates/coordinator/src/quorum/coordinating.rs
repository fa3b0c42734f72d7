//! Decides which replica coordinates a request, and whether that has to fetch or read the key before it executes.

use crate::records::Records;
use crate::state::operation::{Ending, Kind, Operation, Origin, Step, Task, Versioning};
use crate::{Coordinator, Effects, Members, Turn};
use ringlane_cluster_types::version::Version;

impl Coordinator {
    /// Coordinates an operation if this node is a replica that has its key. Otherwise forwards or delays it.
    /// An operation that `is_paused` may only be forwarded.
    #[inline]
    pub(crate) fn route_to_replicas<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        is_paused: bool,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let members = self.topology.members(operation.task.asked.point);
        if !self.topology.is_among(&members) || operation.task.declined_by == Some(self.topology.me)
        {
            return self.forward(operation, &members, turn);
        }
        let task = &operation.task;
        if self.stepping_down.delays(task, turn.now) || is_paused {
            return Step::Wait;
        }
        if self.tag_lock.holds(task.asked.point) || self.tag_lock.is_reserved_against(task) {
            return self.tag_lock.park(operation);
        }
        if self.must_fetch(&operation.task, turn) {
            if operation.task.transaction.is_none() {
                return Step::Fetch;
            }
            self.fetch_ahead(operation.task.keys(), turn);
            let may_never_fit = self.transfers.is_stalled() && members.len() > 1;
            return if may_never_fit { self.decline(&mut operation.task) } else { Step::Wait };
        }
        self.coordinate(operation, &members, turn)
    }

    /// Leaves a request to another replica, because this core cannot store its key's record. For a
    /// forwarded request, the reply says that not even this replica has taken part.
    #[cold]
    pub(crate) fn decline(&self, task: &mut Task) -> Step {
        if matches!(task.asked.origin, Origin::Client(_)) && task.declined_by.is_none() {
            task.declined_by = Some(self.topology.me);
            task.begin_round();
            return Step::Route;
        }
        let needed = self.needed(task.asked.kind, task.asked.consistency);
        Step::End(Ending::Short { needed, reached: 0 })
    }

    /// Coordinates an operation that this core may execute, because nothing remains to be fetched
    /// from the former holders.
    pub(crate) fn coordinate<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &mut operation.task;
        match task.asked.origin {
            Origin::Client(_) => self.counters.coordinated += 1,
            Origin::Node(..) => self.counters.served += 1,
            Origin::Message(from) => {
                task.set_replied();
                if !task.request.is_empty() {
                    self.resume(from, &task.request, turn);
                }
                return Step::End(Ending::Replied);
            }
        }
        if !self.topology.is_among(members) {
            // This node substituted for replicas that returned while it fetched the key.
            return Step::Route;
        }
        debug_assert!(
            self.topology.pending_transfer(task.asked.point, task.fetched_epoch).is_none()
                || self.transfers.has_fetched(task.key.get())
                || !self.mode().relies_on_quorums(),
            "a key is whole before it is acted on"
        );
        let replication = self.settings.copies();
        let kind = task.asked.kind;
        let consistency = task.asked.consistency;
        let reads = replication.reads_for(consistency);
        if !kind.may_change() {
            let is_own = matches!(task.asked.origin, Origin::Client(_));
            if kind == Kind::Scan && is_own && self.topology.is_first_elsewhere(members) {
                return self.forward(operation, members, turn);
            }
            if reads == 1 {
                return self.begin_read(operation, members, reads, turn);
            }
            let members = self.replica_selector.order(members, task.asked.point, turn.now);
            return self.begin_read(operation, &members, reads, turn);
        }
        // A repeated set or delete has already been sent to the first replica.
        let may_forward = matches!(task.asked.origin, Origin::Client(_))
            && !matches!(task.versioning, Versioning::Repeated(_));
        // Writes from one coordinator do not refuse each other. That matters for blind writes too,
        // since a strict cluster cannot repeat one that has been read.
        let has_one_coordinator =
            kind.is_guarded(&self.settings) || self.mode().relies_on_quorums();
        if has_one_coordinator
            && may_forward
            && self.topology.is_writer_elsewhere(members, task, self.patience_of(task), turn.now)
        {
            return self.forward(operation, members, turn);
        }
        let writes = replication.writes_for(consistency);
        let present = self.topology.present(members);
        if present < writes as usize {
            return Step::End(Ending::Short { needed: writes, reached: present as u8 });
        }
        // A client that asks for less than the write quorum has waived the guarantee.
        if let Some(refusal) = self.topology.minority.write_refusal
            && usize::from(writes) >= replication.copies_at_least()
        {
            return Step::End(refusal);
        }
        let several = replication.replicas() > 1;
        if several && (kind == Kind::Change || !replication.writes_meet()) {
            let mut needed = reads.max(replication.read_quorum());
            if self.topology.is_atomic(task) {
                // A commit quorum must have the records that the transaction replaces.
                needed = needed.max(replication.commit_quorum());
            } else if task.version != Version::NONE && !self.mode().relies_on_quorums() {
                // The attempt before may have been refused for a record that a stand-in has written.
                needed = needed.max(writes);
            }
            return self.begin_read(operation, members, needed, turn);
        }
        self.execute_write(operation, members, turn)
    }
}
