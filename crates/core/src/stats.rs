//! A core's statistics for INFO and `stats` that are not plain counters of its engine or clients:
//! recent history, peaks and latency samples.

use std::sync::Arc;
use std::time::Duration;

use crate::context::CoreContext;
use crate::links::LinkTable;
use crate::node::core_conditions::CoreCondition;
use crate::node::node_view::NodeView;
use event_loop::EventLoop;
use ringlane_cluster_types::counters::CoordinatorCounters;
use ringlane_engine::tunnel::TunnelCounters;
use ringlane_engine::{BigKeysScan, Engine};
use ringlane_metrics::latency::Stopwatch;
use ringlane_metrics::stats::info::SubscribedNames;
use ringlane_metrics::stats::rates::OutcomeHistory;
use ringlane_metrics::stats::{ConnectionStats, CoreClusterStats, CoreStats, LinkCounters, status};
use ringlane_protocol::command_stats::{CommandStats, Reads};
use ringlane_replication::shared::{LogStatus, REPLICATOR_CORE, SharedReplication};
use ringlane_shard::counters::Counters;
use ringlane_shard::stats::big_keys::BigKeysReport;
use ringlane_shared::sampler::{Measured, Sampler};
use ringlane_types::channel::ChannelKind;
use ringlane_types::key::Database;
use ringlane_types::time::Instant;

pub(crate) mod event_loop;
pub(crate) mod request_timer;
pub(crate) mod turn_times;

/// A core's history, peaks and samples, and copies of the counters that commands cannot reach.
pub(crate) struct Statistics {
    /// The outcomes of commands in the last minutes.
    history: OutcomeHistory,
    /// Most bytes of items and index that a heartbeat has seen.
    peak_bytes: u64,
    /// The last sample of the counters of [`CoreStats::per_second`], and the rates up to it.
    sampled: (Instant, [u64; 3]),
    per_second: [u64; 3],
    sampler: Sampler,
    big_keys: BigKeysScan,
    /// This core's listeners, for `stats conns`.
    listeners: Vec<ConnectionStats>,
    /// Bytes held by links to other nodes, and the links' counters, at the last heartbeat.
    link_bytes: usize,
    link_counters: LinkCounters,
}

/// The statistics that other parts of the core supply.
pub(crate) struct StatsSources<'s> {
    pub(crate) stopwatch: &'s Stopwatch,
    pub(crate) event_loop: &'s EventLoop,
    pub(crate) thread: usize,
    pub(crate) watchers: usize,
    pub(crate) blocked_clients: usize,
    pub(crate) blocking_keys: [u64; 2],
}

impl Statistics {
    pub(crate) fn new(listeners: Vec<ConnectionStats>, now: Instant) -> Self {
        Self {
            history: OutcomeHistory::new(now.as_secs()),
            peak_bytes: 0,
            sampled: Default::default(),
            per_second: [0; 3],
            sampler: Sampler::default(),
            big_keys: BigKeysScan::default(),
            listeners,
            link_bytes: 0,
            link_counters: LinkCounters::default(),
        }
    }

    /// Begins to measure the next batch of commands, if it is chosen as a sample.
    #[inline]
    pub(crate) fn begin_sample(&mut self, engine: &Engine, view: &NodeView) -> Option<Measured> {
        self.sampler.begin(engine.commands(), &view.node().host, view.now())
    }

    /// Advances the scan for big keys that was requested at `asked`. Returns the finished report.
    pub(crate) fn scan_big_keys(
        &mut self,
        engine: &Engine,
        asked: Instant,
        now: Instant,
    ) -> Option<Arc<BigKeysReport>> {
        self.big_keys.ask(engine, asked, now)
    }

    pub(crate) fn listeners(&self) -> &[ConnectionStats] {
        &self.listeners
    }

    pub(crate) fn record_links(&mut self, links: &LinkTable) {
        (self.link_bytes, self.link_counters) = (links.held_bytes(), links.counters());
    }

    /// Resets the history and the counters of the engine and the clients, for `stats reset`.
    pub(crate) fn reset(&mut self, cx: &mut CoreContext<'_>) {
        self.history = OutcomeHistory::new(cx.now.as_secs());
        cx.clients.counters = Default::default();
        cx.engine.shard_mut().reset_counters();
        cx.engine.pubsub_mut().counters = Default::default();
        *cx.engine.commands_mut() = CommandStats::default();
        if let Some(prefixes) = &mut cx.engine.response_hooks_mut().prefixes {
            prefixes.clear();
        }
    }

