//! Takes requests, messages, notices and ticks, and moves each operation through its phases.
//!
//! This module has the entry points. `routing` hands an operation to the protocol of the mode, `execution` runs it on the
//! local store, and `completion` replies. `progress` is the loop that executes each step between them.

use crate::records::Records;
use crate::state::client_ref::ClientRef;
use crate::state::congested::Sent;
use crate::state::operation::{Kind, Operation, Origin, Progress, RequestInfo};
use crate::state::phase::Phase;
use crate::state::transaction_keys::Transaction;
use crate::{Coordinator, Effects, Turn};
use ringlane_cluster::message::{
    CollectionMessage, IntentMessage, LeaseMessage, Message, NodeMessage, OperationId,
    TransactionMessage,
};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::{Peer, PeerBuffer};
use ringlane_ring::Point;
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::key::Key;
use ringlane_types::request::{Consistency, Request, Response};
use ringlane_types::time::Instant;

pub(crate) mod completion;
pub(crate) mod execution;
pub(crate) mod forwarding;
pub(crate) mod long_calls;
pub(crate) mod messages;
pub(crate) mod notices;
pub(crate) mod progress;
pub(crate) mod resuming;
pub(crate) mod routing;
pub(crate) mod serving;

impl Coordinator {
    /// Handles a client's request, whose key is at `point`. The reply is delivered through
    /// `turn.effects`, now or later.
    pub fn request<S: Records, O: Effects>(
        &mut self,
        requester: ClientRef,
        consistency: Consistency,
        point: Point,
        request: &Request<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        debug_assert!(point == self.point_of(request.full_key()), "computed from the key");
        let kind = Kind::of(&request.operation);
        let is_stale = self.settings.stale_reads && consistency == Consistency::Configured;
        let consistency = if is_stale { Consistency::Stale } else { consistency };
        let origin = Origin::Client(requester);
        let until = self.until(turn.now);
        let asked = RequestInfo { origin, kind, consistency, point, until };
        let Some(mut operation) = self.open_operation(requester, asked, request, turn) else {
            return;
        };
        let id = operation.task.id;
        let bytes = operation.task.request.len();
        let is_chained = self.expects_groups();
        operation.task.is_batchable = !is_chained && self.is_batchable(request, bytes, consistency);
        // Half, so that the message around the request need not be measured.
        let may_be_overtaken = self.settings.copies().replicas() > 1
            || bytes > ringlane_cluster_types::link::LONG_BYTES / 2;
        if is_chained {
            self.chains.enter(&mut operation.task, &mut self.operations);
        }
        // Requests from before the migration may still have a queue.
        let needs_queue = may_be_overtaken && !self.mode().routes_by_group();
        let mut may_start = self.clients.admit(requester, request.full_key(), id, needs_queue);
        if may_start && operation.task.is_batchable {
            let hash = self.settings.hash(request.full_key()).to_bits();
            may_start = self.clients.batches().try_lead(hash, requester);
            if !may_start {
                self.clients.batches().enlist(hash, id);
            }
        }
        if !may_start {
            operation.phase = Phase::Queued;
            return self.operations.give_back(operation, Progress::Waits);
        }
        self.start(operation, turn, Self::begin);
        self.begin_queued(turn);
    }

