//! Backpressure on links between nodes: queues operations until a link has capacity, and detects
//! silent peers.
//!
//! A link reports when its queue is full, and again when it has capacity. Until then an operation
//! keeps its message and its deadline. Operations waiting for the same peer resume in arrival
//! order. Congestion is local and says nothing about the peer's health: the circuit breaker counts
//! only lost links, and requests that were sent and got no reply.
//!
//! The bytes held by requests in progress are bounded (`CoordinatorSettings::operation_bytes_max`).
//! A long request beyond that bound is refused as busy.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use super::super::link::Peer;
use super::super::message::OperationId;
use super::super::store::ReplicaStore;
use super::operation::{self, Kind, Operation, Origin, RequestInfo, Step, Task};
use super::phase::{Congested, Phase};
use super::replicas::{Replica, Replicas, State};
use super::{Coordinator, Effects, Turn};
use ringlane_ring::REPLICAS_MAX;
use ringlane_types::key::Key;
use ringlane_types::request::{Consistency, Operation as Command, ReplyLimit, Request};
use ringlane_types::time::Instant;

/// A peer that owes a reply and is silent for this long, or for this fraction of the operation
/// timeout if that is longer, counts as a failure for its circuit breaker.
pub(super) const SILENT_AFTER: Duration = Duration::from_secs(1);
const SILENT_PART: u32 = 5;

const _: () = assert!(SILENT_PART > 1, "a peer is silent before the operation is given up");

/// Per-peer FIFO queues of the operations that wait for link capacity. Operations that have ended
/// meanwhile are skipped when dequeued.
#[derive(Debug)]
pub(super) struct CapacityQueues {
    by_peer: HashMap<Peer, VecDeque<OperationId>, ahash::RandomState>,
}

impl CapacityQueues {
    /// No operation waits.
    pub(super) fn new(hasher: ahash::RandomState) -> Self {
        Self { by_peer: HashMap::with_hasher(hasher) }
    }
}

/// The outcome of sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    /// Sent.
    Yes,
    /// The operation waits, and retries when the link has capacity.
    Later,
    /// It cannot be sent.
    No,
}

impl Coordinator {
    /// Something arrived from a core of another node; `in_part` if it was a part of a long message,
    /// or if that core has taken one.
    #[inline]
    pub fn heard(&mut self, from: Peer, in_part: bool, now: Instant) {
        self.topology.peers.heard(from, in_part, now);
    }

    /// Resumes waiting operations when the link with `peer` has capacity again.
    pub fn on_buffer_available<S: ReplicaStore, O: Effects>(
        &mut self,
        peer: Peer,
        turn: &mut Turn<'_, S, O>,
    ) {
        let Some(mut waiting) = self.capacity_queues.by_peer.remove(&peer) else { return };
        assert!(!waiting.is_empty(), "a queue ends with its last operation");
        while let Some(id) = waiting.pop_front() {
            self.with(id, turn, |this, operation, turn| this.try_again(operation, peer, turn));
            if self.capacity_queues.by_peer.contains_key(&peer) {
                // The link is full again. The remaining operations keep their order.
                break;
            }
        }
        if !waiting.is_empty() {
            self.capacity_queues.by_peer.entry(peer).or_default().extend(waiting);
        }
        self.begin_queued(turn);
    }

