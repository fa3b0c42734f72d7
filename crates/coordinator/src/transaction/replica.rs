//! Replica side of transactions: promises a version for all keys or none, and applies all records
//! or none.
//!
//! A message that is too much work for one event-loop iteration is processed over several, while
//! its hash tag is locked (`tag_lock`).

use super::work::{
    ARGUMENT_BYTES_PER_WORK, COPIED_BYTES_PER_WORK, LOOK_WORK, Pace, REQUEST_WORK, Slice,
};
use crate::delta::SentDelta;
use crate::quorum::catch_up::{CatchUpTarget, CatchUps};
use crate::quorum::replica::{reply_read, reply_write};
use crate::records::{Merged, Records, SliceMark};
use crate::state::operations::Operations;
use crate::state::transaction_keys::Clearance;
use crate::{Effects, Shared, Turn};
use ringlane_cluster::message::{
    CommitState, Entry, OperationId, ReadOutcome, TransactionMessage, WriteOutcome,
};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::Version;
use ringlane_ring::Point;
use ringlane_types::key::Key;

/// A transaction message that is processed in slices.
#[derive(Debug)]
pub(crate) struct ReplicaWork {
    /// The ring position of the message's keys.
    pub point: Point,
    entries: Vec<u8>,
    pass: Pass,
}

/// A replica's progress through the entries of a message.
#[derive(Debug)]
pub(super) struct Pass {
    from: Peer,
    /// The remote operation that waits for the reply; `None` if its link is gone.
    operation: Option<OperationId>,
    pub version: Version,
    /// Where the next entry begins.
    at: usize,
    stage: PassStage,
}

#[derive(Debug)]
enum PassStage {
    /// Makes the promises, and collects records newer than the reader's, up to one message's size.
    Promising { records: Vec<u8>, is_complete: bool },
    /// Checks whether a key conflicts with the write, or needs a catch-up first.
    Judging { is_promised: bool, state: CommitState, is_behind: bool },
    /// Stores the records. If the next record is a delta, `repeated` bytes of its commands have
    /// been replayed.
    Applying { outcome: WriteOutcome, repeated: usize },
}

impl Pass {
    /// The pass for a read or a write, with the view stamp and the entries of that message.
    pub(super) fn begin<'m>(from: Peer, message: &TransactionMessage<'m>) -> (Self, u64, &'m [u8]) {
        let (operation, stamp, version, entries, stage) = match *message {
            TransactionMessage::Read { operation, stamp, promise, entries } => {
                let stage = PassStage::Promising { records: Vec::new(), is_complete: true };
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
                let stage = PassStage::Judging { is_promised, state, is_behind: false };
                (operation, stamp, version, entries, stage)
            }
            TransactionMessage::Records { .. } => unreachable!("a reply goes to its operation"),
        };
        (Self { from, operation: Some(operation), version, at: 0, stage }, stamp, entries)
    }

    /// Refuses the message with the outcome for its kind.
    pub(super) fn refuse<S: Records, O: Effects>(
        &self,
        read: ReadOutcome<'_>,
        write: WriteOutcome,
        turn: &mut Turn<'_, S, O>,
    ) {
        let Some(operation) = self.operation else { return };
        match self.stage {
            PassStage::Promising { .. } => reply_read(self.from, operation, read, turn),
            _ => reply_write(self.from, operation, write, turn),
        }
    }
}

impl ReplicaWork {
    pub(super) fn new(point: Point, entries: &[u8], pass: Pass) -> Box<Self> {
        Box::new(Self { point, entries: entries.to_vec(), pass })
    }

    /// Bytes of the message and of the reply so far.
    pub(crate) fn bytes(&self) -> usize {
        match &self.pass.stage {
            PassStage::Promising { records, .. } => self.entries.len() + records.len(),
            _ => self.entries.len(),
        }
    }

    /// Cancels the reply if it would go to `node`. The message is still processed.
    pub(crate) fn forget(&mut self, node: NodeKey) {
        self.pass.operation.take_if(|_| self.pass.from.node == node);
    }
}

/// The work units for processing an entry.
pub(super) fn work_of(entry: &Entry<'_>) -> usize {
    match &entry.record {
        None => LOOK_WORK,
        Some(record) if SentDelta::of(record).is_some() => {
            REQUEST_WORK + record.value_bytes() / ARGUMENT_BYTES_PER_WORK
        }
        Some(record) => REQUEST_WORK + record.value_bytes() / COPIED_BYTES_PER_WORK,
    }
}

