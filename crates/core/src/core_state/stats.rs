//! Gathers the statistics of one core.

use super::CoreState;
use ringlane_metrics::stats::{CoreClusterStats, CoreStats, LinkCounters};
use ringlane_protocol::command_stats::Reads;
use ringlane_shard::counters::Counters;
use ringlane_types::key::Database;

/// What a core's statistics say of its links and its back end, which they cannot reach.
#[derive(Default)]
pub(crate) struct EdgeStats {
    /// Bytes held by links to other nodes.
    pub(crate) link_bytes: usize,
    pub(crate) link_counters: LinkCounters,
    /// Completions that the back end has ignored.
    pub(crate) stale_completions: u64,
}

impl CoreState {
    fn collection_reads(&self) -> Reads {
        let Counters { collection_hits: hits, collection_misses: misses, .. } =
            *self.engine.shard.counters();
        Reads { keys: hits + misses, misses }
    }

    /// This core's statistics.
    pub(super) fn stats(&self) -> CoreStats {
        let shard = &self.engine.shard;
        let queues = &self.node.config.queues;
        let traffic = self.engine.traffic;
        let busy = self.poll_policy.busy(&self.node.host);
        let (connection_bytes, connection_bytes_peak) = self.memory.usage();
        let buffer_bytes =
            u64::from(queues.receive_buffers) * u64::from(queues.receive_buffer_bytes);
        let mut commands = self.engine.commands.clone();
        commands.collection_reads = self.collection_reads();
        CoreStats {
            counters: shard.counters().clone(),
            changes: shard.change_count(),
            connections: self.counters.clone(),
            latency: self.stopwatch.report(self.now),
            messages: self.engine.pubsub.counters.clone(),
            subscribers: self.engine.pubsub.subscribers() as u64,
            loop_times: self.turns.timer.report.clone(),
            polled: self.poll_policy.polled,
            watchers: self.watching.own.len() as u64,
            trackers: self.engine.pubsub.trackers() as u64,
            tracked_keys: self.engine.pubsub.tracked_keys() as u64,
            gauges: shard.gauges(),
            types: shard.usage_by_type(),
            recent: self.history.recent(self.now.as_secs(), &commands),
            commands,
            peak_bytes: self.peak_bytes,
            database_items: self.by_known_numbers(shard.database_items()),
            expiring_items: self.by_known_numbers(shard.expiring_items()),
            blocked_clients: (self.waits.len() + self.replica_waits.len()) as u64,
            classes: shard.class_stats(self.now),
            curr_connections: u64::from(self.connections.count()),
            connection_bytes: connection_bytes as u64,
            connection_bytes_peak: connection_bytes_peak as u64,
            receive_buffers: u64::from(queues.receive_buffers),
            receive_buffer_bytes: buffer_bytes,
            receive_buffer_bytes_free: buffer_bytes,
            local_requests: traffic.taken - traffic.forwarded,
            forwarded_requests: traffic.forwarded,
            served_requests: traffic.served,
            busy,
            longest_turn: self.poll_policy.longest_turn,
            stale_completions: self.edge_stats.stale_completions,
            idle: self.node.clock.uptime().saturating_sub(busy),
            asked_keys: self.engine.asked_keys.list(self.now),
            cluster: self.cluster_stats(),
        }
    }

    /// Notes the counters from which windows are computed. Call it several times a second.
    pub(crate) fn record_outcomes(&mut self) {
        self.engine.commands.collection_reads = self.collection_reads();
        self.history.record(self.now.as_secs(), &self.engine.commands);
        if let Some(prefixes) = &mut self.engine.response_hooks.prefixes {
            prefixes.advance(self.now.as_secs());
        }
        let gauges = self.engine.shard.gauges();
        self.peak_bytes = self.peak_bytes.max(gauges.item_bytes + gauges.index_bytes);
    }

    /// Counts of items of each database, by the numbers that clients know.
    fn by_known_numbers(&self, items: [u64; Database::COUNT_MAX]) -> [u64; Database::COUNT_MAX] {
        let mut databases =
            Database::all().map(|database| self.engine.databases().stored(database));
        std::array::from_fn(|_| databases.next().map_or(0, |stored| items[stored.index()]))
    }

    fn cluster_stats(&self) -> Option<Box<CoreClusterStats>> {
        let coordinator = self.engine.coordinator()?;
        let (hint_counters, hints, hint_bytes) = coordinator.hints();
        let (arriving, transfers, transfer_bytes_left) = coordinator.transfer_progress();
        Some(Box::new(CoreClusterStats {
            counters: coordinator.counters(),
            hint_counters,
            hints: hints as u64,
            hint_bytes: hint_bytes as u64,
            oldest_hint: coordinator.oldest_hint(),
            transactions_in_doubt: coordinator.transactions_in_doubt() as u64,
            operations: coordinator.operations() as u64,
            operation_bytes: coordinator.operation_bytes() as u64,
            link_bytes: self.edge_stats.link_bytes as u64,
            link_counters: self.edge_stats.link_counters,
            breaker_counters: coordinator.breaker_counters(),
            arriving,
            transfers: transfers as u64,
            transfer_bytes_left,
            tombstones: self.engine.shard.gauges().tombstones,
            tombstones_dropped: self.engine.shard.counters().tombstones_dropped,
            hot_keys: coordinator.hot_keys(self.now),
            breakers: coordinator.breakers(self.now),
        }))
    }
}
