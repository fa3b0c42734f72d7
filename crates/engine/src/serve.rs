//! Serves requests for this core's keys that do not come from its own connections, mostly those
//! that other cores forward.
//!
//! The requests arrive in the encoding of `ringlane_types::codec` and execute in batches, like a
//! connection's requests: the data of all keys is prefetched before the first lookup.

use arrayvec::ArrayVec;

use crate::cluster::{PeerOutbox, ReplicaRequest};
use crate::{BATCH, Engine, LoadingState, Outcome};
use ringlane_cluster::coordinator::ClientRef;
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
    /// The request as encoded by the codec.
    pub message: &'b [u8],
}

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
    /// Executes up to one batch of `requests`. Calls `reply` for each request in order, with the
    /// response, or with `None` if [`Engine::take_replies`] will deliver it; `reply` returns
    /// whether to continue. A response over the reply limit includes the request. Returns whether
    /// execution stopped at a key that a transaction has locked.
    pub fn serve<'b>(
        &mut self,
        requests: impl Iterator<Item = CoreRequest<'b>>,
        now: Instant,
        links: &mut (impl PeerOutbox + ?Sized),
        mut reply: impl FnMut(&CoreRequest<'b>, Option<&Response<'_>>) -> bool,
    ) -> bool {
        let (has_locks, is_followed) = (self.has_locks(), self.storage.shard.is_followed());
        let mut batch = ArrayVec::<(CoreRequest<'b>, Request<'b>), BATCH>::new();
        for asked in requests.take(BATCH) {
            // Fast path: a plain GET, by far the most common request, is built in place.
            if let Some((key, hash, reply_limit)) = codec::decode_plain_get(asked.message) {
                let operation = Operation::Get(Get { reply_limit, ..Get::default() });
                batch.push((asked, Request { key, hash, operation }));
            } else {
                let request = codec::decode_request(asked.message);
                batch.push((asked, request.expect("cores of one process encode requests alike")));
                // End the batch: the caller checks whether to yield only between batches.
                if let Some((_, Request { operation: Operation::Call(call), .. })) = batch.last()
                    && call.may_take_long()
                {
                    break;
                }
            }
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
            if has_locks && self.transactions.locks.hold(request.hash) {
                return true;
            }
            let (mut is_executed, mut goes_on) = (false, true);
            let recorded = if is_followed { self.storage.shard.changes_recorded() } else { 0 };
            let placed = (points.next(), request);
            let requester = || asked.requester;
            let outcome = self.execute(
                requester,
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
            self.traffic.served += u64::from(is_executed);
            if !goes_on {
                break;
            }
        }
        false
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
        self.storage.execute_standalone(request, now, reply);
        Outcome::Ready
    }

    /// Executes a key command without arguments on a key of this core, for a blocked client.
    /// Returns `None` while a transaction has locked the key.
    pub fn run_function(
        &mut self,
        key: Key<'_>,
        function: KeyCommand,
        reply_limit: ReplyLimit,
        now: Instant,
        reply: impl FnOnce(&Response<'_>),
    ) -> Option<()> {
        let hash = self.router.stored_hash(key);
        let operation =
            Operation::Call(Call { reply_limit, ..Call::new(function, Arguments(b"")) });
        let request = Request { key: key.bytes, hash, operation };
        let is_free = !self.transactions.locks.hold(hash);
        is_free.then(|| self.storage.execute_standalone(&request, now, reply))
    }

    /// Removes a slice of the expired fields of hashes. Returns whether more are left.
    #[inline]
    pub fn sweep_fields(&mut self, now: Instant) -> bool {
        let shard = &mut self.storage.shard;
        // A collection that is loaded in parts must stay as it is until the last part.
        self.admission.loading() == LoadingState::Full
            && !shard.is_mid_transaction()
            && shard.sweep_fields(now, |hash| self.transactions.locks.hold(hash))
    }
}
