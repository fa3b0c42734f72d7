//! The periodic work of a core: timeouts, trimming and reviews of its policies.

use super::{OUTPUT_BUFFERS_KEPT_LONG, Worker};
use crate::server::core_state::CoreState;
use crate::server::wakeup_coalescing::Effort;
use ringlane_metrics::latency::StallCause;

impl Worker {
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
        self.pin.iter_mut().for_each(|pin| pin.review());
        self.poll_persistent_memory();
        self.publish_changes();
        self.core.close_stalled();
        let core = &mut self.core;
        let missed = core.eof_probes.eof_probe(&mut core.connections, core.now);
        missed.cancelled.into_iter().for_each(|token| self.net.cancel_receive(token));
        for token in missed.gone {
            core.connections.at(token.index).abort();
            core.mark_dirty(token.index);
        }
        if self.core.memory.should_trim(self.core.now) || self.core.engine.pubsub.should_trim() {
            self.core.spare_outputs.truncate(OUTPUT_BUFFERS_KEPT_LONG);
            self.prefaulter.trim_heap();
        }
        self.acceptors.resume(&mut self.net, self.core.now);
        if self.doorbell == 0 {
            self.core.node.log_withheld();
            self.core.track_system_clock();
        }
        let core = &mut self.core;
        core.edge_stats.stale_completions = self.net.stale_completions();
        self.prefaulter.trim(core.engine.shard.untouched_mut(), core.now);
        if let Some(cluster) = &mut self.cluster {
            cluster.links.take_queue_times(&mut self.core.turns.timer.report.link_queue);
            cluster.look_at_links(&mut self.core);
            cluster.report_keys(&self.core, &mut self.mesh);
            self.core.review_replica_waits(&mut self.mesh);
            self.core.look_for_news();
            self.core.release_publishers();
        }
        let CoreState { now, poll_policy, engine, .. } = &self.core;
        let shared_requests = engine.traffic.forwarded + engine.traffic.served;
        self.wakeup_coalescing.review(Effort {
            at: *now,
            busy: poll_policy.busy(),
            shared_requests,
        });
        self.mesh.take_queue_times(&mut self.core.turns.timer.report.mesh_queue);
        self.core.end_part(StallCause::Maintenance);
    }
}
