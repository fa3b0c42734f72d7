//! The single execution path for requests on this core's keys, whether they come from a local
//! connection, from another core, or were deferred.
//!
//! A key whose sole replica is this node, like every key of a standalone node, is served locally.
//! For any other key the replication coordinator queries the replicas, and the response comes
//! later. Options that affect responses are applied here ([`ResponseHooks`]), or for later
//! responses in [`Engine::take_replies`](crate::Engine::take_replies).

use arrayvec::ArrayVec;

use crate::ResponseHooks;
use crate::cluster::records::ShardRecords;
use crate::cluster::{ClusterPart, PeerOutbox, ReplicaRequest, TurnEffects};
use crate::observers::response_hooks::count_prefix;
use ringlane_coordinator::{ClientRef, Coordinator, Turn};
use ringlane_ring::Point;
use ringlane_shard::Shard;
use ringlane_types::key::Key;
use ringlane_types::request::{Request, Response};
use ringlane_types::time::Instant;

pub(crate) mod recovery_metadata;

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The response has been delivered.
    Ready,
    /// [`Engine::take_replies`](crate::Engine::take_replies) will deliver the response.
    Pending,
}

/// Whether there is a ring. The code of the request path is compiled twice, so that a standalone
/// node never checks for one.
pub(super) const STANDALONE: bool = false;
/// See [`STANDALONE`].
pub(super) const CLUSTERED: bool = true;

/// This core's keys: its shard, and in a cluster the coordinator that replicates them.
pub(crate) struct Storage {
    pub(crate) shard: Shard,
    pub(crate) cluster: Option<Box<ClusterPart>>,
    pub(crate) hooks: ResponseHooks,
}

impl Storage {
    /// Executes a request for a key with this node as the sole replica. The response is passed to
    /// `reply`, because returning it would copy it, which takes longer than finding most items.
    /// `is_finished` means that no option affects responses.
    #[inline]
    pub(super) fn execute_here<const IS_CLUSTERED: bool>(
        &mut self,
        request: &Request<'_>,
        now: Instant,
        is_finished: bool,
        reply: impl FnOnce(&Response<'_>),
    ) {
        debug_assert_eq!(IS_CLUSTERED, self.cluster.is_some());
        let mut response = match &mut self.cluster {
            Some(cluster_part) if IS_CLUSTERED => {
                cluster_part.execute(&mut self.shard, request, now)
            }
            _ => self.shard.execute(request, now),
        };
        if !is_finished {
            self.hooks.finish(request, &mut response);
        }
        reply(&response);
    }

    /// Like `execute_here`, for callers that do not know the mode at compile time.
    #[inline]
    pub(super) fn execute(
        &mut self,
        request: &Request<'_>,
        now: Instant,
        reply: impl FnOnce(&Response<'_>),
    ) {
        if self.cluster.is_none() {
            self.execute_here::<STANDALONE>(request, now, false, reply);
        } else {
            self.execute_here::<CLUSTERED>(request, now, false, reply);
        }
    }

    /// Whether keys at `point` are served at once from this core's shard, as all keys are on a
    /// standalone node. Otherwise other nodes participate, and responses are copies that come
    /// later.
    #[inline]
    pub(super) fn is_sole_replica(&self, point: &Point) -> bool {
        self.coordinator().is_none_or(|it| it.is_sole_replica(*point))
    }

    /// Whether a forwarded request may execute after later requests for its key, unless those are
    /// held back: the request may wait for link capacity, or follow its key to another node. With
    /// several replicas the coordinator preserves the order; with one, most requests never reach
    /// the coordinator.
    #[inline]
    pub(super) fn may_be_overtaken(&self) -> bool {
        self.cluster.as_ref().is_some_and(|part| part.coordinator().keeps_one_copy())
    }

    /// The coordinator, in cluster mode.
    pub(crate) fn coordinator(&self) -> Option<&Coordinator> {
        self.cluster.as_ref().map(|cluster_part| cluster_part.coordinator())
    }

    /// The ring position of `key`, if there is a ring.
    #[inline]
    pub(crate) fn point(&self, key: Key<'_>) -> Option<Point> {
        Some(self.coordinator()?.point_of(key))
    }

    /// The ring positions of `keys` as they are [placed](Key::placed_as), like [`Storage::point`] but
    /// cheaper. None on a standalone node.
    #[inline]
    pub(crate) fn points<const N: usize>(&self, keys: &[&[u8]]) -> ArrayVec<Point, N> {
        self.coordinator().map_or_else(ArrayVec::new, |coordinator| coordinator.points_of(keys))
    }

    /// Whether no further requests should be started, because too many are in flight.
    #[inline]
    pub(crate) fn is_saturated(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster_part| cluster_part.coordinator().is_full())
    }

    /// Starts a request to the replicas of a key, possibly including this node.
    /// [`Engine::take_replies`](crate::Engine::take_replies) delivers the response.
    #[inline(never)]
    pub(crate) fn ask_replicas(
        &mut self,
        requester: ClientRef,
        ReplicaRequest { request, consistency, point }: ReplicaRequest<'_, '_>,
        now: Instant,
        links: &mut (impl PeerOutbox + ?Sized),
    ) {
        let cluster = self.cluster.as_mut().expect("there is a ring");
        if let Some(prefixes) = &mut self.hooks.prefixes {
            // Counted as a miss for now; a hit is added when the response arrives.
            count_prefix(prefixes, request, &Response::Miss);
        }
        let unannounced = cluster.take_unannounced();
        cluster.coordinate(&mut self.shard, now, links, |coordinator, turn| {
            if let Some(flushed) = unannounced {
                coordinator.announce_flush(*flushed, turn);
            }
            coordinator.request(requester, consistency, point, request, turn);
        });
    }

    /// Calls the coordinator, if there is one.
    #[inline]
    pub(crate) fn coordinate<L: PeerOutbox + ?Sized>(
        &mut self,
        now: Instant,
        links: &mut L,
        call: impl FnOnce(&mut Coordinator, &mut Turn<'_, ShardRecords<'_>, TurnEffects<'_, L>>),
    ) {
        if let Some(cluster) = &mut self.cluster {
            cluster.coordinate(&mut self.shard, now, links, call);
        }
    }
}
