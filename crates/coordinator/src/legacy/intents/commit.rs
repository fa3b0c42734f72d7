//! Atomic commit of multi-key writes in a strict cluster (W + R > N).
//!
//! A transaction commits when a *commit quorum* of replicas has applied it: N - R + 1, so that
//! every read quorum contains one of them. Until a replica knows that, the transaction is an
//! *intent* on that replica, and reads of its keys wait. The coordinator applies the transaction
//! first. With a commit quorum of two, as with N = 3 and W = R = 2, the transaction commits as soon
//! as any other replica applies it, so only the coordinator keeps an intent and no further message
//! is needed.
//!
//! A write may build on an intent of its own coordinator. The write then becomes an intent too,
//! which replicas apply only on top of its predecessors. Successive writes to a busy key thus stay
//! pipelined.

use super::{Intent, IntentWaiter, Intents};
use crate::local_replica::LocalReplica;
use crate::state::operation::{Kind, Task};
use crate::state::operations::Operations;
use crate::state::phase::{Ack, Write};

use crate::records::Records;
use crate::state::settings::Settings;
use crate::state::topology::Topology;
use crate::state::transaction_keys::{Clearance, Decision, Transaction};
use crate::{Effects, Members, NotStored, Timers, Turn};
use ringlane_cluster::message::{Entry, IntentMessage, WriteOutcome};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::version::Version;
use ringlane_ring::Point;
use ringlane_types::key::Key;

impl Intents {
    /// Queues an operation that must not execute before its tag's intents are decided.
    #[cold]
    pub(crate) fn delays<S: Records, O>(
        &mut self,
        task: &Task,
        topology: &Topology,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let Some(tag) = self.tag(task.asked.point) else { return false };
        if task.asked.kind == Kind::Overwrite
            || !task.needs_decided_keys && topology.can_be_intent(task) && tag.can_grow()
        {
            return false;
        }
        let waits = topology.is_atomic(task) && !tag.can_grow()
            || task.keys().any(|key| tag.hides(turn.held_version(key)));
        if waits {
            let waiter = match task.asked.kind.may_change() {
                true => IntentWaiter::Write(task.id),
                false => IntentWaiter::Read(task.id),
            };
            self.wait(task.asked.point, waiter);
        }
        waits
    }

