//! Replica side of replication: handles other nodes' reads and writes of this core's records.

use super::catch_up::CatchUpTarget;
use super::handoff::is_outdated_hint;
use super::range_transfer::Arrival;
use crate::records::{Merged, Records};
use crate::state::congested::is_long_here;
use crate::state::not_stored::may_drop;
use crate::state::operation::{Kind, Operation, Origin, RequestInfo, Step};
use crate::state::phase::Phase;
use crate::{Coordinator, Effects, Shared, Timer, Turn};
use ringlane_cluster::message::{Message, OperationId, ReadOutcome, WriteOutcome};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::Version;
use ringlane_types::key::Key;
use ringlane_types::request::Consistency;

impl Coordinator {
    /// Whether this core is in the view that a message is stamped with. If not, reports the
    /// mismatch to the sender.
    pub(crate) fn is_in_view<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        stamp: u64,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let same = self.view().is_some_and(|view| view.stamp() == stamp);
        if !same {
            self.reply_other_view(from, bytes, turn);
        }
        same
    }

    /// Makes the message wait if its key has to be fetched first.
    pub(crate) fn waits_for_fetch<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        key: Key<'_>,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let Some(placement) = &self.topology.placement else { return false };
        if placement.transfers.is_empty() {
            return false;
        }
        let point = self.point_of(key);
        if self.topology.pending_transfer(point, 0).is_none() {
            return false;
        }
        // A node that fetches from us asks about the time before its own view.
        let before = match Message::read(bytes) {
            Ok(Message::Fetch { epoch, .. }) => epoch,
            _ => u64::MAX,
        };
        if !self.operations.is_full()
            && !self.transfers.must_fetch_key(key, point, 0..before, &self.topology, turn)
        {
            return false;
        }
        if self.catch_ups.has(key) {
            // A catch-up may take seconds, in which a busy key would fill the table of operations.
            refuse(from, bytes, ReadOutcome::NotReady, WriteOutcome::Behind, turn);
            return true;
        }
        self.hold_message(from, key, bytes, turn, Self::begin_fetch);
        true
    }

    pub(crate) fn take_write<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        key: Key<'_>,
        guard: Option<Version>,
        record: &Record<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> WriteOutcome {
        if self.clock.observe(record.version, turn.now).is_err() {
            return WriteOutcome::ClockAhead;
        }
        if let Some(refusal) = self.replica.check_write(key, guard, record.version, turn) {
            return refusal;
        }
        let merged = turn.merge_or_keep(key, record, &self.settings);
        if merged == Merged::Same {
            // A second coordinator of the write counts this copy, so it must not be undone.
            self.replica.attempts().expose(key);
        }
        self.replica.announce_memory(&self.topology, &mut self.timers, turn);
        self.catch_ups.outcome_of_merge(merged, from, key, record, &mut shared!(self), turn.now)
    }

    /// Replies with this node's record of a key; `known` is the version known to the requester.
    pub(crate) fn reply_with_record<S: Records, O: Effects>(
        &mut self,
        to: Peer,
        asked: OperationId,
        key: Key<'_>,
        known: Version,
        turn: &mut Turn<'_, S, O>,
    ) {
        let mut outcome = match self.replica.attempts().disclose(key, turn.store, turn.now) {
            None if known == Version::NONE => ReadOutcome::Nothing,
            None => ReadOutcome::Older(Version::NONE),
            Some(record) if record.version == known => ReadOutcome::Same,
            Some(record) if record.version < known => ReadOutcome::Older(record.version),
            Some(record) => ReadOutcome::Record(record),
        };
        if let ReadOutcome::Older(_) = outcome {
            self.legacy.record_sighting(key, known, to, &self.topology);
            self.catch_ups.hurry(key, &mut self.timers, turn.now);
            if self.catch_ups.lacks_memory(turn.now) {
                outcome = ReadOutcome::Nothing;
            }
        }
        turn.effects.send(to, |out| Message::ReadReply { operation: asked, outcome }.write(out));
    }

    /// Replies that this core is in another view than the sender of `message`.
    pub(crate) fn reply_other_view<S: Records, O: Effects>(
        &self,
        to: Peer,
        message: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        let digest = self.topology.stamp();
        let read = ReadOutcome::OtherView(digest);
        let write = WriteOutcome::OtherView(digest);
        refuse(to, message, read, write, turn);
    }

    /// Handles a message of a catch-up, and notifies the waiters on its key.
    #[cold]
    pub(crate) fn collection_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        let shared = &mut shared!(self);
        let Some(received) = self.catch_ups.on_message(from, bytes, shared, turn) else { return };
        let arrival =
            Arrival { key: received.key.get(), bytes: bytes.len(), ended: received.ended };
        self.transfers.on_arrival(arrival, shared, turn);
        if received.resumes_requests {
            let waits = |operation: &Operation| {
                matches!(operation.phase, Phase::Reading(_) | Phase::Fetching(_))
                    && operation.task.keys().any(|key| key == arrival.key)
            };
            self.recheck(waits, turn);
        }
        self.timers.bring_forward(Timer::CatchUps, turn.now);
    }

    /// Merges a repair or a hint. A hint has a `ticket`, and is acknowledged once its sender can
    /// drop it.
    pub(crate) fn take_merge<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        ticket: u64,
        key: Key<'_>,
        record: &Record<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let is_hint = ticket != 0;
        if !(is_hint && is_outdated_hint(from, key, record, &self.topology)) {
            let lead = CatchUpTarget { hint: ticket, ..CatchUpTarget::of(from, record.version) };
            let shared = &mut shared!(self);
            let Some(merged) = self.catch_ups.merge(key, record, lead, shared, turn) else {
                return;
            };
            if matches!(merged, Merged::Stored | Merged::Behind) {
                self.legacy.record_sighting(key, record.version, from, &self.topology);
            }
            if merged == Merged::Behind {
                // The catch-up acknowledges the hint when it ends.
                return;
            }
            if merged.refusal().is_some_and(|refusal| !may_drop(ticket, refusal, turn)) {
                return;
            }
        }
        if is_hint && let Some(out) = turn.effects.buffer_for(from) {
            Message::Merged { ticket }.write(out);
        }
    }

    /// Makes a message that requests the record of `key` wait until the link has capacity for the
    /// reply. Returns true if the message waits or has been refused.
    pub(crate) fn waits_for_capacity<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        key: Key<'_>,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if turn.effects.takes_long_reply(from) || !is_long_here(key, &self.settings, turn) {
            return false;
        }
        let first = |this: &mut Self, operation: &mut Operation, _: &mut Turn<'_, S, O>| {
            this.congest(operation, from)
        };
        self.hold_message(from, key, bytes, turn, first);
        true
    }

    /// Starts an operation for a message about `key` that has to wait; `first` begins the wait. If
    /// there is no free slot in the table, or no memory for the message's value, the sender is
    /// asked to retry.
    pub(crate) fn hold_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        key: Key<'_>,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
        first: impl FnOnce(&mut Self, &mut Operation, &mut Turn<'_, S, O>) -> Step,
    ) {
        let origin = Origin::Message(from);
        if self.operations.holds_too_much(origin, key.len() + bytes.len(), &self.settings) {
            return reply_not_ready(from, bytes, turn);
        }
        let asked = RequestInfo {
            origin,
            kind: Kind::Read,
            consistency: Consistency::Configured,
            point: self.point_of(key),
            until: self.until(turn.now),
        };
        let Some(mut operation) = self.operations.begin(asked) else {
            return reply_not_ready(from, bytes, turn);
        };
        operation.task.key.set(key);
        operation.task.request.extend_from_slice(bytes);
        self.start(operation, turn, first);
    }
}

