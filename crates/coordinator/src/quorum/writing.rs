//! Quorum writes: sends the result of a request that was executed here to the other replicas.
//!
//! An unreachable replica gets a hint. If a replica holds a newer record than a blind write (a
//! plain set), the write needs a newer version (`blind`). That record may have been acknowledged
//! long ago by a node whose clock is ahead, and an acknowledged write must be newer than all writes
//! acknowledged before it.
//!
//! A guarded write is computed from the current record, its *base*, and at most one of two writes
//! with the same base may be acknowledged. The write uses the version that its read quorum
//! promised. A replica counts towards the quorum if it applied the write, which requires that it
//! held nothing newer than the base, or if it holds a newer record computed from the write. Any
//! other record, whether older or newer than the write, is a conflict: if no other core holds the
//! write, the write is undone and recomputed. A large collection cannot be restored to its state of
//! a round trip ago, so in that case the outcome is unknown.

use super::silent_replicas::check_replicas;
use crate::records::Records;
use crate::state::congested::Sent;
use crate::state::operation::{Ending, Operation, Step, Task, Versioning};
use crate::state::phase::{Ack, Phase, Verdict, Write};
use crate::state::replicas::{Replica, Replicas, State};
use crate::state::transaction_keys::{Decision, Transaction};
use crate::{Coordinator, Effects, Members, Turn};
use arrayvec::ArrayVec;
use ringlane_cluster::message::{Message, OperationId, WriteOutcome};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::{Peer, PeerBuffer};
use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_cluster_types::version::Version;
use ringlane_ring::REPLICAS_MAX;
use ringlane_types::time::Instant;

mod blind;