/// The fields that a replica reads and changes for another coordinator's transaction.
pub(super) struct Participant<'c> {
    pub shared: Shared<'c>,
    pub catch_ups: &'c mut CatchUps,
    pub operations: &'c mut Operations,
}

impl Participant<'_> {
    /// Whether this core's intents let it handle a message now.
    pub(super) fn clear_entries<S: Records, O: Effects>(
        &mut self,
        &Pass { from, ref stage, .. }: &Pass,
        bytes: &[u8],
        entries: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) -> Clearance {
        let state = match *stage {
            PassStage::Judging { state, .. } => Some(state),
            _ => None,
        };
        self.shared.clear_entries(from, state, bytes, entries, turn)
    }

    /// Runs the next slice of a message. Returns true if the message is complete.
    pub(super) fn run_slice<S: Records, O: Effects>(
        &mut self,
        work: &mut ReplicaWork,
        pace: Pace,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let slice = &mut Slice::new(pace, self.shared.settings.slice_work, turn);
        turn.store.record_slice(SliceMark::Begins);
        while !slice.is_spent(turn) {
            if self.take_entry(&mut work.pass, &work.entries, slice, turn) {
                turn.store.record_slice(SliceMark::Ends);
                return true;
            }
        }
        let is_whole = !matches!(work.pass.stage, PassStage::Applying { .. });
        turn.store.record_slice(if is_whole { SliceMark::Ends } else { SliceMark::Pauses });
        false
    }

    /// Processes the next entry, or a part of it. Returns true if the reply to the message has been
    /// sent.
    pub(super) fn take_entry<S: Records, O: Effects>(
        &mut self,
        pass: &mut Pass,
        entries: &[u8],
        slice: &mut Slice,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let Some((entry, next)) = Entry::at(entries, pass.at) else {
            return self.end_stage(pass, entries, turn);
        };
        let Pass { from, operation, version, .. } = *pass;
        slice.spend(LOOK_WORK);
        let Shared { replica, clock, .. } = &mut self.shared;
        match &mut pass.stage {
            PassStage::Promising { records, is_complete } => {
                if let Err(outcome) = replica.promise(entry.key, version, clock, turn) {
                    operation.into_iter().for_each(|id| reply_read(from, id, outcome, turn));
                    return true;
                }
                let before = records.len();
                *is_complete = *is_complete && self.add_newer(from, version, &entry, records, turn);
                slice.spend(LOOK_WORK + (records.len() - before) / COPIED_BYTES_PER_WORK);
            }
            PassStage::Judging { is_promised, state, is_behind } => {
                // Only the predecessor's own record proves that the predecessor was applied here.
                let is_chained =
                    matches!(*state, CommitState::Undecided(Some(oldest)) if entry.known >= oldest);
                let is_promised = *is_promised && !is_chained;
                if *state != CommitState::Committed
                    && let Some(newer) = replica.conflict_of(&entry, version, is_promised, turn)
                {
                    let outcome = WriteOutcome::Conflict(newer);
                    operation.into_iter().for_each(|id| reply_write(from, id, outcome, turn));
                    return true;
                }
                *is_behind |= is_chained && turn.held_version(entry.key) < entry.known
                    || self.catches_up_with(from, &entry, *state, turn);
            }
            PassStage::Applying { outcome, repeated } => {
                if let Some(record) = &entry.record {
                    match self.apply_part(from, entry.key, record, repeated, slice, turn) {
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
    fn end_stage<S: Records, O: Effects>(
        &mut self,
        pass: &mut Pass,
        entries: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let to = pass.from;
        let settings = self.shared.settings;
        match (&pass.stage, pass.operation) {
            (&PassStage::Judging { is_behind: false, state, .. }, _) => {
                self.shared.track_transaction(
                    to.node,
                    pass.version,
                    state,
                    entries,
                    self.operations,
                    turn,
                );
                pass.stage = PassStage::Applying { outcome: WriteOutcome::Applied, repeated: 0 };
                pass.at = 0;
                return false;
            }
            (_, None) => {}
            (PassStage::Judging { .. }, Some(id)) => {
                reply_write(to, id, WriteOutcome::Behind, turn)
            }
            (PassStage::Applying { outcome, .. }, Some(id)) => reply_write(to, id, *outcome, turn),
            (&PassStage::Promising { records: ref entries, is_complete }, Some(operation)) => {
                if entries.len() > settings.long_bytes && !turn.effects.takes_long_reply(to) {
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
    fn add_newer<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        promise: Version,
        &Entry { key, known, .. }: &Entry<'_>,
        records: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let record = self.shared.replica.attempts().disclose(key, turn.store, turn.now);
        let stored = record.map_or(Version::NONE, |record| record.version);
        if stored < known {
            self.shared.legacy.record_sighting(key, known, from, self.shared.topology);
            self.catch_ups.hurry(key, self.shared.timers, turn.now);
        }
        let is_write_back = promise == Version::NONE;
        if stored < known
            && !(is_write_back && self.catch_ups.lacks_memory(turn.now))
            && self.shared.topology.has_atomic_commit()
            && !self.catch_ups.is_resting(key, turn.now)
        {
            Entry { key, known: stored, record: None }.write(records);
        }
        let Some(newer) = record.filter(|record| record.version > known) else { return true };
        let bytes = records.len() + key.len() + newer.value_bytes();
        let fits = bytes <= self.shared.settings.transaction_bytes_max
            || Entry::all(records).all(|entry| entry.record.is_none());
        if fits {
            Entry { key, known, record }.write(records);
        }
        fits
    }

    /// Starts a catch-up if an entry is a large collection that cannot be derived from the local
    /// record. Returns whether the write has to wait for it.
    fn catches_up_with<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        &Entry { key, record, .. }: &Entry<'_>,
        state: CommitState,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let Some(record) = record.map(|record| record.at(turn.now)) else { return false };
        let held = turn.store.read(key, turn.now);
        let lacks =
            SentDelta::of(&record).map_or(record.is_large(), |delta| !delta.fits(held.as_ref()));
        let newest = held.map_or(Version::NONE, |held| held.version);
        let is_behind =
            lacks && record.version > newest.max(self.shared.replica.flushes().upto(key.database));
        if is_behind && record.is_large() && matches!(state, CommitState::Undecided(_)) {
            return !self.catch_ups.stage(from, key, record.version, self.shared.timers, turn);
        }
        if is_behind {
            let lead = CatchUpTarget::urgent(from, record.version);
            self.catch_ups.request(key, lead, self.shared.timers, turn.now);
        }
        is_behind
    }

    /// Stores a record. For a delta, replays some or all of the commands after the first `repeated`
    /// bytes. Returns `None` if more commands remain.
    fn apply_part<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        key: Key<'_>,
        record: &Record<'_>,
        repeated: &mut usize,
        slice: &mut Slice,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<WriteOutcome> {
        let is_first = *repeated == 0;
        let mut bytes = Vec::new();
        // A slice has several parts, since a short command may take long.
        let part_bytes = self.shared.settings.slice_work * ARGUMENT_BYTES_PER_WORK / 8;
        let (part, next) = SentDelta::part_of(record, *repeated, part_bytes, &mut bytes);
        slice.spend(work_of(&Entry { key, known: Version::NONE, record: Some(part) }));
        let merged = match is_first {
            true => (self.catch_ups.merge_staged(key, record.version, turn))
                .unwrap_or_else(|| turn.merge_or_keep(key, &part, self.shared.settings)),
            false => turn.store.amend_further(key, &part, turn.now),
        };
        self.shared.replica.announce_memory(self.shared.topology, self.shared.timers, turn);
        match (merged, next) {
            (Merged::Stored, Some(next)) => {
                *repeated = next;
                None
            }
            (Merged::Behind, _) if !is_first => {
                // A partly applied record must not be mistaken for the complete version.
                turn.store.forget(key, record.version);
                Some(WriteOutcome::NoMemory)
            }
            (
                Merged::Stored
                | Merged::Same
                | Merged::Older(_)
                | Merged::Behind
                | Merged::TooLarge
                | Merged::NoMemory,
                _,
            ) => {
                let shared = &mut self.shared;
                Some(self.catch_ups.outcome_of_merge(merged, from, key, record, shared, turn.now))
            }
        }
    }
}
