//! Serves requests for this core's keys that do not come from its own connections, mostly those
//! that other cores forward.
//!
//! The requests arrive in the encoding of `ringlane_types::codec` and execute in batches, like a
//! connection's requests: the data of all keys is prefetched before the first lookup.

use arrayvec::ArrayVec;

use crate::cluster::{PeerOutbox, ReplicaRequest};
use crate::storage::Storage;
use crate::transaction::claims::is_claim;
use crate::transaction::locks::QueuedRequest;
use crate::{BATCH, Engine, LoadingState, Outcome};
use ringlane_coordinator::ClientRef;
use ringlane_ring::Point;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::codec;
use ringlane_types::key::Key;
use ringlane_types::request::{Consistency, Get, Operation, ReplyLimit, Request, Response};
use ringlane_types::time::Instant;

/// A request of another core.
#[derive(Clone, Copy, Debug)]
pub struct CoreRequest<'b> {
    /// The receiver of the response.
    pub requester: ClientRef,
    /// The consistency.
    pub consistency: Consistency,
    /// The request as encoded by the codec, with the client's database number.
    pub message: &'b [u8],
}

/// The result of [`Engine::serve`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Served {
    /// The next message has to wait for a transaction, and so have all behind it.
    pub is_blocked: bool,
    /// The keys that a transaction has claimed. Each costs about as much as a request.
    pub claimed_keys: usize,
}

const OWN: &str = "cores of one process encode requests alike";

/// Adds the encoded request to a response that is over the reply limit. `completed` stores that copy.
#[inline(always)]
fn with_request<'r, 'b>(
    response: &'r Response<'b>,
    request: &'b [u8],
    completed: &'r mut Option<Response<'b>>,
) -> &'r Response<'b> {
    match *response {
        Response::ReplyTooLarge { value_bytes, .. } => {
            completed.insert(Response::ReplyTooLarge { value_bytes, request })
        }
        _ => response,
    }
}

