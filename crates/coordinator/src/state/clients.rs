//! Replies to this node's clients, and keeps each connection's requests for one key in order.

use std::sync::Arc;

use super::ack_count::LatestWrites;
use super::operation::Task;
use super::settings::Settings;
use crate::records::Records;
use crate::{ClientRef, Effects, Turn};
use batches::Batches;
use key_queue::KeyQueues;
pub(crate) use key_queue::QueueKey;
use ringlane_cluster::message::OperationId;
use ringlane_cluster_types::version::Version;
use ringlane_types::codec;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::Key;
use ringlane_types::request::Response;

pub(crate) mod batches;
mod key_queue;

/// The state that one core keeps about the requests of this node's clients.
#[derive(Debug)]
pub(crate) struct Clients {
    secret: Arc<HashSecret>,
    key_queues: KeyQueues,
    batches: Batches,
    latest_writes: LatestWrites,
}

impl Clients {
    pub(crate) fn new(secret: Arc<HashSecret>) -> Self {
        let key_queues = KeyQueues::new(secret.table_hasher());
        let batches = Batches::new(secret.table_hasher());
        Self { secret, key_queues, batches, latest_writes: LatestWrites::default() }
    }

    fn hash(&self, key: Key<'_>) -> KeyHash {
        KeyHash::of_key(key, &self.secret)
    }

    /// Whether any request has a queue.
    #[inline]
    pub(crate) fn has_queues(&self) -> bool {
        !self.key_queues.is_empty()
    }

    /// Whether the operation `id` may start at once; otherwise [`Clients::take_ready`] returns it
    /// later. An operation joins an existing queue, and starts one if it `may_be_overtaken`.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        requester: ClientRef,
        key: Key<'_>,
        id: OperationId,
        may_be_overtaken: bool,
    ) -> bool {
        if !may_be_overtaken && !self.has_queues() {
            return true;
        }
        let queue = QueueKey::of(requester, self.hash(key).to_bits());
        !may_be_overtaken && !self.key_queues.has(queue)
            || self.key_queues.enter(queue, requester.sequence, id)
    }

    /// Returns the next queued operation that may start.
    #[inline]
    pub(crate) fn take_ready(&mut self) -> Option<OperationId> {
        self.key_queues.take_ready()
    }

    /// Lets an operation start that is the first of its queue.
    pub(crate) fn make_ready(&mut self, id: OperationId) {
        self.key_queues.make_ready(id);
    }

    /// The operations that a connection has queued for the key with this hash, in order.
    pub(crate) fn queued_behind(
        &self,
        requester: ClientRef,
        hash: u64,
    ) -> impl Iterator<Item = OperationId> {
        self.key_queues.waiting(QueueKey::of(requester, hash))
    }

    #[inline]
    pub(crate) fn batches(&mut self) -> &mut Batches {
        &mut self.batches
    }

    /// Lets the short writes of `key` start, if they wait for a request of `requester`.
    pub(crate) fn release_batch(&mut self, requester: ClientRef, key: Key<'_>) {
        self.batches.release(self.hash(key).to_bits(), requester);
    }

    /// The version of the latest write of `key`; [`Version::NONE`] if it is not remembered.
    pub(crate) fn latest_write(&self, key: Key<'_>) -> Version {
        self.latest_writes.version(self.hash(key).to_bits())
    }

    /// Replies to a client, whose next request for the same key may then start.
    pub(crate) fn reply<S: Records, O: Effects>(
        &mut self,
        requester: ClientRef,
        key: Key<'_>,
        response: &Response<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if Batches::is_batch(requester) {
            let mut encoded = Vec::new();
            codec::append_response(response, &mut encoded);
            self.batches.end(requester, encoded);
        } else {
            turn.effects.reply(requester, response);
        }
        self.leave_queue(requester, key);
    }

    /// Replies to a request that has joined no queue.
    pub(crate) fn refuse<S: Records, O: Effects>(
        &mut self,
        requester: ClientRef,
        key: Key<'_>,
        response: &Response<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        match Batches::is_batch(requester) {
            true => self.reply(requester, key, response, turn),
            false => turn.effects.reply(requester, response),
        }
    }

    /// Like `reply`, with a response encoded by the codec.
    pub(crate) fn pass_on<S: Records, O: Effects>(
        &mut self,
        requester: ClientRef,
        key: Key<'_>,
        response: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        if Batches::is_batch(requester) {
            self.batches.end(requester, response.to_vec());
        } else {
            turn.effects.pass_on(requester, response);
        }
        self.leave_queue(requester, key);
    }

    /// Returns a read, unexecuted, to the core that owns the client's connection, because the value
    /// exceeds the reply limit. The read is resubmitted when the connection has capacity for the
    /// value.
    pub(crate) fn put_off<S: Records, O: Effects>(
        &mut self,
        requester: ClientRef,
        task: &Task,
        value_bytes: u32,
        turn: &mut Turn<'_, S, O>,
    ) {
        assert!(value_bytes > task.reply_limit().0, "it is put off for its length only");
        let mut request = codec::decode_request(&task.request).expect("encoded by this core");
        request.hash = self.hash(request.full_key());
        let mut reported = vec![0; codec::encoded_request_bytes(&request)];
        codec::encode_request(&request, &mut reported);
        let response = Response::ReplyTooLarge { value_bytes, request: &reported };
        self.reply(requester, task.key.get(), &response, turn);
    }

    /// Lets the requests for `key` start that wait for this one.
    pub(crate) fn leave_queue(&mut self, requester: ClientRef, key: Key<'_>) {
        if self.has_queues() || self.batches.is_active() {
            let hash = self.hash(key).to_bits();
            self.key_queues.leave(QueueKey::of(requester, hash), requester.sequence);
            if self.batches.is_active() {
                self.batches.release(hash, requester);
            }
        }
    }

    /// Records that a client's request has been executed under `version`.
    #[inline]
    pub(crate) fn record_executed(&mut self, task: &Task, version: Version, settings: &Settings) {
        if task.asked.kind.may_change() && !settings.copies().writes_meet() {
            for key in task.keys() {
                self.latest_writes.record(self.hash(key).to_bits(), version);
            }
        }
    }
}
