//! The four set-ups, and the protocol that precedes one of them in an upgrade.

use crate::quorum::Replication;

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
    /// The name of the set-up, as `ringlane init` has it.
    pub const fn set_up(self) -> &'static str {
        match self {
            Self::Single => "single",
            Self::Cache => "cache",
            Self::Store => "store",
            Self::ShardedStore | Self::Legacy => "sharded-store",
        }
    }

    /// The mode of a cluster whose coordinators copy the keys with these quorums.
    pub const fn of_quorums(replication: Replication) -> Self {
        if replication.is_strict() { Self::Legacy } else { Self::Cache }
    }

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

    /// Whether one node of the cluster leads all keys, and the others pass their commands to it through tunnels.
    #[inline]
    pub const fn leads_all_keys(self) -> bool {
        match self {
            Self::Store => true,
            Self::Single | Self::Cache | Self::ShardedStore | Self::Legacy => false,
        }
    }

    /// Whether the roster's groups decide which node serves a key, instead of the ring alone.
    #[inline]
    pub const fn routes_by_group(self) -> bool {
        match self {
            Self::ShardedStore => true,
            Self::Single | Self::Cache | Self::Store | Self::Legacy => false,
        }
    }

    /// Whether the coordinators' quorums alone have to keep every acknowledged write visible.
    #[inline]
    pub const fn relies_on_quorums(self) -> bool {
        match self {
            Self::Legacy => true,
            Self::Single | Self::Cache | Self::Store | Self::ShardedStore => false,
        }
    }

    /// Whether a cluster goes on without a quorum or a majority, even if it then serves old values or loses writes.
    #[inline]
    pub const fn prefers_availability(self) -> bool {
        match self {
            Self::Cache => true,
            Self::Single | Self::Store | Self::ShardedStore | Self::Legacy => false,
        }
    }
}
