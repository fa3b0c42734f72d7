//! Per-core cluster statistics, defined in one table for both `stats cluster` and Prometheus.

use crate::stats::kind::Kind;
use ringlane_cluster_types::breaker::BreakerState;
use ringlane_cluster_types::counters::{BreakerCounters, CoordinatorCounters, HintCounters};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::status::HotKey;
use ringlane_types::time::Instant;

/// Cluster statistics of one core.
#[derive(Clone, Debug, Default)]
pub struct CoreClusterStats {
    /// Outcomes of operations.
    pub counters: CoordinatorCounters,
    /// Outcomes of hints.
    pub hint_counters: HintCounters,
    /// Stored hints.
    pub hints: u64,
    /// Bytes of stored hints.
    pub hint_bytes: u64,
    /// When the oldest hint was created.
    pub oldest_hint: Option<Instant>,
    /// Transactions whose outcome is being recovered.
    pub transactions_in_doubt: u64,
    /// Operations in flight.
    pub operations: u64,
    /// Bytes of requests, responses and previous values held by those operations.
    pub operation_bytes: u64,
    /// Bytes queued on links or partly received.
    pub link_bytes: u64,
    /// Counters of the core's links.
    pub link_counters: LinkCounters,
    /// How often circuit breakers have opened and closed.
    pub breaker_counters: BreakerCounters,
    /// Share of the ring that is still being transferred here, 0 to 1.
    pub arriving: f64,
    /// Transfers of ranges from other nodes that are under way.
    pub transfers: u64,
    /// Estimated bytes left in those transfers.
    pub transfer_bytes_left: u64,
    /// Tombstones.
    pub tombstones: u64,
    /// Tombstones dropped before their time.
    pub tombstones_dropped: u64,
    /// Keys of other nodes that are hot here.
    pub hot_keys: Vec<HotKey>,
    /// States of the circuit breakers for other nodes.
    pub breakers: Vec<(NodeKey, BreakerState)>,
}

/// Counters of a core's links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkCounters {
    /// Established links.
    pub up: u64,
    /// Links ever established.
    pub made: u64,
    /// Frames sent.
    pub frames_sent: u64,
    /// Frames received.
    pub frames_received: u64,
    /// Bytes sent, including frame overhead.
    pub bytes_sent: u64,
    /// Bytes received, including frame overhead.
    pub bytes_received: u64,
    /// Requests that had to wait for capacity on a link.
    pub waited: u64,
    /// Messages dropped because they exceed the peer's limit.
    pub too_long: u64,
    /// Links closed because a frame was forged, replayed or too long.
    pub bad_frames: u64,
}

/// A statistic's name, kind, help text and per-core getter.
type Stat = (&'static str, Kind, &'static str, fn(&CoreClusterStats) -> u64);

