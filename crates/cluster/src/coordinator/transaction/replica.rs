//! Replica side of transactions: promises a version for all keys or none, and applies all records
//! or none.
//!
//! A message that is too much work for one turn is processed in slices, while its tag is locked
//! (`tag_lock`).

use super::super::commit::Clearance;
use super::super::replica::{reply_read, reply_write};
use super::work::{
    ARGUMENT_BYTES_PER_WORK, Budget, COPIED_BYTES_PER_WORK, LOOK_WORK, Pace, REQUEST_WORK,
};
use super::{CatchUpTarget, Coordinator, Effects, Peer, ReplicaStore, Turn, Version};
use crate::delta::SentDelta;
use crate::identity::NodeKey;
use crate::message::{
    CommitState, Entry, OperationId, ReadOutcome, TransactionMessage, WriteOutcome,
};
use crate::record::Record;
use crate::store::{Merged, SliceMark};
use ringlane_ring::Point;
use ringlane_types::key::Key;

/// A message that is gone through in slices.
#[derive(Debug)]
pub(in crate::coordinator) struct ReplicaWork {
    /// Where its keys are on the ring.
    pub point: Point,
    entries: Vec<u8>,
    pass: Pass,
}

/// How far a replica has come with the entries of a message.
#[derive(Debug)]
struct Pass {
    from: Peer,
    /// The remote operation that waits for the reply; `None` if its link is gone.
    operation: Option<OperationId>,
    version: Version,
    /// Where the next entry begins.
    at: usize,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Promises, and collects the records that are newer than the reader knows, as many as one message takes.
    Promising { records: Vec<u8>, is_complete: bool },
    /// Looks whether a key forbids a write, or cannot be made of what is here.
    Judging { is_promised: bool, state: CommitState, is_behind: bool },
    /// Stores the records. If the next record is a delta, `repeated` bytes of its commands have
    /// been replayed.
    Applying { outcome: WriteOutcome, repeated: usize },
}

impl ReplicaWork {
    /// Bytes that it holds.
    pub(in crate::coordinator) fn bytes(&self) -> usize {
        match &self.pass.stage {
            Stage::Promising { records, .. } => self.entries.len() + records.len(),
            _ => self.entries.len(),
        }
    }

    /// It is completed without a reply if that would go to `node`.
    pub(in crate::coordinator) fn forget(&mut self, node: NodeKey) {
        self.pass.operation.take_if(|_| self.pass.from.node == node);
    }
}

/// What it counts as to go through an entry.
fn work_of(entry: &Entry<'_>) -> usize {
    match &entry.record {
        None => LOOK_WORK,
        Some(record) if SentDelta::of(record).is_some() => {
            REQUEST_WORK + record.value_bytes() / ARGUMENT_BYTES_PER_WORK
        }
        Some(record) => REQUEST_WORK + record.value_bytes() / COPIED_BYTES_PER_WORK,
    }
}

impl Coordinator {
    /// Handles a message about the keys of a transaction, which was read from `bytes`.
    #[cold]
    pub(in crate::coordinator) fn transaction_message<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        (message, bytes): (&TransactionMessage<'_>, &[u8]),
        turn: &mut Turn<'_, S, O>,
    ) {
        let (operation, stamp, version, entries, stage) = match *message {
            TransactionMessage::Records { operation, is_complete, entries } => {
                return self.records_arrived(from, operation, (entries, is_complete), turn);
            }
            TransactionMessage::Read { operation, stamp, promise, entries } => {
                let stage = Stage::Promising { records: Vec::new(), is_complete: true };
                (operation, stamp, promise, entries, stage)
            }
            TransactionMessage::Write {
                operation,
                stamp,
                version,
                is_promised,
                state,
                entries,
            } => {
                let stage = Stage::Judging { is_promised, state, is_behind: false };
                (operation, stamp, version, entries, stage)
            }
        };
        let clearance = self.clear_entries(from, bytes, entries, &stage, turn);
        if clearance == Clearance::Queued {
            return;
        }
        let mut work = 0;
        let is_long = Entry::all(entries).any(|entry| {
            work += work_of(&entry);
            work > self.settings.slice_work
        });
        if is_long && !self.may_hold(turn) {
            return self.defer(from, bytes);
        }
        let own = self.view().map(|view| view.stamp());
        let refusal = if own != Some(stamp) {
            let own = own.unwrap_or(0);
            Some((ReadOutcome::OtherView(own), WriteOutcome::OtherView(own)))
        } else if clearance == Clearance::Refuse
            || self.fetch_ahead(Entry::all(entries).map(|entry| entry.key), turn)
        {
            Some((ReadOutcome::NotReady, WriteOutcome::NotReady))
        } else {
            let is_ahead = self.clock.observe(version, turn.now).is_err();
            is_ahead.then_some((ReadOutcome::NotReady, WriteOutcome::ClockAhead))
        };
        match (refusal, &stage) {
            (Some((read, _)), Stage::Promising { .. }) => reply_read(from, operation, read, turn),
            (Some((_, write)), _) => reply_write(from, operation, write, turn),
            (None, _) => {
                let mut pass = Pass { from, operation: Some(operation), version, at: 0, stage };
                if let Some(first) = Entry::all(entries).next().filter(|_| is_long) {
                    let (point, entries) = (self.point_of(first.key), entries.to_vec());
                    self.hold_as_replica(Box::new(ReplicaWork { point, entries, pass }));
                } else {
                    let budget = &mut Budget::new(Pace::Settle, 0, turn);
                    while !self.take_entry(&mut pass, entries, budget, turn) {}
                }
            }
        }
    }

