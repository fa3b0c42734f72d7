//! The heartbeat, a core's periodic tick: enforces timeouts, releases unused buffer memory and
//! publishes statistics.

use std::sync::atomic::Ordering;

use super::Core;
use crate::context::CoreContext;
use ringlane_engine::LoadingState;
use ringlane_io::IoRequest;
use ringlane_metrics::latency::StallCause;

impl Core {
    pub(super) fn heartbeat(&mut self) {
        self.core.begin_rare_part();
        self.core.expire_clients();
        let (scheduler, now) = (self.core.scheduler(), self.now());
        let (is_paused, has_waiters) = (scheduler.is_paused(now), scheduler.has_waiters());
        let awake_for = scheduler.awake_for(now);
        self.unauthenticated.close_expired(self.core.context().clients, now, awake_for);
        self.core.collect_outcomes();
        self.publish_persistence();
        self.log_outgrown();
        self.core.publish_stats_for_scripts();
        let cx = &mut self.core.context();
        let uptime_millis = cx.node.clock.uptime().as_millis() as u64;
        cx.node.cores[self.number].heartbeat_millis.store(uptime_millis, Ordering::Relaxed);
        if is_paused {
            self.slow_clients.reset();
        } else {
            self.slow_clients.close_stalled(cx, has_waiters);
        }
        let soft_limit = *cx.node.soft_limit();
        cx.engine.pubsub_mut().enforce_soft_limit(soft_limit, now);
        cx.clients.probe_for_eof(&cx.node.host, now, &mut self.io);
        let moved_bytes = cx.clients.counters.bytes_read + cx.clients.counters.bytes_written;
        let has_traffic_ebbed = self.traffic.has_ebbed(moved_bytes, now);
        let has_memory_ebbed = cx.clients.memory().should_trim(now);
        if has_traffic_ebbed || has_memory_ebbed || cx.engine.pubsub_mut().should_trim() {
            cx.clients.trim();
            self.io.push_back(IoRequest::TrimHeap);
        }
        if self.number == 0 {
            cx.node.log_withheld();
            // A standalone node follows its system clock once it has loaded its data.
            if cx.node.config.cluster.is_none()
                && cx.engine.service() == LoadingState::Full
                && let Some(millis) = cx.node.clock.track_system_clock()
            {
                let seconds = millis as f64 / 1000.0;
                log::warn!(kind = "clock";
                    "the system clock has changed by {seconds:+.1} s: keys now expire by the new time"
                );
            }
        }
        if let Some(replicating) = &mut self.replicating {
            replicating.on_heartbeat(&mut self.core.context());
        }
        if let Some(tunnels) = self.replicating.as_mut().and_then(|it| it.tunnels.as_mut()) {
            tunnels.hot_keys.send(self.core.engine(), self.core.view(), &mut self.mesh);
            self.core.statistics().record_links(&tunnels.links);
            self.core.review_cluster_clients(&mut self.mesh);
        }
        if let Some(cluster) = &mut self.cluster {
            let event_loop = self.core.event_loop();
            cluster
                .links
                .take_queue_times(&mut event_loop.current().turns.timer().report.link_queue);
            self.core.statistics().record_links(&cluster.links);
            cluster.log_breaker_changes(self.core.engine_mut(), now);
            for fault in cluster.log_not_stored(self.core.engine_mut(), now) {
                self.core.view().node().record_fault(fault);
            }
            cluster.report_keys(self.core.engine(), self.core.view(), &mut self.mesh);
            self.core.review_cluster_clients(&mut self.mesh);
        }
        self.sentinel.announce_changes(&mut self.core.context());
        let event_loop = self.core.event_loop();
        self.mesh.take_queue_times(&mut event_loop.current().turns.timer().report.mesh_queue);
        self.core.end_part(StallCause::Maintenance);
    }

    /// Names a key that was evicted because it had outgrown the memory.
    fn log_outgrown(&mut self) {
        if let Some((key, bytes)) = self.core.engine_mut().shard_mut().take_outgrown() {
            let (name, mebibytes) =
                (key.bytes[..key.bytes.len().min(100)].escape_ascii(), bytes >> 20);
            log::warn!(kind = "memory";
                "the key \"{name}\" was evicted while it filled most of the memory ({mebibytes} MiB): \
                 trim it, raise --memory, or use --eviction none"
            );
        }
    }

    /// Publishes the change count, which may make a snapshot due, and records in warm-restart
    /// memory up to when the items are current.
    fn publish_persistence(&mut self) {
        let CoreContext { engine, node, .. } = self.core.context();
        node.cores[self.number].changes.store(engine.shard().change_count(), Ordering::Relaxed);
        engine.keep_recovery_metadata();
        if engine.shard_mut().take_verified() {
            let core = self.number;
            log::info!(kind = "memory"; "core {core} has verified its warm-restart memory");
        }
    }
}