/// All statistics that are summed over the cores, in the order of `stats cluster`.
pub(crate) const STATS: [Stat; 55] = [
    ("operations", Kind::Gauge, "Operations in flight.", |core| core.operations),
    (
        "coordinated",
        Kind::Counter,
        "Requests from this node's clients that needed other nodes.",
        |core| core.counters.coordinated,
    ),
    ("forwarded", Kind::Counter, "Requests forwarded to another node.", |core| {
        core.counters.forwarded
    }),
    (
        "hedged",
        Kind::Counter,
        "Hedged reads, also sent to another node because a reply was late.",
        |core| core.counters.hedged,
    ),
    ("leases", Kind::Counter, "Read leases of hot keys obtained or renewed.", |core| {
        core.counters.leases
    }),
    ("leased_reads", Kind::Counter, "Reads served under a lease.", |core| {
        core.counters.leased_reads
    }),
    (
        "leases_revoked",
        Kind::Counter,
        "Times that a write revoked the leases on its key.",
        |core| core.counters.leases_revoked,
    ),
    ("stale_reads", Kind::Counter, "Reads served without a quorum.", |core| {
        core.counters.stale_reads
    }),
    ("tombstones", Kind::Gauge, "Tombstones held for deleted keys.", |core| core.tombstones),
    ("tombstones_dropped", Kind::Counter, "Tombstones dropped early for lack of memory.", |core| {
        core.tombstones_dropped
    }),
    ("transfers", Kind::Gauge, "Transfers of ranges to this node, by core and source.", |core| {
        core.transfers
    }),
    (
        "transfer_bytes_left",
        Kind::Gauge,
        "Estimated bytes left in range transfers to this node.",
        |core| core.transfer_bytes_left,
    ),
    ("served", Kind::Counter, "Requests coordinated for other nodes.", |core| core.counters.served),
    ("quorum_failures", Kind::Counter, "Requests that found too few replicas.", |core| {
        core.counters.quorum_failures
    }),
    ("uncertain", Kind::Counter, "Writes whose outcome is not known.", |core| {
        core.counters.uncertain
    }),
    (
        "busy",
        Kind::Counter,
        "Requests refused because the backlog for other nodes was too large.",
        |core| core.counters.busy,
    ),
    (
        "congested",
        Kind::Counter,
        "Times that an operation had to wait for room on a link.",
        |core| core.counters.congested,
    ),
    ("operation_bytes", Kind::Gauge, "Bytes held by operations in flight.", |core| {
        core.operation_bytes
    }),
    ("link_bytes", Kind::Gauge, "Bytes queued on links or partly received.", |core| {
        core.link_bytes
    }),
    ("links", Kind::Gauge, "Established links with cores of other nodes.", |core| {
        core.link_counters.up
    }),
    ("links_made", Kind::Counter, "Links established.", |core| core.link_counters.made),
    ("link_frames_sent", Kind::Counter, "Frames sent on links.", |core| {
        core.link_counters.frames_sent
    }),
    ("link_frames_received", Kind::Counter, "Frames received on links.", |core| {
        core.link_counters.frames_received
    }),
    ("link_bytes_sent", Kind::Counter, "Bytes sent on links.", |core| {
        core.link_counters.bytes_sent
    }),
    ("link_bytes_received", Kind::Counter, "Bytes received on links.", |core| {
        core.link_counters.bytes_received
    }),
    ("link_waits", Kind::Counter, "Requests that had to wait for room on a link.", |core| {
        core.link_counters.waited
    }),
    (
        "link_messages_too_long",
        Kind::Counter,
        "Messages dropped because they exceed the limit of their receiver.",
        |core| core.link_counters.too_long,
    ),
    (
        "link_bad_frames",
        Kind::Counter,
        "Links closed because a frame was forged, replayed or too long.",
        |core| core.link_counters.bad_frames,
    ),
    ("breakers_opened", Kind::Counter, "Times that a circuit breaker has opened.", |core| {
        core.breaker_counters.opened
    }),
    ("breakers_closed", Kind::Counter, "Times that a circuit breaker has closed.", |core| {
        core.breaker_counters.closed
    }),
    ("batched_writes", Kind::Counter, "Writes replicated in a batch for their key.", |core| {
        core.counters.batched
    }),
    ("write_retries", Kind::Counter, "Writes retried under a newer version.", |core| {
        core.counters.write_retries
    }),
    (
        "read_repairs",
        Kind::Counter,
        "Read repairs: replicas that returned a stale record and were sent the newest.",
        |core| core.counters.read_repairs,
    ),
    (
        "compared_records",
        Kind::Counter,
        "Records sent because anti-entropy found them newer on this node.",
        |core| core.counters.compared_records,
    ),
    (
        "transactions_sliced",
        Kind::Counter,
        "Times that a transaction held its hash tag for several event-loop iterations, at its \
         coordinator or at a replica.",
        |core| core.counters.sliced,
    ),
    (
        "transactions_in_doubt",
        Kind::Gauge,
        "Multi-key writes whose outcome this node is asking the other replicas for.",
        |core| core.transactions_in_doubt,
    ),
    (
        "transactions_recovered",
        Kind::Counter,
        "Multi-key writes that were in doubt and committed.",
        |core| core.counters.transactions_recovered,
    ),
    (
        "transactions_rolled_back",
        Kind::Counter,
        "Multi-key writes that were in doubt and were rolled back.",
        |core| core.counters.transactions_rolled_back,
    ),
    (
        "collections_copied",
        Kind::Counter,
        "Large lists, sets, hashes and sorted sets that were received whole from another node.",
        |core| core.counters.collections_copied,
    ),
    (
        "caught_up_bytes",
        Kind::Counter,
        "Bytes received to catch up on large collections, whole or as missed commands.",
        |core| core.counters.caught_up_bytes,
    ),
    (
        "messages_published",
        Kind::Counter,
        "Pub/sub messages sent to other nodes, counted once per node.",
        |core| core.counters.messages_published,
    ),
    (
        "messages_dropped",
        Kind::Counter,
        "Pub/sub messages dropped because the queue for a node was full.",
        |core| core.counters.messages_dropped,
    ),
    ("malformed", Kind::Counter, "Malformed messages from other nodes.", |core| {
        core.counters.malformed
    }),
    (
        "versions_refused",
        Kind::Counter,
        "Versions from other nodes that were too far ahead of this node's clock.",
        |core| core.counters.versions_refused,
    ),
    ("hints", Kind::Gauge, "Hints (writes for unavailable replicas) held.", |core| core.hints),
    ("hint_bytes", Kind::Gauge, "Bytes of hints held for unavailable replicas.", |core| {
        core.hint_bytes
    }),
    ("hints_kept", Kind::Counter, "Hints stored for an unavailable replica.", |core| {
        core.hint_counters.kept
    }),
    ("hints_handed_over", Kind::Counter, "Hints acknowledged by their replica.", |core| {
        core.hint_counters.handed_over
    }),
    ("hints_replaced", Kind::Counter, "Hints replaced by a newer write to the same key.", |core| {
        core.hint_counters.replaced
    }),
    ("hints_dropped_for_room", Kind::Counter, "Hints dropped for lack of memory.", |core| {
        core.hint_counters.dropped_for_capacity
    }),
    (
        "hints_dropped_for_age",
        Kind::Counter,
        "Hints dropped because they expired or their replica was forgotten.",
        |core| core.hint_counters.dropped_for_age,
    ),
    (
        "filled_records",
        Kind::Counter,
        "Records received because this node gained a range.",
        |core| core.counters.filled_records,
    ),
    (
        "filled_bytes",
        Kind::Counter,
        "Bytes of records received because this node gained a range.",
        |core| core.counters.filled_bytes,
    ),
    (
        "handed_records",
        Kind::Counter,
        "Records sent because another node gained a range.",
        |core| core.counters.handed_records,
    ),
    (
        "handed_bytes",
        Kind::Counter,
        "Bytes of records sent because another node gained a range.",
        |core| core.counters.handed_bytes,
    ),
];
