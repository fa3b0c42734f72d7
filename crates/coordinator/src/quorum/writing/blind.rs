//! Decides the outcome of a blind write (a plain set) that other replicas have refused.
//!
//! In a strict cluster a write takes effect at most once. It gets a second version only if no
//! request can have read the first (`blind_writes`). Otherwise it keeps its version, or its outcome
//! is unknown. That is rare, because all writes of a key go to the same replica (`routing`). Other
//! clusters make no such promise, and always repeat the write.

use crate::local_replica::blind_writes::Standing;
use crate::records::Records;
use crate::state::operation::{Ending, Operation, Origin, Step, Task, Versioning};
use crate::state::phase::{Ack, Phase, Write};
use crate::state::replicas::State;
use crate::state::transaction_keys::Decision;
use crate::{Coordinator, Effects, Turn};
use ringlane_cluster_types::version::Version;

impl Coordinator {
    /// Keeps the record that a blind write is about to replace, if the write may have to be undone.
    /// Returns false if it may have to be, but the record is too long to copy, or is this very write
    /// from another coordinator.
    pub(crate) fn keep_overwritten<S: Records, O: Effects>(
        &mut self,
        task: &mut Task,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if !is_versioned_elsewhere(task) {
            return true;
        }
        let held = turn.held(task.key.get());
        if held.map(|held| held.version) == task.versioning.fixed() {
            return false;
        }
        let is_short =
            held.is_none_or(|held| !held.is_large && held.value_bytes <= self.settings.long_bytes);
        if is_short {
            self.replica.keep_prior(task, turn);
        }
        is_short
    }

    /// Lets the replicas that have applied a write count for the earlier blind writes that it
    /// includes.
    pub(super) fn share_acks(&mut self, task: &Task, write: &mut Write) {
        let version = write.version;
        let is_blind = task.is_blind_write;
        let blind_writes = &mut self.replica.attempts().blind_writes;
        if blind_writes.is_empty()
            || !matches!(task.decision(), Decision::Unneeded | Decision::Committed)
        {
            return;
        }
        for key in task.written_keys() {
            let hash = self.settings.hash(key).to_bits();
            for replica in write.replicas.iter_mut().filter(|_| is_blind) {
                if replica.state == State::Replied(Ack::Superseded)
                    && blind_writes.is_included_at(hash, version, replica.node)
                {
                    replica.state = State::Replied(Ack::Applied);
                }
            }
            let appliers = write
                .replicas
                .iter()
                .filter(|replica| replica.state == State::Replied(Ack::Applied));
            blind_writes.record_applied(
                hash,
                version,
                is_blind,
                appliers.map(|replica| replica.node),
            );
        }
    }

    /// Continues a blind write that lacks its quorum because replicas know of a newer version.
    #[cold]
    pub(super) fn blind_write_refused<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let (task, write) = operation.writing();
        let mut is_repeatable = !matches!(task.versioning, Versioning::Repeated(_));
        if task.is_blind_write {
            let hash = self.settings.hash(task.key.get()).to_bits();
            let standing = self.replica.attempts().blind_writes.standing(hash, write.version);
            if standing == Standing::Included || write.open() > 0 {
                return Step::Wait;
            }
            is_repeatable &= standing == Standing::Unread && write.is_only_here();
        }
        if !is_repeatable {
            self.handoff.hint_refusers(task, write, &mut shared!(self), turn);
            return Step::End(Ending::Uncertain);
        }
        self.counters.write_retries += 1;
        if !(task.is_blind_write && is_versioned_elsewhere(task)) {
            return Step::Execute;
        }
        // Only the forwarding node knows whether it has sent the write to another coordinator too.
        // The record must not be read while that node decides.
        super::roll_back(task, write, turn);
        task.version = Version::NONE;
        operation.phase = Phase::Waiting;
        Step::End(Ending::Outdated)
    }
}

/// Whether another node has forwarded the write with the only version that it may have.
fn is_versioned_elsewhere(task: &Task) -> bool {
    matches!((task.versioning, task.asked.origin), (Versioning::Fixed(_), Origin::Node(..)))
}