/// What replicas are sent.
enum Payload<'p> {
    /// The local record. It may be newer than a guarded write, but only if computed from it.
    Record(Record<'p>),
    /// The records as a transaction has left them.
    Transaction(&'p Transaction),
}

impl Coordinator {
    /// Starts sending the other `members` what was written here, computed from `base` if it is guarded.
    #[inline]
    pub(crate) fn begin_quorum_write<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        base: Option<Version>,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &operation.task;
        let version = task.version;
        let is_guarded = task.asked.kind.is_guarded(&self.settings);
        assert!(version != Version::NONE && base.is_some() == is_guarded);
        operation.phase = Phase::Writing(Write {
            stamp: self.topology.stamp(),
            version,
            base,
            needed: self.settings.copies().writes_for(task.asked.consistency),
            replicas: Replicas::new(members, self.topology.me, Ack::Applied),
            sent_again: false,
        });
        assert!(operation.reached() == 1, "it is applied here, and nowhere else yet");
        self.write(operation, turn)
    }

    /// Sends the write to replicas that have not got it, and ends the operation if possible.
    pub(crate) fn write<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if let Some(step) = self.apply_decision(operation) {
            return step;
        }
        let (task, write) = operation.writing();
        let mut unreached = ArrayVec::<NodeKey, REPLICAS_MAX>::new();
        let Turn { now, store, effects } = turn;
        let record = self.replica.attempts().replicate(task.key.get(), *store, *now);
        let held = record.map_or(Version::NONE, |record| record.version);
        // Most checks send nothing, and a delta may be as long as the longest value.
        let sends = write.replicas.iter().any(|replica| replica.state == State::Unasked);
        let sends_delta = sends && record.is_some_and(|record| record.is_large());
        let delta = sends_delta.then(|| self.replica.history().get(task.key.get(), write.version));
        let delta = delta.flatten().map(|delta| RecordBuf::copied(&delta));
        let payload = match (&task.transaction, &delta) {
            (Some(transaction), _) => Some(Payload::Transaction(transaction)),
            _ if !self.replica.follows([held; 2], task, write) => None,
            (None, Some(delta)) => Some(Payload::Record(delta.get())),
            // A later intent has replaced the record. The next check sends that, once it commits.
            (None, None) if self.legacy.is_undecided(task.asked.point, held) => {
                return self.evaluate_acks(operation, turn);
            }
            (None, None) => record.map(Payload::Record),
        };
        for at in 0..write.replicas.len() {
            let replica = write.replicas.at(at);
            if replica.state != State::Unasked {
                continue;
            }
            let state = match &payload {
                Some(payload) => {
                    match self.send_write(task, write, replica, payload, *now, *effects) {
                        Sent::Yes => State::Asked(*now),
                        Sent::Later => State::Congested,
                        // A hint would expose a write that may yet be undone or repeated.
                        Sent::No if write.base.is_some() || task.is_blind_write => {
                            if !write.sent_again {
                                self.legacy.drop_witness(task, replica.node);
                            }
                            State::Replied(Ack::Unreached)
                        }
                        Sent::No => {
                            unreached.push(replica.node);
                            State::Failed
                        }
                    }
                }
                // The local record is a newer write that was not computed from this write, or this
                // write is gone. Sending the local record would not deliver this write to the other
                // replicas.
                None => State::Replied(Ack::Superseded),
            };
            write.replicas.set(at, state);
        }
        for node in unreached {
            self.handoff.hint_write(node, task, &mut shared!(self), turn);
        }
        self.evaluate_acks(operation, turn)
    }

    /// Sends a replica the write.
    fn send_write(
        &mut self,
        task: &Task,
        write: &Write,
        Replica { node, boot, .. }: Replica<Ack>,
        payload: &Payload<'_>,
        now: Instant,
        effects: &mut impl Effects,
    ) -> Sent {
        assert!(node != self.topology.me, "the own store has it");
        if !self.topology.is_present(node, boot) || !self.topology.peers.admits(node, now) {
            return Sent::No;
        }
        let key = task.key.get();
        let Some(to) = self.topology.peer(node, key) else { return Sent::No };
        let bytes = match payload {
            Payload::Record(record) => record.value_bytes(),
            Payload::Transaction(transaction) => transaction.message_bytes(),
        };
        let out = match effects.request_buffer(to, bytes) {
            PeerBuffer::Open(out) => out,
            PeerBuffer::Full => {
                self.topology.peers.not_sent(node, now);
                self.wait_for_capacity(to, task.id);
                return Sent::Later;
            }
            PeerBuffer::Unlinked => {
                self.topology.peers.failed(node, now);
                return Sent::No;
            }
        };
        let record = match *payload {
            Payload::Record(record) => record,
            Payload::Transaction(transaction) => {
                let is_undecided =
                    |version: &Version| self.legacy.is_undecided(task.asked.point, *version);
                transaction.write_message(task.round_id(), write, is_undecided).write(out);
                return Sent::Yes;
            }
        };
        assert!(record.version >= write.version, "what is sent includes the write");
        let own = record.version == write.version;
        let guard = write.base.filter(|_| own);
        if !own {
            self.replica.attempts().expose(key);
        }
        Message::Write { operation: task.round_id(), stamp: write.stamp, guard, key, record }
            .write(out);
        Sent::Yes
    }

    /// Replies once enough replicas hold the write. Retries or gives up if that is impossible.
    pub(crate) fn evaluate_acks<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let (task, write) = operation.writing();
        assert!(write.needed >= 1 && write.version == task.version);
        match task.decision() {
            Decision::Pending
                if write.applied() >= self.settings.copies().commit_quorum().into() =>
            {
                self.legacy.commit_own(task, &self.topology, &mut self.operations, turn);
            }
            Decision::Aborted | Decision::Unknown => return self.write(operation, turn),
            _ => {}
        }
        self.share_acks(task, write);
        if !task.replied && write.applied() >= write.needed as usize {
            if self.read_cache.delays_reply(task, turn.now) {
                return Step::Wait;
            }
            // The promise to clients: an acknowledged write is on a write quorum, this node included.
            assert!(write.replicas.reply_of(self.topology.me) == Some(Ack::Applied));
            let promised = self.settings.copies().writes_for(task.asked.consistency);
            assert!(write.applied() >= promised as usize, "acknowledged by a write quorum");
            self.replica.end_attempt(task, write);
            if self.transfers.has_former_holders(&self.topology) {
                self.update_former_holders(task, turn);
            }
            self.reply(task, turn);
            task.release();
        }
        match write.verdict(task.replied) {
            Verdict::Wait => Step::Wait,
            Verdict::Done => {
                self.handoff.hint_refusers(task, write, &mut shared!(self), turn);
                Step::End(Ending::Replied)
            }
            Verdict::Retry => self.blind_write_refused(operation, turn),
            Verdict::Short if task.decision() == Decision::Pending => {
                self.legacy.await_recovery(task, write, &mut self.timers)
            }
            // The next check resends the transaction, marked as committed.
            Verdict::Undo | Verdict::Short
                if task.decision() == Decision::Committed && write.has_conflicts() =>
            {
                Step::Wait
            }
            Verdict::Undo => {
                // No other replica has the write. If it has not been observed either, it is undone,
                // and the next check reads the other replicas' records. Otherwise the outcome is
                // unknown.
                self.counters.write_retries += 1;
                assert!(!task.replied && write.applied() == 1, "only this node has it");
                if !self.replica.end_attempt(task, write) {
                    if task.decision() == Decision::Pending {
                        return self.legacy.await_recovery(task, write, &mut self.timers);
                    }
                    self.handoff.hint_refusers(task, write, &mut shared!(self), turn);
                    return Step::End(Ending::Uncertain);
                }
                roll_back(task, write, turn);
                self.legacy.close_own(task, turn);
                operation.phase = Phase::Waiting;
                Step::Wait
            }
            Verdict::Short => {
                self.handoff.hint_refusers(task, write, &mut shared!(self), turn);
                let needed = write.needed;
                let reached = write.applied() as u8;
                Step::End(Ending::Short { needed, reached })
            }
        }
    }

    /// Handles a replica's reply to a write.
    pub(crate) fn write_replied<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        id: OperationId,
        outcome: WriteOutcome,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.topology.peers.succeeded(from.node, turn.now);
        self.with(id, turn, |this, operation, turn| {
            let Operation { task, phase: Phase::Writing(write) } = operation else {
                return Step::Wait;
            };
            if id != task.round_id() || !write.replicas.has_asked(from.node) {
                return Step::Wait;
            }
            if task.transaction.is_some() {
                let Self { legacy, topology, operations, .. } = this;
                legacy.on_write_reply(from.node, task, outcome, topology, operations, turn);
            }
            let state = match outcome {
                WriteOutcome::Applied => State::Replied(Ack::Applied),
                WriteOutcome::Superseded(version) | WriteOutcome::Conflict(version)
                    if this.clock.observe(version, turn.now).is_ok() =>
                {
                    let held = turn.held_version(task.key.get());
                    State::Replied(match outcome {
                        WriteOutcome::Conflict(_) => Ack::Conflict,
                        _ if this.replica.follows([version, held], task, write) => Ack::Applied,
                        _ => Ack::Superseded,
                    })
                }
                // No newer version could be issued, however often the write is retried.
                WriteOutcome::Superseded(_) | WriteOutcome::Conflict(_) => State::Failed,
                // The requester has its reply, so the write does not wait for the replica to catch
                // up.
                WriteOutcome::Behind if task.replied => State::Replied(Ack::Unreached),
                // Sent again at the next check, when views may agree.
                WriteOutcome::NotReady | WriteOutcome::OtherView(_) | WriteOutcome::Behind => {
                    State::Unasked
                }
                WriteOutcome::TooLarge | WriteOutcome::NoMemory | WriteOutcome::ClockAhead => {
                    State::Failed
                }
            };
            write.replicas.on_reply(from.node, state);
            if state == State::Unasked { Step::Wait } else { this.evaluate_acks(operation, turn) }
        });
    }

    /// Checks a write whose replicas have not all replied.
    pub(crate) fn check_write<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if let Some(step) = self.apply_decision(operation) {
            return step;
        }
        let (task, write) = operation.writing();
        if write.stamp != self.topology.stamp() {
            return self.write_under_new_view(operation, turn);
        }
        let shared = &mut shared!(self);
        if check_replicas(task, &mut write.replicas, true, &mut self.handoff, shared, turn) {
            write.sent_again = true;
        }
        self.write(operation, turn)
    }

    /// Continues a write after a view change. Only the replicas of the new view count.
    fn write_under_new_view<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let (task, write) = operation.writing();
        let members = self.topology.members(task.asked.point);
        let here = self.topology.is_among(&members);
        if !here || self.must_fetch(task, turn) {
            self.handoff.hint_refusers(task, write, &mut shared!(self), turn);
            // The new replicas now decide the write's outcome; only a blind write can restart.
            // It may have been read, so it keeps its version.
            if task.is_blind_write {
                task.versioning = Versioning::Repeated(write.version);
            }
            return match (task.replied, write.base) {
                (true, _) => Step::End(Ending::Replied),
                (false, Some(_)) => Step::End(Ending::Uncertain),
                (false, None) => Step::Route,
            };
        }
        write.stamp = self.topology.stamp();
        write.needed = self.settings.copies().writes_for(task.asked.consistency);
        task.begin_round();
        write.sent_again = true;
        assert!(self.topology.is_among(&members), "this node still holds the key");
        write.replicas = Replicas::new(&members, self.topology.me, Ack::Applied);
        self.write(operation, turn)
    }

    /// Handles a write that has timed out. Replicas that did not apply it get a hint.
    pub(crate) fn give_up_write<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let (task, write) = operation.writing();
        if task.decision() == Decision::Pending {
            _ = self.legacy.await_recovery(task, write, &mut self.timers);
        }
        for replica in write.replicas.iter_mut() {
            if !matches!(replica.state, State::Replied(Ack::Applied | Ack::Superseded)) {
                replica.state = State::Failed;
                self.handoff.hint_write(replica.node, task, &mut shared!(self), turn);
            }
        }
        let needed = write.needed;
        let reached = write.applied() as u8;
        if !task.replied && reached >= needed {
            // The write was made just before the deadline, and a lease holder may still serve the
            // old value.
            return Step::End(Ending::Uncertain);
        }
        Step::End(Ending::Short { needed, reached })
    }
}

fn roll_back<S: Records, O: Effects>(task: &Task, write: &Write, turn: &mut Turn<'_, S, O>) {
    assert!(!write.sent_again && !task.replied, "nobody else may have it");
    if let Some(transaction) = &task.transaction {
        return transaction.roll_back(write.version, turn);
    }
    let prior = task.prior.get();
    assert!(write.base.is_none_or(|base| base == prior.version), "what was there is restored");
    let prior = (prior.version != Version::NONE).then_some(&prior);
    if let Some(refusal) = turn.store.roll_back(task.key.get(), write.version, prior, turn.now) {
        turn.effects.report_not_stored(crate::NotStored::Dropped(refusal));
    }
    debug_assert!(turn.held_version(task.key.get()) != write.version, "it is undone");
}