    /// Whether this core's intents let it handle a message now.
    fn clear_entries<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        entries: &[u8],
        stage: &Stage,
        turn: &mut Turn<'_, S, O>,
    ) -> Clearance {
        if self.intents.is_empty() {
            return Clearance::Proceed;
        }
        let Stage::Judging { state, .. } = stage else {
            let keys = Entry::all(entries).map(|entry| (entry.key, entry.known));
            return self.clear_message(from, bytes, keys, turn);
        };
        let mut written = Entry::all(entries).filter(|entry| entry.record.is_some());
        if written.any(|it| self.shared().would_bury_intent(from, (it.key, it.known), turn)) {
            return Clearance::Refuse;
        }
        let tag = Entry::all(entries).next().and_then(|first| self.intents.tag_of(first.key));
        let opens = matches!(state, CommitState::Undecided(_)) && self.do_replicas_keep_intents();
        let is_refused = opens && (self.are_intents_full() || tag.is_some_and(|it| it.is_in_doubt));
        if is_refused { Clearance::Refuse } else { Clearance::Proceed }
    }

    /// Does the next slice of a message.
    pub(in crate::coordinator) fn continue_as_replica<S: ReplicaStore, O: Effects>(
        &mut self,
        mut work: Box<ReplicaWork>,
        pace: Pace,
        turn: &mut Turn<'_, S, O>,
    ) {
        let budget = &mut Budget::new(pace, self.settings.slice_work, turn);
        turn.store.record_slice(SliceMark::Begins);
        while !budget.is_spent(turn) {
            if self.take_entry(&mut work.pass, &work.entries, budget, turn) {
                return turn.store.record_slice(SliceMark::Ends);
            }
        }
        let is_whole = !matches!(work.pass.stage, Stage::Applying { .. });
        turn.store.record_slice(if is_whole { SliceMark::Ends } else { SliceMark::Pauses });
        self.hold_as_replica(work);
    }

    /// Processes the next entry, or a part of it. Returns true if the reply to the message has been
    /// sent.
    fn take_entry<S: ReplicaStore, O: Effects>(
        &mut self,
        pass: &mut Pass,
        entries: &[u8],
        budget: &mut Budget,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let Some((entry, next)) = Entry::at(entries, pass.at) else {
            return self.end_stage(pass, entries, turn);
        };
        let Pass { from, operation, version, .. } = *pass;
        budget.spend(LOOK_WORK);
        match &mut pass.stage {
            Stage::Promising { records, is_complete } => {
                if let Err(outcome) = self.promise(entry.key, version, turn) {
                    operation.into_iter().for_each(|id| reply_read(from, id, outcome, turn));
                    return true;
                }
                let before = records.len();
                *is_complete = *is_complete && self.add_newer(from, &entry, records, turn);
                budget.spend(LOOK_WORK + (records.len() - before) / COPIED_BYTES_PER_WORK);
            }
            Stage::Judging { is_promised, state, is_behind } => {
                // Only the predecessor's own record proves that the predecessor was applied here.
                let is_chained =
                    matches!(*state, CommitState::Undecided(Some(oldest)) if entry.known >= oldest);
                let is_promised = *is_promised && !is_chained;
                if *state != CommitState::Committed
                    && let Some(newer) = self.conflict_of(&entry, (version, is_promised), turn)
                {
                    let outcome = WriteOutcome::Conflict(newer);
                    operation.into_iter().for_each(|id| reply_write(from, id, outcome, turn));
                    return true;
                }
                *is_behind |= is_chained && turn.held_version(entry.key) < entry.known
                    || self.catches_up_with(from, &entry, *state, turn);
            }
            Stage::Applying { outcome, repeated } => {
                if let Some(record) = &entry.record {
                    match self.apply_part((from, entry.key), record, repeated, budget, turn) {
                        None => return false,
                        Some(WriteOutcome::Applied | WriteOutcome::Superseded(_)) => {}
                        Some(failure) => *outcome = failure,
                    }
                }
                *repeated = 0;
            }
        }
        pass.at = next;
        false
    }

    /// Ends a stage after its last entry. Returns true if that completes the message, including its
    /// reply.
    fn end_stage<S: ReplicaStore, O: Effects>(
        &mut self,
        pass: &mut Pass,
        entries: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let to = pass.from;
        match (&pass.stage, pass.operation) {
            (&Stage::Judging { is_behind: false, state, .. }, _) => {
                match state {
                    CommitState::Undecided(_) if self.do_replicas_keep_intents() => {
                        self.open_replica_intent(to.node, pass.version, entries, turn);
                    }
                    CommitState::Committed => {
                        if let Some(first) = Entry::all(entries).next() {
                            self.commit_intent(self.point_of(first.key), pass.version, turn);
                        }
                    }
                    _ => {}
                }
                pass.stage = Stage::Applying { outcome: WriteOutcome::Applied, repeated: 0 };
                pass.at = 0;
                return false;
            }
            (_, None) => {}
            (Stage::Judging { .. }, Some(id)) => reply_write(to, id, WriteOutcome::Behind, turn),
            (Stage::Applying { outcome, .. }, Some(id)) => reply_write(to, id, *outcome, turn),
            (&Stage::Promising { records: ref entries, is_complete }, Some(operation)) => {
                if entries.len() > self.settings.long_bytes && !turn.effects.takes_long_reply(to) {
                    reply_read(to, operation, ReadOutcome::NotReady, turn);
                } else if let Some(out) = turn.effects.buffer_for(to) {
                    TransactionMessage::Records { operation, is_complete, entries }.write(out);
                }
            }
        }
        true
    }

    /// Adds a key's record to `records` if it is newer than the reader's, or only its version if it
    /// is older. Returns false if the record does not fit.
    fn add_newer<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        &Entry { key, known, .. }: &Entry<'_>,
        records: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let record = self.attempts.disclose(key, turn.store, turn.now);
        let stored = record.map_or(Version::NONE, |record| record.version);
        if stored < known {
            self.record_sighting(key, known, from);
        }
        if stored < known && self.has_atomic_commit() && !self.catch_ups.is_resting(key, turn.now) {
            Entry { key, known: stored, record: None }.write(records);
        }
        let Some(newer) = record.filter(|record| record.version > known) else { return true };
        let bytes = records.len() + key.len() + newer.value_bytes();
        let fits = bytes <= self.settings.transaction_bytes_max
            || Entry::all(records).all(|entry| entry.record.is_none());
        if fits {
            Entry { key, known, record }.write(records);
        }
        fits
    }

    /// The version by which a key forbids the transaction of `version`, if it does.
    ///
    /// A newer record does not: it is a blind write, which simply comes after the transaction. One that was computed
    /// without the transaction has left a promise with some replica of every write quorum. But promises do not
    /// outlast their view, so this holds only if the transaction `is_promised` in the present one.
    fn conflict_of<S: ReplicaStore, O: Effects>(
        &self,
        &Entry { key, known, record }: &Entry<'_>,
        (version, is_promised): (Version, bool),
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Version> {
        let held = turn.held_version(key);
        if held > known && held < version || held > version && !is_promised {
            return Some(held);
        }
        record.and_then(|_| self.promise_against(key, version))
    }

    /// Begins to catch up if an entry is a large collection that cannot be made of the one here. Returns whether it is.
    fn catches_up_with<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        &Entry { key, record, .. }: &Entry<'_>,
        state: CommitState,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let Some(record) = record.map(|record| record.at(turn.now)) else { return false };
        let held = turn.store.read(key, turn.now);
        let lacks = SentDelta::of(&record).map_or(record.is_large(), |it| !it.fits(held.as_ref()));
        let newest = held.map_or(Version::NONE, |held| held.version);
        let is_behind =
            lacks && record.version > newest.max(self.watermark.flushed.upto(key.database));
        if is_behind && record.is_large() && matches!(state, CommitState::Undecided(_)) {
            return !self.stage(from, key, record.version, turn);
        }
        if is_behind {
            self.shared().catch_up(key, CatchUpTarget::urgent(from, record.version), turn.now);
        }
        is_behind
    }

    /// Stores a record. For a delta, replays some or all of the commands after the first `repeated`
    /// bytes. Returns `None` if more commands remain.
    fn apply_part<S: ReplicaStore, O: Effects>(
        &mut self,
        (from, key): (Peer, Key<'_>),
        record: &Record<'_>,
        repeated: &mut usize,
        budget: &mut Budget,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<WriteOutcome> {
        let (is_first, mut bytes) = (*repeated == 0, Vec::new());
        // A slice has several, since a short command may take long.
        let part_bytes = self.settings.slice_work * ARGUMENT_BYTES_PER_WORK / 8;
        let (part, next) = SentDelta::part_of(record, *repeated, part_bytes, &mut bytes);
        budget.spend(work_of(&Entry { key, known: Version::NONE, record: Some(part) }));
        let merged = match is_first {
            true => (self.merge_staged(key, record.version, turn))
                .unwrap_or_else(|| turn.store.merge(key, &part, turn.now)),
            false => turn.store.amend_further(key, &part, turn.now),
        };
        self.announce_memory(turn);
        match (merged, next) {
            (Merged::Stored, Some(next)) => {
                *repeated = next;
                None
            }
            (Merged::Behind, _) if !is_first => {
                // What is here must not pass for the whole of its version.
                turn.store.forget(key, record.version);
                Some(WriteOutcome::NoMemory)
            }
            _ => Some(self.outcome_of_merge(merged, (from, key), record, turn.now)),
        }
    }
}