    /// Adjusts to a clock that was set back by `step`.
    pub(crate) fn rewind(&mut self, step: Duration) {
        (self.sampler, self.big_keys) = Default::default();
        self.history.rewind(step.as_secs());
    }

    /// This core's statistics.
    pub(crate) fn report(
        &mut self,
        cx: &mut CoreContext<'_>,
        sources: &StatsSources<'_>,
    ) -> CoreStats {
        let commands = command_stats(cx.engine).clone();
        let cluster = match cx.node.running_log() {
            Some(shared) => Some(Box::new(self.log_stats(cx.engine, shared, cx.now))),
            None => self.cluster_stats(cx.engine, cx.now),
        };
        let shard = cx.engine.shard();
        let queues = &cx.node.config.queues;
        let traffic = cx.engine.traffic();
        let busy = sources.event_loop.busy(&cx.node.host);
        let (connection_bytes, connection_bytes_peak) = cx.clients.memory().usage();
        let buffer_bytes =
            u64::from(queues.receive_buffers) * u64::from(queues.receive_buffer_bytes);

        CoreStats {
            counters: shard.counters().clone(),
            changes: shard.change_count(),
            connections: cx.clients.counters.clone(),
            latency: sources.stopwatch.report(cx.now),
            messages: cx.engine.pubsub().counters.clone(),
            subscribers: cx.engine.pubsub().subscribers() as u64,
            loop_times: sources.event_loop.turns.report().clone(),
            polled: sources.event_loop.poll_policy.polled,
            watchers: sources.watchers as u64,
            trackers: cx.engine.pubsub().trackers() as u64,
            tracked_keys: cx.engine.pubsub().tracked_keys() as u64,
            gauges: shard.gauges(),
            dirty_age: shard.dirty_age(cx.now),
            types: shard.usage_by_type(),
            recent: self.history.recent(cx.now.as_secs(), &commands),
            per_second: self.per_second,
            subscribed: ChannelKind::ALL.map(|kind| subscribed_names(cx.engine, kind)),
            commands,
            peak_bytes: self.peak_bytes,
            database_items: by_known_numbers(cx.engine, shard.database_items()),
            expiring_items: by_known_numbers(cx.engine, shard.expiring_items()),
            blocking_keys: sources.blocking_keys,
            blocked_clients: sources.blocked_clients as u64,
            classes: shard.class_stats(cx.now),
            curr_connections: u64::from(cx.clients.table().count()),
            connection_bytes: connection_bytes as u64,
            connection_bytes_peak: connection_bytes_peak as u64,
            receive_buffers: u64::from(queues.receive_buffers),
            receive_buffer_bytes: buffer_bytes,
            receive_buffer_bytes_free: buffer_bytes,
            local_requests: traffic.taken - traffic.forwarded,
            forwarded_requests: traffic.forwarded,
            served_requests: traffic.served,
            thread: sources.thread as u64,
            busy,
            longest_turn: sources.event_loop.poll_policy.longest_turn,
            stale_completions: sources.event_loop.stale_completions,
            idle: cx.node.clock.uptime().saturating_sub(busy),
            asked_keys: cx.engine.asked_keys().list(cx.now),
            cluster,
        }
    }

    /// Records the counters from which time windows are computed. Call it several times a second.
    pub(crate) fn record_outcomes(&mut self, cx: &mut CoreContext<'_>) {
        let (engine, now, bytes) = (&mut *cx.engine, cx.now, &cx.clients.counters);
        let millis = now.distance(self.sampled.0).as_millis() as u64;
        if millis >= 1000 {
            let commands = command_stats(engine).outcomes().commands;
            let totals = [commands, bytes.bytes_read, bytes.bytes_written];
            let (_, before) = std::mem::replace(&mut self.sampled, (now, totals));
            self.per_second =
                [0, 1, 2].map(|at| totals[at].saturating_sub(before[at]) * 1000 / millis);
            if cx.node.config.cluster.is_some() {
                let condition = self.condition(engine, now);
                cx.node.core_conditions.lock()[engine.config().core as usize] = condition;
            }
        }
        self.history.record(now.as_secs(), command_stats(engine));
        if let Some(prefixes) = &mut engine.response_hooks_mut().prefixes {
            prefixes.advance(now.as_secs());
        }
        let gauges = engine.shard().gauges();
        self.peak_bytes = self.peak_bytes.max(gauges.used_bytes());
    }