impl Engine {
    /// Executes up to one batch of `requests`, or applies one claim. Calls `reply` for each message
    /// in order, with the response, or with `None` if there is none yet; `reply` returns whether to
    /// continue. [`Engine::take_replies`] or [`Engine::serve_queued`] delivers later responses. A
    /// response over the reply limit includes the request.
    pub fn serve<'b>(
        &mut self,
        requests: impl Iterator<Item = CoreRequest<'b>>,
        now: Instant,
        links: &mut (impl PeerOutbox + ?Sized),
        mut reply: impl FnMut(&CoreRequest<'b>, Option<&Response<'_>>) -> bool,
    ) -> Served {
        let (has_locks, is_followed) = (self.has_locks(), self.storage.shard.is_followed());
        let mut batch = ArrayVec::<(CoreRequest<'b>, Request<'b>), BATCH>::new();
        for asked in requests.take(BATCH) {
            // Fast path: a plain GET, by far the most common request, is built in place.
            if let Some((key, hash, reply_limit)) = codec::decode_plain_get(asked.message) {
                let operation = Operation::Get(Get { reply_limit, ..Get::default() });
                batch.push((asked, Request { key, hash, operation }));
            } else if is_claim(asked.message) {
                if !batch.is_empty() {
                    break;
                }
                let keys = self.apply_claim(asked.message).inspect(|_| _ = reply(&asked, None));
                return Served { is_blocked: keys.is_none(), claimed_keys: keys.unwrap_or(0) };
            } else {
                batch.push((asked, codec::decode_request(asked.message).expect(OWN)));
                // End the batch: the caller checks whether to yield only between batches.
                if let Some((_, Request { operation: Operation::Call(call), .. })) = batch.last()
                    && call.may_take_long()
                {
                    break;
                }
            }
        }
        if !self.router.databases().is_identity() {
            batch.iter_mut().for_each(|(_, request)| *request = self.router.mapped(request));
        }
        self.prefetch(batch.iter().map(|(_, request)| request.hash));
        let mut points = ArrayVec::<Point, BATCH>::new();
        if self.storage.cluster.is_some() {
            let keys: ArrayVec<&[u8], BATCH> = batch
                .iter()
                .map(|(_, request)| request.full_key().placed_as(self.router.pinned()))
                .collect();
            points = self.storage.points(&keys);
        }
        let mut points = points.into_iter();
        for (asked, request) in &batch {
            let point = points.next();
            let goes_on = if !has_locks || !self.transactions.locks.hold(request.hash) {
                self.serve_one(asked, (point, request), is_followed, now, links, &mut reply)
            } else if self.transactions.locks.admits_request() {
                let CoreRequest { requester, consistency, message } = *asked;
                let queued = QueuedRequest { requester, consistency, message: message.to_vec() };
                self.transactions.locks.queue_request(request.hash, queued);
                reply(asked, None)
            } else {
                return Served { is_blocked: true, claimed_keys: 0 };
            };
            if !goes_on {
                break;
            }
        }
        Served::default()
    }

    /// Executes one request that has waited for a lock, and calls `reply` as [`Engine::serve`] does.
    /// Returns false if there is none.
    #[inline(never)]
    pub fn serve_queued(
        &mut self,
        now: Instant,
        links: &mut (impl PeerOutbox + ?Sized),
        reply: &mut dyn FnMut(&CoreRequest<'_>, Option<&Response<'_>>),
    ) -> bool {
        let Some(QueuedRequest { requester, consistency, message }) =
            self.transactions.locks.take_request()
        else {
            return false;
        };
        let request = self.router.mapped(&codec::decode_request(&message).expect(OWN));
        let placed = (self.storage.point(request.full_key()), &request);
        let asked = CoreRequest { requester, consistency, message: &message };
        self.serve_one(
            &asked,
            placed,
            self.storage.shard.is_followed(),
            now,
            links,
            &mut |asked, response| {
                reply(asked, response);
                true
            },
        )
    }

    /// Executes a request whose key is not locked. Returns the result of `reply`.
    #[inline(always)]
    fn serve_one<'b>(
        &mut self,
        asked: &CoreRequest<'b>,
        placed: (Option<Point>, &Request<'_>),
        is_followed: bool,
        now: Instant,
        links: &mut (impl PeerOutbox + ?Sized),
        reply: &mut impl FnMut(&CoreRequest<'b>, Option<&Response<'_>>) -> bool,
    ) -> bool {
        if self.yields_to_blocked(placed.1) {
            let put_off = Response::ReplyTooLarge { value_bytes: 0, request: asked.message };
            return reply(asked, Some(&put_off));
        }
        let (mut is_executed, mut goes_on) = (false, true);
        let recorded = if is_followed { self.storage.shard.changes_recorded() } else { 0 };
        let outcome = self.execute(
            || asked.requester,
            asked.consistency,
            placed,
            now,
            links,
            #[inline(always)]
            |response| {
                is_executed = response.is_executed();
                goes_on = reply(asked, Some(with_request(response, asked.message, &mut None)));
            },
        );
        if outcome == Outcome::Pending {
            goes_on = reply(asked, None);
        }
        if is_followed {
            self.storage.shard.set_change_origin(recorded, asked.requester.number());
        }
        // Requests that other nodes serve are counted when their responses arrive.
        self.traffic.served += u64::from(is_executed && asked.requester.core != self.router.core());
        goes_on
    }

    /// Executes `request` for a key of this core at position `point` of the ring, if there is one
    /// ([`Engine::point`]). `reply` gets the response, if it is available now; `requester` identifies
    /// the receiver of a later one.
    #[inline]
    pub fn execute(
        &mut self,
        requester: impl FnOnce() -> ClientRef,
        consistency: Consistency,
        (point, request): (Option<Point>, &Request<'_>),
        now: Instant,
        links: &mut (impl PeerOutbox + ?Sized),
        reply: impl FnOnce(&Response<'_>),
    ) -> Outcome {
        if self.is_backed(request) {
            self.begin_backed(requester(), consistency, request, now);
            return Outcome::Pending;
        }
        if let Some(point) = point
            && !self.storage.is_sole_replica(&point)
        {
            self.storage.ask_replicas(
                requester(),
                ReplicaRequest { request, consistency, point },
                now,
                links,
            );
            return Outcome::Pending;
        }
        self.storage.execute(request, now, reply);
        Outcome::Ready
    }

    /// Whether a key of this core can be used now, without overtaking a request or a transaction.
    pub fn is_free(&self, key: Key<'_>) -> bool {
        !self.must_queue(self.router.stored_hash(key))
    }

    /// Executes a key command without arguments on a [free](Engine::is_free) key, for a blocked client.
    pub fn run_function(
        &mut self,
        key: Key<'_>,
        function: KeyCommand,
        reply_limit: ReplyLimit,
        now: Instant,
        reply: impl FnOnce(&Response<'_>),
    ) {
        let hash = self.router.stored_hash(key);
        let operation =
            Operation::Call(Call { reply_limit, ..Call::new(function, Arguments(b"")) });
        let request = Request { key: key.bytes, hash, operation };
        self.storage.execute(&request, now, reply);
    }

    /// Removes a slice of the expired fields of hashes. Returns whether more are left.
    #[inline]
    pub fn sweep_fields(&mut self, now: Instant) -> bool {
        let Storage { shard, cluster, .. } = &mut self.storage;
        // A collection that is loaded in parts must stay as it is until the last part.
        self.admission.loading() == LoadingState::Full
            && !self.admission.is_follower()
            && !shard.is_mid_transaction()
            && shard.sweep_fields(
                self.transactions.log_time().unwrap_or(now),
                |hash| self.transactions.locks.hold(hash),
                |key| cluster.as_ref().is_some_and(|it| it.coordinator().follows(key)),
            )
    }
}
