//! What the modules below the dispatcher ask of the strict protocol in the middle of a step.
//!
//! Without intents, no record is hidden, nothing waits, and every message proceeds. Apart from these, only a read that is in its
//! second phase calls `legacy`, to pass its replies to `write_back`.

use super::OptionalLegacy;
use crate::local_replica::LocalReplica;
use crate::records::Records;
use crate::state::operation::{Ending, Kind, Operation, Step, Task};
use crate::state::operations::Operations;
use crate::state::phase::{Ack, Phase, Write};
use crate::state::replicas::State;
use crate::state::settings::Settings;
use crate::state::topology::Topology;
use crate::state::transaction_keys::{Clearance, Decision, Transaction};
use crate::{Coordinator, Effects, Members, Shared, Timers, Turn};
use ringlane_cluster::message::{CommitState, Entry, WriteOutcome};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::Version;
use ringlane_ring::Point;
use ringlane_types::key::Key;

/// The first link version with intents.
const INTENT_LINK_VERSION: u16 = 18;

impl Topology {
    /// Whether multi-key writes become intents in this cluster.
    pub(crate) fn has_atomic_commit(&self) -> bool {
        self.mode.relies_on_quorums()
            && self.copies.commit_quorum() > 1
            && self.has_link_version(INTENT_LINK_VERSION)
    }

    /// Whether the write of `task` can be an intent: it is not acknowledged before it commits, and
    /// it can be executed again if it aborts.
    pub(crate) fn can_be_intent(&self, task: &Task) -> bool {
        let replication = self.copies;
        task.asked.kind == Kind::Change
            && task.versioning.fixed().is_none()
            && replication.writes_for(task.asked.consistency) >= replication.commit_quorum()
            && self.has_atomic_commit()
    }

    /// Whether `task` may write several keys as an intent.
    #[inline]
    pub(crate) fn is_atomic(&self, task: &Task) -> bool {
        task.transaction.as_ref().is_some_and(|it| it.keys.len() > 1) && self.can_be_intent(task)
    }

    /// Whether a replica that applies a transaction cannot conclude that it has committed.
    pub(super) fn do_replicas_keep_intents(&self) -> bool {
        self.copies.commit_quorum() > 2
    }
}

/// Which records are undecided, and what has to wait for them.
impl OptionalLegacy {
    #[inline]
    pub(crate) fn has_intents_on(&self, point: Point) -> bool {
        self.intents().is_some_and(|intents| intents.tag(point).is_some())
    }

    /// Whether `version` is that of an undecided intent on the tag at `point`.
    #[inline]
    pub(crate) fn is_undecided(&self, point: Point, version: Version) -> bool {
        self.intents().is_some_and(|intents| intents.is_undecided(point, version))
    }

    /// Whether intents and their waiters have reached the limit of `--operation-memory`.
    #[inline]
    pub(crate) fn is_full(&self, settings: &Settings) -> bool {
        self.intents().is_some_and(|intents| intents.is_full(settings))
    }

    /// `record` as another node may see it. A hidden record is reduced to its version, so the
    /// receiver has to ask for the value, and that request waits for the decision.
    #[inline]
    pub(crate) fn redact<'r>(&self, key: Key<'_>, record: Record<'r>) -> Record<'r> {
        match self.intents().and_then(|intents| intents.tag_of(key)) {
            Some(tag) if tag.hides(record.version) => Record::placeholder(record.version),
            _ => record,
        }
    }

    /// Queues an operation that must not execute before its tag's intents are decided.
    #[inline]
    pub(crate) fn delays<S: Records, O>(
        &mut self,
        task: &Task,
        topology: &Topology,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        self.has_intents() && self.table_mut().delays(task, topology, turn)
    }

    /// Queues a message whose reply would disclose a hidden record.
    pub(crate) fn clear_message<'k, S: Records, O>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        keys: impl IntoIterator<Item = (Key<'k>, Version)>,
        settings: &Settings,
        turn: &mut Turn<'_, S, O>,
    ) -> Clearance {
        let Some(intents) = self.intents_mut() else { return Clearance::Proceed };
        intents.clear_message(from, bytes, keys, settings, turn)
    }

    /// Whether a record of `from` must wait, because it would replace an undecided record.
    pub(crate) fn would_bury<S: Records, O>(
        &mut self,
        from: Peer,
        key: Key<'_>,
        base: Version,
        timers: &mut Timers,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        self.intents_mut().is_some_and(|intents| intents.would_bury(from, key, base, timers, turn))
    }
}

/// What recovery has to know.
impl OptionalLegacy {
    /// Records that `holder` has a version of `key` whose write may not have reached this core.
    #[cold]
    pub(crate) fn record_sighting(
        &mut self,
        key: Key<'_>,
        version: Version,
        holder: Peer,
        topology: &Topology,
    ) {
        if let Some(intents) = self.intents_mut().filter(|_| topology.has_atomic_commit()) {
            intents.record_sighting(key, version, holder.node);
        }
    }

    /// Wakes the recovery of the tag of `key`, after a record has arrived.
    pub(crate) fn wake_recovery(&mut self, key: Key<'_>, timers: &mut Timers) {
        if let Some(intents) = self.intents_mut() {
            intents.wake_recovery(key, timers);
        }
    }
}