    fn condition(&self, engine: &Engine, now: Instant) -> CoreCondition {
        let commands = engine.commands();
        let transfers = engine.coordinator().map(|it| it.transfer_progress());
        let (gauges, refusals) = (engine.shard().gauges(), commands.refusals.refused_writes);
        let recent_refusals = match refusals {
            0 => 0,
            _ => self.history.recent(now.as_secs(), commands)[0].0.refused_writes,
        };
        let used_bytes = gauges.used_bytes();
        let key_counts = [engine.shard().database_items(), engine.shard().expiring_items()];
        CoreCondition {
            key_counts: key_counts.map(|counts| by_known_numbers(engine, counts)),
            evictions: engine.shard().counters().evictions,
            memory: status::MemoryPressure { recent_refusals, refusals, used_bytes },
            item_bytes: gauges.item_bytes,
            filled_bytes: engine.coordinator().map_or(0, |it| it.counters().filled_bytes),
            transfer_bytes_left: transfers.and_then(|(_, count, left)| (count > 0).then_some(left)),
        }
    }

    /// The replicated log's statistics, under the names of their counterparts with coordinators.
    fn log_stats(
        &self,
        engine: &mut Engine,
        shared: &SharedReplication,
        now: Instant,
    ) -> CoreClusterStats {
        let is_replicator = engine.config().core == REPLICATOR_CORE;
        let status = if is_replicator { shared.status().clone() } else { LogStatus::default() };
        let mut stats = *self.cluster_stats(engine, now).unwrap_or_default();
        if engine.coordinator().is_none() {
            let TunnelCounters { forwarded, replica_reads, interrupted } =
                engine.tunnels().counters;
            stats.counters = CoordinatorCounters {
                forwarded,
                stale_reads: replica_reads,
                uncertain: interrupted,
                quorum_failures: engine.quorum_failures(),
                ..CoordinatorCounters::default()
            };
        }
        stats.counters.filled_bytes += status.copied_bytes;
        CoreClusterStats {
            oldest_hint: status.lags_since,
            link_bytes: self.link_bytes as u64,
            link_counters: self.link_counters,
            arriving: status.copying_points as f64 / ringlane_ring::RING_LENGTH as f64,
            transfers: status.is_copying.into(),
            transfer_bytes_left: status.copy_bytes_left,
            ..stats
        }
    }

    fn cluster_stats(&self, engine: &Engine, now: Instant) -> Option<Box<CoreClusterStats>> {
        let coordinator = engine.coordinator()?;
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
            link_bytes: self.link_bytes as u64,
            link_counters: self.link_counters,
            breaker_counters: coordinator.breaker_counters(),
            arriving,
            transfers: transfers as u64,
            transfer_bytes_left,
            tombstones: engine.shard().gauges().tombstones,
            tombstones_dropped: engine.shard().counters().tombstones_dropped,
            hot_keys: coordinator.hot_keys(now),
            breakers: coordinator.breakers(now),
        }))
    }
}

/// Item counts per database, indexed by the database numbers that clients see.
fn by_known_numbers(
    engine: &Engine,
    items: [u64; Database::COUNT_MAX],
) -> [u64; Database::COUNT_MAX] {
    let mut databases = Database::all().map(|database| engine.databases().stored(database));
    std::array::from_fn(|_| databases.next().map_or(0, |stored| items[stored.index()]))
}

/// The engine's command statistics, updated with the shard's reads of collections.
fn command_stats(engine: &mut Engine) -> &CommandStats {
    let Counters { collection_hits: hits, collection_misses: misses, .. } =
        *engine.shard().counters();
    engine.commands_mut().collection_reads = Reads { keys: hits + misses, misses };
    engine.commands()
}

fn subscribed_names(engine: &Engine, kind: ChannelKind) -> SubscribedNames {
    /// Further names count once per core that has subscribers.
    const HASHES_MAX: usize = 4096;
    let (mut hashes, mut next) = (Vec::new(), Some(0));
    let (count, hasher) =
        (engine.pubsub().name_count(kind), engine.config().hash_secret.table_hasher());
    // The hashes only reveal the names that several cores have.
    let wanted = if engine.config().core_count > 1 { count.min(HASHES_MAX) } else { 0 };
    while let Some(from) = next.filter(|_| hashes.len() < wanted) {
        next = engine.pubsub().some_names(kind, from, |name, _| hashes.push(hasher.hash_one(name)));
    }
    SubscribedNames { count, hashes }
}
