//! Replica side of replication: handles other nodes' reads and writes of this core's records.

use super::super::link::Peer;
use super::super::message::{Message, NodeMessage, OperationId, ReadOutcome, WriteOutcome};
use super::super::record::Record;
use super::super::store::{Merged, ReplicaStore};
use super::super::version::Version;
use super::background_tasks::BackgroundTasks;
use super::catch_up_queue::CatchUpTarget;
use super::commit::Clearance;
use super::range_source::Wanted;
use super::range_transfer::Part;
use super::{Coordinator, Effects, Turn};
use ringlane_types::channel::ChannelKind;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// The first link version with [`NodeMessage::PromiseFloor`].
const FLOOR_LINK_VERSION: u16 = 18;

impl Coordinator {
    /// Handles a message about a key.
    pub(super) fn data_message<S: ReplicaStore, O: Effects>(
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
                    || self.grants.delay_transfer(Some(key), turn.now)
                {
                    let outcome = ReadOutcome::NotReady;
                    if let Some(out) = turn.effects.buffer_for(from) {
                        Message::ReadReply { operation, outcome }.write(out);
                    }
                } else if !self.waits_for_fetch(from, key, bytes, turn)
                    && !self.waits_for_capacity(from, key, bytes, turn)
                {
                    self.act(from, bytes, message, turn);
                }
            }
            Message::Merge { ticket, key, record }
                if ticket != 0 && self.is_outdated_hint(from, key, &record) =>
            {
                turn.effects
                    .buffer_for(from)
                    .into_iter()
                    .for_each(|out| Message::Merged { ticket }.write(out));
            }
            Message::Merge { ticket, key, record } => {
                let lead =
                    CatchUpTarget { hint: ticket, ..CatchUpTarget::of(from, record.version) };
                let merged = self.shared().merge(key, &record, lead, turn);
                if matches!(merged, Some(Merged::Stored | Merged::Behind)) {
                    self.record_sighting(key, record.version, from);
                }
                if ticket != 0
                    && merged.is_some_and(|merged| merged != Merged::Behind)
                    && let Some(out) = turn.effects.buffer_for(from)
                {
                    Message::Merged { ticket }.write(out);
                }
            }
            Message::Forward(ref forward) => self.forwarded_here(from, forward, turn),
            Message::WriteReply { operation, outcome } => {
                self.write_replied(from, operation, outcome, turn);
            }
            Message::ReadReply { operation, ref outcome } => {
                self.read_replied(from, operation, outcome, turn);
            }
            Message::Merged { ticket } => self.merged(from, ticket, turn),
            Message::ForwardReply { operation, outcome, version, response } => {
                self.forward_replied(from, operation, outcome, version, response, turn);
            }
        }
    }

    /// Handles a message that is not about a single key.
    pub(super) fn node_message<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        message: &NodeMessage<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let is_leased = self.grants.delay_transfer(None, turn.now);
        if let NodeMessage::Pull { cursor: 0, .. } = message {
            self.send_promise_floor(from, turn.effects);
        }
        let BackgroundTasks { transfers, range_source, anti_entropy, mut shared } =
            self.background_tasks();
        let shared = &mut shared;
        match *message {
            // It asks again.
            NodeMessage::Pull { .. } if is_leased => {}
            NodeMessage::Pull { epoch, cursor, bytes_max } => {
                range_source.on_pull(from, Wanted { epoch, cursor, bytes_max }, shared, turn);
            }
            NodeMessage::Pulled { epoch, cursor, next, expected_bytes, merges } => {
                let part = Part { epoch, cursor, next, expected_bytes, merges };
                transfers.on_part(from, part, shared, turn);
            }
            NodeMessage::Leave(message) => self.leave_message(from, message, turn),
            NodeMessage::Compare { .. }
            | NodeMessage::Listing { .. }
            | NodeMessage::Compared { .. }
            | NodeMessage::Want { .. } => anti_entropy.on_message(from, message, shared, turn),
            NodeMessage::Flush { ref flushed } => self.flush_requested(from, None, flushed, turn),
            NodeMessage::FlushRequest { ticket, ref flushed } => {
                self.flush_requested(from, Some(ticket), flushed, turn);
            }
            NodeMessage::FlushReply { ticket, newest } => {
                self.flush_replied(from, ticket, newest, turn.now);
            }
            NodeMessage::Publish { is_shard, channel, message } => {
                let kind = if is_shard { ChannelKind::Shard } else { ChannelKind::Channel };
                turn.effects.publish(kind, channel, message);
            }
            NodeMessage::Wait(ref note) => Self::take_wait_note(from, note.clone(), turn.effects),
            NodeMessage::Memory(pressure) => self.full_replicas.on_notice(from, pressure, turn.now),
            NodeMessage::PromiseFloor(floor) => {
                if self.clock.observe(floor, turn.now).is_ok() {
                    self.promises.inherit(floor);
                }
            }
            NodeMessage::Track => self.track(from, turn.now, turn.effects),
            NodeMessage::Changed { key } => self.changed(key, turn.now, turn.effects),
            _ => self.counters.malformed += 1,
        }
    }

    /// Executes a message that had to wait until its key was complete on this core.
    pub(super) fn resume<S: ReplicaStore, O: Effects>(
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
    fn act<S: ReplicaStore, O: Effects>(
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
                let outcome = self.take_write((from, key), guard, &record, turn);
                reply_write(from, operation, outcome, turn);
            }
            Message::Read { operation, known, promise, key, .. } => {
                match self.promise(key, promise, turn) {
                    Ok(()) => self.reply_with_record(from, operation, key, known, turn),
                    Err(outcome) => reply_read(from, operation, outcome, turn),
                }
            }
            Message::Fetch { operation, key, .. } => {
                self.send_promise_floor(from, turn.effects);
                self.reply_with_record(from, operation, key, Version::NONE, turn);
            }
            _ => unreachable!("only these ask about a record"),
        }
    }

    /// Queues or refuses a message that depends on an undecided record.
    #[cold]
    fn meets_intent<S: ReplicaStore, O: Effects>(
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
                if self.shared().would_bury_intent(from, (key, base), turn) =>
            {
                self.reply_not_ready(from, bytes, turn);
                return true;
            }
            // The reply to a write discloses no record.
            Message::Write { .. } => return false,
            _ => unreachable!("only these ask about a record"),
        };
        let clearance = self.clear_message(from, bytes, [asked], turn);
        if clearance == Clearance::Refuse {
            self.reply_not_ready(from, bytes, turn);
        }
        clearance != Clearance::Proceed
    }

    /// Whether this core is in the view that a message is stamped with. If not, reports the
    /// mismatch to the sender.
    fn is_in_view<S: ReplicaStore, O: Effects>(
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
    fn waits_for_fetch<S: ReplicaStore, O: Effects>(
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
        if !self.operations.is_full() && !self.must_fetch_key(key, point, 0..before, turn) {
            return false;
        }
        if self.catch_ups.has(key) {
            // That may take seconds, in which a busy key would fill the table of operations.
            refuse(from, bytes, ReadOutcome::NotReady, WriteOutcome::Behind, turn);
            return true;
        }
        self.hold_message(from, key, bytes, turn, |this, operation, turn| {
            this.begin_fetch(operation, turn)
        });
        true
    }

    /// If another node asks for it, promises to accept no write older than its own.
    pub(super) fn promise<S: ReplicaStore, O: Effects>(
        &mut self,
        key: Key<'_>,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), ReadOutcome<'static>> {
        if version == Version::NONE {
            return Ok(());
        }
        if self.clock.observe(version, turn.now).is_err() {
            return Err(ReadOutcome::NotReady);
        }
        let hash = self.hash(key).to_bits();
        self.promises.make(hash, version).map_err(ReadOutcome::Promised)?;
        debug_assert!(self.promises.against(hash, version).is_none(), "whoever asked may write");
        Ok(())
    }

    /// Hands the promises of earlier views to a new replica, ahead of the records that it copies.
    fn send_promise_floor(&self, to: Peer, effects: &mut impl Effects) {
        let floor = self.promises.bequest();
        if floor != Version::NONE
            && self.view().is_some_and(|it| it.roster().link_version() >= FLOOR_LINK_VERSION)
            && let Some(out) = effects.buffer_for(to)
        {
            NodeMessage::PromiseFloor(floor).write(out);
        }
    }

    fn take_write<S: ReplicaStore, O: Effects>(
        &mut self,
        (from, key): (Peer, Key<'_>),
        guard: Option<Version>,
        record: &Record<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> WriteOutcome {
        if self.clock.observe(record.version, turn.now).is_err() {
            return WriteOutcome::ClockAhead;
        }
        if let Some(promised) = self.promise_against(key, record.version) {
            return match guard {
                Some(_) => WriteOutcome::Conflict(promised),
                None => WriteOutcome::Superseded(promised),
            };
        }
        if let Some(base) = guard {
            let held = turn.held_version(key);
            if held > base && held < record.version {
                return WriteOutcome::Conflict(held);
            }
        }
        self.store_write((from, key), record, turn)
    }

    /// Merges the record of a write that nothing forbids.
    #[inline]
    fn store_write<S: ReplicaStore, O: Effects>(
        &mut self,
        (from, key): (Peer, Key<'_>),
        record: &Record<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> WriteOutcome {
        let merged = turn.store.merge(key, record, turn.now);
        self.announce_memory(turn);
        self.outcome_of_merge(merged, (from, key), record, turn.now)
    }

    /// Notifies the coordinators if this core has become full or has free memory again.
    #[inline]
    pub(super) fn announce_memory<S: ReplicaStore, O: Effects>(
        &mut self,
        turn: &mut Turn<'_, S, O>,
    ) {
        let (pressure, timers) = (turn.store.memory_pressure(), &mut self.timers);
        self.full_replicas.announce(pressure, &self.topology, timers, turn.now, turn.effects);
    }

    /// What it means for a write that its record was `merged` so.
    #[inline]
    pub(super) fn outcome_of_merge(
        &mut self,
        merged: Merged,
        (from, key): (Peer, Key<'_>),
        record: &Record<'_>,
        now: Instant,
    ) -> WriteOutcome {
        match merged {
            Merged::Stored if record.is_collection() => {
                self.remember(key, record, now);
                WriteOutcome::Applied
            }
            Merged::Stored | Merged::Same => WriteOutcome::Applied,
            Merged::Behind => {
                self.shared().catch_up(key, CatchUpTarget::urgent(from, record.version), now);
                WriteOutcome::Behind
            }
            Merged::Older(version) => {
                assert!(version >= record.version, "nothing older keeps a write out");
                WriteOutcome::Superseded(version)
            }
            Merged::TooLarge => WriteOutcome::TooLarge,
            Merged::NoMemory => WriteOutcome::NoMemory,
        }
    }

    /// Replies with this node's record of a key; `known` is the version known to the requester.
    fn reply_with_record<S: ReplicaStore, O: Effects>(
        &mut self,
        to: Peer,
        asked: OperationId,
        key: Key<'_>,
        known: Version,
        turn: &mut Turn<'_, S, O>,
    ) {
        let outcome = match self.attempts.disclose(key, turn.store, turn.now) {
            None if known == Version::NONE => ReadOutcome::Nothing,
            None => ReadOutcome::Older(Version::NONE),
            Some(record) if record.version == known => ReadOutcome::Same,
            Some(record) if record.version < known => ReadOutcome::Older(record.version),
            Some(record) => ReadOutcome::Record(record),
        };
        if let Some(out) = turn.effects.buffer_for(to) {
            Message::ReadReply { operation: asked, outcome }.write(out);
        }
        if let ReadOutcome::Older(_) = outcome {
            self.record_sighting(key, known, to);
        }
    }

    /// Replies that this core is in another view than the sender of `message`.
    pub(super) fn reply_other_view<S: ReplicaStore, O: Effects>(
        &self,
        to: Peer,
        message: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        let digest = self.view().map_or(0, |view| view.stamp());
        let (read, write) = (ReadOutcome::OtherView(digest), WriteOutcome::OtherView(digest));
        refuse(to, message, read, write, turn);
    }

    /// Replies that this core cannot execute `message` yet.
    pub(super) fn reply_not_ready<S: ReplicaStore, O: Effects>(
        &self,
        to: Peer,
        message: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        refuse(to, message, ReadOutcome::NotReady, WriteOutcome::NotReady, turn);
    }
}

pub(super) fn reply_read<S: ReplicaStore, O: Effects>(
    to: Peer,
    operation: OperationId,
    outcome: ReadOutcome<'_>,
    turn: &mut Turn<'_, S, O>,
) {
    if let Some(out) = turn.effects.buffer_for(to) {
        Message::ReadReply { operation, outcome }.write(out);
    }
}

pub(super) fn reply_write<S: ReplicaStore, O: Effects>(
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
fn refuse<S: ReplicaStore, O: Effects>(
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
