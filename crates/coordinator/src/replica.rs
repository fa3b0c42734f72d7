//! Replica side of replication: handles other nodes' reads and writes of this core's records, and
//! dispatches all other messages from those nodes to the coordinator's submodules.

use crate::catch_up::{CatchUpTarget, Requester};
use crate::congested::is_long_here;
use crate::handoff::is_outdated_hint;
use crate::intents::Clearance;
use crate::not_stored::may_drop;
use crate::operation::{Kind, Operation, Origin, RequestInfo, Step};
use crate::phase::Phase;
use crate::provisional_records::is_provisional;
use crate::range_transfer::{Arrival, Part};
use crate::recovery::send_report;
use crate::shared::shared;
use crate::store::{Merged, Records};
use crate::{Coordinator, Effects, PeerTicket, Timer, Turn};
use ringlane_cluster::message::{
    IntentMessage, Message, NodeMessage, OperationId, ReadOutcome, WriteOutcome,
};
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::mode::Mode;
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::Version;
use ringlane_types::channel::{ChannelKind, Publication};
use ringlane_types::key::Key;
use ringlane_types::request::Consistency;

impl Coordinator {
    /// Handles a message about a key.
    pub(crate) fn data_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        message: &Message<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        match *message {
            Message::Write { stamp, key, .. } | Message::Read { stamp, key, .. } => {
                if self.is_in_view(from, stamp, bytes, turn)
                    && !self.waits_for_fetch(from, key, bytes, turn)
                    && (matches!(message, Message::Write { .. })
                        || !self.waits_for_capacity(from, key, bytes, turn))
                {
                    self.act(from, bytes, message, turn);
                }
            }
            Message::Fetch { epoch, .. }
                if !self.topology.serves_transfer(
                    epoch,
                    from.node,
                    turn.store.tombstone_horizon(),
                ) => {}
            Message::Fetch { operation, epoch, key } => {
                if self.view().is_none_or(|view| view.epoch() < epoch)
                    || self.read_cache.delay_transfer(Some(key), turn.now)
                {
                    reply_read(from, operation, ReadOutcome::NotReady, turn);
                } else if !self.waits_for_fetch(from, key, bytes, turn)
                    && !self.waits_for_capacity(from, key, bytes, turn)
                {
                    self.act(from, bytes, message, turn);
                }
            }
            // This process has yet to learn that its cluster runs several groups.
            Message::Merge { ticket, .. } if is_provisional(ticket) => {}
            Message::Merge { ticket, key, ref record } => {
                self.take_merge(from, ticket, key, record, turn)
            }
            Message::Forward(ref forward) => self.forwarded_here(from, forward, turn),
            Message::WriteReply { operation, outcome } => {
                self.write_replied(from, operation, outcome, turn);
            }
            Message::ReadReply { operation, ref outcome } => {
                self.read_replied(from, operation, outcome, turn);
            }
            Message::Merged { ticket } => {
                self.transfers.confirm_synced_record(from, ticket, &mut self.timers, turn.now);
                self.handoff.on_merged(from, ticket, &self.topology, turn);
            }
            Message::ForwardReply { operation, outcome, version, response } => {
                self.forward_replied(from, operation, outcome, version, response, turn);
            }
        }
    }

    /// Handles a message that is not about a single key.
    pub(crate) fn node_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        message: &NodeMessage<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let is_leased = self.read_cache.delay_transfer(None, turn.now);
        if let NodeMessage::Pull { cursor: 0, .. } = message {
            self.replica.send_promise_floor(from, &self.topology, turn.effects);
        }
        let of = |ticket| PeerTicket { peer: from, ticket };
        let shared = &mut shared!(self);
        match *message {
            // The sender will retry.
            NodeMessage::Pull { .. } if is_leased => {}
            NodeMessage::Pull { epoch, cursor, bytes_max } => {
                self.transfers.on_pull(from, epoch, cursor, bytes_max, shared, turn);
            }
            NodeMessage::Pulled { epoch, cursor, next, expected_bytes, merges } => {
                let part = Part { epoch, cursor, next, expected_bytes, merges };
                self.transfers.on_part(from, part, &mut self.catch_ups, shared, turn);
            }
            NodeMessage::Leave(message) => {
                self.transfers.leave_message(from, message, shared, turn)
            }
            NodeMessage::Compare { .. }
            | NodeMessage::Listing { .. }
            | NodeMessage::Compared { .. }
            | NodeMessage::Want { .. } => self.anti_entropy.on_message(from, message, shared, turn),
            NodeMessage::Flush { ref flushed } => self.flush_requested(from, None, flushed, turn),
            NodeMessage::FlushRequest { ticket, ref flushed } => {
                self.flush_requested(from, Some(ticket), flushed, turn);
            }
            NodeMessage::FlushReply { ticket, newest } => {
                self.barriers.on_reply(from, ticket, newest, shared, turn.now);
            }
            NodeMessage::Publish { is_shard, channel, message } => {
                turn.effects.publish(publication(is_shard, channel, message), None);
            }
            NodeMessage::CountedPublish { ticket, is_shard, channel, message } => {
                turn.effects.publish(publication(is_shard, channel, message), Some(of(ticket)));
            }
            NodeMessage::OrderedPublish { origin, ticket, is_shard, channel, message } => {
                let publication = publication(is_shard, channel, message);
                self.on_ordered_message(publication, origin, ticket.map(of), turn.effects);
            }
            NodeMessage::Query { ticket, body } => turn.effects.serve_query(of(ticket), body),
            NodeMessage::QueryReply { ticket, body } => {
                self.on_query_reply(of(ticket), body, turn.effects);
            }
            NodeMessage::Wait(ref note) => {
                let mut note = note.clone();
                if let Some(waiter) = note.sender_mut() {
                    waiter.node = Some(from.node);
                    waiter.core = from.core;
                }
                turn.effects.record_wait(note);
            }
            NodeMessage::Memory(pressure) => {
                self.replica.on_memory_notice(from, pressure, turn.now)
            }
            NodeMessage::PromiseFloor(floor) => {
                if self.clock.observe(floor, turn.now).is_ok() {
                    self.replica.inherit_promises(floor);
                }
            }
            NodeMessage::HasDirtyRecords { ticket } => self.barriers.record_dirty(ticket),
            NodeMessage::WorkReport { key, report } => turn.effects.apply_report(key, report),
            NodeMessage::Migration { stamp, message } if stamp == shared.topology.stamp() => {
                self.migration_message(from, message, turn)
            }
            NodeMessage::Migration { .. } => {}
            NodeMessage::Track => self.read_cache.track(from, turn.now, turn.effects),
            NodeMessage::Changed { key } => {
                self.read_cache.on_changed(key, &mut self.operations, turn.now, turn.effects)
            }
            _ => self.counters.malformed += 1,
        }
    }

    /// Executes a message that had to wait until its key was complete on this core.
    pub(crate) fn resume<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        let message = Message::read(bytes).expect("read before it waited");
        let stamp = match message {
            Message::Write { stamp, .. } | Message::Read { stamp, .. } => Some(stamp),
            _ => None,
        };
        if stamp.is_none_or(|stamp| self.is_in_view(from, stamp, bytes, turn)) {
            self.act(from, bytes, &message, turn);
        }
    }

    /// Executes a message. The views must agree, and the key must be complete.
    fn act<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        message: &Message<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if !self.intents.is_empty() && self.meets_intent(from, bytes, message, turn) {
            return;
        }
        let view = self.view().expect("without a view nothing is performed");
        match *message {
            Message::Write { stamp, .. } | Message::Read { stamp, .. } => {
                assert!(stamp == view.stamp(), "replicas act on messages of their own view only");
            }
            Message::Fetch { epoch, .. } => {
                assert!(epoch <= view.epoch(), "whoever hands over a key has left the view before");
            }
            _ => unreachable!("only these ask about a record"),
        }
        match *message {
            Message::Write { operation, guard, key, record, .. } => {
                let outcome = self.take_write(from, key, guard, &record, turn);
                reply_write(from, operation, outcome, turn);
            }
            Message::Read { operation, known, promise, key, .. } => {
                match self.replica.promise(key, promise, &mut self.clock, turn) {
                    Ok(()) => self.reply_with_record(from, operation, key, known, turn),
                    Err(outcome) => reply_read(from, operation, outcome, turn),
                }
            }
            Message::Fetch { operation, key, .. } => {
                self.replica.send_promise_floor(from, &self.topology, turn.effects);
                self.reply_with_record(from, operation, key, Version::NONE, turn);
            }
            _ => unreachable!("only these ask about a record"),
        }
    }

    /// Queues or refuses a message that depends on an undecided record.
    #[cold]
    fn meets_intent<S: Records, O: Effects>(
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
                if self.intents.would_bury(from, key, base, &mut self.timers, turn) =>
            {
                reply_not_ready(from, bytes, turn);
                return true;
            }
            // The reply to a write discloses no record.
            Message::Write { .. } => return false,
            _ => unreachable!("only these ask about a record"),
        };
        let clearance = self.intents.clear_message(from, bytes, [asked], &self.settings, turn);
        if clearance == Clearance::Refuse {
            reply_not_ready(from, bytes, turn);
        }
        clearance != Clearance::Proceed
    }

    /// Whether this core is in the view that a message is stamped with. If not, reports the
    /// mismatch to the sender.
    fn is_in_view<S: Records, O: Effects>(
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
    fn waits_for_fetch<S: Records, O: Effects>(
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

    fn take_write<S: Records, O: Effects>(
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
    fn reply_with_record<S: Records, O: Effects>(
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
            self.intents.record_sighting(key, known, to, &self.topology);
            self.catch_ups.hurry(key, &mut self.timers, turn.now);
            if self.catch_ups.lacks_memory(turn.now) {
                outcome = ReadOutcome::Nothing;
            }
        }
        if let Some(out) = turn.effects.buffer_for(to) {
            Message::ReadReply { operation: asked, outcome }.write(out);
        }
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
                self.intents.commit(point, version, &self.topology, &mut self.operations, turn);
                self.catch_ups.commit_staged(point, version, &self.topology, turn);
            }
            Ok(IntentMessage::Inquire { ticket, entries }) => {
                send_report(from, ticket, entries, &self.transfers, &mut shared!(self), turn);
            }
            Ok(IntentMessage::Report { ticket, key, report }) => {
                self.intents.on_report(from, ticket, key, report, &self.topology, &mut self.timers);
            }
            Ok(IntentMessage::Stage { ticket, piece, version, key }) => {
                let shared = &mut shared!(self);
                let requester = Requester { peer: from, ticket };
                self.catch_ups.send_staged(requester, piece, key, version, shared, turn);
            }
            Err(_) => self.counters.malformed += 1,
        }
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
    fn take_merge<S: Records, O: Effects>(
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
                self.intents.record_sighting(key, record.version, from, &self.topology);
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

    /// Applies the flush of another node, and replies if it has a `ticket`.
    fn flush_requested<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        ticket: Option<u64>,
        flushed: &Flushed,
        turn: &mut Turn<'_, S, O>,
    ) {
        if self.clock.observe(flushed.newest(), turn.now).is_err() {
            return;
        }
        if *flushed != Flushed::NOTHING {
            self.flush(flushed, turn);
        }
        match ticket {
            Some(_) if *flushed == Flushed::NOTHING => self.begin_flush_pause(Some(from), turn.now),
            None if *flushed == Flushed::NOTHING => _ = self.end_flush_pause(Some(from), turn.now),
            Some(ticket) if self.settings.mode() == Mode::ShardedStore => {
                if self.end_flush_pause(Some(from), turn.now) {
                    self.barriers.reply_after_commit(
                        PeerTicket { peer: from, ticket },
                        self.until(turn.now),
                    );
                    self.barriers.on_commit(&mut self.timers);
                }
                return;
            }
            _ => {}
        }
        if let Some(ticket) = ticket
            && let Some(out) = turn.effects.buffer_for(from)
        {
            if *flushed == Flushed::NOTHING && turn.store.has_dirty_records() {
                NodeMessage::HasDirtyRecords { ticket }.write(out);
            }
            NodeMessage::FlushReply { ticket, newest: self.clock.newest() }.write(out);
        }
    }

    /// Makes a message that requests the record of `key` wait until the link has capacity for the
    /// reply. Returns true if the message waits or has been refused.
    fn waits_for_capacity<S: Records, O: Effects>(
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
    if let Some(out) = turn.effects.buffer_for(to) {
        Message::ReadReply { operation, outcome }.write(out);
    }
}

pub(crate) fn reply_write<S: Records, O: Effects>(
    to: Peer,
    operation: OperationId,
    outcome: WriteOutcome,
    turn: &mut Turn<'_, S, O>,
) {
    if let Some(out) = turn.effects.buffer_for(to) {
        Message::WriteReply { operation, outcome }.write(out);
    }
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

fn publication(is_shard: bool, channel: &[u8], message: &[u8]) -> Publication {
    let kind = if is_shard { ChannelKind::Shard } else { ChannelKind::Channel };
    Publication::new(kind, channel, message)
}