    /// Creates and lends the operation for a client's request, or replies that there can be none.
    #[inline]
    pub(crate) fn open_operation<S: Records, O: Effects>(
        &mut self,
        requester: ClientRef,
        asked: RequestInfo,
        request: &Request<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Box<Operation>> {
        let bytes = codec::encoded_request_bytes(request);
        let refusal = if self.operations.holds_too_much(
            asked.origin,
            request.key.len() + bytes,
            &self.settings,
        ) {
            self.counters.busy += 1;
            Response::Busy
        } else if let Some(version @ ..ringlane_cluster_types::link::VERSION) =
            self.view().map(|it| it.roster().link_version())
            && version < ringlane_types::transaction::link_version_of(request)
        {
            Response::Data(EncodedResp(ringlane_types::transaction::MIXED_VERSIONS_REPLY))
        } else {
            match Transaction::of(request, self.settings.pinned) {
                Err(error) => Response::Data(EncodedResp(error)),
                Ok(transaction) => match self.operations.begin(asked) {
                    Some(mut operation) => {
                        operation.task.set_request(request, bytes, transaction);
                        return Some(operation);
                    }
                    None => {
                        self.counters.quorum_failures += 1;
                        let needed = self.needed(asked.kind, asked.consistency);
                        Response::QuorumNotReached { needed, reached: 0, is_unapplied: true }
                    }
                },
            }
        };
        self.clients.refuse(requester, request.full_key(), &refusal, turn);
        None
    }

    /// The deadline of an operation that starts now.
    pub(crate) fn until(&self, now: Instant) -> Instant {
        now.after(self.settings.retention.operation)
    }

    /// How many replicas must take part in a request.
    pub(crate) fn needed(&self, kind: Kind, consistency: Consistency) -> u8 {
        let replication = self.settings.quorums();
        match kind.may_change() {
            true => replication.writes_for(consistency),
            false => replication.reads_for(consistency),
        }
    }

    /// The key whose record will be accessed when the message `bytes` is handled, if that can be
    /// determined quickly.
    #[inline]
    pub fn key_of<'b>(&'b self, bytes: &'b [u8]) -> Option<Key<'b>> {
        match Message::replied_read(bytes) {
            Some(id) => Some(self.operations.get(id)?.task.key.get()),
            None => Message::key_of(bytes),
        }
    }

    /// Handles a message from another node's core. `bytes` may be malformed.
    pub fn message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        if self.is_obsolete(bytes) {
            return self.provisional_message(from, bytes, turn);
        }
        // By reference: moving a message right after writing it field by field would stall on store
        // forwarding.
        if self.tag_lock.is_active()
            && self.tag_lock.concerns(bytes, &self.topology, &self.operations)
        {
            self.tag_lock.defer(from, bytes, &self.settings, &mut self.timers);
        } else if NodeMessage::is_one(bytes) {
            match &NodeMessage::read(bytes) {
                Ok(message) => self.node_message(from, message, turn),
                Err(_) => self.counters.malformed += 1,
            }
        } else if LeaseMessage::is_one(bytes) {
            match &LeaseMessage::read(bytes) {
                Ok(message) => self.lease_message(from, message, turn),
                Err(_) => self.counters.malformed += 1,
            }
        } else if TransactionMessage::is_one(bytes) {
            match &TransactionMessage::read(bytes) {
                Ok(message) => self.transaction_message(from, message, bytes, turn),
                Err(_) => self.counters.malformed += 1,
            }
        } else if CollectionMessage::is_one(bytes) {
            self.collection_message(from, bytes, turn);
        } else if IntentMessage::is_one(bytes) {
            self.intent_message(from, bytes, turn);
        } else {
            match &Message::read(bytes) {
                Ok(message) => self.data_message(from, bytes, message, turn),
                Err(_) if ringlane_cluster::message::is_of_log(bytes) => {}
                Err(_) => self.counters.malformed += 1,
            }
        }
        self.begin_queued(turn);
    }

    /// Runs the timers that are due. Call it after the deadline; extra calls are harmless.
    pub fn tick<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        self.barriers.tick(&mut shared!(self), turn.now, turn.effects);
        self.expire_queries(turn.now, turn.effects);
        self.run_hedges(turn);
        self.run_checks(turn);
        self.look_at_backlogs(turn);
        self.continue_hold(turn);
        self.run_recoveries(turn);
        self.begin_queued(turn);
        self.handoff.tick(&self.topology, &mut self.timers, turn);
        self.deliver_provisional(turn);
        self.replica.announce_memory(&self.topology, &mut self.timers, turn);
        if !self.tag_lock.is_active() {
            let shared = &mut shared!(self);
            self.transfers.tick(&mut self.catch_ups, shared, turn);
            self.anti_entropy.tick(shared, turn);
            let has_grants = self.read_cache.delay_transfer(None, turn.now);
            self.transfers.continue_leaving(has_grants, shared, turn);
            self.catch_ups.tick(shared, turn);
            self.advance_migration(turn);
            self.resume_held(turn);
        }
    }

    /// When the next [`Coordinator::tick`] is due.
    #[inline]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// Sends a short message for the operation `id` to the core of `node` that owns `key`.
    pub(crate) fn send<S: Records, O: Effects>(
        &mut self,
        id: OperationId,
        node: NodeKey,
        key: Key<'_>,
        write: impl FnOnce(&mut Vec<u8>),
        turn: &mut Turn<'_, S, O>,
    ) -> Sent {
        assert!(node != self.topology.me, "a core asks itself without a message");
        let Some(to) = self.topology.peer(node, key) else { return Sent::No };
        match turn.effects.request_buffer(to, 0) {
            PeerBuffer::Open(out) => {
                write(out);
                Sent::Yes
            }
            PeerBuffer::Full => {
                self.wait_for_capacity(to, id);
                Sent::Later
            }
            PeerBuffer::Unlinked => Sent::No,
        }
    }
}
