//! Quorum writes: executes a request locally and sends the result to the other replicas.
//!
//! An unreachable replica gets a hint. If a replica holds a newer record than a blind write (a
//! plain set), the write is retried under a newer version. That record may have been acknowledged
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

use arrayvec::ArrayVec;

use super::super::identity::{Boot, NodeKey};
use super::super::link::{Peer, PeerBuffer};
use super::super::message::{Message, OperationId, WriteOutcome};
use super::super::record::{Record, RecordBuf};
use super::super::store::ReplicaStore;
use super::super::version::Version;
use super::congested::Sent;
use super::operation::{Ending, Kind, Operation, Origin, Step, Task, Versioning};
use super::phase::{Ack, Phase, Verdict, Write};
use super::replicas::{Replica, Replicas, State};
use super::transaction_keys::{Decision, Transaction};
use super::{Coordinator, Effects, Members, Turn};
use ringlane_ring::REPLICAS_MAX;
use ringlane_types::codec;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// What replicas are sent.
enum Payload<'p> {
    /// The record held here. It may be newer than a guarded write, but then it was computed from that.
    Record(Record<'p>),
    /// The records as a transaction has left them.
    Transaction(&'p Transaction),
}

impl Coordinator {
    /// Whether requests of this kind are computed from the current record and must not be applied
    /// over another one.
    pub(super) fn is_guarded(&self, kind: Kind) -> bool {
        kind == Kind::Change && self.settings.replication.replicas() > 1
    }

    /// Executes the request on the local store, and replicates any change to the other `members`.
    pub(super) fn execute_write<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if turn.store.has_backlogs() && self.waits_for_backlog(operation, turn) {
            return Step::Wait;
        }
        let task = &mut operation.task;
        let kind = task.asked.kind;
        assert!(!task.replied, "what nobody waits for is not performed");
        assert!(self.topology.is_among(members), "only a replica performs");
        assert!(!matches!(task.asked.origin, Origin::Message(_)), "a message is resumed");
        // A blind write that is repeated has been sent already.
        if self.holding.is_reserved_against(task) && !matches!(operation.phase, Phase::Writing(_)) {
            return self.park(operation);
        }
        if task.transaction.is_some() {
            return self.execute_transaction(operation, members, turn);
        }
        if kind == Kind::LeaseRead
            && turn.held(task.key.get()).is_some_and(|held| held.offers_lease)
        {
            task.asked.kind = Kind::Change;
            return Step::Route;
        }
        if let Origin::Node(peer, _) = task.asked.origin
            && !kind.may_change()
            && let Ok(request) = &codec::decode_request(&task.request)
            && self.reply_must_wait(peer, request, turn)
        {
            return self.congest(operation, peer);
        }
        let guarded = self.is_guarded(kind);
        if guarded {
            if let Some(ending) = Self::beyond_bound(task, turn) {
                return Step::End(ending);
            }
            let held = turn.held(task.key.get());
            if self.holds_too_much(task.asked.origin, held.map_or(0, |held| held.value_bytes)) {
                return Step::End(Ending::Busy);
            }
        }
        self.attempts.expose(task.key.get());
        if !kind.may_change() {
            self.execute(task, Version::NONE, turn);
            return Step::End(Ending::Executed);
        }
        let base = guarded.then(|| self.keep_prior(task, turn));
        let version = match if guarded { Ok(task.version) } else { self.blind_version(task, turn) }
        {
            Ok(version) => version,
            Err(ending) => return Step::End(ending),
        };
        debug_assert!(
            version >= turn.held_version(task.key.get()),
            "a write is newer than all before"
        );
        assert!(version >= task.version, "a repeated write has a newer version");
        if base.is_some_and(|base| self.is_undecided(task.asked.point, base)) {
            if !self.chain_write(task, members, turn) {
                return Step::Route;
            }
        } else if !self.apply(task, base, version, turn) {
            return Step::End(Ending::Executed);
        }
        task.version = version;
        self.revoke_leases(task.id, task.key.get(), turn);
        self.begin_write(operation, base, members, turn)
    }

    /// Starts sending the other `members` what was written here, computed from `base` if it is guarded.
    pub(super) fn begin_write<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        base: Option<Version>,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &mut operation.task;
        let version = task.version;
        task.begin_round();
        assert!(version != Version::NONE && base.is_some() == self.is_guarded(task.asked.kind));
        let here = State::Replied(Ack::Applied);
        let state = |node| if node == self.topology.me { here } else { State::Unasked };
        operation.phase = Phase::Writing(Write {
            stamp: self.topology.stamp(),
            version,
            base,
            needed: self.settings.replication.writes_for(task.asked.consistency),
            replicas: Replicas::new(members.iter().copied(), state),
            sent_again: false,
        });
        assert!(operation.reached() == 1, "it is applied here, and nowhere else yet");
        self.write(operation, turn)
    }

    /// The version of a blind write, or how it ends without one.
    #[inline]
    fn blind_version<S: ReplicaStore, O: Effects>(
        &mut self,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<Version, Ending> {
        match (task.versioning, task.asked.origin) {
            (Versioning::Fixed(version) | Versioning::Repeated(version), _)
                if self.is_newest(version, task, turn) =>
            {
                Ok(version)
            }
            (Versioning::Repeated(_), _) => Err(Ending::Uncertain),
            (Versioning::Fixed(_), Origin::Node(..)) => Err(Ending::Outdated),
            _ => Ok(self.clock.next(turn.now)),
        }
    }

    /// Whether a blind write can be made under a fixed version, and this operation has not tried it. If the record
    /// has that version, it is this very write, made by another coordinator.
    fn is_newest<S: ReplicaStore, O: Effects>(
        &self,
        version: Version,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let key = task.key.get();
        version > task.version.max(self.flushed)
            && version >= turn.held_version(key)
            && self.promise_against(key, version).is_none()
    }

    /// Sends the write to replicas that have not got it, and ends the operation if possible.
    pub(super) fn write<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if let Some(step) = self.apply_decision(operation) {
            return step;
        }
        let Operation { task, phase: Phase::Writing(write) } = operation else {
            unreachable!("the caller has seen its phase");
        };
        let mut unreached = ArrayVec::<NodeKey, REPLICAS_MAX>::new();
        let Turn { now, store, effects } = turn;
        let record = self.attempts.replicate(task.key.get(), *store, *now);
        let held = record.map_or(Version::NONE, |record| record.version);
        let is_large = record.is_some_and(|record| record.is_large());
        let delta = is_large.then(|| self.history.get(task.key.get(), write.version));
        let delta = delta.flatten().map(|delta| RecordBuf::copied(&delta));
        let payload = match (&task.transaction, &delta) {
            (Some(transaction), _) => Some(Payload::Transaction(transaction)),
            _ if !self.follows([held; 2], task, write) => None,
            (None, Some(delta)) => Some(Payload::Record(delta.get())),
            // A later intent has replaced the record. The next check sends that, once it commits.
            (None, None) if self.is_undecided(task.asked.point, held) => {
                return self.evaluate_acks(operation, turn);
            }
            (None, None) => record.map(Payload::Record),
        };
        for at in 0..write.replicas.len() {
            let Replica { node, boot, state } = write.replicas.at(at);
            if state != State::Unasked {
                continue;
            }
            let state = match &payload {
                Some(payload) => {
                    match self.send_write(task, write, (node, boot), payload, *now, *effects) {
                        Sent::Yes => State::Asked(*now),
                        Sent::Later => State::Congested,
                        Sent::No if write.base.is_some() => State::Replied(Ack::Unreached),
                        Sent::No => {
                            unreached.push(node);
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
            self.hint_write(node, task, turn);
        }
        self.evaluate_acks(operation, turn)
    }

    /// Sends a replica the write.
    fn send_write(
        &mut self,
        task: &Task,
        write: &Write,
        (node, boot): (NodeKey, Boot),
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
                let is_undecided = |it: &Version| self.is_undecided(task.asked.point, *it);
                transaction.write_message(task.round_id(), write, is_undecided).write(out);
                return Sent::Yes;
            }
        };
        assert!(record.version >= write.version, "what is sent includes the write");
        let own = record.version == write.version;
        let guard = write.base.filter(|_| own);
        if !own {
            self.attempts.expose(key);
        }
        Message::Write { operation: task.round_id(), stamp: write.stamp, guard, key, record }
            .write(out);
        Sent::Yes
    }

    /// Replies once enough replicas hold the write. Retries or gives up if that is impossible.
    pub(super) fn evaluate_acks<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let Operation { task, phase: Phase::Writing(write) } = operation else {
            unreachable!("the caller has seen its phase");
        };
        assert!(write.needed >= 1 && write.version == task.version);
        match task.decision() {
            Decision::Pending
                if write.applied() >= self.settings.replication.commit_quorum().into() =>
            {
                self.commit_own(task, turn);
            }
            Decision::Aborted | Decision::Unknown => return self.write(operation, turn),
            _ => {}
        }
        if !task.replied && write.applied() >= write.needed as usize {
            if task.written_keys().any(|key| self.grants.delay_write(key, turn.now)) {
                return Step::Wait;
            }
            // The promise to clients: an acknowledged write is on a write quorum, this node included.
            assert!(write.replicas.reply_of(self.topology.me) == Some(Ack::Applied));
            let promised = self.settings.replication.writes_for(task.asked.consistency);
            assert!(write.applied() >= promised as usize, "acknowledged by a write quorum");
            self.end_attempt(task, write);
            self.reply(task, turn);
            task.release();
        }
        match write.verdict(task.replied) {
            Verdict::Wait => Step::Wait,
            Verdict::Done => {
                self.hint_refusers(task, write, turn);
                Step::End(Ending::Replied)
            }
            Verdict::Retry => {
                self.counters.write_retries += 1;
                Step::Execute
            }
            Verdict::Short if task.decision() == Decision::Pending => {
                self.await_recovery(task, write)
            }
            // The next check sends it again, as committed.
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
                if !self.end_attempt(task, write) {
                    if task.decision() == Decision::Pending {
                        return self.await_recovery(task, write);
                    }
                    self.hint_refusers(task, write, turn);
                    return Step::End(Ending::Uncertain);
                }
                self.roll_back(task, write, turn);
                self.close_intent(task.asked.point, write.version, turn);
                task.forget_intent();
                operation.phase = Phase::Waiting;
                Step::Wait
            }
            Verdict::Short => {
                self.hint_refusers(task, write, turn);
                let (needed, reached) = (write.needed, write.applied() as u8);
                Step::End(Ending::Short { needed, reached })
            }
        }
    }

    /// Replicas that refused or missed a guarded write still hold something older; they are sent it without
    /// the condition.
    fn hint_refusers<S: ReplicaStore, O: Effects>(
        &mut self,
        task: &Task,
        write: &Write,
        turn: &mut Turn<'_, S, O>,
    ) {
        for replica in write.replicas.iter() {
            if matches!(replica.state, State::Replied(Ack::Conflict | Ack::Unreached)) {
                self.hint_write(replica.node, task, turn);
            }
        }
    }

    /// Whether `version` includes the write: it is that write, or was computed here from it. `held` is here now.
    fn follows(&self, [version, held]: [Version; 2], task: &Task, write: &Write) -> bool {
        let computed = || {
            self.attempts.follows(task.key.get(), version, write.version)
                || self.history.leads(task.key.get(), [write.version, version, held])
        };
        // One key says nothing about the others of a transaction.
        task.transaction.is_none()
            && (version == write.version || write.base.is_some() && computed())
    }

    /// Records that the write is decided. Returns whether the write was an attempt that had not
    /// been observed.
    pub(super) fn end_attempt(&mut self, task: &Task, write: &Write) -> bool {
        let is_seen = |key: &Key<'_>| !self.attempts.end(*key, write.version);
        write.base.is_some() && task.written_keys().filter(is_seen).count() == 0
    }

    fn roll_back<S: ReplicaStore, O: Effects>(
        &mut self,
        task: &Task,
        write: &Write,
        turn: &mut Turn<'_, S, O>,
    ) {
        assert!(!write.sent_again && !task.replied, "nobody else may have it");
        if let Some(transaction) = &task.transaction {
            return transaction.roll_back(write.version, turn);
        }
        let prior = task.prior.get();
        assert!(write.base == Some(prior.version), "what was there is restored");
        let prior = (prior.version != Version::NONE).then_some(&prior);
        turn.store.roll_back(task.key.get(), write.version, prior, turn.now);
        debug_assert!(turn.held_version(task.key.get()) != write.version, "it is undone");
    }

    /// Handles a replica's reply to a write.
    pub(super) fn write_replied<S: ReplicaStore, O: Effects>(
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
                this.intent_replied(from.node, task, outcome, turn);
            }
            let state = match outcome {
                WriteOutcome::Applied => State::Replied(Ack::Applied),
                WriteOutcome::Superseded(version) | WriteOutcome::Conflict(version)
                    if this.clock.observe(version, turn.now).is_ok() =>
                {
                    let held = turn.held_version(task.key.get());
                    State::Replied(match outcome {
                        WriteOutcome::Conflict(_) => Ack::Conflict,
                        _ if this.follows([version, held], task, write) => Ack::Applied,
                        _ => Ack::Superseded,
                    })
                }
                // No newer version could be issued, however often it is repeated.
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
    pub(super) fn check_write<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if let Some(step) = self.apply_decision(operation) {
            return step;
        }
        let Operation { task, phase: Phase::Writing(write) } = operation else {
            unreachable!("the caller has seen its phase");
        };
        if write.stamp != self.topology.stamp() {
            return self.write_under_new_view(operation, turn);
        }
        if self.check_replicas(task, &mut write.replicas, true, turn) {
            write.sent_again = true;
        }
        self.write(operation, turn)
    }

    /// The view has changed while the write was being sent: the replicas of the new one count.
    fn write_under_new_view<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let Operation { task, phase: Phase::Writing(write) } = operation else {
            unreachable!("the caller has seen its phase");
        };
        let members = self.topology.members(task.asked.point);
        let here = self.topology.is_among(&members);
        if !here || self.must_fetch(task, turn) {
            self.hint_refusers(task, write, turn);
            // The new replicas must now decide whether it holds; only a blind write can be
            // restarted.
            return match (task.replied, write.base) {
                (true, _) => Step::End(Ending::Replied),
                (false, Some(_)) => Step::End(Ending::Uncertain),
                (false, None) => Step::Route,
            };
        }
        write.stamp = self.topology.stamp();
        write.needed = self.settings.replication.writes_for(task.asked.consistency);
        task.begin_round();
        write.sent_again = true;
        assert!(self.topology.is_among(&members), "this node still holds the key");
        let here = State::Replied(Ack::Applied);
        let state = |node| if node == self.topology.me { here } else { State::Unasked };
        write.replicas = Replicas::new(members, state);
        self.write(operation, turn)
    }

    /// A write has timed out: replicas that did not apply it get a hint.
    pub(super) fn give_up_write<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let Operation { task, phase: Phase::Writing(write) } = operation else {
            unreachable!("the caller has seen its phase");
        };
        if task.decision() == Decision::Pending {
            _ = self.await_recovery(task, write);
        }
        for replica in write.replicas.iter_mut() {
            if !matches!(replica.state, State::Replied(Ack::Applied | Ack::Superseded)) {
                replica.state = State::Failed;
                self.hint_write(replica.node, task, turn);
            }
        }
        let (needed, reached) = (write.needed, write.applied() as u8);
        if !task.replied && reached >= needed {
            // The write was made just before the deadline, and a lease holder may still serve the
            // old value.
            return Step::End(Ending::Uncertain);
        }
        Step::End(Ending::Short { needed, reached })
    }
}