/// Replies that this core cannot execute `message` yet.
pub(crate) fn reply_not_ready<S: Records, O: Effects>(
    to: Peer,
    message: &[u8],
    turn: &mut Turn<'_, S, O>,
) {
    refuse(to, message, ReadOutcome::NotReady, WriteOutcome::NotReady, turn);
}

pub(crate) fn reply_read<S: Records, O: Effects>(
    to: Peer,
    operation: OperationId,
    outcome: ReadOutcome<'_>,
    turn: &mut Turn<'_, S, O>,
) {
    turn.effects.send(to, |out| Message::ReadReply { operation, outcome }.write(out));
}

pub(crate) fn reply_write<S: Records, O: Effects>(
    to: Peer,
    operation: OperationId,
    outcome: WriteOutcome,
    turn: &mut Turn<'_, S, O>,
) {
    turn.effects.send(to, |out| Message::WriteReply { operation, outcome }.write(out));
}

/// Replies to a read or write that is not executed.
fn refuse<S: Records, O: Effects>(
    to: Peer,
    message: &[u8],
    read: ReadOutcome<'_>,
    write: WriteOutcome,
    turn: &mut Turn<'_, S, O>,
) {
    match Message::read(message) {
        Ok(Message::Write { operation, .. }) => reply_write(to, operation, write, turn),
        Ok(Message::Read { operation, .. } | Message::Fetch { operation, .. }) => {
            reply_read(to, operation, read, turn);
        }
        _ => {}
    }
}

impl Shared<'_> {
    /// Sends the record held here for the receiver to merge.
    pub(crate) fn send_record<S: Records, O: Effects>(
        &mut self,
        node: NodeKey,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let to = self.topology.peer(node, key);
        let record = self.replica.attempts().disclose(key, turn.store, turn.now);
        let (Some(to), Some(record)) = (to, record) else { return false };
        let record = self.legacy.redact(key, record);
        let Some(out) = turn.effects.request_buffer(to, record.value_bytes()).open() else {
            return false;
        };
        Message::Merge { ticket: 0, key, record }.write(out);
        true
    }
}