    fn try_again<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        peer: Peer,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if let Phase::Congested(Congested { with, .. }) = operation.phase
            && with == peer
        {
            let replies = !matches!(operation.task.asked.origin, Origin::Client(_));
            if replies && !turn.effects.takes_long_reply(peer) {
                self.wait_for_capacity(peer, operation.task.id);
                return Step::Wait;
            }
            return Step::Route;
        }
        if !operation.end_congestion(peer.node) {
            return Step::Wait;
        }
        match operation.phase {
            Phase::Fetching(_) => self.fetch(operation, turn),
            Phase::Reading(_) => self.read(operation, REPLICAS_MAX, turn),
            Phase::Writing(_) => self.write(operation, turn),
            _ => unreachable!("no other phase has replicas"),
        }
    }

    /// Queues operation `id` for a retry when the link with `peer` has capacity.
    pub(super) fn wait_for_capacity(&mut self, peer: Peer, id: OperationId) {
        assert!(peer.node != self.topology.me, "there is always room for the own store");
        self.counters.congested += 1;
        let waiting = self.capacity_queues.by_peer.entry(peer).or_default();
        if waiting.len() > 64 + 2 * self.operations.len() {
            // Drop those that have ended.
            waiting.retain(|id| self.operations.get(*id).is_some());
        }
        waiting.push_back(id);
    }

    /// Links that operations wait for are gone: the operations look for another way at their next
    /// check.
    pub(super) fn no_space_left(&mut self, gone: impl Fn(Peer) -> bool) {
        for (peer, waiting) in self.capacity_queues.by_peer.extract_if(|peer, _| gone(*peer)) {
            for id in waiting {
                let Some(operation) = self.operations.get_mut(id) else { continue };
                match operation.phase {
                    Phase::Congested(Congested { with, .. }) if with == peer => {
                        operation.phase = Phase::Waiting;
                    }
                    _ => {
                        operation.end_congestion(peer.node);
                    }
                }
            }
        }
    }

    /// Whether the operations in progress hold too much memory to admit an operation of `origin`
    /// that holds `bytes`. Short operations are bounded by the number of operations. Requests
    /// forwarded by other nodes wait on those nodes while this core has no capacity; see
    /// [`Coordinator::forward_capacity`].
    pub(super) fn holds_too_much(&self, origin: Origin, bytes: usize) -> bool {
        let forwarded = self.operations.forwarded_bytes();
        assert!(forwarded <= self.operations.held_bytes(), "what others forwarded is held, too");
        let held = match origin {
            Origin::Node(..) => forwarded,
            _ => self.operations.held_bytes() - forwarded,
        };
        bytes > operation::BYTES_KEPT && held >= self.settings.operation_bytes_max
    }

    /// Whether `request` may have a long reply and must wait until the link with `peer` has
    /// capacity for that reply.
    pub(super) fn reply_must_wait<S: ReplicaStore, O: Effects>(
        &self,
        peer: Peer,
        request: &Request<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let reply_limit = match &request.operation {
            Command::Get(get) if get.omits_value => return false,
            Command::Get(get) => get.reply_limit,
            Command::Call(call) if call.reply_limit.has_time() => {
                return !turn.effects.takes_long_reply(peer);
            }
            _ => ReplyLimit::FULL,
        };
        reply_limit.0 as usize > self.settings.long_bytes
            && !turn.effects.takes_long_reply(peer)
            && turn.held(request.full_key()).is_some_and(|held| {
                let bytes = held.value_bytes;
                bytes > self.settings.long_bytes && bytes <= reply_limit.0 as usize
            })
    }

    /// Makes the operation wait until the link with `peer` has capacity for its request or reply.
    pub(super) fn congest(&mut self, operation: &mut Operation, peer: Peer) -> Step {
        assert!(!operation.task.replied, "nobody waits for room to no end");
        operation.phase = Phase::Congested(Congested { with: peer, stamp: self.topology.stamp() });
        self.wait_for_capacity(peer, operation.task.id);
        Step::Wait
    }

    /// Makes a message that requests the record of `key` wait until the link has capacity for the
    /// reply. Returns true if the message waits or has been refused.
    pub(super) fn waits_for_capacity<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        key: Key<'_>,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if turn.effects.takes_long_reply(from) || !self.is_long_here(key, turn) {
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
    pub(super) fn hold_message<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        key: Key<'_>,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
        first: impl FnOnce(&mut Self, &mut Operation, &mut Turn<'_, S, O>) -> Step,
    ) {
        if self.holds_too_much(Origin::Message(from), key.len() + bytes.len()) {
            return self.reply_not_ready(from, bytes, turn);
        }
        let asked = RequestInfo {
            origin: Origin::Message(from),
            kind: Kind::Read,
            consistency: Consistency::Configured,
            point: self.point_of(key),
            until: self.until(turn.now),
        };
        let Some(mut operation) = self.operations.begin(asked) else {
            return self.reply_not_ready(from, bytes, turn);
        };
        operation.task.key.set(key);
        operation.task.request.extend_from_slice(bytes);
        self.start(operation, turn, first);
    }

    fn is_long_here<S: ReplicaStore, O: Effects>(
        &self,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let held = turn.held(key);
        held.is_some_and(|held| held.value_bytes > self.settings.long_bytes)
    }

    /// How long a peer must have been silent.
    pub(super) fn silent_after(&self) -> Duration {
        SILENT_AFTER.max(self.settings.retention.operation / SILENT_PART)
    }

    /// Checks the replicas that an operation waits for. It does without those that are away. Slow
    /// ones are waited for until the operation timeout; they are asked again in case the message
    /// was lost, unless it is long, which would slow them down further. Returns whether one is to be
    /// asked again; `writing`: it is sent a record.
    pub(super) fn check_replicas<A: Copy, S: ReplicaStore, O: Effects>(
        &mut self,
        task: &Task,
        replicas: &mut Replicas<A>,
        writing: bool,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let mut again = false;
        let mut long = None;
        for replica in replicas.iter_mut() {
            let away = !self.topology.peers.is_present(replica.node);
            let next = match replica.state {
                State::Congested if away => State::Unasked,
                State::Asked(_) if away => {
                    self.topology.peers.failed(replica.node, turn.now);
                    again = true;
                    State::Unasked
                }
                State::Asked(since) if turn.now.since(since) >= self.silent_after() => {
                    let long = writing
                        && *long.get_or_insert_with(|| match &task.transaction {
                            None => self.is_long_here(task.key.get(), turn),
                            Some(it) => it.message_bytes() > self.settings.long_bytes,
                        });
                    let Some(next) = self.check_silent(task, replica, since, long, turn) else {
                        continue;
                    };
                    again |= matches!(next, State::Unasked);
                    next
                }
                _ => continue,
            };
            replica.state = next;
        }
        again
    }

    /// The next state of a replica that was asked at `since`, long ago; `long`: by a long message.
    /// `None` if nothing is known of its node.
    fn check_silent<A: Copy, S: ReplicaStore, O: Effects>(
        &mut self,
        task: &Task,
        replica: &Replica<A>,
        since: Instant,
        long: bool,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<State<A>> {
        let (node, now) = (replica.node, turn.now);
        let to = self.topology.peer(node, task.key.get())?;
        if self.topology.peers.is_silent(to, since) {
            self.topology.peers.failed(node, now);
        }
        let moving = self.topology.peers.is_moving(to, now.before(self.silent_after()));
        let shut = !self.topology.peers.may_be_asked(node, now);
        if shut && task.replied {
            // The requester already has its reply, so a hint suffices.
            self.hint_write(node, task, turn);
            return Some(State::Failed);
        }
        Some(if long || moving || shut { State::Asked(now) } else { State::Unasked })
    }
}
