//! A replica's side of transactions: it promises for all keys or none, and applies all records or none.

use super::super::replica::{reply_read, reply_write};
use super::{Coordinator, Effects, Lead, Peer, ReplicaStore, Turn, Version};
use crate::amendment::SentAmendment;
use crate::message::{Entry, OperationId, ReadOutcome, TransactionMessage, WriteOutcome};

impl Coordinator {
    /// Handles a message about the keys of a transaction.
    #[cold]
    pub(in crate::coordinator) fn transaction_message<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        message: &TransactionMessage<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let own = self.view().map(|view| view.stamp());
        let keys = |entries| Entry::all(entries).map(|entry| entry.key);
        match *message {
            TransactionMessage::Read { operation, stamp, promise, entries } => {
                let refusal = if own != Some(stamp) {
                    Err(ReadOutcome::OtherView(own.unwrap_or(0)))
                } else if self.fetch_ahead(keys(entries), turn) {
                    Err(ReadOutcome::NotReady)
                } else {
                    keys(entries).try_for_each(|key| self.promise(key, promise, turn))
                };
                match refusal {
                    Ok(()) => self.reply_with_records(from, operation, entries, turn),
                    Err(outcome) => reply_read(from, operation, outcome, turn),
                }
            }
            TransactionMessage::Records { operation, is_complete, entries } => {
                self.records_arrived(from, operation, (entries, is_complete), turn);
            }
            TransactionMessage::Write { operation, stamp, version, is_promised, entries } => {
                let outcome = if own != Some(stamp) {
                    WriteOutcome::OtherView(own.unwrap_or(0))
                } else if self.fetch_ahead(keys(entries), turn) {
                    WriteOutcome::NotReady
                } else {
                    self.take_transaction((from, entries), version, is_promised, turn)
                };
                reply_write(from, operation, outcome, turn);
            }
        }
    }

    /// Replies with the records that are newer than the reader knows, as many as one message takes.
    fn reply_with_records<S: ReplicaStore, O: Effects>(
        &mut self,
        to: Peer,
        operation: OperationId,
        asked: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        let (mut entries, mut is_complete) = (Vec::new(), true);
        for Entry { key, known, .. } in Entry::all(asked) {
            let record = self.attempts.disclose(key, turn.store, turn.now);
            let Some(newer) = record.filter(|record| record.version > known) else { continue };
            let bytes = entries.len() + key.len() + newer.value_bytes();
            if !entries.is_empty() && bytes > self.settings.transaction_bytes_max {
                is_complete = false;
                break;
            }
            Entry { key, known, record }.write(&mut entries);
        }
        if entries.len() > self.settings.long_bytes && !turn.effects.takes_long_answer(to) {
            return reply_read(to, operation, ReadOutcome::NotReady, turn);
        }
        if let Some(out) = turn.effects.buffer_for(to) {
            TransactionMessage::Records { operation, is_complete, entries: &entries }.write(out);
        }
    }

    /// Applies a transaction, unless one of its keys forbids that.
    ///
    /// A newer record does not: it is a blind write, which simply comes after the transaction. One that was computed
    /// without the transaction has left a promise with some replica of every write quorum. But promises do not
    /// outlast their view, so this holds only if the transaction `is_promised` in the present one.
    fn take_transaction<S: ReplicaStore, O: Effects>(
        &mut self,
        (from, entries): (Peer, &[u8]),
        version: Version,
        is_promised: bool,
        turn: &mut Turn<'_, S, O>,
    ) -> WriteOutcome {
        if self.clock.observe(version, turn.now).is_err() {
            return WriteOutcome::ClockAhead;
        }
        for Entry { key, known, record } in Entry::all(entries) {
            let held = turn.held_version(key);
            if held > known && held < version {
                return WriteOutcome::Conflict(held);
            }
            if held > version && !is_promised {
                return WriteOutcome::Conflict(held);
            }
            if let Some(promised) = record.and(self.promise_against(key, version)) {
                return WriteOutcome::Conflict(promised);
            }
        }
        if self.catches_up_with((from, entries), turn) {
            return WriteOutcome::Behind;
        }
        let mut outcome = WriteOutcome::Applied;
        for Entry { key, record, .. } in Entry::all(entries) {
            match record.map(|record| self.store_write((from, key), &record, turn)) {
                None | Some(WriteOutcome::Applied | WriteOutcome::Superseded(_)) => {}
                Some(failure) => outcome = failure,
            }
        }
        outcome
    }

    /// Begins to catch up with the large collections among `entries` that cannot be made of those here. Returns
    /// whether there are any.
    fn catches_up_with<S: ReplicaStore, O: Effects>(
        &mut self,
        (from, entries): (Peer, &[u8]),
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let mut is_behind = false;
        for Entry { key, record, .. } in Entry::all(entries) {
            let Some(record) = record.map(|record| record.at(turn.now)) else { continue };
            let held = turn.store.read(key, turn.now);
            let lacks =
                SentAmendment::of(&record).map_or(record.is_large(), |it| !it.fits(held.as_ref()));
            let newest = held.map_or(Version::NONE, |held| held.version);
            if lacks && record.version > newest.max(self.vouched.flushed.upto(key.database)) {
                self.duties().shared.catch_up(key, Lead::urgent(from, record.version), turn.now);
                is_behind = true;
            }
        }
        is_behind
    }
}