/// The intent of a write that this core coordinates.
impl OptionalLegacy {
    /// Opens the intent of a transaction that has just been executed here, if it needs one.
    pub(crate) fn open_own<S: Records, O: Effects>(
        &mut self,
        task: &Task,
        transaction: &mut Transaction,
        members: &Members,
        topology: &Topology,
        replica: &LocalReplica,
        turn: &mut Turn<'_, S, O>,
    ) {
        transaction.decision = Decision::Unneeded;
        if let Some(intents) = self.intents_mut() {
            intents.open_own(task, transaction, members, topology, replica, turn);
        }
    }

    /// Commits the intent of a running operation.
    pub(crate) fn commit_own<S: Records, O: Effects>(
        &mut self,
        task: &mut Task,
        topology: &Topology,
        operations: &mut Operations,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.table_mut().commit_own(task, topology, operations, turn);
    }

    /// Closes the intent of a write that has been undone, if it has one.
    pub(crate) fn close_own<S: Records, O>(&mut self, task: &mut Task, turn: &mut Turn<'_, S, O>) {
        if let Some(intents) = self.intents_mut() {
            intents.close(task.asked.point, task.version, turn);
        }
        task.forget_intent();
    }

    /// Handles what a replica's reply means for the intent of `task`, apart from the count.
    pub(crate) fn on_write_reply<S: Records, O: Effects>(
        &mut self,
        node: NodeKey,
        task: &mut Task,
        outcome: WriteOutcome,
        topology: &Topology,
        operations: &mut Operations,
        turn: &mut Turn<'_, S, O>,
    ) {
        if let Some(intents) = self.intents_mut() {
            intents.on_write_reply(node, task, outcome, topology, operations, turn);
        }
    }

    /// Records that `node` was not sent the undecided write of `task`, so that recovery does not
    /// wait for its report.
    #[cold]
    pub(crate) fn drop_witness(&mut self, task: &Task, node: NodeKey) {
        let Some(intents) = self.intents_mut() else { return };
        if let Some(intent) = intents.get_mut(task.asked.point, task.version) {
            intent.witnesses.retain(|witness| witness.0 != node);
        }
    }

    /// Leaves the decision on an operation's intent to recovery.
    #[cold]
    pub(crate) fn await_recovery(
        &mut self,
        task: &Task,
        write: &Write,
        timers: &mut Timers,
    ) -> Step {
        if let Some(intents) = self.intents_mut() {
            intents.await_recovery(task.asked.point, write, timers);
        }
        Step::Wait
    }
}

impl Coordinator {
    /// The next step of a write whose intent is in doubt or has aborted; `None` for other writes.
    #[inline]
    pub(crate) fn apply_decision(&mut self, operation: &mut Operation) -> Option<Step> {
        let Operation { task, phase: Phase::Writing(write) } = operation else { return None };
        match task.decision() {
            Decision::Unneeded => None,
            Decision::Committed => {
                // A replica that refused the intent accepts the committed transaction.
                for replica in write.replicas.iter_mut().filter(|_| !task.replied) {
                    if replica.state == State::Replied(Ack::Conflict) {
                        replica.state = State::Unasked;
                    }
                }
                None
            }
            Decision::Pending => {
                let is_in_doubt = self.legacy.intents()?.tag(task.asked.point)?.is_in_doubt;
                is_in_doubt.then(|| self.legacy.await_recovery(task, write, &mut self.timers))
            }
            Decision::Unknown => Some(Step::End(Ending::Uncertain)),
            Decision::Aborted => {
                self.counters.write_retries += 1;
                self.replica.end_attempt(task, write);
                task.forget_intent();
                Some(Step::Route)
            }
        }
    }
}

/// The transaction of another coordinator.
impl Shared<'_> {
    /// Whether this core's intents let it handle a message now. Only a write has a `state`.
    pub(crate) fn clear_entries<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        state: Option<CommitState>,
        bytes: &[u8],
        entries: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) -> Clearance {
        let Shared { settings, topology, legacy, timers, .. } = self;
        let Some(intents) = legacy.intents_mut().filter(|intents| !intents.is_empty()) else {
            return Clearance::Proceed;
        };
        let Some(state) = state else {
            let keys = Entry::all(entries).map(|entry| (entry.key, entry.known));
            return intents.clear_message(from, bytes, keys, settings, turn);
        };
        let mut written = Entry::all(entries).filter(|entry| entry.record.is_some());
        if written.any(|entry| intents.would_bury(from, entry.key, entry.known, timers, turn)) {
            return Clearance::Refuse;
        }
        let tag = Entry::all(entries).next().and_then(|first| intents.tag_of(first.key));
        let opens =
            matches!(state, CommitState::Undecided(_)) && topology.do_replicas_keep_intents();
        let is_refused =
            opens && (intents.is_full(settings) || tag.is_some_and(|it| it.is_in_doubt));
        if is_refused { Clearance::Refuse } else { Clearance::Proceed }
    }

    /// Opens or commits the intent of a write that is about to be applied here.
    pub(crate) fn track_transaction<S: Records, O: Effects>(
        &mut self,
        coordinator: NodeKey,
        version: Version,
        state: CommitState,
        entries: &[u8],
        operations: &mut Operations,
        turn: &mut Turn<'_, S, O>,
    ) {
        match state {
            CommitState::Undecided(_) if self.topology.do_replicas_keep_intents() => {
                self.open_replica_intent(coordinator, version, entries, turn);
            }
            CommitState::Committed => {
                if let Some(intents) = self.legacy.intents_mut()
                    && let Some(first) = Entry::all(entries).next()
                {
                    let point = self.topology.point_of(first.key);
                    intents.commit(point, version, self.topology, operations, turn);
                }
            }
            _ => {}
        }
    }
}
