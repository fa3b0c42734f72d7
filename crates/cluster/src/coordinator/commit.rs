//! Atomic commit of multi-key writes in a strict cluster (W + R > N).
//!
//! A transaction commits when a *commit quorum* of replicas has applied it: N - R + 1, so that
//! every read quorum contains one of them. Until a replica knows that, the transaction is an
//! *intent* on that replica, and reads of its keys wait. The coordinator applies the transaction
//! first. With a commit quorum of two, as at 3-2-2, the transaction commits as soon as any other
//! replica applies it, so only the coordinator keeps an intent and no further message is needed.
//!
//! A write may build on an intent of its own coordinator. The write then becomes an intent too,
//! which replicas apply only on top of its predecessors. A busy queue thus keeps its pipelining.

use std::time::Duration;

use super::intents::{Intent, IntentWaiter};
use super::operation::{Ending, Kind, Operation, Step, Task};
use super::phase::{Ack, Phase, Write};
use super::replicas::State;
use super::transaction_keys::{Decision, Transaction};
use super::undo::UndoRecord;
use super::{Coordinator, Effects, Members, Timer, Turn};
use crate::identity::NodeKey;
use crate::link::Peer;
use crate::message::{Entry, IntentMessage, WriteOutcome};
use crate::store::{ReplicaStore, SliceMark};
use crate::version::Version;
use ringlane_ring::Point;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Key, KeyBuf};

/// The first link version with intents.
const INTENT_LINK_VERSION: u16 = 18;
/// A replica that has not learnt the decision after this time starts recovery.
const DECISION_TIMEOUT: Duration = Duration::from_secs(1);

/// What becomes of a message that may meet an intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Clearance {
    Proceed,
    /// It has been queued until the decision.
    Queued,
    /// The decision may take long, so the sender should ask again.
    Refuse,
}

impl Coordinator {
    /// Whether multi-key writes become intents in this cluster.
    pub(super) fn has_atomic_commit(&self) -> bool {
        let replication = self.settings.replication;
        replication.is_strict()
            && replication.commit_quorum() > 1
            && self.view().is_some_and(|it| it.roster().link_version() >= INTENT_LINK_VERSION)
    }

    /// Whether the write of `task` can be an intent: it is not acknowledged before it commits, and
    /// it can be executed again if it aborts.
    pub(super) fn can_be_intent(&self, task: &Task) -> bool {
        let replication = self.settings.replication;
        task.asked.kind == Kind::Change
            && task.versioning.fixed().is_none()
            && replication.writes_for(task.asked.consistency) >= replication.commit_quorum()
            && self.has_atomic_commit()
    }

    /// Whether `task` may write several keys as an intent.
    #[inline]
    pub(super) fn is_atomic(&self, task: &Task) -> bool {
        task.transaction.as_ref().is_some_and(|it| it.keys.len() > 1) && self.can_be_intent(task)
    }

    /// Queues an operation that must not execute before its tag's intents are decided.
    #[cold]
    pub(super) fn waits_for_intents<S: ReplicaStore, O>(
        &mut self,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let Some(tag) = self.intents.tag(task.asked.point) else { return false };
        if task.asked.kind == Kind::Overwrite
            || !task.needs_decided_keys && self.can_be_intent(task) && tag.can_grow()
        {
            return false;
        }
        let waits = self.is_atomic(task) && !tag.can_grow()
            || task.keys().any(|key| tag.hides(turn.held_version(key)));
        if waits {
            let waiter = match task.asked.kind.may_change() {
                true => IntentWaiter::Write(task.id),
                false => IntentWaiter::Read(task.id),
            };
            self.intents.wait(task.asked.point, waiter);
        }
        waits
    }

