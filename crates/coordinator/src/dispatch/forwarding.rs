//! Forwards a client's request to a replica on another node, which executes it.
//!
//! A write whose coordinator goes silent may still execute when that node wakes up, so it cannot
//! simply be retried: the first attempt could overwrite a write made after the second. The
//! forwarding node therefore assigns the version of a short `set`. Every coordinator uses that
//! version or does not write, so all attempts produce the same record. If the version is too old,
//! as for a key with many concurrent writers, the request is resent and the coordinator chooses the
//! version. After a silent coordinator, however, the write may have executed before the newer
//! record, so its outcome is unknown.
//!
//! A `delete` is computed from the record, since its reply reports whether the key existed. The
//! forwarding node assigns it a version too, but as a bound: a coordinator removes only an older
//! record. So only one of several attempts takes effect, and none does after a later write. The
//! attempts run concurrently, like those of a read, because only the attempt that took effect knows
//! the reply.

use std::time::Duration;

use super::long_calls::holder_of;
use crate::reads::stale::looks_further;
use crate::records::Records;
use crate::state::operation::{
    Ending, Kind, Operation, Origin, Step, Task, Versioning, is_plain_delete,
};
use crate::state::phase::{Forwarded, Phase};
use crate::state::scheduler::hedging::may_be_hedged;
use crate::{CHECK_EVERY, Coordinator, Effects, Members, Turn};
use ringlane_cluster::message::{Forward, ForwardOutcome, Message, OperationId};
use ringlane_cluster_types::link::{Peer, PeerBuffer};
use ringlane_cluster_types::version::Version;
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

/// A delete is retried after this long. An earlier retry would often race with an attempt that is
/// merely slow, and their promises can leave both without an outcome.
const DELETE_PATIENCE: Duration = Duration::from_millis(250);
/// In a strict cluster, a key's writes go to a second coordinator only when the first has been
/// stalled for this long. A busy host can delay a healthy node by far more than a hedge waits, and
/// writes that meet at two coordinators have no known outcome.
pub(crate) const WRITER_PATIENCE: Duration = Duration::from_millis(500);

/// Where a request was sent.
enum Recipient {
    /// Sent to the given core.
    Sent(Peer),
    /// Not sent yet: the link with this core is full.
    Congested(Peer),
    /// Not sent yet: the key's coordinator may hang, and a write could not be taken back from it.
    Late,
    /// No replica can take the request.
    Nobody,
}

