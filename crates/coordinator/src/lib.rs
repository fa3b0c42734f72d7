//! Per-core replication coordinator: serves requests for keys that are stored on other nodes or
//! replicated to them.
//!
//! A request comes from a client of this node, through the core's engine, or is forwarded by
//! another node. A node that cannot execute it forwards it to one that can, and that is the only
//! hop. The rest depends on the [`Mode`]. A single node and a store have no coordinator.
//!
//! ```text
//! request -> elsewhere ------> Forwarded -----------------------------------> reply
//!            sharded store --> leader executes -> Committing ---------------> reply
//!            cache, legacy --> [Fetching] -> [Reading] -> executes -> Writing -> reply
//! ```
//!
//! | Module | Job |
//! | --- | --- |
//! | `dispatch` | The entry points. Routes, executes and ends each operation, by the mode. |
//! | `transaction` | Runs the steps of a transaction or script, in slices. |
//! | `groups` | The sharded store: leaders, and replies that wait for the replicated log. |
//! | `legacy` | What the strict protocol of 0.2.0 adds to `quorum`, and the migration to groups. |
//! | `quorum` | The cache: quorum reads and writes, hints, repairs and range transfers. |
//! | `commands` | Commands that are not for one key, such as FLUSHALL, SCAN and PUBLISH. |
//! | `reads` | Hot keys, leases and stale reads. |
//! | `local_replica` | What a replica knows beside its records. |
//! | `state` | Settings, topology, operations and timers. |
//! | [`records`] | The interface to the core's shard. |
//!
//! A module imports only those below it, and `groups` imports neither `legacy` nor `quorum`. All of
//! them add methods to [`Coordinator`], which owns the state of each. That of `legacy` is one
//! optional value, which a cache and a sharded store do without. `dispatch` drives it, and
//! `legacy::hooks` has what the other modules ask of it in the middle of a step.
//!
//! The coordinator never blocks. Operations in progress are kept in a table, and replies are
//! matched to them by id. A check every [`CHECK_EVERY`] resends lost messages, asks further
//! replicas or gives up. Requests from one connection for one key execute in order. If a link is
//! congested, an operation keeps its request until the link has capacity, which does not count as a
//! failure. A *view* is the agreed membership and its hash ring.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

use std::sync::Arc;
use std::time::Duration;

use arrayvec::ArrayVec;
use commands::delayed_flushes::FlushSchedule;
use commands::flushing::Barriers;
use legacy::OptionalLegacy;
use local_replica::LocalReplica;
use quorum::anti_entropy::AntiEntropy;
use quorum::catch_up::CatchUps;
use quorum::handoff::HintedHandoff;
use quorum::range_transfer::RangeTransfers;
use reads::read_cache::ReadCache;
use ringlane_cluster::roster::RosterMember;
use ringlane_cluster::view::View;
use ringlane_cluster_types::breaker::BreakerState;
use ringlane_cluster_types::counters::{BreakerCounters, CoordinatorCounters};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::{Peer, PeerBuffer};
use ringlane_cluster_types::mode::Mode;
use ringlane_cluster_types::settings::{CoordinatorSettings, LEASE_MAX};
use ringlane_cluster_types::version::{TieBreaker, Version, VersionClock};
use ringlane_ring::{Point, REPLICAS_MAX};
use ringlane_types::call::Arguments;
use ringlane_types::channel::Publication;
use ringlane_types::codec;
use ringlane_types::key::{Database, Key};
use ringlane_types::program::Program;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;
use state::clients::Clients;
use state::operations::Operations;
use state::peers::{BreakerChange, Peers};
use state::replica_selector::ReplicaSelector;
use state::scheduler::Scheduler;
use state::settings::Settings;
use state::timer::{Timer, Timers};
use state::topology::Topology;
use transaction::tag_lock::TagLock;

/// Borrows a coordinator's [`Shared`] fields. A method would borrow its other fields too.
macro_rules! shared {
    ($coordinator:ident) => {
        $crate::Shared {
            settings: &$coordinator.settings,
            topology: &mut $coordinator.topology,
            clock: &mut $coordinator.clock,
            timers: &mut $coordinator.timers,
            counters: &mut $coordinator.counters,
            replica: &mut $coordinator.replica,
            legacy: &mut $coordinator.legacy,
        }
    };
}

mod commands;
pub mod delta;
mod dispatch;
mod groups;
mod legacy;
mod local_replica;
#[cfg(any(test, feature = "map-store"))]
pub mod map_store;
mod quorum;
mod reads;
pub mod records;
mod report;
mod state;
#[cfg(test)]
mod tests;
mod transaction;

