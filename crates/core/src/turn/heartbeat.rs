//! The periodic work of a core: timeouts, trimming and reports.

use std::sync::atomic::Ordering;

use super::Core;
use ringlane_io::IoRequest;
use ringlane_metrics::latency::StallCause;

/// Output buffers kept for reuse after a quiet period.
const OUTPUT_BUFFERS_KEPT_LONG: usize = 16;

impl Core {
    /// Records the back end's count of completions that matched no operation.
    pub fn set_stale_completions(&mut self, count: u64) {
        self.core.edge_stats.stale_completions = count;
    }

    pub(super) fn heartbeat(&mut self) {
        self.heartbeat_armed = false;
        self.core.turns.timer.find_timer();
        self.core.begin_rare_part();
        self.core.close_idle();
        self.core.find_ended_waits();
        self.core.close_unauthenticated();
        self.core.count_admin_refusals();
        self.core.record_outcomes();
        self.core.reply_to_reloads();
        self.core.reply_to_saves();
        self.publish_persistence();
        self.core.close_stalled();
        let core = &mut self.core;
        let missed = core.eof_probes.eof_probe(&mut core.connections, &core.node.host, core.now);
        self.io.extend(missed.cancelled.into_iter().map(IoRequest::CancelReceive));
        for token in missed.gone {
            core.connections.at(token.index).abort();
            core.mark_dirty(token.index);
        }
        if self.core.memory.should_trim(self.core.now) || self.core.engine.pubsub.should_trim() {
            self.core.spare_outputs.truncate(OUTPUT_BUFFERS_KEPT_LONG);
            self.io.push_back(IoRequest::TrimHeap);
        }
        if self.number == 0 {
            self.core.node.log_withheld();
            self.core.track_system_clock();
        }
        if let Some(cluster) = &mut self.cluster {
            cluster.links.take_queue_times(&mut self.core.turns.timer.report.link_queue);
            cluster.look_at_links(&mut self.core);
            cluster.report_keys(&self.core, &mut self.mesh);
            self.core.review_replica_waits(&mut self.mesh);
            self.core.look_for_news();
            self.core.release_publishers();
        }
        self.mesh.take_queue_times(&mut self.core.turns.timer.report.mesh_queue);
        self.core.end_part(StallCause::Maintenance);
    }

    /// Publishes the change count, which may make a snapshot due, and records in warm-restart memory
    /// up to when the items are current.
    fn publish_persistence(&mut self) {
        let engine = &mut self.core.engine;
        self.core.node.cores[self.number]
            .changes
            .store(engine.shard.change_count(), Ordering::Relaxed);
        engine.keep_recovery_metadata();
        if engine.shard.take_verified() {
            log::info!(kind = "memory"; "core {} has verified its warm-restart memory", self.number);
        }
    }
}