impl Coordinator {
    /// Passes the request to the first of `members` that takes it.
    pub(crate) fn forward<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &mut operation.task;
        let Origin::Client(requester) = task.asked.origin else {
            // One hop only: the sender's view and ours differ, and it must decide again.
            return Step::End(Ending::NotBegun);
        };
        assert!(!task.replied, "what nobody waits for is not forwarded");
        let hot = self.read_cache.count_hot(task, &self.settings, &self.topology, turn.now);
        let Self { read_cache, settings, clients, .. } = self;
        if hot && read_cache.reply_by_copy(requester, task, settings, clients, turn) {
            return Step::End(Ending::Replied);
        }
        let mut members = members;
        let spread;
        if self.settings.copies().replicas() > 1 {
            if task.asked.kind.may_change() {
                self.prepare_write(task, turn.now);
            } else if task.asked.kind != Kind::Scan {
                spread = self.replica_selector.order(members, task.asked.point, turn.now);
                members = &spread;
            }
        }
        let recipient = self.send_forward(task, members, None, turn);
        if self.mode().routes_by_group() && matches!(recipient, Recipient::Nobody) {
            // The link is about to return, or another member to lead.
            task.declined_by = None;
            return Step::Wait;
        }
        self.counters.forwarded += u64::from(matches!(recipient, Recipient::Sent(_)));
        self.await_recipient(operation, recipient, hot, turn.now)
    }

    /// How long a node has to be stalled before `task` passes over it.
    #[inline]
    pub(crate) fn patience_of(&self, task: &Task) -> Duration {
        let has_one_writer = task.asked.kind.may_change() && self.mode().relies_on_quorums();
        // A short timeout must leave time for the second coordinator.
        if has_one_writer {
            WRITER_PATIENCE.min(self.settings.retention.operation / 3)
        } else {
            Duration::ZERO
        }
    }

    /// Prepares to forward a write of a replicated key. A short set or delete gets its version.
    fn prepare_write(&mut self, task: &mut Task, now: Instant) {
        if !self.mode().relies_on_quorums() {
            self.replica_selector.record_write(task.asked.point, now);
        }
        // Only a member has versions that no other node has, and only a short write stays in order on its link.
        let is_fixed = task.versioning == Versioning::Open
            && (task.asked.kind == Kind::Overwrite || is_plain_delete(task))
            && task.request.len() <= ringlane_cluster_types::link::LONG_BYTES / 2
            && self.topology.is_member;
        if is_fixed {
            task.versioning = Versioning::Fixed(self.clock.next(now));
        }
    }

    /// Sends the request to the first of `members` that takes it, trying stalled replicas last. If
    /// `first` already has the request, sends it to another replica that is not stalled.
    #[inline]
    fn send_forward<S: Records, O: Effects>(
        &mut self,
        task: &Task,
        members: &Members,
        first: Option<Peer>,
        turn: &mut Turn<'_, S, O>,
    ) -> Recipient {
        let key = task.key.get();
        let patience = self.patience_of(task);
        for stalled in [false, true] {
            for &(node, boot) in members {
                if node == self.topology.me
                    || first.is_some_and(|first| first.node == node)
                    || task.declined_by == Some(node)
                    || !self.topology.is_present(node, boot)
                    || self.topology.is_hung_for(node, key, patience, turn.now) != stalled
                {
                    continue;
                } else if !stalled && self.topology.is_hung_for(node, key, CHECK_EVERY, turn.now) {
                    self.topology
                        .peer(node, key)
                        .into_iter()
                        .for_each(|peer| self.topology.peers.review_stall(peer, turn.now));
                    return Recipient::Late;
                } else if !self.topology.peers.admits(node, turn.now) {
                    continue;
                }
                let Some(to) = self.topology.peer(node, key) else { continue };
                let out = match turn.effects.forward_buffer(to, task.request.len()) {
                    PeerBuffer::Open(out) => out,
                    PeerBuffer::Full => {
                        self.topology.peers.not_sent(node, turn.now);
                        return Recipient::Congested(to);
                    }
                    PeerBuffer::Unlinked => {
                        self.topology.peers.failed(node, turn.now);
                        continue;
                    }
                };
                let message = Message::Forward(Forward {
                    operation: task.round_id(),
                    route: self.route_of(task),
                    consistency: task.asked.consistency,
                    point: task.asked.point,
                    after: task
                        .dispatch
                        .map(|dispatch| dispatch.version)
                        .or(task.versioning.fixed())
                        .unwrap_or(task.version),
                    is_fixed: task.versioning.fixed().is_some() || task.is_repeated(),
                    request: &task.request,
                });
                message.write(out);
                assert!(to.node != self.topology.me, "one hop leads to another node");
                return Recipient::Sent(to);
            }
            if first.is_some() {
                break;
            }
        }
        Recipient::Nobody
    }

    /// Checks a forwarded request, whose node may be gone, or late.
    pub(crate) fn check_forwarded<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let Operation { task, phase: Phase::Forwarded(forwarded) } = operation else {
            unreachable!("the caller has seen its phase");
        };
        if looks_further(forwarded, task, &self.settings, &mut self.topology, turn.now) {
            task.begin_round();
            return Step::Route;
        }
        if let Some(version) = task.versioning.fixed()
            && forwarded.hedge.is_none()
            && self.gives_up_on(forwarded, task, turn.now)
        {
            if task.asked.kind == Kind::Change && self.delete_also(forwarded, task, turn) {
                if forwarded.hedge.is_some() {
                    task.versioning = Versioning::Repeated(version);
                }
                return Step::Wait;
            }
            task.versioning = Versioning::Repeated(version);
            task.begin_round();
            return Step::Route;
        }
        // Two coordinators would refuse each other's promises, so a transaction is not hedged.
        if task.transaction.is_some()
            && task.is_read_only()
            && self.gives_up_on(forwarded, task, turn.now)
        {
            task.begin_round();
            return Step::Route;
        }
        for asked in [Some(forwarded.to), forwarded.hedge].into_iter().flatten() {
            if self.topology.peers.is_present(asked.node) {
                continue;
            }
            self.topology.peers.failed(asked.node, turn.now);
            if !forwarded.do_without(asked.node) {
                return match task.asked.kind.may_change() {
                    true => Step::End(Ending::Uncertain),
                    false => Step::Route,
                };
            }
        }
        if may_be_hedged(&operation.task, &self.settings) {
            self.hedge(operation, turn)
        } else {
            Step::Wait
        }
    }

    /// Sends a delete to a second coordinator, if there is one. Returns whether to keep waiting for
    /// the first: false if that is gone, or if this node can execute the delete alone.
    fn delete_also<S: Records, O: Effects>(
        &mut self,
        forwarded: &mut Forwarded,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if !self.topology.peers.is_present(forwarded.to.node) {
            return false;
        }
        let members = self.topology.members(task.asked.point);
        forwarded.is_hedged = true;
        if let Recipient::Sent(hedge) = self.send_forward(task, &members, Some(forwarded.to), turn)
        {
            forwarded.hedge = Some(hedge);
            return true;
        }
        self.settings.copies().larger_quorum() > 1 || !self.topology.is_among(&members)
    }

    /// Returns the ending of a delete if the stored record is not older than its version bound.
    pub(crate) fn beyond_bound<S: Records, O: Effects>(
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Ending> {
        let ending = match (task.versioning, task.asked.origin) {
            (Versioning::Repeated(_), _) => Ending::Uncertain,
            (Versioning::Fixed(_), Origin::Node(..)) => Ending::Outdated,
            // No other attempt is under way.
            _ => return None,
        };
        (Some(turn.held_version(task.key.get())) >= task.versioning.fixed()).then_some(ending)
    }

    /// Whether a write with a fixed version, or a transaction of reads, is to be repeated elsewhere:
    /// its node is gone, or silent while another one is not.
    fn gives_up_on(&mut self, forwarded: &Forwarded, task: &Task, now: Instant) -> bool {
        let Forwarded { to, sent_at, .. } = *forwarded;
        if !self.topology.peers.is_present(to.node) {
            self.topology.peers.failed(to.node, now);
            return true;
        }
        let patience = self.patience_of(task);
        if now.since(sent_at) >= CHECK_EVERY {
            // A node can send one more message, and then hang.
            let since = if patience.is_zero() { sent_at } else { now.before(CHECK_EVERY) };
            self.topology.peers.record_if_silent(to, since, now);
        }
        let is_ready = |&(node, boot): &_| {
            self.topology.is_present(node, boot)
                && self.topology.peers.may_be_asked(node, now)
                && !self.topology.is_stalled(node, task.key.get(), now)
        };
        let hedges = !forwarded.is_hedged
            && (task.asked.kind == Kind::Overwrite
                || task.is_read_only()
                || now.since(sent_at) >= DELETE_PATIENCE)
            && self.topology.is_hung_for(to.node, task.key.get(), patience, now)
            && self.topology.members(task.asked.point).iter().any(is_ready)
            && self.scheduler.may_hedge(&self.counters, now);
        if hedges {
            self.scheduler.count_hedge(&mut self.counters);
        }
        hedges
    }

    /// Handles the reply to a forwarded request.
    pub(crate) fn forward_replied<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        id: OperationId,
        outcome: ForwardOutcome,
        version: Version,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        // Even a late reply shows that the node can take requests.
        self.topology.peers.succeeded(from.node, turn.now);
        self.with(id, turn, |this, operation, turn| {
            let Operation { task, phase } = operation;
            let Phase::Forwarded(forwarded) = phase else { return Step::Wait };
            if id != task.round_id() || !forwarded.is_asked(from.node) {
                return Step::Wait;
            }
            let Origin::Client(requester) = task.asked.origin else {
                unreachable!("only requests of clients are forwarded");
            };
            let is_observed = this.clock.observe(version, turn.now).is_ok();
            if task.asked.kind.may_change() {
                // A read concurrent with the write may have left a copy of the former value.
                task.keys().for_each(|key| this.read_cache.record_written(key, turn.now));
            }
            if outcome == ForwardOutcome::NotBegun && !task.is_read_only() && !is_observed {
                return Step::End(Ending::Uncertain);
            }
            if outcome != ForwardOutcome::Replied {
                this.record_attempt(task, outcome, version);
                // A node that has applied a write reports its version.
                if version == Version::NONE && outcome != ForwardOutcome::Unknown {
                    task.attempts = task.attempts.saturating_sub(1);
                }
                return this.forward_refused(from, operation, outcome, turn);
            }
            match codec::decode_response(bytes) {
                Ok(Response::ReplyTooLarge { value_bytes, .. })
                    if value_bytes > task.reply_limit().0 =>
                {
                    task.set_replied();
                    this.clients.put_off(requester, task, value_bytes, turn);
                    Step::End(Ending::Replied)
                }
                // A correct peer never reports a value within the reply limit as too large.
                Ok(Response::ReplyTooLarge { .. }) | Err(_) => {
                    this.counters.malformed += 1;
                    Step::End(Ending::Uncertain)
                }
                Ok(Response::Data(data)) if data.part().is_some() => {
                    task.set_replied();
                    this.clients.record_executed(task, version, &this.settings);
                    this.clients.pass_on(requester, task.key.get(), &held_by(from, data), turn);
                    Step::End(Ending::Replied)
                }
                Ok(_) => {
                    task.set_replied();
                    this.clients.record_executed(task, version, &this.settings);
                    this.clients.pass_on(requester, task.key.get(), bytes, turn);
                    this.read_cache.keep_copy(task, forwarded, bytes, &this.settings, turn.now);
                    Step::End(Ending::Replied)
                }
            }
        });
    }

    /// Decides the version of a write's next attempt, after a coordinator has sent the write back
    /// with the `version` that it has used.
    fn record_attempt(&self, task: &mut Task, outcome: ForwardOutcome, version: Version) {
        if !task.asked.kind.may_change() || version == Version::NONE {
            return;
        }
        if task.asked.kind == Kind::Overwrite && self.mode().relies_on_quorums() {
            // The write has left a record there, which may have been read.
            task.versioning = Versioning::Repeated(version);
        } else if outcome == ForwardOutcome::NotBegun {
            // The next attempt must be newer, or a record of this one would outlive later writes.
            task.version = task.version.max(version);
            if matches!(task.versioning, Versioning::Fixed(fixed) if fixed < version) {
                task.versioning = Versioning::ByCoordinator;
            }
        }
    }

    /// Handles a reply that a forwarded request was not executed, or has an unknown outcome.
    /// Another node may still execute the request.
    fn forward_refused<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        operation: &mut Operation,
        outcome: ForwardOutcome,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let is_short = matches!(outcome, ForwardOutcome::QuorumNotReached { .. });
        if is_short && may_be_hedged(&operation.task, &self.settings) {
            // A node that has just returned may have no links yet.
            self.forward_also(operation, from, turn);
        }
        let Operation { task, phase: Phase::Forwarded(forwarded) } = operation else {
            unreachable!("the caller has seen its phase");
        };
        if forwarded.do_without(from.node) {
            return Step::Wait;
        }
        match outcome {
            ForwardOutcome::Replied => unreachable!("it was performed"),
            // The coordinator cannot store the key, and has changed nothing.
            ForwardOutcome::QuorumNotReached { reached: 0, .. }
                if task.is_unapplied()
                    && !forwarded.is_hedged
                    && task.declined_by.is_none()
                    && task.asked.kind != Kind::ContinueReply
                    && self.settings.copies().replicas() > 1 =>
            {
                task.declined_by = Some(from.node);
                task.begin_round();
                Step::Route
            }
            ForwardOutcome::QuorumNotReached { needed, reached } => {
                Step::End(Ending::Short { needed, reached })
            }
            ForwardOutcome::Outdated if matches!(task.versioning, Versioning::Fixed(_)) => {
                task.version = task.version.max(task.versioning.fixed().expect("just seen"));
                self.counters.write_retries += 1;
                task.versioning = Versioning::ByCoordinator;
                task.begin_round();
                Step::Route
            }
            ForwardOutcome::Unknown | ForwardOutcome::Outdated
                if !task.is_read_only() && !task.repeat() =>
            {
                Step::End(Ending::Uncertain)
            }
            ForwardOutcome::Unknown | ForwardOutcome::Outdated | ForwardOutcome::NotBegun => {
                task.begin_round();
                operation.phase = Phase::Waiting;
                if task.reads_any_replica {
                    task.declined_by = Some(from.node);
                }
                // No predecessor is left to wake it.
                let is_due = std::mem::take(&mut task.chain.has_followed)
                    && task.chain.predecessor.is_none();
                if task.nearby.on_refused() || is_due { Step::Route } else { Step::Wait }
            }
        }
    }

    /// Sends a read that `first` has not served to a second replica as well, but never to a third.
    pub(crate) fn forward_also<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        first: Peer,
        turn: &mut Turn<'_, S, O>,
    ) {
        let Operation { task, phase: Phase::Forwarded(forwarded) } = operation else {
            unreachable!("the caller has seen its phase");
        };
        assert!(!task.asked.kind.may_change(), "a write is not sent twice");
        let members = self.topology.members(task.asked.point);
        if !forwarded.is_hedged
            && members.len() > 1
            && self.scheduler.may_hedge(&self.counters, turn.now)
            && let Recipient::Sent(hedge) = self.send_forward(task, &members, Some(first), turn)
        {
            forwarded.hedge = Some(hedge);
            forwarded.is_hedged = true;
            self.scheduler.count_hedge(&mut self.counters);
        }
    }

    /// Requests the next part of a reply from the node that holds the rest.
    #[cold]
    pub(crate) fn read_on<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &mut operation.task;
        match (task.asked.origin, holder_of(task)) {
            (Origin::Node(peer, _), _) if !turn.effects.takes_long_reply(peer) => {
                self.congest(operation, peer)
            }
            (Origin::Client(_), Some(holder)) => {
                let boot = self.topology.facts(holder).map(|facts| facts.boot);
                let members = Members::from_iter(boot.map(|boot| (holder, boot)));
                let recipient = self.send_forward(task, &members, None, turn);
                self.await_recipient(operation, recipient, false, turn.now)
            }
            _ => {
                self.replica.execute(task, Version::NONE, turn);
                Step::End(Ending::Executed)
            }
        }
    }

    /// Makes an operation wait for the reply of its recipient, or for the link with it.
    #[inline]
    fn await_recipient(
        &mut self,
        operation: &mut Operation,
        recipient: Recipient,
        hot: bool,
        now: Instant,
    ) -> Step {
        match recipient {
            Recipient::Sent(to) => {
                operation.task.attempts += 1;
                operation.phase = Phase::Forwarded(Forwarded::to(to, hot, now));
                Step::Wait
            }
            Recipient::Congested(to) => self.congest(operation, to),
            Recipient::Late => {
                operation.phase = Phase::Waiting;
                Step::Wait
            }
            Recipient::Nobody => Step::End(Ending::Short { needed: 1, reached: 0 }),
        }
    }
}

/// Encodes a response with a part of a long reply, and records `holder` in it as the source.
#[cold]
fn held_by(holder: Peer, part: EncodedResp<'_>) -> Vec<u8> {
    let mut response = Vec::new();
    codec::append_response(
        &Response::Data(EncodedResp(&part.held_by(holder.node.0))),
        &mut response,
    );
    response
}