pub use commands::key_events::RemoteEvent;
pub use commands::listers::{ListedKeys, Listers};
pub use commands::queries::{PeerTicket, ReachableMember};
pub use groups::committing::CountRequest;
pub use groups::growth::PermitReport;
pub use groups::provisional_records::ProvisionalChange;
pub use reads::hot_keys;
pub use state::ack_count::AckCount;
pub use state::client_ref::ClientRef;
pub use state::leading::{GroupQuorums, ListingOutcome};
pub use state::leading::{ReadRequest, Reader};
pub use state::not_stored::NotStored;
pub use state::peers;
pub use state::repeating::ServiceStart;

/// How often an operation in progress is checked.
pub const CHECK_EVERY: Duration = Duration::from_millis(50);
/// The limit of a core's writes without a quorum, if the node repeats them in each whole checkpoint.
const STORED_PROVISIONAL_BYTES_MAX: usize = 4 << 20;
/// Views remembered, for nodes that are still copying ranges they gained with one of them.
const HISTORY_MAX: usize = 16;

const _: () = assert!(HISTORY_MAX >= 2, "what a view assigns is known from the one before");

/// The coordinator's side effects, which its caller implements.
pub trait Effects {
    /// Returns the outgoing buffer for `to`, or `None` if there is no link. Its contents are sent
    /// regardless of the queue's length: the buffer is for replies, which a peer is waiting for.
    fn buffer_for(&mut self, to: Peer) -> Option<&mut Vec<u8>>;

    /// Lets `write` append to [that buffer](Self::buffer_for). Without a link, the message is lost.
    #[inline]
    fn send(&mut self, to: Peer, write: impl FnOnce(&mut Vec<u8>)) {
        if let Some(out) = self.buffer_for(to) {
            write(out);
        }
    }

