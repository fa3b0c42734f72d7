//! What the dispatcher does for intents: builds a write on one, handles their messages, and resumes their waiters and recoveries.

use super::intents::{Intent, IntentWaiter, Intents, needs_staging};
use super::recovery::{Recovery, send_report};
use crate::quorum::catch_up::Requester;
use crate::quorum::replica::reply_not_ready;
use crate::records::{Records, SliceMark};
use crate::state::operation::{Step, Task};
use crate::state::phase::Phase;
use crate::state::transaction_keys::{Clearance, Decision, Transaction};
use crate::state::undo::UndoRecord;
use crate::{Coordinator, Effects, Members, Shared, Timer, Turn};
use ringlane_cluster::message::{Entry, IntentMessage, Message};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::version::Version;
use ringlane_types::key::KeyBuf;
use std::time::Duration;

impl Coordinator {
    /// Executes a single-key command on an undecided record, as an intent. False if it has changed
    /// nothing: then no commit would confirm its reply, so it has to run again.
    #[cold]
    pub(crate) fn chain_write<S: Records, O: Effects>(
        &mut self,
        task: &mut Task,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        // A warm restart must find the record and its intent, or neither. A hold ensures that too.
        let is_slice = !self.tag_lock.is_active();
        if is_slice {
            turn.store.record_slice(SliceMark::Begins);
        }
        let mut undo = UndoRecord::keep(task.key.get(), turn.store, turn.now);
        let base = Some(task.prior.version());
        let version = task.version;
        let is_written =
            self.replica.apply(task, base, version, &self.settings, &self.topology, turn);
        if is_written {
            let key = task.key.get();
            let prior = std::mem::take(&mut task.prior);
            let written = self.replica.attempts().replicate(key, turn.store, turn.now);
            let record =
                self.replica.history().get(key, task.version).or(written).expect("it was written");
            let mut transaction = Transaction::of_write(key, prior, record, self.topology.stamp());
            transaction.keys[0].undo = Some(undo);
            self.legacy.open_own(
                task,
                &mut transaction,
                members,
                &self.topology,
                &self.replica,
                turn,
            );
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

    /// Queues or refuses a message that depends on an undecided record.
    #[cold]
    pub(crate) fn meets_intent<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        message: &Message<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let asked = match *message {
            Message::Read { key, known, .. } => (key, known),
            Message::Fetch { key, .. } => (key, Version::NONE),
            Message::Write { key, guard: Some(base), .. }
                if self.legacy.would_bury(from, key, base, &mut self.timers, turn) =>
            {
                reply_not_ready(from, bytes, turn);
                return true;
            }
            // The reply to a write discloses no record.
            Message::Write { .. } => return false,
            _ => unreachable!("only these ask about a record"),
        };
        let clearance = self.legacy.clear_message(from, bytes, [asked], &self.settings, turn);
        if clearance == Clearance::Refuse {
            reply_not_ready(from, bytes, turn);
        }
        clearance != Clearance::Proceed
    }

    /// Handles a message about intents.
    #[cold]
    pub(crate) fn intent_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        match IntentMessage::read(bytes) {
            Ok(IntentMessage::Commit { version, key }) => {
                let point = self.point_of(key);
                if let Some(intents) = self.legacy.intents_mut() {
                    intents.commit(point, version, &self.topology, &mut self.operations, turn);
                }
                self.catch_ups.commit_staged(point, version, &self.topology, turn);
            }
            Ok(IntentMessage::Inquire { ticket, entries }) => {
                send_report(from, ticket, entries, &self.transfers, &mut shared!(self), turn);
            }
            Ok(IntentMessage::Report { ticket, key, report }) => {
                if let Some(intents) = self.legacy.intents_mut() {
                    intents.on_report(from, ticket, key, report, &self.topology, &mut self.timers);
                }
            }
            Ok(IntentMessage::Stage { ticket, piece, version, key }) => {
                let shared = &mut shared!(self);
                let requester = Requester { peer: from, ticket };
                self.catch_ups.send_staged(requester, piece, key, version, shared, turn);
            }
            Err(_) => self.counters.malformed += 1,
        }
    }

    /// Resumes the work that has waited for a decision, and then drops the state if it is spent.
    #[inline]
    pub(crate) fn resume_legacy<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        while self.legacy.intents().is_some_and(Intents::has_woken) {
            self.resume_woken(turn);
        }
        self.legacy.drop_if_spent(self.mode());
    }

    #[cold]
    fn resume_woken<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        for waiter in self.legacy.table_mut().take_woken() {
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

    /// Advances the recoveries that are due, and checks the operations that wait for them.
    pub(crate) fn run_recoveries<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        if !self.timers.is_due(Timer::Recovery, turn.now) || self.tag_lock.is_active() {
            return;
        }
        if !self.legacy.is_present() {
            return self.timers.set(Timer::Recovery, None);
        }
        let Self { catch_ups, handoff, operations, .. } = self;
        let mut recovery = Recovery { shared: shared!(self), catch_ups, handoff, operations };
        for id in recovery.run(turn) {
            self.with(id, turn, Self::check);
        }
    }
}

/// A replica that has not learnt the decision after this time starts recovery.
const DECISION_TIMEOUT: Duration = Duration::from_secs(1);

impl Shared<'_> {
    /// Opens the intent of another coordinator's transaction, which is about to be applied here.
    pub(super) fn open_replica_intent<S: Records, O: Effects>(
        &mut self,
        coordinator: NodeKey,
        version: Version,
        entries: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        let Shared { settings, topology, timers, replica, legacy, .. } = self;
        let written = Entry::all(entries).filter(|entry| entry.record.is_some());
        let base_of =
            |entry: Entry<'_>| (entry.key.into(), entry.known.max(turn.held_version(entry.key)));
        let keys: Vec<(KeyBuf, _)> = written.map(base_of).collect();
        let Some(point) = Entry::all(entries).next().map(|first| topology.point_of(first.key))
        else {
            return;
        };
        let is_repeated = keys.iter().any(|(_, base)| *base == version);
        if keys.is_empty() || is_repeated || legacy.is_undecided(point, version) {
            return;
        }
        let intents = &mut legacy.get_or_create(topology.me, settings).intents;
        let needs_staging = needs_staging(entries);
        let timeout = if needs_staging { settings.retention.operation } else { DECISION_TIMEOUT };
        let intent = Intent {
            version,
            coordinator,
            operation: None,
            witnesses: topology.members(point),
            undo: keys
                .iter()
                .map(|(key, _)| UndoRecord::keep(key.get(), turn.store, turn.now))
                .collect(),
            keys,
            predecessors: intents
                .undecided_among(point, Entry::all(entries).map(|entry| entry.known)),
            needs_staging,
            deadline: Some(turn.now.after(timeout)),
            stored_parts: 0,
            is_discarded: false,
        };
        timers.bring_forward(Timer::Recovery, turn.now.after(timeout));
        intents.open(point, intent, replica, turn);
    }
}
