//! Startup configuration of the engine, which executes the requests of one core.

use std::sync::Arc;
use std::time::Duration;

use ringlane_shard::ShardConfig;
use ringlane_types::hash::HashSecret;

/// Settings of an [`Engine`](crate::Engine).
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// This core's number, below `core_count`.
    pub core: u32,
    /// Cores of this node.
    pub core_count: u32,
    /// Seed of the public hash, which determines the core of a key; equal on all cores.
    pub hash_seed: u64,
    /// Keys of the secret hash, equal on all cores.
    pub hash_secret: Arc<HashSecret>,
    /// Settings of the shard.
    pub shard: ShardConfig,
    /// TTL of items stored without one.
    pub default_ttl: Option<Duration>,
    /// Maximum outstanding requests of one connection.
    pub pipeline_requests_max: usize,
    /// Maximum total bytes of replies that one connection's pipeline may hold or await, not
    /// counting the reply to its oldest request.
    pub pipeline_bytes_max: usize,
}
