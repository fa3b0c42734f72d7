//! The four set-ups, and the protocol that precedes one of them in an upgrade.

/// How a node stores and replicates its keys.
///
/// The settings decide it, with one exception: a cluster that is configured as a sharded store is
/// [`Legacy`](Self::Legacy) until its upgrade from 0.2.0 is finalized. A node learns that from its first roster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// One node.
    Single,
    /// Keys are spread over the ring, and quorums of their replicas serve them without a fixed order.
    Cache,
    /// One leader executes all commands, and replicates its log.
    Store,
    /// Keys are spread over groups, each with its own leader and log.
    ShardedStore,
    /// The strict quorum protocol of 0.2.0.
    Legacy,
}

impl Mode {
    /// Whether nodes hold different keys, so that each core has a coordinator. Otherwise one node executes every
    /// command as a single node does.
    #[inline]
    pub const fn spreads_keys(self) -> bool {
        match self {
            Self::Cache | Self::ShardedStore | Self::Legacy => true,
            Self::Single | Self::Store => false,
        }
    }

    /// Whether the replicated log copies the keys.
    #[inline]
    pub const fn runs_log(self) -> bool {
        match self {
            Self::Store | Self::ShardedStore => true,
            Self::Single | Self::Cache | Self::Legacy => false,
        }
    }
}
