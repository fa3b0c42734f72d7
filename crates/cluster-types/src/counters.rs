//! What a core's coordinator counts for the statistics.

/// Outcomes of operations since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CoordinatorCounters {
    /// Requests forwarded to another node.
    pub forwarded: u64,
    /// Requests that were also sent to another node because a reply was late.
    pub hedged: u64,
    /// Leases of hot keys that this core has got, renewals included.
    pub leases: u64,
    /// Reads served from leases.
    pub leased_reads: u64,
    /// Times that a write revoked the leases of its key.
    pub leases_revoked: u64,
    /// Reads served without a quorum.
    pub stale_reads: u64,
    /// Requests of other nodes coordinated here.
    pub served: u64,
    /// Requests coordinated for this node's own clients.
    pub coordinated: u64,
    /// Writes that were replicated in a batch with other writes of their key.
    pub batched: u64,
    /// Replicas that were sent a newer record than they had returned.
    pub read_repairs: u64,
    /// Writes retried under a newer version.
    pub write_retries: u64,
    /// Requests that found too few replicas.
    pub quorum_failures: u64,
    /// Requests whose outcome is not known.
    pub uncertain: u64,
    /// Times that an operation had to wait for link capacity.
    pub congested: u64,
    /// Requests refused because the requests in progress held too much memory, or because their
    /// link had no capacity before their deadline.
    pub busy: u64,
    /// Malformed messages.
    pub malformed: u64,
    /// Versions of other nodes that were too far ahead of this node's clock.
    pub versions_refused: u64,
    /// Published messages sent to other nodes, counted once per node.
    pub messages_published: u64,
    /// Published messages that a node missed because its link queue was full.
    pub messages_dropped: u64,
    /// Records received because this node gained a range.
    pub filled_records: u64,
    /// Bytes of the records in `filled_records`.
    pub filled_bytes: u64,
    /// Records sent because another node gained a range.
    pub handed_records: u64,
    /// Bytes of the records in `handed_records`.
    pub handed_bytes: u64,
    /// Records sent because anti-entropy found them newer here.
    pub compared_records: u64,
    /// Transactions, and messages about their keys, that took several turns.
    pub sliced: u64,
    /// Transactions in doubt that recovery has committed.
    pub transactions_recovered: u64,
    /// Transactions in doubt whose records recovery has replaced.
    pub transactions_rolled_back: u64,
    /// Large collections that were received whole.
    pub collections_copied: u64,
    /// Bytes received in catch-ups: pieces of large collections, and missed deltas.
    pub caught_up_bytes: u64,
}

/// Outcomes of hints since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HintCounters {
    /// Stored.
    pub kept: u64,
    /// Confirmed by the replica they were for.
    pub handed_over: u64,
    /// Replaced by a newer write to the same key.
    pub replaced: u64,
    /// Hints dropped at the memory limit.
    pub dropped_for_capacity: u64,
    /// Dropped for age, or because their replica is permanently gone.
    pub dropped_for_age: u64,
}

/// How often breakers have opened and closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BreakerCounters {
    /// Opened.
    pub opened: u64,
    /// Closed.
    pub closed: u64,
}
