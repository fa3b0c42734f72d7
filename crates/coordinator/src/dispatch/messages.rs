//! Hands each message of another node to the part that it is for.

use crate::groups::provisional_records::is_provisional;
use crate::quorum::range_transfer::Part;
use crate::quorum::replica::{reply_read, reply_write};
use crate::records::Records;
use crate::{Coordinator, Effects, PeerTicket, Turn};
use ringlane_cluster::message::{
    CollectionMessage, IntentMessage, KeyEventMessage, Message, NodeMessage, ReadOutcome,
    TransactionMessage, WaitNote,
};
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::version::Version;
use ringlane_types::channel::{ChannelKind, Publication};

impl Coordinator {
    /// Whether a message would change the records behind the back of a comparison that has ended, or of the log.
    #[inline]
    pub(crate) fn is_obsolete(&self, message: &[u8]) -> bool {
        (self.mode().runs_log() || self.legacy.is_closed())
            && !Message::is_forwarding(message)
            && is_about_records(message)
    }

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
        if self.legacy.has_intents() && self.meets_intent(from, bytes, message, turn) {
            return;
        }
        let view = self.view().expect("without a view nothing is performed");
        if let Message::Write { stamp, .. } | Message::Read { stamp, .. } = *message {
            assert!(stamp == view.stamp(), "replicas act on messages of their own view only");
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
            Message::Fetch { operation, epoch, key } => {
                assert!(epoch <= view.epoch(), "whoever hands over a key has left the view before");
                self.replica.send_promise_floor(from, &self.topology, turn.effects);
                self.reply_with_record(from, operation, key, Version::NONE, turn);
            }
            _ => unreachable!("only these ask about a record"),
        }
    }

    /// Handles a message that is not about a single key.
    pub(crate) fn node_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        message: &NodeMessage<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if let Some(message) = KeyEventMessage::of(message) {
            return self.on_key_event_message(from, message, turn.now, turn.effects);
        }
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
            NodeMessage::Wait(ref note) => turn.effects.record_wait(sent_by(from, note.clone())),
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
            Some(ticket) if self.mode().routes_by_group() => {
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
}

fn publication(is_shard: bool, channel: &[u8], message: &[u8]) -> Publication {
    let kind = if is_shard { ChannelKind::Shard } else { ChannelKind::Channel };
    Publication::new(kind, channel, message)
}

/// Whether a message reads or changes the records of a replica.
fn is_about_records(message: &[u8]) -> bool {
    use NodeMessage::{Compare, Compared, Leave, Listing, Pull, Pulled, Want};
    match NodeMessage::is_one(message) {
        true => matches!(
            NodeMessage::read(message),
            Ok(Pull { .. }
                | Pulled { .. }
                | Leave(_)
                | Compare { .. }
                | Listing { .. }
                | Compared { .. }
                | Want { .. })
        ),
        false => {
            TransactionMessage::is_one(message)
                || CollectionMessage::is_one(message)
                || IntentMessage::is_one(message)
                || Message::read(message).is_ok()
        }
    }
}

/// Names `from` as the core of the blocked client, if the note is about a client of its sender.
fn sent_by(from: Peer, mut note: WaitNote) -> WaitNote {
    if let Some(waiter) = note.sender_mut() {
        waiter.node = Some(from.node);
        waiter.core = from.core;
    }
    note
}