    /// Returns the outgoing buffer for a request of about `bytes` to `to`. If the request does not
    /// fit, [`Coordinator::on_buffer_available`] is called as soon as the link has capacity.
    fn request_buffer(&mut self, to: Peer, _bytes: usize) -> PeerBuffer<'_> {
        self.buffer_for(to).map_or(PeerBuffer::Unlinked, PeerBuffer::Open)
    }

    /// Like `request_buffer`, for a request that `to` is to coordinate.
    fn forward_buffer(&mut self, to: Peer, bytes: usize) -> PeerBuffer<'_> {
        self.request_buffer(to, bytes)
    }

    /// Whether a long reply to `to` should be built now. If not,
    /// [`Coordinator::on_buffer_available`] is called when the link can take the reply.
    fn takes_long_reply(&mut self, _to: Peer) -> bool {
        true
    }

    /// Returns the current time. The turn's `now` is too old for a lease check if the process has
    /// been suspended since.
    fn present_time(&self, now: Instant) -> Instant {
        now
    }

    /// Returns the monotonic time by which a leader's lease ends. Without a clock, no lease lasts.
    fn uptime(&self) -> Duration {
        Duration::MAX
    }

    /// Returns the program for a script step's arguments, or `None` if this node does not run it.
    fn script(&mut self, _step: Arguments<'_>, _database: Database) -> Option<Box<dyn Program>> {
        None
    }

    /// The TTL of values that programs store without one.
    fn default_ttl(&self) -> Option<std::time::Duration> {
        None
    }

    /// Replies to a client's request.
    fn reply(&mut self, requester: ClientRef, response: &Response<'_>);

    /// Replies to a client's request with a response encoded by the codec. The encoding must be
    /// complete.
    fn pass_on(&mut self, requester: ClientRef, response: &[u8]) {
        self.reply(requester, &codec::decode_response(response).expect("whole"));
    }

    /// Delivers a message that was published on another node to this node's subscribers. With a
    /// ticket, that node waits for their number.
    fn publish(&mut self, _publication: Publication, _ticket: Option<PeerTicket>) {}

    /// Handles another node's query, which waits for a
    /// [`QueryReply`](ringlane_cluster::message::NodeMessage::QueryReply).
    fn serve_query(&mut self, _ticket: PeerTicket, _body: &[u8]) {}

    /// Ends a query of this core, with the reply or without one.
    fn end_query(&mut self, _requester: ClientRef, _reply: Option<&[u8]>) {}

    /// Invalidates the client-side caches of `key`, or of all keys if it is `None`.
    fn invalidate(&mut self, _key: Option<Key<'_>>) {}

    /// Passes news of other nodes to the subscribers to keyspace notifications.
    fn notify_event(&mut self, _event: RemoteEvent<'_>) {}

    /// Handles another node's note about a client that is blocked waiting for elements.
    fn record_wait(&mut self, _note: ringlane_cluster::message::WaitNote) {}

    /// Handles a sidecar's report that another node has passed on.
    fn apply_report(&mut self, _key: Key<'_>, _report: &[u8]) {}

    /// Reports a record that this core needs and could not store.
    fn report_not_stored(&mut self, _what: NotStored) {}

    /// Reports that this core has copied all ranges that it gained up to the roster of `epoch`.
    fn ranges_complete(&mut self, epoch: u64);
}

/// The context of a call.
pub struct Turn<'t, S, O> {
    /// The time.
    pub now: Instant,
    /// The core's store.
    pub store: &'t mut S,
    /// The receiver of side effects, such as replies and messages.
    pub effects: &'t mut O,
}

/// The replication logic of one core.
#[derive(Debug)]
pub struct Coordinator {
    settings: Settings,
    topology: Topology,
    clock: VersionClock,
    timers: Timers,
    counters: CoordinatorCounters,

    // Requests in progress.
    operations: Operations,
    scheduler: Scheduler,
    clients: Clients,
    tag_lock: TagLock,
    replica_selector: ReplicaSelector,
    read_cache: ReadCache,
    barriers: Barriers,
    delayed_flushes: FlushSchedule,
    queries: commands::queries::Queries,
    key_events: commands::key_events::KeyEvents,
    chains: groups::chains::Chains,
    count_requests: Vec<CountRequest>,
    read_requests: Vec<ReadRequest>,
    publishing: groups::publishing::Publishing,
    growth: groups::growth::Growth,
    recency: groups::recency::Recency,
    stepping_down: quorum::stepping_down::SteppingDown,
    partings: commands::backing::Partings,

    // The records of this core.
    replica: LocalReplica,

    // Repair.
    handoff: HintedHandoff,
    provisional: groups::provisional_records::ProvisionalRecords,
    catch_ups: CatchUps,
    transfers: RangeTransfers,
    anti_entropy: AntiEntropy,

    legacy: OptionalLegacy,
}

/// The coordinator's fields that are lent to a submodule that exchanges records with other nodes.
struct Shared<'c> {
    settings: &'c Settings,
    topology: &'c mut Topology,
    clock: &'c mut VersionClock,
    timers: &'c mut Timers,
    counters: &'c mut CoordinatorCounters,
    replica: &'c mut LocalReplica,
    legacy: &'c mut OptionalLegacy,
}

type Members = ArrayVec<(NodeKey, Boot), REPLICAS_MAX>;

impl Coordinator {
    /// The coordinator of core `settings.core` of the node `me` in `boot`.
    pub fn new(me: NodeKey, boot: Boot, settings: CoordinatorSettings) -> Self {
        assert!(settings.retention.tombstones_outlive_hints(), "a hint would undo a deletion");
        assert!(settings.hints.age_max <= settings.retention.hint, "a hint outlives its tombstone");
        assert!(settings.operations_max > 0 && settings.fill_bytes_per_second > 0);
        assert!(settings.leases.duration <= LEASE_MAX, "no replica would grant it");
        Self::with_settings(me, boot, Settings::new(settings))
    }

    fn with_settings(me: NodeKey, boot: Boot, settings: Settings) -> Self {
        let hasher = || settings.hash_secret.table_hasher();
        let peers = Peers::new(settings.breaker, hasher());
        let mut timers = Timers::default();
        if settings.copies().replicas() > 1 {
            timers.set(Timer::AntiEntropy, Some(Instant::default()));
        }
        Self {
            topology: Topology::new(me, boot, &settings, peers, hasher()),
            clock: VersionClock::new(TieBreaker::of_slot(0), settings.retention.drift),
            operations: Operations::new(settings.operations_max, boot),
            scheduler: Scheduler::new(hasher()),
            clients: Clients::new(settings.hash_secret.clone()),
            tag_lock: TagLock::default(),
            replica_selector: ReplicaSelector::new(me, hasher()),
            read_cache: ReadCache::new(&settings),
            barriers: Barriers::default(),
            delayed_flushes: FlushSchedule::default(),
            queries: commands::queries::Queries::default(),
            key_events: commands::key_events::KeyEvents::default(),
            chains: groups::chains::Chains::new(hasher()),
            count_requests: Vec::new(),
            read_requests: Vec::new(),
            publishing: Default::default(),
            growth: groups::growth::Growth::default(),
            recency: groups::recency::Recency::default(),
            stepping_down: quorum::stepping_down::SteppingDown::default(),
            partings: commands::backing::Partings::default(),
            replica: LocalReplica::new(settings.hash_secret.clone()),
            handoff: HintedHandoff::new(settings.hints),
            provisional: groups::provisional_records::ProvisionalRecords::new(
                match settings.syncs_every_write {
                    true => settings.hints.bytes_max.min(STORED_PROVISIONAL_BYTES_MAX),
                    false => settings.hints.bytes_max,
                },
                hasher(),
            ),
            catch_ups: CatchUps::new(hasher()),
            transfers: RangeTransfers::new(settings.hash_secret.clone()),
            anti_entropy: AntiEntropy::default(),
            legacy: OptionalLegacy::new(me, &settings),
            timers,
            counters: CoordinatorCounters::default(),
            settings,
        }
    }

    /// The mode in which this core runs now.
    #[inline]
    pub fn mode(&self) -> Mode {
        self.settings.mode()
    }

    /// Operations in progress.
    pub fn operations(&self) -> usize {
        self.operations.len()
    }

    /// Bytes of keys, requests, responses and former values held by operations in progress.
    pub fn operation_bytes(&self) -> usize {
        self.operations.held_bytes() + self.tag_lock.bytes() + self.legacy.bytes()
    }

    /// Bytes of requests that other nodes may forward now. They have a limit of their own, since
    /// requests of this node's clients may be waiting for those that other nodes forward.
    pub fn forward_capacity(&self) -> usize {
        if self.operations.is_full() {
            return 0;
        }
        self.settings.operation_bytes_max.saturating_sub(self.operations.forwarded_bytes())
    }

    /// How often circuit breakers have opened and closed.
    pub fn breaker_counters(&self) -> BreakerCounters {
        self.topology.peers.counters()
    }

    /// The next circuit breaker that opened or closed, oldest first.
    pub fn next_breaker_change(&mut self) -> Option<BreakerChange> {
        self.topology.peers.next_change()
    }

    /// Whether no request should be started now, because the table of operations is full.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.operations.is_full()
    }

    /// The states of the circuit breakers of the other members, as this core sees them.
    pub fn breakers(&self, now: Instant) -> Vec<(NodeKey, BreakerState)> {
        let members = self.view().map_or(&[][..], |view| view.roster().members());
        let state = |member: &RosterMember| {
            Some((member.key, self.topology.peers.breaker(member.key, now)?))
        };
        members.iter().filter_map(state).collect()
    }

    /// The view in effect.
    pub fn view(&self) -> Option<&Arc<View>> {
        self.topology.view()
    }

    /// Where `key` is on the ring. With MD5 this is a tenth of a request's cost here, so it is
    /// computed once and passed on.
    #[inline]
    pub fn point_of(&self, key: Key<'_>) -> Point {
        self.topology.point_of(key)
    }

    /// How keys are mapped to their points.
    pub fn key_points(&self) -> ringlane_ring::KeyPoints {
        self.topology.points
    }

    /// Like [`Coordinator::point_of`] for each of `keys`, as they are [placed](Key::placed_as), but cheaper.
    #[inline]
    pub fn points_of<const N: usize>(&self, keys: &[&[u8]]) -> ArrayVec<Point, N> {
        self.settings.ring_hash.points_of(keys)
    }

    /// Whether this node alone holds the keys at `point`, all of them have been copied, and no
    /// other replica needs to know of a change. If so, a request can be served directly from the
    /// store.
    #[inline]
    pub fn is_sole_replica(&self, point: Point) -> bool {
        self.topology.is_sole_replica(point) && !self.tag_lock.holds(point)
    }

    /// Whether each key is on a single node. Then the caller keeps a connection's requests for a key in order.
    #[inline]
    pub fn keeps_one_copy(&self) -> bool {
        self.settings.quorums().replicas() == 1
    }

    /// Shares what this core knows of silent nodes with the other cores that have `silences`.
    pub fn share_silences(&mut self, silences: ringlane_cluster::silences::Silences) {
        self.topology.peers.share_silences(silences);
    }

    /// Whether all reads accept a stale value when they find no quorum.
    pub fn allows_stale_reads(&self) -> bool {
        self.settings.stale_reads
    }

    /// Returns a version newer than any this core has seen, for a write served directly from the
    /// store.
    #[inline]
    pub fn next_version(&mut self, now: Instant) -> Version {
        self.clock.next(now)
    }
}
