//! The size limits of the Redis protocol, which follow from the node's memory unless a flag sets
//! them. memcached's protocols keep the fixed defaults.

use crate::{Config, MIB};

/// Redis' default for `proto-max-bulk-len`.
const VALUE_BYTES_MAX: u64 = 512 * MIB;
/// Space that a command needs besides its longest value.
const COMMAND_BYTES: u64 = 64 << 10;

/// Limits that replace lower general ones in the Redis protocol. The default raises nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RedisLimits {
    /// The longest string or collection element.
    pub value_bytes_max: u32,
    /// The longest command.
    pub command_bytes_max: u32,
    /// The most bytes that a connection may queue after MULTI.
    pub transaction_bytes_max: u32,
}

impl RedisLimits {
    /// The limits that the memory of `config` allows. A limit that the user has given stays.
    pub fn for_memory(config: &Config, has_item_size: bool, has_query_buffer: bool) -> Self {
        let by_memory = (config.memory_bytes / 2).min(2 * config.connection_memory_bytes);
        let by_address = config.per_address.memory_bytes.map_or(u64::MAX, |bytes| bytes / 2);
        let transaction = by_memory.min(by_address).min(VALUE_BYTES_MAX);
        let query_buffer = u64::from(config.queues.multiget_line_bytes_max);
        let (command, value) = match has_query_buffer {
            true => (query_buffer, query_buffer.saturating_sub(COMMAND_BYTES)),
            false => (transaction, transaction.max(query_buffer)),
        };
        let by_reach = config.memory_bytes / config.value_divisor() / 2;
        let value = value.min(by_reach).min(by_address).min(VALUE_BYTES_MAX);
        Self {
            value_bytes_max: if has_item_size { 0 } else { value as u32 },
            command_bytes_max: command as u32,
            transaction_bytes_max: transaction as u32,
        }
    }
}

impl Config {
    /// The longest value that any protocol can store.
    pub fn value_bytes_max(&self) -> u32 {
        self.item_bytes_max.max(self.redis_limits.value_bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(memory_bytes: u64, cores: usize) -> Config {
        let connection_memory_bytes = memory_bytes / 4;
        Config { memory_bytes, connection_memory_bytes, cpus: vec![0; cores], ..Config::default() }
    }

    #[test]
    fn a_value_can_have_512_mib_or_half_of_the_memory_that_a_shard_can_get() {
        let value = |config| RedisLimits::for_memory(&config, false, false).value_bytes_max >> 20;
        assert_eq!(value(config(8192 * MIB, 2)), 512);
        assert_eq!(value(config(256 * MIB, 8)), 128);
        assert_eq!(value(Config { lock_memory: true, ..config(1024 * MIB, 8) }), 64);
    }

    #[test]
    fn a_cluster_with_a_leader_has_the_limit_of_one_node_and_addresses_for_an_overdraft() {
        let mut cluster = crate::ClusterConfig::new(([127, 0, 0, 1], 7000).into());
        cluster.replication = crate::ClusterConfig::replication(3, 2, 2).unwrap();
        cluster.pinned_databases = ringlane_types::key::Databases::ALL;
        let config = Config { cluster: Some(cluster), ..config(256 * MIB, 8) };
        assert_eq!(RedisLimits::for_memory(&config, false, false).value_bytes_max >> 20, 128);
        assert_eq!(
            config.shard_capacity_bytes(crate::ShardLayout {
                is_pooled: true,
                has_overdraft: config.mode().leads_all_keys()
            }),
            320 * MIB
        );
    }

    #[test]
    fn given_limits_stay() {
        let mut config = config(1024 * MIB, 1);
        config.redis_limits = RedisLimits::for_memory(&config, true, true);
        assert_eq!(config.value_bytes_max(), 1 << 20);
        assert_eq!(config.limits().query_bytes_max(), 8 << 20);
        config.redis_limits = RedisLimits::for_memory(&config, false, true);
        assert_eq!(config.limits().query_bytes_max(), 8 << 20);
    }
}