    /// Queues a message whose reply would disclose a hidden record. Each key comes with the version
    /// that the sender has, which needs no hiding.
    #[cold]
    pub(super) fn clear_message<'k, S: ReplicaStore, O>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        keys: impl IntoIterator<Item = (Key<'k>, Version)>,
        turn: &mut Turn<'_, S, O>,
    ) -> Clearance {
        let mut keys = keys.into_iter().peekable();
        let point = keys.peek().map(|(key, _)| self.point_of(*key));
        let Some((point, tag)) = point.and_then(|it| Some((it, self.intents.tag(it)?))) else {
            return Clearance::Proceed;
        };
        let is_hidden = keys.any(|(key, known)| {
            if tag.hides(known) {
                let hash = KeyHash::of_key(key, &self.settings.hash_secret);
                self.evidence.record(hash, known, Some(from.node));
            }
            let stored = turn.held_version(key);
            known < stored && tag.hides(stored)
        });
        if !is_hidden {
            Clearance::Proceed
        } else if tag.is_in_doubt || self.are_intents_full() {
            Clearance::Refuse
        } else {
            self.intents.wait(point, IntentWaiter::Message(from, bytes.into()));
            Clearance::Queued
        }
    }

    /// Whether intents and their waiters have reached the limit of `--operation-memory`.
    pub(super) fn are_intents_full(&self) -> bool {
        self.intents.bytes() > self.settings.operation_bytes_max
    }

    /// Resumes the work that has waited for a decision.
    #[cold]
    pub(super) fn resume_woken<S: ReplicaStore, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        for waiter in self.intents.take_woken() {
            match waiter {
                IntentWaiter::Message(from, bytes) => self.message(from, &bytes, turn),
                IntentWaiter::Read(id) | IntentWaiter::Write(id) => {
                    self.with(id, turn, |this, operation, turn| match &operation.phase {
                        Phase::Reading(read) if read.is_complete() => this.read(operation, 0, turn),
                        _ => Step::Wait,
                    });
                }
            }
        }
    }

    /// Whether `version` is that of an undecided intent on the tag at `point`.
    #[inline]
    pub(super) fn is_undecided(&self, point: Point, version: Version) -> bool {
        self.intents.tag(point).is_some_and(|tag| tag.hides(version))
    }

    /// The undecided intents whose results `transaction` has read, oldest first.
    pub(super) fn predecessors(&self, point: Point, transaction: &Transaction) -> Vec<Version> {
        let read = transaction.keys.iter().map(|state| state.known);
        self.undecided_among(point, read)
    }

    fn undecided_among(&self, point: Point, read: impl Iterator<Item = Version>) -> Vec<Version> {
        let Some(tag) = self.intents.tag(point) else { return Vec::new() };
        let mut versions = Vec::from_iter(read.filter(|it| tag.hides(*it)));
        versions.sort_unstable();
        versions.dedup();
        versions
    }

    /// Opens the intent of a transaction that has just been executed here, if it needs one.
    pub(super) fn open_own_intent<S: ReplicaStore, O>(
        &mut self,
        task: &Task,
        transaction: &mut Transaction,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) {
        transaction.decision = Decision::Unneeded;
        let predecessors = self.predecessors(task.asked.point, transaction);
        let keys_min = if predecessors.is_empty() { 2 } else { 1 };
        let is_needed = transaction.keys(true).count() >= keys_min && self.can_be_intent(task);
        let mut undo = Vec::new();
        for state in &mut transaction.keys {
            match state.undo.take() {
                Some(record) if is_needed && state.is_written => undo.push(record),
                Some(mut record) => record.release(turn.store),
                None => assert!(!is_needed || !state.is_written, "an intent can be rolled back"),
            }
        }
        if !is_needed {
            return;
        }
        let written = transaction.keys.iter().filter(|state| state.is_written);
        let intent = Intent {
            version: task.version,
            coordinator: self.topology.me,
            operation: Some(task.id),
            witnesses: members.clone(),
            keys: written.map(|state| (state.key.clone(), state.known)).collect(),
            undo,
            predecessors,
            needs_staging: needs_staging(&transaction.entries),
            deadline: None,
            stored_parts: 0,
            is_discarded: false,
        };
        transaction.decision = Decision::Pending;
        self.open_intent(task.asked.point, intent, turn);
    }

    /// Executes a single-key command on an undecided record, as an intent. False if it has changed
    /// nothing: then no commit would confirm its reply, so it has to run again.
    #[cold]
    pub(super) fn chain_write<S: ReplicaStore, O: Effects>(
        &mut self,
        task: &mut Task,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        // A warm restart must find the record and its intent, or neither. A hold ensures that too.
        let is_slice = !self.holding.is_active();
        if is_slice {
            turn.store.record_slice(SliceMark::Begins);
        }
        let mut undo = UndoRecord::keep(task.key.get(), turn.store, turn.now);
        let is_written = self.apply(task, Some(task.prior.version()), task.version, turn);
        if is_written {
            let (key, prior) = (task.key.get(), std::mem::take(&mut task.prior));
            let written = self.attempts.replicate(key, turn.store, turn.now);
            let record = self.history.get(key, task.version).or(written).expect("it was written");
            let mut transaction = Transaction::of_write(key, prior, record, self.topology.stamp());
            transaction.keys[0].undo = Some(undo);
            self.open_own_intent(task, &mut transaction, members, turn);
            assert!(transaction.decision == Decision::Pending, "only an intent builds on another");
            task.transaction = Some(Box::new(transaction));
        } else {
            undo.release(turn.store);
        }
        if is_slice {
            turn.store.record_slice(SliceMark::Ends);
        }
        task.needs_decided_keys |= !is_written;
        is_written
    }

    /// Opens the intent of another coordinator's transaction, which is about to be applied here.
    pub(super) fn open_replica_intent<S: ReplicaStore, O>(
        &mut self,
        coordinator: NodeKey,
        version: Version,
        entries: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        let written = Entry::all(entries).filter(|entry| entry.record.is_some());
        let base_of = |it: Entry<'_>| (it.key.into(), it.known.max(turn.held_version(it.key)));
        let keys: Vec<(KeyBuf, _)> = written.map(base_of).collect();
        let Some(point) = Entry::all(entries).next().map(|it| self.point_of(it.key)) else {
            return;
        };
        let is_repeated = keys.iter().any(|(_, base)| *base == version);
        if keys.is_empty() || is_repeated || self.is_undecided(point, version) {
            return;
        }
        let needs_staging = needs_staging(entries);
        let timeout =
            if needs_staging { self.settings.retention.operation } else { DECISION_TIMEOUT };
        let intent = Intent {
            version,
            coordinator,
            operation: None,
            witnesses: self.topology.members(point),
            undo: keys
                .iter()
                .map(|(key, _)| UndoRecord::keep(key.get(), turn.store, turn.now))
                .collect(),
            keys,
            predecessors: self.undecided_among(point, Entry::all(entries).map(|it| it.known)),
            needs_staging,
            deadline: Some(turn.now.after(timeout)),
            stored_parts: 0,
            is_discarded: false,
        };
        self.timers.bring_forward(Timer::Recovery, turn.now.after(timeout));
        self.open_intent(point, intent, turn);
    }

    fn open_intent<S: ReplicaStore, O>(
        &mut self,
        point: Point,
        mut intent: Intent,
        turn: &mut Turn<'_, S, O>,
    ) {
        intent.witnesses.retain(|(node, _)| *node != self.topology.me);
        if self.watermark.recovery_metadata.is_some() {
            intent.persist(turn.store, self.settings.pinned, turn.now);
        }
        // A sliced transaction can end after its tag has come into doubt.
        self.recoveries.remove(&point);
        self.intents.insert(point, intent);
    }

    /// Removes an intent from the table and from the store.
    pub(super) fn close_intent<S: ReplicaStore, O>(
        &mut self,
        point: Point,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Intent> {
        let mut intent = self.intents.remove(point, version)?;
        intent.undo.iter_mut().for_each(|undo| undo.release(turn.store));
        intent.erase(turn.store, self.settings.pinned);
        if !self.recoveries.is_empty() && self.intents.tag(point).is_none() {
            self.recoveries.remove(&point);
        }
        Some(intent)
    }

    /// Commits an undecided intent and its predecessors.
    pub(super) fn commit_intent<S: ReplicaStore, O: Effects>(
        &mut self,
        point: Point,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) {
        let (mut next, mut further) = (Some(version), Vec::new());
        while let Some(version) = next.take().or_else(|| further.pop()) {
            if !self.is_undecided(point, version) {
                continue;
            }
            let intent = self.close_intent(point, version, turn).expect("it is undecided");
            self.record_decision(&intent, Decision::Committed);
            if self.do_replicas_keep_intents() {
                self.evidence.record(self.hash(intent.first_key()), version, None);
            }
            let is_awaited = intent.needs_staging || self.do_replicas_keep_intents();
            if is_awaited && intent.coordinator == self.topology.me {
                for (node, _) in &intent.witnesses {
                    self.send_commit(*node, intent.first_key(), version, turn.effects);
                }
            }
            further.extend(intent.predecessors.iter().filter(|it| self.is_undecided(point, **it)));
        }
    }

    /// Whether a replica that applies a transaction cannot conclude that it has committed.
    pub(super) fn do_replicas_keep_intents(&self) -> bool {
        self.settings.replication.commit_quorum() > 2
    }

    fn send_commit(
        &self,
        node: NodeKey,
        key: Key<'_>,
        version: Version,
        effects: &mut impl Effects,
    ) {
        if let Some(out) = self.topology.peer(node, key).and_then(|to| effects.buffer_for(to)) {
            IntentMessage::Commit { version, key }.write(out);
        }
    }

    /// Leaves a decision with the intent's operation, unless that is running or has ended.
    pub(super) fn record_decision(&mut self, intent: &Intent, decision: Decision) {
        if let Some(operation) = intent.operation.and_then(|id| self.operations.get_mut(id)) {
            operation.decide(intent.version, decision);
        }
    }

    /// Commits the intent of a running operation.
    pub(super) fn commit_own<S: ReplicaStore, O: Effects>(
        &mut self,
        task: &mut Task,
        turn: &mut Turn<'_, S, O>,
    ) {
        assert!(self.is_undecided(task.asked.point, task.version), "an intent is decided once");
        task.transaction.as_mut().expect("it has an intent").decision = Decision::Committed;
        self.commit_intent(task.asked.point, task.version, turn);
    }

    /// Handles what a replica's reply means for the intent of `task`, apart from the count.
    pub(super) fn intent_replied<S: ReplicaStore, O: Effects>(
        &mut self,
        node: NodeKey,
        task: &mut Task,
        outcome: WriteOutcome,
        turn: &mut Turn<'_, S, O>,
    ) {
        match (task.decision(), outcome) {
            // The replica has applied what fits and has dropped the other keys, so an abort might
            // find no copy of them.
            (Decision::Pending, WriteOutcome::NoMemory | WriteOutcome::TooLarge) => {
                self.commit_own(task, turn);
            }
            // The first notice may have overtaken the write.
            (Decision::Committed, WriteOutcome::Applied) if self.do_replicas_keep_intents() => {
                self.send_commit(node, task.key.get(), task.version, turn.effects);
            }
            _ => {}
        }
    }

    /// Leaves the decision on an operation's intent to recovery.
    #[cold]
    pub(super) fn await_recovery(&mut self, task: &Task, write: &Write) -> Step {
        let point = task.asked.point;
        if let Some(intent) = self.intents.get_mut(point, write.version) {
            // The reply to a repeated write says nothing about the earlier one.
            let has_not_applied = |node| {
                !write.sent_again
                    && matches!(write.replicas.reply_of(node), Some(Ack::Conflict | Ack::Unreached))
            };
            intent.witnesses.retain(|(node, _)| !has_not_applied(*node));
            self.shared().doubt(point);
        }
        Step::Wait
    }

    /// The next step of a write whose intent is in doubt or has aborted; `None` for other writes.
    #[inline]
    pub(super) fn apply_decision(&mut self, operation: &mut Operation) -> Option<Step> {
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
                let is_in_doubt = self.intents.tag(task.asked.point)?.is_in_doubt;
                is_in_doubt.then(|| self.await_recovery(task, write))
            }
            Decision::Unknown => Some(Step::End(Ending::Uncertain)),
            Decision::Aborted => {
                self.counters.write_retries += 1;
                self.end_attempt(task, write);
                task.forget_intent();
                Some(Step::Route)
            }
        }
    }
}

/// Whether a write message names a large collection that replicas have to copy.
fn needs_staging(entries: &[u8]) -> bool {
    Entry::all(entries).any(|entry| entry.record.is_some_and(|record| record.is_large()))
}