    /// Queues a message whose reply would disclose a hidden record. Each key comes with the version
    /// that the sender has, which needs no hiding.
    #[cold]
    pub(crate) fn clear_message<'k, S: Records, O>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        keys: impl IntoIterator<Item = (Key<'k>, Version)>,
        settings: &Settings,
        turn: &mut Turn<'_, S, O>,
    ) -> Clearance {
        let mut keys = keys.into_iter().peekable();
        let point = keys.peek().map(|(key, _)| self.point_of(*key));
        let Some((point, tag)) = point.and_then(|point| Some((point, self.tags.get(&point)?)))
        else {
            return Clearance::Proceed;
        };
        let is_hidden = keys.any(|(key, known)| {
            if tag.hides(known) {
                self.evidence.record(key, known, Some(from.node));
            }
            let stored = turn.held_version(key);
            known < stored && tag.hides(stored)
        });
        if !is_hidden {
            Clearance::Proceed
        } else if tag.is_in_doubt || self.is_full(settings) {
            Clearance::Refuse
        } else {
            self.wait(point, IntentWaiter::Message(from, bytes.into()));
            Clearance::Queued
        }
    }

    /// Whether intents and their waiters have reached the limit of `--operation-memory`.
    pub(crate) fn is_full(&self, settings: &Settings) -> bool {
        self.bytes() > settings.operation_bytes_max
    }

    /// Whether `version` is that of an undecided intent on the tag at `point`.
    #[inline]
    pub(crate) fn is_undecided(&self, point: Point, version: Version) -> bool {
        self.tag(point).is_some_and(|tag| tag.hides(version))
    }

    /// The undecided intents among the versions that were `read`, oldest first.
    pub(crate) fn undecided_among(
        &self,
        point: Point,
        read: impl Iterator<Item = Version>,
    ) -> Vec<Version> {
        let Some(tag) = self.tag(point) else { return Vec::new() };
        let mut versions = Vec::from_iter(read.filter(|version| tag.hides(*version)));
        versions.sort_unstable();
        versions.dedup();
        versions
    }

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
        let read = transaction.keys.iter().map(|state| state.known);
        let predecessors = self.undecided_among(task.asked.point, read);
        // A hint carries no condition, so it must not deliver an undecided write that depends on another key.
        let is_dependent = transaction.keys.len() > 1 || !predecessors.is_empty();
        let is_needed =
            is_dependent && transaction.keys(true).next().is_some() && topology.can_be_intent(task);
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
            coordinator: self.me,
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
        self.open(task.asked.point, intent, replica, turn);
    }

    /// Adds an intent to the table, and to the store if that survives a restart.
    pub(crate) fn open<S: Records, O: Effects>(
        &mut self,
        point: Point,
        mut intent: Intent,
        replica: &LocalReplica,
        turn: &mut Turn<'_, S, O>,
    ) {
        intent.witnesses.retain(|(node, _)| *node != self.me);
        if replica.is_persistent()
            && let Err(refusal) = intent.persist(turn.store, self.pinned, turn.now)
        {
            turn.effects.report_not_stored(NotStored::Dropped(refusal));
        }
        // A sliced transaction can end after its tag has come into doubt.
        self.inquiries.remove(&point);
        self.insert(point, intent);
    }

    /// Removes an intent from the table and from the store.
    pub(crate) fn close<S: Records, O>(
        &mut self,
        point: Point,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Intent> {
        let mut intent = self.remove(point, version)?;
        intent.undo.iter_mut().for_each(|undo| undo.release(turn.store));
        intent.erase(turn.store, self.pinned);
        if !self.inquiries.is_empty() && self.tag(point).is_none() {
            self.inquiries.remove(&point);
        }
        Some(intent)
    }

    /// Commits an undecided intent and its predecessors.
    pub(crate) fn commit<S: Records, O: Effects>(
        &mut self,
        point: Point,
        version: Version,
        topology: &Topology,
        operations: &mut Operations,
        turn: &mut Turn<'_, S, O>,
    ) {
        let mut next = Some(version);
        let mut further = Vec::new();
        while let Some(version) = next.take().or_else(|| further.pop()) {
            if !self.is_undecided(point, version) {
                continue;
            }
            let intent = self.close(point, version, turn).expect("it is undecided");
            intent.record_decision(Decision::Committed, operations);
            if topology.do_replicas_keep_intents() {
                self.evidence.record(intent.first_key(), version, None);
            }
            let is_awaited = intent.needs_staging || topology.do_replicas_keep_intents();
            if is_awaited && intent.coordinator == self.me {
                for (node, _) in &intent.witnesses {
                    send_commit(*node, intent.first_key(), version, topology, turn.effects);
                }
            }
            further.extend(
                intent.predecessors.iter().filter(|earlier| self.is_undecided(point, **earlier)),
            );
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
        assert!(self.is_undecided(task.asked.point, task.version), "an intent is decided once");
        task.transaction.as_mut().expect("it has an intent").decision = Decision::Committed;
        self.commit(task.asked.point, task.version, topology, operations, turn);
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
        match (task.decision(), outcome) {
            // The replica has applied what fits and has dropped the other keys, so an abort might
            // find no copy of them.
            (Decision::Pending, WriteOutcome::NoMemory | WriteOutcome::TooLarge) => {
                self.commit_own(task, topology, operations, turn);
            }
            // The first notice may have overtaken the write.
            (Decision::Committed, WriteOutcome::Applied) if topology.do_replicas_keep_intents() => {
                send_commit(node, task.key.get(), task.version, topology, turn.effects);
            }
            _ => {}
        }
    }

    /// Leaves the decision on the intent of `write` to recovery.
    pub(crate) fn await_recovery(&mut self, point: Point, write: &Write, timers: &mut Timers) {
        if let Some(intent) = self.get_mut(point, write.version) {
            // The reply to a repeated write says nothing about the earlier one.
            let has_not_applied = |node| {
                !write.sent_again
                    && matches!(write.replicas.reply_of(node), Some(Ack::Conflict | Ack::Unreached))
            };
            intent.witnesses.retain(|(node, _)| !has_not_applied(*node));
            self.doubt(point, timers);
        }
    }
}

fn send_commit(
    node: NodeKey,
    key: Key<'_>,
    version: Version,
    topology: &Topology,
    effects: &mut impl Effects,
) {
    if let Some(out) = topology.peer(node, key).and_then(|to| effects.buffer_for(to)) {
        IntentMessage::Commit { version, key }.write(out);
    }
}

/// Whether a write message names a large collection that replicas have to copy.
pub(crate) fn needs_staging(entries: &[u8]) -> bool {
    Entry::all(entries).any(|entry| entry.record.is_some_and(|record| record.is_large()))
}
