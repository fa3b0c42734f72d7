//! The single execution path for requests on this core's keys, whether they come from a local
//! connection, from another core, or were deferred.
//!
//! A key whose sole replica is this node, like every key of a standalone node, is served locally.
//! For any other key the coordinator queries the replicas, and the response comes later. Options
//! that affect responses are applied here ([`ResponseHooks`](crate::ResponseHooks)), or for later
//! responses in [`Engine::take_replies`](crate::Engine::take_replies).

use arrayvec::ArrayVec;

use crate::cluster::{PeerOutbox, ReplicaRequest};
use crate::{BATCH, Batch, Engine};
use ringlane_cluster::coordinator::ClientRef;
use ringlane_protocol::command_stats::CommandStats;
use ringlane_ring::Point;
use ringlane_types::request::{Consistency, Request, Response};
use ringlane_types::time::Instant;

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The response has been delivered.
    Ready,
    /// [`Engine::take_replies`] will deliver the response.
    Pending,
}

/// Whether there is a ring. The code of the request path is compiled twice, so that a standalone
/// node never checks for one.
pub(super) const STANDALONE: bool = false;
/// See [`STANDALONE`].
pub(super) const CLUSTERED: bool = true;

impl Engine {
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
        if let Some(point) = point
            && !self.is_sole_replica(&point)
        {
            self.ask_replicas(
                requester(),
                ReplicaRequest { request, consistency, point },
                now,
                links,
            );
            return Outcome::Pending;
        }
        self.execute_standalone(request, now, reply);
        Outcome::Ready
    }

    /// Executes a request for a key with this node as the sole replica. The response is passed to
    /// `reply`, because returning it would copy it, which takes longer than finding most items.
    /// `is_finished` means that no option affects responses.
    #[inline]
    pub(super) fn execute_here<const IS_CLUSTERED: bool>(
        &mut self,
        request: &Request<'_>,
        now: Instant,
        is_finished: bool,
        reply: impl FnOnce(&Response<'_>, &mut CommandStats),
    ) {
        debug_assert_eq!(IS_CLUSTERED, self.cluster_part.is_some());
        let mut response = match &mut self.cluster_part {
            Some(cluster_part) if IS_CLUSTERED => {
                cluster_part.execute(&mut self.shard, request, now)
            }
            _ => self.shard.execute(request, now),
        };
        if !is_finished {
            self.response_hooks.finish(request, &mut response);
        }
        reply(&response, &mut self.commands);
    }

    /// The same, if the mode is not known at compile time.
    #[inline]
    pub(super) fn execute_standalone(
        &mut self,
        request: &Request<'_>,
        now: Instant,
        reply: impl FnOnce(&Response<'_>),
    ) {
        if self.cluster_part.is_none() {
            self.execute_here::<STANDALONE>(request, now, false, |response, _| reply(response));
        } else {
            self.execute_here::<CLUSTERED>(request, now, false, |response, _| reply(response));
        }
    }

    /// Whether keys at `point` are served at once from this core's shard, as all keys are on a
    /// standalone node. Otherwise other nodes participate, and responses are copies that come
    /// later.
    #[inline]
    pub(super) fn is_sole_replica(&self, point: &Point) -> bool {
        self.cluster_part.as_ref().is_none_or(|cluster_part| cluster_part.is_sole_replica(*point))
    }

    /// The ring positions of this core's keys in `batch`.
    pub(super) fn points_of(&self, batch: &Batch<'_>) -> ArrayVec<Point, BATCH> {
        let own = batch.iter().filter(|asked| asked.owner == self.config.core);
        let keys: ArrayVec<&[u8], BATCH> =
            own.map(|asked| asked.request.full_key().placed_as(self.pinned)).collect();
        self.points(&keys)
    }
}
